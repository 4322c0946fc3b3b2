//! The disk: one SQLite file with a single writing connection and two small pools of readers.
//!
//! In: a [`Transaction`], all rows of one commit. Out: committed, or a [`StoreError`] and nothing written.
//! This module knows SQL, files and how much space they have; it does not know what the rows mean.

mod backup;
mod disk_space;
mod integrity;
mod joined_writes;
mod long_reads;
mod measurement_index;
mod measurement_series;
pub(crate) mod migrations;
mod read_faults;
mod recover;
mod transaction;
mod unclean_stop;
mod upgrade_copy;
mod wal_format;
mod wal_inspection;
mod write_ahead_log;
mod write_connection;

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use sqlx::sqlite::{
    SqliteAutoVacuum, SqliteConnectOptions, SqliteConnection, SqliteJournalMode, SqlitePoolOptions, SqliteSynchronous,
};
use sqlx::{ConnectOptions as _, SqlitePool};

pub use backup::{CopyError, copy, copy_stopped};
pub use disk_space::Size;
pub use integrity::check;
pub use long_reads::LongReads;
pub use read_faults::{ReadFault, damage_found, read_fault};
pub use recover::{RecoverError, RecoveryReport, recover};
pub use transaction::{CursorRow, Effect, MessageRow, ObjectRow, Statement, Transaction, Value};
pub use unclean_stop::{DataLoss, has_missing_log};
pub use wal_inspection::has_damaged_log;
pub use write_connection::Writing;

use migrations::MIGRATIONS;
use wal_inspection::WalInspection;

use crate::base::{config, fault_points};

/// Name of the database file in the data directory.
pub const FILE_NAME: &str = "tidegate.db";

/// Size of a database page in bytes, fixed when the file is created.
const PAGE_BYTES: u64 = 4096;
/// The most that the writing connection caches. Most commits end with SQLite looking at each cached page, which takes longer than to read
/// the few that a larger cache would have kept.
const WRITER_CACHE_BYTES: u64 = 2 << 20;
/// How long a statement waits for a lock that another process holds.
const BUSY_WAIT: Duration = Duration::from_secs(5);

/// Why the disk did not take or give something.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// `store.max_bytes` is reached, or the disk is full.
    #[error("the store is full")]
    Full,
    /// The disk does not even have the space that opening the database takes.
    #[error("the disk is full: free a few megabytes on it, then start again")]
    DiskFull,
    /// The disk takes no writes, as one that is mounted read-only.
    #[error("the disk takes no writes")]
    Unwritable(#[source] Cause),
    /// Nobody knows what is on the disk: the process must not go on, a start makes what there is durable.
    #[error(
        "the disk failed ({0}), so nobody knows what of the last commit is on it: check the disk, then start again"
    )]
    DiskFailed(String),
    /// A read that took too long, or that stood in the way of the write-ahead log.
    #[error("the read took too long and was given up")]
    Interrupted,
    /// The file was written by a newer version of the gateway.
    #[error("the database was written by a newer version of Tidegate; start that version, or restore a backup")]
    Newer,
    /// The file is not a database of Tidegate.
    #[error("{FILE_NAME} is not a database of Tidegate; move it away, or name another directory")]
    Foreign,
    /// There was a database.
    #[error(
        "{FILE_NAME} is empty or gone, but the keys beside it are there; restore a backup, or move the directory away; \
         if `tidegate recover` was interrupted, run it again"
    )]
    Lost,
    /// Some of the file is not what SQLite wrote.
    #[error("the database is damaged ({0}); `tidegate check` says more; restore a backup, or run `tidegate recover`")]
    Damaged(String),
    /// Somebody else holds a lock on the file.
    #[error("another program has locked the database; close it, then try again")]
    Locked,
    /// `store.backup_before_upgrade` asks for a copy that could not be made.
    #[error(
        "the database is from an earlier version, and stays as it is, since it could not be copied before its upgrade: {0}; mend that, or \
         set store.backup_before_upgrade = false"
    )]
    NotCopied(String),
    /// As after a restore by root.
    #[error("the gateway's user may not read and write {FILE_NAME}; give it to that user with chown")]
    NotPermitted,
    /// Anything else that SQLite reports.
    #[error("the database failed")]
    Database(#[source] Cause),
}

