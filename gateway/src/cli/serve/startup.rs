//! Opens the store and starts all components in dependency order.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context as _;
use tidegate_admin::AdminState;
use tidegate_admin::api::plugins::trial;
use tidegate_admin::api::{destinations, overview};
use tidegate_admin::jobs::backups::Backups;
use tidegate_admin::jobs::full_store_eviction::Eviction;
use tidegate_admin::jobs::retention::expiry::RetentionTask;
use tidegate_admin::jobs::tenant_cleanup::TenantCleanup;
use tidegate_admin::monitoring::plugin_uses::name_items_in_memory_refusals;
use tidegate_admin::monitoring::restore_check::RestoreCheck;
use tidegate_admin::revisions::SiteRevisions;
use tidegate_admin::site_file::source::find_references;
use tidegate_base::clock::Clock;
use tidegate_base::config;
use tidegate_base::config::{Config, Durability, FullStorePolicy};
use tidegate_base::json::TreeBudget;
use tidegate_base::locks::KeyedLocks;
use tidegate_base::message::Tenant;
use tidegate_base::process::current_process::executable_path;
use tidegate_base::process::supervisor::supervised;
use tidegate_base::telemetry::MetricsExporter;
use tidegate_broker::Broker;
use tidegate_broker::bridge::Bridges;
use tidegate_core::App;
use tidegate_core::blob_store::BlobStore;
use tidegate_core::current_values::CurrentValues;
use tidegate_core::devices::availability::AvailabilityMonitor;
use tidegate_core::devices::connections::DeviceConnections;
use tidegate_core::devices::deferred_data::DeferredData;
use tidegate_core::devices::managed_object;
use tidegate_core::devices::settings::SettingsIndex;
use tidegate_core::history::lock::History;
use tidegate_core::history::sealing::compaction::Compactions;
use tidegate_core::history::sealing::job::SealingJob;
use tidegate_core::operations::storage::announcement_channel;
use tidegate_core::range_counts::RangeCounts;
use tidegate_core::replay::Replays;
use tidegate_core::retention_period::RetentionSetting;
use tidegate_core::subscriptions::startup::activate_stored;
use tidegate_core::subscriptions::subscription_index::{SubscriptionIndex, build_selector};
use tidegate_cumulocity::uplink::CumulocityUplinks;
use tidegate_dsh::access::AccessControl;
use tidegate_dsh::kafka::Kafka;
use tidegate_dsh::log::sqlite::SqliteLogs;
use tidegate_dsh::streams::StreamRegistry;
use tidegate_engine::audit::{Actor, AuditScope};
use tidegate_engine::backlog::{BacklogLimits, Ledger};
use tidegate_engine::consumer::GroupLimits;
use tidegate_engine::dead_letters::ConsumerDeadLetters;
use tidegate_engine::delivery::ConnectionEpochs;
use tidegate_engine::held_retries::HeldRetrier;
use tidegate_engine::object_ids::ObjectIds;
use tidegate_engine::orphaned_state::delete_orphaned_state;
use tidegate_engine::output::OutputManager;
use tidegate_engine::pipeline::{Pipeline, PipelineLimits};
use tidegate_engine::plugin_registry::{PluginRegistry, RegistryLimits};
use tidegate_engine::quarantine_storage;
use tidegate_engine::routing_table::RoutingTable;
use tidegate_engine::state_limits::StateLimits;
use tidegate_engine::tables::{TableLimits, TableRegistry};
use tidegate_engine::writer::{ConsumerLimits, Writer};
use tidegate_fleet::link::{Centre, SiteLinks};
use tidegate_fleet::rollouts::Rollouts;
use tidegate_fleet::sites::Sites;
use tidegate_homeassistant::{HomeAssistantContext, HomeAssistantOutputs};
use tidegate_input::command::Commands;
use tidegate_input::{GatewayDevices, InputContext, Inputs};
use tidegate_ngsi::tenants::NgsiTenantData;
use tidegate_plugin::loading::compiler::Compiler;
use tidegate_plugin::{PluginLimits, Plugins};
use tidegate_rules::runtime::Rules;
use tidegate_rules::trial::TrialPermits;
use tidegate_server::access::accounts::load_users;
use tidegate_server::access::{Authenticator, ConsumerTokens, DEFAULT_TENANT, KeyKind, LoginTokens};
use tidegate_server::http::body_budget::BodyBudget;
use tidegate_server::http::refused_logins::RefusedLogins;
use tidegate_server::http::shared_state::SharedState;
use tidegate_store::{DiskOverlay, Installation, Store, StoreError};
use tokio::sync::SetOnce;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::database::Database;
use super::first_start::{FirstAdmin, create_first_admin};
use super::listeners::Listeners;
use super::signing_keys;

