//! Held messages: those that await evaluation because a plugin failed on them, or on an earlier message of their
//! source.
//!
//! A topic has one queue of held messages per slot. Later messages of that slot join the queue, whichever subscription
//! they match, which keeps each source in order. Consumers never see held messages. Released messages are appended like
//! new ones, in queue order. They get new ids, so ids always increase and the delivery rules need no special case. The
//! cost is that their time to live restarts, and that they go to the consumers that exist at the time of the release.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use serde::{Deserialize, Serialize};
use tidegate_base::message::ApiName;
use tidegate_base::text::shorten;

use super::missed_messages::{MissReason, MissedMessages};
use crate::consumer::Slot;

/// A topic keeps the errors of this many messages, which is the default length of a list of held messages.
const MAX_ERRORS: usize = 100;
const MAX_ERROR_CHARS: usize = 500;

/// Stored with a held message. Together with the body, it is all that is needed to evaluate the message again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldMetadata {
    /// The subscription that matched the message.
    pub(crate) subscription: u64,
    /// How many of the subscription's filters the message has already passed.
    pub(crate) step: u8,
    /// The API of the original message.
    pub(crate) api: ApiName,
    /// The type of the original message.
    #[serde(rename = "type")]
    pub(crate) kind: Option<Box<str>>,
    /// The time of the original message.
    pub(crate) time: Box<str>,
    /// The results of transforms that must not be called for the message again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) results: Vec<HeldResult>,
}

/// What a transform has returned for a message that was then held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeldResult {
    /// See [`tidegate_plugin::PluginInstance::fingerprint`].
    pub(crate) plugin: u32,
    /// The digest of the body that it was called for.
    pub(crate) input: String,
    /// The new body in Base64, or `None` if it is unchanged.
    pub(crate) body: Option<String>,
    pub(crate) content_type: Option<String>,
}

/// The in-memory record of a held message.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeldEntry {
    pub(super) id: u64,
    pub(super) subscription: u64,
    pub(super) len: u32,
    pub(super) slot: Slot,
}

/// The held messages of a topic, indexed so that a lookup by queue or subscription does not scan the others.
#[derive(Default)]
pub(super) struct HeldQueues {
    /// By message id, and therefore oldest first.
    entries: BTreeMap<u64, HeldEntry>,
    /// The message ids of each queue, and of each subscription.
    by_queue: BTreeSet<(Slot, u64)>,
    by_subscription: BTreeSet<(u64, u64)>,
    /// For each queue, the subscription of its oldest message.
    queue_heads: BTreeSet<(u64, Slot)>,
    totals_by_subscription: BTreeMap<u64, HeldTotals>,
    /// Why the oldest failing messages failed at their last retry, by message id. Only in memory.
    errors: BTreeMap<u64, String>,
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
    /// Number of held messages.
    pub messages: u64,
    /// Their total size.
    pub bytes: u64,
    /// Age of the oldest one.
    pub oldest_age_ms: Option<u64>,
}

impl HeldQueues {
    /// Adds a message, which must be newer than all others.
    pub(super) fn push(&mut self, entry: HeldEntry) {
        let HeldEntry { id, subscription, len, slot } = entry;
        if !self.has_queue(slot) {
            self.queue_heads.insert((subscription, slot));
        }
        self.by_queue.insert((slot, id));
        self.by_subscription.insert((subscription, id));
        let totals =
            self.totals_by_subscription.entry(subscription).or_insert(HeldTotals { messages: 0, bytes: 0, oldest: id });
        totals.messages += 1;
        totals.bytes += u64::from(len);
        self.entries.insert(id, entry);
    }

    pub(super) fn get(&self, id: u64) -> Option<&HeldEntry> {
        self.entries.get(&id)
    }

    pub(super) fn set_error(&mut self, id: u64, error: &str) {
        if self.entries.contains_key(&id) {
            self.errors.insert(id, shorten(error, MAX_ERROR_CHARS).into_owned());
        }
        if self.errors.len() > MAX_ERRORS {
            self.errors.pop_last();
        }
    }

    pub(super) fn error(&self, id: u64) -> Option<&str> {
        self.errors.get(&id).map(String::as_str)
    }

    /// Whether `slot` has held messages, so that new ones must queue behind them.
    pub(super) fn has_queue(&self, slot: Slot) -> bool {
        self.first_in(slot, 0).is_some()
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
        removed.fold((0, 0), |(messages, bytes), len| (messages + 1, bytes + u64::from(len)))
    }

