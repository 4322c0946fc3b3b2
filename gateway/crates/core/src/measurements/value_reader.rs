//! Feeds stored measurements to the searches for current values, in short steps that each see their own snapshot.
//!
//! A chunk's summary names the last measurement of each series. So a search passes a chunk without decoding it, unless
//! it holds a value that is still missing.

use std::collections::BTreeSet;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::reading::is_historical;
use tidegate_store::chunk::{ChunkRow, Position};
use tidegate_store::{LongReads, Snapshot, StoreError};

use super::value_search::ValueSearch;
use crate::device_data::table_mapping::id_list;
use crate::history::chunk_cursor::{ChunkCursor, ChunkEntry};
use crate::history::lookup;
use crate::history::rows::{MeasurementRef, position_at};
use crate::history::selection::Selection;

const MAX_VALUES_PER_DEVICE: usize = 1000;
/// The measurements that one request reads, beyond the first step of each device.
pub(crate) const MAX_ROWS_PER_REQUEST: usize = 50_000;
/// A large measurement counts as one more row for each this many bytes.
const BYTES_PER_ROW: usize = 1024;
/// Reading a summary, and decoding a chunk, count as this many rows.
const ROWS_PER_SUMMARY: usize = 2;
const ROWS_PER_CHUNK: usize = 16;
/// Most searches end within the first step. Each further step is twice as long, up to the maximum.
const FIRST_STEP_ROWS: usize = 8;
const MAX_STEP_ROWS: usize = 1024;

type PositionsBySource = FastHashMap<u64, BTreeSet<Position>>;

/// Reads the measurements for one request.
pub(super) struct ValueReader {
    devices: Vec<u64>,
    /// The measurements of `devices` that are not yet indexed by source. Loaded when a search first needs them. They
    /// only move on to that index and to chunks, so later steps miss none.
    recent: Option<PositionsBySource>,
    rows_read: usize,
    max_rows: usize,
}

impl ValueReader {
    pub(super) fn new(devices: &[u64], max_rows: usize) -> Self {
        Self { devices: devices.to_vec(), recent: None, rows_read: 0, max_rows }
    }

    /// Brings a search up to date, and continues it as far as the request's budget allows.
    pub(super) async fn update(
        mut self,
        reads: &LongReads,
        device: u64,
        mut search: ValueSearch,
        noted: Vec<u64>,
    ) -> Result<(Self, ValueSearch), StoreError> {
        let mut noted = Some(noted);
        let mut step_rows = FIRST_STEP_ROWS;
        loop {
            let noted = noted.take();
            let step = reads.read_step(move |snapshot| {
                if let Some(noted) = noted {
                    self.refresh(snapshot, device, &mut search, &noted)?;
                }
                if !search.is_complete() {
                    self.advance(snapshot, device, &mut search, step_rows)?;
                }
                Ok((self, search))
            });
            (self, search) = step.await?;
            if search.is_complete() || self.rows_read >= self.max_rows {
                return Ok((self, search));
            }
            step_rows = MAX_STEP_ROWS.min(2 * step_rows);
        }
    }

    /// Applies what has been added and deleted since the previous request.
    fn refresh(
        &mut self,
        snapshot: &Snapshot,
        device: u64,
        search: &mut ValueSearch,
        noted: &[u64],
    ) -> Result<(), StoreError> {
        let sql = "SELECT fragment, name FROM measurement_series WHERE source = ? ORDER BY fragment, name";
        let mut statement = snapshot.prepare_cached(sql)?;
        let names = statement.query_map([device.cast_signed()], |row| Ok((row.get(0)?, row.get(1)?)))?;
        search.set_series(names.take(MAX_VALUES_PER_DEVICE).collect::<Result<_, _>>()?);

        // A noted row that is gone was sealed, or was deleted and may have hidden an older one with the same series.
        let applied = self.apply_rows(snapshot, search, noted)?;
        // A misdated row hides those that were noted after it, too.
        let has_misdated = search.origins().any(|origin| search.is_misdated(origin) && noted.contains(&origin.id));
        if applied < noted.len()
            || has_misdated
            || !lookup::missing(snapshot, device, search.origins().collect())?.is_empty()
        {
            search.restart();
        }
        Ok(())
    }

    /// Moves the cursor back by up to `step_rows` rows, and by chunks that take about as much work.
    fn advance(
        &mut self,
        snapshot: &Snapshot,
        device: u64,
        search: &mut ValueSearch,
        step_rows: usize,
    ) -> Result<(), StoreError> {
        let positions = self.positions_before(snapshot, device, search.cursor, step_rows)?;
        let ids: Vec<u64> = positions.iter().map(|position| position.id).collect();
        self.apply_rows(snapshot, search, &ids)?;
        let rows_end = positions.get(step_rows - 1).copied().unwrap_or(Position::MIN);

        let mut range = Selection { first: rows_end, ..Selection::of_source(device).newest_first() };
        range.resume_after(search.cursor);
        let mut chunks = ChunkCursor::new(snapshot, &range)?;
        let budget_end = self.rows_read + step_rows;
        while let Some(entry) = chunks.next()? {
            self.apply_chunk(snapshot, search, &entry)?;
            search.cursor = entry.first.max(rows_end);
            if search.is_complete() || self.rows_read >= budget_end {
                return Ok(());
            }
        }
        search.cursor = rows_end;
        Ok(())
    }

    /// Returns how many of the rows exist.
    fn apply_rows(&mut self, snapshot: &Snapshot, search: &mut ValueSearch, ids: &[u64]) -> Result<usize, StoreError> {
        let mut count = 0;
        for &id in ids {
            if let Some((source, row)) = lookup::find_row(snapshot, None, id)? {
                self.apply(search, source, &row)?;
                count += 1;
            }
        }
        Ok(count)
    }

    fn apply_chunk(
        &mut self,
        snapshot: &Snapshot,
        search: &mut ValueSearch,
        entry: &ChunkEntry,
    ) -> Result<(), StoreError> {
        self.rows_read += ROWS_PER_SUMMARY;
        let Some(summary) = entry.summary(snapshot)? else { return Ok(()) };
        let mut ids = Vec::new();
        for series in &summary.series {
            let last = Position { time_ms: series.statistics.last.time_ms, id: series.last_id };
            if search.would_take(series.name(), last) && !ids.contains(&last.id) {
                ids.push(last.id);
            }
        }
        if ids.is_empty() {
            return Ok(());
        }
        // The summary has only a float, but a current value keeps an integer exact.
        self.rows_read += ROWS_PER_CHUNK;
        let mut rows = lookup::rebuild_by_id(snapshot, entry, &ids)?;
        // The summary does not name the live reading before a historical one.
        if rows.iter().any(|row| is_historical(&row.kind)) {
            rows = entry.open(snapshot)?.and_then(|chunk| entry.intact(chunk.rows())).unwrap_or_default();
        }
        for row in rows {
            self.apply(search, entry.source, &row)?;
        }
        Ok(())
    }

    fn apply(&mut self, search: &mut ValueSearch, source: u64, row: &ChunkRow) -> Result<(), StoreError> {
        self.rows_read += 1 + row.body.len() / BYTES_PER_ROW;
        if is_historical(&row.kind) {
            return Ok(());
        }
        let json = MeasurementRef::from_chunk_row(source, row).json();
        search.apply(row.position, &json).map_err(|error| StoreError::Database(error.into()))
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
