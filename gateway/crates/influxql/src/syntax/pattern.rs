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
    let mut is_in_class = false;
    let mut rest = source;
    while let Some(next) = rest.chars().next() {
        rest = &rest[next.len_utf8()..];
        let mut verbatim = 0;
        match next {
            '\\' if rest.starts_with(['<', '>']) => {}
            '\\' => {
                out.push(next);
                verbatim = if rest.starts_with("x{") { 2 } else { rest.chars().next().map_or(0, char::len_utf8) };
            }
            '[' if !is_in_class => {
                out.push(next);
                is_in_class = true;
                verbatim = ["^]", "]"].into_iter().find(|start| rest.starts_with(start)).map_or(0, str::len);
            }
            '[' if let Some(length) = span(rest, ":", |char| char.is_ascii_lowercase() || char == '^', ":]") => {
                out.push(next);
                verbatim = length;
            }
            '[' | '&' | '~' => out.extend(['\\', next]),
            ']' => {
                out.push(next);
                is_in_class = false;
            }
            _ if is_in_class => out.push(next),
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
        out.push_str(&rest[..verbatim]);
        rest = &rest[verbatim..];
    }
    out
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
