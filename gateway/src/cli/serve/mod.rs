//! `tidegate serve`: starts the gateway, runs it, and shuts it down.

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
mod running;
pub(super) mod signals;
mod signing_keys;
mod site_file;
mod startup;
mod systemd;

use std::fs;
use std::mem::ManuallyDrop;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tidegate_base::clock::Clock;
use tidegate_base::process::current_process::executable_path;
use tidegate_base::process::data_dir::{describe_data_dir, lock};
use tidegate_base::process::memory;
use tidegate_base::process::supervisor::supervised;
use tidegate_base::telemetry;
use tidegate_core::subscriptions::startup::load_plugins;
use tidegate_engine::store_admission::StoreAdmission;
use tidegate_feature::Gateway;
use tidegate_maintenance::restore_check;
use tidegate_monitoring::losses::UnacknowledgedLosses;
use tidegate_plugin::loading::compiler::Compiler;
use tidegate_site_file::resume_setup;
use tidegate_store::DiskOverlay;
use tokio::signal::unix::{SignalKind, signal};

pub(crate) use self::args::ServeArgs;
use self::configuration::CheckedConfig;
use self::database::Database;
use self::degraded_mode::RestartDecision;
use self::first_start::{FirstAdmin, print_banner, store_admin, write_login_file};
use self::listeners::Listeners;
use self::restart::Restart;
use self::running::RunningGateway;
use self::signals::ShutdownSignals;
use self::site_file::{SiteFilePaths, StartupSiteFile};
pub(crate) use self::startup::Program;
use self::startup::{StartOptions, StartedGateway, start_gateway};
use self::systemd::StartupGuard;
use crate::features::FEATURES;

/// How long startup waits for plugins to load. This is enough unless one has to be compiled.
const PLUGIN_LOAD_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves until SIGTERM or SIGINT.
pub(crate) fn run(args: ServeArgs) -> anyhow::Result<()> {
    let compiler = Compiler::Child(executable_path().context("cannot find the tidegate binary")?);
    run_program(args, Program { features: FEATURES, compiler })
}

pub(crate) fn run_program(args: ServeArgs, program: Program) -> anyhow::Result<()> {
    // After an error the writer's thread still uses the runtime's timers. Shutting the runtime down would make it panic,
    // and end the process before the error is printed.
    let runtime = ManuallyDrop::new(tokio::runtime::Runtime::new()?);
    if let Some(restart) = runtime.block_on(Box::pin(serve(args, program, Restart::inherited())))? {
        return restart.exec();
    }
    // A thread that is blocked on file I/O must not keep the process alive.
    ManuallyDrop::into_inner(runtime).shutdown_timeout(Duration::from_secs(1));
    Ok(())
}

/// Returns the next run, unless a signal has ended this one.
async fn serve(args: ServeArgs, program: Program, previous: Restart) -> anyhow::Result<Option<Restart>> {
    let features = program.features;
    let paths = SiteFilePaths::new(&args);
    let CheckedConfig { config, tls, site } = configuration::load(&args, &paths, features)?;
    let given_files = [&args.config, &paths.site, &paths.variables].map(Option::as_deref);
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
    let listeners = Listeners::bind(&config, features, &previous, tls).await?;
    let url = listeners.url(config.http.public_url.as_deref());
    let addresses = listeners.ready_json();
    let database = Database {
        dir: args.data.clone(),
        config: config.store.clone(),
        losses: Arc::new(UnacknowledgedLosses::load(&args.data)),
        known_fault: previous.fault.clone(),
        has_site_file: matches!(site, Some(Ok(_))),
    };
    let options = StartOptions {
        program,
        installation,
        variables_file: paths.variables.as_deref(),
        database: &database,
        clock,
        listeners: listeners.describe(&config),
        base_url: config.http.public_url.as_deref().unwrap_or(&url).trim_end_matches('/').to_owned(),
        config,
    };
    let StartedGateway { app, writer, overlay, first_admin, pending_subscriptions } =
        match StoreAdmission::despite_faults().enter(start_gateway(options)).await {
            Ok(gateway) => gateway,
            Err(error) => return Ok(signals.unless_received(degraded_mode::retry_start(error, &database, previous)?)),
        };
    let load_task = tokio::spawn(supervised("plugin loading", load_plugins(app.core.clone(), pending_subscriptions)));
    if tokio::time::timeout(PLUGIN_LOAD_TIMEOUT, load_task).await.is_err() {
        tracing::warn!("plugins are still being loaded; their messages are held until then");
    }
    listeners.tls.load_ca(&app).await;
    greet(&app, &args, &listeners, &url, first_admin).await?;
    // The site file may name the administrator. The listeners do not serve yet, so it applies to every device's data.
    update_setup(&app, site, &overlay).await?;
    let running = RunningGateway::start(app.clone(), &database, listeners, hangup).await;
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
        let loaded = configuration::load(&args, &paths, features);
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
    let mut stopping = pin!(running.shut_down(writer));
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

/// Prints the banner, and stores the first administrator of a new gateway.
async fn greet(
    app: &Gateway,
    args: &ServeArgs,
    listeners: &Listeners,
    url: &str,
    first_admin: Option<FirstAdmin>,
) -> anyhow::Result<()> {
    let listener_lines = listeners.banner_lines(&app.config);
    // Show the password before storing it, so that a failure cannot leave an account whose password was never shown.
    let password = first_admin.as_ref().and_then(|admin| admin.password.as_deref());
    if let (Some(password), Some(file)) = (password, &args.login_file) {
        write_login_file(file, url, password)?;
    }
    print_banner(url, &listener_lines, &args.data, password, args.login_file.as_deref())
        .context("cannot write to standard output")?;
    if let Some(admin) = first_admin {
        StoreAdmission::despite_faults().enter(store_admin(app, admin.account)).await?;
    }
    Ok(())
}

/// Finishes the changes that the last run has left, and applies the revision or else the site file.
async fn update_setup(app: &Arc<Gateway>, site: Option<StartupSiteFile>, overlay: &DiskOverlay) -> anyhow::Result<()> {
    if overlay.is_degraded() {
        return Ok(());
    }
    let updated = match (resume_setup(app).await, site) {
        (Ok(true), Some(site)) => site_file::apply(app, site).await,
        (resumed, _) => resumed.map(drop),
    };
    // The restart that ends the degraded mode will try again.
    if overlay.is_degraded() { Ok(()) } else { updated }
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
