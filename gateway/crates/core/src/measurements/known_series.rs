//! The series that a device has measurements for.
//!
//! The table `measurement_series` points to one measurement for each series, by its id and, so that it can be found in
//! a chunk, its time. If that measurement was deleted, the next request scans for another, newest first. The same
//! happens once for a sealed measurement whose time was not recorded. Each request scans a limited number of rows and
//! chunk summaries, and saves a cursor for the next request. The series stays listed until the scan is complete.

use tidegate_base::reading::{ValueName, for_each_value};
use tidegate_engine::writer::Change;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_store::chunk::Position;
use tidegate_store::{Snapshot, Statement, StoreError, Value, WriteEffect};

use crate::devices::storage::not_found;
use crate::error::ApiError;
use crate::history::chunk_cursor::ChunkCursor;
use crate::history::lookup;
use crate::history::rows::{for_each_row, position_at};
use crate::history::selection::Selection;
use crate::{App, ownership};

/// Applies to rows and to summaries separately.
const MAX_SCANNED_PER_REQUEST: usize = 50_000;
/// How often [`settle`] continues a scan. A scan does not advance while the store rejects writes.
const MAX_SETTLING_SCANS: usize = 64;

/// A row of `measurement_series`.
pub struct SeriesEntry {
    /// The measurement's top-level field, such as `c8y_Temperature`.
    pub fragment: String,
    /// The field within the fragment, such as `T`.
    pub name: String,
    /// The id of a measurement that contains the series. Negative if that measurement was deleted.
    measurement_id: i64,
    /// The position of that measurement. In a stale entry, the scan cursor: no measurement at or after it contains the
    /// series.
    position: Position,
}

impl SeriesEntry {
    fn is_stale(&self) -> bool {
        self.measurement_id < 0
    }

    /// Builds a statement that only takes effect if no other request has changed the row.
    fn statement(&self, sql: &'static str, source: u64, mut values: Vec<Value>) -> Statement {
        values.push(Value::Int(source.cast_signed()));
        values.extend([&self.fragment, &self.name].map(|name| Value::Text(name.clone())));
        values.push(Value::Int(self.measurement_id));
        Statement { sql, values }
    }

    /// Changes the entry, and returns the statement that stores the change.
    fn update(&mut self, source: u64, measurement_id: i64, position: Position) -> Statement {
        let sql = "UPDATE measurement_series SET measurement = ?, time = ?, id = ?
                   WHERE source = ? AND fragment = ? AND name = ? AND measurement = ?";
        let values = [measurement_id, position.time_ms, position.id.cast_signed()].map(Value::Int);
        let statement = self.statement(sql, source, values.to_vec());
        self.measurement_id = measurement_id;
        self.position = position;
        statement
    }

    fn delete_statement(&self, source: u64) -> Statement {
        let sql = "DELETE FROM measurement_series WHERE source = ? AND fragment = ? AND name = ? AND measurement = ?";
        self.statement(sql, source, Vec::new())
    }
}

/// Returns the series of a device, ordered by name.
pub async fn load_series(app: &App, caller: &Caller, id: Option<u64>) -> Result<Vec<SeriesEntry>, ApiError> {
    let tenant = &ownership::require(app, caller, Role::InventoryRead, id).await?.tenant;
    let source = id.filter(|id| app.inventory.exists(tenant, *id)).ok_or_else(not_found)?;
    refresh(app, source).await
}

/// For a commit that takes a series out of measurements that stay. It must set `invalidates_series`.
pub(crate) fn mark_stale(source: u64, name: ValueName<'_>) -> Statement {
    let sql = "UPDATE measurement_series SET measurement = -measurement, time = ?, id = ?
               WHERE source = ? AND fragment = ? AND name = ? AND measurement > 0";
    let mut values =
        [Position::MAX.time_ms, Position::MAX.id.cast_signed(), source.cast_signed()].map(Value::Int).to_vec();
    values.extend([name.fragment, name.series].map(|name| Value::Text(name.to_owned())));
    Statement { sql, values }
}

/// Completes the scan for a device's stale series, so that those without a measurement are no longer listed.
pub(crate) async fn settle(app: &App, source: u64) -> Result<(), ApiError> {
    for _ in 0..MAX_SETTLING_SCANS {
        if !refresh(app, source).await?.iter().any(SeriesEntry::is_stale) {
            break;
        }
    }
    Ok(())
}

async fn refresh(app: &App, source: u64) -> Result<Vec<SeriesEntry>, ApiError> {
    let mut list = app.long_reads.read_step(move |snapshot| SeriesList::load(snapshot, source)).await?;
    if list.stale_count == 0 {
        return Ok(list.entries);
    }
    // Once an entry is marked as stale, the writer records new measurements of its series, so none can arrive unnoticed
    // during the scan.
    let statements = std::mem::take(&mut list.changes);
    let change = Change { effect: WriteEffect::Bookkeeping, invalidates_series: true, statements, ..Change::default() };
    if let Err(error) = app.writer.commit(change).await {
        tracing::debug!(refused = %error, "listing possibly deleted series, because the store rejects writes");
        return Ok(list.entries);
    }
    let list = app.long_reads.read(move |snapshot| list.refresh_stale_entries(snapshot)).await?;
    if let Err(error) = app.writer.commit_bookkeeping(list.changes).await {
        tracing::debug!(refused = %error, "failed to save the series scan, the next request will repeat it");
    }
    Ok(list.entries)
}

