//! Keeps rules from acting on readings that a user has deleted.

use std::collections::HashMap;

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::reported::ValueReport;
use tidegate_plugin::DeviceValue;

use super::current_values;
use super::registry::Rules;

impl Rules {
    /// Makes rules drop the deleted readings of a value, the newest of which has the time `until_ms`.
    pub async fn forget_readings(
        &self,
        tenant: &Tenant,
        device: u64,
        name: &str,
        until_ms: i64,
    ) -> Result<(), ApiError> {
        let Some(rules) = self.of_tenant(tenant) else { return Ok(()) };
        rules.reload_value(device, name, until_ms).await
    }

    /// A filter does not say which values it will hit, so this compares the current values before and after.
    /// Reloading all values instead would reset their rates, and drop the readings that were never stored.
    pub(super) async fn forget_deleted_measurements(
        &self,
        tenant: &Tenant,
        source: Option<u64>,
        deletion: BoxFuture<'_, Result<(), ApiError>>,
    ) -> Result<(), ApiError> {
        let Some(watched) = self.watched(tenant) else { return deletion.await };
        let app = &self.context.app;
        let mut devices = match source {
            Some(device) => vec![device],
            None => current_values::watched_devices(app, tenant, &watched).await?,
        };
        devices.retain(|id| app.inventory.exists(tenant, *id) && !watched.of_device(&app.inventory, *id).is_empty());

        let before = current_values::load_devices(app, &devices, &watched).await?;
        // A deletion that fails may have deleted some readings.
        let result = deletion.await;
        let after = current_values::load_devices(app, &devices, &watched).await?;

        let remaining = by_device_and_name(&after);
        for ((device, name), (time_ms, value)) in by_device_and_name(&before) {
            let current = remaining.get(&(device, name));
            let is_superseded = current.is_some_and(|(current_ms, _)| *current_ms > time_ms);
            if !is_superseded && current != Some(&(time_ms, value)) {
                self.forget_readings(tenant, device, name, time_ms).await?;
            }
        }
        result
    }
}

fn by_device_and_name(reports: &[ValueReport]) -> HashMap<(u64, &str), (i64, &DeviceValue)> {
    let mut readings = HashMap::new();
    for report in reports {
        for (name, value) in report.values() {
            readings.insert((report.device, name), (report.time_ms, value));
        }
    }
    readings
}
