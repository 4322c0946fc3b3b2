//! Values by topic or filter, level by level.

use std::collections::BTreeMap;

/// About what the first level below another one takes in memory, and each further one.
const FIRST_BYTES: usize = 640;
const FURTHER_BYTES: usize = 112;

/// A level, with what is below it. As deep as the longest name, so names have to be checked first.
#[derive(Debug)]
pub struct Tree<T> {
    pub(super) value: Option<T>,
    pub(super) below: BTreeMap<Box<str>, Tree<T>>,
}

/// About how many bytes a name takes in a tree with which it shares no level.
pub fn most_bytes(name: &str) -> usize {
    Tree::<()>::default().growth(name)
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

    pub(super) fn get<'a>(&self, name: impl IntoIterator<Item = &'a str>) -> Option<&T> {
        name.into_iter().try_fold(self, Self::at)?.value.as_ref()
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

    /// About how many bytes it grows by if this name gets a place.
    pub(super) fn growth(&self, name: &str) -> usize {
        let mut node = Some(self);
        let bytes = name.split('/').map(|level| {
            let parent = node;
            node = parent.and_then(|parent| parent.at(level));
            match parent {
                _ if node.is_some() => 0,
                Some(parent) if !parent.below.is_empty() => FURTHER_BYTES + level.len(),
                _ => FIRST_BYTES + level.len(),
            }
        });
        bytes.sum()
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
        assert_eq!(tree.get("a/b/c".split('/')), Some(&5));
        assert_eq!(tree.get("a".split('/')), None);
        tree.change("a/b/x", |_| panic!("it was never there"));
        for name in ["a/b", "a/b/c", "x", "a//"] {
            tree.change(name, |value| assert_eq!(value.take(), Some(name.len())));
        }
        assert!(tree.below.is_empty());
    }
}
