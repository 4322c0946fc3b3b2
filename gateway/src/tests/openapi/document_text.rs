//! Edits `docs/openapi.json` as text, so that the hand-written parts keep their order and layout.
#![allow(clippy::unwrap_used, reason = "tests")]

use serde_json::Value;
use tidegate_base::json::{JsonFields, JsonLimits};

const MAX_LINE_CHARS: usize = 120;
const INDENT: &str = "  ";

/// Sets the `changed` entries of the object at `path`. New ones go to its end.
pub(super) fn set_entries(
    document: &mut String,
    path: &[&str],
    changed: impl IntoIterator<Item = (impl Into<String>, Value)>,
) {
    edit_object(document, path, |entries| {
        for (name, value) in changed {
            let name = name.into();
            let text = format_json(&INDENT.repeat(path.len() + 1), &format!("\"{name}\": "), &value);
            match entries.iter_mut().find(|entry| entry.name == name) {
                Some(entry) => entry.text = text,
                None => entries.push(Entry { name, text }),
            }
        }
    });
}

/// Removes the entries of the object at `path` whose names `keep` rejects.
pub(super) fn retain_entries(document: &mut String, path: &[&str], keep: impl Fn(&str) -> bool) {
    edit_object(document, path, |entries| entries.retain(|entry| keep(&entry.name)));
}

struct Entry {
    name: String,
    /// The indentation, the name and the value.
    text: String,
}

fn edit_object(document: &mut String, path: &[&str], edit: impl FnOnce(&mut Vec<Entry>)) {
    let limits = JsonLimits::default();
    let mut old = document.trim();
    for name in path {
        old = JsonFields::from_validated(old, &limits).unwrap().get(name).unwrap();
    }
    let indent = INDENT.repeat(path.len());
    let mut entries = Vec::new();
    for field in &JsonFields::from_validated(old, &limits).unwrap() {
        let text = format!("{indent}{INDENT}\"{}\": {}", field.name, field.raw);
        entries.push(Entry { name: field.name.to_string(), text });
    }
    edit(&mut entries);
    let texts: Vec<_> = entries.into_iter().map(|entry| entry.text).collect();
    // Two objects can have the same text, so the position identifies this one.
    let position = document.substr_range(old).unwrap();
    document.replace_range(position, &format!("{{\n{}\n{indent}}}", texts.join(",\n")));
}

/// Writes `value` on one line if it fits, and otherwise with a line for each entry.
fn format_json(indent: &str, label: &str, value: &Value) -> String {
    let line = format!("{indent}{label}{value}");
    if line.len() < MAX_LINE_CHARS {
        return line;
    }
    let inner = format!("{indent}{INDENT}");
    let (open, entries, close): (_, Vec<_>, _) = match value {
        Value::Array(elements) => ('[', elements.iter().map(|element| format_json(&inner, "", element)).collect(), ']'),
        Value::Object(fields) => {
            let entries = fields.iter().map(|(name, field)| format_json(&inner, &format!("\"{name}\": "), field));
            ('{', entries.collect(), '}')
        }
        _ => return line,
    };
    format!("{indent}{label}{open}\n{}\n{indent}{close}", entries.join(",\n"))
}
