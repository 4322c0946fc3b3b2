//! Runs processors, and keeps their state changes until it is known which of them will be committed.
//!
//! Processors run only on held messages and on timers. The requests of a batch succeed or fail separately, so a state
//! that several of them have changed could not be committed with them. A release is one commit. The cost is a second
//! commit per batch, and that non-persistent topics cannot have processors.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_plugin::{PluginFault, StatefulEvent, StatefulInput, StatefulOutcome};
use tidegate_store::Statement;

use super::{PipelineState, RouteOutcome, RoutedMessage};
use crate::plugin_state::{PreparedStates, SourceState, StateChanges, StateKey, StateTable};
use crate::routing_table::SubscriptionRoute;
use crate::stateful_calls::call_stateful;

/// The state changes of one batch, by subscription.
#[derive(Default)]
pub(super) struct ProcessorUpdates(BTreeMap<u64, RouteUpdates>);

struct RouteUpdates {
    route: Arc<SubscriptionRoute>,
    table: Arc<Mutex<StateTable>>,
    /// All changes, for checking the limits.
    admitted: StateChanges,
    updates: Vec<StateUpdate>,
}

struct StateUpdate {
    /// The message or timer that caused the update.
    request_index: usize,
    key: StateKey,
    state: SourceState,
    is_late: bool,
}

/// State changes whose statements are being committed.
pub(super) struct PreparedUpdates(Vec<(RouteUpdates, PreparedStates)>);

impl ProcessorUpdates {
    /// Returns the statements for the updates whose request index `is_committed` accepts.
    pub(super) fn prepare(self, is_committed: impl Fn(usize) -> bool) -> (Vec<Statement>, PreparedUpdates) {
        let (mut statements, mut prepared) = (Vec::new(), Vec::new());
        for mut route in self.0.into_values() {
            route.updates.retain(|update| is_committed(update.request_index));
            let (table, mut changes) = (route.table.lock(), StateChanges::default());
            for StateUpdate { key, state, .. } in &route.updates {
                table.stage(&mut changes, key.clone(), state.clone(), None).expect("invariant: no limits apply");
            }
            let states = table.prepare(changes, &mut statements);
            drop(table);
            prepared.push((route, states));
        }
        (statements, PreparedUpdates(prepared))
    }
}

impl PreparedUpdates {
    /// Call this after the commit.
    pub(super) fn apply(self) {
        for (RouteUpdates { route, table, updates, .. }, states) in self.0 {
            table.lock().apply(states);
            updates.iter().filter(|update| update.is_late).for_each(|late| route.transforms[late.key.0].record_late());
        }
    }
}

type ProcessorResult = Result<Arc<StatefulOutcome>, PluginFault>;

impl PipelineState {
    /// Like [`PipelineState::run_transforms`], with processors. Each message is replaced with what it results in, or
    /// stays as a dropped message if that is nothing.
    pub(super) async fn run_transforms_and_processors(&self, routed: &mut Vec<RoutedMessage>) -> ProcessorUpdates {
        let mut updates = ProcessorUpdates::default();
        for step in 0..super::max_transforms(routed) {
            self.run_transform_step(routed, step).await;
            let results = self.call_processors(routed, step, &mut updates).await;
            if !results.is_empty() {
                *routed = self.apply_results(std::mem::take(routed), step, results, &mut updates);
            }
        }
        updates
    }

