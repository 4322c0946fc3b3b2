//! Runs processors.
//!
//! Processors run only on held messages and on timers, because a result that they emit later cannot be refused together
//! with its request. The cost is a second commit per batch, and that non-persistent topics cannot have processors.
//!
//! A source's timer waits while the source has held messages. If the timer was due when one of them arrived, it runs
//! just before that message, so that the results do not depend on how long the message was held.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use tidegate_base::message::SourceId;
use tidegate_plugin::{
    PluginFault, PluginInstance, StateStore as _, StatefulEvent, StatefulInput, StatefulOutcome, World,
};

use super::evaluation::{Evaluation, StatefulStep, Transactions};
use super::timers::MIN_TICK;
use super::{PipelineState, RouteOutcome, RoutedMessage};
use crate::plugin_state::SourceState;
use crate::stateful_calls::call_stateful;
use crate::subscription_extension::OnFault;
use crate::subscription_state::{CallStore, StateScope};

type ProcessorResult = Result<Arc<StatefulOutcome>, PluginFault>;

/// The calls of one route's processor in one batch.
struct ProcessorRun<'a> {
    pipeline: &'a PipelineState,
    step: usize,
    /// How many messages this step has made of each original.
    result_counts: HashMap<usize, usize>,
    results: &'a mut StepResults,
}

/// What the processors at one step have returned, by index into the routed messages.
#[derive(Default)]
struct StepResults {
    /// A message has `None` if its subscription has been deleted.
    messages: HashMap<usize, Option<ProcessorResult>>,
    /// The timers that ran before a message.
    timers: HashMap<usize, Arc<StatefulOutcome>>,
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
        let mut results = StepResults::default();
        for indexes in by_route.into_values() {
            let route = &routed[indexes[0]].route;
            let canary = route.transform_canary(step).map(|canary| &canary.instance);
            // A call's changes to keys are only known with its result, and the next message must see them.
            let uses_keys = route.transforms[step].uses_store() || canary.is_some_and(PluginInstance::uses_store);
            let mut run = ProcessorRun { pipeline: self, step, result_counts: HashMap::new(), results: &mut results };
            let mut remaining = &indexes[..];
            while !remaining.is_empty() {
                let count = if uses_keys { 1 } else { shared_call_len(routed, remaining) };
                let (next, rest) = remaining.split_at(count);
                run.evaluate(routed, next, transactions).await;
                remaining = rest;
            }
        }
        let has_faults = results.messages.values().any(|result| matches!(result, Some(Err(_))));
        *routed = self.apply_results(std::mem::take(routed), step, results);
        has_faults
    }

    fn apply_results(&self, routed: Vec<RoutedMessage>, step: usize, mut results: StepResults) -> Vec<RoutedMessage> {
        let mut expanded = Vec::with_capacity(routed.len());
        for (index, mut routed) in routed.into_iter().enumerate() {
            if let Some(outcome) = results.timers.remove(&index) {
                expanded.extend(outcome.messages.iter().map(|message| routed.replaced_by(message, step)));
            }
            match results.messages.remove(&index) {
                None => {}
                Some(Some(Ok(outcome))) if !outcome.messages.is_empty() => {
                    expanded.extend(outcome.messages.iter().map(|message| routed.replaced_by(message, step)));
                    continue;
                }
                Some(None | Some(Ok(_))) => routed.outcome = RouteOutcome::Dropped,
                Some(Some(Err(fault))) if fault == PluginFault::Stopped || routed.wake_step.is_some() => {
                    routed.outcome = RouteOutcome::Held;
                    routed.fault = Some(Box::new(fault));
                }
                Some(Some(Err(fault))) => {
                    let position = routed.route.filters.len() + step;
                    self.apply_fault(&mut routed, position, fault);
                }
            }
            expanded.push(routed);
        }
        expanded
    }
}

/// How many of these messages can share a call, in which each continues with the state of its source's previous one.
/// No timer can run between them, and the changes of a late message must reach no other.
fn shared_call_len(routed: &[RoutedMessage], indexes: &[usize]) -> usize {
    let mut first_arrivals = HashMap::new();
    let can_share = |index: &&usize| {
        let RoutedMessage { message, arrived_ms, is_late, .. } = &routed[**index];
        let arrived_ms = arrived_ms.unwrap_or_default();
        match first_arrivals.entry(&message.source) {
            Entry::Occupied(first) => !is_late && arrived_ms - first.get() < MIN_TICK.as_millis() as i64,
            Entry::Vacant(entry) => {
                entry.insert(arrived_ms);
                true
            }
        }
    };
    indexes.iter().take_while(can_share).count()
}

