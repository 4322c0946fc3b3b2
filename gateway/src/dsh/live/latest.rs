//! The latest values of a stream, in the order of their topics, so that a client can be given many by and by.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::tree::Tree;
use super::wildcards::{Filter, Key, expand};
use crate::dsh::log::Publication;

/// About what a value takes in memory besides its key and its payload.
const VALUE_BYTES: usize = 256;

/// The latest value of a key, and which change of the stream made it that.
#[derive(Debug)]
struct Value {
    publication: Arc<Publication>,
    change: u64,
}

impl Value {
    fn size(&self) -> usize {
        size(&self.publication.key, self.publication.payload.as_ref())
    }
}

#[derive(Default)]
pub(super) struct Latest {
    topics: Tree<Value>,
    /// Those of wildcard publications, which stand for topics that have no value of their own.
    wildcards: Tree<Value>,
    /// About what all of them take in memory.
    bytes: usize,
}

fn size(key: &str, payload: Option<&Bytes>) -> usize {
    VALUE_BYTES + key.len() + payload.map_or(0, Bytes::len)
}

impl Latest {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn put(&mut self, publication: Arc<Publication>, change: u64) {
        let key = publication.key.clone();
        let tree = self.tree_mut(&key);
        let added = tree.growth(&key) + size(&key, publication.payload.as_ref());
        let earlier = tree.place(&key).replace(Value { publication, change });
        self.bytes = self.bytes + added - earlier.map_or(0, |earlier| earlier.size());
    }

    /// Whether a value keeps within `limit`. One that replaces another has twice the room, so that known topics go on when it is full.
    pub(super) fn has_room(&self, key: &str, payload: &Bytes, limit: usize) -> bool {
        let tree = self.tree(key);
        let new = size(key, Some(payload));
        match tree.get(key.split('/')).map(Value::size) {
            Some(old) => new <= old || self.bytes + new - old <= limit.saturating_mul(2),
            None => self.bytes + tree.growth(key) + new <= limit,
        }
    }

    pub(super) fn clear(&mut self, key: &str) {
        let tree = self.tree_mut(key);
        let (before, mut removed) = (tree.growth(key), 0);
        tree.change(key, |value| removed = value.take().map_or(0, |value| value.size()));
        removed += tree.growth(key) - before;
        self.bytes -= removed;
    }

    pub(super) fn get(&self, key: &str) -> Option<&Publication> {
        self.tree(key).get(key.split('/')).map(|value| &*value.publication)
    }

    fn tree(&self, key: &str) -> &Tree<Value> {
        if key.contains('#') { &self.wildcards } else { &self.topics }
    }

    fn tree_mut(&mut self, key: &str) -> &mut Tree<Value> {
        if key.contains('#') { &mut self.wildcards } else { &mut self.topics }
    }

    /// Up to `most` values of ordinary topics behind the topic `after`, none of which is younger than the change `until`.
    pub(super) fn topics(
        &self,
        filter: &Filter<'_>,
        after: Option<&str>,
        until: u64,
        most: usize,
    ) -> Vec<Arc<Publication>> {
        let after: Option<Vec<_>> = after.map(|after| after.split('/').collect());
        let mut found = Found { until, most, values: Vec::new() };
        found.walk(&self.topics, &filter.levels, filter.is_open, after.as_deref());
        found.values
    }