/// The entries of one source.
struct SeriesList {
    source: u64,
    entries: Vec<SeriesEntry>,
    stale_count: usize,
    /// The changes to `entries` that are not stored yet.
    changes: Vec<Statement>,
}

impl SeriesList {
    /// Reads the entries, and marks those whose measurement is gone as stale.
    fn load(snapshot: &Snapshot, source: u64) -> Result<Self, StoreError> {
        let sql = "SELECT fragment, name, measurement, time, iif(measurement < 0, id, measurement)
                   FROM measurement_series WHERE source = ? ORDER BY fragment, name";
        let mut statement = snapshot.prepare_cached(sql)?;
        let rows = statement.query_map([source.cast_signed()], |row| {
            let position = position_at(row, 3)?;
            Ok(SeriesEntry { fragment: row.get(0)?, name: row.get(1)?, measurement_id: row.get(2)?, position })
        })?;
        let mut entries: Vec<SeriesEntry> = rows.collect::<Result<_, _>>()?;
        let positions = entries.iter().filter(|entry| !entry.is_stale()).map(|entry| entry.position);
        let missing = lookup::missing(snapshot, source, positions.collect())?;
        let mut changes = Vec::new();
        for entry in &mut entries {
            if !entry.is_stale() && missing.contains(&entry.position) {
                changes.push(entry.update(source, -entry.measurement_id, Position::MAX));
            }
        }
        let stale_count = entries.iter().filter(|entry| entry.is_stale()).count();
        Ok(Self { source, entries, stale_count, changes })
    }

    /// Scans for other measurements that contain the stale series, and removes the series that have none.
    fn refresh_stale_entries(mut self, snapshot: &Snapshot) -> Result<Self, StoreError> {
        let cursors = self.entries.iter().filter(|entry| entry.is_stale()).map(|entry| entry.position);
        let mut range = Selection::of_source(self.source).newest_first();
        range.resume_after(cursors.max().unwrap_or(Position::MAX));
        let rows_cursor = self.scan_rows(snapshot, &range)?;
        range.first = rows_cursor.unwrap_or(Position::MIN);
        let cursor = self.scan_summaries(snapshot, &range)?.max(rows_cursor);
        for entry in self.entries.iter_mut().filter(|entry| entry.is_stale()) {
            self.changes.push(match cursor {
                Some(cursor) => entry.update(self.source, entry.measurement_id, cursor),
                None => entry.delete_statement(self.source),
            });
        }
        if cursor.is_none() {
            self.entries.retain(|entry| !entry.is_stale());
        }
        Ok(self)
    }

    /// Returns a cursor if the scan has stopped at its limit.
    fn scan_rows(&mut self, snapshot: &Snapshot, range: &Selection) -> Result<Option<Position>, StoreError> {
        let mut scanned = 0;
        let mut cursor = None;
        for_each_row(snapshot, range, &mut |row| {
            let parsed = for_each_value(&row.json(), |value| {
                self.record(value.name, row.position);
                Ok(())
            });
            parsed.map_err(|error| StoreError::Database(error.into()))?;
            scanned += 1;
            if scanned == MAX_SCANNED_PER_REQUEST {
                cursor = Some(row.position);
            }
            Ok(cursor.is_none() && self.stale_count > 0)
        })?;
        Ok(cursor)
    }

    /// Returns a cursor if the scan has stopped at its limit.
    fn scan_summaries(&mut self, snapshot: &Snapshot, range: &Selection) -> Result<Option<Position>, StoreError> {
        let mut chunks = ChunkCursor::new(snapshot, range)?;
        let mut scanned = 0;
        while self.stale_count > 0
            && let Some(chunk) = chunks.next()?
        {
            for series in chunk.summary(snapshot)?.iter().flat_map(|summary| &summary.series) {
                self.record(series.name(), Position { time_ms: series.statistics.last.time_ms, id: series.last_id });
            }
            scanned += 1;
            if scanned == MAX_SCANNED_PER_REQUEST {
                return Ok(Some(chunk.first));
            }
        }
        Ok(None)
    }

    /// Points the entry of a series to this measurement, if it is stale.
    fn record(&mut self, name: ValueName<'_>, position: Position) {
        let name = (name.fragment, name.series);
        let found = self.entries.binary_search_by(|entry| (&*entry.fragment, &*entry.name).cmp(&name));
        if let Ok(index) = found
            && self.entries[index].is_stale()
        {
            self.changes.push(self.entries[index].update(self.source, position.id.cast_signed(), position));
            self.stale_count -= 1;
        }
    }
}
