//! Searches a device's history for the newest numbers of some series, in short steps that each see their own snapshot.
//!
//! The search reads newest first. A chunk's summary names the last measurement of each series, so a chunk is decoded only
//! if it holds a number that is still missing.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Number;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::reading::{ValueName, for_each_value, is_historical};
use tidegate_store::chunk::{ChunkRow, Position};
use tidegate_store::current_numbers::number_and_unit;
use tidegate_store::{LongReads, Snapshot, StoreError};

use crate::device_data::table_mapping::id_list;
use crate::history::chunk_cursor::{ChunkCursor, ChunkEntry};
use crate::history::lookup;
use crate::history::rows::{MeasurementRef, position_at};
use crate::history::selection::Selection;

/// Most searches end within the first step. Each further step is twice as long, up to the maximum.
const FIRST_STEP_ROWS: usize = 8;
const MAX_STEP_ROWS: usize = 1024;
/// A step reads one summary in place of this many rows.
const ROWS_PER_SUMMARY: usize = 8;

/// A fragment and a series.
pub(super) type SeriesKey = (String, String);
type PositionsBySource = FastHashMap<u64, BTreeSet<Position>>;

pub(super) struct FoundNumber {
    pub(super) position: Position,
    pub(super) number: Number,
    pub(super) unit: String,
}

/// The searches of one request.
pub(super) struct HistorySearch {
    devices: Vec<u64>,
    /// Later measurements are forecasts.
    until: Position,
    /// The measurements of `devices` that are not yet indexed by source. They only move on to that index and to chunks,
    /// so later steps miss none.
    recent: Option<PositionsBySource>,
    /// The newest number so far of each series that the current search looks for.
    found: BTreeMap<SeriesKey, Option<FoundNumber>>,
    /// All measurements from here on have been read. [`Position::MIN`] at the end of the history.
    cursor: Position,
}

impl HistorySearch {
    pub(super) fn new(devices: Vec<u64>) -> Self {
        Self { devices, until: Position::MAX, recent: None, found: BTreeMap::new(), cursor: Position::MAX }
    }

    /// Returns a result for each series, in their sorted order.
    pub(super) async fn run(
        mut self,
        reads: &LongReads,
        device: u64,
        until_ms: i64,
        series: impl Iterator<Item = SeriesKey>,
    ) -> Result<(Self, Vec<Option<FoundNumber>>), StoreError> {
        self.found = series.map(|key| (key, None)).collect();
        self.until = Position { time_ms: until_ms, ..Position::MAX };
        self.cursor = self.until;
        let mut step_rows = FIRST_STEP_ROWS;
        while !self.is_complete() {
            self = reads.read_step(move |snapshot| self.advance(snapshot, device, step_rows).map(|()| self)).await?;
            step_rows = MAX_STEP_ROWS.min(2 * step_rows);
        }
        let found = std::mem::take(&mut self.found).into_values().collect();
        Ok((self, found))
    }

    /// A number before the cursor is only a candidate, because a chunk may have a newer one.
    fn is_complete(&self) -> bool {
        let is_newest = |found: &Option<FoundNumber>| found.as_ref().is_some_and(|found| found.position >= self.cursor);
        self.cursor == Position::MIN || self.found.values().all(is_newest)
    }

    /// Moves the cursor back by up to `step_rows` rows, and by chunks that take about as much work.
    fn advance(&mut self, snapshot: &Snapshot, device: u64, step_rows: usize) -> Result<(), StoreError> {
        let positions = self.positions_before(snapshot, device, self.cursor, step_rows)?;
        for position in &positions {
            if let Some((source, row)) = lookup::find_row(snapshot, None, position.id)? {
                self.apply(source, &row);
            }
        }
        let rows_end = positions.get(step_rows - 1).copied().unwrap_or(Position::MIN);

        let mut range = Selection { first: rows_end, ..Selection::of_source(device).newest_first() };
        range.resume_after(self.cursor);
        let mut chunks = ChunkCursor::new(snapshot, &range)?;
        let mut summaries = 0;
        while let Some(entry) = chunks.next()? {
            self.apply_chunk(snapshot, &entry)?;
            self.cursor = entry.first.max(rows_end);
            summaries += 1;
            if self.is_complete() || summaries * ROWS_PER_SUMMARY >= step_rows {
                return Ok(());
            }
        }
        self.cursor = rows_end;
        Ok(())
    }

