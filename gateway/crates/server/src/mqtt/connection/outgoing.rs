//! Turns a session's events into packets for the client.

use std::sync::Arc;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};

use super::writer::MAX_COPIED_PAYLOAD_BYTES;
use super::{Connection, ConnectionEnd, PendingPublication};
use crate::mqtt::MqttServer;
use crate::mqtt::codec::encode::Publish;
use crate::mqtt::codec::{AckType, PacketAck, Reason, ReasonCode};
use crate::mqtt::message::{ApplicationMessage, MessageDelivery};
use crate::mqtt::packet_ids::AllocatedId;
use crate::mqtt::session::{SendQuota, SessionEvent, UNTRACKED};

/// An estimate of the bytes that a PUBLISH adds to its topic and payload.
const PUBLISH_OVERHEAD_BYTES: usize = 16;

/// Lets a write buffer refer to the payload of a message.
struct MessagePayload(Arc<ApplicationMessage>);

impl AsRef<[u8]> for MessagePayload {
    fn as_ref(&self) -> &[u8] {
        &self.0.payload
    }
}

impl<S: AsyncRead + AsyncWrite> Connection<S> {
    pub(super) fn send_quota(&self) -> SendQuota {
        self.quota_sharing.quota(self.unacknowledged.len(), self.session.in_flight())
    }

    /// Takes the session's events and writes the resulting packets.
    pub(super) async fn handle_session_events(&mut self, server: &MqttServer) -> Result<(), ConnectionEnd> {
        let events = self.session.take_events(self.send_quota()).await;
        let event_bytes = |event: &SessionEvent| match event {
            SessionEvent::Message(message) => PUBLISH_OVERHEAD_BYTES + message.topic.len() + message.payload.len(),
            SessionEvent::Delivery(delivery) => PUBLISH_OVERHEAD_BYTES + delivery.message.bytes(),
            SessionEvent::Packets(packets) => packets.len(),
            _ => 0,
        };
        // Reserve once, to avoid repeated reallocation.
        let copied_bytes = events.iter().map(event_bytes).filter(|bytes| *bytes <= MAX_COPIED_PAYLOAD_BYTES).sum();
        self.outgoing.buffer.reserve(copied_bytes);
        for event in events {
            match event {
                SessionEvent::Message(message) => {
                    if message.needs_ack && message.tag != UNTRACKED && !server.packet_ids().is_range_recorded() {
                        Box::pin(server.packet_ids().record_range()).await;
                    }
                    self.waiting_bytes += message.payload.len();
                    self.waiting.push_back(message);
                    self.send_waiting();
                }
                SessionEvent::Delivery(delivery) => self.send_delivery(&delivery)?,
                SessionEvent::Release(packet_id) => self.put_ack(AckType::PubRel, packet_id, ReasonCode::Success),
                SessionEvent::Packets(packets) => self.outgoing.put_shared(packets),
                completion => self.handle_completion(completion)?,
            }
        }
        if self.is_paused { self.handle_packets().await } else { Ok(()) }
    }

    /// Like [`Connection::handle_session_events`], but drops outgoing messages. Returns `false` if the session has
    /// ended.
    pub(super) async fn handle_completions(&mut self) -> bool {
        for event in self.session.take_events(SendQuota::NONE).await {
            if self.handle_completion(event).is_err() {
                // Abandon the remaining publications without acknowledging them.
                self.pending.clear();
                return false;
            }
        }
        true
    }

    /// Handles an event that completes a publication or ends the session, and ignores the others.
    fn handle_completion(&mut self, event: SessionEvent) -> Result<(), Reason> {
        match event {
            SessionEvent::Published => self.complete_oldest(ReasonCode::Success, ""),
            SessionEvent::Unmatched => self.complete_oldest(ReasonCode::NoMatchingSubscribers, ""),
            SessionEvent::Refused(reason) => self.complete_oldest(reason.code, &reason.text),
            SessionEvent::End(reason) => return Err(reason),
            _ => {}
        }
        Ok(())
    }

