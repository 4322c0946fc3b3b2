//! The messages that a consumer gets from history instead of its topic.
//!
//! A full topic with the policy `refill` keeps its oldest messages. It moves the newest ones of its slowest consumer into
//! a [`HistoryGap`], and *opens the bypass* of that consumer: further messages that history has go straight into the gap.
//! All others, such as alarms, still go into the topic, and so do the messages for the other consumers.
//!
//! Once the consumer has read its part of the topic, `tidegate_core::replay` sends it the gap in rounds. Each round seals
//! the gap, and later messages begin a new one. The bypass closes with a round during which no message has arrived.
//!
//! Dropping the newest messages, and not the oldest, keeps the ids ascending and each source in order without holding
//! anything back. It also spares the disk the messages of a queue that nobody reads.

use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_base::message::RecordRef;
use tidegate_store::{MessageRecord, Statement, Value};

use super::gap_messages::Gap;
use super::history_gap::{GapKind, HistoryGap};
use super::missed_messages::MissReason;
use super::paged_list::PagedList;
use super::range_set::RangeSet;
use super::replay_receiver::ReplayReceiver;
use super::staged_batch::StagedBatch;
use super::topic::Topic;
use super::topic_log::{TopicEntry, TopicLog, entries_between};
use super::topic_registry::TopicRegistry;
use super::topic_settings::{OnFull, QueueOrigin};

/// The end of the range of an open bypass.
const OPEN_END: u64 = u64::MAX;

/// The bypass of one consumer. Its JSON form is the column `consumer.bypass`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Bypass {
    /// The consumer does not need the refillable messages with these ids.
    ids: RangeSet<u64>,
    /// No message below this id may move into a gap, because a refill may have sent newer ones.
    pub(super) floor: u64,
    /// Part 0 of the consumer's gap.
    #[serde(skip)]
    pub(super) growing: HistoryGap,
    /// The count and the arrivals of all parts, less the messages that the refill has produced.
    #[serde(skip)]
    pub(super) remaining: HistoryGap,
    /// Whether no message has entered the gap since the last round began.
    #[serde(skip)]
    is_drained: bool,
}

/// What a refill does to a consumer's gap in one commit.
#[derive(Clone)]
pub struct GapStep {
    /// The consumer.
    pub receiver: ReplayReceiver,
    /// What happens to its bypass.
    pub action: GapAction,
    /// How many messages of the queue's gap the commit sends or gives up.
    pub refilled: u64,
    /// The number and the arrivals of the messages that the refill could not produce, for a gap message.
    pub lacking: Option<(u64, RangeInclusive<i64>)>,
}

/// See [`GapStep`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum GapAction {
    /// Seals the gap, so that a round can read it.
    BeginRound,
    /// Closes the bypass, unless a message has arrived since the round began.
    EndRound,
    /// Leaves the bypass as it is.
    Keep,
}

/// The messages that a consumer has yet to get from history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatchingUp {
    /// Their number.
    pub messages: u64,
    /// When they arrived, in ms since the epoch.
    pub arrivals: RangeInclusive<i64>,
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
    /// See [`TopicLog::newest_record`].
    pub(super) newest_record: u64,
    previous: Option<RecordRef>,
    /// The messages for the open bypasses.
    bypassed: HistoryGap,
}

impl Bypass {
    pub(super) fn is_open(&self) -> bool {
        self.ids.iter().next_back().is_some_and(|range| range.end == OPEN_END)
    }

    /// Whether the consumer gets this message from history, or not at all.
    pub(super) fn skips(&self, entry: &TopicEntry) -> bool {
        entry.is_withdrawn() || (entry.is_refillable() && self.ids.contains(entry.id))
    }

    /// The entries in a half-open range of ids, without those that the consumer gets from history.
    pub(super) fn queued(
        &self,
        entries: &PagedList<TopicEntry>,
        from: u64,
        to: u64,
    ) -> impl Iterator<Item = TopicEntry> {
        entries_between(entries, from, to).filter(|entry| !self.skips(entry))
    }

    /// How many of the entries from `first_id` on the consumer gets from history.
    pub(super) fn count_skipped(&self, entries: &PagedList<TopicEntry>, first_id: u64) -> usize {
        let in_ranges =
            self.ids.iter().flat_map(|range| entries_between(entries, range.start.max(first_id), range.end));
        in_ranges.filter(|entry| entry.is_refillable()).count()
    }

    /// The id from which the open bypass applies.
    pub(super) fn first_id(&self) -> Option<u64> {
        self.ids.iter().next_back().filter(|range| range.end == OPEN_END).map(|range| range.start)
    }

    /// Opens the bypass at `first_id`, or extends it back to there. Forgets the ranges that no longer skip an entry.
    pub(super) fn open_at(&mut self, first_id: u64, entries: &PagedList<TopicEntry>) {
        let has_entries = |range: &std::ops::Range<u64>| {
            entries_between(entries, range.start, range.end).any(TopicEntry::is_refillable)
        };
        self.ids = self.ids.iter().filter(has_entries).chain(std::iter::once(first_id..OPEN_END)).collect();
    }

