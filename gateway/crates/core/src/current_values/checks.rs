//! Finds the values of a tenant that no longer hold or have never arrived, for the status and for alarms.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_base::reading::Quality;

use super::quality::{self, Staleness};
use super::reading::get;
use crate::App;
use crate::devices::address::candidates;
use crate::devices::{descriptions, status};
use crate::error::ApiError;

/// Few enough for the limit on the values of one read.
const DEVICES_PER_READ: usize = 16;

/// A value that has had a good reading, and is now unavailable or stale.
#[derive(Clone, Debug)]
pub struct DegradedValue {
    /// The id of its device.
    pub device: u64,
    /// The name of the value.
    pub name: String,
    /// Never [`Quality::Good`].
    pub quality: Quality,
    /// The time of the last good reading, in ms since the epoch.
    pub since_ms: i64,
}

/// Leaves out hidden values, and devices that are offline other than to sleep. The result is sorted by device.
pub fn degraded_values<'a>(app: &'a App, tenant: &'a Tenant) -> BoxFuture<'a, Result<Vec<DegradedValue>, ApiError>> {
    Box::pin(async move {
        let mut devices = quality::devices_to_check(&mut *app.long_reads.begin_step().await?).await?;
        for (address, settings) in app.device_settings.list(tenant) {
            if settings.values.values().any(|value| value.max_age_ms.is_some()) {
                devices.extend(candidates(app, tenant, &address).await?);
            }
        }
        let mut devices: Vec<u64> = devices.into_iter().filter(|id| app.inventory.exists(tenant, *id)).collect();
        let offline = offline_and_awake(app, &devices).await?;
        devices.retain(|id| !offline.contains(id));
        let mut degraded = Vec::new();
        for devices in devices.chunks(DEVICES_PER_READ) {
            let all_values = get(app, devices).await?;
            let mut all_descriptions = descriptions::load(app, tenant, devices).await?;
            let staleness = Staleness::load(app, devices, &[]).await?;
            for (&device, mut values) in devices.iter().zip(all_values) {
                let description = all_descriptions.remove(&device).unwrap_or_default();
                staleness.mark(device, &mut values, &description, &app.clock);
                for value in values.iter().filter(|value| value.quality != Quality::Good) {
                    let name = value.name().to_string();
                    if !description.values.get(&name).is_some_and(|described| described.is_hidden) {
                        degraded.push(DegradedValue { device, name, quality: value.quality, since_ms: value.time_ms });
                    }
                }
            }
        }
        Ok(degraded)
    })
}

/// Those of the devices that are offline, but not because they sleep.
pub async fn offline_and_awake(app: &App, devices: &[u64]) -> sqlx::Result<BTreeSet<u64>> {
    let mut offline = status::offline_among(app, devices).await?;
    let staleness = Staleness::load(app, &[], &Vec::from_iter(offline.iter().copied())).await?;
    offline.retain(|device| !staleness.is_asleep(*device, &app.clock));
    Ok(offline)
}

/// A value that is stale, whether or not it is unavailable too.
pub struct StaleValue {
    /// The id of its device.
    pub device: u64,
    /// The name of the value.
    pub name: String,
    /// Its reading counts until this time, in ms since the epoch.
    pub since_ms: i64,
}

/// The stale values of a few distinct devices. The caller must check access to them.
pub async fn stale_values(app: &App, tenant: &Tenant, devices: &[u64]) -> Result<Vec<StaleValue>, ApiError> {
    let offline = Vec::from_iter(status::offline_among(app, devices).await?);
    let staleness = Staleness::load(app, devices, &offline).await?;
    let mut all_descriptions = descriptions::load(app, tenant, devices).await?;
    let mut stale = Vec::new();
    for &device in devices {
        let description = all_descriptions.remove(&device).unwrap_or_default();
        if !staleness.may_apply(device, &description) {
            continue;
        }
        for value in get(app, &[device]).await?.into_iter().flatten() {
            if let Some(since_ms) = staleness.stale_since_ms(device, &value, &description, &app.clock) {
                stale.push(StaleValue { device, name: value.name().to_string(), since_ms });
            }
        }
    }
    Ok(stale)
}

/// A value that has a `maxAge` in the settings of its device, and has had no reading for that long.
pub struct MissingValue {
    /// The address in the settings. There may be no such device.
    pub address: String,
    /// The name of the value.
    pub name: String,
}

/// Leaves out hidden values, and devices that are offline or in maintenance. The age of a value counts from the first call
/// that finds it missing. The result is sorted by address.
pub fn missing_values<'a>(app: &'a App, tenant: &'a Tenant) -> BoxFuture<'a, Result<Vec<MissingValue>, ApiError>> {
    Box::pin(async move {
        let absent = absent_values(app, tenant).await?;
        let now_ms = app.clock.monotonic_ms();
        let mut all_absent_since = app.current_values.absent_since.lock();
        let absent_since = all_absent_since.entry(tenant.clone()).or_default();
        let earlier = std::mem::take(absent_since);
        let mut missing = Vec::new();
        for (key, max_age_ms) in absent {
            let since_ms = earlier.get(&key).copied().unwrap_or(now_ms);
            if now_ms - since_ms > max_age_ms {
                missing.push(MissingValue { address: key.0.clone(), name: key.1.clone() });
            }
            absent_since.insert(key, since_ms);
        }
        all_absent_since.retain(|_, absent_since| !absent_since.is_empty());
        Ok(missing)
    })
}

/// The declared values without any reading, by address and name, each with its maximum age.
async fn absent_values(app: &App, tenant: &Tenant) -> Result<BTreeMap<(String, String), i64>, ApiError> {
    let mut absent = BTreeMap::new();
    let mut addresses = BTreeMap::<u64, Vec<String>>::new();
    for (address, settings) in app.device_settings.list(tenant) {
        let count_before = absent.len();
        for (name, value) in settings.values.iter().filter(|(_, value)| value.is_hidden != Some(true)) {
            absent.extend(value.max_age_ms.map(|max_age_ms| ((address.clone(), name.clone()), max_age_ms)));
        }
        if absent.len() > count_before {
            for device in candidates(app, tenant, &address).await? {
                addresses.entry(device).or_default().push(address.clone());
            }
        }
    }
    let devices: Vec<u64> = addresses.keys().copied().collect();
    let offline = status::offline_among(app, &devices).await?;
    for devices in devices.chunks(DEVICES_PER_READ) {
        for (device, values) in devices.iter().zip(get(app, devices).await?) {
            for address in &addresses[device] {
                if offline.contains(device) || app.availability.is_in_maintenance(*device) {
                    absent.retain(|(other, _), _| other != address);
                }
                for value in &values {
                    absent.remove(&(address.clone(), value.name().to_string()));
                }
            }
        }
    }
    Ok(absent)
}