    /// Acknowledges the oldest publication, and the ignored ones that follow it.
    pub(super) fn complete_oldest(&mut self, mut code: ReasonCode, mut text: &str) {
        let mut completed = self.pending.pop_front();
        while let Some(PendingPublication { ack, bytes, .. }) = completed {
            self.pending_bytes -= bytes;
            if let Some((kind, packet_id)) = ack {
                self.encoder.put_ack(&mut self.outgoing.buffer, kind, packet_id, code, text);
                // No PUBREL follows a PUBREC that reports an error.
                if kind == AckType::PubRec && self.encoder.is_v5() && code.is_error() {
                    self.awaiting_pubrel.remove(&packet_id);
                }
            }
            completed = self.pending.pop_front_if(|next| next.is_ignored);
            (code, text) = (ReasonCode::NoMatchingSubscribers, "");
        }
    }

    pub(super) fn put_ack(&mut self, kind: AckType, packet_id: u16, code: ReasonCode) {
        self.encoder.put_ack(&mut self.outgoing.buffer, kind, packet_id, code, "");
    }

    /// Writes the waiting messages, as far as the client's receive maximum and the packet ids allow.
    pub(super) fn send_waiting(&mut self) {
        while let Some(next) = self.waiting.front() {
            let allocated = match next.needs_ack {
                true if self.send_quota().messages == 0 => None,
                true => self.unacknowledged.allocate(next.tag),
                false => Some(AllocatedId::default()),
            };
            let Some(AllocatedId { packet_id, is_resent }) = allocated else { break };
            let Some(message) = self.waiting.pop_front() else { break };
            self.waiting_bytes -= message.payload.len();
            if message.needs_ack {
                self.quota_sharing.record_message();
            }
            let publish = Publish {
                topic: &message.topic,
                payload: &message.payload,
                qos: message.needs_ack.into(),
                packet_id,
                is_duplicate: is_resent && self.is_resumed,
                subscription_ids: message.subscription_id.as_slice(),
                properties: &message.properties,
                ..Publish::default()
            };
            if self.encoder.put_publish(&mut self.outgoing.buffer, &publish).is_err() {
                self.session.on_message_too_large(&message.topic, message.tag);
                self.unacknowledged.release(packet_id);
            } else if !message.needs_ack {
                self.unsent.push(message.tag);
            }
        }
    }

    fn send_delivery(&mut self, delivery: &MessageDelivery) -> Result<(), Reason> {
        let &MessageDelivery { ref message, ref options, packet_id, is_duplicate, expiry_seconds } = delivery;
        let publish = Publish {
            topic: &message.topic,
            payload: &message.payload,
            qos: options.qos,
            packet_id,
            retain: options.retain,
            is_duplicate,
            expiry_seconds,
            subscription_ids: &options.subscription_ids,
            properties: &message.properties,
        };
        if self.encoder.put_publish_header(&mut self.outgoing.buffer, &publish).is_err() {
            // The standard requires us to continue as if the client had received the message.
            self.session.on_delivery_too_large();
            if options.qos > 0 {
                let kind = if options.qos == 1 { AckType::PubAck } else { AckType::PubRec };
                self.session.acknowledge_packets(&[PacketAck { kind, packet_id, is_error: true }])?;
            }
        } else if message.payload.len() > MAX_COPIED_PAYLOAD_BYTES {
            self.outgoing.put_shared(Bytes::from_owner(MessagePayload(message.clone())));
        } else {
            self.outgoing.buffer.extend_from_slice(&message.payload);
        }
        Ok(())
    }

    /// Called when the write buffer has been fully written. QoS 0 messages now count as delivered.
    pub(super) async fn on_flushed(&mut self) {
        self.response_bytes = 0;
        if !self.unsent.is_empty() {
            let sent = std::mem::take(&mut self.unsent);
            self.session.acknowledge(sent).await;
        }
    }
}
