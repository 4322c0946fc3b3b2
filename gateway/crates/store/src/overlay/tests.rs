#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;
use tidegate_base::config::{Durability, StoreConfig};

use super::memory_file::MemoryFile;
use super::{DiskFault, DiskOverlay};
use crate::wal::checkpoint::WalStatus;
use crate::{FILE_NAME, Statement, Store, StoreError, Transaction, Value, WriteEffect, check, wal_path_in};

async fn set(store: &mut Store, key: &str, may_stay_in_memory: bool) -> Result<(), StoreError> {
    let values = vec![Value::Text(format!("test-{key}"))];
    let statements = vec![Statement { sql: "INSERT OR REPLACE INTO meta(k, v) VALUES (?, random())", values }];
    let effect = WriteEffect::Bookkeeping;
    store.writer.commit(&Transaction { effect, may_stay_in_memory, statements, ..Transaction::default() }).await
}

async fn keys(store: &Store) -> Vec<String> {
    let sql = "SELECT substr(k, 6) FROM meta WHERE k GLOB 'test-*' ORDER BY k";
    sqlx::query_scalar(sql).fetch_all(&store.readers).await.unwrap()
}

fn files(dir: &Path) -> [Option<Vec<u8>>; 2] {
    [dir.join(FILE_NAME), wal_path_in(dir)].map(|path| fs::read(path).ok())
}

/// Uses a degraded store that has the key `before`, and closes it.
async fn use_in_memory(mut store: Store, dir: &Path) -> Arc<DiskOverlay> {
    let on_disk = files(dir);
    assert!(matches!(set(&mut store, "refused", false).await, Err(StoreError::Unwritable(_) | StoreError::Full)));
    // More than the limit of the log in memory, which must therefore be reused.
    for _ in 0..4_000 {
        set(&mut store, "during", true).await.unwrap();
    }
    assert_eq!(keys(&store).await, ["before", "during"]);
    let overlay = store.overlay.clone();
    store.close().await.unwrap();
    assert!(files(dir) == on_disk, "the files have changed");
    overlay
}

async fn keys_after_reopening(dir: &Path) -> Vec<String> {
    let store = Store::open(dir, &StoreConfig::default()).await.unwrap();
    assert_eq!(store.data_loss, None);
    let keys = keys(&store).await;
    store.close().await.unwrap();
    assert_eq!(check(&dir.join(FILE_NAME)).await.unwrap().findings, [""; 0]);
    keys
}

#[tokio::test]
async fn commits_in_memory_reach_the_disk_only_with_the_write_back() {
    for (durability, writes_back) in
        [(Durability::Commit, true), (Durability::Second, true), (Durability::Commit, false)]
    {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path(), &StoreConfig { durability, ..StoreConfig::default() }).await.unwrap();
        set(&mut store, "before", false).await.unwrap();
        store.overlay.degrade(DiskFault::Unwritable);
        let overlay = use_in_memory(store, dir.path()).await;
        if writes_back {
            overlay.probe_disk().unwrap();
            overlay.write_back().unwrap();
        }
        drop(overlay);
        let expected: &[&str] = if writes_back { &["before", "during"] } else { &["before"] };
        assert_eq!(keys_after_reopening(dir.path()).await, expected);
    }
}

// A full btrfs does this.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_refused_write_to_the_mapped_index_enters_the_degraded_mode() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = Store::open(dir.path(), &StoreConfig::default()).await.unwrap();
    set(&mut store, "before", false).await.unwrap();
    // It stays open, because closing it would release SQLite's locks.
    let index = fs::File::open(dir.path().join("tidegate.db-shm")).unwrap();
    let read_header = || {
        let mut header = [0; 136];
        std::os::unix::fs::FileExt::read_exact_at(&index, &mut header, 0).unwrap();
        (header, index.metadata().unwrap().len())
    };
    let on_disk = read_header();

    store.overlay.shared_index.simulate_refused_write();
    assert_eq!(keys(&store).await, ["before"]);
    assert_eq!(store.overlay.fault(), Some(DiskFault::Unwritable));
    // A second thread has faulted at the same time, and gets its signal after a commit.
    set(&mut store, "during", true).await.unwrap();
    store.overlay.shared_index.simulate_refused_write();
    assert_eq!(keys(&store).await, ["before", "during"]);
    // This needs a second region of the index.
    for sql in ["INSERT INTO msg(id, topic, slot, ts, body) VALUES (1, 1, 0, 0, zeroblob(17 << 20))", "DELETE FROM msg"]
    {
        let statements = vec![Statement { sql, values: Vec::new() }];
        let effect = WriteEffect::Bookkeeping;
        let transaction = Transaction { effect, may_stay_in_memory: true, statements, ..Transaction::default() };
        store.writer.commit(&transaction).await.unwrap();
    }

    let overlay = use_in_memory(store, dir.path()).await;
    assert_eq!(read_header(), on_disk);
    overlay.write_back().unwrap();
    drop(overlay);
    assert_eq!(keys_after_reopening(dir.path()).await, ["before", "during"]);
}

