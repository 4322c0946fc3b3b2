//! What an input has decoded but not committed, and when it commits that.
//!
//! There is at most one committing batch, which has a task of its own, and one open batch, which collects further
//! results meanwhile. The open batch builds on the decoder state of the committing one. If that commit fails, both are
//! discarded, and their messages are decoded again.

use std::collections::HashSet;
use std::sync::Arc;

use tidegate_base::process::supervisor::supervised;
use tidegate_core::error::ApiError;
use tidegate_core::reported::ObserverNeed;
use tidegate_engine::plugin_state::{PreparedStates, StateChanges, StateTable};
use tidegate_engine::writer::{Change, DEFERRED_LEAD_TIME, WriteError};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::batch::{Batch, Disposition};
use super::commit::BatchCommitter;
use super::results::DecodedResults;
use super::state_shares::StateShares;
use crate::hubs;
use crate::queue::handovers::Urgency;
use crate::queue::rows::MAX_BATCH_BYTES;

type CommitResult = Result<Vec<Disposition>, ApiError>;

/// What a batch means for the messages that are decoded after it, besides its states.
#[derive(Default)]
struct BatchEffects {
    blocked_sources: HashSet<u64>,
    state_shares: StateShares,
}

struct OpenBatch {
    results: DecodedResults,
    effects: BatchEffects,
    /// The size of the messages and of their objects.
    bytes: u64,
    is_awaited: bool,
    /// Whether it has values that rules must see before a deferred commit.
    needs_preview: bool,
    /// When it is committed if nobody waits for it. It is chosen after the previous commit, so that it is a later time.
    deferred_until: Option<Instant>,
}

struct CommittingBatch {
    effects: BatchEffects,
    states: PreparedStates,
    result: oneshot::Receiver<CommitResult>,
    first_seq: u64,
    /// As it was submitted.
    urgency: Urgency,
    /// Cancelling it ends the wait for the writer's timer.
    delay: CancellationToken,
}

/// The open and the committing batch of an input.
pub(crate) struct UncommittedBatches {
    committer: Arc<BatchCommitter>,
    /// Both include the changes of the two batches.
    /// Shared only during a call of a decoder that has keys.
    pub(crate) states: Arc<StateTable>,
    pub(crate) state_shares: StateShares,
    open: Option<OpenBatch>,
    committing: Option<CommittingBatch>,
    /// The time of the last deferred commit. If a preview has brought that forward, the time is not used again.
    last_deferred_until: Instant,
}

impl UncommittedBatches {
    pub(crate) fn new(committer: Arc<BatchCommitter>, states: StateTable) -> Self {
        committer.queue.update_statistics(|statistics| statistics.sources_with_state = states.source_count());
        hubs::record_outages(&committer.queue, &states);
        Self {
            committer,
            states: Arc::new(states),
            state_shares: StateShares::default(),
            open: None,
            committing: None,
            last_deferred_until: Instant::now(),
        }
    }

    pub(crate) fn is_committing(&self) -> bool {
        self.committing.is_some()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_none() && self.committing.is_none()
    }

    /// How many more messages the open batch takes.
    pub(crate) fn capacity(&self, max_messages: usize) -> usize {
        match &self.open {
            Some(open) if open.results.batch.is_cut_short => 0,
            Some(open) => max_messages.saturating_sub(open.results.batch.messages.len()),
            None => max_messages,
        }
    }

    fn effects(&self) -> impl Iterator<Item = &BatchEffects> {
        self.committing.iter().map(|batch| &batch.effects).chain(self.open.iter().map(|batch| &batch.effects))
    }

    /// Marks the messages that must wait behind one whose holding is not committed yet.
    pub(crate) fn mark_blocked(&self, batch: &mut Batch) {
        for effects in self.effects() {
            for message in &mut batch.messages {
                message.is_blocked |= effects.blocked_sources.contains(&message.origin.source);
            }
        }
    }

