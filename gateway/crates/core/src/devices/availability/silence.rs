//! Tracks how long each device has been silent across restarts, so that its unavailability alarm is raised even if the
//! gateway never runs for the device's whole required interval (`c8y_RequiredAvailability`).
//!
//! Only running time counts, since the gateway receives nothing while it is off. The table `meta` stores the total
//! running time as a counter, and for each silent device the counter's value when its silence began. Only devices that
//! have sent nothing since startup are recorded, so a message causes no write. The task ends once every device has sent
//! a message or has an alarm.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;
use tidegate_engine::writer::WriteError;
use tidegate_store::{Statement, Value};

use super::AvailabilityMonitor;
use crate::App;

/// How often to save changes, such as removing the rows of devices that have sent a message.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// A silent device is recorded after an eighth of its interval, or after this time if that is shorter. A device that
/// sends sooner causes no write.
const MAX_RECORD_DELAY_MS: i64 = 60_000;

/// The stored counter and silent devices, and how much of the current run has been saved.
struct SilenceState {
    /// [`tidegate_base::clock::Clock::monotonic_ms`] before the listeners opened.
    started_ms: i64,
    /// The counter's value at `started_ms`.
    base_ms: i64,
    /// The devices that have a row in `meta`.
    devices: HashSet<u64>,
    /// How much of this run the stored counter includes.
    saved_ms: i64,
}

/// Restores how long devices were silent in earlier runs, and keeps saving how long they are silent in this one. Call
/// it before the listeners open.
pub fn track_across_restarts(app: Arc<App>) -> impl Future<Output = ()> {
    let started_ms = app.clock.monotonic_ms();
    async move {
        let mut state = match SilenceState::restore(&app, started_ms).await {
            Ok(state) => state,
            Err(error) => {
                return tracing::warn!(%error, "failed to read how long devices were silent before the restart");
            }
        };
        let mut is_stopping = false;
        while !is_stopping {
            is_stopping = app.stopping.run_until_cancelled(tokio::time::sleep(SAVE_INTERVAL)).await.is_none();
            let silent = app.availability.silent_since(started_ms);
            match state.save(&app, &silent, is_stopping).await {
                Ok(()) if silent.is_empty() => return,
                Ok(()) => {}
                Err(error) => tracing::debug!(%error, "failed to record how long devices have been silent"),
            }
        }
    }
}

impl SilenceState {
    async fn restore(app: &App, started_ms: i64) -> sqlx::Result<Self> {
        let counter = sqlx::query_scalar("SELECT v FROM meta WHERE k = 'silence_counter'");
        let base_ms: i64 = counter.fetch_optional(&app.store).await?.unwrap_or_default();
        let rows = sqlx::query_as("SELECT CAST(substr(k, 8) AS INTEGER), v FROM meta WHERE k GLOB 'silent_*'");
        let rows: Vec<(u64, i64)> = rows.fetch_all(&app.store).await?;
        for (id, since_ms) in &rows {
            app.availability.extend_silence(*id, base_ms.saturating_sub(*since_ms).max(0), started_ms);
        }
        Ok(Self { started_ms, base_ms, devices: rows.into_iter().map(|(id, _)| id).collect(), saved_ms: 0 })
    }

    /// `silent` maps each device that is still silent to its interval.
    async fn save(&mut self, app: &App, silent: &HashMap<u64, i64>, is_stopping: bool) -> Result<(), WriteError> {
        let uptime_ms = app.clock.monotonic_ms() - self.started_ms;
        let is_due = |interval_ms: i64| is_stopping || uptime_ms >= (interval_ms / 8).min(MAX_RECORD_DELAY_MS);
        let added = silent.iter().filter(|(id, interval_ms)| !self.devices.contains(id) && is_due(**interval_ms));
        let added: Vec<u64> = added.map(|(id, _)| *id).collect();
        let removed: Vec<u64> = self.devices.iter().copied().filter(|id| !silent.contains_key(id)).collect();
        // Save the counter each time the uptime doubles. This needs few writes, and a power cut loses at most half of
        // this run's uptime.
        let is_counter_due = !self.devices.is_empty() && (is_stopping || uptime_ms >= 2 * self.saved_ms);
        if added.is_empty() && removed.is_empty() && !is_counter_due {
            return Ok(());
        }
        let statements = vec![
            Statement {
                sql: "INSERT OR REPLACE INTO meta(k, v) SELECT 'silent_' || value, ? FROM json_each(?)",
                values: vec![Value::Int(self.base_ms), Value::Text(json!(added).to_string())],
            },
            Statement {
                sql: "DELETE FROM meta WHERE k IN (SELECT 'silent_' || value FROM json_each(?))",
                values: vec![Value::Text(json!(removed).to_string())],
            },
            Statement {
                sql: "INSERT OR REPLACE INTO meta(k, v) VALUES ('silence_counter', ?)",
                values: vec![Value::Int(self.base_ms.saturating_add(uptime_ms))],
            },
        ];
        app.writer.commit_bookkeeping(statements).await?;
        self.devices.retain(|id| silent.contains_key(id));
        self.devices.extend(added);
        self.saved_ms = uptime_ms;
        Ok(())
    }
}

impl AvailabilityMonitor {
    /// The intervals of the devices that have no alarm yet and have sent nothing since `started_ms`.
    fn silent_since(&self, started_ms: i64) -> HashMap<u64, i64> {
        let devices = self.read();
        let silent = devices
            .iter()
            .filter(|(_, device)| !device.has_alarm() && device.last_seen_ms.load(Ordering::Relaxed) <= started_ms);
        silent.filter_map(|(id, device)| Some((*id, device.interval_ms.filter(|ms| *ms > 0)?))).collect()
    }

    /// Moves the time of a device's last message back by `silence_ms`, unless a message has arrived since `started_ms`.
    fn extend_silence(&self, id: u64, silence_ms: i64, started_ms: i64) {
        if let Some(device) = self.read().get(&id) {
            let move_back = |last_seen_ms: i64| {
                (last_seen_ms <= started_ms).then(|| last_seen_ms.saturating_sub(silence_ms).max(super::LONG_AGO_MS))
            };
            let _ = device.last_seen_ms.try_update(Ordering::Relaxed, Ordering::Relaxed, move_back);
        }
    }
}
