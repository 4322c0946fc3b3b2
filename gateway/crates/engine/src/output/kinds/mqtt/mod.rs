//! Outputs over MQTT. Each message is a publication, and the broker's acknowledgement confirms its delivery.
//!
//! ```text
//! consumers ─▶ MqttTransport (one each) ─▶ BrokerPublisher (one task per connection) ─▶ MqttClient ─▶ broker
//! ```
//!
//! A connection is opened when there is something to send, and stays open while a consumer needs it. When it breaks,
//! all unacknowledged publications fail, and each consumer sends its own again in order.
//!
//! A broker may close the connection because of any one message, and discard the messages behind it. So only
//! publications that the broker acknowledges share the connection of a login, since those can be sent again. A consumer
//! with QoS 0 has a dedicated connection. A login with a fixed client id or a will has just one connection.

mod client_id_locks;
pub(super) mod config;
mod in_flight;
pub mod payload;
mod publish_loop;

use std::collections::HashMap;
use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::header::HeaderValue;
use parking_lot::Mutex;
use tidegate_base::config::OutgoingConfig;
use tidegate_base::process::supervisor::supervised;
use tidegate_base::random::random_fraction;
use tidegate_client::connector::ClientConnector;
use tidegate_client::failure::{ClientFailure, ClientFailureKind, Suspicion};
use tidegate_client::mqtt::broker_uri::{BrokerLogin, BrokerProtocolVersion, MqttAddress};
use tidegate_client::mqtt::{PublishProperties, RemoteMessage};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;

use self::client_id_locks::ClientIdLocks;
use self::in_flight::{BrokerPublication, PublishOutcome};
use self::publish_loop::{BrokerPublisher, BrokerRequest};
use crate::output::transport::{OutgoingMessage, OutputTransport, text_headers};

/// Limit on a consumer's publications in flight. It is large because the next ones wait for the last acknowledgement,
/// which some brokers delay by 40 ms (Nagle's algorithm).
const MAX_IN_FLIGHT_PER_CONSUMER: usize = 256;
/// Dedicated connections for consumers with QoS 0, per login. Brokers limit connections, and there may be thousands of
/// consumers, so further ones publish with QoS 1 over the shared connection.
const MAX_QOS_0_CONNECTIONS: usize = 64;
/// How many of a consumer's messages have the connection to themselves after it has broken, so that a further break can
/// be attributed. The cause need not be the oldest unacknowledged message, because acknowledgements may have been lost.
const LONE_MESSAGES_AFTER_CLOSE: u32 = 20;

/// Manages the connections to MQTT brokers. Cheap to clone.
#[derive(Clone)]
pub(crate) struct BrokerPool(Arc<BrokerPoolState>);

struct BrokerPoolState {
    connector: ClientConnector,
    timeout: Duration,
    max_backoff: Duration,
    tasks: TaskTracker,
    /// The logins that are in use.
    logins: Mutex<HashMap<BrokerLogin, Weak<LoginConnections>>>,
    client_ids: ClientIdLocks,
}

/// The connection and the permits that the consumers of one login share.
struct LoginConnections {
    shared: UnboundedSender<BrokerRequest>,
    qos_0_permits: Arc<Semaphore>,
}

/// One consumer's transport to its broker.
struct MqttTransport {
    brokers: BrokerPool,
    connections: Arc<LoginConnections>,
    /// With QoS 0: the permit for a dedicated connection, if one was available at the first message.
    qos_0_permit: OnceLock<Option<OwnedSemaphorePermit>>,
    /// Set once a message of this consumer was refused, or may have made the broker close the shared connection.
    is_isolated: Arc<AtomicBool>,
    dedicated: OnceLock<UnboundedSender<BrokerRequest>>,
    lone_messages_left: Arc<AtomicU32>,
    address: MqttAddress,
    headers: Vec<(Box<str>, HeaderValue)>,
}

impl BrokerPool {
    /// Creates a pool from the `push` settings. Its tasks are spawned on `tasks`, and end when their transports are
    /// dropped.
    pub(crate) fn new(settings: &OutgoingConfig, connector: ClientConnector, tasks: TaskTracker) -> Self {
        Self(Arc::new(BrokerPoolState {
            connector,
            timeout: Duration::from_secs(settings.timeout_seconds),
            max_backoff: Duration::from_secs(settings.retry_seconds),
            tasks,
            logins: Mutex::default(),
            client_ids: ClientIdLocks::default(),
        }))
    }

    /// Creates a transport that adds `headers` to each message.
    pub(crate) fn transport(
        &self,
        address: MqttAddress,
        headers: Vec<(Box<str>, HeaderValue)>,
    ) -> Arc<dyn OutputTransport> {
        let mut logins = self.0.logins.lock();
        let connections = logins.get(&address.login).and_then(Weak::upgrade).unwrap_or_else(|| {
            logins.retain(|_, connections| connections.strong_count() > 0);
            let qos_0_permits = Arc::new(Semaphore::new(MAX_QOS_0_CONNECTIONS));
            let connections =
                Arc::new(LoginConnections { shared: self.spawn_publisher(&address.login), qos_0_permits });
            logins.insert(address.login.clone(), Arc::downgrade(&connections));
            connections
        });
        Arc::new(MqttTransport {
            brokers: self.clone(),
            connections,
            qos_0_permit: OnceLock::new(),
            is_isolated: Arc::default(),
            dedicated: OnceLock::new(),
            lone_messages_left: Arc::default(),
            address,
            headers,
        })
    }

