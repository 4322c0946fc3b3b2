//! Fetches and formats the current values of a device.

use serde_json::Value;
use tidegate_admin::api::devices::DEVICES_PATH;
use tidegate_server::http::request::encode_path_segment;

use crate::cli::client::GatewayClient;
use crate::cli::terminal::{cell, eprint, text};

/// Each request continues the gateway's search for rarely sent values.
const MAX_REQUESTS: usize = 200;
/// A page of this many devices is within the gateway's size limit even if each has hundreds of values.
const PAGE_SIZE: usize = 100;

pub(super) fn device_path(address: &str) -> String {
    format!("{DEVICES_PATH}/{}", encode_path_segment(address))
}

pub(super) async fn fetch_device(client: &GatewayClient, address: &str) -> anyhow::Result<Value> {
    fetch_until_complete(client, &device_path(address), is_incomplete).await
}

/// Fetches the devices with these object ids, sorted by name. Omits objects that are not devices, or no longer exist.
pub(super) async fn fetch_with_values(client: &GatewayClient, ids: &[&str]) -> anyhow::Result<Vec<Value>> {
    let mut devices = Vec::new();
    for ids in ids.chunks(PAGE_SIZE) {
        let path = format!("{DEVICES_PATH}?pageSize={PAGE_SIZE}&ids={}", ids.join(","));
        let lacks_values = |page: &Value| page["devices"].as_array().into_iter().flatten().any(is_incomplete);
        let mut page = fetch_until_complete(client, &path, lacks_values).await?;
        if let Value::Array(found) = page["devices"].take() {
            devices.extend(found);
        }
    }
    devices.sort_by(|first, second| text(&first["name"]).cmp(text(&second["name"])));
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
    device["incomplete"] == true
}

/// The values of a device with their names. An ambiguous name is shown with its two parts in quotes.
pub(super) fn named_values(device: &Value) -> Vec<(String, &Value)> {
    let unique = device["values"].as_object().into_iter().flatten().map(|(name, value)| (name.clone(), value));
    let ambiguous = device["ambiguousValues"].as_array().into_iter().flatten();
    unique.chain(ambiguous.map(|value| (format!("{}.{}", value["fragment"], value["series"]), value))).collect()
}

pub(super) fn value_with_unit(value: &Value) -> String {
    match text(&value["unit"]) {
        "" => cell(&value["value"]),
        unit => format!("{} {unit}", cell(&value["value"])),
    }
}

/// Says on standard error why values are not shown.
pub(super) fn warn_of_missing_values(devices: &[Value]) {
    if devices.iter().any(|device| device.get("values").is_none()) {
        eprint("values are hidden: reading them needs the role ROLE_MEASUREMENT_READ");
    }
    if devices.iter().any(is_incomplete) {
        eprint("some rarely sent values were not found yet: run the command again to continue the search");
    }
}
