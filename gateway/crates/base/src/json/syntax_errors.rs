//! Adds the likely cause to syntax errors that people and small devices often make.

use super::InvalidInput;

/// The error for text that does not start with `{`.
pub(super) fn not_an_object(text: &str, error: &InvalidInput) -> InvalidInput {
    let start = text.len() - text.trim_start_matches([' ', '\t', '\n', '\r']).len();
    let Some(cause) = likely_cause(text.as_bytes(), start) else { return InvalidInput::unreadable("", &*error.reason) };
    let line = text[..start].matches('\n').count() + 1;
    InvalidInput::unreadable("", format!("{}, but line {line} starts with something else: {cause}", error.reason))
}

/// Converts the parser's error, which includes line and column numbers, and appends the likely cause.
pub fn explain_syntax_error(text: &str, error: &serde_json::Error) -> InvalidInput {
    let line_start: usize = text.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
    let offset = (line_start + error.column()).saturating_sub(1);
    match likely_cause(text.as_bytes(), offset).filter(|_| error.is_syntax()) {
        Some(cause) => InvalidInput::unreadable("", format!("{error}: {cause}")),
        None => InvalidInput::unreadable("", error.to_string()),
    }
}

/// The likely cause of a syntax error at `at`.
fn likely_cause(text: &[u8], offset: usize) -> Option<String> {
    match text.split_at_checked(offset)? {
        (_, [b'#', ..] | [b'/', b'/' | b'*', ..]) => Some("JSON does not allow comments".to_owned()),
        (before, [b'}' | b']', ..]) if before.trim_ascii_end().ends_with(b",") => {
            Some("JSON does not allow a comma before a closing bracket".to_owned())
        }
        (_, [byte, ..]) if byte.is_ascii_control() && !byte.is_ascii_whitespace() => {
            Some(format!("remove the control character U+{byte:04X}"))
        }
        ([.., b'0'..=b'9', b','], [b'0'..=b'9', ..]) => {
            Some("a number needs a decimal point, not a decimal comma".to_owned())
        }
        _ => None,
    }
}
