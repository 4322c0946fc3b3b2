//! Creates, stores, starts and removes push consumers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Uri;
use parking_lot::{Mutex, MutexGuard};
use sqlx::{Row as _, SqlitePool};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::connector::PushConnector;
use super::delivery_attempts::{PushExit, PushSender, PushStatus};
use super::endpoint::PushEndpoint;
use super::headers_and_body::TopicNotifier;
use super::http_transport::HttpPushClient;
use super::kafka_transport::{KafkaSink, KafkaTransport};
use super::mqtt::{self, BrokerPool};
use super::stream_transport::{StreamSink, StreamTransport};
use super::target_options::{PushTarget, TargetAddress};
use super::transport::{DeliveryOptions, PushNotifier, PushTransport};
use crate::base::clock::Clock;
use crate::base::config::Config;
use crate::base::json::{InvalidInput, JsonLimits};
use crate::base::message::Tenant;
use crate::base::supervisor::supervised;
use crate::engine::backlog::{AttachRequest, BodyCache, ConsumerConnection, TopicKey};
use crate::engine::consumer::ConsumerKind;
use crate::engine::writer::{AttachError, WriteError, Writer};
use crate::store::{Statement, Value};

/// A consumer whose messages the gateway pushes to a target.
pub struct PushConsumer {
    /// The id, from the sequence of object ids.
    pub id: u64,
    /// The topic that it consumes.
    pub topic: Arc<TopicKey>,
    /// The consumer's name.
    pub consumer: Box<str>,
    /// Creation time in ms since the epoch.
    pub created_ms: i64,
    /// Where the messages are sent.
    pub target: PushTarget,
    /// The failures since the last successful delivery.
    pub status: PushStatus,
    /// Cancelled when the consumer is unsubscribed.
    unsubscribed: CancellationToken,
}

/// Why a push consumer could not be created.
#[derive(Debug, thiserror::Error)]
pub enum CreatePushError {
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
    Refused(#[from] WriteError),
}

/// Manages all push consumers. Cheap to clone.
#[derive(Clone)]
pub struct PushManager(Arc<PushManagerState>);

struct PushManagerState {
    connector: PushConnector,
    http: HttpPushClient,
    brokers: BrokerPool,
    streams: Arc<dyn StreamSink>,
    kafka: Arc<dyn KafkaSink>,
    writer: Writer,
    bodies: BodyCache,
    clock: Clock,
    stopping: CancellationToken,
    tasks: TaskTracker,
    max_backoff: Duration,
    max_consumers: usize,
    consumers: Mutex<BTreeMap<u64, Arc<PushConsumer>>>,
}

impl PushManager {
    /// Creates a manager without consumers. Their tasks are spawned on `tasks`, and end when `stopping` is cancelled.
    ///
    /// # Errors
    /// Fails if `push.ca` cannot be loaded.
    #[expect(clippy::too_many_arguments, reason = "called once, and each argument has its own type")]
    pub fn new(
        config: &Config,
        writer: Writer,
        bodies: BodyCache,
        clock: Clock,
        stopping: CancellationToken,
        tasks: TaskTracker,
        streams: Arc<dyn StreamSink>,
        kafka: Arc<dyn KafkaSink>,
    ) -> anyhow::Result<Self> {
        let connector = PushConnector::new(&config.push)?;
        Ok(Self(Arc::new(PushManagerState {
            http: HttpPushClient::new(&config.push, connector.clone(), clock.clone()),
            brokers: BrokerPool::new(&config.push, connector.clone(), tasks.clone()),
            connector,
            streams,
            kafka,
            writer,
            bodies,
            clock,
            stopping,
            tasks,
            max_backoff: Duration::from_secs(config.push.retry_seconds),
            max_consumers: config.limits.push_consumers,
            consumers: Mutex::default(),
        })))
    }

