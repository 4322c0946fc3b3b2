//! One group commit of the broker: collects the pending writes, and applies their outcome to the state.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::pending_writes::{DirtyState, QueuedWrite, RoutedMessage};
use super::queue::StoredMessage;
use super::session_state::ClientSignals;
use super::state::BrokerState;
use super::stored::statements;
use super::subscriptions::SessionId;
use crate::base::fault_points;
use crate::base::message::Tenant;
use crate::base::telemetry::{RefusalReason, RefusedPublication};
use crate::engine::writer::{Change, WriteError, Writer};
use crate::mqtt::message::ApplicationMessage;
use crate::store::Statement;

/// Limits on the queued writes in one commit. The size limit applies again to retained messages that nobody waits for.
const MAX_WRITES: usize = 4_096;
const MAX_BYTES: usize = 4 << 20;
/// The size of a [`RetainedBatch`], unless it has only one message.
const MAX_BATCH_BYTES: usize = 64 << 10;
/// When the dirty state is written again after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A full store refuses statements that add data. The others are a separate change, so that subscribers can still empty
/// their queues. All changes usually share a transaction.
#[derive(Default)]
pub(super) struct Commit {
    writes: Vec<QueuedWrite>,
    adding: Vec<Statement>,
    freeing: Vec<Statement>,
    retained_batches: Vec<RetainedBatch>,
    /// The dirty state that the statements write, in case it has to be written again.
    dirty: DirtyState,
    deleted_messages: Vec<i64>,
    /// The sessions with statements in `adding`.
    growing_sessions: BTreeSet<SessionId>,
}

/// Retained messages that nobody waits for. Each batch is a change of its own, so that a message that never fits into
/// the store does not make other writes fail.
#[derive(Default)]
struct RetainedBatch {
    topics: Vec<(Tenant, String)>,
    statements: Vec<Statement>,
    bytes: usize,
}

/// The results of the changes.
pub(super) struct CommitOutcome {
    /// The topics of the retained batches that failed.
    unstored_retained: Vec<(Tenant, String)>,
    adding: Result<(), WriteError>,
    freeing: Result<(), WriteError>,
}

