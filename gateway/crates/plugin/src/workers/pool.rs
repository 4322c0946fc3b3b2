//! Starts the threads that run guests, and assigns batches to them. A cached instance stays on its thread.
//!
//! Tenants without plugins never wait for these threads. A tenant occupies a thread for about the time limit of one
//! call, and then the rest of its work is queued again. New settings and samples run on a low-priority thread,
//! round-robin between tenants, so a `configure` call that hangs blocks no live message. Replays run there too.
//!
//! Instances are assigned to one thread fewer than there are cores. A decoder's large batch is split between its own
//! thread and the idle ones, which include an extra thread for the last core. So it never waits for a second queue.
//!
//! [Slow](super::pace) uses have a second set of such threads, where they wait only for each other.

use std::collections::HashSet;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::Receiver;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::process::supervisor::supervised_thread;
use wasmtime::Engine;

use super::batch_split::BatchSplit;
use super::fair_lock::TenantFairLock;
use super::thread::{JobKind, MAX_BUFFERED_BYTES, PendingBatch, Worker, WorkerCommand, WorkerQueue};
use crate::calls::caller::{Messages, PluginCaller, TrialCall};
use crate::faults::admission::{Admission, admit};
use crate::faults::quarantine::Quarantine;
use crate::host::functions::{CallBatch, HostServices, SharedServices};
use crate::sandbox::guest::{InstanceProperties, LiveInstance, PluginCall};
use crate::sandbox::instance_cache::{InstanceCache, StatefulLimit};
use crate::sandbox::wasm_engine::EpochTicker;
use crate::{BatchResults, MemoryBudget, PluginError, PluginFault, PluginInstance, PluginLimits, Verdict, World};

/// Stack for host code, in addition to the guest's. An overflow in host code would abort the process.
const HOST_STACK_BYTES: usize = 2 << 20;
/// Bounded channels allocate their full capacity up front.
const MAX_QUEUE_LENGTH: usize = 4096;
/// A decoder's batch is not continued after this CPU time, so that its input can turn to other sources.
pub const MAX_DECODING_TIME: Duration = Duration::from_millis(200);
/// A smaller part of a batch is not worth waking another thread, or creating an instance there.
const MIN_MESSAGES_PER_PART: usize = 16;

/// Whether the rest of a batch should be left to a later request.
fn is_batch_full<C: PluginCall>(pending: &PendingBatch<C>, cpu_time: Duration) -> bool {
    let is_slow_decoder = pending.instance.plugin().world().decodes() && cpu_time >= MAX_DECODING_TIME;
    is_slow_decoder || pending.remaining_bytes == 0
}

