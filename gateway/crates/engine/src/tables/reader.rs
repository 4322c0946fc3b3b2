//! Reads a table from a CSV or JSON file.

use std::borrow::Cow;

use encoding_rs::WINDOWS_1252;
use serde::de::IgnoredAny;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::text::file_kind::{ExpectedFile, FileKind};
use tidegate_base::text::suggestion;
use tidegate_base::text::text_encoding::{BYTE_ORDER_MARK, check_kind, decode, decode_text};
use tidegate_csv::{LegacyNumbers, PlainColumns, PlainRows, PlainValue, is_row_of_units};

use super::options::TableOptions;
use super::table::{LookupTable, TableBuilder, TableFormat, quote, too_large};

const TABLE_FILE: ExpectedFile =
    ExpectedFile { name: "CSV or JSON", accepts: &[FileKind::Json, FileKind::Empty], ..ExpectedFile::CSV };
const JSON_LINES_ADVICE: &str = "; the file is JSON Lines, so put its objects into an array, as `jq -s . FILE` does";

/// Reads a file, whose first character decides between JSON and CSV. An error in a row starts with its line.
pub(super) fn read_table(file: &[u8], options: &TableOptions, max_bytes: usize) -> Result<LookupTable, String> {
    if options.is_legacy {
        return read_stored_table(file, options, max_bytes);
    }
    check_kind(file, options.encoding, &TABLE_FILE).map_err(|error| error.to_string())?;
    let table = read_stored_table(file, options, max_bytes)?;
    // Any text is valid CSV with one column, so the parser does not fail on YAML.
    if let [name] = table.columns()
        && table.format() == TableFormat::Csv
        && options.key.is_none()
        && (name == "---" || name.ends_with(':') || name.contains(": "))
    {
        let name = quote(name);
        return Err(format!(
            "{name} does not look like a CSV header; convert the file to CSV or JSON, or confirm this header with --key \
             {name} (in a site file, key)"
        ));
    }
    Ok(table)
}

/// Like [`read_table`], but does not check the kind of file. What an earlier version has accepted stays readable.
pub(super) fn read_stored_table(file: &[u8], options: &TableOptions, max_bytes: usize) -> Result<LookupTable, String> {
    if file.len() > max_bytes {
        return Err(too_large(max_bytes));
    }
    if !options.is_legacy {
        let text = decode_text(file, options.encoding).map_err(|error| error.to_string())?;
        return read_text(&text, options, max_bytes, file.len());
    }
    let mut table = read_text(&decode_legacy(file), options, max_bytes, file.len())?;
    let current = read_table(file, &TableOptions { is_legacy: false, ..options.clone() }, max_bytes);
    table.compare_with_current(current.as_ref().ok());
    Ok(table)
}

/// Version 0.5 read a file as Windows-1252 if it was neither UTF-8 nor UTF-16, even after the byte order mark of UTF-8.
fn decode_legacy(file: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(file) {
        Ok(text) => Cow::Borrowed(text.trim_start_matches(BYTE_ORDER_MARK)),
        Err(_) => decode(file.to_vec()).map_or_else(|_| WINDOWS_1252.decode_without_bom_handling(file).0, Cow::Owned),
    }
}

fn read_text(text: &str, options: &TableOptions, max_bytes: usize, file_bytes: usize) -> Result<LookupTable, String> {
    let mut builder = TableBuilder::new(max_bytes);
    if text.trim_start().starts_with(['[', '{']) {
        let key_column = read_json(text, options, &mut builder)?;
        return builder.finish(TableFormat::Json, key_column, file_bytes);
    }
    let mut rows = if options.is_legacy { PlainRows::legacy(text) } else { PlainRows::new(text) };
    let key_column =
        read_csv(&mut rows, options, &mut builder).map_err(|reason| in_line(rows.line().max(1), &reason))?;
    builder.finish(TableFormat::Csv, Some(key_column), file_bytes)
}

fn in_line(line: usize, reason: &str) -> String {
    format!("line {line}: {reason}")
}

