//! A tree of topic filters whose memory depends on their number and length, but not on their levels.
//!
//! [`TopicTree`](tidegate_server::mqtt::topics::TopicTree) has a node for each level, because streams walk it level by
//! level. Here, levels without a branch share one node, so a filter adds at most two nodes.

use std::collections::HashMap;

/// Values by filter. Operations recurse at most once per level, so callers must limit the depth of filters.
///
/// Within this module, a *path* is a sequence of levels, each with a leading slash.
pub(crate) struct FilterTree<T> {
    /// The path from the level under which the parent lists this node to the node itself.
    path: Box<str>,
    value: Option<T>,
    /// Boxed, because a map allocates at least four slots.
    children: HashMap<Box<str>, Box<Self>>,
    /// Whether `+` and `#` have been among the children. Most nodes have neither, and so need only one lookup.
    may_have_plus: bool,
    may_have_hash: bool,
}

impl<T> Default for FilterTree<T> {
    fn default() -> Self {
        Self::with_path("")
    }
}

impl<T> FilterTree<T> {
    fn with_path(path: &str) -> Self {
        Self { path: path.into(), value: None, children: HashMap::new(), may_have_plus: false, may_have_hash: false }
    }

    /// Returns the slot for `filter`, creating nodes as needed.
    pub(crate) fn entry(&mut self, filter: &str) -> &mut Option<T> {
        self.entry_below(&format!("/{filter}"))
    }

    fn entry_below(&mut self, path: &str) -> &mut Option<T> {
        let Some((level, rest)) = split_first_level(path) else { return &mut self.value };
        let child = self.child_or_insert(level, || Self::with_path(rest));
        let shared = common_path_length(&child.path, rest);
        child.split_at(shared);
        child.entry_below(&rest[shared..])
    }

    fn child_or_insert(&mut self, level: &str, create: impl FnOnce() -> Self) -> &mut Self {
        self.may_have_plus |= level == "+";
        self.may_have_hash |= level == "#";
        self.children.entry(level.into()).or_insert_with(|| Box::new(create()))
    }

    /// Shortens the node's path to `length` bytes, and moves its contents to a child with the remaining levels.
    fn split_at(&mut self, length: usize) {
        if length == self.path.len() {
            return;
        }
        let path = std::mem::take(&mut self.path);
        let lower = std::mem::replace(self, Self::with_path(&path[..length]));
        let (level, rest) = split_first_level(&path[length..]).expect("invariant: paths are split between levels");
        self.child_or_insert(level, || Self { path: rest.into(), ..lower });
    }

    pub(crate) fn get(&self, filter: &str) -> Option<&T> {
        self.get_below(&format!("/{filter}"))
    }

    fn get_below(&self, path: &str) -> Option<&T> {
        let Some((level, rest)) = split_first_level(path) else { return self.value.as_ref() };
        let child = self.child(level).filter(|child| common_path_length(&child.path, rest) == child.path.len())?;
        child.get_below(&rest[child.path.len()..])
    }

    /// Updates the slot for `filter` if it exists, then removes the nodes that are no longer needed.
    pub(crate) fn update(&mut self, filter: &str, update: impl FnOnce(&mut Option<T>)) {
        self.update_below(&format!("/{filter}"), update);
    }

    fn update_below(&mut self, path: &str, update: impl FnOnce(&mut Option<T>)) {
        let Some((level, rest)) = split_first_level(path) else { return update(&mut self.value) };
        let Some(child) = self.children.get_mut(level) else { return };
        if common_path_length(&child.path, rest) < child.path.len() {
            return;
        }
        let below_child = &rest[child.path.len()..];
        child.update_below(below_child, update);
        if child.value.is_some() || child.children.len() > 1 {
            return;
        }
        if let Some((level, only_child)) = std::mem::take(&mut child.children).into_iter().next() {
            let path = format!("{}/{level}{}", child.path, only_child.path).into();
            **child = Self { path, ..*only_child };
            return;
        }
        self.children.remove(level);
        // A map keeps its capacity, which the memory budget would not count.
        if self.children.len() < self.children.capacity() / 4 {
            self.children.shrink_to_fit();
        }
    }

