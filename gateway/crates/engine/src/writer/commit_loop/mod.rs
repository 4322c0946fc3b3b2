//! The writer's thread. It commits the queued commands in batches, and maintains the database files between commits.

mod collecting;
mod maintenance;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::clock::Clock;
use tidegate_base::process::cpu_clock::thread_cpu_time;
use tidegate_base::process::fault_points;
use tidegate_store::{Statement, StoreError, Transaction, WriteConnection, WriteEffect};
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::Instant;

pub(super) use self::maintenance::MaintenanceState;
use super::change::{AttachError, Change, WriteError};
use super::commit_timing::DEFERRED_INTERVAL;
use super::delayed_acks::DelayedAcks;
use super::gathering::Gathering;
use super::health::WriterHealth;
use super::outage_log::OutageLog;
use super::{AckBatch, CommitReply, ConsumerLimits, WriterCommand};
use crate::backlog::{
    AttachRequest, ConsumerConnection, FullTopics, Ledger, QuotaExceeded, StageError, StagedBatch, Topic,
};
use crate::losses::Losses;
use crate::metrics;
use crate::store_admission::StoreAdmission;
use crate::subscription_state::{StatePool, StateTransaction, TransactionKind};

/// Interval for retrying failed acknowledgements and checkpoints, and for checking whether the store still rejects
/// writes.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct CommitLoop {
    /// How long a commit may wait for others to share it.
    pub(super) max_delay: Duration,
    pub(super) gathering: Gathering,
    pub(super) write_connection: WriteConnection,
    pub(super) ledger: Ledger,
    pub(super) losses: Losses,
    pub(super) state_pool: Arc<StatePool>,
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
    pub(super) outage_log: OutageLog,
    /// See [`super::Writer::wait_for_growth`].
    pub(super) growth: Arc<Notify>,
}

