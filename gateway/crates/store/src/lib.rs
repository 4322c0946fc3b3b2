//! Storage: one SQLite file, with a single write connection and small pools of read connections.
//!
//! A [`Transaction`] holds all rows of one commit. It is either committed, or fails with a [`StoreError`] and writes
//! nothing. This crate deals with SQL, files and disk space, but not with the meaning of the rows.
//!
//! # Exports
//!
//! - [`Store`]: an open database, with its [`WriteConnection`] and [`LongReads`].
//! - [`Transaction`] and [`Statement`]: what a commit writes. [`Snapshot`]: a consistent read.
//! - [`DiskOverlay`]: the degraded mode, in which the database stays usable although its disk has failed.
//! - [`chunk`]: the compressed format of sealed history. [`migrations`]: the schema.
//! - [`check`], [`recover()`], [`back_up_running`] and [`back_up_stopped`]: maintenance of the file.

mod backup;
pub mod chunk;
mod disk_space;
mod file_modes;
mod installation;
mod integrity;
mod measurements;
pub mod migrations;
mod overlay;
mod previous_run;
mod reads;
mod recover;
mod schema_version;
mod table_sizes;
mod upgrade_backup;
mod wal;
mod writes;

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use backup::restored_ids::skip_ids_for_restore;
pub use backup::revocations::{Revocations, RevokedAccess, apply_revocations};
pub use backup::series::backup_series;
pub use backup::{BackupError, BackupScope, DatabaseCopy, back_up_running, back_up_stopped};
pub use disk_space::{DatabaseSize, SpaceRequest, StoreFill, available_bytes, kept_copy_bytes};
use futures_util::future::LocalBoxFuture;
pub use installation::Installation;
pub use integrity::check;
use migrations::MIGRATIONS;
pub use overlay::{DiskFault, DiskOverlay};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
pub use previous_run::PreviousRun;
pub use recover::{PreparedRecovery, RecoverError, RecoveryReport, prepare_empty_database, prepare_recovery, recover};
pub use schema_version::ensure_known_schema;
use sqlx::sqlite::{
    SqliteAutoVacuum, SqliteConnectOptions, SqliteConnection, SqliteJournalMode, SqlitePoolOptions, SqliteSynchronous,
};
use sqlx::{ConnectOptions as _, SqlitePool};
pub use table_sizes::{estimate_table_bytes, estimate_table_bytes_without_rowid};
use tidegate_base::config;
use tidegate_base::process::fault_points;

pub use self::chunk::damaged_chunks::{
    damaged_chunks, is_reported_as_damaged, refresh_damaged_chunks, report_damaged_chunk,
};
pub use self::measurements::changed_devices::{ChangedDevices, DeviceWatcher};
pub use self::measurements::corrections::TimeCorrection;
pub use self::measurements::current_numbers;
pub use self::measurements::unsaved::UnsavedMeasurements;
pub use self::measurements::value_feed::{FeedEntry, FeedValues, ValueFeed, ValueWatcher};
pub use self::reads::insert_watch::InsertWatch;
pub use self::reads::long_reads::LongReads;
pub use self::reads::message_scan::MessageSummary;
pub use self::reads::read_faults::{ReadFault, read_fault, wait_for_damage};
pub use self::reads::snapshot::Snapshot;
use self::wal::inspection::WalInspection;
pub use self::wal::unclean_stop::{DataLoss, has_damaged_wal, has_missing_wal};
pub use self::writes::audit_rows;
pub use self::writes::transaction::{
    CursorRow, MessageRecord, MessageRow, ObjectRow, Statement, Transaction, Value, WriteEffect,
};
pub use self::writes::write_connection::WriteConnection;

/// Name of the database file in the data directory.
pub const FILE_NAME: &str = "tidegate.db";
/// The file name prefix of the databases that recoveries have replaced.
const DAMAGED_PREFIX: &str = "damaged-";
/// The file name prefix of the backups before an upgrade. Only the newest one is kept.
const UPGRADE_BACKUP_PREFIX: &str = "before-upgrade-";

