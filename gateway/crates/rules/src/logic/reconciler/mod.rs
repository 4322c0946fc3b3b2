//! Compares the values that rules desire with those that devices report, and decides when a command is sent again.
//!
//! A rule asks for a value once. From then on the reconciler follows the command's result, the device's reports and the
//! commands of persons. `desired_value.rs` describes the phases of one value.
//!
//! # Invariants
//!
//! - A target has at most one desired value. The request that was due last wins.
//! - A safe value outlasts its rule, restarts and deadlines, until it is settled or replaced.
//! - A person's change stands, unless the rule has `enforce` or, for a change at the device, `refresh`. A declared
//!   safe state is also sent again when it newly becomes urgent.
//! - The alarm `rule-command:RULE` is open on a device exactly while one of that rule's values on it is failing.
//!   If a user clears it, it returns.

mod desired_value;
mod released_format;
mod replacement;
mod reports;
mod restarts;
mod results;
mod rule_changes;
mod status;
mod table;
mod timers;

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use tidegate_plugin::DeviceValue;

use self::desired_value::Phase;
pub(super) use self::desired_value::{DesiredValue, Lifetime};
pub(super) use self::released_format::ReleasedCommand;
pub(crate) use self::replacement::HardwareSwap;
pub(crate) use self::restarts::Doubt;
pub use self::status::DesiredStatus;
use self::table::DesiredTable;
use self::timers::Repetition;
use super::firing::{COMMAND_TYPE, Cause, Effect, Target, alarm_type};
use super::index::InstanceKey;
use super::input::{CommandResult, FinishedCommand, Report};
use crate::spec::{Branch, Severity, Upkeep, ValueRef, is_off};

/// Something that the reconciler does on behalf of a rule.
pub(super) struct Intervention {
    pub(super) owner: InstanceKey,
    pub(super) cause: Cause,
    pub(super) branch: Branch,
    pub(super) effect: Effect,
}

/// What has become of a rule's request.
#[derive(Debug, PartialEq)]
pub(super) enum Admission {
    Accepted,
    /// It is late, and the target has been set since it was due.
    Superseded,
    /// The command may be sent, but there is no space to remember it.
    Untracked,
    /// It is not safe, and its target is about to lose its route.
    Closed,
}

/// The desired values of one engine.
#[derive(Default)]
pub(super) struct Reconciler {
    pub(super) table: DesiredTable,
    pub(super) interventions: Vec<Intervention>,
    /// The instances that have stopped enforcing a value, each with an explanation.
    pub(super) displaced: Vec<(InstanceKey, String)>,
    /// The targets that take only safe values, for as long as their set exists.
    closed: Vec<Weak<BTreeSet<ValueRef>>>,
}

impl Reconciler {
    /// Keeps rules from replacing the safe values of these targets, whose confirmation a change of the set-up awaits.
    pub(super) fn close(&mut self, targets: &Arc<BTreeSet<ValueRef>>) {
        self.closed.retain(|earlier| earlier.strong_count() > 0);
        self.closed.push(Arc::downgrade(targets));
    }

    fn is_closed(&self, target: &Target) -> bool {
        let Target::Value(value) = target else { return false };
        self.closed.iter().filter_map(Weak::upgrade).any(|targets| targets.contains(value))
    }

    /// Makes `desired` the value of its target. `is_stored` says whether its command will be in the store, and
    /// `may_need_off` whether the end of its rule may have to switch the target off.
    pub(super) fn request(
        &mut self,
        mut desired: DesiredValue,
        is_stored: bool,
        may_need_off: bool,
        now_ms: i64,
    ) -> Admission {
        let target = desired.command.target().expect("invariant: only commands are requested");
        if !desired.is_safe() && self.is_closed(&target) {
            return Admission::Closed;
        }
        let is_topic = matches!(target, Target::Topic(_));
        desired.progress.differs_ms = Some(desired.requested_ms);
        if let Some(previous) = self.table.get(&target) {
            if desired.requested_ms < previous.requested_ms.min(now_ms) {
                return Admission::Superseded;
            }
            desired.inherit_from(previous, now_ms);
            self.note_displacement(&target, &desired);
        }
        desired.mark_sent(is_stored, now_ms);
        if is_topic && !desired.options().is_safe {
            // It is never repeated. Its rule needs to know of it only to switch off when it is edited or deleted.
            desired.end();
            desired.is_failing = false;
            if !may_need_off {
                self.replace(&target, None, Cause::Replaced);
                return Admission::Accepted;
            }
        }
        if is_topic && !self.table.make_space(&target, &desired) {
            self.replace(&target, None, Cause::Replaced);
            return if desired.options().is_safe { Admission::Untracked } else { Admission::Accepted };
        }
        self.replace(&target, Some(desired), Cause::Replaced);
        Admission::Accepted
    }

