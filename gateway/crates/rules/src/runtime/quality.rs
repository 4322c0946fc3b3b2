//! Asks the table of current values which of the values that rules read are stale.
//!
//! A value becomes stale without a message, so this polls. It repeats each report, because rules may have been loaded or
//! edited since the last one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::current_values::checks::{StaleValue, stale_values};
use tidegate_core::error::ApiError;
use tokio::time::sleep;

use super::current_values::watched_devices;
use super::devices::KnownDevices;
use super::tenant::TenantRules;
use super::watched::WatchedValues;
use crate::logic::{Event, QualityReport};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// After a poll, the task also rests this many times as long as that has taken.
const REST_FACTOR: u32 = 50;
const MAX_REST: Duration = Duration::from_secs(30);
/// Rules see a reading before its commit, so the table may lack those of this last time.
const MAX_COMMIT_DELAY_MS: i64 = 5_000;
/// Few enough for the limit on the descriptions of one read.
const DEVICES_PER_READ: usize = 32;

/// The stale values among those that some rules use.
pub(super) struct FoundStale {
    values: Vec<StaleValue>,
    known_until_ms: i64,
}

impl FoundStale {
    pub(super) async fn load(app: &App, tenant: &Tenant, watched: &WatchedValues) -> Result<Self, ApiError> {
        let known_until_ms = app.clock.now_ms() - MAX_COMMIT_DELAY_MS;
        let mut values = Vec::new();
        for devices in watched_devices(app, tenant, watched).await?.chunks(DEVICES_PER_READ) {
            let mut stale = stale_values(app, tenant, devices).await?;
            stale.retain(|value| watched.of_device(&app.inventory, value.device).contains(&value.name));
            values.append(&mut stale);
        }
        Ok(Self { values, known_until_ms })
    }
}

/// The values that the engine has been told are stale, by device and name.
#[derive(Default)]
pub(super) struct ReportedStale(BTreeSet<(u64, String)>);

impl ReportedStale {
    /// Returns the events for the engine. Stored values are only those of some rules, so they end no staleness.
    pub(super) async fn update(
        &mut self,
        app: &App,
        tenant: &Tenant,
        devices: &mut KnownDevices,
        found: FoundStale,
        is_stored: bool,
    ) -> sqlx::Result<Vec<Event>> {
        let mut stale = BTreeSet::new();
        let mut changes = Vec::new();
        for StaleValue { device, name, since_ms } in found.values {
            stale.insert((device, name.clone()));
            changes.push((device, name, Some(since_ms)));
        }
        if is_stored {
            stale.extend(self.0.iter().cloned());
        }
        changes.extend(self.0.difference(&stale).map(|(device, name)| (*device, name.clone(), None)));
        changes.retain(|(device, ..)| app.inventory.exists(tenant, *device));
        let mut events = Vec::new();
        for (device, name, stale_since_ms) in changes {
            let addresses = devices.all_addresses(app, tenant, device).await?.cloned().collect();
            let known_until_ms = found.known_until_ms;
            let report = QualityReport { addresses, value: name.into(), stale_since_ms, known_until_ms, is_stored };
            events.push(Event::Quality(report));
        }
        self.0 = stale;
        Ok(events)
    }
}

impl TenantRules {
    /// Never returns.
    pub(super) async fn follow_quality(self: Arc<Self>) {
        loop {
            let started = Instant::now();
            if let Err(error) = self.poll_quality().await {
                tracing::debug!(%error, "rules cannot read the quality of values; will retry");
            }
            sleep(POLL_INTERVAL + (started.elapsed() * REST_FACTOR).min(MAX_REST)).await;
        }
    }

    async fn poll_quality(&self) -> Result<(), ApiError> {
        let app = &self.context.app;
        // The table lacks the readings that a failing store refuses. `logic/failing_store.rs` covers that time.
        if app.writer.is_rejecting() || self.committed().active().next().is_none() {
            return Ok(());
        }
        let watched = self.published.read().watched.clone();
        let found = FoundStale::load(app, self.tenant(), &watched).await?;
        let mut steps = self.steps.lock().await;
        // Rules that are not in memory load all values anyway.
        let Some(live) = &mut steps.live else { return Ok(()) };
        live.add_quality(found, false).await?;
        if !live.events.is_empty() {
            self.wake();
        }
        Ok(())
    }
}
