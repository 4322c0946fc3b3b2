//! The fields of a rule. The doc comments are written for users.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::InvalidInput;
use tidegate_base::time::duration;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_plugin::DeviceValue;

/// Limit on each of `then`, `else` and `actions`.
pub(super) const MAX_ACTIONS: usize = 64;

/// Acts when a condition holds, a value arrives or a time comes. Without a trigger, it is a scene that users run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(deny_unknown_fields, extend("x-suggest" = true))]
pub struct RuleSpec {
    /// Whether the rule runs. Default: `true`.
    #[serde(default = "enabled_by_default", skip_serializing_if = "Clone::clone")]
    pub enabled: bool,
    /// What people call the rule, such as `Fan when hot`. Default: its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 80))]
    pub label: Option<String>,
    /// Whether the console's first page has a button that runs the rule. Default: only if it has no trigger.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) pinned: Option<bool>,
    /// A note on what the rule is for.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1000))]
    pub(crate) description: Option<String>,
    /// The values that the rule reads, each under an alias, as in `{ t = "inside/temperature" }`. The device `*` gives
    /// the rule one instance for each device with that value.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) values: BTreeMap<String, ValueSpec>,
    /// The unit of the rule's numbers for each value that it reads or sets, as in `{ "inside/temperature" = "°F" }`.
    /// Default: the unit that the rule has so far, or else the one that the device's page shows.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub units: BTreeMap<String, String>,
    /// The age at which a value becomes unknown. Default: a value is unknown while it is stale.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_age: Option<DurationText>,
    /// A JavaScript condition, such as `t > 30`. Alone, it activates the rule. With `on`, `at` or `every`, it chooses
    /// between `then` and `else`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 2000))]
    pub(super) when: Option<String>,
    /// The condition that clears the rule. Default: `when` is false.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 2000))]
    pub(super) until: Option<String>,
    /// How long `when` must be true before the rule activates.
    #[serde(rename = "for", skip_serializing_if = "Option::is_none")]
    pub(super) hold: Option<DurationText>,
    /// For how many messages in a row `when` must be true before the rule activates.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub(super) times: Option<u32>,
    /// Fires whenever a value with one of these aliases arrives, even if it has not changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) on: Option<Aliases>,
    /// Activates the rule when none of its values has arrived for this long.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) silent: Option<DurationText>,
    /// Fires at a local time, such as `07:00`, `sunrise` or `sunset-30m`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) at: Option<String>,
    /// The days for `at`, such as `["mon-fri", "sun"]`. Default: every day.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 7))]
    pub(super) days: Vec<String>,
    /// The earliest time of day for an `at` that follows the sun.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) earliest: Option<String>,
    /// The latest time of day for an `at` that follows the sun.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) latest: Option<String>,
    /// Fires at this interval.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) every: Option<DurationText>,
    /// How late a reading or a time may be and still trigger the rule. Default: `2m` for readings, `15m` for times.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_late: Option<DurationText>,
    /// The shortest time that the rule stays active.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) min_on: Option<DurationText>,
    /// The shortest time that the rule stays cleared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) min_off: Option<DurationText>,
    /// The branch whose `set` and `publish` actions give the safe state. Default: commands for "off" count as safe.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) safe: Option<Branch>,
    /// What happens while the condition is unknown. Default: the branch in `safe`, or else the rule only switches off and
    /// raises alarms.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) on_unknown: Option<OnUnknown>,
    /// The shortest time between two runs of `then`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cooldown: Option<DurationText>,
    /// Repeats `then` at this interval, until the rule clears. Acknowledging its alarm never stops a `set`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) repeat: Option<DurationText>,
    /// Suspends the rule for this long when a value that it sets changes without a command from a rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) manual_override: Option<DurationText>,
    /// The actions for when the rule activates or fires.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_ACTIONS))]
    pub(super) then: Vec<ActionSpec>,
    /// The actions for when the rule clears, or fires while `when` is false.
    #[serde(rename = "else", default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_ACTIONS))]
    pub(super) otherwise: Vec<ActionSpec>,
    /// A plugin that decides in place of `when`, `then` and `else`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plugin: Option<PluginRef>,
    /// The actions that the plugin can choose, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) actions: BTreeMap<String, ActionSpec>,
}

/// One of a rule's two lists of actions. A plugin's actions count as `then`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Branch {
    /// Runs when the rule fires, unless `when` is false.
    Then,
    /// Runs when the rule clears, or fires while `when` is false.
    Else,
}

impl Branch {
    pub(crate) fn of(is_true: bool) -> Self {
        if is_true { Self::Then } else { Self::Else }
    }
}

