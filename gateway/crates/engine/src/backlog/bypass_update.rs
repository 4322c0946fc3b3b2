//! What a batch changes about the [bypasses](super::bypass) of consumers.

use std::ops::RangeInclusive;
use std::sync::Arc;

use tidegate_base::message::RecordRef;
use tidegate_store::MessageRecord;

use super::bypass::Bypass;
use super::history_gap::HistoryGap;
use super::replay_receiver::ReplayReceiver;
use super::topic::Topic;
use super::topic_entry::Volume;
use super::topic_log::TopicLog;
use super::topic_registry::TopicRegistry;
use super::topic_settings::{OnFull, QueueOrigin};

/// What a refill does to a consumer's gap in one commit.
#[derive(Clone)]
pub struct RefillStep {
    /// The consumer.
    pub receiver: ReplayReceiver,
    /// What happens to its bypass.
    pub action: RefillAction,
    /// How many messages of the queue's gap the commit sends or gives up.
    pub refilled: u64,
    /// The number and the arrivals of the messages that the refill could not produce, for a gap message.
    pub lacking: Option<(u64, RangeInclusive<i64>)>,
}

/// See [`RefillStep`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RefillAction {
    /// Seals the gap, so that a round can read it.
    BeginRound,
    /// Closes the bypass, unless a message has arrived since the round began.
    EndRound,
    /// Leaves the bypass as it is.
    Keep,
}

/// A batch's changes to the bypass of one consumer.
pub(super) struct BypassUpdate {
    pub(super) topic: Arc<Topic>,
    pub(super) consumer: Box<str>,
    pub(super) bypass: Bypass,
    /// The messages of the topic that the batch moves into the gap.
    pub(super) moved: Vec<u64>,
}

/// What a batch has to know about the records of one topic's new messages.
pub(super) struct StagedRecords {
    /// Whether the messages store their records.
    is_enabled: bool,
    /// Whether a consumer has its bypass open, and whether all have.
    has_bypass: bool,
    pub(super) is_bypassed_by_all: bool,
    /// Whether the topic refills, and has only absent consumers with closed bypasses.
    is_unread: bool,
    /// The message id at which the batch opens their bypasses.
    pub(super) opened_at: Option<u64>,
    /// See [`TopicLog::newest_record`].
    pub(super) newest_record: u64,
    previous: Option<RecordRef>,
    /// The messages for the open bypasses.
    pub(super) bypassed: HistoryGap,
}

impl StagedRecords {
    pub(super) fn new(log: &TopicLog) -> Self {
        let active = || log.consumers.values().filter(|consumer| !consumer.parked);
        let has_bypass = active().any(|consumer| consumer.bypass.is_open());
        Self {
            is_enabled: has_bypass
                || log.policy.origin == QueueOrigin::Tidegate
                || log.policy.on_full == OnFull::Refill,
            has_bypass,
            is_bypassed_by_all: has_bypass && active().all(|consumer| consumer.bypass.is_open()),
            is_unread: log.policy.on_full == OnFull::Refill
                && !has_bypass
                && active().all(|consumer| consumer.connected.is_none()),
            opened_at: None,
            newest_record: log.newest_record,
            previous: None,
            bypassed: HistoryGap::default(),
        }
    }

    /// Lets the topic's next message and all later ones go into gaps, if no consumer is waiting for them.
    pub(super) fn open_bypasses_if_unread(&mut self, record: RecordRef, message_id: u64) {
        // The results of one record stay together, because a refill produces all of them.
        if self.is_unread && self.previous != Some(record) {
            self.is_unread = false;
            self.has_bypass = true;
            self.is_bypassed_by_all = true;
            self.opened_at = Some(message_id);
        }
    }

    /// Takes the record of the topic's next message, and returns its stored form if the message is refillable.
    pub(super) fn add(&mut self, record: RecordRef, arrival_ms: i64) -> Option<MessageRecord> {
        let span = record.id.saturating_sub(self.newest_record + 1);
        self.newest_record = self.newest_record.max(record.id);
        if self.has_bypass {
            self.bypassed.add(record, span, arrival_ms);
        }
        let is_first_result = self.previous.replace(record) != Some(record);
        self.is_enabled.then_some(MessageRecord { record, span: is_first_result.then_some(span) })
    }
}

impl BypassUpdate {
    /// Applies the update after its commit.
    pub(super) fn apply(self, topics: &TopicRegistry) {
        let mut log = self.topic.log();
        let moved = Volume::of(self.moved.iter().filter_map(|id| Some(log.entry(*id)?.len)));
        let Some(consumer) = log.consumers.get_mut(&self.consumer) else { return };
        let has_opened = self.bypass.is_open() && !consumer.bypass.is_open();
        consumer.bypass = self.bypass;
        consumer.done += moved;
        consumer.end_trimming(&self.moved);
        if has_opened || !self.moved.is_empty() {
            consumer.request_refill(topics);
        }
        for id in self.moved {
            log.release(id);
        }
    }

    /// Lets the consumer read on after a failed commit.
    pub(super) fn roll_back(self) {
        if let Some(consumer) = self.topic.log().consumers.get_mut(&self.consumer) {
            consumer.end_trimming(&[]);
        }
    }
}
