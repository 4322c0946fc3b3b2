//! The degraded mode: the database stays usable when its disk fails, because its writes go to memory.
//!
//! SQLite reaches the database and its write-ahead log through the VFS in `vfs.rs`. While the disk works, the VFS passes
//! everything on. After a fault, the files on disk stay as a kill at that moment would have left them, and changed
//! blocks are kept in memory on top of them. So all code above runs unchanged, and still sees history and queues.
//!
//! ```text
//! Disk ── a fault, on any thread ──▶ Frozen ── the writer, between two commits ──▶ Memory
//! ```
//!
//! # Invariants
//!
//! - Every write fails while the files are frozen. So a commit that began on the disk never succeeds in memory.
//! - Only a [`crate::Transaction`] with `may_stay_in_memory` is committed in memory. No client gets an acknowledgement for it.
//! - Whatever was not flushed before the fault is copied to memory, because Linux may drop it after a failed flush.
//! - There is no way back to `Disk`. The process closes the database, calls [`DiskOverlay::write_back`], and starts anew.

mod memory_file;
mod shared_index;
#[cfg(test)]
mod tests;
mod vfs;
mod wal_index;
mod write_back;

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidegate_base::process::flush::run_with_flush_timeout;
use tokio::sync::watch;

use self::memory_file::MemoryFile;
use self::shared_index::SharedWalIndex;
use self::wal_index::MemoryWalIndex;
use self::write_back::DiskStamp;
use crate::disk_space::{START_RESERVE_BYTES, available_bytes};
use crate::{FILE_NAME, StoreError, wal_path, with_suffix};

/// The limits of the changed blocks. Alarms, the states of rules and cursors rewrite the same few pages, so most of the
/// memory is for the pages that the write-ahead log had at the fault.
const MAX_DATABASE_BYTES: usize = 48 << 20;
const MAX_WAL_BYTES: usize = 24 << 20;

/// The overlays of the open databases. Only tests have more than one.
static OVERLAYS: Mutex<Vec<Weak<DiskOverlay>>> = Mutex::new(Vec::new());

