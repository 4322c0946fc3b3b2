//! Checkpoints, which copy the write-ahead log into the database file, and a thread that runs them in the background.
//!
//! SQLite's automatic checkpoints would take about a fifth of the writer's time. Under load, the thread never reaches
//! the end of the log, so the writer copies the last pages itself between two commits. Flushes stay on the writer's
//! thread: moving them only makes the batches smaller.
//!
//! With `store.durability = "second"`, the write connection flushes the log through a separate file descriptor. It
//! cannot rely on checkpoints, because a checkpoint may skip its work and does not report all errors.

use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread::{self, JoinHandle};

use rusqlite::wal::CheckpointMode;
use rusqlite::{Connection, MAIN_DB, OpenFlags};
use tidegate_base::process::fault_points;

use crate::StoreError;

/// A panic of the checkpoint thread is propagated to the writer.
const PANIC_MESSAGE: &str = "a checkpoint panicked";

/// The size of the WAL, in pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WalStatus {
    /// Pages written since the WAL was last restarted.
    pub(crate) pages: u64,
    /// How many of those have been copied into the database file.
    pub(crate) checkpointed: u64,
}

impl WalStatus {
    /// Reads the status without copying pages. This follows each commit, so it avoids the pragma, which SQLite would
    /// parse each time.
    pub(crate) fn query(connection: &Connection) -> Result<Self, StoreError> {
        Ok(Self::from_counts(connection.wal_checkpoint_v2(Some(MAIN_DB), CheckpointMode::NOOP)?))
    }

    /// Runs a passive checkpoint, which copies as many pages as it can without waiting for readers or another
    /// checkpoint.
    pub(crate) fn checkpoint(connection: &Connection) -> Result<Self, StoreError> {
        // Unlike the function, the pragma opens the log of a new connection, and does not fail if it is busy.
        let counts = connection.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |row| Ok((row.get(1)?, row.get(2)?)));
        Ok(Self::from_counts(counts?))
    }

    /// SQLite gives -1 for a count that it does not know.
    fn from_counts((pages, checkpointed): (i32, i32)) -> Self {
        Self { pages: pages.try_into().unwrap_or(0), checkpointed: checkpointed.try_into().unwrap_or(0) }
    }
}

/// Runs checkpoints on a separate thread and connection, concurrently with commits. A checkpoint makes scattered writes
/// to the database file and syncs it, and commits need not wait for that.
///
/// Dropping this waits for a running checkpoint to finish.
pub(crate) struct BackgroundCheckpointer {
    /// `None` only during drop.
    requests: Option<SyncSender<()>>,
    results: Receiver<Result<WalStatus, StoreError>>,
    busy: bool,
    thread: Option<JoinHandle<()>>,
}

impl BackgroundCheckpointer {
    pub(crate) fn spawn(file: &Path) -> Result<Self, StoreError> {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Connection::open_with_flags(file, flags)?;
        let (requests, request_rx) = sync_channel(1);
        let (result_tx, results) = sync_channel(1);
        let work = move || {
            while let Ok(()) = request_rx.recv() {
                fault_points::point("move-log");
                if result_tx.send(WalStatus::checkpoint(&connection)).is_err() {
                    return;
                }
            }
        };
        let thread = thread::Builder::new().name("tidegate-checkpoint".into()).spawn(work);
        let thread = thread.map_err(|error| StoreError::Database(error.into()))?;
        Ok(Self { requests: Some(requests), results, busy: false, thread: Some(thread) })
    }

    /// Starts a checkpoint. The previous one must have finished.
    pub(crate) fn start_checkpoint(&mut self) {
        // Fails only if the thread has panicked, which `is_busy` or `wait` then propagates.
        let _ = self.requests.as_ref().map(|requests| requests.try_send(()));
        self.busy = true;
    }

    /// Whether a checkpoint is running. Returns the error of one that has just finished.
    pub(crate) fn is_busy(&mut self) -> Result<bool, StoreError> {
        match self.busy.then(|| self.results.try_recv()) {
            Some(Ok(result)) => self.finish(result)?,
            Some(Err(TryRecvError::Disconnected)) => panic!("{PANIC_MESSAGE}"),
            Some(Err(TryRecvError::Empty)) | None => {}
        }
        Ok(self.busy)
    }

    /// Waits for the running checkpoint, if any.
    pub(crate) fn wait(&mut self) -> Result<(), StoreError> {
        match self.busy.then(|| self.results.recv()) {
            Some(result) => self.finish(result.expect(PANIC_MESSAGE)),
            None => Ok(()),
        }
    }

    fn finish(&mut self, result: Result<WalStatus, StoreError>) -> Result<(), StoreError> {
        self.busy = false;
        result.map(drop)
    }
}

impl Drop for BackgroundCheckpointer {
    fn drop(&mut self) {
        self.requests = None;
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use bytes::Bytes;
    use tidegate_base::config;

    use super::*;
    use crate::{FILE_NAME, MessageRow, Store, Transaction, WriteConnection, wal_path};

    /// Opens a second connection that sees the log. It runs a query, because SQLite opens the log at the first read.
    fn observer(file: &Path) -> Connection {
        let connection = Connection::open(file).unwrap();
        connection.query_row("SELECT count(*) FROM msg", [], |_| Ok(())).unwrap();
        connection
    }

    async fn write(writer: &mut WriteConnection, ids: std::ops::Range<u64>) {
        let body = Bytes::from(vec![b'x'; 4000]);
        let messages = ids.map(|id| MessageRow { id, topic: 1, slot: 0, body: body.clone(), held: None, record: None });
        writer.commit(&Transaction { messages: messages.collect(), ..Transaction::default() }).await.unwrap();
    }

    #[tokio::test]
    async fn wal_is_checkpointed_and_restarted_under_load() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path(), &config::StoreConfig::default()).await.unwrap();
        let file = dir.path().join(FILE_NAME);
        let observer = observer(&file);
        let (mut restarts, mut last) = (0, WalStatus::query(&observer).unwrap());
        for commit in 0..600 {
            write(&mut store.writer, commit * 10..commit * 10 + 10).await;
            let wal_status = WalStatus::query(&observer).unwrap();
            restarts += u32::from(wal_status.pages < last.pages);
            last = wal_status;
        }
        assert!(restarts >= 3, "restarted {restarts} times");
        // 1500 pages, plus those of the last commit.
        let max_len = std::fs::metadata(wal_path(&file)).unwrap().len();
        assert!(max_len < 7 << 20, "{max_len}");
        drop(observer);
        store.close().await.unwrap();
    }

    #[tokio::test]
    async fn background_checkpoint_copies_all_pages() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path(), &config::StoreConfig::default()).await.unwrap();
        write(&mut store.writer, 0..50).await;
        let file = dir.path().join(FILE_NAME);
        let mut checkpointer = BackgroundCheckpointer::spawn(&file).unwrap();
        assert!(!checkpointer.is_busy().unwrap());
        checkpointer.start_checkpoint();
        checkpointer.wait().unwrap();
        assert!(!checkpointer.is_busy().unwrap());
        let wal_status = WalStatus::query(&observer(&file)).unwrap();
        assert!(wal_status.pages > 50 && wal_status.checkpointed == wal_status.pages, "{wal_status:?}");
        drop(checkpointer);
        store.close().await.unwrap();
    }
}
