//! Applies the outcome of a commit: delivers its messages, reports to their publishers, and schedules retries.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::{Commit, CommitOutcome, PlannedWrite};
use crate::base::telemetry::{RefusalReason, RefusedPublication};
use crate::broker::pending_writes::{QueuedWrite, RoutedMessage};
use crate::broker::released_rows::{RowSummary, StoredMessage};
use crate::broker::session_state::ClientSignals;
use crate::broker::state::BrokerState;
use crate::broker::subscriptions::SessionId;
use crate::engine::writer::WriteError;

/// When the dirty state is written again after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Commit {
    /// Delivers the messages and completes the writes.
    pub(in crate::broker) fn finish(mut self, state: &mut BrokerState, outcome: &CommitOutcome) {
        for planned in std::mem::take(&mut self.writes) {
            complete(state, planned, outcome, &self.growing_sessions);
        }
        state.writes.reserved_space = self.reserved_space;
        self.record_successes(state, outcome);
        self.retry_failures(state, outcome);
        if !state.writes.released.lock().unneeded.is_empty() {
            state.writes.schedule();
        }
    }

    fn record_successes(&self, state: &mut BrokerState, outcome: &CommitOutcome) {
        let added_retained = self.dirty.retained.iter().filter(|_| outcome.adding.is_ok());
        for (tenant, topic) in added_retained.chain(&outcome.stored_retained) {
            if let Some(retained) = state.retained_message(tenant, topic) {
                retained.mark_stored();
            }
        }
        if outcome.adding.is_ok() {
            for id in &self.growing_sessions {
                state.sessions.entry(*id).and_modify(|session| session.has_row = true);
            }
        }
        if outcome.freeing.is_ok() {
            state.disk.remove(self.deleted_messages.iter().map(|(_, bytes)| u64::from(*bytes)).sum());
        }
    }

    /// Marks what could not be written as dirty again.
    fn retry_failures(self, state: &mut BrokerState, outcome: &CommitOutcome) {
        if outcome.result(true).is_ok() && outcome.will_rows.is_ok() && outcome.unstored_retained.is_empty() {
            return;
        }
        let Self { mut dirty, mut deleted_messages, growing_sessions, will_sessions, .. } = self;
        let writes = &mut state.writes;
        for (id, filters) in dirty.sessions {
            if outcome.result(growing_sessions.contains(&id)).is_err() {
                let dirty_filters = writes.dirty.sessions.entry(id).or_default();
                for (filter, is_new) in filters {
                    *dirty_filters.entry(filter).or_default() |= is_new;
                }
            }
        }
        if outcome.will_rows.is_err() {
            for id in will_sessions {
                writes.dirty.sessions.entry(id).or_default();
            }
        }
        if outcome.result(true).is_err() {
            writes.dirty.retained.append(&mut dirty.retained);
        }
        writes.dirty.retained.extend(outcome.unstored_retained.iter().cloned());
        if outcome.freeing.is_err() {
            writes.dirty.deleted_sessions.append(&mut dirty.deleted_sessions);
            writes.released.lock().unneeded.append(&mut deleted_messages);
        }
        // A deadline that has passed would retry in a tight loop.
        let now = Instant::now();
        writes.due_at = writes.due_at.filter(|due_at| *due_at > now).or(Some(now + RETRY_DELAY));
    }
}

fn complete(
    state: &mut BrokerState,
    planned: PlannedWrite,
    outcome: &CommitOutcome,
    growing_sessions: &BTreeSet<SessionId>,
) {
    let adding = if planned.is_in_reserve { Ok(()) } else { outcome.adding.clone() };
    let row = planned.row.filter(|_| adding.is_ok());
    if let Some(routed) = planned.write.routed() {
        state.writes.message_bytes -= routed.memory_bytes();
        if adding.is_ok() && !planned.is_discarded && routed.message.retain {
            confirm_retained(state, routed, planned.is_in_reserve);
        }
    }
    match planned.write {
        QueuedWrite::Publication(client, routed) => {
            if !routed.adds_data() && !routed.durable_subscribers.is_empty() && adding.is_err() {
                // Closing the connection would not bring a QoS 0 message back, and the other subscribers can have it.
                record_loss(&routed, "the message could not be stored for an input");
            }
            let result = match routed.adds_data() {
                true => adding,
                false if routed.is_durably_retained() => outcome.freeing.clone(),
                false => Ok(()),
            };
            // A stored message is delivered in any case, as it would be after a restart.
            if notify(&client, result) || row.is_some() {
                if let Some((id, packet_id)) = routed.qos_2_id
                    && let Some(session) = state.sessions.get_mut(&id)
                {
                    session.awaiting_pubrel.insert(packet_id);
                    state.memory.charge(session);
                }
                deliver(state, routed, row);
            } else if routed.message.qos == 0 {
                // The client resends QoS 1 and 2 publications, so only QoS 0 is lost.
                record_loss(&routed, "an earlier publication could not be stored");
            }
        }
        QueuedWrite::Will(routed) => {
            state.writes.will_count -= 1;
            deliver(state, routed, row);
        }
        QueuedWrite::Release(client, id, packet_id) => {
            if outcome.freeing.is_ok()
                && let Some(session) = state.sessions.get_mut(&id)
            {
                session.awaiting_pubrel.remove(&packet_id);
                state.memory.charge(session);
            }
            notify(&client, outcome.freeing.clone());
        }
        QueuedWrite::ForgetWill(_) | QueuedWrite::ForgetClientState(_) => {}
        QueuedWrite::Flush(id, reply) => {
            let _ = reply.send(outcome.result(id.is_none_or(|id| growing_sessions.contains(&id))));
        }
    }
}

/// Updates a topic's retained message after one of its publications has been committed.
fn confirm_retained(state: &mut BrokerState, routed: &RoutedMessage, is_in_reserve: bool) {
    let topic = &routed.message.topic;
    if is_in_reserve {
        // The reserve has this publication, which may not be the topic's latest.
        state.writes.mark_retained(&routed.tenant, topic.clone());
    }
    if (is_in_reserve || !routed.durable_subscribers.is_empty())
        && let Some(retained) = state.retained_message(&routed.tenant, topic)
    {
        retained.confirm_inputs(&routed.message.payload);
        if is_in_reserve {
            retained.mark_stored();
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

fn deliver(state: &mut BrokerState, routed: RoutedMessage, row: Option<RowSummary>) {
    let stored = row.map(|row| {
        state.counters.stored.increment(1);
        state.disk.add(row.disk_bytes.into());
        StoredMessage::new(row, state.writes.released.clone())
    });
    state.deliver(routed, stored.as_ref());
}
