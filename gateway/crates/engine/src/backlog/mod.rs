//! The backlog: topics, their consumers, and the messages that those consumers have not acknowledged.
//!
//! The [`crate::writer`] makes all durable changes, through the [`Ledger`]. Consumers read through a
//! [`ConsumerConnection`].
//!
//! # Invariants
//!
//! - A message is stored once per topic, and only while a consumer needs it or it is held. Expiry and eviction delete
//!   the oldest messages of a topic for all of its consumers at once.
//! - A consumer does not need the messages that it gets from history instead; see `bypass.rs`.
//! - All persistent topics share one increasing sequence of message ids. A committed id is never reused.
//! - Memory is updated only after a commit, so consumers never see a message that could be rolled back.
//! - A cursor moves in the same transaction that deletes the messages it was the last to need. Rows orphaned by
//!   unsubscribing or parking are deleted by later commits; the startup scan finds any that a crash left behind.
//! - Held messages count towards the quota but are invisible to consumers. A release appends them under new ids.
//! - Gaps and replayed messages belong to one consumer. They have ids of that sequence, but are not in the topic.
//! - Non-persistent topics keep no messages or consumers on disk. They exist while a client is connected, and only
//!   their newest message outlives that. Their ids are `backlog time in ms << 20`, counted up from there.
//!
//! # Stored format
//!
//! - `topic(id, tenant, name)` and `consumer(id, topic, name, created)`: a topic is deleted with its last consumer.
//!   A consumer named [`FIRST_CONSUMER`] is the placeholder for a subscription's first consumer.
//! - `msg(id, topic, ts, slot, body, held)`: `ts` is backlog time in ms, `slot` the hash of the source, and `body` the
//!   description line, action line, blank line and JSON. `held` is NULL, or [`HeldMetadata`] as JSON.
//! - `cursor(consumer, hi, holes, settled, parked, lagging)`: every id below `hi` is acknowledged, except those in the
//!   JSON array `holes`, and those of each slot in the JSON object `lagging` from its id on.
//!   `settled` is the time of the last acknowledgement. While new messages arrive, the row can lag by
//!   ten seconds, but only behind messages that are deleted.
//! - `gap(consumer, id, reason, missed, first, last)`: unacknowledged gap messages.
//! - `history_gap`, and the columns `record…` of `msg`: see `history_gap.rs`. `held_gap`: see `held_gap.rs`.
//! - `topic_setting` and `tenant_setting`: overrides of the defaults, where NULL inherits. A topic without an
//!   `origin` is Cumulocity's, unless an output owns it.
//! - `meta`: `message_id` is a lower bound on the next id. `backlog_reached` and `backlog_offset` store the clock.
//!
//! `msg` has no index on `topic`. One scan at startup rebuilds each topic's ids and reference counts. Those of a long
//! backlog move to a temporary file (`paged_list.rs`). Of the bodies, only the newest are cached.

mod backlog_clock;
mod body_cache;
mod bypass;
mod bypass_sealing;
mod bypass_update;
mod consumer_connection;
mod consumer_state;
mod dropped_deliveries;
mod first_consumer;
mod gap_messages;
mod held_access;
mod held_gap;
mod held_messages;
mod held_metadata;
mod history_gap;
mod hung_clients;
mod idle_topics;
mod interventions;
mod ledger;
mod message_times;
mod missed_messages;
mod paged_list;
mod peek;
mod quota_enforcement;
pub(crate) mod quota_errors;
mod range_set;
mod rate_meter;
mod redeliveries;
mod replay_receiver;
mod replayed_messages;
mod shared_quota;
mod staged_batch;
mod statistics;
mod topic;
mod topic_entry;
mod topic_key;
mod topic_log;
mod topic_registry;
mod topic_settings;
mod watchers;

use std::sync::Arc;

pub use body_cache::BodyCache;
pub use bypass::CatchingUp;
pub use bypass_update::{RefillAction, RefillStep};
use bytes::Bytes;
pub use consumer_connection::AttachRequest;
pub(crate) use consumer_connection::ConsumerConnection;
pub use consumer_state::Demand;
pub use first_consumer::{FIRST_CONSUMER, TEMPORARY_MARKER};
pub use gap_messages::message_id;
pub(crate) use gap_messages::{gap_id, is_gap};
pub(crate) use held_gap::ExcessHeld;
pub use held_gap::HeldGap;
pub use held_messages::HeldStatistics;
pub(crate) use held_messages::HoldingSubscription;
pub(crate) use held_messages::{HeldQueueKey, SlotStatus};
pub(crate) use held_metadata::{HeldMetadata, HeldResult, SetAside};
pub(crate) use history_gap::request_refused_statement;
pub use history_gap::{GapKind, GapRecords, HistoryGap};
pub use hung_clients::HangWatch;
pub use ledger::{BacklogLimits, Ledger};
pub(crate) use quota_enforcement::StageError;
pub(crate) use quota_errors::FullTopics;
pub use quota_errors::{MissedTopics, QuotaExceeded};
pub use range_set::RangeSet;
pub use replay_receiver::{ReplayBatch, ReplayReceiver};
pub use replayed_messages::{ReplayKind, ReplayedMessage};
pub(crate) use staged_batch::StagedBatch;
pub use statistics::{ConsumerStatistics, TopicStatistics};
use tidegate_base::message::RecordRef;
pub use topic::Topic;
pub use topic_key::{TopicKey, owning_output};
pub use topic_registry::TopicRegistry;
pub(crate) use topic_settings::SettingsScope;
pub use topic_settings::{OnFull, QueueOrigin, TopicPolicy, TopicSettings};
pub use watchers::TopicWatcher;

use super::consumer::Slot;

/// A message to append to one topic.
#[derive(Clone, Debug)]
pub struct TopicMessage {
    /// The destination.
    pub topic: Arc<TopicKey>,
    /// The slot of the message's source.
    pub slot: Slot,
    /// Description line, action line, blank line and JSON: a frame without the headers that delivery adds. For a held
    /// message, this is the untransformed original.
    pub body: Bytes,
    /// Set if history can give the message back.
    pub record: Option<RecordRef>,
    /// Set if the message is held for later evaluation.
    pub held: Option<HeldMetadata>,
    /// If set, a full topic does not fail the request. That topic skips the message, and its error is added to this
    /// list.
    pub missed: Option<MissedTopics>,
}

/// The outcome of evaluating a held message. A processor can produce several in a row for one message.
#[derive(Clone, Debug)]
pub(crate) struct HeldRelease {
    /// The id of the held message.
    pub(crate) id: u64,
    /// The transformed message to append, in its stored form. `None` drops the message.
    pub(crate) body: Option<Bytes>,
    /// Set if `body` is a processor's result on which a later plugin has failed.
    pub(crate) held: Option<HeldMetadata>,
    /// See [`TopicMessage::record`].
    pub(crate) record: Option<RecordRef>,
}

impl HeldRelease {
    /// Deletes the message.
    pub(crate) fn without_result(id: u64) -> Self {
        Self { id, body: None, held: None, record: None }
    }
}
