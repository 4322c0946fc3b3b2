//! `tidegate device list`

use std::collections::{BTreeSet, HashMap};

use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use form_urlencoded::Serializer;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::Method;
use serde_json::{Value, json};
use tidegate_api::devices::{Device, LatestValue};
use tidegate_base::text::shorten;
use tidegate_core::devices::sort_key::DeviceSortKey;

use super::SERIAL_TYPE;
use super::lookup::{fetch_by_area, fetch_by_ids};
use super::values::{
    PAGE_SIZE, contradicting_status, fetch_with_values, named_values, value_with_unit, warn_of_missing_values,
};
use crate::cli::client::{GatewayClient, if_found};
use crate::cli::terminal::{cell, eprint, list_cell, optional_cell, print_result, table, text};

/// Limit for concurrent lookups of external ids.
const MAX_CONCURRENT_REQUESTS: usize = 8;
/// In a terminal, a device with many values must not push the other devices off the screen.
const MAX_VALUE_CHARS_BY_DEFAULT: usize = 120;
const NO_DEVICES: &str = "no devices found";

/// `tidegate device list`
#[derive(Args, Debug)]
pub(super) struct ListArgs {
    /// Only list devices with one of these words in their serial, name, area, type, owner or id
    words: Vec<String>,
    /// Only list devices that match a query, such as "name eq '*pump*'"
    #[arg(long, value_name = "QUERY")]
    query: Option<String>,
    /// Maximum number of devices to list
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..2000))]
    limit: u32,
    /// Sort by area and name, instead of by id
    #[arg(long)]
    by_area: bool,
    /// Show all current values of each device, also as JSON
    #[arg(long)]
    values: bool,
    /// Show numbers, types and availability instead of values
    #[arg(long, conflicts_with = "values")]
    no_values: bool,
    /// Print JSON, including the external ids
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(client: &GatewayClient, args: &ListArgs) -> anyhow::Result<()> {
    let mut devices = fetch_devices(client, args).await?;
    let ids: Vec<&str> = devices.iter().map(|device| text(&device["id"])).collect();
    let details = fetch_by_ids(client, &ids).await?;
    if args.by_area {
        devices.sort_by_cached_key(|device| {
            let area = details.get(text(&device["id"])).and_then(|details| details.area.as_deref());
            DeviceSortKey::new(area, text(&device["name"]))
        });
    }
    let limit = usize::try_from(args.limit).unwrap_or(usize::MAX);
    let has_more = devices.len() > limit;
    devices.truncate(limit);
    // Only the table without values works for a user who may read just its own devices.
    let defaults_to_values = !args.json && !details.is_empty();
    if args.values || (defaults_to_values && !args.no_values) {
        list_values(client, &devices, args).await?;
    } else {
        let lookups = stream::iter(devices).map(|device| with_external_ids(client, device));
        let devices: Vec<Value> = lookups.buffered(MAX_CONCURRENT_REQUESTS).try_collect().await?;
        print_result(args.json, json!({"managedObjects": devices}), &device_table(&devices, &details), NO_DEVICES)?;
    }
    if has_more {
        eprint(&format!("there are more than {limit} devices: raise --limit, or filter with search words or --query"));
    }
    Ok(())
}

async fn list_values(client: &GatewayClient, objects: &[Value], args: &ListArgs) -> anyhow::Result<()> {
    let ids: Vec<&str> = objects.iter().map(|object| text(&object["id"])).collect();
    let (devices, responses): (Vec<_>, Vec<_>) = fetch_with_values(client, &ids).await?.into_iter().unzip();
    let max_chars = if args.values { usize::MAX } else { MAX_VALUE_CHARS_BY_DEFAULT };
    print_result(args.json, json!({"devices": responses}), &value_table(&devices, max_chars), NO_DEVICES)?;
    warn_of_missing_values(&devices);
    Ok(())
}

/// Fetches more than `limit` devices if there are that many, so that the caller can detect truncation.
async fn fetch_devices(client: &GatewayClient, args: &ListArgs) -> anyhow::Result<Vec<Value>> {
    let mut filters = vec![args.query.as_deref().map_or(("fragmentType", "c8y_IsDevice"), |filter| ("q", filter))];
    let words = args.words.join(" ");
    if !words.is_empty() {
        filters.push(("text", &words));
    }
    let count = args.limit + 1;
    let mut devices = fetch_objects(client, &filters, count).await?;
    // The inventory, which evaluates queries, knows neither areas nor which devices come first.
    if args.query.is_none() && (args.by_area || !words.is_empty()) {
        let mut ids = first_ids_in_areas(client, &words.to_lowercase(), count as usize).await?;
        ids.retain(|id| devices.iter().all(|device| device["id"] != *id));
        let ids = Vec::from_iter(ids);
        for ids in ids.chunks(PAGE_SIZE) {
            devices.extend(fetch_objects(client, &[("ids", &ids.join(","))], count).await?);
        }
    }
    Ok(devices)
}