/// Size of a database page in bytes, fixed when the file is created.
const PAGE_BYTES: u64 = 4096;
/// Upper bound of the write connection's page cache. SQLite visits every cached page at the end of most commits, which
/// costs more than re-reading the few pages that a larger cache would save.
const WRITER_CACHE_BYTES: u64 = 2 << 20;
const MAX_SHORT_READERS: u32 = 4;
/// How long a statement waits for a lock that another process holds.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a database operation failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// `store.max_bytes` is reached, or the disk is full.
    #[error("the store is full")]
    Full,
    /// The disk is too full even to open the database.
    #[error("the disk is full: free a few megabytes on it, then start again")]
    DiskFull,
    /// The disk rejects writes, for example because it is mounted read-only.
    #[error("the disk is not writable")]
    Unwritable(#[source] SqliteCause),
    /// The disk has failed. An open store enters the degraded mode instead of returning this.
    #[error("{0}: check the disk, then start again")]
    Disk(DiskFault),
    /// A read timed out, or was blocking the write-ahead log.
    #[error("the read took too long and was cancelled")]
    Interrupted,
    /// The file was written by a newer version of the gateway.
    #[error("the database was written by a newer version of Tidegate; start that version, or restore a backup")]
    Newer,
    /// The file is not a Tidegate database.
    #[error("{FILE_NAME} is not a Tidegate database; move it away, or use another directory")]
    Foreign,
    /// The database file is missing or empty, although the key files show that it existed.
    #[error(
        "{FILE_NAME} is empty or gone, but its key files exist; restore a backup, or move the directory away; if \
         `tidegate recover` or `tidegate restore` was interrupted, run it again"
    )]
    Lost,
    /// The file is corrupt.
    #[error(
        "the database is damaged ({0}); `tidegate check` shows details; restore a backup, or run `tidegate recover`"
    )]
    Damaged(String),
    /// Another process holds a lock on the file.
    #[error("another program has locked the database; close it, then try again")]
    Locked,
    /// The backup that `store.backup_before_upgrade` requires has failed.
    #[error(
        "the database is from an earlier version and was not upgraded, because it could not be copied first: {0}; fix \
         that, or set store.backup_before_upgrade = false"
    )]
    UpgradeBackupFailed(String),
    /// File permissions deny access, for example after root has restored a backup.
    #[error("the gateway's user may not read and write {FILE_NAME}; make that user its owner with chown")]
    NotPermitted,
    /// Any other SQLite error.
    #[error("the database failed")]
    Database(#[source] SqliteCause),
}

/// The underlying error from sqlx or rusqlite.
type SqliteCause = Box<dyn std::error::Error + Send + Sync>;

impl StoreError {
    /// Whether the error is independent of the transaction, so that any other commit would have failed too.
    #[must_use]
    pub fn affects_all_commits(&self) -> bool {
        matches!(self, Self::Unwritable(_) | Self::Disk(_) | Self::Locked)
    }
}

impl From<sqlx::Error> for StoreError {
    fn from(error: sqlx::Error) -> Self {
        let code = error.as_database_error().and_then(sqlx::error::DatabaseError::code);
        Self::from_code(code.and_then(|code| code.parse().ok()), sqlite_message(&error), error.into())
    }
}

impl From<rusqlite::Error> for StoreError {
    fn from(error: rusqlite::Error) -> Self {
        let code = error.sqlite_error().map(|error| error.extended_code);
        Self::from_code(code, error.to_string(), error.into())
    }
}

