//! Applies the outcome of a commit: delivers its messages, reports to their publishers, and schedules retries.

use std::collections::BTreeSet;
use std::time::Duration;

use tidegate_engine::writer::{DEFERRED_LEAD_TIME, WriteError};
use tokio::time::Instant;

use super::pending_writes::{LOST_FOR_INPUT, Publication, QueuedWrite, RoutedMessage, record_loss};
use super::released_rows::{RowSummary, StoredMessage};
use super::{Commit, CommitOutcome, PlannedWrite};
use crate::queue::RowOutcome;
use crate::state::BrokerState;
use crate::topics::subscriptions::SessionId;

/// When the dirty state is written again after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Commit {
    /// Delivers the messages and completes the writes.
    pub(crate) fn finish(mut self, state: &mut BrokerState, outcome: &CommitOutcome) {
        for planned in std::mem::take(&mut self.writes) {
            complete(state, planned, outcome, &self.growing_sessions);
        }
        if let Some(held_ids) = state.held_ids.take() {
            state.last_message_id = *held_ids.end();
        }
        state.writes.reserved_space = self.reserved_space;
        self.record_successes(state, outcome);
        // What changed while this commit was deferred goes into the next deferred commit, not into one of its own.
        if state.writes.due_at.take_if(|due_at| Some(*due_at + DEFERRED_LEAD_TIME) == self.defer_until).is_some() {
            state.writes.schedule();
        }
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
        for (id, first_needed_id) in &self.progress {
            if outcome.result(self.growing_sessions.contains(id)).is_ok()
                && let Some(session) = state.sessions.get_mut(id)
            {
                session.resendable_rows.remove_before(*first_needed_id);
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
    let attempt = planned.offer_result.as_ref().unwrap_or(&outcome.adding);
    let adding = if planned.is_in_reserve { Ok(()) } else { attempt.clone() };
    let row = planned.row.filter(|_| adding.is_ok());
    if let Some(routed) = planned.message() {
        if routed.adds_data() || (attempt.is_ok() && !routed.durable_subscribers.is_empty()) {
            state.writes.record_attempt(&routed.message, attempt.is_ok());
        }
        if routed.message.retain {
            update_retained(state, &planned, routed, adding.is_ok());
        }
    }
    match planned.write {
        QueuedWrite::Publication(publication) => {
            let routed = &publication.routed;
            for subscriber in routed.durable_subscribers.iter().filter(|_| planned.is_discarded) {
                subscriber.show_refused(&routed.message, &routed.publisher);
            }
            let result = publication_result(&publication, planned.is_discarded, adding, outcome);
            complete_publication(state, publication, row, result);
        }
        QueuedWrite::Will(routed) => {
            state.writes.will_count -= 1;
            state.writes.discharge(None, &routed);
            deliver(state, &routed, row);
        }
        QueuedWrite::Release(receipt, id, packet_id) => {
            if outcome.freeing.is_ok()
                && let Some(session) = state.sessions.get_mut(&id)
            {
                session.awaiting_pubrel.remove(&packet_id);
                state.memory.charge(session);
            }
            receipt.complete_part(outcome.freeing.clone());
        }
        QueuedWrite::ForgetWill(_) => state.writes.will_removal_count -= 1,
        QueuedWrite::ForgetClientState(_) => {}
        QueuedWrite::Flush(id, reply) => {
            let _ = reply.send(outcome.result(id.is_none_or(|id| growing_sessions.contains(&id))));
        }
    }
}

/// Decides whether a publication has succeeded, and counts a lost QoS 0 message. Clients resend the others.
fn publication_result(
    Publication { client, routed, .. }: &Publication,
    is_discarded: bool,
    adding: Result<(), WriteError>,
    outcome: &CommitOutcome,
) -> Result<(), WriteError> {
    // A stored message is delivered even if an earlier one has failed, as it would be after a restart.
    // A QoS 0 message that a bridge cannot store stays in its queue in memory.
    let is_acknowledged = routed.message.qos > 0;
    if routed.adds_data() && !is_discarded && (is_acknowledged || adding.is_ok()) {
        return adding;
    }
    let count_loss =
        |explanation| record_loss(&routed.tenant, &routed.publisher.client_id, &routed.message, explanation);
    if let Some(error) = client.write_error.get() {
        if routed.message.qos == 0 {
            count_loss("an earlier publication could not be stored");
        }
        return Err(error.clone());
    }
    if !routed.durable_subscribers.is_empty() && adding.is_err() {
        // Closing the connection would not bring a QoS 0 message back, and the other subscribers can have it.
        count_loss(LOST_FOR_INPUT);
    }
    // What remains is the deletion of a retained message, or the progress of the receivers in place of a row.
    if is_acknowledged && (routed.message.retain || routed.live_id.is_some()) {
        outcome.freeing.clone()
    } else {
        Ok(())
    }
}

fn complete_publication(
    state: &mut BrokerState,
    publication: Publication,
    row: Option<RowSummary>,
    result: Result<(), WriteError>,
) {
    let Publication { client, receipt, routed } = publication;
    state.writes.discharge(Some(&client), &routed);
    if result.is_ok() {
        if let Some((id, packet_id)) = routed.qos_2_id
            && let Some(session) = state.sessions.get_mut(&id)
        {
            session.awaiting_pubrel.insert(packet_id);
            state.memory.charge(session);
        }
        deliver(state, &routed, row);
    } else {
        state.deliver_committed(&routed, RowOutcome::Withdrawn);
    }
    // If all receivers have acknowledged the message meanwhile, the result no longer concerns its publisher.
    if let Some(receipt) = receipt.or_else(|| state.writes.ack_waits.take_receipt(routed.live_id?)) {
        receipt.complete_part(result);
    }
}

/// Updates a topic's retained message after the commit of one of its publications.
fn update_retained(state: &mut BrokerState, planned: &PlannedWrite, routed: &RoutedMessage, is_stored: bool) {
    let topic = &routed.message.topic;
    let was_row_offered = planned.offer_result.is_some() && routed.is_durably_retained();
    // The reserve has this publication, which may not be the topic's latest.
    if planned.is_in_reserve || (was_row_offered && !is_stored) {
        state.writes.mark_retained(&routed.tenant, topic.clone());
    }
    if is_stored
        && (planned.is_in_reserve || !routed.durable_subscribers.is_empty())
        && let Some(retained) = state.retained_message(&routed.tenant, topic)
    {
        retained.set_awaits_inputs(&routed.message.payload, false);
        if planned.is_in_reserve || was_row_offered {
            retained.mark_stored();
        }
    }
}

fn deliver(state: &mut BrokerState, routed: &RoutedMessage, row: Option<RowSummary>) {
    let stored = row.map(|row| {
        state.counters.stored.increment(1);
        state.disk.add(row.disk_bytes.into());
        StoredMessage::new(row, state.writes.released.clone())
    });
    state.deliver_committed(routed, stored.as_ref().map_or(RowOutcome::InMemoryOnly, RowOutcome::Stored));
}