    /// Adds results to the open batch.
    pub(crate) fn add(&mut self, results: DecodedResults, states: StateChanges, state_shares: &StateShares) {
        let BatchCommitter { context, queue, .. } = &*self.committer;
        let (sets_aside, urgency) = queue.inspect(|state| (state.sets_aside, state.handovers.urgency()));
        // The senders of stored messages may have their acknowledgements, and then expect to see the results soon.
        let has_waiting_sender = urgency > Urgency::Deferred || results.batch.has_stored_messages;
        let need = if has_waiting_sender { ObserverNeed::Commit } else { results.need(&context.app, &queue.tenant) };
        let is_awaited = need == ObserverNeed::Commit;
        let blocked_sources: Vec<_> = results.blocked_sources(sets_aside).collect();
        let bytes = results.bytes();
        let open = match &mut self.open {
            Some(open) => {
                open.results.append(results);
                open
            }
            None => {
                let effects = BatchEffects::default();
                self.open.insert(OpenBatch {
                    results,
                    effects,
                    bytes: 0,
                    is_awaited,
                    needs_preview: false,
                    deferred_until: None,
                })
            }
        };
        open.bytes += bytes;
        open.results.batch.is_cut_short |= open.bytes >= MAX_BATCH_BYTES;
        open.is_awaited |= is_awaited;
        open.needs_preview |= need == ObserverNeed::Preview;
        open.effects.blocked_sources.extend(blocked_sources);
        open.effects.state_shares.merge(state_shares);
        self.state_shares.merge(state_shares);
        self.states_mut().add_uncommitted(states);
    }

    /// Shows a deferred open batch to the rules, and starts its commit if they have something to store. That requires
    /// the previous commit to have ended.
    pub(crate) async fn preview(&mut self) {
        if !self.needs_preview() || self.is_committing() || self.urgency() > Urgency::Deferred {
            return;
        }
        let Some(open) = &mut self.open else { return };
        let BatchCommitter { context, queue, .. } = &*self.committer;
        if open.results.has_deleted_device(&context.app, &queue.tenant) {
            return self.discard();
        }
        // After an error, the commit runs the rules again, and reports the cause.
        open.is_awaited |= self.committer.preview(&mut open.results).await.is_err();
        open.needs_preview = false;
        if open.results.preview.needs_commit() {
            self.start_commit(Urgency::Awaited);
        }
    }

