//! Lets a group send one message of each source at a time, so that a message can be sent again without being overtaken.
//!
//! Any number of messages can wait behind one that is retried. Most of them are left *unread* in the topic, so that they
//! use no memory and do not count towards the group's open messages.

use std::ops::RangeInclusive;

use tidegate_base::fast_hash::FastHashMap;

use super::{MessageOrigin, MessageRef};
use crate::consumer::source_slot::Slot;
use crate::id_map::IdMap;

/// The messages of a group that are not acknowledged, by slot.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotQueues {
    queues: FastHashMap<Slot, SlotQueue>,
    /// The slots whose next message may be unread.
    to_read: Vec<Slot>,
}

#[derive(Clone, Debug)]
struct SlotQueue {
    /// The open messages, except those of a replay.
    live: IdMap<()>,
    replayed: IdMap<()>,
    /// The slot's messages in this part of the topic are unread.
    unread: Option<RangeInclusive<u64>>,
    /// The only message that may be in flight.
    current: Option<u64>,
}

impl SlotQueue {
    fn new() -> Self {
        Self { live: IdMap::new(), replayed: IdMap::new(), unread: None, current: None }
    }

    /// The oldest live message, unless an unread one is older.
    fn next_live(&self) -> Option<u64> {
        let (id, ()) = self.live.first()?;
        self.unread.as_ref().is_none_or(|unread| id < *unread.start()).then_some(id)
    }

    fn must_read(&self) -> bool {
        self.unread.is_some() && self.next_live().is_none()
    }
}

impl SlotQueues {
    pub(super) fn insert(&mut self, MessageRef { id, slot, origin, .. }: MessageRef) {
        let queue = self.queues.entry(slot).or_insert_with(SlotQueue::new);
        let messages = if origin == MessageOrigin::Replay { &mut queue.replayed } else { &mut queue.live };
        messages.insert(id, ());
    }

    /// Leaves the topic's newest message unread if it must follow unread ones, or if the group `is_crowded` and the
    /// message would have to wait. Returns whether it has done so.
    pub(super) fn leave_unread(&mut self, id: u64, slot: Slot, is_crowded: bool) -> bool {
        let Some(queue) = self.queues.get_mut(&slot) else { return false };
        let first = match &queue.unread {
            Some(unread) => *unread.start(),
            None if is_crowded && queue.next_live().is_some_and(|next| next < id) => id,
            None => return false,
        };
        queue.unread = Some(first..=id);
        true
    }

    pub(super) fn is_unread(&self, id: u64, slot: Slot) -> bool {
        self.queues.get(&slot).and_then(|queue| queue.unread.as_ref()).is_some_and(|unread| unread.contains(&id))
    }

    /// Returns a slot whose next message is unread, and where to look for it. Follow it with [`SlotQueues::mark_read`].
    pub(super) fn pop_to_read(&mut self) -> Option<(Slot, RangeInclusive<u64>)> {
        std::iter::from_fn(|| self.to_read.pop()).find_map(|slot| {
            let queue = self.queues.get(&slot).filter(|queue| queue.must_read())?;
            Some((slot, queue.unread.clone()?))
        })
    }

    /// Records that the slot has no unread message up to and including `id`.
    pub(super) fn mark_read(&mut self, slot: Slot, id: u64) {
        if let Some(queue) = self.queues.get_mut(&slot) {
            queue.unread = queue.unread.take().map(|unread| id + 1..=*unread.end()).filter(|rest| !rest.is_empty());
        }
    }

    /// Returns whether the slot's next message is unread.
    pub(super) fn remove(&mut self, id: u64, slot: Slot) -> bool {
        let Some(queue) = self.queues.get_mut(&slot) else { return false };
        queue.live.remove(id);
        queue.replayed.remove(id);
        queue.current.take_if(|current| *current == id);
        if queue.must_read() {
            self.to_read.push(slot);
        }
        queue.must_read()
    }

    pub(super) fn current(&self, slot: Slot) -> Option<u64> {
        self.queues.get(&slot)?.current
    }

    /// Chooses the slot's current message anew. A delayed live message blocks the later live ones, and a delayed
    /// message of a replay blocks the rest of that replay.
    pub(super) fn choose_current(&mut self, slot: Slot, is_delayed: impl Fn(u64) -> bool) -> Option<u64> {
        let queue = self.queues.get_mut(&slot)?;
        if queue.live.is_empty() && queue.replayed.is_empty() && queue.unread.is_none() {
            self.queues.remove(&slot);
            return None;
        }
        let oldest = [queue.next_live(), queue.replayed.first().map(|(id, ())| id)];
        queue.current = oldest.into_iter().flatten().filter(|id| !is_delayed(*id)).min();
        queue.current
    }
}
