//! `tidegate device pins`, `pin` and `unpin`

use std::num::NonZeroUsize;

use anyhow::ensure;
use clap::Args;
use serde_json::{Value, json};
use tidegate_admin::api::devices::PINS_PATH;

use super::manage::TargetArgs;
use super::values::fetch_device;
use crate::cli::client::GatewayClient;
use crate::cli::terminal::{cell, print_result, table};

/// `tidegate device pins`
#[derive(Args, Debug)]
pub(super) struct PinsArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// `tidegate device unpin`
#[derive(Args, Debug)]
pub(super) struct PinnedValueArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The name of the value, such as temperature
    value: String,
}

/// `tidegate device pin`
#[derive(Args, Debug)]
pub(super) struct PinArgs {
    #[command(flatten)]
    pinned: PinnedValueArgs,
    /// The position in the list, from 1; by default, the end
    #[arg(long, value_name = "NUMBER")]
    position: Option<NonZeroUsize>,
}

pub(super) async fn list(client: &GatewayClient, args: &PinsArgs) -> anyhow::Result<()> {
    print_pins(client.get(PINS_PATH).await?, args.json)
}

pub(super) async fn pin(client: &GatewayClient, args: &PinArgs) -> anyhow::Result<()> {
    let PinnedValueArgs { target, value } = &args.pinned;
    let device = fetch_device(client, &target.device).await?;
    let is_known = ["values", "settable", "descriptions"].iter().any(|part| device[part].get(value).is_some());
    let hides_values = device.get("values").is_none();
    ensure!(is_known || hides_values, "the device has no value {value:?}; `tidegate device show` lists its values");
    let (_, mut pins) = split_pins(client, &device, value).await?;
    let index = args.position.map_or(pins.len(), |position| pins.len().min(position.get() - 1));
    pins.insert(index, json!({"device": device["id"], "value": value}));
    print_pins(client.put(PINS_PATH, &json!({"pins": pins})).await?, target.json)
}

pub(super) async fn unpin(client: &GatewayClient, args: &PinnedValueArgs) -> anyhow::Result<()> {
    let device = fetch_device(client, &args.target.device).await?;
    let (removed, pins) = split_pins(client, &device, &args.value).await?;
    ensure!(!removed.is_empty(), "this value is not pinned; `tidegate device pins` lists those that are");
    print_pins(client.put(PINS_PATH, &json!({"pins": pins})).await?, args.target.json)
}

/// Fetches the pins, and separates that of one value from the others.
async fn split_pins(client: &GatewayClient, device: &Value, name: &str) -> anyhow::Result<(Vec<Value>, Vec<Value>)> {
    let response = client.get(PINS_PATH).await?;
    let pins = response["pins"].as_array().into_iter().flatten().cloned();
    Ok(pins.partition(|pin| pin["objectId"] == device["objectId"] && pin["value"] == name))
}

fn print_pins(response: Value, as_json: bool) -> anyhow::Result<()> {
    let pins = response["pins"].as_array().into_iter().flatten().enumerate();
    let rows = pins.map(|(index, pin)| vec![(index + 1).to_string(), cell(&pin["device"]), cell(&pin["value"])]);
    let lines = table(&["POSITION", "DEVICE", "VALUE"], 3, rows);
    print_result(as_json, response, &lines, "no value is pinned")
}
