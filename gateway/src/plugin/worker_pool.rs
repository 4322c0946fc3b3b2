//! The worker threads that run guests. A live instance stays on the thread that created it.

use std::num::NonZeroUsize;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use wasmtime::Engine;

use super::compiler::lower_priority;
use super::cpu_time::CpuStopwatch;
use super::failure_tracker::{Crash, FailurePolicy};
use super::fair_lock::TenantFairLock;
use super::guest::{InstanceProperties, LiveInstance, PluginCall};
use super::host_functions::{CallBatch, CallInput, LogLine, SharedDirectory};
use super::instance_cache::{InstanceCache, StatefulLimit, state_lost_counter};
use super::quarantine::Quarantine;
use super::wasm_engine::EpochTicker;
use super::{BatchResults, PluginError, PluginFault, PluginInstance, PluginLimits, Verdict, World};
use crate::base::supervisor::supervised_thread;
use crate::base::telemetry::register_at_zero;

/// Stack for host code, in addition to the guest's. An overflow in host code would abort the process.
const HOST_STACK_BYTES: usize = 2 << 20;
/// Bounded channels allocate their full capacity up front.
const MAX_QUEUE_LENGTH: usize = 4096;
/// A batch is not continued once its results have this size. See [`PluginCall::buffered_bytes`].
const MAX_BUFFERED_BYTES: usize = 8 << 20;
/// A decoder's batch is not continued after this CPU time, so that its input can turn to other sources.
pub(crate) const MAX_DECODING_TIME: Duration = Duration::from_millis(200);

/// Limits the messages and body bytes of one call, so that it fits in the guest's memory and time limits. A single
/// message may exceed `bytes`.
pub(super) struct CallLimits {
    pub(super) messages: usize,
    pub(super) bytes: usize,
}

