//! The writer: the single thread that commits to the database, using group commit.
//!
//! ```text
//! commands ─▶ collect ─▶ stage in the Ledger ─▶ commit ─▶ update memory, wake consumers ─▶ reply
//! ```
//!
//! A batch consists of the commands that were queued during the previous commit. Producers wait for no timer unless
//! `store.max_commit_delay_ms` is set. A full queue applies backpressure.
//!
//! # Invariants
//!
//! - Changes are committed in queue order. Memory is updated, and replies are sent, only after the commit.
//! - A [`Change`] is never split across transactions. If a full topic rejects its messages, none of them is appended,
//!   but its other rows are still stored.
//! - If a batch fails, its commands are retried one at a time, so that only the faulty one gets the error. An error
//!   that concerns all of them, such as an unwritable disk, fails the whole batch.
//! - Attaching, unsubscribing, changing settings and releasing held messages run alone, between two batches and after
//!   all earlier acknowledgements. So each batch sees one set of consumers and one policy per topic.
//! - A failed flush stops the writer, because the state of the disk is then unknown.
//!
//! # What is written, and when it is durable
//!
//! A batch is one SQLite transaction. It holds the callers' statements, rows of `measurement` and `event`, and the
//! backlog's changes to `msg`, `cursor`, `gap` and `meta` (see [`crate::line::backlog`] for that format). Messages get
//! their ids when they are staged, and the sequence advances only if the commit succeeds.
//!
//! - A change is durable when its reply is sent. With `store.durability = "second"` it survives a crash of the process,
//!   but a power failure can lose the last second.
//! - Acknowledgements get no reply, and wait up to a second to share a commit (`delayed_acks.rs`). After a crash in
//!   that time the messages are redelivered. Acknowledgements whose commit fails are retried every second.

mod change;
mod delayed_acks;
mod health;
#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
mod worker;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::{Instant, timeout};

pub use health::Unwell;

use health::Health;

pub use self::change::{AttachError, Change, Refused, Unfinished};
use self::delayed_acks::DelayedAcks;
use self::worker::{Upkeep, Worker};
use super::backlog::{Attached, Connecting, FullTopics, Ledger, Release, Scope, Settings, Topic, TopicKey};
use super::consumer::GroupLimits;
use crate::base::clock::Clock;
use crate::base::message::Tenant;
use crate::base::supervisor::supervised;
use crate::store::{Statement, StoreError, WriteConnection, WriteEffect};

/// When the queue is full, senders wait.
const QUEUE: usize = 1024;
/// See [`Writer::flush_acknowledgements`].
const FLUSH_TIMEOUT: Duration = Duration::from_millis(250);

/// Sends commands to the writer. Cheap to clone.
#[derive(Clone)]
pub struct Writer {
    commands: mpsc::Sender<Command>,
    health: Health,
    full: FullTopics,
    grew: Arc<Notify>,
}

/// Receives the outcome of a change after its commit.
pub type Answer = oneshot::Sender<Result<(), Refused>>;

enum Command {
    Changes { changes: Vec<(Change, Answer)>, place: Option<OwnedSemaphorePermit> },
    Acknowledge(Acknowledgement),
    Attach { who: Connecting, answer: oneshot::Sender<Result<Attached, AttachError>> },
    Unsubscribe { key: Arc<TopicKey>, consumer: Box<str>, answer: oneshot::Sender<Result<bool, Refused>> },
    Set { scope: Scope, settings: Settings, answer: Answer },
    Release { topic: Arc<Topic>, releases: Vec<Release>, answer: Answer },
    Stop,
}

/// Messages that one consumer has acknowledged.
struct Acknowledgement {
    topic: Arc<Topic>,
    consumer: Box<str>,
    ids: Vec<u64>,
    /// A statement that records the delivery in the same commit. Only the newest one has to be executed.
    row: Option<Statement>,
    queued_at: Instant,
}

/// Limits on topics, consumers and connections.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerLimits {
    /// Per tenant.
    pub topics: usize,
    /// Per topic.
    pub consumers: usize,
    /// Limits on the connections of one consumer.
    pub group: GroupLimits,
}

impl Writer {
    /// Starts the writer on its own thread, because commits block. After [`Writer::stop`] it closes the database and
    /// exits.
    pub fn spawn(
        writing: WriteConnection,
        ledger: Ledger,
        clock: Clock,
        limits: ConsumerLimits,
    ) -> (Self, tokio::task::JoinHandle<Result<(), StoreError>>) {
        let (commands, queue) = mpsc::channel(QUEUE);
        let (health, full) = (Health::default(), FullTopics::default());
        let grew = Arc::new(Notify::new());
        let worker = Worker {
            grew: grew.clone(),
            max_delay: writing.max_commit_delay(),
            writing,
            ledger,
            full: full.clone(),
            clock,
            limits,
            queue,
            next_alone: None,
            turn_permits: Vec::new(),
            delayed_acks: DelayedAcks::default(),
            owed: HashMap::new(),
            owed_at: Instant::now(),
            upkeep: Upkeep::new(),
            health: health.clone(),
        };
        let runtime = Handle::current();
        let task = tokio::task::spawn_blocking(move || runtime.block_on(supervised("writer", worker.run())));
        (Self { commands, health, full, grew }, task)
    }

    /// Whether the writer can commit, based on its latest attempts.
    pub fn health(&self) -> Result<(), Unwell> {
        self.health.check(Instant::now())
    }

