//! Runs processors.
//!
//! Processors run only on held messages and on timers, because a result that they emit later cannot be refused together
//! with its request. The cost is a second commit per batch, and that non-persistent topics cannot have processors.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tidegate_base::message::SourceId;
use tidegate_plugin::{
    PluginFault, PluginInstance, StateStore as _, StatefulEvent, StatefulInput, StatefulOutcome, World,
};

use super::evaluation::{Evaluation, StatefulStep, Transactions};
use super::{PipelineState, RouteOutcome, RoutedMessage};
use crate::plugin_state::SourceState;
use crate::stateful_calls::call_stateful;
use crate::subscription_state::{CallStore, StateScope};

type ProcessorResult = Result<Arc<StatefulOutcome>, PluginFault>;

/// The calls of one route's processor in one batch.
struct ProcessorRun<'a> {
    pipeline: &'a PipelineState,
    step: usize,
    /// How many messages this step has made of each original.
    result_counts: HashMap<usize, usize>,
    /// The results by index into the routed messages. A message has none if its subscription has been deleted.
    results: &'a mut HashMap<usize, Option<ProcessorResult>>,
}

impl PipelineState {
    /// Runs the processor at `step` of each route that has one there. Returns whether any has failed.
    pub(super) async fn run_processor_step(&self, evaluation: &mut Evaluation, step: usize) -> bool {
        let Evaluation { routed, transactions, .. } = evaluation;
        let mut by_route: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for (index, routed) in routed.iter().enumerate() {
            if routed.outcome == RouteOutcome::Passed && routed.reaches(step) && routed.route.has_processor_at(step) {
                by_route.entry(routed.route.id).or_default().push(index);
            }
        }
        if by_route.is_empty() {
            return false;
        }
        let mut results = HashMap::new();
        for indexes in by_route.into_values() {
            let route = &routed[indexes[0]].route;
            let canary = route.transform_canary(step).map(|canary| &canary.instance);
            // A call's changes to keys are only known with its result, and the next message must see them.
            let uses_keys = route.transforms[step].uses_store() || canary.is_some_and(PluginInstance::uses_store);
            let mut run = ProcessorRun { pipeline: self, step, result_counts: HashMap::new(), results: &mut results };
            for indexes in indexes.chunks(if uses_keys { 1 } else { indexes.len() }) {
                run.call(routed, indexes, transactions).await;
            }
        }
        let has_faults = results.values().any(|result| matches!(result, Some(Err(_))));
        *routed = self.apply_results(std::mem::take(routed), results);
        has_faults
    }

    fn apply_results(
        &self,
        routed: Vec<RoutedMessage>,
        mut results: HashMap<usize, Option<ProcessorResult>>,
    ) -> Vec<RoutedMessage> {
        let mut expanded = Vec::with_capacity(routed.len());
        for (index, mut routed) in routed.into_iter().enumerate() {
            match results.remove(&index) {
                None => {}
                Some(Some(Ok(outcome))) if !outcome.messages.is_empty() => {
                    expanded.extend(outcome.messages.iter().map(|message| routed.replaced_by(message)));
                    continue;
                }
                Some(None | Some(Ok(_))) => routed.outcome = RouteOutcome::Dropped,
                Some(Some(Err(fault))) if fault == PluginFault::Stopped || routed.wake_step.is_some() => {
                    routed.outcome = RouteOutcome::Held;
                    routed.fault = Some(Box::new(fault));
                }
                Some(Some(Err(fault))) => self.apply_fault(&mut routed, fault),
            }
            expanded.push(routed);
        }
        expanded
    }
}

impl ProcessorRun<'_> {
    async fn call(&mut self, routed: &[RoutedMessage], indexes: &[usize], transactions: &mut Transactions) {
        let messages = || indexes.iter().map(|index| &routed[*index]);
        let route = &routed[indexes[0]].route;
        let processor = &route.transforms[self.step];
        let step =
            StatefulStep { world: World::Transform, step: self.step, scope: StateScope::of_processor(self.step) };
        let Some(store) = self.pipeline.call_store(processor, step, messages(), transactions).map(Arc::new) else {
            self.results.extend(indexes.iter().map(|index| (*index, None)));
            return;
        };
        let wall_ms = self.pipeline.topics.wall_ms();
        let to_input = |(position, routed): (usize, &RoutedMessage)| {
            let RoutedMessage { message, wake_step, .. } = routed;
            let now_ms = transactions.replay_time_ms(routed).unwrap_or(wall_ms);
            let event = wake_step.map_or_else(|| StatefulEvent::Message(message.clone()), |_| StatefulEvent::Wake);
            let state = store.source_state(position, &message.source);
            StatefulInput { source: message.source.clone(), state, event, now_ms }
        };
        let inputs = messages().enumerate().map(to_input).collect();
        let current = processor.clone().with_store(store.clone());
        let canary = route.transform_canary(self.step);
        let results = call_stateful(&self.pipeline.plugins, &current, canary, inputs, |_| Ok(())).await;
        for (routed, result) in messages().zip(&results) {
            *self.result_counts.entry(routed.number).or_default() +=
                result.as_ref().map_or(0, |outcome| outcome.messages.len());
        }
        // Sources whose later results build on a state that was rejected, with the original that caused it.
        let mut outdated: HashMap<SourceId, (usize, PluginFault)> = HashMap::new();
        for (position, (index, result)) in indexes.iter().zip(results).enumerate() {
            let routed = &routed[*index];
            let result = result.and_then(|outcome| {
                match outdated.get(&routed.message.source) {
                    // A retry starts from the original, and would end here again.
                    Some((number, fault)) if *number == routed.number => return Err(fault.clone()),
                    Some(_) => return Err(PluginFault::Stopped),
                    None => {}
                }
                if let Err(fault) = self.admit(&store, position, routed, &outcome) {
                    processor.record_rejected_result(&fault);
                    outdated.insert(routed.message.source.clone(), (routed.number, fault.clone()));
                    return Err(fault);
                }
                Ok(outcome)
            });
            self.results.insert(*index, Some(result));
        }
    }

    /// Checks the limits that span several calls, and records the new state.
    fn admit(
        &self,
        store: &CallStore,
        position: usize,
        routed: &RoutedMessage,
        outcome: &StatefulOutcome,
    ) -> Result<(), PluginFault> {
        let limit = self.pipeline.limits.results_per_message;
        if self.result_counts[&routed.number] > limit {
            let text = format!("more than {limit} results for one original message (plugins.results_per_message)");
            return Err(PluginFault::Output(text.into()));
        }
        let wake_ms = outcome.wake_after_ms.map(|delay| store.calls[position].now_ms + i64::from(delay));
        let state = SourceState { bytes: outcome.state.clone(), wake_ms };
        store.apply(position, Some((&routed.message.source, state)), outcome.key_writes.clone())?;
        if outcome.is_late {
            store.instance.record_late();
        }
        Ok(())
    }
}
