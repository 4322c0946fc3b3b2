//! What the engine reacts to.

use tidegate_plugin::DeviceValue;

use crate::spec::{Name, Rule, ValueRef};

#[derive(Clone, Debug)]
pub(crate) struct TimedEvent {
    /// The gateway's time, or the simulated one.
    pub(crate) at_ms: i64,
    pub(crate) event: Event,
}

#[derive(Clone, Debug)]
pub(crate) enum Event {
    Report(Report),
    /// The result of a `set`. Repeating it is harmless.
    CommandFinished {
        rule: Name,
        instance: Name,
        target: ValueRef,
        to: DeviceValue,
        result: CommandResult,
    },
    /// A user or an uplink has asked for this value.
    ManualSet(Report),
    /// A user has acknowledged or cleared the rule's alarm.
    Acknowledged {
        rule: Name,
        instance: Name,
    },
}

#[derive(Clone, Debug)]
pub(crate) enum CommandResult {
    Confirmed,
    /// A command that is sent at most once is not repeatable.
    Failed {
        reason: String,
        is_repeatable: bool,
    },
    /// Cancelled or replaced.
    Cancelled,
    /// Not sent after a restart, because its age is unknown.
    Discarded,
}

/// The values in one message. Rules see them change together.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    /// The device's usual address, which names its instance in a rule with `*`.
    pub(crate) device: Name,
    /// Further addresses by which rules know the device, such as `id:42`.
    pub(crate) other_addresses: Vec<Name>,
    pub(crate) values: Vec<(Name, DeviceValue)>,
    /// When the values were measured.
    pub(crate) time_ms: i64,
    pub(crate) origin: Freshness,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    Live,
    /// Held or set aside before it was decoded.
    Late,
    Retained,
    /// A current value from the store, for rules that do not have it yet.
    Stored,
}

impl Report {
    pub(super) fn addresses(&self) -> impl Iterator<Item = &Name> {
        std::iter::once(&self.device).chain(&self.other_addresses)
    }

    /// Whether the report may trigger the rule.
    pub(super) fn is_live(&self, rule: &Rule, now_ms: i64) -> bool {
        self.origin == Freshness::Live && now_ms - self.time_ms <= rule.max_late_reading_ms
    }

    pub(super) fn is_from(&self, device: &str) -> bool {
        self.addresses().any(|address| &**address == device)
    }

    /// The value at `address`, in which `*` stands for `instance`.
    pub(super) fn value_of(&self, address: &ValueRef, instance: &str) -> Option<&DeviceValue> {
        let is_match = if address.is_wildcard() { &*self.device == instance } else { self.is_from(&address.device) };
        if !is_match {
            return None;
        }
        self.values.iter().rev().find(|(name, _)| *name == address.value).map(|(_, value)| value)
    }
}
