//! A stream's latest values: memory accounting and lookup by filter.
//!
//! Values are looked up when the client is ready for them, because copying them at SUBSCRIBE would take memory for each
//! client. A value that has changed since then is skipped: the client gets the change as a live message.

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_server::mqtt::topics::{ARC_BYTES, Keyed, TopicFilter, ValueSet, fits_limit, value_bytes};

use super::wildcards::{PublicationKey, expand};
use crate::log::{Qos, StreamPublication};

/// The latest value of a key.
#[derive(Debug)]
pub(crate) struct LatestValue {
    /// The topic relative to the stream, or the key of a wildcard publication.
    pub(crate) key: Arc<str>,
    /// A copy, so that the value does not keep alive the buffer that it arrived in.
    pub(crate) payload: Box<[u8]>,
    /// The record's quality of service.
    pub(crate) qos: Qos,
    /// The origin of its record.
    pub(crate) origin: Arc<str>,
    /// The partition of its record.
    pub(crate) partition: u32,
    /// The offset of its record.
    pub(crate) offset: u64,
    /// Arrival time, in milliseconds since the epoch.
    pub(crate) time_ms: i64,
    /// The stream's change number when the value was stored.
    change: u64,
}

impl Keyed for LatestValue {
    fn key(&self) -> &str {
        &self.key
    }
}

impl LatestValue {
    fn new(StreamPublication { key, payload, qos, location, time_ms, .. }: StreamPublication, change: u64) -> Self {
        let payload = payload.as_deref().unwrap_or_default().into();
        let origin = location.origin;
        let partition = location.partition;
        let offset = location.offset;
        Self { key, payload, qos, origin, partition, offset, time_ms, change }
    }

    fn memory_bytes(&self) -> usize {
        memory_bytes(&self.key, self.payload.len())
    }
}

/// Estimates the memory used by a value with this key and payload length.
fn memory_bytes(key: &str, payload_bytes: usize) -> usize {
    value_bytes::<LatestValue>([ARC_BYTES + key.len(), payload_bytes])
}

#[derive(Default)]
pub(super) struct LatestValueStore {
    topics: ValueSet<LatestValue>,
    /// Retained wildcard publications. They apply to topics that have no value of their own.
    wildcards: ValueSet<LatestValue>,
    /// Memory used by both sets.
    bytes: usize,
}

/// A latest value that matches a filter.
pub(super) struct LatestMatch {
    pub(super) value: Arc<LatestValue>,
    /// For a wildcard publication, the expanded topic relative to the stream. Each level has a leading `/`, so that
    /// zero levels can be represented.
    pub(super) expanded: Option<String>,
}

/// Where a scan resumes. It holds a key instead of an index, so it stays valid across inserts and removals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScanCursor {
    /// During a pass over wildcard publications, the level of their `#`.
    pub(crate) wildcard_level: Option<usize>,
    /// The last key that was examined.
    pub(crate) key: Arc<str>,
}

impl ScanCursor {
    pub(super) fn after(value: &LatestValue) -> Self {
        Self { wildcard_level: value.key.split('/').position(|level| level == "#"), key: value.key.clone() }
    }
}

impl LatestValueStore {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn count(&self) -> usize {
        self.topics.len() + self.wildcards.len()
    }

    pub(super) fn put(&mut self, publication: StreamPublication, change: u64) {
        let value = LatestValue::new(publication, change);
        self.bytes += value.memory_bytes();
        let replaced = self.set_mut(&value.key).insert(value);
        self.bytes -= replaced.map_or(0, |replaced| replaced.memory_bytes());
    }

    pub(super) fn clear(&mut self, key: &str) {
        self.bytes -= self.set_mut(key).remove(key).map_or(0, |removed| removed.memory_bytes());
    }

    /// The positions of the changes that would exceed `limit` if all others were applied in order. A change is a key
    /// with the length of its payload, or with `None` if it clears the value.
    pub(super) fn over_limit(&self, changes: &[(&str, Option<usize>)], limit: usize) -> Vec<usize> {
        let mut positions = Vec::new();
        let (mut used_bytes, mut changed) = (self.bytes, HashMap::new());
        for (position, &(key, payload_bytes)) in changes.iter().enumerate() {
            let old_bytes = changed.get(key).copied().unwrap_or_else(|| self.get(key).map(LatestValue::memory_bytes));
            let new_bytes = payload_bytes.map(|bytes| memory_bytes(key, bytes));
            if new_bytes.is_some_and(|new_bytes| !fits_limit(used_bytes, old_bytes, new_bytes, limit)) {
                positions.push(position);
                continue;
            }
            used_bytes = used_bytes + new_bytes.unwrap_or(0) - old_bytes.unwrap_or(0);
            // Avoid allocating for a single publication.
            if position + 1 < changes.len() {
                changed.insert(key, new_bytes);
            }
        }
        positions
    }

