//! Reads some series of one device from its rows and chunks.
//!
//! Only the columns of these series are decoded. With steps, readings are folded into statistics as they are read, and
//! a chunk within one step is taken from its summary, unless late rows fall between its measurements.

use std::ops::Range;
use std::time::Instant;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_store::chunk::{Chunk, ChunkError, Point, Position, SeriesReadings, SeriesStatistics};
use tidegate_store::{Snapshot, StoreError};

use super::latest::LatestSearch;
use super::page::{EntryData, HistoryPage};
use super::series_set::SeriesSet;
use super::steps::Steps;
use crate::history::chunk_cursor::{ChunkCursor, ChunkEntry};
use crate::history::rows::{MeasurementRef, for_each_row};
use crate::history::selection::Selection;

pub(super) struct NumberCursor {
    /// Not empty.
    series: SeriesSet,
    /// The part of the period that has not been read.
    remaining: Selection,
    steps: Option<Steps>,
    /// The search for the last readings before the period, until they have been yielded.
    previous: Option<LatestSearch>,
    /// No unread row is before this. Pages of sealed history then need no query for rows, which costs more than a
    /// chunk.
    next_row: Position,
    /// The end of the last damaged chunk that has been yielded.
    damaged_until: Position,
}

impl NumberCursor {
    pub(super) fn new(
        device: u64,
        series: SeriesSet,
        period: &Range<i64>,
        steps: Option<Steps>,
        previous: Option<LatestSearch>,
    ) -> Self {
        let remaining = Selection::of_source(device).between(period.start, period.end - 1);
        Self { series, remaining, steps, previous, next_row: Position::MIN, damaged_until: Position::MIN }
    }

    /// Returns whether this was the last page. The entries of each value are in order, but the page is not sorted.
    pub(super) fn read(
        &mut self,
        snapshot: &Snapshot,
        page: &mut HistoryPage,
        deadline: Instant,
    ) -> Result<bool, StoreError> {
        if let Some(search) = &mut self.previous {
            if !search.advance(snapshot, deadline)? {
                return Ok(false);
            }
            for (value, reading) in &search.found.by_value {
                page.push(reading.position, *value, EntryData::Number { number: reading.number, text: 0..0 });
            }
            if let Some(chunk) = search.damaged {
                self.add_damage(&chunk, page);
            }
            self.previous = None;
        }
        let chunks = ChunkCursor::new(snapshot, &self.remaining)?;
        let sink = ReadingSink { page, steps: self.steps.clone(), open_steps: FastHashMap::default() };
        PageScan { cursor: self, snapshot, deadline, sink, chunks, chunk: None, decoded: None }.run()
    }

    fn add_damage(&mut self, chunk: &ChunkEntry, page: &mut HistoryPage) {
        if chunk.last > self.damaged_until {
            let data = EntryData::Damaged { first_ms: chunk.first.time_ms, last_ms: chunk.last.time_ms };
            page.push(chunk.first.max(self.remaining.first), self.series.entries()[0].1, data);
            self.damaged_until = chunk.last;
        }
    }
}

/// Fills one page.
struct PageScan<'a> {
    cursor: &'a mut NumberCursor,
    snapshot: &'a Snapshot,
    deadline: Instant,
    sink: ReadingSink<'a>,
    chunks: ChunkCursor<'a>,
    /// The first chunk that has not been read to its end, and its readings once they are needed.
    chunk: Option<ChunkEntry>,
    decoded: Option<DecodedSeries>,
}

