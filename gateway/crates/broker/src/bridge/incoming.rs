//! Publishes the other broker's messages on the gateway, and acknowledges each when the gateway's broker does.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use tidegate_client::mqtt::{AckKind, RemoteAck, RemoteMessage};
use tidegate_engine::losses::LossReason;
use tidegate_server::mqtt::codec::{IncomingPublication, MessageProperties, Reason};
use tidegate_server::mqtt::session::Session as _;
use tokio::time::Instant;

use super::link::BridgeLink;
use super::local_session::RetainedOrigin;
use super::properties;
use super::routes::rename;

/// While the gateway accepts nothing, the bridge reads on up to this size, to find the acknowledgements of its own
/// messages.
const MAX_WAITING_BYTES: usize = 512 << 10;
const MAX_PENDING: usize = 2_048;
/// The delay before a message is offered to a full input again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long after a subscription, or after the last echo, retained messages that the gateway has may come back.
const ECHO_PERIOD: Duration = Duration::from_secs(5);

enum Arrival {
    /// With the time that it may have waited at the other broker, in ms.
    Publication(IncomingPublication, u32),
    /// A retained message that is skipped if the gateway has it already.
    PossibleEcho(IncomingPublication, u32),
    /// The end of a QoS 2 handshake.
    Release(u16),
    /// A message that only needs its acknowledgement.
    Skipped,
}

impl Arrival {
    fn memory_bytes(&self) -> usize {
        let (Self::Publication(publication, _) | Self::PossibleEcho(publication, _)) = self else {
            return size_of::<Self>();
        };
        let IncomingPublication { topic, payload, properties, .. } = publication;
        size_of::<Self>() + topic.len() + payload.as_ref().map_or(0, Vec::len) + properties.encoded.len()
    }
}

/// An arrival that the session has taken.
struct PendingAck {
    ack: Option<RemoteAck>,
    /// Present for a publication.
    topic: Option<String>,
    is_complete: bool,
}

/// Arrivals pass through `waiting` and `pending` in order, because MQTT requires acknowledgements in order.
#[derive(Default)]
pub(super) struct IncomingMessages {
    waiting: VecDeque<(Arrival, Option<RemoteAck>)>,
    waiting_bytes: usize,
    pending: VecDeque<PendingAck>,
    /// The arrivals in both queues that need an acknowledgement.
    in_flight: usize,
    awaiting_release: BTreeSet<u16>,
    /// When to offer the first waiting message again, and why the gateway did not take it.
    blocked: Option<(Instant, Reason)>,
    echoes_until: Option<Instant>,
    /// A subscription returns each topic once, so a further copy is a live message.
    echoed_topics: BTreeSet<String>,
}

