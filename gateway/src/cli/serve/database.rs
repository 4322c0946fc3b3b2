//! Opens the database for `serve`: recovered if it is damaged, and in the degraded mode if its disk has failed.

use std::fs;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use nix::unistd::geteuid;
use tidegate_base::config::{Durability, StoreConfig};
use tidegate_base::digest::sha256_hex;
use tidegate_base::process::data_dir::{DAMAGE_MARKER_FILE, create_file, flush_file};
use tidegate_core::App;
use tidegate_monitoring::losses::UnacknowledgedLosses;
use tidegate_server::access::{KeyKind, SigningKey};
use tidegate_store::{DiskFault, PreparedRecovery, PreviousRun, RecoverError, Store, StoreError};

/// Records that the gateway has run in the degraded mode, which the database itself cannot.
const DEGRADED_RUN_MARKER: &str = "degraded-run";
pub(super) const DAMAGED: &str = "the database was damaged and has been recovered";
const DAMAGED_WAL: &str = "the write-ahead log is damaged, so the database has been recovered";

/// The database of a gateway, whether or not it is open.
pub(super) struct Database {
    pub(super) dir: PathBuf,
    pub(super) config: StoreConfig,
    pub(super) losses: Arc<UnacknowledgedLosses>,
    /// Set if the previous start could open the database, but not write to it.
    pub(super) known_fault: Option<DiskFault>,
    /// Whether a site file can set up an empty database.
    pub(super) has_site_file: bool,
}

/// The context of an error from [`Database::open`].
#[derive(Debug, thiserror::Error)]
#[error("the database in {} cannot be used", .0.display())]
pub(super) struct NotOpened(PathBuf);

impl Database {
    /// Opens the store and logs any data loss.
    pub(super) async fn open(&self) -> anyhow::Result<Store> {
        self.open_in_any_mode().await.with_context(|| NotOpened(self.dir.clone()))
    }

    async fn open_in_any_mode(&self) -> anyhow::Result<Store> {
        let mut store = match self.open_recovering().await {
            Ok(store) => store,
            Err(error) => {
                let Some(fault) = self.fault_behind(&error) else { return Err(error) };
                // If this fails too, the first error has the cause and the remedy.
                let Ok(store) = Store::open_degraded(&self.dir, &self.config, fault).await else { return Err(error) };
                tracing::debug!("cannot use the database on the disk: {error:#}");
                store
            }
        };
        // Other users can create files in the temporary directory.
        let is_own = |marker: PathBuf| marker.symlink_metadata().is_ok_and(|file| file.uid() == geteuid().as_raw());
        if self.degraded_run_markers().any(is_own) {
            store.previous_run = PreviousRun::Degraded;
        }
        if let Some(loss) = &store.data_loss {
            tracing::error!("{loss}");
        }
        Ok(store)
    }

    /// Where a degraded run leaves its marker: in memory, and in the data directory in case that still works.
    fn degraded_run_markers(&self) -> impl Iterator<Item = PathBuf> + use<> {
        let dir = std::path::absolute(&self.dir).unwrap_or_default();
        let digest = sha256_hex(dir.as_os_str().as_encoded_bytes());
        let runtime_dir = std::env::var_os("RUNTIME_DIRECTORY").map_or_else(std::env::temp_dir, PathBuf::from);
        [runtime_dir.join(format!("tidegate-{DEGRADED_RUN_MARKER}-{digest:.16}")), dir.join(DEGRADED_RUN_MARKER)]
            .into_iter()
    }

    /// Makes the next start doubt the stored commands and the state of equipment. A hanging disk does not block this.
    pub(super) fn mark_degraded_run(&self) {
        let markers = self.degraded_run_markers();
        let dir = self.dir.clone();
        tokio::task::spawn_blocking(move || {
            for marker in markers {
                let _ = File::create_new(marker);
            }
            let _ = File::open(dir).and_then(|dir| dir.sync_all());
        });
    }

    /// Call this once the database has all that the degraded run did, or a start has taken that into account.
    pub(super) fn forget_degraded_run(&self) {
        for marker in self.degraded_run_markers() {
            let _ = fs::remove_file(marker);
        }
        // Otherwise a power cut could bring the marker back, and the next start would discard valid commands.
        let _ = File::open(&self.dir).and_then(flush_file);
    }

