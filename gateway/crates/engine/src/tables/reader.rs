//! Reads a table from a CSV or JSON file.

use std::borrow::Cow;

use serde::de::IgnoredAny;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::text::file_kind::{ExpectedFile, FileKind, has_utf16_mark};
use tidegate_base::text::suggestion;
use tidegate_base::text::text_encoding::{BYTE_ORDER_MARK, decode_spreadsheet};
use tidegate_csv::{PlainNumbers, PlainRows};

use super::table::{LookupTable, TableBuilder, TableFormat, quote, too_large};

const TABLE_FILE: ExpectedFile = ExpectedFile {
    name: "CSV or JSON",
    accepts: &[FileKind::Csv, FileKind::Json, FileKind::Empty],
    ..ExpectedFile::CSV
};

/// Reads a file, whose first character decides between JSON and CSV. `key` names the column with the keys, by default
/// the first. An error in a row starts with its line.
pub(super) fn read_table(file: &[u8], key: Option<&str>, max_bytes: usize) -> Result<LookupTable, String> {
    TABLE_FILE.check(file).map_err(|error| error.to_string())?;
    read_stored_table(file, key, max_bytes)
}

/// Like [`read_table`], but does not check the kind of file. What an earlier version has accepted stays readable.
pub(super) fn read_stored_table(file: &[u8], key: Option<&str>, max_bytes: usize) -> Result<LookupTable, String> {
    if file.len() > max_bytes {
        return Err(too_large(max_bytes));
    }
    let text = decode(file)?;
    let mut builder = TableBuilder::new(max_bytes);
    if text.trim_start().starts_with(['[', '{']) {
        let key_column = read_json(&text, key, &mut builder)?;
        return builder.finish(TableFormat::Json, key_column, file.len());
    }
    let mut rows = PlainRows::new(&text);
    let key_column = read_csv(&mut rows, key, &mut builder).map_err(|reason| in_line(rows.line().max(1), &reason))?;
    builder.finish(TableFormat::Csv, Some(key_column), file.len())
}

/// Does not copy a file in UTF-8.
fn decode(file: &[u8]) -> Result<Cow<'_, str>, String> {
    if has_utf16_mark(file) && !file.len().is_multiple_of(2) {
        return Err("the file is in UTF-16, and ends in the middle of a character; export it again".to_owned());
    }
    let text = match std::str::from_utf8(file) {
        Ok(text) => Cow::Borrowed(text.trim_start_matches(BYTE_ORDER_MARK)),
        Err(_) => Cow::Owned(decode_spreadsheet(file.to_vec())),
    };
    if text.contains('\0') {
        return Err("the file is not text; save it as CSV or JSON in UTF-8".to_owned());
    }
    Ok(text)
}

fn in_line(line: usize, reason: &str) -> String {
    format!("line {line}: {reason}")
}

/// Returns the name of the key column.
fn read_csv(rows: &mut PlainRows<'_>, key: Option<&str>, builder: &mut TableBuilder) -> Result<String, String> {
    if !rows.advance()? {
        return Err("the file is empty; start it with a header such as id,site".to_owned());
    }
    let mut header: Vec<String> = rows.cells().iter().map(ToString::to_string).collect();
    let written_width = header.len();
    // Spreadsheets also export empty columns that were once formatted.
    while header.last().is_some_and(String::is_empty) {
        header.pop();
    }
    let columns = add_columns(&header, builder)?;
    let key_index = key.map_or(Ok(0), |key| find_column(&header, key))?;
    let mut numbers = PlainNumbers::default();
    while rows.advance()? {
        let cells = rows.cells();
        check_width(cells, header.len(), written_width)?;
        // A title, a comment or a code fence would otherwise pass as the header of a single column.
        if header.len() == 1 && cells[0].contains([',', ';']) {
            return Err(format!(
                "has several cells, but the header is {}; remove the lines above the table",
                quote(&header[0])
            ));
        }
        builder.start_row(&cells[key_index])?;
        for (index, (column, cell)) in columns.iter().zip(cells).enumerate() {
            let number = if index == key_index { None } else { numbers.read(cell)? };
            builder.add_cell(*column, |out| match number {
                Some(number) => out.extend_from_slice(number.as_bytes()),
                None if cell.is_empty() => {}
                None => json::write_string(cell, out),
            });
        }
        builder.end_row(rows.line())?;
    }
    Ok(header.swap_remove(key_index))
}

