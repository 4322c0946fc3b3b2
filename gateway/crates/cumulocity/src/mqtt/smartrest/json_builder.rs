//! Builds JSON objects from the fields of a row. Numbers keep the digits that the device sent.

use std::fmt;

use tidegate_base::json;

/// A JSON object under construction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct JsonBuilder(Vec<u8>);

impl JsonBuilder {
    pub(super) fn text(mut self, name: &str, text: &str) -> Self {
        json::write_string_field(name, text, &mut self.0);
        self
    }

    /// Adds a field whose value is already JSON.
    pub(super) fn value(mut self, name: &str, value: impl fmt::Display) -> Self {
        json::write_field(name, &value.to_string(), &mut self.0);
        self
    }

    /// Adds an array.
    pub(super) fn list(self, name: &str, values: impl IntoIterator<Item: fmt::Display>) -> Self {
        let values: Vec<String> = values.into_iter().map(|value| value.to_string()).collect();
        self.value(name, format_args!("[{}]", values.join(",")))
    }

    /// Adds an array of strings.
    pub(super) fn texts<'t>(self, name: &str, texts: impl IntoIterator<Item = &'t str>) -> Self {
        self.list(name, texts.into_iter().map(serde_json::Value::from))
    }

    /// Appends the fields of another object.
    pub(super) fn merge(mut self, other: &Self) -> Self {
        if !self.is_empty() && !other.is_empty() {
            self.0.push(b',');
        }
        self.0.extend_from_slice(&other.0);
        self
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for JsonBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{}}}", String::from_utf8_lossy(&self.0))
    }
}

/// Converts a number to JSON syntax, or returns `None` if the text is not a number. Devices also send `+5`, `05` and
/// `.5`.
pub(super) fn to_json_number(text: &str) -> Option<String> {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte))
        && text.parse::<f64>().is_ok_and(f64::is_finite);
    if !is_number {
        return None;
    }
    let (minus, digits) = text.strip_prefix('-').map_or(("", text.trim_start_matches('+')), |digits| ("-", digits));
    let (digits, exponent) = digits.split_at(digits.find(['e', 'E']).unwrap_or(digits.len()));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let whole = Some(whole.trim_start_matches('0')).filter(|whole| !whole.is_empty()).unwrap_or("0");
    let point = if fraction.is_empty() { "" } else { "." };
    Some(format!("{minus}{whole}{point}{fraction}{exponent}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn numbers_become_json_and_keep_their_digits() {
        for (text, expected) in [
            ("21.50", "21.50"),
            ("-0.5", "-0.5"),
            ("12345678901234567890123", "12345678901234567890123"),
            ("+5", "5"),
            ("007", "7"),
            ("0", "0"),
            ("-.5", "-0.5"),
            ("5.", "5"),
            ("1.5e3", "1.5e3"),
            ("1E+3", "1E+3"),
        ] {
            let number = to_json_number(text).unwrap();
            assert_eq!(number, expected);
            serde_json::from_str::<serde_json::Number>(&number).unwrap();
        }
        for text in ["", "-", ".", "e5", "x", "5 C", "1,5", "NaN", "inf", "1e999", "--5", "0x10", "1_0"] {
            assert_eq!(to_json_number(text), None, "{text}");
        }
    }

    #[test]
    fn fields_keep_their_order() {
        let inner = JsonBuilder::default().value("value", "21.50").text("unit", "\u{b0}C\"");
        let object = JsonBuilder::default().value("T", inner).texts("list", ["a", "b"]).list("none", [0; 0]);
        assert_eq!(object.to_string(), r#"{"T":{"value":21.50,"unit":"°C\""},"list":["a","b"],"none":[]}"#);
        assert!(JsonBuilder::default().is_empty() && !object.is_empty());
    }
}
