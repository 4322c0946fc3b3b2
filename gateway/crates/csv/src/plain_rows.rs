//! Reads a CSV file that is only a header and rows, without looking for times or values.

use std::borrow::Cow;
use std::cmp::Reverse;

use tidegate_base::text::text_encoding::BYTE_ORDER_MARK;

use super::header::MAX_HEADER_LINE;
use super::rows::RowReader;

/// Of equally likely separators, the last one wins.
const SEPARATORS: &[u8] = b"|,;\t";
const LEGACY_SEPARATORS: &[u8] = b",;\t";

/// The rows of a file whose cells are separated by commas, semicolons, tabs or bars. The first row is the header.
pub struct PlainRows<'a> {
    pub(super) reader: RowReader<'a>,
    /// Whether lines above the header have been skipped.
    pub(super) has_title: bool,
}

/// The signs that a row is the header, from the strongest to the weakest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Likelihood {
    /// A header such as `id;Width, in mm` has two candidates for the separator, so the row below it decides.
    matches_next_row: bool,
    /// With commas as separators, the header `id;limit` would be a title above `a;1,5`.
    line: Reverse<usize>,
    width: usize,
}

impl<'a> PlainRows<'a> {
    /// Skips a title, and detects the separator, unless the text declares it in a first line such as `sep=;`.
    #[must_use]
    pub fn new(text: &'a str) -> Self {
        let starts = starts(text.trim_start_matches(BYTE_ORDER_MARK), SEPARATORS);
        let below_titles = starts.iter().filter_map(skip_title).map(|reader| Self { reader, has_title: true });
        let without_titles = starts.iter().cloned().map(|reader| Self { reader, has_title: false });
        let likeliest = below_titles.chain(without_titles).max_by_key(|rows| likelihood(&rows.reader));
        likeliest.expect("invariant: there is a separator")
    }

    /// Like [`PlainRows::new`] in version 0.5, which knew no titles, and did not detect bars.
    #[must_use]
    pub fn legacy(text: &'a str) -> Self {
        let likeliest = starts(text, LEGACY_SEPARATORS).into_iter().max_by_key(|start| {
            let mut rows = start.clone();
            let header_width = next_width(&mut rows).written;
            (header_width > 1 && header_width == next_width(&mut rows).written, header_width)
        });
        Self { reader: likeliest.expect("invariant: there is a separator"), has_title: false }
    }

    /// Moves to the next row that is not empty. Returns false at the end of the text.
    ///
    /// # Errors
    /// If the row has too many cells, or a quotation mark that is never closed.
    pub fn advance(&mut self) -> Result<bool, String> {
        self.reader.advance()
    }

    /// The cells of the current row, without quotes and surrounding spaces.
    #[must_use]
    pub fn cells(&self) -> &[Cow<'a, str>] {
        &self.reader.cells
    }

    /// The line in which the current row ends, from 1.
    #[must_use]
    pub fn line(&self) -> usize {
        self.reader.line
    }
}

/// A reader at the start of the rows for each possible separator.
fn starts<'a>(text: &'a str, separators: &[u8]) -> Vec<RowReader<'a>> {
    match with_declared_separator(text) {
        Some(rows) => vec![rows],
        None => separators.iter().map(|separator| RowReader::new(text, *separator)).collect(),
    }
}

fn with_declared_separator(text: &str) -> Option<RowReader<'_>> {
    let (declared, rest) = text.strip_prefix("sep=")?.split_once('\n')?;
    let &[separator] = declared.trim_end_matches('\r').as_bytes() else { return None };
    let mut rows = RowReader::new(rest, separator);
    rows.line = 1;
    Some(rows)
}

/// Moves past the lines with a single cell, if there are any, and a table of several columns follows.
fn skip_title<'a>(start: &RowReader<'a>) -> Option<RowReader<'a>> {
    let mut rows = start.clone();
    let mut below_title = None;
    while rows.line < MAX_HEADER_LINE && rows.advance().ok()? {
        if rows.cells.iter().filter(|cell| !cell.is_empty()).count() > 1 {
            return below_title.filter(|rows| likelihood(rows).matches_next_row);
        }
        below_title = Some(rows.clone());
    }
    None
}

fn likelihood(start: &RowReader<'_>) -> Likelihood {
    let mut rows = start.clone();
    let header = next_width(&mut rows);
    let row = next_width(&mut rows);
    let matches_next_row = header.used > 1 && (row.used..=row.written).contains(&header.used);
    Likelihood { matches_next_row, line: Reverse(start.line), width: header.written }
}

/// The number of cells in a row.
#[derive(Default)]
struct Width {
    written: usize,
    /// Without the empty cells at its end.
    used: usize,
}

fn next_width(rows: &mut RowReader<'_>) -> Width {
    if !rows.advance().unwrap_or(false) {
        return Width::default();
    }
    let empty_count = rows.cells.iter().rev().take_while(|cell| cell.is_empty()).count();
    Width { written: rows.cells.len(), used: rows.cells.len() - empty_count }
}
