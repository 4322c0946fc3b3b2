//! Starts the path of a message: plugins, the writer, the pipeline and the outputs.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use sqlx::SqlitePool;
use tidegate_api::destinations;
use tidegate_base::clock::Clock;
use tidegate_base::config::{Config, FullStorePolicy};
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised;
use tidegate_core::devices::hierarchy::InventoryIndex;
use tidegate_core::devices::managed_object;
use tidegate_core::devices::settings::SettingsIndex;
use tidegate_core::subscriptions::startup::activate_stored;
use tidegate_core::subscriptions::subscription_index::{SubscriptionIndex, build_selector};
use tidegate_engine::backlog::{BacklogLimits, Ledger};
use tidegate_engine::consumer::GroupLimits;
use tidegate_engine::dead_letters::ConsumerDeadLetters;
use tidegate_engine::delivery::ConnectionEpochs;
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
use tidegate_input::GatewayDevices;
use tidegate_plugin::loading::compiler::Compiler;
use tidegate_plugin::{PluginLimits, Plugins};
use tidegate_server::access::accounts::load_users;
use tidegate_server::access::{Authenticator, LoginTokens, SigningKey};
use tidegate_server::http::body_budget::BodyBudget;
use tidegate_server::http::refused_logins::RefusedLogins;
use tidegate_server::http::shared_state::SharedState;
use tidegate_store::{Store, StoreError};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::Program;
use super::store::unusable;
use crate::cli::serve::first_start::{FirstAdmin, create_first_admin};

/// The engine, and what was loaded for it that the layers above need too.
pub(super) struct StartedEngine {
    pub(super) shared: Arc<SharedState>,
    pub(super) directories: Directories,
    pub(super) subscription_index: Arc<SubscriptionIndex>,
    pub(super) writer: JoinHandle<Result<(), StoreError>>,
    pub(super) first_admin: Option<FirstAdmin>,
    pub(super) pending_subscriptions: Vec<(Tenant, u64)>,
}

/// What plugins can look up.
pub(super) struct Directories {
    pub(super) inventory: Arc<InventoryIndex>,
    pub(super) device_settings: Arc<SettingsIndex>,
    pub(super) devices: Arc<GatewayDevices>,
    pub(super) tables: TableRegistry,
}

pub(super) async fn start(
    config: Config,
    store: Store,
    clock: Clock,
    data_dir: &Path,
    login_key: &SigningKey,
    Program { features, compiler }: Program,
) -> anyhow::Result<StartedEngine> {
    let Store { writer: mut connection, readers, long_reads, previous_run, .. } = store;
    let plugins = start_plugins(&config, data_dir, compiler);
    let ledger = Ledger::load(&mut connection, readers.clone(), backlog_limits(&config), clock.clone()).await;
    let ledger = ledger.with_context(|| unusable(data_dir))?;
    let topics = ledger.topics();
    let bodies = ledger.bodies();
    let (writer, writer_task) = Writer::spawn(connection, ledger, clock.clone(), consumer_limits(&config));
    let ids = ObjectIds::load(&readers).await?;
    let plugins = plugins.await??;
    let directories = load_directories(&config, &readers, &plugins, data_dir).await?;
    let inventory = &directories.inventory;
    quarantine_storage::load(&readers, &plugins).await?;

    let registry_limits =
        RegistryLimits { max_versions: config.plugins.versions_per_tenant, max_bytes: config.plugins.tenant_bytes };
    let registry = PluginRegistry::new(readers.clone(), writer.clone(), plugins.clone(), registry_limits);
    let subscription_index = Arc::new(SubscriptionIndex::default());
    let routes = Arc::new(RoutingTable::new(writer.state_pool()));
    let callback_routes = routes.clone();
    topics.set_gap_messages_callback(move |topic| callback_routes.requests_gap_messages(topic));
    let pending_subscriptions = activate_stored(&readers, &registry, &subscription_index, &routes).await?;
    let is_deleted = inventory.deleted_source_check();
    routes.load_states(&readers, &is_deleted).await?;
    tokio::spawn(supervised("orphaned state", delete_orphaned_state(routes.clone(), topics.clone(), is_deleted)));
    registry.prune_compiled_code().await?;

    let users = load_users(&readers).await?;
    let first_admin = if users.is_empty() { Some(create_first_admin(previous_run).await?) } else { None };
    let auth = Authenticator::new(users);
    let stopping = CancellationToken::new();
    let tasks = TaskTracker::new();
    let checkpoints =
        clock.clone().run_checkpoints(data_dir.to_owned(), tidegate_store::wal_path_in(data_dir), stopping.clone());
    tokio::spawn(supervised("clock", checkpoints));
    let quarantine = quarantine_storage::persist_changes(plugins.clone(), writer.clone(), stopping.clone());
    tokio::spawn(supervised("plugin quarantine", quarantine));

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
        features.output_kinds(),
    )?;
    let pipeline = Pipeline::new(
        build_selector(subscription_index.clone(), inventory.clone(), config.limits.ancestors),
        routes.clone(),
        topics.clone(),
        bodies.clone(),
        plugins.clone(),
        writer.clone(),
        pipeline_limits(&config),
    );
    let shared = SharedState {
        clock: clock.clone(),
        login_tokens: LoginTokens::new(login_key, clock.clone()),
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
        body_budget: BodyBudget::new(2 * config.limits.bulk_bytes, memory_timeout(&config)),
        config,
    };
    let shared = Arc::new(shared);
    destinations::load(&shared).await?;
    Ok(StartedEngine {
        shared,
        directories,
        subscription_index,
        writer: writer_task,
        first_admin,
        pending_subscriptions,
    })
}

