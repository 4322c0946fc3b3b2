//! Switches equipment on again that `removal.rs` has switched off for a change of the set-up.
//!
//! The rule has stayed in its state meanwhile, so its minimum times know nothing of that "off". The equipment still
//! needs them: a compressor must not start against its own pressure.

use super::firing::{Effect, Target};
use super::state::{DelayedAction, Interruption};
use super::step::InstanceStep;
use crate::spec::ValueRef;

impl InstanceStep<'_> {
    /// What to remember about each running target of the instance if it is switched off now.
    pub(super) fn plan_interruptions(&self) -> Vec<Interruption> {
        let owned = self.environment.reconciler.table.of_owner(self.key);
        let running = owned.filter(|(_, desired)| desired.lasts_with_state() && desired.command.is_running());
        let interruptions = running.filter_map(|(target, desired)| {
            let Target::Value(target) = target else { return None };
            Some(Interruption { target: target.clone(), off_ms: self.now_ms, was_on: desired.is_in_effect() })
        });
        interruptions.collect()
    }

    /// The interruption of the command's target, unless the state that it has interrupted is over.
    fn interruption_of(&self, command: &Effect) -> Option<&Interruption> {
        let Effect::Set { target, .. } = command else { return None };
        self.find_interruption(target).filter(|_| command.is_running())
    }

    fn find_interruption(&self, target: &ValueRef) -> Option<&Interruption> {
        let state = &self.instance.state;
        let is_current = |it: &&Interruption| state.since_ms.is_some_and(|since_ms| since_ms <= it.off_ms);
        state.interruptions.iter().find(|it| it.target == *target).filter(is_current)
    }

    /// Delays the commands that would switch an interrupted target on before the other branch's minimum time is over.
    pub(super) fn apply_minimum_time(&self, actions: &mut [DelayedAction]) {
        let min_ms = if self.instance.state.is_active { self.rule.min_off_ms } else { self.rule.min_on_ms };
        let Some(min_ms) = min_ms else { return };
        for action in actions {
            if let Some(interruption) = self.interruption_of(&action.effect) {
                action.after_ms += (interruption.off_ms + min_ms - self.environment.now_ms).max(0);
            }
        }
    }

    /// Returns whether a delayed command must not be sent, because the reason to end its target's interruption has gone
    /// while it waited.
    pub(super) fn withhold_restoration(&mut self, command: &Effect) -> bool {
        let Some(target) = self.interruption_of(command).and(command.target()) else { return false };
        // Another rule may have set the target since, and the latest request wins.
        if self.environment.reconciler.table.get(&target).is_some_and(|desired| desired.owner != *self.key) {
            return true;
        }
        let is_doubtful = self.is_state_doubtful();
        if is_doubtful {
            self.ask_again_later(command);
        }
        is_doubtful
    }

    /// Call this when the instance has requested `command`.
    pub(super) fn end_interruption(&mut self, command: &Effect) {
        if let Effect::Set { target, .. } = command {
            self.instance.state.interruptions.retain(|it| it.target != *target);
        }
    }

    /// Undoes the interruptions without waiting for a live reading. The equipment would have kept running without one too.
    pub(super) fn restore_interrupted(&mut self) {
        let state = &self.instance.state;
        let was_on = |target| self.find_interruption(target).is_some_and(|it| it.was_on);
        let is_suspended = state.overridden_ms.is_some() || state.has_withheld_actions || state.has_backlog;
        if state.secured.is_empty() || is_suspended || self.is_state_doubtful() || !state.secured.iter().all(was_on) {
            return;
        }
        // What an edit has added still waits for a live reading.
        let must_resume = std::mem::take(&mut self.instance.state.must_resume);
        self.resume();
        self.instance.state.must_resume = must_resume;
    }

    /// Whether the values are unknown, or call for the other branch.
    fn is_state_doubtful(&self) -> bool {
        self.instance.state.is_postponed || self.instance.values.first_bad_value(self.rule).is_some()
    }
}
