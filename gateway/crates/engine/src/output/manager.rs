//! Creates, stores, starts, edits and removes push consumers.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use hyper::Uri;
use parking_lot::{Mutex, MutexGuard};
use sqlx::sqlite::SqliteRow;
use sqlx::{Row as _, SqlitePool};
use tidegate_base::clock::Clock;
use tidegate_base::config::Config;
use tidegate_base::json::{InvalidInput, JsonLimits};
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised;
use tidegate_client::connector::PushConnector;
use tidegate_client::endpoint::PushEndpoint;
use tidegate_client::http::{EndpointClient, HttpPushClient, RequestOptions};
use tidegate_client::mqtt::broker_uri::MqttAddress;
use tidegate_plugin::SourceDirectory;
use tidegate_store::{Statement, Value};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::consumer::{ActiveSettings, PushConsumer, PushSettings, SkipCounter};
use super::dead_letters::{DeadLetterStore, DeadLetters};
use super::delivery_attempts::{PushExit, PushSender};
use super::formats::TransportFactory;
use super::formats::cumulocity::UplinkSpec;
use super::formats::influx::points::InfluxPoints;
use super::formats::tidegate::LinkSpec;
use super::kinds::home_assistant::GatewayIds;
use super::kinds::http::transport::HttpTransport;
use super::kinds::kafka::transport::KafkaSink;
use super::kinds::mqtt::BrokerPool;
use super::kinds::stream::transport::StreamSink;
use super::loop_detection::{LoopDetector, OutputLoopGuard};
use super::pacer::Pacer;
use super::services::{OutputServices, TransportContext};
use super::status::PushStatus;
use super::target_options::PushTarget;
use super::transport::{DeliveryOptions, PushNotifier, PushTransport, RefusalPolicy, Transport};
use crate::audit;
use crate::backlog::{AttachRequest, BodyCache, ConsumerConnection, TopicKey};
use crate::consumer::ConsumerKind;
use crate::writer::{AttachError, WriteError, Writer};