/// The message of a write, unless it has none or is discarded because an earlier write of its client failed.
fn live_message(write: &QueuedWrite) -> Option<&RoutedMessage> {
    match write {
        QueuedWrite::Publication(client, routed) if client.write_error.get().is_none() => Some(routed),
        QueuedWrite::Will(routed) => Some(routed),
        _ => None,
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
        let (mut commit, mut bytes, mut flushes_all) = (Self::default(), 0, false);
        while commit.writes.len() < MAX_WRITES
            && bytes < MAX_BYTES
            && let Some(write) = state.writes.queue.pop_front()
        {
            if let Some(routed) = live_message(&write) {
                bytes += routed.message.bytes();
                commit.add_message_state(state, routed);
            }
            match &write {
                QueuedWrite::Release(_, id, packet_id) => {
                    commit.freeing.push(statements::delete_qos_2_id(*id, *packet_id));
                }
                QueuedWrite::Flush(Some(id), _) => {
                    commit.add_session(state, *id);
                    commit.add_deleted_sessions(state);
                }
                QueuedWrite::Flush(None, _) => flushes_all = true,
                QueuedWrite::Publication(..) | QueuedWrite::Will(_) => {}
            }
            commit.writes.push(write);
        }
        if is_due || flushes_all {
            commit.add_all_dirty(state, if flushes_all { usize::MAX } else { MAX_BYTES });
        }
        Some(commit)
    }

    /// Adds the retained message and the QoS 2 packet id, which must be durable together with the message.
    fn add_message_state(&mut self, state: &mut BrokerState, routed: &RoutedMessage) {
        if routed.is_durably_retained()
            && let Some(key) = state.writes.dirty.retained.take(&(routed.tenant.clone(), routed.message.topic.clone()))
        {
            self.add_retained(state, key);
        }
        if let Some((id, packet_id)) = routed.qos_2_id
            && let Some(session) = state.sessions.get(&id)
        {
            self.adding.push(statements::put_qos_2_id(id, packet_id));
            if !session.has_row {
                self.add_session(state, id);
            }
        }
    }

    fn add_session(&mut self, state: &mut BrokerState, id: SessionId) {
        let (Some(filters), Some(session)) = (state.writes.dirty.sessions.remove(&id), state.sessions.get(&id)) else {
            return;
        };
        let adding_before = self.adding.len();
        let statements = if session.has_row { &mut self.freeing } else { &mut self.adding };
        statements.push(statements::put_session(id, session));
        for filter in &filters {
            match session.subscriptions.get(filter) {
                Some(options) => self.adding.push(statements::put_subscription(id, filter, *options)),
                None => self.freeing.push(statements::delete_subscription(id, filter)),
            }
        }
        self.growing_sessions.extend((self.adding.len() > adding_before).then_some(id));
        self.dirty.sessions.insert(id, filters);
    }

    fn add_deleted_sessions(&mut self, state: &mut BrokerState) {
        let deleted = &mut state.writes.dirty.deleted_sessions;
        self.freeing.extend(deleted.iter().copied().flat_map(statements::delete_session));
        self.dirty.deleted_sessions.append(deleted);
    }

    fn add_retained(&mut self, state: &BrokerState, (tenant, topic): (Tenant, String)) {
        match state.retained_message(&tenant, &topic) {
            Some(message) => self.adding.push(statements::put_retained(&tenant, message)),
            None => self.freeing.push(statements::delete_retained(&tenant, &topic)),
        }
        self.dirty.retained.insert((tenant, topic));
    }

    fn add_to_retained_batch(&mut self, tenant: Tenant, message: &ApplicationMessage) {
        let open_batch = self.retained_batches.pop_if(|last| last.bytes + message.bytes() <= MAX_BATCH_BYTES);
        let mut batch = open_batch.unwrap_or_default();
        batch.bytes += message.bytes();
        batch.statements.push(statements::put_retained(&tenant, message));
        batch.topics.push((tenant, message.topic.clone()));
        self.retained_batches.push(batch);
    }

    fn add_all_dirty(&mut self, state: &mut BrokerState, max_retained_bytes: usize) {
        while let Some(id) = state.writes.dirty.sessions.keys().next().copied() {
            self.add_session(state, id);
        }
        self.add_deleted_sessions(state);
        self.deleted_messages = std::mem::take(&mut state.writes.unreferenced.lock());
        let mut bytes = 0;
        while bytes < max_retained_bytes
            && let Some((tenant, topic)) = state.writes.dirty.retained.pop_first()
        {
            if let Some(message) = state.retained_message(&tenant, &topic) {
                bytes += message.bytes();
                self.add_to_retained_batch(tenant, message);
            } else {
                self.add_retained(state, (tenant, topic));
            }
        }
        state.writes.due_at = (!state.writes.dirty.retained.is_empty()).then(Instant::now);
    }

    /// Writes everything to the disk. The messages get the ids after `last_message_id`.
    pub(super) async fn write(&mut self, writer: &Writer, last_message_id: i64) -> CommitOutcome {
        let stored = self.writes.iter().filter_map(live_message).filter(|routed| routed.has_durable_receiver());
        let messages: Vec<_> = (last_message_id + 1..).zip(stored).collect();
        self.adding.extend(statements::insert_messages(&messages));
        let mut tickets = Vec::new();
        for routed in self.writes.iter().filter_map(live_message) {
            for subscriber in &routed.durable_subscribers {
                tickets.push((subscriber, subscriber.stage(&routed.message, &routed.publisher, &mut self.adding)));
            }
        }
        self.deleted_messages.sort_unstable();
        self.freeing.extend(statements::delete_messages(&self.deleted_messages));
        // A handshake waits for a flush, so `store.max_commit_delay_ms` must not delay it.
        let only_appends = !self.writes.iter().any(|write| matches!(write, QueuedWrite::Flush(..)));
        let mut changes = Vec::new();
        let mut add_change = |change: Change| {
            let (reply, outcome) = oneshot::channel();
            if change.statements.is_empty() {
                let _ = reply.send(Ok(()));
            } else {
                changes.push((Change { only_appends, ..change }, reply));
            }
            async { outcome.await.unwrap_or(Err(WriteError::Stopping)) }
        };
        let adding = add_change(Change::writing_rows(std::mem::take(&mut self.adding)));
        let freeing = add_change(Change::deleting_rows(std::mem::take(&mut self.freeing)));
        let add_batch = |batch: RetainedBatch| (batch.topics, add_change(Change::writing_rows(batch.statements)));
        let batches: Vec<_> = self.retained_batches.drain(..).map(add_batch).collect();
        let has_changes = !changes.is_empty();
        if has_changes {
            fault_points::point("mqtt-staged");
        }
        writer.submit(changes, None).await;
        let mut outcome = CommitOutcome { adding: adding.await, freeing: freeing.await, unstored_retained: Vec::new() };
        tickets.into_iter().for_each(|(subscriber, ticket)| subscriber.finish(ticket, outcome.adding.is_ok()));
        for (topics, result) in batches {
            if result.await.is_err() {
                outcome.unstored_retained.extend(topics);
            }
        }
        if has_changes {
            fault_points::point("mqtt-committed");
        }
        outcome
    }

    /// Delivers the messages and completes the writes. Advances `last_message_id` past the ids that were used.
    pub(super) fn finish(self, state: &mut BrokerState, outcome: &CommitOutcome, last_message_id: &mut i64) {
        let Self { writes, mut dirty, mut deleted_messages, growing_sessions, .. } = self;
        // Decide this first, because completing a write can change which messages count as live.
        let has_rows: Vec<bool> =
            writes.iter().map(|write| live_message(write).is_some_and(RoutedMessage::has_durable_receiver)).collect();
        for (write, has_row) in writes.into_iter().zip(has_rows) {
            *last_message_id += i64::from(has_row);
            let row_id = (has_row && outcome.adding.is_ok()).then_some(*last_message_id);
            complete(state, write, row_id, outcome, &growing_sessions);
        }
        if outcome.adding.is_ok() {
            for id in &growing_sessions {
                state.sessions.entry(*id).and_modify(|session| session.has_row = true);
            }
        }
        let writes = &mut state.writes;
        if outcome.result(true).is_err() {
            for (id, mut filters) in dirty.sessions {
                if outcome.result(growing_sessions.contains(&id)).is_err() {
                    writes.dirty.sessions.entry(id).or_default().append(&mut filters);
                }
            }
            writes.dirty.retained.append(&mut dirty.retained);
        }
        if outcome.result(true).is_err() || !outcome.unstored_retained.is_empty() {
            writes.dirty.retained.extend(outcome.unstored_retained.iter().cloned());
            // A deadline that has passed would retry in a tight loop.
            let now = Instant::now();
            writes.due_at = writes.due_at.filter(|due_at| *due_at > now).or(Some(now + RETRY_DELAY));
        }
        if outcome.freeing.is_err() {
            writes.dirty.deleted_sessions.append(&mut dirty.deleted_sessions);
            writes.unreferenced.lock().append(&mut deleted_messages);
        }
        if !writes.unreferenced.lock().is_empty() {
            writes.schedule();
        }
    }
}