/// One consumer's acknowledgements that await a retry.
pub(super) struct FailedAcks {
    pub(super) topic: Arc<Topic>,
    pub(super) ids: Vec<u64>,
    pub(super) status_statement: Option<Statement>,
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
                Some(WriterCommand::Attach { request, admission, reply }) => {
                    let _ = reply.send(self.attach(&request, admission).await);
                }
                Some(WriterCommand::AwaitFirstConsumer { key, admission, reply }) => {
                    let added = self.ledger.await_first_consumer(&mut self.write_connection, &key, admission).await;
                    let _ = reply.send(added.map_err(|error| to_write_error(&error)));
                }
                Some(WriterCommand::Unsubscribe { key, consumer, statements, reply }) => {
                    let removed =
                        self.ledger.remove_consumer(&mut self.write_connection, &key, &consumer, statements).await;
                    let _ = reply.send(removed.map_err(|error| to_write_error(&error)));
                }
                Some(WriterCommand::StoreSettings { scope, settings, statements, admission, reply }) => {
                    let stored = self
                        .ledger
                        .store_settings(&mut self.write_connection, scope, settings, statements, admission)
                        .await;
                    let _ = reply.send(stored.map_err(|error| to_write_error(&error)));
                }
                Some(WriterCommand::Release { topic, releases, needs_all: true, reply, .. })
                    if !topic.holds_all(releases.iter().map(|release| release.id)) =>
                {
                    let _ = reply.send(Err(WriteError::Failed));
                }
                Some(WriterCommand::Release { topic, releases, statements, states, reply, .. }) => {
                    let mut staged = self.ledger.release(&topic, releases);
                    staged.transaction.statements.extend(statements);
                    fault_points::point("release-staged");
                    let released = self.commit_staged(staged, states.as_ref().as_slice(), 1).await;
                    drop(states);
                    let _ = reply.send(released.map_err(|error| to_write_error(&error)));
                }
                Some(WriterCommand::ManageSpace { request, reply }) => {
                    let result = self.write_connection.manage_space(request).await;
                    self.maintenance.record_commit();
                    let _ = reply.send(result.map_err(|error| to_write_error(&error)));
                }
                Some(WriterCommand::Stop) => {
                    self.save_states().await;
                    if self.losses.expedite_save() {
                        // The error has been logged.
                        let _ = self.try_commit(&[]).await;
                    }
                    break;
                }
                Some(WriterCommand::Changes { .. } | WriterCommand::Acknowledge(_)) | None => {}
            }
            self.trim_topics().await;
        }
        self.write_connection.close().await
    }

    /// Writes the state of plugins that no other commit has taken along. After a failure, it is due again later.
    async fn save_states(&mut self) {
        if self.state_pool.save_due().is_some() {
            let states = Some(StateTransaction::new(TransactionKind::Internal));
            let change = Change { states, may_stay_in_memory: true, ..Change::default() };
            // The error has been logged.
            let _ = self.try_commit(&[CommitItem::Change(change, oneshot::channel().0)]).await;
        }
    }

    async fn commit_delayed_acks(&mut self) {
        self.health.mark_busy(Instant::now());
        let acks = self.delayed_acks.take().into_iter().map(CommitItem::Acknowledge).collect();
        self.commit(acks).await;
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
        let mut batch = tidegate_base::process::fault_points::answer_before_commit(
            batch,
            |item| matches!(item, CommitItem::Change(change, _) if !change.messages.is_empty()),
            |item| match item {
                CommitItem::Change(change, reply) => {
                    let _ = reply.send(Ok(()));
                    CommitItem::Change(change, oneshot::channel().0)
                }
                acknowledge @ CommitItem::Acknowledge(_) => acknowledge,
            },
        )
        .await;
        loop {
            for item in batch.extract_if(.., |item| item.blocking_error().is_some()) {
                let error = item.blocking_error().unwrap_or(WriteError::Failed);
                item.fail(error);
            }
            match self.try_commit_and_gather(&batch).await {
                Ok(outcomes) => {
                    fault_points::point("before-answer");
                    let done = batch.drain(..outcomes.len());
                    done.zip(outcomes).for_each(|(item, outcome)| item.reply(outcome));
                    fault_points::point("after-answer");
                    if batch.is_empty() {
                        return;
                    }
                }
                // The degraded mode refuses only some commands.
                Err(error) if batch.len() > 1 && (!error.affects_all_commits() || self.health.is_degraded()) => {
                    tracing::debug!(
                        %error, cause = ?error, commands = batch.len(),
                        "a batch failed, trying its commands one at a time"
                    );
                    for item in batch {
                        if item.blocking_error().is_some() {
                            item.fail(to_write_error(&error));
                            continue;
                        }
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
        // These errors persist and are logged by `record_failure`. Logging each one would flood the log.
        if !matches!(error, StoreError::Full | StoreError::Unwritable(_) | StoreError::Locked) {
            tracing::error!(%error, cause = ?error, "a commit failed");
        }
        match item {
            CommitItem::Change(..) => item.fail(to_write_error(error)),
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

    /// Like [`CommitLoop::try_commit`], and lets the next commit gather the successors of the awaited messages.
    async fn try_commit_and_gather(
        &mut self,
        batch: &[CommitItem],
    ) -> Result<Vec<Result<(), QuotaExceeded>>, StoreError> {
        let awaited_messages = batch.iter().map(CommitItem::awaited_messages).sum();
        if awaited_messages == 0 {
            return self.try_commit(batch).await;
        }
        self.gathering.start_commit();
        let started = Instant::now();
        let cpu_before = thread_cpu_time();
        let outcomes = self.try_commit(batch).await?;
        // Gathering saves the time that each commit waits, but none of the work on its rows.
        let flush_time = started.elapsed().saturating_sub(thread_cpu_time().saturating_sub(cpu_before));
        self.gathering.end_commit(awaited_messages, flush_time + self.max_delay, Instant::now());
        Ok(outcomes)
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
        let mut has_deferred_objects = false;
        let mut states = Vec::new();
        for item in batch {
            // It builds on a change of this batch that was rejected, and fails once that one is committed.
            if !outcomes.is_empty() && item.blocking_error().is_some() {
                break;
            }
            if let CommitItem::Change(change, _) = item {
                // A transaction runs its statements before it inserts objects, so a deletion would miss the objects
                // that have been waiting since before it was requested.
                if has_deferred_objects && change.is_awaited_deletion() {
                    break;
                }
                has_deferred_objects |= change.defer_until.is_some() && change.has_objects();
            }
            outcomes.push(match self.stage(&mut staged, item) {
                Ok(()) => {
                    states.extend(item.states());
                    Ok(())
                }
                Err(StageError::Rejected(rejection)) => {
                    item.states().inspect(|states| states.fail(rejection.clone().into()));
                    Err(rejection)
                }
                Err(StageError::NeedsNewBatch) => break,
            });
        }
        self.ledger.seal(&mut staged);
        fault_points::point("staged");
        self.commit_staged(staged, &states, outcomes.len()).await?;
        Ok(outcomes)
    }

    /// Commits a sealed batch with the state of its plugins, and applies both to memory. `commands` is for the metrics.
    pub(super) async fn commit_staged(
        &mut self,
        mut staged: StagedBatch,
        states: &[&StateTransaction],
        commands: usize,
    ) -> Result<(), StoreError> {
        let state_commit = self.state_pool.prepare(states, &staged.deleted_sources, &mut staged.transaction);
        let loss_commit = self.losses.prepare(std::mem::take(&mut staged.losses), &mut staged.transaction);
        let started = Instant::now();
        let committed = self.write_connection.commit(&staged.transaction).await;
        if staged.transaction.effect == WriteEffect::Grows {
            self.growth.notify_one();
        }
        match committed {
            Ok(()) => {
                if !staged.transaction.is_empty() {
                    self.maintenance.record_commit();
                    if !self.health.accepts_growth() {
                        self.health.set_accepts_growth(self.write_connection.has_headroom());
                    }
                    self.record_success(staged.transaction.proves_free_space());
                    count_commit(&staged.transaction, commands, started.elapsed());
                }
                if staged.updates_consumers() {
                    fault_points::point("ack-committed");
                }
                state_commit.finish();
                self.losses.finish(loss_commit);
                self.ledger.apply(staged);
                Ok(())
            }
            Err(error) => {
                metrics::COMMIT_FAILURES.of(to_write_error(&error).reason()).increment(1);
                self.record_failure(&error);
                state_commit.roll_back();
                self.losses.roll_back(loss_commit);
                self.ledger.roll_back(staged);
                Err(error)
            }
        }
    }

    pub(super) fn record_failure(&mut self, error: &StoreError) {
        self.health.set_accepts_growth(false);
        // Producers that keep retrying must not keep the probe from deciding about the degraded mode.
        if !self.write_connection.is_disk_refusing() {
            self.maintenance.postpone_probe();
        }
        if self.health.record_failure(to_write_error(error))
            && let Some(suppressed) = self.outage_log.record_rejection(Instant::now().into_std())
        {
            tracing::error!(
                %error, cause = ?error, suppressed,
                "the store rejects writes until this error is resolved"
            );
        }
    }

    pub(super) fn record_success(&mut self, proves_free_space: bool) {
        if self.health.record_success(proves_free_space) && self.outage_log.record_recovery() {
            tracing::info!("the store accepts writes again");
        }
    }

    pub(super) fn stage(&self, staged: &mut StagedBatch, item: &CommitItem) -> Result<(), StageError> {
        match item {
            CommitItem::Change(change, _) => {
                let messages_before = staged.transaction.messages.len();
                let appended = match change.inherited_error() {
                    Some(WriteError::Rejected(rejection)) => Err(StageError::Rejected(rejection)),
                    _ => self.ledger.append(staged, &change.messages, change.skip_full),
                };
                match &appended {
                    Err(StageError::NeedsNewBatch) => return appended,
                    Err(StageError::Rejected(rejection)) => self.full_topics.record(rejection),
                    Ok(()) => staged.losses.extend_from_slice(&change.losses),
                }
                if let Some(since) = change.defer_until.and_then(|until| until.checked_sub(DEFERRED_INTERVAL)) {
                    staged.mark_deferred(messages_before, since.into_std());
                }
                staged.deleted_sources.extend(change.deleted_sources.clone());
                staged.replay_batches.extend(change.replayed.as_deref().cloned());
                staged.refill_steps.extend(change.refill_step.as_deref().cloned());
                if let Some(last) = change.measurements.last().filter(|_| change.is_unforwarded) {
                    self.ledger.skip_records(staged, &last.tenant, last.id);
                }
                let transaction = &mut staged.transaction;
                // Messages that no consumer needs on disk are not written, so a full store must not refuse them.
                if change.has_rows() || transaction.messages.len() > messages_before {
                    transaction.effect = transaction.effect.max(change.effect);
                    transaction.may_stay_in_memory &= change.may_stay_in_memory;
                }
                transaction.extra_reserve_bytes = transaction.extra_reserve_bytes.max(change.extra_reserve_bytes);
                transaction.invalidates_series |= change.invalidates_series;
                transaction.changes_history |= change.changes_history;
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

    pub(super) async fn attach(
        &mut self,
        request: &AttachRequest,
        admission: StoreAdmission,
    ) -> Result<ConsumerConnection, AttachError> {
        let taken_over = self.ledger.take_over_placeholder(&mut self.write_connection, request).await;
        taken_over.map_err(|error| to_write_error(&error))?;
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
        let created = self.ledger.create_consumer(&mut self.write_connection, key, consumer, now_ms, admission).await;
        created.map_err(|error| to_write_error(&error))?;
        Ok(self.ledger.attach(request, self.limits.group).expect("invariant: the consumer was just created")?)
    }
}

impl CommitItem {
    /// Reports that the rows are committed.
    fn reply(self, outcome: Result<(), QuotaExceeded>) {
        let Self::Change(change, reply) = self else { return };
        if let Some(link) = change.link {
            link.mark_committed();
        }
        // The producer may have disconnected.
        let _ = reply.send(outcome.map_err(Into::into));
    }

    fn fail(self, error: WriteError) {
        let Self::Change(change, reply) = self else { return };
        change.states.as_ref().inspect(|states| states.fail(error.clone()));
        // Break the chain before the producer can retry.
        drop(change);
        let _ = reply.send(Err(error));
    }

    fn awaited_messages(&self) -> usize {
        match self {
            Self::Change(change, _) => change.awaited_messages,
            Self::Acknowledge(_) => 0,
        }
    }

    fn states(&self) -> Option<&StateTransaction> {
        if let Self::Change(change, _) = self { change.states.as_ref() } else { None }
    }

    /// Why nothing of this item can be written.
    fn blocking_error(&self) -> Option<WriteError> {
        let Self::Change(change, _) = self else { return None };
        change.inherited_error().filter(|error| !matches!(error, WriteError::Rejected(_)))
    }
}

/// Records the metrics of a commit.
pub(super) fn count_commit(transaction: &Transaction, commands: usize, duration: Duration) {
    metrics::COMMIT_SECONDS.record(duration.as_secs_f64());
    metrics::COMMIT_COMMANDS.record(commands as f64);
    // A held message counts as appended when it is released.
    let appended = transaction.messages.iter().filter(|message| message.held.is_none());
    metrics::MESSAGES_APPENDED.increment(appended.count() as u64);
    metrics::OBJECTS_STORED.increment((transaction.measurements.len() + transaction.events.len()) as u64);
}

pub(super) fn to_write_error(error: &StoreError) -> WriteError {
    match error {
        StoreError::Full => WriteError::StoreFull,
        StoreError::Unwritable(_) => WriteError::Unwritable,
        StoreError::Locked => WriteError::Locked,
        _ => WriteError::Failed,
    }
}
