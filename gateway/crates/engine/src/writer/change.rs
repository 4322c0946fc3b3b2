//! The changes that callers submit to the writer, and the writer's errors.

use std::sync::Arc;

use tidegate_store::{ObjectRow, Statement, StoreError, WriteEffect};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::chain::ChainLink;
use crate::audit;
use crate::backlog::{QuotaExceeded, RefillStep, ReplayBatch, TopicMessage};
use crate::consumer::JoinError;
use crate::losses::Loss;
use crate::store_admission::StoreAdmission;
use crate::subscription_state::{SourceDeletion, StateTransaction};

/// Everything that one request writes. It is committed atomically, except that a full topic can reject the messages
/// while the rows are stored.
#[derive(Default)]
pub struct Change {
    /// Decides whether a full store refuses the change.
    pub effect: WriteEffect,
    /// See [`tidegate_store::Transaction::may_stay_in_memory`].
    pub may_stay_in_memory: bool,
    /// See [`tidegate_store::Transaction::extra_reserve_bytes`].
    pub extra_reserve_bytes: u64,
    /// See [`tidegate_store::Transaction::invalidates_series`].
    pub invalidates_series: bool,
    /// See [`tidegate_store::Transaction::changes_history`].
    pub changes_history: bool,
    /// Statements for configuration rows and for objects that are updated in place.
    pub statements: Vec<Statement>,
    /// Set if the statements only append to a log. No caller then holds a lock while it waits for the commit, so the
    /// commit may be delayed.
    pub only_appends: bool,
    /// Skips `store.max_commit_delay_ms`, because the caller has more work that waits for this commit.
    pub is_urgent: bool,
    /// Set if no sender waits for the change, usually to [`super::Writer::deferred_commit_at`]. The writer may then
    /// hold it until this time, unless one of its topics has [`crate::backlog::Demand::Prompt`], or another change
    /// starts a commit. While it waits for the reply, the caller must not hold a lock that other requests need.
    pub defer_until: Option<Instant>,
    /// How many messages the commit acknowledges to their senders; see [`super::Gathering`]. A change without any, and
    /// an urgent one, is never delayed to gather others.
    pub awaited_messages: usize,
    /// New measurements.
    pub measurements: Vec<ObjectRow>,
    /// New events.
    pub events: Vec<ObjectRow>,
    /// New messages.
    pub messages: Vec<TopicMessage>,
    /// Skip full topics instead of rejecting all messages.
    pub skip_full: bool,
    /// If set, the pipeline asks for further rows once its plugins have run. Until then the producer can still store
    /// its data in another way. An error in the reply fails the request. The tenant's queue waits for the reply.
    pub late_rows: Option<oneshot::Sender<oneshot::Sender<Result<LateRows, WriteError>>>>,
    /// Set if the change builds on earlier ones that may still fail.
    pub link: Option<ChainLink>,
    /// What plugins have stored for the messages. It is committed only if they are.
    pub states: Option<StateTransaction>,
    /// The sources that the statements delete. Their state is deleted too, even if a full topic rejects the messages.
    pub deleted_sources: Option<Arc<SourceDeletion>>,
    /// Messages from history for one consumer. Boxed, because few changes have any.
    pub replayed: Option<Box<ReplayBatch>>,
    /// What a refill does to the gap of that consumer.
    pub refill_step: Option<Box<RefillStep>>,
    /// Set if the measurements have no messages on purpose, so that no refill must send them either.
    pub is_unforwarded: bool,
    /// The messages that the change drops. They count unless it fails, or a full topic rejects it.
    pub losses: Vec<Loss>,
}

/// See [`Change::late_rows`].
pub struct LateRows {
    /// Executed after the change's own statements.
    pub statements: Vec<Statement>,
    /// Their effect on the size of the store.
    pub effect: WriteEffect,
    /// See [`Change::awaited_messages`].
    pub awaited_messages: usize,
}

/// Why a write failed. Nothing was written, unless the variant says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// A queue's backlog is full. The objects were stored, but no message was appended.
    #[error(transparent)]
    Rejected(#[from] QuotaExceeded),
    /// A frame would exceed `limits.frame_bytes`.
    #[error(
        "the message for queue '{topic}' would have {bytes} bytes, at most {limit} are allowed (limits.frame_bytes)"
    )]
    FrameTooLarge {
        /// Name of the topic.
        topic: String,
        /// Size of the frame.
        bytes: usize,
        /// `limits.frame_bytes`.
        limit: usize,
    },
    /// The request's messages, for all topics together, would exceed `limits.fan_out_messages` or
    /// `limits.fan_out_bytes`.
    #[error(
        "the request would append more than {messages} messages or {bytes} bytes to all queues together; send less \
         at a time"
    )]
    FanOut {
        /// `limits.fan_out_messages`.
        messages: usize,
        /// `limits.fan_out_bytes`.
        bytes: usize,
    },
    /// The matching subscriptions could not be determined.
    #[error("{text}")]
    SelectionFailed {
        /// The metric label.
        reason: &'static str,
        /// The error message for the producer.
        text: Box<str>,
    },
    /// `store.max_bytes` or `store.reserve_bytes` is reached, or the disk is full. Free some space, then retry.
    #[error("the store is full")]
    StoreFull,
    /// The disk rejects writes.
    #[error("the disk rejects writes; it may be mounted read-only")]
    Unwritable,
    /// Another process holds a lock on the database.
    #[error("another program has locked the database; close it")]
    Locked,
    /// Any other database error.
    #[error("the store failed")]
    Failed,
    /// The gateway is stopping.
    #[error("the gateway is stopping")]
    Stopping,
}

