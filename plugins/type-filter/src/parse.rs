use std::fmt;

/// The maximum length of a `typeFilter`, in characters.
pub const MAX_CHARACTERS: usize = 4096;

/// The maximum number of terms joined by `or`.
pub const MAX_TERMS: usize = 200;

/// The reason why a `typeFilter` is invalid. Positions are in characters and start at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ParseError {
    /// The text is empty or contains only whitespace.
    Empty,
    /// The text is longer than [`MAX_CHARACTERS`].
    TooLong {
        /// Length of the text in characters.
        characters: usize,
    },
    /// The filter has more than [`MAX_TERMS`] terms.
    TooManyTerms {
        /// The position of the first term over the limit.
        position: usize,
    },
    /// A quote is never closed.
    Unbalanced {
        /// The position of the opening quote.
        position: usize,
    },
    /// A type is empty (`''`), so it can never match.
    EmptyType {
        /// The position of the opening quote.
        position: usize,
    },
    /// A quoted type was expected.
    TermExpected {
        /// The position at which the type was expected.
        position: usize,
    },
    /// Two terms are joined by `and`, which no message can satisfy.
    And {
        /// The position of the `and`.
        position: usize,
    },
    /// A term is followed by something other than `or`.
    OrExpected {
        /// The position at which `or` was expected.
        position: usize,
    },
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("typeFilter: ")?;
        match self {
            Self::Empty => f.write_str("the text is empty"),
            Self::TooLong { characters } => {
                write!(f, "{characters} characters are too many, at most {MAX_CHARACTERS} are allowed")
            }
            Self::TooManyTerms { position } => {
                write!(f, "more than {MAX_TERMS} types, the first too many is at character {position}")
            }
            Self::Unbalanced { position } => write!(f, "the quote at character {position} is never closed"),
            Self::EmptyType { position } => write!(f, "the type at character {position} is empty"),
            Self::TermExpected { position } => write!(f, "a quoted type is missing at character {position}"),
            Self::And { position } => {
                write!(f, "'and' at character {position} is not supported, types are joined by 'or'")
            }
            Self::OrExpected { position } => write!(f, "only 'or' may follow a type, at character {position}"),
        }
    }
}

impl std::error::Error for ParseError {}

/// Parses a filter and returns its types in their original order.
pub(crate) fn parse_types(text: &str) -> Result<Vec<String>, ParseError> {
    let characters = text.chars().count();
    if characters > MAX_CHARACTERS {
        return Err(ParseError::TooLong { characters });
    }
    let mut rest = Cursor { text, offset: 0 };
    rest.skip_whitespace();
    if rest.is_at_end() {
        return Err(ParseError::Empty);
    }
    if rest.peek() != Some('\'') && !rest.skip_type_eq() {
        return Ok(vec![text.to_owned()]);
    }
    let mut types = vec![rest.read_quoted()?];
    while rest.skip_or()? {
        let position = rest.position();
        rest.skip_type_eq();
        let next = rest.read_quoted()?;
        if types.len() == MAX_TERMS {
            return Err(ParseError::TooManyTerms { position });
        }
        types.push(next);
    }
    Ok(types)
}

/// The parser's position in the text.
struct Cursor<'a> {
    text: &'a str,
    /// A byte offset, always on a character boundary.
    offset: usize,
}

impl Cursor<'_> {
    fn rest(&self) -> &str {
        &self.text[self.offset..]
    }

    fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    fn is_at_end(&self) -> bool {
        self.rest().is_empty()
    }

    /// The current position in characters, starting at 1.
    fn position(&self) -> usize {
        self.text[..self.offset].chars().count() + 1
    }

    fn skip_whitespace(&mut self) {
        let rest = self.rest();
        self.offset += rest.len() - rest.trim_ascii_start().len();
    }

    /// Skips `word`, ignoring case, unless it is only the prefix of a longer word. Returns whether it was skipped.
    fn skip_word(&mut self, word: &str) -> bool {
        let rest = self.rest().as_bytes();
        let found = rest.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
            && !rest.get(word.len()).is_some_and(|&next| next.is_ascii_alphanumeric() || next == b'_');
        if found {
            self.offset += word.len();
        }
        found
    }

    /// Skips `type eq` and the whitespace after it, if present. Returns whether it was skipped.
    fn skip_type_eq(&mut self) -> bool {
        let start = self.offset;
        if self.skip_word("type") {
            self.skip_whitespace();
            if self.skip_word("eq") {
                self.skip_whitespace();
                return true;
            }
        }
        self.offset = start;
        false
    }

    /// Skips `or` and the whitespace around it. Returns false at the end of the text.
    fn skip_or(&mut self) -> Result<bool, ParseError> {
        self.skip_whitespace();
        if self.is_at_end() {
            return Ok(false);
        }
        let position = self.position();
        if self.skip_word("or") {
            self.skip_whitespace();
            Ok(true)
        } else if self.skip_word("and") {
            Err(ParseError::And { position })
        } else {
            Err(ParseError::OrExpected { position })
        }
    }

    /// Reads a quoted type, in which `''` is an escaped quote.
    fn read_quoted(&mut self) -> Result<String, ParseError> {
        let position = self.position();
        if self.peek() != Some('\'') {
            return Err(ParseError::TermExpected { position });
        }
        self.offset += 1;
        let mut quoted = String::new();
        loop {
            let end = self.rest().find('\'').ok_or(ParseError::Unbalanced { position })?;
            quoted.push_str(&self.rest()[..end]);
            self.offset += end + 1;
            if self.peek() != Some('\'') {
                break;
            }
            quoted.push('\'');
            self.offset += 1;
        }
        if quoted.is_empty() {
            return Err(ParseError::EmptyType { position });
        }
        Ok(quoted)
    }
}
