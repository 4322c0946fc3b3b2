//! Splits a body into a template and cells, and puts them together again.
//!
//! A template is the body with a control character, which JSON never contains, in place of each part that may change:
//!
//! | byte | stands for |
//! |---|---|
//! | 1 | a cell that is a number |
//! | 2 | any other cell: a string with its quotes, `true`, `false` or `null` |
//! | 3 | the row's time as `2021-09-03T14:29:01.664`, in the zone that follows as `Z` or `+02:00` |
//!
//! Names, types and units stay in the template. So the template alone tells which series a row has, and the parser of
//! ordinary bodies can find them.

use std::sync::Arc;

use serde::de::IgnoredAny;
use tidegate_base::json::{InvalidInput, JsonField};
use tidegate_base::reading::ValueName;
use tidegate_base::time::timestamps;
use tidegate_base::{json, reading};

use super::column::ColumnCell;
use super::decimal::PlainDecimal;
use super::row::{MAX_KIND_BYTES, MAX_ROW_BYTES, RowFilter};
use super::wire::{self, ChunkError, WireReader, ensure};

const NUMBER_HOLE: u8 = 1;
const OTHER_HOLE: u8 = 2;
const TIME_HOLE: u8 = 3;
const LOCAL_TIME_BYTES: usize = "2021-09-03T14:29:01.664".len();

/// A cell as it was found in a body.
pub(super) enum BodyCell<'a> {
    Number(PlainDecimal),
    Text(&'a str),
}

/// The parts of one body. The buffers are reused for the next.
#[derive(Default)]
pub(super) struct SplitBody<'a> {
    pub(super) template: String,
    pub(super) cells: Vec<BodyCell<'a>>,
    local_time: Vec<u8>,
}

impl<'a> SplitBody<'a> {
    /// Returns `None` for a body that cannot be sealed.
    pub(super) fn split(&mut self, body: &'a [u8], time_ms: i64) -> Option<()> {
        if body.len() > MAX_ROW_BYTES || find_holes(body).next().is_some() {
            return None;
        }
        let text = std::str::from_utf8(body).ok()?;
        self.template.clear();
        self.cells.clear();
        let mut name = "";
        let mut copied = 0;
        let mut end = 0;
        while end < body.len() {
            let start = end;
            let (marker, hole) = match body[start] {
                b'"' => {
                    end += json::literal_len(&body[start..]);
                    let literal = &text[start..end];
                    if body[end..].trim_ascii_start().starts_with(b":") {
                        name = literal;
                        continue;
                    }
                    // A name with an escape may be another spelling of `unit`.
                    if matches!(name, "\"unit\"" | "\"type\"") || name.contains('\\') {
                        continue;
                    }
                    if self.starts_with_time(&body[start + 1..end], time_ms) {
                        (TIME_HOLE, start + 1..start + 1 + LOCAL_TIME_BYTES)
                    } else {
                        self.cells.push(BodyCell::Text(literal));
                        (OTHER_HOLE, start..end)
                    }
                }
                b'-' | b'0'..=b'9' => {
                    end += json::scalar_len(&body[start..]);
                    self.cells.push(parse_number(&text[start..end])?);
                    (NUMBER_HOLE, start..end)
                }
                b't' | b'f' | b'n' => {
                    end += json::scalar_len(&body[start..]);
                    self.cells.push(BodyCell::Text(&text[start..end]));
                    (OTHER_HOLE, start..end)
                }
                _ => {
                    end += 1;
                    continue;
                }
            };
            self.template.push_str(&text[copied..hole.start]);
            self.template.push(marker.into());
            copied = hole.end;
        }
        self.template.push_str(&text[copied..]);
        Some(())
    }

    fn starts_with_time(&mut self, text: &[u8], time_ms: i64) -> bool {
        let Some((local_time, zone)) = text.split_at_checked(LOCAL_TIME_BYTES) else { return false };
        self.local_time.clear();
        write_local_time(time_ms, zone, &mut self.local_time);
        self.local_time == local_time
    }
}

