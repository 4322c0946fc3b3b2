//! The background task of the current values. It makes forecasts current at their time, and shows them to rules then.
//! It also stores the errors of clocks.
//!
//! The first readings of a fast clock look like forecasts. So a forecast is due at its time minus the known error of such a
//! clock, which makes those readings due as soon as the error is stored.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rusqlite::OptionalExtension as _;
use tidegate_base::message::Tenant;
use tidegate_base::reading::{DiscreteValue, MAX_AHEAD_MS, is_historical};
use tidegate_base::time::timestamps::DAY_MS;
use tidegate_server::http::caller::Caller;
use tidegate_store::chunk::{ChunkRow, Position};
use tidegate_store::current_numbers::{NumberSource, is_on_time, save_statements};
use tidegate_store::{FeedEntry, FeedValues, Snapshot, Statement, StoreError, Value, WriteEffect};

use crate::App;
use crate::device_data::object::{Arrival, NewObject, Timing};
use crate::discrete::cache::DiscreteReport;
use crate::error::ApiError;
use crate::history::lookup;
use crate::mixed_batch::{commit, react, reported};
use crate::parsed_object::ParsedObject;
use crate::processing_mode::ProcessingOptions;

/// How soon a jump of the clock is noticed, and a failed commit is repeated.
const TICK_MS: i64 = 1_000;
/// A new forecast is at least [`MAX_AHEAD_MS`] away, so reading the table this often misses none.
const CHECK_INTERVAL_MS: i64 = MAX_AHEAD_MS / 2;
const MAX_DUE_PER_COMMIT: i64 = 256;
const MAX_DUE_BYTES: usize = 1 << 20;
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3600);
/// Nearer entries of deleted readings end at their time.
const CLEANUP_DISTANCE_MS: i64 = 30 * DAY_MS;

/// Selects from the forecasts that are due by the time `?1`. The first condition keeps SQLite from reading later ones.
macro_rules! select_due {
    ($columns:literal, $rest:literal) => {
        concat!(
            "SELECT ",
            $columns,
            " FROM forecast LEFT JOIN source_clock ON source_clock.device = forecast.device AND error > 0
              WHERE time <= ?1 + (SELECT ifnull(max(error), 0) FROM source_clock WHERE error > 0)
                AND time - ifnull(error, 0) <= ?1 ",
            $rest
        )
    };
}

/// The forecasts of one tenant whose time has come.
#[derive(Default)]
struct DueReadings {
    objects: Vec<(u64, ParsedObject)>,
    numbers: Vec<NumberSource>,
    reports: Vec<(u64, DiscreteReport)>,
    /// These take them off the schedule.
    statements: Vec<Statement>,
}

/// Runs until the gateway stops. `base_url` is the prefix of links in the alarms that rules raise.
pub fn run(app: Arc<App>, base_url: String) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        tokio::join!(follow_schedule(&app, &base_url), app.stopping.run_until_cancelled(clean_schedule(&app)));
    })
}

async fn follow_schedule(app: &Arc<App>, base_url: &str) {
    let mut idle = 0..0;
    while !app.stopping.is_cancelled() {
        let now_ms = app.clock.now_ms();
        if save_clock_errors(app).await || !idle.contains(&now_ms) {
            let next_ms = apply_due(app, base_url, now_ms).await.unwrap_or_else(|error| {
                tracing::debug!(%error, "forecasts cannot become current; will retry");
                Some(now_ms + TICK_MS)
            });
            idle = now_ms..next_ms.unwrap_or(i64::MAX).min(now_ms + CHECK_INTERVAL_MS);
        }
        let delay = Duration::from_millis((idle.end - now_ms).clamp(0, TICK_MS).unsigned_abs());
        app.stopping.run_until_cancelled(tokio::time::sleep(delay)).await;
    }
}

async fn clean_schedule(app: &App) {
    loop {
        if let Err(error) = forget_deleted(app).await {
            tracing::debug!(%error, "deleted forecasts cannot be taken off the schedule; will retry");
        }
        tokio::time::sleep(CLEANUP_INTERVAL).await;
    }
}

async fn forget_deleted(app: &App) -> Result<(), ApiError> {
    macro_rules! deleted {
        ($verb:literal) => {
            concat!(
                $verb,
                " FROM forecast WHERE time > ? AND id NOT IN (SELECT id FROM measurement)
                  AND id NOT IN (SELECT id FROM value_change)"
            )
        };
    }
    let after_ms = app.clock.now_ms() + CLEANUP_DISTANCE_MS;
    if sqlx::query(deleted!("SELECT 1")).bind(after_ms).fetch_optional(&app.store).await?.is_some() {
        app.writer.delete_rows(vec![Statement { sql: deleted!("DELETE"), values: vec![Value::Int(after_ms)] }]).await?;
    }
    Ok(())
}

/// Returns whether any have changed.
async fn save_clock_errors(app: &App) -> bool {
    let changes = app.current_values.clocks.take_changes();
    if changes.is_empty() {
        return false;
    }
    let mut statements = Vec::new();
    for (device, error) in &changes {
        let device = Value::Int(device.cast_signed());
        let Some(error) = error else {
            statements.push(Statement { sql: "DELETE FROM source_clock WHERE device = ?", values: vec![device] });
            continue;
        };
        let sql = "INSERT OR REPLACE INTO source_clock(device, error, series) SELECT id, ?2, ?3 FROM managed_object WHERE id = ?1";
        let values = vec![device, Value::Int(error.ahead_ms), Value::Int(error.series.cast_signed())];
        statements.push(Statement { sql, values });
    }
    if app.writer.commit_bookkeeping(statements).await.is_err() {
        app.current_values.clocks.restore_changes(changes.iter().map(|(device, _)| *device));
    }
    true
}

