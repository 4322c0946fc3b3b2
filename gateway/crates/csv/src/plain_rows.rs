//! Reads a CSV file that is only a header and rows, without looking for times or values.

use std::borrow::Cow;

use super::rows::RowReader;

/// Of equally likely separators, the last one wins.
const SEPARATORS: [u8; 3] = *b",;\t";

/// The rows of a file whose cells are separated by commas, semicolons or tabs. The first row is the header.
pub struct PlainRows<'a>(RowReader<'a>);

impl<'a> PlainRows<'a> {
    /// Detects the separator, unless the text declares it in a first line such as `sep=;`.
    #[must_use]
    pub fn new(text: &'a str) -> Self {
        Self(with_declared_separator(text).unwrap_or_else(|| with_detected_separator(text)))
    }

    /// Moves to the next row that is not empty. Returns false at the end of the text.
    ///
    /// # Errors
    /// If the row has too many cells, or a quotation mark that is never closed.
    pub fn advance(&mut self) -> Result<bool, String> {
        self.0.advance()
    }

    /// The cells of the current row, without quotes and surrounding spaces.
    #[must_use]
    pub fn cells(&self) -> &[Cow<'a, str>] {
        &self.0.cells
    }

    /// The line in which the current row ends, from 1.
    #[must_use]
    pub fn line(&self) -> usize {
        self.0.line
    }
}

fn with_declared_separator(text: &str) -> Option<RowReader<'_>> {
    let (declared, rest) = text.strip_prefix("sep=")?.split_once('\n')?;
    let &[separator] = declared.trim_end_matches('\r').as_bytes() else { return None };
    let mut rows = RowReader::new(rest, separator);
    rows.line = 1;
    Some(rows)
}

/// A header such as `id;Width, in mm` has two candidates, so the row below it decides.
fn with_detected_separator(text: &str) -> RowReader<'_> {
    let likelihood = |separator: &u8| {
        let mut rows = RowReader::new(text, *separator);
        let header_width = next_width(&mut rows);
        let row_width = next_width(&mut rows);
        (header_width > 1 && header_width == row_width, header_width)
    };
    let separator = SEPARATORS.into_iter().max_by_key(likelihood).unwrap_or(b',');
    RowReader::new(text, separator)
}

fn next_width(rows: &mut RowReader<'_>) -> usize {
    if rows.advance().unwrap_or(false) { rows.cells.len() } else { 0 }
}
