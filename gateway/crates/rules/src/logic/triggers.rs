//! Decides when a rule activates, clears and fires.

use tidegate_base::time::duration::format_ms;
use tidegate_base::time::timestamps;
use tidegate_plugin::{DeviceValue, RuleSituation};

use super::actions::describe_fault;
use super::firing::Cause;
use super::input::{Freshness, Report};
use super::instance::next_multiple;
use super::state::RetryScope;
use super::step::InstanceStep;
use super::values::Arrivals;
use crate::spec::{Branch, Trigger};

/// Why an instance is evaluated.
#[derive(Clone, Copy)]
pub(super) enum Stimulus {
    Timer,
    Reading(Arrivals),
    /// A value has changed without a live reading. That can interrupt `for` and `times`, but starts nothing.
    Update,
}

impl InstanceStep<'_> {
    /// Takes the values from a report, and returns whether the instance must be evaluated.
    pub(super) fn observe(&mut self, report: &Report) -> Option<Stimulus> {
        let is_live = report.is_live(self.rule, self.now_ms);
        self.detect_override(report, is_live);
        let instance = &mut *self.instance;
        let calendar = &self.environment.calendar;
        let totals = &mut instance.state.totals;
        let arrivals = instance.values.update(self.rule, &instance.name, totals, report, calendar, self.now_ms);
        if arrivals.is_empty() || report.origin == Freshness::Stored {
            return None;
        }
        instance.is_live = is_live;
        if report.origin == Freshness::Live {
            instance.last_arrival_ms = self.now_ms;
        }
        if !arrivals.can_trigger(self.rule) {
            return None;
        }
        if is_live {
            instance.fault = None;
            return Some(Stimulus::Reading(arrivals));
        }
        let is_pending = instance.state.true_since_ms.is_some() || instance.state.true_count > 0;
        if report.origin == Freshness::Live {
            let age = format_ms((self.now_ms - report.time_ms) / 1000 * 1000);
            let text =
                format!("did not act on a reading that was {age} old; check the device's clock, or raise `maxLate`");
            self.record_incident("late_reading", text);
        }
        is_pending.then_some(Stimulus::Update)
    }

    /// Handles the stimulus and everything that is due. Returns a situation if the rule's plugin has to decide.
    pub(super) fn advance(&mut self, stimulus: Stimulus) -> Option<RuleSituation> {
        let arrivals = match stimulus {
            Stimulus::Reading(arrivals) => arrivals,
            Stimulus::Timer => Arrivals::default(),
            Stimulus::Update => {
                if self.wanted_state() != Some(true) {
                    self.instance.state.reset_pending();
                }
                return None;
            }
        };
        if self.is_ahead(self.instance.override_end_ms(self.rule)) {
            return None;
        }
        let has_resumed = self.instance.state.overridden_ms.take().is_some();
        // The state comes first, because a transition cancels delayed actions and retries.
        if self.rule.trigger.has_state() {
            self.update_state(!arrivals.is_empty(), has_resumed);
        }
        self.run_delayed();
        self.retry_failed_sets();
        if self.rule.plugin.is_some() {
            return self.plugin_situation(arrivals, has_resumed);
        }
        self.instance.last_step_ms = Some(self.now_ms);
        if self.rule.trigger.has_state() {
            self.repeat();
        } else if self.take_occurrence() {
            self.fire(Cause::Schedule);
        } else if !arrivals.is_empty() {
            self.fire(Cause::Arrival);
        }
        None
    }

    /// `None` is unknown.
    fn truth(&mut self, expression: usize) -> Option<bool> {
        let reason = match self.results.get(expression)? {
            Ok(DeviceValue::OnOff(is_true)) => return Some(*is_true),
            Ok(DeviceValue::Number(number)) => return Some(*number != 0.0),
            // The text "OFF" would be true in JavaScript.
            Ok(DeviceValue::Text(_)) => "gives a text; compare it, as in state == \"ON\"".to_owned(),
            Err(fault) => describe_fault(fault),
        };
        self.record_fault("expression", format!("{}: {reason}", self.rule.expressions()[expression].0));
        None
    }

    /// Whether the rule should be active, apart from its timing.
    fn wanted_state(&mut self) -> Option<bool> {
        let is_active = self.instance.state.is_active;
        if let Trigger::Silence { after_ms } = self.rule.trigger {
            let is_silent = self.now_ms >= self.instance.last_arrival_ms + after_ms;
            return Some(is_silent || is_active && !self.instance.is_live);
        }
        let until = self.rule.until;
        match until {
            // `until` wins, or the rule would flap while both are true.
            Some(until) if self.truth(until)? => Some(false),
            Some(_) if is_active => Some(true),
            _ => self.truth(self.rule.when?),
        }
    }

    fn update_state(&mut self, is_reading: bool, has_resumed: bool) {
        if self.environment.is_blind(self.rule, self.instance) {
            return self.enter_safe_state();
        }
        let Some(wanted) = self.wanted_state() else { return self.handle_unknown() };
        let follows_time = self.rule.uses_local_time() || matches!(self.rule.trigger, Trigger::Silence { .. });
        let is_overdue = self.instance.state.is_postponed && Branch::of(wanted) == self.rule.safe_branch();
        let may_act = self.instance.is_live || follows_time || has_resumed || is_overdue;
        if wanted == self.instance.state.is_active {
            self.instance.state.reset_pending();
        } else if may_act && (!wanted || self.has_held_long_enough(is_reading)) {
            self.change_state(wanted);
        }
        if may_act && !self.instance.state.is_postponed {
            // A controller cannot assume that its target starts in the cleared state.
            if self.rule.on_unknown.is_some() && self.instance.state.since_ms.is_none() && !wanted {
                self.transition(false, Cause::Cleared);
            }
            self.resume();
        }
    }

    fn has_held_long_enough(&mut self, is_reading: bool) -> bool {
        let state = &mut self.instance.state;
        if self.rule.hold_ms.is_some() {
            state.true_since_ms.get_or_insert(self.now_ms);
        }
        if is_reading && state.true_count < self.rule.times {
            state.true_count += 1;
        }
        if state.true_count < self.rule.times {
            return false;
        }
        // Only a live reading shows that the condition has outlasted a restart.
        self.rule.hold_ms.is_none() || self.instance.is_live && self.is_due(self.instance.hold_end_ms(self.rule))
    }

    fn change_state(&mut self, is_active: bool) {
        self.instance.state.is_postponed = true;
        if self.is_ahead(self.instance.blocked_until_ms(self.rule)) {
            return;
        }
        // The branches alternate, so holding up one of them limits both.
        if self.admit_firing() || Branch::of(is_active) == self.rule.safe_branch() {
            self.transition(is_active, if is_active { Cause::Activated } else { Cause::Cleared });
        }
    }

    fn handle_unknown(&mut self) {
        let is_active = self.instance.state.is_active;
        if let Some(safe) = self.rule.on_unknown.filter(|_| !self.awaits_first_values()) {
            if safe != is_active || self.instance.state.since_ms.is_none() {
                self.transition(safe, Cause::Unknown);
            }
            self.resume();
        } else if self.instance.state.is_postponed && self.instance.branch() != self.rule.safe_branch() {
            return self.change_state(!is_active);
        }
        self.instance.state.reset_pending();
    }

    fn awaits_first_values(&self) -> bool {
        let has_expired = self.instance.values.expiry_times(self.rule).any(|expiry_ms| self.is_due(expiry_ms));
        self.results.is_empty() && !has_expired && self.is_ahead(self.instance.grace_end_ms(self.rule))
    }

    pub(super) fn transition(&mut self, is_active: bool, cause: Cause) {
        let now_ms = Some(self.now_ms);
        let state = &mut self.instance.state;
        state.reset_pending();
        state.is_active = is_active;
        state.since_ms = now_ms;
        state.must_resume = false;
        state.repeated_ms = self.rule.repeat_ms.and(now_ms).filter(|_| is_active);
        if is_active {
            state.fired_ms = self.rule.cooldown_ms.and(now_ms);
        }
        for last in state.last_commands.iter_mut().filter(|last| last.retry_scope == RetryScope::UntilTransition) {
            last.stop_repeating();
        }
        state.delayed.retain(|delayed| delayed.ends_sequence);
        let branch = Branch::of(is_active);
        let actions = self.plan_branch(branch, |_| true);
        self.start(cause, branch, actions);
    }

    /// Sets the targets of the current branch again where they may differ.
    pub(super) fn resume(&mut self) {
        if !std::mem::take(&mut self.instance.state.must_resume) {
            return;
        }
        let branch = self.instance.branch();
        let mut actions = self.plan_branch(branch, |action| action.set_target().is_some() && !action.is_in_sequence);
        let state = &self.instance.state;
        actions.retain(|action| state.last_commands.iter().all(|last| last.effect() != action.effect));
        actions.retain(|action| state.delayed.iter().all(|delayed| delayed.effect != action.effect));
        if !actions.is_empty() {
            self.start(Cause::Resumed, branch, actions);
        }
    }

    fn repeat(&mut self) {
        if !self.is_due(self.instance.repeat_ms(self.rule)) {
            return;
        }
        self.instance.state.repeated_ms = Some(self.now_ms);
        if self.admit_firing() {
            let actions = self.plan_branch(Branch::Then, |action| action.after_ms.is_none() && !action.is_in_sequence);
            self.start(Cause::Repeat, Branch::Then, actions);
        }
    }

    /// Whether a time of `at` or `every` has come. Of several that were missed, only the latest counts.
    pub(super) fn take_occurrence(&mut self) -> bool {
        let Some(first_ms) = self.instance.occurrence_ms.filter(|time_ms| *time_ms <= self.now_ms) else {
            return false;
        };
        let latest_ms = match &self.rule.trigger {
            Trigger::Schedule(schedule) => schedule.latest_until(&self.environment.calendar, self.now_ms),
            Trigger::Interval { every_ms } => Some(next_multiple(self.now_ms, *every_ms) - every_ms),
            _ => None,
        };
        let latest_ms = latest_ms.unwrap_or(first_ms);
        self.instance.state.scheduled_ms = Some(self.now_ms);
        self.instance.plan_occurrence(self.rule, self.environment.calendar_if_set());
        let is_timely = self.now_ms - latest_ms <= self.rule.max_late_timer_ms;
        if !is_timely {
            let text = format!("skipped {}, which was longer ago than `maxLate`", timestamps::format_ms(latest_ms));
            self.record_incident("missed_time", text);
        }
        is_timely
    }

    /// Fires a rule that has no state.
    fn fire(&mut self, cause: Cause) {
        self.instance.fault = None;
        let Some(is_true) = self.rule.when.map_or(Some(true), |when| self.truth(when)) else { return };
        if is_true && self.is_ahead(self.instance.cooldown_end_ms(self.rule)) {
            return;
        }
        let branch = Branch::of(is_true);
        let actions = self.plan_branch(branch, |_| true);
        if actions.is_empty() && !self.has_alarm_to_clear(branch) {
            return;
        }
        if is_true {
            self.instance.state.fired_ms = self.rule.cooldown_ms.and(Some(self.now_ms));
        }
        self.start_within_rate_limit(cause, branch, actions);
    }
}
