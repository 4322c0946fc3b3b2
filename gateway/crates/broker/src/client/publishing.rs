//! Routes a client's publications, and reports their completions in order.

use std::sync::atomic::Ordering;

use tidegate_server::mqtt::codec::{IncomingPublication, ProtocolVersion, Reason, ReasonCode};
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_server::mqtt::session::SessionEvent;

use super::{BrokerSession, PendingCompletion, PublicationBatch, write_failure};
use crate::commit::pending_writes::QueuedWrite;
use crate::commit::receipt::Receipt;
use crate::durable_subscribers::Reception;
use crate::permissions::reserved_topics::is_reserved;

/// After this many matching subscriptions, a connection lets other tasks run before it handles its next packet.
const MAX_MATCHES_WITHOUT_YIELDING: usize = 16_384;
/// MQTT 3 does not limit a client's open QoS 2 handshakes. While the memory for sessions is nearly
/// overdrawn, this does.
const MAX_OPEN_HANDSHAKES: usize = 1_024;

impl BrokerSession {
    /// A Cumulocity device that mistypes a topic expects an explanation on its error topic.
    fn reports_refusals_as_device(&self) -> bool {
        let state = self.broker.state.lock();
        let session = state.sessions.get(&self.id);
        session.is_some_and(|session| !session.access.may_publish_anything() && !session.subscriptions.is_empty())
    }

    /// Converts a publication, or refuses it if its payload is too large.
    pub(super) fn to_message(
        &self,
        publication: IncomingPublication,
        time_ms: i64,
    ) -> Result<ApplicationMessage, Reason> {
        let IncomingPublication { topic, payload, qos, retained: retain, properties, .. } = publication;
        let payload = payload.filter(|payload| payload.len() <= self.max_payload_bytes);
        let is_oversized = payload.is_none();
        let message = ApplicationMessage {
            topic,
            payload: payload.unwrap_or_default(),
            qos: qos.into(),
            retain,
            time_ms,
            expiry_seconds: properties.expiry_seconds,
            properties: properties.encoded,
        };
        if is_oversized { Err(self.broker.state.lock().refuse_oversized(self.id, &message)) } else { Ok(message) }
    }

    /// Like [`Session::publish`], for a message that may have waited at another broker for `max_delay_ms`.
    pub(crate) fn publish_delayed(
        &mut self,
        publication: IncomingPublication,
        max_delay_ms: u32,
    ) -> Result<(), Reason> {
        let pending = if is_reserved(&publication.topic) || (self.uses_reserved && self.reports_refusals_as_device()) {
            self.uses_reserved = true;
            self.reserved.publish(publication).map(|()| PendingCompletion::Reserved)
        } else {
            let mut batch = self.batch.take().unwrap_or_else(|| PublicationBatch::new(&self.broker));
            let pending = self.publish_ordinary(publication, max_delay_ms, &mut batch);
            self.batch = Some(batch);
            pending
        };
        self.pending.push_back(pending?);
        Ok(())
    }

    /// See [`crate::DurableSubscriber::show_refused`].
    pub(crate) fn show_refused(&self, publication: IncomingPublication, max_delay_ms: u32) {
        let reception = reception_of(&publication, max_delay_ms);
        if !is_reserved(&publication.topic)
            && let Ok(message) = self.to_message(publication, self.broker.now_ms())
        {
            self.broker.state.lock().show_refused(self.id, &message, reception);
        }
    }

