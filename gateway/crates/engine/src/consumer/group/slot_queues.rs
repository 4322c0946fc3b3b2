//! Lets a group send one message of each source at a time, so that a message can be sent again without being overtaken.

use std::collections::BTreeSet;

use tidegate_base::fast_hash::FastHashMap;

use crate::consumer::source_slot::Slot;
use crate::id_map::IdMap;

/// The open messages of a group, by slot.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotQueues {
    queues: FastHashMap<Slot, IdMap<()>>,
    /// The messages that wait for their retry. They block their slots meanwhile.
    pub(super) delayed: BTreeSet<u64>,
}

impl SlotQueues {
    pub(super) fn insert(&mut self, id: u64, slot: Slot) {
        self.queues.entry(slot).or_insert_with(IdMap::new).insert(id, ());
    }

    /// Removes a message, and returns the one that is then the oldest of its slot.
    pub(super) fn remove(&mut self, id: u64, slot: Slot) -> Option<u64> {
        self.delayed.remove(&id);
        let queue = self.queues.get_mut(&slot)?;
        queue.remove(id);
        let next = queue.first().map(|(next, ())| next);
        if next.is_none() {
            self.queues.remove(&slot);
        }
        next
    }

    /// Whether the message is the oldest of its slot, and is not delayed.
    pub(super) fn may_send(&self, id: u64, slot: Slot) -> bool {
        let oldest = self.queues.get(&slot).and_then(IdMap::first);
        oldest.is_some_and(|(oldest, ())| oldest == id) && !self.delayed.contains(&id)
    }
}
