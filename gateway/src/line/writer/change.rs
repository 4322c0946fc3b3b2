//! What one commit changes, and why it may not come to pass.

use crate::line::backlog::{Record, Rejected};
use crate::line::consumer::Busy;
use crate::store::{Effect, ObjectRow, Statement, StoreError};

/// Everything that one request writes; all of it or, but for the messages over a quota, nothing.
#[derive(Default)]
pub struct Change {
    /// Decides whether a full store refuses the change.
    pub effect: Effect,
    /// See [`crate::store::Transaction::invalidates_series`].
    pub invalidates_series: bool,
    /// Rows of the control plane and of objects that are changed in place.
    pub statements: Vec<Statement>,
    /// The statements only add to a log, so nobody holds a lock until they are committed.
    pub only_appends: bool,
    /// New measurements.
    pub measurements: Vec<ObjectRow>,
    /// New events.
    pub events: Vec<ObjectRow>,
    /// New messages.
    pub records: Vec<Record>,
    /// Messages for topics without room are left out; the others are appended all the same.
    pub skip_full: bool,
}

/// Why a request was not carried out as asked. Unless it says otherwise, nothing was written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// A topic's backlog is full: objects are stored, but no message was appended.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// A frame would pass `limits.frame_bytes`.
    #[error(
        "the message for topic '{topic}' would have {bytes} bytes, at most {limit} are allowed (limits.frame_bytes)"
    )]
    FrameTooLarge {
        /// Name of the topic.
        topic: String,
        /// Size of the frame.
        bytes: usize,
        /// `limits.frame_bytes`.
        limit: usize,
    },
    /// The request's messages, for all topics together, would pass `limits.fan_out_messages` or `limits.fan_out_bytes`.
    #[error(
        "the request would append more than {messages} messages or {bytes} bytes to all topics together; send less at a time"
    )]
    FanOut {
        /// `limits.fan_out_messages`.
        messages: usize,
        /// `limits.fan_out_bytes`.
        bytes: usize,
    },
    /// Nobody can say which subscriptions are meant.
    #[error("{text}")]
    Unselectable {
        /// The reason in metrics.
        reason: &'static str,
        /// For the producer.
        text: Box<str>,
    },
    /// `store.max_bytes` or `store.reserve_bytes` is reached, or the disk is full: make room, then try again.
    #[error("the store is full")]
    Full,
    /// The disk takes no writes.
    #[error("the disk takes no writes; it may be mounted read-only")]
    Unwritable,
    /// Another program holds a lock on the database.
    #[error("another program has locked the database; close it")]
    Locked,
    /// The database refused.
    #[error("the store failed")]
    Failed,
    /// The gateway is stopping.
    #[error("the gateway is stopping")]
    Stopping,
}

impl Refused {
    /// The reason in metrics.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Rejected(_) => "quota",
            Self::FrameTooLarge { .. } => "frame",
            Self::FanOut { .. } => "fan_out",
            Self::Unselectable { reason, .. } => reason,
            Self::Full => "full",
            Self::Unwritable => "unwritable",
            Self::Locked => "locked",
            Self::Failed => "failed",
            Self::Stopping => "stopping",
        }
    }
}

/// Why a consumer cannot connect.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AttachError {
    /// Those who are connected leave no place.
    #[error(transparent)]
    Busy(#[from] Busy),
    /// It would be the first consumer of one topic too many, of so many.
    #[error(
        "the tenant has {0} topics with consumers, as many as it may (limits.topics_per_tenant); raise that, or unsubscribe the consumers \
         of a topic that is not needed any more"
    )]
    Topics(usize),
    /// The topic has so many consumers, and may have no more.
    #[error(
        "the topic has {0} consumers, as many as it may (limits.consumers_per_topic); raise that, or unsubscribe one that is not needed \
         any more"
    )]
    Consumers(usize),
    /// The commit that was to create the consumer failed.
    #[error(transparent)]
    Refused(#[from] Refused),
}

/// Why a job in the background left something to do; its next round goes on.
#[derive(Debug, thiserror::Error)]
pub enum Unfinished {
    /// It could not be read.
    #[error(transparent)]
    Read(#[from] StoreError),
    /// It could not be written.
    #[error(transparent)]
    Write(#[from] Refused),
}

impl From<sqlx::Error> for Unfinished {
    fn from(error: sqlx::Error) -> Self {
        StoreError::from(error).into()
    }
}

impl Change {
    /// Statements that add or change rows.
    #[must_use]
    pub fn growing(statements: Vec<Statement>) -> Self {
        Self { statements, ..Self::default() }
    }

    /// Statements that delete data.
    #[must_use]
    pub fn freeing(statements: Vec<Statement>) -> Self {
        Self { effect: Effect::Frees, statements, ..Self::default() }
    }

    /// Whether it changes an object, whose next change waits until this one is committed.
    pub(super) fn is_in_place(&self) -> bool {
        !self.statements.is_empty() && !self.only_appends
    }

    /// Whether it writes anything besides messages.
    pub(super) fn has_rows(&self) -> bool {
        !self.statements.is_empty() || !self.measurements.is_empty() || !self.events.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.has_rows() && self.records.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        let objects = self.measurements.iter().chain(&self.events);
        objects.map(|row| row.body.len()).sum::<usize>()
            + self.statements.iter().map(Statement::bytes).sum::<usize>()
            + self.records.iter().map(|record| record.body.len()).sum::<usize>()
    }
}
