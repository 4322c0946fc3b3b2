//! What a list of dead letters keeps in memory. No change of it visits all entries, because a list can have thousands.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_base::message::RecordRef;

use super::overtaking::NewestLetters;

#[derive(Default)]
pub(super) struct DeadLetterIndex {
    /// The length of each frame, by message id.
    sizes: BTreeMap<u64, u64>,
    bytes: u64,
    /// The entries that history can give back.
    refillable: BTreeSet<u64>,
    pub(super) dropped: u64,
    /// Whether a message has not fitted since the entries last changed.
    pub(super) is_full: bool,
    pub(super) newest: NewestLetters,
}

/// How much a list may hold.
#[derive(Clone, Copy)]
pub(super) struct ListLimits {
    pub(super) count: usize,
    pub(super) bytes: u64,
}

impl DeadLetterIndex {
    pub(super) fn count(&self) -> usize {
        self.sizes.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The id of the entry at this position, counted from the oldest.
    pub(super) fn id_at(&self, position: usize) -> Option<u64> {
        self.sizes.keys().nth(position).copied()
    }

    /// Adds or replaces an entry.
    pub(super) fn insert(&mut self, message_id: u64, bytes: u64, record_id: Option<u64>) {
        self.bytes -= self.sizes.insert(message_id, bytes).unwrap_or(0);
        self.bytes += bytes;
        if record_id.is_some_and(|id| id != RecordRef::TIMER_ID) {
            self.refillable.insert(message_id);
        } else {
            self.refillable.remove(&message_id);
        }
    }

    /// Returns false if there is no such entry.
    pub(super) fn remove(&mut self, message_id: u64) -> bool {
        let Some(bytes) = self.sizes.remove(&message_id) else { return false };
        self.bytes -= bytes;
        self.refillable.remove(&message_id);
        self.newest.remove(message_id);
        true
    }

    /// The entries that must go to make space for a message: the oldest, but first those that history can give back.
    /// `None` if those below the id `last_delivered` are not enough. An empty list takes a message of any size.
    pub(super) fn entries_to_evict(
        &self,
        message_id: u64,
        new_bytes: u64,
        last_delivered: u64,
        limits: ListLimits,
    ) -> Option<Vec<u64>> {
        let replaced_bytes = self.sizes.get(&message_id).copied();
        let mut count = self.count() + usize::from(replaced_bytes.is_none());
        let mut bytes = self.bytes - replaced_bytes.unwrap_or(0) + new_bytes;
        let others = self.sizes.range(..last_delivered).map(|(id, _)| id).filter(|id| !self.refillable.contains(*id));
        let mut candidates = self.refillable.range(..last_delivered).chain(others).filter(|id| **id != message_id);
        let mut evicted = Vec::new();
        while count > 1 && (count > limits.count || bytes > limits.bytes) {
            let id = candidates.next()?;
            count -= 1;
            bytes -= self.sizes[id];
            evicted.push(*id);
        }
        Some(evicted)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidegate_base::process::cpu_clock::thread_cpu_time;

    use super::*;

    #[test]
    fn refillable_entries_go_first_and_a_replaced_one_counts_once() {
        let limits = ListLimits { count: 3, bytes: 30 };
        let mut index = DeadLetterIndex::default();
        for (id, record) in [(1, None), (2, Some(7)), (3, Some(RecordRef::TIMER_ID))] {
            index.insert(id, 10, record);
        }
        assert_eq!(index.entries_to_evict(9, 20, 8, limits), Some(vec![2, 1]));
        assert_eq!(index.entries_to_evict(9, 20, 2, limits), None);
        assert_eq!(index.entries_to_evict(9, 99, 8, limits), Some(vec![2, 1, 3]));
        assert_eq!(index.entries_to_evict(2, 10, 8, limits), Some(vec![]));
        assert_eq!(index.entries_to_evict(2, 11, 8, limits), Some(vec![1]));
        index.insert(2, 5, None);
        assert!(index.remove(3) && !index.remove(3));
        assert_eq!((index.count(), index.bytes()), (2, 15));
        assert_eq!(index.entries_to_evict(9, 16, 8, limits), Some(vec![1]));
    }

    #[test]
    fn a_long_list_costs_about_as_much_for_each_entry_as_a_short_one() {
        let cpu_time = |count| {
            let frame = b"/edge/measurements/1\nCREATE\n\n{}";
            let limits = ListLimits { count, bytes: u64::MAX };
            let mut index = DeadLetterIndex::default();
            let started = thread_cpu_time();
            for id in 1..20_000 {
                for evicted in index.entries_to_evict(id, 10, id, limits).unwrap() {
                    index.remove(evicted);
                }
                index.insert(id, 10, None);
                index.newest.add(id, frame);
                index.newest.record_acceptance(0, frame);
            }
            assert_eq!(index.count(), count);
            thread_cpu_time().saturating_sub(started)
        };
        let short = cpu_time(100);
        let long = cpu_time(10_000);
        assert!(long < 5 * short, "{long:?}, and {short:?} with a hundredth of the entries");
    }
}
