//! `tidegate serve`: starts the components, runs them, and shuts them down in order.

mod args;
mod configuration;
mod database;
mod degraded_mode;
mod errors;
mod first_start;
mod listener_tls;
mod listeners;
mod network_banner;
mod restart;
mod signing_keys;
mod site_file;
mod startup;
mod systemd;

use std::mem::ManuallyDrop;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, anyhow, ensure};
use axum::response::IntoResponse as _;
use futures_util::FutureExt as _;
use tidegate_admin::api::outputs::queues;
use tidegate_admin::api::overview;
use tidegate_admin::api::plugins::canary;
use tidegate_admin::jobs::retention::site_shares;
use tidegate_admin::jobs::{backups, full_topic_alarms, problem_alarms, store_growth};
use tidegate_admin::monitoring::losses::UnacknowledgedLosses;
use tidegate_admin::monitoring::{restore_check, site_report};
use tidegate_admin::site_file::{finish_at_startup, retry_unfinished};
use tidegate_admin::{AdminState, login_sessions, revisions, routes};
use tidegate_base::clock::Clock;
use tidegate_base::process::data_dir::{describe_data_dir, lock};
use tidegate_base::process::memory;
use tidegate_base::process::supervisor::supervised;
use tidegate_base::telemetry;
use tidegate_core::alarms::unavailability;
use tidegate_core::current_values::forecasts;
use tidegate_core::devices::availability::silence;
use tidegate_core::error::ApiError;
use tidegate_core::replay::{restore_held_messages, run_refills};
use tidegate_core::subscriptions::startup::load_plugins;
use tidegate_cumulocity::mqtt::{CumulocitySessionFactory, remove_temporary_consumers};
use tidegate_cumulocity::routes::fast_routes;
use tidegate_engine::store_admission::StoreAdmission;
use tidegate_server::access::limits::ConnectionMemory;
use tidegate_server::http::accept::ConnectionLimits;
use tidegate_server::http::response_budget::ResponseBudget;
use tidegate_server::http::router_bypass::HttpHandlers;
use tidegate_server::mqtt;
use tidegate_store::StoreError;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

pub(crate) use self::args::ServeArgs;
use self::configuration::CheckedConfig;
use self::database::Database;
use self::degraded_mode::RestartDecision;
use self::first_start::{print_banner, store_admin, write_login_file};
use self::listeners::Listeners;
use self::restart::Restart;
use self::startup::{StartedGateway, start_components};
use self::systemd::StartupGuard;

/// How long startup waits for plugins to load. This is enough unless one has to be compiled.
const PLUGIN_LOAD_TIMEOUT: Duration = Duration::from_secs(1);
/// How long shutdown waits for consumers to close.
const CONSUMER_CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves until SIGTERM or SIGINT.
pub(crate) fn run(args: ServeArgs) -> anyhow::Result<()> {
    // After an error the writer's thread still uses the runtime's timers. Shutting the runtime down would make it panic,
    // and end the process before the error is printed.
    let runtime = ManuallyDrop::new(tokio::runtime::Runtime::new()?);
    if let Some(restart) = runtime.block_on(Box::pin(serve(args, Restart::inherited())))? {
        return restart.exec();
    }
    // A thread that is blocked on file I/O must not keep the process alive.
    ManuallyDrop::into_inner(runtime).shutdown_timeout(Duration::from_secs(1));
    Ok(())
}

