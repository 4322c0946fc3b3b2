//! The writer's thread. It commits the queued commands in batches, and maintains the database files between commits.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, timeout_at};

use super::change::{AttachError, Change, WriteError};
use super::delayed_acks::DelayedAcks;
use super::health::WriterHealth;
use super::{AckBatch, CommitReply, ConsumerLimits, WriterCommand};
use crate::base::clock::Clock;
use crate::base::telemetry::{commits_failed, counters};
use crate::base::{fault_points, memory};
use crate::engine::backlog::{
    AttachRequest, ConsumerConnection, FullTopics, Ledger, QuotaExceeded, StageError, StagedBatch, Topic,
};
use crate::store::{Statement, StoreError, Transaction, WriteConnection, WriteEffect};

/// Limit on commands per commit.
pub(super) const MAX_BATCH_COMMANDS: usize = 1024;

/// A batch stops collecting once its bodies reach this size.
pub(super) const MAX_BATCH_BYTES: usize = 4 << 20;

/// A batch with this many commands or bytes skips `store.max_commit_delay_ms`, since a larger one would save few page
/// writes.
pub(super) const SKIP_DELAY_COMMANDS: usize = 256;

pub(super) const SKIP_DELAY_BYTES: usize = 64 << 10;

/// How long the writer must be idle before it warms up the WAL or vacuums.
pub(super) const MAINTENANCE_IDLE_TIME: Duration = Duration::from_millis(200);

/// How long the writer must be idle before each commit that only deletes messages.
pub(super) const CLEANUP_IDLE_TIME: Duration = Duration::from_millis(20);

/// Interval for retrying failed acknowledgements and checkpoints, and for checking whether another process still locks
/// the database.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How often a busy writer checks whether the file has free pages to release.
pub(super) const VACUUM_INTERVAL: Duration = Duration::from_millis(100);

/// Pages released per step. A busy writer's step takes about a millisecond; an idle writer takes larger ones.
pub(super) const BUSY_VACUUM_PAGES: u64 = 64;

pub(super) const IDLE_VACUUM_PAGES: u64 = 256;

pub(super) const MAX_IDLE_VACUUM_STEPS: usize = 64;

/// Time without writes after which memory is returned to the OS. Reloading it from the page cache is cheap, but not
/// free.
pub(super) const MEMORY_RELEASE_DELAY: Duration = Duration::from_secs(10);

/// Delay after maintenance has failed.
pub(super) const MAINTENANCE_BACKOFF: Duration = Duration::from_secs(10);

pub(super) struct CommitLoop {
    /// How long a commit may wait for others to share it.
    pub(super) max_delay: Duration,
    pub(super) write_connection: WriteConnection,
    pub(super) ledger: Ledger,
    pub(super) full_topics: FullTopics,
    pub(super) clock: Clock,
    pub(super) limits: ConsumerLimits,
    pub(super) queue: mpsc::Receiver<WriterCommand>,
    /// A command that has to run between two commits.
    pub(super) exclusive_command: Option<WriterCommand>,
    /// Permits for the tenants' next batches. Released after the commit.
    pub(super) batch_permits: Vec<OwnedSemaphorePermit>,
    pub(super) delayed_acks: DelayedAcks,
    /// Acknowledgements whose commit failed, by topic row id and consumer. They are retried until they succeed.
    pub(super) failed_acks: HashMap<(i64, Box<str>), FailedAcks>,
    pub(super) ack_retry_at: Instant,
    pub(super) maintenance: MaintenanceState,
    pub(super) health: WriterHealth,
    /// See [`super::Writer::wait_for_growth`].
    pub(super) growth: Arc<Notify>,
}

/// One consumer's acknowledgements that await a retry.
pub(super) struct FailedAcks {
    pub(super) topic: Arc<Topic>,
    pub(super) ids: Vec<u64>,
    pub(super) status_statement: Option<Statement>,
}

