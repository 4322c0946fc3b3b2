//! Runs the filters and transforms of a batch, and applies `onFault` when a plugin fails.

use std::collections::HashSet;
use std::ptr;
use std::sync::Arc;

use tidegate_base::message::Message;
use tidegate_plugin::{NewBody, PluginFault, World};

use super::evaluation::{Evaluation, hold_followers, plugin_index};
use super::plugin_calls::PluginCalls;
use super::{PipelineState, RouteOutcome, RoutedMessage};
use crate::losses::LossReason;
use crate::metrics;
use crate::subscription_extension::OnFault;

impl PipelineState {
    /// Runs each route's filters in order, until one drops the message. Each step is batched across all routes.
    pub(super) async fn run_filters(&self, evaluation: &mut Evaluation) {
        for step in 0..evaluation.step_count(World::Filter) {
            let Evaluation { routed, transactions, .. } = evaluation;
            let PluginCalls { calls, call_map } =
                self.plugin_calls(routed, World::Filter, step, |routed| routed.step == step, transactions);
            if calls.is_empty() {
                continue;
            }
            let verdicts = call_map.resolve(routed, self.plugins.filter(calls).await);
            let mut failed_sources = HashSet::new();
            let mut undone = HashSet::new();
            for (index, verdict) in verdicts {
                let routed = &mut routed[index];
                let source = || (routed.route.id, routed.original.source.clone());
                // Beside a canary, both versions go on after a fault, because the other one may have a result.
                let has_canary = routed.route.canary_for(World::Filter, step, &routed.original.source).is_some();
                if has_canary && failed_sources.contains(&source()) {
                    routed.outcome = RouteOutcome::Held;
                    undone.insert(routed.number);
                    continue;
                }
                if has_canary && verdict == Err(PluginFault::Stopped) {
                    // One of the versions may have been called.
                    undone.insert(routed.number);
                }
                match verdict {
                    Ok(true) => {}
                    Ok(false) => routed.outcome = RouteOutcome::Dropped,
                    Err(fault) => self.apply_fault(routed, step, fault),
                }
                match routed.outcome {
                    RouteOutcome::Passed => routed.step += 1,
                    RouteOutcome::Held => {
                        failed_sources.insert((routed.route.id, routed.original.source.clone()));
                    }
                    RouteOutcome::Dropped | RouteOutcome::Discarded | RouteOutcome::SetAside(_) => {}
                }
            }
            if !failed_sources.is_empty() {
                transactions.undo(|origin| origin.step == step && undone.contains(&origin.message));
                hold_followers(&mut evaluation.routed);
            }
        }
    }

    /// Runs each route's transforms and processors in order on the messages that passed its filters, and ends the
    /// evaluation. A processor replaces a message with its results, or leaves it as a dropped one if there are none.
    pub(super) async fn run_transforms(&self, evaluation: &mut Evaluation) {
        for step in 0..evaluation.step_count(World::Transform) {
            let has_faults = self.run_transform_step(evaluation, step).await;
            if self.run_processor_step(evaluation, step).await || has_faults {
                hold_followers(&mut evaluation.routed);
            }
        }
        evaluation.settle();
    }

    /// Runs the transform at `step` of each route that has one there. Returns whether any has failed.
    async fn run_transform_step(&self, evaluation: &mut Evaluation, step: usize) -> bool {
        let Evaluation { routed, transactions, remembered } = evaluation;
        let is_due = |routed: &RoutedMessage| {
            routed.outcome == RouteOutcome::Passed && routed.reaches(step) && !routed.route.has_processor_at(step)
        };
        let mut reused = HashSet::new();
        for routed in routed.iter_mut().filter(|routed| is_due(routed)) {
            // A canary may be meant to correct this very result.
            if let Some(transform) = routed.route.transforms.get(step)
                && routed.route.canary_for(World::Transform, step, &routed.message.source).is_none()
                && let Some(body) = remembered.take_stored(routed, transform)
            {
                remembered.record(routed, transform, &body, false);
                routed.replace_body(body, &mut None);
                reused.insert(Arc::as_ptr(&routed.message).addr());
            }
        }
        let needs_call =
            |routed: &RoutedMessage| is_due(routed) && !reused.contains(&Arc::as_ptr(&routed.message).addr());
        let PluginCalls { calls, call_map } =
            self.plugin_calls(routed, World::Transform, step, needs_call, transactions);
        if calls.is_empty() {
            return false;
        }
        let bodies = call_map.resolve(routed, self.plugins.transform(calls).await);
        let mut last = None;
        let mut has_faults = false;
        for (index, body) in bodies {
            let routed = &mut routed[index];
            match body {
                Ok(body) => {
                    let transform = &routed.route.transforms[step];
                    let may_remember = transform.may_remember_messages();
                    if may_remember || transform.uses_store() {
                        remembered.record(routed, transform, &body, !may_remember);
                    }
                    routed.replace_body(body, &mut last);
                }
                Err(fault) => {
                    self.apply_fault(routed, routed.route.filters.len() + step, fault);
                    has_faults = true;
                }
            }
        }
        has_faults
    }

    /// What happens to this message if a plugin fails on it.
    fn on_fault(&self, routed: &RoutedMessage) -> OnFault {
        match routed.route.on_fault(&self.topics) {
            // The later messages have not waited, so it is too late to hold them.
            OnFault::Hold if routed.is_late => OnFault::SetAside,
            policy => policy,
        }
    }

    /// Applies `onFault` for the plugin at `position` among the filters and transforms. The sandbox has already logged
    /// and counted the fault.
    pub(super) fn apply_fault(&self, routed: &mut RoutedMessage, position: usize, fault: PluginFault) {
        routed.outcome = match self.on_fault(routed).for_fault(&fault, routed.route.topic.non_persistent) {
            OnFault::Pass => RouteOutcome::Passed,
            OnFault::SetAside | OnFault::Hold if routed.is_discarded_on_fault && fault.is_from_call() => {
                RouteOutcome::Discarded
            }
            OnFault::SetAside => RouteOutcome::SetAside(plugin_index(position)),
            OnFault::Hold => RouteOutcome::Held,
            OnFault::Drop => {
                let consumers = self.topics.get(&routed.route.topic).map_or(0, |topic| topic.active_consumer_count());
                metrics::MESSAGES_DROPPED.of("plugin_fault").increment(consumers as u64);
                if consumers > 0 {
                    self.topics.record_queue_loss(&routed.route.topic, LossReason::PluginFault, 1);
                }
                RouteOutcome::Dropped
            }
        };
        routed.fault = Some(Box::new(fault));
    }
}

impl RoutedMessage {
    /// `last` has the previous input and output, so that routes with the same result can share one message.
    fn replace_body(&mut self, new: NewBody, last: &mut Option<(Arc<Message>, Arc<Message>)>) {
        let NewBody { bytes, content_type } = new;
        // The notifications of NGSI-LD are joined into one JSON text.
        if !self.is_notification && (content_type.is_some() || bytes != self.message.body) {
            self.content_type = content_type;
        }
        let transformed = match last {
            Some((input, output)) if Arc::ptr_eq(input, &self.message) && ptr::eq(&*output.body, &*bytes) => {
                output.clone()
            }
            _ => Arc::new(Message { body: bytes, ..Message::clone(&self.message) }),
        };
        let input = std::mem::replace(&mut self.message, transformed.clone());
        *last = Some((input, transformed));
    }
}
