//! Advances the simulated clock in steps.
//!
//! A step should have thousands of values, because each call into the sandbox has a fixed cost. But the engine returns
//! all firings of a step at once, and timers fire without values, so a step is limited in simulated time too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_core::csv_readings::Sample;
use tidegate_core::error::ApiError;
use tidegate_server::http::problem::Problem;
use tidegate_store::StoreError;

use super::report::RuleTrialReport;
use super::sample::SampleSource;
use crate::logic::{Cause, Event, Freshness, Report, RuleEngine, SandboxEvaluator, TimedEvent};
use crate::spec::{Rule, Trigger};

/// The most reports in a step, and about the most timers.
const STEP_SIZE: usize = 4_096;
/// A plugin chooses its own timers.
const ASSUMED_PLUGIN_INTERVAL_MS: i64 = 1_000;
/// The interval at which a condition on the time of day is evaluated.
const CLOCK_INTERVAL_MS: i64 = 60_000;

pub(super) struct Simulation {
    engine: RuleEngine,
    evaluator: SandboxEvaluator,
    rule: Arc<Rule>,
    source: SampleSource,
    next_sample: Option<Sample>,
    /// The inputs of the next step.
    inputs: Vec<TimedEvent>,
    /// `None` before the first step.
    now_ms: Option<i64>,
    max_step_ms: i64,
    report: RuleTrialReport,
}

impl Simulation {
    pub(super) fn new(
        mut engine: RuleEngine,
        evaluator: SandboxEvaluator,
        rule: Arc<Rule>,
        mut source: SampleSource,
        report: RuleTrialReport,
    ) -> Result<Self, StoreError> {
        engine.insert_rule(rule.clone(), Vec::new(), source.period.from_ms);
        let max_step_ms = max_step_ms(&rule, &source);
        let next_sample = source.samples.next().transpose()?;
        let mut simulation = Self {
            engine,
            evaluator,
            rule,
            source,
            next_sample,
            inputs: Vec::new(),
            now_ms: None,
            max_step_ms,
            report,
        };
        simulation.add_initial_values()?;
        Ok(simulation)
    }

    /// The rule starts as a new one does: with the latest value of each series.
    fn add_initial_values(&mut self) -> Result<(), StoreError> {
        let mut latest = BTreeMap::new();
        while let Some(sample) = self.take_sample_until(self.source.period.from_ms - 1)? {
            latest.insert(sample.series, sample);
        }
        for sample in latest.into_values() {
            self.add_input(sample, Freshness::Stored);
        }
        Ok(())
    }

    pub(super) fn is_finished(&self) -> bool {
        self.next_sample.is_none() && self.now_ms == Some(self.source.period.to_ms)
    }

    pub(super) fn percent(&self) -> i64 {
        self.now_ms.map_or(0, |now_ms| self.source.period.bucket(now_ms, 100))
    }

    pub(super) async fn step(&mut self) -> Result<(), ApiError> {
        let mut until_ms = self.step_end_ms();
        while let Some(sample) = self.take_sample_until(until_ms)? {
            let time_ms = sample.time_ms;
            self.add_input(sample, Freshness::Live);
            if self.inputs.len() >= STEP_SIZE
                && !self.next_sample.as_ref().is_some_and(|next| self.joins_last_report(next))
            {
                until_ms = time_ms;
                break;
            }
        }
        let outcome = self.engine.process(&self.inputs, until_ms, &mut self.evaluator).await;
        if outcome.is_interrupted {
            return Err(Problem::unavailable("The gateway is stopping.").into());
        }
        self.inputs.clear();
        self.now_ms = Some(until_ms);
        for firing in outcome.firings.iter().filter(|firing| firing.cause != Cause::Refresh) {
            self.report.add_firing(firing);
        }
        if !outcome.faults.is_empty() {
            let problem = self.engine.problems(until_ms).pop().map(|(_, text)| text);
            self.report.add_faults(&outcome.faults, problem);
        }
        Ok(())
    }

    /// Time in which nothing happens does not count towards the length of a step.
    fn step_end_ms(&self) -> i64 {
        let period = self.source.period;
        let Some(now_ms) = self.now_ms else { return period.from_ms };
        let next_sample_ms = self.next_sample.as_ref().map_or(period.to_ms, |sample| sample.time_ms);
        let next_event_ms = next_sample_ms.min(self.engine.next_wake_ms().unwrap_or(period.to_ms));
        period.to_ms.min(now_ms.max(next_event_ms) + self.max_step_ms)
    }

    fn take_sample_until(&mut self, until_ms: i64) -> Result<Option<Sample>, StoreError> {
        let sample = self.next_sample.take_if(|sample| sample.time_ms <= until_ms);
        if sample.is_some() {
            self.next_sample = self.source.samples.next().transpose()?;
        }
        Ok(sample)
    }

    /// Different values of one device with the same time count as one message.
    fn joins_last_report(&self, sample: &Sample) -> bool {
        let Some(TimedEvent { event: Event::Report(last), .. }) = self.inputs.last() else { return false };
        let series = &self.source.series[sample.series];
        last.time_ms == sample.time_ms
            && last.device == series.device
            && last.values.iter().all(|(name, _)| *name != series.value)
    }

    fn add_input(&mut self, sample: Sample, origin: Freshness) {
        let series = &self.source.series[sample.series];
        self.report.add_sample(series, &sample);
        let joins_last_report = self.joins_last_report(&sample);
        let value = (series.value.clone(), sample.value);
        if joins_last_report && let Some(TimedEvent { event: Event::Report(last), .. }) = self.inputs.last_mut() {
            last.values.push(value);
            return;
        }
        let time_ms = sample.time_ms;
        let report = Report::new(series.device.clone(), vec![value], time_ms, origin);
        self.inputs.push(TimedEvent { at_ms: time_ms.max(self.source.period.from_ms), event: Event::Report(report) });
    }

    pub(super) fn into_report(mut self) -> RuleTrialReport {
        if !self.is_finished() {
            self.report.end_early(self.now_ms.unwrap_or(self.source.period.from_ms));
        }
        self.report.finish(&self.rule, &self.source.series);
        self.report
    }
}

fn max_step_ms(rule: &Rule, source: &SampleSource) -> i64 {
    let every_ms = if let Trigger::Interval { every_ms } = rule.trigger { Some(every_ms) } else { None };
    let plugin_ms = rule.plugin.as_ref().map(|_| ASSUMED_PLUGIN_INTERVAL_MS);
    let interval_ms = [every_ms, rule.repeat_ms, plugin_ms].into_iter().flatten().fold(CLOCK_INTERVAL_MS, i64::min);
    let devices: BTreeSet<_> = source.series.iter().map(|series| &series.device).collect();
    interval_ms * STEP_SIZE.div_ceil(devices.len().max(1)) as i64
}