fn parse_number(text: &str) -> Option<BodyCell<'_>> {
    match PlainDecimal::parse(text) {
        Some(number) => Some(BodyCell::Number(number)),
        None => json::number(text, "").is_ok().then_some(BodyCell::Text(text)),
    }
}

/// Appends the time at the offset that `zone` starts with, or else in UTC.
fn write_local_time(time_ms: i64, zone: &[u8], out: &mut Vec<u8>) {
    let two_digits = |tens: u8, ones: u8| i64::from(tens - b'0') * 10 + i64::from(ones - b'0');
    let offset_minutes = match *zone {
        [sign @ (b'+' | b'-'), h1, h2, b':', m1, m2, ..] if [h1, h2, m1, m2].iter().all(u8::is_ascii_digit) => {
            let minutes = two_digits(h1, h2) * 60 + two_digits(m1, m2);
            if sign == b'-' { -minutes } else { minutes }
        }
        _ => 0,
    };
    let end = out.len() + LOCAL_TIME_BYTES;
    timestamps::write(time_ms.saturating_add(offset_minutes * 60_000), out);
    out.truncate(end);
}

fn find_holes(template: &[u8]) -> impl Iterator<Item = usize> {
    memchr::memchr3_iter(NUMBER_HOLE, OTHER_HOLE, TIME_HOLE, template)
}

/// Turns a template into a JSON object, with 0 for numbers and `other` for other cells. Also returns their offsets.
fn example_object(template: &str, other: &str) -> (String, Vec<usize>) {
    let mut object = String::from("{");
    let mut cell_offsets = Vec::new();
    let mut copied = 0;
    for hole in find_holes(template.as_bytes()) {
        object.push_str(&template[copied..hole]);
        copied = hole + 1;
        let marker = template.as_bytes()[hole];
        if marker != TIME_HOLE {
            cell_offsets.push(object.len());
            object.push_str(if marker == NUMBER_HOLE { "0" } else { other });
        }
    }
    object.extend([&template[copied..], "}"]);
    (object, cell_offsets)
}

/// Returns a hash of the JSON path of each cell, or `None` if rows with this template cannot be sealed.
pub(super) fn cell_paths(template: &str) -> Option<Vec<u64>> {
    let (object, _) = example_object(template, "null");
    serde_json::from_str::<IgnoredAny>(&object).ok()?;
    check_series_are_unambiguous(&object).ok()?;
    let (only_numbers, cell_offsets) = example_object(template, "0");
    let paths: Vec<u64> = json::find_numbers(&only_numbers).iter().map(|number| number.path).collect();
    (paths.len() == cell_offsets.len()).then_some(paths)
}

/// Filters on unsealed rows find series with SQLite, which takes the first of repeated `value` fields and ends names
/// at a NUL. Readings use the last field. Bodies on which the two disagree are not sealed, so that one list of series
/// serves both.
fn check_series_are_unambiguous(object: &str) -> Result<(), InvalidInput> {
    json::for_each_object(object, |fragment, reader| {
        reader.for_each_object(|series, fields| {
            let mut is_sql_series = None;
            let mut is_reading = false;
            fields.read_all(|JsonField { name, raw }| {
                if name == "value" || name.starts_with("value\0") {
                    is_sql_series.get_or_insert(raw == "0");
                }
                if name == "value" {
                    is_reading = raw == "0" && fragment != "source";
                }
            })?;
            if is_sql_series.unwrap_or(false) != is_reading {
                return Err(InvalidInput::new(&series, "is ambiguous"));
            }
            Ok(())
        })
    })
}

/// A series that all rows of a shape have.
#[derive(Debug)]
pub(super) struct ShapeSeries {
    fragment: Arc<str>,
    series: Box<str>,
    pub(super) unit: Arc<str>,
    /// The index of its number among the cells of a row.
    pub(super) cell: usize,
}

