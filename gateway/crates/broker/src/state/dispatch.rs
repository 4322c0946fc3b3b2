//! Chooses the path of a routed message: whether it is delivered live or held, and what its publisher waits for.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::Instant;

use super::BrokerState;
use crate::commit::pending_writes::{Publication, QueuedWrite, RoutedMessage};
use crate::commit::receipt::Receipt;
use crate::session_state::ClientSignals;
use crate::wakeups::Wakeups;

impl BrokerState {
    /// Delivers, offers and queues a publication as needed. Returns `None` if it is complete already.
    ///
    /// `waiting_ids` belongs to the connection, and lists its messages that may still be waiting for PUBACKs.
    pub(crate) fn dispatch(
        &mut self,
        client: &Arc<ClientSignals>,
        waiting_ids: &mut VecDeque<i64>,
        mut routed: RoutedMessage,
        now: Instant,
        wakeups: &mut Wakeups,
    ) -> Option<Arc<Receipt>> {
        let is_next = client.held_deliveries.load(Ordering::Relaxed) == 0 && client.write_error.get().is_none();
        if is_next && !self.writes.replaces_held(&routed) && self.may_deliver_live(&routed) {
            self.deliver_live(&mut routed, wakeups);
            if !routed.needs_commit() {
                return None;
            }
        }
        let receipt = Receipt::new(client);
        let (is_connected, is_prompt) = self.pace_of_receivers(&routed);
        // See `QueuedWrite::ForgetWill`.
        let awaits_will_removal = self.writes.will_removal_count > 0 && routed.message.qos > 0;
        // If the broker must write anyway, the message reaches its inputs from there, so that they share the commit.
        if self.may_offer(&routed)
            && (is_prompt || routed.message.qos == 0)
            && !awaits_will_removal
            && client.held_handovers.load(Ordering::Relaxed) == 0
        {
            self.offer_to_inputs(client, &receipt, &mut routed);
            if !routed.needs_commit() {
                receipt.complete_part(Ok(()));
                return Some(receipt);
            }
        }
        // At the memory limit, the publisher must stay paused until the write queue has let go of the message.
        let acks_suffice = is_connected
            && !awaits_will_removal
            && routed.durable_subscribers.is_empty()
            && !routed.is_durably_retained()
            && !self.is_write_memory_full();
        let is_deferred =
            self.may_defer(&routed) && !waiting_ids.iter().any(|id| self.writes.ack_waits.has_message(*id));
        let mut publication = Publication { client: client.clone(), receipt: None, routed };
        self.writes.admit(Some(client), &publication.routed);
        if is_deferred {
            self.writes.defer(publication);
            receipt.complete_part(Ok(()));
            return Some(receipt);
        }
        if let Some(id) = publication.routed.live_id.filter(|_| acks_suffice) {
            let missing_acks = publication.routed.durable_receivers().count();
            let waits = &mut self.writes.ack_waits;
            if is_prompt {
                if waits.next_check_at().is_none() {
                    self.writes.wakeup.notify_one();
                }
                waits.insert(id, missing_acks, Some(Box::new(publication)), receipt.clone(), now);
                while waiting_ids.pop_front_if(|earlier| !waits.has_message(*earlier)).is_some() {}
                waiting_ids.push_back(id);
                return Some(receipt);
            }
            waits.insert(id, missing_acks, None, receipt.clone(), now);
        } else {
            publication.receipt = Some(receipt.clone());
        }
        if publication.routed.has_durable_receiver() {
            // After a crash, a session must not find this message without the publisher's earlier ones.
            for id in waiting_ids.drain(..) {
                if let Some(earlier) = self.writes.ack_waits.take_message(id) {
                    self.writes.push(QueuedWrite::Publication(*earlier));
                }
            }
        }
        self.writes.push(QueuedWrite::Publication(publication));
        Some(receipt)
    }

    /// A will is live only if no message is held, since one of those may be the last publication of its client.
    pub(super) fn dispatch_will(&mut self, mut routed: RoutedMessage) {
        if self.writes.held_count == 0 && self.may_deliver_live(&routed) {
            self.deliver_live(&mut routed, &mut Wakeups::default());
        }
        self.writes.admit(None, &routed);
        self.writes.push(QueuedWrite::Will(routed));
    }

    /// Lets a queued publication go ahead of its commit, as far as it only waited for its client's earlier ones.
    /// Otherwise a client that never pauses would stay behind the disk forever after one QoS 2 message.
    pub(crate) fn release_held(&mut self, publication: &mut Publication, is_next_for_inputs: bool) {
        let Publication { client, receipt: Some(receipt), routed } = publication else { return };
        self.writes.discharge(Some(client), routed);
        if !routed.is_live && self.may_deliver_live(routed) {
            self.deliver_live(routed, &mut Wakeups::default());
        }
        if is_next_for_inputs && self.may_offer(routed) && !routed.has_durable_receiver() {
            self.offer_to_inputs(client, receipt, routed);
        }
        self.writes.admit(Some(client), routed);
    }

    /// Queues the messages whose PUBACKs are overdue for the next commit, and notes which sessions were slow.
    pub(crate) fn store_overdue(&mut self, now: Instant) {
        for (id, publication) in self.writes.ack_waits.take_overdue(now) {
            for receiver in publication.routed.durable_receivers() {
                if let Some(session) = self.sessions.get_mut(&receiver.session)
                    && session.queue.has_pending(id)
                {
                    session.ack_pace.record_timeout();
                }
            }
            self.writes.push(QueuedWrite::Publication(*publication));
        }
    }

    pub(crate) fn is_write_memory_full(&self) -> bool {
        self.writes.message_bytes + self.offers.bytes() > self.memory.write_limit()
    }

    fn may_deliver_live(&self, routed: &RoutedMessage) -> bool {
        if routed.message.qos == 0 || !routed.needs_commit() {
            return true;
        }
        let has_free_id = self.held_ids.as_ref().is_none_or(|held| self.last_message_id + 1 < *held.start());
        routed.message.qos == 1 && has_free_id && self.writes.expects_to_store(&routed.message)
    }

    /// Whether only a bridge's `queueQos0` calls for a commit.
    fn may_defer(&self, routed: &RoutedMessage) -> bool {
        routed.message.qos == 0
            && routed.is_live
            && routed.durable_subscribers.is_empty()
            && !self.is_write_memory_full()
    }

    /// Whether the message has inputs, and they may commit it independently of the broker.
    fn may_offer(&self, routed: &RoutedMessage) -> bool {
        !routed.durable_subscribers.is_empty()
            && routed.is_live
            && !routed.is_durably_retained()
            && self.writes.expects_to_store(&routed.message)
    }

    /// Whether all persistent receivers are connected, and whether they also acknowledge promptly.
    fn pace_of_receivers(&self, routed: &RoutedMessage) -> (bool, bool) {
        let mut is_prompt = true;
        for receiver in routed.durable_receivers() {
            match self.sessions.get(&receiver.session) {
                Some(session) if session.connection.is_some() => is_prompt &= session.ack_pace.is_prompt(),
                _ => return (false, false),
            }
        }
        (true, is_prompt)
    }
}
