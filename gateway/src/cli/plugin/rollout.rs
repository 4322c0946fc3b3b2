//! `tidegate plugin roll`, `canary`, `promote` and `rollback`: change the plugin versions that subscriptions and
//! inputs use.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::ensure;
use clap::builder::NonEmptyStringValueParser;
use clap::error::ErrorKind;
use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tidegate_api::plugins::canary_json::{Canary, NewCanary, PluginRollback};
use tidegate_api::plugins::plugin_use::PluginUse;
use tidegate_engine::subscription_extension::{PluginRef, PluginSettings};

use super::ended_state::EndedState;
use crate::cli::client::{GatewayClient, decode, if_found};
use crate::cli::plugin::arguments::{
    field_lines, input_path, parse_raw_json, parse_version, subscription_path, versioned_name,
};
use crate::cli::rule_targets::{RuleConsent, ask_for_consent};
use crate::cli::terminal::{print, print_response};

#[derive(Subcommand, Debug)]
pub(crate) enum RolloutCommand {
    /// Switch a subscription or an input to another version of a plugin
    #[command(override_usage = "tidegate plugin roll [OPTIONS] <SUBSCRIPTION> <PLUGIN> <VERSION>\n       \
                                tidegate plugin roll [OPTIONS] --input <NAME> <PLUGIN> <VERSION>")]
    Roll {
        #[command(flatten)]
        selection: RollSelection,
        /// Start a canary on this fraction of the sources, such as 0.1, until `promote` or `rollback`
        #[arg(long)]
        share: Option<f64>,
        /// JSON settings for the plugin (default: its current settings)
        #[arg(long, value_name = "JSON", value_parser = parse_raw_json)]
        settings: Option<Box<RawValue>>,
        /// Position of the plugin in the subscription, such as filters[0], if it is used more than once
        #[arg(long, conflicts_with = "input")]
        place: Option<String>,
        #[command(flatten)]
        consent: RuleConsent,
    },
    /// Compare the canary of a subscription or an input with its current version
    Canary(TargetArgs),
    /// Switch all sources of a subscription or an input to the canary's version
    Promote {
        #[command(flatten)]
        target: TargetArgs,
        #[command(flatten)]
        consent: RuleConsent,
    },
    /// Cancel the canary of a subscription or an input, or else undo its last roll or promotion
    Rollback {
        #[command(flatten)]
        target: TargetArgs,
        #[command(flatten)]
        consent: RuleConsent,
    },
}

#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub(crate) struct TargetArgs {
    /// Name or id of a subscription or an output
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    subscription: Option<String>,
    /// Name of an input, instead of a subscription
    #[arg(long, value_name = "NAME")]
    input: Option<String>,
}

impl TargetArgs {
    fn into_target(self) -> Target {
        let subscription = || self.subscription.expect("invariant: one of the two arguments is required");
        self.input.map_or_else(|| Target::Subscription(subscription()), Target::Input)
    }
}

// Only the last positional argument can be optional, so with `--input` the plugin and the version come one earlier.
#[derive(Args, Debug)]
pub(crate) struct RollSelection {
    /// Name or id of a subscription or an output; omit it with --input
    #[arg(value_name = "SUBSCRIPTION", value_parser = NonEmptyStringValueParser::new())]
    first: String,
    /// Plugin name
    #[arg(value_name = "PLUGIN")]
    second: String,
    /// Version number, or `latest`
    #[arg(value_name = "VERSION", required_unless_present = "input", conflicts_with = "input")]
    third: Option<String>,
    /// Name of an input, instead of a subscription
    #[arg(long, value_name = "NAME")]
    input: Option<String>,
}

impl RollSelection {
    /// Returns the target, the plugin and the version.
    fn parse(self) -> Result<(Target, String, String), clap::Error> {
        let invalid = |value: &str, name: &str, reason: &str| {
            clap::Error::raw(ErrorKind::ValueValidation, format!("invalid value '{value}' for '<{name}>': {reason}\n"))
        };
        let Self { first, second, third, input } = self;
        let (target, plugin, version) = match input {
            Some(name) => (Target::Input(name), first, second),
            None => (Target::Subscription(first), second, third.unwrap_or_default()),
        };
        Ok((target, plugin, parse_version(&version).map_err(|reason| invalid(&version, "VERSION", reason))?))
    }
}

/// What a plugin is rolled out to.
enum Target {
    Subscription(String),
    Input(String),
}

impl Target {
    fn canary_path(&self) -> String {
        match self {
            Self::Subscription(id) => canary_path(id),
            Self::Input(name) => format!("{}/canary", input_path(name)),
        }
    }

    fn rollback_path(&self, consent: &RuleConsent) -> String {
        match self {
            Self::Subscription(id) => format!("{}/rollback", subscription_path(id)),
            Self::Input(name) => consent.path(&format!("{}/rollback", input_path(name))),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subscription(id) => write!(f, "subscription {id}"),
            Self::Input(name) => write!(f, "input {name}"),
        }
    }
}

