//! Applies [`max_silence_ms`] to stored readings.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_store::chunk::{Chunk, ChunkError, Position, SeriesStatistics};
use tidegate_store::{Snapshot, StoreError};

use super::average::GapEvent;
use super::page::{EntryData, HistoryPage};
use super::series_set::{SeriesName, SeriesSet};
use crate::current_values::cadence::{
    MAX_READINGS, MAX_SPAN_MS, MIN_SILENCE_MS, PAUSE_FACTOR, SilenceBound, max_silence_ms,
};
use crate::history::chunk_cursor::ChunkCursor;
use crate::history::rows::search_rows_until;
use crate::history::selection::Selection;

/// The newest readings of one series that a search has seen.
#[derive(Default)]
struct NewestReadings(BTreeMap<Position, f64>);

impl NewestReadings {
    fn offer(&mut self, position: Position, number: f64) {
        self.0.insert(position, number);
        if self.0.len() > MAX_READINGS {
            self.0.pop_first();
        }
    }

    fn needs(&self, position: Position) -> bool {
        self.0.len() < MAX_READINGS || self.0.first_key_value().is_some_and(|(first, _)| *first < position)
    }
}

/// Reads the last readings of some series of one device. It can continue in another snapshot: measurements only move
/// from rows to chunks, so searching all rows first misses none.
pub(crate) struct CadenceSearch {
    series: SeriesSet,
    /// `None` once the rows have been searched.
    rows: Option<Selection>,
    chunks: Selection,
    to_ms: i64,
    /// By the index of the series.
    found: Vec<NewestReadings>,
}

impl CadenceSearch {
    /// The last reading of each series lies between `from_ms` and `to_ms`.
    pub(crate) fn new(device: u64, names: Vec<SeriesName>, from_ms: i64, to_ms: i64) -> Self {
        let found = names.iter().map(|_| NewestReadings::default()).collect();
        let mut series = SeriesSet::default();
        for (index, name) in names.into_iter().enumerate() {
            series.insert(name, index);
        }
        let chunks = Selection::of_source(device).between((from_ms - MAX_SPAN_MS).max(0), to_ms).newest_first();
        Self { series, rows: Some(chunks.clone()), chunks, to_ms, found }
    }

    /// Returns whether the search has finished.
    pub(crate) fn advance(&mut self, snapshot: &Snapshot, deadline: Instant) -> Result<bool, StoreError> {
        Ok(self.search_rows(snapshot, deadline)? && self.search_chunks(snapshot, deadline)?)
    }

    /// For how long the last reading of the series with this index holds.
    pub(crate) fn max_silence_ms(&self, index: usize) -> Option<i64> {
        let readings = self.found[index].0.iter().map(|(position, number)| (position.time_ms, *number));
        max_silence_ms(&Vec::from_iter(readings))
    }

    fn search_rows(&mut self, snapshot: &Snapshot, deadline: Instant) -> Result<bool, StoreError> {
        search_rows_until(snapshot, &mut self.rows, deadline, |row| {
            let is_needed = self.found.iter().any(|readings| readings.needs(row.position));
            if is_needed {
                self.series.for_each_reading(row, &mut |index, reading| {
                    self.found[index].offer(row.position, reading.number);
                });
            }
            is_needed
        })
    }

