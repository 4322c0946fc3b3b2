//! JSON values kept as single-line text, so that numbers keep their digits and fields keep their order.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use tidegate_base::json::{compare_numbers, for_each_element, for_each_field, string, write_one_line, write_string};

/// The NGSI-LD null marker. It requests a deletion, or reports one in a notification.
pub(crate) const NULL: &str = "urn:ngsi-ld:null";

/// A JSON value as text. Equality compares values, not their spelling.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct RawJson(Box<RawValue>);

impl RawJson {
    /// `raw` must be valid JSON, such as part of a body that was already parsed.
    pub(crate) fn new(raw: &str) -> Self {
        let mut line = Vec::with_capacity(raw.len());
        write_one_line(raw, &mut line);
        let line = String::from_utf8(line).expect("invariant: the input was UTF-8");
        Self(RawValue::from_string(line).expect("invariant: the input was valid JSON"))
    }

    /// Creates a JSON string.
    pub(crate) fn text(text: &str) -> Self {
        let mut literal = Vec::with_capacity(text.len() + 2);
        write_string(text, &mut literal);
        let literal = String::from_utf8(literal).expect("invariant: the input was UTF-8");
        Self(RawValue::from_string(literal).expect("invariant: an escaped string is valid JSON"))
    }

    pub(crate) fn as_str(&self) -> &str {
        self.0.get()
    }

    /// Parses the text, rounding numbers to 64 bits. Returns null if a number is out of range.
    pub(crate) fn to_value(&self) -> Value {
        serde_json::from_str(self.as_str()).unwrap_or_default()
    }

    /// Returns the value if it is a string, or its string elements if it is an array.
    pub(crate) fn strings(&self) -> Vec<String> {
        match self.to_value() {
            Value::String(text) => vec![text],
            Value::Array(items) => items.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            _ => Vec::new(),
        }
    }

    /// Whether the value is [`NULL`].
    pub(crate) fn is_null_marker(&self) -> bool {
        self.as_str().strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) == Some(NULL)
    }
}

impl From<&Value> for RawJson {
    fn from(value: &Value) -> Self {
        Self::new(&value.to_string())
    }
}

impl PartialEq for RawJson {
    fn eq(&self, other: &Self) -> bool {
        is_equivalent(self.as_str(), other.as_str())
    }
}

/// Whether two JSON texts have the same value: 1 equals 1.0, and field order is ignored.
fn is_equivalent(a: &str, b: &str) -> bool {
    if a == b {
        return true;
    }
    match (a.as_bytes().first(), b.as_bytes().first()) {
        (Some(b'"'), Some(b'"')) => string(a, "") == string(b, ""),
        (Some(b'['), Some(b'[')) => {
            let (a, b) = (elements(a), elements(b));
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_equivalent(a, b))
        }
        (Some(b'{'), Some(b'{')) => {
            let [a, b] = [a, b].map(|object| BTreeMap::from_iter(fields(object)));
            a.keys().eq(b.keys()) && a.values().zip(b.values()).all(|(a, b)| is_equivalent(a, b))
        }
        _ => is_number(a) && is_number(b) && compare_numbers(a, b).is_eq(),
    }
}

/// Whether a valid JSON text is a number.
pub(crate) fn is_number(text: &str) -> bool {
    text.starts_with(|first: char| first == '-' || first.is_ascii_digit())
}

/// The fields of a valid JSON text, with their values as text. Empty unless it is an object.
pub(crate) fn fields(text: &str) -> Vec<(Cow<'_, str>, &str)> {
    let mut items = Vec::new();
    if text.starts_with('{') {
        let _ = for_each_field(text, |name, value| {
            items.push((name, value));
            Ok(())
        });
    }
    items
}

/// Returns the text of one field of an object.
pub(crate) fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    fields(text).into_iter().rfind(|(field_name, _)| field_name == name).map(|(_, value)| value)
}

/// The elements of a valid JSON text, as text. Empty unless it is an array.
pub(crate) fn elements(text: &str) -> Vec<&str> {
    let mut items = Vec::new();
    if text.starts_with('[') {
        let _ = for_each_element(text, |element| {
            items.push(element);
            Ok(())
        });
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_json_is_equal() {
        for (a, b) in [("1", "1.0"), (r#"{"a":1,"b":[2]}"#, r#"{ "b": [2.0], "a": 1 }"#), (r#""a""#, r#""\u0061""#)] {
            assert_eq!(RawJson::new(a), RawJson::new(b));
        }
        assert_ne!(RawJson::new("[1,2]"), RawJson::new("[2,1]"));
        assert_eq!(RawJson::new("{ \"a\" : 1.50 }").as_str(), r#"{"a":1.50}"#);
        assert!(RawJson::text(NULL).is_null_marker() && !RawJson::text("a").is_null_marker());
    }
}
