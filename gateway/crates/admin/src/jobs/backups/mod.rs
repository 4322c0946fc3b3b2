//! Complete backups of the running gateway: on request, and every day into `backup.directory`.

mod schedule;

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures_util::future::BoxFuture;
use jiff::tz::TimeZone;
use parking_lot::Mutex;
use serde_json::json;
use tidegate_backup::{BackupDirectory, Contents, Recipient, SiteReader, WrittenBackup};
use tidegate_base::clock::Clock;
use tidegate_base::problems::Condition;
use tidegate_base::process::background;
use tidegate_base::process::data_dir::write_private_file;
use tidegate_base::time::timestamps;
use tidegate_core::site::time_zone;
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_store::{BackupError, BackupScope, DatabaseCopy, Installation, StoreError, UnsavedMeasurements};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use self::schedule::{BackupState, LastBackup};
use crate::AdminState;

const LAST_BACKUP_FILE: &str = "last-backup.json";
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// What complete backups are made from, and the state of the daily ones.
pub struct Backups {
    data_dir: PathBuf,
    installation: Installation,
    read_site: SiteReader,
    unsaved: UnsavedMeasurements,
    /// `None` without `backup.directory`.
    state: Option<Mutex<BackupState>>,
}

impl Backups {
    /// Reads the record of the last backup into `directory`.
    #[must_use]
    pub fn load(
        data_dir: &Path,
        directory: Option<&Path>,
        installation: Installation,
        read_site: SiteReader,
        unsaved: UnsavedMeasurements,
    ) -> Self {
        let state = directory.map(|directory| {
            let json = fs::read(data_dir.join(LAST_BACKUP_FILE)).unwrap_or_default();
            let last = serde_json::from_slice(&json).ok().filter(|last: &LastBackup| last.directory == directory);
            Mutex::new(BackupState { last, ..BackupState::default() })
        });
        Self { data_dir: data_dir.to_owned(), installation, read_site, unsaved, state }
    }

    /// Finds the files besides the database. It blocks.
    pub(crate) fn contents(&self) -> anyhow::Result<Contents> {
        Contents::collect(&self.data_dir, &self.installation, self.read_site)
    }

    pub(crate) fn last(&self) -> Option<LastBackup> {
        self.state.as_ref()?.lock().last.clone()
    }

    /// The `backup` lines of the status.
    pub(crate) fn check(&self, clock: &Clock) -> (String, Vec<(Condition, String)>) {
        self.state.as_ref().map(|state| state.lock().check(clock.now_ms(), clock.monotonic_ms())).unwrap_or_default()
    }
}

/// Copies the database within the data directory, or below `spare_dir` if the gateway's disk cannot take the copy.
pub(crate) async fn copy_database(
    app: &AdminState,
    scope: BackupScope,
    spare_dir: Option<&Path>,
) -> Result<DatabaseCopy, BackupError> {
    if scope == BackupScope::WithoutHistory {
        // Most current numbers are stored only in the newest measurements. The save follows the first of these batches.
        app.backups.unsaved.request_save();
        app.writer.wait_until_written().await;
        app.writer.wait_until_written().await;
    }
    let copy_to =
        |parent| tidegate_store::back_up_running(&app.long_reads, scope, parent, app.config.store.reserve_bytes);
    let Some(spare_dir) = spare_dir else { return copy_to(&app.backups.data_dir).await };
    if !app.writer.is_degraded() {
        match copy_to(&app.backups.data_dir).await {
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

/// Runs blocking work on a thread of its own with a low priority, so that it delays no rule.
pub(crate) fn in_background<T: Send + 'static>(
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
pub fn run_daily(app: Arc<AdminState>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (Some(directory), Some(state)) = (&app.config.backup.directory, &app.backups.state) else { return };
        let polls = async {
            loop {
                state.lock().busy_since_ms = Some(app.clock.monotonic_ms());
                poll(&app, directory, state).await;
                state.lock().busy_since_ms = None;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        app.stopping.run_until_cancelled(polls).await;
    })
}

async fn poll(app: &Arc<AdminState>, directory: &Path, state: &Mutex<BackupState>) {
    let was_on_own_mount = state.lock().last.as_ref().is_some_and(|last| last.is_on_own_mount);
    let (checked_dir, data_dir) = (directory.to_owned(), app.backups.data_dir.clone());
    let mounted = tokio::task::spawn_blocking(move || check_mount(&checked_dir, &data_dir, was_on_own_mount)).await;
    let mounted = mounted.unwrap_or_else(|error| Err(error.into()));
    state.lock().directory_error = mounted.as_ref().err().map(|error| format!("{error:#}"));
    let Ok(is_on_own_mount) = mounted else {
        // The next attempt need not wait once the directory is back.
        state.lock().failure = None;
        return;
    };
    let zone = time_zone(app, &DEFAULT_TENANT.into()).await.unwrap_or(TimeZone::UTC);
    let time_ms = app.clock.now_ms();
    if !state.lock().is_due(app.config.backup.time_of_day(), &zone, time_ms, app.clock.monotonic_ms()) {
        return;
    }
    let (own_app, own_dir, runtime) = (app.clone(), directory.to_owned(), Handle::current());
    let work = move || {
        let WrittenBackup { name, bytes } = back_up(&own_app, &own_dir, &local_date(time_ms, &zone), &runtime)?;
        let last = LastBackup { directory: own_dir, is_on_own_mount, name, bytes, time_ms };
        // Without the record, the next start only makes one more backup.
        let _ =
            write_private_file(&own_app.backups.data_dir.join(LAST_BACKUP_FILE), json!(last).to_string().as_bytes());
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

fn back_up(app: &AdminState, directory: &Path, date: &str, runtime: &Handle) -> anyhow::Result<WrittenBackup> {
    let config = &app.config.backup;
    if nix::unistd::access(directory, nix::unistd::AccessFlags::W_OK).is_err() {
        bail!("the gateway's user cannot write there; the packaged service also needs the directory in ReadWritePaths");
    }
    let recipient = config.recipient.as_deref().map(str::parse::<Recipient>).transpose()?;
    let backups = BackupDirectory::new(directory, runtime.block_on(tidegate_store::backup_series(&app.store))?);
    let contents = app.backups.contents()?;
    let scope = if config.history { BackupScope::Everything } else { BackupScope::WithoutHistory };
    // The copy is not encrypted, so it must stay off a disk that is not trusted.
    let spare_dir = if recipient.is_none() { Some(backups.staging_dir()?) } else { None };
    let copy = runtime.block_on(copy_database(app, scope, spare_dir.as_ref().map(tempfile::TempDir::path)))?;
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
    backups.rotate(config.keep).context("cannot delete an old backup")?;
    Ok(written)
}
