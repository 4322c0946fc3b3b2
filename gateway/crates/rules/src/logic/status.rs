//! Describes the state of rules for users.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::reading::Quality;
use tidegate_base::time::duration;
use tidegate_base::time::timestamps::format_ms;
use tidegate_plugin::DeviceValue;
use tidegate_server::http::open_enum::OpenEnum;

use super::engine::{RuleEngine, RunningRule};
use super::index::InstanceKey;
use super::input::WrongClock;
use super::instance::Instance;
use super::reconciler::DesiredStatus;
use super::values::{MINUTE_MS, Row};
use crate::spec::{Action, Name, Rule, Trigger, ValueRef, ValueSource};

/// How long a rule shows that it has dropped or held up something.
const INCIDENT_DISPLAY_MS: i64 = 15 * MINUTE_MS;
/// How long a rule waits for the first reading of a value without `maxAge`, before that is a problem.
const FIRST_READING_TIMEOUT_MS: i64 = 24 * 60 * MINUTE_MS;

/// The state of a rule, or of one of its instances.
// A rule has the first of these states that one of its instances has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RuleState {
    /// The rule is invalid, or its evaluation has failed.
    Failed,
    /// The rule has activated, and has not cleared yet.
    Active,
    /// A manual override has suspended the rule.
    Overridden,
    /// The condition holds, but the rule has not activated yet.
    Pending,
    /// A value is unknown, or the rule has no instance yet.
    Unknown,
    /// The rule is cleared.
    Inactive,
    /// The rule has no active state, and waits for its trigger.
    Ready,
    /// The rule does not run.
    Disabled,
}

/// The state of a rule and of its instances.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RuleSummary {
    /// The state of the instance that needs attention most.
    pub state: OpenEnum<RuleState>,
    /// What keeps the rule from working as intended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The number of instances.
    pub instance_count: usize,
    /// The number of active instances.
    pub active_count: usize,
    /// The earliest timer of all instances.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_timer: Option<TimerStatus>,
    /// The first 100.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub instances: Vec<InstanceStatus>,
}

/// A timer that has not expired yet.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RuleTimer")]
pub struct TimerStatus {
    /// When it expires.
    #[schemars(extend("format" = "date-time"))]
    pub time: String,
    /// What it is for.
    pub reason: String,
}

/// A rule has one instance, or with `*`, one for each device.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "RuleInstance")]
pub struct InstanceStatus {
    /// Only for a rule with `*`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// The state of this instance.
    pub state: OpenEnum<RuleState>,
    /// When the state began.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub since: Option<String>,
    /// By alias.
    pub values: BTreeMap<String, Option<DeviceValue>>,
    /// The unknown values, as `DEVICE/VALUE`.
    #[serde(default)]
    pub missing: Vec<String>,
    /// Those that are unknown because they are stale or beyond `maxAge`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub too_old: Vec<String>,
    /// The values whose source has said that it has none, as `DEVICE/VALUE`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unavailable: Vec<String>,
    /// What `increase` and `integrate` have converted or left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<String>,
    /// Whether only a new reading can trigger it, because the values are stored, retained or late.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waits_for_reading: bool,
    /// The earliest timer of this instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_timer: Option<TimerStatus>,
}

impl RuleSummary {
    /// The status of a rule that does not run.
    pub(crate) fn without_instances(state: RuleState, problem: Option<String>) -> Self {
        Self {
            state: state.into(),
            problem,
            instance_count: 0,
            active_count: 0,
            next_timer: None,
            instances: Vec::new(),
        }
    }
}

impl TimerStatus {
    fn new((time_ms, reason): (i64, &'static str)) -> Self {
        Self { time: format_ms(time_ms), reason: reason.to_owned() }
    }
}

/// Whether values that have gone bad or too old count as problems of a rule.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outages {
    Included,
    Ignored,
}

