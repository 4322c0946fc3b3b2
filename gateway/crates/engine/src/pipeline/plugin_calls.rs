//! Groups the messages of a batch into plugin calls, and maps the results back to the messages.

use std::sync::Arc;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Message;
use tidegate_plugin::{BatchResults, PluginFault, PluginInstance, Verdict, World};

use super::{MAX_BATCH_MESSAGES, RouteOutcome, RoutedMessage};
use crate::canary::TimedResult;

/// The plugin calls for one step of a batch, grouped by instance.
pub(super) struct PluginCalls<'a> {
    /// Each instance with its input messages.
    pub(super) calls: Vec<(PluginInstance, Vec<Arc<Message>>)>,
    pub(super) call_map: CallMap<'a>,
}

/// For each call, the routed messages that its results belong to.
pub(super) struct CallMap<'a>(Vec<CallMapping<'a>>);

struct CallMapping<'a> {
    targets: Vec<CallTarget<'a>>,
    /// The call goes to a canary. The current version gets the same messages.
    to_canary: bool,
}

struct CallTarget<'a> {
    /// Index into the routed messages.
    routed_index: usize,
    /// The subscription's own handle to the instance, which counts its messages.
    instance: &'a PluginInstance,
    /// Index into the results of the call.
    result_index: usize,
}

impl<'a> PluginCalls<'a> {
    /// Creates the calls for the plugin at each message's current step, and for any canary at that step.
    pub(super) fn new(
        routed: &'a [RoutedMessage],
        world: World,
        step: impl Fn(&RoutedMessage) -> Option<usize>,
    ) -> Self {
        let mut plugin_calls = Self { calls: Vec::new(), call_map: CallMap(Vec::new()) };
        plugin_calls.add(routed, false, |routed| routed.route.instances(world).get(step(routed)?));
        plugin_calls.add(routed, true, |routed| {
            routed.route.canary_for(world, step(routed)?, &routed.message.source).map(|canary| &canary.instance)
        });
        plugin_calls
    }

    fn add(
        &mut self,
        routed: &'a [RoutedMessage],
        to_canary: bool,
        instance: impl Fn(&'a RoutedMessage) -> Option<&'a PluginInstance>,
    ) {
        let mut open_calls: FastHashMap<&PluginInstance, usize> = FastHashMap::default();
        let Self { calls, call_map: CallMap(mappings) } = self;
        for (index, routed) in routed.iter().enumerate() {
            let (RouteOutcome::Passed, Some(instance)) = (routed.outcome, instance(routed)) else { continue };
            // An instance gets each message once, however many subscriptions or types match it.
            let is_last =
                |messages: &[Arc<Message>]| messages.last().is_some_and(|last| Arc::ptr_eq(last, &routed.message));
            let call = match open_calls.get(instance) {
                Some(&call) if calls[call].1.len() < MAX_BATCH_MESSAGES || is_last(&calls[call].1) => call,
                _ => {
                    calls.push((instance.clone(), Vec::new()));
                    mappings.push(CallMapping { targets: Vec::new(), to_canary });
                    open_calls.insert(instance, calls.len() - 1);
                    calls.len() - 1
                }
            };
            let messages = &mut calls[call].1;
            if !is_last(messages) {
                messages.push(routed.message.clone());
            }
            mappings[call].targets.push(CallTarget { routed_index: index, instance, result_index: messages.len() - 1 });
        }
    }
}

impl CallMap<'_> {
    /// Returns the result for each routed message, choosing between the current version and a canary.
    pub(super) fn resolve<T: Clone + Into<Verdict>>(
        self,
        routed: &[RoutedMessage],
        batch_results: Vec<BatchResults<T>>,
    ) -> Vec<(usize, Result<T, PluginFault>)> {
        let (mut current_results, mut canary_results) = (Vec::new(), FastHashMap::default());
        for (CallMapping { targets, to_canary }, BatchResults { per_message, cpu_time }) in
            self.0.into_iter().zip(batch_results)
        {
            // Divide a call's CPU time evenly among its messages.
            let time = cpu_time / u32::try_from(targets.len().max(1)).unwrap_or(u32::MAX);
            let mut counted = 0;
            for CallTarget { routed_index: index, instance, result_index } in targets {
                // The sandbox has already counted each result once.
                if result_index < counted {
                    instance.record_shared_result(&per_message[result_index]);
                }
                counted = result_index + 1;
                instance.record_result(&per_message[result_index], time);
                let result: TimedResult<T> = (per_message[result_index].clone(), time);
                if to_canary {
                    canary_results.insert(index, result);
                } else {
                    current_results.push((index, result));
                }
            }
        }
        let decide = |(index, result): (usize, TimedResult<T>)| match (
            canary_results.remove(&index),
            &routed[index].route.canary,
        ) {
            (Some(canary_result), Some(canary)) => (index, canary.decide(result, canary_result)),
            _ => (index, result.0),
        };
        current_results.into_iter().map(decide).collect()
    }
}
