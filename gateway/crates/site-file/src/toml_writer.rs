//! Formats an exported site file with the `toml` crate. The same site file always gives the same text.
//!
//! The gateway exports settings that TOML cannot express, such as null or very large numbers, as JSON text.

use std::collections::BTreeSet;

use anyhow::ensure;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value};
use tidegate_base::telemetry::escape_controls;

use super::references::can_be_reference;

/// In the order in which a message passes them.
const SECTION_ORDER: &[&str] = &[
    "site",
    "retention",
    "plugins",
    "tables",
    "inputs",
    "devices",
    "rules",
    "subscriptions",
    "topics",
    "outputs",
    "streams",
    "bridges",
    "mqtt",
    "charts",
];
/// The fields that say what an item is come first, and those of a rule are in the order in which people say them.
#[rustfmt::skip]
const FIELD_ORDER: &[&str] = &[
    "name", "description", "file", "plugin", "subscription", "uri", "url", "topic", "label", "min", "max",
    "values", "on", "at", "days", "every", "when", "for", "until", "then", "else", "set",
];

/// Formats a site file whose plugins have no content.
///
/// # Errors
/// Fails if the JSON does not have the structure of a site file.
pub fn format_site_file(document: &Value) -> anyhow::Result<String> {
    let is_site = document.as_object().is_some_and(|sections| sections.values().all(Value::is_object));
    ensure!(is_site, "the gateway's response is not a site: check TIDEGATE_URL");
    let tables = escape_marked(&toml::to_string(&Ordered { value: document, first: SECTION_ORDER })?);
    let variables = secret_variables(document);
    if variables.is_empty() {
        return Ok(tables);
    }
    let names: String = variables.iter().map(|name| format!("#   {}\n", escape_controls(name))).collect();
    Ok(format!("# The secrets are read from these environment variables:\n{names}\n{tables}"))
}

/// The environment variables that the site file refers to.
pub fn secret_variables(document: &Value) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    collect_variables(document, &mut Vec::new(), &mut names);
    names
}

fn collect_variables<'a>(value: &'a Value, path: &mut Vec<String>, names: &mut BTreeSet<&'a str>) {
    if let Some(name) = value.as_object().and_then(variable_name).filter(|_| can_be_reference(path)) {
        names.insert(name);
        return;
    }
    let fields = value.as_object().into_iter().flatten().map(|(name, field)| (name.clone(), field));
    let elements = value.as_array().into_iter().flatten().enumerate();
    for (segment, inner) in fields.chain(elements.map(|(index, element)| (index.to_string(), element))) {
        path.push(segment);
        collect_variables(inner, path, names);
        path.pop();
    }
}

fn variable_name(fields: &Map<String, Value>) -> Option<&str> {
    fields.get("env").filter(|_| fields.len() == 1)?.as_str()
}

/// Serializes the fields that are not null, with those in `first` before the others.
struct Ordered<'a> {
    value: &'a Value,
    first: &'static [&'static str],
}

impl Serialize for Ordered<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let nested = |value| Self { value, first: FIELD_ORDER };
        match self.value {
            Value::Object(fields) => {
                let rank = |name: &str| self.first.iter().position(|first| *first == name).unwrap_or(usize::MAX);
                let mut fields: Vec<_> = fields.iter().filter(|(_, value)| !value.is_null()).collect();
                fields.sort_by_key(|&(name, _)| (rank(name), name));
                serializer.collect_map(fields.into_iter().map(|(name, value)| (mark_controls(name), nested(value))))
            }
            Value::Array(items) => serializer.collect_seq(items.iter().map(nested)),
            Value::String(text) => serializer.serialize_str(&mark_controls(text)),
            // Only `rule show` has null in a list, because it shows a plugin's settings as they are.
            Value::Null => serializer.serialize_str("null"),
            other => other.serialize(serializer),
        }
    }
}

/// Whether `toml` writes the character as it is, although it controls a terminal or reorders text.
fn is_unicode_control(char: char) -> bool {
    !char.is_ascii() && escape_controls(char.encode_utf8(&mut [0; 4])).is_ascii()
}