    /// Removes a message and returns its length.
    fn take(&mut self, id: u64) -> Option<u32> {
        let HeldEntry { subscription, len, slot, .. } = self.entries.remove(&id)?;
        self.errors.remove(&id);
        self.by_queue.remove(&(slot, id));
        self.by_subscription.remove(&(subscription, id));
        let next = self.first_in(slot, 0);
        if next.is_none_or(|next| next > id) {
            self.queue_heads.remove(&(subscription, slot));
            self.queue_heads.extend(next.and_then(|next| self.get(next)).map(|next| (next.subscription, slot)));
        }
        let oldest = self.ids_by_subscription(subscription).next();
        match (self.totals_by_subscription.get_mut(&subscription), oldest) {
            (Some(HeldTotals { messages, bytes, oldest }), Some(first)) => {
                *messages -= 1;
                *bytes -= u64::from(len);
                *oldest = first;
            }
            _ => drop(self.totals_by_subscription.remove(&subscription)),
        }
        Some(len)
    }

    /// The oldest message in a queue whose id is at least `id`.
    fn first_in(&self, slot: Slot, id: u64) -> Option<u64> {
        self.by_queue.range((slot, id)..=(slot, u64::MAX)).next().map(|(_, id)| *id)
    }

    /// The queues whose oldest message belongs to `subscription`.
    pub(super) fn queues_led_by(&self, subscription: u64) -> impl Iterator<Item = Slot> {
        self.queue_heads.range((subscription, Slot::MIN)..=(subscription, Slot::MAX)).map(|(_, slot)| *slot)
    }

    /// The subscriptions that have held messages.
    pub(super) fn subscriptions(&self) -> Vec<HoldingSubscription> {
        let leads = |id| self.queues_led_by(id).next().is_some();
        self.totals_by_subscription
            .keys()
            .map(|id| HoldingSubscription { subscription: *id, leads_a_queue: leads(*id) })
            .collect()
    }

