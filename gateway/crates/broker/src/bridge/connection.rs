//! The event loop of a connected bridge.
//!
//! A failed commit ends the connection, and the other broker repeats the message on the next one. The backlog that
//! fills the store would then never leave. So that next connection pauses: it ignores incoming messages with QoS 1
//! and 2, sends the backlog, and then ends, so that the other broker repeats them once more. While the store
//! rejects writes, the pause goes on: commands still leave, and inputs see the ignored messages for their rules.

use std::time::Duration;

use tidegate_client::failure::ClientFailure;
use tidegate_client::mqtt::{AckKind, BacklogDetector, RemotePacket};
use tidegate_server::mqtt::codec::Reason;
use tidegate_server::mqtt::session::{SendQuota, Session as _, SessionEvent};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::catch_up::CatchUp;
use super::checkpoint::BridgeCheckpoint;
use super::echoes::PROBE_PACKET_ID;
use super::incoming::IncomingMessages;
use super::link::{BridgeLink, local_failure};
use super::notification::NOTIFICATION_PACKET_ID;
use super::outgoing::OutgoingMessages;

/// While the socket stalls, messages stay in the session, where its limits apply and commands can be withdrawn.
const MAX_UNWRITTEN_BYTES: usize = 4 << 10;
/// A broker that sends without reading must not fill the memory with acknowledgements.
const MAX_UNWRITTEN_ACK_BYTES: usize = 1 << 20;
/// How long a bridge that stops waits for open handshakes, so that their messages are not sent twice.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Under steady traffic, or behind a refused message, the queue never becomes empty.
const MAX_PAUSE: Duration = Duration::from_secs(60);
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct IncomingPause {
    cause: Reason,
    until: Instant,
}

impl IncomingPause {
    pub(super) fn new(cause: Reason) -> Self {
        Self { cause, until: Instant::now() + MAX_PAUSE }
    }
}

pub(super) struct BridgeConnection<'a> {
    pub(super) link: BridgeLink<'a>,
    pub(super) incoming: IncomingMessages,
    pub(super) outgoing: OutgoingMessages<'a>,
    pub(super) catch_up: CatchUp<'a>,
    pub(super) backlog: &'a mut BacklogDetector,
    /// `None` at a fallback address.
    pub(super) checkpoint: Option<&'a BridgeCheckpoint>,
    pub(super) pause: Option<IncomingPause>,
    /// Set if the gateway has ended the connection, so that no outgoing message is to blame.
    pub(super) local_error: Option<Reason>,
}

