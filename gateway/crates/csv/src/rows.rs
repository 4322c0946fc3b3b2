//! Splits CSV text into rows and cells.
//!
//! Unlike the `csv` crate, it lends the cells from the text, allows spaces before a quote, refuses a quote that is
//! never closed, and can be cloned to look ahead.

use std::borrow::Cow;

use tidegate_base::text::shorten;

/// More cells in a row are an error, so that a row takes little memory.
pub(super) const MAX_COLUMNS: usize = 10_000;
const MAX_ECHO_CHARS: usize = 120;

#[derive(Clone)]
pub(super) struct RowReader<'a> {
    rest: &'a str,
    pub(super) separator: u8,
    /// The line of the current row, from 1.
    pub(super) line: usize,
    /// The cells of the current row, without quotes and surrounding spaces.
    pub(super) cells: Vec<Cow<'a, str>>,
    /// Whether the text ends in the current row, without a line break.
    pub(super) is_unterminated: bool,
}

impl<'a> RowReader<'a> {
    pub(super) fn new(text: &'a str, separator: u8) -> Self {
        Self { rest: text, separator, line: 0, cells: Vec::new(), is_unterminated: false }
    }

    /// Moves to the next row that is not empty. Returns false at the end of the text.
    pub(super) fn advance(&mut self) -> Result<bool, String> {
        while !self.rest.is_empty() {
            self.line += 1;
            self.read_row()?;
            if self.cells.iter().any(|cell| !cell.is_empty()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A cell of the current row. A short row ends with empty cells.
    pub(super) fn cell(&self, index: usize) -> &str {
        self.cells.get(index).map_or("", |cell| cell)
    }

    pub(super) fn owned_cells(&self) -> Vec<String> {
        self.cells.iter().map(ToString::to_string).collect()
    }

    fn read_row(&mut self) -> Result<(), String> {
        self.cells.clear();
        while self.cells.len() < MAX_COLUMNS {
            let cell = self.read_cell()?;
            self.cells.push(cell);
            let Some(rest) = self.rest.strip_prefix(char::from(self.separator)) else {
                self.is_unterminated = self.rest.is_empty();
                self.rest = self.rest.strip_prefix('\r').unwrap_or(self.rest);
                self.rest = self.rest.strip_prefix('\n').unwrap_or(self.rest);
                return Ok(());
            };
            self.rest = rest;
        }
        Err(format!("has more than {MAX_COLUMNS} columns"))
    }

    fn read_cell(&mut self) -> Result<Cow<'a, str>, String> {
        let quoted = self.read_quoted()?;
        let end = memchr::memchr3(self.separator, b'\r', b'\n', self.rest.as_bytes()).unwrap_or(self.rest.len());
        let (plain, rest) = self.rest.split_at(end);
        self.rest = rest;
        Ok(match quoted {
            Some(quoted) => Cow::Owned(quoted.trim().replace("\"\"", "\"") + plain.trim_end()),
            None => Cow::Borrowed(plain.trim()),
        })
    }

    /// Reads the text between the quotes, if the cell starts with one.
    fn read_quoted(&mut self) -> Result<Option<&'a str>, String> {
        let Some(text) = self.rest.trim_start_matches(' ').strip_prefix('"') else { return Ok(None) };
        let mut end = 0;
        loop {
            end += text[end..].find('"').ok_or("has a quotation mark that is never closed")?;
            if !text[end..].starts_with("\"\"") {
                break;
            }
            end += 2;
        }
        let quoted = &text[..end];
        self.line += quoted.matches('\n').count();
        self.rest = &text[end + 1..];
        Ok(Some(quoted))
    }
}

/// Ignores the case of ASCII letters.
pub(super) fn is_one_of(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| word.eq_ignore_ascii_case(text))
}

/// Quotes text from the file for a message.
pub(super) fn quote(text: &str) -> String {
    format!("'{}'", shorten(text, MAX_ECHO_CHARS))
}