/// Why the store is in the degraded mode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum DiskFault {
    /// The state of the disk is unknown.
    #[error("the disk has failed ({0})")]
    Failed(String),
    /// A flush has not ended in time.
    #[error("the disk does not respond")]
    Unresponsive,
    /// Every write is refused.
    #[error("the disk rejects writes, and may be mounted read-only")]
    Unwritable,
    /// Not even the gateway's reserve can be written.
    #[error("the disk is full")]
    Full,
    /// The database must be recovered.
    #[error("the database is damaged ({0})")]
    Damaged(String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Disk,
    Frozen,
    Memory,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FileKind {
    Database,
    Wal,
}

/// One of the two files.
struct OverlaidFile {
    path: PathBuf,
    content: Mutex<MemoryFile>,
    /// Linux reports a failed write to only one flush of a descriptor, so flushes must not overlap.
    flush_lock: Mutex<()>,
    /// SQLite may have created the file.
    needs_directory_flush: AtomicBool,
}

/// Stands between SQLite and the files of one database.
pub struct DiskOverlay {
    database: OverlaidFile,
    wal: OverlaidFile,
    mode: AtomicU8,
    fault: watch::Sender<Option<DiskFault>>,
    /// Whether the database was opened in the degraded mode. SQLite then opens no file itself.
    is_opened_degraded: bool,
    shared_index: SharedWalIndex,
    /// The parts of the index that are not in its file. That is all of it if the database was opened in the degraded mode.
    memory_index: MemoryWalIndex,
    stamp: OnceLock<DiskStamp>,
    /// The number of writes that SQLite has attempted on the log.
    wal_writes: AtomicU64,
    /// Whether each commit flushes the log before other connections can see it.
    commits_are_flushed: AtomicBool,
}

impl DiskOverlay {
    /// Takes over the database in `dir` for all connections that are opened from now on. With a `fault`, nothing is ever
    /// written to its files.
    pub(crate) fn attach(dir: &Path, fault: Option<DiskFault>) -> io::Result<Arc<Self>> {
        vfs::register();
        // SQLite resolves symbolic links before it opens a file.
        let path = fs::canonicalize(dir)?.join(FILE_NAME);
        let path = fs::canonicalize(&path).unwrap_or(path);
        let overlay = Arc::new(Self {
            shared_index: SharedWalIndex::new(with_suffix(&path, "-shm")),
            wal: OverlaidFile::new(wal_path(&path), MAX_WAL_BYTES),
            database: OverlaidFile::new(path, MAX_DATABASE_BYTES),
            mode: AtomicU8::new(Mode::Disk as u8),
            fault: watch::Sender::default(),
            is_opened_degraded: fault.is_some(),
            memory_index: MemoryWalIndex::default(),
            stamp: OnceLock::new(),
            wal_writes: AtomicU64::new(0),
            commits_are_flushed: AtomicBool::new(false),
        });
        if let Some(fault) = fault {
            overlay.database.open_on_disk()?;
            match overlay.wal.open_on_disk() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
            overlay.degrade(fault);
            overlay.begin_memory_writes();
        }
        let mut overlays = OVERLAYS.lock();
        overlays.retain(|other| other.upgrade().is_some_and(|other| other.database.path != overlay.database.path));
        overlays.push(Arc::downgrade(&overlay));
        Ok(overlay)
    }

    fn find(path: &Path) -> Option<(Arc<Self>, FileKind)> {
        OVERLAYS.lock().iter().filter_map(Weak::upgrade).find_map(|overlay| {
            let kind = [FileKind::Database, FileKind::Wal].into_iter().find(|kind| overlay.file(*kind).path == path)?;
            Some((overlay, kind))
        })
    }

    fn file(&self, kind: FileKind) -> &OverlaidFile {
        match kind {
            FileKind::Database => &self.database,
            FileKind::Wal => &self.wal,
        }
    }

    fn mode(&self) -> Mode {
        [Mode::Disk, Mode::Frozen, Mode::Memory][usize::from(self.mode.load(Ordering::Acquire))]
    }

    /// Whether the store is in the degraded mode. Cheap enough to call for every commit.
    #[must_use]
    pub fn is_degraded(&self) -> bool {
        self.mode() != Mode::Disk
    }

    /// Why the store is in the degraded mode, if it is.
    #[must_use]
    pub fn fault(&self) -> Option<DiskFault> {
        self.fault.borrow().clone()
    }

    /// The error for a commit that would need the disk.
    pub(crate) fn refusal(&self) -> StoreError {
        match self.fault() {
            Some(DiskFault::Full) => StoreError::Full,
            fault => StoreError::Unwritable(fault.unwrap_or(DiskFault::Unwritable).into()),
        }
    }

    /// Resolves once the store is in the degraded mode.
    pub async fn wait_for_fault(&self) {
        // Cannot fail, because `self` owns the sender.
        let _ = self.fault.subscribe().wait_for(Option::is_some).await;
    }

    /// Enters the degraded mode. The first fault stays the reason.
    pub fn degrade(&self, fault: DiskFault) {
        let mut database = self.database.content.lock();
        let mut wal = self.wal.content.lock();
        if self.is_degraded() {
            return;
        }
        database.freeze();
        wal.freeze();
        self.fault.send_replace(Some(fault));
        self.mode.store(Mode::Frozen as u8, Ordering::Release);
    }

    /// Enters the degraded mode if the disk has refused a write to the index of the log.
    fn degrade_if_index_is_detached(&self) {
        if self.shared_index.is_detached() && !self.is_degraded() {
            let is_full = available_bytes(self.directory()).is_ok_and(|bytes| bytes < START_RESERVE_BYTES);
            self.degrade(if is_full { DiskFault::Full } else { DiskFault::Unwritable });
        }
    }

    fn directory(&self) -> &Path {
        self.database.path.parent().expect("invariant: the path is absolute")
    }

    /// Lets writes go to memory. No commit may be in progress. Returns whether the files were frozen until now.
    pub(crate) fn begin_memory_writes(&self) -> bool {
        self.mode.compare_exchange(Mode::Frozen as u8, Mode::Memory as u8, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Changes whenever a commit writes a page.
    pub(crate) fn wal_writes(&self) -> u64 {
        self.wal_writes.load(Ordering::Relaxed)
    }

    /// Call this if all connections that write have `synchronous=FULL`.
    pub(crate) fn rely_on_flushed_commits(&self) {
        self.commits_are_flushed.store(true, Ordering::Relaxed);
    }

    /// Whether a connection must flush a file even though it has not written to it.
    ///
    /// A checkpoint begins by flushing the log, so that the database never gets a page that the log could lose. If the
    /// commits have done that already, the flush would only make the next commit wait.
    fn must_flush_for_others(&self, kind: FileKind) -> bool {
        kind == FileKind::Database || self.is_degraded() || !self.commits_are_flushed.load(Ordering::Relaxed)
    }

    /// Flushes the write-ahead log. A failure enters the degraded mode.
    pub(crate) fn flush_wal(&self) -> io::Result<()> {
        self.flush(FileKind::Wal)
    }

    fn flush(&self, kind: FileKind) -> io::Result<()> {
        let file = self.file(kind);
        let _flushing = file.flush_lock.lock();
        match self.mode() {
            Mode::Disk => {}
            Mode::Frozen => return Err(frozen_error()),
            Mode::Memory => return Ok(()),
        }
        let (disk, unflushed) = file.content.lock().begin_flush();
        let disk = disk.ok_or(io::ErrorKind::NotFound)?;
        let directory = file.path.parent().filter(|_| file.needs_directory_flush.swap(false, Ordering::Relaxed));
        let directory = directory.map(Path::to_owned);
        let flush = move || {
            disk.sync_data()?;
            // Like SQLite, ignore the file systems that cannot flush a directory.
            let _ = directory.map(|directory| File::open(directory)?.sync_all());
            Ok(())
        };
        let result = run_with_flush_timeout(unflushed.bytes, flush);
        match &result {
            Ok(()) => file.content.lock().finish_flush(unflushed),
            Err(error) => self.degrade(DiskFault::of_io_error(error)),
        }
        result
    }

    /// Records that SQLite is about to write `range` to the disk. Returns false if it must not.
    fn admit_disk_write(&self, kind: FileKind, range: Range<u64>) -> bool {
        let mut content = self.file(kind).content.lock();
        let is_admitted = !self.is_degraded();
        if is_admitted {
            content.record_unflushed(range);
            self.wal_writes.fetch_add(u64::from(kind == FileKind::Wal), Ordering::Relaxed);
        }
        is_admitted
    }

    /// Changes a file in memory.
    fn modify(&self, kind: FileKind, change: impl FnOnce(&mut MemoryFile) -> io::Result<()>) -> io::Result<()> {
        if self.mode() != Mode::Memory {
            return Err(frozen_error());
        }
        change(&mut self.file(kind).content.lock())
    }
}

impl DiskFault {
    /// The fault behind an error from opening the database, if the degraded mode can run despite it.
    #[must_use]
    pub fn of_error(error: &StoreError) -> Option<Self> {
        match error {
            StoreError::Full | StoreError::DiskFull => Some(Self::Full),
            StoreError::Unwritable(_) => Some(Self::Unwritable),
            StoreError::Disk(fault) => Some(fault.clone()),
            _ => None,
        }
    }

    pub(crate) fn of_io_error(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::TimedOut => Self::Unresponsive,
            io::ErrorKind::ReadOnlyFilesystem => Self::Unwritable,
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full,
            _ => Self::Failed(error.to_string()),
        }
    }
}

impl OverlaidFile {
    fn new(path: PathBuf, max_bytes: usize) -> Self {
        Self {
            path,
            content: Mutex::new(MemoryFile::new(max_bytes)),
            flush_lock: Mutex::default(),
            needs_directory_flush: AtomicBool::new(false),
        }
    }

    /// The descriptor stays open, because closing any descriptor of a file releases SQLite's locks on it.
    fn open_on_disk(&self) -> io::Result<()> {
        let mut content = self.content.lock();
        if content.disk.is_none() {
            content.disk = Some(Arc::new(File::open(&self.path)?));
            self.needs_directory_flush.store(true, Ordering::Relaxed);
        }
        Ok(())
    }
}

fn frozen_error() -> io::Error {
    io::Error::other("the store has entered the degraded mode")
}
