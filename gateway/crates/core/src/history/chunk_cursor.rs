//! Finds the chunks of a selection, and reads their summaries and data on demand.

use std::collections::VecDeque;

use rusqlite::{Row, params};
use tidegate_store::chunk::{Chunk, ChunkError, MAX_ROWS, Position, Summary};
use tidegate_store::{Snapshot, StoreError, report_damaged_chunk};

use super::rows::position_at;
use super::selection::Selection;

/// The columns of [`ChunkEntry::from_row`].
pub(super) const ENTRY_COLUMNS: &str = "id, source, first_time, first_id, last_time, last_id, max_id, count";
/// Most reads need one chunk or none. Each further fetch is twice as long, up to the maximum.
const FIRST_FETCH_ENTRIES: usize = 2;
const MAX_FETCH_ENTRIES: usize = 256;

/// A row of `measurement_chunk` without its blobs.
#[derive(Clone, Copy, Debug)]
pub struct ChunkEntry {
    /// The row id. It is only valid within one snapshot, or under the history's lock.
    pub(crate) key: i64,
    pub(crate) source: u64,
    /// The position of its oldest measurement.
    pub first: Position,
    /// The position of its newest measurement.
    pub last: Position,
    pub(crate) max_id: u64,
    pub(crate) count: usize,
}

impl ChunkEntry {
    pub(super) fn from_row(row: &Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self {
            key: row.get(0)?,
            source: row.get::<_, i64>(1)?.cast_unsigned(),
            first: position_at(row, 2)?,
            last: position_at(row, 4)?,
            max_id: row.get::<_, i64>(6)?.cast_unsigned(),
            // No checksum covers this column, and damage to it must not fail every list.
            count: row.get::<_, i64>(7)?.clamp(1, MAX_ROWS as i64) as usize,
        })
    }

    /// Reads the entry with this row id.
    pub fn load(snapshot: &Snapshot, key: i64) -> Result<Self, StoreError> {
        let sql = format!("SELECT {ENTRY_COLUMNS} FROM measurement_chunk WHERE id = ?");
        Ok(snapshot.prepare_cached(&sql)?.query_row([key], Self::from_row)?)
    }

    /// Returns `None` if the summary is damaged.
    pub fn summary(&self, snapshot: &Snapshot) -> Result<Option<Summary>, StoreError> {
        let summary = self.blob(snapshot, "SELECT summary FROM measurement_chunk WHERE id = ?")?;
        Ok(self.intact(Summary::decode(self.source, &summary)))
    }

    /// Returns `None` if the data is damaged.
    pub fn open(&self, snapshot: &Snapshot) -> Result<Option<Chunk>, StoreError> {
        let data = self.blob(snapshot, "SELECT data FROM measurement_chunk WHERE id = ?")?;
        Ok(self.intact(Chunk::open(self.source, data)))
    }

    fn blob(&self, snapshot: &Snapshot, sql: &str) -> Result<Vec<u8>, StoreError> {
        snapshot.check_time()?;
        Ok(snapshot.prepare_cached(sql)?.query_row([self.key], |row| row.get(0))?)
    }

    /// Reports an error as damage to this chunk, so that the caller can continue without it.
    pub fn intact<T>(&self, result: Result<T, ChunkError>) -> Option<T> {
        result.map_err(|error| report_damaged_chunk(self.source, self.first.time_ms, self.last.time_ms, error)).ok()
    }

    /// The position at which a read in the selection's order enters the chunk.
    pub(super) fn start(&self, selection: &Selection) -> Position {
        if selection.newest_first { self.last } else { self.first }
    }

    /// The number of selected measurements, if it is known without reading the data.
    pub(crate) fn known_count(&self, snapshot: &Snapshot, selection: &Selection) -> Result<Option<usize>, StoreError> {
        let matching = match selection.has_row_filter() {
            true => self.summary(snapshot)?.and_then(|summary| summary.count_matching(&selection.row_filter())),
            false => Some(self.count),
        };
        let is_within_range = selection.includes(self.first) && selection.includes(self.last);
        Ok(matching.filter(|count| is_within_range || *count == 0))
    }

    /// Like [`Selection::rows_of`]. A damaged chunk has no rows.
    pub(super) fn selected_rows(
        &self,
        snapshot: &Snapshot,
        selection: &Selection,
    ) -> Result<Vec<(usize, Position)>, StoreError> {
        let chunk = self.open(snapshot)?;
        Ok(chunk.and_then(|chunk| self.intact(selection.rows_of(&chunk))).unwrap_or_default())
    }
}

/// The chunks that overlap the range of a selection, in the order of their [`ChunkEntry::start`].
pub(crate) struct ChunkCursor<'a> {
    snapshot: &'a Snapshot,
    /// The range in which the chunks that are not yet fetched start.
    remaining: Selection,
    fetched: VecDeque<ChunkEntry>,
    fetch_entries: usize,
    is_exhausted: bool,
}

