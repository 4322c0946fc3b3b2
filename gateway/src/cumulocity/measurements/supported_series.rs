//! `/inventory/managedObjects/{id}/supportedSeries` and `…/supportedMeasurements`: the series that a device has
//! measurements for.
//!
//! The table `measurement_series` points to one measurement for each series. If that measurement was deleted, the next
//! request scans for another, newest first. Each request scans a limited number and saves a cursor for the next. The
//! series is listed until the scan is complete.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use futures_util::TryStreamExt as _;
use hyper::header::CONTENT_TYPE;
use sqlx::sqlite::SqliteRow;
use sqlx::{FromRow, Row as _};

use super::series::each_point;
use crate::access::Role;
use crate::cumulocity::error::ApiError;
use crate::cumulocity::inventory::requests::missing;
use crate::cumulocity::ownership;
use crate::cumulocity::request::Id;
use crate::cumulocity::{App, AppState};
use crate::engine::writer::Change;
use crate::http::caller::Caller;
use crate::http::request::acquire_list_connection;
use crate::store::{Statement, Value, WriteEffect};

const STEP: i64 = 50_000;

/// A row of `measurement_series`.
struct Known {
    fragment: String,
    name: String,
    /// The id of a measurement that contains the series. Negative if that measurement was deleted.
    measurement: i64,
    /// The scan cursor: no measurement at or after this time and id contains the series.
    before: (i64, i64),
}

impl FromRow<'_, SqliteRow> for Known {
    fn from_row(row: &SqliteRow) -> sqlx::Result<Self> {
        let mut measurement: i64 = row.try_get("measurement")?;
        let mut before: (i64, i64) = (row.try_get("time")?, row.try_get("id")?);
        if measurement > 0 && !row.try_get::<bool, _>("is_there")? {
            (measurement, before) = (-measurement, (i64::MAX, i64::MAX));
        }
        Ok(Self { fragment: row.try_get("fragment")?, name: row.try_get("name")?, measurement, before })
    }
}

impl Known {
    fn is_gone(&self) -> bool {
        self.measurement < 0
    }

    /// Builds a statement that only takes effect if no other request has changed the row.
    fn statement(&self, sql: &'static str, source: i64, mut values: Vec<Value>) -> Statement {
        let names = [&self.fragment, &self.name].map(|name| Value::Text(name.clone()));
        values.extend([Value::Int(source)].into_iter().chain(names).chain([Value::Int(self.measurement)]));
        Statement { sql, values }
    }

    fn moved(&self, source: i64, measurement: i64, (time, id): (i64, i64)) -> Statement {
        let sql = "UPDATE measurement_series SET measurement = ?, time = ?, id = ?
                   WHERE source = ? AND fragment = ? AND name = ? AND measurement = ?";
        self.statement(sql, source, [measurement, time, id].map(Value::Int).to_vec())
    }

    fn removed(&self, source: i64) -> Statement {
        let sql = "DELETE FROM measurement_series WHERE source = ? AND fragment = ? AND name = ? AND measurement = ?";
        self.statement(sql, source, Vec::new())
    }
}

/// GET: lists the device's series.
pub(crate) async fn series(State(app): AppState, caller: Caller, Id(id): Id) -> Result<Response, ApiError> {
    let known = supported(&app, &caller, id).await?;
    let names: Vec<_> = known.iter().map(|Known { fragment, name, .. }| format!("{fragment}.{name}")).collect();
    Ok(answer("c8y_SupportedSeries", &names))
}

/// GET: lists the fragments that contain a series.
pub(crate) async fn fragments(State(app): AppState, caller: Caller, Id(id): Id) -> Result<Response, ApiError> {
    let mut names: Vec<_> = supported(&app, &caller, id).await?.into_iter().map(|known| known.fragment).collect();
    names.dedup();
    Ok(answer("c8y_SupportedMeasurements", &names))
}

fn answer(name: &str, names: &[String]) -> Response {
    let body = serde_json::json!({name: names}).to_string();
    ([(CONTENT_TYPE, "application/json")], body).into_response()
}

