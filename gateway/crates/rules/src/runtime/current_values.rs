//! Reads the stored values with which rules start. Rules store no values of their own, because that would be a further
//! write for each reading.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_base::clock::Clock;
use tidegate_base::message::Tenant;
use tidegate_base::reading::Quality;
use tidegate_core::App;
use tidegate_core::current_values;
use tidegate_core::current_values::CurrentValue;
use tidegate_core::current_values::value_names;
use tidegate_core::error::ApiError;
use tidegate_core::reported::{OwnedReading, ValueReport};

use super::watched::WatchedValues;

/// Few enough for the limit on the values of one read.
const DEVICES_PER_READ: usize = 32;

/// Returns a report for each watched value, oldest first.
pub(super) async fn load(app: &App, tenant: &Tenant, watched: &WatchedValues) -> Result<Vec<ValueReport>, ApiError> {
    let devices = watched_devices(app, tenant, watched).await?;
    load_devices(app, &devices, watched).await
}

/// Like [`load`], for these devices.
pub(super) async fn load_devices(
    app: &App,
    devices: &[u64],
    watched: &WatchedValues,
) -> Result<Vec<ValueReport>, ApiError> {
    let mut reports = Vec::new();
    for devices in devices.chunks(DEVICES_PER_READ) {
        let found = current_values::get(app, devices).await?;
        for (&device, mut values) in devices.iter().zip(found) {
            let watch = watched.of_device(&app.inventory, device);
            values.retain(|value| watch.contains(&value.name().to_string()));
            reports.extend(values.iter().filter_map(|value| to_report(device, value, &app.clock)));
        }
    }
    reports.sort_by_key(|report| report.time_ms);
    Ok(reports)
}

/// Like [`load`], for one value of one device.
pub(super) async fn load_one(app: &App, device: u64, name: &str) -> Result<Vec<ValueReport>, ApiError> {
    let found = current_values::get(app, &[device]).await?;
    let values = found.iter().flatten().filter(|value| value.name().is_displayed_as(name));
    Ok(values.filter_map(|value| to_report(device, value, &app.clock)).collect())
}

fn to_report(device: u64, current: &CurrentValue, clock: &Clock) -> Option<ValueReport> {
    let name = Arc::<str>::from(current.name().displayed());
    // A reading that was dated by a clock that was ahead may be of any age.
    let time_ms = if clock.misdated_times().contains(&current.time_ms) { 0 } else { current.time_ms };
    let last_good = OwnedReading::new(name.clone(), current.data.to_device_value()?);
    let mut readings = vec![OwnedReading { unit: Some(Arc::from(&*current.unit)), ..last_good }];
    if current.quality == Quality::Unavailable {
        readings.push(OwnedReading::unavailable(name));
    }
    Some(ValueReport { readings, ..ValueReport::new(device, time_ms, Vec::new()) })
}

pub(super) async fn watched_devices(app: &App, tenant: &Tenant, watched: &WatchedValues) -> sqlx::Result<Vec<u64>> {
    let mut devices: BTreeSet<u64> = watched.by_id.keys().copied().collect();
    let mut connection = app.long_reads.begin_step().await?;
    if !watched.by_external_id.is_empty() {
        let sql = "SELECT object FROM external_id WHERE tenant = ? AND value IN (SELECT value FROM json_each(?))";
        let ids: serde_json::Value = watched.by_external_id.keys().map(|id| &**id).collect();
        let query = sqlx::query_scalar::<_, u64>(sql).bind(tenant.as_str()).bind(ids.to_string());
        devices.extend(query.fetch_all(&mut *connection).await?);
    }
    if let Some(wildcards) = &watched.of_every_device {
        let names: Vec<&str> = wildcards.names.iter().map(|name| &**name).collect();
        devices.extend(value_names::devices_with(&mut *connection, &names).await?);
    }
    Ok(devices.into_iter().filter(|id| app.inventory.exists(tenant, *id)).collect())
}
