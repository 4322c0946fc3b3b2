//! Pushes over MQTT: each parcel is a publication, and it is there when the broker has acknowledged it.
//!
//! ```text
//! consumers ─▶ Publications (a lane each) ─▶ Broker: a task for each connection ─▶ v3 or v5 ─▶ broker
//! ```
//!
//! A connection is opened when there is something to send, and stays while a consumer needs it. When it breaks, all that is not
//! acknowledged has failed: the consumers send it again, each in its order.
//!
//! A broker may close the connection over any one message, and discard the messages behind it. So only publications that the broker
//! acknowledges share the connection of a login: those can be sent again. A consumer with QoS 0 has a dedicated connection.

pub(crate) mod address;
mod broker;
mod link;
pub(crate) mod message;
mod v3;
mod v5;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::header::HeaderValue;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio_util::task::TaskTracker;

use self::address::{Address, Login};
use self::broker::{Answer, Broker, Publication};
use super::connector::Connector;
use super::lane::{Failure, FailureKind, Lane, Parcel};
use crate::base::config;
use crate::base::supervisor::supervised;

/// Publications of a consumer that may be on their way at once. Many, since the next ones wait for the last acknowledgement, which
/// some brokers hold back for 40 ms (Nagle's algorithm).
const WINDOW: usize = 256;
/// Dedicated connections for consumers with QoS 0, per login. Brokers limit connections, and there may be thousands of consumers, so
/// further ones publish with QoS 1 over the shared connection.
const MAX_QOS_0_CONNECTIONS: usize = 64;

/// Publishes parcels at brokers. Cheap to clone.
#[derive(Clone)]
pub(super) struct Brokers(Arc<Shared>);

struct Shared {
    connector: Connector,
    timeout: Duration,
    longest_pause: Duration,
    tasks: TaskTracker,
    /// Those that are in use.
    logins: Mutex<HashMap<Login, Weak<Connections>>>,
}

/// What the consumers of one login have in common.
struct Connections {
    shared: UnboundedSender<Publication>,
    qos_0_permits: Arc<Semaphore>,
}

/// One consumer's way to its broker.
struct Publications {
    brokers: Brokers,
    connections: Arc<Connections>,
    /// With QoS 0: the right to a dedicated connection, if one was left at the first message.
    qos_0_permit: OnceLock<Option<OwnedSemaphorePermit>>,
    /// Set once a message of this consumer was refused, or may have made the broker close the shared connection.
    is_isolated: Arc<AtomicBool>,
    dedicated: OnceLock<UnboundedSender<Publication>>,
    address: Address,
    headers: Vec<(Box<str>, HeaderValue)>,
}

impl Brokers {
    /// Brokers under the settings of `push`; their tasks are among `tasks`, and end with the lanes.
    pub(super) fn new(settings: &config::Push, connector: Connector, tasks: TaskTracker) -> Self {
        Self(Arc::new(Shared {
            connector,
            timeout: Duration::from_secs(settings.timeout_seconds),
            longest_pause: Duration::from_secs(settings.retry_seconds),
            tasks,
            logins: Mutex::default(),
        }))
    }

    /// The way to an address; `headers` go with each message.
    pub(super) fn lane(&self, address: Address, headers: Vec<(Box<str>, HeaderValue)>) -> Arc<dyn Lane> {
        let mut logins = self.0.logins.lock().unwrap_or_else(PoisonError::into_inner);
        let connections = logins.get(&address.login).and_then(Weak::upgrade).unwrap_or_else(|| {
            logins.retain(|_, connections| connections.strong_count() > 0);
            let qos_0_permits = Arc::new(Semaphore::new(MAX_QOS_0_CONNECTIONS));
            let connections = Arc::new(Connections { shared: self.begin(&address.login), qos_0_permits });
            logins.insert(address.login.clone(), Arc::downgrade(&connections));
            connections
        });
        Arc::new(Publications {
            brokers: self.clone(),
            connections,
            qos_0_permit: OnceLock::new(),
            is_isolated: Arc::default(),
            dedicated: OnceLock::new(),
            address,
            headers,
        })
    }

    /// A connection that lasts as long as somebody holds the queue.
    fn begin(&self, login: &Login) -> UnboundedSender<Publication> {
        let Shared { connector, timeout, longest_pause, tasks, .. } = &*self.0;
        let (queue, publications) = unbounded_channel();
        tasks.spawn(supervised(
            "MQTT push connection",
            Broker::new(Arc::new(login.clone()), connector.clone(), *timeout, *longest_pause).run(publications),
        ));
        queue
    }
}

impl Publications {
    /// The connection for the next message, and the QoS to use on it.
    fn route(&self) -> (&UnboundedSender<Publication>, u8) {
        let Address { login, qos, .. } = &self.address;
        let permit = || self.connections.qos_0_permits.clone().try_acquire_owned().ok();
        if self.is_isolated.load(Ordering::Relaxed) || (*qos == 0 && self.qos_0_permit.get_or_init(permit).is_some()) {
            (self.dedicated.get_or_init(|| self.brokers.begin(login)), *qos)
        } else {
            (&self.connections.shared, (*qos).max(1))
        }
    }
}

impl Lane for Publications {
    fn window(&self) -> usize {
        WINDOW
    }

    fn send(&self, parcel: Parcel) -> BoxFuture<'static, Result<(), Failure>> {
        // They were checked to be text.
        let headers = self.headers.iter().filter_map(|(name, value)| Some((&**name, value.to_str().ok()?)));
        let payload = message::message(&parcel, headers).into();
        let (done, result) = oneshot::channel();
        let (queue, qos) = self.route();
        let (topic, is_qos_raised) = (self.address.topic.clone(), qos > self.address.qos);
        // It is lost only if the broker's task has failed.
        let _ = queue.send(Publication { topic, qos, is_qos_raised, payload, done });
        let is_isolated = self.is_isolated.clone();
        Box::pin(async move {
            match result.await {
                Ok(Answer::Delivered) => Ok(()),
                Ok(Answer::Failed(failure)) => Err(failure),
                Ok(Answer::Isolate(failure)) => {
                    is_isolated.store(true, Ordering::Relaxed);
                    Err(failure)
                }
                Err(_) => Err(Failure::new(FailureKind::Unreachable, "the connection was given up")),
            }
        })
    }
}
