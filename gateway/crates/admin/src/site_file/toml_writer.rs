//! Formats an exported site file as TOML, with one table per item. The same site file always gives the same text.
//!
//! The gateway exports settings that TOML cannot express, such as null or very large numbers, as JSON text.
//!
//! Users keep exports in version control, so an upgrade must not change the text. The order of fields and the wrapping
//! of long lines are decided here, as they would have to be with `toml_edit`. The crate `toml_writer` quotes keys and
//! strings, except those with control characters: it spells their escapes differently, and does not escape the marks
//! that reorder text on a terminal.

use std::collections::BTreeSet;

use anyhow::Context as _;
use serde_json::{Map, Value};
use tidegate_base::telemetry::escape_controls;
use toml_writer::{ToTomlKey as _, ToTomlValue as _, TomlKeyBuilder, TomlStringBuilder};

use super::references::can_be_reference;

/// Longer values are spread over several lines.
const MAX_LINE_CHARS: usize = 120;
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
/// The fields that say what an item is come first.
const FIELD_ORDER: &[&str] = &[
    "file",
    "plugin",
    "subscription",
    "uri",
    "url",
    "connect",
    "poll",
    "format",
    "topic",
    "device",
    "apis",
    "includeStates",
    "user",
    "password",
];
/// The fields of a device and of its values.
const DEVICE_FIELD_ORDER: &[&str] = &["name", "area", "label", "class", "unit", "min", "max", "maxAge"];
/// The fields of a rule and of its actions, in the order in which people say them.
const RULE_FIELD_ORDER: &[&str] = &[
    "description",
    "plugin",
    "values",
    "on",
    "silent",
    "at",
    "days",
    "every",
    "when",
    "for",
    "times",
    "until",
    "then",
    "else",
    "set",
    "publish",
    "alarm",
    "event",
    "store",
    "to",
];

/// Formats a site file whose plugins have no content.
///
/// # Errors
/// Fails if the JSON does not have the structure of a site file.
pub fn format_site_file(document: &Value) -> anyhow::Result<String> {
    let mut blocks = Vec::new();
    let variables = secret_variables(document);
    if !variables.is_empty() {
        let names = variables.iter().map(|name| format!("#   {}\n", escape_controls(name)));
        blocks.push(format!("# The secrets are read from these environment variables:\n{}", names.collect::<String>()));
    }
    for (section, content) in sorted(as_object(document)?, SECTION_ORDER) {
        if section == "mqtt" {
            for (name, items) in sorted(as_object(content)?, &[]) {
                push_section(&format!("mqtt.{}", format_key(name)), items, &mut blocks)?;
            }
        } else if section == "site" || section == "retention" {
            let mut block = format!("[{section}]\n");
            push_fields("", as_object(content)?, &["name", "timeZone"], &mut block);
            blocks.push(block);
        } else {
            push_section(&format_key(section), content, &mut blocks)?;
        }
    }
    Ok(blocks.join("\n"))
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

fn as_object(value: &Value) -> anyhow::Result<&Map<String, Value>> {
    value.as_object().context("the gateway's response is not a site: check TIDEGATE_URL")
}

/// The fields that are not null, with those in `first` before the others.
fn sorted<'a>(fields: &'a Map<String, Value>, first: &[&str]) -> Vec<(&'a String, &'a Value)> {
    let mut fields: Vec<_> = fields.iter().filter(|(_, value)| !value.is_null()).collect();
    fields.sort_by_key(|&(name, _)| (first.iter().position(|first| first == name).unwrap_or(first.len()), name));
    fields
}

fn push_section(section: &str, items: &Value, blocks: &mut Vec<String>) -> anyhow::Result<()> {
    let order = match section {
        "rules" => RULE_FIELD_ORDER,
        "devices" => DEVICE_FIELD_ORDER,
        _ => FIELD_ORDER,
    };
    for (name, item) in sorted(as_object(items)?, &[]) {
        let path = format!("{section}.{}", format_key(name));
        let (header, tables) = match item {
            Value::Array(tables) => (format!("[[{path}]]\n"), &tables[..]),
            table => (format!("[{path}]\n"), std::slice::from_ref(table)),
        };
        for table in tables {
            let mut block = header.clone();
            push_fields("", as_object(table)?, order, &mut block);
            blocks.push(block);
        }
    }
    Ok(())
}

