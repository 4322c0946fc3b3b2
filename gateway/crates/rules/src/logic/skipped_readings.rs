//! Finds the alarms and events of the readings that a slow rule has skipped.
//!
//! Equipment must follow the newest reading, so a rule that is far behind evaluates that first. Whenever the rule has no
//! waiting step, a copy of the instance *reviews* the skipped readings in order, from the state that the instance had
//! before them.
//!
//! # Invariants
//!
//! - The copy has an environment of its own. It sends no command, stores no value, and changes no state.
//! - A rule with a state does not report a change twice. So a change that lasts to the last skipped reading is left out
//!   if the instance itself has changed its state since.
//! - The newest reading decides whether an alarm is open. So a review clears the alarms that it raises, and leaves an
//!   open one alone.

use tidegate_base::fast_hash::FastHashSet;
use tidegate_plugin::RuleSituation;

use super::engine::RuleEngine;
use super::evaluator::Evaluated;
use super::firing::{Cause, Effect, Firing};
use super::index::InstanceKey;
use super::instance::{Instance, Review};
use super::slow_call::{CallOutput, CallRequest, SlowCall, SlowResult};
use super::state::OpenAlarm;
use super::step::{Environment, InstanceStep};
use super::triggers::Reach;
use super::waiting_steps::WaitingStep;
use crate::spec::{Action, Name};

const LOST_READINGS: &str = "skipped readings and will never evaluate them, because its plugin or expression is too slow \
                             for them; make that faster, or send fewer readings";

impl RuleEngine {
    pub(super) fn keep_for_review(&mut self, rule: &Name, skipped: Vec<WaitingStep>) {
        let running = &self.rules[rule];
        if !running.rule.actions.iter().any(Action::notifies) {
            return;
        }
        let mut instances = FastHashSet::default();
        for mut step in skipped {
            step.is_skipped = true;
            if instances.insert(step.key.instance.clone()) {
                let instance = running.instances.get(&step.key.instance);
                step.skipped_from = instance.map(|instance| Box::new(instance.state.clone()));
            }
            self.skipped.push_as(self.waiting.take_number(), step);
        }
        let mut lost = None;
        while let Some(largest) = self.skipped.largest_rule_beyond_limit() {
            lost = self.finish_review(&largest);
        }
        if let Some(key) = lost {
            self.step(&key, &[], |step| step.record_incident("too_slow", LOST_READINGS.to_owned()));
        }
    }

    /// Continues the reviews of the rules that have caught up, until each of them waits for a call.
    pub(super) fn continue_reviews(&mut self) {
        for name in self.skipped.rules() {
            while !self.waiting.has_rule(&name)
                && let Some(queue) = self.skipped.get(&name).filter(|queue| queue.progress.call.is_none())
            {
                let rule = self.rules[&name].rule.clone();
                let instance = queue.first().key.instance.clone();
                let arguments = queue.pending_arguments(&rule).cloned().map(CallRequest::Expressions);
                let Some(request) = arguments.or_else(|| self.advance_review(&name).map(CallRequest::Decision)) else {
                    self.finish_review(&name);
                    continue;
                };
                let id = self.waiting.take_number();
                if let Some(queue) = self.skipped.get_mut(&name) {
                    queue.progress.call = Some(id);
                }
                self.environment.outcome.slow_calls.push(SlowCall { rule, instance, is_review: true, id, request });
            }
        }
    }

    /// Takes the result of a call, if it is for a review.
    pub(super) fn apply_review_result(&mut self, SlowResult { rule, id, output }: &SlowResult) {
        let Some(queue) = self.skipped.get_mut(rule).filter(|queue| queue.progress.call == Some(*id)) else { return };
        queue.progress.call = None;
        match output {
            CallOutput::Expressions(results) => queue.progress.results = Some(results.clone()),
            CallOutput::Decision(decision) => {
                self.step_review(rule, |step, _| step.apply_decision(decision.clone(), false, Reach::All));
                self.finish_review(rule);
            }
        }
    }

