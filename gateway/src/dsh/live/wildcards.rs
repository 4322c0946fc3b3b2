//! Wildcard publications: which filters a key like `a/#` matches, and on which topic it is delivered. Wildcards in
//! filters follow the ordinary MQTT rules.

use super::tree::Tree;

/// Applies to keys and filters.
const LEVELS: usize = 128;
/// Applies to keys and filters, so that a topic combined from both still fits MQTT's length limit.
const BYTES: usize = 16 << 10;

/// The key of a publication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Key<'a> {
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

/// A parsed subscription filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Filter<'a> {
    pub(super) levels: Vec<&'a str>,
    /// Whether a `#` follows `levels`.
    pub(super) is_open: bool,
}

/// Validates the key of an ordinary or wildcard publication.
///
/// # Errors
/// Returns the reason why the key is invalid.
pub fn check_key(key: &str) -> Result<(), &'static str> {
    if is_plain(key) { Ok(()) } else { Key::parse(key).map(|_| ()) }
}

/// Fast path: most keys are too short to exceed a limit and have no special characters.
fn is_plain(key: &str) -> bool {
    key.len() < LEVELS && key.bytes().all(|byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'#' | b'+'))
}

/// Validates a subscription filter.
///
/// # Errors
/// Returns the reason why the filter is invalid.
pub fn check_filter(filter: &str) -> Result<(), &'static str> {
    Filter::parse(filter).map(|_| ())
}

/// Clients may disconnect when a topic contains such a character (MQTT 3.1.1, 1.5.3), and Mosquitto's do. A latest
/// value with one would lock them out.
fn ends_connections(char: char) -> bool {
    char.is_control() || matches!(char, '\u{fdd0}'..='\u{fdef}') || u32::from(char) & 0xfffe == 0xfffe
}

fn levels(name: &str) -> Result<Vec<&str>, &'static str> {
    if name.len() > BYTES {
        return Err("it is longer than 16 KiB");
    }
    if name.contains(ends_connections) {
        return Err("it contains a control character or a Unicode noncharacter");
    }
    let levels: Vec<_> = name.split('/').take(LEVELS + 1).collect();
    if levels.len() > LEVELS { Err("it has more than 128 levels") } else { Ok(levels) }
}

impl<'a> Key<'a> {
    /// Parses a key.
    ///
    /// # Errors
    /// Returns the reason why the key is invalid.
    pub fn parse(key: &'a str) -> Result<Self, &'static str> {
        if is_plain(key) {
            return Ok(Self::Topic(key.split('/').collect()));
        }
        let mut levels = levels(key)?;
        let wildcard = levels.iter().position(|level| *level == "#");
        if levels.iter().enumerate().any(|(at, level)| Some(at) != wildcard && level.contains(['+', '#'])) {
            return Err("it must not contain +, and may contain only one #, as a whole level");
        }
        let Some(at) = wildcard else { return Ok(Self::Topic(levels)) };
        let mut rest = levels.drain(at..).skip(1);
        let (suffix, more) = (rest.next(), rest.next());
        drop(rest);
        if more.is_some() {
            return Err("at most one level can follow its #");
        }
        Ok(Self::Wildcard { prefix: levels, suffix })
    }
}

impl<'a> Filter<'a> {
    pub(super) fn parse(filter: &'a str) -> Result<Self, &'static str> {
        let mut levels = levels(filter)?;
        let is_open = levels.last() == Some(&"#");
        if is_open {
            levels.pop();
        }
        if levels.iter().any(|level| level.contains('#') || (level.contains('+') && *level != "+")) {
            return Err("a + has to be a whole level, and a # the last one");
        }
        Ok(Self { levels, is_open })
    }
}

/// Returns the levels of the topic on which `filter` receives a wildcard publication, or `None` if it does not match.
pub(super) fn expand<'a>(prefix: &[&'a str], suffix: Option<&'a str>, filter: &Filter<'a>) -> Option<Vec<&'a str>> {
    let beyond = filter.levels.get(prefix.len()..)?;
    if !prefix.iter().zip(&filter.levels).all(|(own, wanted)| *wanted == "+" || own == wanted) {
        return None;
    }
    let mut topic = prefix.to_vec();
    topic.extend(beyond.iter().map(|level| if *level == "+" { "" } else { *level }));
    match suffix {
        None => {}
        Some(suffix) if filter.is_open => topic.push(suffix),
        Some(suffix) => {
            // The filter's last level must match the suffix and must not be part of the prefix.
            let last = beyond.last().filter(|last| **last == "+" || **last == suffix)?;
            if *last == "+" {
                topic.pop();
                topic.push(suffix);
            }
        }
    }
    Some(topic)
}

