//! The task for one broker connection. It publishes queued messages in order, and reconnects with backoff.
//!
//! When a broker closes a shared connection, only the consumer of the oldest unacknowledged message moves to a
//! dedicated connection. An outage therefore does not open thousands of connections.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{MutexGuard, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use super::broker_connection::{BrokerConnectOptions, BrokerConnection, BrokerLimits, BrokerMessage};
use super::broker_uri::{BrokerLogin, BrokerProtocolVersion, MAX_STRING_BYTES};
use super::client_id_locks::ClientIdLock;
use super::{v3, v5};
use crate::base::random::{random, random_fraction};
use crate::base::telemetry::LogThrottle;
use crate::output::connector::PushConnector;
use crate::output::secret_filter::{SecretFilter, login_secrets};
use crate::output::transport::{PushFailure, PushFailureKind, transfer_allowance};

/// How long to wait for publications in flight when the connection is no longer needed.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait until another connection with the same client id has disconnected.
const CLIENT_ID_TIMEOUT: Duration = DISCONNECT_TIMEOUT.saturating_mul(3);
/// Upper bound on the size of a PUBLISH packet, excluding topic, payload and properties.
const MAX_PUBLISH_OVERHEAD: usize = 16;

/// Limits the warnings about connections that broke after QoS 0 messages to one per second.
static QOS_0_WARNINGS: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(1));

/// What a consumer asks of a connection.
pub(super) enum BrokerRequest {
    Publish(BrokerPublication),
    /// Connect even if there is nothing to publish. The reply comes when the connection fails, or is closed in order to
    /// renew its token.
    KeepOpen(oneshot::Sender<Result<(), PushFailure>>),
}

impl BrokerRequest {
    fn fail(self, failure: PushFailure) {
        match self {
            Self::Publish(publication) => drop(publication.reply.send(PublishOutcome::Failed(failure))),
            Self::KeepOpen(reply) => drop(reply.send(Err(failure))),
        }
    }
}

/// A message to publish.
pub(super) struct BrokerPublication {
    pub message: BrokerMessage,
    /// The consumer asked for QoS 0, and uses QoS 1 only to share a connection.
    pub is_qos_raised: bool,
    /// No other publication may be in flight together with this one.
    pub is_lone: bool,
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
    /// The connection ended before the acknowledgement, so the message must be sent again.
    Interrupted {
        failure: PushFailure,
        /// The message may be the cause, so its consumer needs a dedicated connection.
        is_suspect: bool,
        /// No other message was unacknowledged.
        was_alone: bool,
    },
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
    client_id_lock: Option<Arc<ClientIdLock>>,
}

/// The requests that have not been passed to a connection yet.
struct RequestQueue {
    channel: UnboundedReceiver<BrokerRequest>,
    /// Received from the channel, but held back by a lone publication or by the renewal of a token.
    waiting: VecDeque<BrokerRequest>,
}

impl RequestQueue {
    /// Adds the next request to `waiting`. Returns `false` if all senders are dropped.
    async fn receive(&mut self) -> bool {
        self.channel.recv().await.map(|request| self.waiting.push_back(request)).is_some()
    }

