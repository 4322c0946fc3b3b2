//! The write connection: commits transactions, and enforces the limits on database size and free disk space.

mod degraded_mode;
mod wal_maintenance;

use std::fs::File;
use std::io::{Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use sqlx::sqlite::SqliteConnection;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, SqlitePool};
use tidegate_base::config;
use tidegate_base::config::Durability;
use tidegate_base::process::fault_points;
use tokio::time::Instant;

use self::wal_maintenance::{
    BACKGROUND_CHECKPOINT_PAGES, BACKGROUND_CHECKPOINT_PAGES_REWRITTEN, BULK_MEASUREMENTS, WAL_RESTART_PAGES,
};
use super::audit_rows;
use crate::disk_space::{
    HeldReserve, SpaceRequest, StoreFill, available_bytes_for_file, create_start_reserve, file_len,
};
use crate::measurements::index::MeasurementIndexer;
use crate::measurements::series::SeriesCache;
use crate::measurements::unsaved::UnsavedMeasurements;
use crate::measurements::value_feed::ValueFeed;
use crate::reads::message_scan::{self, MessageSummary};
use crate::wal::checkpoint::{BackgroundCheckpointer, WalStatus};
use crate::wal::format::FRAME_BYTES;
use crate::wal::unclean_stop::CLEAR_RUNNING;
use crate::{
    BUSY_TIMEOUT, DiskOverlay, FILE_NAME, LongReads, PAGE_BYTES, StoreError, Transaction, WriteEffect, wal_path,
};

/// Extra pages that a full store may use, so that deletions and acknowledgements can free space.
const FULL_STORE_RESERVE_PAGES: u64 = 1024;
/// The part of that reserve that audit entries may use.
const AUDIT_RESERVE_PAGES: u64 = FULL_STORE_RESERVE_PAGES / 4;
/// Free pages that a vacuum leaves in the file for future messages.
const MIN_FREE_PAGES: u64 = 1024;
/// Pages released for one [`SpaceRequest::Vacuum`]. Other commits wait for it.
const REQUESTED_VACUUM_PAGES: u64 = 1024;
/// Pages to vacuum after warming up the WAL.
const WARM_UP_PAGES: u64 = WAL_RESTART_PAGES + 200;
/// With `store.durability = "second"`, a power cut loses at most this interval plus the duration of the flush.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
const STATEMENT_CACHE_CAPACITY: usize = 64;

/// The only connection that writes to the database.
///
/// With `store.durability = "commit"`, every commit is flushed (WAL with `synchronous=FULL`). Otherwise commits are
/// flushed together once a second.
///
/// sqlx needs two thread switches per statement, which costs more than the statements of a commit themselves. So
/// commits use the same SQLite handle directly through rusqlite, on the writer's thread.
pub struct WriteConnection {
    /// Declared before `connection`, so that its statements are dropped before the handle is closed.
    direct_connection: rusqlite::Connection,
    connection: SqliteConnection,
    directory: PathBuf,
    overlay: Arc<DiskOverlay>,
    /// For measuring the log and the free space. `None` in the degraded mode, where neither limits a commit.
    wal: Option<File>,
    max_wal_bytes: u64,
    reserve_bytes: u64,
    held_reserve: HeldReserve,
    max_commit_delay: Duration,
    /// `store.max_bytes` in pages, or the file's size at startup if that was larger.
    max_pages: u64,
    /// See [`SpaceRequest::KeepFree`].
    kept_free_pages: u64,
    /// Free disk space is close to `reserve_bytes`.
    disk_is_low: bool,
    readers: SqlitePool,
    long_reads: LongReads,
    indexer: MeasurementIndexer,
    series: SeriesCache,
    unsaved: UnsavedMeasurements,
    feed: ValueFeed,
    checkpointer: BackgroundCheckpointer,
    /// Set by a commit until `maintain_wal` has run: the number of pages, not yet checkpointed, that starts a
    /// checkpoint.
    pending_maintenance: Option<u64>,
    /// Whether the WAL holds a commit with at least [`BULK_MEASUREMENTS`], not counting its first pages.
    is_writing_bulk: bool,
    /// Earliest retry after a failed checkpoint.
    next_checkpoint_retry: Option<Instant>,
    /// Consecutive failed checkpoints.
    failed_checkpoints: u32,
    /// Earliest retry of truncating an oversized WAL.
    next_truncate: Option<Instant>,
    periodic_flush: Option<PeriodicFlush>,
    waits_for_locks: bool,
    /// Since when the disk has refused every commit.
    refused_since: Option<Instant>,
}