impl RuleEngine {
    /// Lists up to `max_instances` instances, those that need attention first.
    pub(crate) fn status(&self, rule: &str, now_ms: i64, max_instances: usize) -> Option<RuleSummary> {
        let running = self.rules.get(rule)?;
        let rule = &*running.rule;
        let calendar = &self.environment.calendar;
        let row = |instance: &Instance| instance.values.row(rule, &instance.state.totals, calendar, now_ms);
        let instances = || running.instances.values();
        let next_timer = |instance: &Instance| {
            let of_reconciler = self.environment.reconciler.next_timer_of(&key_of(rule, instance));
            let of_reconciler = of_reconciler.map(|(time_ms, reason)| (time_ms.max(now_ms), reason));
            instance.next_timer(rule).into_iter().chain(of_reconciler).min()
        };
        let mut ranked: Vec<_> = instances().map(|it| (state_of(rule, it, &row(it)), it)).collect();
        ranked.sort_by_key(|&(state, instance)| (state, &instance.name));
        let listed = ranked.iter().take(max_instances);
        Some(RuleSummary {
            state: ranked.first().map_or(RuleState::Unknown, |(state, _)| *state).into(),
            problem: self.any_problem_of(running, Outages::Included, now_ms),
            instance_count: ranked.len(),
            active_count: instances().filter(|instance| instance.state.is_active).count(),
            next_timer: instances().filter_map(|instance| next_timer(instance)).min().map(TimerStatus::new),
            instances: listed
                .map(|(_, instance)| describe(rule, instance, row(instance), next_timer(instance), now_ms))
                .collect(),
        })
    }

    /// The rules that have a problem, sorted by name.
    pub(crate) fn problems(&self, now_ms: i64) -> Vec<(Name, String)> {
        let problem = |running: &RunningRule| {
            Some((running.rule.name.clone(), self.problem_of(running, Outages::Included, now_ms)?))
        };
        let mut problems: Vec<_> = self.rules.values().filter_map(problem).collect();
        problems.sort();
        problems
    }

    /// The safe commands of ended instances that do not arrive, each with the name of its rule.
    pub(crate) fn orphaned_problems(&self, now_ms: i64) -> Vec<(Name, String)> {
        self.environment.reconciler.orphaned_problems(|owner| !self.has_instance(owner), now_ms)
    }

    /// The values that rules desire of a device with this address.
    pub(crate) fn desired_values(&self, address: &str) -> Vec<DesiredStatus> {
        self.environment.reconciler.describe_device(address)
    }

    /// Whether the rule has the alarm for a command that does not reach its device.
    pub(crate) fn has_command_alarm(&self, rule: &str) -> bool {
        self.environment.reconciler.has_command_alarm(rule)
    }

    /// The values that have gone bad or too old for a rule. Empty if the rule has any other problem.
    pub(crate) fn lost_readings(&self, rule: &str, now_ms: i64) -> Vec<(ValueRef, Quality)> {
        let Some(running) = self.rules.get(rule) else { return Vec::new() };
        let rule = &*running.rule;
        if matches!(rule.trigger, Trigger::Silence { .. })
            || self.any_problem_of(running, Outages::Ignored, now_ms).is_some()
        {
            return Vec::new();
        }
        let mut lost = Vec::new();
        for instance in running.instances.values() {
            for (index, (source, quality)) in rule.sources.iter().zip(instance.values.qualities()).enumerate() {
                let ages = instance.values.age_ms(index, now_ms).zip(source.max_age_ms);
                let is_too_old = ages.is_some_and(|(age_ms, max_age_ms)| age_ms > max_age_ms);
                let quality = match quality {
                    Quality::Good if is_too_old && matches!(rule.trigger, Trigger::Condition) => Quality::Stale,
                    Quality::Good => continue,
                    bad => bad,
                };
                lost.push((source.address.for_instance(&instance.name), quality));
            }
        }
        lost
    }

    fn any_problem_of(&self, running: &RunningRule, outages: Outages, now_ms: i64) -> Option<String> {
        self.problem_of(running, outages, now_ms).or_else(|| self.site_problem_of(running, outages, now_ms))
    }

