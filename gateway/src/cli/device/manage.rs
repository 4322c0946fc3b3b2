//! `tidegate device rename` and `delete`

use clap::Args;
use serde_json::json;
use tidegate_admin::api::devices::{Device, DeviceName};

use super::values::device_path;
use crate::cli::client::GatewayClient;
use crate::cli::terminal::{print, print_response};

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

pub(super) async fn delete(client: &GatewayClient, args: &TargetArgs) -> anyhow::Result<()> {
    client.delete(&device_path(&args.device)).await?;
    if args.json {
        return print(&[json!({"deleted": args.device})]);
    }
    print(&[format!("deleted {}", args.device)])
}