impl CallLimits {
    pub(super) fn for_instance(instance: &PluginInstance) -> Self {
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
    fn take_for_one_call<M: CallInput>(&self, batch: &CallBatch<M>) -> CallBatch<M> {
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
pub(super) struct TrialCall {
    pub(super) results: Result<Vec<Result<Verdict, PluginFault>>, PluginFault>,
    /// Includes instantiation, if a new instance was needed.
    pub(super) cpu_time: Duration,
    /// The instance's linear memory, or 0 if the call failed.
    pub(super) memory_bytes: usize,
    pub(super) log: Vec<LogLine>,
}

type Messages<C> = Vec<Arc<<C as PluginCall>::Input>>;
type CallResults<C> = Vec<Result<<C as PluginCall>::Output, PluginFault>>;

/// The unprocessed rest of a batch, with the batch's index in the request.
struct PendingBatch<C: PluginCall> {
    index: usize,
    instance: PluginInstance,
    batch: CallBatch<C::Input>,
}

fn buffered_bytes<C: PluginCall>(results: &CallResults<C>) -> usize {
    results.iter().flatten().map(C::buffered_bytes).sum()
}

/// Whether the rest of a batch should be left to a later request.
fn is_batch_full<C: PluginCall>(instance: &PluginInstance, results: &BatchResults<C::Output>) -> bool {
    let is_slow_decoder = instance.plugin().world() == World::Decoder && results.cpu_time >= MAX_DECODING_TIME;
    is_slow_decoder || buffered_bytes::<C>(&results.per_message) >= MAX_BUFFERED_BYTES
}

fn failure_policy(instance: &PluginInstance) -> FailurePolicy {
    match (instance.plugin().world(), &instance.plugin().id().tenant) {
        (World::Decoder, Some(_)) => FailurePolicy::UploadedDecoder,
        (World::Decoder, None) => FailurePolicy::BuiltInDecoder,
        _ => FailurePolicy::Subscription,
    }
}

/// What happens to the first messages of a batch.
enum Admission {
    /// The plugin is called for this many.
    Call(usize),
    /// This many get the fault without a call.
    Fail(usize, PluginFault),
}

type Job = Box<dyn FnOnce(&mut Worker) + Send>;

enum WorkerCommand {
    /// The permit reserves the job's slot in the queue.
    Run(Job, OwnedSemaphorePermit),
    /// Wakes the thread so that it sees that the pool is stopped.
    Stop,
}

/// The worker threads.
pub(super) struct WorkerPool {
    shared: Arc<PoolShared>,
    /// One queue per worker. The last worker is the isolation worker. It runs instances that have hit the time or
    /// memory limit, or are slow to configure, so that they cannot delay the others.
    queues: Vec<WorkerQueue>,
    /// The queue of the trial thread, which validates settings and runs samples. A guest that hangs there does not
    /// delay live messages.
    trial_queue: WorkerQueue,
    /// Shares the trial thread fairly between tenants.
    trial_lock: TenantFairLock,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

/// The queue of one worker. The channel has capacity for all permits plus the stop command, so sending never blocks.
struct WorkerQueue {
    permits: Arc<Semaphore>,
    commands: SyncSender<WorkerCommand>,
}

struct PoolShared {
    ticker: EpochTicker,
    limits: PluginLimits,
    live_count: Arc<AtomicUsize>,
    stopped: AtomicBool,
    quarantine: Quarantine,
    stateful_limit: Arc<StatefulLimit>,
    directory: SharedDirectory,
}

impl WorkerPool {
    pub(super) fn start(engine: &Engine, limits: &PluginLimits) -> Result<Self, PluginError> {
        let start_error = |error: std::io::Error| PluginError::Start(error.to_string());
        let ticker = EpochTicker::start(engine.weak()).map_err(start_error)?;
        let shared = Arc::new(PoolShared {
            ticker,
            limits: limits.clone(),
            live_count: Arc::default(),
            stopped: AtomicBool::new(false),
            quarantine: Quarantine::new(),
            stateful_limit: StatefulLimit::new(limits.instances),
            directory: SharedDirectory::default(),
        });
        register_at_zero(state_lost_counter, &["trap", "eviction"]);
        let mut threads = Vec::new();
        let worker_count = thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).max(1));
        let mut spawn_worker = |name, work: fn(Worker, &Receiver<WorkerCommand>)| {
            let capacity = NonZeroUsize::new(limits.instances / worker_count).unwrap_or(NonZeroUsize::MIN);
            let cache = InstanceCache::new(capacity, limits.idle_timeout(), Arc::clone(&shared.stateful_limit));
            let worker = Worker { shared: Arc::clone(&shared), cache };
            let queue_length = limits.queue_length.clamp(1, MAX_QUEUE_LENGTH);
            let (commands, inbox) = sync_channel(queue_length + 1);
            threads.push(
                thread::Builder::new()
                    .name(name)
                    .stack_size(HOST_STACK_BYTES + limits.stack_bytes)
                    .spawn(move || supervised_thread("plugin thread", || work(worker, &inbox)))?,
            );
            Ok(WorkerQueue { permits: Arc::new(Semaphore::new(queue_length)), commands })
        };
        let queues = (0..=worker_count).map(|number| spawn_worker(format!("tidegate-wasm-{number}"), Worker::run));
        let queues = queues.collect::<Result<_, _>>().map_err(start_error)?;
        let trial_queue = spawn_worker("tidegate-trials".into(), Worker::run_at_low_priority).map_err(start_error)?;
        Ok(Self { shared, queues, trial_queue, trial_lock: TenantFairLock::new(), threads: Mutex::new(threads) })
    }

    /// Configures a throwaway instance on the trial thread. The worker that gets the messages creates its own.
    pub(super) async fn configure(&self, instance: &PluginInstance) -> Result<InstanceProperties, PluginFault> {
        Ok(self.start_trial_instance(instance).await?.properties())
    }

    /// Creates and configures a live instance on the trial thread.
    pub(super) async fn start_trial_instance(&self, instance: &PluginInstance) -> Result<LiveInstance, PluginFault> {
        self.run_on_trial_thread(instance, PoolShared::configure).await?
    }

    /// Runs the messages as one call on the trial thread, creating an instance if `live` is `None`. Also returns the
    /// instance, unless the call failed.
    pub(super) async fn run_trial<C: PluginCall>(
        &self,
        instance: &PluginInstance,
        live: Option<LiveInstance>,
        messages: Messages<C>,
    ) -> Result<(TrialCall, Option<LiveInstance>), PluginFault> {
        self.run_on_trial_thread(instance, move |shared, instance| shared.run_trial::<C>(instance, live, messages))
            .await
    }

    /// Waits for the trial lock, then runs `work` on the trial thread.
    async fn run_on_trial_thread<T: Send + 'static>(
        &self,
        instance: &PluginInstance,
        work: impl FnOnce(&PoolShared, &PluginInstance) -> T + Send + 'static,
    ) -> Result<T, PluginFault> {
        let guard = self.trial_lock.acquire(Some(instance.tenant())).await?;
        let instance = instance.clone();
        let reply = self.trial_queue.submit(move |worker| {
            let _guard = guard;
            work(&worker.shared, &instance)
        });
        reply.await?.await.map_err(|_| PluginFault::Stopped)
    }

    /// Runs the batches, with one job per worker and round, until every message has a result.
    pub(super) async fn run<C: PluginCall>(
        &self,
        batches: Vec<(PluginInstance, Messages<C>)>,
    ) -> Vec<BatchResults<C::Output>> {
        let sizes: Vec<usize> = batches.iter().map(|(_, messages)| messages.len()).collect();
        let mut batch_results: Vec<BatchResults<C::Output>> = sizes.iter().map(|_| BatchResults::default()).collect();
        let batches = batches.into_iter().map(|(instance, messages)| (instance, CallBatch::from_messages(messages)));
        let mut pending: Vec<PendingBatch<C>> = batches
            .enumerate()
            .filter_map(|(index, (instance, batch))| Some(PendingBatch { index, instance, batch: batch? }))
            .collect();
        while !pending.is_empty() {
            let mut replies = Vec::with_capacity(self.queues.len());
            for (queue, assigned) in self.queues.iter().zip(self.assign_to_workers(pending, &mut batch_results)) {
                if !assigned.is_empty() {
                    replies.push(queue.submit(move |worker| worker.run_batches::<C>(assigned)).await);
                }
            }
            pending = Vec::new();
            for reply in replies.into_iter().flatten() {
                for (PendingBatch { index, instance, batch }, partial) in reply.await.unwrap_or_default() {
                    let rest = batch.skip(partial.per_message.len());
                    batch_results[index].append(partial);
                    let rest = rest.filter(|_| !is_batch_full::<C>(&instance, &batch_results[index]));
                    pending.extend(rest.map(|batch| PendingBatch { index, instance, batch }));
                }
            }
        }
        for (batch, size) in batch_results.iter_mut().zip(sizes) {
            batch.per_message.resize_with(size, || Err(PluginFault::Stopped));
        }
        batch_results
    }

    /// Groups the batches by worker. A batch fails immediately if its plugin must not be called for any of it.
    fn assign_to_workers<C: PluginCall>(
        &self,
        pending: Vec<PendingBatch<C>>,
        batch_results: &mut [BatchResults<C::Output>],
    ) -> Vec<Vec<PendingBatch<C>>> {
        let mut by_worker: Vec<Vec<PendingBatch<C>>> = self.queues.iter().map(|_| Vec::new()).collect();
        for pending in pending {
            let messages = pending.batch.messages().len();
            let fault = match self.shared.admit(&pending.instance, pending.batch.messages()) {
                Admission::Fail(count, fault) if count == messages => fault,
                _ => {
                    by_worker[self.worker_index(&pending.instance)].push(pending);
                    continue;
                }
            };
            pending.instance.0.usage.record_fault(&fault, messages);
            batch_results[pending.index].per_message.extend((0..messages).map(|_| Err(fault.clone())));
        }
        by_worker
    }

    fn worker_index(&self, instance: &PluginInstance) -> usize {
        let last = self.queues.len() - 1;
        if instance.0.is_slow_to_configure || instance.has_exceeded_limits() {
            return last;
        }
        // Use the upper half of the hash, since the worker's hash map uses the lower half.
        (instance.0.hash >> 32) as usize % last
    }

    /// The fault of an instance that is quarantined or not loaded.
    pub(super) fn blocking_fault(&self, instance: &PluginInstance) -> Option<PluginFault> {
        instance.plugin().load_fault().cloned().or_else(|| self.quarantine().fault_for(instance))
    }

    pub(super) fn quarantine(&self) -> &Quarantine {
        &self.shared.quarantine
    }

    pub(super) fn stateful_limit(&self) -> &Arc<StatefulLimit> {
        &self.shared.stateful_limit
    }

    pub(super) fn directory(&self) -> &SharedDirectory {
        &self.shared.directory
    }

    pub(super) fn live_instances(&self) -> usize {
        self.shared.live_count.load(Relaxed)
    }

    pub(super) fn stop(&self) {
        self.shared.stopped.store(true, Relaxed);
        self.trial_lock.close();
        for queue in self.queues.iter().chain([&self.trial_queue]) {
            queue.permits.close();
            let _ = queue.commands.try_send(WorkerCommand::Stop);
        }
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            let _ = thread.join();
        }
        // Stop the ticker last: running calls need it to time out.
        self.shared.ticker.stop();
    }
}

