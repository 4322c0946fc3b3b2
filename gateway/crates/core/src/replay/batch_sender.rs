//! Commits the batches of a replay or a refill, and waits until the receiver has acknowledged them.
//!
//! Each batch is committed together with the position in history and the plugins' state, and is then offered to the
//! receiver. So after a crash the plugins see no record twice, and the messages of the last batch are delivered again
//! with the ids that they had.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::process::fault_points;
use tidegate_engine::backlog::{RefillStep, ReplayBatch, ReplayReceiver, ReplayedMessage, TopicMessage};
use tidegate_engine::losses::Loss;
use tidegate_engine::writer::Change;
use tidegate_store::{Statement, WriteEffect};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::background::run_at_low_priority;
use super::stored;
use crate::App;
use crate::error::ApiError;

pub(super) const MAX_BATCH_BYTES: usize = 1 << 20;
/// How often a waiting sender stores which messages have been acknowledged, and looks at its receiver.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How soon it first looks whether only messages behind a retried one are left.
const FIRST_CHECK_DELAY: Duration = Duration::from_millis(10);
/// Limits on those messages, which are stored again with each batch. Beyond them, the other devices wait too.
const MAX_BLOCKED_MESSAGES: usize = 4096;
const MAX_BLOCKED_BYTES: usize = 4 << 20;
/// The delay after the store has failed.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// When the gateway stops, how long to wait for the receiver's last acknowledgements, and how often to look.
const STOP_TIMEOUT: Duration = Duration::from_millis(2500);
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct BatchSender {
    pub(super) receiver: ReplayReceiver,
    pub(super) cancelled: CancellationToken,
    /// Why the sender is waiting for the store.
    pub(super) temporary_error: Mutex<Option<String>>,
}

/// Why the work ends before the receiver has got all results.
pub(super) enum Interruption {
    /// The gateway is stopping, or the replay or its receiver has been deleted.
    Ended,
    /// The work gives way, and continues later from what it has stored.
    Suspended,
    Failed(String),
}

/// What is committed together with a batch.
#[derive(Default)]
pub(super) struct BatchChanges {
    pub(super) statements: Vec<Statement>,
    pub(super) refill_step: Option<RefillStep>,
    pub(super) losses: Vec<Loss>,
    /// Messages for the topic to hold.
    pub(super) set_aside: Vec<TopicMessage>,
}

/// What a sender waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Awaited {
    AllMessages,
    /// A device whose message is being retried does not hold up the others.
    UnblockedMessages,
}

impl From<Vec<Statement>> for BatchChanges {
    fn from(statements: Vec<Statement>) -> Self {
        Self { statements, ..Self::default() }
    }
}

impl BatchSender {
    pub(super) fn new(receiver: ReplayReceiver) -> Self {
        Self { receiver, cancelled: CancellationToken::new(), temporary_error: Mutex::default() }
    }

    /// Commits messages and offers them to the receiver. Returns how long the commit has taken.
    pub(super) async fn send(
        &self,
        app: &App,
        messages: Vec<ReplayedMessage>,
        mut changes: BatchChanges,
    ) -> Result<Duration, Interruption> {
        let pending = self.receiver.pending();
        let encode = async move || (stored::encode_batch(&pending, &messages), Arc::<[_]>::from(messages));
        let (encoded, messages) = self.finish_work(app, run_at_low_priority(app, encode)).await?;
        changes.statements.push(stored::update_batch(&self.receiver, encoded));
        let batch = (!messages.is_empty()).then(|| ReplayBatch { receiver: self.receiver.clone(), messages });
        fault_points::point("replay-evaluated");
        let started = Instant::now();
        self.commit_with(app, &changes, batch).await?;
        fault_points::point("replay-committed");
        Ok(started.elapsed())
    }

