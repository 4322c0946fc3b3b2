//! One thread of the worker pool: its queue of jobs, and how long it stays with one batch.

use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Instant;

use tidegate_base::message::SourceId;
use tidegate_base::process::background::lower_priority;
use tokio::sync::{Semaphore, oneshot};

use super::poll_batch::PollBatch;
use crate::calls::caller::{CallLimits, CallResults, PluginCaller};
use crate::host::functions::{CallBatch, CallInput as _};
use crate::host::wasi;
use crate::memory::instance_charge::never_wait_on_this_thread;
use crate::sandbox::cpu_time::CpuStopwatch;
use crate::sandbox::guest::{LiveInstance, PluginCall};
use crate::sandbox::instance_cache::InstanceCache;
use crate::{BatchResults, PluginFault, PluginInstance};

/// A batch is not continued once its results have this size. See [`PluginCall::buffered_bytes`].
pub(crate) const MAX_BUFFERED_BYTES: usize = 8 << 20;

/// The unprocessed rest of a batch, with the batch's index in the request.
pub(crate) struct PendingBatch<C: PluginCall> {
    pub(crate) index: usize,
    pub(crate) instance: PluginInstance,
    pub(crate) batch: CallBatch<C::Input>,
    /// The worker for this part of a split batch.
    pub(crate) worker: Option<usize>,
    /// What is left of its share of [`MAX_BUFFERED_BYTES`].
    pub(crate) remaining_bytes: usize,
    /// See [`PluginInstance::stopping_failed_sources`].
    pub(crate) failed_sources: HashSet<SourceId>,
    /// Set if the next message has crashed a used instance. Only a call on a fresh one gives it a result.
    pub(crate) needs_fresh_instance: bool,
}

fn buffered_bytes<C: PluginCall>(results: &CallResults<C>) -> usize {
    results.iter().flatten().map(C::buffered_bytes).sum()
}

type Job = Box<dyn FnOnce(&mut Worker) + Send>;

pub(crate) enum WorkerCommand {
    Run(Job),
    RunPollBatch,
    /// Wakes the thread so that it sees that the pool is stopped.
    Stop,
}

/// Decides how a job is queued.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum JobKind {
    /// Takes a slot in the queue.
    Ordinary,
    /// Joins the [`PollBatch`], which other jobs can overtake.
    Poll,
}

/// The queue of one worker.
pub(crate) struct WorkerQueue {
    capacity: usize,
    permits: Arc<Semaphore>,
    commands: SyncSender<WorkerCommand>,
    poll_batch: PollBatch<Job>,
}

impl WorkerQueue {
    pub(crate) fn new(capacity: usize) -> (Arc<Self>, Receiver<WorkerCommand>) {
        // The poll batch and the stop command need no permit. So sending never blocks.
        let (commands, inbox) = sync_channel(capacity + 2);
        let permits = Arc::new(Semaphore::new(capacity));
        (Arc::new(Self { capacity, permits, commands, poll_batch: PollBatch::new() }), inbox)
    }

    /// Whether no job is queued or running.
    pub(crate) fn is_idle(&self) -> bool {
        self.permits.available_permits() == self.capacity && self.poll_batch.is_idle()
    }

    /// Submits a job, after waiting for a slot in the queue if it needs one. If the job is dropped, the reply channel
    /// closes.
    pub(crate) async fn submit<T: Send + 'static>(
        &self,
        kind: JobKind,
        work: impl FnOnce(&mut Worker) -> T + Send + 'static,
    ) -> Result<oneshot::Receiver<T>, PluginFault> {
        let permit = match kind {
            JobKind::Ordinary => {
                Some(Arc::clone(&self.permits).acquire_owned().await.map_err(|_| PluginFault::Stopped)?)
            }
            JobKind::Poll => None,
        };
        let (reply, receiver) = oneshot::channel();
        let job = Box::new(move |worker: &mut Worker| {
            if !reply.is_closed() {
                let result = work(worker);
                // The caller must find the worker idle when it submits its next batch.
                drop(permit);
                let _ = reply.send(result);
            }
        });
        if kind == JobKind::Ordinary {
            self.commands.try_send(WorkerCommand::Run(job)).map_err(|_| PluginFault::Stopped)?;
        } else if self.poll_batch.join(job, Instant::now()) {
            self.queue_poll_batch();
        }
        Ok(receiver)
    }

    fn queue_poll_batch(&self) {
        if self.commands.try_send(WorkerCommand::RunPollBatch).is_err() {
            self.poll_batch.cancel();
        }
    }

    pub(crate) fn close(&self) {
        self.permits.close();
        let _ = self.commands.try_send(WorkerCommand::Stop);
    }
}

/// The state of one worker thread.
pub(crate) struct Worker {
    pub(crate) caller: Arc<PluginCaller>,
    pub(crate) cache: InstanceCache,
}

impl Worker {
    pub(crate) fn run_at_low_priority(self, queue: &WorkerQueue, inbox: Receiver<WorkerCommand>) {
        if let Err(error) = lower_priority() {
            tracing::warn!(%error, "could not lower the priority of the thread for plugin trials");
        }
        self.run(queue, inbox);
    }

    pub(crate) fn run_quick_uses(self, queue: &WorkerQueue, inbox: Receiver<WorkerCommand>) {
        never_wait_on_this_thread();
        self.run(queue, inbox);
    }

