//! The writer's work between commits: retries, cleanup, indexing, vacuum and checkpoints.

use std::time::Duration;

use tidegate_base::process::fault_points;
use tidegate_store::{Statement, StoreError, Transaction, WriteEffect};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{CommitLoop, RETRY_INTERVAL};
use crate::writer::WriterCommand;
use crate::writer::change::WriteError;

/// How long the writer must be idle before it warms up the WAL or vacuums.
const MAINTENANCE_IDLE_TIME: Duration = Duration::from_millis(200);

/// How long the writer must be idle before each commit that only deletes messages.
const CLEANUP_IDLE_TIME: Duration = Duration::from_millis(20);

/// How often a busy writer checks whether the store is nearly full, or has free pages to release.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Pages released per step. A busy writer's step takes about a millisecond; an idle writer takes larger ones.
const BUSY_VACUUM_PAGES: u64 = 64;

const IDLE_VACUUM_PAGES: u64 = 256;

const MAX_IDLE_VACUUM_STEPS: usize = 64;

/// Delay after maintenance has failed.
const MAINTENANCE_BACKOFF: Duration = Duration::from_secs(10);

/// Pending maintenance of the database files.
pub(in crate::writer) struct MaintenanceState {
    /// The WAL has been grown to its working size.
    wal_warmed_up: bool,
    /// All free pages worth releasing have been released since the last commit.
    vacuumed: bool,
    /// Pages were released, but the file only shrinks after a complete checkpoint.
    needs_checkpoint: bool,
    /// Earliest time for the next vacuum or cleanup.
    next_run_at: Instant,
    /// Earliest retry of measurement indexing.
    next_indexing_at: Instant,
    /// Earliest check whether a store that rejects writes has recovered.
    next_probe_at: Instant,
}

impl MaintenanceState {
    pub(in crate::writer) fn new() -> Self {
        let now = Instant::now();
        Self {
            wal_warmed_up: false,
            vacuumed: false,
            needs_checkpoint: true,
            next_run_at: now,
            next_indexing_at: now,
            next_probe_at: now,
        }
    }

    pub(super) fn postpone_probe(&mut self) {
        self.next_probe_at = Instant::now() + RETRY_INTERVAL;
    }

    pub(super) fn record_commit(&mut self) {
        self.vacuumed = false;
    }
}

/// Writes a page, and changes nothing. SQLite would skip an update to the same value.
fn probe_transaction() -> Transaction {
    let updates =
        ["UPDATE meta SET v = v + 1 WHERE k = 'object_id'", "UPDATE meta SET v = v - 1 WHERE k = 'object_id'"];
    let statements = updates.map(|sql| Statement { sql, values: Vec::new() }).into();
    Transaction { effect: WriteEffect::Bookkeeping, may_stay_in_memory: true, statements, ..Transaction::default() }
}

impl CommitLoop {
    /// Waits for a command, and runs maintenance in the meantime. Returns `None` in the same cases as
    /// [`CommitLoop::collect`].
    pub(super) async fn wait_for_command(&mut self) -> Option<WriterCommand> {
        loop {
            self.maintain_wal().await;
            self.health.mark_idle();
            let now = Instant::now();
            if let Some(deadline) = self.delayed_acks.deadline(self.max_delay) {
                // Commit acknowledgements before any maintenance, which could otherwise expire an acknowledged message.
                let until = self.write_connection.flush_due().map_or(deadline, |due| due.min(deadline));
                // With a steady flow, acknowledgements are always waiting, and would postpone the warm-up for ever.
                let idle_at = now + MAINTENANCE_IDLE_TIME;
                let warms_up = !self.maintenance.wal_warmed_up && idle_at < until;
                let until = if warms_up { idle_at } else { until };
                if now < until
                    && let Ok(Some(command)) = timeout_at(until, self.queue.recv()).await
                {
                    return Some(command);
                }
                // A flush for the acknowledgements alone would hold up the messages that are about to arrive.
                while let Some(until) = self.gathering.writer_waits_until(0, Instant::now()) {
                    match timeout_at(until, self.queue.recv()).await {
                        Ok(None) => break,
                        Ok(command) => return command,
                        Err(_) => {}
                    }
                }
                self.commit_delayed_acks().await;
                self.run_busy_maintenance().await;
                if warms_up {
                    self.run_idle_maintenance().await;
                }
                continue;
            }
            let maintenance = (!self.maintenance.wal_warmed_up || !self.maintenance.vacuumed)
                .then(|| self.maintenance.next_run_at.max(now + MAINTENANCE_IDLE_TIME));
            let cleanup = self
                .ledger
                .next_cleanup_in()
                .map(|until_cleanup| self.maintenance.next_run_at.max(now + until_cleanup.max(CLEANUP_IDLE_TIME)));
            let failed_acks = (!self.failed_acks.is_empty()).then_some(self.ack_retry_at);
            let probe = self.needs_probe().then_some(self.maintenance.next_probe_at);
            let checkpoint = self.write_connection.has_failed_checkpoints().then(|| now + RETRY_INTERVAL);
            let deadlines = [
                maintenance,
                cleanup,
                failed_acks,
                probe,
                checkpoint,
                self.state_pool.save_due(),
                self.losses.save_due(),
                self.write_connection.flush_due(),
            ];
            let next = deadlines.into_iter().flatten().min();
            tokio::select! {
                biased;
                command = self.queue.recv() => return command,
                () = sleep_until(next.unwrap_or(now)), if next.is_some() => {}
                () = self.losses.wait_for_unsaved() => continue,
            }
            let now = Instant::now();
            self.health.mark_busy(now);
            let failed_acks = self.take_due_acks();
            if !failed_acks.is_empty() {
                self.commit(failed_acks).await;
            } else if self.state_pool.save_due().is_some_and(|due| due <= now) {
                self.save_states().await;
            } else if self.write_connection.flush_due().is_some_and(|due| due <= now) {
                self.write_connection.flush();
            } else if self.losses.save_due().is_some_and(|due| due <= now) {
                // The error has been logged, and the save is due again later.
                let _ = self.try_commit(&[]).await;
            } else if probe.is_some_and(|due| due <= now) {
                self.probe_store().await;
            } else if cleanup.is_some_and(|due| due <= now) {
                let deleted = self.try_commit(&[]).await;
                self.warn_on_error(deleted.map(drop), "cannot delete unneeded messages");
                self.trim_topics().await;
            } else if maintenance.is_some_and(|due| due <= now) {
                self.run_idle_maintenance().await;
            }
        }
    }