    /// Waits for the receiver's acknowledgements. `check` can end the wait; it is called once a second, and at the end.
    pub(super) async fn wait_for_receiver(
        &self,
        app: &App,
        awaited: Awaited,
        check: impl Fn() -> Result<(), Interruption>,
    ) -> Result<(), Interruption> {
        let mut stored_count = self.receiver.pending_count();
        let mut delay = FIRST_CHECK_DELAY;
        while self.unless_ended(app, timeout(delay, self.receiver.wait_until_acknowledged())).await?.is_err() {
            let count = self.receiver.pending_count();
            if awaited == Awaited::UnblockedMessages
                && count <= MAX_BLOCKED_MESSAGES
                && self.receiver.blocked_bytes().is_some_and(|bytes| bytes <= MAX_BLOCKED_BYTES)
            {
                break;
            }
            delay = CHECK_INTERVAL.min(2 * delay);
            if delay < CHECK_INTERVAL {
                continue;
            }
            // An empty batch is left to the next commit, which may end the replay.
            if (1..stored_count).contains(&count) && self.receiver.exists() {
                stored_count = count;
                self.commit(app, vec![self.pending_statement()]).await?;
            }
            check()?;
        }
        check()
    }

    /// Stores which messages the receiver has not acknowledged.
    pub(super) fn pending_statement(&self) -> Statement {
        stored::update_batch(&self.receiver, stored::encode_batch(&self.receiver.pending(), &[]))
    }

    /// Stores what the receiver has acknowledged, so that it gets nothing twice after a clean restart.
    pub(super) async fn save_before_stop(&self, app: &App) {
        let deadline = Instant::now() + STOP_TIMEOUT;
        while self.receiver.is_connected() && self.receiver.pending_count() > 0 && Instant::now() < deadline {
            sleep(STOP_CHECK_INTERVAL).await;
        }
        // After an error, the receiver gets the whole batch again.
        let _ = app.writer.commit_bookkeeping(vec![self.pending_statement()]).await;
    }

    pub(super) async fn commit(&self, app: &App, changes: impl Into<BatchChanges>) -> Result<(), Interruption> {
        self.commit_with(app, &changes.into(), None).await
    }

    /// Tries until the store accepts the commit. A replay takes little space, so it also runs in a full store.
    async fn commit_with(
        &self,
        app: &App,
        changes: &BatchChanges,
        batch: Option<ReplayBatch>,
    ) -> Result<(), Interruption> {
        loop {
            let change = Change {
                effect: WriteEffect::Bookkeeping,
                statements: changes.statements.clone(),
                only_appends: true,
                replayed: batch.clone().map(Box::new),
                refill_step: changes.refill_step.clone().map(Box::new),
                losses: changes.losses.clone(),
                messages: changes.set_aside.clone(),
                skip_full: true,
                ..Change::default()
            };
            match app.writer.commit(change).await {
                Ok(()) => break,
                Err(error) => self.wait_after(app, &error.into()).await?,
            }
        }
        *self.temporary_error.lock() = None;
        Ok(())
    }

    /// Waits for work that runs in the background.
    pub(super) async fn finish_work<T>(
        &self,
        app: &App,
        work: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, Interruption> {
        self.unless_ended(app, work).await?.map_err(|error| {
            if app.stopping.is_cancelled() { Interruption::Ended } else { Interruption::Failed(error.to_string()) }
        })
    }

    pub(super) async fn wait_after(&self, app: &App, error: &ApiError) -> Result<(), Interruption> {
        *self.temporary_error.lock() = Some(error.to_string());
        self.unless_ended(app, sleep(RETRY_DELAY)).await
    }

    pub(super) async fn unless_ended<T>(&self, app: &App, work: impl Future<Output = T>) -> Result<T, Interruption> {
        tokio::select! {
            biased;
            () = self.cancelled.cancelled() => Err(Interruption::Ended),
            () = app.stopping.cancelled() => Err(Interruption::Ended),
            result = work => Ok(result),
        }
    }
}
