//! What the engine decides.

use std::fmt;

use serde::{Deserialize, Serialize};
use tidegate_plugin::DeviceValue;

use super::slow_call::{SlowCall, SlowRun};
use crate::spec::{Action, Branch, Name, Rule, Severity, Upkeep, ValueRef, convert, is_off, name_as_text};

/// The start of the type of a rule's alarms and events.
pub(super) const RULE_TYPE: &str = "rule:";
/// The start of the type of the alarm for a failed command.
pub(super) const COMMAND_TYPE: &str = "rule-command:";
/// The default of `commands.timeout_seconds`.
const USUAL_TIMEOUT_MS: i64 = 30_000;

#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) firings: Vec<Firing>,
    /// The reason for each failed evaluation and for everything that was dropped.
    pub(crate) faults: Vec<&'static str>,
    /// The sandbox is stopping. The caller must discard the outcome and the engine.
    pub(crate) is_interrupted: bool,
    /// Why a run by hand has done nothing.
    pub(crate) run_refusal: Option<String>,
    /// A run by hand has done nothing, because its rule is slow. The caller must evaluate this, and repeat the run.
    pub(crate) slow_run: Option<SlowRun>,
    /// The caller must make these calls, and pass each result back as an event.
    pub(crate) slow_calls: Vec<SlowCall>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Firing {
    pub(crate) rule: Name,
    /// The device that `*` stands for, or empty.
    pub(crate) instance: Name,
    /// The time of its alarms, events and stored values.
    pub(crate) time_ms: i64,
    /// When it really happened. Later than `time_ms` if the reading has waited for a slow rule.
    pub(crate) fired_ms: i64,
    /// Earlier than `time_ms` for a time that was missed.
    pub(crate) due_ms: i64,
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
    /// A value has become unknown.
    Unknown,
    Arrival,
    Schedule,
    /// A user has run the rule.
    Manual,
    Delay,
    Repeat,
    /// A command is sent again, because it has failed or the device has another value.
    Retry,
    /// A value with `refresh` or `lease` is sent again. This happens too often to be recorded.
    Refresh,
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
        /// The unit of a number. Without one, it is the device's.
        #[serde(default, skip_serializing_if = "is_default")]
        unit: Option<String>,
        timeout_ms: Option<i64>,
        #[serde(default, skip_serializing_if = "is_default")]
        options: DeliveryOptions,
    },
    Publish {
        topic: String,
        payload: String,
        timeout_ms: Option<i64>,
        #[serde(default, skip_serializing_if = "is_default")]
        options: DeliveryOptions,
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

/// How a command is delivered and kept. It is stored, so the serialized names must not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DeliveryOptions {
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_safe: bool,
    /// Whether the command may be late or a repetition, which rules out what is sent at most once.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) must_be_repeatable: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_computed: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) upkeep: Upkeep,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) retains: bool,
}

/// What a command changes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Target {
    Value(ValueRef),
    Topic(String),
}

impl Target {
    /// Neither names nor topics contain a NUL.
    pub(super) fn storage_key(&self) -> String {
        match self {
            Self::Value(value) => format!("{}\0{}", value.device, value.value),
            Self::Topic(topic) => topic.clone(),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Value(value) => value.fmt(formatter),
            Self::Topic(topic) => topic.fmt(formatter),
        }
    }
}

impl Effect {
    pub(super) fn is_command(&self) -> bool {
        matches!(self, Self::Set { .. } | Self::Publish { .. })
    }

    pub(super) fn target(&self) -> Option<Target> {
        match self {
            Self::Set { target, .. } => Some(Target::Value(target.clone())),
            Self::Publish { topic, .. } => Some(Target::Topic(topic.clone())),
            _ => None,
        }
    }

    /// What it sets, stores or publishes.
    pub(super) fn value(&self) -> Option<DeviceValue> {
        match self {
            Self::Set { to, .. } | Self::Store { to, .. } => Some(to.clone()),
            Self::Publish { payload, .. } => Some(DeviceValue::Text(payload.as_str().into())),
            _ => None,
        }
    }

    /// The unit of the number that it sets or stores.
    pub(crate) fn unit(&self) -> Option<&str> {
        match self {
            Self::Set { unit, .. } | Self::Store { unit, .. } => unit.as_deref(),
            _ => None,
        }
    }

    /// What it sets, in the unit of another command.
    pub(super) fn value_in_unit_of(&self, other: &Self) -> Option<DeviceValue> {
        convert(&self.value()?, self.unit(), other.unit())
    }

    pub(crate) fn options(&self) -> DeliveryOptions {
        match self {
            Self::Set { options, .. } | Self::Publish { options, .. } => *options,
            _ => DeliveryOptions::default(),
        }
    }

    /// Does nothing unless this is a command.
    pub(crate) fn update_options(&mut self, change: impl FnOnce(&mut DeliveryOptions)) {
        if let Self::Set { options, .. } | Self::Publish { options, .. } = self {
            change(options);
        }
    }

    /// Makes the timeout of a command at least `min_ms`, unless the usual default is longer.
    pub(super) fn extend_timeout(&mut self, min_ms: i64) {
        if let Self::Set { timeout_ms, .. } | Self::Publish { timeout_ms, .. } = self
            && min_ms > timeout_ms.unwrap_or(USUAL_TIMEOUT_MS)
        {
            *timeout_ms = Some(min_ms);
        }
    }

    pub(crate) fn switches_off(&self) -> bool {
        self.value().is_some_and(|value| is_off(&value))
    }

    /// Whether it is a command that is neither safe nor "off".
    pub(super) fn is_running(&self) -> bool {
        self.is_command() && !self.options().is_safe && !self.switches_off()
    }

    pub(super) fn has_same_value(&self, other: &Self) -> bool {
        let values = self.value().zip(other.value_in_unit_of(self));
        self.has_same_target(other) && values.is_some_and(|(own, other)| own.matches(&other))
    }

    /// Whether an instance of `rule` has a command for this target.
    pub(super) fn has_target_of(&self, rule: &Rule, instance: &Name) -> bool {
        rule.actions.iter().any(|action| self.is_for_target_of(action, instance))
    }

    pub(super) fn is_for_target_of(&self, action: &Action, instance: &Name) -> bool {
        match self {
            Self::Set { target, .. } => action.set_target().is_some_and(|own| own.for_instance(instance) == *target),
            Self::Publish { topic, .. } => action.can_publish_on(topic),
            _ => false,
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

/// Keeps stored forms short.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Instances can raise alarms on the same device, so each has its own type.
pub(super) fn alarm_type(prefix: &str, rule: &str, instance: &str) -> String {
    if instance.is_empty() { format!("{prefix}{rule}") } else { format!("{prefix}{rule}:{instance}") }
}

/// The rule and the instance whose `alarm` action raises alarms of this type.
pub(crate) fn alarm_owner(kind: &str) -> Option<(&str, &str)> {
    kind.strip_prefix(RULE_TYPE).map(split_owner)
}

/// The rule and the instance whose failed commands raise alarms of this type.
pub(super) fn command_alarm_owner(kind: &str) -> Option<(&str, &str)> {
    kind.strip_prefix(COMMAND_TYPE).map(split_owner)
}

fn split_owner(owner: &str) -> (&str, &str) {
    owner.split_once(':').unwrap_or((owner, ""))
}