/// Keeps the compiler from competing for a small machine's CPU right after startup.
const PRECOMPILE_DELAY: Duration = Duration::from_secs(10);

/// The running components, before the listeners start to serve.
pub(super) struct StartedGateway {
    pub(super) app: Arc<AdminState>,
    pub(super) writer: tokio::task::JoinHandle<Result<(), StoreError>>,
    pub(super) overlay: Arc<DiskOverlay>,
    pub(super) first_admin: Option<FirstAdmin>,
    /// Subscriptions whose plugins have not been loaded yet.
    pub(super) pending_subscriptions: Vec<(Tenant, u64)>,
}

pub(super) async fn start_components(
    mut config: Config,
    installation: Installation,
    variables_file: Option<PathBuf>,
    database: &Database,
    clock: Clock,
    listeners: &Listeners,
    base_url: &str,
) -> anyhow::Result<StartedGateway> {
    let data_dir = database.dir.as_path();
    // The recorder calibrates its clock while the store opens. Do not use a metric before `metrics` is awaited.
    let metrics = tokio::task::spawn_blocking(MetricsExporter::start);
    let ports = listeners.tls_ports(config.dsh.mqtts_port);
    let listener_summary = listeners.summary(config.mqtt.addr);
    let kafka_client = tidegate_dsh::kafka::client::create(&config)?;
    signing_keys::check(data_dir)?;
    if config.store.durability == Durability::Second {
        tracing::warn!("store.durability is second: a power cut loses what was stored in the last second");
    }
    let open_error = || format!("the database in {} cannot be used", data_dir.display());
    let Store { writer: mut write_connection, readers, long_reads, overlay, data_loss, previous_run, .. } =
        database.open().await?;
    let current_values =
        CurrentValues::load(write_connection.live_values(), &long_reads, &clock).await.with_context(open_error)?;
    let backups = Backups::load(
        data_dir,
        &config.backup,
        installation.clone(),
        find_references,
        write_connection.live_values().0,
    );
    let mut restore_check = RestoreCheck::run(&readers, installation, &clock).await.with_context(open_error)?;
    restore_check.keep_restored_data(&mut config);
    let metrics = metrics.await?.context("cannot initialize metrics")?;
    let open_key = |kind| signing_keys::open(data_dir, kind, overlay.is_degraded(), &database.losses);
    let consumer_key = open_key(KeyKind::Consumer)?;
    let login_key = open_key(KeyKind::Login)?;
    let messaging_keys = [open_key(KeyKind::MessagingRest)?, open_key(KeyKind::MessagingMqtt)?];
    let plugins = start_plugins(&config, data_dir);
    let config::BacklogConfig {
        quota_bytes,
        ttl_seconds,
        tail_bytes: cache_bytes,
        volatile_bytes: non_persistent_quota_bytes,
    } = config.backlog;
    let deletes_oldest = config.retention.when_full == FullStorePolicy::DeleteOldest;
    let backlog_limits = BacklogLimits {
        quota_bytes,
        ttl_seconds,
        cache_bytes,
        non_persistent_quota_bytes,
        yields_to_history: deletes_oldest,
    };
    let ledger = Ledger::load(&mut write_connection, readers.clone(), backlog_limits, clock.clone())
        .await
        .with_context(open_error)?;
    let (topics, bodies) = (ledger.topics(), ledger.bodies());
    let consumer_limits = ConsumerLimits {
        max_topics: config.limits.topics_per_tenant,
        max_consumers: config.limits.consumers_per_topic,
        group: GroupLimits { window: config.consumer.window, max_members: config.limits.clients_per_consumer },
    };
    let (writer, writer_task) = Writer::spawn(write_connection, ledger, clock.clone(), consumer_limits);
    let history = History::new(long_reads.clone(), writer.clone());
    AuditScope::new(Actor::startup(&DEFAULT_TENANT.into()), &clock).enter(restore_check.store(&writer)).await;
    let inventory = Arc::new(managed_object::load_index(&readers).await?);
    let availability = AvailabilityMonitor::load(&readers, &clock).await?;
    let ids = ObjectIds::load(&readers).await?;
    let plugins = plugins.await??;
    plugins.set_source_directory(inventory.clone());
    let device_settings = Arc::new(SettingsIndex::load(&readers, inventory.clone()).await?);
    let devices = Arc::new(GatewayDevices::new(inventory.clone(), device_settings.clone(), readers.clone()));
    plugins.set_device_directory(devices.clone());
    let table_limits = TableLimits::for_profile(config.limits.profile);
    let tables =
        TableRegistry::load(readers.clone(), table_limits, plugins.memory().clone()).await.with_context(open_error)?;
    plugins.set_table_directory(tables.loaded().clone());
    quarantine_storage::load(&readers, &plugins).await?;
    let (subscription_index, routes) =
        (Arc::new(SubscriptionIndex::default()), Arc::new(RoutingTable::new(writer.state_pool())));
    let callback_routes = routes.clone();
    topics.set_gap_messages_callback(move |topic| callback_routes.requests_gap_messages(topic));
    let registry_limits =
        RegistryLimits { max_versions: config.plugins.versions_per_tenant, max_bytes: config.plugins.tenant_bytes };
    let registry = PluginRegistry::new(readers.clone(), writer.clone(), plugins.clone(), registry_limits);
    let pending_subscriptions = activate_stored(&readers, &registry, &subscription_index, &routes).await?;
    let is_deleted = inventory.deleted_source_check();
    routes.load_states(&readers, &is_deleted).await?;
    tokio::spawn(supervised("orphaned state", delete_orphaned_state(routes.clone(), topics.clone(), is_deleted)));
    registry.prune_compiled_code().await?;
    let users = load_users(&readers).await?;
    let first_admin = if users.is_empty() { Some(create_first_admin(previous_run).await?) } else { None };
    let pipeline_limits = PipelineLimits {
        queue_capacity: config.limits.admission,
        frame_bytes: config.limits.frame_bytes,
        fan_out_messages: config.limits.fan_out_messages,
        fan_out_bytes: config.limits.fan_out_bytes,
        results_per_message: config.plugins.results_per_message,
        state: StateLimits::from(&config),
        wakeups_per_second: config.plugins.wakeups_per_second,
    };
    let stopping = CancellationToken::new();
    tokio::spawn(supervised(
        "clock",
        clock.clone().run_checkpoints(data_dir.to_owned(), tidegate_store::wal_path_in(data_dir), stopping.clone()),
    ));
    let retention = Arc::new(RetentionSetting::load(&readers, &config.retention).await?);
    tokio::spawn(supervised(
        "plugin quarantine",
        quarantine_storage::persist_changes(plugins.clone(), writer.clone(), stopping.clone()),
    ));
    let tasks = TaskTracker::new();
    let kafka =
        kafka_client.map(|client| Kafka::start(client, &config, clock.clone(), stopping.clone(), tasks.clone()));
    let (record_bytes, replication) = (config.dsh.record_bytes, kafka.as_deref().map(Kafka::replication_options));
    let logs =
        SqliteLogs::open(readers.clone(), writer.clone(), clock.clone(), record_bytes, replication, stopping.clone())
            .await?;
    let streams = Arc::new(StreamRegistry::load(&readers, writer.clone(), logs, config.dsh.latest_bytes, kafka).await?);
    let ngsi = Arc::new(NgsiTenantData::new(readers.clone(), writer.clone()));
    let tenant_cleanup = TenantCleanup {
        store: readers.clone(),
        writer: writer.clone(),
        topics: topics.clone(),
        inventory_index: inventory.clone(),
        streams: streams.clone(),
        ngsi: ngsi.clone(),
        clock: clock.clone(),
    };
    tokio::spawn(supervised("tenant removal", tenant_cleanup.run(stopping.clone())));
    let binaries = Arc::new(BlobStore::new(readers.clone(), writer.clone()));
    tokio::spawn(supervised("file cleanup", binaries.clone().run_cleanup(stopping.clone())));
    let dead_letters = ConsumerDeadLetters::load(
        &config,
        readers.clone(),
        writer.clone(),
        clock.clone(),
        topics.clone(),
        bodies.clone(),
    )
    .await?;
    let outputs = OutputManager::new(
        &config,
        readers.clone(),
        inventory.clone(),
        writer.clone(),
        topics.clone(),
        routes.clone(),
        bodies.clone(),
        clock.clone(),
        stopping.clone(),
        tasks.clone(),
        streams.clone(),
        streams.clone(),
    )?;
    let pipeline = Pipeline::new(
        build_selector(subscription_index.clone(), inventory.clone(), config.limits.ancestors),
        routes.clone(),
        topics.clone(),
        bodies.clone(),
        plugins.clone(),
        writer.clone(),
        pipeline_limits,
    );
    let held_retrier = HeldRetrier {
        routes: routes.clone(),
        topics: topics.clone(),
        bodies: bodies.clone(),
        pipeline: pipeline.clone(),
        writer: writer.clone(),
        max_backoff: Duration::from_secs(config.plugins.retry_seconds),
    };
    // A request body waits for memory for at most a third of the request timeout.
    let memory_timeout = Duration::from_secs(config.limits.request_seconds) / 3;
    let body_budget = BodyBudget::new(2 * config.limits.bulk_bytes, memory_timeout);
    let json_trees = TreeBudget::new(config.limits.json_nodes, memory_timeout);
    let auth = Authenticator::new(users);
    let shared = SharedState {
        clock: clock.clone(),
        login_tokens: LoginTokens::new(&login_key, clock.clone()),
        refused_logins: RefusedLogins::new(auth.clone()),
        auth: auth.clone(),
        store: readers,
        long_reads,
        previous_run,
        ids,
        topics,
        routes,
        subscription_lock: tokio::sync::Mutex::default(),
        plugins,
        registry,
        pipeline,
        writer,
        bodies,
        epochs: ConnectionEpochs::new(),
        dead_letters,
        outputs,
        stopping,
        tasks,
        body_budget,
        config,
    };
    let shared = Arc::new(shared);
    destinations::load(&shared).await?;
    let access = AccessControl::load(&shared.config.dsh, &shared.store, messaging_keys, ports, clock.clone()).await?;
    let dsh = tidegate_dsh::DshState { core: shared.clone(), streams, access, closing: CancellationToken::new() };
    let ngsi = tidegate_ngsi::NgsiApp::load(shared.clone(), &ngsi, json_trees.clone()).await?;
    let core = App {
        broker: Broker::start(&shared).await?,
        range_counts: RangeCounts::default(),
        device_settings,
        shared,
        inventory,
        availability,
        retention,
        device_connections: DeviceConnections::default(),
        current_values,
        history,
        replays: Replays::default(),
        deferred_data: DeferredData::default(),
        value_observer: SetOnce::new(),
        commands: OnceLock::new(),
        object_locks: KeyedLocks::new(),
        external_id_locks: KeyedLocks::new(),
        binaries,
        subscription_index,
        loaded_tables: tables.loaded().clone(),
        json_trees,
        new_operations: announcement_channel(),
        alarm_changes: tidegate_core::alarms::transaction::change_channel(),
        tokens: ConsumerTokens::new(&consumer_key, clock, auth),
    };
    let (core, dsh) = (Arc::new(core), Arc::new(dsh));
    let sites = Sites::load(&core, base_url).await?;
    core.outputs.set_unit_directory(core.device_settings.clone());
    core.outputs.set_uplink_factory(Arc::new(CumulocityUplinks::new(&core, base_url)));
    let home_assistant = HomeAssistantOutputs::load(&core).await?;
    let input_context = InputContext {
        app: core.clone(),
        streams: dsh.streams.clone(),
        base_url: base_url.to_owned(),
        stopping: CancellationToken::new(),
        tasks: TaskTracker::new(),
    };
    let inputs = Arc::new(Inputs::start(input_context).await?);
    devices.set_inputs(&inputs);
    // Held messages must see the announced areas too. The inputs' own messages wait for the rules.
    tokio::spawn(supervised("held messages", held_retrier.run(core.stopping.clone())));
    let rollouts = Rollouts::load(&sites).await?;
    let centre = Centre::new(sites.clone(), rollouts.clone(), dsh.closing.clone());
    inputs.sites.get_or_init(|| centre.clone());
    let bridges = Bridges::load(&core, &core.broker).await?;
    let commands = Commands::load(&core, inputs.clone(), base_url).await?;
    let rules = Rules::load(&core, commands.clone(), inputs.clone(), base_url).await?;
    tokio::spawn(compile_ahead(core.plugins.clone(), rules.count() > 0, core.stopping.clone()));
    let links = SiteLinks::new(&sites, &inputs, &commands);
    core.outputs.set_link_factory(links.clone());
    Replays::resume(&core).await?;
    // An uplink can bring commands.
    core.outputs.resume(&core.store).await?;
    home_assistant.start(HomeAssistantContext {
        app: core.clone(),
        inputs: inputs.clone(),
        commands: commands.clone(),
        rules: rules.clone(),
    });
    let app = AdminState {
        inputs,
        bridges,
        sites,
        centre,
        rollouts,
        links,
        revisions: SiteRevisions::new(variables_file),
        commands,
        rules,
        tables,
        rule_trials: TrialPermits::default(),
        influx: Arc::new(tidegate_influx::InfluxApp::new(core.clone())),
        core,
        dsh,
        ngsi,
        account_locks: KeyedLocks::new(),
        setup_locks: KeyedLocks::new(),
        trial_permits: trial::new_permits(),
        compactions: Compactions::default(),
        live_streams: Arc::default(),
        history_queries: Arc::default(),
        replay_streams: Arc::default(),
        overview: overview::OverviewState::default(),
        metrics,
        listeners: listener_summary,
        local_ca: listeners.tls.local_ca.clone(),
        data_loss,
        losses: database.losses.clone(),
        backups,
        certificate_files: listeners.tls.files.clone(),
        restore_check,
        site_file_error: parking_lot::Mutex::default(),
        unfinished_site_files: tidegate_admin::site_file::UnfinishedSiteFiles::default(),
        leftovers: tidegate_admin::site_file::Leftovers::default(),
    };
    let app = Arc::new(app);
    name_items_in_memory_refusals(&app);
    let sealing = SealingJob::new(app.history.clone(), app.store.clone(), &app.config.store, app.clock.clone());
    let sealing = app.stopping.clone().run_until_cancelled_owned(sealing.run(app.compactions.clone()));
    tokio::spawn(supervised("sealing", sealing));
    tokio::spawn(supervised("retention", RetentionTask::new(&app).run(app.core.clone())));
    tokio::spawn(supervised("eviction", Eviction::new(app.clone()).run(app.stopping.clone())));
    Ok(StartedGateway { app, writer: writer_task, overlay, first_admin, pending_subscriptions })
}

