//! Writes the cells of CSV files.

/// The signs that start a formula. Some spreadsheets accept their full-width forms.
const FORMULA_SIGNS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
/// A spreadsheet that expects semicolons or tabs starts a new cell after each of these. Quotes do not prevent that,
/// because for such a reader they stand in the middle of a cell.
const OTHER_SEPARATORS: [char; 4] = [';', '\t', '\n', '\r'];

/// Appends a text cell. An apostrophe keeps a spreadsheet from evaluating text that a device has chosen.
pub fn push_field(text: &str, csv: &mut String) {
    let needs_quotes = text.contains([',', '"']) || text.contains(OTHER_SEPARATORS);
    let quote = if needs_quotes { "\"" } else { "" };
    csv.push_str(quote);
    if starts_like_formula(text) {
        csv.push('\'');
    }
    let mut may_start_cell = false;
    for char in text.chars() {
        if may_start_cell && FORMULA_SIGNS.contains(&char) {
            csv.push('\'');
        }
        if char == '"' {
            csv.push('"');
        }
        csv.push(char);
        let is_skipped = char == '"' || char.is_whitespace();
        may_start_cell = OTHER_SEPARATORS.contains(&char) || (may_start_cell && is_skipped);
    }
    csv.push_str(quote);
}

/// Spreadsheets may skip leading whitespace.
fn starts_like_formula(text: &str) -> bool {
    text.starts_with(['\t', '\r']) || text.trim_start().starts_with(FORMULA_SIGNS)
}
