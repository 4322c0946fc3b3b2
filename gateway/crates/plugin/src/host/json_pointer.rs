//! Resolves JSON pointers in JSON text without building a tree.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use tidegate_base::json::{JsonLimits, visit_plain_fields};

/// The value at a pointer.
#[derive(Debug, PartialEq)]
pub(crate) enum PointerValue<'a> {
    /// There is no such value, or the text is not JSON.
    Missing,
    Null,
    Boolean(bool),
    Number(f64),
    Text(Cow<'a, str>),
    /// An object or an array, as text.
    Json(&'a str),
}

/// RFC 6901 pointers that are resolved together. The work does not depend on their number and depth, unless one pointer
/// leads into the value of another.
#[derive(Default)]
pub(crate) struct PointerSet {
    count: usize,
    root: PointerNode,
}

/// A node in the trie of pointers.
#[derive(Default)]
struct PointerNode {
    /// The pointers that end at this value.
    pointer_indices: Vec<usize>,
    /// Keyed by field name or array index.
    children: Vec<(Box<str>, PointerNode)>,
}

impl PointerSet {
    pub(crate) fn new(pointers: &[impl AsRef<str>]) -> Self {
        let mut root = PointerNode::default();
        for (index, pointer) in pointers.iter().enumerate() {
            let mut tokens = pointer.as_ref().split('/');
            // An invalid pointer matches nothing.
            if tokens.next() == Some("") {
                let end = tokens.fold(&mut root, |node, token| match token.contains('~') {
                    true => node.child(&token.replace("~1", "/").replace("~0", "~")),
                    false => node.child(token),
                });
                end.pointer_indices.push(index);
            }
        }
        Self { count: pointers.len(), root }
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Appends the value at each pointer to `found`. If a key is duplicated, the last one wins.
    pub(crate) fn find<'a>(&self, json: &'a [u8], found: &mut Vec<PointerValue<'a>>) {
        let start = found.len();
        found.resize_with(start + self.count, || PointerValue::Missing);
        let found = &mut found[start..];
        let Ok(text) = std::str::from_utf8(json) else { return };
        if self.find_in_plain_object(text, found) {
            return;
        }
        found.fill_with(|| PointerValue::Missing);
        if lookup(&self.root, text.trim_ascii(), found).is_err() {
            found.fill_with(|| PointerValue::Missing);
        }
    }

    /// Skips the other fields of a typical body faster than `serde_json` does. Returns false for any other text.
    fn find_in_plain_object<'a>(&self, text: &'a str, found: &mut [PointerValue<'a>]) -> bool {
        self.root.pointer_indices.is_empty()
            && visit_plain_fields(text, JsonLimits::default().depth, |name, raw| {
                let Some(node) = self.root.child_by_name(name) else { return true };
                node.clear_results(found);
                lookup(node, raw, found).is_ok()
            })
    }
}

impl PointerNode {
    fn child(&mut self, token: &str) -> &mut Self {
        let existing = self.children.iter().position(|(name, _)| **name == *token);
        let child_index = existing.unwrap_or_else(|| {
            self.children.push((token.into(), Self::default()));
            self.children.len() - 1
        });
        &mut self.children[child_index].1
    }

    fn child_by_name(&self, key: &str) -> Option<&Self> {
        self.children.iter().find(|(name, _)| **name == *key).map(|(_, node)| node)
    }

    fn child_by_index(&self, position: usize) -> Option<&Self> {
        self.children.iter().find(|(name, _)| parse_index(name) == Some(position)).map(|(_, node)| node)
    }

    /// Discards the results from an earlier field with the same name.
    fn clear_results(&self, found: &mut [PointerValue<'_>]) {
        self.pointer_indices.iter().for_each(|index| found[*index] = PointerValue::Missing);
        self.children.iter().for_each(|(_, node)| node.clear_results(found));
    }
}

/// Validates the syntax of a pointer (RFC 6901, section 3).
pub(crate) fn check(pointer: &str) -> Result<(), &'static str> {
    if !pointer.is_empty() && !pointer.starts_with('/') {
        return Err("it does not start with a slash");
    }
    match pointer.split('~').skip(1).all(|rest| rest.starts_with(['0', '1'])) {
        true => Ok(()),
        false => Err("`~` must be escaped as `~0`, and a slash in a name as `~1`"),
    }
}

/// The value at one pointer.
pub(crate) fn find<'a>(json: &'a [u8], pointer: &str) -> PointerValue<'a> {
    let mut found = Vec::with_capacity(1);
    PointerSet::new(&[pointer]).find(json, &mut found);
    found.pop().unwrap_or(PointerValue::Missing)
}

