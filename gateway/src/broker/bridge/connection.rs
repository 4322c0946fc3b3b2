//! The event loop of a connected bridge.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::catch_up::CatchUp;
use super::incoming::IncomingMessages;
use super::link::{BridgeLink, local_failure};
use super::outgoing::OutgoingMessages;
use crate::mqtt::session::{SendQuota, Session as _, SessionEvent};
use crate::output::mqtt::client::{AckKind, RemotePacket};
use crate::output::transport::PushFailure;

/// While the socket stalls, messages stay in the session, where its limits apply and commands can be withdrawn.
const MAX_UNWRITTEN_BYTES: usize = 4 << 10;
/// A broker that sends without reading must not fill the memory with acknowledgements.
const MAX_UNWRITTEN_ACK_BYTES: usize = 1 << 20;
/// How long a bridge that stops waits for open handshakes, so that their messages are not sent twice.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct BridgeConnection<'a> {
    pub(super) link: BridgeLink<'a>,
    pub(super) incoming: IncomingMessages,
    pub(super) outgoing: OutgoingMessages<'a>,
    pub(super) catch_up: CatchUp<'a>,
}

impl BridgeConnection<'_> {
    /// Forwards messages until the connection fails or `stop` is cancelled.
    pub(super) async fn serve(&mut self, stop: &CancellationToken) -> Result<(), PushFailure> {
        while !stop.is_cancelled() {
            self.handle_packets()?;
            self.incoming.forward(&mut self.link);
            self.outgoing.run_timers(&mut self.link)?;
            self.catch_up.advance(&mut self.link)?;
            self.update_status();
            let deadline = self.incoming.retry_at().into_iter().chain(self.outgoing.deadline()).min();
            let interruption = async {
                match deadline {
                    Some(deadline) => stop.run_until_cancelled(sleep_until(deadline)).await.unwrap_or_default(),
                    None => stop.cancelled().await,
                }
            };
            let quota = self.outgoing.quota(&self.link);
            self.exchange(quota, interruption).await?;
        }
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        self.handle_packets()?;
        while (self.incoming.has_pending() || self.outgoing.has_in_flight()) && Instant::now() < deadline {
            self.exchange(0, sleep_until(deadline)).await?;
            self.handle_packets()?;
        }
        Ok(())
    }

    /// Waits for the socket or the session, and handles the session's events.
    async fn exchange(&mut self, deliveries: usize, interruption: impl Future<Output = ()>) -> Result<(), PushFailure> {
        // A long backlog keeps the session ready without ever waiting.
        tokio::task::consume_budget().await;
        let BridgeLink { client, session, .. } = &mut self.link;
        let quota = SendQuota { messages: 0, deliveries };
        let unwritten = client.encoder.queued_bytes();
        let may_read =
            self.incoming.has_capacity() && unwritten < session.max_payload_bytes() + MAX_UNWRITTEN_ACK_BYTES;
        tokio::select! {
            exchanged = client.exchange(may_read) => return exchanged,
            () = interruption => return Ok(()),
            () = session.ready(quota), if unwritten < MAX_UNWRITTEN_BYTES => {}
        }
        let events = session.take_events(quota).await;
        events.into_iter().try_for_each(|event| self.handle_event(event))
    }

    fn handle_event(&mut self, event: SessionEvent) -> Result<(), PushFailure> {
        let link = &mut self.link;
        match event {
            SessionEvent::Delivery(delivery) => {
                self.catch_up.record_delivery(&delivery);
                self.outgoing.deliver(delivery, link)?;
            }
            SessionEvent::Release(packet_id) => self.outgoing.release(packet_id, link)?,
            SessionEvent::Published | SessionEvent::Unmatched => self.incoming.complete(None, link),
            SessionEvent::Refused(reason) => self.incoming.complete(Some(&reason), link),
            SessionEvent::End(reason) => return Err(local_failure(reason)),
            // Only reserved topics have these.
            SessionEvent::Message(_) | SessionEvent::Packets(_) => {}
        }
        Ok(())
    }

    fn handle_packets(&mut self) -> Result<(), PushFailure> {
        let link = &mut self.link;
        while let Some(packet) = link.client.decoder.next_packet()? {
            match packet {
                RemotePacket::Message(message) => self.incoming.add_message(&message, link),
                RemotePacket::Unusable(message, reason) => self.incoming.add_unusable(&message, &reason, link),
                RemotePacket::Ack(ack, _) if ack.kind == AckKind::Released => self.incoming.add_release(ack.packet_id),
                RemotePacket::Ack(ack, result) => self.outgoing.acknowledge(ack, result, link)?,
                RemotePacket::Subscribed(packet_id, result) => {
                    let is_two_way = self.catch_up.record_answer(packet_id, result, link);
                    if is_two_way {
                        self.incoming.expect_echoes();
                    }
                }
                RemotePacket::Closed(refusal) => return Err(refusal.failure),
                RemotePacket::Connected { .. } | RemotePacket::Other => {}
            }
        }
        Ok(())
    }

    fn update_status(&self) {
        let mut status = self.link.status.lock();
        status.subscribed = self.catch_up.is_complete();
        status.error =
            self.incoming.problem().or_else(|| self.outgoing.problem()).or_else(|| self.catch_up.refusal.clone());
    }
}
