//! Applies a PUT to a stored object: fields replace those of the same name in place, null removes a field, and new
//! fields are appended.

use std::borrow::Cow;
use std::collections::HashMap;

use bytes::Bytes;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonField, JsonFields, JsonLimits};

use super::object::with_braces;
use crate::fields::{check_name, scalar_text};

/// A field that a PUT sets: its name and raw value.
pub(crate) type FieldUpdate<'m> = (&'m str, Cow<'m, str>);

/// Merges `patch` into `stored`, which is one line of JSON fields without the braces. Values are replaced as a whole.
/// `check` validates every field of the result.
///
/// # Errors
/// If `check` fails, or the object would exceed `limits.fields` or `max_bytes`.
pub(crate) fn merge(
    stored: &[u8],
    patch: &[FieldUpdate<'_>],
    limits: &JsonLimits,
    max_bytes: usize,
    check: impl Fn(&str, &str) -> Result<(), InvalidInput>,
) -> Result<Bytes, InvalidInput> {
    let mut changes: HashMap<&str, &str> = patch.iter().map(|(name, raw)| (*name, &**raw)).collect();
    let (mut merged, mut field_count) = (Vec::with_capacity(stored.len()), 0);
    let mut push = |name: &str, raw: &str| {
        if json::is_null(raw) {
            return Ok(());
        }
        check(name, raw)?;
        field_count += 1;
        json::write_field(name, raw, &mut merged);
        Ok(())
    };
    let stored = with_braces(stored);
    // The stored object met the limits that applied when it was written.
    for JsonField { name, raw } in &JsonFields::parse(&stored, &JsonLimits::UNLIMITED)? {
        push(name, changes.remove(&**name).unwrap_or(raw))?;
    }
    for (name, _) in patch {
        if let Some(raw) = changes.remove(name) {
            push(name, raw)?;
        }
    }
    if field_count > limits.fields {
        return Err(InvalidInput::new("", format!("the object would have more than {} fields", limits.fields)));
    }
    if merged.len() > max_bytes {
        return Err(InvalidInput::new("", format!("the object would be larger than {max_bytes} bytes")));
    }
    Ok(merged.into())
}

/// How a PUT treats an object's standard fields (those that are not fragments).
pub(crate) struct UpdateRules {
    /// Fields that are ignored, because clients send back what they have read.
    pub(crate) ignored: &'static [&'static str],
    /// Fields that are rejected unless they are null.
    pub(crate) immutable: &'static [&'static str],
    /// Fields that cannot be removed. Null leaves them unchanged.
    pub(crate) required: &'static [&'static str],
    /// String fields. Numbers and booleans are converted to strings.
    pub(crate) strings: &'static [&'static str],
}

impl UpdateRules {
    /// Returns the updates that a PUT requests.
    ///
    /// # Errors
    /// Names the first field that is immutable or has an invalid name or value.
    pub(crate) fn collect_updates<'m>(&self, fields: &'m JsonFields<'_>) -> Result<Vec<FieldUpdate<'m>>, InvalidInput> {
        let mut changes = Vec::new();
        for JsonField { name, raw } in fields {
            let is_one_of = |names: &[&str]| names.contains(&&**name);
            let is_null = json::is_null(raw);
            if is_one_of(self.ignored) || is_null && (is_one_of(self.immutable) || is_one_of(self.required)) {
                continue;
            }
            check_name(name)?;
            if is_one_of(self.immutable) {
                return Err(InvalidInput::new(name, "cannot be changed"));
            }
            let raw =
                if is_null || !is_one_of(self.strings) { Cow::Borrowed(*raw) } else { to_string_literal(raw, name)? };
            changes.push((&**name, raw));
        }
        Ok(changes)
    }
}

/// Converts a raw scalar to a JSON string literal.
fn to_string_literal<'a>(raw: &'a str, field: &str) -> Result<Cow<'a, str>, InvalidInput> {
    let text = scalar_text(raw, field)?;
    Ok(if raw.starts_with('"') { raw.into() } else { format!("\"{text}\"").into() })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn merged(stored: &str, patch: &str, fields: usize, max_bytes: usize) -> Result<String, InvalidInput> {
        let limits = JsonLimits { fields, ..JsonLimits::default() };
        let patch = JsonFields::parse(patch.as_bytes(), &limits)?;
        let patch: Vec<_> = patch.iter().map(|field| (&*field.name, field.raw.into())).collect();
        let merged = merge(stored.as_bytes(), &patch, &limits, max_bytes, |name, _| check_name(name))?;
        Ok(String::from_utf8(merged.to_vec()).unwrap())
    }

    #[test]
    fn fields_are_replaced_removed_and_appended() {
        let stored = r#""a":1,"b":{"x":1},"c":1.50"#;
        assert_eq!(
            merged(stored, r#"{"d":[1], "b":{"y":2}, "a":null}"#, 9, 99).unwrap(),
            r#""b":{"y":2},"c":1.50,"d":[1]"#
        );
        assert_eq!(merged(stored, r#"{"\u0061":null,"b":null,"c":null,"z":null}"#, 9, 99).unwrap(), "");
        assert_eq!(merged("", r#"{"a":1}"#, 9, 99).unwrap(), r#""a":1"#);
    }

    #[test]
    fn limits_apply_to_the_result_only() {
        let stored = r#""a":1,"b":2"#;
        assert!(merged(stored, r#"{"a":3}"#, 2, 11).is_ok());
        assert!(merged(stored, r#"{"a":10}"#, 2, 11).unwrap_err().to_string().ends_with("larger than 11 bytes"));
        assert!(merged(stored, r#"{"c":3}"#, 2, 99).unwrap_err().to_string().ends_with("more than 2 fields"));
        assert!(merged(stored, r#"{"a":null}"#, 1, 99).is_ok());
    }

    #[test]
    fn update_rules_are_applied() {
        const RULES: UpdateRules =
            UpdateRules { ignored: &["id"], immutable: &["time"], required: &["text"], strings: &["text", "note"] };
        let changes = |patch: &str| {
            let fields = JsonFields::parse(patch.as_bytes(), &JsonLimits::default()).unwrap();
            let changes = RULES.collect_updates(&fields).map_err(|error| error.to_string())?;
            Ok::<_, String>(changes.iter().map(|(name, raw)| format!("{name}={raw}")).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(changes(r#"{"id":"1","time":null,"text":null,"note":null,"a":null}"#).unwrap(), "note=null a=null");
        assert_eq!(changes(r#"{"text":5,"note":"é","a":5}"#).unwrap(), r#"text="5" note="é" a=5"#);
        assert_eq!(changes(r#"{"time":1}"#).unwrap_err(), "time: cannot be changed");
        assert_eq!(changes(r#"{"text":{}}"#).unwrap_err(), "text: must be a string");
        assert!(changes(r#"{"":1}"#).is_err());
    }
}