impl Drop for WorkerPool {
    fn drop(&mut self) {
        self.stop();
    }
}

impl WorkerQueue {
    /// Waits for a slot in the queue and submits a job. If the job is dropped, the reply channel closes.
    async fn submit<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Worker) -> T + Send + 'static,
    ) -> Result<oneshot::Receiver<T>, PluginFault> {
        let permit = Arc::clone(&self.permits).acquire_owned().await.map_err(|_| PluginFault::Stopped)?;
        let (reply, receiver) = oneshot::channel();
        let job = Box::new(move |worker: &mut Worker| {
            if !reply.is_closed() {
                let _ = reply.send(work(worker));
            }
        });
        self.commands.try_send(WorkerCommand::Run(job, permit)).map_err(|_| PluginFault::Stopped)?;
        Ok(receiver)
    }
}

/// The state of one worker thread.
struct Worker {
    shared: Arc<PoolShared>,
    cache: InstanceCache,
}

impl Worker {
    fn run_at_low_priority(self, inbox: &Receiver<WorkerCommand>) {
        if let Err(error) = lower_priority() {
            tracing::warn!(%error, "could not lower the priority of the thread for plugin trials");
        }
        self.run(inbox);
    }

    fn run(mut self, inbox: &Receiver<WorkerCommand>) {
        loop {
            let command = match self.cache.time_until_expiry() {
                None => inbox.recv().map_err(|_| RecvTimeoutError::Disconnected),
                Some(timeout) => inbox.recv_timeout(timeout),
            };
            match command {
                _ if self.shared.stopped.load(Relaxed) => return,
                Ok(WorkerCommand::Run(job, _permit)) => self.run_job(job),
                Ok(WorkerCommand::Stop) | Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {}
            }
            self.cache.drop_idle();
        }
    }

