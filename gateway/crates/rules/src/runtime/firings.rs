//! A firing as users see it, in a rule's status and in a trial. The same JSON is stored.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_base::text::shorten;
use tidegate_base::time::timestamps;
use tidegate_input::command::CommandState;
use tidegate_plugin::DeviceValue;

use crate::logic::{Cause, Effect, Firing};
use crate::spec::Branch;

/// Longer texts and payloads are cut off in the record.
const MAX_TEXT_CHARS: usize = 300;

/// When and why a rule has acted, and what it has done.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct FiringRecord {
    pub(super) time: String,
    /// The instance of a rule with `*`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    device: String,
    branch: Branch,
    cause: Cause,
    values: BTreeMap<String, DeviceValue>,
    pub(super) actions: Vec<ActionRecord>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct ActionRecord {
    kind: String,
    target: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<DeviceValue>,
    #[serde(flatten)]
    pub(super) outcome: ActionOutcome,
}

/// What has become of an action. It is empty for one that is complete with its commit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ActionOutcome {
    /// The id of the command. It is stored, but not shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) command: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) result: Option<CommandState>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reason: Option<String>,
}

impl ActionOutcome {
    pub(super) fn failed(reason: String) -> Self {
        Self { command: None, result: Some(CommandState::Failed), reason: Some(reason) }
    }
}

impl FiringRecord {
    pub(crate) fn new(firing: &Firing) -> Self {
        Self {
            time: timestamps::format_ms(firing.time_ms),
            device: firing.instance.to_string(),
            branch: firing.branch,
            cause: firing.cause,
            values: firing.values.iter().map(|(alias, value)| (alias.to_string(), value.clone())).collect(),
            actions: firing.effects.iter().map(ActionRecord::new).collect(),
        }
    }
}

impl ActionRecord {
    fn new(effect: &Effect) -> Self {
        let short = |text: &str| Some(DeviceValue::Text(shorten(text, MAX_TEXT_CHARS).into()));
        let (kind, target, value) = match effect {
            Effect::Set { target, to, .. } => ("set", target.to_string(), Some(to.clone())),
            Effect::Store { target, to, .. } => ("store", target.to_string(), Some(to.clone())),
            Effect::Publish { topic, payload, .. } => ("publish", topic.clone(), short(payload)),
            Effect::Alarm { device, text, .. } => ("alarm", device.to_string(), short(text)),
            Effect::ClearAlarm { device, .. } => ("clearAlarm", device.to_string(), None),
            Effect::Event { device, text, .. } => ("event", device.to_string(), short(text)),
        };
        Self { kind: kind.to_owned(), target, value, outcome: ActionOutcome::default() }
    }
}
