//! Fields that all objects have: ids, names and `self` links.

use std::borrow::Cow;
use std::collections::BTreeSet;

use bytes::Bytes;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, MAX_NAME_CHARS, is_too_long};

/// Includes the trailing slash.
pub const MANAGED_OBJECT_PATH: &str = "/inventory/managedObjects/";

/// Parses an id in a path or parameter: decimal digits, at most 2^63 - 1.
#[must_use]
pub fn parse_id(text: &str) -> Option<u64> {
    let is_decimal = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let id: i64 = text.parse().ok().filter(|_| is_decimal)?;
    Some(id.cast_unsigned())
}

/// The number in a device's address such as `id:42`.
#[must_use]
pub fn parse_id_address(address: &str) -> Option<u64> {
    address.strip_prefix("id:").and_then(parse_id)
}

/// Parses an id from a raw JSON value. Clients send it as a string or as a number.
///
/// # Errors
/// If the value is not a valid id. The error names `field`.
pub fn parse_id_value(raw: &str, field: &str) -> Result<u64, InvalidInput> {
    let text = match raw.strip_prefix('"') {
        Some(rest) => rest.strip_suffix('"').unwrap_or(rest),
        None => raw,
    };
    parse_id(text).ok_or_else(|| InvalidInput::new(field, "must be an id of decimal digits"))
}

/// Reads a raw JSON scalar as a string. Like Cumulocity, converts numbers and booleans to their literal text.
///
/// # Errors
/// If the value is an object or an array. The error names `field`.
pub fn scalar_text<'a>(raw: &'a str, field: &str) -> Result<Cow<'a, str>, InvalidInput> {
    match raw.as_bytes().first() {
        Some(b'"') => json::string(raw, field),
        Some(b'{' | b'[') => Err(InvalidInput::unreadable(field, "must be a string")),
        _ => Ok(Cow::Borrowed(raw)),
    }
}

/// Appends the string field `name`. `text` is the result of [`scalar_text`] for `raw`.
pub(crate) fn push_text(name: &str, raw: &str, text: &str, out: &mut Vec<u8>) {
    if raw.starts_with('"') {
        json::write_field(name, raw, out);
    } else {
        json::write_string_field(name, text, out);
    }
}

/// Rejects a fragment or series name that is empty or too long.
pub(crate) fn check_name(name: &str) -> Result<(), InvalidInput> {
    match name {
        "" => Err(InvalidInput::new("", "the name of a fragment or series is empty")),
        _ if is_too_long(name) => {
            Err(InvalidInput::new(name, format!("the name is longer than {MAX_NAME_CHARS} characters")))
        }
        _ => Ok(()),
    }
}

/// Builds one error for all missing mandatory fields, in Cumulocity's wording. `fields` pairs each name with whether it
/// is present.
pub fn missing_fields_error(fields: &[(&str, bool)]) -> InvalidInput {
    let names: Vec<_> = fields.iter().filter(|(_, present)| !present).map(|(name, _)| *name).collect();
    InvalidInput::new("", format!("Following mandatory fields should be included: {}", names.join(",")))
}

/// The body of a DELETE notification: `{"id":"…"}`.
#[must_use]
pub(crate) fn deletion_body(id: u64) -> Bytes {
    format!("{{\"id\":\"{id}\"}}").into()
}

/// Appends `"self":"BASE/PATH/ID"`, followed by `/CHILD` unless `child` is empty.
pub fn push_self(base_url: &str, path: &str, id: u64, child: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(b"\"self\":\"");
    json::write_escaped(base_url, out);
    out.extend_from_slice(path.as_bytes());
    push_decimal(id, out);
    if !child.is_empty() {
        out.push(b'/');
        out.extend_from_slice(child.as_bytes());
    }
    out.push(b'"');
}

/// Appends the digits of `number`, without a temporary string.
pub fn push_decimal(number: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

/// The limit on the ids in one parameter.
pub const MAX_IDS: usize = 2000;

/// Parses comma-separated ids.
pub fn parse_ids(text: &str) -> Result<BTreeSet<u64>, InvalidInput> {
    let mut ids = BTreeSet::new();
    for id in text.split(',') {
        ids.insert(
            parse_id(id.trim())
                .ok_or_else(|| InvalidInput::new("ids", "must be ids of decimal digits, separated by commas"))?,
        );
        if ids.len() > MAX_IDS {
            return Err(InvalidInput::new("ids", format!("has more than {MAX_IDS} ids")));
        }
    }
    Ok(ids)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn ids_are_decimal_digits() {
        assert_eq!(parse_id("42"), Some(42));
        assert_eq!(parse_id("9223372036854775807"), Some(i64::MAX as u64));
        for text in ["", "+1", "-1", " 1", "1.0", "x", "9223372036854775808", "99999999999999999999", "١"] {
            assert_eq!(parse_id(text), None, "{text}");
        }
    }

    #[test]
    fn ids_may_be_strings_or_numbers() {
        assert_eq!(parse_id_value("\"42\"", "source.id"), Ok(42));
        assert_eq!(parse_id_value("42", "source.id"), Ok(42));
        for raw in ["\"\"", "\"", "true", "4.2", "4e2", "{}", "\"4\\u0032\""] {
            let error = parse_id_value(raw, "source.id").unwrap_err().to_string();
            assert_eq!(error, "source.id: must be an id of decimal digits", "{raw}");
        }
    }

    #[test]
    fn scalars_convert_to_strings() {
        for (raw, text) in [("\"a\"", "a"), ("5", "5"), ("-1.50", "-1.50"), ("true", "true"), ("\"\"", "")] {
            assert_eq!(scalar_text(raw, "text").unwrap(), text);
            let mut out = Vec::new();
            push_text("text", raw, text, &mut out);
            assert_eq!(String::from_utf8(out).unwrap(), format!("\"text\":\"{text}\""));
        }
        for raw in ["{}", "[]"] {
            let error = scalar_text(raw, "text").unwrap_err();
            assert_eq!((error.to_string().as_str(), error.is_unreadable), ("text: must be a string", true));
        }
    }

    #[test]
    fn names_are_counted_in_characters() {
        assert!(check_name(&"ä".repeat(256)).is_ok());
        assert!(check_name(&"ä".repeat(257)).is_err());
        assert!(check_name("").is_err());
    }

    #[test]
    fn all_missing_fields_are_named() {
        let error = missing_fields_error(&[("source", false), ("type", true), ("time", false)]);
        assert_eq!(error.to_string(), "Following mandatory fields should be included: source,time");
    }

    #[test]
    fn deletion_body_contains_the_id() {
        assert_eq!(deletion_body(42), r#"{"id":"42"}"#);
    }
}
