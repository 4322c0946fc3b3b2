//! Writes names and texts so that the lexer reads them back.

/// Writes an identifier between double quotes, or a string between single quotes.
#[must_use]
pub fn quote(text: &str, mark: char) -> String {
    let escaped = text.replace('\\', "\\\\").replace('\n', "\\n").replace(mark, &format!("\\{mark}"));
    format!("{mark}{escaped}{mark}")
}
