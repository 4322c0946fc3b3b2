//! Switches off what a deleted instance, or one that an edit takes a target from, would leave running.
//!
//! No instance is left to repeat these last commands, so they get a long deadline. Their firings have the cause
//! [`Cause::Removed`], and the caller does not report their results.

use tidegate_plugin::DeviceValue;

use super::firing::{COMMAND_TYPE, Cause, Effect, Firing, RULE_TYPE};
use super::index::InstanceKey;
use super::state::{DelayedAction, LastCommand, RetryState};
use super::step::InstanceStep;
use super::values::MINUTE_MS;
use crate::spec::{Action, Branch, Rule, ValueRef};

const LAST_COMMAND_TIMEOUT_MS: i64 = 24 * 60 * MINUTE_MS;

impl InstanceStep<'_> {
    /// Before the instance is removed, runs its delayed off actions, switches off, and clears its alarms.
    pub(super) fn finish(&mut self) {
        let state = self.instance.state.clone();
        let off_actions = state.delayed.into_iter().filter(DelayedAction::is_off_action);
        let mut effects: Vec<_> = off_actions.map(|action| action.effect).collect();
        for off in state.last_commands.iter().filter_map(|last| self.missing_off(last)) {
            if !effects.iter().any(|effect| effect.has_same_target(&off)) {
                effects.push(off);
            }
        }
        effects.extend(state.alarms.into_iter().map(|alarm| self.clearing(RULE_TYPE, alarm.device)));
        effects.extend(state.failed.into_iter().map(|target| self.clearing(COMMAND_TYPE, target.device)));
        self.record_removal(effects);
    }

    /// Before an edit, switches off the targets that the rule will no longer set, and keeps them off.
    pub(super) fn leave_targets(&mut self, edited: &Rule) {
        let name = &self.instance.name;
        self.instance.state.delayed.retain(|delayed| match &delayed.effect {
            Effect::Set { target, .. } => delayed.is_off_action() || edited.sets(name, target),
            _ => true,
        });
        let left = self.instance.state.last_commands.iter().filter(|last| !edited.sets(name, &last.target));
        let effects = left.filter_map(|last| self.missing_off(last)).collect();
        self.record_removal(effects);
    }

    /// The "off" that has failed, or the rule's "off" for a target that it has switched on.
    fn missing_off(&self, last: &LastCommand) -> Option<Effect> {
        if last.is_off_action() {
            let has_failed = matches!(last.retry, RetryState::AwaitsDevice | RetryState::AwaitsRetry);
            return has_failed.then(|| last.effect());
        }
        let mut offs = self.rule.actions.iter().filter(|action| action.switches_off()).filter_map(Action::constant_set);
        let (_, to) = offs.find(|(target, _)| target.for_instance(&self.instance.name) == last.target)?;
        Some(Effect::Set { target: last.target.clone(), to: to.clone(), timeout_ms: last.timeout_ms })
    }

    fn record_removal(&mut self, mut effects: Vec<Effect>) {
        for effect in &mut effects {
            if let Effect::Set { timeout_ms, .. } | Effect::Publish { timeout_ms, .. } = effect {
                *timeout_ms = Some(LAST_COMMAND_TIMEOUT_MS).max(*timeout_ms);
            }
        }
        if !effects.is_empty() {
            self.record_firing(Cause::Removed, Branch::Else, effects);
        }
    }
}

/// Repeats an "off" that was pending when its instance left the target, and has failed since.
pub(super) fn last_attempt(key: InstanceKey, target: &ValueRef, to: &DeviceValue, time_ms: i64) -> Firing {
    let off = Effect::Set { target: target.clone(), to: to.clone(), timeout_ms: Some(LAST_COMMAND_TIMEOUT_MS) };
    Firing {
        rule: key.rule,
        instance: key.instance,
        time_ms,
        cause: Cause::Removed,
        branch: Branch::Else,
        values: Vec::new(),
        effects: vec![off],
    }
}
