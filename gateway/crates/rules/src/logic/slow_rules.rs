//! Lets a rule whose plugin or expression is slow fall behind, so that no other rule and no producer waits for it.
//!
//! Such a rule still takes each reading into its values at once. Only its evaluation waits, in a queue that is committed
//! with the reading. The engine returns a [`SlowCall`] for the first step of each queue, the caller makes that call
//! outside the engine, and its result comes back as an event.
//!
//! # Invariants
//!
//! - A waiting step decides with the values and the time that it was queued with. What concerns the equipment counts from
//!   the real time: delays, minimum times and desired values.
//! - A step leaves its queue in the commit of its results, so a restart neither loses nor repeats it.
//! - A delayed safe action does not wait in the queue.
//! - A rule that cannot keep up skips to the newest values of each instance. Those are always evaluated, but after
//!   `maxLate`, only harmless actions follow. The skipped readings get their alarms and events later
//!   (`skipped_readings.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tidegate_base::time::duration::format_ms;
use tidegate_plugin::{PluginFault, RuleDecision, RuleSituation, RuleTrigger};

use super::engine::RuleEngine;
use super::evaluator::{Evaluated, Evaluator};
use super::index::InstanceKey;
use super::slow_call::{CallOutput, CallRequest, SlowCall, SlowResult, SlowRun};
use super::state::InstanceState;
use super::step::InstanceStep;
use super::triggers::{Reach, Stimulus};
use super::waiting_steps::{RuleQueue, WaitingStep};
use crate::spec::{Action, Name, Rule};

/// A rule that is further behind shows a problem.
const MAX_UNREPORTED_LAG_MS: i64 = 10_000;
const SKIPPED_READINGS: &str = "skipped readings, because its plugin or expression is too slow for them; their alarms \
                                and events come late; make it faster, or send fewer readings";

impl SlowCall {
    /// Returns `None` if the sandbox has not made the call, as when it is stopping.
    pub(crate) async fn run(&self, evaluator: &mut impl Evaluator) -> Option<SlowResult> {
        let output = match &self.request {
            CallRequest::Expressions(row) => {
                CallOutput::Expressions(evaluator.evaluate(&[(self.rule.clone(), row.clone())]).await)
            }
            CallRequest::Decision(situation) => CallOutput::Decision(evaluator.decide(situation.clone()).await),
        };
        let is_stopped = match &output {
            CallOutput::Expressions(results) => results.contains(&Err(PluginFault::Stopped)),
            CallOutput::Decision(decision) => matches!(decision, Err(PluginFault::Stopped)),
        };
        (!is_stopped).then(|| SlowResult { rule: self.rule.name.clone(), id: self.id, output })
    }
}

impl SlowRun {
    /// Returns `None` if the sandbox has not made the call.
    pub(crate) async fn evaluate(self, rule: &Arc<Rule>, evaluator: &mut impl Evaluator) -> Option<Self> {
        let results = evaluator.evaluate(&[(rule.clone(), self.row.clone())]).await;
        (!results.contains(&Err(PluginFault::Stopped))).then_some(Self { results, ..self })
    }
}

impl RuleEngine {
    /// Adds the stored steps, each with its number. Call it after the rules are inserted.
    pub(crate) fn restore_waiting(&mut self, stored: &BTreeMap<u64, Bytes>) {
        for (number, bytes) in stored {
            let step = serde_json::from_slice::<WaitingStep>(bytes)
                .inspect_err(|error| tracing::error!(%error, "a stored reading of a slow rule is damaged"));
            let fits = |step: &WaitingStep| {
                let length = self.rules.get(&step.key.rule).map(|running| running.rule.row_length());
                length == Some(step.row.len()) && length == Some(step.arguments().len())
            };
            let step = step.ok().filter(fits);
            // An instance in its initial state is not stored.
            if let Some(step) = step.as_ref().filter(|step| !self.has_instance(&step.key)) {
                self.add_instance(&step.key, InstanceState::default(), false);
            }
            let is_skipped = step.as_ref().is_some_and(|step| step.is_skipped);
            let queues = if is_skipped { &mut self.skipped } else { &mut self.waiting };
            queues.restore(*number, step);
            self.waiting.continue_after(*number);
        }
    }

    /// The number and the stored form of each step that has changed since the last call.
    pub(crate) fn take_waiting_changes(&mut self) -> BTreeMap<u64, Bytes> {
        let mut changes = self.waiting.take_changes();
        changes.append(&mut self.skipped.take_changes());
        changes
    }

    /// Queues an evaluation with the instance's current values.
    pub(super) fn postpone(&mut self, key: &InstanceKey, stimulus: Stimulus, chain_length: usize) {
        let Some(waiting) = self.step(key, &[], |step| {
            step.instance.postponed_ms = Some(step.now_ms);
            let state = &step.instance.state;
            let is_safe_action_due = state.delayed.iter().any(|it| it.is_safe() && step.is_due(Some(it.due_ms())));
            if is_safe_action_due && state.overridden_ms.is_none() {
                step.run_delayed();
            }
            step.to_waiting(stimulus, chain_length)
        }) else {
            return;
        };
        self.waiting.push(waiting);
        if let Some(rule) = self.waiting.overflowing_rule() {
            self.skip_to_newest(&rule);
        }
    }

