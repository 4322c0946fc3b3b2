//! Sends a declared safe state again after a person has changed its target.
//!
//! A person's change stands until the rule next switches, but the change can prevent just that: a heater that was
//! switched on by hand keeps the room too warm for the rule ever to activate and clear. So the safe state is sent again
//! when its threshold is newly reached, or a value newly becomes unknown.

use super::state::Urgency;
use super::step::InstanceStep;
use crate::spec::Branch;

impl InstanceStep<'_> {
    /// Call this if the values keep the rule in its state. Only current values send a command.
    pub(super) fn reassert_at_threshold(&mut self, is_current: bool) {
        if !self.is_in_declared_safe_state() {
            return;
        }
        let threshold = match self.instance.branch() {
            Branch::Then => self.rule.when,
            Branch::Else => self.rule.until,
        };
        // Without a second threshold, the values always call for the state that the rule is in.
        if threshold.is_some_and(|threshold| self.truth(threshold) != Some(true)) {
            self.follow_urgency(Urgency::BetweenThresholds);
        } else if is_current {
            self.follow_urgency(Urgency::AtThreshold);
        }
    }

    /// Call this if the rule cannot be evaluated.
    pub(super) fn reassert_while_unknown(&mut self) {
        let has_bad_value = self.instance.values.first_bad_value(self.rule).is_some();
        let calls_for_safe_state = (has_bad_value && self.rule.on_bad_value.is_some())
            || (self.rule.on_unknown.is_some() && !self.awaits_first_values());
        if calls_for_safe_state && self.is_in_declared_safe_state() {
            self.follow_urgency(Urgency::Unknown);
        }
    }

    fn is_in_declared_safe_state(&self) -> bool {
        self.rule.reasserts() && self.rule.safe_branch == Some(self.instance.branch())
    }

    fn follow_urgency(&mut self, urgency: Urgency) {
        let previous = self.instance.urgency.replace(urgency).or(self.instance.state.urgency);
        let reconciler = &mut self.environment.reconciler;
        if previous != Some(urgency) && urgency != Urgency::BetweenThresholds {
            reconciler.reassert(self.key, self.environment.now_ms);
        }
        // Otherwise a value that hovers around the threshold would write with each reading.
        self.instance.state.urgency = reconciler.has_changed_safe_value(self.key).then_some(urgency);
    }
}