/// Why a push consumer could not be created or edited.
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
    services: OutputServices,
    sources: Arc<dyn SourceDirectory>,
    dead_letters: DeadLetterStore,
    loops: Arc<LoopDetector>,
    gateway_ids: Arc<GatewayIds>,
    changed: Notify,
    /// Keeps concurrent edits in the same order on disk and in memory.
    update_lock: tokio::sync::Mutex<()>,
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
        readers: SqlitePool,
        sources: Arc<dyn SourceDirectory>,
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
            services: OutputServices {
                http: HttpPushClient::new(&config.push, connector.clone(), clock.clone()),
                brokers: BrokerPool::new(&config.push, connector.clone(), tasks.clone()),
                connector,
                streams,
                kafka,
                uplinks: OnceLock::new(),
                links: OnceLock::new(),
            },
            sources,
            dead_letters: DeadLetterStore {
                readers,
                writer: writer.clone(),
                clock: clock.clone(),
                max_count: config.push.dead_letters,
                max_bytes: config.push.dead_letter_bytes,
            },
            loops: Arc::new(LoopDetector::new()),
            gateway_ids: Arc::default(),
            changed: Notify::new(),
            update_lock: tokio::sync::Mutex::default(),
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

    /// Sets what creates Cumulocity uplinks. Call this before any push consumer is resumed or created.
    pub fn set_uplink_factory(&self, factory: Arc<dyn TransportFactory<UplinkSpec>>) {
        self.0.services.uplinks.get_or_init(|| factory);
    }

    /// Like [`PushManager::set_uplink_factory`], for links to a central Tidegate.
    pub fn set_link_factory(&self, factory: Arc<dyn TransportFactory<LinkSpec>>) {
        self.0.services.links.get_or_init(|| factory);
    }

    /// Restarts the stored push consumers. Call this before clients can connect, so that no client attaches to one of
    /// them first.
    pub async fn resume(&self, readers: &SqlitePool) -> anyhow::Result<()> {
        for row in sqlx::query("SELECT * FROM push").fetch_all(readers).await? {
            // One consumer may fail, for example if a lowered limit excludes its non-persistent topic. The others still
            // start.
            if let Err(error) = self.resume_one(&row).await {
                let (consumer, topic): (&str, &str) = (row.try_get("consumer")?, row.try_get("topic")?);
                tracing::error!(error = error.to_string(), consumer, topic, "cannot resume a push consumer");
            }
        }
        Ok(())
    }

    async fn resume_one(&self, row: &SqliteRow) -> anyhow::Result<()> {
        let text = |column: &str| row.try_get::<&str, _>(column);
        let (tenant, name) = (text("tenant")?.into(), text("topic")?.into());
        let topic = Arc::new(TopicKey { tenant, name, non_persistent: row.try_get("non_persistent")? });
        let (id, expands_placeholders) = (row.try_get("id")?, row.try_get("expands_placeholders")?);
        let target = PushTarget::parse_stored(text("target")?, expands_placeholders, &JsonLimits::default())?;
        let settings = PushSettings { target, paused: row.try_get("paused")? };
        let (last_delivered, dropped) = (row.try_get("last_delivered")?, row.try_get("dropped_dead_letters")?);
        let dead_letters = self.0.dead_letters.load(id, last_delivered, dropped).await?;
        let influx_points = InfluxPoints::load(&self.0.dead_letters.readers, id).await?;
        let connection = self.attach(&topic, text("consumer")?).await?;
        let push = self.new_consumer(id, row.try_get("created")?, &connection, settings, dead_letters);
        self.spawn(PushConsumer { influx_points, ..push }, connection);
        Ok(())
    }

    /// Rejects a target that does not exist or that the tenant may not use.
    ///
    /// # Errors
    /// The error names the field within `push`.
    pub fn check_target(&self, tenant: &Tenant, target: &PushTarget) -> Result<(), InvalidInput> {
        target.destination.check(&self.0.services, tenant).map_err(|error| error.within("push"))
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
        paused: bool,
    ) -> Result<Arc<PushConsumer>, CreatePushError> {
        self.check_target(&topic.tenant, &target)?;
        if self.consumers().len() >= self.0.max_consumers {
            return Err(CreatePushError::TooMany(self.0.max_consumers));
        }
        let connection = self.attach(&topic, &consumer).await?;
        let (settings, dead_letters) = (PushSettings { target, paused }, self.0.dead_letters.create(id));
        let push = self.new_consumer(id, self.0.clock.now_ms(), &connection, settings, dead_letters);
        self.0.writer.commit_rows(vec![insert_statement(&push)]).await?;
        Ok(self.spawn(push, connection))
    }

    /// Replaces the settings of a push consumer. It keeps its position and its dead letters.
    ///
    /// # Errors
    /// See [`CreatePushError`].
    pub async fn update(
        &self,
        push: &Arc<PushConsumer>,
        target: PushTarget,
        paused: bool,
    ) -> Result<(), CreatePushError> {
        let _guard = self.0.update_lock.lock().await;
        let stored_target = target.to_stored_json();
        // A consumer can be paused even if the settings no longer allow its target.
        let is_new_target = stored_target != push.settings().target.to_stored_json();
        if is_new_target {
            self.check_target(&push.topic.tenant, &target)?;
        }
        let statement = Statement {
            sql: "UPDATE push SET target = ?, expands_placeholders = ?, paused = ? WHERE id = ?",
            values: vec![
                Value::Text(stored_target),
                Value::Int(target.expands_placeholders.into()),
                Value::Int(paused.into()),
                Value::Int(push.id.cast_signed()),
            ],
        };
        let before = push.settings();
        audit::change("output", &push.consumer, || {
            (Some(before.target.audit_view(before.paused)), Some(target.audit_view(paused)))
        });
        // A full store accepts this, because repairing a consumer is how its backlog drains.
        self.0.writer.commit_bookkeeping(vec![statement]).await?;
        if is_new_target {
            *push.loop_guard.lock() = self.loop_guard(push.id, &push.topic, &target);
        }
        if is_new_target || paused {
            push.status.clear();
        }
        self.activate(push, Arc::new(PushSettings { target, paused }));
        self.0.changed.notify_one();
        Ok(())
    }

    /// Fetches a document, with the same network restrictions as pushes.
    ///
    /// # Errors
    /// Returns the reason for the failure as text.
    pub async fn fetch(&self, url: &str, accept: &'static str) -> Result<Bytes, String> {
        self.0.services.http.get(url, accept).await
    }

    /// A tenant's push consumers, oldest first.
    #[must_use]
    pub fn list(&self, tenant: &Tenant) -> Vec<Arc<PushConsumer>> {
        self.consumers().values().filter(|push| push.topic.tenant == *tenant && push.is_subscribed()).cloned().collect()
    }

    /// The push consumers of all tenants, oldest first.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<PushConsumer>> {
        self.consumers().values().filter(|push| push.is_subscribed()).cloned().collect()
    }

    /// Resolves once a push consumer has been created, edited or removed since the last call. It wakes only one caller.
    pub async fn changed(&self) {
        self.0.changed.notified().await;
    }

    /// The estimated disk space of all dead letters.
    pub fn dead_letter_disk_bytes(&self) -> u64 {
        self.consumers().values().map(|push| push.dead_letters.disk_bytes()).sum()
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

    fn new_consumer(
        &self,
        id: u64,
        created_ms: i64,
        connection: &ConsumerConnection,
        settings: PushSettings,
        dead_letters: DeadLetters,
    ) -> PushConsumer {
        PushConsumer {
            id,
            topic: connection.topic().key().clone(),
            consumer: connection.consumer_name().into(),
            created_ms,
            status: PushStatus::default(),
            dead_letters: Arc::new(dead_letters),
            unsubscribed: connection.unsubscribed().clone(),
            sources: self.0.sources.clone(),
            influx_points: InfluxPoints::new(id),
            loop_guard: Mutex::new(self.loop_guard(id, connection.topic().key(), &settings.target)),
            active: Mutex::new(ActiveSettings { settings: Arc::new(settings), options: None }),
            changed: Notify::new(),
            skipped: SkipCounter::default(),
        }
    }

    fn loop_guard(&self, id: u64, topic: &TopicKey, target: &PushTarget) -> Arc<OutputLoopGuard> {
        Arc::new(OutputLoopGuard::new(self.0.loops.clone(), id, topic.tenant.clone(), target.endpoint()))
    }

    fn spawn(&self, push: PushConsumer, connection: ConsumerConnection) -> Arc<PushConsumer> {
        let push = Arc::new(push);
        self.activate(&push, push.settings());
        self.consumers().insert(push.id, push.clone());
        self.0.changed.notify_one();
        self.0.tasks.spawn(supervised("push consumer", self.clone().serve(push.clone(), connection)));
        push
    }

    /// Creates the transport for `settings`, and starts its background work.
    fn activate(&self, push: &PushConsumer, settings: Arc<PushSettings>) {
        let target = &settings.target;
        let options = DeliveryOptions {
            on_refusal: if target.has_dead_letters() {
                RefusalPolicy::SetAside(push.dead_letters.clone())
            } else {
                RefusalPolicy::Retry
            },
            max_in_flight: target.destination.max_in_flight().unwrap_or(usize::MAX),
            pacer: target.destination.shared().max_per_second.map(|rate| Arc::new(Pacer::new(rate))),
            ..DeliveryOptions::new(self.transport_for(push, target), target.endpoint())
        };
        let (transport, replaced, paused) = (options.transport.clone(), options.replaced.clone(), settings.paused);
        push.activate(ActiveSettings { settings, options: Some(options) });
        if !paused {
            let (unsubscribed, stopping) = (push.unsubscribed.clone(), self.0.stopping.clone());
            self.0.tasks.spawn(supervised("push transport", async move {
                tokio::select! {
                    () = transport.run() => {}
                    () = replaced.cancelled() => {}
                    () = unsubscribed.cancelled() => {}
                    () = stopping.cancelled() => {}
                }
            }));
        }
    }

    async fn serve(self, push: Arc<PushConsumer>, connection: ConsumerConnection) {
        let exit = self.run_sender(push.clone(), connection, &push.status).await;
        push.activate(ActiveSettings { settings: push.settings(), options: None });
        if exit == PushExit::Stopping {
            return;
        }
        self.consumers().remove(&push.id);
        self.0.changed.notify_one();
        // The trigger on `push` misses a dead letter that was committed after the consumer was unsubscribed.
        let statements = ["DELETE FROM push WHERE id = ?", "DELETE FROM dead_letter WHERE push = ?"];
        let statements = statements.map(|sql| Statement { sql, values: vec![Value::Int(push.id.cast_signed())] });
        if let Err(error) = self.0.writer.delete_rows(statements.into()).await {
            tracing::warn!(%error, consumer = push.consumer, "cannot delete an unsubscribed push consumer");
        }
    }

    /// Starts pushing a protocol family's own topic through `notifier`. Creates the consumer if necessary.
    ///
    /// # Errors
    /// Fails if the consumer cannot be attached.
    pub async fn spawn_with_notifier(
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
    pub fn check(&self, endpoint: &PushEndpoint) -> Result<(), InvalidInput> {
        self.0.services.connector.check(endpoint)
    }

    /// Inputs report to it what they make of the messages of outputs.
    pub fn loops(&self) -> &LoopDetector {
        &self.0.loops
    }

    /// Inputs ask it which topics are those of outputs to Home Assistant.
    pub fn gateway_ids(&self) -> &Arc<GatewayIds> {
        &self.0.gateway_ids
    }

    /// Opens connections according to the `push` settings.
    pub fn connector(&self) -> &PushConnector {
        &self.0.services.connector
    }

    /// Creates a client that shares the outputs' connections and address rules.
    pub fn http_client(&self, endpoint: PushEndpoint, options: RequestOptions) -> EndpointClient {
        self.0.services.http.client_for(endpoint, options)
    }

    /// Creates a transport to an HTTP endpoint, with an optional response timeout.
    pub fn http_transport(&self, uri: Uri, timeout: Option<Duration>) -> Arc<dyn PushTransport> {
        let options = RequestOptions { timeout, ..RequestOptions::default() };
        let client = self.http_client(PushEndpoint::from_uri(&uri), options);
        Arc::new(HttpTransport { client, uri, gzip: false, blames_message_for_client_errors: true })
    }

    /// Creates a transport to a topic on an MQTT broker.
    pub fn mqtt_transport(&self, address: MqttAddress) -> Arc<dyn PushTransport> {
        self.0.services.brokers.transport(address, Vec::new())
    }

    fn transport_for(&self, push: &PushConsumer, target: &PushTarget) -> Transport {
        target.destination.transport(&TransportContext {
            services: &self.0.services,
            push_id: push.id,
            tenant: &push.topic.tenant,
            consumer: &push.consumer,
            headers: &target.headers,
            secrets: target.secret_filter(),
        })
    }

    fn consumers(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<PushConsumer>>> {
        self.0.consumers.lock()
    }
}

fn insert_statement(push: &PushConsumer) -> Statement {
    let TopicKey { tenant, name, non_persistent } = &*push.topic;
    let settings = push.settings();
    Statement {
        // The row of a push consumer that was just unsubscribed may still exist.
        sql: "INSERT OR REPLACE INTO push(id, tenant, topic, non_persistent, consumer, created, target, paused,
                                          expands_placeholders)
              VALUES (?, ?, ?, ?, ?, ?, ?, ?, 1)",
        values: vec![
            Value::Int(push.id.cast_signed()),
            Value::Text(tenant.to_string()),
            Value::Text(name.to_string()),
            Value::Int(i64::from(*non_persistent)),
            Value::Text(push.consumer.to_string()),
            Value::Int(push.created_ms),
            Value::Text(settings.target.to_stored_json()),
            Value::Int(settings.paused.into()),
        ],
    }
}