    /// The oldest messages of these queues, in ascending order, each with its slot. The first message may exceed
    /// `max_bytes`.
    pub(super) fn oldest_in_queues(
        &self,
        queues: impl Iterator<Item = Slot>,
        max_messages: usize,
        max_bytes: usize,
    ) -> Vec<(u64, Slot)> {
        let next = |slot, id| self.first_in(slot, id).map(|id| Reverse((id, slot)));
        let mut heads: BinaryHeap<_> = queues.filter_map(|slot| next(slot, 0)).collect();
        let (mut found, mut budget) = (Vec::new(), max_bytes);
        while found.len() < max_messages
            && let Some(Reverse((id, slot))) = heads.pop()
        {
            let len = self.get(id).map_or(0, |entry| entry.len as usize);
            if !found.is_empty() && budget < len {
                break;
            }
            budget = budget.saturating_sub(len);
            found.push((id, slot));
            heads.extend(next(slot, id + 1));
        }
        found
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

    fn queues(entries: &[(u64, Slot)]) -> HeldQueues {
        let mut queues = HeldQueues::default();
        for (index, (subscription, slot)) in entries.iter().enumerate() {
            queues.push(HeldEntry { id: index as u64 + 1, subscription: *subscription, len: 10, slot: *slot });
        }
        queues
    }

    #[test]
    fn only_the_oldest_errors_are_kept_and_go_with_their_messages() {
        let mut queues = HeldQueues::default();
        for id in 0..=MAX_ERRORS as u64 {
            queues.push(HeldEntry { id, subscription: 1, len: 1, slot: 0 });
            queues.set_error(id, &"x".repeat(2 * MAX_ERROR_CHARS));
        }
        assert_eq!(queues.error(0).map(|error| error.chars().count()), Some(MAX_ERROR_CHARS + 1));
        assert_eq!(queues.error(MAX_ERRORS as u64), None);
        queues.remove([0]);
        queues.set_error(0, "too late");
        assert_eq!(queues.error(0), None);
    }

    #[test]
    fn queues_keep_order_and_end_when_empty() {
        let mut queues = queues(&[(1, 7), (2, 7), (1, 8), (1, 7), (3, 9)]);
        let queues_led_by = |queues: &HeldQueues, subscription| queues.queues_led_by(subscription).collect::<Vec<_>>();
        assert_eq!(queues_led_by(&queues, 1), [7, 8]);
        assert!(queues_led_by(&queues, 2).is_empty(), "its message is not at the head of a queue");
        let holders = [(1, true), (2, false), (3, true)]
            .map(|(subscription, leads_a_queue)| HoldingSubscription { subscription, leads_a_queue });
        assert_eq!(queues.subscriptions(), holders);
        let oldest_in_queues =
            |slots: &[Slot], max_messages, bytes| queues.oldest_in_queues(slots.iter().copied(), max_messages, bytes);
        assert_eq!(oldest_in_queues(&[8, 7], 9, 1000), [(1, 7), (2, 7), (3, 8), (4, 7)]);
        assert_eq!(oldest_in_queues(&[7], 2, 1000), [(1, 7), (2, 7)]);
        assert_eq!(oldest_in_queues(&[7], 9, 29), [(1, 7), (2, 7)]);
        assert_eq!(oldest_in_queues(&[7], 9, 0), [(1, 7)], "the first message always fits");
        assert_eq!(queues.remove([1, 2, 6]), (2, 20));
        assert_eq!((queues_led_by(&queues, 1), queues_led_by(&queues, 2)), (vec![7, 8], vec![]));
        assert_eq!(queues.remove([4]), (1, 10));
        assert!(!queues.has_queue(7) && queues.has_queue(8));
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
            queues.push(HeldEntry { id, subscription, len: 10, slot: subscription as Slot });
        }
        for leader in 0..SUBSCRIPTIONS {
            let slots: Vec<Slot> = queues.queues_led_by(leader).collect();
            while let ids @ [_, ..] = &*queues.oldest_in_queues(slots.iter().copied(), 2, 1000) {
                queues.remove(ids.iter().map(|(id, _)| *id).collect::<Vec<_>>());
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
        fn check(&self, queues: &HeldQueues, max_messages: usize, bytes: usize) -> Result<(), TestCaseError> {
            let Self(entries) = self;
            let ids = |keep: &dyn Fn(&HeldEntry) -> bool| -> Vec<u64> {
                entries.iter().filter(|entry| keep(entry)).map(|entry| entry.id).collect()
            };
            prop_assert_eq!(queues.iter().map(|entry| entry.id).collect::<Vec<_>>(), ids(&|_| true));
            let heads: Vec<&HeldEntry> =
                (0..QUEUES).filter_map(|slot| entries.iter().find(|entry| entry.slot == slot)).collect();
            prop_assert!((0..QUEUES).all(|slot| queues.has_queue(slot) == heads.iter().any(|head| head.slot == slot)));
            let (mut totals_by_subscription, mut subscriptions) = (BTreeMap::new(), Vec::new());
            for subscription in 0..SUBSCRIPTIONS {
                let subscription_ids = ids(&|entry| entry.subscription == subscription);
                let led_slots = heads.iter().filter(|head| head.subscription == subscription).map(|head| head.slot);
                let led_slots: Vec<Slot> = led_slots.collect();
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
            let mut budget = bytes;
            let mut fits = |entry: &HeldEntry| {
                let fits = budget == bytes || entry.len as usize <= budget;
                budget = budget.saturating_sub(entry.len as usize);
                fits
            };
            let even = entries.iter().filter(|entry| entry.slot % 2 == 0).take(max_messages);
            let first: Vec<_> = even.take_while(|entry| fits(entry)).map(|entry| (entry.id, entry.slot)).collect();
            prop_assert_eq!(queues.oldest_in_queues((0..QUEUES).step_by(2), max_messages, bytes), first);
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
    }

    fn step() -> impl Strategy<Value = QueueStep> {
        prop_oneof![
            4 => (0..SUBSCRIPTIONS, 0..QUEUES, 1..50u32).prop_map(|(subscription, slot, len)| QueueStep::Push(subscription, slot, len)),
            1 => proptest::collection::vec(0..80u64, 0..8).prop_map(QueueStep::Remove),
            1 => (0..4u8).prop_map(QueueStep::RemoveOldest),
        ]
    }

    proptest! {
        #[test]
        fn indexes_agree_with_a_full_scan(
            steps in proptest::collection::vec(step(), 1..80),
            max_messages in 1..20usize,
            bytes in 1..300usize,
        ) {
            let (mut queues, mut model) = (HeldQueues::default(), NaiveModel::default());
            for (id, step) in (1..).zip(steps) {
                let removed_ids = match step {
                    QueueStep::Push(subscription, slot, len) => {
                        let entry = HeldEntry { id, subscription, len, slot };
                        queues.push(entry);
                        model.0.push(entry);
                        Vec::new()
                    }
                    QueueStep::Remove(ids) => ids,
                    QueueStep::RemoveOldest(eighths) => queues.ids_below(id * u64::from(eighths) / 8),
                };
                let (gone, remaining): (Vec<_>, Vec<_>) = model.0.into_iter().partition(|entry| removed_ids.contains(&entry.id));
                let removed = (gone.len() as u64, gone.iter().map(|entry| u64::from(entry.len)).sum());
                prop_assert_eq!(queues.remove(gone.iter().map(|entry| entry.id)), removed);
                model.0 = remaining;
                model.check(&queues, max_messages, bytes)?;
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
