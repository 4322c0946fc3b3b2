//! Held messages: those that await evaluation because a plugin failed on them, or on an earlier message of their
//! source.
//!
//! A topic has one queue of held messages per slot. Later messages of that slot join the queue, whichever subscription
//! they match, which keeps each source in order. Consumers never see held messages. Released messages are appended like
//! new ones, in queue order.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use serde::{Deserialize, Serialize};

use super::missed_messages::{Missed, Reason};
use crate::base::message::ApiName;
use crate::line::consumer::Slot;

/// Stored with a held message. Together with the body, it is all that is needed to evaluate the message again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The subscription that matched the message.
    pub subscription: u64,
    /// How many of the subscription's filters the message has already passed.
    pub step: u8,
    /// The API of the original message.
    pub api: ApiName,
    /// The type of the original message.
    #[serde(rename = "type")]
    pub kind: Option<Box<str>>,
    /// The time of the original message.
    pub time: Box<str>,
}

/// The in-memory record of a held message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiter {
    pub(super) id: u64,
    pub(super) subscription: u64,
    pub(super) len: u32,
    pub(super) slot: Slot,
}

/// The held messages of a topic, indexed so that a lookup by queue or subscription does not scan the others.
#[derive(Default)]
pub(super) struct HeldQueues {
    /// By message id, and therefore oldest first.
    waiters: BTreeMap<u64, Waiter>,
    /// The message ids of each queue, and of each subscription.
    by_queue: BTreeSet<(Slot, u64)>,
    by_subscription: BTreeSet<(u64, u64)>,
    /// For each queue, the subscription of its oldest message.
    leaders: BTreeSet<(u64, Slot)>,
    tallies: BTreeMap<u64, Tally>,
}

/// A subscription with held messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HoldingSubscription {
    /// The subscription's id.
    pub subscription: u64,
    /// Whether one of its messages is at the head of a queue, so that its plugins must run next.
    pub leads: bool,
}

/// Totals of one subscription's held messages in a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) messages: u64,
    pub(super) bytes: u64,
    /// Id of the oldest message.
    pub(super) oldest: u64,
}

/// Statistics of a subscription's held messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeldFigures {
    /// Number of held messages.
    pub messages: u64,
    /// Their total size.
    pub bytes: u64,
    /// Age of the oldest one.
    pub oldest_age_ms: Option<u64>,
}

impl HeldQueues {
    /// Adds a message, which must be newer than all others.
    pub(super) fn push(&mut self, waiter: Waiter) {
        let Waiter { id, subscription, len, slot } = waiter;
        if !self.holds(slot) {
            self.leaders.insert((subscription, slot));
        }
        self.by_queue.insert((slot, id));
        self.by_subscription.insert((subscription, id));
        let tally = self.tallies.entry(subscription).or_insert(Tally { messages: 0, bytes: 0, oldest: id });
        tally.messages += 1;
        tally.bytes += u64::from(len);
        self.waiters.insert(id, waiter);
    }

    pub(super) fn get(&self, id: u64) -> Option<&Waiter> {
        self.waiters.get(&id)
    }

    /// Whether `slot` has held messages, so that new ones must queue behind them.
    pub(super) fn holds(&self, slot: Slot) -> bool {
        self.first_in(slot, 0).is_some()
    }

