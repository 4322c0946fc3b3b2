//! What a rule does while one of its values is unknown.
//!
//! A rule with `onUnknown` or a declared safe state takes that branch. For any other rule, the gateway cannot know
//! whether "off" is safe: it is for a heater, but not for a frost guard. Such a rule keeps its state, except that its
//! other values and the clock can still switch off and raise an alarm. To decide that, the rule is evaluated with the
//! last reading of the unknown value.

use super::evaluator::Evaluated;
use super::firing::{Cause, Effect};
use super::instance::Instance;
use super::state::DelayedAction;
use super::step::InstanceStep;
use super::triggers::Reach;
use crate::spec::{ActionKind, Branch, Rule, Trigger};

impl Instance {
    /// Whether a value has no reading at all, although the rule's equipment may be outside its safe state.
    pub(super) fn is_stuck_without_reading(&self, rule: &Rule) -> bool {
        let Some(source) = self.values.first_without_reading(rule) else { return false };
        if !matches!(rule.trigger, Trigger::Condition) {
            false
        } else if self.is_unfired(rule) {
            // A device that has only some of the values with `*` is not meant by the rule.
            self.state.must_secure && !source.address.is_wildcard()
        } else {
            self.branch() != rule.preferred_branch()
        }
    }
}

impl InstanceStep<'_> {
    /// This step with other results of its expressions.
    pub(super) fn with_results<'a>(&'a mut self, results: &'a [Evaluated]) -> InstanceStep<'a> {
        InstanceStep {
            key: self.key,
            rule: self.rule,
            instance: self.instance,
            environment: self.environment,
            results,
            now_ms: self.now_ms,
            due_ms: self.due_ms,
            queued_row: self.queued_row.clone(),
        }
    }

    /// Changes the state if that switches off or raises an alarm. The branch's other actions wait for good values.
    /// Returns whether the last readings call for such a change.
    pub(super) fn follow_last_readings(&mut self, is_reading: bool, has_backlog_ended: bool) -> bool {
        // Stored and late values change no state.
        let is_current = self.instance.is_live || self.rule.uses_local_time() || has_backlog_ended;
        let Some(wanted) = self.wanted_state().filter(|_| is_current) else { return false };
        if wanted == self.instance.state.is_active {
            self.instance.state.reset_pending();
            return false;
        }
        let branch = Branch::of(wanted);
        let mut actions = self.rule.actions.iter().filter(|action| action.branch == branch);
        let has_alarm = actions.any(|action| matches!(action.kind, ActionKind::Alarm { .. }));
        if self.rule.safe_branch != Some(branch) && !(has_alarm && self.may_alarm_on_last_readings()) {
            return false;
        }
        if !wanted || self.has_held_long_enough(is_reading) {
            self.change_state(wanted, Reach::Harmless);
        }
        true
    }

    /// Runs the safe commands and the alarms of a rule that has no state.
    pub(super) fn fire_on_last_readings(&mut self, cause: Cause) {
        let may_alarm = self.may_alarm_on_last_readings();
        self.fire(cause, Reach::Harmless, |action: &DelayedAction| match action.effect {
            Effect::Alarm { .. } => may_alarm,
            _ => action.effect.is_command(),
        });
    }

    /// A `maxAge` also serves to let a value lapse, such as that of a sensor that reports motion but never its end.
    fn may_alarm_on_last_readings(&self) -> bool {
        !self.instance.values.has_value_beyond_max_age(self.rule, self.now_ms)
    }

    pub(super) fn handle_unknown(&mut self) {
        let is_active = self.instance.state.is_active;
        let has_bad_value = self.instance.values.first_bad_value(self.rule).is_some();
        let is_stuck = self.instance.is_stuck_without_reading(self.rule) && !self.awaits_first_values();
        let safe = match self.rule.on_bad_value {
            Some(branch) if has_bad_value || is_stuck => Some(branch == Branch::Then),
            _ => self.rule.on_unknown.filter(|_| !self.awaits_first_values()),
        };
        if let Some(safe) = safe {
            if safe != is_active || self.instance.state.since_ms.is_none() {
                self.transition(safe, Cause::Unknown, Reach::All);
            }
            self.resume();
            self.environment.reconciler.confirm_state(self.key, self.environment.now_ms);
        } else if self.is_safe_branch_postponed() {
            return self.change_state(!is_active, Reach::All);
        } else if is_stuck || self.has_lost_a_value() {
            // After a restore, the safe commands wait for a reading, which will not come now.
            let actions = self.take_actions_for_restore();
            if !actions.is_empty() {
                self.start(Cause::Unknown, self.instance.branch(), actions);
            }
        }
        self.instance.state.reset_pending();
    }

    /// Whether all values have had a reading, but one of them is no longer good or recent.
    fn has_lost_a_value(&self) -> bool {
        let values = &self.instance.values;
        values.first_without_reading(self.rule).is_none()
            && (values.first_bad_value(self.rule).is_some() || values.has_value_beyond_max_age(self.rule, self.now_ms))
    }

    pub(super) fn awaits_first_values(&self) -> bool {
        let has_expired = self.instance.values.expiry_times(self.rule).any(|expiry_ms| self.is_due(expiry_ms));
        self.results.is_empty() && !has_expired && self.is_ahead(self.instance.grace_end_ms(self.rule))
    }
}
