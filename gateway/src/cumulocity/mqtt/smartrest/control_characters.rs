//! Rejects control characters in names, types and ids. They are invisible, so data stored under such a name would be
//! hard to find.

use super::csv::Field;
use super::excerpt::quoted_excerpt;

/// Checks the fields of a row. The first field is the template number.
pub(super) fn check(fields: &[Field<'_>]) -> Result<(), String> {
    let template = fields.first().and_then(|template| template.parse().ok());
    for (at, field) in fields.iter().enumerate().filter(|(at, _)| !is_free_text(template, *at)) {
        // A row with tabs instead of commas gets its own error.
        if let Some(control) = field.chars().find(|char| char.is_control() && (at > 0 || *char != '\t')) {
            let code = u32::from(control);
            return Err(format!("{} contains the control character U+{code:04X}; remove it", quoted_excerpt(field)));
        }
    }
    Ok(())
}

/// Whether a field is a message, a file or the output of a command, which can contain any character.
fn is_free_text(template: Option<u16>, at: usize) -> bool {
    match template {
        Some(113) => at >= 1,
        Some(301..=304 | 400 | 502 | 503 | 505..=507) => at >= 2,
        // The text of the event, and the value in each group of path, type and value.
        Some(408) => at == 1 || at >= 6 && at.is_multiple_of(3),
        _ => false,
    }
}
