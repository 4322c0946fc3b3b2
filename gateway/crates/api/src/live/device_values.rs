//! The values of devices in the live stream.

use tidegate_base::message::Tenant;
use tidegate_base::reading::ReadingValue;
use tidegate_core::current_values::CurrentValue;
use tidegate_core::devices::address::{address_of, no_such_device};
use tidegate_core::devices::{descriptions, listing};
use tidegate_core::error::ApiError;
use tidegate_core::{App, ownership};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_store::{FeedEntry, ValueWatcher};

use crate::devices::ValueReport;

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
            reports.extend(split_into_reports(app, tenant, &address, &entry));
        }
        Ok((reports, skipped))
    }
}

async fn authorize(app: &App, caller: &Caller, device: Option<u64>) -> Result<(), ApiError> {
    ownership::require(app, caller, Role::InventoryRead, device).await?;
    ownership::require(app, caller, Role::MeasurementRead, device).await?;
    Ok(())
}

fn split_into_reports(app: &App, tenant: &Tenant, address: &str, entry: &FeedEntry) -> Vec<ValueReport> {
    let report = |mut values: Vec<CurrentValue>, unavailable| {
        descriptions::apply_units(app, tenant, entry.source, &mut values);
        ValueReport::new(address.to_owned(), entry.source, &values, unavailable)
    };
    let mut reports = Vec::new();
    let mut values: Vec<CurrentValue> = Vec::new();
    let mut unavailable = Vec::new();
    entry.readings().for_each(|reading| {
        // One message can have several actions of the same button.
        if !matches!(reading.value, ReadingValue::Number(_))
            && values.iter().any(|earlier| earlier.name() == reading.name)
        {
            reports.push(report(std::mem::take(&mut values), std::mem::take(&mut unavailable)));
        }
        match CurrentValue::from_reading(reading, entry.time_ms) {
            Some(value) => values.push(value),
            None => unavailable.push(reading.name.to_string()),
        }
    });
    reports.push(report(values, unavailable));
    reports
}
