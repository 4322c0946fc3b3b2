//! When the write connection checkpoints the WAL, and how it truncates a WAL that exceeds `store.wal_bytes`.

use std::time::Duration;

use tidegate_base::process::fault_points;
use tokio::time::Instant;

use super::WriteConnection;
use crate::wal::checkpoint::WalStatus;
use crate::{BUSY_TIMEOUT, PAGE_BYTES, StoreError, is_in_use};

/// A background checkpoint starts when this many WAL pages have not been checkpointed.
pub(super) const BACKGROUND_CHECKPOINT_PAGES: u64 = 500;
/// The threshold after a commit that mostly rewrites the same few pages, so that a checkpoint has little to copy.
pub(super) const BACKGROUND_CHECKPOINT_PAGES_REWRITTEN: u64 = 1100;
/// At this WAL length, the writer finishes the checkpoint itself between two commits, so that the next commit restarts
/// the WAL.
pub(super) const WAL_RESTART_PAGES: u64 = 1500;
/// A restart costs three flushes, and bulk commits would need one every few commits. They get this length instead.
const WAL_RESTART_PAGES_BULK: u64 = 4000;
/// A bulk commit has at least this many measurements.
pub(super) const BULK_MEASUREMENTS: usize = 100;
/// Delay before retrying a failed checkpoint.
const CHECKPOINT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// This many consecutive checkpoint failures count as a persistent fault.
const PERSISTENT_AFTER_FAILURES: u32 = 3;
/// How long commits wait for the gateway's own reads to release an oversized WAL. A cancelled read can take long to end
/// on a busy CPU. After 10 seconds, the writer would be reported as stuck.
const OWN_READS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long commits wait for another program to release an oversized WAL.
const OTHER_PROGRAM_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay between attempts to truncate the WAL while commits wait.
const TRUNCATE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Delay before retrying a truncating checkpoint that timed out.
const TRUNCATE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

impl WriteConnection {
    /// Checkpoints as needed after a commit, and retries a failed checkpoint. If the caller does not call this, the
    /// next commit does.
    pub async fn maintain_wal(&mut self) {
        self.switch_to_memory_if_frozen();
        if self.overlay.is_degraded() {
            // This lets the log restart, so that it takes little memory. The next commit tries again after an error.
            if self.pending_maintenance.take().is_some() {
                let _ = WalStatus::checkpoint(&self.direct_connection);
            }
            return;
        }
        if self.has_failed_checkpoints() {
            self.checkpoint_if_due(BACKGROUND_CHECKPOINT_PAGES);
        }
        let Some(checkpoint_threshold) = self.pending_maintenance.take() else { return };
        self.checkpoint_if_due(checkpoint_threshold);
        self.enforce_wal_limit().await;
    }

    /// Runs a passive checkpoint, which is also when a vacuumed file shrinks. Returns whether the whole WAL was copied.
    pub fn checkpoint(&mut self) -> Result<bool, StoreError> {
        self.checkpoint_now()?;
        WalStatus::query(&self.direct_connection)
            .map(|wal_status| wal_status.checkpointed == wal_status.pages)
            .map_err(|error| self.record_error(error))
    }

    /// Whether the last checkpoint failed, so that [`WriteConnection::maintain_wal`] should be called even without
    /// commits.
    #[must_use]
    pub fn has_failed_checkpoints(&self) -> bool {
        self.failed_checkpoints > 0
    }

    /// Whether writes to the database file have been failing for several seconds. Commits are still safe in the WAL.
    #[must_use]
    pub fn checkpoints_keep_failing(&self) -> bool {
        self.failed_checkpoints >= PERSISTENT_AFTER_FAILURES
    }

    /// Checkpoints before the WAL gets long. SQLite's automatic checkpoint would instead delay every commit that
    /// crosses its threshold.
    pub(super) fn checkpoint_if_due(&mut self, checkpoint_threshold: u64) {
        if self.next_checkpoint_retry.is_some_and(|next| Instant::now() < next) {
            return;
        }
        if self.has_failed_checkpoints() {
            // Retry synchronously, to learn the outcome.
            let _ = self.checkpoint_now();
        } else if let Err(error) = self.try_checkpoint_if_due(checkpoint_threshold) {
            self.record_checkpoint_failure(error);
        }
    }

    fn try_checkpoint_if_due(&mut self, checkpoint_threshold: u64) -> Result<(), StoreError> {
        let wal_status = WalStatus::query(&self.direct_connection)?;
        if wal_status.pages < BACKGROUND_CHECKPOINT_PAGES {
            // The WAL has restarted, and the load may have ended.
            self.is_writing_bulk = false;
        }
        // On a nearly full disk, checkpoint at once. Other programs could take the space that the checkpoint needs, and
        // if the WAL cannot restart, no deletion can free any.
        let must_drain = self.disk_is_low && wal_status.checkpointed < wal_status.pages;
        if must_drain || wal_status.pages >= self.restart_pages() {
            self.checkpointer.wait()?;
            fault_points::point("end-log");
            self.prepare_checkpoint();
            WalStatus::checkpoint(&self.direct_connection)?;
        } else if wal_status.pages.saturating_sub(wal_status.checkpointed) >= checkpoint_threshold
            && !self.checkpointer.is_busy()?
        {
            self.checkpointer.start_checkpoint();
        }
        Ok(())
    }