    /// Visits the values of the filters that match a topic. A filter that starts with a wildcard does not match a topic
    /// that starts with `$`.
    pub(crate) fn for_each_match<'a>(&'a self, topic: &str, visit: &mut impl FnMut(&'a T)) {
        let mut levels = topic.split('/');
        let start = if topic.starts_with('$') { levels.next().and_then(|first| self.child(first)) } else { Some(self) };
        if let Some(start) = start {
            start.match_levels(levels, visit);
        }
    }

    fn child(&self, level: &str) -> Option<&Self> {
        self.children.get(level).map(|child| &**child)
    }

    fn match_levels<'a>(&'a self, mut levels: std::str::Split<'_, char>, visit: &mut impl FnMut(&'a T)) {
        let mut path = &*self.path;
        while let Some((expected, rest)) = split_first_level(path) {
            if expected == "#" {
                return self.value.iter().for_each(visit);
            }
            if !levels.next().is_some_and(|level| expected == "+" || expected == level) {
                return;
            }
            path = rest;
        }
        if self.may_have_hash
            && let Some(value) = self.child("#").and_then(|child| child.value.as_ref())
        {
            visit(value);
        }
        let Some(level) = levels.next() else { return self.value.iter().for_each(visit) };
        let plus = if self.may_have_plus { self.child("+") } else { None };
        for next in [self.child(level), plus].into_iter().flatten() {
            next.match_levels(levels.clone(), visit);
        }
    }
}

/// Returns the first level of a path and the path after it, or `None` for the empty path.
fn split_first_level(path: &str) -> Option<(&str, &str)> {
    let levels = path.strip_prefix('/')?;
    Some(levels.split_at(levels.bytes().position(|byte| byte == b'/').unwrap_or(levels.len())))
}

/// The length in bytes of the levels with which both paths start.
fn common_path_length(left: &str, right: &str) -> usize {
    let pairs = left.split('/').zip(right.split('/')).skip(1);
    pairs.take_while(|(left, right)| left == right).map(|(level, _)| 1 + level.len()).sum()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use tidegate_server::mqtt::topics::filters_overlap;

    use super::*;

    fn node_count<T>(node: &FilterTree<T>) -> usize {
        node.children.values().map(|child| 1 + node_count(child)).sum()
    }

    proptest! {
        #[test]
        fn matches_like_a_list_with_two_nodes_per_filter(
            changes in prop::collection::vec((any::<bool>(), "((a|ab|\\$a|\\+|)/){0,3}(a|ab|\\+|#|)"), 0..60),
            topics in prop::collection::vec("((a|ab|\\$a|)/){0,4}(a|ab|)", 20),
        ) {
            let mut tree = FilterTree::default();
            let mut filters = BTreeSet::new();
            for (is_added, filter) in &changes {
                if *is_added {
                    *tree.entry(filter) = Some(filter);
                    filters.insert(filter);
                } else {
                    tree.update(filter, |slot| *slot = None);
                    filters.remove(filter);
                }
                prop_assert!(node_count(&tree) <= 2 * filters.len());
            }
            for topic in &topics {
                let mut found = Vec::new();
                tree.for_each_match(topic, &mut |filter| found.push(*filter));
                found.sort();
                let is_hidden = |filter: &str| topic.starts_with('$') && filter.starts_with(['+', '#']);
                let expected = filters.iter().filter(|filter| filters_overlap(filter, topic) && !is_hidden(filter));
                prop_assert_eq!(found, expected.copied().collect::<Vec<_>>());
            }
            for filter in filters {
                tree.update(filter, |slot| *slot = None);
            }
            prop_assert_eq!(node_count(&tree), 0);
        }
    }
}