/// The first `count` devices for each word that their area has. Without words, the first of all devices.
async fn first_ids_in_areas(client: &GatewayClient, words: &str, count: usize) -> anyhow::Result<BTreeSet<String>> {
    let mut ids = BTreeSet::new();
    for word in words.split(' ') {
        let has_word = |area: &String| area.to_lowercase().split_whitespace().any(|other| other == word);
        let found = fetch_by_area(client, ("search", word), count).await?.into_iter();
        let found = found.filter(|device| words.is_empty() || device.area.as_ref().is_some_and(has_word));
        ids.extend(found.map(|device| device.object_id));
    }
    Ok(ids)
}

async fn fetch_objects(client: &GatewayClient, filters: &[(&str, &str)], count: u32) -> anyhow::Result<Vec<Value>> {
    let mut query = Serializer::new(String::new());
    query.extend_pairs(filters).append_pair("withChildren", "false").append_pair("pageSize", &count.to_string());
    let path = format!("/inventory/managedObjects?{}", query.finish());
    // Devices with many fragments can exceed the size limit of `GatewayClient::get`.
    let mut response = Vec::new();
    client.download(Method::GET, &path, Bytes::new(), &mut response).await?;
    let mut page: Value = serde_json::from_slice(&response).context("the gateway's response is not JSON")?;
    match page["managedObjects"].take() {
        Value::Array(devices) => Ok(devices),
        _ => Ok(Vec::new()),
    }
}

async fn with_external_ids(client: &GatewayClient, mut device: Value) -> anyhow::Result<Value> {
    let path = format!("/identity/globalIds/{}/externalIds", text(&device["id"]));
    // The device may have been deleted after it was listed.
    if let Some(mut response) = if_found(client.get(&path).await)? {
        device["externalIds"] = response["externalIds"].take();
    }
    Ok(device)
}

fn value_table(devices: &[Device], max_value_chars: usize) -> Vec<String> {
    const HEADERS: &[&str] = &["DEVICE", "NAME", "LAST SEEN", "VALUES"];
    let row = |device: &Device| {
        let values = named_values(device.values.as_ref(), &device.ambiguous_values);
        let values = list_cell(values.iter().map(|(name, latest)| value_entry(device, name, latest)), ", ");
        let values = shorten(&values, max_value_chars).into_owned();
        vec![device.id.clone(), optional_cell(device.name.as_ref()), optional_cell(device.last_seen.as_ref()), values]
    };
    table_with_areas(HEADERS, 2, devices.iter().map(|device| (row(device), device.area.as_ref())).collect())
}

fn value_entry(device: &Device, name: &str, latest: &LatestValue) -> String {
    let value =
        contradicting_status(device, name, latest).map_or_else(|| value_with_unit(latest), |online| online.to_string());
    format!("{name}={value}")
}

/// Inserts the column AREA at `position`, if a device has one.
fn table_with_areas(headers: &[&str], position: usize, mut rows: Vec<(Vec<String>, Option<&String>)>) -> Vec<String> {
    let mut headers = headers.to_vec();
    if rows.iter().any(|(_, area)| area.is_some()) {
        headers.insert(position, "AREA");
        for (row, area) in &mut rows {
            row.insert(position, optional_cell(*area));
        }
    }
    table(&headers, headers.len(), rows.into_iter().map(|(row, _)| row))
}

fn device_table(devices: &[Value], details: &HashMap<String, Device>) -> Vec<String> {
    const HEADERS: &[&str] = &["ID", "SERIAL", "NAME", "TYPE", "AVAILABILITY", "LAST MESSAGE"];
    let row = |device: &Value| {
        let ids = device["externalIds"].as_array().into_iter().flatten();
        let serials = ids.filter(|id| id["type"] == SERIAL_TYPE).map(|id| text(&id["externalId"]));
        let details = details.get(text(&device["id"]));
        // Only devices with a required interval have this fragment.
        let availability = &device["c8y_Availability"];
        let reported_status =
            details.and_then(|details| details.online).map(|online| if online { "AVAILABLE" } else { "UNAVAILABLE" });
        let last_seen = details.and_then(|details| details.last_seen.as_deref());
        let cells = vec![
            cell(&device["id"]),
            list_cell(serials, ","),
            cell(&device["name"]),
            cell(&device["type"]),
            optional_cell(availability["status"].as_str().or(reported_status)),
            optional_cell(availability["lastMessage"].as_str().or(last_seen)),
        ];
        (cells, details.and_then(|details| details.area.as_ref()))
    };
    table_with_areas(HEADERS, 3, devices.iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn offline_device_is_not_listed_with_its_last_online_report() {
        let time = "2027-01-05T12:00:00Z";
        let values = json!({
            "online": {"value": true, "time": time},
            "power": {"value": true, "time": time, "quality": "stale"},
        });
        let device = json!({"id": "north:device:plug", "objectId": "7", "online": false, "values": values});
        let lines = value_table(&[serde_json::from_value(device).unwrap()], usize::MAX);
        assert!(lines[1].ends_with("online=false, power=true (stale)"), "{lines:?}");
    }
}