    fn restart_pages(&self) -> u64 {
        if !self.is_writing_bulk {
            return WAL_RESTART_PAGES;
        }
        // Stay clear of the limit at which reads are interrupted.
        (self.max_wal_bytes / 2 / PAGE_BYTES).clamp(WAL_RESTART_PAGES, WAL_RESTART_PAGES_BULK)
    }

    /// Frees the space by which the next checkpoint will grow the database file, if the disk lacks it.
    fn prepare_checkpoint(&mut self) {
        if (self.disk_is_low || self.has_failed_checkpoints())
            && let Ok(pages) = self.page_count()
        {
            self.held_reserve.release_for((pages * PAGE_BYTES).saturating_sub(self.database_length()));
        }
    }

    pub(super) fn checkpoint_now(&mut self) -> Result<(), StoreError> {
        self.prepare_checkpoint();
        let result = self.checkpointer.wait().and_then(|()| WalStatus::checkpoint(&self.direct_connection));
        result.map_err(|error| self.record_checkpoint_failure(error))?;
        if std::mem::take(&mut self.failed_checkpoints) > 0 {
            tracing::info!("checkpoints of the write-ahead log succeed again");
        }
        self.next_checkpoint_retry = None;
        Ok(())
    }

    fn record_checkpoint_failure(&mut self, error: StoreError) -> StoreError {
        if !self.has_failed_checkpoints() {
            tracing::warn!(%error, cause = ?error, "cannot checkpoint the write-ahead log; retrying");
        }
        self.failed_checkpoints = self.failed_checkpoints.saturating_add(1);
        self.next_checkpoint_retry = Some(Instant::now() + CHECKPOINT_RETRY_INTERVAL);
        self.record_error(error)
    }

    /// Truncates a WAL that readers have caused to exceed `store.wal_bytes`, interrupting long reads if necessary.
    async fn enforce_wal_limit(&mut self) {
        let now = Instant::now();
        let must_wait = self.has_failed_checkpoints() || self.next_truncate.is_some_and(|next| now < next);
        if must_wait || self.wal_length() <= self.max_wal_bytes {
            return;
        }
        // After a timeout, another program is probably reading, even if the gateway's own reads never pause.
        let timeout = if self.next_truncate.is_some() { OTHER_PROGRAM_TIMEOUT } else { OWN_READS_TIMEOUT };
        self.long_reads.set_wal_pressure(true);
        let truncated = self.truncate_wal(timeout).await;
        self.long_reads.set_wal_pressure(false);
        self.next_truncate = match truncated {
            Ok(true) => None,
            Ok(false) => {
                tracing::warn!(
                    "the write-ahead log is longer than store.wal_bytes, and a reader or another checkpoint prevents \
                     truncating it"
                );
                Some(Instant::now() + TRUNCATE_RETRY_INTERVAL)
            }
            Err(error) => {
                self.record_checkpoint_failure(error);
                None
            }
        };
    }

    /// Returns false if the WAL is still in use after `timeout`, or if another program is using it.
    ///
    /// This polls, because SQLite's busy handler waits for one reader's lock slot to become free. If the next read
    /// takes the same slot, the handler keeps waiting, although that read is no obstacle to the checkpoint.
    async fn truncate_wal(&mut self, timeout: Duration) -> Result<bool, StoreError> {
        self.checkpointer.wait().map_err(|error| self.record_error(error))?;
        let deadline = Instant::now() + timeout;
        let mut blocked_by_others = Duration::ZERO;
        loop {
            let has_own_reads = is_in_use(&self.readers) || self.long_reads.is_in_use();
            if self.try_truncate_wal().await? {
                return Ok(true);
            }
            if !has_own_reads {
                blocked_by_others += TRUNCATE_POLL_INTERVAL;
            }
            let now = Instant::now();
            if now >= deadline || blocked_by_others >= OTHER_PROGRAM_TIMEOUT {
                return Ok(false);
            }
            if self.flush_due().is_some_and(|due| due <= now) {
                self.flush();
            }
            tokio::time::sleep(TRUNCATE_POLL_INTERVAL).await;
        }
    }