    /// Oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Waiter> {
        self.waiters.values()
    }

    pub(super) fn tallies(&self) -> &BTreeMap<u64, Tally> {
        &self.tallies
    }

    /// Removes those of `ids` that are present. Returns their number and total size.
    pub(super) fn remove(&mut self, ids: impl IntoIterator<Item = u64>) -> (u64, u64) {
        let gone = ids.into_iter().filter_map(|id| self.take(id));
        gone.fold((0, 0), |(messages, bytes), len| (messages + 1, bytes + u64::from(len)))
    }

    /// Removes a message and returns its length.
    fn take(&mut self, id: u64) -> Option<u32> {
        let Waiter { subscription, len, slot, .. } = self.waiters.remove(&id)?;
        self.by_queue.remove(&(slot, id));
        self.by_subscription.remove(&(subscription, id));
        let next = self.first_in(slot, 0);
        if next.is_none_or(|next| next > id) {
            self.leaders.remove(&(subscription, slot));
            self.leaders.extend(next.and_then(|next| self.get(next)).map(|next| (next.subscription, slot)));
        }
        let oldest = self.of(subscription).next();
        match (self.tallies.get_mut(&subscription), oldest) {
            (Some(Tally { messages, bytes, oldest }), Some(first)) => {
                *messages -= 1;
                *bytes -= u64::from(len);
                *oldest = first;
            }
            _ => drop(self.tallies.remove(&subscription)),
        }
        Some(len)
    }

    /// The oldest message in a queue whose id is at least `id`.
    fn first_in(&self, slot: Slot, id: u64) -> Option<u64> {
        self.by_queue.range((slot, id)..=(slot, u64::MAX)).next().map(|(_, id)| *id)
    }

    /// The queues whose oldest message belongs to `subscription`.
    pub(super) fn led_by(&self, subscription: u64) -> impl Iterator<Item = Slot> {
        self.leaders.range((subscription, Slot::MIN)..=(subscription, Slot::MAX)).map(|(_, slot)| *slot)
    }

    /// The subscriptions that have held messages.
    pub(super) fn subscriptions(&self) -> Vec<HoldingSubscription> {
        let leads = |id| self.led_by(id).next().is_some();
        self.tallies.keys().map(|id| HoldingSubscription { subscription: *id, leads: leads(*id) }).collect()
    }

    /// The oldest messages of these queues, in ascending order, each with its slot. The first message may exceed
    /// `max_bytes`.
    pub(super) fn first_of(&self, queues: impl Iterator<Item = Slot>, most: usize, bytes: usize) -> Vec<(u64, Slot)> {
        let next = |slot, id| self.first_in(slot, id).map(|id| Reverse((id, slot)));
        let mut heads: BinaryHeap<_> = queues.filter_map(|slot| next(slot, 0)).collect();
        let (mut found, mut room) = (Vec::new(), bytes);
        while found.len() < most
            && let Some(Reverse((id, slot))) = heads.pop()
        {
            let len = self.get(id).map_or(0, |waiter| waiter.len as usize);
            if !found.is_empty() && room < len {
                break;
            }
            room = room.saturating_sub(len);
            found.push((id, slot));
            heads.extend(next(slot, id + 1));
        }
        found
    }

    /// The messages of `subscription`, oldest first.
    pub(super) fn of(&self, subscription: u64) -> impl Iterator<Item = u64> {
        self.by_subscription.range((subscription, 0)..=(subscription, u64::MAX)).map(|(_, id)| *id)
    }

    /// The messages below `below`, oldest first.
    pub(super) fn below(&self, below: u64) -> Vec<u64> {
        self.waiters.range(..below).map(|(id, _)| *id).collect()
    }

    /// What consumers miss if the messages in `from..below` are dropped, if anything. The byte count is 0, because held
    /// messages are not in any consumer's backlog.
    pub(super) fn missed(&self, from: u64, below: u64, reason: Reason) -> Option<Missed> {
        let mut gone = self.waiters.range(from..below.max(from)).map(|(id, _)| *id);
        let first = gone.next()?;
        let (more, last) = gone.fold((0, first), |(more, _), id| (more + 1, id));
        Some(Missed { reason, messages: 1 + more, bytes: 0, first, last })
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use proptest::prelude::*;
    use proptest::test_runner::TestCaseError;

    use super::*;

    fn queues(waiters: &[(u64, Slot)]) -> HeldQueues {
        let mut queues = HeldQueues::default();
        for (at, (subscription, slot)) in waiters.iter().enumerate() {
            queues.push(Waiter { id: at as u64 + 1, subscription: *subscription, len: 10, slot: *slot });
        }
        queues
    }

    #[test]
    fn lines_stand_in_order_and_end_with_their_last_message() {
        let mut queues = queues(&[(1, 7), (2, 7), (1, 8), (1, 7), (3, 9)]);
        let led_by = |queues: &HeldQueues, subscription| queues.led_by(subscription).collect::<Vec<_>>();
        assert_eq!(led_by(&queues, 1), [7, 8]);
        assert!(led_by(&queues, 2).is_empty(), "its message is not at the head of a queue");
        let holders =
            [(1, true), (2, false), (3, true)].map(|(subscription, leads)| HoldingSubscription { subscription, leads });
        assert_eq!(queues.subscriptions(), holders);
        let first_of = |slots: &[Slot], most, bytes| queues.first_of(slots.iter().copied(), most, bytes);
        assert_eq!(first_of(&[8, 7], 9, 1000), [(1, 7), (2, 7), (3, 8), (4, 7)]);
        assert_eq!(first_of(&[7], 2, 1000), [(1, 7), (2, 7)]);
        assert_eq!(first_of(&[7], 9, 29), [(1, 7), (2, 7)]);
        assert_eq!(first_of(&[7], 9, 0), [(1, 7)], "the first message always fits");
        assert_eq!(queues.remove([1, 2, 6]), (2, 20));
        assert_eq!((led_by(&queues, 1), led_by(&queues, 2)), (vec![7, 8], vec![]));
        assert_eq!(queues.remove([4]), (1, 10));
        assert!(!queues.holds(7) && queues.holds(8));
        let tally = |oldest| Tally { messages: 1, bytes: 10, oldest };
        assert_eq!(queues.tallies(), &BTreeMap::from([(1, tally(3)), (3, tally(5))]));
    }

    // Scanning the other subscriptions' messages, per subscription or per release, would take a thousand times as long.
    #[test]
    fn four_thousand_subscriptions_are_released_as_fast_as_one() {
        const SUBSCRIPTIONS: u64 = 4_000;
        const EACH: u64 = 10;
        let began = Instant::now();
        let mut queues = HeldQueues::default();
        for id in 0..SUBSCRIPTIONS * EACH {
            let subscription = id / EACH;
            queues.push(Waiter { id, subscription, len: 10, slot: subscription as Slot });
        }
        for leader in 0..SUBSCRIPTIONS {
            let slots: Vec<Slot> = queues.led_by(leader).collect();
            while let ids @ [_, ..] = &*queues.first_of(slots.iter().copied(), 2, 1000) {
                queues.remove(ids.iter().map(|(id, _)| *id).collect::<Vec<_>>());
            }
        }
        assert_eq!((queues.iter().count(), queues.tallies().len()), (0, 0));
        assert!(began.elapsed() < Duration::from_secs(20), "{:?}", began.elapsed());
    }

    /// A plain list of the held messages, which answers every query by a full scan.
    #[derive(Default)]
    struct Walked(Vec<Waiter>);

    impl Walked {
        fn check(&self, queues: &HeldQueues, most: usize, bytes: usize) -> Result<(), TestCaseError> {
            let Self(waiters) = self;
            let ids = |keep: &dyn Fn(&Waiter) -> bool| -> Vec<u64> {
                waiters.iter().filter(|waiter| keep(waiter)).map(|waiter| waiter.id).collect()
            };
            prop_assert_eq!(queues.iter().map(|waiter| waiter.id).collect::<Vec<_>>(), ids(&|_| true));
            let heads: Vec<&Waiter> =
                (0..QUEUES).filter_map(|slot| waiters.iter().find(|waiter| waiter.slot == slot)).collect();
            prop_assert!((0..QUEUES).all(|slot| queues.holds(slot) == heads.iter().any(|head| head.slot == slot)));
            let (mut tallies, mut subscriptions) = (BTreeMap::new(), Vec::new());
            for subscription in 0..SUBSCRIPTIONS {
                let own = ids(&|waiter| waiter.subscription == subscription);
                let led = heads.iter().filter(|head| head.subscription == subscription).map(|head| head.slot);
                let led: Vec<Slot> = led.collect();
                prop_assert_eq!(queues.of(subscription).collect::<Vec<_>>(), &own[..]);
                prop_assert_eq!(queues.led_by(subscription).collect::<Vec<_>>(), &led[..]);
                let Some(oldest) = own.first() else { continue };
                let bytes = own.iter().filter_map(|id| queues.get(*id)).map(|waiter| u64::from(waiter.len)).sum();
                tallies.insert(subscription, Tally { messages: own.len() as u64, bytes, oldest: *oldest });
                subscriptions.push(HoldingSubscription { subscription, leads: !led.is_empty() });
            }
            prop_assert_eq!(queues.tallies(), &tallies);
            prop_assert_eq!(queues.subscriptions(), subscriptions);
            let mut room = bytes;
            let mut fits = |waiter: &Waiter| {
                let fits = room == bytes || waiter.len as usize <= room;
                room = room.saturating_sub(waiter.len as usize);
                fits
            };
            let even = waiters.iter().filter(|waiter| waiter.slot % 2 == 0).take(most);
            let first: Vec<_> = even.take_while(|waiter| fits(waiter)).map(|waiter| (waiter.id, waiter.slot)).collect();
            prop_assert_eq!(queues.first_of((0..QUEUES).step_by(2), most, bytes), first);
            Ok(())
        }
    }

    const QUEUES: Slot = 6;
    const SUBSCRIPTIONS: u64 = 4;

    #[derive(Clone, Debug)]
    enum Step {
        Push(u64, Slot, u32),
        /// Removes arbitrary messages, as a release does. Some of the ids may not exist.
        Remove(Vec<u64>),
        /// Removes the oldest messages, as expiry does.
        Cut(u8),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (0..SUBSCRIPTIONS, 0..QUEUES, 1..50u32).prop_map(|(by, slot, len)| Step::Push(by, slot, len)),
            1 => proptest::collection::vec(0..80u64, 0..8).prop_map(Step::Remove),
            1 => (0..4u8).prop_map(Step::Cut),
        ]
    }

    proptest! {
        #[test]
        fn what_is_found_is_what_a_walk_past_all_finds(
            steps in proptest::collection::vec(step(), 1..80),
            most in 1..20usize,
            bytes in 1..300usize,
        ) {
            let (mut queues, mut walked) = (HeldQueues::default(), Walked::default());
            for (id, step) in (1..).zip(steps) {
                let gone = match step {
                    Step::Push(subscription, slot, len) => {
                        let waiter = Waiter { id, subscription, len, slot };
                        queues.push(waiter);
                        walked.0.push(waiter);
                        Vec::new()
                    }
                    Step::Remove(ids) => ids,
                    Step::Cut(eighths) => queues.below(id * u64::from(eighths) / 8),
                };
                let (gone, left): (Vec<_>, Vec<_>) = walked.0.into_iter().partition(|waiter| gone.contains(&waiter.id));
                let removed = (gone.len() as u64, gone.iter().map(|waiter| u64::from(waiter.len)).sum());
                prop_assert_eq!(queues.remove(gone.iter().map(|waiter| waiter.id)), removed);
                walked.0 = left;
                walked.check(&queues, most, bytes)?;
            }
        }
    }

    #[test]
    fn what_goes_is_missed_once() {
        let queues = queues(&[(1, 7); 5]);
        let missed =
            |from, below| queues.missed(from, below, Reason::Expired).map(|missed| (missed.messages, missed.last));
        assert_eq!((missed(0, 3), missed(3, 5), missed(5, 3)), (Some((2, 2)), Some((2, 4)), None));
    }
}
