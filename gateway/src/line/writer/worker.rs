//! The writer's thread. It commits the queued commands in batches, and maintains the database files between commits.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, timeout_at};

use super::change::{AttachError, Change, Refused};
use super::delayed_acks::DelayedAcks;
use super::health::Health;
use super::{Acknowledgement, Answer, Command, ConsumerLimits};
use crate::base::clock::Clock;
use crate::base::telemetry::{commits_failed, counters};
use crate::base::{fault_points, memory};
use crate::line::backlog::{Attached, Connecting, FullTopics, Ledger, NoRoom, Rejected, Staged, Topic};
use crate::store::{Statement, StoreError, Transaction, WriteConnection, WriteEffect};

/// Limit on commands per commit.
pub(super) const BATCH_COMMANDS: usize = 1024;

/// A batch stops collecting once its bodies reach this size.
pub(super) const BATCH_BYTES: usize = 4 << 20;

/// A batch with this many commands or bytes skips `store.max_commit_delay_ms`, since a larger one would save few page
/// writes.
pub(super) const ENOUGH_COMMANDS: usize = 256;

pub(super) const ENOUGH_BYTES: usize = 64 << 10;

/// How long the writer must be idle before it warms up the WAL or vacuums.
pub(super) const IDLE: Duration = Duration::from_millis(200);

/// How long the writer must be idle before each commit that only deletes messages.
pub(super) const PAUSE: Duration = Duration::from_millis(20);

/// Interval for retrying failed acknowledgements and checkpoints, and for checking whether another process still locks
/// the database.
pub(super) const RETRY_WAIT: Duration = Duration::from_secs(1);

/// How often a busy writer checks whether the file has free pages to release.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Pages released per step. A busy writer's step takes about a millisecond; an idle writer takes larger ones.
pub(super) const BUSY_PAGES: u64 = 64;

pub(super) const IDLE_PAGES: u64 = 256;

pub(super) const IDLE_STEPS: usize = 64;

/// Time without writes after which memory is returned to the OS. Reloading it from the page cache is cheap, but not
/// free.
pub(super) const REST: Duration = Duration::from_secs(10);

/// Delay after maintenance has failed.
pub(super) const FAILED_PAUSE: Duration = Duration::from_secs(10);

pub(super) struct Worker {
    /// How long a commit may wait for others to share it.
    pub(super) max_delay: Duration,
    pub(super) writing: WriteConnection,
    pub(super) ledger: Ledger,
    pub(super) full: FullTopics,
    pub(super) clock: Clock,
    pub(super) limits: ConsumerLimits,
    pub(super) queue: mpsc::Receiver<Command>,
    /// A command that has to run between two commits.
    pub(super) next_alone: Option<Command>,
    /// Permits for the tenants' next batches. Released after the commit.
    pub(super) turn_permits: Vec<OwnedSemaphorePermit>,
    pub(super) delayed_acks: DelayedAcks,
    /// Acknowledgements whose commit failed, by topic row id and consumer. They are retried until they succeed.
    pub(super) owed: HashMap<(i64, Box<str>), Owed>,
    pub(super) owed_at: Instant,
    pub(super) upkeep: Upkeep,
    pub(super) health: Health,
    /// See [`super::Writer::store_grew`].
    pub(super) grew: Arc<Notify>,
}

/// One consumer's acknowledgements that await a retry.
pub(super) struct Owed {
    pub(super) topic: Arc<Topic>,
    pub(super) ids: Vec<u64>,
    pub(super) row: Option<Statement>,
}

/// Pending maintenance of the database files.
pub(super) struct Upkeep {
    /// The WAL has been grown to its working size.
    pub(super) warm: bool,
    /// All free pages worth releasing have been released since the last commit.
    pub(super) tidy: bool,
    /// Pages were released, but the file only shrinks after a complete checkpoint.
    pub(super) shortens: bool,
    /// Earliest time for the next vacuum or cleanup.
    pub(super) at: Instant,
    /// Earliest retry of measurement indexing.
    pub(super) place_at: Instant,
    /// When to return memory to the OS, unless there is a write before then.
    pub(super) rest_at: Option<Instant>,
}

impl Upkeep {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self { warm: false, tidy: false, shortens: true, at: now, place_at: now, rest_at: Some(now + REST) }
    }
}

/// A command in a batch. It can be retried, and can fail, on its own.
pub(super) enum Item {
    Change(Change, Answer),
    Acknowledge(Acknowledgement),
}