    /// Restarts the stored push consumers. Call this before clients can connect, so that no client attaches to one of
    /// them first.
    pub async fn resume(&self, readers: &SqlitePool) -> anyhow::Result<()> {
        let rows = sqlx::query("SELECT id, tenant, topic, non_persistent, consumer, created, target FROM push");
        for row in rows.fetch_all(readers).await? {
            let (tenant, name) = (row.try_get::<&str, _>(1)?.into(), row.try_get::<&str, _>(2)?.into());
            let topic = Arc::new(TopicKey { tenant, name, non_persistent: row.try_get(3)? });
            let consumer: Box<str> = row.try_get::<&str, _>(4)?.into();
            // One consumer may fail, for example if a lowered limit excludes its non-persistent topic. The others still
            // start.
            let log_failure = |error: String| {
                tracing::error!(error, consumer, topic = topic.name, "cannot resume a push consumer");
            };
            let target = match PushTarget::parse(row.try_get(6)?, &JsonLimits::default()) {
                Ok(target) => target,
                Err(error) => {
                    log_failure(error.to_string());
                    continue;
                }
            };
            let connection = match self.attach(&topic, &consumer).await {
                Ok(connection) => connection,
                Err(error) => {
                    log_failure(error.to_string());
                    continue;
                }
            };
            let id = row.try_get::<i64, _>(0)?.cast_unsigned();
            self.spawn(
                PushConsumer::new(id, topic, consumer, row.try_get(5)?, target, connection.unsubscribed()),
                connection,
            );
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
        target: PushTarget,
    ) -> Result<Arc<PushConsumer>, CreatePushError> {
        if let TargetAddress::Mqtt(address) = &target.address {
            address.check().map_err(|error| error.within("push"))?;
        }
        match &target.address {
            TargetAddress::Stream(address) if !self.0.streams.has_stream(&address.stream) => {
                return Err(InvalidInput::new("push.uri", format!("there is no stream '{}'", address.stream)).into());
            }
            TargetAddress::Stream(_) => {}
            TargetAddress::Kafka(address) => {
                let checked = self.0.kafka.check(&topic.tenant, &address.topic);
                checked.map_err(|reason| InvalidInput::new("push.uri", reason))?;
            }
            _ => self.0.connector.check(&target.endpoint()).map_err(|error| error.within("push"))?,
        }
        if self.consumers().len() >= self.0.max_consumers {
            return Err(CreatePushError::TooMany(self.0.max_consumers));
        }
        let connection = self.attach(&topic, &consumer).await?;
        let push = PushConsumer::new(id, topic, consumer, self.0.clock.now_ms(), target, connection.unsubscribed());
        self.0.writer.commit_rows(vec![push.insert_statement()]).await?;
        Ok(self.spawn(push, connection))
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
    pub fn list(&self, tenant: &Tenant) -> Vec<Arc<PushConsumer>> {
        self.consumers().values().filter(|push| push.topic.tenant == *tenant && push.is_subscribed()).cloned().collect()
    }

    /// Looks up one of a tenant's push consumers.
    #[must_use]
    pub fn get(&self, tenant: &Tenant, id: u64) -> Option<Arc<PushConsumer>> {
        self.consumers().get(&id).filter(|push| push.topic.tenant == *tenant && push.is_subscribed()).cloned()
    }

    async fn attach(&self, topic: &Arc<TopicKey>, consumer: &str) -> Result<ConsumerConnection, AttachError> {
        let (topic, consumer) = (topic.clone(), consumer.into());
        self.0
            .writer
            .attach(AttachRequest { topic, consumer, kind: ConsumerKind::Exclusive, member: "push".into() })
            .await
    }

    fn spawn(&self, push: PushConsumer, connection: ConsumerConnection) -> Arc<PushConsumer> {
        let push = Arc::new(push);
        self.consumers().insert(push.id, push.clone());
        self.0.tasks.spawn(supervised("push consumer", self.clone().serve(push.clone(), connection)));
        push
    }

    async fn serve(self, push: Arc<PushConsumer>, connection: ConsumerConnection) {
        let options = DeliveryOptions {
            transport: self.transport_for(&push),
            endpoint: push.target.endpoint(),
            cooldown: Duration::ZERO,
            max_refusals: None,
        };
        let notifier = TopicNotifier { topic: push.topic.clone(), consumer: push.consumer.clone(), options };
        if self.run_sender(Arc::new(notifier), connection, &push.status).await == PushExit::Stopping {
            return;
        }
        self.consumers().remove(&push.id);
        if let Err(error) = self.0.writer.delete_rows(vec![push.delete_statement()]).await {
            tracing::warn!(%error, consumer = push.consumer, "cannot delete an unsubscribed push consumer");
        }
    }

    /// Starts pushing a protocol family's own topic through `notifier`. Creates the consumer if necessary.
    ///
    /// # Errors
    /// Fails if the consumer cannot be attached.
    pub(crate) async fn spawn_with_notifier(
        &self,
        topic: &Arc<TopicKey>,
        consumer: &str,
        notifier: Arc<dyn PushNotifier>,
    ) -> Result<(), AttachError> {
        let connection = self.attach(topic, consumer).await?;
        let manager = self.clone();
        self.0.tasks.spawn(supervised("push consumer", async move {
            manager.run_sender(notifier, connection, &PushStatus::default()).await
        }));
        Ok(())
    }

    async fn run_sender(
        &self,
        notifier: Arc<dyn PushNotifier>,
        connection: ConsumerConnection,
        status: &PushStatus,
    ) -> PushExit {
        let PushManagerState { writer, bodies, clock, stopping, max_backoff, .. } = &*self.0;
        let max_backoff = *max_backoff;
        PushSender { connection, bodies, writer, notifier, status, clock, max_backoff, stopping }.run().await
    }

    /// Rejects an endpoint that is certain to be forbidden.
    ///
    /// # Errors
    /// The error names the setting that would allow the endpoint.
    pub(crate) fn check(&self, endpoint: &PushEndpoint) -> Result<(), InvalidInput> {
        self.0.connector.check(endpoint)
    }

    /// Opens connections according to the `push` settings.
    pub(crate) fn connector(&self) -> &PushConnector {
        &self.0.connector
    }

    /// Creates a transport to an HTTP endpoint, with an optional response timeout.
    pub(crate) fn http_transport(&self, uri: Uri, timeout: Option<Duration>) -> Arc<dyn PushTransport> {
        self.0.http.transport(uri, &[], timeout)
    }

    /// Creates a transport to a topic on an MQTT broker.
    pub(crate) fn mqtt_transport(&self, address: mqtt::broker_uri::MqttAddress) -> Arc<dyn PushTransport> {
        self.0.brokers.transport(address, Vec::new())
    }

    fn transport_for(&self, push: &PushConsumer) -> Arc<dyn PushTransport> {
        let PushTarget { address, headers } = &push.target;
        match address {
            TargetAddress::Stream(address) => Arc::new(StreamTransport {
                streams: self.0.streams.clone(),
                address: address.clone(),
                headers: headers.clone(),
                tenant: push.topic.tenant.clone(),
                consumer: push.consumer.clone(),
                previous_queued: Mutex::default(),
            }),
            TargetAddress::Kafka(address) => Arc::new(KafkaTransport {
                kafka: self.0.kafka.clone(),
                address: address.clone(),
                headers: headers.clone(),
                tenant: push.topic.tenant.clone(),
                consumer: push.consumer.clone(),
            }),
            TargetAddress::Http(uri) => self.0.http.transport(uri.clone(), headers, None),
            TargetAddress::Mqtt(address) => self.0.brokers.transport(address.clone(), headers.clone()),
        }
    }

    fn consumers(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<PushConsumer>>> {
        self.0.consumers.lock()
    }
}

impl PushConsumer {
    fn new(
        id: u64,
        topic: Arc<TopicKey>,
        consumer: Box<str>,
        created_ms: i64,
        target: PushTarget,
        unsubscribed: &CancellationToken,
    ) -> Self {
        Self {
            id,
            topic,
            consumer,
            created_ms,
            target,
            status: PushStatus::default(),
            unsubscribed: unsubscribed.clone(),
        }
    }

    /// False once the consumer is unsubscribed, even if its task is still running.
    fn is_subscribed(&self) -> bool {
        !self.unsubscribed.is_cancelled()
    }

    fn insert_statement(&self) -> Statement {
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
                Value::Text(self.target.to_stored_json()),
            ],
        }
    }

    fn delete_statement(&self) -> Statement {
        Statement { sql: "DELETE FROM push WHERE id = ?", values: vec![Value::Int(self.id.cast_signed())] }
    }
}