    pub(crate) fn run(mut self, queue: &WorkerQueue, inbox: Receiver<WorkerCommand>) {
        let _runtime = wasi::enter_runtime();
        loop {
            let command = match self.cache.time_until_expiry() {
                None => inbox.recv().map_err(|_| RecvTimeoutError::Disconnected),
                Some(timeout) => inbox.recv_timeout(timeout),
            };
            match command {
                _ if self.caller.stopped.load(Relaxed) => break,
                Ok(WorkerCommand::Run(job)) => self.run_job(job),
                Ok(WorkerCommand::RunPollBatch) => self.run_poll_batch(queue),
                Ok(WorkerCommand::Stop) | Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => {}
            }
            self.cache.drop_idle();
        }
        // In this order, so that a job that joins later fails to queue the batch.
        drop(inbox);
        queue.poll_batch.cancel();
    }

    fn run_poll_batch(&mut self, queue: &WorkerQueue) {
        let has_more = queue.poll_batch.run(Instant::now, |job| self.run_job(job));
        if has_more {
            queue.queue_poll_batch();
        }
    }

    fn run_job(&mut self, job: Job) {
        let caller = Arc::clone(&self.caller);
        let _ticking = caller.ticker.keep_ticking();
        if catch_unwind(AssertUnwindSafe(|| job(self))).is_err() {
            tracing::error!("a plugin call panicked; the thread's instances are dropped");
            self.cache.clear();
        }
    }

    /// Takes a live instance from the cache, or creates one. A failure does not count towards a quarantine.
    pub(crate) fn take_or_instantiate(&mut self, instance: &PluginInstance) -> Result<LiveInstance, PluginFault> {
        match self.cache.take(instance) {
            Some(live) => Ok(live),
            None => self.caller.instantiate(instance, self.caller.limits.configure_timeout()),
        }
    }

    /// Processes batches for about as long as one call may take. The rest is queued again, behind other work for this
    /// thread. Each successful result is passed through `finish`, with its message.
    pub(crate) fn run_batches<C: PluginCall, T>(
        &mut self,
        batches: Vec<PendingBatch<C>>,
        finish: impl Fn(&C::Input, C::Output) -> T,
    ) -> Vec<(PendingBatch<C>, BatchResults<T>)> {
        let deadline = Instant::now() + self.caller.limits.call_timeout();
        let mut batch_results = Vec::with_capacity(batches.len());
        for mut pending in batches {
            let has_time = batch_results.is_empty() || Instant::now() < deadline;
            let results = if has_time { self.run_batch::<C>(&mut pending, deadline) } else { BatchResults::default() };
            let pairs = pending.batch.messages().iter().zip(results.per_message);
            let per_message = pairs.map(|(message, result)| Ok(finish(message, result?))).collect();
            batch_results.push((pending, BatchResults { per_message, cpu_time: results.cpu_time }));
        }
        batch_results
    }

    /// Takes a live instance from the cache, or a spare one of the same script.
    fn take_cached(&mut self, instance: &PluginInstance) -> Option<LiveInstance> {
        self.cache.take(instance).or_else(|| {
            let mut spare = self.cache.take_spare(instance)?;
            spare.reconfigure(instance, self.caller.instantiate_timeout(instance)).then_some(spare)
        })
    }

    /// Makes calls until `deadline`, but at least one. Stops early if the use has become slow or quick, and has to move
    /// to another worker.
    fn run_batch<C: PluginCall>(
        &mut self,
        pending: &mut PendingBatch<C>,
        deadline: Instant,
    ) -> BatchResults<C::Output> {
        let PendingBatch { instance, batch, remaining_bytes, failed_sources, needs_fresh_instance, .. } = pending;
        let stopwatch = CpuStopwatch::start_cached();
        let mut call_stopwatch = stopwatch;
        let was_slow = instance.is_slow();
        let stops_failed_sources = instance.2.stops_failed_sources && !instance.0.takes_batches;
        let mut live = if *needs_fresh_instance { None } else { self.take_cached(instance) };
        let mut per_message = Vec::new();
        let mut has_called = false;
        while let Some(rest) = batch.skip(per_message.len()) {
            if failed_sources.contains(rest.messages()[0].source()) {
                per_message.push(Err(PluginFault::Stopped));
                continue;
            }
            if has_called {
                let is_full = *remaining_bytes == 0;
                if is_full || Instant::now() >= deadline || instance.is_slow() != was_slow {
                    break;
                }
                call_stopwatch = CpuStopwatch::start_cached();
            }
            has_called = true;
            let next = CallLimits::for_instance(instance).take_for_one_call(&rest, failed_sources);
            let mut results = self.caller.call_with_retry::<C>(instance, &mut live, &next, call_stopwatch, deadline);
            let now = Instant::now();
            let called = &next.messages()[..results.len().max(1)];
            let was_start_slow = live.as_ref().is_some_and(|live| live.is_slow_to_configure);
            instance.0.mark_slow_if_slow_to_start(was_start_slow, instance.by_uses(called).flat_map(|(_, uses)| uses));
            *needs_fresh_instance = live.is_none() && results.last().is_none_or(Result::is_ok);
            // The time of a message that has no result yet must not count for the uses of the others.
            if !*needs_fresh_instance {
                instance.record_pace(called, call_stopwatch.elapsed_at(now), now);
            }
            if stops_failed_sources {
                let failed = next.messages().iter().zip(&results).filter(|(_, result)| result.is_err());
                failed_sources.extend(failed.map(|(message, _)| message.source().clone()));
            }
            *remaining_bytes = remaining_bytes.saturating_sub(buffered_bytes::<C>(&results));
            per_message.append(&mut results);
        }
        if let Some(live) = live {
            self.cache.put(instance, live);
        }
        self.caller.record_results::<C>(instance, &per_message);
        let finished_at = Instant::now();
        let cpu_time = stopwatch.stop(finished_at);
        instance.plugin().0.call_seconds.record(finished_at - stopwatch.started);
        instance.0.usage.record_cpu_time(cpu_time);
        BatchResults { per_message, cpu_time }
    }
}
