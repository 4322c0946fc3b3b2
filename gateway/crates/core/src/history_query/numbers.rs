//! Reads some series of one device from its rows and chunks.
//!
//! Only the columns of these series are decoded. With steps, readings are folded into statistics as they are read, and
//! a chunk within one step is taken from its summary, unless late rows fall between its measurements. A
//! chunk is also decoded if its unit needs converting, or if it may hide a gap in a value that is averaged.

use std::ops::Range;
use std::time::Instant;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::units::Conversion;
use tidegate_store::chunk::{Chunk, ChunkError, Point, Position, SeriesReadings, SeriesStatistics, SeriesSummary};
use tidegate_store::{Snapshot, StoreError};

use super::average::{GapEvents, Holding};
use super::latest::LatestSearch;
use super::page::{EntryData, HistoryPage, Notice};
use super::series_set::{SeriesName, SeriesSet};
use super::silence::SilenceWatch;
use super::steps::Steps;
use crate::current_values::cadence::MIN_SILENCE_MS;
use crate::devices::settings::ValueSettings;
use crate::history::chunk_cursor::{ChunkCursor, ChunkEntry};
use crate::history::rows::{MeasurementRef, for_each_row};
use crate::history::selection::Selection;

/// Which readings a cursor yields together, as statistics.
pub(super) enum Grouping {
    None,
    /// Any within one step.
    Steps(Steps),
    /// Those of a chunk within one step, if they rise steadily or are all 0.
    Runs(Steps),
}

/// How the readings of one value are converted.
#[derive(Clone)]
pub(super) struct SeriesUnits {
    /// See [`SeriesOptions::unit`].
    pub(super) target: Option<String>,
    pub(super) settings: ValueSettings,
}

/// How the readings of one value are treated.
struct SeriesOptions {
    /// The unit of the results, or `None` to convert nothing. An empty one becomes the first that a reading has.
    unit: Option<String>,
    /// They say which unit a reading is in.
    settings: ValueSettings,
    /// The last unit that a reading was in, and its conversion.
    stored_unit: String,
    conversion: Conversion,
    /// Whether there have been readings, and none has declared a unit.
    lacks_unit: bool,
    has_declared_unit: bool,
    holding: Option<Holding>,
    silence: Option<SilenceWatch>,
}

impl SeriesOptions {
    /// Converts a reading. A change of the unit adds a notice, which precedes the reading.
    fn convert(&mut self, position: Position, value: usize, number: f64, unit: &str, page: &mut HistoryPage) -> f64 {
        if self.note_unit(unit) {
            page.push(position, value, EntryData::Notice(Box::new(Notice::FirstUnit)));
        }
        self.has_declared_unit |= !unit.is_empty();
        let unit = self.settings.unit_of(unit);
        let Some(target) = self.unit.as_mut().filter(|_| !unit.is_empty()) else { return number };
        if self.stored_unit != unit {
            if target.is_empty() {
                unit.clone_into(target);
            }
            self.conversion = Conversion::between(unit, target);
            if !self.stored_unit.is_empty() || self.conversion != Conversion::Identity {
                let notice = Notice::Unit { from: unit.to_owned(), to: target.clone(), conversion: self.conversion };
                page.push(position, value, EntryData::Notice(Box::new(notice)));
            }
            unit.clone_into(&mut self.stored_unit);
        }
        self.conversion.apply(number)
    }

    /// Returns whether this is the first unit after readings without one.
    fn note_unit(&mut self, unit: &str) -> bool {
        let is_first = self.lacks_unit && !unit.is_empty();
        self.lacks_unit = self.unit.is_some() && unit.is_empty() && !self.has_declared_unit;
        is_first
    }

