//! Finds where values end, and what is wrong with them.

use std::borrow::Cow;

use memchr::{memchr, memchr2};

use super::words::{Word, find};
use super::{Invalid, string};

/// A walk through valid text, which needs no more than the ends of values. On other text it ends somewhere.
pub(super) struct Cursor<'a> {
    pub(super) text: &'a str,
    pub(super) at: usize,
}

impl<'a> Cursor<'a> {
    /// Steps into an object or array.
    pub(super) fn open(text: &'a str, bracket: u8) -> Result<Self, Invalid> {
        let mut cursor = Self { text, at: 0 };
        if cursor.skip(bracket) {
            return Ok(cursor);
        }
        let wanted = if bracket == b'[' { "array" } else { "object" };
        Err(Invalid::new("", format!("must be a JSON {wanted}")))
    }

    /// The first byte of the next token.
    pub(super) fn peek(&mut self) -> Option<u8> {
        self.at = skip_blanks(self.text.as_bytes(), self.at);
        self.text.as_bytes().get(self.at).copied()
    }

    pub(super) fn skip(&mut self, token: u8) -> bool {
        let found = self.peek() == Some(token);
        self.at += usize::from(found);
        found
    }

    /// The name of a member, whose opening quote was peeked at.
    #[inline]
    pub(super) fn name(&mut self) -> Result<Cow<'a, str>, Invalid> {
        let rest = &self.text[self.at + 1..];
        match first_quote_or_backslash(rest.as_bytes()) {
            Some(len) if rest.as_bytes()[len] == b'"' => {
                self.at += len + 2;
                Ok(Cow::Borrowed(&rest[..len]))
            }
            _ => string(self.value(), ""),
        }
    }

    /// The next value.
    pub(super) fn value(&mut self) -> &'a str {
        let first = self.peek();
        let rest = &self.text[self.at..];
        let len = match first {
            Some(b'"') => literal_len(rest.as_bytes()),
            Some(b'{' | b'[') => container_len(rest.as_bytes()),
            Some(_) => scalar_len(rest.as_bytes()),
            None => 0,
        };
        self.at += len;
        &rest[..len]
    }
}

/// What a byte means to a scan, since a table is faster than comparisons. Bits.
static MEANINGS: [u8; 256] = {
    let mut meanings = [0; 256];
    meanings[b'"' as usize] = QUOTE;
    meanings[b',' as usize] = COMMA;
    meanings[b' ' as usize] = BLANK;
    meanings[b'\t' as usize] = BLANK;
    meanings[b'\n' as usize] = BLANK;
    meanings[b'\r' as usize] = BLANK;
    meanings[b'{' as usize] = OPENING;
    meanings[b'[' as usize] = OPENING;
    meanings[b'}' as usize] = CLOSING;
    meanings[b']' as usize] = CLOSING;
    meanings
};
pub(super) const QUOTE: u8 = 1;
pub(super) const BLANK: u8 = 2;
const COMMA: u8 = 4;
const OPENING: u8 = 8;
const CLOSING: u8 = 16;

/// Whether a byte means one of these.
#[inline]
pub(super) fn means(byte: u8, any: u8) -> bool {
    MEANINGS[usize::from(byte)] & any != 0
}

pub(super) fn is_blank(byte: u8) -> bool {
    means(byte, BLANK)
}

/// The place of the first byte from `at` on that is no whitespace.
#[inline]
pub(super) fn skip_blanks(bytes: &[u8], mut at: usize) -> usize {
    while bytes.get(at).is_some_and(|byte| is_blank(*byte)) {
        at += 1;
    }
    at
}

/// Length of the string literal at the start of the text, both quotes included.
#[inline]
pub(super) fn literal_len(bytes: &[u8]) -> usize {
    let mut at = 1;
    while let Some(found) = bytes.get(at..).and_then(first_quote_or_backslash) {
        at += found;
        if bytes[at] == b'"' {
            return at + 1;
        }
        at += 2;
    }
    bytes.len()
}

#[inline]
fn first_quote_or_backslash(bytes: &[u8]) -> Option<usize> {
    const SHORT: usize = 32;
    let (first, rest) = bytes.split_at(bytes.len().min(SHORT));
    let found = find(first, Word::is_quote_or_backslash);
    found.or_else(|| memchr2(b'"', b'\\', rest).map(|found| first.len() + found))
}

/// Length of the object or array at the start of the text.
pub(super) fn container_len(bytes: &[u8]) -> usize {
    let (mut depth, mut at) = (0, 0);
    while let Some(found) = bytes[at..].iter().position(|byte| means(*byte, QUOTE | OPENING | CLOSING)) {
        at += found;
        if bytes[at] == b'"' {
            at += literal_len(&bytes[at..]);
            continue;
        }
        at += 1;
        if means(bytes[at - 1], OPENING) {
            depth += 1;
        } else if depth == 1 {
            return at;
        } else {
            depth -= 1;
        }
    }
    bytes.len()
}

/// Length of the number, boolean or null at the start of the text; at least 1, so that every walk ends.
pub(super) fn scalar_len(bytes: &[u8]) -> usize {
    bytes.iter().position(|byte| means(*byte, COMMA | CLOSING | BLANK)).unwrap_or(bytes.len()).max(1)
}

/// The brackets of the text and the opening quotes of its literals, each with its place.
pub(super) fn structure(bytes: &[u8]) -> impl Iterator<Item = (usize, u8)> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let at = next + bytes[next..].iter().position(|byte| means(*byte, QUOTE | OPENING | CLOSING))?;
        next = match bytes[at] {
            b'"' => at + literal_len(&bytes[at..]),
            _ => at + 1,
        };
        Some((at, bytes[at]))
    })
}

/// The parser skips values without a limit of depth or a look at surrogates; consumers and plugins would stumble over them.
pub(super) fn check_nesting_and_strings(text: &str, max_depth: usize) -> Result<(), Invalid> {
    let bytes = text.as_bytes();
    let openings = bytes.iter().filter(|byte| matches!(byte, b'{' | b'[')).count();
    if openings <= max_depth && memchr(b'\\', bytes).is_none() {
        return Ok(());
    }
    let mut depth = 0;
    for (at, token) in structure(bytes) {
        match token {
            b'{' | b'[' if depth == max_depth => {
                return Err(Invalid::new("", format!("nested deeper than {max_depth} levels")));
            }
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            _ => check_escapes(&text[at..at + literal_len(&bytes[at..])])?,
        }
    }
    Ok(())
}

pub(super) fn check_escapes(literal: &str) -> Result<(), Invalid> {
    // In accepted syntax only half of a surrogate pair keeps a literal from being decoded.
    if memchr(b'\\', literal.as_bytes()).is_some() && serde_json::from_str::<String>(literal).is_err() {
        return Err(Invalid::new("", "a string holds half of a surrogate pair"));
    }
    Ok(())
}
