//! Finds the last reading of some series before a time, however long ago that was.

use std::collections::BTreeMap;
use std::time::Instant;

use tidegate_store::chunk::{Chunk, ChunkError, Position, Summary};
use tidegate_store::{Snapshot, StoreError};

use super::series_set::{SeriesName, SeriesSet};
use crate::devices::settings::ValueSettings;
use crate::history::chunk_cursor::{ChunkCursor, ChunkEntry};
use crate::history::rows::search_rows_until;
use crate::history::selection::Selection;

/// The newest number that a search has found for one series.
pub struct LatestReading {
    pub(super) position: Position,
    pub(super) number: f64,
    /// Empty if the reading has none.
    pub unit: String,
}

/// The best readings that a search has seen.
#[derive(Default)]
pub struct LatestReadings {
    /// By the index of the value.
    pub by_value: BTreeMap<usize, LatestReading>,
    /// If set, the search passes over this number and over 0.
    skipped: Option<f64>,
    /// If set, the search passes over the readings that have no unit under these settings.
    unit_settings: Option<ValueSettings>,
}

impl LatestReadings {
    fn is_wanted(&self, number: f64) -> bool {
        self.skipped.is_none_or(|skipped| number != skipped && number != 0.0)
    }

    fn is_wanted_unit(&self, declared: &str) -> bool {
        self.unit_settings.as_ref().is_none_or(|settings| !settings.unit_of(declared).is_empty())
    }

    /// Whether no reading up to `position` can replace the one that has been found.
    fn is_settled(&self, value: usize, position: Position) -> bool {
        self.by_value.get(&value).is_some_and(|known| known.position >= position)
    }

    fn are_settled(&self, series: &SeriesSet, position: Position) -> bool {
        series.entries().iter().all(|(_, value)| self.is_settled(*value, position))
    }

    fn offer(&mut self, value: usize, position: Position, number: f64, unit: &str) {
        let is_wanted = self.is_wanted(number) && self.is_wanted_unit(unit);
        if is_wanted && self.by_value.get(&value).is_none_or(|known| known.position <= position) {
            self.by_value.insert(value, LatestReading { position, number, unit: unit.to_owned() });
        }
    }
}

/// A search that can continue in another snapshot. Measurements only move from rows to chunks, so searching all rows
/// first misses none.
pub struct LatestSearch {
    series: SeriesSet,
    end_ms: i64,
    /// `None` once the rows have been searched.
    rows: Option<Selection>,
    chunks: Selection,
    /// The results so far, which are final only once the search has ended.
    pub found: LatestReadings,
    /// The newest damaged chunk that may hide a later reading.
    pub(super) damaged: Option<ChunkEntry>,
}

impl LatestSearch {
    /// Prepares a search among the readings before `end_ms`, which is exclusive.
    pub fn new(device: u64, series: SeriesSet, end_ms: i64) -> Self {
        let chunks = Selection::of_source(device).between(0, end_ms - 1).newest_first();
        Self { series, end_ms, rows: Some(chunks.clone()), chunks, found: LatestReadings::default(), damaged: None }
    }

    /// Searches for the last reading before a counter changed to `number`. Readings of 0 are no change.
    pub(super) fn for_counter(device: u64, series: SeriesSet, end_ms: i64, number: f64) -> Self {
        let mut search = Self::new(device, series, end_ms);
        search.found.skipped = Some(number);
        search
    }

    /// Searches for the last reading of a series whose unit is known.
    pub fn for_unit(device: u64, name: SeriesName, settings: ValueSettings) -> Self {
        let mut search = Self::new(device, SeriesSet::of(name, 0), i64::MAX);
        search.found.unit_settings = Some(settings);
        search
    }

    /// Returns whether the search has finished.
    pub fn advance(&mut self, snapshot: &Snapshot, deadline: Instant) -> Result<bool, StoreError> {
        Ok(self.search_rows(snapshot, deadline)? && self.search_chunks(snapshot, deadline)?)
    }

    fn search_rows(&mut self, snapshot: &Snapshot, deadline: Instant) -> Result<bool, StoreError> {
        search_rows_until(snapshot, &mut self.rows, deadline, |row| {
            self.series.for_each_reading(row, &mut |value, reading| {
                self.found.offer(value, row.position, reading.number, &reading.unit);
            });
            !self.found.are_settled(&self.series, row.position)
        })
    }

    fn search_chunks(&mut self, snapshot: &Snapshot, deadline: Instant) -> Result<bool, StoreError> {
        let mut chunks = ChunkCursor::new(snapshot, &self.chunks)?;
        while let Some(chunk) = chunks.next()? {
            if self.found.are_settled(&self.series, chunk.last) {
                break;
            }
            if chunk.last.time_ms < self.end_ms
                && let Some(summary) = chunk.summary(snapshot)?
                && !self.needs_readings(&summary, chunk.last)
            {
                for series in &summary.series {
                    let last = series.statistics.last;
                    let position = Position { time_ms: last.time_ms, id: series.last_id };
                    for value in self.series.values_of(series.name()) {
                        self.found.offer(value, position, last.number, &series.unit);
                    }
                }
            } else if chunk.open(snapshot)?.and_then(|data| chunk.intact(self.search_readings(&data))).is_none() {
                self.damaged.get_or_insert(chunk);
            }
            self.chunks.resume_after(chunk.first);
            if Instant::now() >= deadline {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A summary has only the position of a series' last reading, and an earlier one may be wanted.
    fn needs_readings(&self, summary: &Summary, last: Position) -> bool {
        summary.series.iter().any(|series| {
            let statistics = &series.statistics;
            let may_hide_number = !self.found.is_wanted(statistics.last.number) && statistics.min < statistics.max;
            let may_hide_unit = !self.found.is_wanted_unit(&series.unit) && series.has_one_unit != Some(true);
            (may_hide_number || may_hide_unit)
                && self.series.values_of(series.name()).any(|value| !self.found.is_settled(value, last))
        })
    }

    fn search_readings(&mut self, chunk: &Chunk) -> Result<(), ChunkError> {
        for (name, value) in self.series.entries() {
            let readings = chunk.series(name.borrowed())?;
            let end = readings.times().partition_point(|time_ms| *time_ms < self.end_ms);
            let is_wanted = |index: &usize| {
                self.found.is_wanted(readings.point(*index).number) && self.found.is_wanted_unit(readings.unit(*index))
            };
            if let Some(index) = (0..end).rfind(is_wanted) {
                let point = readings.point(index);
                let position = Position { time_ms: point.time_ms, id: chunk.ids()?[readings.row(index)] };
                self.found.offer(*value, position, point.number, readings.unit(index));
            }
        }
        Ok(())
    }
}
