//! Starts the model that all features share: first devices and the broker, and later inputs, commands and rules.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tidegate_base::json::TreeBudget;
use tidegate_base::locks::KeyedLocks;
use tidegate_base::process::supervisor::supervised;
use tidegate_broker::Broker;
use tidegate_broker::bridge::Bridges;
use tidegate_core::App;
use tidegate_core::alarms::unavailability::monitor_availability;
use tidegate_core::blob_store::BlobStore;
use tidegate_core::current_values::{CurrentValues, forecasts, silence};
use tidegate_core::devices::availability::AvailabilityMonitor;
use tidegate_core::devices::availability::silence::track_across_restarts;
use tidegate_core::devices::connections::DeviceConnections;
use tidegate_core::devices::deferred_data::DeferredData;
use tidegate_core::history::lock::History;
use tidegate_core::operations::storage::announcement_channel;
use tidegate_core::range_counts::RangeCounts;
use tidegate_core::replay::{Replays, restore_held_messages, run_refills};
use tidegate_core::retention_period::RetentionSetting;
use tidegate_engine::held_retries::HeldRetrier;
use tidegate_feature::{BoundListeners, FeatureStates, Features, Gateway};
use tidegate_input::command::Commands;
use tidegate_input::{InputContext, Inputs};
use tidegate_plugin::Plugins;
use tidegate_rules::runtime::Rules;
use tidegate_server::access::{ConsumerTokens, SigningKey};
use tidegate_server::http::shared_state::SharedState;
use tokio::sync::SetOnce;
use tokio_util::sync::CancellationToken;

use super::engine::{Directories, StartedEngine, memory_timeout};

/// Keeps the compiler from competing for a small machine's CPU right after startup.
const PRECOMPILE_DELAY: Duration = Duration::from_secs(10);

pub(super) async fn start_core(
    engine: &StartedEngine,
    current_values: CurrentValues,
    consumer_key: &SigningKey,
) -> anyhow::Result<Arc<App>> {
    let StartedEngine { shared, directories, subscription_index, .. } = engine;
    let SharedState { config, clock, store, writer, .. } = &**shared;
    shared.outputs.set_unit_directory(directories.device_settings.clone());
    Ok(Arc::new(App {
        shared: shared.clone(),
        availability: AvailabilityMonitor::load(store, clock).await?,
        retention: Arc::new(RetentionSetting::load(store, &config.retention).await?),
        broker: Broker::start(shared).await?,
        range_counts: RangeCounts::default(),
        device_settings: directories.device_settings.clone(),
        inventory: directories.inventory.clone(),
        device_connections: DeviceConnections::default(),
        current_values,
        history: History::new(shared.long_reads.clone(), writer.clone()),
        replays: Replays::default(),
        deferred_data: DeferredData::default(),
        value_observer: SetOnce::new(),
        commands: OnceLock::new(),
        object_locks: KeyedLocks::new(),
        external_id_locks: KeyedLocks::new(),
        binaries: Arc::new(BlobStore::new(store.clone(), writer.clone())),
        subscription_index: subscription_index.clone(),
        loaded_tables: directories.tables.loaded().clone(),
        json_trees: TreeBudget::new(config.limits.json_nodes, memory_timeout(config)),
        new_operations: announcement_channel(),
        alarm_changes: tidegate_core::alarms::transaction::change_channel(),
        tokens: ConsumerTokens::new(consumer_key, clock.clone(), shared.auth.clone()),
    }))
}

pub(super) async fn start_control(
    directories: Directories,
    context: InputContext,
    listeners: BoundListeners,
    closing: CancellationToken,
    features: Features,
    states: FeatureStates,
) -> anyhow::Result<Arc<Gateway>> {
    let core = context.app.clone();
    let inputs = Arc::new(Inputs::start(context).await?);
    directories.devices.set_inputs(&inputs);
    // Held messages must see the announced areas too. The inputs' own messages wait for the rules.
    tokio::spawn(supervised("held messages", held_retrier(&core).run(core.stopping.clone())));
    let bridges = Bridges::load(&core, &core.broker).await?;
    let base_url = &inputs.context.base_url;
    let commands = Commands::load(&core, inputs.clone(), base_url).await?;
    let rules = Rules::load(&core, commands.clone(), inputs.clone(), base_url).await?;
    tokio::spawn(compile_ahead(core.plugins.clone(), rules.count() > 0, core.stopping.clone()));
    Ok(Arc::new(Gateway {
        core,
        inputs,
        bridges,
        commands,
        rules,
        tables: directories.tables,
        account_locks: KeyedLocks::new(),
        setup_locks: KeyedLocks::new(),
        listeners,
        closing,
        features,
        states,
    }))
}

/// Spawns the background jobs of the model, and then those of the features.
pub(in crate::cli::serve) fn spawn_jobs(app: &Arc<Gateway>) {
    let core = || app.core.clone();
    let base_url = || app.base_url().to_owned();
    app.spawn_awaited("refills", run_refills(core(), base_url()));
    app.spawn_awaited("held gaps", restore_held_messages(core(), base_url()));
    app.spawn("device availability", monitor_availability(core(), base_url()));
    app.spawn_awaited("device silence", track_across_restarts(core()));
    app.spawn_awaited("silent values", silence::run(core()));
    app.spawn_awaited("forecasts", forecasts::run(core(), base_url()));
    for feature in app.features.iter() {
        feature.spawn_jobs(app);
    }
}

fn held_retrier(app: &App) -> HeldRetrier {
    HeldRetrier {
        routes: app.routes.clone(),
        topics: app.topics.clone(),
        bodies: app.bodies.clone(),
        pipeline: app.pipeline.clone(),
        writer: app.writer.clone(),
        max_backoff: Duration::from_secs(app.config.plugins.retry_seconds),
    }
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