    fn skip_to_newest(&mut self, rule: &Name) {
        let skipped = self.waiting.merge(rule, self.rules[rule].rule.max_late_reading_ms);
        if let Some(first) = skipped.first() {
            self.step(&first.key, &[], |step| step.record_incident("too_slow", SKIPPED_READINGS.to_owned()));
            self.keep_for_review(rule, skipped);
        }
    }

    /// The [`WaitingStep::chain_length`] of a rule's first step.
    pub(super) fn waiting_chain_length(&self, rule: &str) -> usize {
        self.waiting.get(rule).map_or(0, |queue| queue.first().chain_length)
    }

    /// Continues a rule's first step, until that has ended or needs a call.
    pub(super) fn continue_waiting(&mut self, name: &Name) -> Option<SlowCall> {
        let rule = self.rules[name].rule.clone();
        if !self.waiting.get(name)?.has_started() {
            self.catch_up(&rule);
            let queue = self.waiting.get_mut(name)?;
            if let Some(row) = queue.pending_arguments(&rule) {
                let request = CallRequest::Expressions(row.clone());
                return self.start_call(rule, request);
            }
            queue.progress.results = Some(Vec::new());
        }
        let stimulus = self.waiting.get(name)?.first().stimulus;
        let situation = self.step_waiting(name, |step, last_results| step.advance_waiting(stimulus, last_results));
        let Some(situation) = situation.flatten() else {
            self.finish_waiting(name);
            return None;
        };
        self.waiting.get_mut(name)?.progress.trigger = Some(situation.trigger.clone());
        self.start_call(rule, CallRequest::Decision(situation))
    }

    fn start_call(&mut self, rule: Arc<Rule>, request: CallRequest) -> Option<SlowCall> {
        let id = self.waiting.take_number();
        let queue = self.waiting.get_mut(&rule.name)?;
        queue.progress.call = Some(id);
        Some(SlowCall { rule, instance: queue.first().key.instance.clone(), is_review: false, id, request })
    }

    /// Skips readings if the rule is far behind, and replaces a first step that is too old by one for the current values.
    fn catch_up(&mut self, rule: &Rule) {
        // The state of a plugin needs the readings in order, and no equipment depends on this one.
        if rule.plugin.is_some() && rule.actions.iter().all(Action::notifies) {
            return;
        }
        let now_ms = self.environment.now_ms;
        let is_older_than = |step: &WaitingStep, limit_ms: i64| step.is_outdated || now_ms - step.at_ms > limit_ms;
        if self.waiting.get(&rule.name).is_some_and(|it| is_older_than(it.first(), rule.max_late_reading_ms / 2)) {
            self.skip_to_newest(&rule.name);
        }
        let Some(first) = self.waiting.get(&rule.name).map(RuleQueue::first) else { return };
        if !is_older_than(first, rule.max_late_reading_ms) {
            return;
        }
        let WaitingStep { stimulus, chain_length, .. } = *first;
        let key = first.key.clone();
        if let Some(waiting) = self.step(&key, &[], |step| step.renew_outdated(stimulus, chain_length)) {
            self.waiting.replace_first(waiting);
        }
    }

    /// Takes the result of a call, unless an edit has made it obsolete. Returns [`WaitingStep::chain_length`].
    pub(super) fn apply_slow_result(&mut self, SlowResult { rule, id, output }: &SlowResult) -> usize {
        let Some(queue) = self.waiting.get_mut(rule).filter(|queue| queue.progress.call == Some(*id)) else { return 0 };
        let WaitingStep { is_outdated, chain_length, .. } = *queue.first();
        queue.progress.call = None;
        match (output, queue.progress.trigger.take()) {
            (CallOutput::Expressions(results), _) => queue.progress.results = Some(results.clone()),
            (CallOutput::Decision(decision), trigger) => {
                let trigger = trigger.expect("invariant: a call for a decision has a trigger");
                self.step_waiting(rule, |step, _| step.apply_late_decision(decision.clone(), &trigger, is_outdated));
                if matches!(trigger, RuleTrigger::Values(_)) {
                    self.finish_waiting(rule);
                }
            }
        }
        chain_length
    }

