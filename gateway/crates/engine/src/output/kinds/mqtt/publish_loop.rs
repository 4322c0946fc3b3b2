//! The task for one broker connection. It publishes queued messages in order, and reconnects with backoff.
//!
//! When a broker closes a shared connection, only the consumer of the oldest unacknowledged message moves to a
//! dedicated connection. An outage therefore does not open thousands of connections.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::random::random_fraction;
use tidegate_client::connector::ClientConnector;
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tidegate_client::mqtt::broker_uri::{BrokerLogin, BrokerProtocolVersion};
use tidegate_client::mqtt::{BrokerRefusal, ClientOptions, MqttClient, RefusalAdvice, random_client_id};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{MutexGuard, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use super::client_id_locks::ClientIdLock;
use super::in_flight::{BrokerPublication, InFlightPublications, PublishOutcome};

/// How long to wait for publications in flight when the connection is no longer needed.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait until another connection with the same client id has disconnected.
const CLIENT_ID_TIMEOUT: Duration = DISCONNECT_TIMEOUT.saturating_mul(3);
const VERSION_ADVICE: &str =
    "; if the broker supports only MQTT 3.1.1, set mqttVersion (in NGSI-LD: MQTT-Version) to mqtt3.1.1";

type KeepOpenReply = oneshot::Sender<Result<(), ClientFailure>>;

/// What a consumer asks of a connection.
pub(super) enum BrokerRequest {
    Publish(BrokerPublication),
    /// Connect even if there is nothing to publish. The reply comes when the connection fails, or is closed in order to
    /// renew its token.
    KeepOpen(KeepOpenReply),
}

impl BrokerRequest {
    fn fail(self, failure: ClientFailure) {
        match self {
            Self::Publish(publication) => drop(publication.reply.send(PublishOutcome::Failed(failure))),
            Self::KeepOpen(reply) => drop(reply.send(Err(failure))),
        }
    }
}

/// Publishes to one broker with one login.
pub(super) struct BrokerPublisher {
    login: Arc<BrokerLogin>,
    connector: ClientConnector,
    timeout: Duration,
    max_backoff: Duration,
    client_id: String,
    client_id_lock: Option<Arc<ClientIdLock>>,
}

/// The requests that have not been passed to a connection yet.
struct RequestQueue {
    channel: UnboundedReceiver<BrokerRequest>,
    /// Received from the channel, but held back by the publications in flight or by the renewal of a token.
    waiting: VecDeque<BrokerRequest>,
    /// Answered when the current connection ends.
    keep_open_replies: Vec<KeepOpenReply>,
}

impl RequestQueue {
    /// Adds the next requests to `waiting`. Returns `false` if all senders are dropped.
    async fn receive(&mut self) -> bool {
        let Some(first) = self.channel.recv().await else { return false };
        self.waiting.push_back(first);
        self.waiting.extend(std::iter::from_fn(|| self.channel.try_recv().ok()));
        true
    }

    /// Passes on as many requests as the connection accepts.
    fn publish_waiting(&mut self, in_flight: &mut InFlightPublications, client: &mut MqttClient) {
        while let Some(request) = self.waiting.pop_front() {
            match request {
                // The consumer has ended this attempt, usually because an earlier message failed while this one was
                // being queued. Sending it would overtake that message.
                BrokerRequest::Publish(publication) if publication.reply.is_closed() => {}
                BrokerRequest::Publish(publication) if in_flight.has_capacity_for(&publication, client) => {
                    in_flight.publish(publication, client);
                }
                BrokerRequest::Publish(_) => return self.waiting.push_front(request),
                BrokerRequest::KeepOpen(reply) => {
                    self.keep_open_replies.retain(|reply| !reply.is_closed());
                    self.keep_open_replies.push(reply);
                }
            }
        }
    }

    fn fail_all(&mut self, failure: &ClientFailure) {
        while let Some(request) = self.waiting.pop_front().or_else(|| self.channel.try_recv().ok()) {
            request.fail(failure.clone());
        }
    }
}

/// After a failed connection attempt, the next attempt waits until `until`.
struct BrokerBackoff {
    until: Instant,
    failure: ClientFailure,
}

impl BrokerBackoff {
    /// The failure that publications get during the backoff. It tells their consumers to retry when the backoff ends.
    fn pending_failure(&self) -> Option<ClientFailure> {
        let remaining = self.until.saturating_duration_since(Instant::now());
        (!remaining.is_zero()).then(|| ClientFailure { retry_after: Some(remaining), ..self.failure.clone() })
    }
}

impl BrokerPublisher {
    pub(super) fn new(
        login: Arc<BrokerLogin>,
        connector: ClientConnector,
        timeout: Duration,
        max_backoff: Duration,
        client_id_lock: Option<Arc<ClientIdLock>>,
    ) -> Self {
        let client_id = login.options.client_id.clone().unwrap_or_else(random_client_id);
        Self { login, connector, timeout, max_backoff, client_id, client_id_lock }
    }

    /// Publishes until all senders of the channel are dropped.
    pub(super) async fn run(self, channel: UnboundedReceiver<BrokerRequest>) {
        let mut queue = RequestQueue { channel, waiting: VecDeque::new(), keep_open_replies: Vec::new() };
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
    async fn connect_and_serve(&self, queue: &mut RequestQueue) -> Result<ControlFlow<()>, ClientFailure> {
        let connect = async {
            let client_id_guard = self.lock_client_id().await?;
            let renew_at = self.login.options.sas.as_ref().map(|sas| Instant::now() + sas.renewal_interval());
            Ok::<_, ClientFailure>((client_id_guard, renew_at, self.connect().await?))
        };
        // An endpoint that does not answer must not delay the shutdown, or block the client id of a deleted consumer.
        let all_senders_dropped = async { while queue.receive().await {} };
        let (_client_id_guard, renew_at, connection) = tokio::select! {
            connected = connect => connected?,
            () = all_senders_dropped => return Ok(ControlFlow::Break(())),
        };
        Ok(self.serve(connection, renew_at, queue).await)
    }

    async fn lock_client_id(&self) -> Result<Option<MutexGuard<'_, ()>>, ClientFailure> {
        let Some(lock) = &self.client_id_lock else { return Ok(None) };
        timeout(CLIENT_ID_TIMEOUT, lock.lock()).await.map(Some).map_err(|_| {
            let reason = "another output is connected with this clientId; give both the same login and \
                          connection options, or different ids";
            ClientFailure::new(ClientFailureKind::Unavailable, reason)
        })
    }

    async fn connect(&self) -> Result<MqttClient, ClientFailure> {
        let options = ClientOptions {
            client_id: self.client_id.clone(),
            session_seconds: None,
            is_bridge: false,
            max_payload_bytes: 0,
            timeout: self.timeout,
        };
        let connected = MqttClient::connect(&self.connector, &self.login, &options).await;
        connected.map(|(client, _)| client).map_err(|refusal| self.explain(refusal))
    }

    fn explain(&self, mut refusal: BrokerRefusal) -> ClientFailure {
        if self.login.version == BrokerProtocolVersion::V3 || !refusal.may_concern_version() {
            return refusal.with_advice();
        }
        refusal.advice.take_if(|advice| *advice == RefusalAdvice::Version);
        let mut failure = refusal.with_advice();
        failure.reason.push_str(VERSION_ADVICE);
        failure
    }

    /// Publishes over one connection until it breaks or the queue is closed. From `renew_at` on, it only waits for the
    /// outstanding acknowledgements and then disconnects, which leaves the other requests to the next connection.
    async fn serve(
        &self,
        mut client: MqttClient,
        renew_at: Option<Instant>,
        queue: &mut RequestQueue,
    ) -> ControlFlow<()> {
        let mut in_flight = InFlightPublications::new(self.timeout);
        let mut is_renewing = false;
        // Set once all senders are dropped.
        let mut close_at = None;
        let result = loop {
            if let Err(failure) = in_flight.update(&mut client) {
                break Err(failure);
            }
            if !is_renewing {
                queue.publish_waiting(&mut in_flight, &mut client);
            }
            if in_flight.is_empty() && (is_renewing || close_at.is_some()) {
                break Ok(());
            }
            tokio::select! {
                exchanged = client.exchange(true) => if exchanged.is_err() {
                    break exchanged;
                },
                is_open = queue.receive(), if close_at.is_none() => {
                    close_at = (!is_open).then(|| Instant::now() + DISCONNECT_TIMEOUT);
                }
                Some(()) = reach(close_at) => break Ok(()),
                Some(()) = reach(renew_at), if !is_renewing => is_renewing = true,
                () = sleep_until(in_flight.last_progress + in_flight.time_limit), if !in_flight.is_empty() => {
                    break Err(ClientFailure::timed_out(in_flight.time_limit));
                }
            }
        };
        if let Err(failure) = &result {
            if !queue.waiting.is_empty() && !in_flight.is_empty() {
                // On the next connection, they would overtake the messages that are about to fail.
                queue.fail_all(&failure.clone().for_all_messages());
            }
            in_flight.interrupt(failure, &self.login.endpoint);
        } else {
            client.close().await;
        }
        for reply in queue.keep_open_replies.drain(..) {
            let _ = reply.send(result.clone());
        }
        if close_at.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

/// Waits for the deadline. Returns `None` at once if there is none.
async fn reach(deadline: Option<Instant>) -> Option<()> {
    sleep_until(deadline?).await;
    Some(())
}