impl<'a> ChunkCursor<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot, selection: &Selection) -> Result<Self, StoreError> {
        let mut cursor = Self {
            snapshot,
            remaining: selection.clone(),
            fetched: VecDeque::new(),
            fetch_entries: FIRST_FETCH_ENTRIES,
            is_exhausted: selection.first > selection.last,
        };
        let start = selection.start();
        if !cursor.is_exhausted && start != Position::MIN && start != Position::MAX {
            // These chunks start before the range and reach into it. Each source has at most one.
            cursor.fetch(&spanning_sql(selection), usize::MAX)?;
            cursor.fetched.retain(|entry| entry.start(selection) != start);
            cursor.fetched.make_contiguous().sort_unstable_by_key(|entry| selection.rank(entry.start(selection)));
        }
        Ok(cursor)
    }

    pub(crate) fn next(&mut self) -> Result<Option<ChunkEntry>, StoreError> {
        self.next_before(i128::MAX)
    }

    /// Returns the next chunk only if it starts before this [`Selection::rank`].
    pub(super) fn next_before(&mut self, rank: i128) -> Result<Option<ChunkEntry>, StoreError> {
        if self.fetched.is_empty() && !self.is_exhausted {
            self.fetch(&following_sql(&self.remaining), self.fetch_entries)?;
            self.is_exhausted = self.fetched.len() < self.fetch_entries;
            self.fetch_entries = MAX_FETCH_ENTRIES.min(2 * self.fetch_entries);
            if let Some(entry) = self.fetched.back() {
                self.remaining.resume_after(entry.start(&self.remaining));
            }
        }
        let is_due = self.fetched.front().is_some_and(|entry| self.remaining.rank(entry.start(&self.remaining)) < rank);
        Ok(if is_due { self.fetched.pop_front() } else { None })
    }

    fn fetch(&mut self, sql: &str, limit: usize) -> Result<(), StoreError> {
        let Selection { tenant, source, first, last, .. } = &self.remaining;
        let start = self.remaining.start();
        let mut statement = self.snapshot.prepare_cached(sql)?;
        let source = source.map(u64::cast_signed);
        let mut rows = statement.query(params![tenant.as_deref(), source, start.time_ms, start.id.cast_signed()])?;
        while self.fetched.len() < limit
            && let Some(row) = rows.next()?
        {
            self.snapshot.check_time()?;
            let entry = ChunkEntry::from_row(row)?;
            if entry.first > *last || entry.last < *first {
                break;
            }
            if row.get(8)? {
                self.fetched.push_back(entry);
            }
        }
        Ok(())
    }
}

/// The parameters are the tenant, the source, and the time and the id at which the selection starts.
fn entries_sql(from: &str) -> String {
    format!(
        "SELECT {ENTRY_COLUMNS}, (?1 IS NULL OR tenant = ?1) AND source NOT IN (SELECT source FROM gone) FROM {from}"
    )
}

/// The chunks whose range contains the start of the selection.
pub(super) fn spanning_sql(selection: &Selection) -> String {
    entries_sql(match selection.source {
        Some(_) => {
            "measurement_chunk WHERE (first_time, first_id) <= (?3, ?4) AND id = (
               SELECT id FROM measurement_chunk WHERE source = ?2 AND (last_time, last_id) >= (?3, ?4)
               ORDER BY last_time, last_id LIMIT 1)"
        }
        None => {
            "chunk_span CROSS JOIN measurement_chunk INDEXED BY measurement_chunk_by_time
               ON tenant = ?1 AND time_span = span AND first_time BETWEEN ?3 - span AND ?3
             WHERE last_time >= ?3 AND (?3, ?4) BETWEEN (first_time, first_id) AND (last_time, last_id)"
        }
    })
}

/// The chunks that start at or after the start of the selection, in its order.
pub(super) fn following_sql(selection: &Selection) -> String {
    let owner = if selection.source.is_some() { "source = ?2" } else { "tenant = ?1" };
    let range = match (selection.newest_first, selection.source) {
        (true, _) => "(last_time, last_id) <= (?3, ?4) ORDER BY last_time DESC, last_id DESC",
        (false, None) => "(first_time, first_id) >= (?3, ?4) ORDER BY first_time, first_id",
        // The chunks of one source do not overlap, so the index of their ends also orders their starts.
        (false, Some(_)) => {
            "(last_time, last_id) >= (?3, ?4) AND (first_time, first_id) >= (?3, ?4) ORDER BY last_time, last_id"
        }
    };
    entries_sql(&format!("measurement_chunk WHERE {owner} AND {range}"))
}
