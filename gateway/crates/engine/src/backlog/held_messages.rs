//! Held messages: those that await evaluation because a plugin failed on them, or on an earlier message of their
//! source, or because a plugin is slow.
//!
//! A topic has one queue of held messages per slot. Later messages of that slot join the queue, whichever subscription
//! they match, which keeps each source in order. Consumers never see held messages. Released messages are appended like
//! new ones, in queue order. They get new ids, so ids always increase and the delivery rules need no special case. The
//! cost is that their time to live restarts, and that they go to the consumers that exist at the time of the release.
//!
//! A message that is *set aside* is in no queue, so its source continues. A retry puts it back into its slot's queue,
//! ahead of the newer messages. If a later message has *overtaken* it, the order cannot be restored, and it goes into
//! a queue of late messages that blocks nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::held_metadata::{HeldStatus, HoldState};
use super::missed_messages::{MissReason, MissedMessages};
use crate::consumer::Slot;

/// The in-memory record of a held message.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeldEntry {
    pub(super) id: u64,
    pub(super) len: u32,
    pub(super) slot: Slot,
    pub(super) state: HoldState,
}

/// Identifies a queue of held messages in a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct HeldQueueKey {
    pub(crate) is_late: bool,
    pub(crate) slot: Slot,
}

impl HeldQueueKey {
    const FIRST: Self = Self::of_slot(Slot::MIN);
    const LAST: Self = Self { is_late: true, slot: Slot::MAX };

    /// The queue that the slot's new messages wait behind.
    pub(crate) const fn of_slot(slot: Slot) -> Self {
        Self { is_late: false, slot }
    }
}

/// How a slot's held messages affect a new message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotStatus {
    Clear,
    /// The new message must be held too.
    Blocked,
    /// The new message may overtake messages that are set aside.
    HasSetAside,
}

/// The held messages of a topic, indexed so that a lookup by queue or subscription does not scan the others.
#[derive(Default)]
pub(super) struct HeldQueues {
    /// By message id, and therefore oldest first.
    entries: BTreeMap<u64, HeldEntry>,
    /// The message ids of each queue, and of each subscription.
    by_queue: BTreeSet<(HeldQueueKey, u64)>,
    by_subscription: BTreeSet<(u64, u64)>,
    /// For each queue, the subscription of its oldest message.
    queue_heads: BTreeSet<(u64, HeldQueueKey)>,
    totals_by_subscription: BTreeMap<u64, HeldTotals>,
    /// The number of messages that are set aside, by subscription and by the plugins that have failed on them.
    set_aside_counts: BTreeMap<(u64, u32), u64>,
    /// The messages that are set aside and not overtaken, as (slot, position of the failed plugin, id).
    not_overtaken: BTreeSet<(Slot, u8, u64)>,
    /// The size of the messages that history can give back.
    refillable_bytes: u64,
}

/// A subscription with held messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HoldingSubscription {
    /// The subscription's id.
    pub(crate) subscription: u64,
    /// Whether one of its messages is at the head of a queue, so that its plugins must run next.
    pub(crate) leads_a_queue: bool,
}

/// Totals of one subscription's held messages in a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HeldTotals {
    pub(super) messages: u64,
    pub(super) bytes: u64,
    /// Id of the oldest message.
    pub(super) oldest: u64,
}

/// Statistics of a subscription's held messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeldStatistics {
    /// Number of held messages, including those that wait in history.
    pub messages: u64,
    /// How many of them are set aside.
    pub set_aside: u64,
    /// Their total size.
    pub bytes: u64,
    /// Age of the oldest one.
    pub oldest_age_ms: Option<u64>,
    /// Whether they only wait for a slow plugin. A topic cannot know that, so it is for the reader to set.
    pub is_waiting: bool,
}

impl HeldEntry {
    fn refillable_bytes(&self) -> u64 {
        if self.state.is_refillable { self.len.into() } else { 0 }
    }

