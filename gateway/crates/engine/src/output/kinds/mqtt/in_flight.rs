//! The publications of outputs on one connection, from their PUBLISH to their outcome.

use std::collections::VecDeque;
use std::sync::LazyLock;
use std::time::Duration;

use tidegate_base::telemetry::LogThrottle;
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::failure::{ClientFailure, ClientFailureKind, Suspicion, transfer_allowance};
use tidegate_client::mqtt::{
    AckKind, BrokerLimits, BrokerRefusal, MqttClient, RefusalAdvice, RemoteAck, RemoteMessage, RemotePacket,
};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Further publications wait until the socket has taken this much.
const MAX_QUEUED_BYTES: usize = 256 << 10;

/// Limits the warnings about connections that broke after QoS 0 messages to one per second.
static QOS_0_WARNINGS: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(1));

/// A message to publish.
pub(super) struct BrokerPublication {
    pub(crate) message: RemoteMessage,
    /// Whether the topic was made from the message, so that other messages may have an acceptable one.
    pub(crate) is_topic_variable: bool,
    /// The consumer asked for QoS 0, and uses QoS 1 only to share a connection.
    pub(crate) is_qos_raised: bool,
    /// No other publication may be in flight together with this one.
    pub(crate) is_lone: bool,
    /// Receives the outcome.
    pub(crate) reply: oneshot::Sender<PublishOutcome>,
}

/// The outcome of a publication.
pub(super) enum PublishOutcome {
    /// The broker has acknowledged the message or, with QoS 0, it has been written to the socket.
    Delivered,
    /// The message must be sent again.
    Failed(ClientFailure),
    /// The message must be sent again, and its consumer needs a dedicated connection.
    Isolate(ClientFailure),
    /// The connection ended before the acknowledgement, so the message must be sent again.
    Interrupted {
        failure: ClientFailure,
        /// The message may be the cause, so its consumer needs a dedicated connection.
        is_suspect: bool,
        /// No other message was unacknowledged.
        was_alone: bool,
    },
}

struct SentPublication {
    packet_id: u16,
    qos: u8,
    is_topic_variable: bool,
    is_lone: bool,
    reply: oneshot::Sender<PublishOutcome>,
}

pub(super) struct InFlightPublications {
    /// In the order of sending.
    sent: VecDeque<SentPublication>,
    last_packet_id: u16,
    /// The topic of the last message, if that had QoS 0.
    qos_0_topic: Option<String>,
    has_unwritten_qos_0: bool,
    timeout: Duration,
    /// The last acknowledgement, or the first publication after an idle period.
    pub(crate) last_progress: Instant,
    /// Longer than `timeout` while a large message is in flight.
    pub(crate) time_limit: Duration,
}

