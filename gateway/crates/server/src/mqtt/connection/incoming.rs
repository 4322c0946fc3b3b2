//! Handles the packets that a client sends.

use bytes::Buf as _;
use tokio::io::{AsyncRead, AsyncWrite};

use super::handshake::RECEIVE_MAXIMUM;
use super::{Connection, ConnectionEnd, PendingPublication};
use crate::mqtt::codec::decode::{ClientPacket, PLAIN_PUBACK_BYTES};
use crate::mqtt::codec::encode::put_pingresp;
use crate::mqtt::codec::{AckType, IncomingPublication, PacketAck, Reason, ReasonCode, SubscribeRequest};
use crate::mqtt::message::MAX_SESSION_PACKET_ID;
use crate::mqtt::packet_ids::PacketIds;
use crate::mqtt::refusal_log::REFUSAL_LOG_THROTTLE;
use crate::mqtt::session::{DeliveryTag, SubscribeError};
use crate::mqtt::topics::SYS_PREFIX;

/// Acknowledgements that are passed to the session together.
#[derive(Default)]
struct AckBatch {
    /// Those for packet ids that the connection assigned.
    tags: Vec<DeliveryTag>,
    /// Like `tags`, for acknowledgements that report an error.
    refused_tags: Vec<DeliveryTag>,
    /// Those for packet ids that the session assigned.
    packets: Vec<PacketAck>,
}

impl AckBatch {
    #[inline]
    fn add(&mut self, ack: PacketAck, unacknowledged: &mut PacketIds) {
        if ack.kind == AckType::PubAck && ack.packet_id > MAX_SESSION_PACKET_ID {
            let tags = if ack.is_error { &mut self.refused_tags } else { &mut self.tags };
            tags.extend(unacknowledged.release(ack.packet_id));
        } else {
            self.packets.push(ack);
        }
    }
}

pub(super) fn publication_bytes(IncomingPublication { topic, payload, properties, .. }: &IncomingPublication) -> usize {
    topic.len() + payload.as_ref().map_or(0, Vec::len) + properties.encoded.len()
}

impl<S: AsyncRead + AsyncWrite> Connection<S> {
    /// Handles all complete packets in the read buffer.
    pub(super) async fn handle_packets(&mut self) -> Result<(), ConnectionEnd> {
        let (mut acks, buffered_before) = (AckBatch::default(), self.outgoing.buffer.len());
        let handled = self.handle_buffered_packets(&mut acks).await;
        self.session.end_batch();
        let acknowledged = self.pass_acks(&mut acks).await;
        self.response_bytes += self.outgoing.buffer.len() - buffered_before;
        handled.and(acknowledged.map_err(Into::into))
    }

    async fn handle_buffered_packets(&mut self, acks: &mut AckBatch) -> Result<(), ConnectionEnd> {
        // The limit applies between reads, so that the publications of one read stay in one batch.
        let was_full = self.is_pending_full();
        loop {
            self.take_plain_pubacks(acks);
            // A PUBACK only frees resources, and a pending publication may be waiting for it.
            self.is_paused = !self.decoder.next_may_be_puback(&self.incoming.buffer)
                && (was_full || self.session.is_busy() || !self.incoming.can_decode(self.pending_memory_bytes()));
            if self.is_paused {
                return Ok(());
            }
            let Some(packet) = self.decoder.decode(&mut self.incoming.buffer)? else { return Ok(()) };
            self.incoming.finish_packet();
            match packet {
                ClientPacket::Publish(publication) => {
                    self.publish(publication)?;
                    if self.session.is_batch_full() {
                        self.session.end_batch();
                        tokio::task::yield_now().await;
                    }
                }
                ClientPacket::Ack(ack) if ack.kind == AckType::PubRel => self.release(ack.packet_id),
                ClientPacket::Ack(ack) => acks.add(ack, &mut self.unacknowledged),
                // Boxed, so that these rare packets do not enlarge the future of every connection.
                ClientPacket::Subscribe { packet_id, requests } => {
                    self.session.end_batch();
                    Box::pin(self.subscribe(packet_id, requests)).await?;
                }
                ClientPacket::Unsubscribe { packet_id, filters } => {
                    self.session.end_batch();
                    Box::pin(self.unsubscribe(packet_id, filters, acks)).await?;
                }
                ClientPacket::Ping => put_pingresp(&mut self.outgoing.buffer),
                ClientPacket::Disconnect { session_expiry_seconds: Some(1..), .. } if !self.has_session_expiry => {
                    let text = "the DISCONNECT has a session expiry interval, but the CONNECT had none";
                    return Err(Reason::protocol_error(text).into());
                }
                ClientPacket::Disconnect { publishes_will, session_expiry_seconds } => {
                    return Err(ConnectionEnd::Disconnected { publishes_will, session_expiry_seconds });
                }
            }
        }
    }

    fn take_plain_pubacks(&mut self, acks: &mut AckBatch) {
        let pubacks = self.decoder.plain_pubacks(&self.incoming.buffer);
        let count = pubacks.len();
        if count == 0 {
            return;
        }
        acks.packets.reserve(count);
        for ack in pubacks {
            acks.add(ack, &mut self.unacknowledged);
        }
        self.incoming.buffer.advance(count * PLAIN_PUBACK_BYTES);
        self.incoming.finish_packet();
    }