    fn queue(&self) -> Option<HeldQueueKey> {
        match self.state.status {
            HeldStatus::Queued { is_late } => Some(HeldQueueKey { is_late, slot: self.slot }),
            HeldStatus::SetAside(_) => None,
        }
    }
}

impl HeldQueues {
    pub(super) fn insert(&mut self, entry: HeldEntry) {
        let HeldEntry { id, len, slot, state: HoldState { subscription, status, .. } } = entry;
        self.entries.insert(id, entry);
        self.refillable_bytes += entry.refillable_bytes();
        self.by_subscription.insert((subscription, id));
        let totals =
            self.totals_by_subscription.entry(subscription).or_insert(HeldTotals { messages: 0, bytes: 0, oldest: id });
        totals.messages += 1;
        totals.bytes += u64::from(len);
        totals.oldest = totals.oldest.min(id);
        if let Some(queue) = entry.queue() {
            self.change_queue(queue, |by_queue| by_queue.insert((queue, id)));
        }
        if let HeldStatus::SetAside(set_aside) = status {
            *self.set_aside_counts.entry((subscription, set_aside.plugins)).or_default() += 1;
            if !set_aside.is_overtaken {
                self.not_overtaken.insert((slot, set_aside.position, id));
            }
        }
    }

    fn take(&mut self, id: u64) -> Option<HeldEntry> {
        let entry = *self.get(id)?;
        let HeldEntry { len, slot, state: HoldState { subscription, status, .. }, .. } = entry;
        if let Some(queue) = entry.queue() {
            self.change_queue(queue, |by_queue| by_queue.remove(&(queue, id)));
        }
        if let HeldStatus::SetAside(set_aside) = status {
            self.not_overtaken.remove(&(slot, set_aside.position, id));
            let key = (subscription, set_aside.plugins);
            if let Some(count) = self.set_aside_counts.remove(&key).filter(|count| *count > 1) {
                self.set_aside_counts.insert(key, count - 1);
            }
        }
        self.entries.remove(&id);
        self.refillable_bytes -= entry.refillable_bytes();
        self.by_subscription.remove(&(subscription, id));
        let oldest = self.ids_by_subscription(subscription).next();
        match (self.totals_by_subscription.get_mut(&subscription), oldest) {
            (Some(HeldTotals { messages, bytes, oldest }), Some(first)) => {
                *messages -= 1;
                *bytes -= u64::from(len);
                *oldest = first;
            }
            _ => drop(self.totals_by_subscription.remove(&subscription)),
        }
        Some(entry)
    }

    /// Keeps `queue_heads` in step with a change of one queue.
    fn change_queue(&mut self, queue: HeldQueueKey, change: impl FnOnce(&mut BTreeSet<(HeldQueueKey, u64)>) -> bool) {
        let head = |queues: &Self| Some((queues.get(queues.first_in(queue)?)?.state.subscription, queue));
        if let Some(old_head) = head(self) {
            self.queue_heads.remove(&old_head);
        }
        change(&mut self.by_queue);
        let new_head = head(self);
        self.queue_heads.extend(new_head);
    }

    pub(super) fn get(&self, id: u64) -> Option<&HeldEntry> {
        self.entries.get(&id)
    }

    /// Does nothing if the message has been deleted.
    pub(super) fn set_status(&mut self, id: u64, status: HeldStatus) {
        if let Some(mut entry) = self.take(id) {
            entry.state.status = status;
            self.insert(entry);
        }
    }

    pub(super) fn has_queue(&self, queue: HeldQueueKey) -> bool {
        self.first_in(queue).is_some()
    }

    /// Whether any message waits in the queue of its slot.
    pub(super) fn has_blocked_slots(&self) -> bool {
        self.by_queue.first().is_some_and(|(queue, _)| !queue.is_late)
    }