/// Pending maintenance of the database files.
pub(super) struct MaintenanceState {
    /// The WAL has been grown to its working size.
    pub(super) wal_warmed_up: bool,
    /// All free pages worth releasing have been released since the last commit.
    pub(super) vacuumed: bool,
    /// Pages were released, but the file only shrinks after a complete checkpoint.
    pub(super) needs_checkpoint: bool,
    /// Earliest time for the next vacuum or cleanup.
    pub(super) next_run_at: Instant,
    /// Earliest retry of measurement indexing.
    pub(super) next_indexing_at: Instant,
    /// When to return memory to the OS, unless there is a write before then.
    pub(super) release_memory_at: Option<Instant>,
}

impl MaintenanceState {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            wal_warmed_up: false,
            vacuumed: false,
            needs_checkpoint: true,
            next_run_at: now,
            next_indexing_at: now,
            release_memory_at: Some(now + MEMORY_RELEASE_DELAY),
        }
    }
}

/// A command in a batch. It can be retried, and can fail, on its own.
pub(super) enum CommitItem {
    Change(Change, CommitReply),
    Acknowledge(AckBatch),
}

impl CommitLoop {
    pub(super) async fn run(mut self) -> Result<(), StoreError> {
        while let Some(batch) = self.collect().await {
            self.health.mark_busy(Instant::now());
            self.commit(batch).await;
            self.batch_permits.clear();
            self.run_busy_maintenance().await;
            match self.exclusive_command.take() {
                Some(WriterCommand::Attach { request, reply }) => {
                    let _ = reply.send(self.attach(&request).await);
                }
                Some(WriterCommand::Unsubscribe { key, consumer, reply }) => {
                    let removed = self.ledger.remove_consumer(&mut self.write_connection, &key, &consumer).await;
                    let _ = reply.send(removed.map_err(|error| to_write_error(&error)));
                }
                Some(WriterCommand::StoreSettings { scope, settings, reply }) => {
                    let stored = self.ledger.store_settings(&mut self.write_connection, scope, settings).await;
                    let _ = reply.send(stored.map_err(|error| to_write_error(&error)));
                }
                Some(WriterCommand::Release { topic, releases, statements, reply }) => {
                    let mut staged = self.ledger.release(&topic, releases);
                    staged.transaction.statements.extend(statements);
                    fault_points::point("release-staged");
                    let released = self.commit_staged(staged, 1).await;
                    let _ = reply.send(released.map_err(|error| to_write_error(&error)));
                }
                Some(WriterCommand::Stop) => break,
                Some(WriterCommand::Changes { .. } | WriterCommand::Acknowledge(_)) | None => {}
            }
        }
        match self.write_connection.disk_failure() {
            Some(error) => Err(error),
            None => self.write_connection.close().await,
        }
    }

