//! The decoded readings of one series. They do not keep the rest of their chunk in memory.

use std::sync::Arc;

use super::column::ColumnCell;
use super::row::MAX_BYTES;
use super::statistics::Point;
use super::wire::{ChunkError, ensure};

/// The readings of one series in one chunk, oldest first. Methods that take an index panic if it is out of range.
#[derive(Debug, Default)]
pub struct SeriesReadings {
    rows: Vec<u16>,
    times: Vec<i64>,
    numbers: Vec<f64>,
    cells: Vec<ColumnCell>,
    /// The numbers with unusual spellings, to which `cells` refer.
    texts: Vec<Box<str>>,
    text_bytes: usize,
    /// Each change of the unit, with the index of the first reading that has the new one.
    units: Vec<(usize, Arc<str>)>,
}

impl SeriesReadings {
    pub(super) fn with_capacity(capacity: usize) -> Self {
        Self {
            rows: Vec::with_capacity(capacity),
            times: Vec::with_capacity(capacity),
            numbers: Vec::with_capacity(capacity),
            cells: Vec::with_capacity(capacity),
            ..Self::default()
        }
    }

    pub(super) fn push(
        &mut self,
        row: usize,
        time_ms: i64,
        mut cell: ColumnCell,
        unit: &Arc<str>,
        chunk_texts: &[Box<str>],
    ) -> Result<(), ChunkError> {
        if self.units.last().is_none_or(|(_, last)| !Arc::ptr_eq(last, unit) && last != unit) {
            self.units.push((self.len(), Arc::clone(unit)));
        }
        self.numbers.push(cell.to_f64(chunk_texts)?);
        if let ColumnCell::Text(index) = cell {
            self.text_bytes += chunk_texts[index].len();
            ensure(self.text_bytes <= MAX_BYTES)?;
            cell = ColumnCell::Text(self.texts.len());
            self.texts.push(chunk_texts[index].clone());
        }
        self.rows.push(row as u16);
        self.times.push(time_ms);
        self.cells.push(cell);
        Ok(())
    }

    /// The number of readings.
    #[must_use]
    pub fn len(&self) -> usize {
        self.times.len()
    }

    /// Whether the chunk lacks the series.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.times.is_empty()
    }

    /// The time of each reading.
    #[must_use]
    pub fn times(&self) -> &[i64] {
        &self.times
    }

    /// The row of the chunk that contains a reading.
    #[must_use]
    pub fn row(&self, index: usize) -> usize {
        self.rows[index].into()
    }

    /// The time and number of a reading.
    #[must_use]
    pub fn point(&self, index: usize) -> Point {
        Point { time_ms: self.times[index], number: self.numbers[index] }
    }

    /// Appends the number of a reading as the sender wrote it.
    pub fn write_text(&self, index: usize, out: &mut Vec<u8>) {
        self.cells[index].write_text(&self.texts, out);
    }

    /// The unit of a reading. Empty if it has none.
    #[must_use]
    pub fn unit(&self, index: usize) -> &str {
        let changes = self.units.partition_point(|(first, _)| *first <= index);
        &self.units[changes - 1].1
    }
}