/// Returns the series of a device, ordered by name.
async fn supported(app: &App, caller: &Caller, id: Option<u64>) -> Result<Vec<Known>, ApiError> {
    let tenant = &ownership::require(app, caller, Role::InventoryRead, id).await?.tenant;
    let source = id.filter(|id| app.sources.exists(tenant, *id)).ok_or_else(missing)?.cast_signed();
    let sql = "SELECT fragment, name, measurement, time, id,
                 EXISTS (SELECT 1 FROM measurement WHERE id = known.measurement) AS is_there
               FROM measurement_series AS known WHERE source = ? ORDER BY fragment, name";
    let mut all: Vec<Known> = sqlx::query_as(sql).bind(source).fetch_all(&app.store).await?;
    if all.iter().any(Known::is_gone) {
        look(app, source, &mut all).await?;
    }
    Ok(all)
}

/// Scans for other measurements that contain the stale series, and removes the series that have none.
async fn look(app: &App, source: i64, all: &mut Vec<Known>) -> Result<(), ApiError> {
    // Once an entry is marked, the writer records new measurements of its series, so none can arrive unnoticed during
    // the scan.
    let doubt =
        "UPDATE measurement_series SET measurement = -measurement, time = 9223372036854775807, id = 9223372036854775807
                 WHERE source = ? AND measurement > 0
                   AND NOT EXISTS (SELECT 1 FROM measurement WHERE id = measurement_series.measurement)";
    let statements = vec![Statement { sql: doubt, values: vec![Value::Int(source)] }];
    let change = Change { effect: WriteEffect::Bookkeeping, invalidates_series: true, statements, ..Change::default() };
    if let Err(refused) = app.writer.commit(change).await {
        tracing::debug!(%refused, "listing possibly deleted series, because the store rejects writes");
        return Ok(());
    }
    let gone = || all.iter().filter(|known| known.is_gone());
    let (mut left, mut last) = (gone().count(), gone().map(|known| known.before).max().unwrap_or_default());
    let sql = "SELECT placed_time, placed, body FROM (
                 SELECT time AS placed_time, id AS placed FROM measurement_place
                 WHERE source = ?1 AND time <= ?2 AND (time < ?2 OR id < ?3)
                 ORDER BY placed_time DESC, placed DESC LIMIT ?4) CROSS JOIN measurement ON id = placed
               ORDER BY placed_time DESC, placed DESC";
    let mut store = acquire_list_connection(app).await?;
    let mut rows = sqlx::query(sql).bind(source).bind(last.0).bind(last.1).bind(STEP).fetch(&mut *store);
    let (mut looked, mut object, mut changes) = (0, String::new(), Vec::new());
    while left > 0
        && let Some(row) = rows.try_next().await?
    {
        looked += 1;
        last = (row.try_get("placed_time")?, row.try_get("placed")?);
        object.clear();
        object.extend(["{", std::str::from_utf8(row.try_get("body")?).unwrap_or_default(), "}"]);
        each_point(&object, |point| {
            let name = (point.fragment, &*point.series);
            let at = all.binary_search_by(|known| (&*known.fragment, &*known.name).cmp(&name));
            if let Some(known) = at.ok().map(|at| &mut all[at]).filter(|known| known.is_gone()) {
                changes.push(known.moved(source, last.1, last));
                known.measurement = last.1;
                left -= 1;
            }
            Ok(())
        })?;
    }
    drop(rows);
    drop(store);
    let was_all = looked < STEP;
    let gone = all.iter().filter(|known| known.is_gone());
    changes.extend(gone.map(|known| match was_all {
        true => known.removed(source),
        false => known.moved(source, known.measurement, last),
    }));
    if was_all {
        all.retain(|known| !known.is_gone());
    }
    if let Err(refused) = app.writer.commit_bookkeeping(changes).await {
        tracing::debug!(%refused, "failed to save the series scan, the next request will repeat it");
    }
    Ok(())
}