impl WriteError {
    /// The label of this error in metrics.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Rejected(_) => "quota",
            Self::FrameTooLarge { .. } => "frame",
            Self::FanOut { .. } => "fan_out",
            Self::SelectionFailed { reason, .. } => reason,
            Self::StoreFull => "full",
            Self::Unwritable => "unwritable",
            Self::Locked => "locked",
            Self::Failed => "failed",
            Self::Stopping => "stopping",
        }
    }
}

/// Why a client cannot attach to a consumer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AttachError {
    /// The consumer's existing connections exclude this one.
    #[error(transparent)]
    Busy(#[from] JoinError),
    /// A new topic would exceed `limits.topics_per_tenant`. The field is that limit.
    #[error(
        "the tenant has {0} queues with consumers, which is the maximum (limits.topics_per_tenant); raise the \
         limit, or unsubscribe the consumers of a queue that is no longer needed"
    )]
    TooManyTopics(usize),
    /// A new consumer would exceed `limits.consumers_per_topic`. The field is that limit.
    #[error(
        "the queue has {0} consumers, which is the maximum (limits.consumers_per_topic); raise the limit, or \
         unsubscribe one that is no longer needed"
    )]
    TooManyConsumers(usize),
    /// The commit that creates the consumer failed.
    #[error(transparent)]
    Refused(#[from] WriteError),
}

/// Why a background job did not finish. Its next run continues the work.
#[derive(Debug, thiserror::Error)]
pub enum BackgroundJobError {
    /// The database could not be read.
    #[error(transparent)]
    Read(#[from] StoreError),
    /// The database could not be written.
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl From<sqlx::Error> for BackgroundJobError {
    fn from(error: sqlx::Error) -> Self {
        StoreError::from(error).into()
    }
}

impl Change {
    /// Creates a change that adds or updates rows.
    #[must_use]
    pub fn writing_rows(statements: Vec<Statement>) -> Self {
        Self { statements, ..Self::default() }
    }

    /// Creates a change that deletes data.
    #[must_use]
    pub fn deleting_rows(statements: Vec<Statement>) -> Self {
        Self { effect: WriteEffect::Frees, statements, ..Self::default() }
    }

    /// Creates a change that writes nothing, and ends the wait of the deferred changes that were queued before it.
    #[must_use]
    pub fn expediting() -> Self {
        Self { defer_until: Some(Instant::now()), ..Self::default() }
    }

    /// Adds the rows of another change of the set-up.
    pub fn join_rows(&mut self, other: Self) {
        if other.has_rows() {
            self.effect = if self.has_rows() { self.effect.max(other.effect) } else { other.effect };
            self.statements.extend(other.statements);
        }
    }

    /// Takes along the audit entries that the current task has described, and its [`StoreAdmission`].
    pub(crate) fn adopt_task_context(&mut self) {
        let admission = StoreAdmission::current();
        self.may_stay_in_memory |= admission.may_stay_in_memory();
        if self.has_rows() {
            audit::attach(&mut self.statements, self.effect);
        }
        if self.has_rows() || self.may_stay_in_memory {
            self.effect = admission.effect_of(self.effect);
            self.extra_reserve_bytes = admission.extra_bytes();
        }
    }

    /// Whether this updates an object, so that the object's next update waits for this commit.
    pub(crate) fn updates_in_place(&self) -> bool {
        !self.statements.is_empty() && !self.only_appends
    }

    /// The error for a change that builds on one that has failed. After a rejection, the rows can still be stored.
    pub(super) fn inherited_error(&self) -> Option<WriteError> {
        if self.link.as_ref().is_some_and(ChainLink::follows_failure) {
            return Some(WriteError::Failed);
        }
        self.states.as_ref()?.failure()
    }

    /// Whether this writes anything besides messages.
    pub(super) fn has_rows(&self) -> bool {
        !self.statements.is_empty() || self.has_objects()
    }

    pub(super) fn has_objects(&self) -> bool {
        !self.measurements.is_empty() || !self.events.is_empty()
    }

    pub(super) fn is_awaited_deletion(&self) -> bool {
        self.effect == WriteEffect::Frees && self.updates_in_place() && self.defer_until.is_none()
    }

    /// Whether this writes nothing, and its sender waits until everything before it is on disk.
    pub(super) fn is_barrier(&self) -> bool {
        !self.has_rows() && self.messages.is_empty() && !self.only_appends && self.defer_until.is_none()
    }

    pub(super) fn bytes(&self) -> usize {
        let objects = self.measurements.iter().chain(&self.events);
        objects.map(|row| row.body.len()).sum::<usize>()
            + self.statements.iter().map(Statement::bytes).sum::<usize>()
            + self.messages.iter().map(|message| message.body.len()).sum::<usize>()
    }
}
