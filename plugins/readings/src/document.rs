//! A JSON parser that indexes a text in one pass, without copying it. Numbers keep their digits.

use std::borrow::Cow;
use std::fmt;

use crate::text::{fold, unescaped_len};

/// The maximum nesting of objects and arrays.
pub const MAX_DEPTH: usize = 32;
/// The maximum number of values in a document, including keys.
pub const MAX_VALUES: usize = 25_000;
/// Longer text without quotes is a syntax error.
const MAX_UNQUOTED_BYTES: usize = 64;

/// The type of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `null`.
    Null,
    /// `true` or `false`.
    Boolean,
    /// A number.
    Number,
    /// A string.
    String,
    /// Text without quotes where a value belongs, such as `NaN`, `+5` or `21,5`. Firmware that prints its JSON by hand
    /// writes these, and they must not cost the other values.
    Unquoted,
    /// An array.
    Array,
    /// An object.
    Object,
}

/// Why a text was not parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Error {
    /// The text is not JSON from this byte offset on.
    Syntax(usize),
    /// The closing bracket at this byte offset follows a comma.
    TrailingComma(usize, char),
    /// The text exceeds [`MAX_DEPTH`].
    TooDeep,
    /// The text exceeds [`MAX_VALUES`].
    TooManyValues,
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syntax(offset) => write!(formatter, "the payload is not valid JSON at byte {offset}"),
            Self::TrailingComma(offset, bracket) => {
                write!(formatter, "the payload is not valid JSON at byte {offset}: remove the comma before `{bracket}`")
            }
            Self::TooDeep => write!(formatter, "the payload is nested more than {MAX_DEPTH} levels deep"),
            Self::TooManyValues => write!(formatter, "the payload has more than {MAX_VALUES} JSON values"),
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Node {
    kind: Kind,
    has_escapes: bool,
    start: usize,
    end: usize,
    /// The index of the first node after this one and its descendants.
    next: usize,
}

/// A parsed JSON text.
#[derive(Debug)]
pub struct Document<'a> {
    text: &'a str,
    /// All keys and values, in the order of the text.
    nodes: Vec<Node>,
}

impl<'a> Document<'a> {
    /// Parses JSON.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn parse(text: &'a str) -> Result<Self, Error> {
        Self::parse_with(text, false)
    }

    /// Parses JSON whose structure is intact, but whose values may be [unquoted](Kind::Unquoted), or strings with
    /// control characters and invalid escapes.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn parse_tolerantly(text: &'a str) -> Result<Self, Error> {
        Self::parse_with(text, true)
    }

    fn parse_with(text: &'a str, is_tolerant: bool) -> Result<Self, Error> {
        let mut parser = Parser { bytes: text.as_bytes(), offset: 0, nodes: Vec::with_capacity(32), is_tolerant };
        parser.value(0, None)?;
        match parser.skip_whitespace() {
            None => Ok(Self { text, nodes: parser.nodes }),
            Some(_) => Err(Error::Syntax(parser.offset)),
        }
    }

    /// Returns a document that consists of one [unquoted](Kind::Unquoted) value.
    #[must_use]
    pub fn unquoted(text: &'a str) -> Self {
        let node = Node { kind: Kind::Unquoted, has_escapes: false, start: 0, end: text.len(), next: 1 };
        Self { text, nodes: vec![node] }
    }

    /// Returns the outermost value.
    #[must_use]
    pub fn root(&self) -> Value<'_> {
        Value { document: self, index: 0 }
    }
}

/// A value in a [`Document`].
#[derive(Debug, Clone, Copy)]
pub struct Value<'a> {
    document: &'a Document<'a>,
    index: usize,
}