/// State of the once-a-second flush.
struct PeriodicFlush {
    /// The time of the oldest unflushed commit.
    unflushed_since: Option<Instant>,
}

impl WriteConnection {
    pub(crate) async fn new(
        mut connection: SqliteConnection,
        directory: &Path,
        config: &config::StoreConfig,
        overlay: Arc<DiskOverlay>,
        readers: SqlitePool,
        long_reads: LongReads,
    ) -> Result<Self, StoreError> {
        let file = directory.join(FILE_NAME);
        // The file is missing if SQLite could not switch to WAL mode, which all commits rely on.
        let wal = (!overlay.is_degraded()).then(|| File::open(wal_path(&file))).transpose();
        let wal = wal.map_err(|error| StoreError::Database(error.into()))?;
        let periodic_flush = match config.durability {
            Durability::Commit => {
                overlay.rely_on_flushed_commits();
                None
            }
            Durability::Second => Some(PeriodicFlush { unflushed_since: None }),
        };
        let handle = connection.lock_handle().await?.as_raw_handle();
        #[allow(unsafe_code, reason = "the only way to commit without a thread switch per statement")]
        // SAFETY: the handle stays open for as long as `connection` exists, which is dropped after `direct_connection`.
        // The connection is in serialized mode, in which SQLite lets any thread use it at any time.
        let direct_connection = unsafe { rusqlite::Connection::from_handle(handle.as_ptr()) }?;
        direct_connection.set_prepared_statement_cache_capacity(STATEMENT_CACHE_CAPACITY);
        let mut writer = Self {
            indexer: MeasurementIndexer::load(&direct_connection)?,
            series: SeriesCache::default(),
            unsaved: UnsavedMeasurements::default(),
            feed: ValueFeed::default(),
            direct_connection,
            connection,
            held_reserve: HeldReserve::new(directory, config.reserve_bytes),
            directory: directory.to_owned(),
            overlay,
            wal,
            max_wal_bytes: config.wal_bytes,
            reserve_bytes: config.reserve_bytes,
            max_commit_delay: Duration::from_millis(config.max_commit_delay_ms),
            max_pages: config.max_bytes / PAGE_BYTES,
            kept_free_pages: 0,
            disk_is_low: false,
            readers,
            long_reads,
            checkpointer: BackgroundCheckpointer::spawn(&file)?,
            pending_maintenance: None,
            is_writing_bulk: false,
            next_checkpoint_retry: None,
            failed_checkpoints: 0,
            next_truncate: None,
            periodic_flush,
            waits_for_locks: true,
            refused_since: None,
        };
        writer.apply_size_limit().await?;
        // The writes made at startup must not depend on the WAL; see `wal/unclean_stop.rs`. On a full disk that is
        // unavoidable, so errors are ignored. A failed flush has entered the degraded mode.
        let _ = writer.checkpoint_now();
        writer.measure_free_space(0);
        Ok(writer)
    }

    /// Enforces `store.max_bytes`, which a migration may have exceeded. An oversized file is vacuumed first, because
    /// the reserve for deletions starts at the end of the file.
    async fn apply_size_limit(&mut self) -> Result<(), StoreError> {
        self.vacuum_excess().await?;
        self.max_pages = self.max_pages.max(self.page_count()?);
        self.limit_pages(self.max_pages).await
    }

    async fn vacuum_excess(&mut self) -> Result<(), StoreError> {
        let excess = self.page_count()?.saturating_sub(self.max_pages);
        if excess > 0 {
            self.execute(format!("PRAGMA incremental_vacuum({excess})")).await?;
        }
        Ok(())
    }

    /// Commits all rows of `transaction` atomically, blocking the thread. It leaves [`WriteConnection::maintain_wal`]
    /// for later, so that callers get their replies first.
    ///
    /// Not cancel safe: dropping the future would leave the transaction open.
    pub async fn commit(&mut self, transaction: &Transaction) -> Result<(), StoreError> {
        if transaction.changes_history && self.unsaved.must_precede_history_change() {
            // A full store must still delete. The numbers then stay in memory.
            let _ = self.save_current_numbers().await;
        }
        self.commit_rows(transaction).await?;
        if transaction.extra_reserve_bytes > 0 && transaction.effect == WriteEffect::Frees {
            // Release the freed pages of the reserve before new data takes them. An error does not undo the commit.
            let _ = self.return_reserve().await;
        }
        Ok(())
    }

