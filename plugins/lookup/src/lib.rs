//! Adds the row of a table to each message's body.
//!
//! [`Lookup`] is plain Rust and also runs natively. On wasm32, the `component` module exports it for the `transform`
//! world.

#[cfg(target_arch = "wasm32")]
mod component;

use std::collections::BTreeMap;

use kit::{MessageParts, Selector};
use serde::Deserialize;
use serde_json::value::RawValue;

/// The transform.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
pub struct Lookup {
    table: String,
    key: Option<Selector>,
    into: Option<String>,
    #[serde(default)]
    missing: MissingRow,
}

/// What happens to a message for which the table has no row.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum MissingRow {
    #[default]
    Pass,
    Fail,
}

impl Lookup {
    /// Parses the settings: `{"table": name, "key": selector, "into": field, "missing": "pass" or "fail"}`.
    ///
    /// # Errors
    /// Returns a message for the user if the settings are invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
        kit::settings(text)
    }

    /// Returns the new body, or `None` if it is unchanged. `find_row` gets the table's name and the key.
    ///
    /// # Errors
    /// Fails if the table does not exist, a required row is missing, or the body is not a JSON object.
    pub fn apply(
        &self,
        message: &MessageParts<'_>,
        find_row: impl Fn(&str, &str) -> Result<Option<String>, String>,
    ) -> Result<Option<String>, String> {
        let key = self.key.as_ref().unwrap_or(&Selector::ExternalId).select(message);
        let row = key.as_deref().map(|key| find_row(&self.table, key)).transpose()?.flatten();
        match (row, key) {
            (Some(row), _) => with_field(message.body, self.into.as_ref().unwrap_or(&self.table), &row).map(Some),
            (None, _) if self.missing == MissingRow::Pass => Ok(None),
            (None, Some(key)) => Err(format!("the table '{}' has no row with the key '{key}'", self.table)),
            (None, None) => Err("the message lacks what `key` selects".to_owned()),
        }
    }
}

/// Sets a field of a JSON object, and leaves the rest of its text as it is.
fn with_field(body: &str, name: &str, value: &str) -> Result<String, String> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(body)
        .map_err(|_| "the body is not a JSON object; put `lookup` before the transform that encodes it".to_owned())?;
    if let Some(old) = fields.get(name) {
        let start = old.get().as_ptr().addr() - body.as_ptr().addr();
        return Ok([&body[..start], value, &body[start + old.get().len()..]].concat());
    }
    let open = body.trim_end().strip_suffix('}').unwrap_or(body);
    let separator = if fields.is_empty() { "" } else { "," };
    Ok(format!("{open}{separator}{}:{value}}}", serde_json::Value::from(name)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn apply(settings: &str, body: &str) -> Result<Option<String>, String> {
        let message = MessageParts {
            source: "17",
            kind: None,
            time: None,
            body,
            external_id: |_| Some("pump".to_owned()),
            name: |_| None,
            area: |_| None,
        };
        let find_row = |table: &str, key: &str| match table {
            "assets" => Ok((key == "pump").then(|| r#"{"line":2}"#.to_owned())),
            _ => Err("no such table".to_owned()),
        };
        Lookup::parse(settings).unwrap().apply(&message, find_row)
    }

    #[test]
    fn the_row_is_added_or_replaces_a_field() {
        for (settings, body, expected) in [
            (r#"{"table":"assets"}"#, r#"{"t":1.50}"#, r#"{"t":1.50,"assets":{"line":2}}"#),
            (r#"{"table":"assets","into":"a\"b"}"#, "{}", r#"{"a\"b":{"line":2}}"#),
            (r#"{"table":"assets","key":"/z","into":"z"}"#, r#"{"z":"pump","a":1}"#, r#"{"z":{"line":2},"a":1}"#),
        ] {
            assert_eq!(apply(settings, body), Ok(Some(expected.to_owned())), "{settings}");
        }
    }

    #[test]
    fn a_missing_row_passes_unless_it_is_required() {
        assert_eq!(apply(r#"{"table":"assets","key":"source"}"#, "{}"), Ok(None));
        for (settings, body, expected) in [
            (
                r#"{"table":"assets","key":"source","missing":"fail"}"#,
                "{}",
                "the table 'assets' has no row with the key '17'",
            ),
            (r#"{"table":"assets","key":"type","missing":"fail"}"#, "{}", "the message lacks"),
            (r#"{"table":"other"}"#, "{}", "no such table"),
            (r#"{"table":"assets"}"#, "a,b", "the body is not a JSON object"),
        ] {
            let error = apply(settings, body).unwrap_err();
            assert!(error.starts_with(expected), "{settings}: {error}");
        }
    }
}
