//! The cells of a CSV response.
//!
//! As in InfluxDB, a text that looks like a spreadsheet's formula stays as it is. Clients read the cells as data, and
//! would take an added apostrophe for a part of the text.

use crate::value::Value;

pub(super) fn write_text(text: &str, out: &mut Vec<u8>) {
    if text.contains([',', '"', '\r', '\n']) || text.starts_with(char::is_whitespace) || text == "\\." {
        out.push(b'"');
        out.extend(text.replace('"', "\"\"").as_bytes());
        out.push(b'"');
    } else {
        out.extend(text.as_bytes());
    }
}

pub(super) fn write_value(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Float(number) if number.is_finite() => out.extend(number.to_string().as_bytes()),
        Value::Float(_) | Value::Null => {}
        Value::String(text) => write_text(text, out),
        _ => super::json::write_value(value, out),
    }
}

/// A measurement and its tags as in line protocol. Empty parts are left out.
pub(crate) fn series_key(measurement: &str, tags: &[(&str, &str)]) -> String {
    fn push_escaped(text: &str, special: &str, out: &mut String) {
        for char in text.chars() {
            if special.contains(char) {
                out.push('\\');
            }
            out.push(char);
        }
    }
    let mut out = String::new();
    push_escaped(measurement, ", ", &mut out);
    for (key, value) in tags.iter().filter(|tag| !tag.1.is_empty()) {
        if !out.is_empty() {
            out.push(',');
        }
        push_escaped(key, ", =", &mut out);
        out.push('=');
        push_escaped(value, ", =", &mut out);
    }
    out
}