impl InFlightPublications {
    pub(super) fn new(timeout: Duration) -> Self {
        Self {
            sent: VecDeque::new(),
            last_packet_id: 0,
            qos_0_topic: None,
            has_unwritten_qos_0: false,
            timeout,
            last_progress: Instant::now(),
            time_limit: timeout,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty()
    }

    fn next_packet_id(&self) -> u16 {
        self.last_packet_id.checked_add(1).unwrap_or(1)
    }

    pub(super) fn has_capacity_for(&self, publication: &BrokerPublication, client: &MqttClient) -> bool {
        let Some(oldest) = self.sent.front() else { return true };
        !publication.is_lone
            && !oldest.is_lone
            && oldest.packet_id != self.next_packet_id()
            && (publication.message.qos == 0 || self.sent.len() < client.encoder.limits.max_in_flight)
            && client.encoder.queued_bytes() < MAX_QUEUED_BYTES
    }

    pub(super) fn publish(&mut self, publication: BrokerPublication, client: &mut MqttClient) {
        if let Some(outcome) = check_limits(&publication, client.encoder.limits) {
            let _ = publication.reply.send(outcome);
            return;
        }
        let BrokerPublication { message, is_topic_variable, is_lone, reply, .. } = publication;
        let packet_id = self.next_packet_id();
        let qos = message.qos;
        let time_limit = self.timeout + transfer_allowance(message.payload.len());
        self.qos_0_topic = (qos == 0).then(|| message.topic.clone());
        if let Err(failure) = client.encoder.publish(RemoteMessage { packet_id, ..message }) {
            let _ = reply.send(PublishOutcome::Failed(failure));
            return;
        }
        if self.is_empty() {
            self.last_progress = Instant::now();
            self.time_limit = self.timeout;
        }
        self.time_limit = self.time_limit.max(time_limit);
        self.last_packet_id = packet_id;
        self.has_unwritten_qos_0 |= qos == 0;
        self.sent.push_back(SentPublication { packet_id, qos, is_topic_variable, is_lone, reply });
    }

    /// Reports the outcomes that follow from what the client has written and read.
    pub(super) fn update(&mut self, client: &mut MqttClient) -> Result<(), ClientFailure> {
        if client.is_flushed() && std::mem::take(&mut self.has_unwritten_qos_0) {
            while let Some(index) = self.sent.iter().position(|sent| sent.qos == 0) {
                self.complete(index, Ok(()));
            }
        }
        while let Some(packet) = client.decoder.next_packet()? {
            match packet {
                RemotePacket::Ack(ack @ RemoteAck { kind: AckKind::Received, .. }, Ok(())) => {
                    client.encoder.acknowledge(RemoteAck { kind: AckKind::Released, ..ack });
                }
                RemotePacket::Ack(ack, result) if ack.kind != AckKind::Released => {
                    if let Some(index) = self.sent.iter().position(|sent| sent.packet_id == ack.packet_id) {
                        self.complete(index, result);
                    }
                }
                RemotePacket::Closed(refusal) => return Err(refusal.with_advice()),
                _ => {}
            }
        }
        Ok(())
    }

    fn complete(&mut self, index: usize, result: Result<(), BrokerRefusal>) {
        let Some(sent) = self.sent.remove(index) else { return };
        self.last_progress = Instant::now();
        let outcome = match result {
            Ok(()) => PublishOutcome::Delivered,
            Err(refusal) => refused_outcome(refusal, sent.is_topic_variable),
        };
        let _ = sent.reply.send(outcome);
    }

    /// Reports the end of the connection.
    pub(super) fn interrupt(self, failure: &ClientFailure, endpoint: &RemoteEndpoint) {
        // With QoS 0 no attempt fails, so this is the only sign of a forbidden topic or an oversized message.
        if let Some(topic) = self.qos_0_topic.as_deref()
            && let Some(suppressed) = QOS_0_WARNINGS.try_pass(Instant::now().into_std())
        {
            tracing::warn!(
                %endpoint, topic, reason = failure.reason, suppressed,
                "the connection to a broker broke; QoS 0 messages may be lost"
            );
        }
        // A broker that closes the connection because of a message does not say which one. The oldest unacknowledged
        // message is the most likely, and a wrong guess is corrected at the next close. Isolating all of them would
        // open a connection per consumer after every outage, so that happens only if the broker blames a message.
        let was_alone = self.sent.len() == 1;
        for (index, sent) in self.sent.into_iter().enumerate() {
            let is_suspect = failure.is_message_specific || index == 0;
            let _ = sent.reply.send(PublishOutcome::Interrupted { failure: failure.clone(), is_suspect, was_alone });
        }
    }
}

/// Returns an outcome if the message exceeds the broker's limits. Sending it would close the connection for all
/// consumers.
fn check_limits(publication: &BrokerPublication, limits: BrokerLimits) -> Option<PublishOutcome> {
    let RemoteMessage { qos, retain, .. } = publication.message;
    if qos > limits.max_qos && publication.is_qos_raised {
        Some(PublishOutcome::Isolate(ClientFailure::new(
            ClientFailureKind::Unavailable,
            "the broker supports only QoS 0",
        )))
    } else if qos > limits.max_qos {
        let reason = format!("the broker supports a qos of at most {}", limits.max_qos);
        Some(PublishOutcome::Failed(ClientFailure::new(ClientFailureKind::Refused, reason)))
    } else if retain && !limits.can_retain {
        let failure = ClientFailure::new(ClientFailureKind::Refused, "the broker does not retain messages");
        Some(PublishOutcome::Isolate(BrokerRefusal { failure, advice: Some(RefusalAdvice::Retained) }.with_advice()))
    } else {
        None
    }
}

fn refused_outcome(refusal: BrokerRefusal, is_topic_variable: bool) -> PublishOutcome {
    let is_message_specific = match refusal.advice {
        Some(RefusalAdvice::Permissions | RefusalAdvice::Topic) => is_topic_variable,
        Some(RefusalAdvice::PayloadFormat | RefusalAdvice::Size) => true,
        _ => false,
    };
    // The reasons without advice are unspecific. EMQX, for example, uses one for a message that fails its validation.
    let suspicion = if refusal.advice.is_some() { Suspicion::Weak } else { Suspicion::Strong };
    let failure = refusal.with_advice().with_suspicion(suspicion).with_message_specific(is_message_specific);
    // Some brokers close the connection after a permanent refusal.
    if failure.kind.is_permanent() { PublishOutcome::Isolate(failure) } else { PublishOutcome::Failed(failure) }
}