/// The worker threads.
pub(crate) struct WorkerPool {
    caller: Arc<PluginCaller>,
    /// One queue per worker. The second half are the workers for slow uses.
    queues: Vec<Arc<WorkerQueue>>,
    /// The number of workers in each half of `queues` that instances are assigned to. The rest only help decoders.
    assignable_workers: usize,
    /// The queue of the trial thread, which validates settings and runs samples. A guest that hangs there does not
    /// delay live messages.
    trial_queue: Arc<WorkerQueue>,
    /// Shares the trial thread fairly between tenants.
    trial_lock: TenantFairLock,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl WorkerPool {
    pub(crate) fn start(engine: &Engine, limits: &PluginLimits) -> Result<Self, PluginError> {
        let start_error = |error: std::io::Error| PluginError::Start(error.to_string());
        let ticker = EpochTicker::start(engine.weak()).map_err(start_error)?;
        let caller = Arc::new(PluginCaller {
            ticker,
            limits: limits.clone(),
            live_count: Arc::default(),
            stopped: AtomicBool::new(false),
            quarantine: Quarantine::new(),
            stateful_limit: StatefulLimit::new(limits.instances),
            services: Arc::new(HostServices { memory: MemoryBudget::new(limits), ..HostServices::default() }),
        });
        let mut threads = Vec::new();
        let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let assignable_workers = (cores - 1).max(1);
        let mut spawn_worker = |name, is_for_trials, work: fn(Worker, &WorkerQueue, Receiver<WorkerCommand>)| {
            let capacity = NonZeroUsize::new(limits.instances / assignable_workers).unwrap_or(NonZeroUsize::MIN);
            let cache = InstanceCache::new(
                capacity,
                limits.idle_timeout(),
                Arc::clone(&caller.stateful_limit),
                &caller.services.memory,
                is_for_trials,
            );
            let worker = Worker { caller: Arc::clone(&caller), cache };
            let (queue, inbox) = WorkerQueue::new(limits.queue_length.clamp(1, MAX_QUEUE_LENGTH));
            let own_queue = Arc::clone(&queue);
            threads.push(
                thread::Builder::new()
                    .name(name)
                    .stack_size(HOST_STACK_BYTES + limits.stack_bytes)
                    .spawn(move || supervised_thread("plugin thread", || work(worker, &own_queue, inbox)))?,
            );
            Ok(queue)
        };
        let queues = (0..2 * cores).map(|number| {
            spawn_worker(
                format!("tidegate-wasm-{number}"),
                false,
                if number < cores { Worker::run_quick_uses } else { Worker::run },
            )
        });
        let queues = queues.collect::<Result<_, _>>().map_err(start_error)?;
        let trial_queue =
            spawn_worker("tidegate-trials".into(), true, Worker::run_at_low_priority).map_err(start_error)?;
        Ok(Self {
            caller,
            queues,
            assignable_workers,
            trial_queue,
            trial_lock: TenantFairLock::new(),
            threads: Mutex::new(threads),
        })
    }

    /// Configures a throwaway instance on the trial thread. The worker that gets the messages creates its own.
    pub(crate) async fn configure(&self, instance: &PluginInstance) -> Result<InstanceProperties, PluginFault> {
        Ok(self.start_trial_instance(instance).await?.properties())
    }

    /// Creates and configures a live instance on the trial thread.
    pub(crate) async fn start_trial_instance(&self, instance: &PluginInstance) -> Result<LiveInstance, PluginFault> {
        self.run_on_trial_thread(instance, |worker, instance| worker.caller.configure(instance)).await?
    }

    /// Runs the messages as one call on the trial thread, creating an instance if `live` is `None`. Also returns the
    /// instance, unless the call failed.
    pub(crate) async fn run_trial<C: PluginCall<Output: Into<Verdict>>>(
        &self,
        instance: &PluginInstance,
        live: Option<LiveInstance>,
        messages: Messages<C>,
    ) -> Result<(TrialCall, Option<LiveInstance>), PluginFault> {
        self.run_on_trial_thread(instance, move |worker, instance| {
            worker.caller.run_trial::<C>(instance, live, messages)
        })
        .await
    }

    /// Waits for the trial lock, then runs `work` on the trial thread.
    pub(crate) async fn run_on_trial_thread<T: Send + 'static>(
        &self,
        instance: &PluginInstance,
        work: impl FnOnce(&mut Worker, &PluginInstance) -> T + Send + 'static,
    ) -> Result<T, PluginFault> {
        let guard = self.trial_lock.acquire(Some(instance.tenant())).await?;
        let instance = instance.clone();
        let reply = self.trial_queue.submit(JobKind::Ordinary, move |worker| {
            let _guard = guard;
            work(worker, &instance)
        });
        reply.await?.await.map_err(|_| PluginFault::Stopped)
    }

    /// Frees the live instances of the replays that have ended.
    pub(crate) async fn drop_ended_replays(&self) {
        if let Ok(reply) = self.trial_queue.submit(JobKind::Ordinary, |worker| worker.cache.drop_unowned()).await {
            // A job whose reply nobody awaits is skipped.
            let _ = reply.await;
        }
    }

