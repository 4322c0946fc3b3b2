//! How the pipeline and the API reach a topic's [held messages](super::held_messages).

use super::held_messages::{HeldQueueKey, SlotStatus};
use super::held_metadata::{HeldStatus, SetAside};
use super::topic::Topic;
use crate::consumer::Slot;

impl Topic {
    /// Whether new messages of `slot` must queue behind held ones.
    #[must_use]
    pub fn has_held_messages(&self, slot: Slot) -> bool {
        self.log().held.has_queue(HeldQueueKey::of_slot(slot))
    }

    /// Whether [`Topic::has_held_messages`] is true for any slot.
    pub(crate) fn has_blocked_slots(&self) -> bool {
        self.log().held.has_blocked_slots()
    }

    /// The status of a slot for a message of `subscription`. `plugins` identifies its current plugins.
    pub(crate) fn slot_status(&self, slot: Slot, subscription: u64, plugins: impl FnOnce() -> u32) -> SlotStatus {
        self.log().held.slot_status(slot, subscription, plugins)
    }

    /// The queues of held messages whose oldest message belongs to `subscription`.
    pub(crate) fn queues_led_by(&self, subscription: u64) -> Vec<HeldQueueKey> {
        self.log().held.queues_led_by(subscription).collect()
    }

    pub(crate) fn has_held_message_after(&self, queue: HeldQueueKey, id: u64) -> bool {
        self.log().held.ids_in(queue, id + 1).next().is_some()
    }

    pub(crate) fn holds_all(&self, mut ids: impl Iterator<Item = u64>) -> bool {
        let log = self.log();
        ids.all(|id| log.held.get(id).is_some())
    }

    pub(crate) fn has_held_alarm(&self, queue: HeldQueueKey) -> bool {
        let held = &self.log().held;
        held.ids_in(queue, 0).filter_map(|id| held.get(id)).any(|entry| entry.state.is_alarm)
    }

    /// The id and size of the first message of a queue whose id is at least `min_id`.
    pub(crate) fn first_held_in(&self, queue: HeldQueueKey, min_id: u64) -> Option<(u64, usize)> {
        let held = &self.log().held;
        let entry = held.get(held.ids_in(queue, min_id).next()?)?;
        Some((entry.id, entry.len as usize))
    }

    /// The subscriptions that have held messages.
    pub(crate) fn holding_subscriptions(&self) -> Vec<u64> {
        self.log().held.totals_by_subscription().keys().copied().collect()
    }

    /// The oldest held messages of `subscription`, in ascending order. The last one may exceed `max_bytes`.
    #[must_use]
    pub fn oldest_held_by_subscription(&self, subscription: u64, max_messages: usize, max_bytes: usize) -> Vec<u64> {
        let log = self.log();
        let mut ids = Vec::new();
        let mut bytes = 0;
        for id in log.held.ids_by_subscription(subscription).take(max_messages) {
            ids.push(id);
            bytes += log.held.get(id).map_or(0, |entry| entry.len as usize);
            if bytes >= max_bytes {
                break;
            }
        }
        ids
    }

    /// Takes a held message out of its queue. Call this after the commit that stores `set_aside`.
    pub(crate) fn set_aside(&self, id: u64, set_aside: SetAside) {
        self.log().held.set_status(id, HeldStatus::SetAside(set_aside));
    }

    pub(crate) fn has_set_aside(&self, subscription: u64) -> bool {
        self.log().held.set_aside_count(subscription, None) > 0
    }

    /// Whether the subscription has messages that other plugins than these have set aside.
    pub(crate) fn has_retry_for(&self, subscription: u64, plugins: u32) -> bool {
        self.log().held.set_aside_count(subscription, Some(plugins)) > 0
    }

    /// Puts the subscription's messages that are set aside back into queues, except those of `except_plugins`.
    pub(crate) fn requeue_set_aside(&self, subscription: u64, except_plugins: Option<u32>) {
        self.log().held.requeue(subscription, except_plugins);
    }

    /// Whether the slot has messages that are set aside and not overtaken.
    pub(crate) fn slot_has_set_aside(&self, slot: Slot) -> bool {
        self.log().held.overtaken_by(slot, u8::MAX).next().is_some()
    }

    /// The messages that a later message of the slot overtakes if it gets past this many plugins.
    pub(crate) fn overtaken_by(&self, slot: Slot, position: u8) -> Vec<u64> {
        self.log().held.overtaken_by(slot, position).collect()
    }

    /// Call this after the commit of [`super::HeldMetadata::overtaken_statement`].
    pub(crate) fn mark_overtaken(&self, ids: &[u64]) {
        let mut log = self.log();
        ids.iter().for_each(|id| log.held.mark_overtaken(*id));
    }
}