    /// The values of wildcard publications, each under the levels of the topic that `filter` gets it under. Where there are several for
    /// one, it is the one with the longest prefix, or else the newest; a topic that has a value of its own has none of them.
    pub(super) fn wildcards<'a>(
        &'a self,
        filter: &Filter<'a>,
        until: u64,
    ) -> BTreeMap<Vec<&'a str>, &'a Arc<Publication>> {
        let mut best: BTreeMap<_, (usize, &Value)> = BTreeMap::new();
        let mut nodes = vec![&self.wildcards];
        for number in 0..=filter.levels.len() {
            for value in nodes.iter().filter_map(|node| node.at("#")).flat_map(|node| {
                node.value.iter().chain(node.below.values().filter_map(|suffix| suffix.value.as_ref()))
            }) {
                let Ok(Key::Wildcard { prefix, suffix }) = Key::parse(&value.publication.key) else { continue };
                let Some(topic) = expand(&prefix, suffix, filter) else { continue };
                if value.change > until || self.topics.get(topic.iter().copied()).is_some() {
                    continue;
                }
                let rank = |(length, value): &(usize, &Value)| (*length, value.change);
                let this = (prefix.len(), value);
                let best = best.entry(topic).or_insert(this);
                if rank(&this) > rank(best) {
                    *best = this;
                }
            }
            let Some(level) = filter.levels.get(number) else { break };
            nodes = match *level {
                "+" => nodes
                    .iter()
                    .flat_map(|node| &node.below)
                    .filter(|(name, _)| &***name != "#")
                    .map(|(_, node)| node)
                    .collect(),
                level => nodes.iter().filter_map(|node| node.at(level)).collect(),
            };
        }
        best.into_iter().map(|(topic, (_, value))| (topic, &value.publication)).collect()
    }
}

struct Found {
    until: u64,
    most: usize,
    values: Vec<Arc<Publication>>,
}