/// Writes one line for each field. A long table is split into dotted keys, and a long array into its items.
fn push_fields(prefix: &str, fields: &Map<String, Value>, order: &[&str], block: &mut String) {
    for (name, value) in sorted(fields, order) {
        let key = format!("{prefix}{}", format_key(name));
        let line = format!("{key} = {}", format_inline(value, order));
        let is_long = line.chars().count() > MAX_LINE_CHARS;
        match value {
            Value::Object(inner) if is_long && !inner.is_empty() && variable_name(inner).is_none() => {
                push_fields(&format!("{key}."), inner, order, block);
            }
            Value::Array(items) if is_long => {
                let items: String = items.iter().map(|item| format!("    {},\n", format_inline(item, order))).collect();
                block.push_str(&format!("{key} = [\n{items}]\n"));
            }
            Value::String(text) if text.contains('\n') => {
                let lines: Vec<_> = text.split('\n').map(escape).collect();
                block.push_str(&format!("{key} = \"\"\"\n{}\"\"\"\n", lines.join("\n")));
            }
            _ => block.push_str(&format!("{line}\n")),
        }
    }
}

fn format_inline(value: &Value, order: &[&str]) -> String {
    match value {
        Value::String(text) => format_string(text),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(|item| format_inline(item, order)).collect::<Vec<_>>().join(", "))
        }
        Value::Object(fields) if !fields.is_empty() => {
            let format_field =
                |(name, value): (&String, _)| format!("{} = {}", format_key(name), format_inline(value, order));
            format!("{{ {} }}", sorted(fields, order).into_iter().map(format_field).collect::<Vec<_>>().join(", "))
        }
        // Numbers, booleans and the empty table are written as in JSON.
        other => other.to_string(),
    }
}

/// Quotes `key`, unless TOML allows it bare.
pub fn format_key(key: &str) -> String {
    TomlKeyBuilder::new(key).as_unquoted().map_or_else(|| format_string(key), |bare| bare.to_toml_key())
}

/// Quotes `text`, with single quotes where they avoid backslashes.
pub fn format_string(text: &str) -> String {
    if escape_controls(text) != text {
        return format!("\"{}\"", escape(text));
    }
    let builder = TomlStringBuilder::new(text);
    let without_escapes = builder.as_basic_pretty().or_else(|| builder.as_literal());
    without_escapes.unwrap_or_else(|| builder.as_basic()).to_toml_value()
}

fn escape(text: &str) -> String {
    escape_controls(&text.replace('\\', "\\\\").replace('"', "\\\"")).into_owned()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::json;

    use super::*;

    // Even an equivalent spelling would show up as a change in a user's version control.
    #[test]
    fn keys_and_strings_keep_their_spelling() {
        assert_eq!(format_key("a-Z_0"), "a-Z_0");
        for (text, expected) in [
            ("", r#""""#),
            ("a.b °C", r#""a.b °C""#),
            ("it's", r#""it's""#),
            (r#"a"b"#, r#"'a"b'"#),
            (r"a\b", r"'a\b'"),
            (r#"'"\"#, r#""'\"\\""#),
            ("\"\t", r#""\"\t""#),
            ("\n\u{8}\u{1b}\u{202e}", r#""\n\u0008\u001b\u202e""#),
        ] {
            assert_eq!(format_string(text), expected);
            assert_eq!(format_key(text), expected);
        }
    }

    #[test]
    fn a_site_is_written_as_a_person_would() {
        let (long, pem) = ("x".repeat(60), format!("BEGIN\n{}\nEND\n", "y".repeat(64)));
        let document = json!({
            "mqtt": {"permissions": {"a.b": {"publish": ["s/#"]}}},
            "outputs": {"up": {
                "gzip": true, "uri": "https://a", "subscription": "cloud", "qos": null, "password": {"env": "PASSWORD"},
                "tls": {"certificate": pem, "key": {"env": "OUTPUT_UP_TLS_KEY"}},
            }},
            "subscriptions": {"cloud": [{"apis": ["events"]}, {"transforms": [
                {"plugin": "a", "settings": {"text": long}}, {"plugin": "b", "settingsJson": r#"{"n":null}"#},
            ]}]},
            "streams": {},
            "plugins": {"meter": {"file": "meter.js"}},
        });
        let expected = format!(
            r#"# The secrets are read from these environment variables:
#   OUTPUT_UP_TLS_KEY
#   PASSWORD

[plugins.meter]
file = "meter.js"

[[subscriptions.cloud]]
apis = ["events"]

[[subscriptions.cloud]]
transforms = [
    {{ plugin = "a", settings = {{ text = "{long}" }} }},
    {{ plugin = "b", settingsJson = '{{"n":null}}' }},
]

[outputs.up]
subscription = "cloud"
uri = "https://a"
password = {{ env = "PASSWORD" }}
gzip = true
tls.certificate = """
{pem}"""
tls.key = {{ env = "OUTPUT_UP_TLS_KEY" }}

[mqtt.permissions."a.b"]
publish = ["s/#"]
"#
        );
        assert_eq!(format_site_file(&document).unwrap(), expected);
    }
}