    async fn return_reserve(&mut self) -> Result<(), StoreError> {
        self.vacuum_excess().await?;
        self.limit_pages(self.max_pages).await
    }

    async fn commit_rows(&mut self, transaction: &Transaction) -> Result<(), StoreError> {
        if transaction.is_empty() {
            return Ok(());
        }
        self.maintain_wal().await;
        // The maintenance itself may have found a fault.
        self.switch_to_memory_if_frozen();
        if self.overlay.is_degraded() && !transaction.may_stay_in_memory {
            return Err(self.overlay.refusal());
        }
        let grows = transaction.effect == WriteEffect::Grows;
        if grows && self.is_wal_full() {
            return Err(StoreError::Unwritable("the write-ahead log has reached store.wal_bytes".into()));
        }
        if grows && !self.has_space_for(transaction)? {
            self.checkpoint_if_due(BACKGROUND_CHECKPOINT_PAGES);
            return Err(StoreError::Full);
        }
        fault_points::point("before-commit");
        if fault_points::commits_fail() {
            return Err(StoreError::Unwritable("failure injected by TIDEGATE_FAULT_SWITCHES".into()));
        }
        let wal_writes = self.overlay.wal_writes();
        let committed = if grows {
            self.try_commit(transaction).await
        } else if transaction.statements.iter().any(|statement| statement.sql == audit_rows::INSERT) {
            self.commit_with_optional_audit(transaction).await
        } else {
            self.commit_using_reserve(transaction, FULL_STORE_RESERVE_PAGES).await
        };
        self.track_refusals(transaction.effect, wal_writes, &committed);
        committed?;
        fault_points::point("after-commit");
        self.indexer.add(transaction.measurements.len());
        self.unsaved.record(&transaction.measurements);
        self.feed.offer_measurements(&transaction.measurements);
        self.is_writing_bulk |= transaction.measurements.len() >= BULK_MEASUREMENTS;
        if let Some(periodic_flush) = &mut self.periodic_flush {
            periodic_flush.unflushed_since.get_or_insert_with(Instant::now);
        }
        let checkpoint_threshold = if transaction.rewrites_same_pages() {
            BACKGROUND_CHECKPOINT_PAGES_REWRITTEN
        } else {
            BACKGROUND_CHECKPOINT_PAGES
        };
        self.pending_maintenance = Some(checkpoint_threshold);
        Ok(())
    }

    /// Leaves out the audit entries if they would use up the space that deletions need.
    async fn commit_with_optional_audit(&mut self, transaction: &Transaction) -> Result<(), StoreError> {
        let result = self.commit_using_reserve(transaction, AUDIT_RESERVE_PAGES).await;
        if !matches!(result, Err(StoreError::Full)) {
            return result;
        }
        let mut essential = transaction.clone();
        essential.statements.retain(|statement| statement.sql != audit_rows::INSERT);
        self.commit_using_reserve(&essential, FULL_STORE_RESERVE_PAGES).await?;
        audit_rows::report_lost(&transaction.statements);
        Ok(())
    }

    /// Commits a transaction that a full store must not refuse.
    async fn commit_using_reserve(&mut self, transaction: &Transaction, reserve_pages: u64) -> Result<(), StoreError> {
        let available = self.measure_free_space(transaction.max_disk_bytes());
        let mut max_pages = self.max_pages + reserve_pages + transaction.extra_reserve_bytes / PAGE_BYTES;
        if let Some(available) = available.filter(|_| self.disk_is_low) {
            // Pages that no checkpoint can write would keep the WAL from restarting, and so block all later commits.
            max_pages = max_pages.min((self.database_length() + available) / PAGE_BYTES);
        }
        if max_pages >= self.max_pages {
            let result = self.try_commit(transaction).await;
            if !matches!(result, Err(StoreError::Full)) {
                return result;
            }
        }
        self.limit_pages(max_pages).await?;
        let mut result = self.try_commit(transaction).await;
        if matches!(result, Err(StoreError::Full)) && self.disk_is_low {
            // The WAL may be out of space. A checkpoint lets it restart, and the reserve lets it grow.
            let _ = self.checkpoint_now();
            self.held_reserve.release_for(transaction.max_disk_bytes().saturating_sub(self.wal_length()));
            result = self.try_commit(transaction).await;
        }
        self.limit_pages(self.max_pages).await?;
        result
    }

