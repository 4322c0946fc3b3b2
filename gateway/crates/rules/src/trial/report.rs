//! What a trial has found. Its size is limited, however long the period is.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::time::timestamps::format_ms;
use tidegate_csv::Sample;
use tidegate_server::http::json_response::to_json;

use super::chart::ChartSeries;
use super::sample::{Period, SampleSource};
use crate::logic::{Effect, Firing};
use crate::runtime::FiringRecord;
use crate::spec::{Branch, Rule, ValueRef};

const MAX_FIRINGS: usize = 1_000;
/// The size of the listed firings as JSON.
const MAX_FIRING_BYTES: usize = 1 << 20;
const MAX_READ_SERIES: usize = 12;
const MAX_WRITTEN_SERIES: usize = 4;
const ACTIVITY_BUCKETS: i64 = 500;

/// When a rule would have fired, and on which values.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TrialFindings {
    /// The start of the period.
    #[schemars(extend("format" = "date-time"))]
    pub from: String,
    /// The end of the period.
    #[schemars(extend("format" = "date-time"))]
    pub to: String,
    /// The zone of the rule's local times.
    pub time_zone: String,
    /// The number of values in the period.
    pub value_count: u64,
    /// The number of firings, including those that are not listed.
    pub firing_count: u64,
    /// Up to 1,000, oldest first.
    pub firings: Vec<FiringRecord>,
    #[serde(default)]
    series: Vec<ChartSeries>,
    /// All firings in up to 500 buckets: Unix milliseconds, and the counts of `then` and `else`.
    #[serde(default)]
    #[schemars(with = "Vec<Vec<i64>>")]
    activity: Vec<(i64, u64, u64)>,
}

/// Collects the firings, charts and faults of a trial.
pub struct RuleTrialReport {
    period: Period,
    zone_name: String,
    value_count: u64,
    firing_count: u64,
    firings: Vec<FiringRecord>,
    firing_bytes: usize,
    /// For each bucket with firings: the time of the first, and the counts of `then` and `else`.
    activity: BTreeMap<i64, (i64, u64, u64)>,
    /// By the index of the series.
    has_values: Vec<bool>,
    read_series: BTreeMap<usize, ChartSeries>,
    written_series: BTreeMap<ValueRef, ChartSeries>,
    fault_counts: BTreeMap<&'static str, u64>,
    first_problem: Option<String>,
    /// For the user: why the result may not be what they expect.
    pub warnings: Vec<String>,
}

impl RuleTrialReport {
    pub(super) fn new(source: &SampleSource, zone_name: &str) -> Self {
        Self {
            period: source.period,
            zone_name: zone_name.to_owned(),
            value_count: 0,
            firing_count: 0,
            firings: Vec::new(),
            firing_bytes: 0,
            activity: BTreeMap::new(),
            has_values: vec![false; source.series.len()],
            read_series: BTreeMap::new(),
            written_series: BTreeMap::new(),
            fault_counts: BTreeMap::new(),
            first_problem: None,
            warnings: source.warnings.clone(),
        }
    }

    pub(super) fn add_sample(&mut self, name: &ValueRef, Sample { time_ms, series, value }: &Sample) {
        let Some(value) = value else { return };
        self.value_count += u64::from(*time_ms >= self.period.from_ms);
        if !self.has_values[*series] && self.read_series.len() < MAX_READ_SERIES {
            self.read_series.insert(*series, ChartSeries::new(name.to_string(), value, false));
        }
        self.has_values[*series] = true;
        if let Some(chart) = self.read_series.get_mut(series) {
            chart.add(self.period, self.period.from_ms.max(*time_ms), value);
        }
    }

    pub(super) fn add_firing(&mut self, firing: &Firing) {
        self.firing_count += 1;
        if self.firings.len() < MAX_FIRINGS && self.firing_bytes < MAX_FIRING_BYTES {
            let record = FiringRecord::new(firing);
            self.firing_bytes += to_json(&record).len();
            self.firings.push(record);
        }
        let bucket = self.period.bucket(firing.time_ms, ACTIVITY_BUCKETS);
        let (_, then_count, else_count) = self.activity.entry(bucket).or_insert((firing.time_ms, 0, 0));
        match firing.branch {
            Branch::Then => *then_count += 1,
            Branch::Else => *else_count += 1,
        }
        for effect in &firing.effects {
            let (Effect::Set { target, to, .. } | Effect::Store { target, to, .. }) = effect else { continue };
            if self.written_series.len() < MAX_WRITTEN_SERIES && !self.written_series.contains_key(target) {
                self.written_series.insert(target.clone(), ChartSeries::new(target.to_string(), to, true));
            }
            if let Some(chart) = self.written_series.get_mut(target) {
                chart.add(self.period, firing.time_ms, to);
            }
        }
    }

    pub(super) fn add_faults(&mut self, reasons: &[&'static str], problem: Option<String>) {
        for reason in reasons {
            *self.fault_counts.entry(reason).or_default() += 1;
        }
        self.first_problem = self.first_problem.take().or(problem);
    }

    pub(super) fn end_early(&mut self, time_ms: i64) {
        self.period.to_ms = time_ms;
        let time = format_ms(time_ms);
        self.warnings
            .push(format!("the trial reached its time limit at {time}; try the rest of the period separately"));
    }

    /// Adds the warnings that explain why a rule fired less often than expected.
    pub(super) fn finish(&mut self, rule: &Rule, series: &[ValueRef]) {
        for (_, read) in rule.reads() {
            let matches =
                |name: &ValueRef| name.value == read.value && (read.is_wildcard() || name.device == read.device);
            if !series.iter().zip(&self.has_values).any(|(name, has_values)| *has_values && matches(name)) {
                self.warnings.push(format!("there are no values of {read} in this period"));
            }
        }
        self.warnings
            .extend(self.fault_counts.iter().map(|(reason, count)| format!("faults of the rule ({reason}): {count}")));
        self.warnings.extend(self.first_problem.take());
    }

    /// Without the warnings, which the caller joins with its own.
    pub fn into_findings(self) -> TrialFindings {
        TrialFindings {
            from: format_ms(self.period.from_ms),
            to: format_ms(self.period.to_ms),
            time_zone: self.zone_name,
            value_count: self.value_count,
            firing_count: self.firing_count,
            firings: self.firings,
            series: self.read_series.into_values().chain(self.written_series.into_values()).collect(),
            activity: self.activity.into_values().collect(),
        }
    }
}