    fn publish_ordinary(
        &mut self,
        publication: IncomingPublication,
        max_delay_ms: u32,
        batch: &mut PublicationBatch,
    ) -> Result<PendingCompletion, Reason> {
        let (qos, packet_id) = (publication.qos, publication.packet_id);
        let reception = reception_of(&publication, max_delay_ms);
        let message = match self.to_message(publication, batch.arrived_ms) {
            Ok(message) => message,
            Err(reason) => return Ok(PendingCompletion::Done(SessionEvent::Refused(reason))),
        };
        let mut state = self.broker.state.lock();
        if qos == 2
            && state.memory.is_nearly_overdrawn()
            && state.sessions.get(&self.id).is_some_and(|session| session.awaiting_pubrel.len() > MAX_OPEN_HANDSHAKES)
        {
            let text = "too many publications await their PUBREL, and the broker's memory is full (mqtt.memory_bytes)";
            return Err(Reason::new(ReasonCode::QuotaExceeded, text));
        }
        let mut routed = match state.route_publication(self.id, message, reception) {
            Ok(routed) => routed,
            // The message may fit later, so an MQTT 3 client should resend it instead of taking it for stored.
            Err(reason)
                if reason.code == ReasonCode::QuotaExceeded && qos > 0 && self.version != ProtocolVersion::V5 =>
            {
                return Err(reason);
            }
            Err(reason) => return Ok(PendingCompletion::Done(SessionEvent::Refused(reason))),
        };
        routed.qos_2_id = packet_id.filter(|_| qos == 2 && self.is_persistent).map(|packet_id| (self.id, packet_id));
        self.match_count += routed.match_count;
        let has_receiver = !routed.receivers.is_empty() || !routed.durable_subscribers.is_empty();
        let last_waiting_id = self.waiting_ids.back().copied();
        let receipt =
            state.dispatch(&self.signals, &mut self.waiting_ids, routed, batch.arrived_at, &mut batch.wakeups);
        let Some(receipt) = receipt else {
            return Ok(PendingCompletion::Done(success(has_receiver)));
        };
        batch.ack_waits += usize::from(self.waiting_ids.back().copied() > last_waiting_id);
        self.is_write_memory_full = state.is_write_memory_full();
        Ok(PendingCompletion::Open { receipt, has_receiver })
    }

    /// Handles a PUBREL. Returns whether its completion is pending.
    pub(super) fn release_packet_id(&mut self, packet_id: u16) -> bool {
        let mut state = self.broker.state.lock();
        let is_stored =
            state.sessions.get(&self.id).is_some_and(|session| session.awaiting_pubrel.contains(&packet_id));
        // A client that does not wait for the PUBREC can release an id whose commit is still running.
        let may_be_stored = self.is_persistent && self.signals.held_deliveries.load(Ordering::Relaxed) > 0;
        if is_stored || may_be_stored {
            let receipt = Receipt::new(&self.signals);
            state.writes.push(QueuedWrite::Release(receipt.clone(), self.id, packet_id));
            self.pending.push_back(PendingCompletion::Open { receipt, has_receiver: true });
        }
        is_stored || may_be_stored
    }

    pub(super) fn must_yield(&self) -> bool {
        self.match_count >= MAX_MATCHES_WITHOUT_YIELDING
    }

    /// Whether the oldest pending publication has completed or failed.
    pub(super) fn has_completion(&self) -> bool {
        match self.pending.front() {
            None => false,
            Some(PendingCompletion::Reserved) => !self.reserved_completions.is_empty(),
            Some(own) => own.is_finished(),
        }
    }

    /// Reports completions in the order of the publications, up to the first failure.
    pub(super) fn take_completions(&mut self, events: &mut Vec<SessionEvent>) -> Result<(), Reason> {
        events.reserve(self.pending.iter().take_while(|pending| pending.is_finished()).count());
        while self.has_completion() {
            if let Some(Err(error)) = self.pending.front().and_then(PendingCompletion::receipt_result) {
                return Err(write_failure(error));
            }
            events.extend(match self.pending.pop_front() {
                Some(PendingCompletion::Done(event)) => Some(event),
                Some(PendingCompletion::Open { has_receiver, .. }) => Some(success(has_receiver)),
                Some(PendingCompletion::Reserved) | None => self.reserved_completions.pop_front(),
            });
        }
        self.is_write_memory_full &= !self.pending.is_empty();
        Ok(())
    }
}

fn reception_of(publication: &IncomingPublication, max_delay_ms: u32) -> Reception {
    Reception { packet_id: publication.packet_id.unwrap_or(0), is_duplicate: publication.is_duplicate, max_delay_ms }
}

fn success(has_receiver: bool) -> SessionEvent {
    if has_receiver { SessionEvent::Published } else { SessionEvent::Unmatched }
}
