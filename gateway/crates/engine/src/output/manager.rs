//! Creates, stores, starts, edits and removes outputs.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use hyper::Uri;
use parking_lot::{Mutex, MutexGuard, RwLock};
use sqlx::sqlite::SqliteRow;
use sqlx::{Row as _, SqlitePool};
use tidegate_base::clock::Clock;
use tidegate_base::config::Config;
use tidegate_base::json::{InvalidInput, JsonLimits};
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised;
use tidegate_client::connector::ClientConnector;
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::http::{EndpointClient, OutgoingHttpClient, RequestOptions};
use tidegate_client::mqtt::broker_uri::MqttAddress;
use tidegate_plugin::SourceDirectory;
use tidegate_store::{Statement, Value};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::consumer::{ActiveSettings, Output, OutputSettings};
use super::delivery_attempts::{OutputExit, OutputSender};
use super::formats::TransportFactory;
use super::formats::cumulocity::UplinkSpec;
use super::formats::influx::InfluxState;
use super::formats::influx::units::UnitDirectory;
use super::formats::tidegate::LinkSpec;
use super::kinds::http::transport::HttpTransport;
use super::kinds::mqtt::BrokerPool;
use super::kinds::{OutputKinds, TargetRight};
use super::loop_detection::{LoopDetector, OutputLoopGuard};
use super::pacer::Pacer;
use super::services::{OutputServices, TransportContext};
use super::skips::SkipCounter;
use super::status::OutputStatus;
use super::target_options::OutputTarget;
use super::transport::{DeliveryOptions, OutputNotifier, OutputTransport, RefusalPolicy, Transport};
use crate::audit;
use crate::backlog::{AttachRequest, BodyCache, ConsumerConnection, TopicKey, TopicRegistry};
use crate::consumer::ConsumerKind;
use crate::dead_letters::{DeadLetterStore, DeadLetters, OwnerKind};
use crate::routing_table::RoutingTable;
use crate::writer::{AttachError, WriteError, Writer};