/// What SQLite said, by way of either crate.
type Cause = Box<dyn std::error::Error + Send + Sync>;

impl StoreError {
    /// Whether any other commit would have failed as well.
    #[must_use]
    pub fn concerns_all(&self) -> bool {
        matches!(self, Self::Unwritable(_) | Self::DiskFailed(_) | Self::Locked)
    }
}

impl From<sqlx::Error> for StoreError {
    fn from(error: sqlx::Error) -> Self {
        let code = error.as_database_error().and_then(sqlx::error::DatabaseError::code);
        Self::of(code.and_then(|code| code.parse().ok()), database_text(&error), error.into())
    }
}

impl From<rusqlite::Error> for StoreError {
    fn from(error: rusqlite::Error) -> Self {
        let code = error.sqlite_error().map(|error| error.extended_code);
        Self::of(code, error.to_string(), error.into())
    }
}

impl StoreError {
    /// Result codes of SQLite (sqlite.org/rescode.html): extended ones have the primary one in the low byte.
    fn of(code: Option<i32>, text: String, cause: Cause) -> Self {
        let code = code.unwrap_or_default();
        match (code & 0xff, code) {
            (5 | 6, _) => Self::Locked,
            (9, _) => Self::Interrupted,
            (11 | 26, _) => {
                read_faults::record_damage(&text);
                Self::Damaged(text)
            }
            (13, _) => Self::Full,
            // SQLITE_IOERR_WRITE: before anything was flushed.
            (8, _) | (_, 778) => Self::Unwritable(cause),
            // SQLITE_IOERR_READ, SQLITE_IOERR_CORRUPTFS (a read that failed with EIO) and SQLITE_CANTOPEN change nothing.
            (_, 266 | 8458) | (14, _) => {
                read_faults::record_read_error(&text);
                Self::Database(cause)
            }
            // Nor does SQLITE_IOERR_NOMEM.
            (10, _) if code != 3082 => Self::DiskFailed(text),
            _ => Self::Database(cause),
        }
    }
}

fn database_text(error: &sqlx::Error) -> String {
    error.as_database_error().map_or_else(|| error.to_string(), |error| error.message().to_owned())
}

/// An open database: the one writing connection and the readers.
pub struct Store {
    /// Only the writer's task uses it.
    pub writer: Writing,
    /// Read-only connections for short statements; a long read would keep the WAL from being reused.
    pub readers: SqlitePool,
    /// Read-only connections for statements that may look at many rows.
    pub long_reads: LongReads,
    /// Set if commits of the previous run are lost. The caller must report it: the next start will not know.
    pub data_loss: Option<DataLoss>,
}

impl Store {
    /// Opens the database in `dir`, creating or migrating it as needed. One that is refused stays as it is.
    pub async fn open(dir: &Path, config: &config::Store) -> Result<Self, StoreError> {
        disk_space::release_start_reserve(dir);
        // SQLite reports a full disk in many ways, most of them as an I/O error.
        Self::open_files(dir, config).await.map_err(|error| match error {
            StoreError::Full | StoreError::Unwritable(_) | StoreError::DiskFailed(_) | StoreError::Database(_)
                if disk_space::is_exhausted(dir) =>
            {
                StoreError::DiskFull
            }
            error => error,
        })
    }

