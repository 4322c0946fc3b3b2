//! How responses show the plugin of a subscription, an input or a canary.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_engine::subscription_extension::{PluginRef, PluginSettings};

/// A plugin with its version and settings.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PluginUse {
    /// The plugin's name.
    pub plugin: String,
    /// The plugin version. Absent for a built-in plugin.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub version: Option<u32>,
    /// The plugin settings, as they were sent, but with `***` in place of secrets.
    #[serde(default)]
    #[schemars(with = "Value")]
    pub settings: PluginSettings,
}

impl From<&PluginRef> for PluginUse {
    fn from(reference: &PluginRef) -> Self {
        let PluginRef { plugin, version, settings } = reference.masked();
        Self { plugin, version, settings }
    }
}
