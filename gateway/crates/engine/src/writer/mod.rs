//! The writer: the single thread that commits to the database, using group commit.
//!
//! ```text
//! commands ─▶ collect ─▶ stage in the Ledger ─▶ commit ─▶ update memory, wake consumers ─▶ reply
//! ```
//!
//! A batch consists of the commands that were queued during the previous commit. It is committed at once if somebody
//! waits for it, unless `store.max_commit_delay_ms` is set. Changes that nobody waits for are *deferred*: they share
//! one commit a second (`commit_timing.rs`). Under load on a slow disk, a batch first waits for the messages that are
//! about to arrive (`gathering/`). A full queue applies backpressure.
//!
//! # Invariants
//!
//! - Changes are committed in queue order. Memory is updated, and replies are sent, only after the commit.
//! - A deferred change never makes a later one wait for a timer: both are committed at the earlier deadline.
//! - A [`Change`] is never split across transactions. If a full topic rejects its messages, none of them is appended,
//!   but its other rows are still stored.
//! - If a batch fails, its commands are retried one at a time, so that only the faulty one gets the error. An error
//!   that concerns all of them, such as an unwritable disk, fails the whole batch.
//! - A change in a [`CommitChain`] fails if an earlier one of that chain has failed.
//! - The state of a subscription's plugins is committed with its change, and only if no message of that is rejected. A
//!   change whose plugins have read such state shares its fate (see [`crate::subscription_state`]).
//! - Attaching, unsubscribing, changing settings and releasing held messages run alone, between two batches and after
//!   all earlier acknowledgements. So each batch sees one set of consumers and one policy per topic.
//! - In the degraded mode ([`tidegate_store::DiskOverlay`]), only acknowledgements and changes with
//!   [`Change::may_stay_in_memory`] are committed.
//!
//! # What is written, and when it is durable
//!
//! A batch is one SQLite transaction. It holds the callers' statements, rows of `measurement` and `event`, and the
//! backlog's changes to `msg`, `cursor`, `gap` and `meta` (see [`crate::backlog`] for that format). Messages
//! get their ids when they are staged, and the sequence advances only if the commit succeeds.
//!
//! - A change is durable when its reply is sent. With `store.durability = "second"` it survives a crash of the process,
//!   but a power failure can lose the last second.
//! - Acknowledgements get no reply, and wait up to a second to share a commit (`delayed_acks.rs`). After a crash in
//!   that time the messages are redelivered. Acknowledgements whose commit fails are retried every second.

mod chain;
mod change;
mod commit_loop;
mod commit_timing;
#[cfg(test)]
mod deferral_tests;
mod delayed_acks;
mod fixture;
mod gathering;
mod health;
#[cfg(test)]
mod model_tests;
mod offline;
mod outage_log;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use health::WriterHealth;
pub use health::WriterHealthError;
use tidegate_base::clock::Clock;
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised_thread;
use tidegate_store::{SpaceRequest, Statement, StoreError, WriteConnection, WriteEffect};
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::{Instant, timeout};

pub use self::chain::{ChainLink, CommitChain};
pub use self::change::{AttachError, BackgroundJobError, Change, LateRows, WriteError};
use self::commit_loop::{CommitLoop, MaintenanceState};
use self::commit_timing::DeferredSchedule;
pub use self::commit_timing::{DEFERRED_INTERVAL, DEFERRED_LEAD_TIME};
use self::delayed_acks::DelayedAcks;
#[doc(hidden)]
pub use self::fixture::WriterFixture;
pub use self::gathering::Gathering;
use self::outage_log::OutageLog;
use super::backlog::{
    AttachRequest, ConsumerConnection, FullTopics, HeldRelease, Ledger, SettingsScope, Topic, TopicKey, TopicSettings,
};
use super::consumer::GroupLimits;
use crate::audit;
use crate::store_admission::StoreAdmission;
use crate::subscription_state::{StatePool, StateTransaction};

/// When the queue is full, senders wait.
const QUEUE_CAPACITY: usize = 1024;
/// See [`Writer::flush_acknowledgements`].
const FLUSH_TIMEOUT: Duration = Duration::from_millis(250);

/// Sends commands to the writer. Cheap to clone.
#[derive(Clone)]
pub struct Writer {
    commands: mpsc::Sender<WriterCommand>,
    health: WriterHealth,
    full_topics: FullTopics,
    growth: Arc<Notify>,
    pub(crate) audit_entries: Arc<Notify>,
    schedule: DeferredSchedule,
    gathering: Gathering,
    state_pool: Arc<StatePool>,
}

/// Receives the outcome of a change after its commit.
pub type CommitReply = oneshot::Sender<Result<(), WriteError>>;