    async fn open_recovering(&self) -> anyhow::Result<Store> {
        if let Some(fault) = &self.known_fault {
            return Err(StoreError::Disk(fault.clone()).into());
        }
        // Recovery also saves the commits that follow a damaged WAL frame. With durability `second`, such frames are
        // normal after a power cut.
        let flushes_each_commit = self.config.durability == Durability::Commit;
        if self.config.recover_at_start && self.damage_marker().exists() {
            self.recover(DAMAGED).await?;
        } else if self.config.recover_at_start
            && flushes_each_commit
            && tidegate_store::has_damaged_wal(&self.dir).await
            && let Err(error) = self.recover(DAMAGED_WAL).await
        {
            // The database itself is usable, so storing new data matters more than these commits.
            tracing::error!("starting without the commits after the damage in the log: {error:#}");
        }
        let store = match Store::open(&self.dir, &self.config).await {
            // An interrupted recovery leaves no database.
            Err(error @ (StoreError::Damaged(_) | StoreError::Lost)) if self.config.recover_at_start => {
                if let Err(failure) = self.recover(DAMAGED).await {
                    let is_hopeless =
                        matches!(failure.downcast_ref(), Some(RecoverError::Missing | RecoverError::NothingReadable));
                    return Err(if is_hopeless { error.into() } else { failure });
                }
                tracing::warn!(%error, "this was the reason for the recovery");
                Store::open(&self.dir, &self.config).await?
            }
            result => result?,
        };
        self.cancel_recovery();
        Ok(store)
    }

    /// The fault with which the degraded mode can run although the database could not be opened.
    fn fault_behind(&self, error: &anyhow::Error) -> Option<DiskFault> {
        match error.downcast_ref::<RecoverError>() {
            None => DiskFault::of_error(error.downcast_ref()?),
            Some(RecoverError::Store(StoreError::Newer | StoreError::Foreign | StoreError::Locked)) => None,
            Some(RecoverError::Store(StoreError::NotPermitted)) => None,
            Some(cause) => Some(DiskFault::Damaged(format!("the recovery has failed: {cause}"))),
        }
    }

    /// Does nothing if the database turns out to be intact, for example after a transient read error.
    async fn recover(&self, what_happened: &str) -> anyhow::Result<()> {
        let recovered = async {
            match self.prepare_recovery().await {
                Ok(None) => Ok(()),
                Ok(Some(prepared)) => self.install(prepared, what_happened),
                Err(RecoverError::Missing | RecoverError::NothingReadable)
                    if self.has_site_file && !tidegate_backup::is_restore_unfinished(&self.dir) =>
                {
                    self.start_anew().await
                }
                Err(error) => Err(error),
            }
        };
        recovered.await.context("it is damaged and could not be recovered")
    }

    pub(super) async fn prepare_recovery(&self) -> Result<Option<PreparedRecovery>, RecoverError> {
        tidegate_store::prepare_recovery(&self.dir, |step| tracing::info!("recovery: {step}")).await
    }

    /// Replaces the damaged database, which must be closed.
    pub(super) fn install(&self, prepared: PreparedRecovery, what_happened: &str) -> Result<(), RecoverError> {
        let report_path = prepared.report_path();
        let name = report_path.file_name().unwrap_or_default().display();
        self.losses.add(format!("{what_happened}; {name} in the data directory lists what is lost; check the disk"));
        let report = prepared.install()?;
        self.cancel_recovery();
        report.lines().filter(|line| !line.is_empty()).for_each(|line| tracing::warn!("recovery: {line}"));
        Ok(())
    }

    async fn start_anew(&self) -> Result<(), RecoverError> {
        let prepared = tidegate_store::prepare_empty_database(&self.dir).await?;
        self.losses.add(
            "the database was lost, so the gateway has started anew from its site file, with a new administrator's \
             password and new tokens; restore a backup to get the data back"
                .to_owned(),
        );
        // The lost rows may have revoked tokens.
        for kind in KeyKind::ALL {
            SigningKey::set_aside(&self.dir, kind).map_err(std::io::Error::other)?;
        }
        prepared.install()?;
        Ok(())
    }

    fn damage_marker(&self) -> PathBuf {
        self.dir.join(DAMAGE_MARKER_FILE)
    }

    /// Makes the next start recover the database. Returns whether that could be recorded.
    pub(super) fn request_recovery(&self) -> bool {
        let result = create_file(&self.damage_marker());
        result.inspect_err(|error| tracing::error!(%error, "cannot mark the damaged database for recovery")).is_ok()
    }

    /// Withdraws [`Database::request_recovery`].
    pub(super) fn cancel_recovery(&self) {
        let _ = fs::remove_file(self.damage_marker());
    }

    /// Records that the gateway has started, so that the next start does not report the same restore or crash. If that
    /// fails, it is reported again, which is the safe side.
    pub(super) async fn reset_previous_run(&self, app: &App) {
        let Some(statement) = app.previous_run.reset_statement().filter(|_| !app.writer.is_degraded()) else { return };
        match app.writer.commit_bookkeeping(vec![statement]).await {
            Ok(()) => self.forget_degraded_run(),
            Err(error) => {
                tracing::warn!(%error, "cannot record this start; the next one will also check the state of equipment");
            }
        }
    }
}
