//! Reads a CSV file with a column of times, and a column for each value.
//!
//! The rows may be in any order, so the values that the rule reads are kept in memory and sorted. The separator and the
//! header are found by looking for the names of those values. `tidegate import csv` reads the same format.

mod rows;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use jiff::tz::TimeZone;

use self::rows::RowReader;
use super::sample::Sample;
use crate::base::text_encoding::BYTE_ORDER_MARK;
use crate::base::time_input::parse_time;
use crate::plugin::DeviceValue;
use crate::rules::spec::{Rule, ValueRef};

/// The header can follow a title or comments.
const MAX_HEADER_LINE: usize = 20;
const TIME_HEADERS: [&str; 4] = ["time", "timestamp", "datetime", "date"];
/// What other programs write where they have no value.
const NO_VALUE: [&str; 8] = ["", "-", "null", "nan", "na", "n/a", "#n/a", "unavailable"];
/// The device that stands for `*` in a column that names none.
const ANY_DEVICE: &str = "device";
const MAX_CELL_BYTES: usize = 1_024;

/// The content of a file.
pub(crate) struct CsvTable {
    pub(crate) series: Vec<ValueRef>,
    /// Sorted by time, and never empty.
    pub(crate) samples: Vec<Sample>,
    pub(crate) warnings: Vec<String>,
}

/// Which columns to read, and how many values.
struct Selection<'a> {
    series_named: &'a dyn Fn(&str) -> Option<ValueRef>,
    max_samples: usize,
    /// Tells the user where `max_samples` comes from.
    limit_origin: &'static str,
}

/// Reads all columns that are named `DEVICE/VALUE`.
pub(crate) fn parse_all(text: &str, zone: &TimeZone, max_samples: usize) -> Result<CsvTable, String> {
    let series_named = |name: &str| name.rsplit_once('/').map(|(device, value)| ValueRef::new(device, value));
    let selection = Selection { series_named: &series_named, max_samples, limit_origin: "per file" };
    let mut reader =
        find_header(text, &selection).ok_or("has no header with DEVICE/VALUE, such as time,inside/temperature")?;
    read_table(&mut reader, &selection, zone).map_err(|reason| format!("line {}: {reason}", reader.line))
}

/// Reads the columns that a rule needs. The error has a line number.
pub(super) fn parse(text: &str, rule: &Rule, zone: &TimeZone, max_samples: usize) -> Result<CsvTable, String> {
    let selection =
        Selection { series_named: &|name| series_named(name, rule), max_samples, limit_origin: "limits.bulk_bytes" };
    let mut reader = find_header(text, &selection).ok_or_else(|| {
        let aliases: Vec<_> = rule.reads().map(|(alias, _)| alias).collect();
        format!("has no header that names a value of the rule; expected: time,{}", aliases.join(","))
    })?;
    read_table(&mut reader, &selection, zone).map_err(|reason| format!("line {}: {reason}", reader.line))
}

/// Returns a reader whose current row is the header.
fn find_header<'a>(text: &'a str, selection: &Selection<'_>) -> Option<RowReader<'a>> {
    b",;\t|".iter().find_map(|separator| {
        let mut reader = RowReader::new(text.trim_start_matches(BYTE_ORDER_MARK), *separator);
        while reader.line < MAX_HEADER_LINE && reader.advance().ok()? {
            if reader.cells.len() > 1 && reader.cells.iter().any(|cell| (selection.series_named)(cell).is_some()) {
                return Some(reader);
            }
        }
        None
    })
}

/// The value that a column's name means: an alias, `DEVICE/VALUE`, or a name that only one of the values has.
fn series_named(name: &str, rule: &Rule) -> Option<ValueRef> {
    if let Some((device, value)) = name.rsplit_once('/') {
        let named = ValueRef::new(device, value);
        let is_read = rule.reads().any(|(_, read)| *read == named || (read.is_wildcard() && read.value == named.value));
        return is_read.then(|| without_wildcard(&named));
    }
    let exact = rule.reads().find(|(alias, _)| *alias == name);
    if let Some((_, read)) = exact.or_else(|| rule.reads().find(|(alias, _)| alias.eq_ignore_ascii_case(name))) {
        return Some(without_wildcard(read));
    }
    let mut named = rule.reads().map(|(_, read)| read).filter(|read| read.value.eq_ignore_ascii_case(name));
    let first = named.next()?;
    named.all(|other| other == first).then(|| without_wildcard(first))
}

fn without_wildcard(read: &ValueRef) -> ValueRef {
    if read.is_wildcard() { ValueRef::new(ANY_DEVICE, &read.value) } else { read.clone() }
}

fn is_one_of(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| word.eq_ignore_ascii_case(text))
}