enum WriterCommand {
    Changes {
        changes: Vec<(Change, CommitReply)>,
        permit: Option<OwnedSemaphorePermit>,
    },
    Acknowledge(AckBatch),
    Attach {
        request: AttachRequest,
        admission: StoreAdmission,
        reply: oneshot::Sender<Result<ConsumerConnection, AttachError>>,
    },
    AwaitFirstConsumer {
        key: Arc<TopicKey>,
        admission: StoreAdmission,
        reply: CommitReply,
    },
    Unsubscribe {
        key: Arc<TopicKey>,
        consumer: Box<str>,
        statements: Vec<Statement>,
        reply: oneshot::Sender<Result<bool, WriteError>>,
    },
    StoreSettings {
        scope: SettingsScope,
        settings: TopicSettings,
        statements: Vec<Statement>,
        admission: StoreAdmission,
        reply: CommitReply,
    },
    Release {
        topic: Arc<Topic>,
        releases: Vec<HeldRelease>,
        statements: Vec<Statement>,
        states: Option<StateTransaction>,
        /// Whether the command fails if one of the messages is no longer held.
        needs_all: bool,
        reply: CommitReply,
    },
    ManageSpace {
        request: SpaceRequest,
        reply: oneshot::Sender<Result<bool, WriteError>>,
    },
    Stop,
}

/// Messages that one consumer has acknowledged.
struct AckBatch {
    topic: Arc<Topic>,
    consumer: Box<str>,
    ids: Vec<u64>,
    /// A statement that records the delivery in the same commit. Only the newest one has to be executed.
    status_statement: Option<Statement>,
    queued_at: Instant,
}

/// Limits on topics, consumers and connections.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerLimits {
    /// Per tenant.
    pub max_topics: usize,
    /// Per topic.
    pub max_consumers: usize,
    /// Limits on the connections of one consumer.
    pub group: GroupLimits,
}

impl Writer {
    /// Starts the writer on its own thread, because commits block. After [`Writer::stop`] it closes the database and
    /// exits.
    pub fn spawn(
        mut write_connection: WriteConnection,
        ledger: Ledger,
        clock: Clock,
        limits: ConsumerLimits,
    ) -> (Self, tokio::task::JoinHandle<Result<(), StoreError>>) {
        let (commands, queue) = mpsc::channel(QUEUE_CAPACITY);
        let health = WriterHealth::new(write_connection.overlay().clone());
        let full_topics = FullTopics::default();
        health.set_accepts_growth(write_connection.has_headroom());
        let growth = Arc::new(Notify::new());
        let schedule = DeferredSchedule::new(Instant::now(), write_connection.max_commit_delay());
        let gathering = Gathering::default();
        let state_pool = Arc::<StatePool>::default();
        let commit_loop = CommitLoop {
            state_pool: state_pool.clone(),
            gathering: gathering.clone(),
            growth: growth.clone(),
            max_delay: write_connection.max_commit_delay(),
            write_connection,
            losses: ledger.topics().losses().clone(),
            ledger,
            full_topics: full_topics.clone(),
            clock,
            limits,
            queue,
            exclusive_command: None,
            batch_permits: Vec::new(),
            delayed_acks: DelayedAcks::default(),
            failed_acks: HashMap::new(),
            ack_retry_at: Instant::now(),
            maintenance: MaintenanceState::new(),
            health: health.clone(),
            outage_log: OutageLog::new(),
        };
        let runtime = Handle::current();
        let task =
            tokio::task::spawn_blocking(move || supervised_thread("writer", || runtime.block_on(commit_loop.run())));
        (
            Self {
                commands,
                health,
                full_topics,
                growth,
                audit_entries: Arc::default(),
                schedule,
                gathering,
                state_pool,
            },
            task,
        )
    }

    /// Whether the writer can commit, based on its latest attempts.
    pub fn health(&self) -> Result<(), WriterHealthError> {
        self.health.check(Instant::now())
    }

    /// Whether a commit that adds data is expected to succeed. False from a failed commit until a successful one, and
    /// while the store is nearly full. Cheap enough to call for every message.
    #[must_use]
    pub fn accepts_growth(&self) -> bool {
        self.health.accepts_growth()
    }

    /// Whether the store is full, unwritable or locked: from a commit that has failed for one of these reasons, until
    /// a commit or the writer's own check, once a second, shows that it has recovered. Always true in the degraded
    /// mode. Cheap enough to call for every message.
    #[must_use]
    pub fn is_rejecting(&self) -> bool {
        !self.accepts_growth() && self.health.store_error().is_some()
    }

    /// Whether the store is in the degraded mode, which lasts until the gateway starts anew.
    #[must_use]
    pub fn is_degraded(&self) -> bool {
        self.health.is_degraded()
    }

