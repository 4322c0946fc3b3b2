//! The task for one broker connection. It publishes queued messages in order, and reconnects with backoff.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout};

use super::broker_connection::{BrokerConnectOptions, BrokerConnection, BrokerLimits};
use super::broker_uri::{BrokerLogin, BrokerProtocolVersion};
use super::{v3, v5};
use crate::base::random::{random, random_fraction};
use crate::base::telemetry::LogThrottle;
use crate::engine::push::connector::PushConnector;
use crate::engine::push::transport::{PushFailure, PushFailureKind};

/// How long to wait for publications in flight when the connection is no longer needed.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Upper bound on the size of a PUBLISH packet, excluding topic and payload.
const MAX_PUBLISH_OVERHEAD: usize = 16;

/// Limits the warnings about connections that broke after QoS 0 messages to one per second.
static QOS_0_WARNINGS: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(1));

/// A message to publish.
pub(super) struct BrokerPublication {
    pub topic: Box<str>,
    pub qos: u8,
    /// The consumer asked for QoS 0, and uses QoS 1 only to share a connection.
    pub is_qos_raised: bool,
    pub payload: Bytes,
    /// Receives the outcome.
    pub reply: oneshot::Sender<PublishOutcome>,
}

/// The outcome of a publication.
pub(super) enum PublishOutcome {
    /// The broker has acknowledged the message or, with QoS 0, it has been written to the socket.
    Delivered,
    /// The message must be sent again.
    Failed(PushFailure),
    /// The message must be sent again, and its consumer needs a dedicated connection.
    Isolate(PushFailure),
}

impl From<Result<(), PushFailure>> for PublishOutcome {
    fn from(acknowledgement: Result<(), PushFailure>) -> Self {
        match acknowledgement {
            Ok(()) => Self::Delivered,
            // Some brokers close the connection after such a refusal.
            Err(failure) if failure.kind.is_permanent() || failure.is_message_specific => Self::Isolate(failure),
            Err(failure) => Self::Failed(failure),
        }
    }
}

/// Publishes to one broker with one login.
pub(super) struct BrokerPublisher {
    login: Arc<BrokerLogin>,
    connector: PushConnector,
    timeout: Duration,
    max_backoff: Duration,
    client_id: String,
}

/// After a failed connection attempt, the next attempt waits until `until`.
struct BrokerBackoff {
    until: Instant,
    failure: PushFailure,
}

impl BrokerBackoff {
    /// The failure that publications get during the backoff. It tells their consumers to retry when the backoff ends.
    fn pending_failure(&self) -> Option<PushFailure> {
        let remaining = self.until.saturating_duration_since(Instant::now());
        (!remaining.is_zero()).then(|| PushFailure { retry_after: Some(remaining), ..self.failure.clone() })
    }
}

impl BrokerPublisher {
    pub(super) fn new(
        login: Arc<BrokerLogin>,
        connector: PushConnector,
        timeout: Duration,
        max_backoff: Duration,
    ) -> Self {
        // MQTT 3.1.1 brokers are only required to accept client ids of up to 23 letters and digits.
        let client_id = format!("tidegate{:014x}", u64::from_be_bytes(random()) >> 8);
        Self { login, connector, timeout, max_backoff, client_id }
    }

    /// Publishes until all senders of the queue are dropped.
    pub(super) async fn run(self, mut queue: UnboundedReceiver<BrokerPublication>) {
        let mut attempts = 0;
        let mut backoff: Option<BrokerBackoff> = None;
        while let Some(first) = queue.recv().await {
            if let Some(failure) = backoff.as_ref().and_then(BrokerBackoff::pending_failure) {
                let _ = first.reply.send(PublishOutcome::Failed(failure));
                continue;
            }
            match self.connect().await {
                Ok(connection) => {
                    (attempts, backoff) = (0, None);
                    self.serve(connection, first, &mut queue).await;
                }
                Err(failure) => {
                    attempts += 1;
                    let until = Instant::now() + failure.backoff(attempts, self.max_backoff, random_fraction());
                    let new_backoff = BrokerBackoff { until, failure };
                    let mut next = Some(first);
                    while let Some(BrokerPublication { reply, .. }) = next {
                        let _ = reply.send(PublishOutcome::Failed(
                            new_backoff.pending_failure().unwrap_or_else(|| new_backoff.failure.clone()),
                        ));
                        next = queue.try_recv().ok();
                    }
                    backoff = Some(new_backoff);
                }
            }
        }
    }