fn enabled_by_default() -> bool {
    true
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("x-error" = "must be a duration in quotes, such as \"90s\", \"5m\" or \"1h30m\""))]
pub(super) struct DurationText(String);

pub(super) fn parse_duration(field: &str, text: &Option<DurationText>) -> Result<Option<i64>, InvalidInput> {
    let parsed = text.as_ref().map(|text| duration::parse_ms(&text.0));
    parsed.transpose().map_err(|reason| InvalidInput::new(field, reason))
}

/// Refuses the first of the `fields` that is present.
pub(super) fn refuse_present(fields: &[(&str, bool)], reason: &str) -> Result<(), InvalidInput> {
    match fields.iter().find(|(_, is_present)| *is_present) {
        Some((field, _)) => Err(InvalidInput::new(field, reason)),
        None => Ok(()),
    }
}

/// Refuses the second of the `fields` that is present.
pub(super) fn refuse_combination(fields: &[(&str, bool)], advice: &str) -> Result<(), InvalidInput> {
    let Some(first) = fields.iter().position(|(_, is_present)| *is_present) else { return Ok(()) };
    refuse_present(&fields[first + 1..], &format!("cannot be combined with `{}`; {advice}", fields[first].0))
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub(super) enum Aliases {
    One(String),
    Several(Vec<String>),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum OnUnknown {
    /// The rule keeps its state.
    Keep,
    /// The rule clears.
    Else,
    /// The rule activates.
    Then,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub(super) enum ValueSpec {
    Address(String),
    Table(Box<ValueTable>),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Period {
    Day,
}

/// A value with options.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(deny_unknown_fields, extend("x-suggest" = true))]
pub(super) struct ValueTable {
    /// `DEVICE/VALUE`, or only the value's name if `device` is given.
    pub(super) value: String,
    /// The device, for a value whose name contains a slash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) device: Option<String>,
    /// Replaces the rule's `maxAge` for this value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_age: Option<DurationText>,
    /// Gives the change per this time, measured over the readings within this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rate: Option<DurationText>,
    /// Gives a counter's increase since local midnight.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) increase: Option<Period>,
    /// Gives the value times hours since local midnight, such as Wh from W.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) integrate: Option<Period>,
}

/// An action. It has one of `set`, `publish`, `alarm`, `event` and `store`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(deny_unknown_fields, extend("x-suggest" = true))]
pub(super) struct ActionSpec {
    /// Sends a command that sets this `DEVICE/VALUE`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) set: Option<String>,
    /// Publishes on this topic of the gateway's broker.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1000))]
    pub(super) publish: Option<String>,
    /// Raises an alarm with this text. The alarm clears with the rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1000))]
    pub(super) alarm: Option<String>,
    /// Records an event with this text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1000))]
    pub(super) event: Option<String>,
    /// Stores a reading of this `DEVICE/VALUE`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) store: Option<String>,
    /// The value to set or store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) to: Option<DeviceValue>,
    /// A JavaScript expression for the value to set or store.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 2000))]
    pub(super) compute: Option<String>,
    /// The text to publish. Default: empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 8192))]
    pub(super) payload: Option<String>,
    /// Has the broker retain the message, so that each later subscriber gets it too. Not for a button or a toggle.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) retain: bool,
    /// The alarm's severity. Default: `major`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) severity: Option<Severity>,
    /// The unit of a stored number.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32))]
    pub(super) unit: Option<String>,
    /// The device of an alarm or event. With `set` or `store`, the target's device; the target is then only a
    /// value's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) device: Option<String>,
    /// The time after which a command or publication expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) timeout: Option<DurationText>,
    /// Delays the action. If the rule fires again, the delay starts again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) after: Option<DurationText>,
    /// Whether this `set` or `publish` gives the safe state. It overrides the rule's `safe`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) safe: Option<bool>,
    /// Sets the value again whenever the device reports another.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) enforce: bool,
    /// Sets the value again at this interval, for equipment that reverts by itself. At least `1s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) refresh: Option<DurationText>,
    /// Makes the device switch back by itself after this time, unless the gateway renews it. From `2s` to `1d`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) lease: Option<DurationText>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(extend("x-suggest" = true))]
pub(crate) enum Severity {
    Warning,
    Minor,
    Major,
    Critical,
}

impl Severity {
    /// The spelling in an alarm.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Warning => "WARNING",
            Self::Minor => "MINOR",
            Self::Major => "MAJOR",
            Self::Critical => "CRITICAL",
        }
    }
}
