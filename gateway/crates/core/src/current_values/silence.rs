//! The background job that finds the regular sensors that have stopped reporting.
//!
//! It looks at each device about every half hour, and again when one of its numbers is due. Only a number that has been
//! silent for that long costs a search of its history, once. The table `silent_value` is written when a number becomes
//! stale, so it stays stale after a restart, and after its history has expired.

use std::collections::BTreeSet;
use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tidegate_base::reading::Quality;
use tidegate_store::{Snapshot, Statement, Value};
use tokio::time::sleep;

use super::cadence::MIN_SILENCE_MS;
use super::quality::{Staleness, time_left_ms};
use super::reading::get;
use super::value::{CurrentValue, ValueData};
use crate::App;
use crate::error::ApiError;
use crate::history_query::reader::SNAPSHOT_TIME;
use crate::history_query::series_set::SeriesName;
use crate::history_query::silence::CadenceSearch;

const TICK: Duration = Duration::from_secs(1);
/// The shortest time between two visits of a device.
const MIN_VISIT_INTERVAL_MS: i64 = 60_000;
/// A device that is costly to search waits this many times as long as its last visit has taken.
const DEVICE_REST_FACTOR: u32 = 200;
/// After each visit, the job rests this many times as long as that has taken.
const JOB_REST_FACTOR: u32 = 2;
/// Limits the memory of one search.
const SERIES_PER_SEARCH: usize = 32;

struct WatchedDevice {
    tenant: Tenant,
    /// On the monotonic clock.
    due_ms: i64,
    /// What the searches have found for the silent numbers, by a hash of the name and the time of the reading.
    limits: FastHashMap<u64, Option<i64>>,
}

/// Runs until the gateway stops.
pub async fn run(app: Arc<App>) {
    app.stopping.run_until_cancelled(watch(&app)).await;
}

async fn watch(app: &App) {
    let mut devices = FastHashMap::default();
    // Readings can only be missed while the gateway stores them.
    let mut storing_since_ms = app.clock.monotonic_ms();
    let mut listed_ms = storing_since_ms;
    let mut next_due_ms = i64::MAX;
    loop {
        sleep(TICK).await;
        let now_ms = app.clock.monotonic_ms();
        if app.writer.is_rejecting() {
            storing_since_ms = now_ms;
            continue;
        }
        if now_ms - listed_ms >= MIN_SILENCE_MS && list_devices(app, &mut devices).await.is_ok() {
            listed_ms = now_ms;
            next_due_ms = now_ms;
        }
        if now_ms < next_due_ms {
            continue;
        }
        for (id, device) in devices.iter_mut().filter(|(_, device)| device.due_ms <= now_ms) {
            let started = Instant::now();
            let delay_ms = device.visit(app, *id, now_ms - storing_since_ms).await.unwrap_or_else(|error| {
                tracing::debug!(%error, "failed to look for sensors that have stopped reporting");
                0
            });
            let elapsed = started.elapsed();
            let rest_ms = i64::try_from((elapsed * DEVICE_REST_FACTOR).as_millis()).unwrap_or(MIN_SILENCE_MS);
            device.due_ms = now_ms + delay_ms.max(rest_ms).clamp(MIN_VISIT_INTERVAL_MS, MIN_SILENCE_MS);
            sleep(elapsed * JOB_REST_FACTOR).await;
        }
        next_due_ms = devices.values().map(|device| device.due_ms).min().unwrap_or(i64::MAX);
    }
}

async fn list_devices(app: &App, devices: &mut FastHashMap<u64, WatchedDevice>) -> sqlx::Result<()> {
    devices.retain(|id, device| app.inventory.exists(&device.tenant, *id));
    let query = sqlx::query_as::<_, (u64, String)>("SELECT id, tenant FROM managed_object_key");
    let rows = query.fetch_all(&mut *app.long_reads.begin_step().await?).await?;
    for (id, tenant) in rows {
        let new = || WatchedDevice { tenant: tenant.as_str().into(), due_ms: 0, limits: FastHashMap::default() };
        devices.entry(id).or_insert_with(new);
    }
    Ok(())
}

fn key_of(value: &CurrentValue) -> u64 {
    foldhash::quality::FixedState::default().hash_one((value.name(), value.time_ms))
}

