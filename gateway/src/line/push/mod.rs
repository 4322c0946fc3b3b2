//! Push consumers, which send their messages to an HTTP endpoint, an MQTT broker or a stream.
//!
//! They are loaded from the `push` table at startup, or created through the API. Each has a task that attaches to its
//! consumer like a WebSocket connection does. The task ends when the consumer is unsubscribed, by whatever means.

mod connector;
pub(crate) mod endpoint;
mod http;
pub(crate) mod lane;
pub(crate) mod mqtt;
mod notification;
mod sender;
pub(crate) mod stream;
pub(crate) mod target;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use hyper::Uri;
use sqlx::{Row as _, SqlitePool};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::connector::Connector;
use self::endpoint::Endpoint;
use self::lane::{Lane, Notifier, Terms};
use self::mqtt::Brokers;
use self::notification::TopicNotifier;
use self::sender::{End, Pushing, Status};
use self::stream::{Forwarding, Streams};
use self::target::{Address, Target};
use super::backlog::{Attached, Bodies, Connecting, TopicKey};
use super::consumer::Kind;
use super::writer::{AttachError, Refused, Writer};
use crate::base::clock::Clock;
use crate::base::config::Config;
use crate::base::json::{InvalidInput, JsonLimits};
use crate::base::message::Tenant;
use crate::base::supervisor::supervised;
use crate::store::{Statement, Value};

/// A consumer whose messages the gateway pushes to a target.
pub struct Push {
    /// The id, from the sequence of object ids.
    pub id: u64,
    /// The topic that it consumes.
    pub topic: Arc<TopicKey>,
    /// The consumer's name.
    pub consumer: Box<str>,
    /// Creation time in ms since the epoch.
    pub created_ms: i64,
    /// Where the messages are sent.
    pub target: Target,
    /// The failures since the last successful delivery.
    pub status: Status,
    /// Cancelled when the consumer is unsubscribed.
    kicked: CancellationToken,
}