impl Worker {
    pub(super) async fn run(mut self) -> Result<(), StoreError> {
        while let Some(batch) = self.collect().await {
            self.health.works(Instant::now());
            self.commit(batch).await;
            self.turn_permits.clear();
            self.keep_up().await;
            match self.next_alone.take() {
                Some(Command::Attach { who, answer }) => {
                    let _ = answer.send(self.attach(&who).await);
                }
                Some(Command::Unsubscribe { key, consumer, answer }) => {
                    let removed = self.ledger.remove_consumer(&mut self.writing, &key, &consumer).await;
                    let _ = answer.send(removed.map_err(|error| refused(&error)));
                }
                Some(Command::Set { scope, settings, answer }) => {
                    let set = self.ledger.set(&mut self.writing, scope, settings).await;
                    let _ = answer.send(set.map_err(|error| refused(&error)));
                }
                Some(Command::Release { topic, releases, answer }) => {
                    let staged = self.ledger.release(&topic, releases);
                    fault_points::point("release-staged");
                    let released = self.commit_staged(staged, 1).await;
                    let _ = answer.send(released.map_err(|error| refused(&error)));
                }
                Some(Command::Stop) => break,
                Some(Command::Changes { .. } | Command::Acknowledge(_)) | None => {}
            }
        }
        match self.writing.disk_failed() {
            Some(error) => Err(error),
            None => self.writing.close().await,
        }
    }

    /// Collects the queued commands for one commit, up to the next command that must run alone. Returns `None` if all
    /// senders are gone or the disk has failed.
    pub(super) async fn collect(&mut self) -> Option<Vec<Item>> {
        if self.writing.disk_failed().is_some() {
            return None;
        }
        let mut batch = self.owed_by_now();
        let mut bytes = 0;
        // Until this time, the batch waits for more commands.
        let mut patience = None;
        // An empty change is a barrier: its sender waits until everything before it is on disk.
        let mut has_barrier = false;
        let mut acks = 0;
        while batch.len() + acks < BATCH_COMMANDS && bytes < BATCH_BYTES {
            if !self.max_delay.is_zero() && (batch.len() >= ENOUGH_COMMANDS || bytes >= ENOUGH_BYTES) {
                patience = None;
            }
            let command = match self.queue.try_recv() {
                Ok(command) => command,
                Err(_) if batch.is_empty() => {
                    acks = 0;
                    self.idle().await?
                }
                Err(_) => {
                    let Some(patience) = patience else { break };
                    // Release the permits early, so that the tenants' next batches can share this commit.
                    self.turn_permits.clear();
                    let until = self.writing.flush_due().map_or(patience, |due| due.min(patience));
                    let Ok(Some(command)) = timeout_at(until, self.queue.recv()).await else { break };
                    command
                }
            };
            match command {
                Command::Changes { changes, place } => {
                    let new_bytes = changes.iter().map(|(change, _)| change.bytes()).sum::<usize>();
                    if batch.is_empty() && self.delayed_acks.must_precede(new_bytes) {
                        self.commit_delayed_acks().await;
                    }
                    self.turn_permits.extend(place);
                    let is_urgent = || changes.iter().any(|(change, _)| change.is_in_place());
                    has_barrier |= changes.iter().all(|(change, _)| change.is_empty());
                    if self.max_delay.is_zero() || is_urgent() || has_barrier {
                        patience = None;
                    } else if batch.is_empty() {
                        patience = Some(Instant::now() + self.max_delay);
                    }
                    bytes += new_bytes;
                    batch.extend(changes.into_iter().map(|(change, answer)| Item::Change(change, answer)));
                }
                Command::Acknowledge(acknowledgement) => {
                    fault_points::point("ack-received");
                    self.delayed_acks.push(acknowledgement);
                    acks += 1;
                }
                Command::Attach { .. }
                | Command::Unsubscribe { .. }
                | Command::Set { .. }
                | Command::Release { .. }
                | Command::Stop => {
                    self.next_alone = Some(command);
                    break;
                }
            }
        }
        if has_barrier || self.next_alone.is_some() || acks >= BATCH_COMMANDS || self.delayed_acks.should_join(bytes) {
            batch.splice(..0, self.delayed_acks.take().into_iter().map(Item::Acknowledge));
        }
        Some(batch)
    }

    async fn commit_delayed_acks(&mut self) {
        self.health.works(Instant::now());
        let acks = self.delayed_acks.take().into_iter().map(Item::Acknowledge).collect();
        self.commit(acks).await;
    }

