//! Walks through the rows of all tables in a file, and assigns each cell to its series.
//!
//! Series are numbered in the order of their first cell, so two walks through one file number them alike.

use std::collections::{BTreeMap, BTreeSet};

use super::cells::{Cell, MAX_CELL_BYTES};
use super::header::{has_time, is_annotation, is_header};
use super::labels::{self, Label};
use super::layout::{Annotations, Hints, Layout, PossibleLabels};
use super::numbers::is_digits;
use super::rows::{MAX_COLUMNS, RowReader, quote};
use super::series::Series;
use super::times::WrittenTime;
use super::units;

const MAX_SERIES: usize = 10_000;
const GROUP_BY_ADVICE: &str = "; name the columns that tell its sensors apart with --group-by";

/// A column of values, which several tables can share.
struct ValueColumn {
    index: usize,
    id: usize,
    /// From a row of units below the header.
    unit: String,
    is_generic: bool,
}

/// A cell of the current row that is not empty.
pub(super) struct ValueCell<'a> {
    pub(super) series: usize,
    pub(super) text: &'a str,
    /// From a column of units.
    pub(super) unit: &'a str,
}

pub(super) struct Records<'a> {
    pub(super) row: RowReader<'a>,
    header_line: usize,
    hints: Hints<'a>,
    /// `None` before the first row of data.
    layout: Option<Layout>,
    columns: Vec<ValueColumn>,
    /// By the header, and by how many columns before it have the same one.
    column_ids: BTreeMap<(String, usize), usize>,
    /// Each set of labels is a sensor. The key has the names and cells of the label columns.
    sensor_ids: BTreeMap<String, usize>,
    sensor_labels: Vec<Vec<Label>>,
    sensor_key: String,
    /// The sensor of the current row.
    pub(super) sensor: usize,
    /// By the sensor and the column's id.
    series_ids: BTreeMap<(usize, usize), usize>,
    series_names: BTreeSet<String>,
    pub(super) series: Vec<Series>,
    /// For each cell of the current row that is not empty: its position in `columns`, and its series.
    filled: Vec<(usize, usize)>,
    pub(super) possible_labels: Option<PossibleLabels>,
    /// Whether all rows so far have had every column. `None` before the first.
    has_full_rows: Option<bool>,
}

impl<'a> Records<'a> {
    pub(super) fn new(start: RowReader<'a>, header_line: usize, hints: Hints<'a>) -> Self {
        Self {
            row: start,
            header_line,
            hints,
            layout: None,
            columns: Vec::new(),
            column_ids: BTreeMap::new(),
            sensor_ids: BTreeMap::new(),
            sensor_labels: Vec::new(),
            sensor_key: String::new(),
            sensor: 0,
            series_ids: BTreeMap::new(),
            series_names: BTreeSet::new(),
            series: Vec::new(),
            filled: Vec::new(),
            possible_labels: None,
            has_full_rows: None,
        }
    }

    /// The layout of the current row.
    pub(super) fn layout(&self) -> &Layout {
        self.layout.as_ref().expect("invariant: a row of data has been read")
    }

    /// Moves to the next row of data, and returns its time.
    pub(super) fn advance(&mut self) -> Result<Option<WrittenTime>, String> {
        let mut annotations = Annotations::default();
        let mut new_header: Option<Vec<String>> = None;
        let mut unit_row = Vec::new();
        while self.row.advance()? {
            let row = &self.row;
            if is_annotation(row) {
                annotations.add(row);
                continue;
            }
            if row.line == self.header_line {
                new_header = Some(row.owned_cells());
                continue;
            }
            if row.line < self.header_line || (row.cell(0).starts_with("# ") && !has_time(row)) {
                continue;
            }
            if let Some(header) = new_header.take() {
                if is_header(row) {
                    new_header = Some(row.owned_cells());
                    continue;
                }
                if unit_row.is_empty() && self.is_unit_row() {
                    unit_row = row.owned_cells();
                    new_header = Some(header);
                    continue;
                }
                self.start_table(header, &annotations, &unit_row)?;
            }
            match self.layout().time.read(&self.row, self.hints.options) {
                Ok(time) => return self.assign_cells().map(|()| Some(time)),
                Err(_) if is_header(&self.row) || self.row.cells == self.layout().header => {
                    new_header = Some(self.row.owned_cells());
                }
                Err(reason) => return Err(reason),
            }
        }
        Ok(None)
    }

    fn is_unit_row(&self) -> bool {
        let is_word = |text: &str| {
            let is_value = matches!(Cell::parse(text, self.hints.options), Cell::Number(_) | Cell::OnOff(_));
            !is_value && !text.starts_with(|char: char| char.is_ascii_digit())
        };
        let cells = &self.row.cells;
        cells.iter().all(|cell| is_word(cell))
            && cells.iter().any(|cell| cell == "-" || units::is_known(unbracketed(cell)))
    }

