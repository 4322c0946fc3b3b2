//! The queues of held messages of one topic that are being released, and which of their messages are next.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};

use tokio::sync::mpsc;

use super::ReleaseSummary;
use crate::backlog::HeldQueueKey;

/// A batch costs the same however many queues there are, because it only visits the front of `order`.
#[derive(Default)]
pub(super) struct ActiveQueues {
    queues: HashMap<HeldQueueKey, ActiveQueue>,
    /// Late queues come last, because no source waits for them.
    order: BTreeSet<Position>,
}

/// Whether the queue is late, an id that none of its messages is below, and the queue.
type Position = (bool, u64, HeldQueueKey);

struct ActiveQueue {
    callers: Vec<ReleaseCaller>,
    /// See [`SelectedMessage::may_be_blocked`].
    may_be_blocked: bool,
    /// The id in its [`Position`].
    min_id: u64,
}

/// A caller that waits for a release.
#[derive(Clone)]
pub(super) struct ReleaseCaller {
    /// Dropping all senders signals that the release is finished.
    pub(super) progress: mpsc::UnboundedSender<ReleaseSummary>,
    /// The subscription whose messages are deleted if they fail again.
    pub(super) discards: Option<u64>,
}

/// A held message that a batch has taken.
pub(super) struct SelectedMessage {
    pub(super) id: u64,
    pub(super) queue: HeldQueueKey,
    /// Set until a message has left the queue. If the first one has failed before, no plugin may see the later ones yet.
    pub(super) may_be_blocked: bool,
    /// The subscriptions whose messages are deleted if they fail again.
    pub(super) discards: Vec<u64>,
}

