//! Push over MQTT. Each message is a publication, and the broker's acknowledgement confirms its delivery.
//!
//! ```text
//! consumers ─▶ MqttTransport (one each) ─▶ BrokerPublisher (one task per connection) ─▶ v3 or v5 ─▶ broker
//! ```
//!
//! A connection is opened when there is something to send, and stays open while a consumer needs it. When it breaks,
//! all unacknowledged publications fail, and each consumer sends its own again in order.
//!
//! A broker may close the connection because of any one message, and discard the messages behind it. So only
//! publications that the broker acknowledges share the connection of a login, since those can be sent again. A consumer
//! with QoS 0 has a dedicated connection.

pub(crate) mod broker_connection;
pub(crate) mod broker_uri;
pub(crate) mod payload;
mod publish_loop;
mod v3;
pub(crate) mod v5;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::header::HeaderValue;
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio_util::task::TaskTracker;

use self::broker_uri::{BrokerLogin, MqttAddress};
use self::publish_loop::{BrokerPublication, BrokerPublisher, PublishOutcome};
use super::connector::PushConnector;
use super::transport::{OutgoingMessage, PushFailure, PushFailureKind, PushTransport, text_headers};
use crate::base::config;
use crate::base::supervisor::supervised;

/// Limit on a consumer's publications in flight. It is large because the next ones wait for the last acknowledgement,
/// which some brokers delay by 40 ms (Nagle's algorithm).
const MAX_IN_FLIGHT_PER_CONSUMER: usize = 256;
/// Dedicated connections for consumers with QoS 0, per login. Brokers limit connections, and there may be thousands of
/// consumers, so further ones publish with QoS 1 over the shared connection.
const MAX_QOS_0_CONNECTIONS: usize = 64;

/// Manages the connections to MQTT brokers. Cheap to clone.
#[derive(Clone)]
pub(super) struct BrokerPool(Arc<BrokerPoolState>);

struct BrokerPoolState {
    connector: PushConnector,
    timeout: Duration,
    max_backoff: Duration,
    tasks: TaskTracker,
    /// The logins that are in use.
    logins: Mutex<HashMap<BrokerLogin, Weak<LoginConnections>>>,
}

/// The connection and the permits that the consumers of one login share.
struct LoginConnections {
    shared: UnboundedSender<BrokerPublication>,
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
    dedicated: OnceLock<UnboundedSender<BrokerPublication>>,
    address: MqttAddress,
    headers: Vec<(Box<str>, HeaderValue)>,
}

impl BrokerPool {
    /// Creates a pool from the `push` settings. Its tasks are spawned on `tasks`, and end when their transports are
    /// dropped.
    pub(super) fn new(settings: &config::PushConfig, connector: PushConnector, tasks: TaskTracker) -> Self {
        Self(Arc::new(BrokerPoolState {
            connector,
            timeout: Duration::from_secs(settings.timeout_seconds),
            max_backoff: Duration::from_secs(settings.retry_seconds),
            tasks,
            logins: Mutex::default(),
        }))
    }

    /// Creates a transport that adds `headers` to each message.
    pub(super) fn transport(
        &self,
        address: MqttAddress,
        headers: Vec<(Box<str>, HeaderValue)>,
    ) -> Arc<dyn PushTransport> {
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
            address,
            headers,
        })
    }

    /// Spawns the task for a connection. It runs until the returned sender is dropped.
    fn spawn_publisher(&self, login: &BrokerLogin) -> UnboundedSender<BrokerPublication> {
        let BrokerPoolState { connector, timeout, max_backoff, tasks, .. } = &*self.0;
        let (queue, publications) = unbounded_channel();
        tasks.spawn(supervised(
            "MQTT push connection",
            BrokerPublisher::new(Arc::new(login.clone()), connector.clone(), *timeout, *max_backoff).run(publications),
        ));
        queue
    }
}

impl MqttTransport {
    /// The connection for the next message, and the QoS to use on it.
    fn route(&self) -> (&UnboundedSender<BrokerPublication>, u8) {
        let MqttAddress { login, qos, .. } = &self.address;
        let permit = || self.connections.qos_0_permits.clone().try_acquire_owned().ok();
        if self.is_isolated.load(Ordering::Relaxed) || (*qos == 0 && self.qos_0_permit.get_or_init(permit).is_some()) {
            (self.dedicated.get_or_init(|| self.brokers.spawn_publisher(login)), *qos)
        } else {
            (&self.connections.shared, (*qos).max(1))
        }
    }
}

impl PushTransport for MqttTransport {
    fn window(&self) -> usize {
        MAX_IN_FLIGHT_PER_CONSUMER
    }

    fn send(&self, outgoing: OutgoingMessage) -> BoxFuture<'static, Result<(), PushFailure>> {
        // The header values were validated as ASCII.
        let headers = text_headers(&self.headers);
        let payload = payload::encode_payload(&outgoing, headers).into();
        let (reply, result) = oneshot::channel();
        let (queue, qos) = self.route();
        let (topic, is_qos_raised) = (self.address.topic.clone(), qos > self.address.qos);
        // Sending only fails if the publisher's task has died.
        let _ = queue.send(BrokerPublication { topic, qos, is_qos_raised, payload, reply });
        let is_isolated = self.is_isolated.clone();
        Box::pin(async move {
            match result.await {
                Ok(PublishOutcome::Delivered) => Ok(()),
                Ok(PublishOutcome::Failed(failure)) => Err(failure),
                Ok(PublishOutcome::Isolate(failure)) => {
                    is_isolated.store(true, Ordering::Relaxed);
                    Err(failure)
                }
                Err(_) => Err(PushFailure::new(PushFailureKind::Unreachable, "the connection was closed")),
            }
        })
    }
}