fn read_table(reader: &mut RowReader<'_>, selection: &Selection<'_>, zone: &TimeZone) -> Result<CsvTable, String> {
    let Selection { max_samples, limit_origin, .. } = *selection;
    let width = reader.cells.len();
    let time_index = find_time_column(reader)?;
    let mut columns = find_value_columns(reader, selection)?;
    let mut samples = Vec::new();
    let mut time_ms = 0;
    while reader.advance()? {
        if reader.cells.iter().skip(width).any(|cell| !cell.is_empty()) {
            return Err("has more cells than the header; with decimal commas, separate the cells with ;".to_owned());
        }
        time_ms = parse_time(reader.cells.get(time_index).map_or("", |cell| cell), zone, time_ms)?;
        for (series, column) in columns.iter_mut().enumerate() {
            if let Some(value) = column.read(reader)? {
                samples.push(Sample { time_ms, series, value });
            }
        }
        if samples.len() > max_samples {
            return Err(format!("exceeds the limit of {max_samples} values ({limit_origin}); split the file"));
        }
    }
    if samples.is_empty() {
        return Err("the file ends without a value".to_owned());
    }
    // A stable sort allocates a buffer even if there is nothing to do.
    if !samples.is_sorted_by_key(|sample| sample.time_ms) {
        samples.sort_by_key(|sample| sample.time_ms);
    }
    let warnings = columns.iter().filter_map(ValueColumn::warning).collect();
    Ok(CsvTable { series: columns.into_iter().map(|column| column.series).collect(), samples, warnings })
}

fn find_time_column(header: &RowReader<'_>) -> Result<usize, String> {
    let mut named = (0..header.cells.len()).filter(|index| is_one_of(&header.cells[*index], &TIME_HEADERS));
    let first = named.next();
    if named.next().is_some() {
        return Err("has several columns for the time; put the date and the time into one".to_owned());
    }
    Ok(first.unwrap_or_default())
}

fn find_value_columns(header: &RowReader<'_>, selection: &Selection<'_>) -> Result<Vec<ValueColumn>, String> {
    let mut columns = Vec::new();
    let mut seen = BTreeSet::new();
    for (index, name) in header.cells.iter().enumerate() {
        let Some(series) = (selection.series_named)(name) else { continue };
        if !seen.insert(series.clone()) {
            return Err(format!("has two columns for {series}"));
        }
        columns.push(ValueColumn { index, series, decimal_mark: None, looks_numeric: false, first_text_line: None });
    }
    Ok(columns)
}

struct ValueColumn {
    index: usize,
    series: ValueRef,
    decimal_mark: Option<char>,
    /// Whether a cell is a number, or ends or starts like one.
    looks_numeric: bool,
    first_text_line: Option<usize>,
}

impl ValueColumn {
    fn read(&mut self, row: &RowReader<'_>) -> Result<Option<DeviceValue>, String> {
        let Some(cell) = row.cells.get(self.index).filter(|cell| !is_one_of(cell, &NO_VALUE)) else { return Ok(None) };
        if cell.len() > MAX_CELL_BYTES {
            return Err(format!("{} is longer than {MAX_CELL_BYTES} bytes", self.series));
        }
        self.looks_numeric |= cell.trim_matches(|char: char| char.is_ascii_digit()).len() < cell.len();
        let value = if let Some(number) = self.read_number(cell, row.separator)? {
            DeviceValue::Number(number)
        } else if is_one_of(cell, &["true", "on"]) {
            DeviceValue::OnOff(true)
        } else if is_one_of(cell, &["false", "off"]) {
            DeviceValue::OnOff(false)
        } else {
            self.first_text_line.get_or_insert(row.line);
            DeviceValue::Text(cell.as_ref().into())
        };
        Ok(Some(value))
    }

    fn read_number(&mut self, cell: &str, separator: u8) -> Result<Option<f64>, String> {
        let mark = cell.chars().find(|char| matches!(char, '.' | ','));
        let has_comma = mark == Some(',');
        let parsed = if has_comma { cell.replace(',', ".").parse::<f64>() } else { cell.parse() };
        let Some(number) = parsed.ok().filter(|number| number.is_finite()) else { return Ok(None) };
        self.decimal_mark = self.decimal_mark.or(mark);
        if (has_comma && separator == b',') || (mark.is_some() && mark != self.decimal_mark) {
            return Err(format!("'{cell}' is ambiguous; write numbers as 1234.5, without thousands separators"));
        }
        Ok(Some(number))
    }

    /// A comparison with a text such as `21 °C` is silently false.
    fn warning(&self) -> Option<String> {
        let line = self.first_text_line.filter(|_| self.looks_numeric)?;
        Some(format!("line {line}: {} is read as text; write a number as 1234.5, without a unit", self.series))
    }
}