fn lookup<'a>(node: &PointerNode, json: &'a str, found: &mut [PointerValue<'a>]) -> serde_json::Result<()> {
    LookupVisitor { node, found }.deserialize(&mut serde_json::Deserializer::from_str(json))
}

/// Resolves the pointers under `node` in the next JSON value.
struct LookupVisitor<'n, 'f, 'a> {
    node: &'n PointerNode,
    found: &'f mut [PointerValue<'a>],
}

impl<'de> DeserializeSeed<'de> for LookupVisitor<'_, '_, 'de> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        let Self { node, found } = self;
        if node.pointer_indices.is_empty() {
            return deserializer.deserialize_any(LookupVisitor { node, found });
        }
        let text = <&RawValue>::deserialize(deserializer)?.get();
        node.pointer_indices.iter().for_each(|index| found[*index] = classify(text));
        if node.children.is_empty() {
            return Ok(());
        }
        let visitor = LookupVisitor { node, found };
        serde_json::Deserializer::from_str(text).deserialize_any(visitor).map_err(D::Error::custom)
    }
}

impl<'de> Visitor<'de> for LookupVisitor<'_, '_, 'de> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(CowStr(key)) = map.next_key()? {
            match self.node.child_by_name(&key) {
                None => {
                    map.next_value::<IgnoredAny>()?;
                }
                Some(node) => {
                    node.clear_results(self.found);
                    map.next_value_seed(LookupVisitor { node, found: &mut *self.found })?;
                }
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        for position in 0.. {
            let has_more = match self.node.child_by_index(position) {
                None => items.next_element::<IgnoredAny>()?.is_some(),
                Some(node) => items.next_element_seed(LookupVisitor { node, found: &mut *self.found })?.is_some(),
            };
            if !has_more {
                break;
            }
        }
        Ok(())
    }

    // Scalars have no children.

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }
}

fn classify(json: &str) -> PointerValue<'_> {
    match json.as_bytes().first() {
        Some(b'{' | b'[') => PointerValue::Json(json),
        Some(b'"') => serde_json::from_str(json).map_or(PointerValue::Missing, |CowStr(text)| PointerValue::Text(text)),
        Some(b'n') => PointerValue::Null,
        Some(b't') => PointerValue::Boolean(true),
        Some(b'f') => PointerValue::Boolean(false),
        _ => json.parse().map_or(PointerValue::Missing, PointerValue::Number),
    }
}

/// A string that is copied only if it holds escapes.
#[derive(Deserialize)]
struct CowStr<'a>(#[serde(borrow)] Cow<'a, str>);

