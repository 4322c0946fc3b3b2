//! Creates live instances and calls them. A failed call is repeated message by message.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use crate::faults::admission::{Admission, admit, record_failed_call, record_sources};
use crate::faults::quarantine::Quarantine;
use crate::host::functions::{CallBatch, CallInput, LogLine, SharedDirectory};
use crate::sandbox::cpu_time::CpuStopwatch;
use crate::sandbox::guest::{LiveInstance, PluginCall};
use crate::sandbox::instance_cache::{StatefulLimit, state_lost_counter};
use crate::sandbox::wasm_engine::EpochTicker;
use crate::{PluginFault, PluginInstance, PluginLimits, Verdict};

/// Limits the messages and body bytes of one call, so that it fits in the guest's memory and time limits. A single
/// message may exceed `bytes`.
pub(crate) struct CallLimits {
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
}

impl CallLimits {
    pub(crate) fn for_instance(instance: &PluginInstance) -> Self {
        match &instance.plugin().0 {
            // One message at a time, so that other instances do not have to wait for a whole batch.
            _ if instance.has_exceeded_limits() => Self { messages: 1, bytes: 0 },
            // The interpreter is about twenty times slower.
            plugin if plugin.is_interpreted() => Self { messages: 8, bytes: 32 << 10 },
            // A script may parse each body, at about 30 MB/s.
            plugin if plugin.is_script() => Self { messages: 64, bytes: 256 << 10 },
            _ => Self { messages: 256, bytes: 1 << 20 },
        }
    }

    /// The first messages of `batch` that fit in one call.
    pub(crate) fn take_for_one_call<M: CallInput>(&self, batch: &CallBatch<M>) -> CallBatch<M> {
        let mut bytes = 0;
        let fits = |message: &&Arc<M>| {
            bytes += message.bytes();
            bytes <= self.bytes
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
    pub(crate) directory: SharedDirectory,
}

impl PluginCaller {
    pub(crate) fn instantiate(
        &self,
        instance: &PluginInstance,
        timeout: Duration,
    ) -> Result<LiveInstance, PluginFault> {
        LiveInstance::new(instance, &self.limits, &self.live_count, &self.directory, timeout)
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
        if instance.0.is_slow_to_configure { self.limits.configure_timeout() } else { self.limits.call_timeout() }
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
            let results = live.call::<C>(&batch, CpuStopwatch::start(), self.limits.call_timeout());
            log.append(&mut live.take_log());
            let results = results?.into_iter().map(|result| result.map(Into::into)).collect();
            memory_bytes = live.memory_bytes();
            Ok((results, live))
        };
        let (results, live) = match call() {
            Ok((results, live)) => (Ok(results), Some(live)),
            Err(fault) => (Err(fault), None),
        };
        (TrialCall { results, cpu_time: stopwatch.elapsed(), memory_bytes, log }, live)
    }

    /// Makes one call. If it fails, retries each message on a fresh instance, so that only the messages that cause the
    /// failure get a fault. A stateful instance is instead kept between the retries, which run in order.
    ///
    /// May return results for only the first messages: retries stop at `deadline`, since other work is waiting for the
    /// thread, and when the instance has to move to the isolation worker.
    pub(crate) fn call_with_retry<C: PluginCall>(
        &self,
        instance: &PluginInstance,
        live: &mut Option<LiveInstance>,
        batch: &CallBatch<C::Input>,
        stopwatch: CpuStopwatch,
        deadline: Instant,
    ) -> CallResults<C> {
        let (is_fresh, was_isolated) = (live.is_none(), instance.has_exceeded_limits());
        match self.call_once::<C>(instance, live, batch, stopwatch) {
            Ok(results) => results,
            Err(fault) if is_fresh && batch.messages().len() == 1 => vec![Err(fault)],
            Err(fault) => {
                // Counted and logged even if every message succeeds on retry.
                self.report_fault(instance, &fault);
                let mut results = Vec::new();
                for single in batch.singletons() {
                    let is_out_of_time = !results.is_empty() && Instant::now() >= deadline;
                    if is_out_of_time || instance.has_exceeded_limits() != was_isolated {
                        break;
                    }
                    results.push(self.retry_single::<C>(instance, live, &single));
                }
                results
            }
        }
    }

    fn retry_single<C: PluginCall>(
        &self,
        instance: &PluginInstance,
        live: &mut Option<LiveInstance>,
        single: &CallBatch<C::Input>,
    ) -> Result<C::Output, PluginFault> {
        if !instance.keeps_state() {
            *live = None;
        }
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
        let batch = &match admit(&self.quarantine, &self.limits, instance, batch.messages()) {
            Admission::Call(count) => batch.take(count),
            Admission::Fail(count, fault) => return Ok((0..count).map(|_| Err(fault.clone())).collect()),
        };
        let started = stopwatch.started;
        instance.0.usage.record_call();
        let live_instance = match live.take() {
            Some(live) => Ok(live),
            None => {
                instance.0.usage.record_instantiation();
                self.instantiate(instance, self.instantiate_timeout(instance))
                    .inspect(|_| stopwatch = CpuStopwatch::start())
            }
        };
        let call_result = live_instance.and_then(|mut current| {
            let results = current.call::<C>(batch, stopwatch, self.limits.call_timeout());
            instance.0.usage.record_memory(current.memory_bytes());
            let results = results.inspect_err(|_| {
                if instance.keeps_state() {
                    state_lost_counter("trap").increment(1);
                }
            })?;
            *live = Some(current);
            Ok(results)
        });
        match &call_result {
            Ok(results) => record_sources::<C>(&self.quarantine, &self.limits, instance, batch.messages(), results),
            Err(fault) => {
                record_failed_call(&self.quarantine, &self.limits, instance, batch.messages(), fault, started);
            }
        }
        call_result
    }

    pub(crate) fn record_results<C: PluginCall>(&self, instance: &PluginInstance, results: &CallResults<C>) {
        let dropped = results.iter().filter(|result| result.as_ref().is_ok_and(C::is_drop)).count();
        instance.0.usage.record_messages(results.len(), dropped);
        for fault in results.iter().filter_map(|result| result.as_ref().err()) {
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
