//! Wildcard publications: which filters a key like `a/#` matches, and on which topic it is delivered. Wildcards in
//! filters follow the ordinary MQTT rules.

use tidegate_server::mqtt::topics::{TopicFilter, TopicTree, check_name, is_plain};

/// The key of a publication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PublicationKey<'a> {
    /// An ordinary topic.
    Topic(Vec<&'a str>),
    /// `prefix/#`, or `prefix/#/suffix`.
    Wildcard {
        /// The levels before the `#`.
        prefix: Vec<&'a str>,
        /// The level after the `#`, if any.
        suffix: Option<&'a str>,
    },
}

/// Validates the key of an ordinary or wildcard publication.
///
/// # Errors
/// Returns the reason why the key is invalid.
pub(crate) fn check_key(key: &str) -> Result<(), &'static str> {
    if is_plain(key) { Ok(()) } else { PublicationKey::parse(key).map(|_| ()) }
}

impl<'a> PublicationKey<'a> {
    /// Parses a key.
    ///
    /// # Errors
    /// Returns the reason why the key is invalid.
    pub(crate) fn parse(key: &'a str) -> Result<Self, &'static str> {
        if is_plain(key) {
            return Ok(Self::Topic(key.split('/').collect()));
        }
        check_name(key)?;
        let mut levels: Vec<_> = key.split('/').collect();
        let wildcard = levels.iter().position(|level| *level == "#");
        if levels.iter().enumerate().any(|(index, level)| Some(index) != wildcard && level.contains(['+', '#'])) {
            return Err("it must not contain +, and may contain only one #, as a whole level");
        }
        let Some(index) = wildcard else { return Ok(Self::Topic(levels)) };
        let mut rest = levels.drain(index..).skip(1);
        let (suffix, extra_level) = (rest.next(), rest.next());
        drop(rest);
        if extra_level.is_some() {
            return Err("at most one level can follow its #");
        }
        Ok(Self::Wildcard { prefix: levels, suffix })
    }
}

/// Returns the levels of the topic on which `filter` receives a wildcard publication, or `None` if it does not match.
pub(super) fn expand<'a>(
    prefix: &[&'a str],
    suffix: Option<&'a str>,
    filter: &TopicFilter<'a>,
) -> Option<Vec<&'a str>> {
    let after_prefix = filter.levels.get(prefix.len()..)?;
    if !prefix
        .iter()
        .zip(&filter.levels)
        .all(|(key_level, filter_level)| *filter_level == "+" || key_level == filter_level)
    {
        return None;
    }
    let mut topic = prefix.to_vec();
    topic.extend(after_prefix.iter().map(|level| if *level == "+" { "" } else { *level }));
    match suffix {
        None => {}
        Some(suffix) if filter.ends_with_hash => topic.push(suffix),
        Some(suffix) => {
            // The filter's last level must match the suffix and must not be part of the prefix.
            let last = after_prefix.last().filter(|last| **last == "+" || **last == suffix)?;
            if *last == "+" {
                topic.pop();
                topic.push(suffix);
            }
        }
    }
    Some(topic)
}

/// Calls `visit` for each filter that matches `key`, with the levels of the topic to deliver on.
pub(crate) fn for_each_match<'a, T>(
    filters: &'a TopicTree<T>,
    key: &PublicationKey<'a>,
    visit: &mut impl FnMut(&[&'a str], &'a T),
) {
    match key {
        PublicationKey::Topic(levels) => {
            filters.for_each_filter_of(levels.iter().copied(), &mut |value| visit(levels, value));
        }
        PublicationKey::Wildcard { prefix, suffix } => {
            let mut nodes = vec![filters];
            for level in prefix {
                nodes = nodes.iter().flat_map(|node| [node.child(level), node.child("+")]).flatten().collect();
            }
            for node in nodes {
                match_wildcard(node, None, *suffix, &mut prefix.clone(), visit);
            }
        }
    }
}