    async fn try_commit(&mut self, transaction: &Transaction) -> Result<(), StoreError> {
        let new_series = self.series.record(&transaction.measurements);
        let must_index = self.indexer.must_index(transaction.measurements.len());
        self.long_reads.inserts.set_in_flight(transaction.measurements.iter().map(|row| row.id).min());
        let for_unsaved = self.unsaved.statements_for(&transaction.measurements);
        let committed = transaction.run(&self.direct_connection, &new_series, must_index, &for_unsaved);
        let committed = committed.map_err(|error| self.record_error(error));
        self.long_reads.inserts.set_in_flight(None);
        if committed.is_err() {
            self.roll_back().await;
        }
        if (committed.is_err() && !new_series.is_empty()) || transaction.invalidates_series {
            self.series = SeriesCache::default();
        }
        self.set_wait_for_locks(!matches!(committed, Err(StoreError::Locked)));
        committed
    }

    /// Only the first commit waits for another process's lock. Later ones fail at once until it is released, so that
    /// their timeouts do not add up.
    fn set_wait_for_locks(&mut self, wait: bool) {
        if self.waits_for_locks != wait {
            self.waits_for_locks = wait;
            // Fails only if the connection is closed.
            let _ = self.direct_connection.busy_timeout(if wait { BUSY_TIMEOUT } else { Duration::ZERO });
        }
    }

    /// Whether the write lock is available, that is, not held by another process.
    pub async fn can_lock(&mut self) -> bool {
        self.execute("BEGIN IMMEDIATE; ROLLBACK".to_owned()).await.is_ok()
    }

    /// The measurements whose numbers this connection has not saved yet, and the feed of those that it commits.
    #[must_use]
    pub fn live_values(&self) -> (UnsavedMeasurements, ValueFeed) {
        (self.unsaved.clone(), self.feed.clone())
    }

    async fn save_current_numbers(&mut self) -> Result<(), StoreError> {
        let Some(save) = self.unsaved.begin_save() else { return Ok(()) };
        for transaction in save {
            self.commit_rows(&Transaction { may_stay_in_memory: true, ..transaction }).await?;
        }
        self.unsaved.finish_save();
        Ok(())
    }

    /// The value of `store.max_commit_delay_ms`.
    #[must_use]
    pub fn max_commit_delay(&self) -> Duration {
        self.max_commit_delay
    }

    /// For reads during startup, before anything else uses the connection.
    pub fn connection(&mut self) -> &mut SqliteConnection {
        &mut self.connection
    }

    /// The directory of the database.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Visits all queued messages in the order of their ids. This blocks, so it is only for the start.
    pub fn scan_messages(&self, visit: impl FnMut(MessageSummary)) -> Result<(), StoreError> {
        let sql = "SELECT (SELECT min(id) FROM msg), (SELECT max(id) FROM msg)";
        let ids: (Option<i64>, Option<i64>) = self.direct_connection.query_row(sql, [], |row| row.try_into())?;
        let (Some(first), Some(last)) = ids else { return Ok(()) };
        message_scan::scan(&self.long_reads, first.cast_unsigned(), last.cast_unsigned(), visit)
    }

    /// Tells whether the store is in the degraded mode.
    #[must_use]
    pub fn overlay(&self) -> &Arc<DiskOverlay> {
        &self.overlay
    }

    /// Saves the current numbers, and moves measurements into the index by source, if too many are pending; see
    /// `measurements/`.
    pub async fn index_measurements(&mut self) -> Result<(), StoreError> {
        if self.unsaved.is_save_due() {
            self.save_current_numbers().await?;
        }
        while self.indexer.needs_move() && !self.overlay.is_degraded() {
            fault_points::point("place");
            let transaction =
                self.indexer.next_move(&self.direct_connection).map_err(|error| self.record_error(error))?;
            self.commit(&transaction).await?;
            self.indexer.recount(&self.direct_connection).map_err(|error| self.record_error(error))?;
        }
        Ok(())
    }

    /// Releases up to `pages` free pages from the end of the file, if much of it is free. Returns whether it did.
    pub async fn vacuum_step(&mut self, pages: u64) -> Result<bool, StoreError> {
        let total = self.page_count()?;
        let free = self.free_pages()?.saturating_sub(self.kept_free_pages);
        if free <= MIN_FREE_PAGES || free <= total / 4 || self.overlay.is_degraded() {
            return Ok(false);
        }
        fault_points::point("vacuum");
        self.execute(format!("PRAGMA incremental_vacuum({})", pages.min(free - MIN_FREE_PAGES))).await?;
        self.pending_maintenance = Some(BACKGROUND_CHECKPOINT_PAGES);
        Ok(true)
    }

