//! Reads and writes pieces of text: payloads, JSON strings and JSON numbers.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Returns a payload as text, without a byte order mark, surrounding whitespace and the padding of a C string.
///
/// Bytes that are not UTF-8 are read as Latin-1, in which firmware often writes `°` and `µ`. Only then is the result
/// owned.
#[must_use]
pub fn from_payload(payload: &[u8]) -> Cow<'_, str> {
    let mut payload = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload).trim_ascii();
    while let Some(shorter) = payload.strip_suffix(b"\0") {
        payload = shorter.trim_ascii_end();
    }
    if let Ok(text) = str::from_utf8(payload) {
        return Cow::Borrowed(text);
    }
    let mut text = String::with_capacity(payload.len() + 8);
    for chunk in payload.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().copied().map(char::from));
    }
    Cow::Owned(text)
}

/// Whether `text` is one of `words`, in upper or lower case.
#[must_use]
pub fn is_one_of(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// Reads a word for on or off.
#[must_use]
pub fn boolean(text: &str) -> Option<bool> {
    let is_true = is_one_of(text, &["true", "on", "online"]);
    if is_true { Some(true) } else { is_one_of(text, &["false", "off", "offline"]).then_some(false) }
}

/// Whether the text is what devices send instead of a value that they do not have.
#[must_use]
pub fn is_no_reading(text: &str) -> bool {
    is_one_of(text, &["", "unknown", "unavailable", "none", "null", "n/a"])
}

/// Returns the bytes of a name without its case and punctuation, in which users' mistakes usually are.
pub fn fold(name: &str) -> impl Iterator<Item = u8> {
    name.bytes().filter(|byte| byte.is_ascii_alphanumeric() || !byte.is_ascii()).map(|byte| byte.to_ascii_lowercase())
}

/// Returns the start of a text in backticks, for an error message.
#[must_use]
pub fn excerpt(text: &str) -> String {
    let start = &text[..text.floor_char_boundary(40)];
    let more = if start.len() < text.len() { "..." } else { "" };
    format!("`{}{more}`", start.replace(char::is_control, " "))
}

/// Returns the number of bytes before the first quote, backslash or control character. It tests eight bytes at once.
#[inline]
pub(crate) fn unescaped_len(bytes: &[u8]) -> usize {
    let repeated = |byte| u64::from_le_bytes([byte; 8]);
    // Sets the high bit of the first byte below `limit`, and of none before it.
    let below = |word: u64, limit| word.wrapping_sub(repeated(limit)) & !word & repeated(0x80);
    let (words, rest) = bytes.as_chunks();
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let found = below(word, b' ') | below(word ^ repeated(b'"'), 1) | below(word ^ repeated(b'\\'), 1);
        if found != 0 {
            return 8 * index + found.trailing_zeros() as usize / 8;
        }
    }
    8 * words.len() + rest.iter().take_while(|byte| !matches!(byte, ..b' ' | b'"' | b'\\')).count()
}

/// Appends `text` as a JSON string.
pub fn push_string(text: &str, out: &mut String) {
    if unescaped_len(text.as_bytes()) < text.len() {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_is_classified_at_every_position() {
        for byte in 0..=u8::MAX {
            for position in 0..19 {
                let mut bytes = [b' '; 19];
                bytes[position] = byte;
                let is_escaped = byte < b' ' || byte == b'"' || byte == b'\\';
                assert_eq!(unescaped_len(&bytes), if is_escaped { position } else { bytes.len() }, "{bytes:?}");
            }
        }
    }
}
