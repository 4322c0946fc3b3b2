//! Sends the session's messages to the other broker, and passes its acknowledgements back.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tidegate_client::failure::{ClientFailure, transfer_allowance};
use tidegate_client::mqtt::{AckKind, BrokerRefusal, RefusalAdvice, RemoteAck, RemoteMessage};
use tidegate_engine::losses::LossReason;
use tidegate_server::mqtt::codec::{AckType, PacketAck};
use tidegate_server::mqtt::message::MessageDelivery;
use tidegate_server::mqtt::session::Session as _;
use tokio::time::Instant;

use super::denials::{Denials, ForbiddenTopics};
use super::link::{BridgeLink, local_failure};
use super::properties;
use super::routes::rename;
use super::suspects::Suspects;

/// Long, because an acknowledgement can be behind many incoming messages. Pings detect a dead connection sooner.
const ACK_TIMEOUT: Duration = Duration::from_secs(120);
/// No further messages are tried while those that are in flight, held back or denied have this size.
const MAX_KEPT_BYTES: usize = 4 << 20;

/// A PUBLISH that awaits its PUBACK or PUBREC.
struct SentMessage {
    delivery: MessageDelivery,
    /// Whether a denial makes its topic forbidden.
    is_last_try: bool,
}

pub(super) struct OutgoingMessages<'a> {
    suspects: &'a mut Suspects,
    forbidden: &'a mut ForbiddenTopics,
    denials: Denials,
    /// The open handshakes by packet id. `None` awaits its PUBCOMP.
    in_flight: BTreeMap<u16, Option<SentMessage>>,
    /// Suspects that let later messages pass. For the session, they are in flight.
    held_back: VecDeque<MessageDelivery>,
    /// How long a message is held back if no other one comes.
    retry_delay: Duration,
    last_progress: Instant,
    largest_bytes: usize,
    /// Whether the broker has accepted a message while others were suspected.
    pub(super) has_passed_suspect: bool,
}

impl<'a> OutgoingMessages<'a> {
    pub(super) fn new(suspects: &'a mut Suspects, forbidden: &'a mut ForbiddenTopics, retry_delay: Duration) -> Self {
        Self {
            suspects,
            forbidden,
            denials: Denials::default(),
            in_flight: BTreeMap::new(),
            held_back: VecDeque::new(),
            retry_delay,
            last_progress: Instant::now(),
            largest_bytes: 0,
            has_passed_suspect: false,
        }
    }

    pub(super) fn has_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// How many more messages the session may deliver.
    pub(super) fn quota(&self, link: &BridgeLink<'_>) -> usize {
        let Denials { waiting, round, .. } = &self.denials;
        let sent = self.in_flight.values().flatten().map(|sent| &sent.delivery);
        let kept_bytes: usize = sent.chain(&self.held_back).chain(waiting).map(|kept| kept.message.bytes()).sum();
        // A new message must not get ahead of an earlier one that may yet be denied.
        let must_keep_order = !round.is_empty() || (!waiting.is_empty() && self.has_in_flight());
        if must_keep_order || kept_bytes >= MAX_KEPT_BYTES { 0 } else { self.free_window(link) }
    }

    fn free_window(&self, link: &BridgeLink<'_>) -> usize {
        let window = if self.suspects.is_empty() { link.max_in_flight() } else { link.max_in_flight().min(1) };
        window.saturating_sub(self.in_flight.len())
    }

    pub(super) fn problem(&self) -> Option<String> {
        let topic = &self.held_back.front().or(self.denials.waiting.front())?.message.topic;
        Some(format!("the broker does not accept a message on {topic:?}; check its log, permissions and limits"))
    }