/// Returns the next run, unless a signal has ended this one.
async fn serve(args: ServeArgs, previous: Restart) -> anyhow::Result<Option<Restart>> {
    let site_file_paths = site_file::SiteFilePaths::new(&args);
    let CheckedConfig { config, tls, site } = configuration::load(&args, &site_file_paths)?;
    let given_files = [&args.config, &site_file_paths.site, &site_file_paths.variables].map(Option::as_deref);
    let installation = restore_check::describe(&config, &args.data, given_files);
    telemetry::start_logging(&config.log)?;
    let startup = StartupGuard::begin(previous.count > 0);
    let _lock =
        lock(&args.data)?.with_context(|| format!("{} is in use by another gateway", describe_data_dir(&args.data)))?;
    raise_open_file_limit();
    tokio::spawn(supervised("memory release", memory::run_release()));
    let mut signals = ShutdownSignals::new()?;
    // An unhandled SIGHUP would terminate the process.
    let hangup = signal(SignalKind::hangup())?;
    let clock = Clock::for_data_dir(&args.data);
    let tls = tls.with_local_ca(&args.data, &clock);
    let listeners = Listeners::bind(&previous.keep_ports(&config), tls).await?;
    let limits = ConnectionLimits {
        connections: config.limits.connections,
        // Several subscribers must be able to receive the largest message.
        memory: ConnectionMemory::new(
            config.mqtt.packet_memory_bytes(),
            config.limits.unsent_bytes.max(config.mqtt.payload_bytes),
        ),
        head_timeout: Duration::from_secs(config.limits.request_seconds),
        min_response_bytes_per_second: config.limits.answer_bytes_per_second,
        dead_peer_timeout: Duration::from_secs(config.consumer.dead_seconds),
    };
    let response_budget =
        ResponseBudget::new(config.limits.unsent_bytes, |problem| ApiError::from(problem).into_response());
    let url = listeners.url(config.http.public_url.as_deref());
    let base_url = config.http.public_url.as_deref().unwrap_or(&url).trim_end_matches('/').to_owned();
    let addresses = listeners.ready_json();
    let database = Database {
        dir: args.data.clone(),
        config: config.store.clone(),
        losses: Arc::new(UnacknowledgedLosses::load(&args.data)),
        known_fault: previous.fault.clone(),
        has_site_file: matches!(site, Some(Ok(_))),
    };
    let starting = start_components(
        config,
        installation,
        site_file_paths.variables.clone(),
        &database,
        clock,
        &listeners,
        &base_url,
    );
    let StartedGateway { app, writer, overlay, first_admin, pending_subscriptions } =
        match StoreAdmission::despite_faults().enter(starting).await {
            Ok(gateway) => gateway,
            Err(error) => return Ok(signals.unless_received(degraded_mode::retry_start(error, &database, previous)?)),
        };
    let load_task = tokio::spawn(supervised("plugin loading", load_plugins(app.core.clone(), pending_subscriptions)));
    if tokio::time::timeout(PLUGIN_LOAD_TIMEOUT, load_task).await.is_err() {
        tracing::warn!("plugins are still being loaded; their messages are held until then");
    }
    listeners.tls.load_ca(&app).await;
    let listener_lines = listeners.banner_lines(&app.config);
    // Show the password before storing it, so that a failure cannot leave an account whose password was never shown.
    let password = first_admin.as_ref().and_then(|admin| admin.password.as_deref());
    if let (Some(password), Some(file)) = (password, &args.login_file) {
        write_login_file(file, &url, password)?;
    }
    print_banner(&url, &listener_lines, &args.data, password, args.login_file.as_deref())
        .context("cannot write to standard output")?;
    if let Some(admin) = first_admin {
        StoreAdmission::despite_faults().enter(store_admin(&app, admin.account)).await?;
    }
    // The site may name the administrator. The listeners do not serve yet, so it applies to every device's data.
    if !overlay.is_degraded() {
        let updated = update_setup(&app, site).await;
        // The restart that ends the degraded mode will try again.
        if !overlay.is_degraded() {
            updated?;
        }
    }

    app.tasks.spawn(supervised("refills", run_refills(app.core.clone(), base_url.clone())));
    app.tasks.spawn(supervised("held gaps", restore_held_messages(app.core.clone(), base_url.clone())));
    tokio::spawn(supervised("full topic alarms", full_topic_alarms::run(app.core.clone(), base_url.clone())));
    tokio::spawn(supervised("problem alarms", problem_alarms::run(app.clone(), base_url.clone())));
    tokio::spawn(supervised(
        "device availability",
        unavailability::monitor_availability(app.core.clone(), base_url.clone()),
    ));
    app.tasks.spawn(supervised("device silence", silence::track_across_restarts(app.core.clone())));
    app.tasks.spawn(supervised("silent values", tidegate_core::current_values::silence::run(app.core.clone())));
    app.tasks.spawn(supervised("forecasts", forecasts::run(app.core.clone(), base_url.clone())));
    app.tasks.spawn(supervised("sites", app.sites.clone().monitor()));
    tokio::spawn(supervised("disk shares of sites", site_shares::run(app.sites.clone())));
    tokio::spawn(supervised("updates for sites", app.centre.clone().announce_updates()));
    site_report::start(&app);
    // The run that ends the degraded mode reads the revisions.
    if !overlay.is_degraded() {
        tokio::spawn(supervised("revisions", revisions::run(app.clone())));
    }
    tokio::spawn(supervised("unfinished site files", retry_unfinished(app.clone())));
    tokio::spawn(supervised("audit log", tidegate_audit::maintain(app.core.clone())));
    tokio::spawn(supervised("session cleanup", login_sessions::run_cleanup(app.clone())));
    tokio::spawn(supervised("overview history", overview::record_history(app.clone())));
    tokio::spawn(supervised("store growth", store_growth::record_growth(app.core.clone())));
    tokio::spawn(supervised("backups", backups::run_daily(app.clone())));
    tokio::spawn(supervised("canaries", canary::roll_back_failing_canaries(app.clone())));
    let commands_stop = CancellationToken::new();
    let commands_task = tokio::spawn(supervised("commands", app.commands.clone().run(commands_stop.clone())));
    app.rules.start();
    app.ngsi.start();
    app.broker.publish_due_wills();
    database.reset_previous_run(&app).await;
    let stop = app.dsh.closing.clone();
    let certificates = listeners.tls.clone().maintain(hangup, app.core.shared.clone(), stop.clone());
    tokio::spawn(supervised("certificate reload", certificates));
    let router = routes::router(&app);
    remove_temporary_consumers(&app.core).await;
    let device_sessions = CumulocitySessionFactory::new(app.core.clone(), app.clone(), router.clone(), base_url);
    let mqtt_server = mqtt::MqttServer::new(
        app.core.shared.clone(),
        vec![Box::new(tidegate_dsh::mqtt::DshSessionFactory(app.dsh.clone())), Box::new(device_sessions)],
        mqtt::ServerLimits {
            connect_timeout: limits.head_timeout,
            max_keep_alive_seconds: app.config.mqtt.keep_alive_seconds,
            max_payload_bytes: app.config.mqtt.payload_bytes,
        },
    )
    .await;
    let router = router.merge(mqtt::websocket::router(mqtt_server.clone(), ApiError::from));
    let handlers = HttpHandlers { router, fast_routes: fast_routes(&app.core).into() };
    let influx_router = tidegate_influx::routes::own_router(app.influx.clone());
    let influx_handlers = HttpHandlers { router: influx_router, fast_routes: Arc::default() };
    let listener_task = tokio::spawn(supervised(
        "listeners",
        listeners.serve(handlers, influx_handlers, mqtt_server.clone(), limits, response_budget, stop.clone()),
    ));
    tracing::info!(addresses = %addresses, profile = ?app.config.limits.profile, "serving");
    if let Some(file) = &args.ready_file {
        match write_ready_file(file, &addresses) {
            Err(error) if overlay.is_degraded() => tracing::warn!("{error:#}"),
            written => written?,
        }
    }
    startup.notify_ready(&format!("Serves {url}"));
    tokio::spawn(supervised("watchdog", systemd::run_watchdog(app.writer.clone())));

    let can_restart = || {
        let loaded = configuration::load(&args, &site_file_paths);
        loaded.inspect_err(|error| tracing::error!("cannot leave the degraded mode: {error:#}")).is_ok()
    };
    let mut decision = tokio::select! {
        () = signals.wait() => None,
        due = degraded_mode::wait_until_restart_is_due(&database, &overlay, previous.count, can_restart) => Some(due),
    };
    if decision.is_some() {
        tracing::info!("the disk works again; restarting to leave the degraded mode");
        systemd::notify_reloading();
    } else {
        tracing::info!("stopping");
        systemd::notify_stopping();
        if let Some(file) = &args.ready_file {
            // Do not leave a stale address behind.
            let _ = fs::remove_file(file);
        }
    }
    stop.cancel();
    let mut stopping = pin!(shut_down(&app, listener_task, (commands_stop, commands_task), mqtt_server, writer));
    let stopped = loop {
        tokio::select! {
            stopped = &mut stopping => break stopped,
            // The first signal turns a restart into a stop.
            () = signals.wait() => ensure!(decision.take().is_some(), "shutdown was aborted by a second signal"),
        }
    };
    let Some(RestartDecision { count, recovery }) = decision else {
        stopped?;
        if overlay.is_degraded() {
            degraded_mode::leave(&database, &overlay, None);
        }
        tracing::info!("stopped");
        return Ok(None);
    };
    match stopped {
        Ok(()) => degraded_mode::leave(&database, &overlay, recovery),
        Err(error) => tracing::error!("{error:#}"),
    }
    Ok(signals.unless_received(Restart { count, fault: None, addresses: serde_json::from_value(addresses)? }))
}

