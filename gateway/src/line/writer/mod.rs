//! The single writer: commands in, one commit for as many of them as are waiting, answers after the commit.
//!
//! ```text
//! commands ─▶ collect ─▶ Ledger stages ─▶ Store commits ─▶ Ledger follows, consumers wake ─▶ answers
//! ```
//! There is no timer on the way of a producer, unless `store.max_commit_delay_ms` asks for one: a batch is what has queued up while
//! the last one was committed. Acknowledgements need no answer, so they wait for a commit to share (`delayed_acks.rs`).
//! If a batch fails, its commands are committed one at a time, so that only the culprit gets the error.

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
use crate::store::{Effect, Statement, StoreError, Writing};

/// Commands that wait; beyond that their senders wait.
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

/// Where the outcome of a change goes, once it is on disk.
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

/// What a consumer needs no more.
struct Acknowledgement {
    topic: Arc<Topic>,
    consumer: Box<str>,
    ids: Vec<u64>,
    /// A row that tells about it, for the same commit. The newest one is enough.
    row: Option<Statement>,
    queued_at: Instant,
}

/// Bounds on what consumers may create.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerLimits {
    /// Topics of one tenant.
    pub topics: usize,
    /// Consumers of one topic.
    pub consumers: usize,
    /// Connections of one consumer.
    pub group: GroupLimits,
}

impl Writer {
    /// Starts the writer, on a thread of its own, since commits block. It ends, with the database closed, after [`Writer::stop`].
    pub fn spawn(
        writing: Writing,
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

    /// Whether it commits what it is given, as far as the last commits tell.
    pub fn health(&self) -> Result<(), Unwell> {
        self.health.check(Instant::now())
    }

    /// Resolves when a commit has added data, or was refused for lack of space, since the last call. For a single caller.
    pub async fn store_grew(&self) {
        self.grew.notified().await;
    }

    /// How many commands wait.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.commands.max_capacity() - self.commands.capacity()
    }

    /// Queues the changes of one turn, in order. Returns when they are queued; the answers follow the commit.
    /// `place` is given back after the commit.
    pub async fn changes(&self, changes: Vec<(Change, Answer)>, place: Option<OwnedSemaphorePermit>) {
        if changes.is_empty() {
            // There will be no commit to give the place back after.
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
        self.commit(Change { effect: Effect::Bookkeeping, statements, ..Change::default() }).await
    }

    /// Queues acknowledgements; they are committed within a second. Of non-persistent topics nothing is written.
    pub async fn acknowledge(&self, topic: Arc<Topic>, consumer: Box<str>, ids: Vec<u64>) {
        self.acknowledge_with(topic, consumer, ids, None).await;
    }

    /// As [`Writer::acknowledge`], with a row that tells about it in the same commit.
    pub async fn acknowledge_with(&self, topic: Arc<Topic>, consumer: Box<str>, ids: Vec<u64>, row: Option<Statement>) {
        if topic.key().non_persistent {
            return;
        }
        // A stopping writer takes no more: what was not committed comes again.
        let acknowledgement = Acknowledgement { topic, consumer, ids, row, queued_at: Instant::now() };
        let _ = self.commands.send(Command::Acknowledge(acknowledgement)).await;
    }

    /// Takes the consumer for one connection, creating it at its first connect.
    pub async fn attach(&self, who: Connecting) -> Result<Attached, AttachError> {
        let (answer, result) = oneshot::channel();
        let _ = self.commands.send(Command::Attach { who, answer }).await;
        result.await.unwrap_or(Err(Refused::Stopping.into()))
    }

    /// Stores what is set for a topic, whether it exists or not, and puts it in force. Settings that say nothing are forgotten.
    pub async fn set_topic(&self, key: Arc<TopicKey>, settings: Settings) -> Result<(), Refused> {
        self.set(Scope::Topic(key), settings).await
    }

    /// Stores what is set for the topics of a tenant; see [`Writer::set_topic`].
    pub async fn set_tenant(&self, tenant: Tenant, settings: Settings) -> Result<(), Refused> {
        self.set(Scope::Tenant(tenant), settings).await
    }

    async fn set(&self, scope: Scope, settings: Settings) -> Result<(), Refused> {
        let (answer, result) = oneshot::channel();
        let _ = self.commands.send(Command::Set { scope, settings, answer }).await;
        result.await.unwrap_or(Err(Refused::Stopping))
    }

    /// Gives held messages of a topic what they waited for, in one commit of its own: they are appended in this order, whether
    /// there is room or not, or gone. Those that are gone meanwhile stay so.
    pub async fn release(&self, topic: Arc<Topic>, releases: Vec<Release>) -> Result<(), Refused> {
        let (answer, result) = oneshot::channel();
        let _ = self.commands.send(Command::Release { topic, releases, answer }).await;
        result.await.unwrap_or(Err(Refused::Stopping))
    }

    /// Returns once everything that was queued before is on disk, or refused.
    pub async fn wait_until_written(&self) {
        // A writer that is stopping settles nothing more.
        let _ = self.commit(Change::default()).await;
    }

    /// Commits delayed acknowledgements, so that a backlog that is read next reflects them. Gives up if the disk is slow.
    pub async fn flush_acknowledgements(&self) {
        let _ = timeout(FLUSH_TIMEOUT, self.wait_until_written()).await;
    }

    /// The topics that have refused messages.
    #[must_use]
    pub fn full(&self) -> &FullTopics {
        &self.full
    }

    /// Commits what is queued and ends the writer; what is sent later is refused.
    pub async fn stop(&self) {
        let _ = self.commands.send(Command::Stop).await;
    }

    /// Forgets the consumer and its backlog, closing a live connection. False if there is no such consumer.
    pub async fn unsubscribe(&self, key: Arc<TopicKey>, consumer: &str) -> Result<bool, Refused> {
        let (answer, result) = oneshot::channel();
        let _ = self.commands.send(Command::Unsubscribe { key, consumer: consumer.into(), answer }).await;
        result.await.unwrap_or(Err(Refused::Stopping))
    }
}