/// Visits the filters at or below `node`, which matches the key's prefix, following the rules of [`expand`]. `last` is
/// the level of `node` if it is deeper than the prefix.
fn match_wildcard<'a, T>(
    node: &'a TopicTree<T>,
    last: Option<&str>,
    suffix: Option<&'a str>,
    topic: &mut Vec<&'a str>,
    visit: &mut impl FnMut(&[&'a str], &'a T),
) {
    if let Some(value) = node.value() {
        match (suffix, last) {
            (None, _) => visit(topic, value),
            (Some(suffix), Some("+")) => {
                let empty = topic.pop();
                topic.push(suffix);
                visit(topic, value);
                topic.pop();
                topic.extend(empty);
            }
            (Some(suffix), Some(last)) if last == suffix => visit(topic, value),
            _ => {}
        }
    }
    for (level, node) in node.children() {
        if level == "#" {
            let length = topic.len();
            topic.extend(suffix);
            node.value().into_iter().for_each(|value| visit(topic, value));
            topic.truncate(length);
        } else {
            topic.push(if level == "+" { "" } else { level });
            match_wildcard(node, Some(level), suffix, topic, visit);
            topic.pop();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;
    use serde_json::Value;
    use tidegate_server::mqtt::topics::{MAX_NAME_BYTES, check_filter};

    use super::*;

    /// The full topic in stream `s`.
    fn full_topic(topic: &[&str]) -> String {
        topic.iter().fold("/tt/s".to_owned(), |topic, level| topic + "/" + level)
    }

    fn delivered_as(key: &str, filter: &str) -> Option<String> {
        let filter = TopicFilter::parse(filter).unwrap();
        match PublicationKey::parse(key).unwrap() {
            PublicationKey::Topic(levels) => matches(&filter, &levels).then(|| full_topic(&levels)),
            PublicationKey::Wildcard { prefix, suffix } => {
                expand(&prefix, suffix, &filter).map(|topic| full_topic(&topic))
            }
        }
    }

    /// Reference implementation of MQTT matching.
    fn matches(filter: &TopicFilter<'_>, topic: &[&str]) -> bool {
        (topic.len() == filter.levels.len() || (filter.ends_with_hash && topic.len() > filter.levels.len()))
            && filter
                .levels
                .iter()
                .zip(topic)
                .all(|(filter_level, level)| *filter_level == "+" || filter_level == level)
    }

    #[test]
    fn delivery_matches_the_test_vectors() {
        let cases = include_str!("../../../../../tests/vectors/wildcard-publications.json");
        let cases: Value = serde_json::from_str(cases).unwrap();
        let text = |row: &Value, name: &str| row[name].as_str().map(str::to_owned);
        let rows = cases["rows"].as_array().unwrap();
        assert!(rows.len() > 50);
        for row in rows {
            let (key, filter) = (text(row, "key").unwrap(), text(row, "filter").unwrap());
            let expected = text(row, "delivered_as");
            assert_eq!(delivered_as(&key, &filter), expected, "{key} to {filter}");
            let mut tree = TopicTree::default();
            *tree.entry(&filter) = Some(());
            let mut found = Vec::new();
            for_each_match(&tree, &PublicationKey::parse(&key).unwrap(), &mut |topic, ()| {
                found.push(full_topic(topic));
            });
            assert_eq!(found, Vec::from_iter(expected), "{key} to {filter} in a tree");
        }
        for key in cases["invalid_keys"].as_array().unwrap() {
            assert!(check_key(key.as_str().unwrap()).is_err(), "{key}");
        }
    }

    #[test]
    fn keys_and_filters_are_validated() {
        let deep = |levels: usize| vec!["a"; levels].join("/");
        assert_eq!((check_key(&deep(128)), check_filter(&deep(128))), (Ok(()), Ok(())));
        assert_eq!(check_key(&deep(129)), Err("it has more than 128 levels"));
        assert_eq!(check_filter(&"x".repeat(MAX_NAME_BYTES + 1)), Err("it is longer than 16 KiB"));
        for invalid in ["a/b#", "a/#b", "a/b+", "a\0"] {
            assert!(check_key(invalid).is_err() && check_filter(invalid).is_err(), "{invalid:?}");
        }
        assert!(check_filter("a/#/b").is_err() && check_filter("+/+/#").is_ok() && check_filter("").is_ok());
    }

    fn name(levels: &'static [&'static str]) -> impl Strategy<Value = Vec<&'static str>> {
        prop::collection::vec(prop::sample::select(levels), 0..5)
    }

    const PLAIN: &[&str] = &["a", "b", "s", ""];

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4_000))]

        #[test]
        fn expanded_topic_matches_key_and_filter(
            prefix in name(PLAIN),
            suffix in prop::option::of(prop::sample::select(PLAIN)),
            levels in name(&["a", "b", "s", "", "+"]),
            ends_with_hash in any::<bool>(),
        ) {
            let filter = TopicFilter { levels, ends_with_hash };
            let topic = expand(&prefix, suffix, &filter);
            // The key matches any topic with its prefix and suffix.
            let key_matches = |topic: &[&str]| match suffix {
                None => topic.starts_with(&prefix),
                Some(suffix) => topic.len() > prefix.len() && topic.starts_with(&prefix) && topic.ends_with(&[suffix]),
            };
            if let Some(topic) = &topic {
                prop_assert!(topic.iter().all(|level| !level.contains(['+', '#'])));
                prop_assert!(matches(&filter, topic));
                prop_assert!(key_matches(topic));
                prop_assert_eq!(
                    topic.len(),
                    filter.levels.len() + usize::from(suffix.is_some() && filter.ends_with_hash)
                );
                if suffix.is_none() {
                    for shorter in 0..prefix.len() {
                        prop_assert!(expand(&prefix[..shorter], None, &filter).is_some());
                    }
                }
            }
            if filter.levels.len() < prefix.len() {
                prop_assert_eq!(&topic, &None);
            }
            if !filter.ends_with_hash && !filter.levels.contains(&"+") {
                prop_assert_eq!(topic, Some(filter.levels.clone()).filter(|levels| key_matches(levels)));
            }
        }

        #[test]
        fn tree_matching_agrees_with_expand(
            filters in prop::collection::btree_set((name(&["a", "b", "s", "", "+"]), any::<bool>()), 1..12),
            key in name(PLAIN),
            wildcard in prop::option::of(prop::option::of(prop::sample::select(PLAIN))),
        ) {
            let mut tree = TopicTree::default();
            let mut expected = BTreeSet::new();
            let key = match wildcard {
                None if key.is_empty() => PublicationKey::Topic(vec![""]),
                None => PublicationKey::Topic(key),
                Some(suffix) => PublicationKey::Wildcard { prefix: key, suffix },
            };
            for (mut levels, ends_with_hash) in filters {
                if levels.is_empty() && !ends_with_hash {
                    continue;
                }
                let filter = TopicFilter { levels: levels.clone(), ends_with_hash };
                levels.extend(ends_with_hash.then_some("#"));
                let name = levels.join("/");
                *tree.entry(&name) = Some(name.clone());
                let topic = match &key {
                    PublicationKey::Topic(key) => matches(&filter, key).then(|| key.clone()),
                    PublicationKey::Wildcard { prefix, suffix } => expand(prefix, *suffix, &filter),
                };
                expected.extend(topic.map(|topic| (name, full_topic(&topic))));
            }
            let mut found = BTreeMap::new();
            for_each_match(&tree, &key, &mut |topic, name| {
                assert!(found.insert(name.clone(), full_topic(topic)).is_none(), "found twice");
            });
            prop_assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), expected);
        }
    }
}
