//! A trie of values keyed by the levels of a topic or filter.

use std::collections::BTreeMap;

/// Approximate memory of a node that is an only child.
const LEVEL_BYTES: usize = 640;

/// A trie node. Operations recurse once per level, so callers must limit the depth of names.
#[derive(Debug)]
pub struct TopicTree<T> {
    pub(super) value: Option<T>,
    pub(super) children: BTreeMap<Box<str>, TopicTree<T>>,
}

/// Estimates the memory that `name` uses in a tree if it shares no level with other names.
pub fn estimated_bytes(name: &str) -> usize {
    name.split('/').map(|level| LEVEL_BYTES + level.len()).sum()
}

impl<T> Default for TopicTree<T> {
    fn default() -> Self {
        Self { value: None, children: BTreeMap::new() }
    }
}

impl<T> TopicTree<T> {
    pub(super) fn child(&self, level: &str) -> Option<&Self> {
        self.children.get(level)
    }

    /// Returns the slot for `name`, creating nodes as needed.
    pub fn entry(&mut self, name: &str) -> &mut Option<T> {
        let mut node = self;
        for level in name.split('/') {
            if !node.children.contains_key(level) {
                node.children.insert(level.into(), Self::default());
            }
            node = node.children.get_mut(level).expect("invariant: the child was inserted above");
        }
        &mut node.value
    }

    /// Calls `visit` with each value.
    pub(super) fn for_each(&self, visit: &mut impl FnMut(&T)) {
        self.value.iter().for_each(&mut *visit);
        self.children.values().for_each(|node| node.for_each(visit));
    }

    /// Updates the slot for `name` if it exists, then prunes empty nodes.
    pub(super) fn update(&mut self, name: &str, update: impl FnOnce(&mut Option<T>)) {
        let (level, rest) = name.split_once('/').map_or((name, None), |(level, rest)| (level, Some(rest)));
        let Some(node) = self.children.get_mut(level) else { return };
        match rest {
            Some(rest) => node.update(rest, update),
            None => update(&mut node.value),
        }
        if node.value.is_none() && node.children.is_empty() {
            self.children.remove(level);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_all_names_prunes_all_nodes() {
        let mut tree = TopicTree::default();
        for name in ["a/b/c", "a/b", "a//", "x"] {
            *tree.entry(name) = Some(name.len());
        }
        let get = |name: &str| name.split('/').try_fold(&tree, TopicTree::child).and_then(|node| node.value);
        assert_eq!((get("a/b/c"), get("a")), (Some(5), None));
        tree.update("a/b/x", |_| panic!("the name does not exist"));
        for name in ["a/b", "a/b/c", "x", "a//"] {
            tree.update(name, |value| assert_eq!(value.take(), Some(name.len())));
        }
        assert!(tree.children.is_empty());
    }
}
