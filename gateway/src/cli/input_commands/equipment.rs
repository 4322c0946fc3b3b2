//! The subcommands of `tidegate input` that help to set up a driver.

use bytes::Bytes;
use clap::Args;
use hyper::Method;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::RawValue;
use tidegate_api::inputs::drivers::DriverFrames;
use tidegate_api::inputs::serial_ports::{SERIAL_PORTS_PATH, SerialPort, SerialPorts};

use crate::cli::client::{GatewayClient, decode, json_body};
use crate::cli::terminal::{cell, eprint, optional_cell, print, print_table, table};

// The query of the built-in Modbus drivers. Not a doc comment, which clap would show as the description of the command.
#[derive(Args, Debug, Serialize)]
pub(super) struct TestRead {
    /// Modbus unit id
    #[arg(long, value_name = "ID", default_value_t = 1)]
    unit: u8,
    /// Register table
    #[arg(long, value_parser = ["holding", "input", "coil", "discrete"])]
    table: String,
    /// Zero-based address, such as 52 or 0x34
    #[arg(long, value_parser = parse_address)]
    address: u16,
    /// How many registers to read (default: up to 4)
    #[arg(long, value_name = "N")]
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<u16>,
}

fn parse_address(text: &str) -> Result<u16, &'static str> {
    let parsed = match text.to_ascii_lowercase().strip_prefix("0x") {
        Some(digits) => u16::from_str_radix(digits, 16),
        None => text.parse(),
    };
    parsed.map_err(|_| "expected a number from 0 to 65535, such as 52 or 0x34")
}

pub(super) async fn read(client: &GatewayClient, path: &str, request: &TestRead, json: bool) -> anyhow::Result<()> {
    let answer: Value = client.send_unlimited(Method::POST, path, json_body(request)).await?;
    // Another driver may answer in its own form.
    let Some(values) = answer["values"].as_array().filter(|_| !json) else { return print(&[answer]) };
    let row = |value: &Value| {
        let order = value["byte"].as_str().map_or_else(|| cell(&value["order"]), |byte| format!("{byte} byte"));
        vec![cell(&value["type"]), order, cell(&value["value"])]
    };
    print(&[format!("registers: {}", answer["registers"])])?;
    print(&table(&["TYPE", "ORDER", "VALUE"], 3, values.iter().map(row)))
}

pub(super) async fn query(client: &GatewayClient, path: &str, request: &RawValue) -> anyhow::Result<()> {
    let answer: Box<RawValue> = client.send_unlimited(Method::POST, path, Bytes::from(request.to_string())).await?;
    print(&[answer])
}

pub(super) async fn print_frames(client: &GatewayClient, path: &str, json: bool) -> anyhow::Result<()> {
    let response = client.get_unlimited(path).await?;
    if json {
        return print(&[response]);
    }
    let DriverFrames { frames } = decode(&response)?;
    if frames.is_empty() {
        eprint("the driver has not been connected yet; `tidegate input show` has the reason");
    }
    print(&frames)
}

pub(super) async fn print_ports(client: &GatewayClient, json: bool) -> anyhow::Result<()> {
    let response = client.get_unlimited(SERIAL_PORTS_PATH).await?;
    let notice = "the gateway sees no serial port; the Debian service and containers hide them until you allow them";
    print_table(json, response, port_table, notice)
}

fn port_table(list: &SerialPorts) -> Vec<String> {
    let row = |port: &SerialPort| vec![port.path.clone(), port.device.clone(), optional_cell(port.input.as_ref())];
    table(&["PORT", "DEVICE", "INPUT"], 3, list.ports.iter().map(row))
}
