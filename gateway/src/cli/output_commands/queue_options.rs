//! The options with which an output selects its messages and limits its own queue.

use clap::Args;
use serde::Serialize;
use tidegate_engine::subscription_extension::{PluginRef, PluginSettings};

use crate::cli::plugin::arguments::{parse_raw_json, parse_version};

const HEADING: &str = "What to send";

/// Serializes to the fields of the request that are given.
#[derive(Args, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct QueueOptions {
    /// Kinds of data, such as measurements,events,alarms (default: measurements, and more for the format cumulocity)
    #[arg(long, help_heading = HEADING, value_name = "KINDS", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    apis: Vec<String>,
    /// Whether to also send on/off values, texts and availability (default for a new output: false)
    #[arg(long, help_heading = HEADING, value_name = "BOOL")]
    #[serde(skip_serializing_if = "Option::is_none")]
    include_states: Option<bool>,
    /// Only data of this type, or of several: "'climate' or 'power'"
    #[arg(long, help_heading = HEADING, value_name = "TYPES")]
    #[serde(skip_serializing_if = "Option::is_none")]
    type_filter: Option<String>,
    /// Only the data of this device
    #[arg(long, help_heading = HEADING, value_name = "ID")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) device: Option<String>,
    /// Type of the external id in --device, if that is not the id that the device list shows
    #[arg(long, help_heading = HEADING, value_name = "TYPE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    device_id_type: Option<String>,
    /// A plugin that selects messages: NAME or NAME@VERSION, optionally with =SETTINGS; can be repeated
    #[arg(long = "filter", help_heading = HEADING, value_name = "PLUGIN", value_parser = parse_plugin)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    filters: Vec<PluginRef>,
    /// A plugin that changes messages, such as 'window={"seconds":60}'; can be repeated
    #[arg(long = "transform", help_heading = HEADING, value_name = "PLUGIN", value_parser = parse_plugin)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    transforms: Vec<PluginRef>,
    /// What happens to a message on which a plugin fails (default: hold)
    #[arg(long, help_heading = HEADING, value_name = "ACTION", value_parser = ["hold", "drop", "pass"])]
    #[serde(skip_serializing_if = "Option::is_none")]
    on_fault: Option<String>,
    /// Size of the output's queue; a full queue drops its oldest messages
    #[arg(long, help_heading = HEADING, value_name = "BYTES")]
    #[serde(skip_serializing_if = "Option::is_none")]
    quota_bytes: Option<u64>,
    /// How long a message may wait in the queue
    #[arg(long, help_heading = HEADING, value_name = "SECONDS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_seconds: Option<u64>,
}

fn parse_plugin(text: &str) -> Result<PluginRef, String> {
    let (name, settings) = text.split_once('=').unwrap_or((text, "{}"));
    let (plugin, version) = name.split_once('@').unwrap_or((name, "latest"));
    let settings = parse_raw_json(settings).and_then(|raw| PluginSettings::new(raw.get()));
    Ok(PluginRef {
        plugin: plugin.to_owned(),
        version: parse_version(version)?.parse().ok(),
        settings: settings.map_err(|error| format!("the settings after = must be JSON: {error}"))?,
    })
}
