//! Consistent backups, taken while the gateway keeps writing.
//!
//! A backup is a snapshot of the database without its free pages. The write-ahead log cannot be reset while the backup
//! runs, so the backup is aborted if the log grows too large.
//!
//! The snapshot is one `VACUUM INTO`, because SQLite's backup API would restart after every write. It goes to a
//! temporary file, so a slow client blocks nothing.

mod partial_copy;
pub(crate) mod restored_ids;
pub(crate) mod revocations;
pub(crate) mod series;

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection, SqliteSynchronous};
use sqlx::{ConnectOptions as _, Connection as _};

use super::disk_space::available_bytes;
use super::installation::MARK_AS_BACKUP;
use super::integrity::PROGRESS_STEPS;
use super::previous_run::DELETE_PREVIOUS_RUN;
use super::schema_version::{check_schema_version, ensure_known_schema};
use super::wal::unclean_stop;
use super::{LongReads, PAGE_BYTES, StoreError, connect_options};

/// The subdirectory of the data directory in which a backup is built. Only one backup runs at a time.
pub(super) const TEMP_DIR_NAME: &str = "backup.tmp";
/// How far a backup advances the counters for message ids, and for all other ids and offsets.
const MESSAGE_ID_JUMP: i64 = 1_000_000_000_000;
const OTHER_ID_JUMP: i64 = 1_000_000_000;

/// Why a backup failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The disk has too little free space to start.
    #[error("a backup needs {needed} bytes of free space next to the database, but only {available} are free")]
    InsufficientSpace {
        /// Bytes required, including `store.reserve_bytes`.
        needed: u64,
        /// Bytes free on the disk.
        available: u64,
    },
    /// The disk filled up during the backup.
    #[error("the disk has no space left for the backup")]
    Full,
    /// The copy cannot be created.
    #[error("the disk is read-only, so it cannot hold a copy of the database; try `--complete --without-history`")]
    ReadOnly,
    /// Another backup is in progress.
    #[error("another backup is in progress; try again when it is done")]
    Busy,
    /// The backup was aborted so that the write-ahead log could be reset.
    #[error(
        "the write-ahead log exceeded store.wal_bytes during the backup; try again under lower load, or raise that \
         setting"
    )]
    Interrupted,
    /// A database error.
    #[error(transparent)]
    Store(StoreError),
    /// A file system error.
    #[error("the backup failed")]
    Io(#[from] io::Error),
}

impl From<sqlx::Error> for BackupError {
    fn from(error: sqlx::Error) -> Self {
        match error {
            sqlx::Error::PoolTimedOut => Self::Busy,
            error => StoreError::from(error).into(),
        }
    }
}

impl From<StoreError> for BackupError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Interrupted => Self::Interrupted,
            StoreError::Full => Self::Full,
            error => Self::Store(error),
        }
    }
}

/// What a backup contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupScope {
    /// All rows.
    Everything,
    /// All rows except measurements and the changes of on/off and text values.
    WithoutHistory,
    /// Also without events, files, ended alarms and operations, waiting messages, the records of streams, and older
    /// entries of the audit log.
    Setup {
        /// A larger copy fails with [`BackupError::Full`].
        max_bytes: u64,
    },
}

/// A backup in a temporary directory, which is deleted when this is dropped. An open descriptor stays valid.
pub struct DatabaseCopy {
    parent: PathBuf,
}

impl DatabaseCopy {
    fn create(parent: &Path) -> Result<Self, BackupError> {
        DirBuilder::new().mode(0o700).create(parent.join(TEMP_DIR_NAME)).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => BackupError::Busy,
            io::ErrorKind::StorageFull => BackupError::Full,
            io::ErrorKind::ReadOnlyFilesystem => BackupError::ReadOnly,
            _ => error.into(),
        })?;
        Ok(Self { parent: parent.to_owned() })
    }

    /// The database file.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.parent.join(TEMP_DIR_NAME).join("copy")
    }
}

impl Drop for DatabaseCopy {
    fn drop(&mut self) {
        if let Err(error) = remove_leftovers(&self.parent) {
            tracing::warn!(%error, "cannot delete {}", self.path().display());
        }
    }
}