    /// Whether a chunk's statistics say all that its readings would.
    fn accepts(&self, summary: &SeriesSummary, has_break: bool) -> bool {
        let unit = self.settings.unit_of(&summary.unit);
        let keeps_unit = unit == self.stored_unit && self.conversion == Conversion::Identity;
        let has_right_unit = self.unit.as_deref().is_none_or(|target| match summary.has_one_unit {
            Some(true) => keeps_unit || (self.stored_unit.is_empty() && unit == target),
            Some(false) => false,
            // An older chunk has only its last unit, which is taken for that of all readings if it has not changed.
            None => keeps_unit,
        });
        let has_no_gap = self.holding.is_none_or(|holding| {
            let max_age_ms = holding.max_age_ms.unwrap_or(i64::MAX);
            !has_break && summary.statistics.course.is_some_and(|course| course.max_interval_ms <= max_age_ms)
        });
        let has_no_expiry = self.silence.as_ref().is_none_or(|watch| watch.can_skip(&summary.statistics));
        let has_first_unit = self.lacks_unit && !summary.unit.is_empty();
        has_right_unit && has_no_gap && has_no_expiry && !has_first_unit
    }
}

pub(super) struct NumberCursor {
    device: u64,
    /// Not empty, once reading starts.
    series: SeriesSet,
    /// By the index of the value.
    options: FastHashMap<usize, SeriesOptions>,
    /// The displayed names of the values that are averaged.
    averaged: Vec<(String, Holding)>,
    /// The part of the period that has not been read.
    remaining: Selection,
    grouping: Grouping,
    /// The search for the last readings before the period, until they have been yielded.
    pub(super) previous: Option<LatestSearch>,
    /// No unread row is before this. Pages of sealed history then need no query for rows, which costs more than a
    /// chunk.
    next_row: Position,
    /// The end of the last damaged chunk that has been yielded.
    damaged_until: Position,
}

impl NumberCursor {
    pub(super) fn new(device: u64, period: &Range<i64>, grouping: Grouping) -> Self {
        Self {
            device,
            series: SeriesSet::default(),
            options: FastHashMap::default(),
            averaged: Vec::new(),
            remaining: Selection::of_source(device).between(period.start, period.end - 1),
            grouping,
            previous: None,
            next_row: Position::MIN,
            damaged_until: Position::MIN,
        }
    }

    pub(super) fn add_series(&mut self, name: SeriesName, value: usize, units: SeriesUnits, holding: Option<Holding>) {
        if let Some(holding) = holding {
            self.averaged.push((name.borrowed().to_string(), holding));
        }
        let options = SeriesOptions {
            unit: units.target,
            settings: units.settings,
            stored_unit: String::new(),
            conversion: Conversion::Identity,
            lacks_unit: false,
            has_declared_unit: false,
            holding,
            silence: holding.filter(|it| it.learns_interval).map(|_| SilenceWatch::new(self.device, name.clone())),
        };
        self.options.insert(value, options);
        self.series.insert(name, value);
    }

    /// Continues with another period.
    pub(super) fn set_period(&mut self, period: &Range<i64>) {
        self.remaining = Selection::of_source(self.device).between(period.start, period.end - 1);
        self.next_row = Position::MIN;
    }