    /// What is wrong with the rule's sensors and equipment, although the rule does what it should.
    fn site_problem_of(&self, running: &RunningRule, outages: Outages, now_ms: i64) -> Option<String> {
        let rule = &*running.rule;
        let changed_target = |instance: &Instance| {
            let target = self.environment.reconciler.lasting_change(&key_of(rule, instance), now_ms);
            let target = target.filter(|_| rule.reasserts())?;
            Some(format!(
                "{target} was changed by hand, and the rule does not control it; switch it back, or give the rule `manualOverride`"
            ))
        };
        let problems = running.instances.values().filter_map(|instance| {
            let text =
                outage_problem(rule, instance, outages).or_else(|| undecided_problem(rule, instance, outages, now_ms));
            let text = text.or_else(|| changed_target(instance));
            Some(with_instance(instance, text.or_else(|| clock_problem(instance))?))
        });
        problems.min()
    }

    fn problem_of(&self, running: &RunningRule, outages: Outages, now_ms: i64) -> Option<String> {
        let is_recent = |time_ms: i64| (now_ms - time_ms).abs() < INCIDENT_DISPLAY_MS;
        if running.rule.needs_location() && !self.environment.calendar.has_location() {
            return Some("needs the site's latitude and longitude".to_owned());
        }
        if let Some(problem) = running.units.problem() {
            return Some(problem.clone());
        }
        if running.refused_ms.is_some_and(is_recent) {
            return Some("ignores some devices, because there are too many instances (rules.max_instances)".to_owned());
        }
        if let Some(problem) = self.lag_problem(&running.rule.name, now_ms) {
            return Some(problem);
        }
        // A rule that only watches all devices has not failed because one of them has, which has its own alarm.
        let is_survey = running.rule.has_wildcard() && !running.rule.actions.iter().any(Action::is_command);
        let problems = running.instances.values().filter_map(|instance| {
            let incident = instance.incident.as_ref().filter(|(time_ms, _)| is_recent(*time_ms));
            let text = instance.fault.as_ref().or(incident.map(|(_, text)| text)).cloned();
            let text = text.or_else(|| outage_problem(&running.rule, instance, outages).filter(|_| !is_survey));
            let text = text.or_else(|| lost_value_problem(&running.rule, instance));
            let text = text.or_else(|| counter_problem(instance));
            let text =
                text.or_else(|| self.environment.reconciler.problem_of(&key_of(&running.rule, instance), now_ms))?;
            Some(with_instance(instance, text))
        });
        problems.min()
    }
}

fn unavailable_values<'a>(rule: &'a Rule, instance: &'a Instance) -> impl Iterator<Item = String> + 'a {
    let sources = rule.sources.iter().zip(instance.values.qualities());
    let unavailable = sources.filter(|(_, quality)| *quality == Quality::Unavailable);
    unavailable.map(|(source, _)| source.address.for_instance(&instance.name).to_string())
}

/// A `silent` rule is there to notice such a value.
fn outage_problem(rule: &Rule, instance: &Instance, outages: Outages) -> Option<String> {
    if outages == Outages::Ignored || matches!(rule.trigger, Trigger::Silence { .. }) {
        return None;
    }
    let (source, quality) = instance.values.first_bad_value(rule)?;
    let value = source.address.for_instance(&instance.name);
    let effect = if source.is_daily() { "its total stands still" } else { "the rule cannot decide" };
    Some(format!("{value} is {quality}, so {effect}; check the sensor"))
}

/// A rule keeps its state while a value is unknown, so whatever it has switched on stays on.
fn lost_value_problem(rule: &Rule, instance: &Instance) -> Option<String> {
    if !matches!(rule.trigger, Trigger::Condition) || rule.on_unknown.is_some() {
        return None;
    }
    let address = &instance.values.first_without_reading(rule)?.address;
    // A backup from before the first reading also lacks what the rule has switched on since. A reboot rarely does.
    let may_have_switched =
        !instance.is_unfired(rule) || (instance.restored_ms.is_some() && rule.actions.iter().any(Action::is_safe));
    if !instance.state.is_active && !(may_have_switched && instance.is_stuck_without_reading(rule)) {
        return None;
    }
    let value = address.for_instance(&instance.name);
    Some(format!("{value} has no reading, so the rule cannot change its state; have the device report it"))
}