/// Applies some of the forecasts that are due, and returns the time of the next one if that is soon.
async fn apply_due(app: &Arc<App>, base_url: &str, now_ms: i64) -> Result<Option<i64>, ApiError> {
    let next = sqlx::query_scalar(select_due!("min(time - ifnull(error, 0))", "")).bind(now_ms + CHECK_INTERVAL_MS);
    let next_ms: Option<i64> = next.fetch_one(&app.store).await?;
    if next_ms.is_none_or(|next_ms| next_ms > now_ms) {
        return Ok(next_ms);
    }
    // A forecast that a user deletes meanwhile must not become current.
    let _history = app.history.lock_shared().await;
    for (tenant, due) in app.long_reads.read_step(move |snapshot| read_due(snapshot, now_ms)).await? {
        match tenant {
            Some(tenant) => apply(app, &Caller::internal(&Tenant::from(tenant.as_str()), base_url), due).await?,
            None => app.writer.delete_rows(due.statements).await?,
        }
    }
    Ok(Some(now_ms))
}

async fn apply(app: &Arc<App>, caller: &Caller, due: DueReadings) -> Result<(), ApiError> {
    let tenant = &caller.principal.tenant;
    let DueReadings { objects, numbers, reports, statements } = due;
    let mut request = ProcessingOptions::skipping_full_topics().into_request();
    request.change.effect = WriteEffect::Bookkeeping;
    request.change.statements = statements;
    request.change.statements.extend(save_statements(&numbers));
    let observer = app.value_observer.wait().await.upgrade();
    let observed = observer.map(|observer| observer.observe(tenant, &mut reported(&objects, &reports)));
    let reaction = react(app, tenant, observed.unwrap_or_default(), &mut request).await?;
    commit(app, caller, request, Vec::new(), &reports, reaction, app.clock.now_ms()).await?;
    app.current_values.feed().offer(&numbers.iter().map(|source| {
        let values = FeedValues::Measurement(source.body.clone());
        (tenant, FeedEntry { source: source.device, time_ms: source.time_ms, values })
    }));
    Ok(())
}

/// By tenant. A device that has been deleted has none.
fn read_due(snapshot: &Snapshot, now_ms: i64) -> Result<BTreeMap<Option<String>, DueReadings>, StoreError> {
    let sql = select_due!(
        "time, ifnull(error, 0), id, forecast.device, fires_rules,
         (SELECT tenant FROM managed_object WHERE managed_object.id = forecast.device)",
        "ORDER BY time, id LIMIT ?2"
    );
    let mut statement = snapshot.prepare_cached(sql)?;
    let mut rows = statement.query([now_ms, MAX_DUE_PER_COMMIT])?;
    let mut by_tenant = BTreeMap::<_, DueReadings>::new();
    let mut bytes = 0;
    while bytes < MAX_DUE_BYTES
        && let Some(row) = rows.next()?
    {
        let (dated_ms, ahead_ms, id, device, fires_rules, tenant): (i64, i64, i64, i64, bool, Option<String>) =
            row.try_into()?;
        let time_ms = dated_ms - ahead_ms;
        let due = by_tenant.entry(tenant).or_default();
        let values = vec![Value::Int(dated_ms), Value::Int(id)];
        due.statements.push(Statement { sql: "DELETE FROM forecast WHERE time = ? AND id = ?", values });
        let device = device.cast_unsigned();
        let position = Position { time_ms: dated_ms, id: id.cast_unsigned() };
        // With one sequence number, rules see the values of one device and time change together.
        let arrival =
            Arrival { received_ms: time_ms, is_late: !fires_rules, timing: Timing::Due, ..Arrival::default() };
        if let Some(state) = find_state(snapshot, id)? {
            if ahead_ms != 0 {
                // Otherwise it would follow the later changes in the history, and seem to undo them.
                let sql = "UPDATE value_change SET dated = time, time = ? WHERE id = ?";
                due.statements.push(Statement { sql, values: vec![Value::Int(time_ms), Value::Int(id)] });
            }
            due.reports.push((device, DiscreteReport { time_ms, values: [state].into(), has_objects: false, arrival }));
        } else if let Some(row) = find_measurement(snapshot, device, position)?.filter(|row| !is_historical(&row.kind))
        {
            bytes += row.body.len();
            let source = NumberSource {
                device,
                position,
                time_ms,
                arrival_ms: now_ms,
                is_on_time: is_on_time(time_ms, now_ms),
                body: row.body.into(),
                is_doubtful: false,
            };
            let object =
                NewObject { source: device, time_ms, body: source.body.clone(), arrival, ..NewObject::default() };
            due.objects.push((device, ParsedObject::Measurement(object)));
            due.numbers.push(source);
        }
    }
    Ok(by_tenant)
}

fn find_state(snapshot: &Snapshot, id: i64) -> Result<Option<(String, DiscreteValue)>, StoreError> {
    let mut statement = snapshot.prepare_cached("SELECT name, json FROM value_change WHERE id = ?")?;
    let row = statement.query_row([id], |row| <(String, String)>::try_from(row)).optional()?;
    Ok(row.and_then(|(name, json)| Some((name, serde_json::from_str(&json).ok()?))))
}

fn find_measurement(snapshot: &Snapshot, device: u64, position: Position) -> Result<Option<ChunkRow>, StoreError> {
    if let Some((_, row)) = lookup::find_row(snapshot, None, position.id)? {
        return Ok(Some(row));
    }
    let Some(entry) = lookup::chunk_at(snapshot, device, position)? else { return Ok(None) };
    Ok(lookup::rebuild_by_id(snapshot, &entry, &[position.id])?.pop())
}
