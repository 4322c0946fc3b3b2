//! The options with which an output or a subscription selects its messages.

use anyhow::anyhow;
use clap::Args;
use hyper::StatusCode;
use serde::Serialize;
use tidegate_api::devices::DEVICES_PATH;
use tidegate_core::subscriptions::errors::DISCARD_STATE_HINT;
use tidegate_engine::subscription_extension::{PluginRef, PluginSettings};
use tidegate_plugin::World;
use tidegate_server::http::request::encode_path_segment;

use super::client::GatewayClient;
use super::plugin::arguments::parse_raw_json;
use super::plugin::choice::{PluginChoice, parse_plugin_choice, resolve_choice};
use super::terminal::eprint;

pub(super) const SELECTION_HEADING: &str = "What to send";

#[derive(Args, Debug, Default, PartialEq)]
#[command(next_help_heading = SELECTION_HEADING)]
pub(super) struct SelectionOptions {
    /// Kinds of data, such as measurements,events,alarms (default: measurements, and more for outputs to Cumulocity)
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    apis: Vec<String>,
    /// Whether to also send on/off values, texts and availability (default: true with measurements, unless --type-filter is given)
    #[arg(long, value_name = "BOOL")]
    include_states: Option<bool>,
    /// Only data of this type, or of several: "'climate' or 'power'"
    #[arg(long, value_name = "TYPES")]
    type_filter: Option<String>,
    /// Only the data of this device
    #[arg(long, value_name = "ID")]
    device: Option<String>,
    /// Type of the external id in --device, if that is not the id that the device list shows
    #[arg(long, value_name = "TYPE")]
    device_id_type: Option<String>,
    /// A plugin that selects messages: NAME, NAME@VERSION or a file to upload, optionally with =SETTINGS; can be repeated
    #[arg(long = "filter", value_name = "PLUGIN", value_parser = parse_plugin)]
    filters: Vec<PluginOption>,
    /// A plugin that changes messages, such as 'window={"seconds":60}'; can be repeated
    #[arg(long = "transform", value_name = "PLUGIN", value_parser = parse_plugin)]
    transforms: Vec<PluginOption>,
    /// What happens to a message on which a plugin fails (default: set-aside)
    #[arg(long, value_name = "ACTION", value_parser = ["set-aside", "hold", "drop", "pass"])]
    on_fault: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
struct PluginOption {
    choice: PluginChoice,
    settings: PluginSettings,
}

/// The options that were given, with uploaded plugins in place of files. It serializes to the fields of an output.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Selection {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) apis: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) include_states: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) type_filter: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) device: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) device_id_type: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) filters: Vec<PluginRef>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) transforms: Vec<PluginRef>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) on_fault: Option<String>,
}

impl SelectionOptions {
    pub(super) async fn upload_files(&self, client: &GatewayClient) -> anyhow::Result<Selection> {
        Ok(Selection {
            apis: self.apis.clone(),
            include_states: self.include_states,
            type_filter: self.type_filter.clone(),
            device: self.device.clone(),
            device_id_type: self.device_id_type.clone(),
            filters: resolve_plugins(client, &self.filters, World::Filter).await?,
            transforms: resolve_plugins(client, &self.transforms, World::Transform).await?,
            on_fault: self.on_fault.clone(),
        })
    }
}

impl Selection {
    /// The gateway accepts a device that does not exist yet, so a misspelled one would go unnoticed.
    pub(super) async fn warn_of_unknown_device(&self, client: &GatewayClient) {
        if let Some(device) = &self.device
            && let Err(error) = client.get(&format!("{DEVICES_PATH}/{}", encode_path_segment(device))).await
            && error.status() == Some(StatusCode::NOT_FOUND)
        {
            eprint(&format!("there is no device {device} yet; `tidegate device list` lists them"));
        }
    }
}

/// Replaces the API's parameter in an error with the command's option.
pub(super) fn explain_discard_state(error: anyhow::Error) -> anyhow::Error {
    let text = error.to_string();
    if text.contains(DISCARD_STATE_HINT) { anyhow!(text.replace(DISCARD_STATE_HINT, "--discard-state")) } else { error }
}

async fn resolve_plugins(
    client: &GatewayClient,
    options: &[PluginOption],
    world: World,
) -> anyhow::Result<Vec<PluginRef>> {
    let mut plugins = Vec::new();
    for PluginOption { choice, settings } in options {
        let (plugin, version) = resolve_choice(client, choice, world, Some(settings)).await?;
        plugins.push(PluginRef { plugin, version, settings: settings.clone() });
    }
    Ok(plugins)
}

fn parse_plugin(text: &str) -> Result<PluginOption, String> {
    let (name, settings) = text.split_once('=').unwrap_or((text, "{}"));
    let settings = parse_raw_json(settings).and_then(|raw| PluginSettings::new(raw.get()));
    Ok(PluginOption {
        choice: parse_plugin_choice(name)?,
        settings: settings.map_err(|error| format!("the settings after = must be JSON: {error}"))?,
    })
}