    /// The next time at which the changes that nobody waits for are committed together. It is at most a second away,
    /// unless `store.max_commit_delay_ms` is longer. See [`Change::defer_until`] and [`DEFERRED_LEAD_TIME`].
    #[must_use]
    pub fn deferred_commit_at(&self) -> Instant {
        self.deferred_commit_after(Instant::now())
    }

    /// The first such time after `time`.
    #[must_use]
    pub fn deferred_commit_after(&self, time: Instant) -> Instant {
        self.schedule.next_after(time)
    }

    /// Where producers report awaited messages, and ask whether more are about to arrive.
    #[must_use]
    pub fn gathering(&self) -> &Gathering {
        &self.gathering
    }

    /// The pool for [`crate::routing_table::RoutingTable::new`].
    #[must_use]
    pub fn state_pool(&self) -> Arc<StatePool> {
        self.state_pool.clone()
    }

    /// Resolves once a commit has added data, or failed for lack of space, since the last call. Supports only one
    /// caller.
    pub async fn wait_for_growth(&self) {
        self.growth.notified().await;
    }

    /// Resolves once the audit log may have grown since the last call. Supports only one caller.
    pub async fn wait_for_audit_entries(&self) {
        self.audit_entries.notified().await;
    }

    /// Number of queued commands.
    #[must_use]
    pub fn queue_len(&self) -> usize {
        self.commands.max_capacity() - self.commands.capacity()
    }

    /// Queues a batch of changes, in order. Returns once they are queued; the replies are sent after the commit.
    /// `permit` is released after the commit.
    pub async fn submit(&self, batch: Vec<(Change, CommitReply)>, permit: Option<OwnedSemaphorePermit>) {
        if batch.is_empty() {
            // No commit will follow, so release the permit now.
            return;
        }
        self.gathering.record_submission(batch.iter().map(|(change, _)| change.awaited_messages).sum());
        if let Err(mpsc::error::SendError(WriterCommand::Changes { changes, .. })) =
            self.commands.send(WriterCommand::Changes { changes: batch, permit }).await
        {
            for (_, reply) in changes {
                let _ = reply.send(Err(WriteError::Stopping));
            }
        }
    }

    /// Queues a change that shares the next deferred commit, and does not wait for it. Sets [`Change::only_appends`].
    pub async fn submit_deferred(&self, change: Change) {
        let change = Change { only_appends: true, defer_until: Some(self.deferred_commit_at()), ..change };
        self.submit(vec![(change, oneshot::channel().0)], None).await;
    }

