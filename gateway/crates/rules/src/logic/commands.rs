//! Follows what becomes of a `set`: failures, retries, and manual changes of its target.

use tidegate_core::discrete::ONLINE;
use tidegate_plugin::DeviceValue;

use super::firing::{COMMAND_TYPE, Cause, Effect, alarm_type};
use super::input::{CommandResult, Freshness, Report};
use super::state::{InstanceState, LastCommand, RetryScope, RetryState};
use super::step::InstanceStep;
use super::values::MINUTE_MS;
use crate::spec::{Rule, Severity, Trigger, ValueRef, is_off};

/// Limit on the unconfirmed commands that are remembered for a target.
const MAX_EXPECTED: usize = 16;

impl LastCommand {
    pub(super) fn effect(&self) -> Effect {
        Effect::Set { target: self.target.clone(), to: self.to.clone(), timeout_ms: self.timeout_ms }
    }

    pub(super) fn stop_repeating(&mut self) {
        self.retry_scope = RetryScope::Moment;
        self.retry = RetryState::Sent;
    }
}

impl InstanceState {
    fn start_override(&mut self, rule: &Rule, target: &ValueRef, now_ms: i64) {
        self.reset_pending();
        self.overridden_ms = Some(now_ms);
        self.must_resume = rule.trigger.has_state();
        self.last_commands.retain(|last| last.target != *target);
    }
}

