//! `tidegate device list`

use std::collections::{BTreeSet, HashMap};

use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use form_urlencoded::Serializer;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tidegate_admin::api::devices::{DEVICES_PATH, Device};
use tidegate_core::devices::sort_key::DeviceSortKey;

use super::SERIAL_TYPE;
use super::values::{PAGE_SIZE, fetch_with_values, named_values, value_with_unit, warn_of_missing_values};
use crate::cli::client::{Error, GatewayClient, decode, has_status};
use crate::cli::terminal::{cell, eprint, optional_cell, print_result, table, text};

/// Limit for concurrent lookups of external ids.
const MAX_CONCURRENT_REQUESTS: usize = 8;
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
    /// Show the current values of each device
    #[arg(long)]
    values: bool,
    /// Print JSON, including the external ids
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(client: &GatewayClient, args: &ListArgs) -> anyhow::Result<()> {
    let mut devices = fetch_devices(client, args).await?;
    let areas = fetch_areas(client, &devices).await?;
    if args.by_area {
        devices.sort_by_cached_key(|device| {
            DeviceSortKey::new(areas.get(text(&device["id"])).map(String::as_str), text(&device["name"]))
        });
    }
    let limit = usize::try_from(args.limit).unwrap_or(usize::MAX);
    let has_more = devices.len() > limit;
    devices.truncate(limit);
    if args.values {
        list_values(client, &devices, args.json).await?;
    } else {
        let lookups = stream::iter(devices).map(|device| with_external_ids(client, device));
        let devices: Vec<Value> = lookups.buffered(MAX_CONCURRENT_REQUESTS).try_collect().await?;
        print_result(args.json, json!({"managedObjects": devices}), &device_table(&devices, &areas), NO_DEVICES)?;
    }
    if has_more {
        eprint(&format!("there are more than {limit} devices: raise --limit, or filter with search words or --query"));
    }
    Ok(())
}

async fn list_values(client: &GatewayClient, objects: &[Value], as_json: bool) -> anyhow::Result<()> {
    let ids: Vec<&str> = objects.iter().map(|object| text(&object["id"])).collect();
    let (devices, responses): (Vec<_>, Vec<_>) = fetch_with_values(client, &ids).await?.into_iter().unzip();
    print_result(as_json, json!({"devices": responses}), &value_table(&devices), NO_DEVICES)?;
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

/// The area of each of these objects that has one, by its id.
async fn fetch_areas(client: &GatewayClient, objects: &[Value]) -> anyhow::Result<HashMap<String, String>> {
    let mut areas = HashMap::new();
    for objects in objects.chunks(PAGE_SIZE) {
        let ids: Vec<&str> = objects.iter().map(|object| text(&object["id"])).collect();
        let found = fetch_by_area(client, ("ids", &ids.join(",")), ids.len()).await?;
        areas.extend(found.into_iter().filter_map(|device| Some((device.object_id, device.area?))));
    }
    Ok(areas)
}

/// Returns nothing if the user may only read its own devices, or if the gateway is too old to have this list.
async fn fetch_by_area(client: &GatewayClient, filter: (&str, &str), count: usize) -> anyhow::Result<Vec<Device>> {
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

async fn with_external_ids(client: &GatewayClient, mut device: Value) -> Result<Value, Error> {
    match client.get(&format!("/identity/globalIds/{}/externalIds", text(&device["id"]))).await {
        Ok(mut response) => device["externalIds"] = response["externalIds"].take(),
        // The device was deleted after it was listed.
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {}
        Err(error) => return Err(error),
    }
    Ok(device)
}

fn value_table(devices: &[Device]) -> Vec<String> {
    const HEADERS: &[&str] = &["DEVICE", "NAME", "LAST SEEN", "VALUES"];
    let row = |device: &Device| {
        let values = named_values(device.values.as_ref(), &device.ambiguous_values);
        let values: Vec<_> = values.iter().map(|(name, value)| format!("{name}={}", value_with_unit(value))).collect();
        let values = if values.is_empty() { "-".to_owned() } else { values.join(", ") };
        vec![device.id.clone(), optional_cell(device.name.as_ref()), optional_cell(device.last_seen.as_ref()), values]
    };
    table_with_areas(HEADERS, 2, devices.iter().map(|device| (row(device), device.area.as_ref())).collect())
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

fn device_table(devices: &[Value], areas: &HashMap<String, String>) -> Vec<String> {
    const HEADERS: &[&str] = &["ID", "SERIAL", "NAME", "TYPE", "AVAILABILITY", "LAST MESSAGE"];
    let row = |device: &Value| {
        let ids = device["externalIds"].as_array().into_iter().flatten();
        let serials: Vec<_> = ids.filter(|id| id["type"] == SERIAL_TYPE).map(|id| text(&id["externalId"])).collect();
        let availability = &device["c8y_Availability"];
        vec![
            cell(&device["id"]),
            if serials.is_empty() { "-".to_owned() } else { serials.join(",") },
            cell(&device["name"]),
            cell(&device["type"]),
            cell(&availability["status"]),
            cell(&availability["lastMessage"]),
        ]
    };
    table_with_areas(HEADERS, 3, devices.iter().map(|device| (row(device), areas.get(text(&device["id"])))).collect())
}
