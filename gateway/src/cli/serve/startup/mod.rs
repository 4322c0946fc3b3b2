//! Starts the gateway layer by layer: the store, the engine, the core, the features, and then inputs, rules and outputs.

mod engine;
mod model;
mod store;

use std::path::Path;
use std::sync::Arc;

use tidegate_base::clock::Clock;
use tidegate_base::config::Config;
use tidegate_base::message::Tenant;
use tidegate_core::replay::Replays;
use tidegate_engine::audit::{Actor, AuditScope};
use tidegate_feature::{BoundListeners, Features, Gateway, Startup};
use tidegate_input::InputContext;
use tidegate_maintenance::restore_check::RestoreCheck;
use tidegate_plugin::loading::compiler::Compiler;
use tidegate_server::access::{DEFAULT_TENANT, KeyKind};
use tidegate_store::{DiskOverlay, Installation, StoreError};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use self::engine::StartedEngine;
pub(super) use self::model::spawn_jobs;
use super::database::Database;
use super::first_start::FirstAdmin;
use super::signing_keys;

/// What the gateway is started with.
pub(super) struct StartOptions<'a> {
    pub(super) program: Program,
    pub(super) config: Config,
    pub(super) installation: Installation,
    pub(super) variables_file: Option<&'a Path>,
    pub(super) database: &'a Database,
    pub(super) clock: Clock,
    pub(super) listeners: BoundListeners,
    pub(super) base_url: String,
}

/// What the binary brings to a gateway. A test can bring others.
#[derive(Clone)]
pub(crate) struct Program {
    pub(crate) features: Features,
    pub(crate) compiler: Compiler,
}

/// The running gateway, before the listeners start to serve.
pub(super) struct StartedGateway {
    pub(super) app: Arc<Gateway>,
    pub(super) writer: JoinHandle<Result<(), StoreError>>,
    pub(super) overlay: Arc<DiskOverlay>,
    pub(super) first_admin: Option<FirstAdmin>,
    /// Subscriptions whose plugins have not been loaded yet.
    pub(super) pending_subscriptions: Vec<(Tenant, u64)>,
}

pub(super) async fn start_gateway(options: StartOptions<'_>) -> anyhow::Result<StartedGateway> {
    let StartOptions { program, mut config, installation, variables_file, database, clock, listeners, base_url } =
        options;
    let features = program.features;
    let (stored, states) = store::open(database, &mut config, installation, &clock, features).await?;
    let overlay = stored.store.overlay.clone();
    let open_key = |kind| signing_keys::open(&database.dir, kind, overlay.is_degraded(), &database.losses);
    let consumer_key = open_key(KeyKind::Consumer)?;
    let login_key = open_key(KeyKind::Login)?;

    let engine = engine::start(config, stored.store, clock, &database.dir, &login_key, program).await?;
    let restore_check = states.get::<RestoreCheck>();
    let scope = AuditScope::new(Actor::startup(&DEFAULT_TENANT.into()), &engine.shared.clock);
    scope.enter(restore_check.store(&engine.shared.writer)).await;
    let app = model::start_core(&engine, stored.current_values, &consumer_key).await?;

    let closing = CancellationToken::new();
    let inputs = InputContext::new(app.clone(), base_url);
    let mut startup =
        Startup { app, inputs, states, listeners: &listeners, closing, variables_file, open_key: &open_key };
    for feature in features.iter() {
        feature.start(&mut startup).await?;
    }
    let Startup { inputs, states, closing, .. } = startup;
    let StartedEngine { directories, writer, first_admin, pending_subscriptions, .. } = engine;
    let app = model::start_control(directories, inputs, listeners, closing, features, states).await?;

    for feature in features.iter() {
        feature.connect(&app);
    }
    Replays::resume(&app.core).await?;
    // An uplink can bring commands, so the outputs come last.
    app.outputs.resume(&app.store).await?;
    Ok(StartedGateway { app, writer, overlay, first_admin, pending_subscriptions })
}
