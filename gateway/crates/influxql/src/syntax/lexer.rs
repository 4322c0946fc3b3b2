//! Splits a query into tokens. Only the parser knows whether a slash starts a regular expression.

use super::ast::Operator;

/// These are names only in double quotes. Sorted.
#[rustfmt::skip]
const KEYWORDS: &[&str] = &[
    "ALL", "ALTER", "ANALYZE", "ANY", "AS", "ASC", "BEGIN", "BY", "CARDINALITY", "CONTINUOUS", "CREATE", "DATABASE",
    "DATABASES", "DEFAULT", "DELETE", "DESC", "DESTINATIONS", "DIAGNOSTICS", "DISTINCT", "DROP", "DURATION", "END",
    "EVERY", "EXACT", "EXPLAIN", "FALSE", "FIELD", "FOR", "FROM", "GRANT", "GRANTS", "GROUP", "GROUPS", "IN", "INF",
    "INSERT", "INTO", "KEY", "KEYS", "KILL", "LIMIT", "MEASUREMENT", "MEASUREMENTS", "NAME", "OFFSET", "ON", "ORDER",
    "PASSWORD", "POLICIES", "POLICY", "PRIVILEGES", "QUERIES", "QUERY", "READ", "REPLICATION", "RESAMPLE", "RETENTION",
    "REVOKE", "SELECT", "SERIES", "SET", "SHARD", "SHARDS", "SHOW", "SLIMIT", "SOFFSET", "STATS", "SUBSCRIPTION",
    "SUBSCRIPTIONS", "TAG", "TO", "TRUE", "USER", "USERS", "VALUES", "WHERE", "WITH", "WRITE",
];
const PUNCTUATION: [&str; 7] = ["::", "(", ")", ",", ";", ".", "$"];

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Token {
    Keyword(&'static str),
    Punctuation(&'static str),
    Operator(Operator),
    Identifier(String),
    String(String),
    Number,
    Duration,
    /// With a description for the error.
    Invalid(&'static str),
    Unknown,
    End,
}

/// Removes leading white space and comments.
pub(super) fn skip_blanks(mut text: &str) -> &str {
    loop {
        text = text.trim_start_matches([' ', '\t', '\n', '\r']);
        if text.starts_with("--") {
            text = text.trim_start_matches(|char| char != '\n' && char != '\r');
        } else if let Some((_, rest)) = text.strip_prefix("/*").and_then(|comment| comment.split_once("*/")) {
            text = rest;
        } else {
            return text;
        }
    }
}

/// The token at the start of `text`, and its length.
pub(super) fn first_token(text: &str) -> (Token, usize) {
    let Some(first) = text.chars().next() else { return (Token::End, 0) };
    if first.is_ascii_alphabetic() || first == '_' {
        word(&text[..word_length(text)])
    } else if first == '"' || first == '\'' {
        quoted(text, first)
    } else if text.strip_prefix('.').unwrap_or(text).starts_with(|char: char| char.is_ascii_digit()) {
        number(text)
    } else if text.starts_with("/*") {
        (Token::Invalid("a comment without an end"), text.len())
    } else if let Some((symbol, operator)) = Operator::SYMBOLS.iter().find(|entry| text.starts_with(entry.0)) {
        (Token::Operator(*operator), symbol.len())
    } else if let Some(symbol) = PUNCTUATION.iter().find(|symbol| text.starts_with(**symbol)) {
        (Token::Punctuation(symbol), symbol.len())
    } else {
        (Token::Unknown, first.len_utf8())
    }
}

fn word_length(text: &str) -> usize {
    text.find(|char: char| !char.is_ascii_alphanumeric() && char != '_').unwrap_or(text.len())
}

fn word(word: &str) -> (Token, usize) {
    let token = match word.to_ascii_uppercase().as_str() {
        "AND" => Token::Operator(Operator::And),
        "OR" => Token::Operator(Operator::Or),
        upper => match KEYWORDS.binary_search(&upper) {
            Ok(index) => Token::Keyword(KEYWORDS[index]),
            Err(_) => Token::Identifier(word.to_owned()),
        },
    };
    (token, word.len())
}

fn quoted(text: &str, quote: char) -> (Token, usize) {
    let mut content = String::new();
    let mut chars = text.char_indices().skip(1);
    while let Some((index, char)) = chars.next() {
        match char {
            '"' if char == quote => return (Token::Identifier(content), index + 1),
            '\'' if char == quote => return (Token::String(content), index + 1),
            '\n' => break,
            '\\' => match chars.next() {
                Some((_, 'n')) => content.push('\n'),
                Some((_, escaped @ ('\\' | '"' | '\''))) => content.push(escaped),
                _ => return (Token::Invalid("an unknown escape sequence"), text.len()),
            },
            _ => content.push(char),
        }
    }
    (Token::Invalid("a quote without an end"), text.len())
}

fn number(text: &str) -> (Token, usize) {
    let rest = text.trim_start_matches(|char: char| char.is_ascii_digit());
    if let Some(fraction) = rest.strip_prefix('.') {
        return (Token::Number, text.len() - fraction.trim_start_matches(|char: char| char.is_ascii_digit()).len());
    }
    let after_units = rest.trim_start_matches(|char: char| char.is_ascii_alphanumeric() || char == 'µ');
    let token = if after_units.len() == rest.len() { Token::Number } else { Token::Duration };
    (token, text.len() - after_units.len())
}

/// The nanoseconds of a duration such as `1h30m`.
#[must_use]
pub fn duration(mut text: &str) -> Option<i64> {
    const SECOND: i64 = 1_000_000_000;
    let mut total = 0_i64;
    while !text.is_empty() {
        let (digits, rest) = text.split_at(text.find(|char: char| !char.is_ascii_digit())?);
        let (unit, rest) = rest.split_at(rest.find(|char: char| char.is_ascii_digit()).unwrap_or(rest.len()));
        let unit = match unit {
            "ns" => 1,
            "u" | "µ" => 1_000,
            "ms" => 1_000_000,
            "s" => SECOND,
            "m" => 60 * SECOND,
            "h" => 3_600 * SECOND,
            "d" => 86_400 * SECOND,
            "w" => 7 * 86_400 * SECOND,
            _ => return None,
        };
        total = total.checked_add(unit.checked_mul(digits.parse().ok()?)?)?;
        text = rest;
    }
    Some(total)
}

/// Reads a regular expression after its opening slash. The length includes the closing slash.
pub(super) fn regex(text: &str) -> Option<(String, usize)> {
    let (end, _) = text.match_indices('/').find(|(index, _)| !text[..*index].ends_with('\\'))?;
    let source = &text[..end];
    (!source.contains('\n')).then(|| (source.replace("\\/", "/"), end + 1))
}
