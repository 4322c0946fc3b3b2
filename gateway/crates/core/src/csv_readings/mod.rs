//! Reads a CSV file with a column of times, and a column for each value, for imports and for trials of rules.
//!
//! The rows may be in any order, so the selected values are kept in memory and sorted. The separator and the header are
//! found by looking for the names of those values.

mod rows;

use std::collections::BTreeSet;
use std::fmt::Display;

use jiff::tz::TimeZone;
use tidegate_base::text::text_encoding::BYTE_ORDER_MARK;
use tidegate_base::time::time_input::{is_local_time, parse_time};
use tidegate_plugin::DeviceValue;

use self::rows::RowReader;

/// The header can follow a title or comments.
const MAX_HEADER_LINE: usize = 20;
/// The last two are those of InfluxDB 2 and Home Assistant.
const TIME_HEADERS: [&str; 6] = ["time", "timestamp", "datetime", "date", "_time", "last_changed"];
/// What other programs write where they have no value.
const NO_VALUE: [&str; 8] = ["", "-", "null", "nan", "na", "n/a", "#n/a", "unavailable"];
const MAX_CELL_BYTES: usize = 1_024;

/// One value at one time.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    /// Milliseconds since the epoch.
    pub time_ms: i64,
    /// An index into the list of series that comes with the samples.
    pub series: usize,
    /// The parsed content of the cell.
    pub value: DeviceValue,
}

/// The content of a file. `S` names a series.
pub struct CsvTable<S> {
    /// What the selected columns contain. [`Sample::series`] is an index into it.
    pub series: Vec<S>,
    /// Sorted by time, and never empty.
    pub samples: Vec<Sample>,
    /// For the user: columns that may not have been read as intended.
    pub warnings: Vec<String>,
    /// The names of the columns that are neither the time nor selected.
    pub ignored_columns: Vec<String>,
    /// Whether any time depends on the caller's time zone.
    pub has_local_times: bool,
}

/// Which columns to read, and how many values.
pub struct ColumnSelection<'a, S> {
    /// Returns the series that a column's name means, or `None` to ignore the column.
    pub series_named: &'a dyn Fn(&str) -> Option<S>,
    /// Completes the error "has no header".
    pub expected_header: &'a str,
    /// A file with more selected values is refused.
    pub max_samples: usize,
    /// Tells the user where `max_samples` comes from.
    pub limit_origin: &'static str,
}

/// Reads the selected columns. Times without an offset are in `zone`. An error after the header has a line number.
pub fn parse<S: Clone + Ord + Display>(
    text: &str,
    selection: &ColumnSelection<'_, S>,
    zone: &TimeZone,
) -> Result<CsvTable<S>, String> {
    let mut reader =
        find_header(text, selection).ok_or_else(|| format!("has no header {}", selection.expected_header))?;
    read_table(&mut reader, selection, zone).map_err(|reason| format!("line {}: {reason}", reader.line))
}

/// Returns a reader whose current row is the header.
fn find_header<'a, S>(text: &'a str, selection: &ColumnSelection<'_, S>) -> Option<RowReader<'a>> {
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

fn is_one_of(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| word.eq_ignore_ascii_case(text))
}

