//! What the engine reacts to.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_base::reading::MAX_AHEAD_MS;
use tidegate_core::reported::OwnedReading;
use tidegate_plugin::DeviceValue;

use super::firing::Effect;
use super::index::{InstanceKey, RuleIndex};
use super::reconciler::Doubt;
use super::slow_call::{SlowResult, SlowRun};
use crate::spec::{Name, Rule, ValueRef};

/// A report that may have waited longer than this says nothing about a pending command.
pub(crate) const MAX_CURRENT_DELAY_MS: i64 = 120_000;

#[derive(Clone, Debug)]
pub(crate) struct TimedEvent {
    /// The gateway's time, or the simulated one.
    pub(crate) at_ms: i64,
    pub(crate) event: Event,
}

#[derive(Clone, Debug)]
pub(crate) enum Event {
    Report(Report),
    Quality(QualityReport),
    /// Repeating it is harmless.
    CommandFinished(Box<FinishedCommand>),
    /// The gateway has started. It follows the stored reports, and precedes the overdue timers.
    Started {
        doubt: Doubt,
        is_clock_trusted: bool,
    },
    /// A user or an uplink has asked for this value.
    ManualSet(Report),
    /// A user runs a rule.
    Run {
        rule: Name,
        /// For each existing device that the rule sets: all its addresses, the usual one first.
        devices: Vec<Vec<Name>>,
        /// The evaluation that an earlier attempt has asked for.
        evaluated: Option<Box<SlowRun>>,
    },
    /// Commands may soon no longer reach these targets. While the sender keeps the set, they get only safe values.
    TargetsClosing(Arc<BTreeSet<ValueRef>>),
    /// The change that has closed targets was refused, or may have left their routes.
    TargetsReopened,
    SlowCallFinished(Box<SlowResult>),
    AlarmCleared(ClearedAlarm),
    /// A user has acknowledged the rule's alarm.
    Acknowledged {
        rule: Name,
        instance: Name,
    },
}

/// An alarm of a rule that a user has cleared or deleted.
#[derive(Clone, Debug)]
pub(crate) struct ClearedAlarm {
    /// Its type.
    pub(crate) kind: String,
    /// All addresses of its device.
    pub(crate) addresses: Vec<Name>,
}

#[derive(Clone, Debug)]
pub(crate) struct FinishedCommand {
    pub(crate) owner: InstanceKey,
    pub(crate) command: Effect,
    pub(crate) result: CommandResult,
    /// `None` if the command has not got as far as its input.
    pub(crate) traits: Option<TargetTraits>,
}

impl FinishedCommand {
    /// Whether newer readings, which would keep the rule from repeating the command, may be waiting at a site.
    pub(super) fn casts_doubt_on_readings(&self) -> bool {
        matches!(self.result, CommandResult::LinkLost(_)) && !self.command.options().is_safe
    }
}

#[derive(Clone, Debug)]
pub(crate) enum CommandResult {
    /// A command that is sent at most once is not repeatable.
    Confirmed {
        is_repeatable: bool,
    },
    Failed(CommandFailure),
    /// Like `Failed`, because the device's site has not answered.
    LinkLost(CommandFailure),
    /// The request has not become a command.
    Refused(CommandFailure),
    /// Like `Refused`, because the target's device does not exist.
    NoDevice(CommandFailure),
    /// A person has changed the value at the device.
    Overridden,
    /// A newer command has taken its place. Only the traits of its target matter.
    Replaced,
    Cancelled,
    /// Not sent after a restart, because its age is unknown.
    Discarded,
}

#[derive(Clone, Debug)]
pub(crate) struct CommandFailure {
    pub(crate) reason: String,
    pub(crate) is_repeatable: bool,
    /// Whether the command has reached the device.
    pub(crate) was_received: bool,
    /// Whether a driver has written it, so that only a reading of the value can justify another write.
    pub(crate) needs_read_back: bool,
}

