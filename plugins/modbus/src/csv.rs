//! Reads a register map as a spreadsheet saves it.
//!
//! The header is the first row with the columns `name` and `address`, and it decides the delimiter. Rows are numbered
//! as in the spreadsheet, where empty rows count. The crate `csv` would skip those, and accept an unclosed quote.

use readings::text::excerpt;

use crate::register::FIELDS;
use crate::row::{Row, keyword};

const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];
const MAX_HEADER_ROW: usize = 50;
/// Empty cells beyond this are dropped, since a spreadsheet can pad each row with thousands.
const MAX_COLUMNS: usize = 256;
const COMMENT_COLUMNS: [&str; 9] =
    ["", "description", "comment", "comments", "note", "notes", "remark", "remarks", "label"];

/// Splits text into rows of cells.
struct Records<'a> {
    rest: &'a str,
    delimiter: char,
    /// The number of the last row that was read, from 1.
    number: usize,
}

impl Records<'_> {
    fn read(&mut self) -> Result<Vec<String>, String> {
        self.number += 1;
        let mut cells = Vec::new();
        loop {
            let cell = self.read_cell()?;
            if cells.len() < MAX_COLUMNS {
                cells.push(cell);
            } else if !cell.is_empty() {
                return Err(format!("has more than {MAX_COLUMNS} columns"));
            }
            if !self.skip(self.delimiter) {
                self.skip('\r');
                self.skip('\n');
                return Ok(cells);
            }
        }
    }

    fn read_cell(&mut self) -> Result<String, String> {
        let mut cell = String::new();
        self.rest = self.rest.trim_start_matches(' ');
        while self.skip('"') {
            let (quoted, rest) = self.rest.split_once('"').ok_or("a quotation mark is not closed")?;
            cell.push_str(quoted);
            if rest.starts_with('"') {
                cell.push('"');
            }
            self.rest = rest;
        }
        let end = self.rest.find([self.delimiter, '\r', '\n']).unwrap_or(self.rest.len());
        cell.push_str(&self.rest[..end]);
        self.rest = &self.rest[end..];
        Ok(cell.trim_matches(is_blank).to_owned())
    }

    fn skip(&mut self, expected: char) -> bool {
        let Some(rest) = self.rest.strip_prefix(expected) else { return false };
        self.rest = rest;
        true
    }
}

/// Includes the byte order mark, and the zero-width space that comes with text from a web page.
fn is_blank(char: char) -> bool {
    char.is_whitespace() || char.is_control() || matches!(char, '\u{feff}' | '\u{200b}')
}

fn field_of(title: &str) -> Option<&'static str> {
    match keyword(title).as_str() {
        _ if title.starts_with('#') => None,
        "registertype" => Some("table"),
        "addr" => Some("address"),
        "datatype" => Some("type"),
        "byteorder" => Some("order"),
        "units" => Some("unit"),
        "factor" | "multiplier" => Some("scale"),
        "writeable" => Some("writable"),
        "minimum" => Some("min"),
        "maximum" => Some("max"),
        word => FIELDS.into_iter().find(|field| field.eq_ignore_ascii_case(word)),
    }
}

/// Returns the titles of the columns, and the rows that follow them.
fn find_header(text: &str, delimiter: char) -> Option<(Vec<String>, Records<'_>)> {
    let mut records = Records { rest: text.trim_start_matches('\u{feff}'), delimiter, number: 0 };
    while records.number < MAX_HEADER_ROW {
        let titles = records.read().ok()?;
        let has = |field| titles.iter().any(|title| field_of(title) == Some(field));
        if has("name") && has("address") {
            return Some((titles, records));
        }
    }
    None
}

/// An unknown column could be a scale or a byte order, so ignoring it would store wrong values.
fn check_titles(titles: &[String]) -> Result<(), String> {
    let is_comment = |title: &str| title.starts_with('#') || COMMENT_COLUMNS.contains(&&*keyword(title));
    let unknown = titles.iter().filter(|title| field_of(title).is_none() && !is_comment(title));
    let unknown: Vec<_> = unknown.map(|title| excerpt(title)).collect();
    if unknown.is_empty() {
        return Ok(());
    }
    Err(format!(
        "unknown columns: {}; start a title with # to ignore its column, or change it to one of {}",
        unknown.join(", "),
        FIELDS.join(", ")
    ))
}

/// A file whose header has been read.
pub(crate) struct Sheet<'a> {
    records: Records<'a>,
    titles: Vec<String>,
    fields: Vec<Option<&'static str>>,
    /// The rows with only one cell, which are taken for headings.
    headings: Vec<usize>,
}

impl<'a> Sheet<'a> {
    pub(crate) fn open(text: &'a str) -> Result<Self, String> {
        let Some((titles, records)) = DELIMITERS.into_iter().find_map(|delimiter| find_header(text, delimiter)) else {
            return Err(format!(
                "no row has the titles `name` and `address`; a map is the text of a CSV file with a header such as \
                 name,table,address,type, but this starts with {}",
                excerpt(text)
            ));
        };
        check_titles(&titles).map_err(|reason| format!("row {}: {reason}", records.number))?;
        let fields: Vec<_> = titles.iter().map(|title| field_of(title)).collect();
        for (index, field) in fields.iter().enumerate() {
            if let Some(name) = field
                && fields[..index].contains(field)
            {
                return Err(format!("row {}: two columns give the {name}; remove one", records.number));
            }
        }
        Ok(Self { records, titles, fields, headings: Vec::new() })
    }

    /// The number of the row that `next_row` has returned or refused.
    pub(crate) fn row_number(&self) -> usize {
        self.records.number
    }

    /// Returns the next row that defines a register.
    pub(crate) fn next_row(&mut self) -> Result<Option<Row>, String> {
        while !self.records.rest.is_empty() {
            let cells = self.records.read()?;
            if cells[0].starts_with('#') || cells == self.titles {
                continue;
            }
            match cells.iter().filter(|cell| !cell.is_empty()).count() {
                0 => {}
                1 => self.headings.push(self.records.number),
                _ => return self.to_row(&cells).map(Some),
            }
        }
        Ok(None)
    }

    fn to_row(&self, cells: &[String]) -> Result<Row, String> {
        let delimiter = self.records.delimiter;
        if cells.iter().skip(self.fields.len()).any(|cell| !cell.is_empty()) {
            return Err(format!("has more cells than the header; put a cell that contains `{delimiter}` in quotes"));
        }
        let mut row = Row::default();
        row.may_group_with_points = delimiter != ',';
        for (field, cell) in self.fields.iter().zip(cells) {
            if let Some(field) = field {
                row.set(field, cell);
            }
        }
        Ok(row)
    }

    /// Describes what has been ignored, in case it was meant to count.
    pub(crate) fn warning(&self) -> Option<String> {
        let first = self.headings.first()?;
        let count = self.headings.len();
        Some(format!("row {first}: ignored because it has only one cell ({count} such in all); start a heading with #"))
    }
}