fn add_columns(header: &[String], builder: &mut TableBuilder) -> Result<Vec<u8>, String> {
    let mut columns = Vec::new();
    for (index, name) in header.iter().enumerate() {
        if name.is_empty() {
            return Err(unnamed_column(index));
        }
        let column = builder.column(name)?;
        if columns.contains(&column) {
            return Err(format!("the header has the column {} twice", quote(name)));
        }
        columns.push(column);
    }
    Ok(columns)
}

fn find_column(header: &[String], key: &str) -> Result<usize, String> {
    header.iter().position(|name| name == key).ok_or_else(|| {
        let hint = suggestion(key, header.iter().map(String::as_str));
        format!("the header has no column {} for the keys{hint}", quote(key))
    })
}

fn unnamed_column(index: usize) -> String {
    format!("column {} has no name in the header", index + 1)
}

/// `written_width` also counts the empty cells at the end of the header.
fn check_width(cells: &[Cow<'_, str>], width: usize, written_width: usize) -> Result<(), String> {
    let Some(extra_cells) = cells.get(width..) else {
        return Err(format!("has only {} of the header's {width} cells", cells.len()));
    };
    match extra_cells.iter().position(|cell| !cell.is_empty()) {
        None => Ok(()),
        Some(extra) if width + extra < written_width => Err(unnamed_column(width + extra)),
        Some(_) => {
            Err(format!("has {} cells, but the header has {width}; put a cell with a separator in quotes", cells.len()))
        }
    }
}

/// Returns the name of the key column, unless the keys are the names in an object.
fn read_json(text: &str, key: Option<&str>, builder: &mut TableBuilder) -> Result<Option<String>, String> {
    json::parse::<IgnoredAny>(text.as_bytes()).map_err(|error| error.to_string())?;
    let mut reader = JsonRowReader { text, builder, key_column: key.map(str::to_owned), line: 1, line_offset: 0 };
    let result = if text.trim_start().starts_with('[') {
        json::for_each_element(text, |row| reader.add(None, row))
    } else {
        json::for_each_field(text, |name, row| reader.add(Some(&*name), row))
    };
    result.map_err(|error| in_line(reader.line, &error.to_string()))?;
    Ok(reader.key_column)
}

struct JsonRowReader<'a> {
    text: &'a str,
    builder: &'a mut TableBuilder,
    key_column: Option<String>,
    /// The line in which the current row starts.
    line: usize,
    /// How much of the text `line` accounts for.
    line_offset: usize,
}

impl JsonRowReader<'_> {
    /// `row` is a slice of the text. `name` is its name in the enclosing object, if it has one.
    fn add(&mut self, name: Option<&str>, row: &str) -> Result<(), InvalidInput> {
        let offset = row.as_ptr().addr() - self.text.as_ptr().addr();
        self.line += self.text[self.line_offset..offset].matches('\n').count();
        self.line_offset = offset;
        if !row.starts_with('{') {
            return Err(InvalidInput::new("", r#"a row must be an object, such as {"id": "a1", "site": "Hall"}"#));
        }
        let fields = JsonFields::parse(row.as_bytes(), &JsonLimits::default())?;
        self.add_fields(name, &fields).map_err(|reason| InvalidInput::new("", reason))
    }

    fn add_fields(&mut self, name: Option<&str>, fields: &JsonFields<'_>) -> Result<(), String> {
        if name.is_none() && self.key_column.is_none() {
            self.key_column = fields.iter().next().map(|field| field.name.to_string());
        }
        let key = match &self.key_column {
            Some(column) => key_of(fields, column)?,
            None => Cow::Borrowed(name.unwrap_or_default()),
        };
        self.builder.start_row(&key)?;
        for field in fields.iter() {
            let column = self.builder.column(&field.name)?;
            self.builder.add_cell(column, |out| json::write_one_line(field.raw, out));
        }
        self.builder.end_row(self.line)
    }
}

/// A number is a key as it is written.
fn key_of<'a>(fields: &JsonFields<'a>, column: &str) -> Result<Cow<'a, str>, String> {
    let raw = fields.get(column).ok_or_else(|| format!("the row lacks its key, the field {}", quote(column)))?;
    if raw.starts_with(|first: char| first == '-' || first.is_ascii_digit()) {
        return Ok(Cow::Borrowed(raw));
    }
    json::string(raw, column).map_err(|_| format!("the key, the field {}, must be a string or a number", quote(column)))
}