#[tokio::test]
async fn a_checkpoint_flushes_the_log_unless_the_commits_have() {
    for (durability, must_flush) in [(Durability::Commit, false), (Durability::Second, true)] {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path(), &StoreConfig { durability, ..StoreConfig::default() }).await.unwrap();
        let checkpointer = rusqlite::Connection::open(dir.path().join(FILE_NAME)).unwrap();
        set(&mut store, "first", false).await.unwrap();
        WalStatus::checkpoint(&checkpointer).unwrap();
        set(&mut store, "second", false).await.unwrap();

        // Linux refuses to flush this device, so each attempt shows as an error.
        store.overlay.wal.content.lock().disk = Some(Arc::new(fs::File::open("/dev/null").unwrap()));
        assert_eq!(WalStatus::checkpoint(&checkpointer).is_err(), must_flush);
        assert!(set(&mut store, "third", false).await.is_err());
    }
}

#[tokio::test]
async fn a_database_opens_in_the_degraded_mode_with_and_without_a_log() {
    for has_log in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path(), &StoreConfig::default()).await.unwrap();
        set(&mut store, "before", false).await.unwrap();
        if has_log {
            // This leaves the files as a kill would.
            store.overlay.degrade(DiskFault::Unwritable);
        }
        store.close().await.unwrap();
        assert_eq!(wal_path_in(dir.path()).exists(), has_log);
        let store = Store::open_degraded(dir.path(), &StoreConfig::default(), DiskFault::Full).await.unwrap();
        use_in_memory(store, dir.path()).await.write_back().unwrap();
        assert_eq!(keys_after_reopening(dir.path()).await, ["before", "during"]);
    }
}

// After a failed flush, Linux may drop the pages, and the disk then has its old content.
#[tokio::test]
async fn unflushed_commits_survive_the_loss_of_their_pages() {
    let dir = tempfile::tempdir().unwrap();
    let config = StoreConfig { durability: Durability::Second, ..StoreConfig::default() };
    let mut store = Store::open(dir.path(), &config).await.unwrap();
    let flushed = fs::read(wal_path_in(dir.path())).unwrap();
    set(&mut store, "before", false).await.unwrap();
    store.overlay.degrade(DiskFault::Unresponsive);
    fs::write(wal_path_in(dir.path()), flushed).unwrap();
    use_in_memory(store, dir.path()).await.write_back().unwrap();
    assert_eq!(keys_after_reopening(dir.path()).await, ["before", "during"]);
}

#[tokio::test]
async fn a_database_that_another_program_has_changed_is_not_written_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = Store::open(dir.path(), &StoreConfig::default()).await.unwrap();
    set(&mut store, "before", false).await.unwrap();
    store.overlay.degrade(DiskFault::Unwritable);
    let overlay = use_in_memory(store, dir.path()).await;
    overlay.probe_disk().unwrap();
    fs::write(wal_path_in(dir.path()), "").unwrap();
    assert_eq!(overlay.write_back().unwrap_err().to_string(), "another program has changed the database");
}

#[test]
fn memory_is_limited() {
    let mut file = MemoryFile::new(8_192);
    file.write(&[1; 8_192], 0).unwrap();
    assert_eq!(file.write(&[1], 8_192).unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    file.write(&[2; 4_096], 0).unwrap();
}

proptest! {
    #[test]
    fn a_memory_file_behaves_like_a_file(
        disk_len in 0..20_000usize,
        steps in prop::collection::vec((any::<bool>(), 0..20_000usize, 1..9_000usize), 0..12),
    ) {
        let mut model: Vec<u8> = (0..disk_len).map(|index| (index % 251) as u8).collect();
        let disk = tempfile::NamedTempFile::new().unwrap();
        fs::write(&disk, &model).unwrap();
        let mut file = MemoryFile::new(1 << 20);
        file.disk = Some(Arc::new(disk.reopen().unwrap()));
        file.freeze();
        let file = parking_lot::Mutex::new(file);
        for (value, (truncates, offset, bytes)) in (1..).zip(steps) {
            if truncates {
                file.lock().truncate(offset as u64);
                model.resize(offset, 0);
            } else {
                file.lock().write(&vec![value; bytes], offset as u64).unwrap();
                model.resize(model.len().max(offset + bytes), 0);
                model[offset..offset + bytes].fill(value);
            }
            let start = bytes.min(model.len());
            let mut buffer = vec![0xff; model.len() - start + 1];
            prop_assert!(!MemoryFile::read(&file, &mut buffer, start as u64).unwrap());
            prop_assert!(buffer == [&model[start..], &[0]].concat());
        }
    }
}
