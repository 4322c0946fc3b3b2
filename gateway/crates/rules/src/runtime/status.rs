//! What rules show of themselves: their states, timers, problems and last firings.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;
use tidegate_base::reading::Quality;
use tidegate_core::error::ApiError;
use tidegate_server::http::problem::Problem;
use tokio::sync::MutexGuard;
use tokio::time::timeout;

use super::firing_times::FiringTimes;
use super::firings::FiringRecord;
use super::live::LiveRules;
use super::registry::Rules;
use super::rule_set::Definition;
use super::tenant::{StepState, TenantRules};
use crate::logic::{DesiredStatus, RuleState, RuleSummary};
use crate::spec::{ActionKind, Name, Rule, SafeState, Trigger, ValueRef};

const MAX_LISTED_INSTANCES: usize = 100;
/// A step can wait for a disk that hangs, which is when users need an answer most.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// A device is also requested for its values alone, which must not wait for the rules.
const DESIRED_VALUES_TIMEOUT: Duration = Duration::from_millis(250);
const NOT_LOADED: &str = "it is still starting, or waiting for the store";

/// The status of one rule.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RuleStatus {
    /// The state of the rule and of its instances.
    #[serde(flatten)]
    pub summary: RuleSummary,
    /// What the rule treats as safe.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub safe: Option<SafeState>,
    /// The units that the rule has taken from first readings, because its `units` lack them. By `DEVICE/VALUE`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub units: BTreeMap<String, String>,
    /// Present if the caller can run the rule by hand.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runnable: bool,
    /// The time of the newest firing.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub last_fired: Option<String>,
    /// Newest first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub firings: Option<Vec<FiringRecord>>,
}

/// A cause of a rule's problem that lies outside the rule.
pub enum ProblemCause {
    /// The rule has the alarm for a failed `set`.
    FailedCommand,
    /// The rule only lacks these readings.
    LostReadings(Vec<LostReading>),
}

/// A value that a rule has had, and can no longer use.
pub struct LostReading {
    /// The address of its device, as the rule has it.
    pub device: String,
    /// The name of the value.
    pub value: String,
    /// A value beyond the rule's `maxAge` is stale.
    pub quality: Quality,
}

/// A tenant's rules between two steps.
struct Snapshot<'a> {
    steps: Option<MutexGuard<'a, StepState>>,
    now_ms: i64,
    /// By rule, a problem about a lease that a device has refused.
    refused_leases: BTreeMap<String, String>,
}

impl<'a> Snapshot<'a> {
    async fn take(rules: &'a TenantRules) -> Self {
        let mut steps = timeout(STEP_TIMEOUT, rules.steps.lock()).await.ok();
        let refused_leases = match steps.as_mut().and_then(|steps| steps.live.as_mut()) {
            Some(live) => refused_leases(rules, live).await,
            None => BTreeMap::new(),
        };
        Self { steps, now_ms: rules.context.app.clock.now_ms(), refused_leases }
    }

    fn live(&self) -> Option<&LiveRules> {
        self.steps.as_ref()?.live.as_deref()
    }

    fn firings(&self, name: &str) -> impl Iterator<Item = FiringRecord> {
        self.live().into_iter().flat_map(move |live| live.states.firings(name)).map(|(_, record)| record)
    }

    fn state(&self, name: &str, definition: &Definition, max_instances: usize) -> RuleSummary {
        let running = self.live().and_then(|live| live.engine.status(name, self.now_ms, max_instances));
        let mut state = running.unwrap_or_else(|| match &definition.rule {
            _ if !definition.spec.enabled => RuleSummary::without_instances(RuleState::Disabled, None),
            Err(error) => RuleSummary::without_instances(RuleState::Failed, Some(error.to_string())),
            Ok(_) => RuleSummary::without_instances(RuleState::Unknown, Some(NOT_LOADED.to_owned())),
        });
        state.problem = state.problem.or_else(|| self.live()?.failed_actions.get(name).cloned());
        state.problem = state.problem.or_else(|| self.refused_leases.get(name).cloned());
        state
    }

