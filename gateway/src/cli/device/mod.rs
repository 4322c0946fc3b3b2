//! `tidegate device`: register and manage devices, show and set their values, and send data as a device.

mod commands;
mod deletion;
mod list;
pub(super) mod lookup;
mod manage;
mod pins;
mod register;
mod send;
mod settings;
mod show;
mod value_deletion;
mod values;
mod watch;

use clap::{Args, Subcommand};
use serde_json::Value;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;

use self::commands::{CancelArgs, SetArgs};
use self::list::ListArgs;
use self::manage::{RenameArgs, ReplaceArgs, TargetArgs};
use self::pins::{PinArgs, PinnedValueArgs, PinsArgs};
use self::register::RegisterArgs;
use self::send::SendArgs;
use self::settings::{SettingsArgs, UpdateArgs};
use self::value_deletion::{DeleteReadingsArgs, DeleteValueArgs};
use self::watch::WatchArgs;
use super::client::{ClientArgs, GatewayClient, if_found};

/// `tidegate device`
#[derive(Args, Debug)]
pub(crate) struct DeviceArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    #[command(subcommand)]
    command: DeviceCommand,
}

#[derive(Subcommand, Debug)]
enum DeviceCommand {
    /// List devices with their current values
    List(ListArgs),
    /// Show a device with its current values
    Show(TargetArgs),
    /// Change the settings of a device or of one of its values; the device need not exist yet
    Update(UpdateArgs),
    /// Delete a device with its data, after its rules have switched it off; if it still reports, it appears again under
    /// its settings and rules
    Delete(deletion::DeleteArgs),
    /// Register a device and give it its own user; waits until the device requests credentials
    Register(RegisterArgs),
    /// Print the values of one device or of all devices as they arrive
    Watch(WatchArgs),
    /// Set a value of a device, and wait until the device confirms it
    Set(SetArgs),
    /// List the latest commands of a device with their results
    Commands(TargetArgs),
    /// Cancel a pending command
    Cancel(CancelArgs),
    /// List the values that are pinned to the console's first page
    Pins(PinsArgs),
    /// Pin a value to the console's first page, or move it
    Pin(PinArgs),
    /// Remove a value from the pinned ones
    Unpin(PinnedValueArgs),
    /// Show the settings of one device or of all devices
    Settings(SettingsArgs),
    /// Change the name of a device; its id stays the same
    Rename(RenameArgs),
    /// Replace a device's hardware, keeping its history, settings and rules
    Replace(ReplaceArgs),
    /// Delete wrong readings of a value; the device's other values stay
    DeleteReadings(DeleteReadingsArgs),
    /// Delete a value with its history; it returns if it is reported again
    DeleteValue(DeleteValueArgs),
    /// Send SmartREST rows over MQTT as a device and print the responses; fails on an error response
    Send(SendArgs),
}

/// Runs `tidegate device`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(args: DeviceArgs) -> anyhow::Result<()> {
    let client = args.gateway.client()?;
    match args.command {
        DeviceCommand::Register(args) => register::run(&client, &args).await,
        DeviceCommand::List(args) => list::run(&client, &args).await,
        DeviceCommand::Show(args) => show::run(&client, &args).await,
        DeviceCommand::Watch(args) => watch::run(&client, &args).await,
        DeviceCommand::Set(args) => commands::set(&client, &args).await,
        DeviceCommand::Commands(args) => commands::list(&client, &args).await,
        DeviceCommand::Cancel(args) => commands::cancel(&client, &args).await,
        DeviceCommand::Pins(args) => pins::list(&client, &args).await,
        DeviceCommand::Pin(args) => pins::pin(&client, &args).await,
        DeviceCommand::Unpin(args) => pins::unpin(&client, &args).await,
        DeviceCommand::Settings(args) => settings::show(&client, &args).await,
        DeviceCommand::Update(args) => settings::update(&client, &args).await,
        DeviceCommand::Rename(args) => manage::rename(&client, &args).await,
        DeviceCommand::Replace(args) => manage::replace(&client, &args).await,
        DeviceCommand::DeleteReadings(args) => value_deletion::delete_readings(&client, &args).await,
        DeviceCommand::DeleteValue(args) => value_deletion::delete_value(&client, &args).await,
        DeviceCommand::Delete(args) => deletion::delete(&client, &args).await,
        DeviceCommand::Send(args) => send::run(&client, &args).await,
    }
}

/// Parses a device serial, also in the form of an MQTT client id (`d:<serial>`).
fn parse_serial(text: &str) -> Result<String, &'static str> {
    let serial = text.strip_prefix("d:").unwrap_or(text);
    if serial.is_empty() || serial.contains(|char: char| char == ':' || char.is_control()) {
        return Err("expected a non-empty serial with no colon, such as pump1, or a client id such as d:pump1");
    }
    Ok(serial.to_owned())
}

/// Looks up the id of the managed object with this serial.
async fn find_by_serial(client: &GatewayClient, serial: &str) -> anyhow::Result<Option<String>> {
    let mut path = Vec::new();
    ExternalId { kind: SERIAL_TYPE.into(), value: serial.into() }.push_path(&mut path);
    let response = if_found(client.get(&String::from_utf8_lossy(&path)).await)?;
    Ok(response.and_then(|response| response["managedObject"]["id"].as_str().map(str::to_owned)))
}

/// Returns a string field that the gateway always sends.
fn required_field<'a>(response: &'a Value, name: &str) -> anyhow::Result<&'a str> {
    response[name].as_str().ok_or_else(|| anyhow::anyhow!("the gateway's response has no {name}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn serial_may_be_written_as_a_client_id() {
        for text in ["pump1", "d:pump1"] {
            assert_eq!(parse_serial(text).unwrap(), "pump1");
        }
        for text in ["", "d:", "d:pump1:templates", "x:pump1", "a\nb"] {
            assert!(parse_serial(text).is_err(), "{text:?}");
        }
    }
}
