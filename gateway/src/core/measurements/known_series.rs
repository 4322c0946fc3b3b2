//! The series that a device has measurements for.
//!
//! The table `measurement_series` points to one measurement for each series. If that measurement was deleted, the next
//! request scans for another, newest first. Each request scans a limited number of measurements and saves a cursor for
//! the next request. The series stays listed until the scan is complete.

use futures_util::TryStreamExt as _;
use sqlx::sqlite::SqliteRow;
use sqlx::{FromRow, Row as _};

use crate::access::Role;
use crate::base::reading::for_each_value;
use crate::core::devices::storage::not_found;
use crate::core::error::ApiError;
use crate::core::{App, ownership};
use crate::engine::writer::Change;
use crate::http::caller::Caller;
use crate::http::request::acquire_list_connection;
use crate::store::{Statement, Value, WriteEffect};

const MAX_SCANNED_PER_REQUEST: i64 = 50_000;

/// A row of `measurement_series`.
pub(crate) struct SeriesEntry {
    pub(crate) fragment: String,
    pub(crate) name: String,
    /// The id of a measurement that contains the series. Negative if that measurement was deleted.
    measurement_id: i64,
    /// The scan cursor: no measurement at or after this time and id contains the series.
    cursor: (i64, i64),
}

impl FromRow<'_, SqliteRow> for SeriesEntry {
    fn from_row(row: &SqliteRow) -> sqlx::Result<Self> {
        let mut measurement_id: i64 = row.try_get("measurement")?;
        let mut cursor: (i64, i64) = (row.try_get("time")?, row.try_get("id")?);
        if measurement_id > 0 && !row.try_get::<bool, _>("is_there")? {
            (measurement_id, cursor) = (-measurement_id, (i64::MAX, i64::MAX));
        }
        Ok(Self { fragment: row.try_get("fragment")?, name: row.try_get("name")?, measurement_id, cursor })
    }
}

impl SeriesEntry {
    fn is_stale(&self) -> bool {
        self.measurement_id < 0
    }

    /// Builds a statement that only takes effect if no other request has changed the row.
    fn statement(&self, sql: &'static str, source: i64, mut values: Vec<Value>) -> Statement {
        let names = [&self.fragment, &self.name].map(|name| Value::Text(name.clone()));
        values.extend([Value::Int(source)].into_iter().chain(names).chain([Value::Int(self.measurement_id)]));
        Statement { sql, values }
    }

    fn update_statement(&self, source: i64, measurement_id: i64, (time, id): (i64, i64)) -> Statement {
        let sql = "UPDATE measurement_series SET measurement = ?, time = ?, id = ?
                   WHERE source = ? AND fragment = ? AND name = ? AND measurement = ?";
        self.statement(sql, source, [measurement_id, time, id].map(Value::Int).to_vec())
    }

    fn delete_statement(&self, source: i64) -> Statement {
        let sql = "DELETE FROM measurement_series WHERE source = ? AND fragment = ? AND name = ? AND measurement = ?";
        self.statement(sql, source, Vec::new())
    }
}

/// Returns the series of a device, ordered by name.
pub(crate) async fn load_series(app: &App, caller: &Caller, id: Option<u64>) -> Result<Vec<SeriesEntry>, ApiError> {
    let tenant = &ownership::require(app, caller, Role::InventoryRead, id).await?.tenant;
    let source = id.filter(|id| app.inventory.exists(tenant, *id)).ok_or_else(not_found)?.cast_signed();
    let sql = "SELECT fragment, name, measurement, time, id,
                 EXISTS (SELECT 1 FROM measurement WHERE id = known.measurement) AS is_there
               FROM measurement_series AS known WHERE source = ? ORDER BY fragment, name";
    let mut entries: Vec<SeriesEntry> = sqlx::query_as(sql).bind(source).fetch_all(&app.store).await?;
    if entries.iter().any(SeriesEntry::is_stale) {
        refresh_stale_entries(app, source, &mut entries).await?;
    }
    Ok(entries)
}

/// Scans for other measurements that contain the stale series, and removes the series that have none.
async fn refresh_stale_entries(app: &App, source: i64, entries: &mut Vec<SeriesEntry>) -> Result<(), ApiError> {
    // Once an entry is marked, the writer records new measurements of its series, so none can arrive unnoticed during
    // the scan.
    let mark_stale_sql =
        "UPDATE measurement_series SET measurement = -measurement, time = 9223372036854775807, id = 9223372036854775807
                 WHERE source = ? AND measurement > 0
                   AND NOT EXISTS (SELECT 1 FROM measurement WHERE id = measurement_series.measurement)";
    let statements = vec![Statement { sql: mark_stale_sql, values: vec![Value::Int(source)] }];
    let change = Change { effect: WriteEffect::Bookkeeping, invalidates_series: true, statements, ..Change::default() };
    if let Err(error) = app.writer.commit(change).await {
        tracing::debug!(refused = %error, "listing possibly deleted series, because the store rejects writes");
        return Ok(());
    }
    let stale = || entries.iter().filter(|entry| entry.is_stale());
    let (mut remaining, mut cursor) = (stale().count(), stale().map(|entry| entry.cursor).max().unwrap_or_default());
    let sql = "SELECT placed_time, placed, body FROM (
                 SELECT time AS placed_time, id AS placed FROM measurement_place
                 WHERE source = ?1 AND time <= ?2 AND (time < ?2 OR id < ?3)
                 ORDER BY placed_time DESC, placed DESC LIMIT ?4) CROSS JOIN measurement ON id = placed
               ORDER BY placed_time DESC, placed DESC";
    let mut store = acquire_list_connection(app).await?;
    let mut rows =
        sqlx::query(sql).bind(source).bind(cursor.0).bind(cursor.1).bind(MAX_SCANNED_PER_REQUEST).fetch(&mut *store);
    let (mut scanned, mut object, mut updates) = (0, String::new(), Vec::new());
    while remaining > 0
        && let Some(row) = rows.try_next().await?
    {
        scanned += 1;
        cursor = (row.try_get("placed_time")?, row.try_get("placed")?);
        object.clear();
        object.extend(["{", std::str::from_utf8(row.try_get("body")?).unwrap_or_default(), "}"]);
        for_each_value(&object, |value| {
            let name = (value.name.fragment, value.name.series);
            let index = entries.binary_search_by(|entry| (&*entry.fragment, &*entry.name).cmp(&name));
            if let Some(entry) = index.ok().map(|index| &mut entries[index]).filter(|entry| entry.is_stale()) {
                updates.push(entry.update_statement(source, cursor.1, cursor));
                entry.measurement_id = cursor.1;
                remaining -= 1;
            }
            Ok(())
        })?;
    }
    drop(rows);
    drop(store);
    let is_exhausted = scanned < MAX_SCANNED_PER_REQUEST;
    let stale = entries.iter().filter(|entry| entry.is_stale());
    updates.extend(stale.map(|entry| match is_exhausted {
        true => entry.delete_statement(source),
        false => entry.update_statement(source, entry.measurement_id, cursor),
    }));
    if is_exhausted {
        entries.retain(|entry| !entry.is_stale());
    }
    if let Err(error) = app.writer.commit_bookkeeping(updates).await {
        tracing::debug!(refused = %error, "failed to save the series scan, the next request will repeat it");
    }
    Ok(())
}