    /// Runs `work` on the worker of the instance.
    pub(crate) async fn run_on_own_worker<T: Send + 'static>(
        &self,
        instance: &PluginInstance,
        work: impl FnOnce(&mut Worker, &PluginInstance) -> T + Send + 'static,
    ) -> Result<T, PluginFault> {
        self.run_on_worker(instance, false, JobKind::Ordinary, work).await
    }

    /// Runs `work` on the worker of the instance. With `is_slow`, that is a worker for slow uses in any case.
    pub(crate) async fn run_on_worker<T: Send + 'static>(
        &self,
        instance: &PluginInstance,
        is_slow: bool,
        kind: JobKind,
        work: impl FnOnce(&mut Worker, &PluginInstance) -> T + Send + 'static,
    ) -> Result<T, PluginFault> {
        let queue = &self.queues[self.worker_index(instance, is_slow || instance.is_slow())];
        let instance = instance.clone();
        let reply = queue.submit(kind, move |worker| work(worker, &instance));
        reply.await?.await.map_err(|_| PluginFault::Stopped)
    }

    /// Runs one batch on the worker of its instance.
    pub(crate) async fn run_one<C: PluginCall>(
        &self,
        instance: &PluginInstance,
        messages: Messages<C>,
    ) -> BatchResults<C::Output> {
        self.run::<C>(vec![(instance.clone(), messages)]).await.pop().unwrap_or_default()
    }

    /// Runs each batch on the worker of its instance.
    pub(crate) async fn run<C: PluginCall>(
        &self,
        batches: Vec<(PluginInstance, Messages<C>)>,
    ) -> Vec<BatchResults<C::Output>> {
        self.run_on::<C, _>(&[], batches, |_, output| output).await
    }

    /// Runs one batch, on several workers if it is a decoder's. They also pass each result through `finish`.
    pub(crate) async fn run_in_parallel<C: PluginCall, T: Send + 'static>(
        &self,
        instance: &PluginInstance,
        messages: Messages<C>,
        finish: impl Fn(&C::Input, C::Output) -> T + Copy + Send + 'static,
    ) -> BatchResults<T> {
        let workers = self.workers_for(instance, messages.len());
        if workers.len() == 1 {
            let batches = vec![(instance.clone(), messages)];
            return self.run_on::<C, T>(&workers, batches, finish).await.pop().unwrap_or_default();
        }
        let (split, parts) = BatchSplit::new(messages, workers.len());
        let batches = parts.into_iter().map(|part| (instance.clone(), part)).collect();
        split.merge(self.run_on::<C, T>(&workers, batches, finish).await)
    }

    /// The instance's own worker, and the idle ones that may share a batch of this size.
    fn workers_for(&self, instance: &PluginInstance, messages: usize) -> Vec<usize> {
        let is_slow = instance.is_slow();
        let own = self.worker_index(instance, is_slow);
        let mut workers = vec![own];
        let parts = messages / MIN_MESSAGES_PER_PART;
        if parts > 1 && !instance.0.is_replay {
            // Start with the extra worker, where no other plugin is delayed.
            let others = self.workers(is_slow).rev().filter(|worker| *worker != own);
            workers.extend(others.filter(|worker| self.queues[*worker].is_idle()));
            workers.truncate(parts.min(self.max_copies(instance)));
        }
        workers
    }

    /// On how many workers an instance may run at once.
    fn max_copies(&self, instance: &PluginInstance) -> usize {
        let limits = &self.caller.limits;
        let plugin = instance.plugin();
        let usage = &instance.0.usage;
        // An input budgets the time of crashes for one thread.
        if !plugin.world().decodes() || instance.plugin_use().failures().has_crashed_recently(limits, Instant::now()) {
            return 1;
        }
        // Together, the copies should need no more memory than one instance may have.
        let by_memory = limits.memory_limit(plugin.0.is_script()).checked_div(usage.memory_bytes()).unwrap_or(1);
        let by_count = limits.instances.saturating_sub(self.live_instances());
        // A copy should not displace the instance of another use.
        let by_budget = 1 + self.services().memory.free_for_instances() / usage.memory_bytes().max(1);
        by_memory.min(by_count).min(by_budget).max(1)
    }

    /// Runs the batches, with one job per worker and round, until every message has a result. If they are the parts of
    /// one batch, `workers` has the worker of each. Otherwise it is empty.
    async fn run_on<C: PluginCall, T: Send + 'static>(
        &self,
        workers: &[usize],
        batches: Vec<(PluginInstance, Messages<C>)>,
        finish: impl Fn(&C::Input, C::Output) -> T + Copy + Send + 'static,
    ) -> Vec<BatchResults<T>> {
        let sizes: Vec<usize> = batches.iter().map(|(_, messages)| messages.len()).collect();
        let mut batch_results: Vec<BatchResults<T>> = sizes.iter().map(|_| BatchResults::default()).collect();
        let remaining_bytes = MAX_BUFFERED_BYTES / workers.len().max(1);
        let mut pending: Vec<PendingBatch<C>> = Vec::with_capacity(batches.len());
        for (index, (instance, messages)) in batches.into_iter().enumerate() {
            if let Some(batch) = CallBatch::from_messages(messages) {
                pending.push(PendingBatch {
                    index,
                    instance,
                    batch,
                    worker: workers.get(index).copied(),
                    remaining_bytes,
                    failed_sources: HashSet::new(),
                    needs_fresh_instance: false,
                });
            }
        }
        while !pending.is_empty() {
            let mut replies = Vec::with_capacity(self.queues.len());
            for (queue, assigned) in self.all_queues().zip(self.assign_to_workers(pending, &mut batch_results)) {
                if let Some(first) = assigned.first() {
                    // The responses to polls also arrive together, so decoding them joins the poll batch.
                    let kind = if first.instance.plugin().world() == World::Driver {
                        JobKind::Poll
                    } else {
                        JobKind::Ordinary
                    };
                    replies.push(queue.submit(kind, move |worker| worker.run_batches(assigned, finish)).await);
                }
            }
            pending = Vec::new();
            for reply in replies.into_iter().flatten() {
                for (done, partial) in reply.await.unwrap_or_default() {
                    let rest = done.batch.skip(partial.per_message.len());
                    let results = &mut batch_results[done.index];
                    results.append(partial);
                    if let Some(batch) = rest
                        && !is_batch_full(&done, results.cpu_time)
                    {
                        pending.push(PendingBatch { batch, ..done });
                    }
                }
            }
        }
        for (batch, size) in batch_results.iter_mut().zip(sizes) {
            batch.per_message.resize_with(size, || Err(PluginFault::Stopped));
        }
        batch_results
    }

    /// Groups the batches by worker. A batch fails immediately if its plugin must not be called for any of it.
    fn assign_to_workers<C: PluginCall, T>(
        &self,
        pending: Vec<PendingBatch<C>>,
        batch_results: &mut [BatchResults<T>],
    ) -> Vec<Vec<PendingBatch<C>>> {
        let mut by_worker: Vec<Vec<PendingBatch<C>>> = self.all_queues().map(|_| Vec::new()).collect();
        for pending in pending.into_iter().filter(|pending| !pending.instance.is_stopped_as_slow()) {
            let messages = pending.batch.messages().len();
            let fault = match admit(&self.caller.limits, &pending.instance, pending.batch.messages()) {
                Admission::Fail(count, fault) if count == messages => fault,
                _ => {
                    let is_slow = pending.instance.is_slow();
                    let chosen = pending.worker.filter(|worker| self.workers(is_slow).contains(worker));
                    let own = || self.worker_index(&pending.instance, is_slow);
                    by_worker[chosen.unwrap_or_else(own)].push(pending);
                    continue;
                }
            };
            pending.instance.0.usage.record_fault(&fault, messages);
            batch_results[pending.index].per_message.extend((0..messages).map(|_| Err(fault.clone())));
        }
        by_worker
    }

    /// The indexes of the workers for slow uses, or for the others.
    fn workers(&self, is_slow: bool) -> Range<usize> {
        let half = self.queues.len() / 2;
        if is_slow { half..self.queues.len() } else { 0..half }
    }

    /// The workers' queues by index, and then that of the trial thread.
    fn all_queues(&self) -> impl Iterator<Item = &Arc<WorkerQueue>> {
        self.queues.iter().chain([&self.trial_queue])
    }

    fn worker_index(&self, instance: &PluginInstance, is_slow: bool) -> usize {
        if instance.0.is_replay {
            return self.queues.len();
        }
        // Use the upper half of the hash, since the worker's hash map uses the lower half.
        self.workers(is_slow).start + (instance.0.hash >> 32) as usize % self.assignable_workers
    }

    /// The fault of an instance that is quarantined or not loaded.
    pub(crate) fn blocking_fault(&self, instance: &PluginInstance) -> Option<PluginFault> {
        instance.plugin().load_fault().cloned().or_else(|| instance.quarantine_fault())
    }

    pub(crate) fn quarantine(&self) -> &Quarantine {
        &self.caller.quarantine
    }

    pub(crate) fn stateful_limit(&self) -> &Arc<StatefulLimit> {
        &self.caller.stateful_limit
    }

    pub(crate) fn services(&self) -> &SharedServices {
        &self.caller.services
    }

    pub(crate) fn live_instances(&self) -> usize {
        self.caller.live_count.load(Relaxed)
    }

    pub(crate) fn limits(&self) -> &PluginLimits {
        &self.caller.limits
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.caller.stopped.load(Relaxed)
    }

    pub(crate) fn stop(&self) {
        self.caller.stopped.store(true, Relaxed);
        self.trial_lock.close();
        for queue in self.all_queues() {
            queue.close();
        }
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            let _ = thread.join();
        }
        // Stop the ticker last: running calls need it to time out.
        self.caller.ticker.stop();
    }
}

impl Drop for WorkerPool {
    fn drop(&mut self) {
        self.stop();
    }
}
