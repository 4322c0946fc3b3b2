//! `tidegate device list`

use std::collections::HashMap;

use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use form_urlencoded::Serializer;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tidegate_admin::api::devices::Device;

use super::SERIAL_TYPE;
use super::settings::fetch_areas;
use super::values::{fetch_with_values, named_values, value_with_unit, warn_of_missing_values};
use crate::cli::client::{Error, GatewayClient};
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
    /// Show the current values of each device
    #[arg(long)]
    values: bool,
    /// Print JSON, including the external ids
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(client: &GatewayClient, args: &ListArgs) -> anyhow::Result<()> {
    let areas = fetch_areas(client).await?;
    let mut devices = fetch_devices(client, args, &areas).await?;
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

/// Fetches up to `limit + 1` devices, so that the caller can detect truncation.
async fn fetch_devices(
    client: &GatewayClient,
    args: &ListArgs,
    areas: &HashMap<String, String>,
) -> anyhow::Result<Vec<Value>> {
    let mut filters = vec![args.query.as_deref().map_or(("fragmentType", "c8y_IsDevice"), |filter| ("q", filter))];
    let words = args.words.join(" ");
    if !words.is_empty() {
        filters.push(("text", &words));
    }
    let mut devices = fetch_objects(client, &filters, args.limit + 1).await?;
    // The inventory, which evaluates queries, does not know areas.
    if args.query.is_none() {
        let mut ids = ids_in_areas(areas, &args.words);
        ids.retain(|id| devices.iter().all(|device| device["id"] != *id));
        ids.truncate(args.limit as usize + 1);
        if !ids.is_empty() {
            devices.extend(fetch_objects(client, &[("ids", &ids.join(","))], args.limit + 1).await?);
        }
    }
    Ok(devices)
}

/// The devices whose area has one of the words.
fn ids_in_areas<'a>(areas: &'a HashMap<String, String>, words: &[String]) -> Vec<&'a str> {
    let words = words.join(" ").to_lowercase();
    let is_wanted = |word: &str| words.split_whitespace().any(|wanted| wanted == word);
    let found = areas.iter().filter(|(_, area)| area.to_lowercase().split_whitespace().any(is_wanted));
    let mut ids: Vec<_> = found.map(|(id, _)| id.as_str()).collect();
    ids.sort_unstable();
    ids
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