/// Why an output could not be created or edited.
#[derive(Debug, thiserror::Error)]
pub enum CreateOutputError {
    /// The target is invalid or not allowed.
    #[error(transparent)]
    Target(#[from] InvalidInput),
    /// `limits.push_consumers` is reached.
    #[error("there are {0} outputs, and no more are allowed (limits.push_consumers)")]
    TooMany(usize),
    /// The consumer is already connected, or a limit prevents creating it.
    #[error(transparent)]
    Attach(#[from] AttachError),
    /// The output could not be stored.
    #[error(transparent)]
    Refused(#[from] WriteError),
}

/// Manages all outputs. Cheap to clone.
#[derive(Clone)]
pub struct OutputManager(Arc<OutputManagerState>);

type TopicTest = Box<dyn Fn(&Tenant, &str) -> bool + Send + Sync>;

struct OutputManagerState {
    kinds: OutputKinds,
    services: OutputServices,
    sources: Arc<dyn SourceDirectory>,
    units: OnceLock<Arc<dyn UnitDirectory>>,
    topics: TopicRegistry,
    routes: Arc<RoutingTable>,
    dead_letters: DeadLetterStore,
    loops: Arc<LoopDetector>,
    /// Inputs call it for each message, so it has no lock.
    own_topics: OnceLock<TopicTest>,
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
    consumers: Mutex<BTreeMap<u64, Arc<Output>>>,
}

impl OutputManager {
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
        topics: TopicRegistry,
        routes: Arc<RoutingTable>,
        bodies: BodyCache,
        clock: Clock,
        stopping: CancellationToken,
        tasks: TaskTracker,
        kinds: OutputKinds,
    ) -> anyhow::Result<Self> {
        let connector = ClientConnector::new(&config.push)?;
        Ok(Self(Arc::new(OutputManagerState {
            kinds,
            services: OutputServices {
                http: OutgoingHttpClient::new(&config.push, connector.clone(), clock.clone()),
                brokers: BrokerPool::new(&config.push, connector.clone(), tasks.clone()),
                connector,
                provided: RwLock::default(),
                uplinks: OnceLock::new(),
                links: OnceLock::new(),
            },
            sources,
            units: OnceLock::new(),
            topics: topics.clone(),
            routes,
            dead_letters: DeadLetterStore::new(
                OwnerKind::Output,
                config,
                readers,
                writer.clone(),
                topics,
                clock.clone(),
            ),
            loops: Arc::new(LoopDetector::new()),
            own_topics: OnceLock::new(),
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

    /// Sets what creates Cumulocity uplinks. Call this before any output is resumed or created.
    pub fn set_uplink_factory(&self, factory: Arc<dyn TransportFactory<UplinkSpec>>) {
        self.0.services.uplinks.get_or_init(|| factory);
    }

    /// Like [`OutputManager::set_uplink_factory`], for links to a central Tidegate.
    pub fn set_link_factory(&self, factory: Arc<dyn TransportFactory<LinkSpec>>) {
        self.0.services.links.get_or_init(|| factory);
    }

    /// Like [`OutputManager::set_uplink_factory`], for the units that users have set.
    pub fn set_unit_directory(&self, directory: Arc<dyn UnitDirectory>) {
        self.0.units.get_or_init(|| directory);
    }

    /// Sets what answers [`OutputManager::is_own_topic`]. Only one feature can call this, before the inputs start.
    pub fn set_own_topics(&self, is_own: impl Fn(&Tenant, &str) -> bool + Send + Sync + 'static) {
        let result = self.0.own_topics.set(Box::new(is_own));
        assert!(result.is_ok(), "invariant: only one feature has its own topics");
    }

    /// Restarts the stored outputs. Call this before clients can connect, so that no client attaches to one of
    /// them first.
    pub async fn resume(&self, readers: &SqlitePool) -> anyhow::Result<()> {
        for row in sqlx::query("SELECT * FROM push").fetch_all(readers).await? {
            // One consumer may fail, for example if a lowered limit excludes its non-persistent topic. The others still
            // start.
            if let Err(error) = self.resume_one(&row).await {
                let (consumer, topic): (&str, &str) = (row.try_get("consumer")?, row.try_get("topic")?);
                tracing::error!(error = error.to_string(), consumer, topic, "cannot resume an output");
            }
        }
        Ok(())
    }

    async fn resume_one(&self, row: &SqliteRow) -> anyhow::Result<()> {
        let text = |column: &str| row.try_get::<&str, _>(column);
        let (tenant, name) = (text("tenant")?.into(), text("topic")?.into());
        let topic = Arc::new(TopicKey { tenant, name, non_persistent: row.try_get("non_persistent")? });
        let id = row.try_get("id")?;
        let target = OutputTarget::parse_stored(&self.0.kinds, text("target")?, &JsonLimits::default())?;
        let settings = OutputSettings { target, paused: row.try_get("paused")? };
        let (last_delivered, dropped) = (row.try_get("last_delivered")?, row.try_get("dropped_dead_letters")?);
        let dead_letters = self.0.dead_letters.load(id, &topic, text("consumer")?, last_delivered, dropped).await?;
        let influx = InfluxState::load(&self.0.dead_letters.readers, id, self.0.units.get().cloned()).await?;
        let connection = self.attach(&topic, text("consumer")?).await?;
        let output = self.new_consumer(id, row.try_get("created")?, &connection, settings, dead_letters);
        self.spawn(Output { influx, ..output }, connection);
        Ok(())
    }

    /// Rejects a target that does not exist or that the tenant may not use.
    ///
    /// # Errors
    /// The error names the field within `push`.
    pub fn check_target(&self, tenant: &Tenant, target: &OutputTarget) -> Result<(), InvalidInput> {
        target.destination.check(&self.0.services, tenant).map_err(|error| error.within("push"))
    }

    /// Checks that the item which a target writes to, if it exists, is open to the tenant.
    ///
    /// # Errors
    /// Returns the reason as text.
    pub fn check_access(&self, tenant: &Tenant, target: &OutputTarget) -> Result<(), String> {
        target.destination.check_access(&self.0.services, tenant)
    }

    /// The rights that the target's kind requires, each with the reason.
    pub fn required_rights(&self, tenant: &Tenant, target: &OutputTarget) -> Vec<(&'static str, TargetRight)> {
        target.destination.required_rights(&self.0.services, tenant)
    }

    /// Fails if the tenant cannot have `added` more outputs of the target's kind.
    ///
    /// # Errors
    /// The error names the limits.
    pub fn check_capacity(&self, tenant: &Tenant, target: &OutputTarget, added: usize) -> Result<(), String> {
        let Some(check_count) = target.kind.check_count else { return Ok(()) };
        let mut outputs = self.all();
        outputs.retain(|output| output.settings().target.kind.selector == target.kind.selector);
        let of_tenant = outputs.iter().filter(|output| output.topic.tenant == *tenant).count();
        check_count(of_tenant + added, outputs.len() + added)
    }

    /// Creates an output. An existing consumer that is not connected is converted, and keeps its backlog.
    ///
    /// # Errors
    /// See [`CreateOutputError`].
    pub async fn create(
        &self,
        id: u64,
        topic: Arc<TopicKey>,
        consumer: Box<str>,
        target: OutputTarget,
        paused: bool,
    ) -> Result<Arc<Output>, CreateOutputError> {
        self.check_target(&topic.tenant, &target)?;
        self.check_capacity(&topic.tenant, &target, 1).map_err(|reason| InvalidInput::new("push", reason))?;
        if self.consumers().len() >= self.0.max_consumers {
            return Err(CreateOutputError::TooMany(self.0.max_consumers));
        }
        let _guard = self.0.update_lock.lock().await;
        let connection = self.attach(&topic, &consumer).await?;
        let settings = OutputSettings { target, paused };
        let dead_letters = self.0.dead_letters.create(id, &topic, &consumer);
        let output = self.new_consumer(id, self.0.clock.now_ms(), &connection, settings, dead_letters);
        self.0.writer.commit_rows(vec![insert_statement(&output)]).await?;
        Ok(self.spawn(output, connection))
    }

    /// Waits until no output is being created or edited.
    pub async fn wait_for_changes(&self) {
        drop(self.0.update_lock.lock().await);
    }

    /// Replaces the settings of an output. It keeps its position and its dead letters.
    ///
    /// # Errors
    /// See [`CreateOutputError`].
    pub async fn update(
        &self,
        output: &Arc<Output>,
        target: OutputTarget,
        paused: bool,
    ) -> Result<(), CreateOutputError> {
        let _guard = self.0.update_lock.lock().await;
        let stored_target = target.to_stored_json();
        // A consumer can be paused even if the settings no longer allow its target.
        let is_new_target = stored_target != output.settings().target.to_stored_json();
        if is_new_target {
            self.check_target(&output.topic.tenant, &target)?;
        }
        let statement = Statement {
            sql: "UPDATE push SET target = ?, paused = ? WHERE id = ?",
            values: vec![Value::Text(stored_target), Value::Int(paused.into()), Value::Int(output.id.cast_signed())],
        };
        let before = output.settings();
        audit::change("output", &output.consumer, || {
            (Some(before.target.audit_view(before.paused)), Some(target.audit_view(paused)))
        });
        // A full store accepts this, because repairing a consumer is how its backlog drains.
        self.0.writer.commit_bookkeeping(vec![statement]).await?;
        if is_new_target {
            *output.loop_guard.lock() = self.loop_guard(output.id, &output.topic, &target);
            output.skipped.forget_times();
        }
        if is_new_target || paused {
            output.status.clear();
        }
        self.activate(output, Arc::new(OutputSettings { target, paused }));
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

    /// A tenant's outputs, oldest first.
    #[must_use]
    pub fn list(&self, tenant: &Tenant) -> Vec<Arc<Output>> {
        self.consumers()
            .values()
            .filter(|output| output.topic.tenant == *tenant && output.is_subscribed())
            .cloned()
            .collect()
    }

    /// The output that is this consumer of a topic, if it is one.
    #[must_use]
    pub fn of_consumer(&self, topic: &TopicKey, consumer: &str) -> Option<Arc<Output>> {
        let is_wanted = |output: &&Arc<Output>| *output.topic == *topic && *output.consumer == *consumer;
        self.consumers().values().filter(is_wanted).find(|output| output.is_subscribed()).cloned()
    }

    /// The outputs of all tenants, oldest first.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<Output>> {
        self.consumers().values().filter(|output| output.is_subscribed()).cloned().collect()
    }

    /// Resolves once an output has been created, edited or removed since the last call. It wakes only one caller.
    pub async fn changed(&self) {
        self.0.changed.notified().await;
    }

    /// The estimated disk space of all dead letters.
    pub fn dead_letter_disk_bytes(&self) -> u64 {
        self.consumers().values().map(|output| output.dead_letters.disk_bytes()).sum()
    }

    /// Looks up one of a tenant's outputs.
    #[must_use]
    pub fn get(&self, tenant: &Tenant, id: u64) -> Option<Arc<Output>> {
        self.consumers().get(&id).filter(|output| output.topic.tenant == *tenant && output.is_subscribed()).cloned()
    }

    async fn attach(&self, topic: &Arc<TopicKey>, consumer: &str) -> Result<ConsumerConnection, AttachError> {
        let (topic, consumer) = (topic.clone(), consumer.into());
        self.0
            .writer
            .attach(AttachRequest {
                topic,
                consumer,
                kind: ConsumerKind::Exclusive,
                member: "push".into(),
                is_pipelined: true,
            })
            .await
    }

    fn new_consumer(
        &self,
        id: u64,
        created_ms: i64,
        connection: &ConsumerConnection,
        settings: OutputSettings,
        dead_letters: DeadLetters,
    ) -> Output {
        Output {
            id,
            topic: connection.topic().key().clone(),
            consumer: connection.consumer_name().into(),
            created_ms,
            status: OutputStatus::default(),
            dead_letters: Arc::new(dead_letters),
            unsubscribed: connection.unsubscribed().clone(),
            sources: self.0.sources.clone(),
            influx: InfluxState::new(id, self.0.units.get().cloned()),
            loop_guard: Mutex::new(self.loop_guard(id, connection.topic().key(), &settings.target)),
            active: Mutex::new(ActiveSettings { settings: Arc::new(settings), options: None }),
            changed: Notify::new(),
            skipped: SkipCounter::default(),
            topics: self.0.topics.clone(),
            routes: self.0.routes.clone(),
        }
    }

    fn loop_guard(&self, id: u64, topic: &TopicKey, target: &OutputTarget) -> Arc<OutputLoopGuard> {
        Arc::new(OutputLoopGuard::new(self.0.loops.clone(), id, topic.tenant.clone(), target.endpoint()))
    }

    fn spawn(&self, output: Output, connection: ConsumerConnection) -> Arc<Output> {
        let output = Arc::new(output);
        self.activate(&output, output.settings());
        self.consumers().insert(output.id, output.clone());
        self.0.changed.notify_one();
        self.0.tasks.spawn(supervised("output", self.clone().serve(output.clone(), connection)));
        output
    }

    /// Creates the transport for `settings`, and starts its background work.
    fn activate(&self, output: &Output, settings: Arc<OutputSettings>) {
        let target = &settings.target;
        let options = DeliveryOptions {
            on_refusal: RefusalPolicy::SetAside(output.dead_letters.clone()),
            max_in_flight: target.destination.max_in_flight().unwrap_or(usize::MAX),
            pacer: target.destination.shared().max_per_second.map(|rate| Arc::new(Pacer::new(rate))),
            ..DeliveryOptions::new(self.transport_for(output, target), target.endpoint())
        };
        let transport = options.transport.clone();
        let replaced = options.replaced.clone();
        let paused = settings.paused;
        output.activate(ActiveSettings { settings, options: Some(options) });
        if !paused {
            let (unsubscribed, stopping) = (output.unsubscribed.clone(), self.0.stopping.clone());
            self.0.tasks.spawn(supervised("output transport", async move {
                tokio::select! {
                    () = transport.run() => {}
                    () = replaced.cancelled() => {}
                    () = unsubscribed.cancelled() => {}
                    () = stopping.cancelled() => {}
                }
            }));
        }
    }

    async fn serve(self, output: Arc<Output>, connection: ConsumerConnection) {
        let exit = self.run_sender(output.clone(), connection, &output.status).await;
        output.activate(ActiveSettings { settings: output.settings(), options: None });
        if exit == OutputExit::Stopping {
            return;
        }
        self.consumers().remove(&output.id);
        self.0.changed.notify_one();
        let values = vec![Value::Int(output.id.cast_signed())];
        if let Err(error) =
            self.0.writer.delete_rows(vec![Statement { sql: "DELETE FROM push WHERE id = ?", values }]).await
        {
            tracing::warn!(%error, consumer = output.consumer, "cannot delete an unsubscribed output");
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
        notifier: Arc<dyn OutputNotifier>,
    ) -> Result<(), AttachError> {
        let connection = self.attach(topic, consumer).await?;
        let manager = self.clone();
        self.0.tasks.spawn(supervised("output", async move {
            manager.run_sender(notifier, connection, &OutputStatus::default()).await
        }));
        Ok(())
    }

    async fn run_sender(
        &self,
        notifier: Arc<dyn OutputNotifier>,
        connection: ConsumerConnection,
        status: &OutputStatus,
    ) -> OutputExit {
        let OutputManagerState { writer, bodies, clock, stopping, max_backoff, .. } = &*self.0;
        let max_backoff = *max_backoff;
        OutputSender { connection, bodies, writer, notifier, status, clock, max_backoff, stopping }.run().await
    }

    /// Rejects an endpoint that is certain to be forbidden.
    ///
    /// # Errors
    /// The error names the setting that would allow the endpoint.
    pub fn check(&self, endpoint: &RemoteEndpoint) -> Result<(), InvalidInput> {
        self.0.services.connector.check(endpoint)
    }

    /// Inputs report to it what they make of the messages of outputs.
    pub fn loops(&self) -> &LoopDetector {
        &self.0.loops
    }

    /// Whether an output publishes the gateway's own devices on this topic. An input that read it would copy them.
    pub fn is_own_topic(&self, tenant: &Tenant, topic: &str) -> bool {
        self.0.own_topics.get().is_some_and(|is_own| is_own(tenant, topic))
    }

    /// The kinds of output.
    pub fn kinds(&self) -> &OutputKinds {
        &self.0.kinds
    }

    /// What the gateway and its features provide to the kinds.
    pub fn services(&self) -> &OutputServices {
        &self.0.services
    }

    /// Opens connections according to the `push` settings.
    pub fn connector(&self) -> &ClientConnector {
        &self.0.services.connector
    }

    /// Creates a client that shares the outputs' connections and address rules.
    pub fn http_client(&self, endpoint: RemoteEndpoint, options: RequestOptions) -> EndpointClient {
        self.0.services.http.client_for(endpoint, options)
    }

    /// Creates a transport to an HTTP endpoint, with an optional response timeout.
    pub fn http_transport(&self, uri: Uri, timeout: Option<Duration>) -> Arc<dyn OutputTransport> {
        let options = RequestOptions { timeout, ..RequestOptions::default() };
        let client = self.http_client(RemoteEndpoint::from_uri(&uri), options);
        Arc::new(HttpTransport {
            client,
            uri,
            gzip: false,
            accepts_redirects: false,
            blames_message_for_client_errors: true,
        })
    }

    /// Creates a transport to a topic on an MQTT broker.
    pub fn mqtt_transport(&self, address: MqttAddress) -> Arc<dyn OutputTransport> {
        self.0.services.brokers.transport(address, Vec::new())
    }

    fn transport_for(&self, output: &Output, target: &OutputTarget) -> Transport {
        target.destination.transport(&TransportContext {
            services: &self.0.services,
            output_id: output.id,
            tenant: &output.topic.tenant,
            consumer: &output.consumer,
            headers: &target.headers,
            secrets: target.secret_filter(),
        })
    }

    fn consumers(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Output>>> {
        self.0.consumers.lock()
    }
}

fn insert_statement(output: &Output) -> Statement {
    let TopicKey { tenant, name, non_persistent } = &*output.topic;
    let settings = output.settings();
    Statement {
        // The row of an output that was just unsubscribed may still exist.
        sql: "INSERT OR REPLACE INTO push(id, tenant, topic, non_persistent, consumer, created, target, paused)
              VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
        values: vec![
            Value::Int(output.id.cast_signed()),
            Value::Text(tenant.to_string()),
            Value::Text(name.to_string()),
            Value::Int(i64::from(*non_persistent)),
            Value::Text(output.consumer.to_string()),
            Value::Int(output.created_ms),
            Value::Text(settings.target.to_stored_json()),
            Value::Int(settings.paused.into()),
        ],
    }
}