    /// A damaged chunk looks like an outage of the sensor.
    fn search_chunks(&mut self, snapshot: &Snapshot, deadline: Instant) -> Result<bool, StoreError> {
        let mut chunks = ChunkCursor::new(snapshot, &self.chunks)?;
        while let Some(chunk) = chunks.next()? {
            if !self.found.iter().any(|readings| readings.needs(chunk.last)) {
                break;
            }
            let is_needed = |index: usize| self.found[index].needs(chunk.last);
            let has_series = chunk.summary(snapshot)?.is_none_or(|summary| {
                summary.series.iter().any(|series| self.series.values_of(series.name()).any(is_needed))
            });
            if has_series && let Some(data) = chunk.open(snapshot)? {
                let _ = chunk.intact(self.search_readings(&data));
            }
            self.chunks.resume_after(chunk.first);
            if Instant::now() >= deadline {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn search_readings(&mut self, chunk: &Chunk) -> Result<(), ChunkError> {
        let positions = chunk.positions()?;
        for (name, index) in self.series.entries() {
            let readings = chunk.series(name.borrowed())?;
            let end = readings.times().partition_point(|time_ms| *time_ms <= self.to_ms);
            for reading in end.saturating_sub(MAX_READINGS)..end {
                self.found[*index].offer(positions[readings.row(reading)], readings.point(reading).number);
            }
        }
        Ok(())
    }
}

/// No interval between these readings is shorter, even if all the others are the longest one.
fn min_interval_ms(readings: &SeriesStatistics) -> i64 {
    let others = readings.count.saturating_sub(2).cast_signed();
    let others_ms = readings.course.map_or(i64::MAX, |course| course.max_interval_ms.saturating_mul(others));
    (readings.last.time_ms - readings.first.time_ms).saturating_sub(others_ms).max(0)
}

/// Finds where a number that is read for its average has become stale by silence. Only an unusually long silence costs a
/// search, so the result does not depend on the period or on the summaries that the query has used.
pub(super) struct SilenceWatch {
    device: u64,
    name: SeriesName,
    bound: SilenceBound,
    /// Whether the silence after the last reading has been noted.
    is_noted: bool,
    /// The readings of this page that may expire: the time of each, and until when it holds at least.
    suspects: Vec<(i64, i64)>,
}

impl SilenceWatch {
    pub(super) fn new(device: u64, name: SeriesName) -> Self {
        Self { device, name, bound: SilenceBound::default(), is_noted: false, suspects: Vec::new() }
    }

    pub(super) fn add(&mut self, time_ms: i64) {
        self.note_silence(time_ms);
        self.bound.add(time_ms);
        self.is_noted = false;
    }

    /// Whether no reading expires between these, because each interval is short or similar to the one before it.
    pub(super) fn can_skip(&self, readings: &SeriesStatistics) -> bool {
        let Some(course) = readings.course else { return false };
        let gap_ms = self.bound.last_ms().map_or(i64::MAX, |last_ms| readings.first.time_ms - last_ms);
        let shortest_ms = min_interval_ms(readings).min(gap_ms);
        course.max_interval_ms <= MIN_SILENCE_MS.max(PAUSE_FACTOR * shortest_ms)
    }

    /// Takes the summary of a chunk, whose entry has the time `entry_ms`.
    pub(super) fn skip(&mut self, readings: &SeriesStatistics, entry_ms: i64) {
        self.note_silence(readings.first.time_ms);
        for (_, time_ms) in &mut self.suspects {
            *time_ms = entry_ms.min(*time_ms);
        }
        self.bound = SilenceBound::after(readings.last.time_ms, min_interval_ms(readings));
        self.is_noted = false;
    }

    fn note_silence(&mut self, next_ms: i64) {
        let suspect = self.bound.last_ms().zip(self.bound.holds_until_ms());
        if let Some(suspect) = suspect.filter(|(_, until_ms)| !self.is_noted && *until_ms < next_ms) {
            self.suspects.push(suspect);
            self.is_noted = true;
        }
    }

    /// Adds the expiries to a page that has all readings before `end_ms`. Each entry gets a time that no earlier page has
    /// passed, and that is not after the expiry.
    pub(super) fn finish_page(
        &mut self,
        snapshot: &Snapshot,
        end_ms: i64,
        value: usize,
        page: &mut HistoryPage,
    ) -> Result<(), StoreError> {
        self.note_silence(end_ms);
        for (last_ms, time_ms) in std::mem::take(&mut self.suspects) {
            let mut search = CadenceSearch::new(self.device, vec![self.name.clone()], last_ms, last_ms);
            // The page cannot end without the result, and the search reads a limited number of readings.
            while !search.advance(snapshot, Instant::now() + Duration::from_secs(1))? {}
            if let Some(limit_ms) = search.max_silence_ms(0) {
                let event = GapEvent::Expires { until_ms: last_ms + limit_ms };
                page.push(Position { time_ms, id: 0 }, value, EntryData::Gap(event));
            }
        }
        Ok(())
    }
}
