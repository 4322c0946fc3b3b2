//! Runs the filters and transforms of a batch, and applies `onFault` when a plugin fails.

use std::ptr;
use std::sync::Arc;

use tidegate_base::message::Message;
use tidegate_base::telemetry::messages_dropped;
use tidegate_plugin::{PluginFault, World};

use super::plugin_calls::PluginCalls;
use super::{PipelineState, RouteOutcome, RoutedMessage};
use crate::routing_table::SubscriptionRoute;
use crate::subscription_extension::OnFault;

impl PipelineState {
    /// Runs each route's filters in order, until one drops the message. Each step is batched across all routes.
    pub(super) async fn run_filters(&self, routed: &mut [RoutedMessage]) {
        loop {
            let PluginCalls { calls, call_map } = PluginCalls::new(routed, World::Filter, |routed| Some(routed.step));
            if calls.is_empty() {
                return;
            }
            let verdicts = self.plugins.filter(calls).await;
            for (index, verdict) in call_map.resolve(routed, verdicts) {
                match verdict {
                    Ok(true) => routed[index].outcome = RouteOutcome::Passed,
                    Ok(false) => routed[index].outcome = RouteOutcome::Dropped,
                    Err(fault) => self.apply_fault(&mut routed[index], fault),
                }
                routed[index].step += usize::from(routed[index].outcome == RouteOutcome::Passed);
            }
        }
    }

    /// Runs each route's transforms in order on the messages that passed its filters.
    pub(super) async fn run_transforms(&self, routed: &mut [RoutedMessage]) {
        for step in 0..super::max_transforms(routed) {
            self.run_transform_step(routed, step).await;
        }
    }

    /// Runs the transform at `step` of each route that has one there, unless it is a processor.
    pub(super) async fn run_transform_step(&self, routed: &mut [RoutedMessage], step: usize) {
        // The last (input, output) pair, so that routes with the same result can share one message.
        let mut last: Option<(Arc<Message>, Arc<Message>)> = None;
        let step =
            |routed: &RoutedMessage| (routed.reaches(step) && !routed.route.has_processor_at(step)).then_some(step);
        let PluginCalls { calls, call_map } = PluginCalls::new(routed, World::Transform, step);
        if calls.is_empty() {
            return;
        }
        let bodies = self.plugins.transform(calls).await;
        for (index, body) in call_map.resolve(routed, bodies) {
            match body {
                Ok(body) => {
                    let before = &routed[index].message;
                    let transformed = match &last {
                        Some((input, transformed))
                            if Arc::ptr_eq(input, before) && ptr::eq(&*transformed.body, &*body) =>
                        {
                            transformed.clone()
                        }
                        _ => Arc::new(Message { body, ..Message::clone(before) }),
                    };
                    last = Some((before.clone(), transformed.clone()));
                    routed[index].message = transformed;
                }
                Err(fault) => self.apply_fault(&mut routed[index], fault),
            }
        }
    }

    fn apply_fault(&self, routed: &mut RoutedMessage, fault: PluginFault) {
        routed.outcome = self.outcome_of_fault(&routed.route, &fault);
        routed.fault = Some(Box::new(fault));
    }

    /// Applies the route's `onFault` policy. The sandbox has already logged and counted the fault.
    pub(super) fn outcome_of_fault(&self, route: &SubscriptionRoute, fault: &PluginFault) -> RouteOutcome {
        match route.on_fault(fault) {
            OnFault::Pass => RouteOutcome::Passed,
            OnFault::Hold => RouteOutcome::Held,
            OnFault::Drop => {
                let consumers = self.topics.get(&route.topic).map_or(0, |topic| topic.active_consumer_count());
                messages_dropped("plugin_fault").increment(consumers as u64);
                RouteOutcome::Dropped
            }
        }
    }
}
