//! A device as users see it: its address, its name, whether it is online, and its current values.

use super::address::address_of;
use super::availability::AvailabilityStatus;
use super::listing::DeviceEntry;
use crate::access::Role;
use crate::core::App;
use crate::core::error::ApiError;
use crate::core::measurements::value_search::DeviceValues;
use crate::http::caller::Caller;

pub(crate) struct DeviceStatus {
    pub(crate) id: u64,
    pub(crate) address: String,
    pub(crate) name: Option<String>,
    /// Only known for a device that is connected, or whose availability is monitored.
    pub(crate) online: Option<bool>,
    pub(crate) last_seen_ms: Option<i64>,
    /// `None` if the caller may not read the device's measurements.
    pub(crate) values: Option<DeviceValues>,
}

/// Returns the status of each device, from the data that the caller may read.
pub(crate) async fn load(app: &App, caller: &Caller, entries: Vec<DeviceEntry>) -> Result<Vec<DeviceStatus>, ApiError> {
    let principal = &caller.principal;
    let may_read =
        |entry: &DeviceEntry, role: Role| principal.allows(role) || entry.owner.as_deref() == Some(&*principal.user);
    let readable: Vec<u64> =
        entries.iter().filter(|entry| may_read(entry, Role::MeasurementRead)).map(|entry| entry.id).collect();
    let mut all_values = app.current_values.read(app, &readable).await?.into_iter();
    let mut devices = Vec::with_capacity(entries.len());
    for entry in entries {
        let values = if may_read(&entry, Role::MeasurementRead) { all_values.next() } else { None };
        let availability = app.availability.state(entry.id, &app.clock);
        let is_available = availability.and_then(|state| match state.status {
            AvailabilityStatus::Available => Some(true),
            AvailabilityStatus::Unavailable => Some(false),
            AvailabilityStatus::Maintenance => None,
        });
        let online = if app.device_connections.is_connected(entry.id) { Some(true) } else { is_available };
        // The monitor uses the gateway's clock, so it is more reliable than the times in the data.
        let mut last_seen_ms = availability.map(|state| state.last_message_ms);
        if last_seen_ms.is_none() {
            last_seen_ms = values.iter().flat_map(|found| &found.values).map(|value| value.time_ms).max();
            if may_read(&entry, Role::EventRead) {
                last_seen_ms = last_seen_ms.max(newest_event_time(app, entry.id).await?);
            }
        }
        let address = address_of(app, &principal.tenant, entry.id).await?;
        devices.push(DeviceStatus { id: entry.id, address, name: entry.name, online, last_seen_ms, values });
    }
    Ok(devices)
}

async fn newest_event_time(app: &App, id: u64) -> sqlx::Result<Option<i64>> {
    let query = sqlx::query_scalar("SELECT max(time) FROM event WHERE source = ?");
    query.bind(id.cast_signed()).fetch_one(&app.store).await
}