    async fn open_files(dir: &Path, config: &config::Store) -> Result<Self, StoreError> {
        let file = dir.join(FILE_NAME);
        let wal = WalInspection::of(&file);
        integrity::refuse_unusable(&file).await?;
        let wal = wal.map_err(|error| wal_error(&error))?;
        if let Some(wal) = wal.as_ref().filter(|wal| wal.has_commits()) {
            wal.rewrite(&file, config.durability == config::Durability::Commit).map_err(|error| wal_error(&error))?;
        }
        let mut connection = options(Path::new(&padded_uri(&file)))
            .create_if_missing(true)
            .page_size(PAGE_BYTES as u32)
            .auto_vacuum(SqliteAutoVacuum::Incremental)
            .journal_mode(SqliteJournalMode::Wal)
            .synchronous(match config.durability {
                config::Durability::Commit => SqliteSynchronous::Full,
                config::Durability::Second => SqliteSynchronous::Normal,
            })
            // Two crates use it; SQLite itself sees to it that they do so one after the other.
            .serialized(true)
            // The writer sees to it.
            .pragma("wal_autocheckpoint", "0")
            .pragma("cache_size", cache_size(config.cache_bytes.min(WRITER_CACHE_BYTES)))
            .pragma("temp_store", "MEMORY")
            .connect()
            .await?;
        migrate(&mut connection, dir, config).await?;
        backup::remove_leftovers(dir).map_err(|error| StoreError::Unwritable(error.into()))?;
        let data_loss = unclean_stop::begin_run(&mut connection, wal.as_ref(), config.durability).await?;
        let reading = options(&file)
            .read_only(true)
            .pragma("cache_size", cache_size(config.cache_bytes / 2))
            .pragma("temp_store", "MEMORY");
        let long_reads = LongReads::new(reading.clone(), Duration::from_secs(config.read_seconds));
        let readers = SqlitePoolOptions::new().max_connections(4).min_connections(0).connect_lazy_with(reading);
        let writer = Writing::new(connection, dir.to_owned(), config, long_reads.clone()).await?;
        read_faults::reset();
        Ok(Self { writer, readers, long_reads, data_loss })
    }

    /// Closes it, with the WAL moved into the database file.
    pub async fn close(self) -> Result<(), StoreError> {
        self.readers.close().await;
        self.long_reads.close().await;
        self.writer.close().await
    }
}

fn wal_error(error: &std::io::Error) -> StoreError {
    match error.kind() {
        std::io::ErrorKind::PermissionDenied => StoreError::NotPermitted,
        _ => StoreError::DiskFailed(error.to_string()),
    }
}

/// Names `file` for a connection that pads each flushed commit to the end of its 4 KiB block. Otherwise the next commit
/// would write that block again, and a card that garbles the block it is writing at a power cut would lose both.
fn padded_uri(file: &Path) -> String {
    format!("file:{}?psow=0", percent_encode(file.as_os_str().as_bytes(), NON_ALPHANUMERIC))
}

async fn migrate(connection: &mut SqliteConnection, dir: &Path, config: &config::Store) -> Result<(), StoreError> {
    use sqlx::migrate::MigrateError;
    let newest = integrity::refuse_other_versions(&mut *connection).await?;
    if newest > 0 && MIGRATIONS.iter().any(|migration| migration.version > newest) {
        if config.backup_before_upgrade {
            upgrade_copy::make(connection, dir, newest, config.reserve_bytes).await?;
        }
        tracing::info!("updating the database, which takes some seconds for each million objects");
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
    upgrade_copy::done(connection).await
}

/// So many bytes as SQLite takes them: KiB, with a minus, since a plain number is one of pages.
fn cache_size(bytes: u64) -> String {
    format!("-{}", bytes / 1024)
}

/// What all connections share.
fn options(file: &Path) -> SqliteConnectOptions {
    SqliteConnectOptions::new()
        .filename(file)
        .foreign_keys(false)
        .busy_timeout(BUSY_WAIT)
        .statement_cache_capacity(256)
        .disable_statement_logging()
}

/// The file that changes whenever something is stored in the data directory `dir`.
#[must_use]
pub fn write_ahead_log(dir: &Path) -> PathBuf {
    wal_of(&dir.join(FILE_NAME))
}

/// The write-ahead log of the database `file`.
fn wal_of(file: &Path) -> PathBuf {
    beside(file, "-wal")
}

fn beside(file: &Path, end: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(end);
    PathBuf::from(name)
}
