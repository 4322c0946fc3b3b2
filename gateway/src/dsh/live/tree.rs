//! A trie of values keyed by the levels of a topic or filter.

use std::collections::BTreeMap;

/// Approximate memory of a node that is an only child.
const LEVEL_BYTES: usize = 640;

/// A trie node. Operations recurse once per level, so callers must limit the depth of names.
#[derive(Debug)]
pub struct Tree<T> {
    pub(super) value: Option<T>,
    pub(super) below: BTreeMap<Box<str>, Tree<T>>,
}

/// Estimates the memory that `name` uses in a tree if it shares no level with other names.
pub fn most_bytes(name: &str) -> usize {
    name.split('/').map(|level| LEVEL_BYTES + level.len()).sum()
}

impl<T> Default for Tree<T> {
    fn default() -> Self {
        Self { value: None, below: BTreeMap::new() }
    }
}

impl<T> Tree<T> {
    pub(super) fn at(&self, level: &str) -> Option<&Self> {
        self.below.get(level)
    }

    /// Returns the slot for `name`, creating nodes as needed.
    pub fn place(&mut self, name: &str) -> &mut Option<T> {
        let mut node = self;
        for level in name.split('/') {
            if !node.below.contains_key(level) {
                node.below.insert(level.into(), Self::default());
            }
            node = node.below.get_mut(level).expect("invariant: the child was inserted above");
        }
        &mut node.value
    }

    /// Calls `visit` with each value.
    pub(super) fn each(&self, visit: &mut impl FnMut(&T)) {
        self.value.iter().for_each(&mut *visit);
        self.below.values().for_each(|node| node.each(visit));
    }

    /// Updates the slot for `name` if it exists, then prunes empty nodes.
    pub(super) fn change(&mut self, name: &str, change: impl FnOnce(&mut Option<T>)) {
        let (level, rest) = name.split_once('/').map_or((name, None), |(level, rest)| (level, Some(rest)));
        let Some(node) = self.below.get_mut(level) else { return };
        match rest {
            Some(rest) => node.change(rest, change),
            None => change(&mut node.value),
        }
        if node.value.is_none() && node.below.is_empty() {
            self.below.remove(level);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_stays_of_a_name_that_is_gone() {
        let mut tree = Tree::default();
        for name in ["a/b/c", "a/b", "a//", "x"] {
            *tree.place(name) = Some(name.len());
        }
        let get = |name: &str| name.split('/').try_fold(&tree, Tree::at).and_then(|node| node.value);
        assert_eq!((get("a/b/c"), get("a")), (Some(5), None));
        tree.change("a/b/x", |_| panic!("the name does not exist"));
        for name in ["a/b", "a/b/c", "x", "a//"] {
            tree.change(name, |value| assert_eq!(value.take(), Some(name.len())));
        }
        assert!(tree.below.is_empty());
    }
}
