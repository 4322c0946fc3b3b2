//! A device as users see it: its address, its name, whether it is online, and its current values.

use super::address::address_of;
use super::availability::AvailabilityStatus;
use super::listing::DeviceEntry;
use crate::access::Role;
use crate::base::reading::DiscreteValue;
use crate::core::App;
use crate::core::discrete::ONLINE;
use crate::core::discrete::device_state::DiscreteState;
use crate::core::error::ApiError;
use crate::core::measurements::value_search::{CurrentValue, DeviceValues};
use crate::http::caller::Caller;

pub(crate) struct DeviceStatus {
    pub(crate) id: u64,
    pub(crate) address: String,
    pub(crate) name: Option<String>,
    /// Only known for a device that is connected, or whose availability is reported or monitored.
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
    let ids: Vec<u64> = entries.iter().map(|entry| entry.id).collect();
    let mut all_discrete = app.current_values.discrete.read(app, &ids).await?;
    let mut devices = Vec::with_capacity(entries.len());
    for entry in entries {
        let mut values = if may_read(&entry, Role::MeasurementRead) { all_values.next() } else { None };
        let discrete = all_discrete.remove(&entry.id).unwrap_or_default();
        let reported_online = match discrete.get(ONLINE).map(|state| &state.value) {
            Some(DiscreteValue::OnOff(is_online)) => Some(*is_online),
            _ => None,
        };
        if let Some(found) = &mut values {
            add_discrete(discrete, &mut found.values);
        }
        let availability = app.availability.state(entry.id, &app.clock);
        let is_available = availability.and_then(|state| match state.status {
            AvailabilityStatus::Available => Some(true),
            AvailabilityStatus::Unavailable => Some(false),
            AvailabilityStatus::Maintenance => None,
        });
        let online = if app.device_connections.is_connected(entry.id) {
            Some(true)
        } else if reported_online == Some(false) {
            Some(false)
        } else {
            is_available.or(reported_online)
        };
        // The monitor uses the gateway's clock, so it is more reliable than the times in the data.
        let mut last_seen_ms = availability.map(|state| state.last_message_ms);
        if last_seen_ms.is_none() {
            // It is not the device that says that it is offline.
            let is_offline_report =
                |value: &CurrentValue| reported_online == Some(false) && value.name().is_displayed_as(ONLINE);
            let sent = values.iter().flat_map(|found| &found.values).filter(|value| !is_offline_report(value));
            last_seen_ms = sent.map(|value| value.time_ms).max();
            if may_read(&entry, Role::EventRead) {
                last_seen_ms = last_seen_ms.max(newest_event_time(app, entry.id).await?);
            }
        }
        let address = address_of(app, &principal.tenant, entry.id).await?;
        devices.push(DeviceStatus { id: entry.id, address, name: entry.name, online, last_seen_ms, values });
    }
    Ok(devices)
}

/// Of a number and a discrete value with the same name, the newer one is current.
pub(crate) fn add_discrete(discrete: DiscreteState, values: &mut Vec<CurrentValue>) {
    for state in discrete.values {
        let has_same_name = |other: &CurrentValue| other.name().is_displayed_as(&state.name);
        if !values.iter().any(|other| has_same_name(other) && other.time_ms > state.time_ms) {
            values.retain(|other| !has_same_name(other));
            values.push(CurrentValue::from_discrete(state.name, state.value, state.time_ms));
        }
    }
}

async fn newest_event_time(app: &App, id: u64) -> sqlx::Result<Option<i64>> {
    let query = sqlx::query_scalar("SELECT max(time) FROM event WHERE source = ?");
    query.bind(id.cast_signed()).fetch_one(&app.store).await
}