    pub(super) fn add(&mut self, gap: &HistoryGap, consumer: u64, statements: &mut Vec<Statement>) {
        self.growing.merge(gap);
        self.growing.save(consumer, GapKind::Queue, statements);
        self.remaining.messages += gap.messages;
        self.remaining.include_arrivals(&gap.arrivals);
        self.is_drained = false;
    }

    pub(super) fn record_refilled(&mut self, messages: u64) {
        self.remaining.messages = self.remaining.messages.saturating_sub(messages);
    }

    fn begin_round(&mut self, next_id: u64) {
        self.growing = HistoryGap::default();
        self.floor = next_id;
        self.is_drained = true;
    }

    fn close(&mut self, next_id: u64) {
        let ids = self.ids.iter().map(|range| range.start..range.end.min(next_id)).collect();
        *self = Self { ids, floor: next_id, ..Self::default() };
    }

    pub(super) fn save_statement(&self, consumer: i64) -> Statement {
        let json = serde_json::to_string(self).expect("invariant: numbers always serialize");
        let values = vec![Value::Text(json), Value::Int(consumer)];
        Statement { sql: "UPDATE consumer SET bypass = ? WHERE id = ?", values }
    }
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
            newest_record: log.newest_record,
            previous: None,
            bypassed: HistoryGap::default(),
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

impl StagedBatch {
    /// Adds the batch's messages to the open bypasses, and then takes the steps of refills. `next_id` is the first id
    /// after the batch's messages, and `newest_record` the highest id in history.
    pub(super) fn seal_bypasses(&mut self, topics: &TopicRegistry, next_id: u64, newest_record: u64) {
        let statements = &mut self.transaction.statements;
        for update in self.topic_updates.values_mut().filter(|update| update.records.bypassed.messages > 0) {
            update.records.bypassed.records.newest_id = newest_record;
            let log = update.topic.log();
            for (name, consumer) in &log.consumers {
                if consumer.bypass.is_open() && !consumer.parked {
                    let mut bypass = consumer.bypass.clone();
                    bypass.add(&update.records.bypassed, consumer.id.cast_unsigned(), statements);
                    let topic = update.topic.clone();
                    let staged = BypassUpdate { topic, consumer: name.clone(), bypass, moved: Vec::new() };
                    self.bypass_updates.insert(consumer.id, staged);
                }
            }
        }
        for step in std::mem::take(&mut self.gap_steps) {
            self.stage_gap_step(step, topics, next_id);
        }
    }

    fn stage_gap_step(&mut self, step: GapStep, topics: &TopicRegistry, next_id: u64) {
        let GapStep { receiver, action, refilled, lacking } = step;
        let topic = &receiver.topic;
        let log = topic.log();
        let Some(consumer) = log.consumers.get(&receiver.name).filter(|state| state.id.cast_unsigned() == receiver.id)
        else {
            return;
        };
        if let Some((missed, arrivals)) = lacking
            && (log.policy.gap_messages || topics.subscription_requests_gaps(topic.key()))
        {
            let gap = Gap { reason: MissReason::Full, missed, first_ms: *arrivals.start(), last_ms: *arrivals.end() };
            let id = *self.gap_id.insert(next_id);
            self.consumer_update(topic, &receiver.name, consumer).gaps.add(id, gap, None);
        }
        let update = self.bypass_updates.entry(consumer.id).or_insert_with(|| BypassUpdate {
            topic: topic.clone(),
            consumer: receiver.name.clone(),
            bypass: consumer.bypass.clone(),
            moved: Vec::new(),
        });
        update.bypass.record_refilled(refilled);
        match action {
            GapAction::BeginRound => {
                self.transaction.statements.push(GapKind::Queue.seal_statement(receiver.id));
                update.bypass.begin_round(next_id);
            }
            GapAction::EndRound if update.bypass.is_drained => update.bypass.close(next_id),
            GapAction::EndRound | GapAction::Keep => return,
        }
        self.transaction.statements.push(update.bypass.save_statement(consumer.id));
        self.names_next_id = true;
    }
}

impl BypassUpdate {
    /// Applies the update after its commit.
    pub(super) fn apply(self, topics: &TopicRegistry) {
        let mut log = self.topic.log();
        let moved_bytes: u64 =
            self.moved.iter().filter_map(|id| log.entry(*id)).map(|entry| u64::from(entry.len)).sum();
        let Some(consumer) = log.consumers.get_mut(&self.consumer) else { return };
        consumer.bypass = self.bypass;
        consumer.done_bytes += moved_bytes;
        consumer.end_trimming(&self.moved);
        if !self.moved.is_empty() {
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