    async fn pass_acks(&mut self, acks: &mut AckBatch) -> Result<(), Reason> {
        let AckBatch { tags, refused_tags, packets } = std::mem::take(acks);
        if !tags.is_empty() {
            self.session.acknowledge(tags).await;
        }
        if !refused_tags.is_empty() {
            self.session.refuse(refused_tags).await;
        }
        if !packets.is_empty() {
            for packet_id in self.session.acknowledge_packets(&packets)? {
                self.put_ack(AckType::PubRel, packet_id, ReasonCode::PacketIdNotFound);
            }
        }
        Ok(())
    }

    pub(super) fn publish(&mut self, publication: IncomingPublication) -> Result<(), Reason> {
        let ack = match (publication.qos, publication.packet_id) {
            (1, Some(id)) => Some((AckType::PubAck, id)),
            (2, Some(id)) => {
                if !self.awaiting_pubrel.insert(id) {
                    // A duplicate. Do not process it again, but repeat the PUBREC if the original has completed.
                    if !self.pending.iter().any(|pending| pending.ack == Some((AckType::PubRec, id))) {
                        self.put_ack(AckType::PubRec, id, ReasonCode::Success);
                    }
                    return Ok(());
                }
                if self.encoder.is_v5() && self.awaiting_pubrel.len() > RECEIVE_MAXIMUM.into() {
                    let text = format_args!("more than {RECEIVE_MAXIMUM} publications await their PUBREL");
                    return Err(Reason::violation(ReasonCode::ReceiveMaximumExceeded, text));
                }
                Some((AckType::PubRec, id))
            }
            _ => None,
        };
        // Bridges publish their state under `$SYS/`, and would reconnect forever without an acknowledgement.
        if publication.topic.starts_with(SYS_PREFIX) {
            self.push_pending(PendingPublication { ack, bytes: 0, is_ignored: true });
            if self.pending.len() == 1 {
                self.complete_oldest(ReasonCode::NoMatchingSubscribers, "");
            }
            return Ok(());
        }
        let bytes = publication_bytes(&publication);
        self.session.publish(publication)?;
        self.push_pending(PendingPublication { ack, bytes, is_ignored: false });
        Ok(())
    }

    fn push_pending(&mut self, publication: PendingPublication) {
        if publication.ack.is_some() {
            self.expedite();
        } else {
            self.may_have_deferred = true;
        }
        self.pending_bytes += publication.bytes;
        self.pending.push_back(publication);
    }

    /// Handles a PUBREL.
    fn release(&mut self, packet_id: u16) {
        if !self.awaiting_pubrel.remove(&packet_id) {
            self.put_ack(AckType::PubComp, packet_id, ReasonCode::PacketIdNotFound);
        } else if self.session.release(packet_id) {
            let ack = Some((AckType::PubComp, packet_id));
            self.push_pending(PendingPublication { ack, bytes: 0, is_ignored: false });
        } else {
            self.put_ack(AckType::PubComp, packet_id, ReasonCode::Success);
        }
    }

    /// Fails, before any subscription changes, if the client could not receive the response. It would wait forever.
    fn check_response_fits(&self, response: &str, filter_count: usize) -> Result<(), Reason> {
        if self.encoder.fits_subscription_ack(filter_count) {
            return Ok(());
        }
        let text = format!(
            "the {response} for {filter_count} filters exceeds the client's maximum packet size; send fewer filters \
             in each packet"
        );
        Err(Reason::new(ReasonCode::PacketTooLarge, text))
    }

    async fn subscribe(&mut self, packet_id: u16, requests: Vec<SubscribeRequest>) -> Result<(), Reason> {
        self.check_response_fits("SUBACK", requests.len())?;
        let mut results = Vec::with_capacity(requests.len());
        for request in &requests {
            results.push(match self.session.subscribe(request).await {
                Ok(qos) => Ok(qos),
                Err(SubscribeError::Connection(reason)) => return Err(reason),
                Err(SubscribeError::Topic(reason)) => {
                    if let Some(suppressed) = REFUSAL_LOG_THROTTLE.try_pass(std::time::Instant::now()) {
                        let (client, topic) = (&self.client_id, &request.filter);
                        tracing::warn!(client, topic, %reason, suppressed, "an MQTT subscription was refused");
                    }
                    Err(reason)
                }
            });
        }
        self.session.store_subscriptions().await?;
        self.update_quota_sharing();
        self.encoder.put_suback(&mut self.outgoing.buffer, packet_id, &results);
        Ok(())
    }

    async fn unsubscribe(&mut self, packet_id: u16, filters: Vec<String>, acks: &mut AckBatch) -> Result<(), Reason> {
        self.check_response_fits("UNSUBACK", filters.len())?;
        // Flush acknowledgements first, to avoid redelivery.
        self.pass_acks(acks).await?;
        let existed: Vec<bool> = filters.iter().map(|filter| self.session.unsubscribe(filter)).collect();
        self.session.store_subscriptions().await?;
        self.update_quota_sharing();
        self.encoder.put_unsuback(&mut self.outgoing.buffer, packet_id, &existed);
        Ok(())
    }
}