    /// Returns whether the request is complete. Otherwise the caller repeats it.
    pub async fn manage_space(&mut self, request: SpaceRequest) -> Result<bool, StoreError> {
        self.maintain_wal().await;
        if self.overlay.is_degraded() {
            return Err(self.overlay.refusal());
        }
        match request {
            SpaceRequest::KeepFree(bytes) => {
                self.kept_free_pages = bytes / PAGE_BYTES;
                // Pages of the reserve are never kept: new data would fill them, and leave no reserve for next time.
                self.return_reserve().await?;
                Ok(true)
            }
            SpaceRequest::Vacuum => {
                let is_last = self.free_pages()? <= REQUESTED_VACUUM_PAGES;
                fault_points::point("vacuum");
                self.execute(format!("PRAGMA incremental_vacuum({REQUESTED_VACUUM_PAGES})")).await?;
                self.pending_maintenance = Some(BACKGROUND_CHECKPOINT_PAGES);
                Ok(is_last)
            }
            SpaceRequest::Checkpoint => self.checkpoint(),
        }
    }

    /// When [`WriteConnection::flush`] is due.
    #[must_use]
    pub fn flush_due(&self) -> Option<Instant> {
        Some(self.periodic_flush.as_ref()?.unflushed_since? + FLUSH_INTERVAL)
    }

    /// Flushes the commits that have been written but not yet synced. A failure enters the degraded mode, which keeps
    /// these commits in memory.
    pub fn flush(&mut self) {
        if let Some(periodic_flush) = &mut self.periodic_flush {
            periodic_flush.unflushed_since = None;
            let _ = self.overlay.flush_wal();
        }
    }