/// Why a push consumer could not be created.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// The target is invalid or not allowed.
    #[error(transparent)]
    Target(#[from] InvalidInput),
    /// `limits.push_consumers` is reached.
    #[error("there are {0} push consumers, and no more are allowed (limits.push_consumers)")]
    TooMany(usize),
    /// The consumer is already connected, or a limit prevents creating it.
    #[error(transparent)]
    Attach(#[from] AttachError),
    /// The push consumer could not be stored.
    #[error(transparent)]
    Refused(#[from] Refused),
}

/// Manages all push consumers. Cheap to clone.
#[derive(Clone)]
pub struct Pushes(Arc<Shared>);

struct Shared {
    connector: Connector,
    http: http::Client,
    brokers: Brokers,
    streams: Arc<dyn Streams>,
    writer: Writer,
    bodies: Bodies,
    clock: Clock,
    stopping: CancellationToken,
    tasks: TaskTracker,
    longest_pause: Duration,
    limit: usize,
    all: Mutex<BTreeMap<u64, Arc<Push>>>,
}

impl Pushes {
    /// Creates a manager without consumers. Their tasks are spawned on `tasks`, and end when `stopping` is cancelled.
    ///
    /// # Errors
    /// Fails if `push.ca` cannot be loaded.
    pub fn new(
        config: &Config,
        writer: Writer,
        bodies: Bodies,
        clock: Clock,
        stopping: CancellationToken,
        tasks: TaskTracker,
        streams: Arc<dyn Streams>,
    ) -> anyhow::Result<Self> {
        let connector = Connector::new(&config.push)?;
        Ok(Self(Arc::new(Shared {
            http: http::Client::new(&config.push, connector.clone(), clock.clone()),
            brokers: Brokers::new(&config.push, connector.clone(), tasks.clone()),
            connector,
            streams,
            writer,
            bodies,
            clock,
            stopping,
            tasks,
            longest_pause: Duration::from_secs(config.push.retry_seconds),
            limit: config.limits.push_consumers,
            all: Mutex::default(),
        })))
    }

    /// Restarts the stored push consumers. Call this before clients can connect and take their consumers.
    pub async fn resume(&self, store: &SqlitePool) -> anyhow::Result<()> {
        let rows = sqlx::query("SELECT id, tenant, topic, non_persistent, consumer, created, target FROM push");
        for row in rows.fetch_all(store).await? {
            let (tenant, name) = (row.try_get::<&str, _>(1)?.into(), row.try_get::<&str, _>(2)?.into());
            let topic = Arc::new(TopicKey { tenant, name, non_persistent: row.try_get(3)? });
            let consumer: Box<str> = row.try_get::<&str, _>(4)?.into();
            // One consumer may fail, for example if a lowered limit excludes its non-persistent topic. The others still
            // start.
            let cannot = |error: String| {
                tracing::error!(error, consumer, topic = topic.name, "cannot resume a push consumer");
            };
            let target = match Target::parse(row.try_get(6)?, &JsonLimits::default()) {
                Ok(target) => target,
                Err(error) => {
                    cannot(error.to_string());
                    continue;
                }
            };
            let attached = match self.attach(&topic, &consumer).await {
                Ok(attached) => attached,
                Err(error) => {
                    cannot(error.to_string());
                    continue;
                }
            };
            let id = row.try_get::<i64, _>(0)?.cast_unsigned();
            self.begin(Push::new(id, topic, consumer, row.try_get(5)?, target, attached.kicked()), attached);
        }
        Ok(())
    }

    /// Creates a push consumer. An existing consumer that is not connected is converted, and keeps its backlog.
    ///
    /// # Errors
    /// See [`CreatePushError`].
    pub async fn create(
        &self,
        id: u64,
        topic: Arc<TopicKey>,
        consumer: Box<str>,
        target: Target,
    ) -> Result<Arc<Push>, CreateError> {
        if let Address::Mqtt(address) = &target.address {
            address.check().map_err(|error| error.within("push"))?;
        }
        match &target.address {
            Address::Stream(address) if !self.0.streams.has(&address.stream) => {
                return Err(InvalidInput::new("push.uri", format!("there is no stream '{}'", address.stream)).into());
            }
            Address::Stream(_) => {}
            _ => self.0.connector.check(&target.endpoint()).map_err(|error| error.within("push"))?,
        }
        if self.all().len() >= self.0.limit {
            return Err(CreateError::TooMany(self.0.limit));
        }
        let attached = self.attach(&topic, &consumer).await?;
        let push = Push::new(id, topic, consumer, self.0.clock.now_ms(), target, attached.kicked());
        self.0.writer.commit_rows(vec![push.insert()]).await?;
        Ok(self.begin(push, attached))
    }

    /// Fetches a document, with the same network restrictions as pushes.
    ///
    /// # Errors
    /// Returns the reason for the failure as text.
    pub async fn fetch(&self, url: &str, accept: &'static str) -> Result<Bytes, String> {
        self.0.http.get(url, accept).await
    }

    /// A tenant's push consumers, oldest first.
    #[must_use]
    pub fn list(&self, tenant: &Tenant) -> Vec<Arc<Push>> {
        self.all().values().filter(|push| push.topic.tenant == *tenant && push.is_subscribed()).cloned().collect()
    }

    /// Looks up one of a tenant's push consumers.
    #[must_use]
    pub fn get(&self, tenant: &Tenant, id: u64) -> Option<Arc<Push>> {
        self.all().get(&id).filter(|push| push.topic.tenant == *tenant && push.is_subscribed()).cloned()
    }

    async fn attach(&self, topic: &Arc<TopicKey>, consumer: &str) -> Result<Attached, AttachError> {
        let (topic, consumer) = (topic.clone(), consumer.into());
        self.0.writer.attach(Connecting { topic, consumer, kind: Kind::Exclusive, member: "push".into() }).await
    }

    fn begin(&self, push: Push, attached: Attached) -> Arc<Push> {
        let push = Arc::new(push);
        self.all().insert(push.id, push.clone());
        self.0.tasks.spawn(supervised("push consumer", self.clone().serve(push.clone(), attached)));
        push
    }

    async fn serve(self, push: Arc<Push>, attached: Attached) {
        let terms = Terms {
            lane: self.lane(&push),
            endpoint: push.target.endpoint(),
            cooldown: Duration::ZERO,
            refusals: None,
        };
        let notifier = TopicNotifier { topic: push.topic.clone(), consumer: push.consumer.clone(), terms };
        if self.notify(Arc::new(notifier), attached, &push.status).await == End::Stopping {
            return;
        }
        self.all().remove(&push.id);
        if let Err(error) = self.0.writer.delete_rows(vec![push.delete()]).await {
            tracing::warn!(%error, consumer = push.consumer, "cannot delete an unsubscribed push consumer");
        }
    }

    /// Starts pushing a protocol family's own topic through `notifier`. Creates the consumer if necessary.
    ///
    /// # Errors
    /// Fails if the consumer cannot be attached.
    pub(crate) async fn begin_for(
        &self,
        topic: &Arc<TopicKey>,
        consumer: &str,
        notifier: Arc<dyn Notifier>,
    ) -> Result<(), AttachError> {
        let attached = self.attach(topic, consumer).await?;
        let pushes = self.clone();
        self.0.tasks.spawn(supervised("push consumer", async move {
            pushes.notify(notifier, attached, &Status::default()).await
        }));
        Ok(())
    }

    async fn notify(&self, notifier: Arc<dyn Notifier>, attached: Attached, status: &Status) -> End {
        let Shared { writer, bodies, clock, stopping, longest_pause, .. } = &*self.0;
        let longest_pause = *longest_pause;
        Pushing { attached, bodies, writer, notifier, status, clock, longest_pause, stopping }.run().await
    }

    /// Rejects an endpoint that is certain to be forbidden.
    ///
    /// # Errors
    /// The error names the setting that would allow the endpoint.
    pub(crate) fn check(&self, endpoint: &Endpoint) -> Result<(), InvalidInput> {
        self.0.connector.check(endpoint)
    }

    /// Creates a transport to an HTTP endpoint, with an optional response timeout.
    pub(crate) fn http_lane(&self, uri: Uri, timeout: Option<Duration>) -> Arc<dyn Lane> {
        self.0.http.lane(uri, &[], timeout)
    }

    /// Creates a transport to a topic on an MQTT broker.
    pub(crate) fn mqtt_lane(&self, address: mqtt::address::Address) -> Arc<dyn Lane> {
        self.0.brokers.lane(address, Vec::new())
    }

    fn lane(&self, push: &Push) -> Arc<dyn Lane> {
        let Target { address, headers } = &push.target;
        match address {
            Address::Stream(address) => Arc::new(Forwarding {
                streams: self.0.streams.clone(),
                address: address.clone(),
                headers: headers.clone(),
                tenant: push.topic.tenant.clone(),
                consumer: push.consumer.clone(),
                before: Mutex::default(),
            }),
            Address::Http(uri) => self.0.http.lane(uri.clone(), headers, None),
            Address::Mqtt(address) => self.0.brokers.lane(address.clone(), headers.clone()),
        }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Push>>> {
        self.0.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Push {
    fn new(
        id: u64,
        topic: Arc<TopicKey>,
        consumer: Box<str>,
        created_ms: i64,
        target: Target,
        kicked: &CancellationToken,
    ) -> Self {
        Self { id, topic, consumer, created_ms, target, status: Status::default(), kicked: kicked.clone() }
    }

    /// False once the consumer is unsubscribed, even if its task is still running.
    fn is_subscribed(&self) -> bool {
        !self.kicked.is_cancelled()
    }

    fn insert(&self) -> Statement {
        let TopicKey { tenant, name, non_persistent } = &*self.topic;
        Statement {
            // The row of a push consumer that was just unsubscribed may still exist.
            sql: "INSERT OR REPLACE INTO push(id, tenant, topic, non_persistent, consumer, created, target)
                  VALUES (?, ?, ?, ?, ?, ?, ?)",
            values: vec![
                Value::Int(self.id.cast_signed()),
                Value::Text(tenant.to_string()),
                Value::Text(name.to_string()),
                Value::Int(i64::from(*non_persistent)),
                Value::Text(self.consumer.to_string()),
                Value::Int(self.created_ms),
                Value::Text(self.target.stored()),
            ],
        }
    }

    fn delete(&self) -> Statement {
        Statement { sql: "DELETE FROM push WHERE id = ?", values: vec![Value::Int(self.id.cast_signed())] }
    }
}