impl PageScan<'_> {
    fn run(mut self) -> Result<bool, StoreError> {
        self.chunk = self.chunks.next()?;
        if !self.read_chunks_before(self.cursor.next_row)? {
            return Ok(false);
        }
        let mut can_grow = true;
        for_each_row(self.snapshot, &self.cursor.remaining.clone(), &mut |row| {
            self.cursor.next_row = row.position;
            can_grow = self.read_chunks_before(row.position)? && self.read_row(&row);
            Ok(can_grow)
        })?;
        if !can_grow {
            return Ok(false);
        }
        self.cursor.next_row = Position::MAX;
        self.read_chunks_before(Position::MAX)
    }

    /// Returns whether the page can grow.
    fn read_row(&mut self, row: &MeasurementRef<'_>) -> bool {
        self.cursor.series.for_each_reading(row, &mut |value, reading| {
            self.sink.add(row.position, value, reading.number, &|out| out.extend_from_slice(reading.text.as_bytes()));
        });
        self.cursor.remaining.resume_after(row.position);
        self.sink.page.can_grow(self.deadline)
    }

    /// Returns whether the page can grow.
    fn read_chunks_before(&mut self, end: Position) -> Result<bool, StoreError> {
        let end = end.min(self.cursor.remaining.last);
        while let Some(chunk) = self.chunk.filter(|chunk| chunk.first.max(self.cursor.remaining.first) < end) {
            if self.read_summary(&chunk, end)? {
                self.cursor.remaining.resume_after(chunk.last);
            } else if self.decode(&chunk)? {
                let Some(last) = self.read_decoded(end) else { break };
                self.cursor.remaining.resume_after(last);
            } else {
                self.cursor.add_damage(&chunk, self.sink.page);
                self.chunk = self.chunks.next()?;
                continue;
            }
            if !self.sink.page.can_grow(self.deadline) {
                return Ok(false);
            }
            if self.cursor.remaining.first > chunk.last {
                self.decoded = None;
                self.chunk = self.chunks.next()?;
            }
        }
        Ok(true)
    }

    /// Returns whether the summary could stand for the whole chunk.
    fn read_summary(&mut self, chunk: &ChunkEntry, end: Position) -> Result<bool, StoreError> {
        let Some(steps) = &mut self.sink.steps else { return Ok(false) };
        let is_whole = self.cursor.remaining.first <= chunk.first && chunk.last < end;
        if !is_whole || !steps.containing(chunk.first.time_ms).contains(&chunk.last.time_ms) {
            return Ok(false);
        }
        let Some(summary) = chunk.summary(self.snapshot)? else { return Ok(false) };
        for series in &summary.series {
            for value in self.cursor.series.values_of(series.name()) {
                self.sink.open_steps.remove(&value);
                self.sink.page.push(chunk.first, value, EntryData::Statistics(Box::new(series.statistics)));
            }
        }
        Ok(true)
    }

    /// Returns whether the chunk is intact.
    fn decode(&mut self, chunk: &ChunkEntry) -> Result<bool, StoreError> {
        if self.decoded.is_none()
            && let Some(data) = chunk.open(self.snapshot)?
        {
            self.decoded = chunk.intact(DecodedSeries::new(&data, &self.cursor.series, chunk.last));
        }
        Ok(self.decoded.is_some())
    }

    /// Reads as many measurements before `end` as fit, and returns the position of the last one.
    fn read_decoded(&mut self, end: Position) -> Option<Position> {
        let DecodedSeries { positions, series } = self.decoded.as_ref()?;
        let first_row = positions.partition_point(|position| *position < self.cursor.remaining.first);
        let max_rows = self.sink.page.free_entries() / series.len() + 1;
        let end_row = positions.partition_point(|position| *position < end).min(first_row + max_rows);
        let last = *positions.get(first_row..end_row)?.last()?;
        for (value, readings) in series {
            let start = readings.times().partition_point(|time_ms| *time_ms < positions[first_row].time_ms);
            for index in start..readings.len() {
                let row = readings.row(index);
                if row >= end_row {
                    break;
                }
                if row >= first_row {
                    let number = readings.point(index).number;
                    self.sink.add(positions[row], *value, number, &|out| readings.write_text(index, out));
                }
            }
        }
        Some(last)
    }
}

struct DecodedSeries {
    positions: Vec<Position>,
    /// With the index of the value.
    series: Vec<(usize, SeriesReadings)>,
}

impl DecodedSeries {
    fn new(chunk: &Chunk, names: &SeriesSet, last: Position) -> Result<Self, ChunkError> {
        let positions = chunk.positions()?;
        // No checksum covers the table's columns, and the scan moves to the next chunk only when it reaches `last`.
        if positions.last() != Some(&last) {
            return Err(ChunkError::Malformed);
        }
        let mut series = Vec::new();
        for (name, value) in names.entries() {
            series.push((*value, chunk.series(name.borrowed())?));
        }
        Ok(Self { positions, series })
    }
}

/// Adds readings to a page, singly or folded by step.
struct ReadingSink<'a> {
    page: &'a mut HistoryPage,
    steps: Option<Steps>,
    /// For each value, the index of its newest entry, and the end of that entry's step.
    open_steps: FastHashMap<usize, (usize, i64)>,
}

impl ReadingSink<'_> {
    fn add(&mut self, position: Position, value: usize, number: f64, write_text: &dyn Fn(&mut Vec<u8>)) {
        let Some(steps) = &mut self.steps else {
            let start = self.page.texts.len() as u32;
            write_text(&mut self.page.texts);
            let text = start..self.page.texts.len() as u32;
            self.page.push(position, value, EntryData::Number { number, text });
            return;
        };
        let point = Point { time_ms: position.time_ms, number };
        if let Some(&(index, end_ms)) = self.open_steps.get(&value)
            && point.time_ms < end_ms
            && let EntryData::Statistics(statistics) = &mut self.page.entries[index].data
        {
            statistics.add(point);
            return;
        }
        self.open_steps.insert(value, (self.page.entries.len(), steps.containing(point.time_ms).end));
        self.page.push(position, value, EntryData::Statistics(Box::new(SeriesStatistics::new(point))));
    }
}