    pub(super) fn get(&self, key: &str) -> Option<&LatestValue> {
        if key.contains('#') { &self.wildcards } else { &self.topics }.get(key).map(Arc::as_ref)
    }

    fn set_mut(&mut self, key: &str) -> &mut ValueSet<LatestValue> {
        if key.contains('#') { &mut self.wildcards } else { &mut self.topics }
    }

    /// Appends the values that match `filter` to `found`, skipping those stored after change number `until`.
    ///
    /// The scan makes one pass over the wildcard publications for each possible level of their `#`, then one over the
    /// ordinary topics. It examines at most `steps` keys. Returns where to resume, or `None` at the end.
    pub(super) fn scan(
        &self,
        filter: &TopicFilter<'_>,
        cursor: Option<&ScanCursor>,
        until: u64,
        mut steps: usize,
        found: &mut Vec<LatestMatch>,
    ) -> Option<ScanCursor> {
        let mut after = cursor.map(|cursor| &*cursor.key);
        if let Some(first) = cursor.map_or(Some(0), |cursor| cursor.wildcard_level) {
            let mut after = after.take();
            for level in (first..=filter.levels.len()).take_while(|_| !self.wildcards.is_empty()) {
                let levels = [&filter.levels[..level], &["#"]].concat();
                let visit = |value| found.extend(self.expand_wildcard(value, filter, until));
                if let Some(last) = self.wildcards.scan((&levels, true), after.take(), &mut steps, visit) {
                    return Some(ScanCursor { wildcard_level: Some(level), key: last.key.clone() });
                }
            }
        }
        let last = self.topics.scan((&filter.levels, filter.ends_with_hash), after, &mut steps, |value| {
            if value.change <= until {
                found.push(LatestMatch { value: value.clone(), expanded: None });
            }
        });
        last.map(|last| ScanCursor { wildcard_level: None, key: last.key.clone() })
    }

    /// Expands a wildcard publication for `filter`. If several expand to the same topic, the longest prefix wins, then
    /// the newest. Returns `None` if this one loses or the topic has its own value.
    fn expand_wildcard(&self, value: &Arc<LatestValue>, filter: &TopicFilter<'_>, until: u64) -> Option<LatestMatch> {
        let (topic, rank) = expand_value(value, filter).filter(|_| value.change <= until)?;
        if !topic.is_empty() && self.topics.get(&topic.join("/")).is_some() {
            return None;
        }
        let has_better_rival = |key: &str| {
            let rival = self.wildcards.get(key).filter(|rival| rival.change <= until);
            let expanded = rival.and_then(|rival| expand_value(rival, filter));
            expanded.is_some_and(|(rival_topic, rival_rank)| rival_topic == topic && rival_rank > rank)
        };
        for length in rank.0..=topic.len() {
            let key = [&topic[..length], &["#"]].concat().join("/");
            if has_better_rival(&key) || topic.last().is_some_and(|suffix| has_better_rival(&format!("{key}/{suffix}")))
            {
                return None;
            }
        }
        Some(LatestMatch {
            value: value.clone(),
            expanded: Some(topic.iter().flat_map(|level| ["/", level]).collect()),
        })
    }
}