impl BridgeConnection<'_> {
    /// Forwards messages until the connection fails or `leave` is cancelled. Unless `stop` is cancelled too, the bridge
    /// has logged in at its first address again.
    pub(super) async fn serve(
        &mut self,
        leave: &CancellationToken,
        stop: &CancellationToken,
    ) -> Result<(), ClientFailure> {
        self.forward(leave, None).await?;
        if !stop.is_cancelled() {
            // If both addresses lead to one broker, the new login has closed this connection, and the session keeps
            // its subscriptions.
            self.catch_up.unsubscribe(&mut self.link)?;
            self.forward(stop, Some(Instant::now() + DRAIN_TIMEOUT)).await?;
        }
        self.drain().await
    }

    async fn forward(&mut self, stop: &CancellationToken, until: Option<Instant>) -> Result<(), ClientFailure> {
        while !stop.is_cancelled() && until.is_none_or(|until| Instant::now() < until) {
            self.handle_packets()?;
            let backlog_check_at = self.backlog.update(&mut self.link.client, self.incoming.in_flight());
            if let Some(checkpoint) = self.checkpoint
                && self.backlog.take_checkpoint_request()
            {
                checkpoint.save_deferred(self.backlog).await;
            }
            self.forward_incoming()?;
            self.outgoing.run_timers(&mut self.link)?;
            self.advance()?;
            self.update_status();
            let pause_check_at = self.pause.as_ref().map(|_| Instant::now() + PAUSE_CHECK_INTERVAL);
            let deadlines = [self.incoming.retry_at(), self.outgoing.deadline(), pause_check_at, backlog_check_at];
            let deadline = deadlines.into_iter().flatten().chain(until).min();
            let interruption = async {
                match deadline {
                    Some(deadline) => stop.run_until_cancelled(sleep_until(deadline)).await.unwrap_or_default(),
                    None => stop.cancelled().await,
                }
            };
            let quota = self.outgoing.quota(&self.link);
            self.exchange(quota, interruption).await?;
        }
        Ok(())
    }

    async fn drain(&mut self) -> Result<(), ClientFailure> {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        self.handle_packets()?;
        while (self.incoming.has_pending() || self.outgoing.has_in_flight()) && Instant::now() < deadline {
            self.exchange(0, sleep_until(deadline)).await?;
            self.handle_packets()?;
        }
        Ok(())
    }

    fn forward_incoming(&mut self) -> Result<(), ClientFailure> {
        let was_blocked = self.incoming.refusal().is_some();
        self.incoming.forward(&mut self.link);
        match self.incoming.refusal().cloned() {
            // A full input stays full while the store fails, and only a pause lets rules see the later messages.
            Some(reason) if self.link.local.is_store_rejecting() => return Err(self.fail_locally(reason)),
            Some(_) => self.backlog.stall(),
            None if was_blocked => self.backlog.resume(true),
            None => {}
        }
        Ok(())
    }

    /// Continues to catch up, or fails at the end of a pause.
    fn advance(&mut self) -> Result<(), ClientFailure> {
        let Some(pause) = self.pause.as_ref().filter(|_| !self.link.local.is_store_rejecting()) else {
            return self.catch_up.advance(&mut self.link);
        };
        if self.link.local.has_unacknowledged() && Instant::now() < pause.until {
            return Ok(());
        }
        let cause = pause.cause.clone();
        Err(self.fail_locally(cause))
    }

    fn fail_locally(&mut self, reason: Reason) -> ClientFailure {
        self.local_error = Some(reason.clone());
        local_failure(reason)
    }

    /// Waits for the socket or the session, and handles the session's events.
    async fn exchange(
        &mut self,
        deliveries: usize,
        interruption: impl Future<Output = ()>,
    ) -> Result<(), ClientFailure> {
        // A long backlog keeps the session ready without ever waiting.
        tokio::task::consume_budget().await;
        let BridgeLink { client, session, echoes, .. } = &mut self.link;
        let quota = SendQuota { messages: 0, deliveries };
        let unwritten = client.encoder.queued_bytes();
        let may_read =
            self.incoming.has_capacity() && unwritten < session.max_payload_bytes() + MAX_UNWRITTEN_ACK_BYTES;
        // No quota holds back QoS 0. Incoming messages must go on, though, because the SUBACK may be behind them.
        let awaits_probe = echoes.is_subscribing() && !self.incoming.has_pending();
        tokio::select! {
            exchanged = client.exchange(may_read) => return exchanged,
            () = interruption => return Ok(()),
            () = session.ready(quota), if unwritten < MAX_UNWRITTEN_BYTES && !awaits_probe => {}
        }
        let events = session.take_events(quota).await;
        events.into_iter().try_for_each(|event| self.handle_event(event))
    }

    fn handle_event(&mut self, event: SessionEvent) -> Result<(), ClientFailure> {
        let link = &mut self.link;
        match event {
            SessionEvent::Delivery(delivery) => {
                self.catch_up.record_delivery(&delivery);
                self.outgoing.deliver(delivery, link)?;
            }
            SessionEvent::Release(packet_id) => self.outgoing.release(packet_id, link)?,
            SessionEvent::Published | SessionEvent::Unmatched => self.incoming.complete(None, link),
            SessionEvent::Refused(reason) => self.incoming.complete(Some(&reason), link),
            SessionEvent::End(reason) => return Err(self.fail_locally(reason)),
            // Only reserved topics have these.
            SessionEvent::Message(_) | SessionEvent::Packets(_) => {}
        }
        Ok(())
    }

    fn handle_packets(&mut self) -> Result<(), ClientFailure> {
        let link = &mut self.link;
        while let Some(packet) = link.client.decoder.next_packet()? {
            let max_delay_ms = self.backlog.record(&packet);
            match packet {
                RemotePacket::Message(message) if self.pause.is_some() && message.qos > 0 => {
                    self.incoming.show_ignored(&message, max_delay_ms, link);
                }
                RemotePacket::Unusable(message, _) if self.pause.is_some() && message.qos > 0 => {}
                RemotePacket::Message(message) => self.incoming.add_message(&message, max_delay_ms, link),
                RemotePacket::Unusable(message, reason) => self.incoming.add_unusable(&message, &reason, link),
                RemotePacket::Ack(ack, _) if ack.kind == AckKind::Released => self.incoming.add_release(ack.packet_id),
                RemotePacket::Ack(ack, result) if ack.packet_id == NOTIFICATION_PACKET_ID => {
                    link.has_notification_in_flight = false;
                    if let (Err(refusal), Some(notification)) = (result, link.notification) {
                        link.status.lock().record_refused_notification(&notification.topic, &refusal.failure.reason);
                    }
                }
                RemotePacket::Ack(ack, _) if ack.packet_id == PROBE_PACKET_ID => {
                    link.echoes.finish_probe(&mut link.client)?;
                }
                RemotePacket::Subscribed(PROBE_PACKET_ID, result) => {
                    link.echoes.send_probe(result.is_ok(), &mut link.client)?;
                }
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
        let pause_cause = self.pause.as_ref().map(|pause| pause.cause.to_string());
        status.error = pause_cause
            .or_else(|| self.incoming.problem())
            .or_else(|| self.outgoing.problem())
            .or_else(|| self.catch_up.refusal.clone())
            .or_else(|| self.link.echoes.problem());
    }
}
