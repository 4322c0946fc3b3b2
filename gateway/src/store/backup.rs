//! A consistent copy of a database, made while others write to it.
//!
//! The copy is the database at one moment, without its free pages. While it is made, the write-ahead log cannot be reused; if
//! that becomes too long, the copy is given up.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::time::Duration;

use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection, SqliteSynchronous};
use sqlx::{ConnectOptions as _, Connection as _};

use super::disk_space::available;
use super::integrity::refuse_other_versions;
use super::{LongReads, PAGE_BYTES, StoreError, options, unclean_stop};

/// Where in the data directory a copy is made, one at a time.
pub(super) const WORKPLACE: &str = "backup.tmp";
/// How far message ids jump in a copy, and how far all other ids and offsets do.
const MESSAGE_ID_JUMP: i64 = 1_000_000_000_000;
const OTHER_ID_JUMP: i64 = 1_000_000_000;

/// Why there is no copy.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// There is not enough room for it.
    #[error("a backup needs {needed} bytes of room beside the database, {available} are free")]
    NoRoom {
        /// Bytes that it needs, with `store.reserve_bytes`.
        needed: u64,
        /// Bytes that there are.
        available: u64,
    },
    /// Others took the room meanwhile.
    #[error("there is no room for the backup")]
    Full,
    /// Another copy is being made.
    #[error("another backup is being made; try again when it is done")]
    Busy,
    /// So much was written meanwhile that the write-ahead log had to be emptied.
    #[error(
        "too much was written while the backup was made (store.wal_bytes); try again when there is less to do, or raise it"
    )]
    Overtaken,
    /// The store failed.
    #[error(transparent)]
    Store(StoreError),
    /// The file system refused.
    #[error("the backup could not be made")]
    Io(#[from] io::Error),
}

impl From<sqlx::Error> for CopyError {
    fn from(error: sqlx::Error) -> Self {
        match error {
            sqlx::Error::PoolTimedOut => Self::Busy,
            error => StoreError::from(error).into(),
        }
    }
}

impl From<StoreError> for CopyError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Interrupted => Self::Overtaken,
            StoreError::Full => Self::Full,
            error => Self::Store(error),
        }
    }
}

/// Copies the running database, leaving `reserve_bytes` of the disk free. The copy has no name, and so is gone when it is closed.
///
/// The future must be driven to its end: dropped halfway, it would leave the copy, and there could be no other until the next start.
///
/// # Errors
/// [`CopyError`].
pub async fn copy(reads: &LongReads, reserve_bytes: u64) -> Result<File, CopyError> {
    let mut connection = reads.begin_within(Duration::MAX).await?;
    let file = reads.file();
    let dir = file.parent().unwrap_or(Path::new("."));
    refuse_without_room(&mut connection, dir, reserve_bytes).await?;
    let workplace = dir.join(WORKPLACE);
    DirBuilder::new().mode(0o700).create(&workplace).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => CopyError::Busy,
        _ => error.into(),
    })?;
    let target = workplace.join("copy");
    let copied = copy_into(&mut connection, &target).await;
    let copy = File::open(target);
    remove_leftovers(dir)?;
    copied?;
    Ok(copy?)
}

/// Refuses when a copy in `dir` would not leave `reserve_bytes` of the disk free.
pub(super) async fn refuse_without_room(
    connection: &mut SqliteConnection,
    dir: &Path,
    reserve_bytes: u64,
) -> Result<(), CopyError> {
    let pages: i64 =
        sqlx::query_scalar("SELECT page_count - freelist_count FROM pragma_page_count, pragma_freelist_count")
            .fetch_one(connection)
            .await?;
    let needed = pages.cast_unsigned() * PAGE_BYTES + reserve_bytes;
    let available = available(dir)?;
    if available < needed { Err(CopyError::NoRoom { needed, available }) } else { Ok(()) }
}

/// Copies the database `file`, of a gateway that does not run, to `target`, which must be absent or empty.
///
/// # Errors
/// [`CopyError`].
pub async fn copy_stopped(file: &Path, target: &Path) -> Result<(), CopyError> {
    let mut connection = options(file).read_only(true).connect().await?;
    refuse_other_versions(&mut connection).await?;
    copy_into(&mut connection, target).await?;
    Ok(connection.close().await?)
}

async fn copy_into(connection: &mut SqliteConnection, target: &Path) -> Result<(), CopyError> {
    let name = target.to_str().ok_or_else(|| io::Error::other("the path is no UTF-8 text"))?;
    // The caller flushes the copy; commits should not have to wait for that.
    sqlx::query("PRAGMA synchronous = OFF").execute(&mut *connection).await?;
    sqlx::query("VACUUM INTO ?").bind(name).execute(connection).await?;
    let options = SqliteConnectOptions::new().filename(target).synchronous(SqliteSynchronous::Off);
    let mut copy = options.disable_statement_logging().connect().await?;
    detach_copy(&mut copy).await?;
    Ok(copy.close().await?)
}

/// Turns a copy into a cleanly stopped database of its own. A gateway that continues from it reuses none of the ids that
/// were assigned after the copy was made, since consumers would take a new message with a known id for a duplicate.
pub(super) async fn detach_copy(copy: &mut SqliteConnection) -> Result<(), StoreError> {
    unclean_stop::skip_message_ids(copy, MESSAGE_ID_JUMP).await?;
    unclean_stop::skip_object_ids_and_offsets(copy, OTHER_ID_JUMP).await?;
    sqlx::query(unclean_stop::CLEAR_RUNNING).execute(copy).await?;
    Ok(())
}

/// Removes what a copy has left that was interrupted.
pub(super) fn remove_leftovers(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir.join(WORKPLACE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
