//! One instance at one moment, with everything that it needs to decide.

use tidegate_core::site::Calendar;

use super::evaluator::Evaluated;
use super::firing::{Cause, Effect, Firing, Outcome};
use super::index::InstanceKey;
use super::instance::Instance;
use super::plugin_states::PluginStates;
use super::reconciler::Reconciler;
use super::state::{InstanceState, count_timers};
use super::values::{MINUTE_MS, Row};
use crate::spec::{ActionKind, Branch, Name, Rule};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) instances: usize,
    /// Limit on the delayed actions of all instances.
    pub(crate) timers: usize,
    /// For each instance.
    pub(crate) firings_per_minute: u32,
}

/// Whether the store takes the decisions of rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreCondition {
    Working,
    Failing,
    /// For so long that missing readings are probably a consequence.
    LongFailing,
}

/// What the states of instances use of the limits on their sum.
#[derive(Default)]
pub(super) struct SharedUsage {
    pub(crate) timers: usize,
    pub(crate) plugin_states: PluginStates,
}

impl SharedUsage {
    pub(super) fn add(&mut self, rule: &Name, state: &InstanceState) {
        self.timers += count_timers(&state.delayed);
        self.plugin_states.add(rule, &state.plugin_state);
    }

    pub(super) fn subtract(&mut self, rule: &Name, state: &InstanceState) {
        self.timers -= count_timers(&state.delayed);
        self.plugin_states.subtract(rule, &state.plugin_state);
    }
}

/// What all instances of an engine share.
pub(super) struct Environment {
    pub(crate) calendar: Calendar,
    pub(crate) store: StoreCondition,
    pub(crate) now_ms: i64,
    pub(crate) limits: Limits,
    /// During a step, this leaves out the step's instance.
    pub(crate) usage: SharedUsage,
    pub(crate) reconciler: Reconciler,
    pub(crate) outcome: Outcome,
}

impl Environment {
    pub(super) fn new(calendar: Calendar, limits: Limits) -> Self {
        Self {
            calendar,
            store: StoreCondition::Working,
            now_ms: i64::MIN,
            limits,
            usage: SharedUsage::default(),
            reconciler: Reconciler::default(),
            outcome: Outcome::default(),
        }
    }

    pub(super) fn row(&self, rule: &Rule, instance: &Instance) -> Row {
        instance.values.row(rule, &instance.state.totals, &self.calendar, self.now_ms)
    }
}

pub(super) struct InstanceStep<'a> {
    pub(crate) key: &'a InstanceKey,
    pub(crate) rule: &'a Rule,
    pub(crate) instance: &'a mut Instance,
    pub(crate) environment: &'a mut Environment,
    /// One for each of the rule's expressions, or none if they were not evaluated.
    pub(crate) results: &'a [Evaluated],
    /// Earlier than the time of the environment if the step has waited in the queue of a slow rule.
    pub(crate) now_ms: i64,
    /// When the actions that run now were due. It is earlier than `now_ms` while a missed time is handled.
    pub(crate) due_ms: i64,
    /// The values with which the step has waited in that queue.
    pub(crate) queued_row: Option<Row>,
}

impl InstanceStep<'_> {
    pub(super) fn row(&self) -> Row {
        self.queued_row.clone().unwrap_or_else(|| self.environment.row(self.rule, self.instance))
    }

    pub(super) fn is_due(&self, time_ms: Option<i64>) -> bool {
        time_ms.is_some_and(|time_ms| time_ms <= self.now_ms)
    }

    pub(super) fn is_ahead(&self, time_ms: Option<i64>) -> bool {
        time_ms > Some(self.now_ms)
    }

    pub(super) fn record_firing(&mut self, cause: Cause, branch: Branch, effects: Vec<Effect>) {
        let values = self.rule.sources.iter().zip(self.row());
        self.environment.outcome.firings.push(Firing {
            rule: self.rule.name.clone(),
            instance: self.instance.name.clone(),
            time_ms: self.now_ms,
            fired_ms: self.environment.now_ms,
            due_ms: self.due_ms,
            cause,
            branch,
            values: values.filter_map(|(source, value)| Some((source.alias.clone(), value?))).collect(),
            effects,
        });
    }

    /// Counts a problem, and shows it until the next evaluation succeeds.
    pub(super) fn record_fault(&mut self, reason: &'static str, text: String) {
        self.environment.outcome.faults.push(reason);
        self.instance.fault = Some(text);
    }

    /// Counts a problem, and shows it for a while.
    pub(super) fn record_incident(&mut self, reason: &'static str, text: String) {
        self.environment.outcome.faults.push(reason);
        self.instance.incident = Some((self.environment.now_ms, text));
    }

    /// Counts a firing, and returns whether it is within the rate limit.
    pub(super) fn admit_firing(&mut self) -> bool {
        // A computed value keeps up with its sources. A loop of such rules ends at the limit on a chain's length.
        let mut actions = self.rule.actions.iter();
        if actions.all(|action| matches!(action.kind, ActionKind::Store { .. }) && action.after_ms.is_none()) {
            return true;
        }
        if self.now_ms >= self.instance.rate_window_end_ms {
            self.instance.rate_window_end_ms = self.now_ms + MINUTE_MS;
            self.instance.rate_window_firings = 0;
        }
        let limit = self.environment.limits.firings_per_minute;
        if self.instance.rate_window_firings < limit {
            self.instance.rate_window_firings += 1;
            return true;
        }
        let text = format!(
            "reached the rate limit of {limit} firings a minute (rules.firings_per_minute); look for a loop through a \
             device, or add `until` or `cooldown`"
        );
        self.record_incident("rate_limit", text);
        false
    }
}
