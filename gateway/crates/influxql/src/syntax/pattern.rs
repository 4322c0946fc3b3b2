//! Regular expressions in Go's syntax, with limits on their size and their work.

use regex_lite::{Regex, RegexBuilder};

use crate::budget::Budget;
use crate::storage::{Result, bail};

/// The compiled size of all regular expressions of a query.
pub(super) const MAX_TOTAL_BYTES: usize = 2 << 20;
const MIN_BYTES: usize = 512;
/// A match cannot be interrupted. It takes time in proportion to the compiled size times the length of the text.
const MAX_MATCH_COST: usize = 1 << 30;
const COST_PER_STEP: usize = 1024;

#[derive(Debug)]
pub(crate) struct Pattern {
    regex: Regex,
    /// An upper bound of the compiled size.
    pub(super) bytes: usize,
}

impl Pattern {
    pub(super) fn compile(source: &str, max_bytes: usize) -> Result<Self> {
        let translated = translate(source);
        // The library does not report the size, so find a limit that is just enough.
        let mut bytes = MIN_BYTES;
        while bytes <= max_bytes {
            match RegexBuilder::new(&translated).size_limit(bytes).build() {
                Ok(regex) => return Ok(Self { regex, bytes }),
                Err(error) if error.to_string().contains("size limit") => bytes *= 2,
                Err(error) if error.to_string().contains("Unicode character classes") => {
                    bail!(r"error parsing regexp: \p is not supported; list the characters in brackets instead")
                }
                Err(error) => bail!("error parsing regexp: {error}"),
            }
        }
        bail!("the regular expressions need more than {} MiB; use fewer or simpler ones", MAX_TOTAL_BYTES >> 20)
    }

    pub(crate) fn is_match(&self, text: &str, budget: &Budget<'_>) -> Result<bool> {
        let cost = self.bytes.saturating_mul(text.len() + 1);
        if cost > MAX_MATCH_COST {
            bail!("a regular expression is too large for a text of {} bytes; simplify it", text.len());
        }
        budget.spend(cost / COST_PER_STEP)?;
        Ok(self.regex.is_match(text))
    }
}

/// Rewrites what `regex-lite` would read differently from Go. Groups stop capturing, because the memory for a match
/// would grow with the square of their number.
fn translate(source: &str) -> String {
    let ignores_case = source.trim_start_matches('^').starts_with("(?i)");
    let mut out = String::new();
    let mut rest = source;
    while let Some(next) = rest.chars().next() {
        rest = &rest[next.len_utf8()..];
        match next {
            '\\' if rest.starts_with('Q') => {
                let (text, after) = rest[1..].split_once("\\E").unwrap_or((&rest[1..], ""));
                text.chars().for_each(|char| push_literal(char, &mut out));
                rest = after;
            }
            '\\' => rest = translate_escape(rest, &mut out),
            '[' => rest = translate_class(rest, &mut out),
            '{' if !is_repetition(rest) => out.push_str("\\{"),
            '(' if !rest.starts_with('?') => out.push_str("(?:"),
            '(' if rest.starts_with("?P<") || rest.starts_with("?<") => {
                let is_name = |char: char| char.is_ascii_alphanumeric() || char == '_';
                // Any other name leaves the group open, which is an error.
                rest = span(rest, "?P<", is_name, ">").map_or("", |length| &rest[length..]);
                out.push_str("(?:");
            }
            // The library ignores the case of ASCII letters only.
            _ if ignores_case && !next.is_ascii() && next.to_uppercase().len() + next.to_lowercase().len() == 2 => {
                out.push_str(&format!("[{next}{}{}]", next.to_lowercase(), next.to_uppercase()));
            }
            _ => out.push(next),
        }
    }
    out
}

/// Translates what follows a `[`, and returns what follows the class. Go reads a hyphen as itself unless it is between
/// two characters, as in `[\w-.]`, and has no nested classes or set operations.
fn translate_class<'a>(mut rest: &'a str, out: &mut String) -> &'a str {
    out.push('[');
    if let Some(after) = rest.strip_prefix('^') {
        out.push('^');
        rest = after;
    }
    while !rest.is_empty() {
        let is_shorthand = ["\\d", "\\D", "\\s", "\\S", "\\w", "\\W"].iter().any(|class| rest.starts_with(class));
        let named = span(rest, "[:", |char| char.is_ascii_lowercase() || char == '^', ":]");
        if let Some(length) = if is_shorthand { Some(2) } else { named } {
            out.push_str(&rest[..length]);
            rest = &rest[length..];
        } else {
            rest = translate_class_char(rest, out);
            if let Some(end) = rest.strip_prefix('-').filter(|end| !end.starts_with(']')) {
                out.push('-');
                rest = translate_class_char(end, out);
            }
        }
        if let Some(after) = rest.strip_prefix(']') {
            out.push(']');
            return after;
        }
    }
    rest
}

fn translate_class_char<'a>(text: &'a str, out: &mut String) -> &'a str {
    let mut chars = text.chars();
    match chars.next() {
        Some('\\') => return translate_escape(chars.as_str(), out),
        Some(char) => push_literal(char, out),
        None => {}
    }
    chars.as_str()
}

/// Translates what follows a backslash, and returns what follows the escape sequence.
fn translate_escape<'a>(text: &'a str, out: &mut String) -> &'a str {
    let braced = span(text, "x{", |char| char.is_ascii_hexdigit(), "}");
    let chars = if text.starts_with('x') { "x00".len() } else { 1 };
    let length = braced.unwrap_or_else(|| text.chars().take(chars).map(char::len_utf8).sum());
    // For the library, `\<` and `\>` are the ends of a word.
    if !text.starts_with(['<', '>']) {
        out.push('\\');
    }
    out.push_str(&text[..length]);
    &text[length..]
}

fn push_literal(char: char, out: &mut String) {
    out.push_str(&regex_lite::escape(char.encode_utf8(&mut [0; 4])));
}

fn is_repetition(after_brace: &str) -> bool {
    after_brace.starts_with(|char: char| char.is_ascii_digit())
        && span(after_brace, "", |char| char.is_ascii_digit() || char == ',', "}").is_some()
}

/// The length of the prefix that consists of `open`, inner characters and `close`.
fn span(text: &str, open: &str, is_inner: fn(char) -> bool, close: &str) -> Option<usize> {
    let rest = text.strip_prefix(open)?.trim_start_matches(is_inner).strip_prefix(close)?;
    Some(text.len() - rest.len())
}
