//! The values of an input's field `discovery`, and how to notice their devices before there is an input.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::message::Tenant;
use tidegate_broker::LastMessage;
use tidegate_core::App;
use tidegate_engine::subscription_extension::{PluginRef, PluginSettings};

/// The type of the external id that a device has announced.
pub(crate) const IDENTITY_TYPE: &str = "tidegate_Discovery";
const MAX_COUNTED_TOPICS: usize = 100;

/// How devices announce themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DiscoveryFormat {
    /// Home Assistant's MQTT discovery, which Zigbee2MQTT and ESPHome also use.
    HomeAssistant,
    /// Tasmota's own discovery.
    Tasmota,
    /// The status messages of Shelly devices.
    Shelly,
    /// The births of Sparkplug B edge nodes and their devices.
    Sparkplug,
}

impl DiscoveryFormat {
    /// Every variant, for trying each in turn.
    pub const ALL: [Self; 4] = [Self::HomeAssistant, Self::Tasmota, Self::Shelly, Self::Sparkplug];

    /// How the field `discovery` spells it.
    pub fn name(self) -> &'static str {
        match self {
            Self::HomeAssistant => "homeassistant",
            Self::Tasmota => "tasmota",
            Self::Shelly => "shelly",
            Self::Sparkplug => "sparkplug",
        }
    }

    /// The decoder of an input that names none.
    pub(crate) fn decoder(self) -> PluginRef {
        if self == Self::Sparkplug {
            return PluginRef { plugin: self.name().to_owned(), ..PluginRef::default() };
        }
        let settings = PluginSettings::new(&json!({"format": self}).to_string());
        let settings = settings.expect("invariant: the settings are short and valid");
        PluginRef { plugin: "discovery".to_owned(), version: None, settings }
    }

    /// The filter of an input that names none.
    pub(crate) fn default_topic(self) -> &'static str {
        if self == Self::Sparkplug { "spBv1.0/#" } else { "#" }
    }

    /// See `sessions.rs`. Such a format has fixed topics and no retained messages, so it also works at another broker.
    pub(crate) fn has_sessions(self) -> bool {
        self == Self::Sparkplug
    }

    /// Whether a message's topic names its device, as with an ordinary input. Its values then need no announcement.
    pub(super) fn names_devices_by_topic(self) -> bool {
        self == Self::Shelly
    }

    /// The external id for the id that a device announces.
    pub(super) fn qualify(self, identity: &str) -> String {
        format!("{}:{identity}", self.name())
    }

    /// The id that a managed object has announced in this format.
    pub fn identity_of(self, app: &App, tenant: &Tenant, device: u64) -> Option<String> {
        let mut values = Vec::new();
        app.inventory.for_each_external_id(device, |value| values.push(value.to_owned()));
        values.retain(|value| app.inventory.find_external_id(tenant, IDENTITY_TYPE, value) == Some(device));
        values.iter().find_map(|value| value.strip_prefix(&self.qualify(""))).map(str::to_owned)
    }

    /// Counts the retained and recent topics that look like this format. It loads no plugin, because the console asks
    /// for this on gateways that do not use discovery.
    pub async fn count_topics(self, app: &App, tenant: &Tenant) -> usize {
        let (filters, prefix): (&[&str], _) = match self {
            Self::HomeAssistant => (&["homeassistant/+/+/config", "homeassistant/+/+/+/config"], ""),
            Self::Tasmota => (&["tasmota/discovery/+/config"], ""),
            Self::Shelly => (&["shellies/#", "+/online", "+/status/+", "+/events/rpc"], "shell"),
            Self::Sparkplug => (&["spBv1.0/+/NBIRTH/+", "spBv1.0/+/NDATA/+", "spBv1.0/+/DDATA/+/+"], ""),
        };
        let is_announcement = |last: &&LastMessage| {
            let is_own = app.outputs.is_own_topic(tenant, &last.message.topic);
            last.payload_bytes > 0 && last.message.topic.starts_with(prefix) && !is_own
        };
        let mut count = 0;
        for filter in filters {
            let messages = app.broker.last_messages(tenant, filter, MAX_COUNTED_TOPICS).await.unwrap_or_default();
            count += messages.iter().filter(is_announcement).count();
        }
        count.min(MAX_COUNTED_TOPICS)
    }
}
