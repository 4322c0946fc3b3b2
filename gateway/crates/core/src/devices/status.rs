//! A device as users see it: its address, its name, whether it is online, and its current values.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_base::reading::DiscreteValue;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;

use super::address::address_of;
use super::availability::AvailabilityStatus;
use super::descriptions::{self, DeviceDescription};
use super::listing::DeviceEntry;
use super::quality::{TimeOrder, mark_stale, mark_unavailable};
use super::{retained_values, value_names};
use crate::App;
use crate::device_data::table_mapping::id_list;
use crate::discrete::ONLINE;
use crate::discrete::device_state::{DiscreteState, ValueState};
use crate::error::ApiError;
use crate::measurements::value_reader::MAX_ROWS_PER_REQUEST;
use crate::measurements::value_search::{CurrentValue, DeviceValues, ValueData};
use crate::range_counts::RangeCount;

/// Keeps each read short.
const DEVICES_PER_READ: usize = 2000;
/// The limits on the search for numbers in [`recent_values`]. The time includes waiting for other searches.
const MAX_RECENT_ROWS: usize = 1000;
const MAX_RECENT_TIME: Duration = Duration::from_millis(500);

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
    pub values: Option<DeviceValues>,
    /// The values that have lost readings to their range. Empty if the caller may not read the measurements.
    pub out_of_range: BTreeMap<String, RangeCount>,
}

/// Returns the status of each device, from the data that the caller may read. It does not wait for a long search, so
/// the caller must check [`DeviceValues::is_complete`].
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
        let numbers = app.current_values.read_within(app, &readable, MAX_ROWS_PER_REQUEST).await?;
        let mut all_values = add_other_types(app, &readable, numbers).await?.into_iter();
        let mut all_descriptions = descriptions::load(app, &principal.tenant, &ids).await?;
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
                descriptions::apply_units(app, &principal.tenant, id, &mut found.values);
                mark_stale(&mut found.values, &description, online == Some(false), &app.clock);
                out_of_range = app.range_counts.of_device(id);
            }
            // The monitor uses the gateway's clock, so it is more reliable than the times in the data.
            let mut last_seen_ms = app.availability.state(id, &app.clock).map(|state| state.last_message_ms);
            if last_seen_ms.is_none() {
                let sent = values.iter().flat_map(|found| &found.values).filter(|value| is_sign_of_life(value));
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
pub(super) async fn offline_among(app: &App, devices: &[u64]) -> sqlx::Result<BTreeSet<u64>> {
    let mut offline = BTreeSet::new();
    for devices in devices.chunks(DEVICES_PER_READ) {
        let reported = reported_online(app, devices).await?;
        offline.extend(devices.iter().filter(|id| is_online(app, **id, reported.get(id).copied()) == Some(false)));
    }
    Ok(offline)
}

/// The value `online` of those devices that have it.
async fn reported_online(app: &App, devices: &[u64]) -> sqlx::Result<BTreeMap<u64, bool>> {
    let sql = "SELECT id, state = 'true' FROM (
                 SELECT wanted.value AS id, coalesce(
                   (SELECT own.json FROM discrete_value AS own WHERE source = wanted.value AND name = ?2),
                   (SELECT own.json FROM retained_value AS own WHERE device = wanted.value AND name = ?2)) AS state
                 FROM json_each(?1) AS wanted)
               WHERE state IN ('true', 'false')";
    let rows: Vec<(u64, bool)> = sqlx::query_as(sql).bind(id_list(devices)).bind(ONLINE).fetch_all(&app.store).await?;
    Ok(rows.into_iter().collect())
}