/// Returns the topic levels that a wildcard publication expands to for `filter`, and its rank among those for that
/// topic.
fn expand_value<'a>(value: &'a LatestValue, filter: &TopicFilter<'a>) -> Option<(Vec<&'a str>, (usize, u64))> {
    let Ok(PublicationKey::Wildcard { prefix, suffix }) = PublicationKey::parse(&value.key) else { return None };
    Some((expand(&prefix, suffix, filter)?, (prefix.len(), value.change)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;
    use crate::log::RecordLocation;

    fn value(key: &str) -> StreamPublication {
        StreamPublication {
            key: key.into(),
            payload: Some(key.to_owned().into()),
            retained: true,
            qos: Qos::Reliable,
            location: RecordLocation { origin: "dsh".into(), partition: 0, offset: 0 },
            time_ms: 0,
        }
    }

    fn store_with(keys: &[&str]) -> LatestValueStore {
        let mut latest = LatestValueStore::default();
        for (change, key) in keys.iter().enumerate() {
            latest.put(value(key), change as u64);
        }
        latest
    }

    fn scan(latest: &LatestValueStore, filter: &str, until: u64, steps: usize) -> Vec<LatestMatch> {
        let filter = TopicFilter::parse(filter).unwrap();
        let (mut found, mut cursor) = (Vec::new(), None);
        loop {
            let before = found.len();
            cursor = latest.scan(&filter, cursor.as_ref(), until, steps, &mut found);
            assert!(found.len() - before <= steps);
            if cursor.is_none() {
                return found;
            }
        }
    }

    fn matching_keys(latest: &LatestValueStore, filter: &str, steps: usize) -> Vec<String> {
        scan(latest, filter, u64::MAX, steps).iter().map(|found| found.value.key.to_string()).collect()
    }

    /// Returns sorted pairs of expanded topic and wildcard key.
    fn wildcards(latest: &LatestValueStore, filter: &str) -> Vec<(String, String)> {
        let pair = |found: LatestMatch| Some((found.expanded?.get(1..)?.to_owned(), found.value.key.to_string()));
        let mut pairs: Vec<_> = scan(latest, filter, u64::MAX, 1).into_iter().filter_map(pair).collect();
        pairs.sort();
        pairs
    }

    #[test]
    fn scan_results_do_not_depend_on_step_size() {
        let latest = store_with(&["a", "a/b", "a/b/c", "a-b", "a/", "b/b", "b", "", "/x"]);
        for steps in [1, 2, 100] {
            let keys_for = |filter| matching_keys(&latest, filter, steps);
            assert_eq!(keys_for("a/#"), ["a", "a/", "a/b", "a/b/c"]);
            assert_eq!(keys_for("+/b"), ["a/b", "b/b"]);
            assert_eq!(keys_for("a/+/c"), ["a/b/c"]);
            assert_eq!(keys_for("a/b"), ["a/b"]);
            assert_eq!(keys_for("#"), ["", "/x", "a", "a/", "a/b", "a/b/c", "a-b", "b", "b/b"]);
            assert_eq!(keys_for("c/#"), [""; 0]);
        }
        assert_eq!(scan(&latest, "#", 2, 100).len(), 3, "values stored after `until` are skipped");
    }

    #[test]
    fn scan_skips_levels_that_cannot_match() {
        let mut latest = LatestValueStore::default();
        (0..3_000).for_each(|number| latest.put(value(&format!("site{}/dev{number}/temp", number % 3)), 0));
        for (filter, count) in [("site1/dev1000/temp", 1), ("+/dev1000/#", 1), ("+", 0), ("site9/#", 0)] {
            let mut found = Vec::new();
            assert_eq!(latest.scan(&TopicFilter::parse(filter).unwrap(), None, 0, 10, &mut found), None, "{filter}");
            assert_eq!(found.len(), count, "{filter}");
        }
    }

    #[test]
    fn wildcard_value_applies_to_topics_without_their_own() {
        let mut latest = store_with(&["a/#", "a/b/#", "a/#/s", "a/b/x", "#/s"]);
        assert_eq!(wildcards(&latest, "a/b/x"), []);
        let pair = |topic: &str, key: &str| (topic.to_owned(), key.to_owned());
        assert_eq!(wildcards(&latest, "a/b/y"), [pair("a/b/y", "a/b/#")], "the longest prefix wins");
        assert_eq!(wildcards(&latest, "a/c/s"), [pair("a/c/s", "a/#/s")], "with equal prefixes the newest wins");
        assert_eq!(wildcards(&latest, "a/b/#"), [pair("a/b", "a/b/#"), pair("a/b/s", "a/#/s")]);
        let two_levels = [pair("/s", "#/s"), pair("a/", "a/#"), pair("a/b", "a/b/#"), pair("a/s", "a/#/s")];
        assert_eq!(wildcards(&latest, "+/+"), two_levels);
        latest.clear("a/b/#");
        assert_eq!(wildcards(&latest, "a/b/y"), [pair("a/b/y", "a/#")]);
        latest.clear("a/b/x");
        assert_eq!(wildcards(&latest, "a/b/x"), [pair("a/b/x", "a/#")]);
    }

    #[test]
    fn replacements_may_use_twice_the_limit() {
        let is_accepted =
            |latest: &LatestValueStore, key, bytes, limit| latest.over_limit(&[(key, Some(bytes))], limit).is_empty();
        let mut latest = store_with(&["a/b", "a/#"]);
        let limit = latest.bytes + 1_100;
        assert!(is_accepted(&latest, "a/c", 100, limit));
        assert!(!is_accepted(&latest, "a/c", 1_000, limit));
        for existing_key in ["a/b", "a/#"] {
            assert!(is_accepted(&latest, existing_key, 2_000, limit));
            assert!(!is_accepted(&latest, existing_key, 2 * limit, limit));
            assert!(is_accepted(&latest, existing_key, 0, 0), "a value that does not grow always fits");
        }
        latest.clear("a/b");
        assert!(is_accepted(&latest, "a/c", 1_000, limit));
    }

    #[test]
    fn batched_changes_share_the_limit() {
        let (latest, limit) = (LatestValueStore::default(), 2 * memory_bytes("a", 100));
        let [a, b, c] = ["a", "b", "c"].map(|key| (key, Some(100)));
        assert_eq!(latest.over_limit(&[a, b, c, a, c], limit), [2, 4]);
        assert_eq!(latest.over_limit(&[a, a, a, b], limit), [0; 0]);
        assert_eq!(latest.over_limit(&[a, b, ("a", None), c, a], limit), [4]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]

        #[test]
        fn clearing_all_values_frees_all_bytes(keys in prop::collection::vec("[ab/]{0,6}(/#)?", 1..20)) {
            let mut latest = LatestValueStore::default();
            for key in &keys {
                latest.put(value(key), 0);
                latest.clear("a/a");
            }
            prop_assert!(latest.bytes > 0 || keys.iter().all(|key| key == "a/a"));
            keys.iter().rev().for_each(|key| latest.clear(key));
            prop_assert_eq!(latest.bytes, 0);
        }

        #[test]
        fn each_topic_gets_the_best_wildcard_publication(
            keys in prop::collection::btree_set("([ab!]?/){0,3}#(/[ab]?)?|[ab/]{0,4}", 1..20),
            filter in "([ab+]/){0,3}[ab+#]",
            steps in 1usize..5,
        ) {
            let keys: Vec<_> = keys.iter().map(String::as_str).collect();
            let (latest, parsed) = (store_with(&keys), TopicFilter::parse(&filter).unwrap());
            let mut best = BTreeMap::new();
            for key in &keys {
                if let Some((topic, rank)) = expand_value(latest.get(key).unwrap(), &parsed)
                    && (topic.is_empty() || !keys.contains(&&*topic.join("/")))
                {
                    let entry = best.entry(topic).or_insert((rank, *key));
                    *entry = (*entry).max((rank, *key));
                }
            }
            let mut expected: Vec<_> = best.values().map(|(_, key)| (*key).to_owned()).collect();
            let mut found = matching_keys(&latest, &filter, steps);
            found.retain(|key| key.contains('#'));
            expected.sort();
            found.sort();
            prop_assert_eq!(found, expected);
        }

        #[test]
        fn incremental_scan_finds_all_matches(
            keys in prop::collection::btree_set("[ab /]{0,6}", 1..20),
            filter in "([ab+]/){0,3}[ab+#]",
            steps in 1usize..5,
        ) {
            let mut latest = LatestValueStore::default();
            keys.iter().for_each(|key| latest.put(value(key), 0));
            let parsed = TopicFilter::parse(&filter).unwrap();
            let matches = |key: &&String| {
                let levels: Vec<_> = key.split('/').collect();
                (levels.len() == parsed.levels.len() || (parsed.ends_with_hash && levels.len() > parsed.levels.len()))
                    && parsed.levels.iter().zip(&levels).all(|(expected, level)| *expected == "+" || expected == level)
            };
            let expected: BTreeSet<_> = keys.iter().filter(matches).cloned().collect();
            let found = matching_keys(&latest, &filter, steps);
            prop_assert_eq!(found.len(), expected.len());
            prop_assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), expected);
        }
    }
}