    /// When [`OutgoingMessages::run_timers`] has work.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let next_round = self.denials.next_round.filter(|_| !self.has_in_flight());
        self.progress_deadline().into_iter().chain(next_round).min()
    }

    fn progress_deadline(&self) -> Option<Instant> {
        if self.has_in_flight() {
            return Some(self.last_progress + ACK_TIMEOUT + transfer_allowance(self.largest_bytes));
        }
        self.held_back.front().map(|_| self.last_progress + self.retry_delay)
    }

    /// Fails if an acknowledgement is overdue, and retries messages that were denied or held back.
    pub(super) fn run_timers(&mut self, link: &mut BridgeLink<'_>) -> Result<(), ClientFailure> {
        self.retry_denied(link)?;
        let is_due = self.progress_deadline().is_some_and(|deadline| deadline <= Instant::now());
        if self.has_in_flight() {
            return if is_due { Err(ClientFailure::timed_out(ACK_TIMEOUT)) } else { Ok(()) };
        }
        let next = self.held_back.iter().position(|held| is_due || !self.suspects.is_held_back(held.packet_id));
        match next.and_then(|index| self.held_back.remove(index)) {
            Some(delivery) => self.send(delivery, false, link),
            None => Ok(()),
        }
    }

    fn retry_denied(&mut self, link: &mut BridgeLink<'_>) -> Result<(), ClientFailure> {
        if !self.has_in_flight() {
            self.denials.start_round_if_due(Instant::now(), || link.local.has_backlog());
        }
        while self.free_window(link) > 0
            && let Some(mut delivery) = self.denials.round.pop_front()
        {
            delivery.expiry_seconds = delivery.message.remaining_seconds(link.local.broker.now_ms());
            self.send(delivery, self.denials.is_last_round, link)?;
        }
        Ok(())
    }

    pub(super) fn deliver(
        &mut self,
        delivery: MessageDelivery,
        link: &mut BridgeLink<'_>,
    ) -> Result<(), ClientFailure> {
        let MessageDelivery { packet_id, is_duplicate, .. } = delivery;
        if delivery.options.qos > 0 && !is_duplicate {
            // The session has repeated all that it still has. Other suspects were withdrawn.
            self.suspects.retain(|suspect| self.held_back.iter().any(|held| held.packet_id == suspect));
        }
        let follows_denied = self.denials.waiting.iter().any(|denied| denied.message.topic == delivery.message.topic);
        if follows_denied && can_wait(&delivery) {
            self.denials.waiting.push_back(delivery);
            return Ok(());
        }
        if !is_duplicate || !self.suspects.is_held_back(packet_id) {
            return self.send(delivery, false, link);
        }
        if delivery.options.ticket.is_some() {
            // A command that is held here could not be withdrawn. Its sender decides whether to repeat it.
            link.record_drop(
                LossReason::RemoteRefused,
                &delivery.message.topic,
                "the broker does not accept the message",
            );
            return self.finish(packet_id, delivery.options.qos, link);
        }
        self.held_back.push_back(delivery);
        Ok(())
    }

    fn send(
        &mut self,
        delivery: MessageDelivery,
        is_last_try: bool,
        link: &mut BridgeLink<'_>,
    ) -> Result<(), ClientFailure> {
        let MessageDelivery { message, options, packet_id, .. } = &delivery;
        match publish(&delivery, link) {
            Err(reason) => link.record_drop(LossReason::NotForwarded, &message.topic, &reason),
            Ok(0) => link.status.lock().sent += 1,
            Ok(_) => {
                let bytes = message.bytes();
                self.await_ack(delivery.packet_id, Some(SentMessage { delivery, is_last_try }));
                self.largest_bytes = self.largest_bytes.max(bytes);
                return Ok(());
            }
        }
        self.finish(*packet_id, options.qos, link)
    }

    pub(super) fn release(&mut self, packet_id: u16, link: &mut BridgeLink<'_>) -> Result<(), ClientFailure> {
        // The handshake began before an edit, at a broker with QoS 2.
        if link.client.encoder.limits.max_qos < 2 {
            return self.finish(packet_id, 2, link);
        }
        self.await_ack(packet_id, None);
        link.client.encoder.acknowledge(RemoteAck { kind: AckKind::Released, packet_id });
        Ok(())
    }

    fn await_ack(&mut self, packet_id: u16, sent: Option<SentMessage>) {
        if !self.has_in_flight() {
            self.last_progress = Instant::now();
            self.largest_bytes = 0;
        }
        self.in_flight.insert(packet_id, sent);
    }

    /// Takes a PUBACK, PUBREC or PUBCOMP. A refusal that may be temporary fails, so that the next connection repeats
    /// the message.
    pub(super) fn acknowledge(
        &mut self,
        RemoteAck { kind, packet_id }: RemoteAck,
        result: Result<(), BrokerRefusal>,
        link: &mut BridgeLink<'_>,
    ) -> Result<(), ClientFailure> {
        let sent = match (self.in_flight.get(&packet_id), kind) {
            (Some(Some(sent)), AckKind::Acknowledged | AckKind::Received) => sent,
            (Some(None), AckKind::Completed) => return self.finish(packet_id, 2, link),
            // Mosquitto repeats its PUBRECs when a session is resumed, and answers our own repetitions as well.
            _ => return Ok(()),
        };
        let qos = sent.delivery.options.qos;
        if let Err(BrokerRefusal { failure, advice }) = result {
            if advice == Some(RefusalAdvice::Permissions) {
                return self.handle_denial(packet_id, &failure.reason, link);
            }
            if !failure.kind.is_permanent() {
                return Err(failure);
            }
            link.record_drop(LossReason::RemoteRefused, &sent.delivery.message.topic, &failure.reason);
            return self.finish(packet_id, qos, link);
        }
        link.status.lock().sent += 1;
        self.has_passed_suspect |= !self.held_back.is_empty();
        self.suspects.record_success();
        self.denials.record_success(Instant::now());
        self.forbidden.remove(&sent.delivery.message.topic);
        if kind == AckKind::Acknowledged {
            return self.finish(packet_id, qos, link);
        }
        self.in_flight.insert(packet_id, None);
        pass_ack(PacketAck { kind: AckType::PubRec, packet_id, is_error: false }, link)
    }

    fn handle_denial(&mut self, packet_id: u16, reason: &str, link: &mut BridgeLink<'_>) -> Result<(), ClientFailure> {
        let Some(Some(SentMessage { delivery, is_last_try })) = self.in_flight.remove(&packet_id) else {
            return Ok(());
        };
        let topic = &delivery.message.topic;
        if is_last_try {
            self.forbidden.insert(topic);
        }
        if self.forbidden.contains(topic) || !can_wait(&delivery) {
            link.record_drop(LossReason::RemoteRefused, topic, reason);
            return self.finish(packet_id, delivery.options.qos, link);
        }
        self.last_progress = Instant::now();
        self.suspects.retain(|suspect| suspect != packet_id);
        self.denials.record_denial(self.last_progress, self.retry_delay);
        self.denials.waiting.push_back(delivery);
        Ok(())
    }

    /// Ends a handshake in the session, whichever step it has reached.
    fn finish(&mut self, packet_id: u16, qos: u8, link: &mut BridgeLink<'_>) -> Result<(), ClientFailure> {
        if qos == 0 {
            return Ok(());
        }
        self.last_progress = Instant::now();
        self.in_flight.remove(&packet_id);
        self.suspects.retain(|suspect| suspect != packet_id);
        let kind = if qos == 1 { AckType::PubAck } else { AckType::PubRec };
        pass_ack(PacketAck { kind, packet_id, is_error: qos == 2 }, link)
    }

    /// Suspects the messages that the failure has interrupted.
    pub(super) fn record_failure(&mut self, failure: &ClientFailure, link: &mut BridgeLink<'_>) {
        let interrupted: Vec<u16> =
            self.in_flight.iter().filter(|(_, sent)| sent.is_some()).map(|(id, _)| *id).collect();
        if let Some(packet_id) = self.suspects.record_failure(&interrupted)
            && let Some(Some(sent)) = self.in_flight.remove(&packet_id)
        {
            let reason = format!("the broker accepts other messages, but not this one ({})", failure.reason);
            link.record_drop(LossReason::RemoteRefused, &sent.delivery.message.topic, &reason);
            // The connection has failed already.
            let _ = self.finish(packet_id, sent.delivery.options.qos, link);
        }
    }
}

