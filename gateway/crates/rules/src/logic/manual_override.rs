//! Suspends a rule with `manualOverride` when a person changes one of its targets.

use tidegate_plugin::DeviceValue;

use super::engine::RuleEngine;
use super::firing::{Effect, Target};
use super::input::{Freshness, Report};
use super::instance::WatchedTarget;
use super::reconciler::DesiredValue;
use super::step::InstanceStep;
use super::values::MINUTE_MS;
use crate::spec::{Name, ValueRef, convert};

/// Limit on the unconfirmed commands that are remembered for a target.
const MAX_EXPECTED: usize = 16;

impl WatchedTarget {
    /// Takes a live report, and returns whether it is a change that no command of a rule explains.
    fn is_unexpected(&mut self, value: &DeviceValue, now_ms: i64) -> bool {
        let has_changed = self.reported.replace(value.clone()).is_some_and(|old| !old.matches(value));
        self.expected.retain(|(_, deadline_ms)| *deadline_ms >= now_ms);
        let position = self.expected.iter().position(|(expected, _)| expected.matches(value));
        // An unchanged value may have been reported before the commands arrived, so it skips none of them.
        if let Some(position) = position.filter(|position| has_changed || *position == 0) {
            self.expected.drain(..=position);
            return false;
        }
        has_changed
    }
}

impl RuleEngine {
    /// Lets the rules give way to a person's command, except for the one that the person runs.
    pub(super) fn suspend_for(&mut self, command: &Report, running: Option<&Name>) {
        for (rule, is_wildcard) in command.find_rules(&self.index) {
            if Some(&rule) == running {
                continue;
            }
            for key in self.rules[&rule].keys(is_wildcard.then_some(&command.device)) {
                self.step(&key, &[], |step| step.yield_to(&command.in_units_of(step.rule)));
            }
        }
    }
}

impl InstanceStep<'_> {
    /// Notes a command of any rule, so that its confirmation does not count as a manual change.
    pub(super) fn expect_command(&mut self, target: &ValueRef, to: &DeviceValue, timeout_ms: Option<i64>) {
        if let Some(watched) = self.instance.watched.iter_mut().find(|watched| watched.target == *target) {
            if watched.expected.len() == MAX_EXPECTED {
                watched.expected.remove(0);
            }
            watched.expected.push((to.clone(), self.now_ms + timeout_ms.unwrap_or(MINUTE_MS)));
        }
    }

    /// Makes a new instance expect the pending commands from before a restart or an edit, which the device may still obey.
    pub(super) fn expect_pending_commands(&mut self) {
        for index in 0..self.instance.watched.len() {
            let desired =
                self.environment.reconciler.table.get(&Target::Value(self.instance.watched[index].target.clone()));
            let pending = desired.filter(|desired| desired.is_pending()).map(|desired| desired.command.clone());
            if let Some(Effect::Set { target, to, unit, timeout_ms, .. }) = pending
                && let Some(to) = convert(&to, unit.as_deref(), self.rule.unit_of(&target).map(|own| &**own))
            {
                self.expect_command(&target, &to, timeout_ms);
            }
        }
    }

    /// Gives way to the command of a user or an uplink, unless it asks for what the instance has set.
    fn yield_to(&mut self, command: &Report) {
        let mut targets = self.instance.watched.iter().map(|watched| &watched.target);
        let Some((target, to)) = targets.find_map(|target| Some((target.clone(), command.value_of(target, "")?)))
        else {
            return;
        };
        if !self.own_desired(&target).is_some_and(|desired| desired.matches(to)) {
            self.start_override(&target);
        }
    }

    pub(super) fn detect_override(&mut self, report: &Report, is_live: bool) {
        for index in 0..self.instance.watched.len() {
            let watched = &mut self.instance.watched[index];
            let Some(value) = report.value_of(&watched.target, "") else { continue };
            if !is_live {
                if watched.reported.is_none() || report.origin == Freshness::Retained {
                    watched.reported = Some(value.clone());
                }
                continue;
            }
            if !watched.is_unexpected(value, self.now_ms) {
                continue;
            }
            // A slow confirmation is no manual change, and neither is the state in which a device comes back.
            let target = watched.target.clone();
            if !self
                .own_desired(&target)
                .is_some_and(|desired| desired.matches(value) || desired.explains_difference(self.now_ms))
            {
                self.start_override(&target);
            }
        }
    }

    fn own_desired(&self, target: &ValueRef) -> Option<&DesiredValue> {
        let desired = self.environment.reconciler.table.get(&Target::Value(target.clone()));
        desired.filter(|desired| desired.owner == *self.key)
    }

    fn start_override(&mut self, target: &ValueRef) {
        if self.own_desired(target).is_some() {
            self.environment.reconciler.forget(target);
        }
        let state = &mut self.instance.state;
        state.reset_pending();
        state.overridden_ms = Some(self.now_ms);
        state.must_resume = self.rule.trigger.has_state();
    }
}
