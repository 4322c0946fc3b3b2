//! A firing as users see it, in a rule's status and in a trial. The same JSON is stored.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::text::shorten;
use tidegate_base::time::timestamps;
use tidegate_input::command::CommandState;
use tidegate_plugin::DeviceValue;
use tidegate_server::http::open_enum::OpenEnum;

use crate::logic::{Effect, Firing};
use crate::spec::Branch;

/// Longer texts and payloads are cut off in the record.
const MAX_TEXT_CHARS: usize = 300;

/// When and why a rule has acted, and what it has done.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RuleFiring")]
pub struct FiringRecord {
    /// When the rule fired.
    #[schemars(extend("format" = "date-time"))]
    pub time: String,
    /// The instance of a rule with `*`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub device: String,
    branch: Branch,
    /// Why the rule fired, such as `activated` or `schedule`.
    pub cause: String,
    /// The user who has run the rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The known values, by alias.
    pub values: BTreeMap<String, DeviceValue>,
    /// What the rule did.
    pub actions: Vec<ActionRecord>,
}

/// One action of a firing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ActionRecord {
    /// What the action does.
    #[schemars(extend("enum" = ["set", "publish", "alarm", "clearAlarm", "event", "store"]))]
    pub kind: String,
    /// A value, topic or device.
    pub target: String,
    /// The value, payload or text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<DeviceValue>,
    /// What has become of the action.
    #[serde(flatten)]
    pub outcome: ActionOutcome,
}

/// What has become of an action. It is empty for one that is complete with its commit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ActionOutcome {
    /// The id of the command. It is stored, but not shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub(super) command: Option<u64>,
    /// The state of the command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<OpenEnum<CommandState>>,
    /// Why the command did not succeed, or what it waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl ActionOutcome {
    pub(super) fn failed(reason: String) -> Self {
        Self { command: None, result: Some(CommandState::Failed.into()), reason: Some(reason) }
    }
}

impl FiringRecord {
    pub(crate) fn new(firing: &Firing) -> Self {
        Self {
            time: timestamps::format_ms(firing.fired_ms),
            device: firing.instance.to_string(),
            branch: firing.branch,
            cause: OpenEnum::from(firing.cause).to_string(),
            user: None,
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