    /// Waits for a command, and runs maintenance in the meantime. Returns `None` in the same cases as
    /// [`CommitLoop::collect`].
    pub(super) async fn idle(&mut self) -> Option<Command> {
        loop {
            self.tend_log().await;
            if self.writing.disk_failed().is_some() {
                return None;
            }
            self.health.rests();
            let now = Instant::now();
            if let Some(deadline) = self.delayed_acks.deadline(self.max_delay) {
                // Commit acknowledgements before any maintenance, which could otherwise expire an acknowledged message.
                let until = self.writing.flush_due().map_or(deadline, |due| due.min(deadline));
                if now < until
                    && let Ok(Some(command)) = timeout_at(until, self.queue.recv()).await
                {
                    return Some(command);
                }
                self.commit_delayed_acks().await;
                self.keep_up().await;
                continue;
            }
            let upkeep = (!self.upkeep.warm || !self.upkeep.tidy).then(|| self.upkeep.at.max(now + IDLE));
            let deletion = self.ledger.rest().map(|rest| self.upkeep.at.max(now + rest.max(PAUSE)));
            let owed = (!self.owed.is_empty()).then_some(self.owed_at);
            // Poll the lock, because a gateway that is not ready may get no request that shows that it was released.
            let lock = self.health.is_locked().then(|| now + RETRY_WAIT);
            let rest = self.upkeep.rest_at;
            let checkpoint = self.writing.has_failed_checkpoints().then(|| now + RETRY_WAIT);
            let deadlines = [upkeep, deletion, owed, lock, rest, checkpoint, self.writing.flush_due()];
            let Some(next) = deadlines.into_iter().flatten().min() else {
                return self.queue.recv().await;
            };
            if let Ok(command) = timeout_at(next, self.queue.recv()).await {
                return command;
            }
            let now = Instant::now();
            self.health.works(now);
            let owed = self.owed_by_now();
            if !owed.is_empty() {
                self.commit(owed).await;
            } else if self.writing.flush_due().is_some_and(|due| due <= now) {
                self.flush().await;
            } else if lock.is_some_and(|at| at <= now) {
                if self.writing.can_lock().await {
                    self.commits(false);
                }
            } else if deletion.is_some_and(|at| at <= now) {
                let deleted = self.try_commit(&[]).await;
                self.warn_on_error(deleted.map(drop), "cannot delete unneeded messages");
            } else if rest.is_some_and(|at| at <= now) {
                self.upkeep.rest_at = None;
                memory::rest();
            } else if upkeep.is_some_and(|at| at <= now) {
                self.tidy_up().await;
            }
        }
    }

    async fn tend_log(&mut self) {
        self.writing.maintain_wal().await;
        if self.health.set_checkpoints_fail(self.writing.checkpoints_keep_failing()) {
            // Producers may have been refused because the log was too long.
            self.commits(false);
        }
    }

    /// Maintenance that runs between commits, in small steps, even if the writer is never idle.
    pub(super) async fn keep_up(&mut self) {
        self.tend_log().await;
        if self.writing.flush_due().is_some_and(|due| due <= Instant::now()) {
            self.flush().await;
        }
        if self.upkeep.place_at <= Instant::now() {
            let placed = self.writing.index_measurements().await;
            if placed.is_err() {
                self.upkeep.place_at = Instant::now() + FAILED_PAUSE;
            }
            // A full store is already logged when producers are refused.
            let placed = if matches!(placed, Err(StoreError::Full)) { Ok(()) } else { placed };
            self.warn_on_error(placed, "cannot index measurements by source");
        }
        if self.upkeep.at <= Instant::now() {
            self.upkeep.at = Instant::now() + LOOK_EVERY;
            let given = self.writing.vacuum_step(BUSY_PAGES).await.map(|given| self.upkeep.shortens |= given);
            self.warn_on_error(given, "cannot release free pages of the database");
        }
    }

    /// Maintenance for an idle writer: grows the WAL once, then shrinks the database file until there is little left to
    /// gain.
    pub(super) async fn tidy_up(&mut self) {
        if !self.upkeep.warm {
            self.upkeep.warm = true;
            let warmed = self.writing.warm_up().await;
            memory::trim();
            return self.warn_on_error(warmed, "cannot warm up the write-ahead log");
        }
        for step in 0..IDLE_STEPS {
            match self.writing.vacuum_step(IDLE_PAGES).await {
                Ok(true) => {
                    self.upkeep.shortens = true;
                    if !self.queue.is_empty() {
                        break;
                    }
                }
                Ok(false) if step == 0 && !self.upkeep.shortens => {
                    self.upkeep.tidy = true;
                    return;
                }
                Ok(false) => break,
                Err(error) => return self.warn_on_error(Err(error), "cannot release free pages of the database"),
            }
        }
        let moved = self.writing.checkpoint().map(|all| self.upkeep.shortens = !all);
        self.warn_on_error(moved, "cannot checkpoint the write-ahead log");
    }