    /// Returns the results by index into `routed`.
    async fn call_processors(
        &self,
        routed: &mut [RoutedMessage],
        step: usize,
        updates: &mut ProcessorUpdates,
    ) -> BTreeMap<usize, ProcessorResult> {
        let mut by_route: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for (index, routed) in routed.iter().enumerate() {
            if routed.outcome == RouteOutcome::Passed && routed.reaches(step) && routed.route.has_processor_at(step) {
                by_route.entry(routed.route.id).or_default().push(index);
            }
        }
        let (mut results, now_ms) = (BTreeMap::new(), self.topics.wall_ms());
        for (id, indexes) in by_route {
            let route = routed[indexes[0]].route.clone();
            let Some(table) = self.routes.state_table(&route.topic.tenant, id) else {
                indexes.iter().for_each(|index| routed[*index].outcome = RouteOutcome::Dropped);
                continue;
            };
            let to_input = |index: &usize| {
                let RoutedMessage { message, wake_step, .. } = &routed[*index];
                let event = wake_step.map_or_else(|| StatefulEvent::Message(message.clone()), |_| StatefulEvent::Wake);
                let state = table.lock().get(&(step, message.source.clone()));
                StatefulInput { source: message.source.clone(), state, event, now_ms }
            };
            let inputs = indexes.iter().map(to_input).collect();
            let outcomes =
                call_stateful(&self.plugins, &route.transforms[step], route.transform_canary(step), inputs, |_| Ok(()));
            results.extend(indexes.into_iter().zip(outcomes.await));
            let (admitted, route_updates) = (StateChanges::default(), Vec::new());
            updates.0.entry(id).or_insert(RouteUpdates { route, table, admitted, updates: route_updates });
        }
        results
    }

    fn apply_results(
        &self,
        routed: Vec<RoutedMessage>,
        step: usize,
        mut results: BTreeMap<usize, ProcessorResult>,
        updates: &mut ProcessorUpdates,
    ) -> Vec<RoutedMessage> {
        let (mut expanded, mut result_counts) = (Vec::with_capacity(routed.len()), HashMap::new());
        for (index, result) in &results {
            let count = result.as_ref().map_or(0, |outcome| outcome.messages.len());
            *result_counts.entry(routed[*index].request_index).or_default() += count;
        }
        let now_ms = self.topics.now_ms();
        // Sources whose later results build on a state that was rejected. Their messages are evaluated again.
        let mut outdated = HashSet::new();
        for (index, routed) in routed.into_iter().enumerate() {
            let (Some(result), Some(route)) = (results.remove(&index), updates.0.get_mut(&routed.route.id)) else {
                expanded.push(routed);
                continue;
            };
            let admitted = result.and_then(|outcome| {
                let result_count = result_counts[&routed.request_index];
                let source = (routed.route.id, routed.message.source.clone());
                if let Err(fault) = self.admit(&routed, step, &outcome, result_count, now_ms, route) {
                    routed.route.transforms[step].record_rejected_result(&fault);
                    outdated.insert(source);
                    return Err(fault);
                }
                if outdated.contains(&source) { Err(PluginFault::Stopped) } else { Ok(outcome) }
            });
            match admitted {
                Ok(outcome) if outcome.messages.is_empty() => {
                    expanded.push(RoutedMessage { outcome: RouteOutcome::Dropped, ..routed });
                }
                Ok(outcome) => expanded.extend(outcome.messages.iter().map(|message| routed.replaced_by(message))),
                Err(fault) => {
                    let must_retry = fault == PluginFault::Stopped || routed.wake_step.is_some();
                    let outcome =
                        if must_retry { RouteOutcome::Held } else { self.outcome_of_fault(&routed.route, &fault) };
                    expanded.push(RoutedMessage { outcome, fault: Some(Box::new(fault)), ..routed });
                }
            }
        }
        expanded
    }

    /// Checks the limits that span several calls, and records the new state. `result_count` is the number of messages
    /// that this step has made of the same original in total.
    fn admit(
        &self,
        routed: &RoutedMessage,
        step: usize,
        outcome: &StatefulOutcome,
        result_count: usize,
        now_ms: i64,
        route: &mut RouteUpdates,
    ) -> Result<(), PluginFault> {
        let limit = self.limits.results_per_message;
        if result_count > limit {
            let text = format!("more than {limit} results for one original message (plugins.results_per_message)");
            return Err(PluginFault::Output(text.into()));
        }
        let key = (step, routed.message.source.clone());
        let wake_ms = outcome.wake_after_ms.map(|delay| now_ms + i64::from(delay));
        let state = SourceState { bytes: outcome.state.clone(), wake_ms };
        route.table.lock().stage(&mut route.admitted, key.clone(), state.clone(), Some(self.limits.state))?;
        route.updates.push(StateUpdate { request_index: routed.request_index, key, state, is_late: outcome.is_late });
        Ok(())
    }
}