impl StoreError {
    /// Maps a SQLite result code (sqlite.org/rescode.html). The low byte of an extended code is the primary code.
    fn from_code(code: Option<i32>, text: String, cause: SqliteCause) -> Self {
        let code = code.unwrap_or_default();
        match (code & 0xff, code) {
            (5 | 6, _) => Self::Locked,
            (9, _) => Self::Interrupted,
            (11 | 26, _) => {
                reads::read_faults::record_damage(&text);
                Self::Damaged(text)
            }
            (13, _) => Self::Full,
            // SQLITE_READONLY and SQLITE_IOERR_WRITE occur before anything is flushed.
            (8, _) | (_, 778) => Self::Unwritable(cause),
            // SQLITE_IOERR_READ, SQLITE_IOERR_CORRUPTFS (a read that failed with EIO) and SQLITE_CANTOPEN leave the
            // disk unchanged.
            (_, 266 | 8458) | (14, _) => {
                reads::read_faults::record_read_error(&text);
                Self::Database(cause)
            }
            // So does SQLITE_IOERR_NOMEM. After any other I/O error, the state of the disk is unknown.
            (10, _) if code != 3082 => Self::Disk(DiskFault::Failed(text)),
            _ => Self::Database(cause),
        }
    }
}

fn sqlite_message(error: &sqlx::Error) -> String {
    error.as_database_error().map_or_else(|| error.to_string(), |error| error.message().to_owned())
}

/// An open database: the write connection and the read pools.
pub struct Store {
    /// Used only by the writer task.
    pub writer: WriteConnection,
    /// Read-only connections for short queries. A long read here would keep the WAL from being reset.
    pub readers: SqlitePool,
    /// Read-only connections for queries that may scan many rows.
    pub long_reads: LongReads,
    /// Tells whether the store is in the degraded mode, and ends that mode.
    pub overlay: Arc<DiskOverlay>,
    /// Set if commits of the previous run were lost. The caller must report it, because the next start cannot detect
    /// it.
    pub data_loss: Option<DataLoss>,
    /// Whether the database has everything that the gateway's previous run did.
    pub previous_run: PreviousRun,
    /// Whether opening has migrated the database of an earlier version.
    pub was_upgraded: bool,
}

impl Store {
    /// Opens the database in `dir`, creating or migrating it as needed. An unusable database is left unchanged.
    pub fn open<'a>(dir: &'a Path, config: &'a config::StoreConfig) -> LocalBoxFuture<'a, Result<Self, StoreError>> {
        Box::pin(async move {
            disk_space::release_start_reserve(dir);
            file_modes::restrict_existing(dir);
            // SQLite reports a full or read-only disk in many ways, most of them as an I/O error.
            Self::open_on_disk(dir, config).await.map_err(|error| {
                let may_be_disk = DiskFault::of_error(&error).is_some() || matches!(error, StoreError::Database(_));
                if may_be_disk && disk_space::is_read_only(dir) {
                    StoreError::Unwritable("the file system is read-only".into())
                } else if may_be_disk && disk_space::is_exhausted(dir) {
                    StoreError::DiskFull
                } else {
                    error
                }
            })
        })
    }