    pub(super) async fn flush(&mut self) {
        match self.writing.flush().await {
            Err(error @ StoreError::Unwritable(_)) => self.fails(&error),
            flushed => self.warn_on_error(flushed, "cannot flush commits"),
        }
    }

    pub(super) fn warn_on_error(&mut self, done: Result<(), StoreError>, what: &'static str) {
        if let Err(error) = done {
            self.upkeep.at = Instant::now() + FAILED_PAUSE;
            tracing::warn!(%error, cause = ?error, "{what}");
        }
    }

    /// Takes the failed acknowledgements if their retry is due.
    pub(super) fn owed_by_now(&mut self) -> Vec<Item> {
        if self.owed.is_empty() || Instant::now() < self.owed_at {
            return Vec::new();
        }
        let owed = self.owed.drain();
        let item = |((_, consumer), Owed { topic, ids, row })| {
            Item::Acknowledge(Acknowledgement { topic, consumer, ids, row, queued_at: Instant::now() })
        };
        owed.map(item).collect()
    }

    pub(super) async fn commit(&mut self, batch: Vec<Item>) {
        #[cfg(debug_assertions)]
        let batch = crate::base::fault_points::answer_before_commit(
            batch,
            |item| matches!(item, Item::Change(change, _) if !change.records.is_empty()),
            |item| match item {
                Item::Change(change, answer) => {
                    let _ = answer.send(Ok(()));
                    Item::Change(change, tokio::sync::oneshot::channel().0)
                }
                acknowledge @ Item::Acknowledge(_) => acknowledge,
            },
        )
        .await;
        let mut batch = batch;
        loop {
            match self.try_commit(&batch).await {
                Ok(verdicts) => {
                    fault_points::point("before-answer");
                    let done = batch.drain(..verdicts.len());
                    done.zip(verdicts).for_each(|(item, verdict)| item.answer(verdict));
                    fault_points::point("after-answer");
                    if batch.is_empty() {
                        return;
                    }
                }
                Err(error) if batch.len() > 1 && !error.affects_all_commits() => {
                    tracing::debug!(%error, cause = ?error, commands = batch.len(), "a batch failed, trying its commands one at a time");
                    for item in batch {
                        match self.try_commit(std::slice::from_ref(&item)).await {
                            Ok(verdicts) => item.answer(verdicts.into_iter().next().unwrap_or(Ok(()))),
                            Err(error) => self.refuse(item, &error),
                        }
                    }
                    return;
                }
                Err(error) => return batch.into_iter().for_each(|item| self.refuse(item, &error)),
            }
        }
    }

    /// Handles an item that was not written: a change gets an error reply, and an acknowledgement is scheduled for
    /// retry.
    pub(super) fn refuse(&mut self, item: Item, error: &StoreError) {
        // These errors persist and are logged once by `record_failure`. Logging each one would flood the log.
        if !matches!(error, StoreError::Full | StoreError::Unwritable(_) | StoreError::Locked) {
            tracing::error!(%error, cause = ?error, "a commit failed");
        }
        match item {
            Item::Change(..) => item.answer(Err(refused(error))),
            Item::Acknowledge(Acknowledgement { topic, consumer, mut ids, row, .. }) => {
                self.owed_at = Instant::now() + RETRY_WAIT;
                let owed =
                    self.owed.entry((topic.id, consumer)).or_insert_with(|| Owed { topic, ids: Vec::new(), row: None });
                owed.ids.append(&mut ids);
                owed.row = row.or(owed.row.take());
            }
        }
    }

    /// Commits the items of `batch` atomically, up to the first one that needs a new batch. Returns an outcome for each
    /// committed item, since its messages may be rejected while its objects are stored.
    pub(super) async fn try_commit(&mut self, batch: &[Item]) -> Result<Vec<Result<(), Rejected>>, StoreError> {
        let mut staged = self.ledger.stage();
        staged.reserve(batch.len());
        let mut verdicts = Vec::with_capacity(batch.len());
        for item in batch {
            verdicts.push(match self.stage(&mut staged, item) {
                Ok(()) => Ok(()),
                Err(NoRoom::Rejected(rejected)) => Err(rejected),
                Err(NoRoom::Later) => break,
            });
        }
        self.ledger.seal(&mut staged);
        fault_points::point("staged");
        self.commit_staged(staged, verdicts.len()).await?;
        Ok(verdicts)
    }

