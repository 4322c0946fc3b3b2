//! `tidegate device set`, `commands` and `cancel`

use anyhow::{Context as _, bail};
use clap::Args;
use serde_json::{Value, json};
use tidegate_api::devices::NewCommand;
use tidegate_input::command::{CommandState, CommandView};
use tidegate_plugin::DeviceValue;
use tidegate_server::http::open_enum::OpenEnum;
use tidegate_server::http::request::encode_path_segment;

use super::lookup::expand_number;
use super::manage::TargetArgs;
use super::values::device_path;
use crate::cli::client::{GatewayClient, decode};
use crate::cli::terminal::{cell, eprint, optional_cell, print, print_table, table};

const LISTED_COMMANDS: usize = 50;

/// `tidegate device set`
#[derive(Args, Debug)]
pub(super) struct SetArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The name of the value, such as POWER; `tidegate device show` lists what can be set
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    /// on, off, a number or a text; to press a button, use on
    #[arg(allow_negative_numbers = true)]
    value: String,
    /// The unit of a number, if it is not the one that `tidegate device show` has
    #[arg(long)]
    unit: Option<String>,
    /// How long the gateway tries, such as 90s or 2h
    #[arg(long, value_name = "DURATION")]
    timeout: Option<String>,
    /// Return once the command is stored
    #[arg(long)]
    no_wait: bool,
}

/// `tidegate device cancel`
#[derive(Args, Debug)]
pub(super) struct CancelArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The id of the command, as `tidegate device commands` shows it
    id: u64,
}

pub(super) async fn set(client: &GatewayClient, args: &SetArgs) -> anyhow::Result<()> {
    let device = &args.target.device;
    let path = format!("{}/values/{}", device_path(device), encode_path_segment(&args.name));
    // The gateway converts the text, because it knows the kind of the value.
    let request = NewCommand {
        value: DeviceValue::Text(args.value.as_str().into()),
        unit: args.unit.clone(),
        timeout: args.timeout.clone(),
    };
    let mut response = client.put(&path, &request).await?;
    let CommandView { id, recorded, .. } = decode(&response)?;
    if recorded == Some(false) {
        eprint("the command is sent, but not recorded, because the store is failing or full; see `tidegate status`");
    }
    if !args.no_wait {
        let finished = wait_for_result(client, device, &id).await;
        response = finished.with_context(|| format!("command {id} was accepted, and may still be sent"))?;
    }
    let CommandView { state, reason, value, unit, .. } = decode(&response)?;
    // A converted number is rounded to the device's step.
    let value = unit.map_or_else(|| args.value.clone(), |unit| format!("{value} {unit}"));
    let summary = format!("{device}/{} = {value}: {state}", args.name);
    if args.target.json {
        print(&[response])?;
    }
    let line = match state {
        OpenEnum::Known(CommandState::Pending) => format!("{summary} as command {id}"),
        OpenEnum::Known(CommandState::Confirmed | CommandState::Sent) => summary,
        _ => bail!("{summary}: {}", optional_cell(reason)),
    };
    if args.target.json { Ok(()) } else { print(&[line]) }
}

/// Says on standard error what a slow command waits for, whenever that changes.
async fn wait_for_result(client: &GatewayClient, device: &str, id: &str) -> anyhow::Result<Value> {
    let path = format!("{}/commands/{id}?wait=1", device_path(device));
    let mut shown_reason = String::new();
    loop {
        let response = client.get(&path).await?;
        let command: CommandView = decode(&response)?;
        if command.state != CommandState::Pending {
            return Ok(response);
        }
        let reason = command.reason.unwrap_or_default();
        if reason.is_empty() || reason == shown_reason {
            continue;
        }
        eprint(&format!("waiting until {}: {reason}", command.deadline));
        if shown_reason.is_empty() {
            eprint(&format!("Ctrl-C only stops waiting; to cancel, run: tidegate device cancel {device} {id}"));
        }
        shown_reason = reason;
    }
}

pub(super) async fn list(client: &GatewayClient, args: &TargetArgs) -> anyhow::Result<()> {
    let address = expand_number(client, &args.device).await;
    let mut page = client.get(&format!("{}/commands?pageSize={LISTED_COMMANDS}", device_path(&address))).await?;
    let headers = ["ID", "CREATED", "NAME", "VALUE", "STATE", "BY", "REASON"];
    let to_table = |commands: &Vec<CommandView>| table(&headers, headers.len(), commands.iter().map(row));
    print_table(args.json, page["commands"].take(), to_table, "the device has no commands")
}

fn row(command: &CommandView) -> Vec<String> {
    vec![
        command.id.clone(),
        command.created.clone(),
        command.name.clone(),
        cell(&json!(command.value)) + &command.unit.as_ref().map(|unit| format!(" {unit}")).unwrap_or_default(),
        command.state.to_string(),
        command.by.iter().map(|(kind, name)| [kind.as_str(), name.as_str()].join(" ")).collect(),
        optional_cell(command.reason.as_ref()),
    ]
}

pub(super) async fn cancel(client: &GatewayClient, args: &CancelArgs) -> anyhow::Result<()> {
    client.delete(&format!("{}/commands/{}", device_path(&args.target.device), args.id)).await?;
    if args.target.json {
        return print(&[json!({"cancelled": args.id.to_string()})]);
    }
    print(&[format!("cancelled command {}", args.id)])
}