    /// The value that another instance enforces, refreshes or leases on the target of `command`, whose device has these
    /// `addresses`.
    pub(super) fn kept_by_other(
        &self,
        command: &Effect,
        addresses: &[String],
        owner: &InstanceKey,
    ) -> Option<&DesiredValue> {
        let Effect::Set { target, .. } = command else { return None };
        let find = |address: &String| self.table.get(&Target::Value(ValueRef::new(address, &target.value)));
        let is_kept = |desired: &DesiredValue| {
            desired.is_held() && !desired.is_manually_changed && desired.options().upkeep != Upkeep::default()
        };
        addresses.iter().filter_map(find).find(|desired| is_kept(desired) && desired.owner != *owner)
    }

    /// Whether `command` switches off a limit that another instance enforces under one of the device's `addresses`.
    pub(super) fn disables_enforced_limit(&self, command: &Effect, addresses: &[String], owner: &InstanceKey) -> bool {
        let Effect::Set { target, to, .. } = command else { return false };
        let needs_target = |desired: &DesiredValue| {
            let is_enforced = desired.is_held() && desired.options().upkeep.enforces && desired.owner != *owner;
            is_enforced && desired.traits.enabled_by.as_deref() == Some(&*target.value)
        };
        let mut values = addresses.iter().flat_map(|address| self.table.of_device(address));
        is_off(to) && values.any(|(_, desired)| needs_target(desired))
    }

    fn note_displacement(&mut self, target: &Target, successor: &DesiredValue) {
        let Some(previous) = self.table.get(target) else { return };
        let is_contrary =
            successor.command.value_in_unit_of(&previous.command).is_some_and(|value| !previous.matches(&value));
        if previous.is_held() && previous.options().upkeep.enforces && previous.owner != successor.owner && is_contrary
        {
            let text = format!("stopped enforcing {target}, because the rule {} has set it", successor.owner.rule);
            self.displaced.push((previous.owner.clone(), text));
        }
    }

    /// Changes a desired value, if there is one. `cause` is recorded if that clears its alarm.
    fn update(&mut self, target: &Target, cause: Cause, change: impl FnOnce(&mut DesiredValue)) {
        let Some(mut desired) = self.table.get(target).cloned() else { return };
        change(&mut desired);
        let is_finished = desired.lifetime == Lifetime::Orphan && !desired.is_unsettled();
        self.replace(target, (!is_finished).then_some(desired), cause);
    }

    /// Every change passes through here, so that the alarms follow the values.
    fn replace(&mut self, target: &Target, desired: Option<DesiredValue>, cause: Cause) {
        let previous = self.table.replace(target, desired).filter(|previous| previous.is_failing);
        let Target::Value(value) = target else { return };
        let current = self.table.get(target).filter(|current| current.is_failing);
        if let Some(current) = current.filter(|_| previous.is_none()) {
            self.interventions.push(failure_alarm(current, value));
        }
        if let Some(DesiredValue { owner, branch, .. }) = previous {
            self.clear_alarm_if_unused(owner, branch, value, cause);
        }
    }

    /// Raises the alarm again at `return_ms`, if one of the owner's values on the device is still failing then.
    pub(super) fn plan_alarm_return(&mut self, owner: &InstanceKey, is_device: impl Fn(&str) -> bool, return_ms: i64) {
        let has_alarm = |desired: &DesiredValue| {
            desired.is_failing
                && matches!(desired.command.target(), Some(Target::Value(value)) if is_device(&value.device))
        };
        self.update_owned(owner, has_alarm, |desired| {
            desired.progress.alarm_return_ms.get_or_insert(return_ms);
        });
    }

