//! A device as users see it: its address, its name, whether it is online, and its current values.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_base::reading::{DiscreteValue, MAX_AHEAD_MS};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;

use super::address::address_of;
use super::availability::AvailabilityStatus;
use super::descriptions::{self, DeviceDescription};
use super::listing::DeviceEntry;
use crate::App;
use crate::current_values::quality::{Staleness, TimeOrder};
use crate::current_values::value_names::reported_online;
use crate::current_values::{self, CurrentValue, ValueData};
use crate::discrete::ONLINE;
use crate::error::ApiError;
use crate::range_counts::RangeCount;

/// Keeps each read short.
const DEVICES_PER_READ: usize = 2000;

/// A snapshot of one device, limited to what the caller may read.
pub struct DeviceStatus {
    /// The id of its managed object.
    pub id: u64,
    /// How users refer to it: an external id, or as in `id:42`.
    pub address: String,
    /// What users call it. Not unique.
    pub name: Option<String>,
    /// Its model, and how to show its values.
    pub description: DeviceDescription,
    /// Only known for a device that is connected, or whose availability is reported or monitored.
    pub online: Option<bool>,
    /// Whether `online` follows from the device's connection or its silence, and differs from its own value `online`.
    pub is_online_derived: bool,
    /// The time of its last message, or else of its newest data, in ms since the epoch.
    pub last_seen_ms: Option<i64>,
    /// `None` if the caller may not read the device's measurements.
    pub values: Option<Vec<CurrentValue>>,
    /// The values that have lost readings to their range. Empty if the caller may not read the measurements.
    pub out_of_range: BTreeMap<String, RangeCount>,
}

/// Returns the status of each device, from the data that the caller may read.
pub fn load<'a>(
    app: &'a App,
    caller: &'a Caller,
    entries: Vec<DeviceEntry>,
) -> BoxFuture<'a, Result<Vec<DeviceStatus>, ApiError>> {
    Box::pin(async move {
        let principal = &caller.principal;
        let may_read = |entry: &DeviceEntry, role: Role| {
            principal.allows(role) || entry.owner.as_deref() == Some(&*principal.user)
        };
        let readable: Vec<u64> =
            entries.iter().filter(|entry| may_read(entry, Role::MeasurementRead)).map(|entry| entry.id).collect();
        let ids: Vec<u64> = entries.iter().map(|entry| entry.id).collect();
        // In this order, a device that has just come online also has the values of that message.
        let all_online = reported_online(app, &ids).await?;
        let mut all_values = current_values::get(app, &readable).await?.into_iter();
        let mut all_descriptions = descriptions::load(app, &principal.tenant, &ids).await?;
        let is_offline = |id: &u64| is_online(app, *id, all_online.get(id).copied()) == Some(false);
        let offline: Vec<u64> = readable.iter().copied().filter(is_offline).collect();
        let staleness = Staleness::load(app, &readable, &offline).await?;
        let order = TimeOrder::new(&app.clock);
        let mut devices = Vec::with_capacity(entries.len());
        for entry in entries {
            let id = entry.id;
            let description = all_descriptions.remove(&id).unwrap_or_default();
            let reported = all_online.get(&id).copied();
            let online = is_online(app, id, reported);
            let mut values = if may_read(&entry, Role::MeasurementRead) { all_values.next() } else { None };
            let mut out_of_range = BTreeMap::new();
            if let Some(found) = &mut values {
                descriptions::apply_units(app, &principal.tenant, id, found);
                staleness.mark(id, found, &description, &app.clock);
                out_of_range = app.range_counts.of_device(id);
            }
            // The monitor uses the gateway's clock, so it is more reliable than the times in the data.
            let mut last_seen_ms = app.availability.state(id, &app.clock).map(|state| state.last_message_ms);
            if last_seen_ms.is_none() {
                let sent = values.iter().flatten().filter(|value| is_sign_of_life(value));
                last_seen_ms = sent.map(|value| value.time_ms).max_by_key(|time_ms| order.key(*time_ms));
                if may_read(&entry, Role::EventRead) {
                    last_seen_ms = last_seen_ms.max(newest_event_time(app, id).await?);
                }
            }
            devices.push(DeviceStatus {
                id,
                address: address_of(app, &principal.tenant, id).await?,
                name: entry.name,
                description,
                online,
                is_online_derived: online != reported,
                last_seen_ms,
                values,
                out_of_range,
            });
        }
        Ok(devices)
    })
}

/// Returns the managed objects of a tenant that are known to be offline.
pub async fn offline_ids(app: &App, tenant: &Tenant) -> sqlx::Result<BTreeSet<u64>> {
    let query = sqlx::query_scalar("SELECT id FROM managed_object_key WHERE tenant = ?").bind(tenant.as_str());
    let ids: Vec<u64> = query.fetch_all(&mut *app.long_reads.begin_step().await?).await?;
    offline_among(app, &ids).await
}

/// Returns those of the devices that are known to be offline.
pub async fn offline_among(app: &App, devices: &[u64]) -> sqlx::Result<BTreeSet<u64>> {
    let mut offline = BTreeSet::new();
    for devices in devices.chunks(DEVICES_PER_READ) {
        let reported = reported_online(app, devices).await?;
        offline.extend(devices.iter().filter(|id| is_online(app, **id, reported.get(id).copied()) == Some(false)));
    }
    Ok(offline)
}

fn is_online(app: &App, id: u64, reported: Option<bool>) -> Option<bool> {
    if app.device_connections.unreachable_cause(id).is_some() {
        return Some(false);
    }
    if app.device_connections.is_connected(id) {
        return Some(true);
    }
    match app.availability.state(id, &app.clock).map(|state| state.status) {
        Some(AvailabilityStatus::Available) => reported.or(Some(true)),
        Some(AvailabilityStatus::Unavailable) => Some(false),
        Some(AvailabilityStatus::Maintenance) | None => reported,
    }
}

fn is_sign_of_life(value: &CurrentValue) -> bool {
    // It is not the device that says that it is offline.
    let is_off = value.data == ValueData::Discrete(DiscreteValue::OnOff(false));
    let is_offline_report = is_off && value.name().is_displayed_as(ONLINE);
    !value.is_retained && !is_offline_report
}

async fn newest_event_time(app: &App, id: u64) -> sqlx::Result<Option<i64>> {
    let query = sqlx::query_scalar("SELECT max(time) FROM event WHERE source = ? AND time <= ?");
    query.bind(id.cast_signed()).bind(app.clock.now_ms() + MAX_AHEAD_MS).fetch_one(&app.store).await
}