    /// Spawns the task for a connection. It runs until the returned sender is dropped.
    fn spawn_publisher(&self, login: &BrokerLogin) -> UnboundedSender<BrokerRequest> {
        let BrokerPoolState { connector, timeout, max_backoff, tasks, client_ids, .. } = &*self.0;
        let lock = client_ids.get(login);
        let publisher = BrokerPublisher::new(Arc::new(login.clone()), connector.clone(), *timeout, *max_backoff, lock);
        let (queue, requests) = unbounded_channel();
        tasks.spawn(supervised("MQTT output connection", publisher.run(requests)));
        queue
    }
}

impl MqttTransport {
    /// The connection for the next message, and the QoS to use on it.
    fn next_connection(&self) -> (&UnboundedSender<BrokerRequest>, u8) {
        let MqttAddress { login, qos, .. } = &self.address;
        if login.options.needs_single_connection() {
            return (&self.connections.shared, *qos);
        }
        let permit = || self.connections.qos_0_permits.clone().try_acquire_owned().ok();
        if self.is_isolated.load(Ordering::Relaxed) || (*qos == 0 && self.qos_0_permit.get_or_init(permit).is_some()) {
            (self.dedicated.get_or_init(|| self.brokers.spawn_publisher(login)), *qos)
        } else {
            (&self.connections.shared, (*qos).max(1))
        }
    }

    fn to_broker_message(&self, outgoing: &OutgoingMessage, qos: u8) -> RemoteMessage {
        // The header values were validated as ASCII.
        let headers = || text_headers(&self.headers);
        let has_properties = outgoing.is_raw && self.address.login.version == BrokerProtocolVersion::V5;
        let properties = has_properties.then(|| {
            let all = outgoing.headers.iter().map(|(name, value)| (&**name, &**value)).chain(headers());
            Box::new(PublishProperties {
                content_type: Some(outgoing.media_type.to_string()),
                user_properties: all.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
                ..PublishProperties::default()
            })
        });
        let payload =
            if outgoing.is_raw { outgoing.body.clone() } else { payload::encode_payload(outgoing, headers()).into() };
        outgoing.trace.record(&payload);
        RemoteMessage {
            topic: outgoing.destination.as_deref().unwrap_or(&self.address.topic).into(),
            qos,
            // A test message or a late one must not replace the retained value.
            retain: self.address.retained && !outgoing.is_test() && outgoing.may_be_retained(),
            properties,
            payload,
            ..RemoteMessage::default()
        }
    }

    /// Reconnects with backoff whenever the connection ends. Returns only if the publisher's task has died.
    async fn keep_connected(&self) {
        let max_backoff = self.brokers.0.max_backoff;
        let mut attempts = 0u32;
        loop {
            let ((reply, result), started) = (oneshot::channel(), Instant::now());
            let _ = self.connections.shared.send(BrokerRequest::KeepOpen(reply));
            let Ok(result) = result.await else { return };
            if let Err(failure) = result {
                tracing::debug!(endpoint = %self.address.login.endpoint, failure.reason, "reconnecting for the will");
                // A connection that the broker accepts and soon closes does not reset the backoff.
                attempts = if started.elapsed() > max_backoff { 1 } else { attempts.saturating_add(1) };
                sleep(failure.backoff(attempts, max_backoff, random_fraction())).await;
            }
        }
    }
}

impl OutputTransport for MqttTransport {
    fn window(&self) -> usize {
        MAX_IN_FLIGHT_PER_CONSUMER
    }

    fn send(&self, outgoing: OutgoingMessage) -> BoxFuture<'static, Result<(), ClientFailure>> {
        let (queue, qos) = self.next_connection();
        let message = self.to_broker_message(&outgoing, qos);
        let expanded_topic = outgoing.destination;
        let lone_messages_left = self.lone_messages_left.clone();
        let is_lone =
            lone_messages_left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok();
        let blames_closes = self.address.blames_closes;
        let (reply, result) = oneshot::channel();
        let publication = BrokerPublication {
            message,
            is_topic_variable: expanded_topic.is_some(),
            is_qos_raised: qos > self.address.qos,
            is_lone,
            reply,
        };
        // Sending only fails if the publisher's task has died.
        let _ = queue.send(BrokerRequest::Publish(publication));
        let is_isolated = self.is_isolated.clone();
        Box::pin(async move {
            match result.await {
                Ok(PublishOutcome::Delivered) => Ok(()),
                Ok(PublishOutcome::Failed(failure)) => Err(failure),
                Ok(PublishOutcome::Isolate(mut failure)) => {
                    is_isolated.store(true, Ordering::Relaxed);
                    // The URI does not show which topic the broker has refused.
                    failure.reason.extend(expanded_topic.map(|topic| format!(" (topic {topic})")));
                    Err(failure)
                }
                Ok(PublishOutcome::Interrupted { failure, is_suspect, was_alone }) => {
                    is_isolated.fetch_or(is_suspect, Ordering::Relaxed);
                    // A broker that is busy or shutting down says so.
                    if !blames_closes || failure.kind == ClientFailureKind::Unavailable {
                        return Err(failure);
                    }
                    lone_messages_left.store(LONE_MESSAGES_AFTER_CLOSE, Ordering::Relaxed);
                    // Even if the broker blames a message, it may be that of another consumer.
                    Err(if was_alone { failure.with_suspicion(Suspicion::Strong) } else { failure.for_all_messages() })
                }
                Err(_) => Err(ClientFailure::new(ClientFailureKind::Unreachable, "the connection was closed")),
            }
        })
    }

    /// A broker can publish the will only while it has a connection, so one stays open even without messages.
    fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if self.address.login.options.will.is_some() {
                self.keep_connected().await;
            }
            pending::<()>().await;
        })
    }
}
