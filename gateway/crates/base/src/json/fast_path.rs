//! A single-pass parser for typical device bodies: valid, not deeply nested, and without escapes.
//!
//! Any other input is left to the slow path, which can also explain what is wrong with it.

use super::byte_search::find_byte;
use super::scan::skip_whitespace;
use super::{JsonField, JsonLimits};

/// Returns the fields if the text is exactly one object, without escapes and within the limits.
pub(super) fn parse_fields<'a>(text: &'a str, limits: &JsonLimits) -> Option<Vec<JsonField<'a>>> {
    let mut fields = Vec::with_capacity(8);
    let is_plain = visit_plain_fields(text, limits.depth, |name, raw| {
        fields.push(JsonField { name: name.into(), raw });
        fields.len() <= limits.fields
    });
    is_plain.then_some(fields)
}

/// Calls `visit` with the name and the raw value of each field, until that returns false. Returns whether the text is
/// exactly one object, without escapes and within `max_depth`, and all its fields were visited.
#[inline]
pub fn visit_plain_fields<'a>(
    text: &'a str,
    max_depth: usize,
    mut visit: impl FnMut(&'a str, &'a str) -> bool,
) -> bool {
    let bytes = text.as_bytes();
    let Some(depth) = max_depth.checked_sub(1) else { return false };
    let end = object_end(bytes, skip_whitespace(bytes, 0), depth, |name, value| {
        visit(&text[name.0 + 1..name.1 - 1], &text[value.0..value.1])
    });
    end.is_some_and(|end| skip_whitespace(bytes, end) == bytes.len())
}

type ByteSpan = (usize, usize);

/// Returns the end of the object that starts at `at`, whose values may be nested `depth` levels deep. `on_field`
/// receives each name and value, and returns `false` to abort.
#[inline]
fn object_end(
    bytes: &[u8],
    offset: usize,
    depth: usize,
    mut on_field: impl FnMut(ByteSpan, ByteSpan) -> bool,
) -> Option<usize> {
    let mut offset = skip_whitespace(bytes, expect_byte(bytes, offset, b'{')?);
    if bytes.get(offset) == Some(&b'}') {
        return Some(offset + 1);
    }
    loop {
        let name = (offset, string_end(bytes, offset)?);
        offset = skip_whitespace(bytes, expect_byte(bytes, skip_whitespace(bytes, name.1), b':')?);
        let raw = (offset, value_end(bytes, offset, depth)?);
        if !on_field(name, raw) {
            return None;
        }
        offset = skip_whitespace(bytes, raw.1);
        match bytes.get(offset)? {
            b',' => offset = skip_whitespace(bytes, offset + 1),
            b'}' => return Some(offset + 1),
            _ => return None,
        }
    }
}

fn array_end(bytes: &[u8], offset: usize, depth: usize) -> Option<usize> {
    let mut offset = skip_whitespace(bytes, expect_byte(bytes, offset, b'[')?);
    if bytes.get(offset) == Some(&b']') {
        return Some(offset + 1);
    }
    loop {
        offset = skip_whitespace(bytes, value_end(bytes, offset, depth)?);
        match bytes.get(offset)? {
            b',' => offset = skip_whitespace(bytes, offset + 1),
            b']' => return Some(offset + 1),
            _ => return None,
        }
    }
}

fn value_end(bytes: &[u8], offset: usize, depth: usize) -> Option<usize> {
    let word = |word: &[u8]| bytes[offset..].starts_with(word).then_some(offset + word.len());
    match bytes.get(offset)? {
        b'"' => string_end(bytes, offset),
        b'{' => object_end(bytes, offset, depth.checked_sub(1)?, |_, _| true),
        b'[' => array_end(bytes, offset, depth.checked_sub(1)?),
        b't' => word(b"true"),
        b'f' => word(b"false"),
        b'n' => word(b"null"),
        _ => number_end(bytes, offset),
    }
}

/// Returns the end of a string literal without escapes.
#[inline]
fn string_end(bytes: &[u8], offset: usize) -> Option<usize> {
    let offset = expect_byte(bytes, offset, b'"')?;
    let len = find_byte(&bytes[offset..], |word| word.quotes_or_backslashes() | word.bytes_below(0x20))?;
    expect_byte(bytes, offset + len, b'"')
}

pub(super) fn number_end(bytes: &[u8], offset: usize) -> Option<usize> {
    let digits_end = |offset: usize| {
        let count = bytes[offset..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        (count > 0).then_some(offset + count)
    };
    let first = offset + usize::from(bytes[offset] == b'-');
    let mut offset = if bytes.get(first) == Some(&b'0') { first + 1 } else { digits_end(first)? };
    if bytes.get(offset) == Some(&b'.') {
        offset = digits_end(offset + 1)?;
    }
    if matches!(bytes.get(offset), Some(b'e' | b'E')) {
        offset += 1;
        offset = digits_end(offset + usize::from(matches!(bytes.get(offset), Some(b'+' | b'-'))))?;
    }
    Some(offset)
}

#[inline]
fn expect_byte(bytes: &[u8], offset: usize, expected: u8) -> Option<usize> {
    (bytes.get(offset) == Some(&expected)).then_some(offset + 1)
}
