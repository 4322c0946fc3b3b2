//! Groups the messages of a batch into plugin calls, and maps the results back to the messages.

use std::sync::Arc;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Message;
use tidegate_plugin::{BatchResults, PluginFault, PluginInstance, Verdict, World};

use super::evaluation::{StatefulStep, Transactions};
use super::{PipelineState, RouteOutcome, RoutedMessage};
use crate::canary::TimedResult;
use crate::subscription_extension::OnFault;
use crate::subscription_state::StateScope;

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

/// The messages that have the same key are one call.
#[derive(PartialEq, Eq, Hash)]
struct CallKey<'a> {
    instance: &'a PluginInstance,
    to_canary: bool,
    /// The subscription and the scope, if the plugin has state there.
    state: Option<(u64, StateScope)>,
    after_fault: AfterFault,
    /// A slow use runs on another thread, and must not take equal uses with it.
    is_slow: bool,
    /// The subscription, if it reads other versions of the tables than the rest.
    kept_tables: Option<u64>,
}

/// How a call treats the later messages of a source once the plugin has failed on one.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum AfterFault {
    Continue,
    /// See [`PluginInstance::stopping_failed_sources`].
    Stop,
    /// See [`PluginInstance::setting_failures_aside`].
    SetAside,
}

impl AfterFault {
    fn apply_to(self, instance: &PluginInstance) -> PluginInstance {
        match self {
            Self::Continue => instance.clone(),
            Self::Stop => instance.clone().stopping_failed_sources(),
            Self::SetAside => instance.clone().setting_failures_aside(),
        }
    }
}

impl<'a> CallKey<'a> {
    /// The calls of the current version and of a canary for a message.
    fn for_message(
        routed: &'a RoutedMessage,
        world: World,
        step: usize,
        on_fault: OnFault,
        kept_tables: Option<u64>,
    ) -> impl Iterator<Item = Self> {
        let route = &*routed.route;
        let canary = route.canary_for(world, step, &routed.message.source);
        let is_held_on_fault =
            canary.is_none() && !(routed.is_only_watched || routed.is_discarded_on_fault || routed.is_late);
        let after_fault = match on_fault {
            OnFault::Hold if is_held_on_fault => AfterFault::Stop,
            OnFault::Hold => AfterFault::Continue,
            OnFault::SetAside | OnFault::Drop | OnFault::Pass => AfterFault::SetAside,
        };
        let current = route.instances(world).get(step).map(|instance| Self {
            instance,
            to_canary: false,
            state: instance.uses_store().then(|| (route.id, StateScope::of_step(route, world, step))),
            after_fault,
            is_slow: instance.is_slow(),
            kept_tables,
        });
        let canary = canary.map(|canary| Self {
            instance: &canary.instance,
            to_canary: true,
            state: StateScope::of_canary(route).filter(|_| canary.instance.uses_store()).map(|scope| (route.id, scope)),
            after_fault: AfterFault::Continue,
            is_slow: canary.instance.is_slow(),
            kept_tables,
        });
        current.into_iter().chain(canary)
    }
}

impl PipelineState {
    /// Creates the calls of the plugins at `step`, and of any canary there, for the messages that `is_due` accepts.
    pub(super) fn plugin_calls<'a>(
        &self,
        routed: &'a [RoutedMessage],
        world: World,
        step: usize,
        is_due: impl Fn(&RoutedMessage) -> bool,
        transactions: &mut Transactions,
    ) -> PluginCalls<'a> {
        let mut call_indexes: FastHashMap<CallKey<'_>, usize> = FastHashMap::default();
        let mut calls: Vec<(PluginInstance, Vec<Arc<Message>>)> = Vec::new();
        let mut mappings = Vec::new();
        let due =
            routed.iter().enumerate().filter(|(_, routed)| routed.outcome == RouteOutcome::Passed && is_due(routed));
        let mut policies = FastHashMap::default();
        let with_kept_tables =
            routed.first().map(|first| self.plugins.items_with_kept_tables(&first.message.tenant)).unwrap_or_default();
        for (routed_index, routed) in due {
            let on_fault = *policies.entry(routed.route.id).or_insert_with(|| routed.route.on_fault(&self.topics));
            let kept_tables = with_kept_tables.contains(&routed.route.id).then_some(routed.route.id);
            for key in CallKey::for_message(routed, world, step, on_fault, kept_tables) {
                let instance = key.instance;
                let call = *call_indexes.entry(key).or_insert_with_key(|key| {
                    calls.push((key.after_fault.apply_to(instance).stopping_if_slow(routed.is_foreground), Vec::new()));
                    mappings.push(CallMapping { targets: Vec::new(), to_canary: key.to_canary });
                    calls.len() - 1
                });
                // An instance gets each message once, however many subscriptions or types match it.
                let messages = &mut calls[call].1;
                if !messages.last().is_some_and(|last| Arc::ptr_eq(last, &routed.message)) {
                    messages.push(routed.message.clone());
                }
                mappings[call].targets.push(CallTarget { routed_index, instance, result_index: messages.len() - 1 });
            }
        }
        for (key, call) in call_indexes {
            let all_targets = &mappings[call].targets;
            let targets = all_targets.chunk_by(|target, next| target.result_index == next.result_index);
            if all_targets.iter().any(|target| !Arc::ptr_eq(target.instance.plugin_use(), key.instance.plugin_use())) {
                let (instance, messages) = &mut calls[call];
                let uses = targets.clone().map(|targets| targets.iter().map(|target| target.instance.plugin_use()));
                *instance = instance.clone().shared_by(messages.iter().zip(uses));
            }
            let Some((_, scope)) = key.state else { continue };
            let messages = targets.map(|targets| &routed[targets[0].routed_index]);
            if let Some(store) =
                self.call_store(key.instance, StatefulStep { world, step, scope }, messages, transactions)
            {
                calls[call].0 = calls[call].0.clone().with_store(Arc::new(store));
            }
        }
        PluginCalls { calls, call_map: CallMap(mappings) }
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
            // If only one version was evaluated, its result must not stand in for the other's.
            (Some((Err(PluginFault::Stopped), _)), _) => (index, Err(PluginFault::Stopped)),
            (Some(canary_result), Some(canary)) if !matches!(result.0, Err(PluginFault::Stopped)) => {
                (index, canary.decide(result, canary_result))
            }
            _ => (index, result.0),
        };
        current_results.into_iter().map(decide).collect()
    }
}
