//! `tidegate device rename` and `replace`

use clap::Args;
use tidegate_api::devices::{Device, DeviceName, NewHardware, ReplacedDevice};

use super::values::device_path;
use crate::cli::client::GatewayClient;
use crate::cli::terminal::print_response;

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

pub(super) async fn rename(client: &GatewayClient, args: &RenameArgs) -> anyhow::Result<()> {
    let response = client.put(&device_path(&args.target.device), &DeviceName { name: args.name.clone() }).await?;
    print_response(args.target.json, &response, |device: &Device| {
        vec![format!("renamed {} to {}", device.id, device.name.as_deref().unwrap_or_default())]
    })
}

/// `tidegate device replace`
#[derive(Args, Debug)]
pub(super) struct ReplaceArgs {
    /// The device to keep, with its history, settings and rules
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    old: String,
    /// The device that was created for the new hardware
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    new: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn replace(client: &GatewayClient, args: &ReplaceArgs) -> anyhow::Result<()> {
    let path = format!("{}/replacement", device_path(&args.old));
    let response = client.post(&path, &NewHardware { with: args.new.clone() }).await?;
    print_response(args.json, &response, |ReplacedDevice { device, retired, rules, missing }: &ReplacedDevice| {
        let mut lines = vec![format!("{device} now uses the hardware of {}", args.new)];
        lines.push("its numbers are unavailable until the new hardware reports again".to_owned());
        if !rules.is_empty() {
            lines.push(format!("rules that use it: {}", rules.join(", ")));
            lines.push("until then, a rule that reads those numbers may take its safe state".to_owned());
            lines.push("if the old hardware misses a final command, `tidegate status` reports that".to_owned());
        }
        if !missing.is_empty() {
            lines.push(format!("warning: the new hardware has never reported {}", missing.join(", ")));
            lines.push(format!(
                "to remove a value that it lacks, with its history: tidegate device delete-value {device} NAME"
            ));
        }
        lines.push(format!(
            "{retired} is retired; it keeps the new hardware's earlier readings, and gets those of the old hardware"
        ));
        lines.push(format!(
            "once the old hardware is disconnected, you can run: tidegate device delete {retired} --yes"
        ));
        lines
    })
}
