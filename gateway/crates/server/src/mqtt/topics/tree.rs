//! A trie of values keyed by the levels of a topic or filter.

use std::collections::HashMap;

/// Approximate memory of a node that is an only child.
const LEVEL_BYTES: usize = 640;
/// The limit on the [estimated memory](estimated_bytes) of one client's filters. It suffices for 10,000 filters with
/// five levels.
pub const MAX_CLIENT_FILTER_BYTES: usize = 32 << 20;

/// A trie node. Operations recurse once per level, so callers must limit the depth of names.
#[derive(Debug)]
pub struct TopicTree<T> {
    value: Option<T>,
    children: HashMap<Box<str>, TopicTree<T>>,
    /// Whether `+` and `#` have been among the children. Most nodes have neither, and so need only one lookup.
    may_have_plus: bool,
    may_have_hash: bool,
}

/// Estimates the memory that `name` uses in a tree if it shares no level with other names.
pub fn estimated_bytes(name: &str) -> usize {
    name.split('/').map(|level| LEVEL_BYTES + level.len()).sum()
}

impl<T> Default for TopicTree<T> {
    fn default() -> Self {
        Self { value: None, children: HashMap::new(), may_have_plus: false, may_have_hash: false }
    }
}

impl<T> TopicTree<T> {
    /// The value of the name that ends at this node.
    pub fn value(&self) -> Option<&T> {
        self.value.as_ref()
    }

    /// The node for the next level.
    pub fn child(&self, level: &str) -> Option<&Self> {
        self.children.get(level)
    }

    /// The nodes for all next levels, sorted by level.
    pub fn children(&self) -> impl Iterator<Item = (&str, &Self)> {
        let mut children: Vec<_> = self.children.iter().map(|(level, node)| (&**level, node)).collect();
        children.sort_unstable_by_key(|(level, _)| *level);
        children.into_iter()
    }

    /// Visits the values of the filters that match a topic. A filter that starts with a wildcard does not match a topic
    /// that starts with `$`.
    pub fn for_each_match<'a>(&'a self, topic: &str, visit: &mut impl FnMut(&'a T)) {
        if self.children.is_empty() {
            return;
        }
        let mut levels = topic.split('/').peekable();
        if let Some(root) = levels.next_if(|first| first.starts_with('$')).map_or(Some(self), |first| self.child(first))
        {
            root.for_each_filter_of(levels, visit);
        }
    }

    /// Visits the values of the filters that match the topic with these levels.
    pub fn for_each_filter_of<'a, 'l>(
        &'a self,
        mut levels: impl Iterator<Item = &'l str> + Clone,
        visit: &mut impl FnMut(&'a T),
    ) {
        if self.may_have_hash
            && let Some(value) = self.child("#").and_then(Self::value)
        {
            visit(value);
        }
        match levels.next() {
            None => self.value.iter().for_each(visit),
            Some(level) => {
                let plus = if self.may_have_plus { self.child("+") } else { None };
                for next in [self.child(level), plus].into_iter().flatten() {
                    next.for_each_filter_of(levels.clone(), visit);
                }
            }
        }
    }

    /// Returns the slot for `name`, creating nodes as needed.
    pub fn entry(&mut self, name: &str) -> &mut Option<T> {
        let mut node = self;
        for level in name.split('/') {
            if !node.children.contains_key(level) {
                node.children.insert(level.into(), Self::default());
                node.may_have_plus |= level == "+";
                node.may_have_hash |= level == "#";
            }
            node = node.children.get_mut(level).expect("invariant: the child was inserted above");
        }
        &mut node.value
    }

    /// Calls `visit` with each value.
    pub fn for_each(&self, visit: &mut impl FnMut(&T)) {
        self.value.iter().for_each(&mut *visit);
        self.children.values().for_each(|node| node.for_each(visit));
    }

    /// Updates the slot for `name` if it exists, then prunes empty nodes.
    pub fn update(&mut self, name: &str, update: impl FnOnce(&mut Option<T>)) {
        let (level, rest) = name.split_once('/').map_or((name, None), |(level, rest)| (level, Some(rest)));
        let Some(node) = self.children.get_mut(level) else { return };
        match rest {
            Some(rest) => node.update(rest, update),
            None => update(&mut node.value),
        }
        if node.value.is_none() && node.children.is_empty() {
            self.children.remove(level);
            // A map keeps its capacity, which the limits on filters would not count.
            if self.children.len() < self.children.capacity() / 4 {
                self.children.shrink_to_fit();
            }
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