/// Calls `visit` for each filter that matches `key`, with the levels of the topic to deliver on.
pub fn reached<'a, T>(filters: &'a Tree<T>, key: &Key<'a>, found: &mut impl FnMut(&[&'a str], &'a T)) {
    match key {
        Key::Topic(levels) => matching(filters, levels, &mut |value| found(levels, value)),
        Key::Wildcard { prefix, suffix } => {
            let mut nodes = vec![filters];
            for level in prefix {
                nodes = nodes.iter().flat_map(|node| [node.at(level), node.at("+")]).flatten().collect();
            }
            for node in nodes {
                below(node, None, *suffix, &mut prefix.clone(), found);
            }
        }
    }
}

/// Visits the filters that match an ordinary topic under the MQTT rules.
fn matching<'a, T>(node: &'a Tree<T>, levels: &[&str], found: &mut impl FnMut(&'a T)) {
    if let Some(value) = node.at("#").and_then(|open| open.value.as_ref()) {
        found(value);
    }
    match levels.split_first() {
        None => node.value.iter().for_each(found),
        Some((level, rest)) => {
            for next in [node.at(level), node.at("+")].into_iter().flatten() {
                matching(next, rest, found);
            }
        }
    }
}

/// Visits the filters at or below `node`, which matches the key's prefix, following the rules of [`expand`]. `last` is
/// the level of `node` if it is deeper than the prefix.
fn below<'a, T>(
    node: &'a Tree<T>,
    last: Option<&str>,
    suffix: Option<&'a str>,
    topic: &mut Vec<&'a str>,
    found: &mut impl FnMut(&[&'a str], &'a T),
) {
    if let Some(value) = &node.value {
        match (suffix, last) {
            (None, _) => found(topic, value),
            (Some(suffix), Some("+")) => {
                let empty = topic.pop();
                topic.push(suffix);
                found(topic, value);
                topic.pop();
                topic.extend(empty);
            }
            (Some(suffix), Some(last)) if last == suffix => found(topic, value),
            _ => {}
        }
    }
    for (level, node) in &node.below {
        if &**level == "#" {
            let length = topic.len();
            topic.extend(suffix);
            node.value.iter().for_each(|value| found(topic, value));
            topic.truncate(length);
        } else {
            topic.push(if &**level == "+" { "" } else { level });
            below(node, Some(level), suffix, topic, found);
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

    use super::*;

    /// The full topic in stream `s`.
    fn seen(topic: &[&str]) -> String {
        topic.iter().fold("/tt/s".to_owned(), |topic, level| topic + "/" + level)
    }

    fn delivered_as(key: &str, filter: &str) -> Option<String> {
        let filter = Filter::parse(filter).unwrap();
        match Key::parse(key).unwrap() {
            Key::Topic(levels) => matches(&filter, &levels).then(|| seen(&levels)),
            Key::Wildcard { prefix, suffix } => expand(&prefix, suffix, &filter).map(|topic| seen(&topic)),
        }
    }

    /// Reference implementation of MQTT matching.
    fn matches(filter: &Filter<'_>, topic: &[&str]) -> bool {
        (topic.len() == filter.levels.len() || (filter.is_open && topic.len() > filter.levels.len()))
            && filter.levels.iter().zip(topic).all(|(wanted, level)| *wanted == "+" || wanted == level)
    }

    #[test]
    fn each_case_is_delivered_as_it_says() {
        let cases = include_str!("../../../../tests/vectors/wildcard-publications.json");
        let cases: Value = serde_json::from_str(cases).unwrap();
        let text = |row: &Value, name: &str| row[name].as_str().map(str::to_owned);
        let rows = cases["rows"].as_array().unwrap();
        assert!(rows.len() > 50);
        for row in rows {
            let (key, filter) = (text(row, "key").unwrap(), text(row, "filter").unwrap());
            let expected = text(row, "delivered_as");
            assert_eq!(delivered_as(&key, &filter), expected, "{key} to {filter}");
            let mut tree = Tree::default();
            *tree.place(&filter) = Some(());
            let mut found = Vec::new();
            reached(&tree, &Key::parse(&key).unwrap(), &mut |topic, ()| found.push(seen(topic)));
            assert_eq!(found, Vec::from_iter(expected), "{key} to {filter} in a tree");
        }
        for key in cases["invalid_keys"].as_array().unwrap() {
            assert!(check_key(key.as_str().unwrap()).is_err(), "{key}");
        }
    }

    #[test]
    fn names_have_limits() {
        let deep = |levels: usize| vec!["a"; levels].join("/");
        assert_eq!((check_key(&deep(128)), check_filter(&deep(128))), (Ok(()), Ok(())));
        assert_eq!(check_key(&deep(129)), Err("it has more than 128 levels"));
        assert_eq!(check_filter(&"x".repeat(BYTES + 1)), Err("it is longer than 16 KiB"));
        for wrong in ["a/b#", "a/#b", "a/b+", "a\0"] {
            assert!(check_key(wrong).is_err() && check_filter(wrong).is_err(), "{wrong:?}");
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
        fn what_is_delivered_fits_key_and_filter(
            prefix in name(PLAIN),
            suffix in prop::option::of(prop::sample::select(PLAIN)),
            levels in name(&["a", "b", "s", "", "+"]),
            is_open in any::<bool>(),
        ) {
            let filter = Filter { levels, is_open };
            let topic = expand(&prefix, suffix, &filter);
            // The key matches any topic with its prefix and suffix.
            let stands_for = |topic: &[&str]| match suffix {
                None => topic.starts_with(&prefix),
                Some(suffix) => topic.len() > prefix.len() && topic.starts_with(&prefix) && topic.ends_with(&[suffix]),
            };
            if let Some(topic) = &topic {
                prop_assert!(topic.iter().all(|level| !level.contains(['+', '#'])));
                prop_assert!(matches(&filter, topic));
                prop_assert!(stands_for(topic));
                prop_assert_eq!(topic.len(), filter.levels.len() + usize::from(suffix.is_some() && filter.is_open));
                if suffix.is_none() {
                    for shorter in 0..prefix.len() {
                        prop_assert!(expand(&prefix[..shorter], None, &filter).is_some());
                    }
                }
            }
            if filter.levels.len() < prefix.len() {
                prop_assert_eq!(&topic, &None);
            }
            if !filter.is_open && !filter.levels.contains(&"+") {
                prop_assert_eq!(topic, Some(filter.levels.clone()).filter(|levels| stands_for(levels)));
            }
        }

        #[test]
        fn the_tree_finds_what_each_filter_would_get(
            filters in prop::collection::btree_set((name(&["a", "b", "s", "", "+"]), any::<bool>()), 1..12),
            key in name(PLAIN),
            wildcard in prop::option::of(prop::option::of(prop::sample::select(PLAIN))),
        ) {
            let mut tree = Tree::default();
            let mut expected = BTreeSet::new();
            let key = match wildcard {
                None if key.is_empty() => Key::Topic(vec![""]),
                None => Key::Topic(key),
                Some(suffix) => Key::Wildcard { prefix: key, suffix },
            };
            for (mut levels, is_open) in filters {
                if levels.is_empty() && !is_open {
                    continue;
                }
                let filter = Filter { levels: levels.clone(), is_open };
                levels.extend(is_open.then_some("#"));
                let name = levels.join("/");
                *tree.place(&name) = Some(name.clone());
                let topic = match &key {
                    Key::Topic(key) => matches(&filter, key).then(|| key.clone()),
                    Key::Wildcard { prefix, suffix } => expand(prefix, *suffix, &filter),
                };
                expected.extend(topic.map(|topic| (name, seen(&topic))));
            }
            let mut found = BTreeMap::new();
            reached(&tree, &key, &mut |topic, name| assert!(found.insert(name.clone(), seen(topic)).is_none(), "found twice"));
            prop_assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), expected);
        }
    }
}
