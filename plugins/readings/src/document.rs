//! A JSON parser that indexes a text in one pass, without copying it. Numbers keep their digits.

use std::borrow::Cow;
use std::fmt;

/// The maximum nesting of objects and arrays.
pub const MAX_DEPTH: usize = 32;
/// The maximum number of values in a document, including keys.
pub const MAX_VALUES: usize = 25_000;

/// The type of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `null`, or `NaN` or `Infinity`, which some firmware writes for a failed reading.
    Null,
    /// `true` or `false`.
    Boolean,
    /// A number.
    Number,
    /// A string.
    String,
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
    /// The text exceeds [`MAX_DEPTH`].
    TooDeep,
    /// The text exceeds [`MAX_VALUES`].
    TooManyValues,
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syntax(offset) => write!(formatter, "the payload is not valid JSON at byte {offset}"),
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
    /// Parses a text.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn parse(text: &'a str) -> Result<Self, Error> {
        let mut parser = Parser { bytes: text.as_bytes(), offset: 0, nodes: Vec::with_capacity(32) };
        parser.value(0)?;
        match parser.skip_whitespace() {
            None => Ok(Self { text, nodes: parser.nodes }),
            Some(_) => Err(Error::Syntax(parser.offset)),
        }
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
    pub fn raw(self) -> &'a str {
        &self.document.text[self.node().start..self.node().end]
    }

    /// Returns the content of a string, or the JSON text of any other value.
    #[must_use]
    pub fn text(self) -> Cow<'a, str> {
        let raw = self.raw();
        if self.kind() != Kind::String {
            return Cow::Borrowed(raw);
        }
        // A string with half a surrogate pair cannot be unescaped, so it stays as it was written.
        let unescaped = self.node().has_escapes.then(|| serde_json::from_str(raw).ok()).flatten();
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
        let step = |value: Self, key: &String| match value.kind() {
            Kind::Array => value.children().nth(key.parse().ok()?),
            _ => value.field(key),
        };
        pointer.keys.iter().try_fold(self, step).filter(|value| value.kind() != Kind::Null)
    }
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
    let mut parser = Parser { bytes: text.as_bytes(), offset: 0, nodes: Vec::new() };
    parser.number().is_ok() && parser.offset == text.len()
}

struct Parser<'a> {
    bytes: &'a [u8],
    offset: usize,
    nodes: Vec<Node>,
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
    fn skip_whitespace(&mut self) -> Option<u8> {
        self.skip_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.peek()
    }

    fn value(&mut self, depth: usize) -> Result<(), Error> {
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
            Some(b'0'..=b'9') => self.number().map(|()| Kind::Number)?,
            Some(b'-') if self.bytes.get(start + 1).is_some_and(u8::is_ascii_digit) => {
                self.number().map(|()| Kind::Number)?
            }
            _ => self.word()?,
        };
        self.nodes[index] = Node { kind, has_escapes, start, end: self.offset, next: self.nodes.len() };
        Ok(())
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
                self.value(depth + 1)?;
                self.separator(b':')?;
            }
            self.value(depth + 1)?;
            self.skip_whitespace();
            if !self.eat(b',') {
                return self.separator(close);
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
            self.skip_while(|byte| byte >= b' ' && byte != b'"' && byte != b'\\');
            if self.eat(b'"') {
                return Ok(has_escapes);
            }
            self.offset += match &self.bytes[self.offset..] {
                [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
                [b'\\', b'u', a, b, c, d, ..] if [a, b, c, d].into_iter().all(u8::is_ascii_hexdigit) => 6,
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
        self.eat(b'-');
        self.skip_while(|byte| byte.is_ascii_alphabetic());
        match &self.bytes[start..self.offset] {
            b"true" | b"false" => Ok(Kind::Boolean),
            b"null" | b"NaN" | b"nan" | b"-nan" | b"Infinity" | b"-Infinity" | b"inf" | b"-inf" => Ok(Kind::Null),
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
    fn depth_and_values_are_limited() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        assert!(Document::parse(&nested(MAX_DEPTH)).is_ok());
        assert_eq!(Document::parse(&nested(MAX_DEPTH + 1)).err(), Some(Error::TooDeep));
        let zeros = |count| format!("[{}]", vec!["0"; count].join(","));
        assert!(Document::parse(&zeros(MAX_VALUES - 1)).is_ok());
        assert_eq!(Document::parse(&zeros(MAX_VALUES)).err(), Some(Error::TooManyValues));
    }
}