impl ProcessorRun<'_> {
    async fn evaluate(&mut self, routed: &[RoutedMessage], indexes: &[usize], transactions: &mut Transactions) {
        let due = self.with_due_timers(routed, indexes, transactions);
        for (index, result) in self.call(routed, &due, true, transactions).await {
            // The result of the message replaces a timer that has failed. After a timer that was stopped because the
            // processor is slow, the message is stopped too.
            if let Some(Ok(outcome)) = result {
                self.results.timers.insert(index, outcome);
            }
        }
        let results = self.call(routed, indexes, false, transactions).await;
        self.results.messages.extend(results);
    }

    /// The first message of each source whose timer was due at its arrival.
    fn with_due_timers(
        &self,
        routed: &[RoutedMessage],
        indexes: &[usize],
        transactions: &mut Transactions,
    ) -> Vec<usize> {
        let mut sources = HashSet::new();
        let is_candidate = |index: &usize| {
            let RoutedMessage { message, arrived_ms, is_late, .. } = &routed[*index];
            arrived_ms.is_some() && !is_late && sources.insert(&message.source)
        };
        let candidates: Vec<usize> = indexes.iter().copied().filter(is_candidate).collect();
        let Some(store) = self.store(routed, &candidates, transactions) else { return Vec::new() };
        let is_due = |(position, index): &(usize, usize)| store.is_timer_due(*position, &routed[*index].message.source);
        candidates.into_iter().enumerate().filter(is_due).map(|(_, index)| index).collect()
    }

    /// There is no store without messages, or if their subscription has been deleted.
    fn store(&self, routed: &[RoutedMessage], indexes: &[usize], transactions: &mut Transactions) -> Option<CallStore> {
        let processor = &routed[*indexes.first()?].route.transforms[self.step];
        let step =
            StatefulStep { world: World::Transform, step: self.step, scope: StateScope::of_processor(self.step) };
        self.pipeline.call_store(processor, step, indexes.iter().map(|index| &routed[*index]), transactions)
    }

    /// Calls the processor for these messages, or with `runs_timers` for the timers of their sources.
    async fn call(
        &mut self,
        routed: &[RoutedMessage],
        indexes: &[usize],
        runs_timers: bool,
        transactions: &mut Transactions,
    ) -> Vec<(usize, Option<ProcessorResult>)> {
        let Some(store) = self.store(routed, indexes, transactions).map(Arc::new) else {
            return indexes.iter().map(|index| (*index, None)).collect();
        };
        let messages = || indexes.iter().map(|index| &routed[*index]);
        let route = &routed[indexes[0]].route;
        let processor = &route.transforms[self.step];
        let topics = &self.pipeline.topics;
        let wall_offset_ms = topics.wall_ms() - topics.now_ms();
        let to_input = |(position, routed): (usize, &RoutedMessage)| {
            let RoutedMessage { message, wake_step, .. } = routed;
            let now_ms = transactions.replay_time_ms(routed).unwrap_or(store.calls[position].now_ms + wall_offset_ms);
            let is_timer = runs_timers || wake_step.is_some();
            let event = if is_timer { StatefulEvent::Wake } else { StatefulEvent::Message(message.clone()) };
            let state = store.source_state(position, &message.source);
            StatefulInput { source: message.source.clone(), state, event, now_ms }
        };
        let inputs = messages().enumerate().map(to_input).collect();
        let mut current =
            processor.clone().with_store(store.clone()).stopping_if_slow(routed[indexes[0]].is_foreground);
        if route.on_fault(topics) != OnFault::Hold {
            current = current.setting_failures_aside();
        }
        let canary = route.transform_canary(self.step);
        let results = call_stateful(&self.pipeline.plugins, &current, canary, inputs, |_| Ok(())).await;
        for (routed, result) in messages().zip(&results) {
            *self.result_counts.entry(routed.number).or_default() +=
                result.as_ref().map_or(0, |outcome| outcome.messages.len());
        }
        // Sources whose later results build on a state that was rejected, with the original that caused it.
        let mut outdated: HashMap<SourceId, (usize, PluginFault)> = HashMap::new();
        let mut admitted = Vec::with_capacity(indexes.len());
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
            admitted.push((*index, Some(result)));
        }
        admitted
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
        let state = SourceState { bytes: outcome.state.clone(), wake_ms, ..SourceState::default() };
        store.apply(position, Some((&routed.message.source, state)), outcome.key_writes.clone())?;
        if outcome.is_late {
            store.instance.record_late();
        }
        Ok(())
    }
}