    /// The status of a slot for a message of `subscription`. `plugins` identifies its current plugins.
    pub(super) fn slot_status(&self, slot: Slot, subscription: u64, plugins: impl FnOnce() -> u32) -> SlotStatus {
        if self.has_queue(HeldQueueKey::of_slot(slot)) {
            return SlotStatus::Blocked;
        }
        let Some(first) = self.overtaken_by(slot, u8::MAX).next().and_then(|id| self.get(id)) else {
            return SlotStatus::Clear;
        };
        // A new version is about to retry the message, which must not be overtaken in the meantime.
        let is_due = first.state.subscription == subscription
            && matches!(first.state.status, HeldStatus::SetAside(set_aside) if set_aside.plugins != plugins());
        if is_due { SlotStatus::Blocked } else { SlotStatus::HasSetAside }
    }

    /// The messages that a later message of the slot overtakes if it gets past this many plugins.
    pub(super) fn overtaken_by(&self, slot: Slot, position: u8) -> impl Iterator<Item = u64> {
        self.not_overtaken.range((slot, 0, 0)..(slot, position, 0)).map(|(.., id)| *id)
    }

    pub(super) fn mark_overtaken(&mut self, id: u64) {
        if let Some(HeldEntry { slot, state: HoldState { status: HeldStatus::SetAside(set_aside), .. }, .. }) =
            self.entries.get_mut(&id)
        {
            set_aside.is_overtaken = true;
            self.not_overtaken.remove(&(*slot, set_aside.position, id));
        }
    }

    /// The number of the subscription's messages that are set aside, except for those that `except_plugins` have
    /// failed on.
    pub(super) fn set_aside_count(&self, subscription: u64, except_plugins: Option<u32>) -> u64 {
        let counts = self.set_aside_counts.range((subscription, 0)..=(subscription, u32::MAX));
        counts.filter(|((_, plugins), _)| Some(*plugins) != except_plugins).map(|(_, count)| count).sum()
    }

    /// Puts the messages that [`HeldQueues::set_aside_count`] counts back into queues.
    pub(super) fn requeue(&mut self, subscription: u64, except_plugins: Option<u32>) {
        if self.set_aside_count(subscription, except_plugins) == 0 {
            return;
        }
        let ids: Vec<u64> = self.ids_by_subscription(subscription).collect();
        for id in ids {
            if let Some(HeldStatus::SetAside(set_aside)) = self.get(id).map(|entry| entry.state.status)
                && Some(set_aside.plugins) != except_plugins
            {
                self.set_status(id, HeldStatus::Queued { is_late: set_aside.is_overtaken });
            }
        }
    }

    pub(super) fn count(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn refillable_bytes(&self) -> u64 {
        self.refillable_bytes
    }

    /// Oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &HeldEntry> {
        self.entries.values()
    }

    pub(super) fn totals_by_subscription(&self) -> &BTreeMap<u64, HeldTotals> {
        &self.totals_by_subscription
    }

    /// Removes those of `ids` that are present. Returns their number and total size.
    pub(super) fn remove(&mut self, ids: impl IntoIterator<Item = u64>) -> (u64, u64) {
        let removed = ids.into_iter().filter_map(|id| self.take(id));
        removed.fold((0, 0), |(messages, bytes), entry| (messages + 1, bytes + u64::from(entry.len)))
    }

    /// The messages of a queue whose id is at least `id`, oldest first.
    pub(super) fn ids_in(&self, queue: HeldQueueKey, id: u64) -> impl Iterator<Item = u64> {
        self.by_queue.range((queue, id)..=(queue, u64::MAX)).map(|(_, id)| *id)
    }

    fn first_in(&self, queue: HeldQueueKey) -> Option<u64> {
        self.ids_in(queue, 0).next()
    }

    /// The queues whose oldest message belongs to `subscription`.
    pub(super) fn queues_led_by(&self, subscription: u64) -> impl Iterator<Item = HeldQueueKey> {
        let heads = self.queue_heads.range((subscription, HeldQueueKey::FIRST)..=(subscription, HeldQueueKey::LAST));
        heads.map(|(_, queue)| *queue)
    }

    /// The subscriptions that have held messages.
    pub(super) fn subscriptions(&self) -> Vec<HoldingSubscription> {
        let leads = |id| self.queues_led_by(id).next().is_some();
        self.totals_by_subscription
            .keys()
            .map(|id| HoldingSubscription { subscription: *id, leads_a_queue: leads(*id) })
            .collect()
    }

