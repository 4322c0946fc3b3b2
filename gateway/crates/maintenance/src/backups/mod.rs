//! Complete backups of the running gateway: on request, and every day into `backup.directory`.
//!
//! Without that setting, the gateway copies only its setup, within the data directory. That helps after a mistake or a
//! damaged database, and costs little space and flash wear.

mod schedule;

use std::fs;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures_util::future::BoxFuture;
use jiff::tz::TimeZone;
use parking_lot::Mutex;
use serde_json::json;
use tidegate_backup::{BackupDirectory, Contents, Recipient, SITE_FILE, SiteReader, VARIABLES_FILE, WrittenBackup};
use tidegate_base::clock::Clock;
use tidegate_base::config::BackupConfig;
use tidegate_base::problems::Condition;
use tidegate_base::process::background;
use tidegate_base::process::data_dir::{create_private_dir, write_private_file};
use tidegate_base::text::format_bytes;
use tidegate_base::time::timestamps;
use tidegate_core::site::time_zone;
use tidegate_feature::Gateway;
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_store::{BackupError, BackupScope, DatabaseCopy, Installation, StoreError, UnsavedMeasurements};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use self::schedule::{BackupState, LastBackup};

const LAST_BACKUP_FILE: &str = "last-backup.json";
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The subdirectory of the data directory for the copies of the setup.
const SETUP_COPIES_DIR: &str = "backups";
/// Those copies may take `store.max_bytes` divided by this, or else [`MIN_SETUP_COPIES_BYTES`].
const SETUP_COPIES_DIVISOR: u64 = 16;
const MIN_SETUP_COPIES_BYTES: u64 = 32 << 20;
/// The setup is not copied sooner after a start. A new gateway has none yet, and one that keeps failing may have a bad one.
const SETUP_COPY_DELAY_MS: i64 = 10 * 60_000;

/// What complete backups are made from, and the state of the daily ones.
pub struct Backups {
    data_dir: PathBuf,
    installation: Installation,
    read_site: SiteReader,
    unsaved: UnsavedMeasurements,
    /// Where the daily ones go.
    directory: PathBuf,
    /// Whether `directory` is within the data directory. A backup that is stored there holds only the setup.
    is_local: bool,
    /// `None` if they are turned off.
    state: Option<Mutex<BackupState>>,
}

impl Backups {
    /// Reads the record of the last daily backup.
    #[must_use]
    pub fn load(
        data_dir: &Path,
        config: &BackupConfig,
        installation: Installation,
        read_site: SiteReader,
        unsaved: UnsavedMeasurements,
    ) -> Self {
        let is_local = config.directory.is_none();
        let directory = config.directory.clone().unwrap_or_else(|| data_dir.join(SETUP_COPIES_DIR));
        let state = (config.keep > 0).then(|| {
            let json = fs::read(data_dir.join(LAST_BACKUP_FILE)).unwrap_or_default();
            let last = serde_json::from_slice(&json).ok().filter(|last: &LastBackup| last.directory == directory);
            Mutex::new(BackupState { last, ..BackupState::default() })
        });
        Self { data_dir: data_dir.to_owned(), installation, read_site, unsaved, directory, is_local, state }
    }

    /// Finds the files besides the database. It blocks.
    pub fn contents(&self) -> anyhow::Result<Contents> {
        Contents::collect(&self.data_dir, &self.installation, self.read_site)
    }

    /// A faulty site file is left out. It is reported elsewhere, and the database has the setup that is in use.
    fn contents_for_setup_copy(&self) -> anyhow::Result<Contents> {
        self.contents().or_else(|_| {
            let mut installation = self.installation.clone();
            installation.files.retain(|purpose, _| purpose != SITE_FILE && purpose != VARIABLES_FILE);
            Contents::collect(&self.data_dir, &installation, self.read_site)
        })
    }

    /// The last backup in `backup.directory`.
    pub fn last(&self) -> Option<LastBackup> {
        self.state.as_ref().filter(|_| !self.is_local)?.lock().last.clone()
    }

    /// The `backup` lines of the status.
    pub fn check(&self, config: &BackupConfig, clock: &Clock) -> (String, Vec<(Condition, String)>) {
        const NOTICE: &str = "notice: history has no daily backup";
        let Some(state) = &self.state else { return (format!("{NOTICE}, because backup.keep is 0"), Vec::new()) };
        let state = state.lock();
        let summary = match (&state.last, self.is_local) {
            (None, true) => format!("{NOTICE}; set backup.directory; the first daily copy of the setup is pending"),
            (Some(last), true) => {
                format!("{NOTICE}; set backup.directory; the setup was copied {}", last.describe(clock.now_ms()))
            }
            (None, false) => "this gateway has written no backup there yet".to_owned(),
            (Some(last), false) => {
                let notice = if config.history { String::new() } else { format!("{NOTICE} (backup.history); ") };
                format!("{notice}the last backup was {}", last.describe(clock.now_ms()))
            }
        };
        let problem =
            state.problem(clock.monotonic_ms()).map(|(condition, text)| (condition, format!("{text}; {summary}")));
        (summary, problem.into_iter().collect())
    }
}