/// RFC 6901 allows neither signs nor leading zeros.
fn parse_index(token: &str) -> Option<usize> {
    let plain = token == "0" || token.starts_with(|first: char| matches!(first, '1'..='9'));
    plain.then(|| token.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidegate_base::process::cpu_clock::thread_cpu_time;

    use super::*;

    #[test]
    fn finds_what_serde_json_finds() {
        let json = br#" {"a":{"b":[10,{"c/d":"x\u0041","e~f":null}]},"t":true,"":{"z":-1.5e3},"a b":"q"} "#;
        let tree: serde_json::Value = serde_json::from_slice(json).unwrap();
        for pointer in [
            "/a/b/0",
            "/a/b/1/c~1d",
            "/a/b/1/e~0f",
            "/t",
            "//z",
            "/a b",
            "/a/b",
            "/a/b/1",
            "/a/b/2",
            "/a/b/-1",
            "/a/b/01",
            "/a/b/0/x",
            "/t/x",
            "/missing",
            "a",
            "/a/b/+1",
        ] {
            let expected = match tree.pointer(pointer) {
                None => PointerValue::Missing,
                Some(serde_json::Value::Null) => PointerValue::Null,
                Some(serde_json::Value::Bool(value)) => PointerValue::Boolean(*value),
                Some(serde_json::Value::Number(value)) => PointerValue::Number(value.as_f64().unwrap()),
                Some(serde_json::Value::String(value)) => PointerValue::Text(value.as_str().into()),
                Some(_) => {
                    let PointerValue::Json(text) = find(json, pointer) else {
                        panic!("{pointer} is not an object or array")
                    };
                    assert_eq!(Some(&serde_json::from_str::<serde_json::Value>(text).unwrap()), tree.pointer(pointer));
                    continue;
                }
            };
            assert_eq!(find(json, pointer), expected, "{pointer}");
        }
    }

    #[test]
    fn validates_pointer_syntax() {
        for pointer in ["", "/", "/a/b~0c~1d", "//", "/~01"] {
            assert_eq!(check(pointer), Ok(()), "{pointer}");
        }
        for (text, reason) in [("a/b", "slash"), ("$.a", "slash"), ("/a~", "`~0`"), ("/a~2b", "`~0`"), ("/~1~", "`~0`")]
        {
            assert!(check(text).unwrap_err().contains(reason), "{text}");
        }
    }

    #[test]
    fn handles_empty_pointer_and_invalid_json() {
        assert_eq!(find(b" {\"a\":1} ", ""), PointerValue::Json("{\"a\":1}"));
        for broken in [&b"{\"a\":"[..], b"", b"{\"a\" 1}", b"\xff{}"] {
            assert_eq!(find(broken, "/a"), PointerValue::Missing);
        }
        assert_eq!(find(b"{\"a\":1,\"a\":2}", "/a"), PointerValue::Number(2.0));
        assert_eq!(find(b"{\"a\":{\"b\":1},\"a\":{\"c\":2}}", "/a/b"), PointerValue::Missing);
    }

    #[test]
    fn finds_many_pointers_at_once() {
        let json = br#"{"a":{"b":[1,{"c":"x"}]},"d":null}"#;
        let pointers = ["/a", "/a/b/1/c", "/missing", "no pointer", "/a/b", "/d", "/a/b/0", "/a/b", "/d/e", ""];
        let mut found = vec![PointerValue::Null];
        PointerSet::new(&pointers).find(json, &mut found);
        assert_eq!(found.remove(0), PointerValue::Null, "earlier results are kept");
        let individual: Vec<PointerValue<'_>> = pointers.iter().map(|pointer| find(json, pointer)).collect();
        assert_eq!(found, individual);
        assert_eq!(found[1], PointerValue::Text("x".into()));
        found.clear();
        PointerSet::new(&pointers).find(&json[..json.len() - 1], &mut found);
        assert!(found.iter().all(|found| *found == PointerValue::Missing), "truncated JSON has no values");
    }

    /// The work depends on the length of the text, not on the number or depth of the pointers.
    #[test]
    fn deep_and_many_pointers_take_one_pass() {
        let depth = 50;
        let filler = "x".repeat(100_000);
        let json = format!("{}{{\"f\":\"{filler}\",\"v\":7}}{}", "{\"k\":".repeat(depth), "}".repeat(depth));
        let deep = format!("{}/v", "/k".repeat(depth));
        let pointers: Vec<String> =
            (0..32).map(|number| format!("{}/{number}", "/k".repeat(depth))).chain([deep]).collect();
        let pointers = PointerSet::new(&pointers);
        let time = |pointers: &PointerSet| {
            let cpu_before = thread_cpu_time();
            let mut found = Vec::new();
            pointers.find(json.as_bytes(), &mut found);
            (found.pop(), thread_cpu_time() - cpu_before)
        };
        let one = PointerSet::new(&["/f"]);
        let single = (0..5).map(|_| time(&one).1).min().unwrap();
        let many = (0..5).map(|_| time(&pointers).1).min().unwrap();
        assert_eq!(time(&pointers).0, Some(PointerValue::Number(7.0)));
        assert!(many < single * 20, "{many:?} for many, {single:?} for one");
    }
}
