//! The task for one broker connection. It publishes queued messages in order, and reconnects with backoff.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout};

use super::address::{Login, Version};
use super::link::{Limits, Link, Opening};
use super::{v3, v5};
use crate::base::random::{random, random_fraction};
use crate::base::telemetry::LogThrottle;
use crate::line::push::connector::Connector;
use crate::line::push::lane::{Failure, FailureKind};

/// How long to wait for publications in flight when the connection is no longer needed.
const GOODBYE: Duration = Duration::from_secs(1);
/// Upper bound on the size of a PUBLISH packet, excluding topic and payload.
const HEAD_BYTES: usize = 16;

/// Limits the warnings about connections that broke after QoS 0 messages to one per second.
static QOS_0_WARNINGS: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(1));

/// A message to publish.
pub(super) struct Publication {
    pub topic: Box<str>,
    pub qos: u8,
    /// The consumer asked for QoS 0, and uses QoS 1 only to share a connection.
    pub is_qos_raised: bool,
    pub payload: Bytes,
    /// Receives the outcome.
    pub done: oneshot::Sender<Answer>,
}

/// The outcome of a publication.
pub(super) enum Answer {
    /// The broker has acknowledged the message or, with QoS 0, it has been written to the socket.
    Delivered,
    /// The message must be sent again.
    Failed(Failure),
    /// The message must be sent again, and its consumer needs a dedicated connection.
    Isolate(Failure),
}

impl From<Result<(), Failure>> for Answer {
    fn from(acknowledgement: Result<(), Failure>) -> Self {
        match acknowledgement {
            Ok(()) => Self::Delivered,
            // Some brokers close the connection after such a refusal.
            Err(failure) if failure.kind.is_lasting() || failure.is_of_message => Self::Isolate(failure),
            Err(failure) => Self::Failed(failure),
        }
    }
}

/// Publishes to one broker with one login.
pub(super) struct Broker {
    login: Arc<Login>,
    connector: Connector,
    timeout: Duration,
    longest_pause: Duration,
    client_id: String,
}

/// After a failed connection attempt, no new one is made before `until`.
struct Pause {
    until: Instant,
    failure: Failure,
}

impl Pause {
    /// The failure that publications get during the backoff. It tells their consumers to retry when the backoff ends.
    fn refusal(&self) -> Option<Failure> {
        let left = self.until.saturating_duration_since(Instant::now());
        (!left.is_zero()).then(|| Failure { retry_after: Some(left), ..self.failure.clone() })
    }
}

impl Broker {
    pub(super) fn new(login: Arc<Login>, connector: Connector, timeout: Duration, longest_pause: Duration) -> Self {
        // MQTT 3.1.1 brokers are only required to accept client ids of up to 23 letters and digits.
        let client_id = format!("tidegate{:014x}", u64::from_be_bytes(random()) >> 8);
        Self { login, connector, timeout, longest_pause, client_id }
    }

    /// Publishes until all senders of the queue are dropped.
    pub(super) async fn run(self, mut queue: UnboundedReceiver<Publication>) {
        let mut attempts = 0;
        let mut pause: Option<Pause> = None;
        while let Some(first) = queue.recv().await {
            if let Some(failure) = pause.as_ref().and_then(Pause::refusal) {
                let _ = first.done.send(Answer::Failed(failure));
                continue;
            }
            match self.open().await {
                Ok(link) => {
                    (attempts, pause) = (0, None);
                    self.serve(link, first, &mut queue).await;
                }
                Err(failure) => {
                    attempts += 1;
                    let until = Instant::now() + failure.pause(attempts, self.longest_pause, random_fraction());
                    let now = Pause { until, failure };
                    let mut next = Some(first);
                    while let Some(Publication { done, .. }) = next {
                        let _ = done.send(Answer::Failed(now.refusal().unwrap_or_else(|| now.failure.clone())));
                        next = queue.try_recv().ok();
                    }
                    pause = Some(now);
                }
            }
        }
    }