    /// Collects the queued commands for one commit, up to the next command that must run alone. Returns `None` if all
    /// senders are gone or the disk has failed.
    pub(super) async fn collect(&mut self) -> Option<Vec<CommitItem>> {
        if self.write_connection.disk_failure().is_some() {
            return None;
        }
        let mut batch = self.take_due_acks();
        let mut bytes = 0;
        // Until this time, the batch waits for more commands.
        let mut delay_until = None;
        // An empty change is a barrier: its sender waits until everything before it is on disk.
        let mut has_barrier = false;
        let mut ack_count = 0;
        while batch.len() + ack_count < MAX_BATCH_COMMANDS && bytes < MAX_BATCH_BYTES {
            if !self.max_delay.is_zero() && (batch.len() >= SKIP_DELAY_COMMANDS || bytes >= SKIP_DELAY_BYTES) {
                delay_until = None;
            }
            let command = match self.queue.try_recv() {
                Ok(command) => command,
                Err(_) if batch.is_empty() => {
                    ack_count = 0;
                    self.wait_for_command().await?
                }
                Err(_) => {
                    let Some(delay_until) = delay_until else { break };
                    // Release the permits early, so that the tenants' next batches can share this commit.
                    self.batch_permits.clear();
                    let until = self.write_connection.flush_due().map_or(delay_until, |due| due.min(delay_until));
                    let Ok(Some(command)) = timeout_at(until, self.queue.recv()).await else { break };
                    command
                }
            };
            match command {
                WriterCommand::Changes { changes, permit } => {
                    let new_bytes = changes.iter().map(|(change, _)| change.bytes()).sum::<usize>();
                    if batch.is_empty() && self.delayed_acks.must_precede(new_bytes) {
                        self.commit_delayed_acks().await;
                    }
                    self.batch_permits.extend(permit);
                    let is_urgent = || changes.iter().any(|(change, _)| change.updates_in_place());
                    has_barrier |= changes.iter().all(|(change, _)| change.is_empty());
                    if self.max_delay.is_zero() || is_urgent() || has_barrier {
                        delay_until = None;
                    } else if batch.is_empty() {
                        delay_until = Some(Instant::now() + self.max_delay);
                    }
                    bytes += new_bytes;
                    batch.extend(changes.into_iter().map(|(change, reply)| CommitItem::Change(change, reply)));
                }
                WriterCommand::Acknowledge(acknowledgement) => {
                    fault_points::point("ack-received");
                    self.delayed_acks.push(acknowledgement);
                    ack_count += 1;
                }
                WriterCommand::Attach { .. }
                | WriterCommand::Unsubscribe { .. }
                | WriterCommand::StoreSettings { .. }
                | WriterCommand::Release { .. }
                | WriterCommand::Stop => {
                    self.exclusive_command = Some(command);
                    break;
                }
            }
        }
        if has_barrier
            || self.exclusive_command.is_some()
            || ack_count >= MAX_BATCH_COMMANDS
            || self.delayed_acks.should_join(bytes)
        {
            batch.splice(..0, self.delayed_acks.take().into_iter().map(CommitItem::Acknowledge));
        }
        Some(batch)
    }

    async fn commit_delayed_acks(&mut self) {
        self.health.mark_busy(Instant::now());
        let acks = self.delayed_acks.take().into_iter().map(CommitItem::Acknowledge).collect();
        self.commit(acks).await;
    }

