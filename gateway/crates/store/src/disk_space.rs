//! Measures the database and the free disk space, and keeps some space allocated for when the disk is full.
//!
//! A full store keeps a reserve for deletions and acknowledgements, so that it can be emptied without a restart. Free
//! pages return to the file system in small steps. Some are kept, because reusing a page is cheaper than growing the
//! file. `writes/write_connection/mod.rs` applies both rules.

use std::fs::File;
use std::io;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::statvfs::{Statvfs, fstatvfs, statvfs};
use nix::unistd::{AccessFlags, access};
use sqlx::SqlitePool;
use tidegate_base::config;
use tidegate_base::process::data_dir::create_file;

use super::{DAMAGED_PREFIX, PAGE_BYTES, StoreError, UPGRADE_BACKUP_PREFIX, wal_path};

/// The gateway reserves disk space in this file, so that it can restart, delete data and replace retained messages even
/// if other programs have filled the disk.
const START_RESERVE_FILE: &str = "start-reserve";
/// Enough for the write-ahead log and its index while consumers drain the backlog.
pub(super) const START_RESERVE_BYTES: u64 = 4 << 20;

/// Disk usage of the database, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct DatabaseSize {
    /// The database file, without the write-ahead log.
    pub database: u64,
    /// The free pages within the database file.
    pub free: u64,
    /// The write-ahead log file.
    pub wal: u64,
    /// Free space on the file system, or `None` if it is unknown.
    pub available: Option<u64>,
}

impl DatabaseSize {
    /// Queries the database and the file system for the current sizes.
    pub async fn measure(readers: &SqlitePool) -> Result<Self, StoreError> {
        let (page_size, pages, free): (i64, i64, i64) = sqlx::query_as(
            "SELECT page_size, page_count, freelist_count
             FROM pragma_page_size, pragma_page_count, pragma_freelist_count",
        )
        .fetch_one(readers)
        .await?;
        let bytes = |pages: i64| (pages * page_size).unsigned_abs();
        let file = readers.connect_options().get_filename().to_owned();
        let wal = file_len(&wal_path(&file));
        let stats = file.parent().and_then(|directory| statvfs(directory).ok());
        let available = stats.as_ref().map(available_from_stats);
        Ok(Self { database: bytes(pages), free: bytes(free), wal, available })
    }

    /// Bytes in pages that hold data.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.database - self.free
    }

    /// The value of [`DatabaseSize::used`] at which `store.max_bytes` or `store.reserve_bytes` is reached.
    #[must_use]
    pub fn capacity(&self, config: &config::StoreConfig) -> u64 {
        config.max_bytes.min(self.disk_capacity(config))
    }

    /// The capacity if only the disk limited it.
    #[must_use]
    pub fn disk_capacity(&self, config: &config::StoreConfig) -> u64 {
        let growth = self.available.map_or(u64::MAX, |available| available.saturating_sub(config.reserve_bytes));
        self.database.saturating_add(growth)
    }
}

/// The size of the old databases that recoveries and upgrades have kept next to the database.
#[must_use]
pub fn kept_copy_bytes(readers: &SqlitePool) -> u64 {
    let options = readers.connect_options();
    let Some(Ok(entries)) = options.get_filename().parent().map(std::fs::read_dir) else { return 0 };
    let is_copy = |name: &str| name.starts_with(DAMAGED_PREFIX) || name.starts_with(UPGRADE_BACKUP_PREFIX);
    let copies = entries.flatten().filter(|entry| entry.file_name().to_str().is_some_and(is_copy));
    copies.map(|entry| entry.metadata().map_or(0, |file| file.len())).sum()
}

/// How much of `store.max_bytes` is used, whatever the free space of the disk.
#[derive(Clone, Copy, Debug)]
pub struct StoreFill {
    /// Bytes in pages that hold data.
    pub used_bytes: u64,
    /// `store.max_bytes`, or the file's size at startup if that was larger.
    pub max_bytes: u64,
}

/// A request to the writer about the free pages of the database file.
#[derive(Clone, Copy, Debug)]
pub enum SpaceRequest {
    /// Exempts this many free bytes from the automatic vacuum, because they will soon be used again.
    KeepFree(u64),
    /// Releases some free pages. Complete once none is left.
    Vacuum,
    /// Checkpoints the WAL, which shrinks a vacuumed file. Incomplete if a reader still needs the WAL.
    Checkpoint,
}

/// The part of `store.reserve_bytes` that a running gateway has allocated, so that other programs cannot take it.
pub(super) struct HeldReserve {
    /// `None` if it cannot be created. The gateway then relies on the free space alone.
    file: Option<File>,
    bytes: u64,
    target_bytes: u64,
}

