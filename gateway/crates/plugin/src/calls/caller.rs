//! Creates live instances and calls them.
//!
//! A message must get the result that it would get alone. A guest with state therefore gets one message per call, and
//! is never called again for a message on which it has succeeded. A stateless component gets batches, sized by the cost
//! of its last call, and a failed batch is repeated message by message.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use tidegate_base::message::SourceId;

use crate::faults::admission::{Admission, FailedCall, admit, record_failed_call, record_sources};
use crate::faults::quarantine::Quarantine;
use crate::host::functions::{CallBatch, CallInput, SharedServices};
use crate::memory::eviction::SMALL_INSTANCE_BYTES;
use crate::metrics;
use crate::sandbox::cpu_time::CpuStopwatch;
use crate::sandbox::guest::{LiveInstance, PluginCall};
use crate::sandbox::instance_cache::StatefulLimit;
use crate::sandbox::wasm_engine::EpochTicker;
use crate::{LogLine, PluginFault, PluginInstance, PluginLimits, Verdict};

/// A batch is sized to take this fraction of the time limit, because messages differ in cost.
const BATCH_TIME_DIVISOR: u32 = 4;

/// Limits the messages and body bytes of one call, so that it fits in the guest's memory and time limits. A single
/// message may exceed `bytes`.
pub(crate) struct CallLimits {
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
}

impl CallLimits {
    pub(crate) fn for_instance(instance: &PluginInstance) -> Self {
        let limits = match &instance.plugin().0 {
            // One message at a time, so that other instances do not have to wait for a whole batch.
            _ if instance.is_slow() => Self { messages: 1, bytes: 0 },
            // The interpreter is about twenty times slower.
            plugin if plugin.is_interpreted() => Self { messages: 8, bytes: 32 << 10 },
            // A script may parse each body, at about 30 MB/s.
            plugin if plugin.is_script() => Self { messages: 64, bytes: 256 << 10 },
            _ => Self { messages: 256, bytes: 1 << 20 },
        };
        Self { messages: limits.messages.min(instance.0.batch_size.load(Relaxed)), ..limits }
    }

    /// The first messages of `batch` that fit in one call, up to one whose source is in `excluded`.
    pub(crate) fn take_for_one_call<M: CallInput>(
        &self,
        batch: &CallBatch<M>,
        excluded: &HashSet<SourceId>,
    ) -> CallBatch<M> {
        let mut bytes = 0;
        let fits = |message: &&Arc<M>| {
            bytes += message.bytes();
            bytes <= self.bytes && !excluded.contains(message.source())
        };
        let messages = batch.messages().iter().take(self.messages);
        batch.take(messages.take_while(fits).count().max(1))
    }
}

/// The outcome of one call with sample messages (see `WorkerPool::trial_queue`).
pub(crate) struct TrialCall {
    pub(crate) results: Result<Vec<Result<Verdict, PluginFault>>, PluginFault>,
    /// Includes instantiation, if a new instance was needed.
    pub(crate) cpu_time: Duration,
    /// The instance's linear memory, or 0 if the call failed.
    pub(crate) memory_bytes: usize,
    pub(crate) log: Vec<LogLine>,
}

pub(crate) type Messages<C> = Vec<Arc<<C as PluginCall>::Input>>;
pub(crate) type CallResults<C> = Vec<Result<<C as PluginCall>::Output, PluginFault>>;

/// What all worker threads share in order to call plugins.
pub(crate) struct PluginCaller {
    pub(crate) ticker: EpochTicker,
    pub(crate) limits: PluginLimits,
    pub(crate) live_count: Arc<AtomicUsize>,
    pub(crate) stopped: AtomicBool,
    pub(crate) quarantine: Quarantine,
    pub(crate) stateful_limit: Arc<StatefulLimit>,
    pub(crate) services: SharedServices,
}

impl PluginCaller {
    pub(crate) fn instantiate(
        &self,
        instance: &PluginInstance,
        timeout: Duration,
    ) -> Result<LiveInstance, PluginFault> {
        LiveInstance::new(instance, &self.limits, &self.live_count, &self.services, timeout)
    }

    /// Creates and configures a new instance.
    pub(crate) fn configure(&self, instance: &PluginInstance) -> Result<LiveInstance, PluginFault> {
        self.instantiate(instance, self.limits.configure_timeout()).inspect_err(|fault| match fault {
            // Rejected settings are the user's mistake, not a plugin fault.
            PluginFault::Refused(_) => {}
            fault => self.report_fault(instance, fault),
        })
    }

    /// The time limit for creating an instance on a worker.
    pub(crate) fn instantiate_timeout(&self, instance: &PluginInstance) -> Duration {
        // The time to fill a large memory varies much, and a timeout would count as a fault of the message.
        let is_large = instance.0.memory_need.instance_bytes > SMALL_INSTANCE_BYTES;
        if instance.0.is_slow_to_configure || is_large {
            self.limits.configure_timeout()
        } else {
            self.limits.call_timeout()
        }
    }

