//! Writes the cells of CSV files.

use std::borrow::Cow;

/// The signs that start a formula. Some spreadsheets accept their full-width forms.
const FORMULA_SIGNS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
/// A spreadsheet that expects semicolons or tabs starts a new cell after each of these. Quotes do not prevent that,
/// because for such a reader they stand in the middle of a cell.
const OTHER_SEPARATORS: [char; 4] = [';', '\t', '\n', '\r'];

/// Appends a text cell, with its formulas escaped.
pub fn push_field(text: &str, csv: &mut String) {
    let text = escape_formulas(text);
    if text.contains([',', '"']) || text.contains(OTHER_SEPARATORS) {
        csv.push('"');
        csv.push_str(&text.replace('"', "\"\""));
        csv.push('"');
    } else {
        csv.push_str(&text);
    }
}

/// Adds the apostrophes that keep a spreadsheet from evaluating text that a device has chosen.
pub fn escape_formulas(text: &str) -> Cow<'_, str> {
    if !starts_like_formula(text) && !text.contains(OTHER_SEPARATORS) {
        return text.into();
    }
    let mut escaped = String::new();
    if starts_like_formula(text) {
        escaped.push('\'');
    }
    let mut may_start_cell = false;
    for char in text.chars() {
        if may_start_cell && FORMULA_SIGNS.contains(&char) {
            escaped.push('\'');
        }
        escaped.push(char);
        let is_skipped = char == '"' || char.is_whitespace();
        may_start_cell = OTHER_SEPARATORS.contains(&char) || (may_start_cell && is_skipped);
    }
    escaped.into()
}

/// Spreadsheets may skip leading whitespace.
fn starts_like_formula(text: &str) -> bool {
    text.starts_with(['\t', '\r']) || text.trim_start().starts_with(FORMULA_SIGNS)
}