    /// Opens an existing database in the degraded mode, without writing to its files.
    pub fn open_degraded<'a>(
        dir: &'a Path,
        config: &'a config::StoreConfig,
        fault: DiskFault,
    ) -> LocalBoxFuture<'a, Result<Self, StoreError>> {
        Box::pin(async move {
            let file = dir.join(FILE_NAME);
            if integrity::may_be_new(&file) {
                return Err(StoreError::Disk(fault));
            }
            let wal = WalInspection::inspect(&file).map_err(|error| file_error(&error))?;
            let overlay = DiskOverlay::attach(dir, Some(fault)).map_err(|error| file_error(&error))?;
            let mut store = Self::connect(dir, config, overlay, wal.as_ref()).await?;
            // An earlier start may have run in this mode too, and has left no trace of what it did.
            wal::unclean_stop::skip_unrecorded_message_ids(store.writer.connection()).await?;
            store.previous_run = PreviousRun::Degraded;
            Ok(store)
        })
    }

    async fn open_on_disk(dir: &Path, config: &config::StoreConfig) -> Result<Self, StoreError> {
        let file = dir.join(FILE_NAME);
        let wal = WalInspection::inspect(&file);
        integrity::ensure_usable(&file).await?;
        let wal = wal.map_err(|error| file_error(&error))?;
        file_modes::create_private(&file).map_err(|error| file_error(&error))?;
        if let Some(wal) = wal.as_ref().filter(|wal| wal.has_commits()) {
            wal.rewrite(&file, config.durability == config::Durability::Commit).map_err(|error| file_error(&error))?;
        }
        let overlay = DiskOverlay::attach(dir, None).map_err(|error| file_error(&error))?;
        let opened = Self::connect(dir, config, overlay.clone(), wal.as_ref()).await;
        match overlay.fault() {
            Some(fault) => Err(StoreError::Disk(fault)),
            None => opened.inspect_err(|error| {
                // A dropped connection closes in the background, and must not change the files under the next attempt.
                if DiskFault::of_error(error).is_some() {
                    overlay.degrade(DiskFault::Unwritable);
                }
            }),
        }
    }

    async fn connect(
        dir: &Path,
        config: &config::StoreConfig,
        overlay: Arc<DiskOverlay>,
        wal: Option<&WalInspection>,
    ) -> Result<Self, StoreError> {
        let file = dir.join(FILE_NAME);
        let mut options = connect_options(Path::new(&padded_uri(&file))).create_if_missing(true);
        // The file keeps these settings. Setting `auto_vacuum` again would cost a commit and its flush.
        if integrity::may_be_new(&file) {
            options = options.page_size(PAGE_BYTES as u32).auto_vacuum(SqliteAutoVacuum::Incremental);
        }
        let mut connection = options
            .journal_mode(SqliteJournalMode::Wal)
            .synchronous(match config.durability {
                config::Durability::Commit => SqliteSynchronous::Full,
                config::Durability::Second => SqliteSynchronous::Normal,
            })
            // sqlx and rusqlite share this connection, so SQLite must serialize their calls.
            .serialized(true)
            // The writer schedules checkpoints itself.
            .pragma("wal_autocheckpoint", "0")
            .pragma("cache_size", cache_size_pragma(config.cache_bytes.min(WRITER_CACHE_BYTES)))
            .pragma("temp_store", "MEMORY")
            .connect()
            .await?;
        let was_upgraded = migrate(&mut connection, dir, config, overlay.fault()).await?;
        if !overlay.is_degraded() {
            backup::remove_leftovers(dir).map_err(|error| StoreError::Unwritable(error.into()))?;
        }
        let (previous_run, data_loss) = wal::unclean_stop::begin_run(&mut connection, wal, config.durability).await?;
        let read_cache_bytes = config.cache_bytes / 4;
        let read_options = connect_options(&file)
            .read_only(true)
            .pragma("cache_size", cache_size_pragma(read_cache_bytes))
            .pragma("temp_store", "MEMORY");
        let long_reads =
            LongReads::new(read_options.clone(), Duration::from_secs(config.read_seconds), read_cache_bytes);
        let readers = pool_options(MAX_SHORT_READERS).connect_lazy_with(read_options);
        let writer =
            WriteConnection::new(connection, dir, config, overlay.clone(), readers.clone(), long_reads.clone()).await?;
        reads::read_faults::reset();
        Ok(Self { writer, readers, long_reads, overlay, data_loss, previous_run, was_upgraded })
    }

    /// Checkpoints the WAL and closes all connections.
    pub async fn close(self) -> Result<(), StoreError> {
        self.readers.close().await;
        self.long_reads.close().await;
        self.writer.close().await
    }
}

fn file_error(error: &std::io::Error) -> StoreError {
    match error.kind() {
        std::io::ErrorKind::PermissionDenied => StoreError::NotPermitted,
        _ => StoreError::Disk(DiskFault::of_io_error(error)),
    }
}

/// A URI for `file` that makes SQLite pad each flushed commit to the end of its 4 KiB block. Otherwise the next commit
/// would rewrite that block, and an SD card that corrupts the block being written during a power cut would lose both
/// commits.
fn padded_uri(file: &Path) -> String {
    file_uri(file, "psow=0")
}

