//! Advances the simulated clock in steps.
//!
//! A step should have thousands of values, because each call into the sandbox has a fixed cost. But the engine returns
//! all firings of a step at once, and timers fire without values, so a step is limited in simulated time too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_core::error::ApiError;
use tidegate_core::reported::OwnedReading;
use tidegate_csv::Sample;
use tidegate_server::http::problem::Problem;
use tidegate_store::StoreError;

use super::quality::TrialQuality;
use super::report::RuleTrialReport;
use super::sample::SampleSource;
use crate::logic::{Cause, CountedTotals, Event, Freshness, Report, RuleEngine, SandboxEvaluator, TimedEvent};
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
    quality: TrialQuality,
    /// For each series, whether the rule reads it without `*`.
    is_named: Vec<bool>,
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
        let is_named = source.series.iter().map(|name| rule.reads().any(|(_, read)| read == name)).collect();
        let next_sample = source.samples.next().transpose()?;
        let mut simulation = Self {
            quality: TrialQuality::new(&source.series, &source.expiries),
            engine,
            evaluator,
            rule,
            source,
            is_named,
            next_sample,
            inputs: Vec::new(),
            now_ms: None,
            max_step_ms,
            report,
        };
        simulation.add_initial_values()?;
        Ok(simulation)
    }

    /// The rule starts as a new one does: with the last good value of each series, which may be unavailable by now.
    fn add_initial_values(&mut self) -> Result<(), StoreError> {
        let mut latest: BTreeMap<usize, Vec<Sample>> = BTreeMap::new();
        while let Some(sample) = self.take_sample_until(self.source.period.from_ms - 1)? {
            if sample.value.is_some() {
                // This reading already comes from the hardware that the earlier changes have brought.
                self.source
                    .hardware_changes
                    .retain(|(time_ms, series)| *series != sample.series || *time_ms > sample.time_ms);
            }
            self.quality.add(&sample);
            let row = latest.entry(sample.series).or_default();
            row.retain(|earlier| earlier.value.is_some() && sample.value.is_none());
            row.push(sample);
        }
        for row in latest.into_values() {
            self.add_row(row, Freshness::Stored);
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
        self.apply_hardware_changes();
        let mut until_ms = self.step_end_ms();
        let mut report_count = 0;
        while let Some(sample) = self.take_sample_until(until_ms)? {
            let time_ms = sample.time_ms;
            let row = self.take_row(sample)?;
            self.quality.advance(self.source.period.from_ms, time_ms - 1, &mut self.inputs);
            row.iter().for_each(|sample| self.quality.add(sample));
            report_count += self.add_row(row, Freshness::Live);
            if report_count >= STEP_SIZE {
                until_ms = time_ms;
                break;
            }
        }
        self.quality.advance(self.source.period.from_ms, until_ms, &mut self.inputs);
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
        let last_of_hardware_ms = self.source.hardware_changes.front().map_or(i64::MAX, |(time_ms, _)| time_ms - 1);
        period.to_ms.min(now_ms.max(next_event_ms) + self.max_step_ms).min(last_of_hardware_ms)
    }

    /// Applies the changes that precede the next sample, once the engine has the initial values.
    fn apply_hardware_changes(&mut self) {
        if self.now_ms.is_none() {
            return;
        }
        let next_ms = self.next_sample.as_ref().map_or(i64::MAX, |sample| sample.time_ms);
        while let Some((_, series)) = self.source.hardware_changes.pop_front_if(|(time_ms, _)| *time_ms <= next_ms) {
            let name = &self.source.series[series];
            self.engine.start_new_baselines(|device, value| device == &*name.device && value == &*name.value);
        }
    }

    fn take_sample_until(&mut self, until_ms: i64) -> Result<Option<Sample>, StoreError> {
        let sample = self.next_sample.take_if(|sample| sample.time_ms <= until_ms);
        if sample.is_some() {
            self.next_sample = self.source.samples.next().transpose()?;
        }
        Ok(sample)
    }

    /// Takes the samples that arrive together with `first`: those with its time, until a series repeats.
    fn take_row(&mut self, first: Sample) -> Result<Vec<Sample>, StoreError> {
        let time_ms = first.time_ms;
        let mut series = BTreeSet::from([first.series]);
        let mut row = vec![first];
        while self.next_sample.as_ref().is_some_and(|next| next.time_ms == time_ms && series.insert(next.series)) {
            row.extend(self.take_sample_until(time_ms)?);
        }
        Ok(row)
    }

    /// Returns the number of devices in the row.
    fn add_row(&mut self, mut row: Vec<Sample>, origin: Freshness) -> usize {
        let names = &self.source.series;
        row.sort_by_key(|sample| &names[sample.series]);
        let mut reports: Vec<Report> = Vec::new();
        let mut named_device = None;
        for sample in row {
            let name = &names[sample.series];
            self.report.add_sample(name, &sample);
            let reading = OwnedReading { name: name.value.clone(), value: sample.value, unit: None };
            match reports.last_mut().filter(|last| last.device == name.device) {
                Some(last) => last.readings.push(reading),
                None => {
                    let empty = Report::new(name.device.clone(), Vec::new(), sample.time_ms, origin);
                    reports.push(Report { readings: vec![reading], ..empty });
                }
            }
            if self.is_named[sample.series] {
                named_device = Some(reports.len() - 1);
            }
        }
        let device_count = reports.len();
        // A value that the rule names reaches all its instances, and takes the others along. Without one, each device
        // only concerns its own instance.
        if let Some(index) = named_device.filter(|_| device_count > 1) {
            let report = reports.remove(index);
            reports = vec![Report { simultaneous: reports, ..report }];
        }
        for report in reports {
            let at_ms = report.time_ms.max(self.source.period.from_ms);
            self.inputs.push(TimedEvent { at_ms, event: Event::Report(report) });
        }
        device_count
    }

    pub(super) fn into_totals(self) -> CountedTotals {
        self.engine.counted_totals(&self.rule.name)
    }

    pub(super) fn into_report(mut self) -> RuleTrialReport {
        if !self.is_finished() {
            self.report.end_early(self.now_ms.unwrap_or(self.source.period.from_ms));
        }
        self.report.finish(&self.rule, &self.source.series);
        if let Some(series) = self.source.inconvertible_series.lock().first() {
            let value = &self.source.series[*series];
            let warning = format!("{value} has readings that cannot be converted to the rule's unit, and are left out");
            self.report.warnings.push(warning);
        }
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
