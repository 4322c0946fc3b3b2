//! One group commit of the broker: collects the pending writes here and in `planning.rs`, writes them (`writing.rs`),
//! and applies their outcome to the state (`completion.rs`).
//!
//! The broker does not use the stream log, which deletes only its oldest records: one offline session would keep the
//! messages of all others on disk.

pub(crate) mod ack_waits;
mod completion;
pub(crate) mod pending_writes;
mod planning;
pub(crate) mod receipt;
pub(crate) mod released_rows;
pub(crate) mod resendable_rows;
pub(crate) mod task;
mod writing;

use std::collections::{BTreeMap, BTreeSet};

use tidegate_base::message::Tenant;
use tidegate_engine::writer::{DEFERRED_LEAD_TIME, WriteError};
use tidegate_store::Statement;
use tokio::time::Instant;

use self::pending_writes::{DirtyState, QueuedWrite, RoutedMessage};
use self::released_rows::{RowSize, RowSummary};
use super::limits::reserved_space::ReservedSpace;
use super::open_offers::OfferBarrier;
use super::state::BrokerState;
use super::stored::statements;
use super::topics::retained::RetainedMessage;
use super::topics::subscriptions::SessionId;

/// Limits on the queued writes in one commit. The size limit applies again to retained messages that nobody waits for.
const MAX_WRITES: usize = 4_096;
const MAX_BYTES: usize = 4 << 20;
/// The size of a [`RetainedBatch`], unless it has only one message.
const MAX_BATCH_BYTES: usize = 64 << 10;

/// A full store refuses statements that add data. The others are a separate change, so that subscribers can still empty
/// their queues. All changes usually share a transaction.
#[derive(Default)]
pub(super) struct Commit {
    writes: Vec<PlannedWrite>,
    /// Whether this commit took all queued writes.
    has_emptied_queue: bool,
    /// Whether an input commits the messages. Otherwise they are part of `adding`.
    is_offered: bool,
    /// The offers that must be done before this commit starts.
    earlier_offers: Option<OfferBarrier>,
    /// Set if nobody waits for the commit.
    defer_until: Option<Instant>,
    /// Set for the last changes at shutdown, which the degraded mode then saves with its own.
    may_stay_in_memory: bool,
    adding: Vec<Statement>,
    freeing: Vec<Statement>,
    retained_batches: Vec<RetainedBatch>,
    /// The rows of clean sessions with a will. Nobody waits for them, so their failure must not affect other writes.
    will_rows: Vec<Statement>,
    will_sessions: Vec<SessionId>,
    /// The dirty state that the statements write, in case it has to be written again.
    dirty: DirtyState,
    deleted_messages: Vec<RowSize>,
    /// The sessions whose progress is written, each with the first id that it still needs.
    progress: BTreeMap<SessionId, i64>,
    /// The sessions with statements in `adding`.
    growing_sessions: BTreeSet<SessionId>,
    /// Only the commit task changes this, so the commit works on a copy.
    reserved_space: ReservedSpace,
}

/// A queued write, and what the commit does for it.
struct PlannedWrite {
    write: QueuedWrite,
    /// Whether it is discarded, because an earlier write of its client failed.
    is_discarded: bool,
    /// The id of its message's row, if it needs one, and that row once it has been encoded.
    row_id: Option<i64>,
    row: Option<RowSummary>,
    /// How much of a full store's reserve it would need. `None` unless it replaces a stored retained message.
    reserve_bytes: Option<usize>,
    /// Whether it was written to the reserve after the store had refused it.
    is_in_reserve: bool,
    /// If its message is offered: what the input commits with it, and the result.
    offer_statements: Vec<Statement>,
    offer_result: Option<Result<(), WriteError>>,
}

impl PlannedWrite {
    /// Its message, unless it has none or is discarded.
    fn message(&self) -> Option<&RoutedMessage> {
        self.write.routed().filter(|_| !self.is_discarded)
    }
}

/// Retained messages that nobody waits for. Each batch is a change of its own, so that a message that never fits into
/// the store does not make other writes fail.
#[derive(Default)]
struct RetainedBatch {
    topics: Vec<(Tenant, String)>,
    statements: Vec<Statement>,
    bytes: usize,
    uses_reserve: bool,
}

/// The results of the changes.
pub(super) struct CommitOutcome {
    adding: Result<(), WriteError>,
    freeing: Result<(), WriteError>,
    will_rows: Result<(), WriteError>,
    /// The topics of the retained batches that succeeded, and of those that failed.
    stored_retained: Vec<(Tenant, String)>,
    unstored_retained: Vec<(Tenant, String)>,
}

impl CommitOutcome {
    pub(super) fn has_deleted(&self) -> bool {
        self.freeing.is_ok()
    }

    /// The result for a write, depending on whether it adds data.
    fn result(&self, adds_data: bool) -> Result<(), WriteError> {
        if adds_data { self.adding.clone().and(self.freeing.clone()) } else { self.freeing.clone() }
    }
}

