//! Checkpoints, which copy the write-ahead log into the database file, and a thread that runs them in the background.

use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread::{self, JoinHandle};

use nix::errno::Errno;
use rusqlite::{Connection, OpenFlags, Row};

use super::StoreError;
use crate::base::fault_points;

/// A panic of the checkpoint thread is propagated to the writer.
const PANICKED: &str = "a checkpoint panicked";

/// The size of the WAL, in pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Log {
    /// Pages written since the WAL was last restarted.
    pub(super) pages: u64,
    /// How many of those have been copied into the database file.
    pub(super) moved: u64,
}

impl Log {
    pub(super) fn of(connection: &Connection) -> Result<Self, StoreError> {
        Self::told(connection, "PRAGMA wal_checkpoint(NOOP)")
    }

    /// Runs a passive checkpoint, which copies as many pages as it can without waiting for readers or another
    /// checkpoint.
    pub(super) fn checkpoint(connection: &Connection) -> Result<Self, StoreError> {
        Self::told(connection, "PRAGMA wal_checkpoint(PASSIVE)")
    }

    fn told(connection: &Connection, sql: &str) -> Result<Self, StoreError> {
        let log = |row: &Row<'_>| Ok(Self { pages: pages(row, 1)?, moved: pages(row, 2)? });
        let told = connection.prepare_cached(sql).and_then(|mut statement| statement.query_row([], log));
        told.map_err(|error| match error.into() {
            // A checkpoint starts by syncing the WAL. If that fails because the disk has become read-only, nothing is
            // lost: the WAL keeps its contents.
            StoreError::DiskFailed(text) if system_error(connection) == Errno::EROFS => {
                StoreError::Unwritable(text.into())
            }
            error => error,
        })
    }
}

/// The `errno` of SQLite's last failed system call.
fn system_error(connection: &Connection) -> Errno {
    #[allow(unsafe_code, reason = "rusqlite does not expose the errno")]
    // SAFETY: the handle is open for as long as the connection exists.
    let code = unsafe { rusqlite::ffi::sqlite3_system_errno(connection.handle()) };
    Errno::from_raw(code)
}

fn pages(row: &Row<'_>, column: usize) -> rusqlite::Result<u64> {
    Ok(row.get::<_, i64>(column)?.max(0).cast_unsigned())
}

/// Runs checkpoints on a separate thread and connection, concurrently with commits. A checkpoint makes scattered writes
/// to the database file and syncs it, and commits need not wait for that.
///
/// Dropping this waits for a running checkpoint to finish.
pub(super) struct Mover {
    /// `None` only during drop.
    orders: Option<SyncSender<()>>,
    done: Receiver<Result<Log, StoreError>>,
    busy: bool,
    thread: Option<JoinHandle<()>>,
}

impl Mover {
    pub(super) fn start(file: &Path) -> Result<Self, StoreError> {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Connection::open_with_flags(file, flags)?;
        let (orders, inbox) = sync_channel(1);
        let (outbox, done) = sync_channel(1);
        let work = move || {
            while let Ok(()) = inbox.recv() {
                fault_points::point("move-log");
                if outbox.send(Log::checkpoint(&connection)).is_err() {
                    return;
                }
            }
        };
        let thread = thread::Builder::new().name("tidegate-checkpoint".into()).spawn(work);
        let thread = thread.map_err(|error| StoreError::Database(error.into()))?;
        Ok(Self { orders: Some(orders), done, busy: false, thread: Some(thread) })
    }

    /// Starts a checkpoint. The previous one must have finished.
    pub(super) fn begin(&mut self) {
        // Fails only if the thread has panicked, which `is_busy` or `wait` then propagates.
        let _ = self.orders.as_ref().map(|orders| orders.try_send(()));
        self.busy = true;
    }

    /// Whether a checkpoint is running. Returns the error of one that has just finished.
    pub(super) fn is_busy(&mut self) -> Result<bool, StoreError> {
        match self.busy.then(|| self.done.try_recv()) {
            Some(Ok(moved)) => self.ended(moved)?,
            Some(Err(TryRecvError::Disconnected)) => panic!("{PANICKED}"),
            Some(Err(TryRecvError::Empty)) | None => {}
        }
        Ok(self.busy)
    }

    /// Waits for the running checkpoint, if any.
    pub(super) fn wait(&mut self) -> Result<(), StoreError> {
        match self.busy.then(|| self.done.recv()) {
            Some(moved) => self.ended(moved.expect(PANICKED)),
            None => Ok(()),
        }
    }

    fn ended(&mut self, moved: Result<Log, StoreError>) -> Result<(), StoreError> {
        self.busy = false;
        moved.map(drop)
    }
}

impl Drop for Mover {
    fn drop(&mut self) {
        self.orders = None;
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use bytes::Bytes;

    use super::*;
    use crate::base::config;
    use crate::store::{FILE_NAME, MessageRow, Store, Transaction, Writing, wal_of};

    async fn write(writing: &mut Writing, ids: std::ops::Range<u64>) {
        let body = Bytes::from(vec![b'x'; 4000]);
        let messages = ids.map(|id| MessageRow { id, topic: 1, slot: 0, body: body.clone(), held: None });
        writing.commit(&Transaction { messages: messages.collect(), ..Transaction::default() }).await.unwrap();
    }

    #[tokio::test]
    async fn the_log_is_moved_and_begun_anew_while_commits_go_on() {
        let place = tempfile::tempdir().unwrap();
        let mut store = Store::open(place.path(), &config::StoreConfig::default()).await.unwrap();
        let file = place.path().join(FILE_NAME);
        let look = Connection::open(&file).unwrap();
        let (mut anew, mut last) = (0, Log::of(&look).unwrap());
        for commit in 0..600 {
            write(&mut store.writer, commit * 10..commit * 10 + 10).await;
            let log = Log::of(&look).unwrap();
            anew += u32::from(log.pages < last.pages);
            last = log;
        }
        assert!(anew >= 3, "restarted {anew} times");
        // 1500 pages, plus those of the last commit.
        let longest = std::fs::metadata(wal_of(&file)).unwrap().len();
        assert!(longest < 7 << 20, "{longest}");
        drop(look);
        store.close().await.unwrap();
    }

    #[tokio::test]
    async fn a_checkpoint_beside_moves_all_there_is() {
        let place = tempfile::tempdir().unwrap();
        let mut store = Store::open(place.path(), &config::StoreConfig::default()).await.unwrap();
        write(&mut store.writer, 0..50).await;
        let file = place.path().join(FILE_NAME);
        let mut mover = Mover::start(&file).unwrap();
        assert!(!mover.is_busy().unwrap());
        mover.begin();
        mover.wait().unwrap();
        assert!(!mover.is_busy().unwrap());
        let log = Log::of(&Connection::open(&file).unwrap()).unwrap();
        assert!(log.pages > 50 && log.moved == log.pages, "{log:?}");
        drop(mover);
        store.close().await.unwrap();
    }
}
