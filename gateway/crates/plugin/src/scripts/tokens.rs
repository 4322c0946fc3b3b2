//! Splits JavaScript into tokens, as far as is needed to find its `import` and `export` declarations.
//!
//! Whether `/` starts a regular expression is decided from the token before it, as in most editors. A wrong guess
//! affects only the rest of that line, because neither a regular expression nor a string can span lines. The engine
//! reports syntax errors, so this never fails.

/// After these words, an expression starts.
const WORDS_BEFORE_EXPRESSIONS: [&str; 15] = [
    "return",
    "typeof",
    "instanceof",
    "in",
    "of",
    "new",
    "delete",
    "void",
    "throw",
    "case",
    "do",
    "else",
    "yield",
    "await",
    "default",
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TokenKind {
    /// An identifier, a keyword or a part of a number.
    Word,
    /// One character.
    Punctuation,
    /// A string, a regular expression, or a part of a template.
    Literal,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Token<'a> {
    pub(super) kind: TokenKind,
    pub(super) text: &'a str,
    /// The offset in bytes.
    pub(super) start: usize,
    /// The number of open brackets around it. A bracket does not count itself.
    pub(super) depth: usize,
}

impl Token<'_> {
    pub(super) fn end(&self) -> usize {
        self.start + self.text.len()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Bracket {
    /// The parenthesis after `if`, `while` or `for`, which a statement follows.
    Condition,
    /// `${` in a template.
    Substitution,
    Other,
}

pub(super) fn tokenize(text: &str) -> Vec<Token<'_>> {
    let mut tokens: Vec<Token<'_>> = Vec::new();
    let mut brackets = Vec::new();
    let mut expects_expression = true;
    let mut start = 0;
    while let Some(first) = text[start..].chars().next() {
        let rest = &text[start..];
        if let Some(length) = ignored_length(rest, first) {
            start += length;
            continue;
        }
        let closed = if matches!(first, ')' | ']' | '}') { brackets.pop() } else { None };
        let is_template = first == '`' || (first == '}' && closed == Some(Bracket::Substitution));
        let literal_length = match first {
            _ if is_template => Some(template_length(rest)),
            '"' | '\'' => string_length(rest),
            '/' if expects_expression => regex_length(rest),
            _ => None,
        };
        let (kind, length) = match literal_length {
            Some(length) => (TokenKind::Literal, length),
            None if is_word_char(first) => (TokenKind::Word, rest.find(|c| !is_word_char(c)).unwrap_or(rest.len())),
            None => (TokenKind::Punctuation, first.len_utf8()),
        };
        let token = Token { kind, text: &rest[..length], start, depth: brackets.len() };
        let previous = tokens.last().map_or("", |previous| previous.text);
        let opens_substitution = is_template && token.text.ends_with("${");
        match token.text {
            _ if opens_substitution => brackets.push(Bracket::Substitution),
            "(" if matches!(previous, "if" | "while" | "for") => brackets.push(Bracket::Condition),
            "(" | "[" | "{" => brackets.push(Bracket::Other),
            _ => {}
        }
        expects_expression = match (kind, token.text) {
            (TokenKind::Literal, _) => opens_substitution,
            (TokenKind::Word, word) => previous != "." && WORDS_BEFORE_EXPRESSIONS.contains(&word),
            (_, ")") => closed == Some(Bracket::Condition),
            (_, "]") => false,
            // As in `count++ / 2`.
            (_, "+" | "-") => previous != token.text,
            _ => true,
        };
        tokens.push(token);
        start += length;
    }
    tokens
}

fn is_word_char(char: char) -> bool {
    char.is_alphanumeric() || matches!(char, '_' | '$')
}

/// The length of the white space or comment at the start of `rest`.
fn ignored_length(rest: &str, first: char) -> Option<usize> {
    if first.is_whitespace() {
        return Some(first.len_utf8());
    }
    if rest.starts_with("//") {
        return Some(rest.find(['\n', '\r']).unwrap_or(rest.len()));
    }
    let comment = rest.strip_prefix("/*")?;
    Some(comment.find("*/").map_or(rest.len(), |end| end + "/**/".len()))
}

/// The bytes after the first that no backslash escapes, each with its offset.
fn unescaped_bytes(rest: &str) -> impl Iterator<Item = (usize, u8)> {
    let mut bytes = rest.bytes().enumerate().skip(1).peekable();
    std::iter::from_fn(move || {
        loop {
            let (offset, byte) = bytes.next()?;
            if byte != b'\\' {
                return Some((offset, byte));
            }
            if let Some((_, b'\r')) = bytes.next() {
                bytes.next_if(|(_, byte)| *byte == b'\n');
            }
        }
    })
}

fn string_length(rest: &str) -> Option<usize> {
    let quote = rest.as_bytes()[0];
    let (end, _) = unescaped_bytes(rest).take_while(|(_, byte)| *byte != b'\n').find(|(_, byte)| *byte == quote)?;
    Some(end + 1)
}

fn regex_length(rest: &str) -> Option<usize> {
    let mut is_in_class = false;
    for (offset, byte) in unescaped_bytes(rest) {
        match byte {
            b'\n' => return None,
            b'[' => is_in_class = true,
            b']' => is_in_class = false,
            b'/' if !is_in_class => return Some(offset + 1),
            _ => {}
        }
    }
    None
}

/// Up to and including the closing backtick or the next `${`.
fn template_length(rest: &str) -> usize {
    let end = |(offset, byte)| match byte {
        b'`' => Some(offset + 1),
        b'$' if rest[offset..].starts_with("${") => Some(offset + 2),
        _ => None,
    };
    unescaped_bytes(rest).find_map(end).unwrap_or(rest.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_in_comments_and_literals_are_not_tokens() {
        for (text, expected) in [
            ("a /* x */ b // y\nc", "a b c"),
            (r#"a "x\"y" 'x' b"#, "a b"),
            ("a `x ${ b + `y${c}` } z` d", "a b c d"),
            ("a = /x[/'\"]\\/y/; b", "a b"),
            ("a / b / c", "a b c"),
            ("(a) / b / c; d++ / e / f", "a b c d e f"),
            ("if (a) /x'/.test(b); return /y/", "if a test b return"),
            ("a = 'x\\\r\ny'; b", "a b"),
            ("a = 'open\nb", "a open b"),
        ] {
            let words = tokenize(text).into_iter().filter(|token| token.kind == TokenKind::Word);
            assert_eq!(words.map(|token| token.text).collect::<Vec<_>>().join(" "), expected, "{text}");
        }
    }
}
