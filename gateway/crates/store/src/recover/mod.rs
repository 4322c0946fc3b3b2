//! Recovery: copies every readable row of a damaged database into a new one.
//!
//! SQLite stops at the first damaged page, and its recovery extension is not part of the bundled library. So the
//! damaged files are read page by page here, and only the new database is written through SQLite.
//!
//! Invariants:
//! - The damaged files are renamed, but never changed or deleted.
//! - The new database replaces them only after it has passed [`check`] and is on disk.
//! - Rows are streamed. Memory grows only with the bookkeeping, by a few bytes per page.
//!
//! A new table may need an entry in `tables.rs`, and a new rule of `tidegate check` needs its repair in `repairs.rs`.

mod btree;
mod chunks;
mod copy;
mod file_swap;
mod page_usage;
mod pages;
mod repairs;
mod report;
mod scan;
mod schema;
mod tables;

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sqlx::{ConnectOptions as _, Connection as _};
use tokio::runtime::Handle;
use tokio::time::{Instant, interval_at};

use self::file_swap::RecoveryFiles;
use self::page_usage::PageUsage;
use self::pages::PageReader;
pub use self::report::RecoveryReport;
use self::schema::RecoveredSchema;
use super::backup::detach_copy;
use super::disk_space::{available_bytes, file_len};
use super::{FILE_NAME, PAGE_BYTES, StoreError, check, connect_options};

/// A recovery that finishes within this time reports no progress.
const FIRST_PROGRESS_DELAY: Duration = Duration::from_secs(2);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Space for an empty database and the report.
const OVERHEAD_BYTES: u64 = 1 << 20;

/// Why a database was not recovered. Its files still exist.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// There is no database file.
    #[error("there is no {FILE_NAME} to recover; specify another directory, or restore a backup")]
    Missing,
    /// Not a single row can be read.
    #[error(
        "no row of {FILE_NAME} is readable, so nothing can be recovered; restore a backup, or move the directory away"
    )]
    NothingReadable,
    /// The new database would not fit on the disk.
    #[error(
        "recovery needs {needed} bytes of free disk space, but only {available} are free; free some space, or copy the \
         directory to a larger disk and recover it there"
    )]
    NoSpace {
        /// Estimated size of the new database.
        needed: u64,
        /// Free bytes on the disk.
        available: u64,
    },
    /// The saved rows violate a consistency rule for which there is no repair.
    #[error("the readable rows could not be made consistent ({0}); restore a backup")]
    Inconsistent(String),
    /// The database is locked, inaccessible, foreign or too new, or the new one could not be written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A file system error.
    #[error("a file could not be read or written")]
    Io(#[from] io::Error),
}

impl From<rusqlite::Error> for RecoverError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Store(error.into())
    }
}

/// The current step, shared with the task that reports it.
#[derive(Default)]
struct RecoveryProgress(Mutex<String>);

impl RecoveryProgress {
    fn set(&self, step: impl Into<String>) {
        *self.0.lock() = step.into();
    }

    fn get(&self) -> String {
        self.0.lock().clone()
    }
}

/// Recovers the database in the data directory `dir`, or finishes an interrupted recovery. An intact database is left
/// unchanged. During a long recovery, `show_progress` is called with the current step every few seconds.
///
/// The caller must hold the directory's lock, and the database must not be open. An interrupted recovery can leave the
/// directory without a database, so a start that fails with [`StoreError::Lost`] should call this too.
///
/// # Errors
/// See [`RecoverError`].
pub async fn recover(dir: &Path, show_progress: impl Fn(&str)) -> Result<RecoveryReport, RecoverError> {
    match prepare_recovery(dir, show_progress).await? {
        Some(prepared) => Ok(RecoveryReport::Recovered(prepared.install()?)),
        None => Ok(RecoveryReport::Intact),
    }
}

/// A new database that is ready to replace the damaged one.
pub struct PreparedRecovery {
    files: RecoveryFiles,
    /// `None` if an interrupted recovery has already moved the damaged database away.
    report: Option<String>,
}

impl PreparedRecovery {
    /// The file that will list what is lost.
    #[must_use]
    pub fn report_path(&self) -> PathBuf {
        self.files.report_path()
    }

    /// Replaces the database, which must not be open, and returns the report.
    pub fn install(self) -> io::Result<String> {
        match &self.report {
            Some(report) => self.files.install(report),
            None => self.files.finish(),
        }
    }
}

