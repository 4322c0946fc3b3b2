//! Pushes over MQTT: each parcel is a publication, and it is there when the broker has acknowledged it.
//!
//! ```text
//! consumers ─▶ Publications (a lane each) ─▶ Broker: a task and a connection for each login ─▶ v3 or v5 ─▶ broker
//! ```
//!
//! A connection is opened when there is something to send, and stays while a consumer needs it. When it breaks, all that is not
//! acknowledged has failed: the consumers send it again, each in its order.

pub(crate) mod address;
mod broker;
mod link;
pub(crate) mod message;
mod v3;
mod v5;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::header::HeaderValue;
use tokio::sync::mpsc::{UnboundedSender, WeakUnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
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

/// Publishes parcels at brokers. Cheap to clone.
#[derive(Clone)]
pub(super) struct Brokers(Arc<Shared>);

struct Shared {
    connector: Connector,
    timeout: Duration,
    longest_pause: Duration,
    tasks: TaskTracker,
    /// Those that are in use.
    queues: Mutex<HashMap<Arc<Login>, WeakUnboundedSender<Publication>>>,
}

/// One consumer's way to its broker, whose connection it shares with others of the same login.
struct Publications {
    brokers: Brokers,
    shared: UnboundedSender<Publication>,
    /// Whether the broker has refused a message of this consumer. Some close the connection then, so it gets one of its own.
    is_refused: Arc<AtomicBool>,
    own: OnceLock<UnboundedSender<Publication>>,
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
            queues: Mutex::default(),
        }))
    }

    /// The way to an address; `headers` go with each message.
    pub(super) fn lane(&self, address: Address, headers: Vec<(Box<str>, HeaderValue)>) -> Arc<dyn Lane> {
        let mut queues = self.0.queues.lock().unwrap_or_else(PoisonError::into_inner);
        let shared = queues.get(&address.login).and_then(WeakUnboundedSender::upgrade).unwrap_or_else(|| {
            queues.retain(|_, queue| queue.strong_count() > 0);
            let login = Arc::new(address.login.clone());
            let queue = self.begin(login.clone());
            queues.insert(login, queue.downgrade());
            queue
        });
        let (is_refused, own) = (Arc::default(), OnceLock::new());
        Arc::new(Publications { brokers: self.clone(), shared, is_refused, own, address, headers })
    }

    /// A connection that lasts as long as somebody holds the queue.
    fn begin(&self, login: Arc<Login>) -> UnboundedSender<Publication> {
        let Shared { connector, timeout, longest_pause, tasks, .. } = &*self.0;
        let (queue, publications) = unbounded_channel();
        tasks.spawn(supervised(
            "MQTT push connection",
            Broker::new(login, connector.clone(), *timeout, *longest_pause).run(publications),
        ));
        queue
    }
}

impl Publications {
    fn queue(&self) -> &UnboundedSender<Publication> {
        if !self.is_refused.load(Ordering::Relaxed) {
            return &self.shared;
        }
        self.own.get_or_init(|| self.brokers.begin(Arc::new(self.address.login.clone())))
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
        let (topic, qos) = (self.address.topic.clone(), self.address.qos);
        // It is lost only if the broker's task has failed.
        let _ = self.queue().send(Publication { topic, qos, payload, done });
        let lost = || Failure::new(FailureKind::Unreachable, "the connection was given up");
        let is_refused = self.is_refused.clone();
        Box::pin(async move {
            match result.await {
                Ok(Answer::Broker(answer)) => answer.inspect_err(|failure| {
                    is_refused.fetch_or(failure.kind.is_lasting() || failure.is_of_message, Ordering::Relaxed);
                }),
                Ok(Answer::Failed(failure)) => Err(failure),
                Err(_) => Err(lost()),
            }
        })
    }
}
