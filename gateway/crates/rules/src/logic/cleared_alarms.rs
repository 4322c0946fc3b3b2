//! Raises an alarm again that a user has cleared while its condition holds.

use super::engine::RuleEngine;
use super::firing::{COMMAND_TYPE, Effect, RULE_TYPE, Target, alarm_owner, alarm_type, command_alarm_owner};
use super::index::InstanceKey;
use super::input::ClearedAlarm;
use super::state::{DelayedAction, OpenAlarm};
use super::step::InstanceStep;
use crate::spec::{ActionKind, FALLBACK_DEVICE, Name};

/// When the alarm returns. Without a delay, a client that clears every alarm would spin.
const ALARM_RETURN_MS: i64 = 5_000;

impl ClearedAlarm {
    /// Whether rules raise alarms of this type.
    pub(crate) fn is_of_rule(kind: &str) -> bool {
        alarm_owner(kind).or(command_alarm_owner(kind)).is_some()
    }

    /// The fallback device has the alarms of all devices that do not exist.
    fn is_on(&self, device: &str) -> bool {
        self.addresses.iter().any(|address| **address == *device || &**address == FALLBACK_DEVICE)
    }
}

impl RuleEngine {
    /// The type and the device's address of each alarm that should be open.
    pub(crate) fn open_alarms(&self) -> Vec<(String, Name)> {
        let mut alarms = Vec::new();
        for (rule, running) in &self.rules {
            for (name, instance) in &running.instances {
                let with_type = |alarm: &OpenAlarm| (alarm_type(RULE_TYPE, rule, name), alarm.device.clone());
                alarms.extend(instance.state.alarms.iter().map(with_type));
            }
        }
        for (target, owner) in self.environment.reconciler.failing_values() {
            if let Target::Value(value) = target {
                alarms.push((alarm_type(COMMAND_TYPE, &owner.rule, &owner.instance), value.device.clone()));
            }
        }
        alarms
    }

    pub(super) fn plan_alarm_return(&mut self, alarm: &ClearedAlarm) {
        let to_key = |(rule, instance): (&str, &str)| InstanceKey { rule: rule.into(), instance: instance.into() };
        if let Some(owner) = alarm_owner(&alarm.kind).map(to_key) {
            self.step(&owner, &[], |step| step.raise_cleared_alarms_again(alarm));
        } else if let Some(owner) = command_alarm_owner(&alarm.kind).map(to_key) {
            let return_ms = self.environment.now_ms + ALARM_RETURN_MS;
            self.environment.reconciler.plan_alarm_return(&owner, |device| alarm.is_on(device), return_ms);
        }
    }
}

impl InstanceStep<'_> {
    /// Plans the alarms of the current state again, with the severity that they have reached. They do not wait for a
    /// reading, because a silent sensor, or one that reports only changes, sends none.
    fn raise_cleared_alarms_again(&mut self, alarm: &ClearedAlarm) {
        let is_cleared = |open: &OpenAlarm| alarm.is_on(&open.device);
        // At a central gateway, the alarm may come from a site's rule of the same name.
        if !self.instance.state.alarms.iter().any(is_cleared) {
            return;
        }
        if !self.rule.trigger.has_state() {
            // A rule without a state raises the alarm again when it next fires.
            return self.acknowledge();
        }
        let branch = self.instance.branch();
        let planned = self.plan_branch(branch, |action| matches!(action.kind, ActionKind::Alarm { .. }));
        let return_ms = self.now_ms + ALARM_RETURN_MS;
        let state = &mut self.instance.state;
        for open in state.alarms.iter().filter(|open| open.branch == branch && is_cleared(open)) {
            // An earlier return or an escalation raises it anyway, and must not be overwritten.
            let comes_first = |waiting: &DelayedAction| {
                matches!(&waiting.effect, Effect::Alarm { device, .. } if *device == open.device)
                    && waiting.due_ms() <= return_ms
            };
            if state.delayed.iter().any(comes_first) {
                continue;
            }
            let of_device = || planned.iter().filter(|action| action.effect.device() == Some(&*open.device));
            let has_severity = |action: &&DelayedAction| match &action.effect {
                Effect::Alarm { severity, .. } => *severity == open.severity,
                _ => false,
            };
            let Some(action) = of_device().find(has_severity).or_else(|| of_device().next()) else { continue };
            state.delayed.push(DelayedAction { after_ms: ALARM_RETURN_MS, ..action.clone() });
        }
        state.delayed.sort_by_key(DelayedAction::due_ms);
        // Nobody has acknowledged the new alarm.
        if std::mem::take(&mut state.is_acknowledged) {
            state.repeated_ms.get_or_insert(self.now_ms);
        }
    }
}