    /// Commits a sealed batch and applies it to memory. `commands` is for the metrics.
    pub(super) async fn commit_staged(&mut self, staged: Staged, commands: usize) -> Result<(), StoreError> {
        let began = Instant::now();
        let committed = self.writing.commit(&staged.transaction).await;
        if staged.transaction.effect == WriteEffect::Grows {
            self.grew.notify_one();
        }
        match committed {
            Ok(()) => {
                if !staged.transaction.is_empty() {
                    self.upkeep.tidy = false;
                    self.upkeep.rest_at = Some(Instant::now() + REST);
                    memory::work();
                    self.commits(staged.transaction.proves_free_space());
                    count_commit(&staged.transaction, commands, began.elapsed());
                }
                if !staged.transaction.cursors.is_empty() {
                    fault_points::point("ack-committed");
                }
                self.ledger.committed(staged);
                Ok(())
            }
            Err(error) => {
                commits_failed(refused(&error).reason()).increment(1);
                self.fails(&error);
                self.ledger.failed(staged);
                Err(error)
            }
        }
    }

    pub(super) fn fails(&self, error: &StoreError) {
        if self.health.fails(refused(error)) {
            tracing::error!(%error, cause = ?error, "the store rejects writes until this error is resolved");
        }
    }

    pub(super) fn commits(&self, shows_room: bool) {
        if self.health.commits(shows_room) {
            tracing::info!("the store accepts writes again");
        }
    }

    pub(super) fn stage(&self, staged: &mut Staged, item: &Item) -> Result<(), NoRoom> {
        match item {
            Item::Change(change, _) => {
                let messages_before = staged.transaction.messages.len();
                let appended = self.ledger.append(staged, &change.records, change.skip_full);
                match &appended {
                    Err(NoRoom::Later) => return appended,
                    Err(NoRoom::Rejected(refusal)) => self.full.note(refusal),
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
            Item::Acknowledge(Acknowledgement { topic, consumer, ids, row, .. }) => {
                staged.transaction.statements.extend(row.clone());
                staged.acknowledge(topic, consumer, ids.clone());
                Ok(())
            }
        }
    }

    pub(super) async fn attach(&mut self, who: &Connecting) -> Result<Attached, AttachError> {
        self.ledger.resume(&mut self.writing, who).await.map_err(|error| refused(&error))?;
        if let Some(attached) = self.ledger.attach(who, self.limits.group) {
            return Ok(attached?);
        }
        let Connecting { topic: key, consumer, .. } = who;
        match self.ledger.topics().get(key) {
            None if self.ledger.topics().count(&key.tenant) >= self.limits.topics => {
                return Err(AttachError::Topics(self.limits.topics));
            }
            Some(topic) if topic.consumers() >= self.limits.consumers => {
                return Err(AttachError::Consumers(self.limits.consumers));
            }
            _ => {}
        }
        let now_ms = self.clock.now_ms();
        let created = self.ledger.create_consumer(&mut self.writing, key, consumer, now_ms).await;
        created.map_err(|error| refused(&error))?;
        Ok(self.ledger.attach(who, self.limits.group).expect("invariant: the consumer was just created")?)
    }
}

impl Item {
    pub(super) fn answer(self, verdict: Result<(), impl Into<Refused>>) {
        // The producer may have disconnected.
        if let Self::Change(_, answer) = self {
            let _ = answer.send(verdict.map_err(Into::into));
        }
    }
}

/// Records the metrics of a commit.
pub(super) fn count_commit(transaction: &Transaction, commands: usize, time: Duration) {
    let count = counters();
    count.commit_seconds.record(time);
    count.commit_commands.record(commands as f64);
    // A held message counts as appended when it is released.
    let appended = transaction.messages.iter().filter(|message| message.held.is_none());
    count.messages_appended.increment(appended.count() as u64);
    count.objects_stored.increment((transaction.measurements.len() + transaction.events.len()) as u64);
}

pub(super) fn refused(error: &StoreError) -> Refused {
    match error {
        StoreError::Full => Refused::Full,
        StoreError::Unwritable(_) => Refused::Unwritable,
        StoreError::Locked => Refused::Locked,
        _ => Refused::Failed,
    }
}