    fn clear_alarm_if_unused(&mut self, owner: InstanceKey, branch: Branch, value: &ValueRef, cause: Cause) {
        let mut of_device = self.table.of_device(&value.device);
        if !of_device.any(|(_, other)| other.is_failing && other.owner == owner) {
            let kind = alarm_type(COMMAND_TYPE, &owner.rule, &owner.instance);
            let effect = Effect::ClearAlarm { device: value.device.clone(), kind };
            self.interventions.push(Intervention { owner, cause, branch, effect });
        }
    }

    pub(super) fn on_result(&mut self, finished: &FinishedCommand, now_ms: i64) {
        let FinishedCommand { command, result, traits, .. } = finished;
        let Some(target) = command.target() else { return };
        if self.table.get(&target).is_none() {
            self.adopt(&target, finished, now_ms);
        }
        let is_its_command = |desired: &&DesiredValue| desired.command.has_same_value(command);
        let Some(desired) = self.table.get(&target).filter(is_its_command) else { return };
        if desired.phase == Phase::Ended {
            return;
        }
        let cause =
            if matches!(result, CommandResult::Confirmed { .. }) { Cause::CommandConfirmed } else { Cause::Removed };
        self.update(&target, cause, |desired| {
            if let Some(traits) = traits {
                desired.traits = traits.clone();
            }
            match result {
                CommandResult::Confirmed { is_repeatable } => desired.on_confirmed(*is_repeatable),
                CommandResult::Refused(_) if desired.is_old_orphan(now_ms) => desired.end(),
                CommandResult::NoDevice(_) if desired.is_orphan() => desired.end(),
                CommandResult::Refused(failure) | CommandResult::NoDevice(failure) => {
                    desired.on_failed(failure, false, now_ms);
                }
                CommandResult::Failed(failure) => desired.on_failed(failure, true, now_ms),
                CommandResult::LinkLost(failure) => desired.on_link_lost(failure, now_ms),
                CommandResult::Overridden => desired.on_overridden(now_ms),
                CommandResult::Replaced => {}
                // Deleting a rule cancels its pending "on", but another rule may since have requested the same value.
                CommandResult::Cancelled if finished.owner.rule != desired.owner.rule => {}
                CommandResult::Cancelled => desired.end(),
                CommandResult::Discarded => desired.distrust(now_ms),
            }
        });
    }

    /// Tracks an undelivered "off" whose rule was removed before the command's result arrived.
    fn adopt(&mut self, target: &Target, finished: &FinishedCommand, now_ms: i64) {
        let is_lost =
            matches!(finished.result, CommandResult::Failed(_) | CommandResult::LinkLost(_) | CommandResult::Discarded);
        if is_lost && finished.command.options().is_safe {
            let FinishedCommand { command, owner, .. } = finished.clone();
            self.replace(
                target,
                Some(DesiredValue::new(command, owner, Branch::Else, Lifetime::Orphan, now_ms)),
                Cause::Removed,
            );
        }
    }

    pub(super) fn on_report(&mut self, report: &Report, now_ms: i64) {
        for value in self.values_of_device(report) {
            let target = Target::Value(value.clone());
            self.update(&target, Cause::CommandConfirmed, |desired| desired.on_report(&value, report, now_ms));
        }
    }

    /// A user or an uplink has asked for the values in `command`.
    pub(super) fn on_manual_set(&mut self, command: &Report, now_ms: i64) {
        for value in self.values_of_device(command) {
            self.update(&Target::Value(value.clone()), Cause::Replaced, |desired| {
                let is_disabled = desired.traits.enabled_by.as_ref().and_then(|name| command.get(name));
                // The rule may have asked again while this notification was waiting.
                if desired.requested_ms > command.time_ms {
                    return;
                }
                if let Some(requested) = desired.reported_in(command, &value.value) {
                    desired.on_manual_set(&requested, now_ms);
                } else if is_disabled.is_some_and(is_off) && !desired.options().upkeep.enforces {
                    desired.end();
                }
            });
        }
    }