impl Found {
    /// Takes what a filter with these levels left finds below `node`. `after` is what is left of the topic before, if that is below, too.
    fn walk(&mut self, node: &Tree<Value>, levels: &[&str], is_open: bool, after: Option<&[&str]>) {
        let next = levels.first().copied();
        if next.is_none()
            && after.is_none()
            && let Some(value) = node.value.as_ref().filter(|value| value.change <= self.until)
        {
            self.values.push(value.publication.clone());
        }
        let rest = levels.get(1..).unwrap_or_default();
        let (first, after) = after.and_then(<[_]>::split_first).unzip();
        match next {
            None if !is_open => {}
            None | Some("+") => {
                // A name is only compared, never made.
                let from = first.copied().unwrap_or_default();
                for (level, node) in node.below.range::<str, _>((Bound::Included(from), Bound::Unbounded)) {
                    if self.values.len() >= self.most {
                        return;
                    }
                    let after = after.filter(|_| Some(&**level) == first.copied());
                    self.walk(node, rest, is_open, after);
                }
            }
            Some(level) if first.is_none_or(|first| level >= *first) => {
                let after = after.filter(|_| Some(level) == first.copied());
                node.at(level).into_iter().for_each(|node| self.walk(node, rest, is_open, after));
            }
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::dsh::log::{Place, Qos};

    fn value(key: &str) -> Arc<Publication> {
        Arc::new(Publication {
            key: key.into(),
            payload: Some(key.to_owned().into()),
            retained: true,
            qos: Qos::Reliable,
            place: Place { origin: "dsh".into(), partition: 0, offset: 0 },
            time_ms: 0,
        })
    }

    fn stored(keys: &[&str]) -> Latest {
        let mut latest = Latest::default();
        for (change, key) in keys.iter().enumerate() {
            latest.put(value(key), change as u64);
        }
        latest
    }

    fn all(latest: &Latest, filter: &str, at_a_time: usize) -> Vec<String> {
        let filter = Filter::parse(filter).unwrap();
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let next = latest.topics(&filter, after.as_deref(), u64::MAX, at_a_time);
            assert!(next.len() <= at_a_time);
            let Some(last) = next.last() else { return found };
            after = Some(last.key.clone());
            found.extend(next.iter().map(|value| value.key.to_string()));
        }
    }

    fn wildcards(latest: &Latest, filter: &str) -> Vec<(String, String)> {
        let filter = Filter::parse(filter).unwrap();
        let found = latest.wildcards(&filter, u64::MAX);
        found.iter().map(|(topic, value)| (topic.join("/"), value.key.to_string())).collect()
    }

    #[test]
    fn a_filter_finds_its_values_also_by_and_by() {
        let latest = stored(&["a", "a/b", "a/b/c", "a-b", "a/", "b/b", "b", "", "/x"]);
        for at_a_time in [1, 2, 100] {
            let all = |filter| all(&latest, filter, at_a_time);
            assert_eq!(all("a/#"), ["a", "a/", "a/b", "a/b/c"]);
            assert_eq!(all("+/b"), ["a/b", "b/b"]);
            assert_eq!(all("a/+/c"), ["a/b/c"]);
            assert_eq!(all("a/b"), ["a/b"]);
            assert_eq!(all("#"), ["", "/x", "a", "a/", "a/b", "a/b/c", "a-b", "b", "b/b"]);
            assert_eq!(all("c/#"), [""; 0]);
        }
        let filter = Filter::parse("#").unwrap();
        assert_eq!(latest.topics(&filter, None, 2, 100).len(), 3, "younger ones are left out");
    }

    #[test]
    fn a_wildcard_publication_is_the_value_of_topics_that_have_none() {
        let mut latest = stored(&["a/#", "a/b/#", "a/#/s", "a/b/x", "#/s"]);
        assert_eq!(wildcards(&latest, "a/b/x"), []);
        let pair = |topic: &str, key: &str| (topic.to_owned(), key.to_owned());
        assert_eq!(wildcards(&latest, "a/b/y"), [pair("a/b/y", "a/b/#")], "the longest prefix wins");
        assert_eq!(wildcards(&latest, "a/c/s"), [pair("a/c/s", "a/#/s")], "of the same length the newest");
        assert_eq!(wildcards(&latest, "a/b/#"), [pair("a/b", "a/b/#"), pair("a/b/s", "a/#/s")]);
        let two = [pair("/s", "#/s"), pair("a/", "a/#"), pair("a/b", "a/b/#"), pair("a/s", "a/#/s")];
        assert_eq!(wildcards(&latest, "+/+"), two);
        latest.clear("a/b/#");
        assert_eq!(wildcards(&latest, "a/b/y"), [pair("a/b/y", "a/#")]);
        latest.clear("a/b/x");
        assert_eq!(wildcards(&latest, "a/b/x"), [pair("a/b/x", "a/#")]);
    }

    #[test]
    fn new_values_need_room_and_others_never_do() {
        let payload = |bytes| Bytes::from(vec![b'x'; bytes]);
        let mut latest = stored(&["a/b", "a/#"]);
        let limit = latest.bytes + 1_000;
        assert!(latest.has_room("a/c", &payload(100), limit));
        assert!(!latest.has_room("a/c", &payload(1_000), limit));
        assert!(!latest.has_room("a/c/d/e", &payload(0), limit), "new levels need room, too");
        for known in ["a/b", "a/#"] {
            assert!(latest.has_room(known, &payload(2_000), limit));
            assert!(!latest.has_room(known, &payload(2 * limit), limit));
            assert!(latest.has_room(known, &payload(0), 0), "it does not grow");
        }
        latest.clear("a/b");
        assert!(latest.has_room("a/c", &payload(1_000), limit));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]

        #[test]
        fn nothing_is_counted_of_values_that_are_gone(keys in prop::collection::vec("[ab/]{0,6}(/#)?", 1..20)) {
            let mut latest = Latest::default();
            for key in &keys {
                latest.put(value(key), 0);
                latest.clear("a/a");
            }
            prop_assert!(latest.bytes > 0 || keys.iter().all(|key| key == "a/a"));
            keys.iter().rev().for_each(|key| latest.clear(key));
            prop_assert_eq!(latest.bytes, 0);
        }

        #[test]
        fn in_pieces_as_at_once(
            keys in prop::collection::btree_set("[ab/]{0,6}", 1..20),
            filter in "([ab+]/){0,3}[ab+#]",
            at_a_time in 1usize..5,
        ) {
            let mut latest = Latest::default();
            keys.iter().for_each(|key| latest.put(value(key), 0));
            let parsed = Filter::parse(&filter).unwrap();
            let matches = |key: &&String| {
                let levels: Vec<_> = key.split('/').collect();
                (levels.len() == parsed.levels.len() || (parsed.is_open && levels.len() > parsed.levels.len()))
                    && parsed.levels.iter().zip(&levels).all(|(wanted, level)| *wanted == "+" || wanted == level)
            };
            let expected: BTreeSet<_> = keys.iter().filter(matches).cloned().collect();
            let found = all(&latest, &filter, at_a_time);
            prop_assert_eq!(found.len(), expected.len());
            prop_assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), expected);
        }
    }
}