impl HeldReserve {
    pub(super) fn new(directory: &Path, reserve_bytes: u64) -> Self {
        let file = create_file(&directory.join(START_RESERVE_FILE)).ok();
        Self { file, bytes: 0, target_bytes: START_RESERVE_BYTES.min(reserve_bytes / 2) }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Allocates what is missing. Call it only while the disk has space.
    pub(super) fn refill(&mut self) {
        let Some(file) = self.file.as_ref().filter(|_| self.bytes < self.target_bytes) else { return };
        if allocate(file, self.target_bytes).is_ok() {
            self.bytes = self.target_bytes;
        }
    }

    /// Frees as much as is missing for a write of `needed_bytes`. Little is freed at a time, and only right before it
    /// is used, because the program that filled the disk may still be writing.
    pub(super) fn release_for(&mut self, needed_bytes: u64) {
        let Some(file) = &self.file else { return };
        let missing = needed_bytes.saturating_sub(available_bytes_for_file(file).unwrap_or(u64::MAX));
        let remaining = self.bytes.saturating_sub(missing.next_multiple_of(PAGE_BYTES));
        if remaining < self.bytes && file.set_len(remaining).is_ok() {
            self.bytes = remaining;
        }
    }
}

/// Best effort: without the reserve, the next start only fails if the disk is full by then.
pub(super) fn create_start_reserve(directory: &Path) {
    if let Ok(file) = create_file(&directory.join(START_RESERVE_FILE)) {
        let _ = allocate(&file, START_RESERVE_BYTES.min(available_bytes(directory).unwrap_or(0)));
    }
}

/// Makes a reserve file occupy `bytes` on the disk. Setting its length would only create a sparse file.
#[cfg(target_os = "linux")]
fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    Ok(nix::fcntl::posix_fallocate(file, 0, bytes as libc::off_t)?)
}

/// Writes zeros, because not every system has `posix_fallocate`.
#[cfg(not(target_os = "linux"))]
fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    use std::os::unix::fs::FileExt as _;

    file.write_all_at(&vec![0; bytes as usize], 0)
}

pub(super) fn release_start_reserve(directory: &Path) {
    let _ = std::fs::remove_file(directory.join(START_RESERVE_FILE));
}

/// Whether the file system that contains `directory` is mounted read-only.
pub(super) fn is_read_only(directory: &Path) -> bool {
    access(directory, AccessFlags::W_OK) == Err(Errno::EROFS)
}

/// Whether the disk has too little free space to start the gateway.
pub(super) fn is_exhausted(directory: &Path) -> bool {
    available_bytes(directory).is_ok_and(|bytes| bytes < START_RESERVE_BYTES / 4)
}

/// Free bytes on the file system that contains `directory`.
pub fn available_bytes(directory: &Path) -> io::Result<u64> {
    match statvfs(directory) {
        // The file system is too large for the counters of a 32-bit system. A write still fails if it is full.
        Err(Errno::EOVERFLOW) => Ok(u64::MAX),
        stats => Ok(available_from_stats(&stats?)),
    }
}

/// Free bytes on the file system of an open file. Avoids a path lookup.
pub(super) fn available_bytes_for_file(file: &File) -> io::Result<u64> {
    Ok(available_from_stats(&fstatvfs(file)?))
}

fn available_from_stats(disk: &Statvfs) -> u64 {
    #[allow(clippy::useless_conversion, reason = "these fields are 32 bits wide on some targets")]
    let (blocks, bytes) = (u64::from(disk.blocks_available()), u64::from(disk.fragment_size()));
    blocks.saturating_mul(bytes)
}

/// The size of a file, or 0 if it does not exist.
pub(super) fn file_len(file: &Path) -> u64 {
    std::fs::metadata(file).map_or(0, |file| file.len())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::{Statement, Store, Transaction, Value};

    #[tokio::test]
    async fn size_reflects_writes_and_deletes() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), &tidegate_base::config::StoreConfig::default()).await.unwrap();
        let Store { writer: mut write_connection, readers, .. } = store;
        for name in ["damaged-1.db", "damaged-1.db-wal", "before-upgrade-0042.db", "other.db"] {
            std::fs::write(dir.path().join(name), [0; 100]).unwrap();
        }
        let before = DatabaseSize::measure(&readers).await.unwrap();
        assert_eq!(kept_copy_bytes(&readers), 300);
        let mut run = async |sql, values| {
            let statements = vec![Statement { sql, values }];
            write_connection.commit(&Transaction { statements, ..Transaction::default() }).await.unwrap();
        };
        let sql = "INSERT INTO msg(id, topic, slot, ts, body) VALUES (1, 1, 0, 0, zeroblob(?))";
        run(sql, vec![Value::Int(1 << 20)]).await;
        let full = DatabaseSize::measure(&readers).await.unwrap();
        assert!(full.used() >= before.used() + (1 << 20), "{before:?} {full:?}");
        assert!(full.wal > 1 << 20 && full.available.is_some_and(|bytes| bytes > 0), "{full:?}");
        run("DELETE FROM msg", Vec::new()).await;
        let empty = DatabaseSize::measure(&readers).await.unwrap();
        assert!(empty.free >= full.free + (1 << 20), "{full:?} {empty:?}");
    }
}