    /// Copies as much of the WAL as readers allow, and truncates it if none of them needs it. Never waits for a lock.
    async fn try_truncate_wal(&mut self) -> Result<bool, StoreError> {
        self.execute("PRAGMA busy_timeout = 0".to_owned()).await?;
        let row = sqlx::query_as("PRAGMA wal_checkpoint(TRUNCATE)").fetch_one(&mut self.connection).await;
        self.execute(format!("PRAGMA busy_timeout = {}", BUSY_TIMEOUT.as_millis())).await?;
        let (busy, _, _): (bool, i64, i64) = row.map_err(|error| self.record_error(error))?;
        Ok(!busy)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::ops::Range;
    use std::sync::mpsc;
    use std::thread;

    use bytes::Bytes;
    use sqlx::Connection as _;
    use tempfile::TempDir;
    use tidegate_base::config;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::{FILE_NAME, MessageRow, Snapshot, Store, Transaction};

    const WAL_BYTES: u64 = 8 << 20;
    const QUERY: &str = "SELECT count(*) FROM meta";
    /// Longer than the writer waits for another program.
    const STALL: Duration = Duration::from_secs(1);

    /// Opens a store whose WAL has a commit that is not checkpointed, as under load.
    async fn open() -> (TempDir, Store) {
        let dir = TempDir::new().unwrap();
        let config = config::StoreConfig { wal_bytes: WAL_BYTES, ..config::StoreConfig::default() };
        let mut store = Store::open(dir.path(), &config).await.unwrap();
        write_pages(&mut store.writer, 0..1).await;
        (dir, store)
    }

    async fn write_pages(writer: &mut WriteConnection, ids: Range<u64>) {
        let body = Bytes::from(vec![b'x'; 4000]);
        let messages = ids.map(|id| MessageRow { id, topic: 1, slot: 0, body: body.clone(), held: None, record: None });
        writer.commit(&Transaction { messages: messages.collect(), ..Transaction::default() }).await.unwrap();
    }

    async fn exceed_wal_limit(writer: &mut WriteConnection) {
        write_pages(writer, 1..2200).await;
        assert!(writer.wal_length() > WAL_BYTES);
    }

    /// SQLite takes a transaction's read lock at its first query.
    fn take_read_lock(connection: &rusqlite::Connection) {
        connection.query_row(QUERY, [], |row| row.get::<_, i64>(0)).unwrap();
    }

    #[tokio::test]
    async fn wal_is_truncated_although_reads_follow_each_other_without_a_pause() {
        let (_dir, mut store) = open().await;
        let stop = CancellationToken::new();
        let (started, has_started) = mpsc::channel();
        let reader = thread::spawn({
            let (long_reads, stop) = (store.long_reads.clone(), stop.clone());
            move || {
                let read = |snapshot: &Snapshot| -> Result<(), StoreError> {
                    take_read_lock(snapshot);
                    started.send(()).unwrap();
                    while snapshot.check_time().is_ok() && !stop.is_cancelled() {
                        thread::sleep(Duration::from_millis(1));
                    }
                    Ok(())
                };
                while !stop.is_cancelled() {
                    long_reads.read_blocking(read).unwrap();
                }
            }
        });
        has_started.recv().unwrap();
        exceed_wal_limit(&mut store.writer).await;
        store.writer.maintain_wal().await;
        stop.cancel();
        reader.join().unwrap();
        assert_eq!(store.writer.wal_length(), 0);
    }

    #[tokio::test]
    async fn writer_waits_for_a_stalled_snapshot() {
        let (_dir, mut store) = open().await;
        let (started, has_started) = mpsc::channel();
        let long_reads = store.long_reads.clone();
        let reader = thread::spawn(move || {
            long_reads.read_blocking(|snapshot| {
                take_read_lock(snapshot);
                started.send(()).unwrap();
                while snapshot.check_time().is_ok() {
                    thread::sleep(Duration::from_millis(1));
                }
                thread::sleep(STALL);
                Ok(())
            })
        });
        has_started.recv().unwrap();
        exceed_wal_limit(&mut store.writer).await;
        store.writer.maintain_wal().await;
        assert_eq!(store.writer.wal_length(), 0);
        reader.join().unwrap().unwrap();
    }

    #[tokio::test]
    async fn writer_waits_for_a_stalled_connection_of_each_pool() {
        for pool in ["short", "long", "step"] {
            let (_dir, mut store) = open().await;
            let acquired = match pool {
                "short" => store.readers.acquire().await,
                "long" => store.long_reads.begin().await,
                _ => store.long_reads.begin_step().await,
            };
            let mut connection = acquired.unwrap();
            let mut transaction = connection.begin().await.unwrap();
            sqlx::query(QUERY).execute(&mut *transaction).await.unwrap();
            exceed_wal_limit(&mut store.writer).await;
            let end_read = async {
                tokio::time::sleep(STALL).await;
                transaction.rollback().await.unwrap();
            };
            tokio::join!(store.writer.maintain_wal(), end_read);
            assert_eq!(store.writer.wal_length(), 0, "{pool}");
        }
    }

    #[tokio::test]
    async fn commits_continue_while_another_program_reads() {
        let (dir, mut store) = open().await;
        let other = rusqlite::Connection::open(dir.path().join(FILE_NAME)).unwrap();
        other.execute_batch("BEGIN").unwrap();
        take_read_lock(&other);
        exceed_wal_limit(&mut store.writer).await;
        write_pages(&mut store.writer, 3000..3001).await;
        assert!(store.writer.wal_length() > WAL_BYTES);

        drop(other);
        assert!(store.writer.next_truncate.is_some(), "a retry is scheduled");
        store.writer.next_truncate = Some(Instant::now());
        store.writer.maintain_wal().await;
        assert_eq!(store.writer.wal_length(), 0);
    }
}