impl CommitOutcome {
    /// The result for a write, depending on whether it adds data.
    fn result(&self, adds_data: bool) -> Result<(), WriteError> {
        if adds_data { self.adding.clone().and(self.freeing.clone()) } else { self.freeing.clone() }
    }
}

/// `row_id` is the id under which the write's message was stored.
fn complete(
    state: &mut BrokerState,
    write: QueuedWrite,
    row_id: Option<i64>,
    outcome: &CommitOutcome,
    growing_sessions: &BTreeSet<SessionId>,
) {
    match write {
        QueuedWrite::Publication(client, routed) => {
            let adds_data = routed.qos_2_id.is_some()
                || routed.has_durable_receiver()
                || (!routed.durable_subscribers.is_empty() && routed.message.qos > 0)
                || (routed.is_durably_retained() && !routed.message.payload.is_empty());
            let result = match adds_data {
                true => outcome.adding.clone(),
                false if routed.is_durably_retained() => outcome.freeing.clone(),
                false => Ok(()),
            };
            if !adds_data && !routed.durable_subscribers.is_empty() && outcome.adding.is_err() {
                // Closing the connection would not bring a QoS 0 message back, and the other subscribers can have it.
                record_loss(&routed, "the message could not be stored for an input");
            }
            // A stored message is delivered in any case, as it would be after a restart.
            if notify(&client, result) || row_id.is_some() {
                if let Some((id, packet_id)) = routed.qos_2_id
                    && let Some(session) = state.sessions.get_mut(&id)
                {
                    session.awaiting_pubrel.insert(packet_id);
                }
                deliver(state, routed, row_id);
            } else if routed.message.qos == 0 {
                // The client resends QoS 1 and 2 publications, so only QoS 0 is lost.
                record_loss(&routed, "an earlier publication could not be stored");
            }
        }
        QueuedWrite::Will(routed) => {
            state.writes.will_count -= 1;
            deliver(state, routed, row_id);
        }
        QueuedWrite::Release(client, id, packet_id) => {
            if outcome.freeing.is_ok()
                && let Some(session) = state.sessions.get_mut(&id)
            {
                session.awaiting_pubrel.remove(&packet_id);
            }
            notify(&client, outcome.freeing.clone());
        }
        QueuedWrite::Flush(id, reply) => {
            let _ = reply.send(outcome.result(id.is_none_or(|id| growing_sessions.contains(&id))));
        }
    }
}

fn record_loss(routed: &RoutedMessage, explanation: &str) {
    let (topic, payload, tenant) = (&*routed.message.topic, &*routed.message.payload, Some(&routed.tenant));
    let (reason, client) = (RefusalReason::Interrupted, &*routed.publisher.client_id);
    RefusedPublication { reason, tenant, client, topic, payload, explanation }.record(1);
}

/// Reports a write's result to its client. Returns `false` if this or an earlier write failed.
fn notify(client: &ClientSignals, result: Result<(), WriteError>) -> bool {
    if let Err(error) = result {
        let _ = client.write_error.set(error);
    }
    let is_success = client.write_error.get().is_none();
    client.completed_writes.fetch_add(is_success.into(), Ordering::Release);
    client.waker.wake();
    is_success
}

fn deliver(state: &mut BrokerState, routed: RoutedMessage, row_id: Option<i64>) {
    let stored = row_id.map(|id| {
        state.counters.stored.increment(1);
        let (message, unreferenced) = (&routed.message, state.writes.unreferenced.clone());
        Arc::new(StoredMessage { id, time_ms: message.time_ms, bytes: message.bytes(), unreferenced })
    });
    state.deliver(routed, stored.as_ref());
}
