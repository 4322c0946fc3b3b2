//! The task that processes a tenant's queue: collects requests into batches, and takes each batch through the stages.
//!
//! Batches grow with the load. A batch starts when the previous one is on disk, or earlier if enough requests are
//! waiting. A full queue applies backpressure: requests wait instead of failing.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::message::Tenant;
use tidegate_base::process::fault_points;
use tidegate_store::WriteEffect;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use super::evaluation::{Evaluation, NewlyHeld, Transactions};
use super::release_held::{PendingReleases, ReleaseRequest};
use super::{MAX_BATCH_BYTES, MAX_BATCH_MESSAGES, PipelineState, QueuedRequest, RoutedMessage, SubscriptionChange};
use crate::subscription_state::TransactionKind;
use crate::writer::{Change, CommitReply, WriteError};

/// With this many requests queued, a batch starts without waiting for the previous commit.
const EARLY_BATCH_REQUESTS: usize = 32;
/// Limit on [`super::Pipeline::pause`]. It is enough for a few flushes of a slow disk.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Processes a tenant's queue until it is closed, alternating between batches of requests, releases and timers.
///
/// A batch starts when the previous one is committed, so that it can grow in the meantime: a commit costs about the
/// same for one message as for a hundred. If [`EARLY_BATCH_REQUESTS`] requests are already queued, or one that fills
/// a batch, they are processed during that commit.
///
/// Deferred bookkeeping, such as the results of commands, neither waits for a commit nor makes the next batch wait.
/// A writer that returns from a checkpoint would otherwise find only the bookkeeping, and spend a flush on it.
pub(super) async fn run_tenant_queue(
    state: Arc<PipelineState>,
    tenant: Tenant,
    mut requests: mpsc::Receiver<QueuedRequest>,
    mut release_requests: mpsc::Receiver<ReleaseRequest>,
    mut changes: mpsc::Receiver<SubscriptionChange>,
) {
    let permits = Arc::new(Semaphore::new(1));
    let mut releases = PendingReleases::default();
    let mut next_tick = Instant::now();
    // A change waits until the running steps have ended, and no new ones start meanwhile.
    let mut next_change = None;
    loop {
        if let Some(change) = next_change.take_if(|_| releases.background.is_idle()) {
            state.apply_change(change).await;
        }
        let may_start = next_change.is_none();
        let timer = state.next_timer(&tenant).filter(|_| may_start).map(|due| due.max(next_tick));
        releases.requests_paused_until.take_if(|until| *until <= Instant::now());
        let retry = releases.background.next_retry().filter(|_| may_start);
        let wake = [timer, retry, releases.requests_paused_until].into_iter().flatten().min();
        let next = tokio::select! {
            biased;
            Some(release_request) = release_requests.recv() => {
                releases.add(release_request);
                continue;
            }
            Some(change) = changes.recv(), if may_start => {
                next_change = Some(change);
                continue;
            }
            Some(step) = releases.background.finish_next(), if !releases.background.is_idle() => {
                if let Some(released) = step.released {
                    releases.apply(&step.topic, released);
                }
                if step.has_due_timers && may_start {
                    state.run_timers(&tenant, Some(&step.topic), &mut releases.background).await;
                }
                continue;
            }
            next = requests.recv(), if releases.requests_paused_until.is_none() => Some(next),
            () = ready(()), if may_start && releases.is_ready() => None,
            () = async { sleep_until(wake.unwrap_or(next_tick)).await }, if wake.is_some() => None,
        };
        match next {
            Some(Some(first)) => collect_and_process_batch(&state, first, &mut requests, &permits, &mut releases).await,
            Some(None) => break,
            None => {}
        }
        if may_start && releases.is_ready() {
            state.continue_releases(&mut releases).await;
        }
        if timer.is_some_and(|due| due <= Instant::now()) {
            next_tick = state.run_timers(&tenant, None, &mut releases.background).await;
        }
    }
    while releases.background.finish_next().await.is_some() {}
}

async fn collect_and_process_batch(
    state: &PipelineState,
    first: QueuedRequest,
    requests: &mut mpsc::Receiver<QueuedRequest>,
    permits: &Arc<Semaphore>,
    releases: &mut PendingReleases,
) {
    fault_points::async_point("admitted").await;
    let is_full = first.message_count().max(first.request.change.measurements.len()) >= MAX_BATCH_MESSAGES;
    let should_grow = !is_full && !first.is_deferred_bookkeeping() && requests.len() < EARLY_BATCH_REQUESTS;
    let permit = if should_grow { permits.clone().acquire_owned().await.ok() } else { None };
    let mut messages = first.message_count();
    let mut bytes = first.bytes();
    let mut batch = Vec::with_capacity(MAX_BATCH_MESSAGES.min(1 + requests.len()));
    batch.push(first);
    while messages < MAX_BATCH_MESSAGES
        && bytes < MAX_BATCH_BYTES
        && let Ok(queued) = requests.try_recv()
    {
        messages += queued.message_count();
        bytes += queued.bytes();
        batch.push(queued);
    }
    state.process_batch(batch, permit, releases).await;
}

