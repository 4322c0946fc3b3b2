//! Fetches and formats the current values of a device.

use serde_json::Value;

use crate::admin::devices::DEVICES_PATH;
use crate::cli::client::{Error, GatewayClient};
use crate::cli::output::{cell, eprint, text};
use crate::http::request::encode_path_segment;

/// Each request continues the gateway's search for rarely sent values.
const MAX_REQUESTS: usize = 200;

pub(super) fn device_path(address: &str) -> String {
    format!("{DEVICES_PATH}/{}", encode_path_segment(address))
}

/// Fetches a device, and repeats the request until the gateway has found all its values.
pub(super) async fn fetch_device(client: &GatewayClient, address: &str) -> Result<Value, Error> {
    let path = device_path(address);
    let mut device = client.get(&path).await?;
    for _ in 1..MAX_REQUESTS {
        if device["incomplete"] != true {
            break;
        }
        device = client.get(&path).await?;
    }
    Ok(device)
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
    if devices.iter().any(|device| device["incomplete"] == true) {
        eprint("some rarely sent values were not found yet: run the command again to continue the search");
    }
}
