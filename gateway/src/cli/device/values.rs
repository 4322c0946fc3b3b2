//! Fetches and formats the current values of a device.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tidegate_admin::api::devices::{AmbiguousValue, DEVICES_PATH, Device, LatestValue};
use tidegate_server::http::request::encode_path_segment;

use crate::cli::client::{GatewayClient, decode};
use crate::cli::terminal::{cell, eprint};

/// Each request continues the gateway's search for rarely sent values.
const MAX_REQUESTS: usize = 200;
/// A page of this many devices is within the gateway's size limit even if each has hundreds of values.
pub(super) const PAGE_SIZE: usize = 100;

pub(super) fn device_path(address: &str) -> String {
    format!("{DEVICES_PATH}/{}", encode_path_segment(address))
}

/// Also returns the response, for `--json`.
pub(super) async fn fetch_device(client: &GatewayClient, address: &str) -> anyhow::Result<(Device, Value)> {
    let response = fetch_until_complete(client, &device_path(address), is_incomplete).await?;
    Ok((decode(&response)?, response))
}

/// Fetches the devices with these object ids, in their order. Omits objects that are not devices, or no longer exist.
pub(super) async fn fetch_with_values(client: &GatewayClient, ids: &[&str]) -> anyhow::Result<Vec<(Device, Value)>> {
    let mut devices: Vec<(Device, Value)> = Vec::new();
    for ids in ids.chunks(PAGE_SIZE) {
        let path = format!("{DEVICES_PATH}?pageSize={PAGE_SIZE}&ids={}", ids.join(","));
        let lacks_values = |page: &Value| page["devices"].as_array().into_iter().flatten().any(is_incomplete);
        let mut page = fetch_until_complete(client, &path, lacks_values).await?;
        if let Value::Array(found) = page["devices"].take() {
            for response in found {
                devices.push((decode(&response)?, response));
            }
        }
    }
    devices.sort_by_cached_key(|(device, _)| ids.iter().position(|id| *id == device.object_id));
    Ok(devices)
}

/// Repeats a request until the gateway has found all values.
async fn fetch_until_complete(
    client: &GatewayClient,
    path: &str,
    lacks_values: fn(&Value) -> bool,
) -> anyhow::Result<Value> {
    let mut response = client.get_unlimited(path).await?;
    for _ in 1..MAX_REQUESTS {
        if !lacks_values(&response) {
            break;
        }
        response = client.get_unlimited(path).await?;
    }
    Ok(response)
}

fn is_incomplete(device: &Value) -> bool {
    decode::<Device>(device).is_ok_and(|device| device.incomplete)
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
    if devices.iter().any(|device| device.incomplete) {
        eprint("some rarely sent values were not found yet: run the command again to continue the search");
    }
}