/// Finishes the changes that the last run has left, and applies the revision or else the site file.
async fn update_setup(app: &Arc<AdminState>, site: Option<site_file::StartupSiteFile>) -> anyhow::Result<()> {
    queues::changes::remove_leftovers(app).await?;
    finish_at_startup(app).await?;
    let has_revision =
        revisions::resume_at_startup(app).await.map_err(|error| anyhow!("cannot read the revision: {error}"))?;
    match site {
        Some(site) if !has_revision => site_file::apply(app, site).await,
        _ => Ok(()),
    }
}

/// Shuts down along the message path: producers, in-flight batches, consumers, then the database.
async fn shut_down(
    app: &AdminState,
    listener_task: tokio::task::JoinHandle<()>,
    (commands_stop, commands_task): (CancellationToken, tokio::task::JoinHandle<()>),
    mqtt_server: mqtt::MqttServer,
    writer: tokio::task::JoinHandle<Result<(), StoreError>>,
) -> anyhow::Result<()> {
    // Do this first, because some requests are waiting for a release of held messages.
    app.pipeline.stop_releases();
    app.bridges.stop().await;
    app.inputs.stop().await;
    app.rules.stop().await;
    tokio::join!(listener_task, mqtt_server.stop()).0?;
    commands_stop.cancel();
    commands_task.await?;
    app.broker.flush().await;
    app.ngsi.flush().await;
    app.pipeline.drain().await;
    app.dsh.streams.flush().await;
    tidegate_audit::save_losses(&app.core).await;
    app.stopping.cancel();
    app.tasks.close();
    if tokio::time::timeout(CONSUMER_CLOSE_TIMEOUT, app.tasks.wait()).await.is_err() {
        tracing::warn!("some consumers did not close in time");
    }
    // The writer must close last, because a read-only connection cannot remove the write-ahead log.
    app.store.close().await;
    app.long_reads.close().await;
    app.writer.stop().await;
    writer.await?.context("cannot close the database")?;
    app.plugins.stop();
    Ok(())
}