/// Copies the database within the data directory, or below `spare_dir` if the gateway's disk cannot take the copy.
pub async fn copy_database(
    app: &Gateway,
    scope: BackupScope,
    spare_dir: Option<&Path>,
) -> Result<DatabaseCopy, BackupError> {
    if scope != BackupScope::Everything {
        save_current_numbers(app).await;
    }
    let copy_to =
        |parent| tidegate_store::back_up_running(&app.long_reads, scope, parent, app.config.store.reserve_bytes);
    let Some(spare_dir) = spare_dir else { return copy_to(&app.state::<Backups>().data_dir).await };
    if !app.writer.is_degraded() {
        match copy_to(&app.state::<Backups>().data_dir).await {
            Err(
                BackupError::InsufficientSpace { .. }
                | BackupError::Full
                | BackupError::ReadOnly
                | BackupError::Store(StoreError::Unwritable(_)),
            ) => {}
            result => return result,
        }
    }
    copy_to(spare_dir).await
}

/// Most current numbers are stored only in the newest measurements, which a backup without history lacks.
async fn save_current_numbers(app: &Gateway) {
    app.state::<Backups>().unsaved.request_save();
    // The save follows the first of these batches.
    app.writer.wait_until_written().await;
    app.writer.wait_until_written().await;
}

/// Runs blocking work on a thread of its own with a low priority, so that it delays no rule.
pub fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> impl Future<Output = anyhow::Result<T>> {
    let (sender, result) = oneshot::channel();
    let spawned = std::thread::Builder::new().name("tidegate-backup".into()).spawn(move || {
        let _ = background::lower_priority();
        let _ = sender.send(work());
    });
    async move {
        spawned?;
        result.await?
    }
}

/// Runs until the gateway stops.
pub fn run_daily(app: Arc<Gateway>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let Some(state) = &app.state::<Backups>().state else { return };
        let polls = async {
            loop {
                // If the gateway's own disk hangs, that is a problem of its own.
                state.lock().busy_since_ms = (!app.state::<Backups>().is_local).then(|| app.clock.monotonic_ms());
                poll(&app, state).await;
                state.lock().busy_since_ms = None;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        app.stopping.run_until_cancelled(polls).await;
    })
}

/// Returns whether `backup.directory` is on a disk of its own, or `None` if it cannot be used.
async fn check_directory(app: &Gateway, state: &Mutex<BackupState>) -> Option<bool> {
    let was_on_own_mount = state.lock().last.as_ref().is_some_and(|last| last.is_on_own_mount);
    let (checked_dir, data_dir) = (app.state::<Backups>().directory.clone(), app.state::<Backups>().data_dir.clone());
    let mounted = tokio::task::spawn_blocking(move || check_mount(&checked_dir, &data_dir, was_on_own_mount)).await;
    let mounted = mounted.unwrap_or_else(|error| Err(error.into()));
    state.lock().directory_error = mounted.as_ref().err().map(|error| format!("{error:#}"));
    if mounted.is_err() {
        // The next attempt need not wait once the directory is back.
        state.lock().failure = None;
    }
    mounted.ok()
}

async fn poll(app: &Arc<Gateway>, state: &Mutex<BackupState>) {
    let Backups { directory, is_local, .. } = &**app.state::<Backups>();
    let mut is_on_own_mount = false;
    if !is_local {
        let Some(is_mounted) = check_directory(app, state).await else { return };
        is_on_own_mount = is_mounted;
    } else if app.clock.monotonic_ms() < SETUP_COPY_DELAY_MS || app.writer.is_degraded() || app.writer.is_rejecting() {
        // A failing or full store is a problem of its own.
        return;
    }
    let zone = time_zone(app, &DEFAULT_TENANT.into()).await.unwrap_or(TimeZone::UTC);
    let time_ms = app.clock.now_ms();
    if !state.lock().is_due(app.config.backup.time_of_day(), &zone, time_ms, app.clock.monotonic_ms()) {
        return;
    }
    let (own_app, own_dir, runtime) = (app.clone(), directory.clone(), Handle::current());
    let work = move || {
        let WrittenBackup { name, bytes } = back_up(&own_app, &own_dir, &local_date(time_ms, &zone), &runtime)?;
        let last = LastBackup { directory: own_dir, is_on_own_mount, name, bytes, time_ms };
        // Without the record, the next start only makes one more backup.
        let _ = write_private_file(
            &own_app.state::<Backups>().data_dir.join(LAST_BACKUP_FILE),
            json!(last).to_string().as_bytes(),
        );
        Ok(last)
    };
    match in_background(work).await {
        Ok(last) => {
            tracing::info!(file = last.name, bytes = last.bytes, "wrote the daily backup");
            *state.lock() = BackupState { last: Some(last), ..BackupState::default() };
        }
        Err(error) => {
            let error = format!("the backup to {} has failed: {error:#}", directory.display());
            tracing::error!("{error}");
            state.lock().failure = Some((error, app.clock.monotonic_ms()));
        }
    }
}