impl PipelineState {
    async fn apply_change(&self, change: SubscriptionChange) {
        // The caller may have stopped waiting.
        match change {
            SubscriptionChange::Route(queued) => {
                let (change, admission, reply) = *queued;
                drop(reply.send(admission.enter(self.apply_route_change(change)).await));
            }
            SubscriptionChange::ResetState((reset, reply)) => drop(reply.send(self.apply_reset(reset).await)),
            SubscriptionChange::Pause(has_stopped, released) => {
                let _ = has_stopped.send(());
                let _ = timeout(MAX_PAUSE, released).await;
            }
        }
    }

    async fn process_batch(
        &self,
        batch: Vec<QueuedRequest>,
        mut permit: Option<OwnedSemaphorePermit>,
        releases: &mut PendingReleases,
    ) {
        let mut remaining = batch.into_iter();
        while remaining.len() > 0 {
            let (mut part, mut routed) = self.route(&mut remaining);
            let mut to_release = self.hold_if_refusal_is_likely(&part, &mut routed);
            self.hold_for_slow_plugins(&mut routed, &releases.background, &mut to_release);
            let transactions = Transactions::per_request(part.iter().map(QueuedRequest::transaction_kind));
            let mut evaluation = Evaluation::new(routed, transactions);
            self.run_filters(&mut evaluation).await;
            self.hold_for_processors(&mut evaluation, &mut to_release);
            self.run_transforms(&mut evaluation).await;
            fault_points::point("judged");
            self.add_unevaluated_queues(&mut evaluation.routed, &mut to_release);
            self.apply_backpressure(&evaluation.routed, releases);
            let unstored = self.take_unstored(&mut part, &mut evaluation);
            let permit = if remaining.len() == 0 { permit.take() } else { None };
            let mut newly_held = NewlyHeld::default();
            let overtaken = self.find_overtaken(&mut evaluation.routed);
            let has_set_aside = evaluation.routed.iter().any(RoutedMessage::is_set_aside);
            let changes = self.build_changes(part, evaluation, &mut newly_held);
            let mut changes = add_late_rows(changes).await;
            let overtaking = overtaken.prepend_to(&mut changes);
            self.writer.submit(changes, permit).await;
            overtaking.await;
            if has_set_aside || !newly_held.0.is_empty() || !unstored.is_empty() {
                // Wait for the commit, so that later messages of these sources see the held ones.
                self.writer.wait_until_written().await;
            }
            self.queue_in_memory(unstored, &mut releases.background).await;
            self.release_now(to_release, releases).await;
        }
    }
}

/// Asks the producers for their [`Change::late_rows`], and leaves out the changes that they withdraw.
async fn add_late_rows(changes: Vec<(Change, CommitReply)>) -> Vec<(Change, CommitReply)> {
    if changes.iter().all(|(change, _)| change.late_rows.is_none()) {
        return changes;
    }
    let mut completed = Vec::with_capacity(changes.len());
    for (mut change, reply) in changes {
        if let Some(producer) = change.late_rows.take() {
            let (rows_sender, rows) = oneshot::channel();
            // If the producer is gone, this drops the sender, which fails the request.
            let _ = producer.send(rows_sender);
            match rows.await.unwrap_or(Err(WriteError::Stopping)) {
                Ok(rows) => {
                    change.statements.extend(rows.statements);
                    change.effect = change.effect.max(rows.effect);
                    change.awaited_messages = rows.awaited_messages;
                }
                Err(error) => {
                    let _ = reply.send(Err(error));
                    continue;
                }
            }
        }
        completed.push((change, reply));
    }
    completed
}

impl QueuedRequest {
    /// Whether a full topic fails this request.
    pub(super) fn may_be_rejected(&self) -> bool {
        self.request.missed.is_none() && !self.request.change.skip_full
    }

    fn transaction_kind(&self) -> TransactionKind {
        TransactionKind::Request { may_be_rejected: self.may_be_rejected() }
    }

    fn is_deferred_bookkeeping(&self) -> bool {
        let change = &self.request.change;
        change.defer_until.is_some() && change.effect == WriteEffect::Bookkeeping
    }

    fn message_count(&self) -> usize {
        self.request.messages.len() + self.request.notifications.len()
    }

    fn bytes(&self) -> usize {
        let notifications = self.request.notifications.iter().map(|(_, message)| message);
        self.request.messages.iter().chain(notifications).map(|message| message.body.len()).sum()
    }
}