impl<'a> Value<'a> {
    fn node(self) -> &'a Node {
        &self.document.nodes[self.index]
    }

    /// Returns the type.
    #[must_use]
    pub fn kind(self) -> Kind {
        self.node().kind
    }

    /// Whether both are at the same position of their document.
    #[must_use]
    pub fn is_same(self, other: Self) -> bool {
        self.index == other.index
    }

    /// Returns the value's JSON text.
    #[must_use]
    #[inline]
    pub fn raw(self) -> &'a str {
        &self.document.text[self.node().start..self.node().end]
    }

    /// Returns the content of a string, or the JSON text of any other value.
    #[must_use]
    #[inline]
    pub fn text(self) -> Cow<'a, str> {
        let raw = self.raw();
        if self.kind() != Kind::String {
            return Cow::Borrowed(raw);
        }
        let unescaped = if self.node().has_escapes { unescape(raw) } else { None };
        unescaped.map_or(Cow::Borrowed(&raw[1..raw.len() - 1]), Cow::Owned)
    }

    /// Returns the elements of an array, or the alternating keys and values of an object.
    pub fn children(self) -> impl Iterator<Item = Self> {
        let (mut index, end) = (self.index + 1, self.node().next);
        std::iter::from_fn(move || {
            let child = (index < end).then_some(Self { index, ..self })?;
            index = child.node().next;
            Some(child)
        })
    }

    /// Returns the fields of an object. Other values have none.
    pub fn fields(self) -> impl Iterator<Item = (Cow<'a, str>, Self)> {
        let mut children = self.children();
        std::iter::from_fn(move || {
            let key = children.next().filter(|_| self.kind() == Kind::Object)?;
            Some((key.text(), children.next()?))
        })
    }

    /// Returns the first field of that name.
    #[must_use]
    pub fn field(self, name: &str) -> Option<Self> {
        self.fields().find(|(key, _)| key == name).map(|(_, value)| value)
    }

    /// Returns the value at `pointer`, unless it is null.
    #[must_use]
    pub fn find(self, pointer: &Pointer) -> Option<Self> {
        self.find_nullable(pointer).filter(|value| value.kind() != Kind::Null)
    }

    /// Returns the value at `pointer`, even if it is null.
    #[must_use]
    pub fn find_nullable(self, pointer: &Pointer) -> Option<Self> {
        let step = |value: Self, key: &String| match value.kind() {
            Kind::Array => value.children().nth(key.parse().ok()?),
            _ => value.field(key),
        };
        pointer.keys.iter().try_fold(self, step)
    }

    /// Returns a pointer to a value that differs from `pointer` only in case, spaces or punctuation.
    #[must_use]
    pub fn find_similar(self, pointer: &Pointer) -> Option<String> {
        let mut value = self;
        let mut similar = String::new();
        for wanted in pointer.keys.iter().filter(|key| !key.is_empty()) {
            let (key, child) = value.fields().find(|(key, _)| fold(key).eq(fold(wanted)))?;
            similar.extend(["/", &key.replace('~', "~0").replace('/', "~1")]);
            value = child;
        }
        Some(similar).filter(|similar| !similar.is_empty() && *similar != pointer.text)
    }
}

/// A string with half a surrogate pair or an invalid escape cannot be unescaped, so it stays as it was written.
#[cold]
fn unescape(literal: &str) -> Option<String> {
    serde_json::from_str(literal).ok()
}

/// A JSON pointer (RFC 6901).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pointer {
    text: String,
    keys: Vec<String>,
}

impl Pointer {
    /// Parses a pointer.
    ///
    /// # Errors
    /// If it does not start with a slash.
    pub fn parse(text: &str) -> Result<Self, String> {
        let Some(keys) = text.strip_prefix('/') else {
            return Err(format!("`{text}` is not a JSON pointer, which starts with a slash, as in `/params/ts`"));
        };
        let keys = keys.split('/').map(|key| key.replace("~1", "/").replace("~0", "~")).collect();
        Ok(Self { text: text.to_owned(), keys })
    }

    /// Returns the last key.
    #[must_use]
    pub fn last_key(&self) -> &str {
        self.keys.last().map_or("", String::as_str)
    }
}

impl fmt::Display for Pointer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

/// Whether `text` is exactly one JSON number.
#[must_use]
pub fn is_number(text: &str) -> bool {
    let mut parser = Parser { bytes: text.as_bytes(), offset: 0, nodes: Vec::new(), is_tolerant: false };
    parser.number().is_ok() && parser.offset == text.len()
}