    /// The targets on the device of a report. If rules know one of them under two addresses, the older request ends,
    /// so that the two never fight.
    fn values_of_device(&mut self, report: &Report) -> Vec<ValueRef> {
        let mut values = Vec::new();
        for address in report.addresses() {
            values.extend(self.table.of_device(address).map(|(value, desired)| (value.clone(), desired.requested_ms)));
        }
        values.sort_by(|(left, left_ms), (right, right_ms)| (&left.value, right_ms).cmp(&(&right.value, left_ms)));
        let mut newest: Vec<ValueRef> = Vec::with_capacity(values.len());
        for (value, _) in values {
            let Some(winner) = newest.last().filter(|winner| winner.value == value.value) else {
                newest.push(value);
                continue;
            };
            let target = Target::Value(value);
            if let Some(successor) = self.table.get(&Target::Value(winner.clone())).cloned() {
                self.note_displacement(&target, &successor);
            }
            self.replace(&target, None, Cause::Replaced);
        }
        newest
    }

    /// A rule sets `value` to `to`. If that disables a limit, the limit is no longer desired.
    pub(super) fn on_rule_set(&mut self, value: &ValueRef, to: &DeviceValue) {
        if !is_off(to) {
            return;
        }
        let is_its_switch = |desired: &DesiredValue| desired.traits.enabled_by.as_deref() == Some(&*value.value);
        let limits = self.table.of_device(&value.device).filter(|(_, desired)| is_its_switch(desired));
        let limits: Vec<_> = limits.map(|(limit, _)| Target::Value(limit.clone())).collect();
        for limit in &limits {
            self.update(limit, Cause::Replaced, DesiredValue::end);
        }
    }

    /// Runs the earliest timer.
    pub(super) fn run_next_timer(&mut self, is_stored: bool, now_ms: i64) {
        let Some((_, target)) = self.table.next_timer().cloned() else { return };
        let mut intervention = None;
        self.update(&target, Cause::CommandConfirmed, |desired| {
            if desired.is_old_orphan(now_ms) && matches!(target, Target::Topic(_)) {
                return desired.end();
            }
            if desired.progress.alarm_return_ms.take_if(|return_ms| *return_ms <= now_ms).is_some() {
                if let (Target::Value(value), true) = (&target, desired.is_failing) {
                    intervention = Some(failure_alarm(desired, value));
                }
                return;
            }
            let (cause, effect) = match desired.on_timer(is_stored, now_ms) {
                Some(Repetition::Retry(effect)) => (Cause::Retry, effect),
                Some(Repetition::Refresh(effect)) => (Cause::Refresh, effect),
                None => return,
            };
            intervention = Some(Intervention { owner: desired.owner.clone(), cause, branch: desired.branch, effect });
        });
        self.interventions.extend(intervention);
    }

    /// Changes those values of an instance that `select` accepts.
    fn update_owned(
        &mut self,
        owner: &InstanceKey,
        select: impl Fn(&DesiredValue) -> bool,
        mut change: impl FnMut(&mut DesiredValue),
    ) {
        let selected = self.table.of_owner(owner).filter(|(_, desired)| select(desired));
        for target in selected.map(|(target, _)| target.clone()).collect::<Vec<_>>() {
            self.update(&target, Cause::Removed, &mut change);
        }
    }

    /// The instance has left the state for which it desired the selected values.
    pub(super) fn release(&mut self, owner: &InstanceKey, select: impl Fn(&DesiredValue) -> bool) {
        self.update_owned(
            owner,
            |desired| desired.lifetime == Lifetime::State && select(desired),
            DesiredValue::release,
        );
    }

    /// Sends the safe values again that a person has changed.
    pub(super) fn reassert(&mut self, owner: &InstanceKey, now_ms: i64) {
        self.update_owned(owner, is_changed_safe_value, |desired| desired.make_due(now_ms));
    }

