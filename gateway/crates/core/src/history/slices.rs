//! Splits a source's history into *slices* of whole milliseconds, for a reader that takes a snapshot for each.
//!
//! The view `measurement_place` scans all recent rows for each source and step. A dashboard takes thousands of steps,
//! so the positions of those rows are kept in memory, from the first read on.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tidegate_store::chunk::Position;
use tidegate_store::{InsertWatch, LongReads, Snapshot, StoreError};

use super::chunk_cursor::{ChunkCursor, ChunkEntry};
use super::rows::{position_at, recent_rows};
use super::selection::Selection;

/// The positions in memory are loaded afresh after this many additions, to drop those that have been indexed since.
const MAX_ADDED_POSITIONS: usize = 16_384;

/// A period and a direction. Both ends are included.
#[derive(Clone, Copy, Debug)]
pub struct ScanPeriod {
    /// The oldest millisecond.
    pub first_ms: i64,
    /// The newest millisecond.
    pub last_ms: i64,
    /// Whether reading starts at `last_ms`.
    pub newest_first: bool,
}

impl ScanPeriod {
    /// Whether nothing is left to read.
    pub fn is_empty(&self) -> bool {
        self.first_ms > self.last_ms
    }

    /// Whether the period includes a time.
    pub fn contains(&self, time_ms: i64) -> bool {
        (self.first_ms..=self.last_ms).contains(&time_ms)
    }

    /// Drops what would be read after a millisecond.
    pub fn stop_after(&mut self, time_ms: i64) {
        if self.newest_first {
            self.first_ms = self.first_ms.max(time_ms);
        } else {
            self.last_ms = self.last_ms.min(time_ms);
        }
    }

    /// Drops a part at the start, which has been read.
    pub fn skip(&mut self, part: Self) {
        if self.newest_first {
            self.last_ms = part.first_ms - 1;
        } else {
            self.first_ms = part.last_ms + 1;
        }
    }

    /// Takes about `max_count` of the positions, which are in reading order, and ends the period with them.
    fn take(
        &mut self,
        positions: &mut dyn Iterator<Item = rusqlite::Result<Position>>,
        max_count: usize,
    ) -> rusqlite::Result<Vec<Position>> {
        let mut taken = Vec::new();
        for position in positions {
            let position = position?;
            if !self.contains(position.time_ms) {
                break;
            }
            taken.push(position);
            if taken.len() == max_count {
                self.stop_after(position.time_ms);
            }
        }
        Ok(taken)
    }
}

/// Where the measurements of a period are stored.
pub struct HistorySlice {
    /// The start of the requested period.
    pub period: ScanPeriod,
    /// The unsealed rows, in reading order. Some may have been deleted, or be in one of the chunks too.
    pub rows: Vec<Position>,
    /// Oldest first. They can reach beyond the period. There are several only if they share a millisecond.
    pub chunks: Vec<ChunkEntry>,
}

/// Finds slices for any number of threads.
pub struct SliceFinder(Mutex<RecentRows>);

/// At least the rows that are not yet in `measurement_by_source`.
struct RecentRows {
    watch: InsertWatch,
    positions: BTreeSet<(u64, Position)>,
    /// All are loaded afresh at this length.
    max_length: usize,
}

impl SliceFinder {
    /// Reads nothing yet.
    pub fn new(reads: &LongReads) -> Self {
        Self(Mutex::new(RecentRows { watch: reads.watch_inserts(), positions: BTreeSet::new(), max_length: 0 }))
    }

    /// Finds the first slice of a period that is not empty. It has about one chunk or `max_rows` rows.
    ///
    /// This must be the snapshot's first read, so that the snapshot is not older than the positions in memory.
    pub fn first_slice(
        &self,
        snapshot: &Snapshot,
        source: u64,
        mut period: ScanPeriod,
        max_rows: usize,
    ) -> Result<HistorySlice, StoreError> {
        let newest_first = period.newest_first;
        let selection = Selection::of_source(source).between(period.first_ms, period.last_ms);
        let selection = Selection { newest_first, ..selection };
        let mut rows = {
            let mut recent = self.0.lock();
            recent.update(snapshot)?;
            let entries = recent.positions.range((source, selection.first)..=(source, selection.last));
            let mut positions = entries.map(|(_, position)| Ok(*position));
            match newest_first {
                true => period.take(&mut positions.rev(), max_rows)?,
                false => period.take(&mut positions, max_rows)?,
            }
        };
        let mut cursor = ChunkCursor::new(snapshot, &selection)?;
        let mut next_chunk = cursor.next()?;
        if let Some(chunk) = &next_chunk {
            period.stop_after(if newest_first { chunk.first.time_ms } else { chunk.last.time_ms });
        }
        rows.extend(indexed_rows(snapshot, source, &mut period, max_rows)?);
        rows.sort_by_key(|position| selection.rank(*position));
        rows.dedup();
        // Rows that precede the chunk get their own slice, so that its summary can be used.
        if let Some(chunk_ms) = next_chunk.map(|chunk| chunk.start(&selection).time_ms) {
            let precedes = |row: &&Position| if newest_first { row.time_ms > chunk_ms } else { row.time_ms < chunk_ms };
            if let Some(last) = rows.iter().take_while(precedes).last() {
                period.stop_after(last.time_ms);
            }
        }
        let rows = period.take(&mut rows.into_iter().map(Ok), max_rows)?;
        let overlaps =
            |chunk: &ChunkEntry| chunk.first.time_ms <= period.last_ms && chunk.last.time_ms >= period.first_ms;
        let mut chunks = Vec::new();
        while let Some(chunk) = next_chunk.filter(overlaps) {
            chunks.push(chunk);
            next_chunk = cursor.next()?;
        }
        chunks.sort_unstable_by_key(|chunk| chunk.first);
        Ok(HistorySlice { period, rows, chunks })
    }

    /// Records that a row of a slice does not exist, so that later slices leave it out.
    pub fn forget(&self, source: u64, position: Position) {
        self.0.lock().positions.remove(&(source, position));
    }
}

impl RecentRows {
    fn update(&mut self, snapshot: &Snapshot) -> rusqlite::Result<()> {
        // After an error, the next call loads all.
        let max_length = std::mem::take(&mut self.max_length);
        let taken_id = self.watch.take();
        // SQLite starts a snapshot at its first read.
        snapshot.prepare_cached("SELECT 1 FROM meta")?.exists([])?;
        if self.positions.len() >= max_length {
            self.positions = recent_rows(snapshot, 0)?.into_iter().collect();
            self.max_length = self.positions.len() + MAX_ADDED_POSITIONS;
            return Ok(());
        }
        if let Some(first_id) = taken_id.into_iter().chain(self.watch.peek()).min() {
            self.positions.extend(recent_rows(snapshot, first_id)?);
        }
        self.max_length = max_length;
        Ok(())
    }
}

fn indexed_rows(
    snapshot: &Snapshot,
    source: u64,
    period: &mut ScanPeriod,
    max_rows: usize,
) -> rusqlite::Result<Vec<Position>> {
    let mut query = snapshot.prepare_cached(if period.newest_first {
        "SELECT time, id FROM measurement_by_source WHERE source = ? AND time BETWEEN ? AND ? ORDER BY time DESC"
    } else {
        "SELECT time, id FROM measurement_by_source WHERE source = ? AND time BETWEEN ? AND ? ORDER BY time"
    })?;
    let parameters = [source.cast_signed(), period.first_ms, period.last_ms];
    period.take(&mut query.query_map(parameters, |row| position_at(row, 0))?, max_rows)
}