impl Commit {
    /// Takes the oldest queued writes, and the dirty state that they need or that is due. Returns `None` if there is
    /// nothing to do.
    pub(super) fn collect(state: &mut BrokerState) -> Option<Self> {
        let is_due = state.writes.due_at.is_some_and(|due_at| due_at <= Instant::now());
        if !is_due && state.writes.queue.is_empty() {
            return None;
        }
        state.writes.queue_deferred();
        let mut commit = Self { reserved_space: state.writes.reserved_space, ..Self::default() };
        let max_bytes = state.disk.tolerance().min(MAX_BYTES as u64) as usize;
        let mut bytes = 0;
        let mut flushes_all = false;
        while commit.writes.len() < MAX_WRITES
            && bytes < max_bytes
            && let Some(write) = state.writes.queue.pop_front()
        {
            bytes += write.routed().map_or(0, RoutedMessage::memory_bytes);
            flushes_all |= matches!(write, QueuedWrite::Flush(None, _));
            commit.add_write(state, write);
        }
        commit.has_emptied_queue = state.writes.queue.is_empty();
        commit.may_stay_in_memory =
            state.writes.is_closing && commit.writes.iter().all(|planned| planned.write.routed().is_none());
        commit.plan_messages(state);
        if commit.writes.is_empty() {
            commit.defer_until = state.writes.due_at.map(|due_at| due_at + DEFERRED_LEAD_TIME);
        }
        if is_due || flushes_all {
            commit.add_all_dirty(state, if flushes_all { usize::MAX } else { MAX_BYTES });
        }
        Some(commit)
    }

    pub(super) fn is_deferred(&self) -> bool {
        self.defer_until.is_some()
    }

    /// See [`tidegate_engine::writer::Change::awaited_messages`]. Returns 0 if an input counts these messages, or if
    /// more writes are queued.
    fn awaited_messages(&self) -> usize {
        if self.is_offered || !self.has_emptied_queue {
            return 0;
        }
        self.writes.iter().filter(|planned| planned.write.is_awaited_message()).count()
    }

    fn add_write(&mut self, state: &mut BrokerState, write: QueuedWrite) {
        let mut is_discarded = false;
        match &write {
            QueuedWrite::Publication(publication) => is_discarded = publication.client.write_error.get().is_some(),
            QueuedWrite::Release(_, id, packet_id) => self.freeing.push(statements::delete_qos_2_id(*id, *packet_id)),
            QueuedWrite::ForgetWill(id) | QueuedWrite::Flush(Some(id), _) => {
                self.add_session(state, *id);
                self.add_deleted_sessions(state);
            }
            QueuedWrite::ForgetClientState(id) => self.freeing.extend(statements::delete_client_state(*id)),
            QueuedWrite::Will(_) | QueuedWrite::Flush(None, _) => {}
        }
        self.writes.push(PlannedWrite {
            write,
            is_discarded,
            row_id: None,
            row: None,
            reserve_bytes: None,
            is_in_reserve: false,
            offer_statements: Vec::new(),
            offer_result: None,
        });
    }

    fn add_session(&mut self, state: &mut BrokerState, id: SessionId) {
        let Some(filters) = state.writes.dirty.sessions.remove(&id) else { return };
        let Some(session) = state.sessions.get_mut(&id) else { return };
        session.has_stored_will |= session.connected_will().is_some();
        if !session.must_be_stored() {
            self.will_rows.push(statements::put_session(id, session));
            self.will_sessions.push(id);
            return;
        }
        self.progress.insert(id, session.queue.first_needed_id());
        let adding_before = self.adding.len();
        let statements = if session.has_row { &mut self.freeing } else { &mut self.adding };
        statements.push(statements::put_session(id, session));
        for (filter, is_new) in &filters {
            match session.subscriptions.get(filter) {
                Some(options) if *is_new => self.adding.push(statements::put_subscription(id, filter, *options)),
                Some(options) => self.freeing.push(statements::put_subscription(id, filter, *options)),
                None => self.freeing.push(statements::delete_subscription(id, filter)),
            }
        }
        if self.adding.len() > adding_before {
            self.growing_sessions.insert(id);
        }
        self.dirty.sessions.insert(id, filters);
    }

    fn add_deleted_sessions(&mut self, state: &mut BrokerState) {
        let deleted = &mut state.writes.dirty.deleted_sessions;
        self.freeing.extend(deleted.iter().copied().flat_map(statements::delete_session));
        self.dirty.deleted_sessions.append(deleted);
    }

    fn add_to_retained_batch(&mut self, tenant: Tenant, retained: &RetainedMessage) {
        let message = &retained.message;
        let uses_reserve = self.reserved_space.is_store_full()
            && retained.growth_on_disk(message).is_some_and(|growth| self.reserved_space.take(growth, false));
        let latest = self.retained_batches.iter().rposition(|batch| batch.uses_reserve == uses_reserve);
        let open = latest.filter(|index| self.retained_batches[*index].bytes + message.bytes() <= MAX_BATCH_BYTES);
        let batch = match open {
            Some(index) => &mut self.retained_batches[index],
            None => self.retained_batches.push_mut(RetainedBatch { uses_reserve, ..RetainedBatch::default() }),
        };
        batch.bytes += message.bytes();
        batch.statements.push(statements::put_retained(&tenant, retained, None));
        batch.topics.push((tenant, message.topic.clone()));
    }

    fn add_all_dirty(&mut self, state: &mut BrokerState, max_retained_bytes: usize) {
        while let Some(id) = state.writes.dirty.sessions.keys().next().copied() {
            self.add_session(state, id);
        }
        self.add_deleted_sessions(state);
        self.deleted_messages = std::mem::take(&mut state.writes.released.lock().unneeded);
        let mut bytes = 0;
        while bytes < max_retained_bytes
            && let Some((tenant, topic)) = state.writes.dirty.retained.pop_first()
        {
            if let Some(retained) = state.retained_message(&tenant, &topic) {
                bytes += retained.message.bytes();
                self.add_to_retained_batch(tenant, retained);
            } else {
                self.freeing.push(statements::delete_retained(&tenant, &topic));
                self.dirty.retained.insert((tenant, topic));
            }
        }
        state.writes.due_at = (!state.writes.dirty.retained.is_empty()).then(Instant::now);
    }
}