impl InstanceStep<'_> {
    pub(super) fn finish_command(&mut self, target: &ValueRef, to: &DeviceValue, result: &CommandResult) {
        let retry = match result {
            // The command that replaced this one may have the same value.
            CommandResult::Cancelled => return,
            CommandResult::Discarded => RetryState::AwaitsReading,
            CommandResult::Confirmed => {
                self.clear_failure(target, Cause::CommandConfirmed);
                RetryState::Sent
            }
            CommandResult::Failed { reason, .. } => {
                self.raise_failure(target, to, reason);
                RetryState::AwaitsDevice
            }
        };
        let was_backing_off = self.instance.backoff_end_ms().is_some();
        let last =
            self.instance.state.last_commands.iter_mut().find(|last| last.target == *target && last.to.matches(to));
        if let Some(last) = last.filter(|last| last.retry_scope != RetryScope::Moment) {
            last.retry = retry;
            if matches!(result, CommandResult::Failed { is_repeatable: false, .. }) {
                last.stop_repeating();
            }
            if last.awaits_backoff() && !was_backing_off {
                self.instance.start_backoff(self.rule, self.now_ms);
            }
        }
        self.retry_failed_sets();
    }

    fn raise_failure(&mut self, target: &ValueRef, to: &DeviceValue, reason: &str) {
        if self.instance.state.failed.contains(target) {
            return;
        }
        self.instance.state.failed.push(target.clone());
        let alarm = Effect::Alarm {
            device: target.device.clone(),
            kind: alarm_type(COMMAND_TYPE, &self.rule.name, &self.instance.name),
            severity: Severity::Major,
            text: format!("The rule {} could not set {target} to {to}: {reason}", self.rule.name),
        };
        self.record_for_target(Cause::CommandFailed, target, alarm);
    }

    fn clear_failure(&mut self, target: &ValueRef, cause: Cause) {
        let failed = &mut self.instance.state.failed;
        let Some(position) = failed.iter().position(|failed| failed == target) else { return };
        failed.remove(position);
        // The targets of a device share the alarm.
        if failed.iter().all(|other| other.device != target.device) {
            let clearing = self.clearing(COMMAND_TYPE, target.device.clone());
            self.record_for_target(cause, target, clearing);
        }
    }

    /// No command will clear the alarm for a target that an edit has removed, such as a misspelled one.
    pub(super) fn clear_obsolete_failures(&mut self) {
        for failed in self.instance.state.failed.clone() {
            if !self.rule.sets(&self.instance.name, &failed) {
                self.clear_failure(&failed, Cause::Removed);
            }
        }
    }

    /// Leaves a target to the instance that has set it since. That one raises its own alarm if it fails too.
    pub(super) fn release_target(&mut self, target: &ValueRef) {
        self.clear_failure(target, Cause::Replaced);
        self.instance.state.last_commands.retain(|last| last.target != *target);
    }

    fn record_for_target(&mut self, cause: Cause, target: &ValueRef, effect: Effect) {
        let last = self.instance.state.last_commands.iter().find(|last| last.target == *target);
        self.record_firing(cause, last.map_or(self.instance.branch(), |last| last.branch), vec![effect]);
    }

    /// Any live message but a last will shows that a device is back, whatever its clock says. A value that had been
    /// confirmed is set again only if the device reports another, so that a restart button is not pressed forever.
    pub(super) fn notice_device(&mut self, report: &Report) {
        let is_online = report.values.iter().find(|(name, _)| &**name == ONLINE).map(|(_, value)| !is_off(value));
        let mut reached = Vec::new();
        for last in self.instance.state.last_commands.iter_mut().filter(|last| report.is_from(&last.target.device)) {
            let is_reached = report.value_of(&last.target, "").map(|value| last.to.matches(value));
            let state_holds = last.retry_scope == RetryScope::UntilTransition;
            last.retry = match (last.retry, is_reached) {
                (_, Some(true)) => RetryState::Sent,
                (RetryState::Sent, None) if is_online.is_some() && state_holds => RetryState::Unverified,
                (RetryState::Unverified, Some(false)) => RetryState::AwaitsRetry,
                (RetryState::AwaitsDevice, _) if is_online != Some(false) => RetryState::AwaitsRetry,
                (unchanged, _) => unchanged,
            };
            if is_reached == Some(true) {
                reached.push(last.target.clone());
            }
        }
        for target in reached {
            self.clear_failure(&target, Cause::CommandConfirmed);
        }
        self.retry_failed_sets();
    }

    /// Marks the commands for a retry whose backoff has ended, or whose reading has come.
    fn end_waits(&mut self) {
        let has_backoff_ended = self.is_due(self.instance.backoff_end_ms());
        let is_current = self.instance.is_live || matches!(self.rule.trigger, Trigger::Silence { .. });
        for last in &mut self.instance.state.last_commands {
            let is_ready = match last.retry {
                RetryState::AwaitsReading => is_current || last.is_off_action(),
                _ => has_backoff_ended && last.awaits_backoff(),
            };
            if is_ready {
                last.retry = RetryState::AwaitsRetry;
            }
        }
    }

    pub(super) fn retry_failed_sets(&mut self) {
        self.end_waits();
        if !self.is_due(self.instance.retry_ms()) {
            return;
        }
        self.instance.last_retry_ms = Some(self.now_ms);
        while let Some(last) =
            self.instance.state.last_commands.iter_mut().find(|last| last.retry == RetryState::AwaitsRetry)
        {
            last.retry = RetryState::Sent;
            let branch = last.branch;
            let effect = last.effect();
            self.record_firing(Cause::Retry, branch, vec![effect]);
        }
    }

    /// Notes a command of any rule, so that its confirmation does not count as a manual change.
    pub(super) fn expect_command(&mut self, target: &ValueRef, to: &DeviceValue, timeout_ms: Option<i64>) {
        if let Some(watched) = self.instance.watched.iter_mut().find(|watched| watched.target == *target) {
            if watched.expected.len() == MAX_EXPECTED {
                watched.expected.remove(0);
            }
            watched.expected.push((to.clone(), self.now_ms + timeout_ms.unwrap_or(MINUTE_MS)));
        }
    }

    /// Gives way to the command of a user or an uplink, unless it asks for what the instance has set.
    pub(super) fn yield_to(&mut self, command: &Report) {
        let state = &self.instance.state;
        let watched = self.instance.watched.iter().map(|watched| &watched.target);
        let mut targets = state.last_commands.iter().map(|last| &last.target).chain(watched);
        let Some((target, to)) = targets.find_map(|target| Some((target.clone(), command.value_of(target, "")?)))
        else {
            return;
        };
        if let Some(last) = self.instance.state.last_commands.iter_mut().find(|last| last.target == target) {
            if last.to.matches(to) {
                return;
            }
            last.stop_repeating();
        }
        self.clear_failure(&target, Cause::Replaced);
        if self.rule.override_ms.is_some() {
            self.instance.state.start_override(self.rule, &target, self.now_ms);
        }
    }

    pub(super) fn detect_override(&mut self, report: &Report, is_live: bool) {
        let state = &mut self.instance.state;
        for watched in &mut self.instance.watched {
            let Some(value) = report.value_of(&watched.target, "") else { continue };
            if !is_live {
                if watched.reported.is_none() || report.origin == Freshness::Retained {
                    watched.reported = Some(value.clone());
                }
                continue;
            }
            let has_changed = watched.reported.replace(value.clone()).is_some_and(|old| !old.matches(value));
            watched.expected.retain(|(_, deadline_ms)| *deadline_ms >= self.now_ms);
            let position = watched.expected.iter().position(|(expected, _)| expected.matches(value));
            // An unchanged value may have been reported before the commands arrived, so it skips none of them.
            if let Some(position) = position.filter(|position| has_changed || *position == 0) {
                watched.expected.drain(..=position);
                continue;
            }
            // A slow confirmation is no manual change, and neither is the state in which a device comes back.
            let last = state.last_commands.iter().find(|last| last.target == watched.target);
            let is_explained = last.is_some_and(|last| last.to.matches(value) || last.retry != RetryState::Sent);
            if has_changed && !is_explained {
                state.start_override(self.rule, &watched.target, self.now_ms);
            }
        }
    }
}