impl ActiveQueues {
    /// Adds a queue. One that a caller asks for may have a failed message at its head.
    pub(super) fn add(&mut self, key: HeldQueueKey, caller: Option<ReleaseCaller>) {
        let queue = match self.queues.entry(key) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(ActiveQueue { callers: Vec::new(), may_be_blocked: caller.is_some(), min_id: 0 })
            }
        };
        queue.callers.retain(|caller| !caller.progress.is_closed() || caller.discards.is_some());
        queue.callers.extend(caller);
        // A retry can put older messages back into the queue.
        self.move_to(key, Some(0));
    }

    /// Adds the queues of `other`, which have no callers.
    pub(super) fn merge(&mut self, other: Self) {
        other.queues.into_keys().for_each(|key| self.add(key, None));
    }

    pub(super) fn remove(&mut self, key: HeldQueueKey) {
        if let Some(queue) = self.queues.remove(&key) {
            self.order.remove(&(key.is_late, queue.min_id, key));
        }
    }

    pub(super) fn retain(&mut self, keep: impl Fn(HeldQueueKey) -> bool) {
        self.queues.retain(|key, _| keep(*key));
        self.order.retain(|(.., key)| self.queues.contains_key(key));
    }

    /// Records that a message has left a queue, and returns the callers that wait for the queue.
    pub(super) fn unblock(&mut self, key: HeldQueueKey) -> &[ReleaseCaller] {
        let Some(queue) = self.queues.get_mut(&key) else { return &[] };
        queue.may_be_blocked = false;
        &queue.callers
    }

    /// The oldest messages, in ascending order. The first one may exceed `max_bytes`. Removes the queues that it finds
    /// empty. `first_in` is [`crate::backlog::Topic::first_held_in`].
    pub(super) fn select(
        &mut self,
        max_messages: usize,
        max_bytes: usize,
        first_in: impl Fn(HeldQueueKey, u64) -> Option<(u64, usize)>,
    ) -> Vec<SelectedMessage> {
        let mut selected: Vec<SelectedMessage> = Vec::new();
        let mut first_ids = HashMap::new();
        let mut bytes = 0;
        while selected.len() < max_messages
            && let Some(&(is_late, min_id, key)) = self.order.first()
            && selected.first().is_none_or(|first| first.queue.is_late == is_late)
        {
            let next = first_in(key, min_id);
            if let Some((id, len)) = next
                && id == min_id
            {
                bytes += len;
                if bytes > max_bytes && !selected.is_empty() {
                    break;
                }
                let queue = &self.queues[&key];
                let discards = queue.callers.iter().filter_map(|caller| caller.discards).collect();
                selected.push(SelectedMessage { id, queue: key, may_be_blocked: queue.may_be_blocked, discards });
                first_ids.entry(key).or_insert(id);
                self.move_to(key, Some(id + 1));
            } else if next.is_some() || first_ids.contains_key(&key) {
                self.move_to(key, next.map(|(id, _)| id));
            } else {
                self.remove(key);
            }
        }
        // The selected messages may stay in their queues.
        for (key, id) in first_ids {
            self.move_to(key, Some(id));
        }
        selected
    }

    /// Gives a queue a new position, or with `None` takes it out of the order.
    fn move_to(&mut self, key: HeldQueueKey, min_id: Option<u64>) {
        let Some(queue) = self.queues.get_mut(&key) else { return };
        self.order.remove(&(key.is_late, queue.min_id, key));
        if let Some(min_id) = min_id {
            queue.min_id = min_id;
            self.order.insert((key.is_late, min_id, key));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::consumer::Slot;

    /// Held messages of 10 bytes each, and the number of lookups in them.
    #[derive(Default)]
    struct Held(BTreeSet<(HeldQueueKey, u64)>, Cell<usize>);

    impl Held {
        /// The messages get the ids from 1.
        fn new(keys: impl IntoIterator<Item = HeldQueueKey>) -> (Self, ActiveQueues) {
            let held = Self(keys.into_iter().zip(1..).collect(), Cell::default());
            let mut queues = ActiveQueues::default();
            held.0.iter().for_each(|(key, _)| queues.add(*key, None));
            (held, queues)
        }

        fn select(&self, queues: &mut ActiveQueues, max_messages: usize, max_bytes: usize) -> Vec<SelectedMessage> {
            queues.select(max_messages, max_bytes, |key, min_id| {
                self.1.set(self.1.get() + 1);
                self.0.range((key, min_id)..=(key, u64::MAX)).next().map(|(_, id)| (*id, 10))
            })
        }

        fn ids(&self, queues: &mut ActiveQueues, max_messages: usize, max_bytes: usize) -> Vec<u64> {
            self.select(queues, max_messages, max_bytes).iter().map(|message| message.id).collect()
        }
    }

    #[test]
    fn oldest_messages_are_selected_until_they_are_gone() {
        let late = HeldQueueKey { is_late: true, slot: 7 };
        let (mut held, mut queues) = Held::new([late].into_iter().chain([7, 8, 7, 9].map(HeldQueueKey::of_slot)));
        assert_eq!(held.ids(&mut queues, 9, 1000), [2, 3, 4, 5], "late messages wait for the others");
        assert_eq!(held.ids(&mut queues, 2, 1000), [2, 3]);
        assert_eq!(held.ids(&mut queues, 9, 39), [2, 3, 4]);
        assert_eq!(held.ids(&mut queues, 9, 0), [2], "the first message always fits");
        queues.remove(HeldQueueKey::of_slot(8));
        held.0.retain(|(_, id)| *id != 2);
        assert_eq!(held.ids(&mut queues, 9, 1000), [4, 5]);
        held.0.retain(|(_, id)| *id < 4);
        assert_eq!(held.ids(&mut queues, 9, 1000), [1]);
        held.0.clear();
        assert!(held.ids(&mut queues, 9, 1000).is_empty() && queues.queues.is_empty());
    }

    #[test]
    fn queue_that_a_caller_asks_for_may_be_blocked_until_a_message_leaves() {
        let key = HeldQueueKey::of_slot(7);
        let (held, mut queues) = Held::new([key, key, HeldQueueKey::of_slot(8)]);
        queues.remove(key);
        queues.add(key, Some(ReleaseCaller { progress: mpsc::unbounded_channel().0, discards: None }));
        let may_be_blocked =
            |queues: &mut ActiveQueues| Vec::from_iter(held.select(queues, 9, 1000).iter().map(|it| it.may_be_blocked));
        assert_eq!(may_be_blocked(&mut queues), [true, true, false]);
        assert_eq!(queues.unblock(key).len(), 1);
        assert_eq!(may_be_blocked(&mut queues), [false; 3]);
    }

    #[test]
    fn lookups_grow_with_the_messages_and_not_with_the_queues() {
        const QUEUES: Slot = 20_000;
        let (mut held, mut queues) = Held::new((0..QUEUES).chain(0..QUEUES).map(HeldQueueKey::of_slot));
        let messages = held.0.len();
        while let selected @ [_, ..] = &*held.select(&mut queues, 256, usize::MAX) {
            for message in selected {
                held.0.remove(&(message.queue, message.id));
            }
        }
        assert!(held.0.is_empty());
        assert!(held.1.get() <= 4 * messages, "{} lookups", held.1.get());
    }
}
