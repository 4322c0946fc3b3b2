//! Decides when a rule activates, clears and fires.

use serde::{Deserialize, Serialize};
use tidegate_base::time::duration::format_ms;
use tidegate_base::time::timestamps;
use tidegate_plugin::{DeviceValue, RuleSituation};

use super::actions::{describe_fault, is_repeated};
use super::evaluator::Evaluated;
use super::firing::{Cause, Effect};
use super::input::{Freshness, Report};
use super::instance::BACKLOG_GAP_MS;
use super::reconciler::DesiredValue;
use super::state::{DelayedAction, Urgency};
use super::step::InstanceStep;
use super::values::Arrivals;
use crate::spec::{Action, ActionKind, Branch, Trigger};

/// Why an instance is evaluated. It is stored for slow rules, so the serialized names must not change.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Stimulus {
    Timer,
    Reading(Arrivals),
    /// A value has changed without a live reading. That can interrupt `for` and `times`, but starts nothing.
    Update,
    /// A value is unavailable or stale, and so unknown. The rule takes its safe branch even if the report is late.
    Outage,
    /// Like `Timer`, and then restores the targets that were secured for a change of the set-up.
    Restoration,
}

/// Which actions of a branch run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    All,
    /// Alarms, events and safe commands, because the readings are of unknown age.
    Harmless,
}

