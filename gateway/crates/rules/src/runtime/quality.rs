//! Asks the table of current values which of the values that rules read are stale.

use std::collections::BTreeSet;

use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::current_values::checks::{StaleValue, stale_values};
use tidegate_core::error::ApiError;

use super::current_values::watched_devices;
use super::devices::KnownDevices;
use super::watched::WatchedValues;
use crate::logic::{Event, QualityReport};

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