/// What the result of a command tells about its target. It is stored, so the serialized names must not change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct TargetTraits {
    /// The device's resolution.
    pub(crate) step: Option<f64>,
    /// The on/off value without which the target has no effect.
    pub(crate) enabled_by: Option<String>,
}

/// The values in one message. Rules see them change together.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    /// The device's usual address, which names its instance in a rule with `*`.
    pub(crate) device: Name,
    /// Further addresses by which rules know the device, such as `id:42`.
    pub(crate) other_addresses: Vec<Name>,
    /// A stored report has the last good reading of an unavailable value, too.
    pub(crate) readings: Vec<OwnedReading>,
    /// When the values were measured.
    pub(crate) time_ms: i64,
    pub(crate) origin: Freshness,
    /// How long the message may have waited at another broker.
    pub(crate) max_delay_ms: i64,
    /// By how much the device's clock seems to be ahead. `time_ms` is corrected for that.
    pub(crate) clock_error_ms: i64,
    /// Whether the report is a stored one, and a reading has its unit only from the value's settings.
    pub(crate) has_assumed_unit: bool,
    /// The reports of other devices that arrive with this one, as in a row of a trial's file. Sorted by device.
    pub(crate) simultaneous: Vec<Report>,
}

/// A device whose readings are dated by a wrong clock. A steady delay or a steady forecast looks the same.
#[derive(Debug)]
pub(super) struct WrongClock {
    pub(super) device: Name,
    /// Negative for a slow clock.
    pub(super) ahead_ms: i64,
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
    /// A report that has not waited anywhere, from a device with one address.
    pub(crate) fn new(device: Name, values: Vec<(Name, DeviceValue)>, time_ms: i64, origin: Freshness) -> Self {
        Self {
            device,
            other_addresses: Vec::new(),
            readings: values.into_iter().map(|(name, value)| OwnedReading::new(name, value)).collect(),
            time_ms,
            origin,
            max_delay_ms: 0,
            clock_error_ms: 0,
            has_assumed_unit: false,
            simultaneous: Vec::new(),
        }
    }

    /// This report, and those that arrive with it.
    pub(super) fn with_simultaneous(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.simultaneous)
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = &Name> {
        std::iter::once(&self.device).chain(&self.other_addresses)
    }

    /// Like [`RuleIndex::get`] for all values of the report. The rules are sorted by name.
    pub(super) fn find_rules(&self, index: &RuleIndex) -> Vec<(Name, bool)> {
        let mut rules = Vec::new();
        for device in self.addresses() {
            for value in self.readings.iter().map(|reading| &reading.name) {
                index.get(device, value).for_each(|(rule, is_wildcard)| rules.push((rule.clone(), is_wildcard)));
            }
        }
        rules.sort_unstable();
        rules.dedup_by(|later, earlier| later.0 == earlier.0);
        rules
    }

    /// Whether the report may trigger the rule.
    pub(super) fn is_live(&self, rule: &Rule, now_ms: i64) -> bool {
        self.origin == Freshness::Live && (now_ms - self.time_ms).max(self.max_delay_ms) <= rule.max_late_reading_ms
    }

    /// The error of the device's clock, if the rule would not act on the report without its correction.
    pub(super) fn wrong_clock(&self, rule: &Rule) -> Option<WrongClock> {
        let is_wrong = !(-rule.max_late_reading_ms..=MAX_AHEAD_MS).contains(&self.clock_error_ms);
        is_wrong.then(|| WrongClock { device: self.device.clone(), ahead_ms: self.clock_error_ms })
    }

    /// Whether the report may have waited at another broker for longer than the rule allows.
    pub(super) fn is_backlog(&self, rule: &Rule) -> bool {
        self.origin == Freshness::Live && self.max_delay_ms > rule.max_late_reading_ms
    }

    /// Whether the device has sent it just now, whatever its clock says.
    pub(super) fn is_current(&self) -> bool {
        self.origin == Freshness::Live && self.max_delay_ms <= MAX_CURRENT_DELAY_MS
    }