/// Writes the file atomically, so that readers never see partial content.
fn write_ready_file(file: &Path, addresses: &serde_json::Value) -> anyhow::Result<()> {
    let mut name = file.as_os_str().to_owned();
    name.push(".tmp");
    let temp_path = PathBuf::from(name);
    fs::write(&temp_path, format!("{addresses}\n"))
        .and_then(|()| fs::rename(&temp_path, file))
        .with_context(|| format!("cannot write the ready file {}", file.display()))
}

/// Raises the soft limit to the hard limit. Each connection needs a file descriptor, and the default soft limit is
/// usually low.
fn raise_open_file_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};

    let result = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard_limit)| setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit));
    if let Err(error) = result {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
}

/// SIGTERM and SIGINT.
pub(super) struct ShutdownSignals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

impl ShutdownSignals {
    pub(super) fn new() -> io::Result<Self> {
        // SIGXFSZ would kill the process when a file reaches `ulimit -f`. With a handler, the write fails as on a full
        // disk.
        drop(signal(SignalKind::from_raw(libc::SIGXFSZ))?);
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Drops a restart if a signal is pending, which the new process would not see.
    fn unless_received(&mut self, restart: Restart) -> Option<Restart> {
        self.wait().now_or_never().is_none().then_some(restart)
    }

    pub(super) async fn wait(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
