//! `tidegate device pins`, `pin` and `unpin`

use std::num::NonZeroUsize;

use anyhow::ensure;
use clap::Args;
use serde_json::{Value, json};
use tidegate_api::devices::{Device, PINS_PATH, Pin, Pins};

use super::manage::TargetArgs;
use super::values::fetch_device;
use crate::cli::client::{GatewayClient, decode};
use crate::cli::terminal::{print_table, table};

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
    let (device, _) = fetch_device(client, &target.device).await?;
    let is_known = device.values.as_ref().is_some_and(|values| values.contains_key(value))
        || device.settable.contains_key(value)
        || device.descriptions.contains_key(value);
    let hides_values = device.values.is_none();
    ensure!(is_known || hides_values, "the device has no value {value:?}; `tidegate device show` lists its values");
    let (_, mut pins) = split_pins(client, &device, value).await?;
    let index = args.position.map_or(pins.len(), |position| pins.len().min(position.get() - 1));
    pins.insert(index, json!(Pin { device: device.id, value: value.clone(), object_id: String::new() }));
    print_pins(client.put(PINS_PATH, &json!({"pins": pins})).await?, target.json)
}

pub(super) async fn unpin(client: &GatewayClient, args: &PinnedValueArgs) -> anyhow::Result<()> {
    let (device, _) = fetch_device(client, &args.target.device).await?;
    let (removed, pins) = split_pins(client, &device, &args.value).await?;
    ensure!(!removed.is_empty(), "this value is not pinned; `tidegate device pins` lists those that are");
    print_pins(client.put(PINS_PATH, &json!({"pins": pins})).await?, args.target.json)
}

/// Fetches the pins, and separates that of one value from the others. They stay plain JSON, so that they keep the
/// fields that only a newer gateway knows.
async fn split_pins(client: &GatewayClient, device: &Device, name: &str) -> anyhow::Result<(Vec<Value>, Vec<Value>)> {
    let response = client.get(PINS_PATH).await?;
    let pins = response["pins"].as_array().into_iter().flatten().cloned();
    let is_match = |pin: Pin| pin.object_id == device.object_id && pin.value == name;
    Ok(pins.partition(|pin| decode(pin).is_ok_and(is_match)))
}

fn print_pins(response: Value, as_json: bool) -> anyhow::Result<()> {
    print_table(as_json, response, pin_table, "no value is pinned")
}

fn pin_table(list: &Pins) -> Vec<String> {
    let row = |(index, pin): (usize, &Pin)| vec![(index + 1).to_string(), pin.device.clone(), pin.value.clone()];
    table(&["POSITION", "DEVICE", "VALUE"], 3, list.pins.iter().enumerate().map(row))
}