/// Backs up the running database into a subdirectory of `parent`, leaving `reserve_bytes` of that disk free.
///
/// # Errors
/// See [`BackupError`].
pub async fn back_up_running(
    long_reads: &LongReads,
    scope: BackupScope,
    parent: &Path,
    reserve_bytes: u64,
) -> Result<DatabaseCopy, BackupError> {
    if scope != BackupScope::Everything {
        let copy = DatabaseCopy::create(parent)?;
        partial_copy::copy(&long_reads.file(), scope, &copy.path(), reserve_bytes).await?;
        return Ok(copy);
    }
    let mut connection = long_reads.begin_within(Duration::MAX).await?;
    ensure_free_space(&mut connection, parent, reserve_bytes).await?;
    let copy = DatabaseCopy::create(parent)?;
    copy_into(&mut connection, &copy.path()).await?;
    Ok(copy)
}

/// Fails if a copy of the database in `dir` would leave less than `reserve_bytes` free.
pub(super) async fn ensure_free_space(
    connection: &mut SqliteConnection,
    dir: &Path,
    reserve_bytes: u64,
) -> Result<(), BackupError> {
    let pages: i64 =
        sqlx::query_scalar("SELECT page_count - freelist_count FROM pragma_page_count, pragma_freelist_count")
            .fetch_one(connection)
            .await?;
    let needed = pages.cast_unsigned() * PAGE_BYTES + reserve_bytes;
    let available = available_bytes(dir)?;
    if available < needed { Err(BackupError::InsufficientSpace { needed, available }) } else { Ok(()) }
}

/// Backs up the database `file` of a stopped gateway to `target`, which must be absent or empty.
///
/// # Errors
/// See [`BackupError`].
pub async fn back_up_stopped(file: &Path, scope: BackupScope, target: &Path) -> Result<(), BackupError> {
    match scope {
        BackupScope::Everything => back_up_before(file, target, None).await,
        BackupScope::WithoutHistory | BackupScope::Setup { .. } => {
            ensure_known_schema(file).await?;
            partial_copy::copy(file, scope, target, 0).await
        }
    }
}

/// Like [`back_up_stopped`], but fails with [`BackupError::Interrupted`] at the deadline.
pub(super) async fn back_up_before(file: &Path, target: &Path, deadline: Option<Instant>) -> Result<(), BackupError> {
    let mut connection = connect_options(file).read_only(true).connect().await?;
    check_schema_version(&mut connection).await?;
    if let Some(deadline) = deadline {
        connection.lock_handle().await?.set_progress_handler(PROGRESS_STEPS, move || Instant::now() < deadline);
    }
    let copied = copy_into(&mut connection, target).await;
    connection.close().await?;
    copied
}

async fn copy_into(connection: &mut SqliteConnection, target: &Path) -> Result<(), BackupError> {
    let name = target.to_str().ok_or_else(|| io::Error::other("the path is not valid UTF-8"))?;
    // The caller syncs the copy. Syncing it here would delay commits.
    sqlx::query("PRAGMA synchronous = OFF").execute(&mut *connection).await?;
    sqlx::query("VACUUM INTO ?").bind(name).execute(connection).await?;
    finish_copy(target).await
}

async fn finish_copy(target: &Path) -> Result<(), BackupError> {
    let options = SqliteConnectOptions::new().filename(target).synchronous(SqliteSynchronous::Off);
    let mut copy = options.disable_statement_logging().connect().await?;
    detach_copy(&mut copy).await?;
    sqlx::query(MARK_AS_BACKUP).execute(&mut copy).await?;
    Ok(copy.close().await?)
}

/// Marks a copy as cleanly stopped and advances its counters. A gateway restored from the copy must not reuse ids that
/// were assigned after the backup, because consumers would drop a new message with a known id as a duplicate.
pub(super) async fn detach_copy(copy: &mut SqliteConnection) -> Result<(), StoreError> {
    unclean_stop::skip_message_ids(copy, MESSAGE_ID_JUMP).await?;
    unclean_stop::skip_object_ids_and_offsets(copy, OTHER_ID_JUMP).await?;
    // Commands with lower ids must not be sent, because they may be cancelled in the original.
    let sql = "INSERT OR REPLACE INTO meta(k, v) SELECT 'first_id_after_copy', v FROM meta WHERE k = 'object_id'";
    sqlx::query(sql).execute(&mut *copy).await?;
    sqlx::query(DELETE_PREVIOUS_RUN).execute(&mut *copy).await?;
    sqlx::query(series::DELETE_SERIES).execute(&mut *copy).await?;
    sqlx::query(unclean_stop::CLEAR_RUNNING).execute(copy).await?;
    Ok(())
}

/// Deletes the temporary directory of a finished or interrupted backup.
pub(super) fn remove_leftovers(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir.join(TEMP_DIR_NAME)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
