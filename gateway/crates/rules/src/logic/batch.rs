//! Runs a batch of inputs and the timers between them.
//!
//! A call into the sandbox costs far more than an expression, so a first pass applies the reports to copies of the
//! values, and queues the rows that will probably be needed. The second pass decides strictly in order. A row that the
//! first pass did not prefetch, such as one with another rule's stored value, only costs a call of its own.

use std::borrow::Cow;
use std::collections::VecDeque;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_plugin::{DeviceValue, PluginFault, RuleTrigger};

use super::engine::{RuleEngine, RunningRule};
use super::evaluator::{Evaluator, ResultCache};
use super::firing::{Effect, Firing, Outcome};
use super::index::InstanceKey;
use super::input::{Event, Freshness, QualityReport, Report, TimedEvent};
use super::instance::next_multiple;
use super::slow_call::SlowRun;
use super::state::InstanceState;
use super::step::Environment;
use super::totals::DailyTotal;
use super::triggers::{Reach, Stimulus};
use super::values::{LatestValues, MINUTE_MS};
use crate::spec::{Name, Trigger, ValueRef, convert};

/// Limit on the rules in a row that trigger each other through `store`.
const MAX_CHAIN_LENGTH: usize = 16;
/// Limit on the values that indirectly triggered rules pass on for one input, because chains can branch.
const MAX_CHAINED_VALUES: usize = 50_000;
/// A condition on the time of day is evaluated each minute. This limits the minutes prefetched between two readings.
const MAX_PREFETCHED_MINUTES: usize = 60;
/// A rule that is no longer slow catches up by this many calls in each batch, and by two more for each input.
const MIN_CATCH_UP_CALLS: usize = 16;
/// A command that is later than this is dropped if a later one for its target is due too.
const MISSED_AFTER_MS: i64 = MINUTE_MS;

impl RuleEngine {
    /// Handles the inputs, which are in the order of their times, and all timers up to `until_ms`.
    pub(crate) async fn process(
        &mut self,
        inputs: &[TimedEvent],
        until_ms: i64,
        evaluator: &mut impl Evaluator,
    ) -> Outcome {
        let mut batch = EventBatch { engine: self, evaluator, cache: ResultCache::default(), followed: 0 };
        let mut remaining = inputs;
        while !remaining.is_empty() {
            let (prefetched, rest) = remaining.split_at(batch.prefetch(remaining));
            for input in prefetched {
                batch.handle(input).await;
            }
            remaining = rest;
        }
        batch.engine.fill_added_values();
        batch.run_timers(until_ms, true).await;
        batch.run_waiting(until_ms, MIN_CATCH_UP_CALLS + 2 * inputs.len()).await;
        self.continue_reviews();
        let mut outcome = std::mem::take(&mut self.environment.outcome);
        drop_superseded_commands(&mut outcome.firings);
        outcome
    }

    /// Creates the instance for a new device, and returns the instances that the report concerns.
    fn instances_for(&mut self, rule: &Name, is_wildcard: bool, report: &Report) -> Vec<InstanceKey> {
        let Some(running) = self.rules.get_mut(rule) else { return Vec::new() };
        if !running.rule.has_wildcard() {
            return running.keys(None);
        }
        let now_ms = self.environment.now_ms;
        for report in report.with_simultaneous() {
            let Some(running) = self.rules.get_mut(rule).filter(|running| running.lacks_instance_for(report)) else {
                continue;
            };
            if self.instance_count + running.rule.instance_weight() <= self.environment.limits.instances {
                let state = InstanceState { totals: running.common_totals.clone(), ..InstanceState::default() };
                self.add_instance(&InstanceKey { rule: rule.clone(), instance: report.device.clone() }, state, false);
            } else {
                running.refused_ms = Some(now_ms);
                self.environment.outcome.faults.push("instance_limit");
            }
        }
        let Some(running) = self.rules.get_mut(rule) else { return Vec::new() };
        let calendar = &self.environment.calendar;
        running.common_values.update(&running.rule, "", &mut running.common_totals, report, calendar, now_ms);
        running.common_values.mark_unavailable(&running.rule, "", report, now_ms);
        running.keys(is_wildcard.then_some(&report.device))
    }