    /// Makes one trial call. Also returns the instance, unless the call failed.
    pub(crate) fn run_trial<C: PluginCall<Output: Into<Verdict>>>(
        &self,
        instance: &PluginInstance,
        live: Option<LiveInstance>,
        messages: Messages<C>,
    ) -> (TrialCall, Option<LiveInstance>) {
        let stopwatch = CpuStopwatch::start();
        let (mut memory_bytes, mut log) = (0, Vec::new());
        let call = || {
            let mut live = live.map_or_else(|| self.instantiate(instance, self.limits.configure_timeout()), Ok)?;
            log = live.take_log();
            let batch = 0..messages.len();
            let batch = CallBatch::new(&Arc::new(messages), batch);
            live.store.data_mut().state.store.clone_from(&instance.2.store);
            let results = live.call::<C>(&batch, CpuStopwatch::start(), self.limits.call_timeout());
            let results = live.crash.take().map_or(results, Err);
            log.append(&mut live.take_log());
            let results = results?.into_iter().map(|result| result.map(Into::into)).collect();
            memory_bytes = live.memory_bytes();
            if !live.charge_mut().settle_trial() {
                let reason = "other plugins leave too little memory for this trial (plugins.total_memory_bytes)";
                return Err(PluginFault::Unavailable(reason.into()));
            }
            Ok((results, live))
        };
        let (results, live) = match call() {
            Ok((results, live)) => (Ok(results), Some(live)),
            Err(fault) => (Err(fault), None),
        };
        (TrialCall { results, cpu_time: stopwatch.elapsed(), memory_bytes, log }, live)
    }

    /// Makes one call. If it fails, retries each message on a fresh instance, so that only the messages that cause the
    /// failure get a fault.
    ///
    /// May return results for only the first messages: retries stop at `deadline`, since other work is waiting for the
    /// thread, and when the use has become slow.
    pub(crate) fn call_with_retry<C: PluginCall>(
        &self,
        instance: &PluginInstance,
        live: &mut Option<LiveInstance>,
        batch: &CallBatch<C::Input>,
        stopwatch: CpuStopwatch,
        deadline: Instant,
    ) -> CallResults<C> {
        let is_fresh = live.is_none();
        let was_slow = instance.is_slow();
        match self.call_once::<C>(instance, live, batch, stopwatch) {
            Ok(results) => results,
            Err(fault) if self.is_postponement(&fault) => Vec::new(),
            Err(fault) if is_fresh && batch.messages().len() == 1 => vec![Err(fault)],
            Err(fault) => {
                // Counted and logged even if every message succeeds on retry.
                self.report_fault(instance, &fault);
                let mut results = Vec::new();
                for single in batch.singletons() {
                    let is_out_of_time = !results.is_empty() && Instant::now() >= deadline;
                    if is_out_of_time || instance.is_slow() != was_slow {
                        break;
                    }
                    match self.retry_single::<C>(instance, live, &single) {
                        Err(fault) if self.is_postponement(&fault) => break,
                        result => results.push(result),
                    }
                }
                results
            }
        }
    }

    /// Whether the call has ended for lack of memory, and must be repeated on a thread for slow uses.
    fn is_postponement(&self, fault: &PluginFault) -> bool {
        *fault == PluginFault::Stopped && !self.stopped.load(Relaxed)
    }

    fn retry_single<C: PluginCall>(
        &self,
        instance: &PluginInstance,
        live: &mut Option<LiveInstance>,
        single: &CallBatch<C::Input>,
    ) -> Result<C::Output, PluginFault> {
        *live = None;
        let results = self.call_once::<C>(instance, live, single, CpuStopwatch::start())?;
        results.into_iter().next().expect("invariant: one result for each message")
    }

