//! A single-pass parser for typical device bodies: valid, not deeply nested, and without escapes.
//!
//! Any other input is left to the slow path, which can also explain what is wrong with it.

use super::byte_search::find_byte;
use super::scan::skip_whitespace;
use super::{JsonField, JsonLimits};

/// Returns the fields if the text is exactly one object, without escapes and within the limits.
pub(super) fn parse_fields<'a>(text: &'a str, limits: &JsonLimits) -> Option<Vec<JsonField<'a>>> {
    let bytes = text.as_bytes();
    let mut fields = Vec::with_capacity(8);
    let depth = limits.depth.checked_sub(1)?;
    let end = object_end(bytes, skip_whitespace(bytes, 0), depth, |name, value| {
        fields.push(JsonField { name: text[name.0 + 1..name.1 - 1].into(), raw: &text[value.0..value.1] });
        fields.len() <= limits.fields
    })?;
    (skip_whitespace(bytes, end) == bytes.len()).then_some(fields)
}

type ByteSpan = (usize, usize);

/// Returns the end of the object that starts at `at`, whose values may be nested `depth` levels deep. `on_field`
/// receives each name and value, and returns `false` to abort.
#[inline]
fn object_end(
    bytes: &[u8],
    at: usize,
    depth: usize,
    mut on_field: impl FnMut(ByteSpan, ByteSpan) -> bool,
) -> Option<usize> {
    let mut at = skip_whitespace(bytes, expect_byte(bytes, at, b'{')?);
    if bytes.get(at) == Some(&b'}') {
        return Some(at + 1);
    }
    loop {
        let name = (at, string_end(bytes, at)?);
        at = skip_whitespace(bytes, expect_byte(bytes, skip_whitespace(bytes, name.1), b':')?);
        let raw = (at, value_end(bytes, at, depth)?);
        if !on_field(name, raw) {
            return None;
        }
        at = skip_whitespace(bytes, raw.1);
        match bytes.get(at)? {
            b',' => at = skip_whitespace(bytes, at + 1),
            b'}' => return Some(at + 1),
            _ => return None,
        }
    }
}

fn array_end(bytes: &[u8], at: usize, depth: usize) -> Option<usize> {
    let mut at = skip_whitespace(bytes, expect_byte(bytes, at, b'[')?);
    if bytes.get(at) == Some(&b']') {
        return Some(at + 1);
    }
    loop {
        at = skip_whitespace(bytes, value_end(bytes, at, depth)?);
        match bytes.get(at)? {
            b',' => at = skip_whitespace(bytes, at + 1),
            b']' => return Some(at + 1),
            _ => return None,
        }
    }
}

fn value_end(bytes: &[u8], at: usize, depth: usize) -> Option<usize> {
    let word = |word: &[u8]| bytes[at..].starts_with(word).then_some(at + word.len());
    match bytes.get(at)? {
        b'"' => string_end(bytes, at),
        b'{' => object_end(bytes, at, depth.checked_sub(1)?, |_, _| true),
        b'[' => array_end(bytes, at, depth.checked_sub(1)?),
        b't' => word(b"true"),
        b'f' => word(b"false"),
        b'n' => word(b"null"),
        _ => number_end(bytes, at),
    }
}

/// Returns the end of a string literal without escapes.
#[inline]
fn string_end(bytes: &[u8], at: usize) -> Option<usize> {
    let at = expect_byte(bytes, at, b'"')?;
    let len = find_byte(&bytes[at..], |word| word.is_quote_or_backslash() | word.is_below(0x20))?;
    expect_byte(bytes, at + len, b'"')
}

fn number_end(bytes: &[u8], at: usize) -> Option<usize> {
    let digits = |at: usize| {
        let count = bytes[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        (count > 0).then_some(at + count)
    };
    let first = at + usize::from(bytes[at] == b'-');
    let mut at = if bytes.get(first) == Some(&b'0') { first + 1 } else { digits(first)? };
    if bytes.get(at) == Some(&b'.') {
        at = digits(at + 1)?;
    }
    if matches!(bytes.get(at), Some(b'e' | b'E')) {
        at += 1;
        at = digits(at + usize::from(matches!(bytes.get(at), Some(b'+' | b'-'))))?;
    }
    Some(at)
}

#[inline]
fn expect_byte(bytes: &[u8], at: usize, expected: u8) -> Option<usize> {
    (bytes.get(at) == Some(&expected)).then_some(at + 1)
}
