//! Plans the rows for a batch of publications, and decides whether the broker or an input commits those rows.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::pending_writes::{QueuedWrite, RoutedMessage};
use super::{Commit, PlannedWrite};
use crate::state::BrokerState;
use crate::stored::statements;
use crate::topics::subscriptions::SessionId;

/// The ids that are left free below those of a commit's held messages. Live messages use them during the commit,
/// because they enter the queues first. If they run out, further messages are held.
const LIVE_IDS_PER_COMMIT: i64 = 1 << 16;

impl Commit {
    pub(super) fn plan_messages(&mut self, state: &mut BrokerState) {
        let mut writes = std::mem::take(&mut self.writes);
        release_held(state, &mut writes);
        for planned in writes.iter_mut().filter(|planned| !planned.is_discarded) {
            if let Some(routed) = planned.write.routed_mut() {
                self.remove_finished_receivers(state, routed);
                planned.row_id = assign_row(state, routed);
                planned.reserve_bytes = needed_reserve(state, routed);
            }
        }
        self.is_offered = can_offer_all(state, &writes);
        for planned in &mut writes {
            self.add_message_state(state, planned);
        }
        if writes.iter().any(|planned| self.must_follow_offers(planned)) {
            self.earlier_offers = Some(state.expedite_offers());
        }
        self.writes = writes;
    }

    /// Leaves the sessions that have finished with a live message out of its row, so that they need not store their
    /// progress. See `resendable_rows.rs` for the exception.
    fn remove_finished_receivers(&mut self, state: &mut BrokerState, routed: &mut RoutedMessage) {
        let Some(id) = routed.live_id else { return };
        let mut needs_row = false;
        routed.receivers.retain(|receiver| {
            let Some(session) = state.sessions.get(&receiver.session).filter(|_| receiver.is_durable) else {
                return false;
            };
            let is_pending = session.queue.has_pending(id);
            needs_row |= is_pending;
            is_pending || session.resendable_rows.may_precede(id, &routed.message.topic)
        });
        if needs_row {
            return;
        }
        for receiver in routed.receivers.drain(..) {
            if !self.progress.contains_key(&receiver.session) {
                state.writes.dirty.sessions.entry(receiver.session).or_default();
                self.add_session(state, receiver.session);
            }
        }
    }

    /// Adds the retained message and the QoS 2 packet id, which must be durable together with the message.
    fn add_message_state(&mut self, state: &mut BrokerState, planned: &mut PlannedWrite) {
        let Some(routed) = planned.write.routed().filter(|_| !planned.is_discarded) else { return };
        let adding = if self.is_offered { &mut planned.offer_statements } else { &mut self.adding };
        if routed.is_durably_retained()
            && let Some(key) = routed.retained_key()
        {
            let was_dirty = state.writes.dirty.retained.remove(&key);
            // Each offer can fail on its own, so it cannot rely on another to write the row.
            if was_dirty || self.is_offered {
                let (tenant, topic) = &key;
                match state.retained_message(tenant, topic) {
                    Some(retained) => adding.push(statements::put_retained(tenant, retained, Some(&routed.message))),
                    None => self.freeing.push(statements::delete_retained(tenant, topic)),
                }
            }
            if was_dirty && !self.is_offered {
                self.dirty.retained.insert(key);
            }
        }
        if let Some((id, packet_id)) = routed.qos_2_id
            && let Some(session) = state.sessions.get(&id)
        {
            adding.push(statements::put_qos_2_id(id, packet_id));
            if !session.has_row {
                self.add_session(state, id);
            }
        }
    }

    /// A staged message must not overtake its client's offered ones, and a flush of everything includes all offers.
    fn must_follow_offers(&self, planned: &PlannedWrite) -> bool {
        let has_inputs = planned.message().is_some_and(|routed| !routed.durable_subscribers.is_empty());
        match &planned.write {
            QueuedWrite::Publication(publication) => {
                has_inputs && !self.is_offered && publication.client.offered_bytes.load(Ordering::Acquire) > 0
            }
            QueuedWrite::Flush(None, _) => true,
            _ => has_inputs,
        }
    }
}

