//! Sorting, and collecting into maps, with little machine code. For code that does not run for each message.
//!
//! The standard library compiles its sort again for each closure, at 4 to 10 KB a copy. Collecting into a `BTreeMap` or
//! a JSON object sorts too, with a copy for each type of iterator.

use std::cmp::Ordering;

/// Stable sorts that share one implementation. They give the same results as those of a slice, but are slower.
pub trait CompactSort<T> {
    /// Like [`slice::sort_by`].
    fn compact_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    /// Like [`slice::sort_by_key`].
    fn compact_sort_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.compact_sort_by(|left, right| key(left).cmp(&key(right)));
    }

    /// Like [`slice::sort`].
    fn compact_sort(&mut self)
    where
        T: Ord,
    {
        self.compact_sort_by(T::cmp);
    }
}

impl<T> CompactSort<T> for [T] {
    fn compact_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        let order = sorted_indexes(self.len(), &|left, right| compare(&self[left], &self[right]));
        permute(order, &mut |left, right| self.swap(left, right));
    }
}

fn sorted_indexes(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indexes: Vec<_> = (0..len).collect();
    indexes.sort_by(|left, right| compare(*left, *right));
    indexes
}

/// Moves the element at `order[index]` to `index`, one cycle of the permutation at a time.
fn permute(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut target = start;
        loop {
            let source = order[target];
            // Marks the element as moved, so that no cycle is followed twice.
            order[target] = target;
            if source == start {
                break;
            }
            swap(target, source);
            target = source;
        }
    }
}

/// Builds a sorted map without a sort.
pub trait CollectMap: Iterator + Sized {
    /// Like [`Iterator::collect`], but inserts the entries one by one. Of equal keys, the last value wins here too.
    fn collect_map<M: Default + Extend<Self::Item>>(self) -> M {
        let mut map = M::default();
        map.extend(self);
        map
    }
}

impl<I: Iterator> CollectMap for I {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn results_equal_those_of_the_standard_library(entries in vec((0..8_u8, any::<u8>()), 0..50)) {
            let map: BTreeMap<u8, u8> = entries.iter().copied().collect_map();
            prop_assert_eq!(map, BTreeMap::from_iter(entries.clone()));

            let mut sorted = entries.clone();
            sorted.compact_sort_by_key(|(key, _)| *key);
            let mut expected = entries;
            expected.sort_by_key(|(key, _)| *key);
            prop_assert_eq!(sorted, expected);
        }
    }
}
