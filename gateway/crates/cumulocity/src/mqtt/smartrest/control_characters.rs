//! Rejects control characters in names, types and ids. They are invisible, so data stored under such a name would be
//! hard to find.

use super::csv::CsvField;
use super::excerpt::quoted_excerpt;

/// Checks the fields of a row. The first field is the template number.
pub(super) fn check(fields: &[CsvField<'_>]) -> Result<(), String> {
    let template = fields.first().and_then(|template| template.parse().ok());
    for (index, field) in fields.iter().enumerate().filter(|(index, _)| !is_free_text(template, *index)) {
        // A row with tabs instead of commas gets its own error.
        if let Some(control) = field.chars().find(|char| char.is_control() && (index > 0 || *char != '\t')) {
            let code = u32::from(control);
            return Err(format!("{} contains the control character U+{code:04X}; remove it", quoted_excerpt(field)));
        }
    }
    Ok(())
}

/// Whether a field is a message, a file or the output of a command, which can contain any character.
fn is_free_text(template: Option<u16>, index: usize) -> bool {
    match template {
        Some(113) => index >= 1,
        Some(301..=304 | 400 | 502 | 503 | 505..=507) => index >= 2,
        // The text of the event, and the value in each group of path, type and value.
        Some(408) => index == 1 || index >= 6 && index.is_multiple_of(3),
        _ => false,
    }
}
