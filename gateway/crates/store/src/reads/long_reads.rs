//! Connections for reads that may scan many rows. Such a read is interrupted after a timeout, or when it blocks the
//! write-ahead log.
//!
//! SQLite can reset the WAL only when no reader is using it, so an endless read would let it grow until the disk is
//! full.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sqlx::pool::PoolConnection;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{Sqlite, SqlitePool};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::insert_watch::{InsertWatch, InsertWatches};
use super::read_timer::ReadLimit;
use super::snapshot::{ReadJob, ReadLength, Snapshot, SnapshotPool};
use crate::{StoreError, is_in_use, pool_options};

/// Concurrent long reads per pool. Further ones are queued.
const MAX_CONNECTIONS: u32 = 2;
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(10);
/// SQLite VM instructions between two clock checks: well under a millisecond.
const PROGRESS_STEPS: i32 = 1000;

/// Pools of connections whose reads have a time limit. Cheap to clone.
#[derive(Clone)]
pub struct LongReads {
    pool: SqlitePool,
    /// A separate pool for list queries that read in short steps, so that they do not queue behind single long reads.
    step_pool: SqlitePool,
    snapshots: Arc<SnapshotPool>,
    limit: ReadLimit,
    pub(crate) inserts: InsertWatches,
}

impl LongReads {
    pub(crate) fn new(options: SqliteConnectOptions, time_limit: Duration, snapshot_cache_bytes: u64) -> Self {
        let limit = ReadLimit { duration: time_limit, wal_pressure: Arc::default() };
        let snapshots = SnapshotPool::new(options.get_filename().to_owned(), snapshot_cache_bytes, limit.clone());
        let pool = pool_options(MAX_CONNECTIONS).acquire_timeout(ACQUIRE_TIMEOUT);
        let (step_pool, pool) = (pool.clone().connect_lazy_with(options.clone()), pool.connect_lazy_with(options));
        Self { pool, step_pool, snapshots: Arc::new(snapshots), limit, inserts: InsertWatches::default() }
    }

    /// Starts to record which measurements are new.
    #[must_use]
    pub fn watch_inserts(&self) -> InsertWatch {
        self.inserts.watch()
    }

    /// Runs a whole request's read in one [`Snapshot`], on a blocking thread.
    ///
    /// # Errors
    /// The error of `read`, or if no connection becomes free in time.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Snapshot) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        self.spawn_read(ReadLength::Long, read).await
    }

    /// Like [`LongReads::read`], for a short read or for one short step of a long one.
    ///
    /// # Errors
    /// The error of `read`, or if no connection becomes free in time.
    pub async fn read_step<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Snapshot) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        self.spawn_read(ReadLength::Step, read).await
    }

    async fn spawn_read<T: Send + 'static>(
        &self,
        length: ReadLength,
        read: impl FnOnce(&Snapshot) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (sender, mut result) = oneshot::channel();
        let job: ReadJob = Box::new(move |snapshot| {
            let _ = sender.send(read(snapshot));
        });
        self.snapshots.clone().run(length, ACQUIRE_TIMEOUT, job).await?;
        result.try_recv().expect("invariant: the job has run")
    }

    /// Like [`LongReads::read_step`], on the calling thread. It is not queued, so the caller must limit its threads.
    ///
    /// # Errors
    /// The error of `read`, or if the database cannot be opened.
    pub fn read_blocking<T>(&self, read: impl FnOnce(&Snapshot) -> Result<T, StoreError>) -> Result<T, StoreError> {
        let snapshot = self.snapshots.begin(CancellationToken::new())?;
        let result = read(&snapshot);
        self.snapshots.end(snapshot);
        result
    }

    /// Acquires a connection for one request. Its reads fail with [`StoreError::Interrupted`] after
    /// `store.read_seconds`, or earlier if they block the WAL.
    ///
    /// # Errors
    /// `sqlx::Error::PoolTimedOut` if no connection becomes free in time.
    pub async fn begin(&self) -> sqlx::Result<PoolConnection<Sqlite>> {
        self.begin_within(self.limit.duration).await
    }

    /// Like [`LongReads::begin`], for one short step of a list query. The caller must enforce [`LongReads::time_limit`]
    /// across all steps.
    ///
    /// # Errors
    /// `sqlx::Error::PoolTimedOut` if no connection becomes free in time.
    pub async fn begin_step(&self) -> sqlx::Result<PoolConnection<Sqlite>> {
        self.with_timeout(self.step_pool.acquire().await?, self.limit.duration).await
    }

    /// The time limit for one request (`store.read_seconds`).
    #[must_use]
    pub fn time_limit(&self) -> Duration {
        self.limit.duration
    }

    /// Like [`LongReads::begin`], with a custom time limit.
    pub(crate) async fn begin_within(&self, time_limit: Duration) -> sqlx::Result<PoolConnection<Sqlite>> {
        self.with_timeout(self.pool.acquire().await?, time_limit).await
    }

    async fn with_timeout(
        &self,
        mut connection: PoolConnection<Sqlite>,
        time_limit: Duration,
    ) -> sqlx::Result<PoolConnection<Sqlite>> {
        let timer = ReadLimit { duration: time_limit, ..self.limit.clone() }.start();
        connection.lock_handle().await?.set_progress_handler(PROGRESS_STEPS, move || timer.has_time_left());
        Ok(connection)
    }

    /// While set, all but the shortest reads are interrupted.
    pub(crate) fn set_wal_pressure(&self, has_pressure: bool) {
        self.limit.wal_pressure.store(has_pressure, Ordering::Relaxed);
    }

    /// Whether any read is running.
    pub(crate) fn is_in_use(&self) -> bool {
        is_in_use(&self.pool) || is_in_use(&self.step_pool) || self.snapshots.is_in_use()
    }

    /// The database file.
    pub(crate) fn file(&self) -> PathBuf {
        self.pool.connect_options().get_filename().to_owned()
    }

    /// Interrupts running reads and closes the connections.
    pub async fn close(&self) {
        self.set_wal_pressure(true);
        self.pool.close().await;
        self.step_pool.close().await;
        self.snapshots.close().await;
    }
}