    /// Grows the WAL once, so that later commits overwrite it in place. While the file grows, each commit also waits
    /// for the file system's journal. The filler pages are freed before the checkpoint, so they never reach the
    /// database file.
    pub async fn warm_up(&mut self) -> Result<(), StoreError> {
        let target_len = WAL_RESTART_PAGES * FRAME_BYTES;
        let free_space =
            self.available_bytes().map_or(u64::MAX, |available| available.saturating_sub(self.reserve_bytes));
        if self.wal_length() >= target_len || free_space < 2 * target_len || self.overlay.is_degraded() {
            return Ok(());
        }
        let warmed = self
            .execute(format!(
                "BEGIN IMMEDIATE; CREATE TABLE warm_up(b BLOB);
                 INSERT INTO warm_up
                 WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 96) \
                   SELECT zeroblob(65536) FROM n;
                 DROP TABLE warm_up; COMMIT; PRAGMA incremental_vacuum({WARM_UP_PAGES}); PRAGMA wal_checkpoint(RESTART);
                 PRAGMA shrink_memory",
            ))
            .await;
        if warmed.is_err() {
            self.roll_back().await;
        }
        warmed
    }

    /// Checkpoints the WAL and closes the database.
    pub async fn close(mut self) -> Result<(), StoreError> {
        // After an error, the next start reads the measurements again.
        let _ = self.save_current_numbers().await;
        self.switch_to_memory_if_frozen();
        let Self { direct_connection, mut connection, checkpointer, directory, overlay, wal, .. } = self;
        drop((direct_connection, checkpointer, wal));
        // In the degraded mode the marker stays, so that the next start treats this run as a crash.
        if !overlay.is_degraded()
            && let Err(error) = connection.execute(CLEAR_RUNNING).await
        {
            tracing::warn!(%error, "the stop could not be recorded; the next start will treat it as a crash");
        }
        let (busy, _, _): (bool, i64, i64) =
            sqlx::query_as("PRAGMA wal_checkpoint(TRUNCATE)").fetch_one(&mut connection).await?;
        if busy {
            tracing::warn!(
                "another program is reading the database, so the write-ahead log is kept until the next start"
            );
        }
        connection.close().await?;
        if !overlay.is_degraded() {
            create_start_reserve(&directory);
        }
        Ok(())
    }

    async fn roll_back(&mut self) {
        // Fails harmlessly if SQLite has already rolled back.
        let _ = self.connection.execute("ROLLBACK").await;
    }

    async fn execute(&mut self, sql: String) -> Result<(), StoreError> {
        let result = self.connection.execute(AssertSqlSafe(sql)).await;
        result.map(drop).map_err(|error| self.record_error(error))
    }

    async fn limit_pages(&mut self, pages: u64) -> Result<(), StoreError> {
        self.execute(format!("PRAGMA max_page_count = {pages}")).await
    }

    /// Whether all limits leave space for a commit of ordinary size.
    pub fn has_headroom(&mut self) -> bool {
        let small = Transaction::default();
        !self.overlay.is_degraded()
            && !self.is_wal_full()
            && self.measure_fill().is_ok_and(|fill| fill.used_bytes + small.max_disk_bytes() <= fill.max_bytes)
            && self.has_space_for(&small).unwrap_or(false)
    }

    fn is_wal_full(&self) -> bool {
        self.checkpoints_keep_failing() && self.wal_length() > self.max_wal_bytes
    }

    /// Whether the disk has space for the transaction on top of the reserve for deletions.
    ///
    /// Each page needs space twice: in the WAL, and in the database file after a checkpoint. Growth that is still
    /// pending from the WAL counts as used. Otherwise the checkpoint would run out of space, and so would every later
    /// write.
    fn has_space_for(&mut self, transaction: &Transaction) -> Result<bool, StoreError> {
        let max_bytes = transaction.max_disk_bytes();
        // If the free space is unknown, rely on SQLite's own error.
        let Some(available) = self.measure_free_space(max_bytes) else { return Ok(true) };
        if !self.disk_is_low {
            return Ok(true);
        }
        let wal_len = self.wal_length();
        let (total, free) = (self.page_count()? * PAGE_BYTES, self.free_pages()? * PAGE_BYTES);
        let wal_status = WalStatus::query(&self.direct_connection)?;
        // A fully checkpointed WAL restarts from its beginning.
        let written = if wal_status.checkpointed < wal_status.pages { wal_status.pages * FRAME_BYTES } else { 0 };
        let growth = max_bytes.saturating_sub(free) + max_bytes.saturating_sub(wal_len.saturating_sub(written));
        let pending_growth = total.saturating_sub(self.database_length());
        Ok(growth == 0 || available >= self.reserve_bytes + pending_growth + growth)
    }

    /// The free disk space, including the part that the gateway holds.
    fn available_bytes(&self) -> Option<u64> {
        Some(available_bytes_for_file(self.wal.as_ref()?).ok()? + self.held_reserve.bytes())
    }

    /// Returns [`WriteConnection::available_bytes`], and decides whether that is low for a commit of `max_bytes`.
    fn measure_free_space(&mut self, max_bytes: u64) -> Option<u64> {
        let available = self.available_bytes()?;
        // Without a query, assume the worst case: that every WAL page will grow the file.
        self.disk_is_low = available < self.reserve_bytes + self.wal_length() + 2 * max_bytes;
        if available >= self.reserve_bytes {
            self.held_reserve.refill();
        }
        Some(available)
    }

    fn database_length(&self) -> u64 {
        file_len(&self.directory.join(FILE_NAME))
    }

    /// Avoids `stat`: once a file's timestamps have been read, Linux updates them on the next write, which can make the
    /// flush 25 % slower.
    fn wal_length(&self) -> u64 {
        self.wal.as_ref().and_then(|mut wal| wal.seek(SeekFrom::End(0)).ok()).unwrap_or(0)
    }

    /// Measures the database without a call to the file system.
    pub fn measure_fill(&self) -> Result<StoreFill, StoreError> {
        let used_pages = self.page_count()?.saturating_sub(self.free_pages()?);
        Ok(StoreFill { used_bytes: used_pages * PAGE_BYTES, max_bytes: self.max_pages * PAGE_BYTES })
    }

    /// The size at which the database leaves only the reserve on its disk. `u64::MAX` if that is unknown.
    #[must_use]
    pub fn disk_capacity(&self) -> u64 {
        let (Ok(pages), Some(available)) = (self.page_count(), self.available_bytes()) else { return u64::MAX };
        (pages * PAGE_BYTES).saturating_add(available.saturating_sub(self.reserve_bytes))
    }

    fn page_count(&self) -> Result<u64, StoreError> {
        self.query_pragma("PRAGMA page_count")
    }

    fn free_pages(&self) -> Result<u64, StoreError> {
        self.query_pragma("PRAGMA freelist_count")
    }

    fn query_pragma(&self, pragma: &str) -> Result<u64, StoreError> {
        let number: i64 = self.direct_connection.prepare_cached(pragma)?.query_row([], |row| row.get(0))?;
        Ok(number.cast_unsigned())
    }
}