fn is_online(app: &App, id: u64, reported: Option<bool>) -> Option<bool> {
    if app.device_connections.is_unreachable(id) {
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

/// Returns all values of distinct devices, in the same order, however deep they lie in the history. The caller must
/// check access to them. Unavailable values are marked, but stale ones are not.
pub fn current_values<'a>(app: &'a App, devices: &'a [u64]) -> BoxFuture<'a, Result<Vec<Vec<CurrentValue>>, ApiError>> {
    Box::pin(async move {
        let numbers = app.current_values.read(app, devices).await?;
        let all_values = add_other_types(app, devices, numbers).await?;
        Ok(all_values.into_iter().map(|found| found.values).collect())
    })
}

/// Adds the on/off, text and retained values of the devices to their numbers.
async fn add_other_types(
    app: &App,
    devices: &[u64],
    mut all_values: Vec<DeviceValues>,
) -> Result<Vec<DeviceValues>, ApiError> {
    let mut all_discrete = app.current_values.discrete.read(app, devices).await?;
    let mut all_retained = retained_values::load(&app.store, devices).await?;
    let on_off = value_names::announced_on_off(&app.store, devices).await?;
    let order = TimeOrder::new(&app.clock);
    for (device, DeviceValues { values, .. }) in devices.iter().zip(&mut all_values) {
        restore_on_off(*device, &on_off, values);
        merge(values, all_discrete.remove(device), all_retained.remove(device), &order);
    }
    Ok(all_values)
}

/// Like [`current_values`], for a caller that cannot wait for a long search. Numbers are only read for the devices in
/// `wanted` whose named value is a number, and may be missing.
pub fn recent_values<'a>(
    app: &'a App,
    devices: &'a [u64],
    wanted: &'a [(u64, &'a str)],
) -> BoxFuture<'a, Result<BTreeMap<u64, Vec<CurrentValue>>, ApiError>> {
    Box::pin(async move {
        let mut all_discrete = app.current_values.discrete.read_committed(app, devices).await?;
        let mut all_retained = retained_values::load(&app.store, devices).await?;
        let is_on_off = |(device, name): &(u64, &str)| {
            let discrete = all_discrete.get(device).and_then(|state| state.get(name));
            discrete.is_some_and(|state| matches!(state.value, DiscreteValue::OnOff(_)))
        };
        let others: Vec<_> = wanted.iter().copied().filter(|value| !is_on_off(value)).collect();
        let searched = value_names::having_number(&app.store, &others).await?;
        let mut all_values = BTreeMap::new();
        if !searched.is_empty() {
            let search = app.current_values.read_within(app, &searched, MAX_RECENT_ROWS);
            if let Ok(Ok(found)) = tokio::time::timeout(MAX_RECENT_TIME, search).await {
                all_values.extend(searched.into_iter().zip(found.into_iter().map(|found| found.values)));
            }
        }
        let order = TimeOrder::new(&app.clock);
        for device in devices {
            let values = all_values.entry(*device).or_default();
            merge(values, all_discrete.remove(device), all_retained.remove(device), &order);
        }
        Ok(all_values)
    })
}

/// Adds a device's other values to its numbers, and marks the unavailable ones.
fn merge(
    values: &mut Vec<CurrentValue>,
    discrete: Option<DiscreteState>,
    retained: Option<Vec<CurrentValue>>,
    order: &TimeOrder,
) {
    let DiscreteState { values: states, outages, .. } = discrete.unwrap_or_default();
    add_discrete(states, values, order);
    add_retained(retained.unwrap_or_default(), values);
    mark_unavailable(values, &outages, order);
}

/// A retained value is current only while the device has not reported that value.
fn add_retained(mut retained: Vec<CurrentValue>, values: &mut Vec<CurrentValue>) {
    retained.retain(|value| !values.iter().any(|reported| reported.name().is_displayed_as(&value.series)));
    values.append(&mut retained);
}

/// Of a number and a discrete value with the same name, the newer one is current.
fn add_discrete(states: Vec<ValueState>, values: &mut Vec<CurrentValue>, order: &TimeOrder) {
    for state in states {
        let has_same_name = |other: &CurrentValue| other.name().is_displayed_as(&state.name);
        if !values.iter().any(|other| has_same_name(other) && order.key(other.time_ms) > order.key(state.time_ms)) {
            values.retain(|other| !has_same_name(other));
            values.push(CurrentValue::from_discrete(&state.name, state.value, state.time_ms));
        }
    }
}

/// Only the changes of an on/off value are stored, so after a restart its number can be newer.
fn restore_on_off(device: u64, on_off: &BTreeSet<(u64, String)>, values: &mut [CurrentValue]) {
    for value in values {
        let is_on = match &value.data {
            ValueData::Number(number) if number.as_u64() == Some(0) => false,
            ValueData::Number(number) if number.as_u64() == Some(1) => true,
            _ => continue,
        };
        if on_off.contains(&(device, value.name().to_string())) {
            value.data = ValueData::Discrete(DiscreteValue::OnOff(is_on));
        }
    }
}

async fn newest_event_time(app: &App, id: u64) -> sqlx::Result<Option<i64>> {
    let query = sqlx::query_scalar("SELECT max(time) FROM event WHERE source = ?");
    query.bind(id.cast_signed()).fetch_one(&app.store).await
}