    fn fail_all(&mut self, failure: &PushFailure) {
        while let Some(request) = self.waiting.pop_front().or_else(|| self.channel.try_recv().ok()) {
            request.fail(failure.clone());
        }
    }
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
        client_id_lock: Option<Arc<ClientIdLock>>,
    ) -> Self {
        // MQTT 3.1.1 brokers are only required to accept client ids of up to 23 letters and digits.
        let random_id = || format!("tidegate{:014x}", u64::from_be_bytes(random()) >> 8);
        let client_id = login.options.client_id.clone().unwrap_or_else(random_id);
        Self { login, connector, timeout, max_backoff, client_id, client_id_lock }
    }

    /// Publishes until all senders of the channel are dropped.
    pub(super) async fn run(self, channel: UnboundedReceiver<BrokerRequest>) {
        let mut queue = RequestQueue { channel, waiting: VecDeque::new() };
        let mut attempts = 0;
        let mut backoff: Option<BrokerBackoff> = None;
        while !queue.waiting.is_empty() || queue.receive().await {
            if let Some(failure) = backoff.as_ref().and_then(BrokerBackoff::pending_failure) {
                queue.fail_all(&failure);
                continue;
            }
            match self.connect_and_serve(&mut queue).await {
                Ok(ControlFlow::Break(())) => return,
                Ok(ControlFlow::Continue(())) => (attempts, backoff) = (0, None),
                Err(failure) => {
                    attempts += 1;
                    let until = Instant::now() + failure.backoff(attempts, self.max_backoff, random_fraction());
                    let backoff = backoff.insert(BrokerBackoff { until, failure });
                    queue.fail_all(&backoff.pending_failure().unwrap_or_else(|| backoff.failure.clone()));
                }
            }
        }
    }

    /// Fails if the connection cannot be opened. Breaks if no consumer needs it any more.
    async fn connect_and_serve(&self, queue: &mut RequestQueue) -> Result<ControlFlow<()>, PushFailure> {
        let connect = async {
            let client_id_guard = self.lock_client_id().await?;
            let renew_at = self.login.options.sas.as_ref().map(|sas| Instant::now() + sas.renewal_interval());
            Ok::<_, PushFailure>((client_id_guard, renew_at, self.connect().await?))
        };
        // An endpoint that does not answer must not delay the shutdown, or block the client id of a deleted consumer.
        let all_senders_dropped = async { while queue.receive().await {} };
        let (_client_id_guard, renew_at, connection) = tokio::select! {
            connected = connect => connected?,
            () = all_senders_dropped => return Ok(ControlFlow::Break(())),
        };
        Ok(self.serve(connection, renew_at, queue).await)
    }

    async fn lock_client_id(&self) -> Result<Option<MutexGuard<'_, ()>>, PushFailure> {
        let Some(lock) = &self.client_id_lock else { return Ok(None) };
        timeout(CLIENT_ID_TIMEOUT, lock.lock()).await.map(Some).map_err(|_| {
            let reason = "another push consumer is connected with this clientId; give both the same login and \
                          connection options, or different ids";
            PushFailure::new(PushFailureKind::Unavailable, reason)
        })
    }

    async fn connect(&self) -> Result<BrokerConnection, PushFailure> {
        let token = self.login.options.sas.as_ref().map(|sas| {
            // The broker compares the expiry with the real time, just as TLS does with certificates.
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            sas.token(&self.login.endpoint.host, &self.client_id, now)
        });
        let password = token.or_else(|| self.login.password.clone());
        // The errors of the MQTT library quote unexpected packets.
        let secrets = SecretFilter::new(login_secrets(self.login.user.as_deref(), password.as_deref()));
        let options = BrokerConnectOptions {
            login: self.login.clone(),
            client_id: self.client_id.clone(),
            password,
            connector: self.connector.clone(),
            timeout: self.timeout,
        };
        let connection = async {
            match self.login.version {
                BrokerProtocolVersion::V3 => v3::connect(options).await,
                BrokerProtocolVersion::V5 => v5::connect(options).await,
            }
        };
        let connected = timeout(self.timeout, connection).await.map_err(|_| PushFailure::timed_out(self.timeout))?;
        let connection = connected.map_err(|failure| secrets.redact_failure(failure))?;
        let driver = connection.driver.map(move |failure| secrets.redact_failure(failure)).boxed();
        Ok(BrokerConnection { driver, ..connection })
    }

    /// Publishes over one connection until it breaks or the queue is closed. From `renew_at` on, it only waits for the
    /// outstanding acknowledgements and then disconnects, which leaves the other requests to the next connection.
    async fn serve(
        &self,
        mut connection: BrokerConnection,
        renew_at: Option<Instant>,
        queue: &mut RequestQueue,
    ) -> ControlFlow<()> {
        let mut in_flight = FuturesUnordered::new();
        let mut keep_open_replies: Vec<oneshot::Sender<Result<(), PushFailure>>> = Vec::new();
        // The last acknowledgement, or the first publication after an idle period.
        let mut last_progress = Instant::now();
        // Longer while a large message is in flight.
        let mut time_limit = self.timeout;
        let mut sequence = 0u64;
        let mut qos_0_topic = None;
        let (mut is_renewing, mut last_was_lone) = (false, false);
        let failure = loop {
            while !is_renewing && let Some(request) = queue.waiting.pop_front() {
                let publication = match request {
                    // The consumer has ended this attempt, usually because an earlier message failed while this one was
                    // being queued. Sending it would overtake that message.
                    BrokerRequest::Publish(publication) if publication.reply.is_closed() => continue,
                    BrokerRequest::Publish(publication) => publication,
                    BrokerRequest::KeepOpen(reply) => {
                        keep_open_replies.retain(|reply| !reply.is_closed());
                        keep_open_replies.push(reply);
                        continue;
                    }
                };
                if !in_flight.is_empty() && (publication.is_lone || last_was_lone) {
                    queue.waiting.push_front(BrokerRequest::Publish(publication));
                    break;
                }
                let BrokerPublication { message, is_qos_raised, is_lone, reply } = publication;
                if is_qos_raised && message.qos > connection.limits.max_qos {
                    let failure = PushFailure::new(PushFailureKind::Unavailable, "the broker supports only QoS 0");
                    let _ = reply.send(PublishOutcome::Isolate(failure));
                } else if let Some(failure) = connection.limits.check_publication(&message) {
                    let _ = reply.send(PublishOutcome::Failed(failure));
                } else {
                    if in_flight.is_empty() {
                        last_progress = Instant::now();
                        time_limit = self.timeout;
                    }
                    time_limit = time_limit.max(self.timeout + transfer_allowance(message.payload.len()));
                    qos_0_topic = (message.qos == 0).then(|| message.topic.clone());
                    let sent = connection.client.publish(message);
                    (sequence, last_was_lone) = (sequence + 1, is_lone);
                    in_flight.push(async move { (sequence, sent.await, reply) });
                }
            }
            if is_renewing && in_flight.is_empty() {
                disconnect(connection).await;
                keep_open_replies.into_iter().for_each(|reply| drop(reply.send(Ok(()))));
                return ControlFlow::Continue(());
            }
            let renewal = async {
                sleep_until(renew_at?).await;
                Some(())
            };
            tokio::select! {
                failure = &mut connection.driver => break failure,
                Some((_, outcome, reply)) = in_flight.next() => {
                    last_progress = Instant::now();
                    let lost = || {
                        PublishOutcome::Failed(PushFailure::new(PushFailureKind::Unreachable, "the connection broke"))
                    };
                    let _ = reply.send(outcome.map_or_else(lost, PublishOutcome::from));
                }
                is_open = queue.receive() => if !is_open {
                    disconnect(connection).await;
                    return ControlFlow::Break(());
                },
                Some(()) = renewal, if !is_renewing => is_renewing = true,
                () = sleep_until(last_progress + time_limit), if !in_flight.is_empty() => {
                    break PushFailure::timed_out(time_limit)
                }
            }
        };
        keep_open_replies.into_iter().for_each(|reply| drop(reply.send(Err(failure.clone()))));
        if !queue.waiting.is_empty() && !in_flight.is_empty() {
            // On the next connection, they would overtake the messages that are about to fail.
            queue.fail_all(&failure.clone().for_all_messages());
        }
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
        let was_alone = unacknowledged.len() == 1;
        for (sequence, reply) in unacknowledged {
            let is_suspect = failure.is_message_specific || Some(sequence) == oldest;
            let _ = reply.send(PublishOutcome::Interrupted { failure: failure.clone(), is_suspect, was_alone });
        }
        ControlFlow::Continue(())
    }
}

/// Ends a connection with DISCONNECT, so that the broker discards the will.
async fn disconnect(connection: BrokerConnection) {
    connection.client.disconnect();
    let _ = timeout(DISCONNECT_TIMEOUT, connection.driver).await;
}

impl BrokerLimits {
    /// Returns a failure if the message exceeds the broker's limits. Sending it would close the connection for all
    /// consumers.
    fn check_publication(&self, message: &BrokerMessage) -> Option<PushFailure> {
        let (reason, is_message_specific) = if message.qos > self.max_qos {
            (format!("the broker supports a qos of at most {}", self.max_qos), false)
        } else if message.content_bytes() + MAX_PUBLISH_OVERHEAD > self.max_packet_bytes {
            (format!("the message is too long for the broker, whose limit is {} bytes", self.max_packet_bytes), true)
        } else if !(1..=MAX_STRING_BYTES).contains(&message.topic.len()) {
            (format!("the topic must have 1 to {MAX_STRING_BYTES} bytes once its placeholders are replaced"), true)
        } else {
            return None;
        };
        Some(PushFailure::new(PushFailureKind::Refused, reason).with_message_specific(is_message_specific))
    }
}