/// What a decision about the state rests on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Basis {
    /// A live reading has arrived.
    Reading,
    /// The last reading of a backlog has arrived.
    Backlog,
    /// A manual override has ended.
    Resumption,
    Timer,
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
        let outage = instance.values.mark_unavailable(self.rule, &instance.name, report, self.now_ms);
        let stimulus = self.take_arrivals(arrivals, report, is_live);
        // A rule with a state may have been created or edited since the outage began, and acts only once anyway.
        let is_outage = outage.is_some_and(|is_new| is_new || self.rule.trigger.has_state());
        if is_outage && self.rule.on_bad_value.is_some() {
            Some(Stimulus::Outage)
        } else {
            stimulus.or(is_outage.then_some(Stimulus::Outage))
        }
    }

    fn take_arrivals(&mut self, arrivals: Arrivals, report: &Report, is_live: bool) -> Option<Stimulus> {
        if arrivals.is_empty() || report.origin == Freshness::Stored {
            return None;
        }
        let instance = &mut *self.instance;
        instance.is_live = is_live;
        if report.origin == Freshness::Live {
            instance.last_arrival_ms = self.now_ms;
        }
        if !arrivals.can_trigger(self.rule) {
            return None;
        }
        if is_live {
            instance.wrong_clock = report
                .wrong_clock(self.rule)
                .or(instance.wrong_clock.take().filter(|clock| clock.device != report.device));
            instance.fault = None;
            instance.state.has_backlog = false;
            return Some(Stimulus::Reading(arrivals));
        }
        let is_pending = instance.state.true_since_ms.is_some() || instance.state.true_count > 0;
        if report.is_backlog(self.rule) {
            instance.state.has_backlog = self.rule.plugin.is_none();
            instance.backlog_end_ms = self.now_ms + BACKLOG_GAP_MS;
        } else if report.origin == Freshness::Live {
            let age = format_ms((self.now_ms - report.time_ms) / 1000 * 1000);
            let text =
                format!("did not act on a reading that was {age} old; check the device's clock, or raise `maxLate`");
            self.record_incident("late_reading", text);
        }
        is_pending.then_some(Stimulus::Update)
    }

    /// Handles the stimulus and everything that is due. Returns a situation if the rule's plugin has to decide.
    ///
    /// `last_results` are those for the last readings, if a value is unknown and the rule may still act on them.
    pub(super) fn advance(&mut self, stimulus: Stimulus, last_results: &[Evaluated]) -> Option<RuleSituation> {
        self.instance.state.totals.iter_mut().for_each(|total| total.beat(self.now_ms));
        let arrivals = match stimulus {
            Stimulus::Reading(arrivals) => arrivals,
            Stimulus::Timer | Stimulus::Outage | Stimulus::Restoration => Arrivals::default(),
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
        let basis = self.take_basis(arrivals, has_resumed);
        // The state comes first, because a transition cancels delayed actions.
        if self.rule.trigger.has_state() {
            self.update_state(basis, last_results);
        }
        self.run_delayed();
        self.confirm_state_if_current();
        if self.rule.plugin.is_some() {
            return self.plugin_situation(arrivals, has_resumed);
        }
        self.instance.last_step_ms = Some(self.now_ms);
        if self.rule.trigger.has_state() {
            self.repeat();
            if matches!(stimulus, Stimulus::Restoration) {
                self.restore_interrupted();
            }
        } else if let (Stimulus::Outage, Some(branch)) = (stimulus, self.rule.on_bad_value) {
            self.fire_safe_commands(branch);
        } else if let Some(due_ms) = self.take_occurrence() {
            self.due_ms = due_ms;
            self.fire_trigger(Cause::Schedule, Reach::All, last_results);
        } else if !arrivals.is_empty() {
            self.fire_trigger(Cause::Arrival, Reach::All, last_results);
        } else if basis == Basis::Backlog {
            self.fire_trigger(Cause::Arrival, Reach::Harmless, last_results);
        }
        None
    }

    fn take_basis(&mut self, arrivals: Arrivals, has_resumed: bool) -> Basis {
        let has_backlog_ended = self.instance.state.has_backlog && self.is_due(Some(self.instance.backlog_end_ms));
        self.instance.state.has_backlog &= !has_backlog_ended;
        if has_resumed {
            Basis::Resumption
        } else if !arrivals.is_empty() {
            Basis::Reading
        } else if has_backlog_ended {
            Basis::Backlog
        } else {
            Basis::Timer
        }
    }

    /// Treats the instance's values as after a restart, if its state follows from them.
    pub(super) fn await_live_reading(&mut self) {
        if !self.rule.sources.is_empty() && !matches!(self.rule.trigger, Trigger::Silence { .. }) {
            self.instance.is_live = false;
        }
    }

    /// Lets the reconciler send the values that wait for proof that the rule still wants them.
    pub(super) fn confirm_state_if_current(&mut self) {
        if self.instance.is_live || matches!(self.rule.trigger, Trigger::Silence { .. }) {
            self.environment.reconciler.confirm_state(self.key, self.environment.now_ms);
        }
    }

    /// `None` is unknown.
    pub(super) fn truth(&mut self, expression: usize) -> Option<bool> {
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
    pub(super) fn wanted_state(&mut self) -> Option<bool> {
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

    /// | The values are | The state may change |
    /// |---|---|
    /// | Live, or the rule follows the time, or an override has ended | With all actions |
    /// | Stored or late, and a change has begun: a postponed safe branch, or a `for` with only harmless actions | With all actions |
    /// | From a backlog | With the harmless actions; the others wait for a live reading |
    /// | Stored or late otherwise | Not at all |
    fn update_state(&mut self, basis: Basis, last_results: &[Evaluated]) {
        if self.environment.is_blind(self.rule, self.instance) {
            return self.enter_safe_state();
        }
        let is_reading = matches!(basis, Basis::Reading | Basis::Backlog);
        let Some(wanted) = self.wanted_state() else {
            if !self.with_results(last_results).follow_last_readings(is_reading, basis == Basis::Backlog) {
                self.handle_unknown();
            }
            return self.reassert_while_unknown();
        };
        let follows_time = self.rule.uses_local_time() || matches!(self.rule.trigger, Trigger::Silence { .. });
        let is_current = self.instance.is_live || follows_time || basis == Basis::Resumption;
        // After a restart or an edit, the stored values can be older than the reading that called for the safe branch.
        let wanted =
            if !is_current && self.is_safe_branch_postponed() { !self.instance.state.is_active } else { wanted };
        let may_act = is_current || self.may_complete(wanted);
        let may_change = may_act || (basis == Basis::Backlog && self.has_harmless_effect(Branch::of(wanted)));
        if wanted == self.instance.state.is_active {
            self.instance.state.reset_pending();
            if basis == Basis::Backlog {
                self.resume_safe_actions();
            }
            self.reassert_at_threshold(is_current || basis == Basis::Backlog);
        } else if may_change && (!wanted || self.has_held_long_enough(is_reading)) {
            self.change_state(wanted, if may_act { Reach::All } else { Reach::Harmless });
        }
        if may_act && !self.instance.state.is_postponed {
            // A controller cannot assume that its target starts in the cleared state.
            if self.rule.on_unknown.is_some() && self.instance.state.since_ms.is_none() && !wanted {
                self.transition(false, Cause::Cleared, Reach::All);
            }
            self.resume();
        }
    }

    /// Whether a change of state that has begun may end without a live reading.
    fn may_complete(&self, wanted: bool) -> bool {
        let has_begun = wanted && self.instance.state.true_since_ms.is_some();
        self.is_safe_branch_postponed() || (has_begun && self.is_activation_harmless())
    }

    pub(super) fn is_safe_branch_postponed(&self) -> bool {
        self.instance.state.is_postponed && self.instance.branch() != self.rule.preferred_branch()
    }

    fn is_activation_harmless(&self) -> bool {
        self.rule.actions.iter().filter(|action| action.branch == Branch::Then).all(is_always_harmless)
    }

    fn has_harmless_effect(&self, branch: Branch) -> bool {
        let mut of_branch = self.rule.actions.iter().filter(|action| action.branch == branch);
        of_branch.any(is_always_harmless) || self.has_alarm_to_clear(branch)
    }

    pub(super) fn has_held_long_enough(&mut self, is_reading: bool) -> bool {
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
        let is_confirmed = self.instance.is_live || self.is_activation_harmless();
        self.rule.hold_ms.is_none() || is_confirmed && self.is_due(self.instance.hold_end_ms(self.rule))
    }

    pub(super) fn change_state(&mut self, is_active: bool, reach: Reach) {
        self.instance.state.is_postponed = true;
        if self.is_ahead(self.instance.blocked_until_ms(self.rule)) {
            return;
        }
        // The branches alternate, so holding up one of them limits both.
        if self.admit_firing() || Branch::of(is_active) == self.rule.preferred_branch() {
            self.transition(is_active, if is_active { Cause::Activated } else { Cause::Cleared }, reach);
        }
    }

    pub(super) fn transition(&mut self, is_active: bool, cause: Cause, reach: Reach) {
        let now_ms = Some(self.now_ms);
        let state = &mut self.instance.state;
        state.reset_pending();
        state.is_active = is_active;
        state.since_ms = Some(self.environment.now_ms);
        state.must_resume = false;
        state.secured.clear();
        state.urgency = None;
        state.is_acknowledged = false;
        state.has_withheld_actions = reach == Reach::Harmless;
        state.repeated_ms = self.rule.repeat_ms.and(now_ms).filter(|_| is_active);
        if is_active {
            state.fired_ms = self.rule.cooldown_ms.and(now_ms);
        }
        self.instance.urgency = Some(if cause == Cause::Unknown { Urgency::Unknown } else { Urgency::AtThreshold });
        self.leave_other_branch(reach);
        let branch = Branch::of(is_active);
        let mut actions = self.plan_branch(branch, |_| true);
        actions.retain(|action| reach == Reach::All || self.is_harmless(action));
        self.start(cause, branch, actions);
    }

    /// Ends what the previous state has desired and planned. Only current values end its safe commands.
    fn leave_other_branch(&mut self, reach: Reach) {
        let branch = self.instance.branch();
        let keeps_safe = reach == Reach::Harmless;
        let delayed = &mut self.instance.state.delayed;
        delayed.retain(|action| action.ends_sequence || action.branch == branch || (keeps_safe && action.is_safe()));
        let reconciler = &mut self.environment.reconciler;
        reconciler.release(self.key, |desired| desired.branch != branch && !(keeps_safe && desired.options().is_safe));
    }

    /// Catches up on what the current branch has left undone after a backlog, a restore, an override or an edit.
    pub(super) fn resume(&mut self) {
        let branch = self.instance.branch();
        let mut actions = self.take_actions_for_restore();
        if self.instance.state.has_withheld_actions {
            self.leave_other_branch(Reach::All);
            actions = self.plan_branch(branch, |_| true);
            actions.retain(|action| !self.is_harmless(action));
        }
        let secured = std::mem::take(&mut self.instance.state.secured);
        if std::mem::take(&mut self.instance.state.must_resume) {
            actions.extend(self.plan_missing_commands(&actions));
        } else if !secured.is_empty() {
            let mut commands = self.plan_missing_commands(&actions);
            let table = &self.environment.reconciler.table;
            // Another rule may have set the target since, and the latest request wins.
            let is_own = |target| table.get(&target).is_none_or(|desired| desired.owner == *self.key);
            commands.retain(|action| {
                matches!(&action.effect, Effect::Set { target, .. } if secured.contains(target))
                    && action.effect.target().is_some_and(is_own)
            });
            actions.extend(commands);
        }
        self.instance.state.has_withheld_actions = false;
        if !actions.is_empty() {
            self.start(Cause::Resumed, branch, actions);
        }
    }

    /// The part of [`InstanceStep::resume`] that needs no live reading.
    fn resume_safe_actions(&mut self) {
        let mut actions = self.take_actions_for_restore();
        if self.instance.state.must_resume {
            actions.extend(self.plan_missing_commands(&actions).into_iter().filter(DelayedAction::is_safe));
        }
        if !actions.is_empty() {
            self.start(Cause::Resumed, self.instance.branch(), actions);
        }
    }

    /// The safe actions of a rule that seems never to have fired, but whose record of that may be lost.
    pub(super) fn take_actions_for_restore(&mut self) -> Vec<DelayedAction> {
        if !std::mem::take(&mut self.instance.state.must_secure) || !self.instance.is_unfired(self.rule) {
            return Vec::new();
        }
        let mut actions = self.plan_branch(self.instance.branch(), |action| action.is_safe() && !action.is_in_sequence);
        let table = &self.environment.reconciler.table;
        // The rule has not fired, so a value of its own is left from before an edit.
        let is_obsolete = |desired: &DesiredValue| desired.is_orphan() || desired.owner == *self.key;
        let is_free = |target| table.get(&target).is_none_or(is_obsolete);
        actions.retain(|action| action.effect.target().is_some_and(is_free));
        actions
    }

    /// The `set` actions of the current branch whose values are not desired, waiting or among `planned`. After a
    /// backlog, this includes safe publications, because an edit may have made a withheld one safe.
    fn plan_missing_commands(&mut self, planned: &[DelayedAction]) -> Vec<DelayedAction> {
        let branch = self.instance.branch();
        let has_withheld_actions = self.instance.state.has_withheld_actions;
        let may_be_missing = |action: &Action| {
            action.set_target().is_some()
                || (has_withheld_actions && action.is_safe() && matches!(action.kind, ActionKind::Publish { .. }))
        };
        let mut commands = self.plan_branch(branch, |action| may_be_missing(action) && !action.is_in_sequence);
        let owned = self.environment.reconciler.table.of_owner(self.key).map(|(_, desired)| desired);
        // An earlier edit has given up an orphan's target, and the value is forgotten once it is settled.
        let desired = owned.filter(|desired| !desired.is_orphan()).map(|desired| &desired.command);
        let planned = self.instance.state.delayed.iter().chain(planned).map(|action| &action.effect);
        let covered: Vec<_> = desired.chain(planned).collect();
        commands.retain(|action| !covered.iter().any(|command| command.has_same_value(&action.effect)));
        commands
    }

    fn repeat(&mut self) {
        if !self.is_due(self.instance.repeat_ms(self.rule)) {
            return;
        }
        let state = &self.instance.state;
        let (is_acknowledged, has_withheld_actions) = (state.is_acknowledged, state.has_withheld_actions);
        let has_actions = self.rule.actions.iter().any(|action| is_repeated(action, is_acknowledged));
        self.instance.state.repeated_ms = (has_actions || !is_acknowledged).then_some(self.now_ms);
        if has_actions {
            let mut actions = self.plan_branch(Branch::Then, |action| is_repeated(action, is_acknowledged));
            actions.retain(|action| !has_withheld_actions || self.is_harmless(action));
            self.start_within_rate_limit(Cause::Repeat, Branch::Then, actions);
        }
    }

    /// Returns the time of `at` or `every` that has come, if any.
    pub(super) fn take_occurrence(&mut self) -> Option<i64> {
        self.instance.occurrence_ms.filter(|time_ms| *time_ms <= self.now_ms)?;
        // Further times may have passed since it was planned.
        self.instance.plan_occurrence(self.rule, &self.environment.calendar, self.now_ms);
        let due_ms = self.instance.occurrence_ms?;
        self.instance.state.scheduled_ms = Some(self.now_ms);
        self.instance.plan_occurrence(self.rule, &self.environment.calendar, self.now_ms);
        if self.is_late(due_ms) && !self.rule.actions.iter().all(|action| action.is_safe() && !action.is_in_sequence) {
            let text = format!("skipped {}, which was longer ago than `maxLate`", timestamps::format_ms(due_ms));
            self.record_incident("missed_time", text);
        }
        Some(due_ms)
    }

    /// Answers the trigger of a rule that has no state, as far as its values are known.
    fn fire_trigger(&mut self, cause: Cause, reach: Reach, last_results: &[Evaluated]) {
        match self.rule.on_bad_value {
            Some(branch) if self.instance.values.has_value_beyond_max_age(self.rule, self.now_ms) => {
                self.fire_safe_commands(branch);
            }
            _ if last_results.is_empty() => self.fire(cause, reach, |_| true),
            _ => self.with_results(last_results).fire_on_last_readings(cause),
        }
    }

    /// Takes a rule that has no state to its safe branch.
    fn fire_safe_commands(&mut self, branch: Branch) {
        let mut actions = self.plan_branch(branch, |_| true);
        actions.retain(|action| self.is_safe_alone(action));
        if !actions.is_empty() {
            self.start_within_rate_limit(Cause::Unknown, branch, actions);
        }
    }

    /// Fires a rule that has no state, with those actions within `reach` that `select` accepts.
    pub(super) fn fire(&mut self, cause: Cause, reach: Reach, select: impl Fn(&DelayedAction) -> bool) {
        self.instance.fault = None;
        let Some(is_true) = self.rule.when.map_or(Some(true), |when| self.truth(when)) else { return };
        if is_true && self.is_ahead(self.instance.cooldown_end_ms(self.rule)) {
            return;
        }
        let branch = Branch::of(is_true);
        let mut actions = self.plan_branch(branch, |_| true);
        actions.retain(|action| select(action) && (reach == Reach::All || self.is_harmless(action)));
        let is_missed = cause == Cause::Schedule && self.is_late(self.due_ms);
        if is_missed {
            actions.retain(|action| self.is_safe_alone(action));
            for action in &mut actions {
                action.after_ms = (self.due_ms + action.after_ms - self.environment.now_ms).max(0);
                action.effect.update_options(|options| options.must_be_repeatable = true);
            }
        }
        if actions.is_empty() && (is_missed || !self.has_alarm_to_clear(branch)) {
            return;
        }
        if is_true && reach == Reach::All && !is_missed {
            self.instance.state.fired_ms = self.rule.cooldown_ms.and(Some(self.now_ms));
        }
        self.start_within_rate_limit(cause, branch, actions);
    }
}

/// Whether the action only notifies or is safe, whatever the readings are.
fn is_always_harmless(action: &Action) -> bool {
    action.notifies() || (action.is_safe() && !action.is_in_sequence)
}
