//! Synchronous reads whose statements all see the same commit.
//!
//! Sealing moves measurements from rows to chunks, so a reader must see both tables at one instant. It also decodes
//! chunks between its statements, which would stall an async worker. So the whole read is a closure on a blocking
//! thread, and a cancelled request cannot leave a transaction open.

use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::{Connection, OpenFlags};
use tidegate_base::process::background::give_way;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::read_timer::{ReadLimit, ReadTimer};
use crate::{BUSY_TIMEOUT, StoreError, cache_size_pragma};

/// Concurrent reads of each [`ReadLength`]. Further ones are queued.
const MAX_LONG_READS: u32 = 2;
const MAX_STEPS: u32 = 4;
const STATEMENT_CACHE_CAPACITY: usize = 64;

/// A read-only connection inside a transaction.
pub struct Snapshot {
    connection: Connection,
    timer: ReadTimer,
    abandoned: CancellationToken,
    /// See [`SnapshotPool::open_snapshots`].
    _open: Arc<()>,
}

impl Snapshot {
    /// Statements are not interrupted, so call this for each row or chunk, and do not let SQL skip over many rows.
    ///
    /// # Errors
    /// [`StoreError::Interrupted`] if the read has used up its time, or if nobody waits for its result any more.
    pub fn check_time(&self) -> Result<(), StoreError> {
        give_way();
        if self.timer.has_time_left() && !self.abandoned.is_cancelled() { Ok(()) } else { Err(StoreError::Interrupted) }
    }
}

impl Deref for Snapshot {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}

/// Short steps have their own queue, so that they do not wait behind long reads.
#[derive(Clone, Copy)]
pub(crate) enum ReadLength {
    Long,
    Step,
}

/// Boxed, so that the code that spawns it is compiled only once.
pub(crate) type ReadJob = Box<dyn FnOnce(&Snapshot) + Send>;

pub(crate) struct SnapshotPool {
    file: PathBuf,
    cache_bytes: u64,
    limit: ReadLimit,
    long_reads: Arc<Semaphore>,
    steps: Arc<Semaphore>,
    /// Each open snapshot holds a clone.
    open_snapshots: Arc<()>,
    /// `None` once the pool is closed.
    idle: Mutex<Option<Vec<Connection>>>,
}

impl SnapshotPool {
    pub(crate) fn new(file: PathBuf, cache_bytes: u64, limit: ReadLimit) -> Self {
        Self {
            file,
            cache_bytes,
            limit,
            long_reads: Arc::new(Semaphore::new(MAX_LONG_READS as usize)),
            steps: Arc::new(Semaphore::new(MAX_STEPS as usize)),
            open_snapshots: Arc::new(()),
            idle: Mutex::new(Some(Vec::new())),
        }
    }

    /// Queues for at most `timeout`, and then runs `job` on a blocking thread.
    pub(crate) async fn run(
        self: Arc<Self>,
        length: ReadLength,
        timeout: Duration,
        job: ReadJob,
    ) -> Result<(), StoreError> {
        let queue = match length {
            ReadLength::Long => self.long_reads.clone(),
            ReadLength::Step => self.steps.clone(),
        };
        let acquired = tokio::time::timeout(timeout, queue.acquire_owned()).await;
        let permit = acquired.map_err(|_| sqlx::Error::PoolTimedOut)?.map_err(|_| sqlx::Error::PoolClosed)?;
        let abandoned = CancellationToken::new();
        let _cancel_on_drop = abandoned.clone().drop_guard();
        let thread = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            let snapshot = self.begin(abandoned)?;
            job(&snapshot);
            self.end(snapshot);
            Ok(())
        });
        match thread.await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(sqlx::Error::PoolClosed.into()),
        }
    }

    pub(crate) fn begin(&self, abandoned: CancellationToken) -> Result<Snapshot, StoreError> {
        let idle = self.idle.lock().as_mut().ok_or(sqlx::Error::PoolClosed)?.pop();
        let connection = idle.map_or_else(|| self.connect(), Ok)?;
        connection.prepare_cached("BEGIN")?.execute([])?;
        Ok(Snapshot { connection, timer: self.limit.start(), abandoned, _open: self.open_snapshots.clone() })
    }

    /// Ends the transaction, and keeps the connection if that succeeds.
    pub(crate) fn end(&self, snapshot: Snapshot) {
        let connection = snapshot.connection;
        let has_ended = connection.prepare_cached("ROLLBACK").and_then(|mut rollback| rollback.execute([])).is_ok();
        if has_ended && let Some(idle) = self.idle.lock().as_mut() {
            idle.push(connection);
        }
    }

    pub(crate) fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.open_snapshots) > 1
    }

    fn connect(&self) -> rusqlite::Result<Connection> {
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Connection::open_with_flags(&self.file, flags)?;
        connection.busy_timeout(BUSY_TIMEOUT)?;
        connection.set_prepared_statement_cache_capacity(STATEMENT_CACHE_CAPACITY);
        let cache_size = cache_size_pragma(self.cache_bytes);
        connection.execute_batch(&format!("PRAGMA cache_size = {cache_size}; PRAGMA temp_store = MEMORY"))?;
        Ok(connection)
    }

    /// Refuses new reads, and waits until the running ones have closed their connections.
    pub(crate) async fn close(&self) {
        *self.idle.lock() = None;
        let _long_reads = self.long_reads.acquire_many(MAX_LONG_READS).await;
        let _steps = self.steps.acquire_many(MAX_STEPS).await;
    }
}