/// Releases each client's publications, up to the first that must wait for this commit.
fn release_held(state: &mut BrokerState, writes: &mut [PlannedWrite]) {
    let mut with_held_delivery = HashSet::new();
    let mut with_held_handover = HashSet::new();
    let mut held_retained = HashSet::new();
    for planned in writes.iter_mut().filter(|planned| !planned.is_discarded) {
        let Some(routed) = planned.write.routed() else { continue };
        if routed.is_live && routed.durable_subscribers.is_empty() {
            continue;
        }
        let retained_key = routed.retained_key();
        let replaces_held = retained_key.as_ref().is_some_and(|key| held_retained.contains(key));
        if let QueuedWrite::Publication(publication) = &mut planned.write {
            let client = Arc::as_ptr(&publication.client);
            if !replaces_held && !with_held_delivery.contains(&client) {
                state.release_held(publication, !with_held_handover.contains(&client));
            }
            if !publication.routed.is_live {
                with_held_delivery.insert(client);
            } else if !publication.routed.durable_subscribers.is_empty() {
                with_held_handover.insert(client);
            }
        }
        if planned.write.routed().is_some_and(|routed| !routed.is_live) {
            held_retained.extend(retained_key);
        }
    }
}

/// Returns the id of the message's row, if it needs one.
fn assign_row(state: &mut BrokerState, routed: &mut RoutedMessage) -> Option<i64> {
    if !routed.has_durable_receiver() {
        return None;
    }
    let id = routed.live_id.unwrap_or_else(|| {
        let first_id = state.last_message_id + LIVE_IDS_PER_COMMIT;
        let id = state.held_ids.as_ref().map_or(first_id, |held| held.end() + 1);
        state.held_ids = Some(first_id..=id);
        id
    });
    for receiver in routed.receivers.iter_mut().filter(|receiver| receiver.is_durable) {
        if let Some(session) = state.sessions.get_mut(&receiver.session) {
            session.resendable_rows.insert(id, Some(&routed.message.topic));
            if !routed.is_live {
                receiver.gap = session.link_row(id);
            }
        }
    }
    Some(id)
}

/// Whether one input can commit all messages, each with the broker's rows for it. If it took only some, a crash could
/// leave a client's message on disk without its earlier ones.
fn can_offer_all(state: &BrokerState, writes: &[PlannedWrite]) -> bool {
    let mut input = None;
    let are_all_suitable = writes.iter().filter(|planned| !planned.is_discarded).all(|planned| match &planned.write {
        QueuedWrite::Publication(publication) => {
            let routed = &publication.routed;
            let [only] = &routed.durable_subscribers[..] else { return !routed.needs_commit() };
            let is_deletion =
                routed.is_durably_retained() && state.retained_message(&routed.tenant, &routed.message.topic).is_none();
            let first = *input.get_or_insert(only);
            Arc::ptr_eq(first, only)
                && !is_deletion
                && is_qos_2_session_stored(state, routed)
                && state.writes.expects_to_store(&routed.message)
        }
        // A will is stored in the transaction that removes it from its session.
        QueuedWrite::Will(routed) => !routed.needs_commit(),
        // These deletions must keep their order with the packet ids that this commit adds.
        QueuedWrite::Release(_, id, packet_id) => {
            state.sessions.get(id).is_some_and(|session| session.awaiting_pubrel.contains(packet_id))
        }
        QueuedWrite::ForgetClientState(_) => false,
        QueuedWrite::ForgetWill(_) | QueuedWrite::Flush(..) => true,
    });
    are_all_suitable && input.is_some()
}

fn is_qos_2_session_stored(state: &BrokerState, routed: &RoutedMessage) -> bool {
    let has_row = |(id, _): (SessionId, u16)| state.sessions.get(&id).is_some_and(|session| session.has_row);
    routed.qos_2_id.is_none_or(has_row)
}

/// See [`PlannedWrite::reserve_bytes`]. Besides the retained message, it covers the copies for sessions and inputs.
fn needed_reserve(state: &BrokerState, routed: &RoutedMessage) -> Option<usize> {
    if !routed.is_durably_retained() || !is_qos_2_session_stored(state, routed) {
        return None;
    }
    let growth = state.retained_message(&routed.tenant, &routed.message.topic)?.growth_on_disk(&routed.message)?;
    let copies = routed.durable_subscribers.len() + usize::from(routed.has_durable_receiver());
    Some(growth + copies * routed.memory_bytes())
}