fn local_date(time_ms: i64, zone: &TimeZone) -> String {
    timestamps::format_local(time_ms, zone).split('T').next().unwrap_or_default().to_owned()
}

/// Returns whether the directory is on another file system than the root and the data.
fn check_mount(directory: &Path, data_dir: &Path, was_on_own_mount: bool) -> anyhow::Result<bool> {
    let name = directory.display();
    let metadata = fs::metadata(directory).with_context(|| format!("cannot find {name}, so mount or create it"))?;
    ensure!(metadata.is_dir(), "{name} is not a directory");
    let shares_disk_with = |other: &Path| fs::metadata(other).is_ok_and(|other| other.dev() == metadata.dev());
    let is_on_own_mount = !shares_disk_with(Path::new("/")) && !shares_disk_with(data_dir);
    ensure!(
        is_on_own_mount || !was_on_own_mount,
        "{name} is no longer mounted: mount it, or delete {LAST_BACKUP_FILE} in the data directory and restart"
    );
    Ok(is_on_own_mount)
}

fn back_up(app: &Gateway, directory: &Path, date: &str, runtime: &Handle) -> anyhow::Result<WrittenBackup> {
    let config = &app.config.backup;
    let is_local = app.state::<Backups>().is_local;
    if is_local {
        create_private_dir(directory)?;
    }
    if nix::unistd::access(directory, nix::unistd::AccessFlags::W_OK).is_err() {
        bail!("the gateway's user cannot write there; the packaged service also needs the directory in ReadWritePaths");
    }
    let recipient = config.recipient.as_deref().map(str::parse::<Recipient>).transpose()?;
    let backups = BackupDirectory::new(directory, runtime.block_on(tidegate_store::backup_series(&app.store))?);
    let scope = match (is_local, config.history) {
        (true, _) => BackupScope::Setup { max_bytes: setup_copies_bytes(app) },
        (false, true) => BackupScope::Everything,
        (false, false) => BackupScope::WithoutHistory,
    };
    let contents =
        if is_local { app.state::<Backups>().contents_for_setup_copy() } else { app.state::<Backups>().contents() };
    let contents = contents?.with_scope(scope);
    // The copy is not encrypted, so it must stay off a disk that is not trusted.
    let staging_dir = if is_local || recipient.is_none() { Some(backups.staging_dir()?) } else { None };
    let copy = match staging_dir.as_ref().map(tempfile::TempDir::path) {
        Some(staging_dir) if is_local => runtime.block_on(copy_setup(app, scope, staging_dir))?,
        spare_dir => runtime.block_on(copy_database(app, scope, spare_dir))?,
    };
    if let Some(finding) = runtime.block_on(tidegate_store::check(&copy.path()))?.findings.first() {
        // It may be the only backup of the newest data, so it is kept, but outside the rotation.
        let file = File::open(copy.path())?;
        let name = backups.write_damaged(&contents, &file, recipient.as_ref(), app.config.store.reserve_bytes)?;
        bail!(
            "the database is damaged ({finding}); the backup was saved as {name}, and older ones were kept; stop the \
             gateway, and run `tidegate recover`"
        );
    }
    let file = File::open(copy.path())?;
    drop(copy);
    let written = backups.add(&contents, &file, recipient.as_ref(), date, app.config.store.reserve_bytes)?;
    let rotated =
        if is_local { backups.rotate_all(config.keep, setup_copies_bytes(app)) } else { backups.rotate(config.keep) };
    rotated.context("cannot delete an old backup")?;
    Ok(written)
}

fn setup_copies_bytes(app: &Gateway) -> u64 {
    (app.config.store.max_bytes / SETUP_COPIES_DIVISOR).max(MIN_SETUP_COPIES_BYTES)
}

/// In a directory of its own, the copy does not keep a user's backup from starting.
async fn copy_setup(app: &Gateway, scope: BackupScope, staging_dir: &Path) -> anyhow::Result<DatabaseCopy> {
    save_current_numbers(app).await;
    match tidegate_store::back_up_running(&app.long_reads, scope, staging_dir, app.config.store.reserve_bytes).await {
        Err(BackupError::Full) => {
            let limit = format_bytes(setup_copies_bytes(app));
            bail!("the disk is full, or the setup has more than {limit}; set backup.directory")
        }
        result => Ok(result?),
    }
}
