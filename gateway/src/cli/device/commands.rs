//! `tidegate device set`, `commands` and `cancel`

use anyhow::{Context as _, bail};
use clap::Args;
use serde_json::{Value, json};
use tidegate_server::http::request::encode_path_segment;

use super::manage::TargetArgs;
use super::required_field;
use super::values::device_path;
use crate::cli::client::GatewayClient;
use crate::cli::terminal::{cell, eprint, print, print_result, table, text};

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
    let mut command = client.put(&path, &json!({"value": args.value, "timeout": args.timeout})).await?;
    let id = required_field(&command, "id")?.to_owned();
    if !args.no_wait {
        let finished = wait_for_result(client, device, &id).await;
        command = finished.with_context(|| format!("command {id} is stored, and may still be sent"))?;
    }
    let state = text(&command["state"]);
    let summary = format!("{device}/{} = {}: {state}", args.name, args.value);
    if args.target.json {
        print(&[&command])?;
    }
    match state {
        "pending" | "confirmed" | "sent" if args.target.json => Ok(()),
        "pending" => print(&[format!("{summary} as command {id}")]),
        "confirmed" | "sent" => print(&[summary]),
        _ => bail!("{summary}: {}", cell(&command["reason"])),
    }
}

/// Says on standard error what a slow command waits for, whenever that changes.
async fn wait_for_result(client: &GatewayClient, device: &str, id: &str) -> anyhow::Result<Value> {
    let path = format!("{}/commands/{id}?wait=1", device_path(device));
    let mut shown_reason = String::new();
    loop {
        let command = client.get(&path).await?;
        if command["state"] != "pending" {
            return Ok(command);
        }
        let reason = text(&command["reason"]);
        if reason.is_empty() || reason == shown_reason {
            continue;
        }
        eprint(&format!("waiting until {}: {reason}", text(&command["deadline"])));
        if shown_reason.is_empty() {
            eprint(&format!("Ctrl-C only stops waiting; to cancel, run: tidegate device cancel {device} {id}"));
        }
        shown_reason = reason.to_owned();
    }
}

pub(super) async fn list(client: &GatewayClient, args: &TargetArgs) -> anyhow::Result<()> {
    let mut page = client.get(&format!("{}/commands?pageSize={LISTED_COMMANDS}", device_path(&args.device))).await?;
    let commands = page["commands"].take();
    let headers = ["ID", "CREATED", "NAME", "VALUE", "STATE", "BY", "REASON"];
    let lines = table(&headers, headers.len(), commands.as_array().into_iter().flatten().map(row));
    print_result(args.json, commands, &lines, "the device has no commands")
}

fn row(command: &Value) -> Vec<String> {
    let mut cells = ["id", "created", "name", "value", "state"].map(|name| cell(&command[name])).to_vec();
    let author = command["by"].as_object().into_iter().flatten();
    cells.push(author.map(|(kind, name)| [kind, " ", text(name)].concat()).collect());
    cells.push(cell(&command["reason"]));
    cells
}

pub(super) async fn cancel(client: &GatewayClient, args: &CancelArgs) -> anyhow::Result<()> {
    client.delete(&format!("{}/commands/{}", device_path(&args.target.device), args.id)).await?;
    if args.target.json {
        return print(&[json!({"cancelled": args.id.to_string()})]);
    }
    print(&[format!("cancelled command {}", args.id)])
}