/// How long a request body may wait for memory.
pub(super) fn memory_timeout(config: &Config) -> Duration {
    Duration::from_secs(config.limits.request_seconds) / 3
}

/// Loads the plugins in the background, compiling them on the first start.
fn start_plugins(config: &Config, data_dir: &Path, compiler: Compiler) -> JoinHandle<anyhow::Result<Plugins>> {
    let limits = PluginLimits::from(config);
    let builtin_dir = config.plugins.builtin_dir.clone();
    let cache = data_dir.join("plugin-cache");
    tokio::task::spawn_blocking(move || Ok(Plugins::start(&limits, &compiler, &cache, builtin_dir.as_deref())?))
}

async fn load_directories(
    config: &Config,
    readers: &SqlitePool,
    plugins: &Plugins,
    data_dir: &Path,
) -> anyhow::Result<Directories> {
    let inventory = Arc::new(managed_object::load_index(readers).await?);
    plugins.set_source_directory(inventory.clone());
    let device_settings = Arc::new(SettingsIndex::load(readers, inventory.clone()).await?);
    let devices = Arc::new(GatewayDevices::new(inventory.clone(), device_settings.clone(), readers.clone()));
    plugins.set_device_directory(devices.clone());
    let limits = TableLimits::for_profile(config.limits.profile);
    let tables = TableRegistry::load(readers.clone(), limits, plugins.memory().clone())
        .await
        .with_context(|| unusable(data_dir))?;
    plugins.set_table_directory(tables.loaded().clone());
    Ok(Directories { inventory, device_settings, devices, tables })
}

fn backlog_limits(config: &Config) -> BacklogLimits {
    BacklogLimits {
        quota_bytes: config.backlog.quota_bytes,
        ttl_seconds: config.backlog.ttl_seconds,
        cache_bytes: config.backlog.tail_bytes,
        non_persistent_quota_bytes: config.backlog.volatile_bytes,
        yields_to_history: config.retention.when_full == FullStorePolicy::DeleteOldest,
    }
}

fn consumer_limits(config: &Config) -> ConsumerLimits {
    ConsumerLimits {
        max_topics: config.limits.topics_per_tenant,
        max_consumers: config.limits.consumers_per_topic,
        group: GroupLimits { window: config.consumer.window, max_members: config.limits.clients_per_consumer },
    }
}

fn pipeline_limits(config: &Config) -> PipelineLimits {
    PipelineLimits {
        queue_capacity: config.limits.admission,
        frame_bytes: config.limits.frame_bytes,
        fan_out_messages: config.limits.fan_out_messages,
        fan_out_bytes: config.limits.fan_out_bytes,
        results_per_message: config.plugins.results_per_message,
        state: StateLimits::from(config),
        wakeups_per_second: config.plugins.wakeups_per_second,
    }
}