    async fn connect(&self) -> Result<BrokerConnection, PushFailure> {
        let options = BrokerConnectOptions {
            login: self.login.clone(),
            client_id: self.client_id.clone(),
            connector: self.connector.clone(),
            timeout: self.timeout,
        };
        let connection = async {
            match self.login.version {
                BrokerProtocolVersion::V3 => v3::connect(options).await,
                BrokerProtocolVersion::V5 => v5::connect(options).await,
            }
        };
        timeout(self.timeout, connection).await.unwrap_or_else(|_| Err(PushFailure::timed_out(self.timeout)))
    }

    /// Publishes over one connection until it breaks or the queue is closed.
    async fn serve(
        &self,
        mut connection: BrokerConnection,
        first: BrokerPublication,
        queue: &mut UnboundedReceiver<BrokerPublication>,
    ) {
        let mut in_flight = FuturesUnordered::new();
        let mut next = Some(first);
        // The last acknowledgement, or the first publication after an idle period.
        let mut last_progress = Instant::now();
        let mut sequence = 0u64;
        let mut qos_0_topic = None;
        let failure = loop {
            if let Some(BrokerPublication { topic, qos, is_qos_raised, payload, reply }) = next.take() {
                if is_qos_raised && qos > connection.limits.max_qos {
                    let failure = PushFailure::new(PushFailureKind::Unavailable, "the broker supports only QoS 0");
                    let _ = reply.send(PublishOutcome::Isolate(failure));
                } else if let Some(failure) = connection.limits.check_publication(qos, topic.len() + payload.len()) {
                    let _ = reply.send(PublishOutcome::Failed(failure));
                } else {
                    if in_flight.is_empty() {
                        last_progress = Instant::now();
                    }
                    let sent = connection.client.publish(&topic, qos, payload);
                    sequence += 1;
                    in_flight.push(async move { (sequence, sent.await, reply) });
                    qos_0_topic = (qos == 0).then_some(topic);
                }
            }
            tokio::select! {
                failure = &mut connection.driver => break failure,
                Some((_, outcome, reply)) = in_flight.next() => {
                    last_progress = Instant::now();
                    let lost = || {
                        PublishOutcome::Failed(PushFailure::new(PushFailureKind::Unreachable, "the connection broke"))
                    };
                    let _ = reply.send(outcome.map_or_else(lost, PublishOutcome::from));
                }
                publication = queue.recv() => match publication {
                    Some(publication) => next = Some(publication),
                    None => {
                        connection.client.disconnect();
                        let _ = timeout(DISCONNECT_TIMEOUT, connection.driver).await;
                        return;
                    }
                },
                () = sleep_until(last_progress + self.timeout), if !in_flight.is_empty() => {
                    break PushFailure::timed_out(self.timeout)
                }
            }
        };
        // Closing the connection resolves the futures of all unacknowledged publications.
        drop(connection);
        // With QoS 0 no attempt fails, so this is the only sign of a forbidden topic or an oversized message.
        if let Some(topic) = qos_0_topic.as_deref()
            && let Some(suppressed) = QOS_0_WARNINGS.try_pass(Instant::now().into_std())
        {
            let (endpoint, reason) = (&self.login.endpoint, &failure.reason);
            tracing::warn!(
                %endpoint, topic, reason, suppressed,
                "the connection to a broker broke; QoS 0 messages may be lost"
            );
        }
        let mut unacknowledged = Vec::new();
        while let Some((sequence, outcome, reply)) = in_flight.next().await {
            match outcome {
                Some(acknowledgement) => drop(reply.send(acknowledgement.into())),
                None => unacknowledged.push((sequence, reply)),
            }
        }
        // A broker that closes the connection because of a message does not say which one. The oldest unacknowledged
        // message is the most likely, and a wrong guess is corrected at the next close. Isolating all of them would
        // open a connection per consumer after every outage, so that happens only if the broker blames a message.
        let oldest = unacknowledged.iter().map(|(sequence, _)| *sequence).min();
        for (sequence, reply) in unacknowledged {
            let to_outcome = if failure.is_message_specific || Some(sequence) == oldest {
                PublishOutcome::Isolate
            } else {
                PublishOutcome::Failed
            };
            let _ = reply.send(to_outcome(failure.clone()));
        }
    }
}

impl BrokerLimits {
    /// Returns a failure if the message exceeds the broker's limits. Sending it would close the connection for all
    /// consumers.
    fn check_publication(&self, qos: u8, bytes: usize) -> Option<PushFailure> {
        let is_too_large = bytes + MAX_PUBLISH_OVERHEAD > self.max_packet_bytes;
        let reason = if qos > self.max_qos {
            format!("the broker supports a qos of at most {}", self.max_qos)
        } else if is_too_large {
            format!("the message is too long for the broker, whose limit is {} bytes", self.max_packet_bytes)
        } else {
            return None;
        };
        Some(PushFailure::new(PushFailureKind::Refused, reason).with_message_specific(is_too_large))
    }
}
