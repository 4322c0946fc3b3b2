//! `tidegate device delete`

use std::collections::BTreeSet;

use anyhow::bail;
use clap::Args;
use hyper::Method;
use serde_json::json;
use tidegate_api::devices::Device;

use super::manage::TargetArgs;
use super::values::device_path;
use crate::cli::client::{GatewayClient, decode};
use crate::cli::rule_targets::RuleConsent;
use crate::cli::terminal::{eprint, print};

const RETURN_NOTE: &str = "If the device still reports, it appears again with its settings, and its rules switch it \
                           again. To prevent that, narrow its input's topic, or run 'tidegate input update NAME \
                           --create-devices false'.";

/// `tidegate device delete`
#[derive(Args, Debug)]
pub(super) struct DeleteArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Delete it; without this, the command only says what it would do
    #[arg(long)]
    yes: bool,
    /// Delete it even if it does not confirm that its rules have switched it off
    #[arg(long, requires = "yes")]
    ignore_unconfirmed: bool,
}

pub(super) async fn delete(client: &GatewayClient, args: &DeleteArgs) -> anyhow::Result<()> {
    let DeleteArgs { target, yes, ignore_unconfirmed } = args;
    let path = device_path(&target.device);
    if !yes {
        let device: Device = decode(&client.get(&path).await?)?;
        bail!(
            "this would delete {} with its history and alarms{}; add --yes to confirm. {RETURN_NOTE}",
            device.id,
            rules_of(&device)
        );
    }
    RuleConsent { yes: true, ignore_unconfirmed: *ignore_unconfirmed }.send(client, Method::DELETE, &path).await?;
    if target.json {
        return print(&[json!({"deleted": target.device})]);
    }
    print(&[format!("deleted {}", target.device)])?;
    eprint(RETURN_NOTE);
    Ok(())
}

fn rules_of(device: &Device) -> String {
    let rules = device.desired.values().filter_map(|desired| desired.by.get("rule"));
    let rules: BTreeSet<&str> = rules.map(String::as_str).collect();
    if rules.is_empty() {
        return String::new();
    }
    format!(", after these rules have switched off what they have switched on: {}", Vec::from_iter(rules).join(", "))
}