    /// Waits for a command, and runs maintenance in the meantime. Returns `None` in the same cases as
    /// [`CommitLoop::collect`].
    pub(super) async fn wait_for_command(&mut self) -> Option<WriterCommand> {
        loop {
            self.maintain_wal().await;
            if self.write_connection.disk_failure().is_some() {
                return None;
            }
            self.health.mark_idle();
            let now = Instant::now();
            if let Some(deadline) = self.delayed_acks.deadline(self.max_delay) {
                // Commit acknowledgements before any maintenance, which could otherwise expire an acknowledged message.
                let until = self.write_connection.flush_due().map_or(deadline, |due| due.min(deadline));
                if now < until
                    && let Ok(Some(command)) = timeout_at(until, self.queue.recv()).await
                {
                    return Some(command);
                }
                self.commit_delayed_acks().await;
                self.run_busy_maintenance().await;
                continue;
            }
            let maintenance = (!self.maintenance.wal_warmed_up || !self.maintenance.vacuumed)
                .then(|| self.maintenance.next_run_at.max(now + MAINTENANCE_IDLE_TIME));
            let cleanup = self
                .ledger
                .next_cleanup_in()
                .map(|until_cleanup| self.maintenance.next_run_at.max(now + until_cleanup.max(CLEANUP_IDLE_TIME)));
            let failed_acks = (!self.failed_acks.is_empty()).then_some(self.ack_retry_at);
            // Poll the lock. A gateway that is not ready may get no requests, so no commit would reveal that the lock
            // was released.
            let lock_check = self.health.is_locked().then(|| now + RETRY_INTERVAL);
            let memory_release = self.maintenance.release_memory_at;
            let checkpoint = self.write_connection.has_failed_checkpoints().then(|| now + RETRY_INTERVAL);
            let deadlines = [
                maintenance,
                cleanup,
                failed_acks,
                lock_check,
                memory_release,
                checkpoint,
                self.write_connection.flush_due(),
            ];
            let Some(next) = deadlines.into_iter().flatten().min() else {
                return self.queue.recv().await;
            };
            if let Ok(command) = timeout_at(next, self.queue.recv()).await {
                return command;
            }
            let now = Instant::now();
            self.health.mark_busy(now);
            let failed_acks = self.take_due_acks();
            if !failed_acks.is_empty() {
                self.commit(failed_acks).await;
            } else if self.write_connection.flush_due().is_some_and(|due| due <= now) {
                self.flush().await;
            } else if lock_check.is_some_and(|due| due <= now) {
                if self.write_connection.can_lock().await {
                    self.record_success(false);
                }
            } else if cleanup.is_some_and(|due| due <= now) {
                let deleted = self.try_commit(&[]).await;
                self.warn_on_error(deleted.map(drop), "cannot delete unneeded messages");
            } else if memory_release.is_some_and(|due| due <= now) {
                self.maintenance.release_memory_at = None;
                memory::release_while_idle();
            } else if maintenance.is_some_and(|due| due <= now) {
                self.run_idle_maintenance().await;
            }
        }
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
            self.flush().await;
        }
        if self.maintenance.next_indexing_at <= Instant::now() {
            let indexed = self.write_connection.index_measurements().await;
            if indexed.is_err() {
                self.maintenance.next_indexing_at = Instant::now() + MAINTENANCE_BACKOFF;
            }
            // A full store is already logged when producers are refused.
            let indexed = if matches!(indexed, Err(StoreError::Full)) { Ok(()) } else { indexed };
            self.warn_on_error(indexed, "cannot index measurements by source");
        }
        if self.maintenance.next_run_at <= Instant::now() {
            self.maintenance.next_run_at = Instant::now() + VACUUM_INTERVAL;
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
    pub(super) async fn run_idle_maintenance(&mut self) {
        if !self.maintenance.wal_warmed_up {
            self.maintenance.wal_warmed_up = true;
            let warmed = self.write_connection.warm_up().await;
            memory::trim();
            return self.warn_on_error(warmed, "cannot warm up the write-ahead log");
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
        let checkpointed =
            self.write_connection.checkpoint().map(|is_complete| self.maintenance.needs_checkpoint = !is_complete);
        self.warn_on_error(checkpointed, "cannot checkpoint the write-ahead log");
    }

    pub(super) async fn flush(&mut self) {
        match self.write_connection.flush().await {
            Err(error @ StoreError::Unwritable(_)) => self.record_failure(&error),
            flushed => self.warn_on_error(flushed, "cannot flush commits"),
        }
    }

    pub(super) fn warn_on_error(&mut self, result: Result<(), StoreError>, message: &'static str) {
        if let Err(error) = result {
            self.maintenance.next_run_at = Instant::now() + MAINTENANCE_BACKOFF;
            tracing::warn!(%error, cause = ?error, "{message}");
        }
    }

    /// Takes the failed acknowledgements if their retry is due.
    pub(super) fn take_due_acks(&mut self) -> Vec<CommitItem> {
        if self.failed_acks.is_empty() || Instant::now() < self.ack_retry_at {
            return Vec::new();
        }
        let failed_acks = self.failed_acks.drain();
        let item = |((_, consumer), FailedAcks { topic, ids, status_statement })| {
            CommitItem::Acknowledge(AckBatch { topic, consumer, ids, status_statement, queued_at: Instant::now() })
        };
        failed_acks.map(item).collect()
    }

    pub(super) async fn commit(&mut self, batch: Vec<CommitItem>) {
        #[cfg(debug_assertions)]
        let batch = crate::base::fault_points::answer_before_commit(
            batch,
            |item| matches!(item, CommitItem::Change(change, _) if !change.messages.is_empty()),
            |item| match item {
                CommitItem::Change(change, reply) => {
                    let _ = reply.send(Ok(()));
                    CommitItem::Change(change, tokio::sync::oneshot::channel().0)
                }
                acknowledge @ CommitItem::Acknowledge(_) => acknowledge,
            },
        )
        .await;
        let mut batch = batch;
        loop {
            match self.try_commit(&batch).await {
                Ok(outcomes) => {
                    fault_points::point("before-answer");
                    let done = batch.drain(..outcomes.len());
                    done.zip(outcomes).for_each(|(item, outcome)| item.reply(outcome));
                    fault_points::point("after-answer");
                    if batch.is_empty() {
                        return;
                    }
                }
                Err(error) if batch.len() > 1 && !error.affects_all_commits() => {
                    tracing::debug!(
                        %error, cause = ?error, commands = batch.len(),
                        "a batch failed, trying its commands one at a time"
                    );
                    for item in batch {
                        match self.try_commit(std::slice::from_ref(&item)).await {
                            Ok(outcomes) => item.reply(outcomes.into_iter().next().unwrap_or(Ok(()))),
                            Err(error) => self.fail_item(item, &error),
                        }
                    }
                    return;
                }
                Err(error) => return batch.into_iter().for_each(|item| self.fail_item(item, &error)),
            }
        }
    }

    /// Handles an item that was not written: a change gets an error reply, and an acknowledgement is scheduled for
    /// retry.
    pub(super) fn fail_item(&mut self, item: CommitItem, error: &StoreError) {
        // These errors persist and are logged once by `record_failure`. Logging each one would flood the log.
        if !matches!(error, StoreError::Full | StoreError::Unwritable(_) | StoreError::Locked) {
            tracing::error!(%error, cause = ?error, "a commit failed");
        }
        match item {
            CommitItem::Change(..) => item.reply(Err(to_write_error(error))),
            CommitItem::Acknowledge(AckBatch { topic, consumer, mut ids, status_statement, .. }) => {
                self.ack_retry_at = Instant::now() + RETRY_INTERVAL;
                let failed_acks = self.failed_acks.entry((topic.id, consumer)).or_insert_with(|| FailedAcks {
                    topic,
                    ids: Vec::new(),
                    status_statement: None,
                });
                failed_acks.ids.append(&mut ids);
                failed_acks.status_statement = status_statement.or(failed_acks.status_statement.take());
            }
        }
    }

    /// Commits the items of `batch` atomically, up to the first one that needs a new batch. Returns an outcome for each
    /// committed item, since its messages may be rejected while its objects are stored.
    pub(super) async fn try_commit(
        &mut self,
        batch: &[CommitItem],
    ) -> Result<Vec<Result<(), QuotaExceeded>>, StoreError> {
        self.ledger.update_shared_quota(&self.write_connection);
        let mut staged = self.ledger.stage();
        staged.reserve(batch.len());
        let mut outcomes = Vec::with_capacity(batch.len());
        for item in batch {
            outcomes.push(match self.stage(&mut staged, item) {
                Ok(()) => Ok(()),
                Err(StageError::Rejected(rejection)) => Err(rejection),
                Err(StageError::NeedsNewBatch) => break,
            });
        }
        self.ledger.seal(&mut staged);
        fault_points::point("staged");
        self.commit_staged(staged, outcomes.len()).await?;
        Ok(outcomes)
    }

    /// Commits a sealed batch and applies it to memory. `commands` is for the metrics.
    pub(super) async fn commit_staged(&mut self, staged: StagedBatch, commands: usize) -> Result<(), StoreError> {
        let started = Instant::now();
        let committed = self.write_connection.commit(&staged.transaction).await;
        if staged.transaction.effect == WriteEffect::Grows {
            self.growth.notify_one();
        }
        match committed {
            Ok(()) => {
                if !staged.transaction.is_empty() {
                    self.maintenance.vacuumed = false;
                    self.maintenance.release_memory_at = Some(Instant::now() + MEMORY_RELEASE_DELAY);
                    memory::retain_freed();
                    self.record_success(staged.transaction.proves_free_space());
                    count_commit(&staged.transaction, commands, started.elapsed());
                }
                if !staged.transaction.cursors.is_empty() {
                    fault_points::point("ack-committed");
                }
                self.ledger.apply(staged);
                Ok(())
            }
            Err(error) => {
                commits_failed(to_write_error(&error).reason()).increment(1);
                self.record_failure(&error);
                self.ledger.roll_back(staged);
                Err(error)
            }
        }
    }

    pub(super) fn record_failure(&self, error: &StoreError) {
        if self.health.record_failure(to_write_error(error)) {
            tracing::error!(%error, cause = ?error, "the store rejects writes until this error is resolved");
        }
    }

    pub(super) fn record_success(&self, proves_free_space: bool) {
        if self.health.record_success(proves_free_space) {
            tracing::info!("the store accepts writes again");
        }
    }

    pub(super) fn stage(&self, staged: &mut StagedBatch, item: &CommitItem) -> Result<(), StageError> {
        match item {
            CommitItem::Change(change, _) => {
                let messages_before = staged.transaction.messages.len();
                let appended = self.ledger.append(staged, &change.messages, change.skip_full);
                match &appended {
                    Err(StageError::NeedsNewBatch) => return appended,
                    Err(StageError::Rejected(rejection)) => self.full_topics.record(rejection),
                    Ok(()) => {}
                }
                let transaction = &mut staged.transaction;
                // Messages that no consumer needs on disk are not written, so a full store must not refuse them.
                if change.has_rows() || transaction.messages.len() > messages_before {
                    transaction.effect = transaction.effect.max(change.effect);
                }
                transaction.invalidates_series |= change.invalidates_series;
                transaction.statements.extend_from_slice(&change.statements);
                transaction.measurements.extend_from_slice(&change.measurements);
                transaction.events.extend_from_slice(&change.events);
                appended
            }
            CommitItem::Acknowledge(AckBatch { topic, consumer, ids, status_statement, .. }) => {
                staged.transaction.statements.extend(status_statement.clone());
                staged.acknowledge(topic, consumer, ids.clone());
                Ok(())
            }
        }
    }

    pub(super) async fn attach(&mut self, request: &AttachRequest) -> Result<ConsumerConnection, AttachError> {
        self.ledger.unpark(&mut self.write_connection, request).await.map_err(|error| to_write_error(&error))?;
        if let Some(attached) = self.ledger.attach(request, self.limits.group) {
            return Ok(attached?);
        }
        let AttachRequest { topic: key, consumer, .. } = request;
        match self.ledger.topics().get(key) {
            None if self.ledger.topics().count(&key.tenant) >= self.limits.max_topics => {
                return Err(AttachError::TooManyTopics(self.limits.max_topics));
            }
            Some(topic) if topic.consumer_count() >= self.limits.max_consumers => {
                return Err(AttachError::TooManyConsumers(self.limits.max_consumers));
            }
            _ => {}
        }
        let now_ms = self.clock.now_ms();
        let created = self.ledger.create_consumer(&mut self.write_connection, key, consumer, now_ms).await;
        created.map_err(|error| to_write_error(&error))?;
        Ok(self.ledger.attach(request, self.limits.group).expect("invariant: the consumer was just created")?)
    }
}

impl CommitItem {
    pub(super) fn reply(self, outcome: Result<(), impl Into<WriteError>>) {
        // The producer may have disconnected.
        if let Self::Change(_, reply) = self {
            let _ = reply.send(outcome.map_err(Into::into));
        }
    }
}

/// Records the metrics of a commit.
pub(super) fn count_commit(transaction: &Transaction, commands: usize, duration: Duration) {
    let metrics = counters();
    metrics.commit_seconds.record(duration);
    metrics.commit_commands.record(commands as f64);
    // A held message counts as appended when it is released.
    let appended = transaction.messages.iter().filter(|message| message.held.is_none());
    metrics.messages_appended.increment(appended.count() as u64);
    metrics.objects_stored.increment((transaction.measurements.len() + transaction.events.len()) as u64);
}

pub(super) fn to_write_error(error: &StoreError) -> WriteError {
    match error {
        StoreError::Full => WriteError::StoreFull,
        StoreError::Unwritable(_) => WriteError::Unwritable,
        StoreError::Locked => WriteError::Locked,
        _ => WriteError::Failed,
    }
}
