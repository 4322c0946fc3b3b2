//! `tidegate plugin roll`, `canary`, `promote` and `rollback`: change the plugin versions that subscriptions use.

use clap::Subcommand;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::cli::client::GatewayClient;
use crate::cli::output::{parse_subscription_id, plugin_name};
use crate::cli::plugin::arguments::{field_lines, parse_raw_json, parse_version};

#[derive(Subcommand, Debug)]
pub(crate) enum RolloutCommand {
    /// Switch a subscription to another version of one of its plugins
    Roll {
        /// Subscription id
        #[arg(value_parser = parse_subscription_id)]
        subscription: u64,
        /// Plugin name
        plugin: String,
        /// Version number, or `latest`
        #[arg(value_parser = parse_version)]
        version: String,
        /// Start a canary on this fraction of the sources, such as 0.1, until `promote` or `rollback`
        #[arg(long)]
        share: Option<f64>,
        /// JSON settings for the plugin (default: its current settings)
        #[arg(long, value_name = "JSON", value_parser = parse_raw_json)]
        settings: Option<Box<RawValue>>,
        /// Position of the plugin in the subscription, such as filters[0], if it is used more than once
        #[arg(long)]
        place: Option<String>,
    },
    /// Compare a subscription's canary with its current version
    Canary {
        /// Subscription id
        #[arg(value_parser = parse_subscription_id)]
        subscription: u64,
    },
    /// Switch all sources of a subscription to the canary's version
    Promote {
        /// Subscription id
        #[arg(value_parser = parse_subscription_id)]
        subscription: u64,
    },
    /// Cancel a subscription's canary
    Rollback {
        /// Subscription id
        #[arg(value_parser = parse_subscription_id)]
        subscription: u64,
    },
}

#[derive(Serialize)]
struct CanaryRequestBody {
    plugin: String,
    version: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    settings: Option<Box<RawValue>>,
    share: f64,
    place: Option<String>,
}

/// Runs a rollout command. Returns the gateway's response and its text form, if there is anything to print.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(
    client: &GatewayClient,
    command: RolloutCommand,
) -> anyhow::Result<Option<(Value, Vec<String>)>> {
    match command {
        RolloutCommand::Roll { subscription, plugin, version, share, settings, place } => {
            let version = version.parse::<u32>().map_or(version.into(), Value::from);
            let canary = CanaryRequestBody { plugin, version, settings, share: share.unwrap_or(1.0), place };
            let created = client.put(&canary_path(subscription), &canary).await?;
            let (new, old) = (plugin_name(&created), plugin_name(&created["current"]));
            let line = match share {
                Some(share) => {
                    format!("subscription {subscription} uses {new} for {share} of its sources, {old} for the rest")
                }
                None => {
                    promote(client, subscription).await?;
                    format!("subscription {subscription} uses {new} (was {old})")
                }
            };
            Ok(Some((created, vec![line])))
        }
        RolloutCommand::Canary { subscription } => {
            let canary = client.get(&canary_path(subscription)).await?;
            let rows = field_lines(&canary);
            Ok(Some((canary, rows)))
        }
        RolloutCommand::Promote { subscription } => promote(client, subscription).await.map(|()| None),
        RolloutCommand::Rollback { subscription } => {
            client.delete(&canary_path(subscription)).await?;
            Ok(None)
        }
    }
}

pub(crate) fn canary_path(subscription: u64) -> String {
    format!("/tidegate/v1/subscriptions/{subscription}/canary")
}

async fn promote(client: &GatewayClient, subscription: u64) -> anyhow::Result<()> {
    client.post(&format!("{}/promote", canary_path(subscription)), &()).await?;
    Ok(())
}