    /// The readings of one value, last first.
    fn readings_of(&self, name: &str) -> impl Iterator<Item = &OwnedReading> {
        self.readings.iter().rev().filter(move |reading| &*reading.name == name)
    }

    pub(super) fn get(&self, name: &str) -> Option<&DeviceValue> {
        self.readings_of(name).find_map(|reading| reading.value.as_ref())
    }

    /// Empty if the value has none.
    pub(super) fn unit_of(&self, name: &str) -> &str {
        self.readings_of(name).find_map(|reading| reading.unit.as_deref()).unwrap_or_default()
    }

    fn is_from(&self, device: &str) -> bool {
        self.addresses().any(|address| &**address == device)
    }

    /// The value at `address`, in which `*` stands for `instance`.
    pub(super) fn value_of(&self, address: &ValueRef, instance: &str) -> Option<&DeviceValue> {
        if self.is_about(address, instance) {
            return self.get(&address.value);
        }
        self.simultaneous_about(address, instance)?.get(&address.value)
    }

    /// Whether the report says that the value at `address` is unavailable.
    pub(super) fn lacks(&self, address: &ValueRef, instance: &str) -> bool {
        let report =
            if self.is_about(address, instance) { Some(self) } else { self.simultaneous_about(address, instance) };
        report.is_some_and(|report| report.readings_of(&address.value).any(|reading| reading.value.is_none()))
    }

    fn simultaneous_about(&self, address: &ValueRef, instance: &str) -> Option<&Self> {
        let device = if address.is_wildcard() { instance } else { &address.device };
        let index = self.simultaneous.binary_search_by(|other| (*other.device).cmp(device)).ok()?;
        Some(&self.simultaneous[index])
    }

    fn is_about(&self, address: &ValueRef, instance: &str) -> bool {
        if address.is_wildcard() { &*self.device == instance } else { self.is_from(&address.device) }
    }
}

/// Says whether a value is stale. Repeating it is harmless.
#[derive(Clone, Debug)]
pub(crate) struct QualityReport {
    /// All addresses of the device, the usual one first.
    pub(crate) addresses: Vec<Name>,
    pub(crate) value: Name,
    /// The time until which its reading counts in an integral. `None` if the value is no longer stale.
    pub(crate) stale_since_ms: Option<i64>,
    /// The report says nothing about a reading that has arrived after this time.
    pub(crate) known_until_ms: i64,
    /// Whether it belongs to the stored values with which rules start.
    pub(crate) is_stored: bool,
}

impl QualityReport {
    /// Whether it is about the value at `address`, in which `*` stands for `instance`.
    pub(super) fn is_about(&self, address: &ValueRef, instance: &str) -> bool {
        let device = if address.is_wildcard() { instance } else { &address.device };
        address.value == self.value && self.addresses.iter().any(|own| &**own == device)
    }
}

/// Readings of one value that a user has deleted.
pub(crate) struct DeletedReadings<'a> {
    /// All addresses of the device.
    pub(crate) addresses: Vec<Name>,
    pub(crate) value: &'a str,
    /// No later reading was deleted.
    pub(crate) until_ms: i64,
}

impl DeletedReadings<'_> {
    /// Whether they belong to the value at `address`, in which `*` stands for `instance`.
    pub(super) fn are_of(&self, address: &ValueRef, instance: &str) -> bool {
        let device = if address.is_wildcard() { instance } else { &address.device };
        &*address.value == self.value && self.addresses.iter().any(|own| &**own == device)
    }
}

/// A device whose readings come from other hardware since `time_ms`.
#[derive(Debug)]
pub(crate) struct HardwareChange {
    pub(crate) addresses: Vec<Name>,
    pub(crate) time_ms: i64,
}

impl HardwareChange {
    pub(super) fn affects(&self, value: &ValueRef, instance: &Name) -> bool {
        self.addresses.contains(if value.is_wildcard() { instance } else { &value.device })
    }
}
