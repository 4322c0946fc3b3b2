//! Connections for reads that may scan many rows. Such a read is interrupted after a timeout, or when it blocks the
//! write-ahead log.
//!
//! SQLite can reset the WAL only when no reader is using it, so an endless read would let it grow until the disk is
//! full.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use sqlx::pool::PoolConnection;
use sqlx::sqlite::{SqliteConnectOptions, SqlitePoolOptions};
use sqlx::{Sqlite, SqlitePool};

use crate::base::fault_points;

/// Concurrent long reads per pool. Further ones are queued.
const MAX_CONNECTIONS: u32 = 2;
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for reads while the writer is waiting to reset the WAL.
const WAL_PRESSURE_TIMEOUT: Duration = Duration::from_millis(100);
/// SQLite VM instructions between two clock checks: well under a millisecond.
const PROGRESS_STEPS: i32 = 1000;

/// Pools of connections whose reads have a time limit. Cheap to clone.
#[derive(Clone)]
pub struct LongReads {
    pool: SqlitePool,
    /// A separate pool for list queries that read in short steps, so that they do not queue behind single long reads.
    step_pool: SqlitePool,
    time_limit: Duration,
    /// Set while the writer is waiting for readers to finish.
    wal_pressure: Arc<AtomicBool>,
}

impl LongReads {
    pub(super) fn new(options: SqliteConnectOptions, time_limit: Duration) -> Self {
        let pool = SqlitePoolOptions::new()
            .max_connections(MAX_CONNECTIONS)
            .min_connections(0)
            .acquire_timeout(ACQUIRE_TIMEOUT);
        let (step_pool, pool) = (pool.clone().connect_lazy_with(options.clone()), pool.connect_lazy_with(options));
        Self { pool, step_pool, time_limit, wal_pressure: Arc::default() }
    }

    /// Acquires a connection for one request. Its reads fail with [`super::StoreError::Interrupted`] after
    /// `store.read_seconds`, or earlier if they block the WAL.
    ///
    /// # Errors
    /// `sqlx::Error::PoolTimedOut` if no connection becomes free in time.
    pub async fn begin(&self) -> sqlx::Result<PoolConnection<Sqlite>> {
        self.begin_within(self.time_limit).await
    }

    /// Like [`LongReads::begin`], for one short step of a list query. The caller must enforce [`LongReads::time_limit`]
    /// across all steps.
    ///
    /// # Errors
    /// `sqlx::Error::PoolTimedOut` if no connection becomes free in time.
    pub async fn begin_step(&self) -> sqlx::Result<PoolConnection<Sqlite>> {
        self.with_timeout(self.step_pool.acquire().await?, self.time_limit).await
    }

    /// The time limit for one request (`store.read_seconds`).
    #[must_use]
    pub fn time_limit(&self) -> Duration {
        self.time_limit
    }

    /// Like [`LongReads::begin`], with a custom time limit.
    pub(super) async fn begin_within(&self, time_limit: Duration) -> sqlx::Result<PoolConnection<Sqlite>> {
        self.with_timeout(self.pool.acquire().await?, time_limit).await
    }

    async fn with_timeout(
        &self,
        mut connection: PoolConnection<Sqlite>,
        time_limit: Duration,
    ) -> sqlx::Result<PoolConnection<Sqlite>> {
        let (started, wal_pressure) = (Instant::now(), self.wal_pressure.clone());
        connection.lock_handle().await?.set_progress_handler(PROGRESS_STEPS, move || {
            fault_points::point("long-read");
            let allowed =
                if wal_pressure.load(Ordering::Relaxed) { WAL_PRESSURE_TIMEOUT.min(time_limit) } else { time_limit };
            started.elapsed() < allowed
        });
        Ok(connection)
    }

    /// While set, reads are interrupted once they have run for [`WAL_PRESSURE_TIMEOUT`].
    pub(super) fn set_wal_pressure(&self, has_pressure: bool) {
        self.wal_pressure.store(has_pressure, Ordering::Relaxed);
    }

    /// The database file.
    pub(super) fn file(&self) -> PathBuf {
        self.pool.connect_options().get_filename().to_owned()
    }

    /// Interrupts running reads and closes the connections.
    pub async fn close(&self) {
        self.set_wal_pressure(true);
        self.pool.close().await;
        self.step_pool.close().await;
    }
}