    pub(super) fn has_changed_safe_value(&self, owner: &InstanceKey) -> bool {
        self.table.of_owner(owner).any(|(_, desired)| is_changed_safe_value(desired))
    }

    /// The state of the instance is known to be current.
    pub(super) fn confirm_state(&mut self, owner: &InstanceKey, now_ms: i64) {
        self.update_owned(owner, |desired| desired.phase == Phase::AwaitsReading, |desired| desired.make_due(now_ms));
    }

    /// The instance no longer has the selected targets. Only its unsettled safe values remain.
    pub(super) fn abandon(&mut self, owner: &InstanceKey, select: impl Fn(&DesiredValue) -> bool, now_ms: i64) {
        self.update_owned(owner, select, |desired| {
            if desired.options().is_safe && desired.is_unsettled() {
                desired.make_orphan(now_ms);
            } else {
                desired.lifetime = Lifetime::Orphan;
                desired.end();
            }
        });
    }

    /// Gives the values of an edited instance the options and the lifetime that `adapt` returns for them.
    pub(super) fn adapt(
        &mut self,
        owner: &InstanceKey,
        now_ms: i64,
        adapt: impl Fn(&DesiredValue) -> (Effect, Lifetime),
    ) {
        // A value that has ended counts too, because a restore repeats it if it is safe.
        let outlasts_command =
            |desired: &DesiredValue| matches!(desired.lifetime, Lifetime::State | Lifetime::UntilReplaced);
        self.update_owned(owner, outlasts_command, |desired| {
            let (command, lifetime) = adapt(desired);
            desired.adapt(command, lifetime, now_ms);
        });
    }

    /// The device may never report the value that it is being sent. Its next report then shows no manual change, although
    /// it differs from the last one.
    pub(super) fn forget_report(&mut self, value: &ValueRef) {
        self.update(&Target::Value(value.clone()), Cause::Removed, |desired| desired.progress.reported = None);
    }

    /// Stops tracking a value, so that a manual change stands.
    pub(super) fn forget(&mut self, value: &ValueRef) {
        self.replace(&Target::Value(value.clone()), None, Cause::Replaced);
    }

    /// The device's alarms are deleted with it.
    pub(super) fn remove_device(&mut self, device: &str) {
        for value in self.table.of_device(device).map(|(value, _)| value.clone()).collect::<Vec<_>>() {
            self.table.replace(&Target::Value(value), None);
        }
    }

    /// Adds a stored value.
    pub(super) fn restore(&mut self, mut desired: DesiredValue, now_ms: i64) {
        let Some(target) = desired.command.target() else { return };
        desired.requested_ms = desired.requested_ms.min(now_ms);
        desired.resume(now_ms);
        self.table.replace(&target, Some(desired));
    }

    /// Call this after a start.
    pub(super) fn review(&mut self, doubt: Doubt, now_ms: i64) {
        for target in self.table.targets() {
            self.update(&target, Cause::Removed, |desired| desired.review(doubt, now_ms));
        }
    }

    pub(super) fn shift(&mut self, jump_ms: i64, now_ms: i64) {
        for target in self.table.targets() {
            self.update(&target, Cause::Removed, |desired| desired.shift(jump_ms, now_ms));
        }
    }
}

fn is_changed_safe_value(desired: &DesiredValue) -> bool {
    desired.is_safe() && desired.is_changed_by_person()
}

fn failure_alarm(desired: &DesiredValue, value: &ValueRef) -> Intervention {
    let InstanceKey { rule, instance } = &desired.owner;
    let to = desired.command.value().expect("invariant: a command has a value");
    let unit = desired.command.unit().map(|unit| format!(" {unit}")).unwrap_or_default();
    // A restart forgets the reason.
    let reason = desired.progress.reason.as_deref().unwrap_or("the device has not confirmed it");
    let effect = Effect::Alarm {
        device: value.device.clone(),
        kind: alarm_type(COMMAND_TYPE, rule, instance),
        severity: Severity::Major,
        text: format!("The rule {rule} could not set {value} to {to}{unit}: {reason}"),
    };
    Intervention { owner: desired.owner.clone(), cause: Cause::CommandFailed, branch: desired.branch, effect }
}
