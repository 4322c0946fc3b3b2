//! Writes the cells of CSV files.

use std::fmt::Write as _;

/// Appends a text cell. An apostrophe keeps a spreadsheet from evaluating text that a device has chosen.
pub fn push_field(text: &str, csv: &mut String) {
    let prefix = if starts_like_formula(text) { "'" } else { "" };
    if text.contains([',', '"', '\n', '\r']) {
        let _ = write!(csv, "\"{prefix}{}\"", text.replace('"', "\"\""));
    } else {
        csv.push_str(prefix);
        csv.push_str(text);
    }
}

/// Spreadsheets may skip leading whitespace, and some accept the full-width forms of the signs.
fn starts_like_formula(text: &str) -> bool {
    text.starts_with(['\t', '\r']) || text.trim_start().starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
}
