//! Low-level scanning: finds where values end, and checks nesting and escapes.

use std::borrow::Cow;

use memchr::{memchr, memchr2};

use super::byte_search::{Word, find_byte};
use super::{InvalidInput, string};

/// A cursor over valid JSON that only finds the ends of values. On invalid JSON it still terminates, at an unspecified
/// position.
pub(super) struct JsonCursor<'a> {
    pub(super) text: &'a str,
    pub(super) offset: usize,
}

impl<'a> JsonCursor<'a> {
    /// Creates a cursor just inside the object or array that `text` starts with.
    pub(super) fn open(text: &'a str, bracket: u8) -> Result<Self, InvalidInput> {
        let mut cursor = Self { text, offset: 0 };
        if cursor.skip(bracket) {
            return Ok(cursor);
        }
        let expected = if bracket == b'[' { "array" } else { "object" };
        Err(InvalidInput::new("", format!("must be a JSON {expected}")))
    }

    /// Skips whitespace and returns the first byte of the next token.
    pub(super) fn peek(&mut self) -> Option<u8> {
        self.offset = skip_whitespace(self.text.as_bytes(), self.offset);
        self.text.as_bytes().get(self.offset).copied()
    }

    pub(super) fn skip(&mut self, token: u8) -> bool {
        let found = self.peek() == Some(token);
        self.offset += usize::from(found);
        found
    }

    /// Reads a field name. The cursor must be at its opening quote.
    #[inline]
    pub(super) fn read_name(&mut self) -> Result<Cow<'a, str>, InvalidInput> {
        let rest = &self.text[self.offset + 1..];
        match first_quote_or_backslash(rest.as_bytes()) {
            Some(len) if rest.as_bytes()[len] == b'"' => {
                self.offset += len + 2;
                Ok(Cow::Borrowed(&rest[..len]))
            }
            _ => string(self.read_value(), ""),
        }
    }

    /// Reads the next value as raw text.
    pub(super) fn read_value(&mut self) -> &'a str {
        let first = self.peek();
        let rest = &self.text[self.offset..];
        let len = match first {
            Some(b'"') => literal_len(rest.as_bytes()),
            Some(b'{' | b'[') => container_len(rest.as_bytes()),
            Some(_) => scalar_len(rest.as_bytes()),
            None => 0,
        };
        self.offset += len;
        &rest[..len]
    }
}

/// The class of each byte, as bit flags. A table lookup is faster than comparisons.
static BYTE_CLASSES: [u8; 256] = {
    let mut classes = [0; 256];
    classes[b'"' as usize] = QUOTE;
    classes[b',' as usize] = COMMA;
    classes[b' ' as usize] = WHITESPACE;
    classes[b'\t' as usize] = WHITESPACE;
    classes[b'\n' as usize] = WHITESPACE;
    classes[b'\r' as usize] = WHITESPACE;
    classes[b'{' as usize] = OPENING;
    classes[b'[' as usize] = OPENING;
    classes[b'}' as usize] = CLOSING;
    classes[b']' as usize] = CLOSING;
    classes
};
pub(super) const QUOTE: u8 = 1;
pub(super) const WHITESPACE: u8 = 2;
const COMMA: u8 = 4;
const OPENING: u8 = 8;
const CLOSING: u8 = 16;

/// Whether `byte` is in one of the classes in `mask`.
#[inline]
pub(super) fn has_class(byte: u8, mask: u8) -> bool {
    BYTE_CLASSES[usize::from(byte)] & mask != 0
}

pub(super) fn is_whitespace(byte: u8) -> bool {
    has_class(byte, WHITESPACE)
}

/// The index of the first non-whitespace byte at or after `at`.
#[inline]
pub(super) fn skip_whitespace(bytes: &[u8], mut offset: usize) -> usize {
    while bytes.get(offset).is_some_and(|byte| is_whitespace(*byte)) {
        offset += 1;
    }
    offset
}

/// Length of the string literal at the start of the text, both quotes included.
#[inline]
pub fn literal_len(bytes: &[u8]) -> usize {
    let mut offset = 1;
    while let Some(distance) = bytes.get(offset..).and_then(first_quote_or_backslash) {
        offset += distance;
        if bytes[offset] == b'"' {
            return offset + 1;
        }
        offset += 2;
    }
    bytes.len()
}

#[inline]
fn first_quote_or_backslash(bytes: &[u8]) -> Option<usize> {
    const SWAR_PREFIX_BYTES: usize = 32;
    let (first, rest) = bytes.split_at(bytes.len().min(SWAR_PREFIX_BYTES));
    let index = find_byte(first, Word::quotes_or_backslashes);
    index.or_else(|| memchr2(b'"', b'\\', rest).map(|index| first.len() + index))
}

/// Length of the object or array at the start of the text.
pub(super) fn container_len(bytes: &[u8]) -> usize {
    let (mut depth, mut offset) = (0, 0);
    while let Some(distance) = bytes[offset..].iter().position(|byte| has_class(*byte, QUOTE | OPENING | CLOSING)) {
        offset += distance;
        if bytes[offset] == b'"' {
            offset += literal_len(&bytes[offset..]);
            continue;
        }
        offset += 1;
        if has_class(bytes[offset - 1], OPENING) {
            depth += 1;
        } else if depth == 1 {
            return offset;
        } else {
            depth -= 1;
        }
    }
    bytes.len()
}

/// Length of the number, boolean or null at the start of the text. At least 1, so that a scan always makes progress.
pub fn scalar_len(bytes: &[u8]) -> usize {
    bytes.iter().position(|byte| has_class(*byte, COMMA | CLOSING | WHITESPACE)).unwrap_or(bytes.len()).max(1)
}

/// Iterates over the brackets of the text and the opening quotes of its strings, each with its index.
pub(super) fn structural_tokens(bytes: &[u8]) -> impl Iterator<Item = (usize, u8)> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let offset = next + bytes[next..].iter().position(|byte| has_class(*byte, QUOTE | OPENING | CLOSING))?;
        next = match bytes[offset] {
            b'"' => offset + literal_len(&bytes[offset..]),
            _ => offset + 1,
        };
        Some((offset, bytes[offset]))
    })
}

/// Checks nesting depth and surrogate pairs. `serde_json` checks neither in values that it skips, and consumers and
/// plugins would fail on them.
pub(super) fn check_nesting_and_strings(text: &str, max_depth: usize) -> Result<(), InvalidInput> {
    let bytes = text.as_bytes();
    let opening_count = bytes.iter().filter(|byte| matches!(byte, b'{' | b'[')).count();
    if opening_count <= max_depth && memchr(b'\\', bytes).is_none() {
        return Ok(());
    }
    let mut depth = 0;
    for (offset, token) in structural_tokens(bytes) {
        match token {
            b'{' | b'[' if depth == max_depth => {
                return Err(InvalidInput::new("", format!("nested deeper than {max_depth} levels")));
            }
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            _ => check_escapes(&text[offset..offset + literal_len(&bytes[offset..])])?,
        }
    }
    Ok(())
}

pub(super) fn check_escapes(literal: &str) -> Result<(), InvalidInput> {
    // Once the syntax is valid, only an unpaired surrogate can make decoding fail.
    if memchr(b'\\', literal.as_bytes()).is_some() && serde_json::from_str::<String>(literal).is_err() {
        return Err(InvalidInput::new("", "a string contains an unpaired surrogate"));
    }
    Ok(())
}