    /// By rule, the failure of a safe command that has outlasted its instance, or the whole rule.
    fn orphaned_problems(&self) -> BTreeMap<Name, String> {
        self.live().into_iter().flat_map(|live| live.engine.orphaned_problems(self.now_ms)).collect()
    }

    fn status(
        &self,
        name: &str,
        definition: &Definition,
        max_instances: usize,
        orphaned: &BTreeMap<Name, String>,
    ) -> RuleStatus {
        let mut summary = self.state(name, definition, max_instances);
        summary.problem = summary.problem.or_else(|| orphaned.get(name).cloned());
        let last_fired = self.firings(name).next().map(|firing| firing.time);
        let safe = definition.rule.as_ref().ok().and_then(|rule| rule.safe_state());
        let units = definition.rule.as_ref().map(|rule| rule.first_units()).unwrap_or_default();
        RuleStatus { summary, safe, units, runnable: false, last_fired, firings: None }
    }
}

async fn refused_leases(rules: &TenantRules, live: &mut LiveRules) -> BTreeMap<String, String> {
    let inventory = &rules.context.app.inventory;
    let set = rules.committed();
    let has_lease = |name: &str| {
        let rule = set.definitions.get(name).and_then(Definition::active);
        rule.is_some_and(|rule| rule.actions.iter().any(|action| action.upkeep.lease_ms.is_some()))
    };
    let mut problems = BTreeMap::new();
    for (device, name) in rules.context.commands.refused_timers() {
        if !inventory.exists(rules.tenant(), device) {
            continue;
        }
        let desired = live.desired_values(device).await.unwrap_or_default();
        for DesiredStatus { rule, .. } in desired.into_iter().filter(|it| it.name == name && has_lease(&it.rule)) {
            let problem = format!(
                "the lease of {}/{name} has no effect, because the device refuses to start its timer; update its \
                 firmware, or remove `lease`",
                inventory.audit_name(device)
            );
            problems.insert(rule, problem);
        }
    }
    problems
}

/// Such a rule fires with every reading, so its marks in a chart would only hide those of other rules.
fn only_forwards(rule: &Rule) -> bool {
    let is_unconditional = matches!(rule.trigger, Trigger::Arrival(_)) && rule.when.is_none() && rule.plugin.is_none();
    is_unconditional
        && rule
            .actions
            .iter()
            .all(|action| matches!(action.kind, ActionKind::Publish { .. } | ActionKind::Store { .. }))
}

impl Rules {
    /// The status of each rule that exists, without its instances and firings.
    pub async fn summaries(&self, tenant: &Tenant, names: &[Name]) -> Vec<Option<RuleStatus>> {
        let Some(rules) = self.of_tenant(tenant) else { return names.iter().map(|_| None).collect() };
        let snapshot = Snapshot::take(&rules).await;
        let set = rules.committed();
        let orphaned = snapshot.orphaned_problems();
        names.iter().map(|name| Some(snapshot.status(name, set.definitions.get(name)?, 0, &orphaned))).collect()
    }

    /// The complete status of a rule, with the current results of its commands.
    pub async fn status(&self, tenant: &Tenant, name: &str) -> Result<Option<RuleStatus>, ApiError> {
        let Some(rules) = self.of_tenant(tenant) else { return Ok(None) };
        let snapshot = Snapshot::take(&rules).await;
        let set = rules.committed();
        let Some(definition) = set.definitions.get(name) else { return Ok(None) };
        let status = snapshot.status(name, definition, MAX_LISTED_INSTANCES, &snapshot.orphaned_problems());
        let mut firings: Vec<_> = snapshot.firings(name).collect();
        drop(snapshot);

        let outcomes: Vec<_> =
            firings.iter_mut().flat_map(|firing| &mut firing.actions).map(|action| &mut action.outcome).collect();
        let ids: Vec<u64> = outcomes.iter().filter_map(|outcome| outcome.command).collect();
        let mut results = self.context.commands.states(tenant, &ids).await?;
        for outcome in outcomes {
            if let Some((state, reason)) = outcome.command.take().and_then(|id| results.remove(&id)) {
                outcome.result = Some(state.into());
                outcome.reason = reason;
            }
        }
        Ok(Some(RuleStatus { firings: Some(firings), ..status }))
    }

