//! Gives the unsent messages of a session that has ended to the other members of its shared subscriptions.
//!
//! Such a session stays in `sessions` until its queue is empty, but has no client id and gets no new messages. Its row
//! has the expiry interval 0, so the next start ends it again. `../reassignment.rs` runs these steps.

use std::collections::VecDeque;
use std::sync::Arc;

use tidegate_server::mqtt::codec::{AckType, PacketAck};
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_server::mqtt::session::SessionEvent;
use tokio::time::Instant;

use super::BrokerState;
use super::messages::publisher_of;
use crate::commit::pending_writes::{Confirmations, QueuedWrite, RoutedMessage};
use crate::commit::receipt::Receipt;
use crate::durable_subscribers::Reception;
use crate::limits::drops::DropReason;
use crate::queue::SendWindow;
use crate::session_state::{ClientSignals, SessionState};
use crate::topics::subscriptions::SessionId;
use crate::wakeups::Wakeups;

const BATCH_MESSAGES: usize = 256;
const WINDOW: SendWindow = SendWindow { quota: BATCH_MESSAGES, max_in_flight: usize::MAX, awaits_retained: false };

/// The next messages of an ended session, and the acknowledgements that remove them from its queue.
#[derive(Default)]
pub(crate) struct UnsentBatch {
    pub(crate) messages: Vec<Arc<ApplicationMessage>>,
    pub(crate) acks: Vec<PacketAck>,
}

impl BrokerState {
    /// Starts to reassign the queue of a group's member, which has left the subscription tree. Returns `false` if the
    /// session can be deleted, because it has no messages or nobody to give them to.
    pub(super) fn start_reassignment(&mut self, id: SessionId) -> bool {
        let Some(session) = self.sessions.get_mut(&id) else { return false };
        session.retained_scans.clear();
        let unconfirmed = session.queue.prepare_reassignment();
        session.count_drops(&mut self.drops, DropReason::SessionEnded, unconfirmed);
        let message_count = session.queue.message_count();
        let has_other_member = self.tenants.get(&session.tenant).is_some_and(|tenant| {
            session.shared_filters().any(|(group, filter)| tenant.subscriptions.has_group(group, filter))
        });
        if session.is_evicted || !has_other_member || message_count + self.writes.held_count == 0 {
            session.count_drops(&mut self.drops, DropReason::SessionEnded, message_count);
            return false;
        }
        // The commit that creates the session's row may still be running.
        session.has_row |= session.is_persistent();
        session.expiry_seconds = 0;
        session.has_ended = true;
        let had_stored_will = std::mem::take(&mut session.has_stored_will);
        if session.has_row {
            self.writes.mark_row(id);
        } else if had_stored_will {
            self.writes.mark_session_deleted(id);
        } else {
            self.writes.dirty.sessions.remove(&id);
        }
        // `ForgetWill` writes the session's row, so its end is stored before a clean start gets its CONNACK.
        self.writes.push(QueuedWrite::ForgetWill(id));
        self.memory.charge(session);
        self.schedule_reassignment(id);
        true
    }

    /// Continues with a stored session that a newer one of the same client has replaced.
    pub(crate) fn restore_ended_session(&mut self, id: SessionId, mut session: SessionState) {
        let unconfirmed = session.queue.prepare_reassignment();
        session.count_drops(&mut self.drops, DropReason::SessionEnded, unconfirmed);
        session.will = None;
        session.expiry_seconds = 0;
        session.has_ended = true;
        self.last_session_id = self.last_session_id.max(id.0);
        self.memory.charge(&mut session);
        self.sessions.insert(id, Box::new(session));
        self.schedule_reassignment(id);
    }

    pub(crate) fn schedule_reassignment(&self, id: SessionId) {
        // The task is gone only at shutdown.
        let _ = self.ended_sessions.send(id);
    }

    /// Takes the next messages that are in memory. If the queue is empty, deletes the session and returns `None`.
    /// `read_bytes` is the memory of the messages that were just read from the disk.
    pub(crate) fn take_unsent(&mut self, id: SessionId, read_bytes: usize, now_ms: i64) -> Option<UnsentBatch> {
        let cutoff_ms = self.queue_cutoff_ms(now_ms);
        let session = self.sessions.get_mut(&id)?;
        if session.queue.message_count() == 0 {
            self.remove_session(id);
            return None;
        }
        let too_old = session.queue.drop_older_than(cutoff_ms);
        let mut expired = 0;
        let admit = |message: &ApplicationMessage| {
            expired += usize::from(message.is_expired(now_ms));
            !message.is_expired(now_ms)
        };
        let mut events = Vec::new();
        session.queue.send(WINDOW, true, now_ms, admit, &mut events);
        session.queue.downgrade_in_flight();
        let mut batch = UnsentBatch::default();
        for event in events {
            if let SessionEvent::Delivery(delivery) = event {
                batch.acks.push(PacketAck { kind: AckType::PubAck, packet_id: delivery.packet_id, is_error: false });
                batch.messages.push(delivery.message);
            }
        }
        session.count_drops(&mut self.drops, DropReason::QueueAge, too_old);
        session.count_drops(&mut self.drops, DropReason::MessageExpired, expired);
        self.add_message_memory(read_bytes);
        Some(batch)
    }

    /// Queues each message for another member, or counts it as dropped. Returns those that are not complete yet.
    pub(crate) fn reassign(
        &mut self,
        id: SessionId,
        messages: Vec<Arc<ApplicationMessage>>,
        signals: &Arc<ClientSignals>,
    ) -> Vec<(Arc<ApplicationMessage>, Arc<Receipt>)> {
        let mut receipts = Vec::new();
        let mut waiting_ids = VecDeque::new();
        let mut wakeups = Wakeups::default();
        for message in messages {
            let Some(routed) = self.route_to_other_members(id, &message) else {
                self.count_drops(id, DropReason::SessionEnded, 1);
                continue;
            };
            let receipt = self.dispatch(signals, &mut waiting_ids, routed, Instant::now(), &mut wakeups);
            receipts.extend(receipt.map(|receipt| (message, receipt)));
        }
        receipts
    }

    fn route_to_other_members(&self, id: SessionId, message: &ApplicationMessage) -> Option<RoutedMessage> {
        let session = self.sessions.get(&id)?;
        let subscriptions = &self.tenants.get(&session.tenant)?.subscriptions;
        let availability = |id| self.sessions.get(&id)?.availability(&message.topic);
        let receivers = subscriptions.members_for(message, id, session.shared_filters(), availability);
        (!receivers.is_empty()).then(|| RoutedMessage {
            tenant: session.tenant.clone(),
            // The topic's retained message must stay as it is.
            message: Arc::new(ApplicationMessage { retain: false, ..message.clone() }),
            match_count: receivers.len(),
            receivers,
            durable_subscribers: Vec::new(),
            publisher: publisher_of(session, Reception::default()),
            qos_2_id: None,
            is_status: false,
            is_live: false,
            live_id: None,
        })
    }

    /// Removes the reassigned messages from the ended session's queue.
    pub(crate) fn finish_batch(&mut self, id: SessionId, acks: &[PacketAck]) {
        let mut confirmations = Confirmations::default();
        // Only an acknowledgement of the wrong type is refused.
        let _ = self.acknowledge(id, acks, Instant::now(), &mut confirmations);
        confirmations.complete();
        // The next commit stores the progress, so that a crash repeats little. Nobody needs to wait for it.
        drop(self.writes.flush(Some(id)));
    }
}
