//! How responses show the stored state of plugins.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use tidegate_base::message::SourceId;
use tidegate_engine::subscription_state::ListedEntry;
use tidegate_plugin::STATE_IN_INSTANCE;

/// The selected state of the plugins of a subscription, an output or an input.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PluginStates {
    /// The plugins in execution order, and then the canary, unless it shares the state of the active version.
    pub plugins: Vec<PluginState>,
}

/// The selected state of one plugin.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct PluginState {
    /// The plugin's position, such as `filters[0]` or `decoder`.
    pub place: String,
    /// The plugin's name.
    pub plugin: String,
    /// The plugin version. Absent for a built-in plugin.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub version: Option<u32>,
    /// Whether this is the canary at that position.
    pub canary: bool,
    /// Whether the plugin is known to keep state in its instance. The gateway can neither show nor delete that state.
    pub state_in_instance: bool,
    /// The number of sources with a state or a timer.
    pub source_count: usize,
    /// The number of keys.
    pub key_count: usize,
    /// The approximate size of these sources and keys.
    pub bytes: usize,
    /// The first sources, in the order of their ids.
    pub sources: Vec<StateEntry>,
    /// The first keys, in order.
    pub keys: Vec<StateEntry>,
}

/// The state of a source, or the value of a key.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "PluginStateEntry")]
pub struct StateEntry {
    /// The source's id, or the key.
    pub name: String,
    /// The external id of the source, if it is a device that has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// The value, if it is JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Value>")]
    pub value: Option<Box<RawValue>>,
    /// The value, if it is other text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The value in Base64, if it is binary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base64: Option<String>,
    /// Present instead of a value if the script keeps this source's state in its instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_instance: Option<bool>,
    /// The time until the source's timer is due, or until the key expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remaining_milliseconds: Option<i64>,
}

impl StateEntry {
    pub(super) fn of_key(name: &SourceId, listed: &ListedEntry) -> Self {
        let entry = Self { name: name.to_string(), remaining_milliseconds: listed.remaining_ms, ..Self::default() };
        if let Ok(json) = serde_json::from_slice::<Box<RawValue>>(&listed.value) {
            return Self { value: Some(json), ..entry };
        }
        // Small binary numbers are valid UTF-8 too.
        match std::str::from_utf8(&listed.value) {
            Ok(text) if !text.contains(char::is_control) => Self { text: Some(text.to_owned()), ..entry },
            _ => Self { base64: Some(STANDARD.encode(&listed.value)), ..entry },
        }
    }

    /// The marker for state in the instance has that meaning only if `may_be_in_instance`.
    pub(super) fn of_source(name: &SourceId, listed: &ListedEntry, may_be_in_instance: bool) -> Self {
        if may_be_in_instance && listed.value[..] == *STATE_IN_INSTANCE {
            return Self { name: name.to_string(), in_instance: Some(true), ..Self::default() };
        }
        Self::of_key(name, listed)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use bytes::Bytes;
    use serde_json::json;

    use super::*;

    #[test]
    fn values_are_shown_in_the_first_form_that_fits() {
        let render = |value: &'static [u8], may_be_in_instance: bool| {
            let listed = ListedEntry { value: Bytes::from_static(value), remaining_ms: None };
            serde_json::to_value(StateEntry::of_source(&"7".into(), &listed, may_be_in_instance)).unwrap()
        };
        assert_eq!(render(br#"{"n":1}"#, true), json!({"name": "7", "value": {"n": 1}}));
        assert_eq!(render(b"open", true), json!({"name": "7", "text": "open"}));
        assert_eq!(render(b"\x01\0", true), json!({"name": "7", "base64": "AQA="}));
        assert_eq!(render(STATE_IN_INSTANCE, true), json!({"name": "7", "inInstance": true}));
        assert_eq!(render(STATE_IN_INSTANCE, false), json!({"name": "7", "base64": "AA=="}));
    }
}
