//! Queues of which each has at most one batch in progress. That keeps the order within a queue, while a slow queue does
//! not delay the others.

use std::collections::HashSet;
use std::hash::Hash;

use tidegate_base::fast_hash::FastHashMap;

pub(super) struct BatchQueues<K, T> {
    waiting: FastHashMap<K, Vec<T>>,
    busy: HashSet<K>,
}

impl<K, T> Default for BatchQueues<K, T> {
    fn default() -> Self {
        Self { waiting: FastHashMap::default(), busy: HashSet::new() }
    }
}

impl<K: Clone + Eq + Hash, T> BatchQueues<K, T> {
    pub(super) fn push(&mut self, key: K, item: T) {
        self.waiting.entry(key).or_default().push(item);
    }

    /// The items of a queue that are not in a batch yet.
    pub(super) fn waiting_mut(&mut self, key: &K) -> &mut [T] {
        self.waiting.get_mut(key).map_or(&mut [], Vec::as_mut_slice)
    }

    /// Takes the contents of the idle queues, which are then busy until [`BatchQueues::end_batch`].
    pub(super) fn start_batches(&mut self) -> Vec<(K, Vec<T>)> {
        let batches: Vec<_> = self.waiting.extract_if(|key, _| !self.busy.contains(key)).collect();
        self.busy.extend(batches.iter().map(|(key, _)| key.clone()));
        batches
    }

    pub(super) fn end_batch(&mut self, key: &K) {
        self.busy.remove(key);
    }
}