    /// Resolves once a commit has added data, or failed for lack of space, since the last call. Supports only one
    /// caller.
    pub async fn store_grew(&self) {
        self.grew.notified().await;
    }

    /// Number of queued commands.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.commands.max_capacity() - self.commands.capacity()
    }

    /// Queues a batch of changes, in order. Returns once they are queued; the replies are sent after the commit.
    /// `permit` is released after the commit.
    pub async fn changes(&self, changes: Vec<(Change, Answer)>, place: Option<OwnedSemaphorePermit>) {
        if changes.is_empty() {
            // No commit will follow, so release the permit now.
            return;
        }
        if let Err(mpsc::error::SendError(Command::Changes { changes, .. })) =
            self.commands.send(Command::Changes { changes, place }).await
        {
            for (_, answer) in changes {
                let _ = answer.send(Err(Refused::Stopping));
            }
        }
    }

    /// Commits one change.
    pub async fn commit(&self, change: Change) -> Result<(), Refused> {
        let (answer, receipt) = oneshot::channel();
        self.changes(vec![(change, answer)], None).await;
        receipt.await.unwrap_or(Err(Refused::Stopping))
    }

    /// Commits statements that add or change rows. A full store refuses them.
    pub async fn commit_rows(&self, statements: Vec<Statement>) -> Result<(), Refused> {
        self.commit(Change::growing(statements)).await
    }

    /// Commits statements that delete data, also in a full store.
    pub async fn delete_rows(&self, statements: Vec<Statement>) -> Result<(), Refused> {
        self.commit(Change::freeing(statements)).await
    }

    /// Commits statements that record progress, also in a full store.
    pub async fn commit_bookkeeping(&self, statements: Vec<Statement>) -> Result<(), Refused> {
        self.commit(Change { effect: WriteEffect::Bookkeeping, statements, ..Change::default() }).await
    }

    /// Queues acknowledgements, which are committed within a second. Does nothing for non-persistent topics.
    pub async fn acknowledge(&self, topic: Arc<Topic>, consumer: Box<str>, ids: Vec<u64>) {
        self.acknowledge_with(topic, consumer, ids, None).await;
    }

    /// Like [`Writer::acknowledge`], and also executes `row` in the same commit.
    pub async fn acknowledge_with(&self, topic: Arc<Topic>, consumer: Box<str>, ids: Vec<u64>, row: Option<Statement>) {
        if topic.key().non_persistent {
            return;
        }
        // If the writer is stopping, the acknowledgement is lost and the messages are redelivered.
        let acknowledgement = Acknowledgement { topic, consumer, ids, row, queued_at: Instant::now() };
        let _ = self.commands.send(Command::Acknowledge(acknowledgement)).await;
    }

    /// Attaches a connection to a consumer, creating the consumer on its first connection.
    pub async fn attach(&self, who: Connecting) -> Result<Attached, AttachError> {
        let (answer, result) = oneshot::channel();
        let _ = self.commands.send(Command::Attach { who, answer }).await;
        result.await.unwrap_or(Err(Refused::Stopping.into()))
    }

    /// Stores and activates the settings of a topic, which need not exist. Empty settings delete the stored ones.
    pub async fn set_topic(&self, key: Arc<TopicKey>, settings: Settings) -> Result<(), Refused> {
        self.set(Scope::Topic(key), settings).await
    }

    /// Stores a tenant's default settings for its topics; see [`Writer::set_topic`].
    pub async fn set_tenant(&self, tenant: Tenant, settings: Settings) -> Result<(), Refused> {
        self.set(Scope::Tenant(tenant), settings).await
    }

    async fn set(&self, scope: Scope, settings: Settings) -> Result<(), Refused> {
        let (answer, result) = oneshot::channel();
        let _ = self.commands.send(Command::Set { scope, settings, answer }).await;
        result.await.unwrap_or(Err(Refused::Stopping))
    }

    /// Releases held messages of a topic in a commit of their own. Each is dropped or appended, in the given order and
    /// regardless of the quota. Messages that were deleted in the meantime are skipped.
    pub async fn release(&self, topic: Arc<Topic>, releases: Vec<Release>) -> Result<(), Refused> {
        let (answer, result) = oneshot::channel();
        let _ = self.commands.send(Command::Release { topic, releases, answer }).await;
        result.await.unwrap_or(Err(Refused::Stopping))
    }

    /// Waits until all previously queued commands have been committed or have failed.
    pub async fn wait_until_written(&self) {
        // An error means that the writer is stopping, so there is nothing left to wait for.
        let _ = self.commit(Change::default()).await;
    }

    /// Commits delayed acknowledgements, so that a backlog that is read next reflects them. Gives up if the disk is slow.
    pub async fn flush_acknowledgements(&self) {
        let _ = timeout(FLUSH_TIMEOUT, self.wait_until_written()).await;
    }

    /// The topics that have rejected messages.
    #[must_use]
    pub fn full(&self) -> &FullTopics {
        &self.full
    }

    /// Commits the queued commands and stops the writer. Later commands are refused.
    pub async fn stop(&self) {
        let _ = self.commands.send(Command::Stop).await;
    }

    /// Removes a consumer and its backlog, and closes its connections. Returns false if the consumer does not exist.
    pub async fn unsubscribe(&self, key: Arc<TopicKey>, consumer: &str) -> Result<bool, Refused> {
        let (answer, result) = oneshot::channel();
        let _ = self.commands.send(Command::Unsubscribe { key, consumer: consumer.into(), answer }).await;
        result.await.unwrap_or(Err(Refused::Stopping))
    }
}
