//! The cells of a CSV response.
//!
//! Unlike in InfluxDB, a text that a spreadsheet would run as a formula gets an apostrophe, because a device may have
//! chosen it.

use tidegate_base::text::csv::escape_formulas;

use crate::value::Value;

pub(super) fn write_text(text: &str, out: &mut Vec<u8>) {
    // A tag or a text such as `-5` is harmless, and clients may read it as a number.
    let text = if text.parse::<f64>().is_ok() { text.into() } else { escape_formulas(text) };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_never_a_formula() {
        for (text, cell) in
            [("=1+1", "'=1+1"), ("@a,b", "\"'@a,b\""), ("a;-b", "a;'-b"), ("-5.5", "-5.5"), ("a=b", "a=b")]
        {
            let mut out = Vec::new();
            write_value(&Value::String(text.into()), &mut out);
            assert_eq!(String::from_utf8_lossy(&out), cell);
        }
    }
}
