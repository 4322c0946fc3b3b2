//! The values of devices in the live stream.

use tidegate_base::json::InvalidInput;
use tidegate_base::reading::for_each_reading;
use tidegate_core::devices::address::{address_of, no_such_device};
use tidegate_core::devices::listing;
use tidegate_core::error::ApiError;
use tidegate_core::measurements::value_search::CurrentValue;
use tidegate_core::{App, ownership};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_store::{FeedEntry, FeedValues, ValueWatcher};

use crate::api::devices::ValueReport;

/// Watches one device, or all devices of a tenant.
pub(super) struct WatchedDevices {
    device: Option<u64>,
    watcher: ValueWatcher,
}

impl WatchedDevices {
    pub(super) async fn open(app: &App, caller: &Caller, address: Option<&str>) -> Result<Self, ApiError> {
        let device = match address {
            Some(address) => Some(listing::resolve(app, caller, Role::InventoryRead, address).await?),
            None => None,
        };
        authorize(app, caller, device).await?;
        let watcher = app.current_values.feed().watch(caller.principal.tenant.clone(), device);
        Ok(Self { device, watcher })
    }

    /// Returns the reports since the last poll, and the number of skipped ones. Fails if the caller has lost access, or
    /// the device has been deleted.
    pub(super) async fn poll(&self, app: &App, caller: &Caller) -> Result<(Vec<ValueReport>, u64), ApiError> {
        let tenant = &caller.principal.tenant;
        let (entries, skipped) = self.watcher.take();
        authorize(app, caller, self.device).await?;
        if self.device.is_some_and(|device| !app.inventory.exists(tenant, device)) {
            return Err(no_such_device());
        }
        let mut reports = Vec::with_capacity(entries.len());
        for entry in entries {
            let address = address_of(app, tenant, entry.source).await?;
            for values in split_into_reports(&entry)? {
                reports.push(ValueReport::new(address.clone(), entry.source, &values));
            }
        }
        Ok((reports, skipped))
    }
}

async fn authorize(app: &App, caller: &Caller, device: Option<u64>) -> Result<(), ApiError> {
    ownership::require(app, caller, Role::InventoryRead, device).await?;
    ownership::require(app, caller, Role::MeasurementRead, device).await?;
    Ok(())
}

fn split_into_reports(entry: &FeedEntry) -> Result<Vec<Vec<CurrentValue>>, InvalidInput> {
    let mut reports = Vec::new();
    let mut current: Vec<CurrentValue> = Vec::new();
    match &entry.values {
        FeedValues::Measurement(fields) => {
            let body = format!("{{{}}}", String::from_utf8_lossy(fields));
            for_each_reading(entry.source, entry.time_ms, &body, |reading| {
                current.extend(CurrentValue::from_reading(&reading));
                Ok(())
            })?;
        }
        FeedValues::Discrete(values) => {
            for (name, value) in values.iter().cloned() {
                // One message can have several actions of the same button.
                if current.iter().any(|earlier| earlier.name().is_displayed_as(&name)) {
                    reports.push(std::mem::take(&mut current));
                }
                current.push(CurrentValue::from_discrete(name, value, entry.time_ms));
            }
        }
    }
    reports.push(current);
    Ok(reports)
}
