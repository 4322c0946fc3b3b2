//! A map keyed by message id. Ids are mostly inserted and removed in ascending order, for which a sorted deque is much
//! faster than a tree.

use std::collections::VecDeque;

/// Capacity that the map keeps when it becomes empty.
const RETAINED_CAPACITY: usize = 256;

/// Like `binary_search`, for items sorted by id, with fast paths for consecutive ids and for appending.
pub(crate) fn search_by_id<T>(items: &[T], id: u64, id_of: impl Fn(&T) -> u64) -> Result<usize, usize> {
    // The index that `id` has if there are no gaps before it.
    let guess = items.first().and_then(|first| usize::try_from(id.checked_sub(id_of(first))?).ok());
    match guess {
        Some(index) if items.get(index).is_some_and(|item| id_of(item) == id) => Ok(index),
        _ if items.last().is_some_and(|last| id_of(last) < id) => Err(items.len()),
        _ => items.binary_search_by_key(&id, id_of),
    }
}

/// Inserting or removing in the middle shifts the entries up to the nearer end.
#[derive(Clone, Debug)]
pub(super) struct IdMap<V>(VecDeque<(u64, V)>);

impl<V> IdMap<V> {
    pub(super) fn new() -> Self {
        Self(VecDeque::new())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, id: u64) -> Option<&V> {
        self.search(id).ok().map(|index| &self.0[index].1)
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut V> {
        self.search(id).ok().map(|index| &mut self.0[index].1)
    }

    pub(super) fn insert(&mut self, id: u64, value: V) {
        match self.search(id) {
            Ok(index) => self.0[index].1 = value,
            Err(index) if index == self.0.len() => self.0.push_back((id, value)),
            Err(index) => self.0.insert(index, (id, value)),
        }
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<V> {
        let (_, value) = match self.search(id).ok()? {
            0 => self.0.pop_front(),
            index => self.0.remove(index),
        }?;
        if self.0.is_empty() {
            self.0.shrink_to(RETAINED_CAPACITY);
        }
        Some(value)
    }

    /// The entry with the lowest id.
    pub(super) fn first(&self) -> Option<(u64, &V)> {
        self.0.front().map(|(id, value)| (*id, value))
    }

    /// Iterates in ascending order of ids.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &V)> {
        self.0.iter().map(|(id, value)| (*id, value))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (u64, &mut V)> {
        self.0.iter_mut().map(|(id, value)| (*id, value))
    }

    fn search(&self, id: u64) -> Result<usize, usize> {
        let (front, back) = self.0.as_slices();
        let is_in_back = back.first().is_some_and(|(first, _)| *first <= id);
        let (entries, offset) = if is_in_back { (back, front.len()) } else { (front, 0) };
        search_by_id(entries, id, |(id, _)| *id).map(|index| offset + index).map_err(|index| offset + index)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_btree_map(
            steps in vec((any::<bool>(), prop_oneof![9 => 0..24_u64, 1 => Just(u64::MAX)]), 0..100),
        ) {
            let (mut map, mut tree) = (IdMap::new(), BTreeMap::new());
            for (step, (is_insert, id)) in steps.into_iter().enumerate() {
                prop_assert_eq!(map.get(id), tree.get(&id));
                if is_insert {
                    map.insert(id, step);
                    tree.insert(id, step);
                } else {
                    prop_assert_eq!(map.remove(id), tree.remove(&id));
                }
                prop_assert!(map.iter().eq(tree.iter().map(|(id, step)| (*id, step))));
            }
        }
    }
}