    fn run_job(&mut self, job: Job) {
        let shared = Arc::clone(&self.shared);
        let _ticking = shared.ticker.keep_ticking();
        if catch_unwind(AssertUnwindSafe(|| job(self))).is_err() {
            tracing::error!("a plugin call panicked; the thread's instances are dropped");
            self.cache.clear();
        }
    }

    /// Processes batches for about as long as one call may take. The rest is queued again, behind other work for this
    /// thread.
    fn run_batches<C: PluginCall>(
        &mut self,
        batches: Vec<PendingBatch<C>>,
    ) -> Vec<(PendingBatch<C>, BatchResults<C::Output>)> {
        let deadline = Instant::now() + self.shared.limits.call_timeout();
        let mut batch_results = Vec::with_capacity(batches.len());
        for pending in batches {
            let has_time = batch_results.is_empty() || Instant::now() < deadline;
            let results = if has_time {
                self.run_batch::<C>(&pending.instance, &pending.batch, deadline)
            } else {
                BatchResults::default()
            };
            batch_results.push((pending, results));
        }
        batch_results
    }

    /// Processes messages until `deadline`, but at least one. Stops early if the instance has to move to the isolation
    /// worker.
    fn run_batch<C: PluginCall>(
        &mut self,
        instance: &PluginInstance,
        batch: &CallBatch<C::Input>,
        deadline: Instant,
    ) -> BatchResults<C::Output> {
        let stopwatch = CpuStopwatch::start_cached();
        let mut call_stopwatch = stopwatch;
        let was_isolated = instance.has_exceeded_limits();
        let call_limits = CallLimits::for_instance(instance);
        let mut live = self.cache.take(instance).or_else(|| {
            let mut spare = self.cache.take_spare(instance)?;
            spare.reconfigure(instance, self.shared.instantiate_timeout(instance)).then_some(spare)
        });
        let mut per_message = Vec::new();
        while let Some(rest) = batch.skip(per_message.len()) {
            if !per_message.is_empty() {
                let is_full = buffered_bytes::<C>(&per_message) >= MAX_BUFFERED_BYTES;
                if is_full || Instant::now() >= deadline || instance.has_exceeded_limits() != was_isolated {
                    break;
                }
                call_stopwatch = CpuStopwatch::start_cached();
            }
            per_message.append(&mut self.shared.call_with_retry::<C>(
                instance,
                &mut live,
                &call_limits.take_for_one_call(&rest),
                call_stopwatch,
                deadline,
            ));
        }
        if let Some(live) = live {
            self.cache.put(instance, live);
        }
        self.shared.record_results::<C>(instance, &per_message);
        let finished_at = Instant::now();
        let cpu_time = stopwatch.stop(finished_at);
        instance.plugin().0.call_seconds.record(finished_at - stopwatch.started);
        instance.0.usage.record_cpu_time(cpu_time);
        BatchResults { per_message, cpu_time }
    }
}

