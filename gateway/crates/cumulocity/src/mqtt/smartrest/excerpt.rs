//! Formats fields for error messages.

const MAX_EXCERPT_CHARS: usize = 40;

/// Quotes and truncates a field for an error message.
pub(super) fn quoted_excerpt(text: &str) -> String {
    let ellipsis = if text.chars().nth(MAX_EXCERPT_CHARS).is_some() { "…" } else { "" };
    format!("'{}{ellipsis}'", excerpt(text))
}

/// The start of a field, with control characters escaped: a device may stop reading an error at a NUL.
pub(super) fn excerpt(text: &str) -> String {
    let mut excerpt = String::new();
    for char in text.chars().take(MAX_EXCERPT_CHARS) {
        if char.is_control() {
            excerpt.extend(char.escape_debug());
        } else {
            excerpt.push(char);
        }
    }
    excerpt
}