/// Prepares a database without any data, to replace one that is missing or has no readable row.
pub async fn prepare_empty_database(dir: &Path) -> Result<PreparedRecovery, RecoverError> {
    // The file swap needs a database to move away.
    File::options().append(true).create(true).mode(0o600).open(dir.join(FILE_NAME))?;
    let files = RecoveryFiles::next(dir)?;
    let target = files.create()?;
    RecoveredSchema::newest().create_in(&target).await?;
    skip_ids(&target).await?;
    let report =
        format!("No row was readable, so the new database is empty. The old one is {}.\n", files.damaged_name());
    Ok(PreparedRecovery { files, report: Some(report) })
}

/// The first part of [`recover`], which builds the new database next to the old one. The old one does not change,
/// and may be open in the degraded mode. Returns `None` if it is intact.
pub async fn prepare_recovery(
    dir: &Path,
    show_progress: impl Fn(&str),
) -> Result<Option<PreparedRecovery>, RecoverError> {
    let progress = Arc::new(RecoveryProgress::default());
    let mut work = tokio::task::spawn_blocking({
        let (dir, progress) = (dir.to_owned(), progress.clone());
        move || run(&dir, &progress)
    });
    let mut ticks = interval_at(Instant::now() + FIRST_PROGRESS_DELAY, PROGRESS_INTERVAL);
    loop {
        tokio::select! {
            result = &mut work => return result.map_err(io::Error::other)?,
            _ = ticks.tick() => show_progress(&progress.get()),
        }
    }
}

fn run(dir: &Path, progress: &RecoveryProgress) -> Result<Option<PreparedRecovery>, RecoverError> {
    if let Some(files) = RecoveryFiles::interrupted(dir)? {
        return Ok(Some(PreparedRecovery { files, report: None }));
    }
    let file = dir.join(FILE_NAME);
    if !file.try_exists()? {
        return Err(RecoverError::Missing);
    }
    let files = RecoveryFiles::next(dir)?;
    progress.set("checking the database");
    let pages = PageReader::open(&file)?;
    if is_intact(&file, &pages)? {
        return Ok(None);
    }
    let page_usage = PageUsage::read(&pages);
    // Rebuilt indexes can be a little less dense than the old ones.
    let used = u64::from(pages.page_count().saturating_sub(page_usage.free_pages())) * PAGE_BYTES;
    let (needed, available) = (used + used / 10 + OVERHEAD_BYTES, available_bytes(dir)?);
    if available < needed {
        return Err(RecoverError::NoSpace { needed, available });
    }
    match build(&pages, &page_usage, &files, progress) {
        Ok(report) => Ok(Some(PreparedRecovery { files, report: Some(report) })),
        Err(error) => {
            files.discard()?;
            Err(error)
        }
    }
}

fn is_intact(file: &Path, pages: &PageReader) -> Result<bool, StoreError> {
    // SQLite would treat an empty file as a new database and delete its WAL. It would also ignore all commits after a
    // damaged WAL frame.
    if file_len(file) == 0 || pages.has_damaged_wal() {
        return Ok(false);
    }
    match Handle::current().block_on(check(file)) {
        Ok(report) => Ok(report.findings.is_empty()),
        Err(error @ (StoreError::Newer | StoreError::Foreign | StoreError::Locked | StoreError::NotPermitted)) => {
            Err(error)
        }
        Err(_) => Ok(false),
    }
}

/// Writes the new database, and returns the text of the report.
fn build(
    pages: &PageReader,
    page_usage: &PageUsage,
    files: &RecoveryFiles,
    progress: &RecoveryProgress,
) -> Result<String, RecoverError> {
    progress.set("reading the schema");
    let schema = RecoveredSchema::read(pages, page_usage)?;
    let target = files.create()?;
    Handle::current().block_on(schema.create_in(&target))?;
    let outcome = copy::copy(pages, page_usage, &schema, &target, progress)?;
    Handle::current().block_on(skip_ids(&target))?;
    progress.set("checking the new database");
    match Handle::current().block_on(check(&target))?.findings.into_iter().next() {
        Some(finding) => Err(RecoverError::Inconsistent(finding)),
        None => Ok(outcome.render(&files.damaged_name())),
    }
}

/// Advances the counters past the ids of lost rows, because consumers treat a known id as a duplicate.
async fn skip_ids(file: &Path) -> Result<(), StoreError> {
    let mut connection = connect_options(file).connect().await?;
    detach_copy(&mut connection).await?;
    Ok(connection.close().await?)
}
