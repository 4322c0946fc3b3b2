//! Describes the state of rules for users.

use std::collections::BTreeMap;

use serde::Serialize;
use tidegate_base::time::timestamps::format_ms;
use tidegate_plugin::DeviceValue;

use super::engine::{RuleEngine, RunningRule};
use super::instance::Instance;
use super::values::{MINUTE_MS, Row};
use crate::spec::{Name, Rule, Trigger};

/// How long a rule shows that it has dropped or held up something.
const INCIDENT_DISPLAY_MS: i64 = 15 * MINUTE_MS;
/// A rule has the first of these states that one of its instances has.
const STATES: [&str; 7] = ["failed", "active", "overridden", "pending", "unknown", "inactive", "ready"];

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RuleState {
    pub(crate) state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) problem: Option<String>,
    pub(crate) instance_count: usize,
    pub(crate) active_count: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_timer: Option<TimerStatus>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) instances: Vec<InstanceStatus>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct TimerStatus {
    pub(crate) time: String,
    pub(crate) reason: &'static str,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct InstanceStatus {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) device: Option<String>,
    pub(crate) state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) since: Option<String>,
    pub(crate) values: BTreeMap<String, Option<DeviceValue>>,
    /// The unknown values, as `DEVICE/VALUE`.
    pub(crate) missing: Vec<String>,
    /// Those of `missing` that were known once.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) too_old: Vec<String>,
    /// The values are stored, retained or late, so the condition waits for a new reading.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) waits_for_reading: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_timer: Option<TimerStatus>,
}

impl RuleState {
    /// The status of a rule that does not run.
    pub(crate) fn without_instances(state: &'static str, problem: Option<String>) -> Self {
        Self { state, problem, ..Self::default() }
    }
}

impl TimerStatus {
    fn new((time_ms, reason): (i64, &'static str)) -> Self {
        Self { time: format_ms(time_ms), reason }
    }
}

impl RuleEngine {
    /// Lists up to `max_instances` instances, those that need attention first.
    pub(crate) fn status(&self, rule: &str, now_ms: i64, max_instances: usize) -> Option<RuleState> {
        let running = self.rules.get(rule)?;
        let rule = &*running.rule;
        let calendar = self.environment.calendar_if_set();
        let row = |instance: &Instance| instance.values.row(rule, &instance.state.totals, calendar, now_ms);
        let instances = || running.instances.values();
        let mut ranked: Vec<_> = instances().map(|it| (state_of(rule, it, &row(it)), it)).collect();
        ranked.sort_by_key(|&(state, instance)| (STATES.iter().position(|other| *other == state), &instance.name));
        let listed = ranked.iter().take(max_instances);
        Some(RuleState {
            state: ranked.first().map_or("unknown", |(state, _)| state),
            problem: self.problem_of(running, now_ms),
            instance_count: ranked.len(),
            active_count: instances().filter(|instance| instance.state.is_active).count(),
            next_timer: instances().filter_map(|instance| instance.next_timer(rule)).min().map(TimerStatus::new),
            instances: listed.map(|(_, instance)| describe(rule, instance, row(instance), now_ms)).collect(),
        })
    }

    /// The rules that have a problem, sorted by name.
    pub(crate) fn problems(&self, now_ms: i64) -> Vec<(Name, String)> {
        let problem = |running: &RunningRule| Some((running.rule.name.clone(), self.problem_of(running, now_ms)?));
        let mut problems: Vec<_> = self.rules.values().filter_map(problem).collect();
        problems.sort_unstable();
        problems
    }

    fn problem_of(&self, running: &RunningRule, now_ms: i64) -> Option<String> {
        let is_recent = |time_ms: i64| (now_ms - time_ms).abs() < INCIDENT_DISPLAY_MS;
        if running.rule.needs_clock() && !self.environment.is_clock_set {
            return Some("waits until the clock is set".to_owned());
        }
        if running.rule.needs_location() && !self.environment.calendar.has_location() {
            return Some("needs the site's latitude and longitude".to_owned());
        }
        if running.refused_ms.is_some_and(is_recent) {
            return Some("ignores some devices, because there are too many instances (rules.max_instances)".to_owned());
        }
        let problems = running.instances.values().filter_map(|instance| {
            let incident = instance.incident.as_ref().filter(|(time_ms, _)| is_recent(*time_ms));
            let text = instance.fault.as_ref().or(incident.map(|(_, text)| text)).cloned();
            let text = text.or_else(|| Some(format!("could not set {}", instance.state.failed.first()?)))?;
            Some(if instance.name.is_empty() { text } else { format!("{}: {text}", instance.name) })
        });
        problems.min()
    }
}

fn state_of(rule: &Rule, instance: &Instance, row: &Row) -> &'static str {
    let state = &instance.state;
    if state.overridden_ms.is_some() {
        "overridden"
    } else if !rule.expressions().is_empty() && row.contains(&None) {
        "unknown"
    } else if instance.fault.is_some() {
        "failed"
    } else if !rule.trigger.has_state() {
        "ready"
    } else if state.is_active {
        "active"
    } else if state.is_postponed || state.true_since_ms.is_some() || state.true_count > 0 {
        "pending"
    } else {
        "inactive"
    }
}

fn describe(rule: &Rule, instance: &Instance, row: Row, now_ms: i64) -> InstanceStatus {
    let state = &instance.state;
    let mut status = InstanceStatus {
        device: rule.has_wildcard().then(|| instance.name.to_string()),
        state: state_of(rule, instance, &row),
        since: state.overridden_ms.or(state.true_since_ms).or(state.since_ms).map(format_ms),
        values: BTreeMap::new(),
        missing: Vec::new(),
        too_old: Vec::new(),
        waits_for_reading: matches!(rule.trigger, Trigger::Condition) && !instance.is_live && !row.contains(&None),
        next_timer: instance.next_timer(rule).map(TimerStatus::new),
    };
    for ((source, value), expiry_ms) in rule.sources.iter().zip(row).zip(instance.values.expiry_times(rule)) {
        if value.is_none() {
            let address = source.address.for_instance(&instance.name).to_string();
            if expiry_ms.is_some_and(|expiry_ms| expiry_ms <= now_ms) {
                status.too_old.push(address.clone());
            }
            status.missing.push(address);
        }
        status.values.insert(source.alias.to_string(), value);
    }
    status
}
