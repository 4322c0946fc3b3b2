//! Values by topic or filter, level by level.

use std::collections::BTreeMap;

/// About what a level takes in memory if it is the only one below its parent.
const LEVEL_BYTES: usize = 640;

/// A level, with what is below it. As deep as the longest name, so names have to be checked first.
#[derive(Debug)]
pub struct Tree<T> {
    pub(super) value: Option<T>,
    pub(super) below: BTreeMap<Box<str>, Tree<T>>,
}

/// About how many bytes a name takes in a tree with which it shares no level.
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

    /// The place of a name, which is made if it is not there.
    pub fn place(&mut self, name: &str) -> &mut Option<T> {
        let mut node = self;
        for level in name.split('/') {
            if !node.below.contains_key(level) {
                node.below.insert(level.into(), Self::default());
            }
            node = node.below.get_mut(level).expect("invariant: it was just made");
        }
        &mut node.value
    }

    /// Calls `visit` with each value.
    pub(super) fn each(&self, visit: &mut impl FnMut(&T)) {
        self.value.iter().for_each(&mut *visit);
        self.below.values().for_each(|node| node.each(visit));
    }

    /// Changes the value of a name, if there is one, and forgets the name if nothing is left of it.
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
        tree.change("a/b/x", |_| panic!("it was never there"));
        for name in ["a/b", "a/b/c", "x", "a//"] {
            tree.change(name, |value| assert_eq!(value.take(), Some(name.len())));
        }
        assert!(tree.below.is_empty());
    }
}