struct Parser<'a> {
    bytes: &'a [u8],
    offset: usize,
    nodes: Vec<Node>,
    is_tolerant: bool,
}

impl Parser<'_> {
    fn peek(&self) -> Option<u8> {
        self.bytes.get(self.offset).copied()
    }

    fn eat(&mut self, byte: u8) -> bool {
        let found = self.peek() == Some(byte);
        self.offset += usize::from(found);
        found
    }

    fn require(&self, condition: bool) -> Result<(), Error> {
        if condition { Ok(()) } else { Err(Error::Syntax(self.offset)) }
    }

    /// Returns the number of skipped bytes.
    fn skip_while(&mut self, skips: impl Fn(u8) -> bool) -> usize {
        let rest = &self.bytes[self.offset..];
        let count = rest.iter().position(|byte| !skips(*byte)).unwrap_or(rest.len());
        self.offset += count;
        count
    }

    /// Returns the byte after the whitespace.
    #[inline]
    fn skip_whitespace(&mut self) -> Option<u8> {
        // Most payloads have none, and each iteration of a loop checks the call's deadline.
        if let Some(byte) = self.peek().filter(|byte| *byte > b' ') {
            return Some(byte);
        }
        self.skip_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.peek()
    }

    /// `close` is the closing bracket of the value's container.
    fn value(&mut self, depth: usize, close: Option<u8>) -> Result<(), Error> {
        let first = self.skip_whitespace();
        let (index, start) = (self.nodes.len(), self.offset);
        if index == MAX_VALUES {
            return Err(Error::TooManyValues);
        }
        self.nodes.push(Node { kind: Kind::Null, has_escapes: false, start, end: start, next: index });
        let mut has_escapes = false;
        let kind = match first {
            Some(b'{') => self.container(b'}', depth).map(|()| Kind::Object)?,
            Some(b'[') => self.container(b']', depth).map(|()| Kind::Array)?,
            Some(b'"') => {
                has_escapes = self.string()?;
                Kind::String
            }
            _ => self.scalar(close)?,
        };
        self.nodes[index] = Node { kind, has_escapes, start, end: self.offset, next: self.nodes.len() };
        Ok(())
    }

    fn scalar(&mut self, close: Option<u8>) -> Result<Kind, Error> {
        let start = self.offset;
        let strict = match self.peek() {
            Some(b'0'..=b'9' | b'-') => self.number().map(|()| Kind::Number),
            _ => self.word(),
        };
        let Some(close) = close.filter(|_| self.is_tolerant) else { return strict };
        if strict.is_ok() && self.is_at_end_of_value(self.offset, close) {
            return strict;
        }
        let is_stop = |offset: &usize| match self.bytes.get(*offset) {
            Some(b',') => self.is_at_end_of_value(*offset, close),
            // Quotes and brackets mean that a comma is missing, or that another message starts.
            Some(b'"' | b':' | b'{' | b'[' | b'}' | b']' | 0) | None => true,
            Some(_) => false,
        };
        let stop = (start..=start + MAX_UNQUOTED_BYTES).find(is_stop);
        let Some(stop) = stop.filter(|stop| self.is_at_end_of_value(*stop, close)) else { return strict };
        self.offset = start + self.bytes[start..stop].trim_ascii_end().len();
        Ok(Kind::Unquoted)
    }

    fn is_at_end_of_value(&self, offset: usize, close: u8) -> bool {
        match self.bytes[offset..].trim_ascii_start() {
            // In an object, a key would follow, so this is a decimal comma.
            [b',', b'0'..=b'9', ..] => close == b']',
            [next, ..] => *next == b',' || *next == close,
            [] => false,
        }
    }

    fn container(&mut self, close: u8, depth: usize) -> Result<(), Error> {
        if depth == MAX_DEPTH {
            return Err(Error::TooDeep);
        }
        self.offset += 1;
        self.skip_whitespace();
        if self.eat(close) {
            return Ok(());
        }
        loop {
            if close == b'}' {
                let first = self.skip_whitespace();
                self.require(first == Some(b'"'))?;
                self.value(depth + 1, None)?;
                self.separator(b':')?;
            }
            self.value(depth + 1, Some(close))?;
            self.skip_whitespace();
            if !self.eat(b',') {
                return self.separator(close);
            }
            if self.skip_whitespace() == Some(close) {
                return Err(Error::TrailingComma(self.offset, close.into()));
            }
        }
    }

    fn separator(&mut self, byte: u8) -> Result<(), Error> {
        self.skip_whitespace();
        let found = self.eat(byte);
        self.require(found)
    }

    /// Returns whether the string has escapes.
    fn string(&mut self) -> Result<bool, Error> {
        self.offset += 1;
        let mut has_escapes = false;
        loop {
            self.offset += unescaped_len(&self.bytes[self.offset..]);
            if self.eat(b'"') {
                return Ok(has_escapes);
            }
            self.offset += match &self.bytes[self.offset..] {
                [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
                [b'\\', b'u', a, b, c, d, ..] if [a, b, c, d].into_iter().all(u8::is_ascii_hexdigit) => 6,
                [_, ..] if self.is_tolerant => 1,
                _ => return Err(Error::Syntax(self.offset)),
            };
            has_escapes = true;
        }
    }

    fn number(&mut self) -> Result<(), Error> {
        self.eat(b'-');
        if !self.eat(b'0') {
            self.digits()?;
        }
        if self.eat(b'.') {
            self.digits()?;
        }
        if self.eat(b'e') || self.eat(b'E') {
            self.offset += usize::from(matches!(self.peek(), Some(b'+' | b'-')));
            self.digits()?;
        }
        Ok(())
    }

    fn digits(&mut self) -> Result<(), Error> {
        let count = self.skip_while(|byte| byte.is_ascii_digit());
        self.require(count > 0)
    }

    fn word(&mut self) -> Result<Kind, Error> {
        let start = self.offset;
        self.skip_while(|byte| byte.is_ascii_alphabetic());
        match &self.bytes[start..self.offset] {
            b"true" | b"false" => Ok(Kind::Boolean),
            b"null" => Ok(Kind::Null),
            _ => Err(Error::Syntax(start)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agrees_with_serde_json_on_every_small_change() {
        let valid = r#" {"a\n\u00e4":[-0.5e+1,10,true,null,{}],"b":{"c":"x"},"d":[ ]} "#;
        let check = |text: &str| {
            let expected = serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
            assert_eq!(Document::parse(text).is_ok(), expected, "{text}");
            let kinds = |document: Document<'_>| document.nodes.iter().map(|node| node.kind).collect::<Vec<_>>();
            let tolerant = Document::parse_tolerantly(text).map(kinds);
            if expected {
                assert_eq!(tolerant, Document::parse(text).map(kinds), "{text}");
            }
        };
        for offset in 0..valid.len() {
            check(&valid[..offset]);
            for inserted in ["", "\"", "\\", ",", ":", "0", "-", ".", "e", "[", "]", "{", "}", " ", "\n", "ä"] {
                check(&format!("{}{inserted}{}", &valid[..offset], &valid[offset..]));
                check(&format!("{}{inserted}{}", &valid[..offset], &valid[offset + 1..]));
            }
        }
    }

    #[test]
    fn text_that_is_cut_off_is_never_tolerated() {
        let whole = r#"{"a":21,5,"b":[+1,nan],"c":"x","d":007}"#;
        assert!(Document::parse_tolerantly(whole).is_ok());
        for end in 1..whole.len() {
            let start = &whole[..end];
            assert!(Document::parse_tolerantly(start).is_err(), "{start}");
            assert!(Document::parse_tolerantly(&format!("{start}{whole}")).is_err(), "{start}");
        }
    }

    #[test]
    fn depth_and_values_are_limited() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        assert!(Document::parse(&nested(MAX_DEPTH)).is_ok());
        assert_eq!(Document::parse(&nested(MAX_DEPTH + 1)).err(), Some(Error::TooDeep));
        let zeros = |count| format!("[{}]", vec!["0"; count].join(","));
        assert!(Document::parse(&zeros(MAX_VALUES - 1)).is_ok());
        assert_eq!(Document::parse(&zeros(MAX_VALUES)).err(), Some(Error::TooManyValues));
    }
}
