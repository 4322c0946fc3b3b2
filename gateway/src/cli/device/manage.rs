//! `tidegate device show`, `rename` and `delete`

use clap::Args;
use serde_json::{Value, json};
use tidegate_base::text::join_with_or;

use super::values::{device_path, fetch_device, named_values, value_with_unit, warn_of_missing_values};
use crate::cli::client::GatewayClient;
use crate::cli::terminal::{cell, print, table, text};

/// The arguments of a command for one device.
#[derive(Args, Debug)]
pub(super) struct TargetArgs {
    /// The device's serial or other external id, or its number as in id:42
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(super) device: String,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// `tidegate device rename`
#[derive(Args, Debug)]
pub(super) struct RenameArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The new name
    name: String,
}

pub(super) async fn show(client: &GatewayClient, args: &TargetArgs) -> anyhow::Result<()> {
    let device = fetch_device(client, &args.device).await?;
    if args.json {
        print(&[&device])?;
    } else {
        print(&describe(&device))?;
    }
    warn_of_missing_values(std::slice::from_ref(&device));
    Ok(())
}

pub(super) async fn rename(client: &GatewayClient, args: &RenameArgs) -> anyhow::Result<()> {
    let device = client.put(&device_path(&args.target.device), &json!({"name": args.name})).await?;
    if args.target.json {
        return print(&[device]);
    }
    print(&[format!("renamed {} to {}", text(&device["id"]), text(&device["name"]))])
}

pub(super) async fn delete(client: &GatewayClient, args: &TargetArgs) -> anyhow::Result<()> {
    client.delete(&device_path(&args.device)).await?;
    if args.json {
        return print(&[json!({"deleted": args.device})]);
    }
    print(&[format!("deleted {}", args.device)])
}

fn describe(device: &Value) -> Vec<String> {
    let online = match device["online"].as_bool() {
        Some(true) => "yes",
        Some(false) => "no",
        None => "unknown",
    };
    let mut lines = vec![
        format!("id:         {}", cell(&device["id"])),
        format!("name:       {}", cell(&device["name"])),
        format!("online:     {online}"),
        format!("last seen:  {}", cell(&device["lastSeen"])),
    ];
    let hardware: Vec<_> = ["manufacturer", "model"].into_iter().filter_map(|key| device.get(key)).map(cell).collect();
    if !hardware.is_empty() {
        lines.push(format!("model:      {}", hardware.join(" ")));
    }
    let (diagnostic, main): (Vec<_>, Vec<_>) =
        named_values(device).into_iter().partition(|(name, _)| device["descriptions"][name]["diagnostic"] == true);
    for (heading, values) in [("NAME", main), ("DIAGNOSTIC", diagnostic)] {
        if !values.is_empty() {
            let rows = values.into_iter().map(|(name, value)| vec![name, value_with_unit(value), time_of(value)]);
            lines.push(String::new());
            lines.extend(table(&[heading, "VALUE", "TIME"], 3, rows));
        }
    }
    if let Some(settable) = device["settable"].as_object() {
        let rows = settable.iter().map(|(name, settable)| vec![name.clone(), accepted_values(settable)]);
        lines.push(String::new());
        lines.extend(table(&["CAN SET", "TO"], 2, rows));
    }
    lines
}

fn time_of(value: &Value) -> String {
    if value["retained"] == true { "unknown (retained)".to_owned() } else { cell(&value["time"]) }
}

fn accepted_values(settable: &Value) -> String {
    match text(&settable["kind"]) {
        "boolean" => "on or off".to_owned(),
        "button" => "on (a button)".to_owned(),
        "choice" => join_with_or(settable["choices"].as_array().into_iter().flatten().map(text)),
        kind => {
            let mut parts = vec![format!("a {kind}")];
            for limit in ["min", "max", "step"] {
                if let Some(number) = settable[limit].as_f64() {
                    parts.push(format!("{limit} {number}"));
                }
            }
            parts.join(", ")
        }
    }
}