fn read_table<S: Clone + Ord + Display>(
    reader: &mut RowReader<'_>,
    selection: &ColumnSelection<'_, S>,
    zone: &TimeZone,
) -> Result<CsvTable<S>, String> {
    let ColumnSelection { max_samples, limit_origin, .. } = *selection;
    let width = reader.cells.len();
    let time_index = find_time_column(reader)?;
    let mut columns = find_value_columns(reader, selection)?;
    let ignored_columns = find_ignored_columns(reader, time_index, selection);
    let is_utc = says_utc(&reader.cells[time_index]);
    let zone = if is_utc { &TimeZone::UTC } else { zone };
    let mut has_local_times = false;
    let mut samples: Vec<Sample> = Vec::new();
    let mut row_values = Vec::new();
    let mut time_ms = 0;
    while reader.advance()? {
        if reader.cells.iter().skip(width).any(|cell| !cell.is_empty()) {
            return Err("has more cells than the header; with decimal commas, separate the cells with ;".to_owned());
        }
        let mut earliest_ms = time_ms;
        for (series, column) in columns.iter_mut().enumerate() {
            let Some(value) = column.read(reader)? else { continue };
            // When the clocks go back, hourly rows repeat a local time. With equal values, a row may be a duplicate.
            if let Some(last) = column.last_sample.map(|index| &samples[index]).filter(|last| last.value != value) {
                earliest_ms = earliest_ms.max(last.time_ms + 1);
            }
            row_values.push((series, value));
        }
        let time_text = reader.cells.get(time_index).map_or("", |cell| cell);
        time_ms = parse_time(time_text, zone, earliest_ms)?;
        has_local_times = has_local_times || (!is_utc && is_local_time(time_text));
        for (series, value) in row_values.drain(..) {
            columns[series].last_sample = Some(samples.len());
            samples.push(Sample { time_ms, series, value });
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
    let series = columns.into_iter().map(|column| column.series).collect();
    Ok(CsvTable { series, samples, warnings, ignored_columns, has_local_times })
}

/// Recognizes headers such as `Time (UTC)` and `time_utc`, but not `Time (UTC+1)`.
fn says_utc(time_header: &str) -> bool {
    time_header.trim_end_matches([')', ']']).to_ascii_lowercase().ends_with("utc")
}

fn find_ignored_columns<S>(
    header: &RowReader<'_>,
    time_index: usize,
    selection: &ColumnSelection<'_, S>,
) -> Vec<String> {
    let others = header.cells.iter().enumerate().filter(|(index, name)| *index != time_index && !name.is_empty());
    others.filter(|(_, name)| (selection.series_named)(name).is_none()).map(|(_, name)| name.to_string()).collect()
}

fn find_time_column(header: &RowReader<'_>) -> Result<usize, String> {
    let mut named = (0..header.cells.len()).filter(|index| is_one_of(&header.cells[*index], &TIME_HEADERS));
    let first = named.next();
    if named.next().is_some() {
        return Err("has several columns for the time; put the date and the time into one".to_owned());
    }
    Ok(first.unwrap_or_default())
}

fn find_value_columns<S: Clone + Ord + Display>(
    header: &RowReader<'_>,
    selection: &ColumnSelection<'_, S>,
) -> Result<Vec<ValueColumn<S>>, String> {
    let mut columns = Vec::new();
    let mut seen = BTreeSet::new();
    for (index, name) in header.cells.iter().enumerate() {
        let Some(series) = (selection.series_named)(name) else { continue };
        if !seen.insert(series.clone()) {
            return Err(format!("has two columns for {series}"));
        }
        columns.push(ValueColumn::new(index, series));
    }
    Ok(columns)
}

struct ValueColumn<S> {
    index: usize,
    series: S,
    decimal_mark: Option<char>,
    /// Whether a cell is a number, or ends or starts like one.
    looks_numeric: bool,
    first_text_line: Option<usize>,
    /// The index of the column's last sample.
    last_sample: Option<usize>,
    has_integers: bool,
    /// Whether a number, such as `1.5`, rules out that the mark is a thousands separator.
    has_clear_decimals: bool,
}

impl<S: Display> ValueColumn<S> {
    fn new(index: usize, series: S) -> Self {
        Self {
            index,
            series,
            decimal_mark: None,
            looks_numeric: false,
            first_text_line: None,
            last_sample: None,
            has_integers: false,
            has_clear_decimals: false,
        }
    }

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
        self.has_integers |= mark.is_none();
        if let Some(mark) = mark.filter(|_| !self.has_clear_decimals) {
            self.has_clear_decimals = separator == b',' || !may_separate_thousands(cell, mark);
        }
        Ok(Some(number))
    }

    fn warning(&self) -> Option<String> {
        let series = &self.series;
        // A comparison with a text such as `21 °C` is silently false.
        if let Some(line) = self.first_text_line.filter(|_| self.looks_numeric) {
            return Some(format!("line {line}: {series} is read as text; write a number as 1234.5, without a unit"));
        }
        let mark = self.decimal_mark.filter(|_| self.has_integers && !self.has_clear_decimals)?;
        Some(format!("in {series}, '{mark}' is read as a decimal mark; if it separates thousands, remove it"))
    }
}

fn may_separate_thousands(number: &str, mark: char) -> bool {
    let Some((before, after)) = number.trim_start_matches('-').split_once(mark) else { return false };
    (1..=3).contains(&before.len()) && !before.starts_with('0') && after.len() == 3
}