    /// Commits one change.
    pub fn commit(&self, mut change: Change) -> BoxFuture<'_, Result<(), WriteError>> {
        Box::pin(async move {
            change.adopt_task_context();
            let (reply, result) = oneshot::channel();
            self.submit(vec![(change, reply)], None).await;
            result.await.unwrap_or(Err(WriteError::Stopping))
        })
    }

    /// Commits statements that add or change rows. A full store refuses them.
    pub async fn commit_rows(&self, statements: Vec<Statement>) -> Result<(), WriteError> {
        self.commit(Change::writing_rows(statements)).await
    }

    /// Commits statements that delete data, also in a full store.
    pub async fn delete_rows(&self, statements: Vec<Statement>) -> Result<(), WriteError> {
        self.commit(Change::deleting_rows(statements)).await
    }

    /// Commits statements that record progress, also in a full store.
    pub async fn commit_bookkeeping(&self, statements: Vec<Statement>) -> Result<(), WriteError> {
        self.commit(Change { effect: WriteEffect::Bookkeeping, statements, ..Change::default() }).await
    }

    /// Queues acknowledgements, which are committed within a second. Does nothing for non-persistent topics.
    pub async fn acknowledge(&self, topic: Arc<Topic>, consumer: Box<str>, ids: Vec<u64>) {
        self.acknowledge_with(topic, consumer, ids, None).await;
    }

    /// Like [`Writer::acknowledge`], and also executes `row` in the same commit.
    pub(crate) async fn acknowledge_with(
        &self,
        topic: Arc<Topic>,
        consumer: Box<str>,
        ids: Vec<u64>,
        status_statement: Option<Statement>,
    ) {
        if topic.key().non_persistent {
            return;
        }
        // If the writer is stopping, the acknowledgement is lost and the messages are redelivered.
        let acknowledgement = AckBatch { topic, consumer, ids, status_statement, queued_at: Instant::now() };
        let _ = self.commands.send(WriterCommand::Acknowledge(acknowledgement)).await;
    }

    /// Attaches a connection to a consumer, creating the consumer on its first connection.
    pub async fn attach(&self, request: AttachRequest) -> Result<ConsumerConnection, AttachError> {
        let admission = StoreAdmission::current();
        self.call(|reply| WriterCommand::Attach { request, admission, reply }).await
    }

    /// Makes a persistent topic without a consumer keep its messages for the first one.
    pub async fn await_first_consumer(&self, key: Arc<TopicKey>) -> Result<(), WriteError> {
        let admission = StoreAdmission::current();
        self.call(|reply| WriterCommand::AwaitFirstConsumer { key, admission, reply }).await
    }

    /// Stores and activates the settings of a topic, which need not exist. Empty settings delete the stored ones.
    pub async fn set_topic_settings(&self, key: Arc<TopicKey>, settings: TopicSettings) -> Result<(), WriteError> {
        self.store_settings(SettingsScope::Topic(key), settings).await
    }

    /// Stores a tenant's default settings for its topics; see [`Writer::set_topic_settings`].
    pub async fn set_tenant_settings(&self, tenant: Tenant, settings: TopicSettings) -> Result<(), WriteError> {
        self.store_settings(SettingsScope::Tenant(tenant), settings).await
    }

    async fn store_settings(&self, scope: SettingsScope, settings: TopicSettings) -> Result<(), WriteError> {
        let mut statements = Vec::new();
        audit::attach(&mut statements, WriteEffect::Grows);
        let admission = StoreAdmission::current();
        self.call(|reply| WriterCommand::StoreSettings { scope, settings, statements, admission, reply }).await
    }

    /// Releases held messages of a topic in a commit of their own. Each is dropped or appended, in the given order and
    /// regardless of the quota. Messages that were deleted in the meantime are skipped.
    pub(crate) async fn release(&self, topic: Arc<Topic>, releases: Vec<HeldRelease>) -> Result<(), WriteError> {
        self.release_with(topic, releases, Vec::new(), None).await
    }

    /// Like [`Writer::release`], with `statements` and `states` in the same commit.
    pub(crate) async fn release_with(
        &self,
        topic: Arc<Topic>,
        releases: Vec<HeldRelease>,
        statements: Vec<Statement>,
        states: Option<StateTransaction>,
    ) -> Result<(), WriteError> {
        self.call(|reply| WriterCommand::Release { topic, releases, statements, states, needs_all: false, reply }).await
    }

    /// Replaces held messages with the rows of `statements`. Fails if one of them has been released meanwhile.
    pub(crate) async fn replace_held(
        &self,
        topic: Arc<Topic>,
        ids: &[u64],
        statements: Vec<Statement>,
    ) -> Result<(), WriteError> {
        let releases = ids.iter().copied().map(HeldRelease::without_result).collect();
        self.call(|reply| WriterCommand::Release { topic, releases, statements, states: None, needs_all: true, reply })
            .await
    }

    /// Runs [`WriteConnection::manage_space`] between two commits.
    pub async fn manage_space(&self, request: SpaceRequest) -> Result<bool, WriteError> {
        self.call(|reply| WriterCommand::ManageSpace { request, reply }).await
    }

    /// Waits until all previously queued commands have been committed or have failed.
    pub async fn wait_until_written(&self) {
        // An error means that the writer is stopping, so there is nothing left to wait for.
        let _ = self.commit(Change::default()).await;
    }

    /// Commits delayed acknowledgements, so that a backlog that is read next reflects them. Gives up if the disk is
    /// slow.
    pub async fn flush_acknowledgements(&self) {
        let _ = timeout(FLUSH_TIMEOUT, self.wait_until_written()).await;
    }

    /// The topics that have rejected messages.
    #[must_use]
    pub fn full_topics(&self) -> &FullTopics {
        &self.full_topics
    }

    /// Commits the queued commands and stops the writer. Later commands are refused.
    pub async fn stop(&self) {
        let _ = self.commands.send(WriterCommand::Stop).await;
    }

    /// Removes a consumer and its backlog, and closes its connections. Returns false if the consumer does not exist.
    pub async fn unsubscribe(&self, key: Arc<TopicKey>, consumer: &str) -> Result<bool, WriteError> {
        let mut statements = Vec::new();
        // A non-persistent topic has no commit.
        if !key.non_persistent {
            audit::attach(&mut statements, WriteEffect::Frees);
        }
        self.call(|reply| WriterCommand::Unsubscribe { key, consumer: consumer.into(), statements, reply }).await
    }

    /// Queues a command, and waits for its reply.
    async fn call<T, E: From<WriteError>>(
        &self,
        command: impl FnOnce(oneshot::Sender<Result<T, E>>) -> WriterCommand,
    ) -> Result<T, E> {
        let (reply, result) = oneshot::channel();
        // If the queue is closed, dropping the command also drops its reply channel.
        let _ = self.commands.send(command(reply)).await;
        result.await.unwrap_or_else(|_| Err(WriteError::Stopping.into()))
    }
}