impl PoolShared {
    fn instantiate(&self, instance: &PluginInstance, timeout: Duration) -> Result<LiveInstance, PluginFault> {
        LiveInstance::new(instance, &self.limits, &self.live_count, &self.directory, timeout)
    }

    /// Creates and configures a new instance.
    fn configure(&self, instance: &PluginInstance) -> Result<LiveInstance, PluginFault> {
        self.instantiate(instance, self.limits.configure_timeout()).inspect_err(|fault| match fault {
            // Rejected settings are the user's mistake, not a plugin fault.
            PluginFault::Refused(_) => {}
            fault => self.report_fault(instance, fault),
        })
    }

    /// The time limit for creating an instance on a worker.
    fn instantiate_timeout(&self, instance: &PluginInstance) -> Duration {
        if instance.0.is_slow_to_configure { self.limits.configure_timeout() } else { self.limits.call_timeout() }
    }

    /// Makes one trial call. Also returns the instance, unless the call failed.
    fn run_trial<C: PluginCall>(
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
    fn call_with_retry<C: PluginCall>(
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
        let batch = &match self.admit(instance, batch.messages()) {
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
            Ok(results) => self.record_sources::<C>(instance, batch.messages(), results),
            Err(fault) => self.record_failed_call(instance, batch.messages(), fault, started),
        }
        call_result
    }

    /// Applies a quarantine, or the exclusion of sources, to the first messages.
    fn admit<M: CallInput>(&self, instance: &PluginInstance, messages: &[Arc<M>]) -> Admission {
        if let Some(fault) = instance.plugin().load_fault() {
            return Admission::Fail(messages.len(), fault.clone());
        }
        let quarantine_fault = self.quarantine.fault_for(instance);
        let is_quarantined = quarantine_fault.is_some();
        let mut failures = instance.0.usage.failures();
        if !failures.is_restricted(is_quarantined, &self.limits, Instant::now()) {
            return Admission::Call(messages.len());
        }
        let policy = failure_policy(instance);
        let admits = |message: &Arc<M>| failures.admits(message.source(), policy, is_quarantined, &self.limits);
        let is_admitted = admits(&messages[0]);
        let count = messages.iter().take_while(|message| admits(message) == is_admitted).count();
        if is_admitted {
            return Admission::Call(count);
        }
        let fault = quarantine_fault.unwrap_or_else(|| failures.restriction_fault());
        drop(failures);
        self.quarantine.track(instance);
        Admission::Fail(count, fault)
    }

    /// Counts a failed call, and quarantines the plugin if it fails too often and for all sources.
    fn record_failed_call<M: CallInput>(
        &self,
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
        if matches!(fault, PluginFault::Deadline | PluginFault::Memory) {
            instance.0.usage.record_limit_exceeded(instance.0.hash);
        }
        if !is_plugin_at_fault {
            return;
        }
        let first = messages[0].source();
        let policy = failure_policy(instance);
        let is_source_known = match policy {
            FailurePolicy::Subscription => messages.iter().all(|message| message.source() == first),
            // An input must learn which message it is before the source is excluded, in order to set it aside.
            FailurePolicy::UploadedDecoder | FailurePolicy::BuiltInDecoder => messages.len() == 1,
        };
        let crash = Crash { fault, source: is_source_known.then_some(first), duration: started.elapsed(), policy };
        self.quarantine.track(instance);
        let is_broken = instance.0.usage.failures().record_crash(&crash, &self.limits, Instant::now());
        if is_broken {
            self.quarantine.impose(instance, fault);
        }
    }

    /// Records for which sources a call has succeeded, and starts or ends a quarantine accordingly.
    fn record_sources<C: PluginCall>(
        &self,
        instance: &PluginInstance,
        messages: &[Arc<C::Input>],
        results: &CallResults<C>,
    ) {
        // A decoder's errors usually mean bad payloads, and cost no more than a success.
        let counts_refusals = failure_policy(instance) == FailurePolicy::Subscription;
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
                    if failures.record_refusal(message.source(), &self.limits, Instant::now()) {
                        quarantine_cause.get_or_insert(fault);
                    }
                }
                Err(_) => {}
            }
        }
        drop(failures);
        if let Some(fault) = quarantine_cause {
            self.quarantine.track(instance);
            self.quarantine.impose(instance, fault);
        } else if has_succeeded {
            self.quarantine.end_after_success(instance);
        }
    }

    fn record_results<C: PluginCall>(&self, instance: &PluginInstance, results: &CallResults<C>) {
        let dropped = results.iter().filter(|result| result.as_ref().is_ok_and(C::is_drop)).count();
        instance.0.usage.record_messages(results.len(), dropped);
        for fault in results.iter().filter_map(|result| result.as_ref().err()) {
            self.report_fault(instance, fault);
        }
    }

    fn report_fault(&self, instance: &PluginInstance, fault: &PluginFault) {
        instance.0.usage.record_fault(fault, 1);
        if let Some(suppressed) = instance.plugin().0.fault_log_throttle.try_pass(Instant::now()) {
            let (plugin, tenant, kind) = (instance.plugin().id(), instance.tenant(), fault.kind());
            // Log the text with `?`, which escapes newlines, so that a guest cannot forge log lines.
            let fault = fault.to_string();
            tracing::warn!(%plugin, %tenant, kind, ?fault, suppressed, "plugin fault");
        }
    }
}
