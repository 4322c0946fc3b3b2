//! Finds devices by their addresses and numbers.

use std::collections::HashMap;

use form_urlencoded::Serializer;
use hyper::StatusCode;
use tidegate_api::devices::{DEVICES_PATH, Device};
use tidegate_core::fields::{parse_id, parse_id_address};

use super::values::{PAGE_SIZE, device_path, fetch_device};
use crate::cli::client::{GatewayClient, decode, has_status};

/// Expands `42` to `id:42`, unless a device has the external id `42`.
///
/// Only commands that read may use this. Otherwise, repeating `device delete 42` would delete a second device.
pub(in crate::cli) async fn expand_number(client: &GatewayClient, address: &str) -> String {
    if let Some(number) = parse_id(address)
        && let Err(error) = client.get(&device_path(address)).await
        && error.status() == Some(StatusCode::NOT_FOUND)
    {
        return format!("id:{number}");
    }
    address.to_owned()
}

/// The number of the device with this address.
pub(in crate::cli) async fn fetch_object_id(client: &GatewayClient, address: &str) -> anyhow::Result<String> {
    if let Some(number) = parse_id_address(address) {
        return Ok(number.to_string());
    }
    let (device, _) = fetch_device(client, address).await?;
    Ok(device.object_id)
}

/// Those of these objects that are devices and that the user may list, by their numbers.
pub(in crate::cli) async fn fetch_by_ids(
    client: &GatewayClient,
    ids: &[&str],
) -> anyhow::Result<HashMap<String, Device>> {
    let mut devices = HashMap::new();
    for ids in ids.chunks(PAGE_SIZE) {
        let found = fetch_by_area(client, ("ids", &ids.join(",")), ids.len()).await?;
        devices.extend(found.into_iter().map(|device| (device.object_id.clone(), device)));
    }
    Ok(devices)
}

/// Returns nothing if the user may only read its own devices, or if the gateway is too old to have this list.
pub(super) async fn fetch_by_area(
    client: &GatewayClient,
    filter: (&str, &str),
    count: usize,
) -> anyhow::Result<Vec<Device>> {
    let query = Serializer::new(String::new()).append_pair(filter.0, filter.1).finish();
    let size = count.min(PAGE_SIZE);
    let mut devices = Vec::new();
    for page in 1..=count.div_ceil(size) {
        let path = format!("{DEVICES_PATH}?byArea=true&{query}&pageSize={size}&currentPage={page}");
        let response = match client.get_unlimited(&path).await {
            Err(error) if has_status(&error, StatusCode::FORBIDDEN) => break,
            Err(error) if has_status(&error, StatusCode::NOT_FOUND) => break,
            response => response?,
        };
        devices.extend(decode::<Vec<Device>>(&response["devices"])?);
        if devices.len() < page * size {
            break;
        }
    }
    Ok(devices)
}
