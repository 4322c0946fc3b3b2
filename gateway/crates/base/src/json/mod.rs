//! JSON handling without a document tree. Fields are slices of the original body, and output is written on one line.
//!
//! A body is parsed once, and its values stay raw text. Use [`string`], [`number`] and [`boolean`] to read a value, and
//! [`write_one_line`] to copy it to the output. Code that does need a tree must first pass the body through
//! [`TreeBudget`].
//!
//! Bodies are stored as the client wrote them, so key order and number formats reach consumers unchanged. The gateway
//! only puts a body on one line, and escapes the characters that some clients treat as line breaks.

mod byte_search;
mod compare;
mod fast_path;
mod fields;
mod numbers;
mod scan;
mod syntax_errors;
#[cfg(test)]
mod tests;
mod trees;
mod write;

use std::borrow::Cow;

use memchr::memchr;

pub use self::compare::compare_numbers;
pub use self::fast_path::visit_plain_fields;
pub(crate) use self::fields::JsonFieldReader;
pub use self::fields::{JsonField, JsonFields, first_duplicate, for_each_element, for_each_field, for_each_object};
pub use self::numbers::{NumberToken, find_numbers};
pub use self::scan::{literal_len, scalar_len};
pub use self::syntax_errors::explain_syntax_error;
pub use self::trees::{TreeBudget, TreeError, count_plain_fields, parse, parse_pruned, parse_tree};
pub use self::write::{write_escaped, write_field, write_one_line, write_string, write_string_field};
use super::net::allowed_destinations::Destination;

/// What is wrong with a client's input, and where. Safe to show to the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}{}{reason}", if field.is_empty() { "" } else { ": " })]
pub struct InvalidInput {
    /// The path of the field or the name of the parameter, such as `measurements[3].source.id`. Empty if the error
    /// concerns the whole text.
    pub field: String,
    /// The reason, such as `must be a string`.
    pub reason: String,
    /// Whether the text could not be parsed at all, as JSON or in the expected format. Some APIs distinguish this from
    /// an invalid value.
    pub is_unreadable: bool,
    /// The destination that an operator can allow to resolve the error.
    pub allowable_destination: Option<Box<Destination>>,
}

impl InvalidInput {
    /// Maximum length of a client-supplied name that is echoed in an error.
    const MAX_ECHO_BYTES: usize = 128;

    /// Creates an error for `field`, truncating a long field name.
    #[must_use]
    pub fn new(field: &str, reason: impl Into<String>) -> Self {
        Self {
            field: truncate_name(field).into_owned(),
            reason: reason.into(),
            is_unreadable: false,
            allowable_destination: None,
        }
    }

    /// Like [`InvalidInput::new`], for text that cannot be parsed.
    #[must_use]
    pub fn unreadable(field: &str, reason: impl Into<String>) -> Self {
        Self { is_unreadable: true, ..Self::new(field, reason) }
    }

    /// Prefixes the field's path with its parent: `id` within `source` becomes `source.id`.
    #[must_use]
    pub fn within(mut self, parent: &str) -> Self {
        let dot = if self.field.is_empty() { "" } else { "." };
        self.field = format!("{}{dot}{}", truncate_name(parent), self.field);
        self
    }
}

pub(super) fn truncate_name(name: &str) -> Cow<'_, str> {
    if name.len() <= InvalidInput::MAX_ECHO_BYTES {
        return Cow::Borrowed(name);
    }
    Cow::Owned(format!("{}…", &name[..name.floor_char_boundary(InvalidInput::MAX_ECHO_BYTES)]))
}

/// Limits on the structure of a body. The code that receives the body limits its size in bytes.
#[derive(Clone, Copy, Debug)]
pub struct JsonLimits {
    /// Maximum nesting depth of objects and arrays, including the outermost.
    pub depth: usize,
    /// Maximum fields in a top-level object, or in one element of a bulk request.
    pub fields: usize,
    /// Maximum elements in the array of a bulk request.
    pub elements: usize,
}

impl JsonLimits {
    /// For JSON that the gateway has written itself, or has already checked.
    pub const UNLIMITED: Self = Self { depth: usize::MAX, fields: usize::MAX, elements: usize::MAX };
}

impl Default for JsonLimits {
    fn default() -> Self {
        Self { depth: 64, fields: 1000, elements: 10_000 }
    }
}

/// Whether the raw value is JSON null.
#[must_use]
pub fn is_null(raw: &str) -> bool {
    raw == "null"
}

/// Reads a raw value as a string.
///
/// # Errors
/// If the value is not a string. The error names `field`.
pub fn string<'a>(raw: &'a str, field: &str) -> Result<Cow<'a, str>, InvalidInput> {
    let inner = raw.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    match inner {
        Some(inner) if memchr(b'\\', inner.as_bytes()).is_none() => Ok(Cow::Borrowed(inner)),
        Some(_) => {
            serde_json::from_str(raw).map(Cow::Owned).map_err(|_| InvalidInput::new(field, "must be a valid string"))
        }
        None => Err(InvalidInput::new(field, "must be a string")),
    }
}

/// Maximum length of a type, name, owner, fragment or series name, in characters.
pub const MAX_NAME_CHARS: usize = 256;

/// Reads a raw JSON value as a string of at most [`MAX_NAME_CHARS`].
pub fn short_string<'a>(raw: &'a str, field: &str) -> Result<Cow<'a, str>, InvalidInput> {
    let text = string(raw, field)?;
    check_short_text(&text, field)?;
    Ok(text)
}

/// Rejects a text of more than [`MAX_NAME_CHARS`] characters. The error names `field`.
pub fn check_short_text(text: &str, field: &str) -> Result<(), InvalidInput> {
    if is_too_long(text) {
        return Err(InvalidInput::new(field, format!("is longer than {MAX_NAME_CHARS} characters")));
    }
    Ok(())
}

/// Whether `text` has more than [`MAX_NAME_CHARS`] characters.
pub fn is_too_long(text: &str) -> bool {
    text.len() > MAX_NAME_CHARS && text.chars().nth(MAX_NAME_CHARS).is_some()
}

/// Reads a raw value as a finite `f64`.
///
/// # Errors
/// If the value is not a number or is out of range. The error names `field`.
pub fn number(raw: &str, field: &str) -> Result<f64, InvalidInput> {
    if !raw.starts_with(|first: char| first == '-' || first.is_ascii_digit()) {
        return Err(InvalidInput::new(field, "must be a number"));
    }
    match raw.parse::<f64>() {
        Ok(number) if number.is_finite() => Ok(number),
        _ => Err(InvalidInput::new(field, "is out of range")),
    }
}

/// Like [`number`], for text whose syntax has not been checked.
pub(crate) fn parse_number(text: &str, field: &str) -> Result<f64, InvalidInput> {
    if text.is_empty() || fast_path::number_end(text.as_bytes(), 0) != Some(text.len()) {
        return Err(InvalidInput::new(field, "must be a number"));
    }
    number(text, field)
}

/// Reads a raw value as a boolean.
///
/// # Errors
/// If the value is not a boolean. The error names `field`.
pub fn boolean(raw: &str, field: &str) -> Result<bool, InvalidInput> {
    match raw {
        "true" => Ok(true),
        "false" => Ok(false),
        _ => Err(InvalidInput::new(field, "must be true or false")),
    }
}