impl IncomingMessages {
    /// `packet_ids` are those of the open QoS 2 handshakes. A broker that has lost its session will never end them.
    pub(super) fn new(packet_ids: Vec<u16>, has_session: bool) -> Self {
        let mut incoming = Self::default();
        for packet_id in packet_ids {
            if has_session {
                incoming.awaiting_release.insert(packet_id);
            } else {
                incoming.push(Arrival::Release(packet_id), None);
            }
        }
        incoming
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.waiting_bytes < MAX_WAITING_BYTES
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Why the gateway does not take the next message, if it does not.
    pub(super) fn refusal(&self) -> Option<&Reason> {
        self.blocked.as_ref().map(|(_, reason)| reason)
    }

    pub(super) fn retry_at(&self) -> Option<Instant> {
        self.blocked.as_ref().map(|(retry_at, _)| *retry_at)
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.refusal().map(|reason| format!("incoming messages wait at the other broker: {reason}"))
    }

    /// A subscription returns the retained messages, even those that the subscriber has published.
    pub(super) fn expect_echoes(&mut self) {
        self.echoes_until = Some(Instant::now() + ECHO_PERIOD);
        self.echoed_topics.clear();
    }

    fn push(&mut self, arrival: Arrival, ack: Option<RemoteAck>) {
        self.waiting_bytes += arrival.memory_bytes();
        self.in_flight += usize::from(ack.is_some());
        self.waiting.push_back((arrival, ack));
    }

    pub(super) fn add_message(&mut self, message: &RemoteMessage, max_delay_ms: u32, link: &mut BridgeLink<'_>) {
        let is_known = message.qos == 2 && !self.awaiting_release.insert(message.packet_id);
        // A broker that has restarted from an old state can reuse an open id for a new message, which has no DUP flag.
        if (is_known && message.is_duplicate) || link.echoes.take_echo(message) {
            return self.push(Arrival::Skipped, message.ack());
        }
        let publication = match to_publication(message, link) {
            Ok(publication) => publication,
            Err(reason) => return self.add_unusable(message, reason, link),
        };
        // The other broker's copy, such as the will of the previous connection, would replace the true state.
        if link.notification.is_some_and(|notification| notification.topic == publication.topic) {
            return self.push(Arrival::Skipped, message.ack());
        }
        let may_be_echo = message.retain && self.echoes_until.is_some_and(|until| Instant::now() < until);
        if may_be_echo && link.routes.is_two_way_topic(&message.topic) {
            return self.push(Arrival::PossibleEcho(publication, max_delay_ms), message.ack());
        }
        self.push(Arrival::Publication(publication, max_delay_ms), message.ack());
    }

    /// Shows a message to the inputs only. It gets no acknowledgement, so the other broker keeps it.
    pub(super) fn show_ignored(&self, message: &RemoteMessage, max_delay_ms: u32, link: &BridgeLink<'_>) {
        let is_stored = message.is_duplicate && self.awaiting_release.contains(&message.packet_id);
        if !is_stored && let Ok(publication) = to_publication(message, link) {
            link.session.show_refused(publication, max_delay_ms);
        }
    }

    pub(super) fn add_unusable(&mut self, message: &RemoteMessage, reason: &str, link: &BridgeLink<'_>) {
        link.record_drop(LossReason::NotForwarded, &message.topic, reason);
        self.push(Arrival::Skipped, message.ack());
    }

    pub(super) fn add_release(&mut self, packet_id: u16) {
        self.awaiting_release.remove(&packet_id);
        self.push(Arrival::Release(packet_id), Some(RemoteAck { kind: AckKind::Completed, packet_id }));
    }

    /// Passes on as many arrivals as the session accepts.
    pub(super) fn forward(&mut self, link: &mut BridgeLink<'_>) {
        self.blocked.take_if(|(retry_at, _)| *retry_at <= Instant::now());
        while self.blocked.is_none()
            && self.pending.len() < MAX_PENDING
            && !link.session.is_busy()
            && self.resolve_echo(link)
            && let Some((arrival, ack)) = self.waiting.front_mut()
        {
            match submit(arrival, *ack, link) {
                Ok(pending) => {
                    self.waiting_bytes -= arrival.memory_bytes();
                    self.waiting.pop_front();
                    self.pending.push_back(pending);
                    self.acknowledge_completed(link);
                }
                Err(reason) => self.block(reason),
            }
        }
        link.session.end_batch();
    }

    /// The wait counts as a delay of all arrivals, so that a command among them is not taken for a live one.
    fn block(&mut self, reason: Reason) {
        self.blocked = Some((Instant::now() + RETRY_DELAY, reason));
        for (arrival, _) in &mut self.waiting {
            if let Arrival::Publication(_, delay_ms) | Arrival::PossibleEcho(_, delay_ms) = arrival {
                *delay_ms = delay_ms.saturating_add(RETRY_DELAY.as_millis() as u32);
            }
        }
    }

    /// Skips the next arrival if it is an echo. Returns `false` while an earlier message may still change the answer.
    fn resolve_echo(&mut self, link: &BridgeLink<'_>) -> bool {
        let Some((arrival, _)) = self.waiting.front_mut() else { return true };
        let Arrival::PossibleEcho(IncomingPublication { topic, payload: Some(payload), .. }, _) = &*arrival else {
            return true;
        };
        if self.pending.iter().any(|pending| pending.topic.as_ref() == Some(topic)) {
            return false;
        }
        let is_echo = match link.local.retained_origin(topic, payload) {
            Some(RetainedOrigin::Gateway) => true,
            Some(RetainedOrigin::ThisBridge) => self.echoed_topics.insert(topic.clone()),
            None => false,
        };
        if is_echo {
            self.echoes_until = Some(Instant::now() + ECHO_PERIOD);
            self.waiting_bytes -= arrival.memory_bytes() - Arrival::Skipped.memory_bytes();
            *arrival = Arrival::Skipped;
        }
        true
    }

    /// Takes the session's result for the oldest pending arrival.
    pub(super) fn complete(&mut self, refusal: Option<&Reason>, link: &mut BridgeLink<'_>) {
        let Some(oldest) = self.pending.front_mut() else { return };
        oldest.is_complete = true;
        match (&oldest.topic, refusal) {
            (Some(topic), Some(reason)) => link.record_drop(LossReason::LocalRefused, topic, &reason.text),
            (Some(_), None) => link.status.lock().received += 1,
            (None, _) => {}
        }
        self.acknowledge_completed(link);
    }

    fn acknowledge_completed(&mut self, link: &mut BridgeLink<'_>) {
        while let Some(completed) = self.pending.pop_front_if(|oldest| oldest.is_complete) {
            if let Some(ack) = completed.ack {
                self.in_flight -= 1;
                link.client.encoder.acknowledge(ack);
            }
        }
    }
}

fn to_publication(message: &RemoteMessage, link: &BridgeLink<'_>) -> Result<IncomingPublication, &'static str> {
    let topic = rename(&link.routes.incoming, &message.topic).map(|(topic, _)| topic);
    let topic = topic.filter(|topic| !topic.contains(['+', '#']));
    let properties = match message.properties.as_deref() {
        Some(remote) => properties::to_local(remote.clone()).ok_or("the message has invalid properties")?,
        None => MessageProperties::default(),
    };
    Ok(IncomingPublication {
        topic: topic.ok_or("no incoming filter matches the topic")?,
        payload: Some(message.payload.to_vec()),
        packet_id: message.ack().map(|ack| ack.packet_id),
        qos: message.qos,
        retained: message.retain,
        is_duplicate: message.is_duplicate,
        properties,
    })
}

/// Fails if the arrival must be offered again later.
fn submit(arrival: &mut Arrival, ack: Option<RemoteAck>, link: &mut BridgeLink<'_>) -> Result<PendingAck, Reason> {
    let complete = PendingAck { ack, topic: None, is_complete: true };
    let (publication, max_delay_ms) = match arrival {
        Arrival::Publication(publication, delay) | Arrival::PossibleEcho(publication, delay) => (publication, *delay),
        Arrival::Release(packet_id) => {
            return Ok(PendingAck { is_complete: !link.session.release(*packet_id), ..complete });
        }
        Arrival::Skipped => return Ok(complete),
    };
    let mut published = link.session.publish_delayed(publication.clone(), max_delay_ms);
    // Any further attempt is a redelivery.
    publication.is_duplicate = true;
    if published.is_err() && publication.retained {
        // The limit on retained messages would block the bridge until a person acts. The broker counts the refusal.
        let unretained = IncomingPublication { retained: false, ..publication.clone() };
        published = link.session.publish_delayed(unretained, max_delay_ms);
    }
    published.map(|()| PendingAck { ack, topic: Some(publication.topic.clone()), is_complete: false })
}