    /// Frees space in the full topics that refill from history. After an error, their next messages cause another try.
    pub(super) async fn trim_topics(&mut self) {
        let trimmed = match self.ledger.stage_trimming(&mut self.write_connection).await {
            Ok(None) => return,
            Ok(Some(staged)) => {
                fault_points::point("trim-staged");
                self.commit_staged(staged, &[], 0).await
            }
            Err(error) => Err(error),
        };
        self.warn_on_error(trimmed, "cannot free space in a full queue");
    }

    /// A gateway that is not ready may get no requests, and rules then act from memory. So no commit might reveal that
    /// the store has recovered.
    fn needs_probe(&self) -> bool {
        !self.health.accepts_growth() && self.health.store_error().is_some() && !self.health.is_degraded()
    }

    async fn probe_store(&mut self) {
        let error = self.health.store_error();
        let is_writable = match error {
            Some(WriteError::Locked) => self.write_connection.can_lock().await,
            // `maintain_wal` notices the end of this cause, which refuses only writes that add data.
            Some(WriteError::Unwritable) if self.write_connection.checkpoints_keep_failing() => false,
            Some(WriteError::Unwritable) => self.write_connection.commit(&probe_transaction()).await.is_ok(),
            Some(WriteError::StoreFull) if self.write_connection.is_disk_refusing() => {
                self.write_connection.commit(&probe_transaction()).await.is_ok()
            }
            _ => true,
        };
        if is_writable {
            self.health.set_accepts_growth(self.write_connection.has_headroom());
            self.record_success(false);
        }
        self.maintenance.postpone_probe();
    }

    async fn maintain_wal(&mut self) {
        self.write_connection.maintain_wal().await;
        if self.health.set_checkpoints_fail(self.write_connection.checkpoints_keep_failing()) {
            // Producers may have been refused because the WAL was too long.
            self.record_success(false);
        }
    }

    /// Maintenance that runs between commits, in small steps, even if the writer is never idle.
    pub(super) async fn run_busy_maintenance(&mut self) {
        self.maintain_wal().await;
        if self.write_connection.flush_due().is_some_and(|due| due <= Instant::now()) {
            self.write_connection.flush();
        }
        if self.maintenance.next_indexing_at <= Instant::now() {
            let indexed = self.write_connection.index_measurements().await;
            if indexed.is_err() {
                self.maintenance.next_indexing_at = Instant::now() + MAINTENANCE_BACKOFF;
            }
            // A full store is already logged when producers are refused.
            let indexed = if matches!(indexed, Err(StoreError::Full)) { Ok(()) } else { indexed };
            self.warn_on_error(indexed, "cannot index measurements, or save their current numbers");
        }
        if self.maintenance.next_run_at <= Instant::now() {
            self.maintenance.next_run_at = Instant::now() + SPACE_CHECK_INTERVAL;
            if !self.write_connection.has_headroom() {
                self.health.set_accepts_growth(false);
            }
            let vacuumed = self
                .write_connection
                .vacuum_step(BUSY_VACUUM_PAGES)
                .await
                .map(|vacuumed| self.maintenance.needs_checkpoint |= vacuumed);
            self.warn_on_error(vacuumed, "cannot release free pages of the database");
        }
    }

    /// Maintenance for an idle writer: grows the WAL once, then shrinks the database file until there is little left to
    /// gain.
    async fn run_idle_maintenance(&mut self) {
        if !self.maintenance.wal_warmed_up {
            self.maintenance.wal_warmed_up = true;
            let warmed = self.write_connection.warm_up().await;
            self.warn_on_error(warmed, "cannot warm up the write-ahead log");
            return self.checkpoint();
        }
        let mut has_vacuumed = false;
        for _ in 0..MAX_IDLE_VACUUM_STEPS {
            match self.write_connection.vacuum_step(IDLE_VACUUM_PAGES).await {
                Ok(true) => {
                    has_vacuumed = true;
                    self.maintenance.needs_checkpoint = true;
                    if !self.queue.is_empty() {
                        break;
                    }
                }
                Ok(false) if !self.maintenance.needs_checkpoint => {
                    self.maintenance.vacuumed = true;
                    return;
                }
                Ok(false) => break,
                Err(error) => return self.warn_on_error(Err(error), "cannot release free pages of the database"),
            }
        }
        if has_vacuumed {
            fault_points::point("vacuum-checkpoint");
        }
        self.checkpoint();
    }

    fn checkpoint(&mut self) {
        let checkpointed =
            self.write_connection.checkpoint().map(|is_complete| self.maintenance.needs_checkpoint = !is_complete);
        self.warn_on_error(checkpointed, "cannot checkpoint the write-ahead log");
    }

    fn warn_on_error(&mut self, result: Result<(), StoreError>, message: &'static str) {
        if let Err(error) = result {
            self.maintenance.next_run_at = Instant::now() + MAINTENANCE_BACKOFF;
            tracing::warn!(%error, cause = ?error, "{message}");
        }
    }
}