fn file_uri(file: &Path, parameter: &str) -> String {
    format!("file:{}?{parameter}", percent_encode(file.as_os_str().as_bytes(), NON_ALPHANUMERIC))
}

/// Returns whether the database was one of an earlier version.
async fn migrate(
    connection: &mut SqliteConnection,
    dir: &Path,
    config: &config::StoreConfig,
    fault: Option<DiskFault>,
) -> Result<bool, StoreError> {
    use sqlx::migrate::MigrateError;
    let newest = schema_version::check_schema_version(&mut *connection).await?;
    let is_outdated = schema_version::is_outdated(newest);
    if is_outdated {
        upgrade_backup::create(connection, dir, newest, config, fault).await?;
        tracing::info!("updating the database, which takes a few seconds per million objects");
    }
    connection.lock_handle().await?.set_commit_hook(|| {
        fault_points::point("migration");
        true
    });
    let migrated = MIGRATIONS.run(&mut *connection).await;
    connection.lock_handle().await?.remove_commit_hook();
    migrated.map_err(|error| match error {
        MigrateError::VersionMissing(_) | MigrateError::VersionTooNew(..) => StoreError::Newer,
        MigrateError::Execute(error) => error.into(),
        other => StoreError::Database(other.into()),
    })?;
    upgrade_backup::finish(connection).await?;
    Ok(is_outdated)
}

/// Formats a size for `PRAGMA cache_size`, which takes KiB as a negative number and pages as a positive one.
fn cache_size_pragma(bytes: u64) -> String {
    format!("-{}", bytes / 1024)
}

/// The options that all connections share.
fn connect_options(file: &Path) -> SqliteConnectOptions {
    SqliteConnectOptions::new()
        .filename(file)
        .foreign_keys(false)
        .busy_timeout(BUSY_TIMEOUT)
        .statement_cache_capacity(256)
        .disable_statement_logging()
}

/// Opens the file as immutable if it has no WAL, so that SQLite creates no files next to it.
async fn open_read_only(file: &Path) -> Result<SqliteConnection, StoreError> {
    let wal_is_empty = is_empty(&wal_path(file));
    Ok(connect_options(file).read_only(true).immutable(wal_is_empty).connect().await?)
}

fn is_empty(file: &Path) -> bool {
    std::fs::metadata(file).map_or(0, |file| file.len()) == 0
}

/// The options that all pools of read connections share.
fn pool_options(max_connections: u32) -> SqlitePoolOptions {
    // A connection to a file cannot break while it is idle, and the test would cost each query two thread switches.
    SqlitePoolOptions::new().max_connections(max_connections).test_before_acquire(false)
}

/// Whether a connection of `pool` is checked out.
fn is_in_use(pool: &SqlitePool) -> bool {
    pool.size() as usize > pool.num_idle()
}

/// The write-ahead log in the data directory `dir`. Every commit modifies this file.
#[must_use]
pub fn wal_path_in(dir: &Path) -> PathBuf {
    wal_path(&dir.join(FILE_NAME))
}

fn wal_path(file: &Path) -> PathBuf {
    with_suffix(file, "-wal")
}

fn with_suffix(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[tokio::test]
    async fn reopening_commits_once_and_keeps_incremental_vacuum() {
        let dir = tempfile::tempdir().unwrap();
        let config = config::StoreConfig::default();
        Store::open(dir.path(), &config).await.unwrap().close().await.unwrap();
        let store = Store::open(dir.path(), &config).await.unwrap();
        let frames = disk_space::file_len(&wal_path_in(dir.path())) / wal::format::FRAME_BYTES;
        assert_eq!(frames, 2, "the marker of a running gateway, and its padding");
        let mode: i64 = sqlx::query_scalar("PRAGMA auto_vacuum").fetch_one(&store.readers).await.unwrap();
        assert_eq!(mode, 2, "SQLite's number for INCREMENTAL");
    }
}
