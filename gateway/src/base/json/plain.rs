//! A single-pass parser for typical device bodies: valid, not deeply nested, and without escapes.
//!
//! Any other input is left to the slow path, which can also explain what is wrong with it.

use super::scan::skip_blanks;
use super::words::find;
use super::{Limits, Member};

/// Returns the fields if the text is exactly one object, without escapes and within the limits.
pub(super) fn members<'a>(text: &'a str, limits: &Limits) -> Option<Vec<Member<'a>>> {
    let bytes = text.as_bytes();
    let mut members = Vec::with_capacity(8);
    let depth = limits.depth.checked_sub(1)?;
    let end = object(bytes, skip_blanks(bytes, 0), depth, |name, value| {
        members.push(Member { name: text[name.0 + 1..name.1 - 1].into(), raw: &text[value.0..value.1] });
        members.len() <= limits.members
    })?;
    (skip_blanks(bytes, end) == bytes.len()).then_some(members)
}

type Span = (usize, usize);

/// Returns the end of the object that starts at `at`, whose values may be nested `depth` levels deep. `on_field`
/// receives each name and value, and returns `false` to abort.
#[inline]
fn object(bytes: &[u8], at: usize, depth: usize, mut found: impl FnMut(Span, Span) -> bool) -> Option<usize> {
    let mut at = skip_blanks(bytes, token(bytes, at, b'{')?);
    if bytes.get(at) == Some(&b'}') {
        return Some(at + 1);
    }
    loop {
        let name = (at, literal(bytes, at)?);
        at = skip_blanks(bytes, token(bytes, skip_blanks(bytes, name.1), b':')?);
        let raw = (at, value(bytes, at, depth)?);
        if !found(name, raw) {
            return None;
        }
        at = skip_blanks(bytes, raw.1);
        match bytes.get(at)? {
            b',' => at = skip_blanks(bytes, at + 1),
            b'}' => return Some(at + 1),
            _ => return None,
        }
    }
}

fn array(bytes: &[u8], at: usize, depth: usize) -> Option<usize> {
    let mut at = skip_blanks(bytes, token(bytes, at, b'[')?);
    if bytes.get(at) == Some(&b']') {
        return Some(at + 1);
    }
    loop {
        at = skip_blanks(bytes, value(bytes, at, depth)?);
        match bytes.get(at)? {
            b',' => at = skip_blanks(bytes, at + 1),
            b']' => return Some(at + 1),
            _ => return None,
        }
    }
}

fn value(bytes: &[u8], at: usize, depth: usize) -> Option<usize> {
    let word = |word: &[u8]| bytes[at..].starts_with(word).then_some(at + word.len());
    match bytes.get(at)? {
        b'"' => literal(bytes, at),
        b'{' => object(bytes, at, depth.checked_sub(1)?, |_, _| true),
        b'[' => array(bytes, at, depth.checked_sub(1)?),
        b't' => word(b"true"),
        b'f' => word(b"false"),
        b'n' => word(b"null"),
        _ => number(bytes, at),
    }
}

/// Returns the end of a string literal without escapes.
#[inline]
fn literal(bytes: &[u8], at: usize) -> Option<usize> {
    let at = token(bytes, at, b'"')?;
    let len = find(&bytes[at..], |word| word.is_quote_or_backslash() | word.is_below(0x20))?;
    token(bytes, at + len, b'"')
}

fn number(bytes: &[u8], at: usize) -> Option<usize> {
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
fn token(bytes: &[u8], at: usize, token: u8) -> Option<usize> {
    (bytes.get(at) == Some(&token)).then_some(at + 1)
}
