//! Finds the last reading of some series before a time, however long ago that was.

use std::collections::BTreeMap;
use std::time::Instant;

use super::series_set::SeriesSet;
use crate::core::history::chunk_cursor::{ChunkCursor, ChunkEntry};
use crate::core::history::rows::for_each_row;
use crate::core::history::selection::Selection;
use crate::store::chunk::{Chunk, ChunkError, Position};
use crate::store::{Snapshot, StoreError};

pub(crate) struct LatestReading {
    pub(super) position: Position,
    pub(super) number: f64,
    pub(crate) unit: String,
}

/// A search that can continue in another snapshot. Measurements only move from rows to chunks, so searching all rows
/// first misses none.
pub(crate) struct LatestSearch {
    series: SeriesSet,
    end_ms: i64,
    /// `None` once the rows have been searched.
    rows: Option<Selection>,
    chunks: Selection,
    /// By the index of the value.
    pub(crate) found: BTreeMap<usize, LatestReading>,
    /// The newest damaged chunk that may hide a later reading.
    pub(super) damaged: Option<ChunkEntry>,
}

impl LatestSearch {
    pub(crate) fn new(device: u64, series: SeriesSet, end_ms: i64) -> Self {
        let chunks = Selection::of_source(device).between(0, end_ms - 1).newest_first();
        Self { series, end_ms, rows: Some(chunks.clone()), chunks, found: BTreeMap::new(), damaged: None }
    }

    /// Returns whether the search has finished.
    pub(crate) fn advance(&mut self, snapshot: &Snapshot, deadline: Instant) -> Result<bool, StoreError> {
        Ok(self.search_rows(snapshot, deadline)? && self.search_chunks(snapshot, deadline)?)
    }

    fn search_rows(&mut self, snapshot: &Snapshot, deadline: Instant) -> Result<bool, StoreError> {
        let Some(selection) = &mut self.rows else { return Ok(true) };
        let mut is_paused = false;
        for_each_row(snapshot, &selection.clone(), &mut |row| {
            self.series.for_each_reading(&row, &mut |value, reading| {
                keep_later(&mut self.found, value, row.position, reading.number, &reading.unit);
            });
            selection.resume_after(row.position);
            if self.found.len() == self.series.entries().len() {
                return Ok(false);
            }
            is_paused = Instant::now() >= deadline;
            Ok(!is_paused)
        })?;
        if !is_paused {
            self.rows = None;
        }
        Ok(!is_paused)
    }

    fn search_chunks(&mut self, snapshot: &Snapshot, deadline: Instant) -> Result<bool, StoreError> {
        let mut chunks = ChunkCursor::new(snapshot, &self.chunks)?;
        while let Some(chunk) = chunks.next()? {
            let settled = self.found.values().filter(|reading| reading.position > chunk.last).count();
            if settled == self.series.entries().len() {
                break;
            }
            if chunk.last.time_ms < self.end_ms
                && let Some(summary) = chunk.summary(snapshot)?
            {
                for series in &summary.series {
                    let last = series.statistics.last;
                    let position = Position { time_ms: last.time_ms, id: series.last_id };
                    for value in self.series.values_of(series.name()) {
                        keep_later(&mut self.found, value, position, last.number, &series.unit);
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

    fn search_readings(&mut self, chunk: &Chunk) -> Result<(), ChunkError> {
        for (name, value) in self.series.entries() {
            let readings = chunk.series(name.borrowed())?;
            if let Some(index) = readings.times().iter().rposition(|time_ms| *time_ms < self.end_ms) {
                let point = readings.point(index);
                let position = Position { time_ms: point.time_ms, id: chunk.ids()?[readings.row(index)] };
                keep_later(&mut self.found, *value, position, point.number, readings.unit(index));
            }
        }
        Ok(())
    }
}

fn keep_later(found: &mut BTreeMap<usize, LatestReading>, value: usize, position: Position, number: f64, unit: &str) {
    if found.get(&value).is_none_or(|known| known.position <= position) {
        found.insert(value, LatestReading { position, number, unit: unit.to_owned() });
    }
}
