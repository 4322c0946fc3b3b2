//! Fetches and formats the current values of a device.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tidegate_api::devices::{AmbiguousValue, DEVICES_PATH, Device, LatestValue};
use tidegate_core::discrete::ONLINE;
use tidegate_server::http::request::encode_path_segment;

use crate::cli::client::{GatewayClient, decode};
use crate::cli::terminal::{cell, eprint};

/// A page of this many devices is within the gateway's size limit even if each has hundreds of values.
pub(super) const PAGE_SIZE: usize = 100;

pub(super) fn device_path(address: &str) -> String {
    format!("{DEVICES_PATH}/{}", encode_path_segment(address))
}

/// Also returns the response, for `--json`.
pub(super) async fn fetch_device(client: &GatewayClient, address: &str) -> anyhow::Result<(Device, Value)> {
    let response = client.get_unlimited(&device_path(address)).await?;
    Ok((decode(&response)?, response))
}

/// Fetches the devices with these object ids, in their order. Omits objects that are not devices, or no longer exist.
pub(super) async fn fetch_with_values(client: &GatewayClient, ids: &[&str]) -> anyhow::Result<Vec<(Device, Value)>> {
    let mut devices: Vec<(Device, Value)> = Vec::new();
    for ids in ids.chunks(PAGE_SIZE) {
        let path = format!("{DEVICES_PATH}?pageSize={PAGE_SIZE}&ids={}", ids.join(","));
        let mut page = client.get_unlimited(&path).await?;
        if let Value::Array(found) = page["devices"].take() {
            for response in found {
                devices.push((decode(&response)?, response));
            }
        }
    }
    devices.sort_by_cached_key(|(device, _)| ids.iter().position(|id| *id == device.object_id));
    Ok(devices)
}

/// The values of a device with their names. An ambiguous name is shown with its two parts in quotes.
pub(super) fn named_values<'a>(
    unique: Option<&'a BTreeMap<String, LatestValue>>,
    ambiguous: &'a [AmbiguousValue],
) -> Vec<(String, &'a LatestValue)> {
    let mut values: Vec<_> = unique.into_iter().flatten().map(|(name, value)| (name.clone(), value)).collect();
    for AmbiguousValue { fragment, series, latest } in ambiguous {
        values.push((format!("{}.{}", json!(fragment), json!(series)), latest));
    }
    values
}

/// The device's status, if it contradicts this report of `online`. For example, the last report still
/// says `true` while the link to the device's site is down.
pub(super) fn contradicting_status(device: &Device, name: &str, latest: &LatestValue) -> Option<bool> {
    device.online.filter(|online| name == ONLINE && json!(latest.value).as_bool() == Some(!online))
}

/// Adds the quality, unless that is good.
pub(super) fn value_with_unit(latest: &LatestValue) -> String {
    let value = cell(&json!(latest.value));
    let value = if latest.unit.is_empty() { value } else { format!("{value} {}", latest.unit) };
    match &latest.quality {
        Some(quality) => format!("{value} ({quality})"),
        None => value,
    }
}

/// Says on standard error why values are not shown.
pub(super) fn warn_of_missing_values(devices: &[Device]) {
    if devices.iter().any(|device| device.values.is_none()) {
        eprint("values are hidden: reading them needs the role ROLE_MEASUREMENT_READ");
    }
}