    /// Like [`Report::in_units_of`], and updates the rule's problem.
    fn convert_for<'a>(&mut self, rule: &Name, report: &'a Report) -> Cow<'a, Report> {
        let Some(running) = self.rules.get_mut(rule) else { return Cow::Borrowed(report) };
        let converted = report.in_units_of(&running.rule);
        if matches!(converted, Cow::Owned(_)) || running.units.problem().is_some() {
            report.with_simultaneous().for_each(|report| running.units.note(&running.rule, report));
        }
        converted
    }

    /// Adds the rule's first units to the state of this instance, unless another has them already.
    fn save_first_units(&mut self, key: &InstanceKey) {
        let Some(running) = self.rules.get_mut(&key.rule) else { return };
        let count = running.rule.first_unit_count();
        if count > running.units.saved_count {
            running.units.saved_count = count;
            self.step(key, &[], |step| step.instance.state.first_units = step.rule.first_units());
        }
    }

    fn announce_manual_set(&mut self, command: &Report) {
        self.suspend_for(command, None);
        self.environment.reconciler.on_manual_set(command, self.environment.now_ms);
    }

    /// Notifies the instances with `manualOverride` of a `set` of their target.
    fn announce_set(&mut self, target: &ValueRef, to: &DeviceValue, unit: Option<&str>, timeout_ms: Option<i64>) {
        self.environment.reconciler.on_rule_set(target, to);
        let mut watchers = Vec::new();
        for (rule, is_wildcard) in self.index.get(&target.device, &target.value) {
            let running = &self.rules[rule];
            if running.rule.override_ms.is_some() {
                watchers.extend(running.keys(is_wildcard.then_some(&target.device)));
            }
        }
        for watcher in watchers {
            let Some(to) = convert(to, unit, self.rules[&watcher.rule].rule.unit_of(target).map(|own| &**own)) else {
                continue;
            };
            self.step(&watcher, &[], |step| step.expect_command(target, &to, timeout_ms));
        }
    }
}

/// After downtime, the "on" and the "off" of one target can both be due. Sending both would make a relay click.
fn drop_superseded_commands(firings: &mut [Firing]) {
    let is_missed = |firing: &Firing| firing.time_ms - firing.due_ms > MISSED_AFTER_MS;
    if !firings.iter().any(is_missed) {
        return;
    }
    let mut latest_ms = FastHashMap::default();
    for firing in firings.iter() {
        for target in firing.effects.iter().filter_map(Effect::target) {
            let time_ms = latest_ms.entry((firing.time_ms, target)).or_insert(firing.due_ms);
            *time_ms = firing.due_ms.max(*time_ms);
        }
    }
    for firing in firings.iter_mut().filter(|firing| is_missed(firing)) {
        let Firing { effects, time_ms, due_ms, .. } = firing;
        effects.retain(|effect| effect.target().is_none_or(|target| latest_ms[&(*time_ms, target)] == *due_ms));
    }
}

impl RunningRule {
    fn lacks_instance_for(&self, report: &Report) -> bool {
        let is_reported = |address: &ValueRef| report.value_of(address, &report.device).is_some();
        self.rule.reads().any(|(_, address)| address.is_wildcard() && is_reported(address))
            && !self.instances.contains_key(&report.device)
    }
}

/// The first pass's copy of an instance's values.
struct Forecast {
    values: LatestValues,
    totals: Vec<DailyTotal>,
    time_ms: i64,
}

/// A stored value that other rules read, with the instance that stored it.
struct ChainedValue {
    report: Report,
    source: InstanceKey,
    chain_length: usize,
}

struct EventBatch<'a, E> {
    engine: &'a mut RuleEngine,
    evaluator: &'a mut E,
    cache: ResultCache,
    /// The number of firings whose consequences for other rules have been handled.
    followed: usize,
}