    /// The values that rules want a device to have. `None` while the rules are busy or not loaded.
    pub async fn desired_values(&self, tenant: &Tenant, device: u64) -> Option<Vec<DesiredStatus>> {
        let Some(rules) = self.of_tenant(tenant) else { return Some(Vec::new()) };
        let mut steps = timeout(DESIRED_VALUES_TIMEOUT, rules.steps.lock()).await.ok()?;
        steps.live.as_mut()?.desired_values(device).await.ok()
    }

    /// When the rules have fired that read or set one of `values`, which are `DEVICE/VALUE` as the rules write them.
    pub async fn firing_times(
        &self,
        tenant: &Tenant,
        values: &[&str],
        range: Range<i64>,
    ) -> Result<FiringTimes, ApiError> {
        let mut times = FiringTimes::default();
        let Some(rules) = self.of_tenant(tenant) else { return Ok(times) };
        let set = rules.committed();
        for (name, definition) in &set.definitions {
            let Ok(rule) = &definition.rule else { continue };
            if only_forwards(rule) {
                continue;
            }
            let mut concerns_all_instances = false;
            let mut instances = Vec::new();
            for watched in rule.watches() {
                for value in values {
                    match value.strip_suffix(&*watched.value).and_then(|rest| rest.strip_suffix('/')) {
                        Some(device) if watched.is_wildcard() => instances.push(device),
                        device => concerns_all_instances |= device == Some(&*watched.device),
                    }
                }
            }
            if !concerns_all_instances && instances.is_empty() {
                continue;
            }
            let stored = Snapshot::take(&rules).await.live().map(|live| live.states.firing_times(name));
            let stored = stored.ok_or_else(|| Problem::unavailable("The rules are waiting for the store."))?;
            times.add(name, &stored, &range, &|instance| concerns_all_instances || instances.contains(&instance));
        }
        Ok(times)
    }

    /// The tenant, name and problem of each rule that has one, in one tenant or in all.
    pub async fn problems(&self, tenant: Option<&Tenant>) -> Vec<(Tenant, String, String)> {
        let mut problems = Vec::new();
        for rules in self.all_tenants() {
            if tenant.is_some_and(|tenant| tenant != rules.tenant()) {
                continue;
            }
            let snapshot = Snapshot::take(&rules).await;
            for (name, definition) in &rules.committed().definitions {
                if let Some(problem) = snapshot.state(name, definition, 0).problem {
                    problems.push((rules.tenant().clone(), name.to_string(), problem));
                }
            }
            let orphaned = snapshot.orphaned_problems().into_iter();
            problems.extend(orphaned.map(|(name, text)| (rules.tenant().clone(), name.to_string(), text)));
        }
        problems.sort();
        problems
    }

    /// The rules whose problems all have a cause that can raise its own alarm, by name.
    pub async fn problem_causes(&self, tenant: &Tenant) -> Vec<(String, ProblemCause)> {
        let Some(rules) = self.of_tenant(tenant) else { return Vec::new() };
        let snapshot = Snapshot::take(&rules).await;
        let Some(live) = snapshot.live() else { return Vec::new() };
        let orphaned = snapshot.orphaned_problems();
        let set = rules.committed();
        let names: BTreeSet<&str> =
            set.definitions.keys().map(|name| &**name).chain(orphaned.keys().map(|name| &**name)).collect();
        let cause_of = |name: &str| {
            if live.engine.has_command_alarm(name) {
                return Some(ProblemCause::FailedCommand);
            }
            if live.failed_actions.contains_key(name)
                || snapshot.refused_leases.contains_key(name)
                || orphaned.contains_key(name)
            {
                return None;
            }
            let readings = live.engine.lost_readings(name, snapshot.now_ms);
            let to_reading = |(address, quality): (ValueRef, Quality)| LostReading {
                device: address.device.to_string(),
                value: address.value.to_string(),
                quality,
            };
            (!readings.is_empty()).then(|| ProblemCause::LostReadings(readings.into_iter().map(to_reading).collect()))
        };
        names.into_iter().filter_map(|name| Some((name.to_owned(), cause_of(name)?))).collect()
    }
}