/// Puts a zero before each such character. `toml` then chooses double quotes, the only ones that allow escapes.
fn mark_controls(text: &str) -> String {
    text.chars().flat_map(|char| is_unicode_control(char).then_some('\0').into_iter().chain([char])).collect()
}

/// Replaces each marked character, together with the escaped zero before it, by its own escape.
fn escape_marked(toml: &str) -> String {
    let mut escaped = String::new();
    for char in toml.chars() {
        if is_unicode_control(char) {
            escaped.truncate(escaped.rfind('\\').expect("invariant: all keys and strings are marked"));
            escaped.push_str(&escape_controls(&char.to_string()));
        } else {
            escaped.push(char);
        }
    }
    escaped
}

/// Quotes `key` for a message, unless TOML allows it bare.
pub fn format_key(key: &str) -> String {
    let is_bare = !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    if is_bare { key.to_owned() } else { format_string(key) }
}

/// Quotes `text` on one line, with single quotes where they avoid backslashes.
pub fn format_string(text: &str) -> String {
    if text.contains('\'') || escape_controls(text) != text {
        // A JSON string is valid TOML, and never has triple quotes.
        return escape_controls(&Value::from(text).to_string()).into_owned();
    }
    toml::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::json;

    use super::*;

    #[test]
    fn keys_and_strings_are_quoted_on_one_line() {
        assert_eq!(format_key("a-Z_0"), "a-Z_0");
        for (text, expected) in [
            ("", r#""""#),
            ("a.b °C", r#""a.b °C""#),
            ("it's", r#""it's""#),
            (r#"a"b"#, r#"'a"b'"#),
            (r"a\b", r"'a\b'"),
            (r#"'"\"#, r#""'\"\\""#),
            ("\"\t", r#""\"\t""#),
            ("\n\u{8}\u{1b}\u{202e}", r#""\n\b\u001b\u202e""#),
        ] {
            assert_eq!(format_string(text), expected);
            assert_eq!(format_key(text), expected);
        }
    }

    #[test]
    fn marks_that_reorder_text_are_escaped() {
        let document = json!({"devices": {"a\"\u{202e}": {"name": "\0\u{9b}\\\u{200f}"}}});
        let text = format_site_file(&document).unwrap();
        assert!(text.is_ascii(), "{text}");
        assert_eq!(toml::from_str::<Value>(&text).unwrap(), document, "{text}");
    }

    #[test]
    fn sections_and_fields_are_in_reading_order() {
        let document = json!({
            "mqtt": {"permissions": {"a.b": {"publish": ["s/#"]}}},
            "outputs": {"up": {
                "gzip": true, "uri": "https://a", "subscription": "cloud", "qos": null, "password": {"env": "PASSWORD"},
                "tls": {"certificate": "BEGIN\nEND\n", "key": {"env": "OUTPUT_UP_TLS_KEY"}},
            }},
            "subscriptions": {"cloud": [
                {"apis": ["events"]}, {"transforms": [{"plugin": "b", "settingsJson": r#"{"n":null}"#}]},
            ]},
            "plugins": {"meter": {"file": "meter.js"}},
        });
        let expected = r##"# The secrets are read from these environment variables:
#   OUTPUT_UP_TLS_KEY
#   PASSWORD

[plugins.meter]
file = "meter.js"

[[subscriptions.cloud]]
apis = ["events"]

[[subscriptions.cloud]]

[[subscriptions.cloud.transforms]]
plugin = "b"
settingsJson = '{"n":null}'

[outputs.up]
subscription = "cloud"
uri = "https://a"
gzip = true

[outputs.up.password]
env = "PASSWORD"

[outputs.up.tls]
certificate = """
BEGIN
END
"""

[outputs.up.tls.key]
env = "OUTPUT_UP_TLS_KEY"

[mqtt.permissions."a.b"]
publish = ["s/#"]
"##;
        assert_eq!(format_site_file(&document).unwrap(), expected);
    }
}