    fn apply_chunk(&mut self, snapshot: &Snapshot, entry: &ChunkEntry) -> Result<(), StoreError> {
        let Some(summary) = entry.summary(snapshot)? else { return Ok(()) };
        let mut ids = Vec::new();
        for series in &summary.series {
            let last = Position { time_ms: series.statistics.last.time_ms, id: series.last_id };
            if self.outdated(series.name(), last).is_some() && !ids.contains(&last.id) {
                ids.push(last.id);
            }
        }
        if ids.is_empty() {
            return Ok(());
        }
        // The summary has only a float, but a current value keeps an integer exact.
        let mut rows = lookup::rebuild_by_id(snapshot, entry, &ids)?;
        // The summary does not name the reading before one that does not count.
        if rows.iter().any(|row| !self.can_be_current(row)) {
            rows = entry.open(snapshot)?.and_then(|chunk| entry.intact(chunk.rows())).unwrap_or_default();
        }
        for row in rows {
            self.apply(entry.source, &row);
        }
        Ok(())
    }

    fn can_be_current(&self, row: &ChunkRow) -> bool {
        !is_historical(&row.kind) && row.position <= self.until
    }

    fn apply(&mut self, source: u64, row: &ChunkRow) {
        if !self.can_be_current(row) {
            return;
        }
        let position = row.position;
        // A damaged body has no further numbers.
        let _ = for_each_value(&MeasurementRef::from_chunk_row(source, row).json(), |value| {
            if let Some(found) = self.outdated(value.name, position) {
                *found = number_and_unit(&value).map(|(number, unit)| FoundNumber { position, number, unit });
            }
            Ok(())
        });
    }

    /// The result of a series that is searched for, unless it is from after `position`. If a measurement repeats a name,
    /// the last number counts, as it does on arrival.
    fn outdated(&mut self, name: ValueName<'_>, position: Position) -> Option<&mut Option<FoundNumber>> {
        let found = self.found.get_mut(&(name.fragment.to_owned(), name.series.to_owned()))?;
        found.as_ref().is_none_or(|newest| newest.position <= position).then_some(found)
    }

    /// Returns up to `limit` rows of a device that are older than `cursor`, newest first.
    fn positions_before(
        &mut self,
        snapshot: &Snapshot,
        device: u64,
        cursor: Position,
        limit: usize,
    ) -> rusqlite::Result<Vec<Position>> {
        if self.recent.is_none() {
            self.recent = Some(self.load_recent(snapshot)?);
        }
        let sql = "SELECT time, id FROM measurement_by_source WHERE source = ? AND (time, id) < (?, ?)
                   ORDER BY time DESC, id DESC";
        let mut statement = snapshot.prepare_cached(sql)?;
        let parameters = [device.cast_signed(), cursor.time_ms, cursor.id.cast_signed()];
        let indexed = statement.query_map(parameters, |row| position_at(row, 0))?;
        let mut positions: BTreeSet<Position> = indexed.take(limit).collect::<Result<_, _>>()?;
        if let Some(recent) = self.recent.as_ref().and_then(|recent| recent.get(&device)) {
            positions.extend(recent.range(..cursor).rev().take(limit));
        }
        Ok(positions.into_iter().rev().take(limit).collect())
    }

    /// The view `measurement_place` would scan these rows again for each device and step.
    fn load_recent(&self, snapshot: &Snapshot) -> rusqlite::Result<PositionsBySource> {
        let sql = "SELECT source, time, id FROM measurement_recent WHERE source IN (SELECT value FROM json_each(?1))
                   UNION ALL
                   SELECT source, time, id FROM measurement_unindexed WHERE source IN (SELECT value FROM json_each(?1))";
        let mut statement = snapshot.prepare_cached(sql)?;
        let mut rows = statement.query([id_list(&self.devices)])?;
        let mut recent = PositionsBySource::default();
        while let Some(row) = rows.next()? {
            let source: i64 = row.get(0)?;
            recent.entry(source.cast_unsigned()).or_default().insert(position_at(row, 1)?);
        }
        Ok(recent)
    }
}