    fn needs_preview(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.needs_preview)
    }

    /// Takes the result of a commit that has ended, and starts the next one if it is due. Returns the time for the next
    /// call, unless the queue wakes the worker for it.
    pub(crate) fn advance(&mut self) -> Result<Option<Instant>, ApiError> {
        if let Some(committing) = &mut self.committing {
            let Ok(result) = committing.result.try_recv() else {
                self.end_needless_delay();
                return Ok(None);
            };
            self.end_commit(result)?;
        }
        let urgency = self.urgency();
        let Some(open) = &mut self.open else { return Ok(None) };
        let BatchCommitter { context, queue, .. } = &*self.committer;
        if urgency == Urgency::Deferred {
            let now = Instant::now();
            let next_commit_at = || context.app.writer.deferred_commit_after(now.max(self.last_deferred_until));
            let commit_at = *open.deferred_until.get_or_insert_with(next_commit_at);
            if now + DEFERRED_LEAD_TIME < commit_at {
                return Ok(Some(if open.needs_preview { now } else { commit_at - DEFERRED_LEAD_TIME }));
            }
            self.last_deferred_until = commit_at;
        }
        if urgency == Urgency::Awaited
            && let Some(until) = queue.gathers_until()
        {
            return Ok(Some(until));
        }
        if open.results.has_deleted_device(&context.app, &queue.tenant) {
            self.discard();
            return Ok(Some(Instant::now()));
        }
        self.start_commit(urgency);
        // The decoding may have paused for a full batch.
        Ok(Some(Instant::now()))
    }

    /// Keeps the writer from delaying the committing batch if more urgent messages now depend on it.
    fn end_needless_delay(&self) {
        let Some(committing) = &self.committing else { return };
        let own = self.committer.queue.inspect(|state| state.handovers.urgency_of(committing.first_seq));
        let preview_urgency = if self.needs_preview() { Urgency::Awaited } else { Urgency::Deferred };
        if own.max(self.urgency()).max(preview_urgency) > committing.urgency {
            committing.delay.cancel();
        }
    }

    fn urgency(&self) -> Urgency {
        let own = match &self.open {
            // With more messages waiting, `store.max_commit_delay_ms` would limit the rate to one batch per delay.
            Some(open) if open.results.batch.is_cut_short => Urgency::Immediate,
            Some(open) if open.is_awaited => Urgency::Awaited,
            _ => Urgency::Deferred,
        };
        own.max(self.committer.queue.inspect(|state| state.handovers.urgency()))
    }

    /// Commits both batches, so that the queue and the disk agree with what has been decoded.
    pub(crate) async fn flush(&mut self) -> Result<(), ApiError> {
        if let Some(committing) = &self.committing {
            committing.delay.cancel();
        }
        self.wait_for_commit().await?;
        if let Some(open) = &mut self.open {
            open.results.batch.is_cut_short = true;
        }
        self.advance()?;
        self.wait_for_commit().await.map(drop)
    }

    /// Commits the open batch, which must be the only one, and returns what became of its messages.
    pub(crate) async fn commit_open(&mut self) -> CommitResult {
        self.start_commit(self.urgency().max(Urgency::Awaited));
        self.wait_for_commit().await
    }

    pub(crate) fn states_mut(&mut self) -> &mut StateTable {
        Arc::get_mut(&mut self.states).expect("invariant: the keys are lent only during a call")
    }

    fn start_commit(&mut self, urgency: Urgency) {
        let Some(OpenBatch { results, effects, deferred_until, .. }) = self.open.take() else { return };
        let mut change = Change {
            only_appends: true,
            is_urgent: urgency == Urgency::Immediate,
            defer_until: deferred_until.filter(|_| urgency == Urgency::Deferred),
            ..Change::default()
        };
        let sources_with_state = self.states.staged_usage(&StateChanges::default()).sources.cast_unsigned();
        let states = self.states_mut().prepare_uncommitted(&mut change.statements);
        let (reply, result) = oneshot::channel();
        let first_seq = results.batch.messages[0].seq;
        let delay = self.committer.context.stopping.child_token();
        self.committing = Some(CommittingBatch { effects, states, result, first_seq, urgency, delay: delay.clone() });
        let committer = self.committer.clone();
        // Unlike the worker, this task is not cancelled at shutdown, and replies to senders while the worker decodes.
        self.committer.context.tasks.spawn(supervised("input commit", async move {
            let _ = reply.send(committer.commit(results, change, sources_with_state, &delay).await);
            committer.queue.wakeup.notify_one();
        }));
    }

    async fn wait_for_commit(&mut self) -> CommitResult {
        let Some(committing) = &mut self.committing else { return Ok(Vec::new()) };
        let result = (&mut committing.result).await.unwrap_or_else(|_| Err(WriteError::Stopping.into()));
        self.end_commit(result)
    }

    fn end_commit(&mut self, result: CommitResult) -> CommitResult {
        match self.committing.take_if(|_| result.is_ok()) {
            Some(committed) => {
                let affects_hubs = committed.states.scopes().any(hubs::affects_outages);
                self.states_mut().apply(committed.states);
                if affects_hubs {
                    hubs::record_outages(&self.committer.queue, &self.states);
                }
            }
            None => self.discard(),
        }
        result
    }

    /// Forgets both batches. No commit may be running.
    fn discard(&mut self) {
        let committing = self.committing.take().map(|batch| batch.effects);
        let open = self.open.take().map(|batch| batch.effects);
        for effects in committing.iter().chain(&open) {
            self.state_shares.subtract(&effects.state_shares);
        }
        self.states_mut().discard_uncommitted();
        self.committer.queue.update(|state| state.decoded_to = 0);
        self.committer.queue.wakeup.notify_one();
    }
}