impl WatchedDevice {
    /// Records the numbers that have become stale. Returns the time until the next one can.
    async fn visit(&mut self, app: &App, id: u64, running_ms: i64) -> Result<i64, ApiError> {
        let mut numbers = get(app, &[id]).await?.swap_remove(0);
        let known = Staleness::load(app, &[id], &[]).await?;
        let recorded = numbers.extract_if(.., |value| known.learned_max_age_ms(id, value).is_some());
        let recorded: BTreeSet<String> = recorded.map(|value| value.name().to_string()).collect();
        let outdated = known.silent_names(id).filter(|name| !recorded.contains(*name));
        let mut statements: Vec<_> = outdated.map(|name| delete_statement(id, name)).collect();
        numbers.retain(|value| {
            matches!(value.data, ValueData::Number(_)) && value.quality == Quality::Good && !value.is_retained
        });
        let is_silent = |value: &CurrentValue| time_left_ms(value.time_ms, MIN_SILENCE_MS, &app.clock) < 0;
        self.learn_limits(app, id, numbers.iter().filter(|value| is_silent(value)).collect()).await?;

        let mut delay_ms = MIN_SILENCE_MS;
        for value in &numbers {
            let learned = self.limits.get(&key_of(value)).copied();
            let Some(limit_ms) = learned.unwrap_or(Some(MIN_SILENCE_MS)) else { continue };
            // After a start, the sensor gets the time for two readings.
            let start_left_ms = MIN_SILENCE_MS.max(limit_ms / 2) - running_ms;
            let left_ms = (time_left_ms(value.time_ms, limit_ms, &app.clock) + 1).max(start_left_ms);
            if left_ms <= 0 && learned.is_some() {
                statements.push(record_statement(id, value, limit_ms));
            } else {
                delay_ms = delay_ms.min(left_ms);
            }
        }
        if !statements.is_empty() {
            app.writer.commit_bookkeeping(statements).await?;
            app.current_values.note_change(&self.tenant, Some(id));
        }
        Ok(delay_ms)
    }

    /// Makes `limits` cover exactly these numbers.
    async fn learn_limits(&mut self, app: &App, id: u64, mut silent: Vec<&CurrentValue>) -> Result<(), ApiError> {
        let known = |value: &&CurrentValue| self.limits.get_key_value(&key_of(value));
        self.limits = silent.iter().filter_map(known).map(|(key, limit_ms)| (*key, *limit_ms)).collect();
        silent.retain(|value| !self.limits.contains_key(&key_of(value)));
        if silent.is_empty() {
            return Ok(());
        }
        let setpoints = app.settable_names(&self.tenant, id).await?;
        let is_setpoint = |value: &mut &CurrentValue| setpoints.iter().any(|name| value.name().is_displayed_as(name));
        self.limits.extend(silent.extract_if(.., is_setpoint).map(|value| (key_of(value), None)));
        silent.sort_by_key(|value| value.time_ms);
        // History has the times of the device's own clock.
        let ahead_ms = app.current_values.clocks.ahead_ms(id);
        for values in silent.chunks(SERIES_PER_SEARCH) {
            let to_name =
                |value: &&CurrentValue| SeriesName { fragment: value.fragment.clone(), series: value.series.clone() };
            let from_ms = values[0].time_ms + ahead_ms.min(0);
            let to_ms = values[values.len() - 1].time_ms + ahead_ms.max(0);
            let mut search = CadenceSearch::new(id, values.iter().map(to_name).collect(), from_ms, to_ms);
            let mut is_finished = false;
            while !is_finished {
                let step =
                    move |snapshot: &Snapshot| Ok((search.advance(snapshot, Instant::now() + SNAPSHOT_TIME)?, search));
                (is_finished, search) = app.long_reads.read_step(step).await?;
            }
            for (index, value) in values.iter().enumerate() {
                self.limits.insert(key_of(value), search.max_silence_ms(index));
            }
        }
        Ok(())
    }
}

fn delete_statement(device: u64, name: &str) -> Statement {
    let sql = "DELETE FROM silent_value WHERE device = ? AND name = ?";
    Statement { sql, values: vec![Value::Int(device.cast_signed()), Value::Text(name.to_owned())] }
}

fn record_statement(device: u64, value: &CurrentValue, max_silence_ms: i64) -> Statement {
    let sql = "INSERT OR REPLACE INTO silent_value(device, name, time, max_silence)
               SELECT id, ?2, ?3, ?4 FROM managed_object WHERE id = ?1";
    let values = vec![
        Value::Int(device.cast_signed()),
        Value::Text(value.name().to_string()),
        Value::Int(value.time_ms),
        Value::Int(max_silence_ms),
    ];
    Statement { sql, values }
}
