//! Applies the decisions of `failure_tracker` to calls: admits their messages, and starts or ends a quarantine.

use std::ptr;
use std::sync::Arc;
use std::time::Instant;

use super::exhaustion::ExhaustedResource;
use super::failure_tracker::{Crash, FailurePolicy};
use super::quarantine::Quarantine;
use crate::host::functions::CallInput;
use crate::sandbox::guest::PluginCall;
use crate::{PluginFault, PluginInstance, PluginLimits, PluginUse, World};

fn failure_policy(instance: &PluginInstance) -> FailurePolicy {
    match (instance.plugin().world(), &instance.plugin().id().tenant) {
        (World::Decoder, Some(_)) => FailurePolicy::UploadedDecoder,
        (World::Decoder, None) | (World::Driver, _) => FailurePolicy::NeverQuarantined,
        (World::Rule, _) => FailurePolicy::SettingAside,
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
pub(crate) fn admit<M: CallInput>(limits: &PluginLimits, instance: &PluginInstance, messages: &[Arc<M>]) -> Admission {
    if let Some(fault) = instance.plugin().load_fault() {
        return Admission::Fail(messages.len(), fault.clone());
    }
    // A rule cannot wait for the end of a restriction, because its next reading may call for a safe state.
    if instance.0.is_replay || instance.plugin().world() == World::Rule {
        return Admission::Call(messages.len());
    }
    let policy = failure_policy(instance);
    let now = Instant::now();
    let is_restricted =
        |plugin_use: &PluginUse| plugin_use.failures().is_restricted(plugin_use.is_quarantined(), limits, now);
    let uses = instance.uses_of(&messages[0]);
    let has_same_uses = |message: &&Arc<M>| ptr::eq(instance.uses_of(message), uses);
    if !is_restricted(&uses[0]) && messages.iter().all(|message| has_same_uses(&message)) {
        return Admission::Call(messages.len());
    }
    let admits = |message: &&Arc<M>| {
        instance.uses_of(message).iter().any(|plugin_use| {
            !is_restricted(plugin_use)
                || plugin_use.failures().admits(message.source(), policy, plugin_use.is_quarantined(), limits)
        })
    };
    let admitted = messages.iter().take_while(admits).count();
    if admitted > 0 {
        return Admission::Call(admitted);
    }
    let count = 1 + messages[1..].iter().take_while(|message| has_same_uses(message) && !admits(message)).count();
    let fault = match uses[0].quarantine() {
        Some(entry) => PluginFault::Quarantined(entry.reason),
        None => uses[0].failures().restriction_fault(),
    };
    Admission::Fail(count, fault)
}

/// A call that has ended without a result for `messages`.
pub(crate) struct FailedCall<'a, M> {
    pub(crate) messages: &'a [Arc<M>],
    pub(crate) fault: &'a PluginFault,
    pub(crate) started: Instant,
    /// Whether the messages get another call, and not this fault.
    pub(crate) is_retried: bool,
}

/// Counts a failed call, and quarantines each of its uses that fails too often and for all sources.
pub(crate) fn record_failed_call<M: CallInput>(
    quarantine: &Quarantine,
    limits: &PluginLimits,
    instance: &PluginInstance,
    call: &FailedCall<'_, M>,
) {
    let FailedCall { messages, fault, started, is_retried } = *call;
    let is_plugin_at_fault = match fault {
        PluginFault::Trap(_)
        | PluginFault::Memory
        | PluginFault::WrongLength { .. }
        | PluginFault::Output(_)
        | PluginFault::Deadline => true,
        PluginFault::Refused(_)
        | PluginFault::StateFull(_)
        | PluginFault::Stopped
        | PluginFault::Quarantined(_)
        | PluginFault::Unavailable(_)
        | PluginFault::Loading => false,
    };
    // After a leak, the messages succeed on a new instance, so no result will have this fault.
    if let Some(resource) = ExhaustedResource::of(fault) {
        for plugin_use in instance.by_uses(messages).flat_map(|(_, uses)| uses) {
            plugin_use.record_exhaustion(resource);
        }
    }
    let first_uses = instance.uses_of(&messages[0]);
    // Otherwise the retry of each message shows whose it is.
    let are_uses_known = messages.iter().all(|message| ptr::eq(instance.uses_of(message), first_uses));
    let uses: &[Arc<PluginUse>] = if are_uses_known { first_uses } else { &[] };
    instance.mark_slow_if_over_limits(fault, uses);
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
    let crash = Crash {
        fault,
        source: is_source_known.then_some(first),
        duration: started.elapsed(),
        policy,
        is_retried: is_retried && messages.len() == 1,
    };
    let may_be_leak = is_retried && ExhaustedResource::of(fault).is_some();
    for plugin_use in uses {
        if may_be_leak && !plugin_use.failures().awaits_retry(first) {
            plugin_use.record_retried_fault(fault);
        }
        let is_broken = plugin_use.failures().record_crash(&crash, limits, Instant::now());
        if is_broken {
            quarantine.impose(plugin_use, fault);
        }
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
    let counts_refusals = failure_policy(instance) == FailurePolicy::Subscription;
    let mut start = 0;
    for (group, uses) in instance.by_uses(&messages[..results.len().min(messages.len())]) {
        for plugin_use in uses {
            let mut has_succeeded = false;
            let mut quarantine_cause = None;
            let mut failures = plugin_use.failures();
            for (message, result) in group.iter().zip(&results[start..]) {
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
                quarantine.impose(plugin_use, fault);
            } else if has_succeeded {
                quarantine.end_after_success(plugin_use);
            }
        }
        start += group.len();
    }
}
