//! The requests and responses for the canary of a subscription or an input.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use tidegate_base::time::timestamps;
use tidegate_engine::canary::{ActiveCanary, VersionStatistics};
use tidegate_engine::subscription_extension::{CanaryRollback, CanarySpec, PluginRef, PluginSettings};

use super::plugin_use::PluginUse;

/// The forms of a plugin's position.
pub(super) const PLACE_PATTERN: &str = r"^((filters|transforms)\[[0-9]\]|decoder)$";

/// The version to roll out, and its share of the sources.
#[derive(Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewCanary {
    /// A plugin that the subscription or input already uses. Any other plugin requires `place`, and cannot replace a
    /// decoder or processor.
    pub plugin: String,
    /// The plugin version. If absent or `latest`, the version that is newest at the time of the request. Built-in
    /// plugins have no versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Value>")]
    #[schemars(extend("anyOf" = [
        {"type": "integer", "minimum": 1, "maximum": u32::MAX}, {"const": "latest"}, {"type": "null"},
    ]))]
    pub version: Option<u32>,
    /// Passed to the plugin unchanged. Defaults to the settings of the active version.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Value>")]
    pub settings: Option<Box<RawValue>>,
    /// The fraction of sources that use the canary.
    #[schemars(range(max = 1), extend("exclusiveMinimum" = 0))]
    pub share: f64,
    /// The plugin's position in the subscription, such as `filters[0]`. Required if the subscription does not use the
    /// plugin exactly once. Not for inputs.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = PLACE_PATTERN))]
    pub place: Option<String>,
}

/// A canary and its comparison with the active version. After an automatic rollback, it has only `rolledBack`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Canary {
    #[serde(rename = "self")]
    link: String,
    /// The plugin's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plugin: Option<String>,
    /// The plugin version. Absent for a built-in plugin.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub version: Option<u32>,
    /// The plugin settings, as they were sent, but with `***` in place of secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Value>")]
    settings: Option<PluginSettings>,
    /// The fraction of sources that use the canary.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 1), extend("exclusiveMinimum" = 0))]
    pub share: Option<f64>,
    /// The plugin's position in the subscription, such as `filters[0]`. An input's is `decoder`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = PLACE_PATTERN))]
    place: Option<String>,
    /// When the canary started.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    since: Option<String>,
    /// The active version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current: Option<PluginUse>,
    /// The canary that this one replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    replaced: Option<PluginUse>,
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    comparison: Option<CanaryComparison>,
    /// The canary that the gateway rolled back automatically. Present until a new canary starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rolled_back: Option<RolledBackCanary>,
}

/// Compares both versions on the messages in the canary's share. Each message is counted once: as `equal`,
/// `passesMore`, `dropsMore` or `bodiesDiffer`, or as a fault if either version failed.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
struct CanaryComparison {
    /// When counting began: at the start of the canary, or at the last restart of the gateway.
    #[schemars(extend("format" = "date-time"))]
    since: String,
    messages: u64,
    /// Messages for which both versions returned the same verdict, or byte-identical bodies or objects.
    equal: u64,
    /// Messages that only the canary passed.
    passes_more: u64,
    /// Messages that only the canary dropped.
    drops_more: u64,
    bodies_differ: u64,
    current: CanarySide,
    canary: CanarySide,
    /// The canary's most recent fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_fault: Option<String>,
}

impl CanaryComparison {
    fn new(canary: &ActiveCanary, now_ms: i64) -> Self {
        let elapsed_ms = i64::try_from(canary.started_at().elapsed().as_millis()).unwrap_or(i64::MAX);
        let statistics = canary.statistics();
        Self {
            since: timestamps::format_ms(now_ms - elapsed_ms),
            messages: statistics.messages,
            equal: statistics.equal,
            passes_more: statistics.passes_more,
            drops_more: statistics.drops_more,
            bodies_differ: statistics.bodies_differ,
            current: statistics.current.into(),
            canary: statistics.canary.into(),
            last_fault: statistics.last_fault.map(|fault| fault.to_string()),
        }
    }
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct CanarySide {
    /// The number of messages on which this version failed.
    faults: u64,
    /// The CPU time spent on the messages.
    processor_microseconds: u64,
}

impl From<VersionStatistics> for CanarySide {
    fn from(VersionStatistics { faults, cpu_time }: VersionStatistics) -> Self {
        Self { faults, processor_microseconds: u64::try_from(cpu_time.as_micros()).unwrap_or(u64::MAX) }
    }
}

/// A canary that failed too often.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RolledBackCanary {
    /// The plugin's name.
    pub plugin: String,
    /// The plugin version. Absent for a built-in plugin.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub version: Option<u32>,
    #[schemars(extend("format" = "date-time"))]
    at: String,
    reason: String,
}

impl RolledBackCanary {
    fn new(rollback: &CanaryRollback) -> Self {
        let CanaryRollback { plugin, version, at_ms, reason } = rollback.clone();
        Self { plugin, version, at: timestamps::format_ms(at_ms), reason }
    }
}

/// The result of undoing a roll or a promotion.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PluginRollback {
    /// The plugin that is active again.
    pub current: PluginUse,
    /// The plugin that was active until now.
    pub replaced: PluginUse,
}

/// The state of a rollout.
pub(super) struct CanaryView<'a> {
    pub(super) link: String,
    pub(super) canary: Option<&'a CanarySpec>,
    pub(super) active: Option<&'a ActiveCanary>,
    /// The version that the canary would replace.
    pub(super) current: Option<&'a PluginRef>,
    /// The previous canary.
    pub(super) replaced: Option<&'a CanarySpec>,
    pub(super) rolled_back: Option<&'a CanaryRollback>,
}

impl CanaryView<'_> {
    pub(super) fn render(self, now_ms: i64) -> Canary {
        let outcome = Canary {
            link: self.link,
            comparison: self.active.map(|active| CanaryComparison::new(active, now_ms)),
            rolled_back: self.rolled_back.map(RolledBackCanary::new),
            ..Canary::default()
        };
        let Some(CanarySpec { place, named, share, since_ms }) = self.canary else { return outcome };
        Canary {
            plugin: Some(named.plugin.clone()),
            version: named.version,
            settings: Some(named.settings.masked()),
            share: Some(*share),
            place: Some(place.to_string()),
            since: Some(timestamps::format_ms(*since_ms)),
            current: self.current.map(PluginUse::from),
            replaced: self.replaced.map(|replaced| PluginUse::from(&replaced.named)),
            ..outcome
        }
    }
}
