//! The backlog: which topics and consumers there are, which messages wait for whom, and their bodies.
//!
//! In: records and acknowledgements, by way of the [`crate::line::writer`]. Out: receipts; pages of messages for a consumer.
//! A message is stored once for all consumers of its topic, and only while one that has ever connected needs it.
//! Memory holds the list of ids (16 bytes a message) and the newest bodies; the disk holds all bodies. A non-persistent topic
//! is in memory alone, and exists while somebody is connected; its newest message outlives that. What waits to be judged is on disk beside the others, and in no
//! consumer's way.

mod backlog_time;
mod bodies;
mod consumer;
mod consumer_connection;
mod full_topics;
mod gap_messages;
mod held_messages;
mod ledger;
mod making_room;
mod message_times;
mod missed_messages;
mod rate_meter;
mod resting_topics;
mod settings;
mod staged_batch;
mod statistics;
mod topic;
mod topic_key;
mod topic_log;
mod topics;

pub use bodies::Bodies;
pub use consumer_connection::{Attached, Connecting};
pub use full_topics::{FullTopics, Holder, MissedTopics, Rejected};
pub use gap_messages::message_id;
pub use held_messages::{Held, HeldFigures, HoldingSubscription};
pub use ledger::{BacklogLimits, Ledger};
pub use making_room::NoRoom;
pub use settings::{OnFull, Policy, Scope, Settings};
pub use staged_batch::Staged;
pub use statistics::{ConsumerFigures, TopicFigures};
pub use topic::Topic;
pub use topic_key::TopicKey;
pub use topics::Topics;

use std::sync::Arc;

use bytes::Bytes;

use super::consumer::Slot;

/// One message on its way into one topic.
#[derive(Clone, Debug)]
pub struct Record {
    /// Where it goes.
    pub topic: Arc<TopicKey>,
    /// Of its source.
    pub slot: Slot,
    /// Description line, action line, blank line, JSON: a frame without what a delivery adds. Of a held one, the original.
    pub body: Bytes,
    /// There if it still has to be judged.
    pub held: Option<Held>,
    /// If set and the topic is full, only that topic misses the message, and is reported here.
    pub missed: Option<MissedTopics>,
}

/// What becomes of a held message.
#[derive(Clone, Debug)]
pub struct Release {
    /// Its id.
    pub id: u64,
    /// Its stored form, judged and shaped: it is appended. `None`: nobody gets it.
    pub body: Option<Bytes>,
}