    /// Makes one call, which may have results for only the first messages. A fault discards the live instance.
    fn call_once<C: PluginCall>(
        &self,
        instance: &PluginInstance,
        live: &mut Option<LiveInstance>,
        batch: &CallBatch<C::Input>,
        mut stopwatch: CpuStopwatch,
    ) -> Result<CallResults<C>, PluginFault> {
        if self.stopped.load(Relaxed) {
            return Err(PluginFault::Stopped);
        }
        let batch = &match admit(&self.limits, instance, batch.messages()) {
            Admission::Call(count) => batch.take(count),
            Admission::Fail(count, fault) => return Ok((0..count).map(|_| Err(fault.clone())).collect()),
        };
        let started = stopwatch.started;
        instance.0.usage.record_call();
        let is_fresh = live.is_none();
        let record_failure = |messages: &[Arc<C::Input>], fault: &PluginFault, is_first: bool| {
            // Only a message that has had a fresh instance to itself gets the fault.
            let is_retried = !(is_fresh && is_first && messages.len() == 1);
            let call = FailedCall { messages, fault, started, is_retried };
            record_failed_call(&self.quarantine, &self.limits, instance, &call);
        };
        let mut current = match live.take() {
            Some(live) => live,
            None => {
                instance.0.usage.record_instantiation();
                let created = self.instantiate(instance, self.instantiate_timeout(instance));
                let created = created.inspect_err(|fault| record_failure(batch.messages(), fault, true))?;
                stopwatch = CpuStopwatch::start();
                created
            }
        };
        let results = self.call_live::<C>(instance, &mut current, batch, stopwatch);
        if current.store.data().limiter.is_postponed {
            let results = results.unwrap_or_default();
            let postponed = std::slice::from_ref(&batch.messages()[results.len()]);
            record_failure(postponed, &PluginFault::Stopped, results.is_empty());
            return if results.is_empty() { Err(PluginFault::Stopped) } else { Ok(results) };
        }
        let mut results = match results {
            // The time limit is for one message, so a batch that exceeds it is no fault.
            Err(PluginFault::Deadline) if instance.0.takes_batches && batch.messages().len() > 1 => {
                instance.0.batch_size.store(1, Relaxed);
                return Ok(Vec::new());
            }
            Err(fault) => {
                let host = current.store.data_mut();
                let only_source = (batch.messages().len() == 1).then(|| batch.messages()[0].source().clone());
                // The messages of a larger batch are retried, and logged then.
                if only_source.is_some() {
                    host.log_fault(&fault, only_source);
                }
                record_failure(batch.messages(), &fault, true);
                return Err(fault);
            }
            Ok(results) => results,
        };
        record_sources::<C>(&self.quarantine, &self.limits, instance, batch.messages(), &results);
        let Some(fault) = current.crash.take() else {
            *live = Some(current);
            return Ok(results);
        };
        if current.has_instance_state() {
            metrics::PLUGIN_STATE_LOST.of("trap").increment(1);
        }
        let message = &batch.messages()[results.len()];
        record_failure(std::slice::from_ref(message), &fault, results.is_empty());
        current.store.data_mut().log_fault(&fault, Some(message.source().clone()));
        if is_fresh && results.is_empty() {
            results.push(Err(fault));
        } else {
            // Earlier messages may have damaged the instance, so this one gets another call on a fresh one.
            self.report_fault(instance, &fault);
        }
        Ok(results)
    }

    /// Calls a live instance through this handle, and records what that shows about the plugin.
    fn call_live<C: PluginCall>(
        &self,
        instance: &PluginInstance,
        live: &mut LiveInstance,
        batch: &CallBatch<C::Input>,
        stopwatch: CpuStopwatch,
    ) -> Result<CallResults<C>, PluginFault> {
        let host = live.store.data_mut();
        host.state.store.clone_from(&instance.2.store);
        host.log.user = instance.0.configured_for;
        host.item = instance.table_item();
        if instance.0.takes_batches {
            let first = batch.messages()[0].source();
            host.source = batch.messages().iter().all(|message| message.source() == first).then(|| first.clone());
        }
        let results = live.call::<C>(batch, stopwatch, self.limits.call_timeout());
        instance.0.usage.record_memory(live.memory_bytes());
        if live.has_instance_state() {
            instance.record_instance_state();
        }
        let results = results?;
        for (message, result) in batch.messages().iter().zip(&results) {
            if let Err(fault) = result {
                live.store.data_mut().log_fault(fault, Some(message.source().clone()));
            }
        }
        if instance.0.takes_batches {
            let budget = (self.limits.call_timeout() / BATCH_TIME_DIVISOR).as_nanos();
            let size = budget * results.len() as u128 / stopwatch.elapsed().as_nanos().max(1);
            instance.0.batch_size.store(usize::try_from(size).unwrap_or(usize::MAX).max(1), Relaxed);
        }
        Ok(results)
    }

    pub(crate) fn record_results<C: PluginCall>(&self, instance: &PluginInstance, results: &CallResults<C>) {
        let evaluated = || results.iter().filter(|result| !matches!(result, Err(PluginFault::Stopped)));
        let dropped = results.iter().filter(|result| result.as_ref().is_ok_and(C::is_drop)).count();
        instance.0.usage.record_messages(evaluated().count(), dropped);
        for fault in evaluated().filter_map(|result| result.as_ref().err()) {
            self.report_fault(instance, fault);
        }
    }

    pub(crate) fn report_fault(&self, instance: &PluginInstance, fault: &PluginFault) {
        instance.0.usage.record_fault(fault, 1);
        if let Some(suppressed) = instance.plugin().0.fault_log_throttle.try_pass(Instant::now()) {
            let plugin = instance.plugin().id();
            let tenant = instance.tenant();
            let kind = fault.kind();
            // Log the text with `?`, which escapes newlines, so that a guest cannot forge log lines.
            let fault = fault.to_string();
            tracing::warn!(%plugin, %tenant, kind, ?fault, suppressed, "plugin fault");
        }
    }
}