    fn start_table(
        &mut self,
        header: Vec<String>,
        annotations: &Annotations,
        unit_row: &[String],
    ) -> Result<(), String> {
        // InfluxDB 1 repeats the header for each series.
        if annotations.is_empty() && self.layout.as_ref().is_some_and(|layout| layout.header == header) {
            return Ok(());
        }
        let layout = Layout::new(header, annotations, &self.row, self.hints)?;
        let mut occurrences = BTreeMap::new();
        self.columns.clear();
        for &index in &layout.values {
            let name = &layout.header[index];
            let unit = unit_row.get(index).map_or("", |unit| unbracketed(unit));
            if name.len().max(unit.len()) > MAX_CELL_BYTES {
                return Err(format!("the column {} has a name of more than {MAX_CELL_BYTES} bytes", quote(name)));
            }
            let occurrence: &mut usize = occurrences.entry(name).or_default();
            let next_id = self.column_ids.len();
            let id = *self.column_ids.entry((name.clone(), *occurrence)).or_insert(next_id);
            *occurrence += 1;
            let is_generic = labels::is_generic_value(units::split_header(name).0);
            let unit = if unit == "-" { "" } else { unit };
            self.columns.push(ValueColumn { index, id, unit: unit.to_owned(), is_generic });
        }
        if self.column_ids.len() > MAX_COLUMNS {
            return Err(format!("has more than {MAX_COLUMNS} columns"));
        }
        if self.possible_labels.is_none() {
            self.possible_labels.clone_from(&layout.possible_labels);
        }
        self.layout = Some(layout);
        Ok(())
    }

    fn assign_cells(&mut self) -> Result<(), String> {
        self.check_width()?;
        self.check_end()?;
        self.find_sensor()?;
        self.filled.clear();
        let present = self.columns.partition_point(|column| column.index < self.row.cells.len());
        for position in 0..present {
            let column = &self.columns[position];
            if self.row.cell(column.index).is_empty() {
                continue;
            }
            let series = match self.series_ids.get(&(self.sensor, column.id)) {
                Some(series) => *series,
                None => self.add_series(position)?,
            };
            self.filled.push((position, series));
        }
        Ok(())
    }

    /// A file that was cut off can end in a part of a number.
    fn check_end(&mut self) -> Result<(), String> {
        let is_full = self.row.cells.len() >= self.layout().header.len();
        let has_value = self.row.cells.len() > 1;
        if !is_full && has_value && self.row.is_unterminated && self.has_full_rows == Some(true) {
            return Err(
                "is incomplete, so the file may be cut off; delete this line, or end it with a line break".into()
            );
        }
        self.has_full_rows = Some(is_full && self.has_full_rows != Some(false));
        Ok(())
    }

    /// A decimal comma between commas would move the cells after it.
    fn check_width(&self) -> Result<(), String> {
        let header = &self.layout().header;
        let ends_in_comma = self.row.separator == b',' && header.last().is_some_and(String::is_empty);
        let is_extra = |(index, cell): (usize, &str)| {
            !cell.is_empty() && (index >= header.len() || (ends_in_comma && is_digits(cell)))
        };
        let mut last_cells = self.row.cells.iter().map(AsRef::as_ref).enumerate().skip(header.len() - 1);
        if last_cells.any(is_extra) {
            return Err("has more cells than the header; with decimal commas, separate the cells with ;".to_owned());
        }
        Ok(())
    }

    fn find_sensor(&mut self) -> Result<(), String> {
        let Self { layout, row, sensor_key, .. } = self;
        let columns = layout.iter().flat_map(|layout| &layout.labels);
        let cells = columns.map(|column| match row.cell(column.index) {
            "" => (column.name.as_str(), column.default.as_str()),
            text => (column.name.as_str(), text),
        });
        let cells = cells.filter(|(_, text)| !text.is_empty());
        sensor_key.clear();
        for (name, text) in cells.clone() {
            sensor_key.extend([name, "\0", text, "\0"]);
            if sensor_key.len() > MAX_CELL_BYTES {
                return Err(format!("names its sensor with more than {MAX_CELL_BYTES} bytes{GROUP_BY_ADVICE}"));
            }
        }
        if let Some(sensor) = self.sensor_ids.get(sensor_key) {
            self.sensor = *sensor;
            return Ok(());
        }
        if self.sensor_labels.len() == MAX_SERIES {
            return Err(too_many_series());
        }
        self.sensor = self.sensor_labels.len();
        self.sensor_ids.insert(sensor_key.clone(), self.sensor);
        let mut labels = Vec::new();
        cells.for_each(|(name, text)| labels::push(name, text, &mut labels));
        self.sensor_labels.push(labels);
        Ok(())
    }

    fn add_series(&mut self, position: usize) -> Result<usize, String> {
        let id = self.series.len();
        if id == MAX_SERIES {
            return Err(too_many_series());
        }
        let column = &self.columns[position];
        let header = &self.layout().header[column.index];
        let mut series = Series::new(header, &column.unit, &self.sensor_labels[self.sensor]);
        while !self.series_names.insert(series.name.clone()) {
            series.name = format!("{} #{}", series.name, id + 1);
        }
        self.series_ids.insert((self.sensor, column.id), id);
        self.series.push(series);
        Ok(id)
    }

    pub(super) fn cells(&self) -> impl Iterator<Item = ValueCell<'_>> {
        let row_unit = self.layout().unit.map_or("", |index| self.row.cell(index));
        self.filled.iter().map(move |&(position, series)| {
            let column = &self.columns[position];
            ValueCell { series, text: self.row.cell(column.index), unit: if column.is_generic { row_unit } else { "" } }
        })
    }
}

fn too_many_series() -> String {
    format!("has more than {MAX_SERIES} series{GROUP_BY_ADVICE}")
}

fn unbracketed(unit: &str) -> &str {
    unit.trim_matches(['(', ')', '[', ']'])
}