/// A command that waited outside the session could not be withdrawn.
fn can_wait(delivery: &MessageDelivery) -> bool {
    delivery.options.qos > 0 && delivery.options.ticket.is_none()
}

/// Queues the PUBLISH, within what the other broker supports. Returns its QoS.
fn publish(delivery: &MessageDelivery, link: &mut BridgeLink<'_>) -> Result<u8, String> {
    let MessageDelivery { message, options, .. } = delivery;
    let limits = link.client.encoder.limits;
    let (topic, max_qos) =
        rename(&link.routes.outgoing, &message.topic).ok_or("no outgoing filter matches the topic")?;
    // An edit may have lowered the route's QoS, but a message that was queued still gets an acknowledgement.
    let qos = options.qos.min(max_qos.max(1)).min(limits.max_qos);
    let two_way_topic = (link.echoes.is_active() && link.routes.is_two_way_topic(&topic)).then(|| topic.clone());
    let remote = RemoteMessage {
        topic,
        payload: Bytes::copy_from_slice(&message.payload),
        qos,
        retain: options.retain && limits.can_retain,
        packet_id: delivery.packet_id,
        is_duplicate: delivery.is_duplicate,
        properties: properties::to_remote(&message.properties, delivery.expiry_seconds),
    };
    link.client.encoder.publish(remote).map_err(|failure| failure.reason)?;
    if let Some(topic) = two_way_topic {
        link.echoes.record_sent(&topic, &message.payload);
    }
    Ok(qos)
}

fn pass_ack(ack: PacketAck, link: &mut BridgeLink<'_>) -> Result<(), ClientFailure> {
    link.session.acknowledge_packets(&[ack]).map(drop).map_err(local_failure)
}
