//! Reads and writes pieces of text: payloads, JSON strings and JSON numbers.

use std::fmt::Write as _;

/// Returns a payload as text, without a byte order mark, surrounding whitespace and the terminator of a C string.
#[must_use]
pub fn from_payload(payload: &[u8]) -> Option<&str> {
    let payload = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload);
    str::from_utf8(payload.strip_suffix(b"\0").unwrap_or(payload).trim_ascii()).ok()
}

/// Returns the start of a text in backticks, for an error message.
#[must_use]
pub fn excerpt(text: &str) -> String {
    let start = &text[..text.floor_char_boundary(40)];
    let more = if start.len() < text.len() { "..." } else { "" };
    format!("`{}{more}`", start.replace(char::is_control, " "))
}

/// Appends `text` as a JSON string.
pub fn push_string(text: &str, out: &mut String) {
    if text.bytes().any(|byte| byte < b' ' || byte == b'"' || byte == b'\\') {
        out.push_str(&serde_json::to_string(text).expect("invariant: a string can be serialized"));
    } else {
        out.extend(["\"", text, "\""]);
    }
}

/// Appends a finite number as JSON.
pub fn push_number(number: f64, out: &mut String) {
    // Without an exponent, a number can have hundreds of digits.
    let is_short = number == 0.0 || (1e-6..1e16).contains(&number.abs());
    let written = if is_short { write!(out, "{number}") } else { write!(out, "{number:e}") };
    written.expect("invariant: writing to memory succeeds");
}