/// Compiles the remaining built-in plugins and the JavaScript engine, after startup and the first requests. Stored
/// rules need that engine for their first reading, so then it comes first, and at normal priority.
async fn compile_ahead(plugins: Plugins, has_rules: bool, stopping: CancellationToken) {
    let work = async {
        if has_rules && let Err(error) = plugins.load_expression_runner().await {
            tracing::warn!(%error, "cannot load the JavaScript engine that rules need");
        }
        tokio::time::sleep(PRECOMPILE_DELAY).await;
        if let Err(error) = plugins.compile_ahead().await {
            tracing::info!(%error, "could not precompile the built-in plugins");
        }
    };
    stopping.run_until_cancelled(work).await;
}

/// Loads the plugins in the background, compiling them on the first start.
fn start_plugins(config: &Config, data_dir: &Path) -> tokio::task::JoinHandle<anyhow::Result<Plugins>> {
    let (limits, builtin_dir) = (PluginLimits::from(config), config.plugins.builtin_dir.clone());
    let cache = data_dir.join("plugin-cache");
    tokio::task::spawn_blocking(move || {
        let compiler = Compiler::Child(executable_path().context("cannot find the tidegate binary")?);
        Ok(Plugins::start(&limits, &compiler, &cache, builtin_dir.as_deref())?)
    })
}