fn with_instance(instance: &Instance, text: String) -> String {
    if instance.name.is_empty() { text } else { format!("{}: {text}", instance.name) }
}

/// A rule that needs a value to decide has not had it for its `maxAge`, or has never had it.
fn undecided_problem(rule: &Rule, instance: &Instance, outages: Outages, now_ms: i64) -> Option<String> {
    if !matches!(rule.trigger, Trigger::Condition) {
        return None;
    }
    let reason = |(index, source): (usize, &ValueSource)| {
        let reason = match instance.values.age_ms(index, now_ms) {
            Some(age_ms) if outages == Outages::Included && age_ms > source.max_age_ms? => "has no recent reading",
            // A device that has only some of the values with `*` is not meant by the rule.
            None if !source.address.is_wildcard()
                && now_ms - instance.started_ms > source.max_age_ms.unwrap_or(FIRST_READING_TIMEOUT_MS) =>
            {
                "has no reading"
            }
            _ => return None,
        };
        Some(format!(
            "{} {reason}, so the rule cannot decide; check the sensor",
            source.address.for_instance(&instance.name)
        ))
    };
    rule.sources.iter().enumerate().find_map(reason)
}

fn clock_problem(instance: &Instance) -> Option<String> {
    let WrongClock { device, ahead_ms } = instance.wrong_clock.as_ref()?;
    let error = duration::format_ms(ahead_ms.abs() / 1000 * 1000);
    let direction = if *ahead_ms > 0 { "after" } else { "before" };
    Some(format!(
        "acts on readings of {device} that are dated {error} {direction} their arrival; check the clocks of the device and the gateway"
    ))
}

fn counter_problem(instance: &Instance) -> Option<String> {
    let mut totals = instance.state.totals.iter();
    let (doubt, total) = totals.find_map(|total| Some((total.problem()?, total)))?;
    Some(format!("{}: {doubt}", total.address.for_instance(&instance.name)))
}

fn total_notices(instance: &Instance, now_ms: i64) -> Vec<String> {
    let mut notices = Vec::new();
    for total in &instance.state.totals {
        let address = total.address.for_instance(&instance.name);
        notices.extend(total.notices(now_ms).map(|text| format!("{address}: {text}")));
    }
    notices
}

fn key_of(rule: &Rule, instance: &Instance) -> InstanceKey {
    InstanceKey { rule: rule.name.clone(), instance: instance.name.clone() }
}

fn state_of(rule: &Rule, instance: &Instance, row: &Row) -> RuleState {
    let state = &instance.state;
    if state.overridden_ms.is_some() {
        RuleState::Overridden
    } else if !rule.expressions().is_empty() && row.contains(&None) {
        RuleState::Unknown
    } else if instance.fault.is_some() {
        RuleState::Failed
    } else if !rule.trigger.has_state() {
        RuleState::Ready
    } else if state.is_active {
        RuleState::Active
    } else if state.is_postponed || state.true_since_ms.is_some() || state.true_count > 0 {
        RuleState::Pending
    } else {
        RuleState::Inactive
    }
}

fn describe(
    rule: &Rule,
    instance: &Instance,
    row: Row,
    next_timer: Option<(i64, &'static str)>,
    now_ms: i64,
) -> InstanceStatus {
    let state = &instance.state;
    let mut status = InstanceStatus {
        device: rule.has_wildcard().then(|| instance.name.to_string()),
        state: state_of(rule, instance, &row).into(),
        since: state.overridden_ms.or(state.true_since_ms).or(state.since_ms).map(format_ms),
        values: BTreeMap::new(),
        missing: Vec::new(),
        too_old: Vec::new(),
        unavailable: unavailable_values(rule, instance).collect(),
        notices: total_notices(instance, now_ms),
        waits_for_reading: matches!(rule.trigger, Trigger::Condition) && !instance.is_live && !row.contains(&None),
        next_timer: next_timer.map(TimerStatus::new),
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
