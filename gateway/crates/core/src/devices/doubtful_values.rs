//! Finds the values of a tenant that no longer hold, for the status and for alarms.

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_base::reading::Quality;

use super::address::candidates;
use super::{descriptions, quality, status};
use crate::App;
use crate::error::ApiError;

/// Few enough for the limit on the values of one read.
const DEVICES_PER_READ: usize = 16;

/// A value that has had a good reading, and is now unavailable or beyond its maximum age.
#[derive(Clone, Debug)]
pub struct DoubtfulValue {
    /// The id of its device.
    pub device: u64,
    /// The name of the value.
    pub name: String,
    /// Never [`Quality::Good`].
    pub quality: Quality,
    /// The time of the last good reading, in ms since the epoch.
    pub since_ms: i64,
}

/// Leaves out hidden values, and devices that are offline. The result is sorted by device.
pub fn doubtful_values<'a>(app: &'a App, tenant: &'a Tenant) -> BoxFuture<'a, Result<Vec<DoubtfulValue>, ApiError>> {
    Box::pin(async move {
        let mut devices = quality::devices_to_check(&mut *app.long_reads.begin_step().await?).await?;
        for (address, settings) in app.device_settings.list(tenant) {
            if settings.values.values().any(|value| value.max_age_ms.is_some()) {
                devices.extend(candidates(app, tenant, &address).await?);
            }
        }
        let mut devices: Vec<u64> = devices.into_iter().filter(|id| app.inventory.exists(tenant, *id)).collect();
        let offline = status::offline_among(app, &devices).await?;
        devices.retain(|id| !offline.contains(id));
        let mut doubtful = Vec::new();
        for devices in devices.chunks(DEVICES_PER_READ) {
            let all_values = status::current_values(app, devices).await?;
            let mut all_descriptions = descriptions::load(app, tenant, devices).await?;
            for (&device, mut values) in devices.iter().zip(all_values) {
                let description = all_descriptions.remove(&device).unwrap_or_default();
                quality::mark_stale(&mut values, &description, false, &app.clock);
                for value in values.iter().filter(|value| value.quality != Quality::Good) {
                    let name = value.name().to_string();
                    if !description.values.get(&name).is_some_and(|described| described.is_hidden) {
                        doubtful.push(DoubtfulValue { device, name, quality: value.quality, since_ms: value.time_ms });
                    }
                }
            }
        }
        Ok(doubtful)
    })
}
