//! Applies the decisions of `failure_tracker` to calls: admits their messages, and starts or ends a quarantine.

use std::sync::Arc;
use std::time::Instant;

use super::failure_tracker::{Crash, FailurePolicy};
use super::quarantine::Quarantine;
use crate::host::functions::CallInput;
use crate::sandbox::guest::PluginCall;
use crate::{PluginFault, PluginInstance, PluginLimits, World};

fn failure_policy(instance: &PluginInstance) -> FailurePolicy {
    match (instance.plugin().world(), &instance.plugin().id().tenant) {
        (World::Decoder, Some(_)) => FailurePolicy::UploadedDecoder,
        (World::Decoder, None) | (World::Driver, _) => FailurePolicy::NeverQuarantined,
        _ if instance.2.sets_failures_aside => FailurePolicy::SettingAside,
        _ => FailurePolicy::Subscription,
    }
}

/// What happens to the first messages of a batch.
pub(crate) enum Admission {
    /// The plugin is called for this many.
    Call(usize),
    /// This many get the fault without a call.
    Fail(usize, PluginFault),
}

/// Applies a quarantine, or the exclusion of sources, to the first messages.
pub(crate) fn admit<M: CallInput>(
    quarantine: &Quarantine,
    limits: &PluginLimits,
    instance: &PluginInstance,
    messages: &[Arc<M>],
) -> Admission {
    if let Some(fault) = instance.plugin().load_fault() {
        return Admission::Fail(messages.len(), fault.clone());
    }
    if instance.0.is_replay {
        return Admission::Call(messages.len());
    }
    let quarantine_fault = quarantine.fault_for(instance);
    let is_quarantined = quarantine_fault.is_some();
    let mut failures = instance.0.usage.failures();
    if !failures.is_restricted(is_quarantined, limits, Instant::now()) {
        return Admission::Call(messages.len());
    }
    let policy = failure_policy(instance);
    let admits = |message: &Arc<M>| failures.admits(message.source(), policy, is_quarantined, limits);
    let is_admitted = admits(&messages[0]);
    let count = messages.iter().take_while(|message| admits(message) == is_admitted).count();
    if is_admitted {
        return Admission::Call(count);
    }
    let fault = quarantine_fault.unwrap_or_else(|| failures.restriction_fault());
    drop(failures);
    quarantine.track(instance);
    Admission::Fail(count, fault)
}

/// Counts a failed call, and quarantines the plugin if it fails too often and for all sources.
pub(crate) fn record_failed_call<M: CallInput>(
    quarantine: &Quarantine,
    limits: &PluginLimits,
    instance: &PluginInstance,
    messages: &[Arc<M>],
    fault: &PluginFault,
    started: Instant,
) {
    let is_plugin_at_fault = match fault {
        PluginFault::Trap(_)
        | PluginFault::Memory
        | PluginFault::WrongLength { .. }
        | PluginFault::Output(_)
        | PluginFault::Deadline => true,
        PluginFault::Refused(_)
        | PluginFault::Stopped
        | PluginFault::Quarantined(_)
        | PluginFault::Unavailable(_)
        | PluginFault::Loading => false,
    };
    instance.isolate_if_over_limits(fault);
    if !is_plugin_at_fault || instance.0.is_replay {
        return;
    }
    let first = messages[0].source();
    let policy = failure_policy(instance);
    let is_source_known = match policy {
        FailurePolicy::Subscription | FailurePolicy::SettingAside => {
            messages.iter().all(|message| message.source() == first)
        }
        // An input must learn which message it is before the source is excluded, in order to set it aside.
        FailurePolicy::UploadedDecoder | FailurePolicy::NeverQuarantined => messages.len() == 1,
    };
    let crash = Crash { fault, source: is_source_known.then_some(first), duration: started.elapsed(), policy };
    quarantine.track(instance);
    let is_broken = instance.0.usage.failures().record_crash(&crash, limits, Instant::now());
    if is_broken {
        quarantine.impose(instance, fault);
    }
}

/// Records for which sources a call has succeeded, and starts or ends a quarantine accordingly.
pub(crate) fn record_sources<C: PluginCall>(
    quarantine: &Quarantine,
    limits: &PluginLimits,
    instance: &PluginInstance,
    messages: &[Arc<C::Input>],
    results: &[Result<C::Output, PluginFault>],
) {
    if instance.0.is_replay {
        return;
    }
    // A decoder's errors usually mean bad payloads, and cost no more than a success. A rule must act again as soon
    // as its values are usable. Good messages may follow those that are set aside.
    let counts_refusals = !instance.2.sets_failures_aside
        && !matches!(instance.plugin().world(), World::Decoder | World::Driver | World::Rule);
    let mut has_succeeded = false;
    let mut quarantine_cause = None;
    let mut failures = instance.0.usage.failures();
    for (message, result) in messages.iter().zip(results) {
        match result {
            Ok(_) => {
                failures.record_success(message.source());
                has_succeeded = true;
                quarantine_cause = None;
            }
            Err(fault @ (PluginFault::Refused(_) | PluginFault::Output(_))) if counts_refusals => {
                if failures.record_refusal(message.source(), limits, Instant::now()) {
                    quarantine_cause.get_or_insert(fault);
                }
            }
            Err(_) => {}
        }
    }
    drop(failures);
    if let Some(fault) = quarantine_cause {
        quarantine.track(instance);
        quarantine.impose(instance, fault);
    } else if has_succeeded {
        quarantine.end_after_success(instance);
    }
}
