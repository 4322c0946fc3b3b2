//! What the engine decides.

use serde::{Deserialize, Serialize};
use tidegate_plugin::DeviceValue;

use crate::spec::{Branch, Name, Severity, ValueRef, is_off, name_as_text};

/// The start of the type of a rule's alarms and events.
pub(super) const RULE_TYPE: &str = "rule:";
/// The start of the type of the alarm for a failed command.
pub(super) const COMMAND_TYPE: &str = "rule-command:";

#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) firings: Vec<Firing>,
    /// The reason for each failed evaluation and for everything that was dropped.
    pub(crate) faults: Vec<&'static str>,
    /// The sandbox is stopping. The caller must discard the outcome and the engine.
    pub(crate) is_interrupted: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Firing {
    pub(crate) rule: Name,
    /// The device that `*` stands for, or empty.
    pub(crate) instance: Name,
    pub(crate) time_ms: i64,
    pub(crate) cause: Cause,
    pub(crate) branch: Branch,
    /// The known values, by alias.
    pub(crate) values: Vec<(Name, DeviceValue)>,
    /// What to do now. A delayed action gets a firing of its own.
    pub(crate) effects: Vec<Effect>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Cause {
    Activated,
    Cleared,
    /// `onUnknown` has changed the state.
    Unknown,
    Arrival,
    Schedule,
    Delay,
    Repeat,
    /// A failed `set` is sent again.
    Retry,
    /// The rule restores its values after a manual override or an edit.
    Resumed,
    CommandFailed,
    CommandConfirmed,
    /// Another rule or a user has set the target of a failed command.
    Replaced,
    Plugin,
    Removed,
}

/// An action with its values filled in. Delayed ones are stored, so the serialized names must not change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Effect {
    Set {
        target: ValueRef,
        to: DeviceValue,
        timeout_ms: Option<i64>,
    },
    Publish {
        topic: String,
        payload: String,
        timeout_ms: Option<i64>,
    },
    /// Also updates the text and severity of an open alarm of this type.
    Alarm {
        #[serde(with = "name_as_text")]
        device: Name,
        kind: String,
        severity: Severity,
        text: String,
    },
    ClearAlarm {
        #[serde(with = "name_as_text")]
        device: Name,
        kind: String,
    },
    Event {
        #[serde(with = "name_as_text")]
        device: Name,
        kind: String,
        text: String,
    },
    Store {
        target: ValueRef,
        to: DeviceValue,
        unit: Option<String>,
    },
}

impl Effect {
    pub(super) fn is_command(&self) -> bool {
        matches!(self, Self::Set { .. } | Self::Publish { .. })
    }

    pub(super) fn switches_off(&self) -> bool {
        match self {
            Self::Set { to, .. } | Self::Store { to, .. } => is_off(to),
            Self::Publish { payload, .. } => is_off(&DeviceValue::Text(payload.as_str().into())),
            Self::ClearAlarm { .. } => true,
            Self::Alarm { .. } | Self::Event { .. } => false,
        }
    }

    pub(super) fn has_same_target(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Set { target, .. }, Self::Set { target: other, .. }) => target == other,
            (Self::Publish { topic, .. }, Self::Publish { topic: other, .. }) => topic == other,
            _ => false,
        }
    }

    pub(super) fn device(&self) -> Option<&str> {
        match self {
            Self::Set { target, .. } | Self::Store { target, .. } => Some(&target.device),
            Self::Alarm { device, .. } | Self::ClearAlarm { device, .. } | Self::Event { device, .. } => Some(device),
            Self::Publish { .. } => None,
        }
    }
}

/// Instances can raise alarms on the same device, so each has its own type.
pub(super) fn alarm_type(prefix: &str, rule: &str, instance: &str) -> String {
    if instance.is_empty() { format!("{prefix}{rule}") } else { format!("{prefix}{rule}:{instance}") }
}

/// The rule and the instance whose `alarm` action raises alarms of this type.
pub(crate) fn alarm_owner(kind: &str) -> Option<(&str, &str)> {
    let owner = kind.strip_prefix(RULE_TYPE)?;
    Some(owner.split_once(':').unwrap_or((owner, "")))
}