    /// The messages of `subscription`, oldest first.
    pub(super) fn ids_by_subscription(&self, subscription: u64) -> impl Iterator<Item = u64> {
        self.by_subscription.range((subscription, 0)..=(subscription, u64::MAX)).map(|(_, id)| *id)
    }

    /// The messages below `below`, oldest first.
    pub(super) fn ids_below(&self, below: u64) -> Vec<u64> {
        self.entries.range(..below).map(|(id, _)| *id).collect()
    }

    /// The messages that consumers miss if those in `from..below` are dropped, or `None` if there are none. The byte
    /// count is 0, because held messages are not in any consumer's backlog.
    pub(super) fn missed_between(&self, from: u64, below: u64, reason: MissReason) -> Option<MissedMessages> {
        let mut dropped = self.entries.range(from..below.max(from)).map(|(id, _)| *id);
        let first_id = dropped.next()?;
        let (later_count, last_id) = dropped.fold((0, first_id), |(later_count, _), id| (later_count + 1, id));
        Some(MissedMessages { reason, messages: 1 + later_count, bytes: 0, first_id, last_id })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;
    use proptest::test_runner::TestCaseError;
    use tidegate_base::process::cpu_clock::thread_cpu_time;

    use super::*;
    use crate::backlog::SetAside;

    fn entry(id: u64, subscription: u64, len: u32, slot: Slot) -> HeldEntry {
        let state = HoldState::new(subscription, "", None);
        HeldEntry { id, len, slot, state }
    }

    fn key(slot: Slot) -> HeldQueueKey {
        HeldQueueKey::of_slot(slot)
    }

    fn queues(entries: &[(u64, Slot)]) -> HeldQueues {
        let mut queues = HeldQueues::default();
        for (id, (subscription, slot)) in (1..).zip(entries) {
            queues.insert(entry(id, *subscription, 10, *slot));
        }
        queues
    }

    fn set_aside(plugins: u32, position: u8) -> HeldStatus {
        HeldStatus::SetAside(SetAside { plugins, position, is_overtaken: false })
    }

    #[test]
    fn messages_that_are_set_aside_block_their_slot_only_for_a_retry_in_order() {
        let mut queues = queues(&[(1, 7); 3]);
        for (id, position) in [(1, 0), (2, 1), (3, 1)] {
            queues.set_status(id, set_aside(50, position));
        }
        assert_eq!(queues.slot_status(7, 1, || 50), SlotStatus::HasSetAside);
        assert_eq!(queues.slot_status(7, 1, || 51), SlotStatus::Blocked, "a new version retries first");
        assert_eq!(queues.slot_status(8, 1, || 51), SlotStatus::Clear);
        assert_eq!(queues.overtaken_by(7, 1).collect::<Vec<_>>(), [1]);

        queues.mark_overtaken(1);
        queues.requeue(1, Some(50));
        assert_eq!(queues.set_aside_count(1, None), 3, "the same plugins would fail again");
        queues.requeue(1, Some(51));
        assert_eq!(queues.set_aside_count(1, None), 0);
        let late = HeldQueueKey { is_late: true, slot: 7 };
        assert_eq!([late, key(7)].map(|queue| Vec::from_iter(queues.ids_in(queue, 0))), [vec![1], vec![2, 3]]);
        queues.remove([2, 3]);
        assert_eq!(queues.slot_status(7, 1, || 51), SlotStatus::Clear, "a late message blocks nothing");
    }

    #[test]
    fn queues_keep_order_and_end_when_empty() {
        let mut queues = queues(&[(1, 7), (2, 7), (1, 8), (1, 7), (3, 9)]);
        let queues_led_by = |queues: &HeldQueues, subscription| {
            queues.queues_led_by(subscription).map(|queue| queue.slot).collect::<Vec<_>>()
        };
        assert_eq!(queues_led_by(&queues, 1), [7, 8]);
        assert!(queues_led_by(&queues, 2).is_empty(), "its message is not at the head of a queue");
        let holders = [(1, true), (2, false), (3, true)]
            .map(|(subscription, leads_a_queue)| HoldingSubscription { subscription, leads_a_queue });
        assert_eq!(queues.subscriptions(), holders);
        assert_eq!(Vec::from_iter(queues.ids_in(key(7), 2)), [2, 4]);
        assert_eq!(queues.remove([1, 2, 6]), (2, 20));
        assert_eq!((queues_led_by(&queues, 1), queues_led_by(&queues, 2)), (vec![7, 8], vec![]));
        assert_eq!(queues.remove([4]), (1, 10));
        assert!(!queues.has_queue(key(7)) && queues.has_queue(key(8)));
        let totals = |oldest| HeldTotals { messages: 1, bytes: 10, oldest };
        assert_eq!(queues.totals_by_subscription(), &BTreeMap::from([(1, totals(3)), (3, totals(5))]));
    }

    // Scanning the other subscriptions' messages, per subscription or per release, would take a thousand times as long.
    #[test]
    fn release_scales_to_4000_subscriptions() {
        const SUBSCRIPTIONS: u64 = 4_000;
        const MESSAGES_PER_SUBSCRIPTION: u64 = 10;
        let cpu_before = thread_cpu_time();
        let mut queues = HeldQueues::default();
        for id in 0..SUBSCRIPTIONS * MESSAGES_PER_SUBSCRIPTION {
            let subscription = id / MESSAGES_PER_SUBSCRIPTION;
            queues.insert(entry(id, subscription, 10, subscription as Slot));
        }
        for leader in 0..SUBSCRIPTIONS {
            let slots: Vec<HeldQueueKey> = queues.queues_led_by(leader).collect();
            while let Some(id) = slots.iter().find_map(|slot| queues.first_in(*slot)) {
                queues.remove([id]);
            }
        }
        assert_eq!((queues.iter().count(), queues.totals_by_subscription().len()), (0, 0));
        let cpu_time = thread_cpu_time() - cpu_before;
        assert!(cpu_time < Duration::from_secs(20), "{cpu_time:?}");
    }

    /// A plain list of the held messages, which answers every query by a full scan.
    #[derive(Default)]
    struct NaiveModel(Vec<HeldEntry>);

    impl NaiveModel {
        fn check(&self, queues: &HeldQueues) -> Result<(), TestCaseError> {
            let Self(entries) = self;
            let ids = |keep: &dyn Fn(&HeldEntry) -> bool| -> Vec<u64> {
                entries.iter().filter(|entry| keep(entry)).map(|entry| entry.id).collect()
            };
            prop_assert_eq!(queues.iter().map(|entry| entry.id).collect::<Vec<_>>(), ids(&|_| true));
            let heads: Vec<&HeldEntry> =
                (0..QUEUES).filter_map(|slot| entries.iter().find(|entry| entry.queue() == Some(key(slot)))).collect();
            prop_assert!(
                (0..QUEUES).all(|slot| queues.has_queue(key(slot)) == heads.iter().any(|head| head.slot == slot))
            );
            let (mut totals_by_subscription, mut subscriptions) = (BTreeMap::new(), Vec::new());
            for subscription in 0..SUBSCRIPTIONS {
                let subscription_ids = ids(&|entry| entry.state.subscription == subscription);
                let led_slots =
                    heads.iter().filter(|head| head.state.subscription == subscription).map(|head| key(head.slot));
                let led_slots: Vec<HeldQueueKey> = led_slots.collect();
                let set_aside = ids(&|entry| entry.state.subscription == subscription && entry.queue().is_none());
                prop_assert_eq!(queues.set_aside_count(subscription, None), set_aside.len() as u64);
                prop_assert_eq!(queues.ids_by_subscription(subscription).collect::<Vec<_>>(), &subscription_ids[..]);
                prop_assert_eq!(queues.queues_led_by(subscription).collect::<Vec<_>>(), &led_slots[..]);
                let Some(oldest) = subscription_ids.first() else { continue };
                let bytes =
                    subscription_ids.iter().filter_map(|id| queues.get(*id)).map(|entry| u64::from(entry.len)).sum();
                totals_by_subscription.insert(
                    subscription,
                    HeldTotals { messages: subscription_ids.len() as u64, bytes, oldest: *oldest },
                );
                subscriptions.push(HoldingSubscription { subscription, leads_a_queue: !led_slots.is_empty() });
            }
            prop_assert_eq!(queues.totals_by_subscription(), &totals_by_subscription);
            prop_assert_eq!(queues.subscriptions(), subscriptions);
            for slot in 0..QUEUES {
                let expected = ids(&|entry| entry.queue() == Some(key(slot)));
                prop_assert_eq!(queues.ids_in(key(slot), 0).collect::<Vec<_>>(), expected);
            }
            Ok(())
        }
    }

    const QUEUES: Slot = 6;
    const SUBSCRIPTIONS: u64 = 4;

    #[derive(Clone, Debug)]
    enum QueueStep {
        Push(u64, Slot, u32),
        /// Removes arbitrary messages, as a release does. Some of the ids may not exist.
        Remove(Vec<u64>),
        /// Removes the oldest messages, as expiry does.
        RemoveOldest(u8),
        SetAside(u64),
        Requeue(u64),
    }

    fn step() -> impl Strategy<Value = QueueStep> {
        prop_oneof![
            4 => (0..SUBSCRIPTIONS, 0..QUEUES, 1..50u32).prop_map(|(subscription, slot, len)| QueueStep::Push(subscription, slot, len)),
            1 => proptest::collection::vec(0..80u64, 0..8).prop_map(QueueStep::Remove),
            1 => (0..4u8).prop_map(QueueStep::RemoveOldest),
            2 => (0..40u64).prop_map(QueueStep::SetAside),
            1 => (0..SUBSCRIPTIONS).prop_map(QueueStep::Requeue),
        ]
    }

    proptest! {
        #[test]
        fn indexes_agree_with_a_full_scan(
            steps in proptest::collection::vec(step(), 1..80),
        ) {
            let (mut queues, mut model) = (HeldQueues::default(), NaiveModel::default());
            for (id, step) in (1..).zip(steps) {
                let removed_ids = match step {
                    QueueStep::Push(subscription, slot, len) => {
                        let entry = entry(id, subscription, len, slot);
                        queues.insert(entry);
                        model.0.push(entry);
                        Vec::new()
                    }
                    QueueStep::SetAside(id) => {
                        queues.set_status(id, set_aside(0, 0));
                        for entry in model.0.iter_mut().filter(|entry| entry.id == id) {
                            entry.state.status = set_aside(0, 0);
                        }
                        Vec::new()
                    }
                    QueueStep::Requeue(subscription) => {
                        queues.requeue(subscription, None);
                        for entry in model.0.iter_mut().filter(|entry| entry.state.subscription == subscription) {
                            entry.state.status = HeldStatus::Queued { is_late: false };
                        }
                        Vec::new()
                    }
                    QueueStep::Remove(ids) => ids,
                    QueueStep::RemoveOldest(eighths) => queues.ids_below(id * u64::from(eighths) / 8),
                };
                let (gone, remaining): (Vec<_>, Vec<_>) = model.0.into_iter().partition(|entry| removed_ids.contains(&entry.id));
                let removed = (gone.len() as u64, gone.iter().map(|entry| u64::from(entry.len)).sum());
                prop_assert_eq!(queues.remove(gone.iter().map(|entry| entry.id)), removed);
                model.0 = remaining;
                model.check(&queues)?;
            }
        }
    }

    #[test]
    fn dropped_messages_are_missed_once() {
        let queues = queues(&[(1, 7); 5]);
        let missed = |from, below| {
            queues.missed_between(from, below, MissReason::Expired).map(|missed| (missed.messages, missed.last_id))
        };
        assert_eq!((missed(0, 3), missed(3, 5), missed(5, 3)), (Some((2, 2)), Some((2, 4)), None));
    }
}