impl<E: Evaluator> EventBatch<'_, E> {
    /// The first pass. Returns for how many inputs the cache has space, which is at least one.
    fn prefetch(&mut self, inputs: &[TimedEvent]) -> usize {
        self.cache = ResultCache::default();
        let mut forecasts = FastHashMap::default();
        for (index, input) in inputs.iter().enumerate() {
            if let Event::Report(report) = &input.event {
                for (rule, is_wildcard) in report.find_rules(&self.engine.index) {
                    self.prefetch_rule(&mut forecasts, &rule, is_wildcard, report, input.at_ms);
                }
            }
            if self.cache.is_full() {
                return index + 1;
            }
        }
        inputs.len()
    }

    fn prefetch_rule(
        &mut self,
        forecasts: &mut FastHashMap<InstanceKey, Forecast>,
        rule: &Name,
        is_wildcard: bool,
        report: &Report,
        now_ms: i64,
    ) {
        let environment = &self.engine.environment;
        let running = &self.engine.rules[rule];
        let rule = &running.rule;
        if self.engine.waiting.has_rule(&rule.name) || self.evaluator.is_slow(rule) {
            return;
        }
        let report = &*report.in_units_of(rule);
        let mut prefetch_instance = |name: &Name| {
            if rule.expressions().is_empty() || self.cache.is_full() {
                return;
            }
            let key = InstanceKey { rule: rule.name.clone(), instance: name.clone() };
            let Forecast { values, totals, time_ms } = forecasts.entry(key).or_insert_with(|| {
                let own = running.instances.get(name).map(|instance| (&instance.values, &instance.state.totals));
                let (values, totals) = own.unwrap_or((&running.common_values, &running.common_totals));
                Forecast { values: values.clone(), totals: totals.clone(), time_ms: environment.now_ms }
            });
            let changes_with_time = rule.reads_clock || totals.iter().any(|total| total.is_running(now_ms));
            if changes_with_time && matches!(rule.trigger, Trigger::Condition) {
                let minutes = (next_multiple(*time_ms, MINUTE_MS)..=now_ms).step_by(MINUTE_MS as usize);
                for minute_ms in minutes.take(MAX_PREFETCHED_MINUTES) {
                    self.cache.request(rule, &values.row(rule, totals, &environment.calendar, minute_ms));
                }
                *time_ms = now_ms;
            }
            let arrivals = values.update(rule, name, totals, report, &environment.calendar, now_ms);
            let is_frequent = matches!(rule.trigger, Trigger::Interval { .. });
            if report.origin == Freshness::Live && (is_frequent || arrivals.can_trigger(rule)) {
                let mut row = values.row(rule, totals, &environment.calendar, now_ms);
                values.fill_with_last_readings(&mut row, rule, totals, &environment.calendar, now_ms);
                self.cache.request(rule, &row);
            }
        };
        if is_wildcard {
            prefetch_instance(&report.device);
        } else {
            running.instances.keys().for_each(prefetch_instance);
        }
    }

    async fn handle(&mut self, input: &TimedEvent) {
        match &input.event {
            // Timers that are overdue after a start need the stored values.
            Event::Report(Report { origin: Freshness::Stored, .. })
            | Event::Quality(QualityReport { is_stored: true, .. })
            | Event::Started { .. } => {}
            // The person's command is already queued, and a repetition that is due would replace it.
            Event::ManualSet(_) => self.run_timers(input.at_ms, false).await,
            _ => self.run_timers(input.at_ms, true).await,
        }
        self.engine.advance_time(input.at_ms);
        let mut chained = VecDeque::new();
        match &input.event {
            Event::Report(report) => {
                self.deliver(report, 0, &mut chained).await;
                // This follows the rules' own reaction to the report, which may make a retry obsolete.
                for report in report.with_simultaneous() {
                    self.engine.environment.reconciler.on_report(report, self.engine.environment.now_ms);
                }
            }
            Event::Quality(report) => {
                for key in self.engine.instances_for_quality(report) {
                    if let Some(stimulus) = self.engine.step(&key, &[], |step| step.observe_quality(report)).flatten() {
                        self.evaluate(&key, stimulus, 0).await;
                    }
                }
            }
            Event::CommandFinished(finished) => {
                self.engine.environment.reconciler.on_result(finished, self.engine.environment.now_ms);
                self.engine.step(&finished.owner, &[], |step| {
                    if finished.casts_doubt_on_readings() {
                        step.await_live_reading();
                    }
                    step.confirm_state_if_current();
                });
            }
            Event::Started { doubt, is_clock_trusted } => self.engine.review_after_start(*doubt, *is_clock_trusted),
            Event::ManualSet(command) => self.engine.announce_manual_set(command),
            Event::Run { rule, devices, evaluated } => self.run_by_hand(rule, devices, evaluated.as_deref()).await,
            Event::TargetsClosing(targets) => self.engine.secure_targets(targets),
            Event::TargetsReopened => self.restore_secured().await,
            Event::SlowCallFinished(result) => {
                self.engine.apply_review_result(result);
                let chain_length = self.engine.apply_slow_result(result);
                self.follow_firings(chain_length, &mut chained);
            }
            Event::AlarmCleared(alarm) => self.engine.plan_alarm_return(alarm),
            Event::Acknowledged { rule, instance } => {
                let key = InstanceKey { rule: rule.clone(), instance: instance.clone() };
                self.engine.step(&key, &[], |step| {
                    step.acknowledge();
                });
            }
        }
        self.engine.record_interventions();
        self.run_chain(chained).await;
    }

    /// The timers of instances go first, because what a rule decides now replaces what it has desired before.
    async fn run_timers(&mut self, until_ms: i64, may_resend: bool) {
        loop {
            let engine = &mut *self.engine;
            let resend_ms = engine.environment.reconciler.table.next_timer().map(|(time_ms, _)| *time_ms);
            let resend_ms = resend_ms.map(|time_ms| time_ms.max(engine.environment.now_ms));
            let resend_ms =
                resend_ms.filter(|time_ms| may_resend && *time_ms <= until_ms.max(engine.environment.now_ms));
            let limit_ms = resend_ms.unwrap_or(until_ms);
            if let Some((time_ms, _, key)) = engine.timers.first().filter(|timer| timer.0 <= limit_ms).cloned() {
                engine.advance_time(time_ms);
                self.evaluate(&key, Stimulus::Timer, 0).await;
            } else if let Some(time_ms) = resend_ms {
                engine.advance_time(time_ms);
                let is_stored = engine.environment.is_stored();
                engine.environment.reconciler.run_next_timer(is_stored, time_ms);
                engine.record_interventions();
            } else {
                return;
            }
            self.run_chain(VecDeque::new()).await;
        }
    }

    /// Continues the waiting steps, until each rule that has some waits for a call. Makes up to `max_calls` calls itself,
    /// for rules that are no longer slow.
    async fn run_waiting(&mut self, until_ms: i64, mut max_calls: usize) {
        while let Some(rule) = self.engine.waiting.next_idle_rule() {
            self.engine.advance_time(until_ms);
            let chain_length = self.engine.waiting_chain_length(&rule);
            if let Some(call) = self.engine.continue_waiting(&rule) {
                if max_calls > 0
                    && !self.evaluator.is_slow(&call.rule)
                    && let Some(result) = call.run(self.evaluator).await
                {
                    max_calls -= 1;
                    self.engine.apply_slow_result(&result);
                } else {
                    self.engine.environment.outcome.slow_calls.push(call);
                }
            }
            let mut chained = VecDeque::new();
            self.follow_firings(chain_length, &mut chained);
            self.run_chain(chained).await;
            self.run_timers(until_ms, true).await;
        }
    }

    async fn deliver(&mut self, report: &Report, chain_length: usize, chained: &mut VecDeque<ChainedValue>) {
        for (rule, is_wildcard) in report.find_rules(&self.engine.index) {
            let report = &*self.engine.convert_for(&rule, report);
            for key in self.engine.instances_for(&rule, is_wildcard, report) {
                self.engine.save_first_units(&key);
                if let Some(stimulus) = self.engine.step(&key, &[], |step| step.observe(report)).flatten() {
                    self.evaluate(&key, stimulus, chain_length).await;
                    self.follow_firings(chain_length, chained);
                }
            }
        }
    }

    async fn evaluate(&mut self, key: &InstanceKey, stimulus: Stimulus, chain_length: usize) {
        let engine = &mut *self.engine;
        let running = &engine.rules[&key.rule];
        if engine.waiting.has_rule(&key.rule) || self.evaluator.is_slow(&running.rule) {
            return engine.postpone(key, stimulus, chain_length);
        }
        let instance = &running.instances[&key.instance];
        let Environment { calendar, now_ms, .. } = &engine.environment;
        let mut row = engine.environment.row(&running.rule, instance);
        let has_last_readings =
            instance.values.fill_with_last_readings(&mut row, &running.rule, &instance.state.totals, calendar, *now_ms);
        let results = self.cache.get(&running.rule, &row, self.evaluator).await;
        if results.contains(&Err(PluginFault::Stopped)) {
            if self.evaluator.is_slow(&running.rule) {
                return engine.postpone(key, stimulus, chain_length);
            }
            engine.environment.outcome.is_interrupted = true;
        }
        let (results, last_results) = if has_last_readings { (&[][..], results) } else { (results, &[][..]) };
        while let Some(situation) = engine.step(key, results, |step| step.advance(stimulus, last_results)).flatten() {
            let was_timer = matches!(situation.trigger, RuleTrigger::Timer);
            let is_last = matches!(situation.trigger, RuleTrigger::Values(_));
            let decision = self.evaluator.decide(situation).await;
            engine.environment.outcome.is_interrupted |= matches!(decision, Err(PluginFault::Stopped));
            engine.step(key, results, |step| step.apply_decision(decision, was_timer, Reach::All));
            if is_last {
                break;
            }
        }
    }

    async fn restore_secured(&mut self) {
        for key in self.engine.secured_instances() {
            self.evaluate(&key, Stimulus::Timer, 0).await;
        }
        // These have had no live reading since a restart or an edit.
        for key in self.engine.secured_instances() {
            self.evaluate(&key, Stimulus::Restoration, 0).await;
        }
    }

    async fn run_by_hand(&mut self, rule: &Name, devices: &[Vec<Name>], evaluated: Option<&SlowRun>) {
        let key = InstanceKey { rule: rule.clone(), instance: Name::default() };
        let engine = &mut *self.engine;
        if let Some(SlowRun { row, results }) = evaluated {
            engine.environment.outcome.run_refusal = engine.run_by_hand(&key, devices, row, results).err();
            return;
        }
        let Some(running) = engine.rules.get(rule) else { return };
        let Some(instance) = running.instances.get(&key.instance) else { return };
        let row = engine.environment.row(&running.rule, instance);
        if row.contains(&None) || !self.evaluator.is_slow(&running.rule) {
            let results = self.cache.get(&running.rule, &row, self.evaluator).await;
            if !results.contains(&Err(PluginFault::Stopped)) {
                engine.environment.outcome.run_refusal = engine.run_by_hand(&key, devices, &row, results).err();
                return;
            }
        }
        engine.environment.outcome.slow_run = Some(SlowRun { row, results: Vec::new() });
    }

    /// Announces the commands of the new firings, and queues their stored values for the rules that read them.
    fn follow_firings(&mut self, chain_length: usize, chained: &mut VecDeque<ChainedValue>) {
        let engine = &mut *self.engine;
        while let Some(firing) = engine.environment.outcome.firings.get(self.followed) {
            self.followed += 1;
            let key = InstanceKey { rule: firing.rule.clone(), instance: firing.instance.clone() };
            let time_ms = firing.time_ms;
            for effect in firing.effects.clone() {
                match effect {
                    Effect::Set { target, to, unit, timeout_ms, .. } => {
                        engine.announce_set(&target, &to, unit.as_deref(), timeout_ms);
                    }
                    Effect::Store { target: ValueRef { device, value }, to, unit } if engine.wants(&device, &value) => {
                        let report =
                            Report::new(device, vec![(value, to)], time_ms, Freshness::Live).with_unit(unit.as_deref());
                        chained.push_back(ChainedValue { report, source: key.clone(), chain_length: chain_length + 1 });
                    }
                    _ => {}
                }
            }
        }
    }

    async fn run_chain(&mut self, mut chained: VecDeque<ChainedValue>) {
        self.follow_firings(0, &mut chained);
        let mut passed_on = 0;
        while let Some(ChainedValue { report, source, chain_length }) = chained.pop_front() {
            if chain_length < MAX_CHAIN_LENGTH && passed_on < MAX_CHAINED_VALUES {
                let waiting = chained.len();
                self.deliver(&report, chain_length, &mut chained).await;
                passed_on += chained.len() - waiting;
            } else {
                let text = "its stored value triggered no further rules, because the chain of rules is too long";
                self.engine.step(&source, &[], |step| step.record_incident("chain_limit", text.to_owned()));
            }
        }
    }
}