    /// Changes the instance of a rule's first step, as of that step's time. `change` also gets the results for the last
    /// readings.
    fn step_waiting<T>(
        &mut self,
        rule: &str,
        change: impl FnOnce(&mut InstanceStep<'_>, &[Evaluated]) -> T,
    ) -> Option<T> {
        let queue = self.waiting.get(rule)?;
        let first = queue.first();
        let WaitingStep { at_ms, is_live, .. } = *first;
        let key = first.key.clone();
        let row = first.row.clone();
        let (results, last_results) = queue.results();
        self.step(&key, &results, |step| {
            step.now_ms = at_ms.min(step.now_ms);
            step.due_ms = step.now_ms;
            step.queued_row = Some(row);
            let is_live_now = std::mem::replace(&mut step.instance.is_live, is_live);
            let result = change(step, &last_results);
            let has_ended_liveness = is_live && !step.instance.is_live;
            step.instance.is_live = is_live_now && !has_ended_liveness;
            result
        })
    }

    fn finish_waiting(&mut self, rule: &str) {
        let Some(finished) = self.waiting.pop(rule).filter(|step| !self.waiting.has_instance(&step.key)) else {
            return;
        };
        self.step(&finished.key, &[], |step| {
            step.instance.postponed_ms = None;
            // A value may have been deleted since, so that the safe state is due.
            let has_lost_a_value =
                step.row().iter().zip(&finished.row).any(|(now, then)| now.is_none() && then.is_some());
            if has_lost_a_value && step.rule.plugin.is_none() {
                step.instance.last_step_ms = None;
            }
        });
    }

    /// Removes the steps of all rules for which `change` returns `false`. It may change their times and `is_outdated`.
    pub(super) fn retain_waiting(&mut self, mut change: impl FnMut(&mut WaitingStep) -> bool) {
        for rule in self.waiting.rules() {
            self.waiting.retain(&rule, &mut change);
        }
        for rule in self.skipped.rules() {
            self.skipped.retain(&rule, &mut change);
        }
        self.reviews.retain(|key, _| self.skipped.has_instance(key));
    }

    pub(super) fn lag_problem(&self, rule: &str, now_ms: i64) -> Option<String> {
        let queue = self.waiting.get(rule)?;
        let lag_ms = now_ms - queue.first().at_ms;
        (lag_ms > MAX_UNREPORTED_LAG_MS).then(|| {
            format!(
                "is {} and {} evaluations behind, because its plugin or expression is slow; make that faster, or send \
                 fewer readings",
                format_ms(lag_ms / 1000 * 1000),
                queue.len()
            )
        })
    }
}

impl InstanceStep<'_> {
    fn to_waiting(&self, stimulus: Stimulus, chain_length: usize) -> WaitingStep {
        let row = self.row();
        let mut filled = row.clone();
        let totals = &self.instance.state.totals;
        let calendar = &self.environment.calendar;
        let has_last_readings =
            self.instance.values.fill_with_last_readings(&mut filled, self.rule, totals, calendar, self.now_ms);
        WaitingStep {
            key: self.key.clone(),
            at_ms: self.now_ms,
            stimulus,
            row,
            last_readings: has_last_readings.then_some(filled),
            is_live: self.instance.is_live,
            chain_length,
            is_outdated: false,
            is_skipped: false,
            skipped_from: None,
        }
    }

    /// The step that replaces one that has waited too long. A reading then counts as the last one of a backlog.
    fn renew_outdated(&mut self, mut stimulus: Stimulus, chain_length: usize) -> WaitingStep {
        let is_outdated = matches!(stimulus, Stimulus::Reading(_));
        if is_outdated {
            self.instance.is_live = false;
            let text = "ran only its harmless actions for a reading that had waited too long for its slow plugin or \
                        expression";
            self.record_incident("too_slow", text.to_owned());
        }
        if is_outdated && self.rule.plugin.is_none() {
            self.instance.state.has_backlog = true;
            self.instance.backlog_end_ms = self.now_ms;
            stimulus = Stimulus::Timer;
        }
        WaitingStep { is_outdated, ..self.to_waiting(stimulus, chain_length) }
    }

    /// Like [`InstanceStep::advance`]. A timer or a time of the plugin stays due in the stored state until the plugin has
    /// answered, so that a restart repeats it.
    fn advance_waiting(&mut self, stimulus: Stimulus, last_results: &[Evaluated]) -> Option<RuleSituation> {
        if matches!(stimulus, Stimulus::Reading(_)) {
            self.instance.fault = None;
        }
        let wake_ms = self.instance.state.plugin_wake_ms;
        let scheduled_ms = self.instance.state.scheduled_ms;
        let situation = self.advance(stimulus, last_results)?;
        match situation.trigger {
            RuleTrigger::Timer => self.instance.state.plugin_wake_ms = wake_ms,
            RuleTrigger::Schedule => self.instance.state.scheduled_ms = scheduled_ms,
            RuleTrigger::Values(_) => {}
        }
        Some(situation)
    }

    fn apply_late_decision(
        &mut self,
        mut decision: Result<RuleDecision, PluginFault>,
        trigger: &RuleTrigger,
        is_outdated: bool,
    ) {
        let mut reach = Reach::All;
        match trigger {
            RuleTrigger::Timer => self.instance.state.plugin_wake_ms = None,
            RuleTrigger::Schedule => {
                self.instance.state.scheduled_ms = Some(self.now_ms);
                self.instance.plan_occurrence(self.rule, &self.environment.calendar, self.now_ms);
            }
            RuleTrigger::Values(_) if is_outdated => reach = Reach::Harmless,
            RuleTrigger::Values(_) => {}
        }
        // A person has taken over during the call.
        if let (Ok(decision), Some(_)) = (&mut decision, self.instance.state.overridden_ms) {
            decision.actions.clear();
        }
        self.apply_decision(decision, matches!(trigger, RuleTrigger::Timer), reach);
    }
}