impl ShapeSeries {
    pub(super) fn name(&self) -> ValueName<'_> {
        ValueName { fragment: &self.fragment, series: &self.series }
    }
}

/// What rows that differ only in their cells and time have in common.
#[derive(Debug)]
pub(super) struct RowShape {
    pub(super) kind: Box<str>,
    pub(super) template: Box<[u8]>,
    /// The column of each cell.
    pub(super) columns: Vec<usize>,
    /// In the order of their cells.
    pub(super) series: Vec<ShapeSeries>,
}

impl RowShape {
    pub(super) fn write(kind: &str, template: &str, columns: &[usize], out: &mut Vec<u8>) {
        wire::write_section(kind.as_bytes(), out);
        wire::write_section(template.as_bytes(), out);
        let mut previous = 0;
        for &column in columns {
            wire::write_signed(column as i64 - previous, out);
            previous = column as i64;
        }
    }

    pub(super) fn read(reader: &mut WireReader<'_>, column_count: usize) -> Result<Self, ChunkError> {
        let kind = reader.text()?;
        let template = reader.text()?;
        ensure(kind.len() <= MAX_KIND_BYTES && template.len() <= MAX_ROW_BYTES)?;
        let (object, cell_offsets) = example_object(template, "null");
        let mut columns = Vec::with_capacity(cell_offsets.len());
        let mut column = 0;
        for _ in &cell_offsets {
            column = reader.signed()?.wrapping_add(column);
            columns.push(wire::to_index(column, column_count)?);
        }
        let series = find_series(&object, &cell_offsets).map_err(|_| ChunkError::Malformed)?;
        Ok(Self { kind: kind.into(), template: template.as_bytes().into(), columns, series })
    }

    /// A JSON object with this shape, and the offset of each cell in it.
    pub(super) fn example(&self) -> (String, Vec<usize>) {
        example_object(&String::from_utf8_lossy(&self.template), "null")
    }

    pub(super) fn matches(&self, filter: &RowFilter<'_>) -> bool {
        filter.accepts_kind(&self.kind)
            && (!filter.requires_series() || self.series.iter().any(|series| filter.accepts_series(series.name())))
    }

    /// Fills the holes, starting with the first of `cells`.
    pub(super) fn body(&self, time_ms: i64, cells: &[ColumnCell], texts: &[Box<str>]) -> Result<Vec<u8>, ChunkError> {
        const TYPICAL_CELL_BYTES: usize = 8;
        let mut body =
            Vec::with_capacity(self.template.len() + LOCAL_TIME_BYTES + self.columns.len() * TYPICAL_CELL_BYTES);
        let mut cells = cells.iter();
        let mut copied = 0;
        for hole in find_holes(&self.template) {
            body.extend_from_slice(&self.template[copied..hole]);
            copied = hole + 1;
            if self.template[hole] == TIME_HOLE {
                write_local_time(time_ms, &self.template[copied..], &mut body);
            } else {
                cells.next().ok_or(ChunkError::Malformed)?.write_text(texts, &mut body);
            }
            ensure(body.len() <= MAX_ROW_BYTES)?;
        }
        body.extend_from_slice(&self.template[copied..]);
        Ok(body)
    }
}

fn find_series(object: &str, cell_offsets: &[usize]) -> Result<Vec<ShapeSeries>, InvalidInput> {
    let mut found = Vec::new();
    let mut fragment = Arc::<str>::default();
    reading::for_each_value(object, |value| {
        let offset = value.text.as_ptr().addr() - object.as_ptr().addr();
        let cell = cell_offsets.binary_search(&offset).map_err(|_| InvalidInput::new("value", "is not a cell"))?;
        // Thousands of series may share one long fragment name.
        if *fragment != *value.name.fragment {
            fragment = value.name.fragment.into();
        }
        let series = value.name.series.into();
        found.push(ShapeSeries { fragment: Arc::clone(&fragment), series, unit: value.unit.into(), cell });
        Ok(())
    })?;
    Ok(found)
}
