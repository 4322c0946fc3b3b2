//! `tidegate device list`

use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use form_urlencoded::Serializer;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tidegate_admin::api::devices::Device;

use super::SERIAL_TYPE;
use super::values::{fetch_with_values, named_values, value_with_unit, warn_of_missing_values};
use crate::cli::client::{Error, GatewayClient};
use crate::cli::terminal::{cell, eprint, optional_cell, print_result, table, text};

/// Limit for concurrent lookups of external ids.
const MAX_CONCURRENT_REQUESTS: usize = 8;
const NO_DEVICES: &str = "no devices found";

/// `tidegate device list`
#[derive(Args, Debug)]
pub(super) struct ListArgs {
    /// Only list devices with one of these words in their serial, name, type, owner or id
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
    let mut devices = fetch_devices(client, args).await?;
    let limit = usize::try_from(args.limit).unwrap_or(usize::MAX);
    let has_more = devices.len() > limit;
    devices.truncate(limit);
    if args.values {
        list_values(client, &devices, args.json).await?;
    } else {
        let lookups = stream::iter(devices).map(|device| with_external_ids(client, device));
        let devices: Vec<Value> = lookups.buffered(MAX_CONCURRENT_REQUESTS).try_collect().await?;
        print_result(args.json, json!({"managedObjects": devices}), &device_table(&devices), NO_DEVICES)?;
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
async fn fetch_devices(client: &GatewayClient, args: &ListArgs) -> anyhow::Result<Vec<Value>> {
    let mut query = Serializer::new(String::new());
    match &args.query {
        Some(filter) => query.append_pair("q", filter),
        None => query.append_pair("fragmentType", "c8y_IsDevice"),
    };
    if !args.words.is_empty() {
        query.append_pair("text", &args.words.join(" "));
    }
    query.append_pair("withChildren", "false").append_pair("pageSize", &(args.limit + 1).to_string());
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
    table(HEADERS, HEADERS.len(), devices.iter().map(row))
}

fn device_table(devices: &[Value]) -> Vec<String> {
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
    table(HEADERS, HEADERS.len(), devices.iter().map(row))
}