    /// Shows a rule's first skipped reading to the copy of its instance. Returns a situation if a plugin has to decide.
    fn advance_review(&mut self, rule: &str) -> Option<RuleSituation> {
        let WaitingStep { key, stimulus, at_ms, skipped_from, .. } = self.skipped.get(rule)?.first().clone();
        if skipped_from.is_some() {
            self.end_review(&key);
        }
        if !self.reviews.contains_key(&key) {
            let running = &self.rules[rule];
            let own = running.instances.get(&key.instance)?;
            // After a restart during a review, the state from before the skipped readings is gone.
            let mut state = skipped_from.map_or_else(|| own.state.clone(), |state| *state);
            state.delayed.clear();
            let was_active = state.is_active;
            let since_ms = state.since_ms;
            let instance = Instance::new(&running.rule, own.name.clone(), own.values.clone(), state, at_ms);
            self.reviews.insert(key, Review { instance, was_active, since_ms, unreported: Vec::new() });
        }
        self.step_review(rule, |step, last_results| step.advance(stimulus, last_results)).flatten()
    }

    /// Changes the copy of an instance as of a rule's first skipped reading, and reports its alarms and events. `change`
    /// also gets the results for the last readings.
    fn step_review<T>(
        &mut self,
        rule: &str,
        change: impl FnOnce(&mut InstanceStep<'_>, &[Evaluated]) -> T,
    ) -> Option<T> {
        let queue = self.skipped.get(rule)?;
        let first = queue.first();
        let running = &self.rules[rule];
        let own = running.instances.get(&first.key.instance)?;
        let review = self.reviews.get_mut(&first.key)?;
        // The instance itself runs the plugin's timer.
        review.instance.state.plugin_wake_ms = None;
        review.instance.is_live = first.is_live;
        let mut environment = Environment::new(self.environment.calendar.clone(), self.environment.limits);
        environment.now_ms = first.at_ms;
        environment.usage.plugin_states.limits = self.environment.usage.plugin_states.limits;
        let open_alarms = review.instance.state.alarms.clone();
        let (results, last_results) = queue.results();
        let mut step = InstanceStep {
            key: &first.key,
            rule: &running.rule,
            instance: &mut review.instance,
            environment: &mut environment,
            results: &results,
            now_ms: first.at_ms,
            due_ms: first.at_ms,
            queued_row: Some(first.row.clone()),
        };
        let result = change(&mut step, &last_results);
        for mut firing in environment.outcome.firings.into_iter().filter(|firing| firing.cause != Cause::Repeat) {
            firing.effects.retain(|effect| !repeats_alarm(effect, &open_alarms));
            review.unreported.push(firing);
        }
        if review.instance.state.is_active == review.was_active {
            let fired_ms = self.environment.now_ms;
            let notifications =
                review.unreported.drain(..).filter_map(|firing| to_notifications(Firing { fired_ms, ..firing }, own));
            self.environment.outcome.firings.extend(notifications);
        }
        Some(result)
    }

    /// Removes a rule's first skipped reading, and returns its instance.
    fn finish_review(&mut self, rule: &str) -> Option<InstanceKey> {
        let key = self.skipped.pop(rule)?.key;
        if !self.skipped.has_instance(&key) {
            self.end_review(&key);
        }
        Some(key)
    }

    /// Drops the copy of an instance, and reports its last change of state unless the instance has made that too.
    fn end_review(&mut self, key: &InstanceKey) {
        let Some(review) = self.reviews.remove(key) else { return };
        let own = self.rules[&key.rule].instances.get(&key.instance);
        if let Some(own) = own.filter(|own| own.state.since_ms == review.since_ms) {
            let fired_ms = self.environment.now_ms;
            let notifications =
                review.unreported.into_iter().filter_map(|firing| to_notifications(Firing { fired_ms, ..firing }, own));
            self.environment.outcome.firings.extend(notifications);
        }
    }
}

/// A rule without a state raises its alarm at each reading, which must not become an alarm for each.
fn repeats_alarm(effect: &Effect, open_alarms: &[OpenAlarm]) -> bool {
    let Effect::Alarm { device, severity, .. } = effect else { return false };
    open_alarms.iter().any(|open| open.device == *device && open.severity >= *severity)
}

/// Reduces a firing to its events, and to the alarms that the instance does not have open.
fn to_notifications(mut firing: Firing, instance: &Instance) -> Option<Firing> {
    for effect in std::mem::take(&mut firing.effects) {
        match &effect {
            Effect::Event { .. } => firing.effects.push(effect),
            Effect::Alarm { device, kind, .. } if instance.state.alarms.iter().all(|open| open.device != *device) => {
                let clearing = Effect::ClearAlarm { device: device.clone(), kind: kind.clone() };
                firing.effects.extend([effect, clearing]);
            }
            _ => {}
        }
    }
    (!firing.effects.is_empty()).then_some(firing)
}