/// Runs a rollout command.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(client: &GatewayClient, command: RolloutCommand, json: bool) -> anyhow::Result<()> {
    match command {
        RolloutCommand::Roll { selection, share, settings, place, consent } => {
            let (target, plugin, version) = selection.parse().unwrap_or_else(|error| error.exit());
            // An absent version selects the latest one.
            let version = version.parse().ok();
            if let (Target::Input(name), None) = (&target, share)
                && let Some(input) = DriverInput::fetch(client, name).await?
            {
                let (saved, line) = input.roll(client, plugin, version, settings.as_deref(), &consent).await?;
                return if json { print(&[saved]) } else { print(&[line]) };
            }
            let request = NewCanary { plugin, version, settings, share: share.unwrap_or(1.0), place };
            let created = client.put(&target.canary_path(), &request).await?;
            let canary: Canary = decode(&created)?;
            let new = versioned_name(&request.plugin, canary.version);
            let old =
                canary.current.map(|current| versioned_name(&current.plugin, current.version)).unwrap_or_default();
            let line = match share {
                Some(share) => {
                    format!("{target} uses {new} for {share} of its sources, {old} for the rest")
                }
                None => {
                    let has_new_settings = created["settings"] != created["current"]["settings"];
                    let ended_state = match &target {
                        Target::Subscription(id) if has_new_settings => {
                            EndedState::of_plugins(client, id, vec![request.plugin.clone()]).await?
                        }
                        _ => EndedState::default(),
                    };
                    if let Err(error) = promote(client, &target, &consent).await {
                        // The canary was only the means of the roll, and would go on decoding all messages.
                        if matches!(target, Target::Input(_)) {
                            let _ = client.delete(&target.canary_path()).await;
                        }
                        return Err(error);
                    }
                    ended_state.print();
                    format!("{target} uses {new} (was {old})")
                }
            };
            if json { print(&[created]) } else { print(&[line]) }
        }
        RolloutCommand::Canary(target) => {
            let canary = client.get(&target.into_target().canary_path()).await?;
            print_response(json, &canary, field_lines)
        }
        RolloutCommand::Promote { target, consent } => promote(client, &target.into_target(), &consent).await,
        RolloutCommand::Rollback { target, consent } => roll_back(client, &target.into_target(), &consent, json).await,
    }
}

/// Removes the canary. Without one, it restores the plugin that the last roll or promotion replaced.
async fn roll_back(client: &GatewayClient, target: &Target, consent: &RuleConsent, json: bool) -> anyhow::Result<()> {
    if if_found(client.delete(&target.canary_path()).await)?.is_some() {
        return Ok(());
    }
    // The gateway may have to compile the earlier version first.
    let path = target.rollback_path(consent);
    let response: Value = client.call(Method::POST, &path).await.map_err(ask_for_consent)?;
    let PluginRollback { current, replaced } = decode(&response)?;
    let new = versioned_name(&current.plugin, current.version);
    let old = versioned_name(&replaced.plugin, replaced.version);
    let line = if new == old {
        format!("{target} uses {new} with its previous settings")
    } else {
        format!("{target} uses {new} (was {old})")
    };
    if json { print(&[response]) } else { print(&[line]) }
}

/// An input with a driver. It cannot have a canary, so it is saved again with the other version.
struct DriverInput<'a> {
    name: &'a str,
    fields: BTreeMap<String, Box<RawValue>>,
    driver: PluginRef,
}

impl<'a> DriverInput<'a> {
    /// Returns `None` for an input with a decoder.
    async fn fetch(client: &GatewayClient, name: &'a str) -> anyhow::Result<Option<Self>> {
        let mut fields: BTreeMap<String, Box<RawValue>> = client.call(Method::GET, &input_path(name)).await?;
        let Some(driver) = fields.remove("driver") else { return Ok(None) };
        // The status can hold a payload that exceeds the size limit of a request.
        fields.remove("status");
        Ok(Some(Self { name, fields, driver: serde_json::from_str(driver.get())? }))
    }

    /// Returns the saved input and a summary. Without a version, the input gets the latest one.
    async fn roll(
        self,
        client: &GatewayClient,
        plugin: String,
        version: Option<u32>,
        settings: Option<&RawValue>,
        consent: &RuleConsent,
    ) -> anyhow::Result<(Value, String)> {
        let Self { name, mut fields, driver } = self;
        let old = versioned_name(&driver.plugin, driver.version);
        ensure!(plugin == driver.plugin, "input {name} uses {old}; choose another driver with `tidegate input update`");
        let settings = settings.map_or(Ok(driver.settings), |settings| PluginSettings::new(settings.get()))?;
        fields.insert("driver".to_owned(), to_raw_value(&PluginRef { plugin, version, settings })?);
        let body = serde_json::to_vec(&fields)?;
        let path = consent.path(&input_path(name));
        let saved: Value = client.send_unlimited(Method::PUT, &path, body.into()).await.map_err(ask_for_consent)?;
        let new: PluginUse = decode(&saved["driver"])?;
        let line = format!("input {name} uses {} (was {old})", versioned_name(&new.plugin, new.version));
        Ok((saved, line))
    }
}

pub(crate) fn canary_path(subscription: &str) -> String {
    format!("{}/canary", subscription_path(subscription))
}

async fn promote(client: &GatewayClient, target: &Target, consent: &RuleConsent) -> anyhow::Result<()> {
    let path = format!("{}/promote", target.canary_path());
    if matches!(target, Target::Input(_)) {
        return consent.send(client, Method::POST, &path).await;
    }
    client.post(&path, &()).await?;
    Ok(())
}