    /// Skips the part of the period before `position`.
    pub(super) fn start_at(&mut self, position: Position) {
        self.remaining.first = position;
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
                let Some(options) = self.options.get_mut(value) else { continue };
                let number = options.convert(reading.position, *value, reading.number, &reading.unit, page);
                page.push(reading.position, *value, EntryData::Number { number, text: 0..0 });
                if let Some(watch) = &mut options.silence {
                    watch.add(reading.position.time_ms);
                }
            }
            if let Some(chunk) = search.damaged {
                self.add_damage(&chunk, page);
            }
            self.previous = None;
        }
        let chunks = ChunkCursor::new(snapshot, &self.remaining)?;
        let breaks = GapEvents::load(snapshot, self.device, &self.averaged, self.remaining.first.time_ms)?;
        let steps = if let Grouping::Steps(steps) = &self.grouping { Some(steps.clone()) } else { None };
        let sink = ReadingSink { page, steps, breaks, open_steps: FastHashMap::default() };
        let is_last = PageScan { cursor: self, snapshot, deadline, sink, chunks, chunk: None, decoded: None }.run()?;
        let end_ms = if is_last { self.remaining.last.time_ms } else { self.remaining.first.time_ms };
        for (value, options) in &mut self.options {
            if let Some((watch, holding)) = options.silence.as_mut().zip(options.holding) {
                watch.finish_page(snapshot, end_ms.min(holding.now_ms), *value, page)?;
            }
        }
        Ok(is_last)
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
            let Some(options) = self.cursor.options.get_mut(&value) else { return };
            let write_text = |out: &mut Vec<u8>| out.extend_from_slice(reading.text.as_bytes());
            self.sink.add(row.position, value, options, reading.number, &reading.unit, &write_text);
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
        let needs_runs = matches!(self.cursor.grouping, Grouping::Runs(_));
        let (Grouping::Steps(steps) | Grouping::Runs(steps)) = &mut self.cursor.grouping else { return Ok(false) };
        let is_whole = self.cursor.remaining.first <= chunk.first && chunk.last < end;
        if !is_whole || !steps.containing(chunk.first.time_ms).contains(&chunk.last.time_ms) {
            return Ok(false);
        }
        let Some(summary) = chunk.summary(self.snapshot)? else { return Ok(false) };
        let has_break = self.sink.breaks.next(chunk.first.time_ms) <= chunk.last.time_ms;
        let mut found = Vec::new();
        for series in &summary.series {
            for value in self.cursor.series.values_of(series.name()) {
                let statistics = series.statistics;
                let is_run = statistics.rises_steadily() || (statistics.min == 0.0 && statistics.max == 0.0);
                if (needs_runs && !is_run) || !self.cursor.options[&value].accepts(series, has_break) {
                    return Ok(false);
                }
                found.push((value, series));
            }
        }
        for (value, series) in found {
            if let Some(options) = self.cursor.options.get_mut(&value) {
                options.note_unit(&series.unit);
                if let Some(watch) = &mut options.silence {
                    watch.skip(&series.statistics, chunk.first.time_ms);
                }
            }
            self.sink.open_steps.remove(&value);
            self.sink.page.push(chunk.first, value, EntryData::Statistics(Box::new(series.statistics)));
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
            let options = self.cursor.options.get_mut(value)?;
            let start = readings.times().partition_point(|time_ms| *time_ms < positions[first_row].time_ms);
            for index in start..readings.len() {
                let row = readings.row(index);
                if row >= end_row {
                    break;
                }
                if row >= first_row {
                    let number = readings.point(index).number;
                    let write_text = |out: &mut Vec<u8>| readings.write_text(index, out);
                    self.sink.add(positions[row], *value, options, number, readings.unit(index), &write_text);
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
    breaks: GapEvents,
    /// For each value, the index of its newest entry, and the time before which readings can join that entry.
    open_steps: FastHashMap<usize, (usize, i64)>,
}

impl ReadingSink<'_> {
    fn add(
        &mut self,
        position: Position,
        value: usize,
        options: &mut SeriesOptions,
        stored: f64,
        unit: &str,
        write_text: &dyn Fn(&mut Vec<u8>),
    ) {
        let number = options.convert(position, value, stored, unit, self.page);
        if let Some(watch) = &mut options.silence {
            watch.add(position.time_ms);
        }
        let Some(steps) = &mut self.steps else {
            let start = self.page.texts.len() as u32;
            if number == stored {
                write_text(&mut self.page.texts);
            } else {
                self.page.texts.extend_from_slice(number.to_string().as_bytes());
            }
            let text = start..self.page.texts.len() as u32;
            self.page.push(position, value, EntryData::Number { number, text });
            return;
        };
        let point = Point { time_ms: position.time_ms, number };
        let min_expiry_ms = if options.silence.is_some() { MIN_SILENCE_MS } else { i64::MAX };
        let max_age_ms = options.holding.and_then(|holding| holding.max_age_ms).unwrap_or(min_expiry_ms);
        if let Some(&(index, end_ms)) = self.open_steps.get(&value)
            && point.time_ms < end_ms
            && let EntryData::Statistics(statistics) = &mut self.page.entries[index].data
            && point.time_ms - statistics.last.time_ms <= max_age_ms
        {
            statistics.add(point);
            return;
        }
        let end_ms = steps.containing(point.time_ms).end.min(self.breaks.next(point.time_ms));
        self.open_steps.insert(value, (self.page.entries.len(), end_ms));
        self.page.push(position, value, EntryData::Statistics(Box::new(SeriesStatistics::new(point))));
    }
}