/// Returns the name of the key column.
fn read_csv(rows: &mut PlainRows<'_>, options: &TableOptions, builder: &mut TableBuilder) -> Result<String, String> {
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
    let key_index = options.key.as_deref().map_or(Ok(0), |key| find_column(&header, key))?;
    let survey = (!options.is_legacy).then(|| PlainColumns::survey(rows, &header, key_index, options.decimal_mark));
    if let Some(survey) = &survey {
        // A user who names the key column has confirmed the header.
        if let Some(name) = survey.doubtful_name().filter(|_| options.key.is_none()) {
            return Err(format!(
                "{} looks like a value, not like the name of a column; add a header such as id,limit above it, or \
                 confirm this header with --key {} (in a site file, key)",
                quote(name),
                quote(&header[0])
            ));
        }
        builder.set_warnings(survey.warnings());
    }
    let mut legacy_numbers = LegacyNumbers::default();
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
        if cells[key_index].is_empty() && is_row_of_units(cells) {
            return Err("has units and no key; remove this row, because a table has no place for units".to_owned());
        }
        builder.start_row(&cells[key_index])?;
        for (index, (column, cell)) in columns.iter().zip(cells).enumerate() {
            let value = match &survey {
                Some(survey) => survey.read(index, cell)?,
                None if cell.is_empty() => PlainValue::Null,
                None if index == key_index => PlainValue::Text,
                None => legacy_numbers.read(cell)?.map_or(PlainValue::Text, PlainValue::Number),
            };
            builder.add_cell(*column, |out| match value {
                PlainValue::Null => {}
                PlainValue::Number(number) => out.extend_from_slice(number.as_bytes()),
                PlainValue::Boolean(is_on) => out.extend_from_slice(if is_on { "true" } else { "false" }.as_bytes()),
                PlainValue::Text => json::write_string(cell, out),
            });
        }
        builder.end_row(rows.line())?;
    }
    Ok(header[key_index].clone())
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
        Some(_) => Err(format!(
            "has {} cells, but the header has {width}; put a cell with a separator in quotes, or remove the lines \
             above the table",
            cells.len()
        )),
    }
}

/// Returns the name of the key column, unless the keys are the names in an object.
fn read_json(text: &str, options: &TableOptions, builder: &mut TableBuilder) -> Result<Option<String>, String> {
    if let Err(error) = json::parse::<IgnoredAny>(text.as_bytes()) {
        let advice = if is_json_lines(text) { JSON_LINES_ADVICE } else { "" };
        return Err(format!("{error}{advice}"));
    }
    if let Some(name) = wrapper_field(text).filter(|_| !options.is_legacy) {
        return Err(format!(
            "the rows seem to be inside the field {}; make its value the whole file. If it is a single row, write it \
             in an array, with its key as the first field",
            quote(&name)
        ));
    }
    let mut reader = JsonRowReader { text, builder, key_column: options.key.clone(), line: 1, line_offset: 0 };
    let result = if text.trim_start().starts_with('[') {
        json::for_each_element(text, |row| reader.add(None, row))
    } else {
        json::for_each_field(text, |name, row| reader.add(Some(&*name), row))
    };
    result.map_err(|error| in_line(reader.line, &error.to_string()))?;
    Ok(reader.key_column)
}

fn is_json_lines(text: &str) -> bool {
    let is_object = |line: &&str| line.starts_with('{') && json::parse::<IgnoredAny>(line.as_bytes()).is_ok();
    text.lines().map(str::trim).filter(|line| !line.is_empty()).take(2).filter(is_object).count() == 2
}

/// Recognizes `{"devices": TABLE}`, which would otherwise be a table with one row. `text` is valid JSON.
fn wrapper_field(text: &str) -> Option<Cow<'_, str>> {
    let mismatch = || Err(InvalidInput::new("", ""));
    let mut only_field = None;
    json::for_each_field(text, |name, raw| if only_field.replace((name, raw)).is_some() { mismatch() } else { Ok(()) })
        .ok()?;
    let (name, table) = only_field?;
    let mut has_rows = false;
    let mut check_row = |row: &str| {
        has_rows = true;
        if row.starts_with('{') { Ok(()) } else { mismatch() }
    };
    let result = if table.starts_with('[') {
        json::for_each_element(table, &mut check_row)
    } else {
        json::for_each_field(table, |_, row| check_row(row))
    };
    (result.is_ok() && has_rows).then_some(name)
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
            let advice = match name {
                Some(_) => r#"name its value, as in {"a1": {"site": "Hall"}}"#,
                None => r#"name its values, as in [{"id": "a1", "site": "Hall"}]"#,
            };
            return Err(InvalidInput::new("", format!("a row must be an object; {advice}")));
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