    async fn open(&self) -> Result<Link, Failure> {
        let opening = Opening {
            login: self.login.clone(),
            client_id: self.client_id.clone(),
            connector: self.connector.clone(),
            timeout: self.timeout,
        };
        let link = async {
            match self.login.version {
                Version::V3 => v3::open(opening).await,
                Version::V5 => v5::open(opening).await,
            }
        };
        timeout(self.timeout, link).await.unwrap_or_else(|_| Err(Failure::late(self.timeout)))
    }

    /// Publishes over one connection until it breaks or the queue is closed.
    async fn serve(&self, mut link: Link, first: Publication, queue: &mut UnboundedReceiver<Publication>) {
        let mut waiting = FuturesUnordered::new();
        let mut next = Some(first);
        // The last acknowledgement, or the first publication after an idle period.
        let mut answered = Instant::now();
        let mut sequence = 0u64;
        let mut qos_0_topic = None;
        let failure = loop {
            if let Some(Publication { topic, qos, is_qos_raised, payload, done }) = next.take() {
                if is_qos_raised && qos > link.limits.qos {
                    let failure = Failure::new(FailureKind::Unavailable, "the broker supports only QoS 0");
                    let _ = done.send(Answer::Isolate(failure));
                } else if let Some(failure) = link.limits.refusal(qos, topic.len() + payload.len()) {
                    let _ = done.send(Answer::Failed(failure));
                } else {
                    if waiting.is_empty() {
                        answered = Instant::now();
                    }
                    let sent = link.client.publish(&topic, qos, payload);
                    sequence += 1;
                    waiting.push(async move { (sequence, sent.await, done) });
                    qos_0_topic = (qos == 0).then_some(topic);
                }
            }
            tokio::select! {
                failure = &mut link.driver => break failure,
                Some((_, outcome, done)) = waiting.next() => {
                    answered = Instant::now();
                    let lost = || Answer::Failed(Failure::new(FailureKind::Unreachable, "the connection broke"));
                    let _ = done.send(outcome.map_or_else(lost, Answer::from));
                }
                publication = queue.recv() => match publication {
                    Some(publication) => next = Some(publication),
                    None => {
                        link.client.disconnect();
                        let _ = timeout(GOODBYE, link.driver).await;
                        return;
                    }
                },
                () = sleep_until(answered + self.timeout), if !waiting.is_empty() => break Failure::late(self.timeout),
            }
        };
        // Closing the connection resolves the futures of all unacknowledged publications.
        drop(link);
        // With QoS 0 no attempt fails, so this is the only sign of a forbidden topic or an oversized message.
        if let Some(topic) = qos_0_topic.as_deref()
            && let Some(suppressed) = QOS_0_WARNINGS.try_pass(Instant::now().into_std())
        {
            let (endpoint, reason) = (&self.login.endpoint, &failure.reason);
            tracing::warn!(%endpoint, topic, reason, suppressed, "the connection to a broker broke; QoS 0 messages may be lost");
        }
        let mut unanswered = Vec::new();
        while let Some((sequence, outcome, done)) = waiting.next().await {
            match outcome {
                Some(acknowledgement) => drop(done.send(acknowledgement.into())),
                None => unanswered.push((sequence, done)),
            }
        }
        // A broker that closes the connection because of a message does not say which one. The oldest unacknowledged
        // message is the most likely, and a wrong guess is corrected at the next close. Isolating all of them would
        // open a connection per consumer after every outage, so that happens only if the broker blames a message.
        let oldest = unanswered.iter().map(|(sequence, _)| *sequence).min();
        for (sequence, done) in unanswered {
            let answer =
                if failure.is_of_message || Some(sequence) == oldest { Answer::Isolate } else { Answer::Failed };
            let _ = done.send(answer(failure.clone()));
        }
    }
}

impl Limits {
    /// Returns a failure if the message exceeds the broker's limits. Sending it would close the connection for all
    /// consumers.
    fn refusal(&self, qos: u8, bytes: usize) -> Option<Failure> {
        let is_too_long = bytes + HEAD_BYTES > self.packet;
        let reason = if qos > self.qos {
            format!("the broker supports a qos of at most {}", self.qos)
        } else if is_too_long {
            format!("the message is too long for the broker, whose limit is {} bytes", self.packet)
        } else {
            return None;
        };
        Some(Failure::new(FailureKind::Refused, reason).of_message(is_too_long))
    }
}
