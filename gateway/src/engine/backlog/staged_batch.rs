//! A batch being prepared for commit: the messages that it appends, its changes to topics and consumers, and the
//! resulting rows.

use std::sync::Arc;

use bytes::Bytes;

use super::backlog_clock::BacklogTimeCheckpoint;
use super::consumer_state::ConsumerState;
use super::gap_messages::{Gap, Gaps};
use super::missed_messages::{MissReason, MissedMessages};
use super::quota_errors::{MissedTopics, QuotaExceeded};
use super::topic::Topic;
use super::topic_log::TopicLog;
use super::topic_registry::TopicRegistry;
use super::{TopicMessage, gap_messages};
use crate::base::fast_hash::FastHashMap;
use crate::engine::backlog::topic_log::ParkMode;
use crate::engine::consumer::{Cursor, Slot};
use crate::store::{CursorRow, Statement, Transaction, Value};

/// A batch of changes to commit in one transaction.
#[derive(Default)]
pub struct StagedBatch {
    /// The rows to write.
    pub transaction: Transaction,
    pub(super) appended: Vec<AppendedMessage>,
    pub(super) non_persistent: Vec<(Arc<Topic>, TopicMessage)>,
    /// By topic row id.
    pub(super) topic_updates: FastHashMap<i64, TopicUpdate>,
    /// By consumer row id.
    pub(super) consumer_updates: FastHashMap<i64, ConsumerUpdate>,
    /// Messages that were already unreferenced, and that this batch deletes.
    pub(super) garbage: Vec<u64>,
    /// Held messages that this batch releases.
    pub(super) released: Option<(Arc<Topic>, Vec<u64>)>,
    pub(super) clock_checkpoint: Option<BacklogTimeCheckpoint>,
    /// How many messages each full topic misses, by its row id. Separate from `topic_updates` until the batch is
    /// sealed, because a request that needs space in an updated topic may have to start a new batch.
    pub(super) skipped: FastHashMap<i64, (Arc<Topic>, u64)>,
    /// The full topics to report to producers once the batch is committed.
    pub(super) reports: Vec<(MissedTopics, QuotaExceeded)>,
    /// The message id that the batch uses up for gaps of skipped messages, which never had an id.
    pub(super) gap_id: Option<u64>,
}

pub(super) struct AppendedMessage {
    pub(super) topic: Arc<Topic>,
    pub(super) id: u64,
    pub(super) slot: Slot,
    pub(super) body: Bytes,
    /// For a held message, the subscription that has to evaluate it.
    pub(super) held: Option<u64>,
}

/// A batch's changes to one consumer.
pub(super) struct ConsumerUpdate {
    pub(super) topic: Arc<Topic>,
    pub(super) consumer: Box<str>,
    pub(super) cursor: Cursor,
    /// The messages that the batch acknowledges.
    pub(super) acknowledged: Vec<u64>,
    pub(super) missed: Vec<MissedMessages>,
    pub(super) parked: Option<ParkMode>,
    has_acks: bool,
    /// The consumer's gaps after the commit.
    gaps: Gaps,
    /// A gap that is withheld from the connections until the commit ends.
    withdrawn: Option<u64>,
}

impl StagedBatch {
    /// Reserves capacity for this many messages.
    pub fn reserve(&mut self, messages: usize) {
        self.appended.reserve(messages);
        self.transaction.messages.reserve(messages);
    }

    pub(super) fn topic_update(&mut self, topic: &Arc<Topic>) -> &mut TopicUpdate {
        self.topic_updates.entry(topic.id).or_insert_with(|| TopicUpdate::new(topic))
    }

    /// Returns the consumer's staged changes, starting from its current state.
    fn consumer_update(&mut self, topic: &Arc<Topic>, name: &str, consumer: &ConsumerState) -> &mut ConsumerUpdate {
        self.consumer_updates.entry(consumer.id).or_insert_with(|| ConsumerUpdate {
            topic: topic.clone(),
            consumer: name.into(),
            cursor: consumer.cursor.clone(),
            acknowledged: Vec::new(),
            missed: Vec::new(),
            parked: None,
            has_acks: false,
            gaps: consumer.gaps.clone(),
            withdrawn: None,
        })
    }

    /// Whether the topic has a consumer that is not parked.
    pub(super) fn has_active_consumers(&self, topic: &Topic) -> bool {
        let log = topic.log();
        log.consumers.len() > log.parked + self.topic_updates.get(&topic.id).map_or(0, |touched| touched.parked)
    }

    /// Stages acknowledgements. Ignores ids that the consumer no longer needs, and consumers that no longer exist.
    pub fn acknowledge(&mut self, topic: &Arc<Topic>, name: &str, mut ids: Vec<u64>) {
        ids.sort_unstable();
        ids.dedup();
        let log = topic.log();
        let Some(consumer) = log.consumers.get(name) else { return };
        self.topic_update(topic);
        let moved = self.consumer_update(topic, name, consumer);
        let gaps = moved.gaps.acknowledge(&mut ids);
        ids.retain(|id| moved.cursor.needs(*id) && log.position(*id).is_some());
        moved.cursor = moved.cursor.acknowledge(&ids, |from, to| log.ids_between(from, to));
        moved.has_acks |= gaps || !ids.is_empty();
        moved.acknowledged.extend(ids);
    }

    /// Stages the evictions and parkings of a plan. `next_id` is the id of the next message.
    pub(super) fn reclaim(
        &mut self,
        topic: &Arc<Topic>,
        ReclaimPlan { below, freed, parked }: ReclaimPlan,
        next_id: u64,
    ) {
        let touched = self.topic_update(topic);
        touched.evicted_below = touched.evicted_below.max(below);
        touched.freed += freed;
        touched.drops_messages = true;
        let log = topic.log();
        for name in parked {
            let Some(consumer) = log.consumers.get(&name) else { continue };
            let mode = if consumer.group().is_some() { ParkMode::SkipAhead } else { ParkMode::UntilReconnect };
            self.topic_update(topic).parked += usize::from(mode == ParkMode::UntilReconnect);
            let moved = self.consumer_update(topic, &name, consumer);
            moved.missed.extend(log.missed(&consumer.cursor, next_id, MissReason::Parked));
            moved.cursor = Cursor::starting_at(next_id);
            moved.parked = Some(mode);
        }
    }

    /// Adds the rows for cursors, gaps and deletions. A message that the batch acknowledges does not count as missed,
    /// whatever the order of the commands. `next_id` is the first id after the batch's messages.
    pub(super) fn seal(&mut self, topics: &TopicRegistry, next_id: u64) {
        for (topic, messages) in std::mem::take(&mut self.skipped).into_values() {
            self.topic_update(&topic).skipped = messages;
        }
        let touched = std::mem::take(&mut self.topic_updates);
        touched
            .values()
            .filter(|touched| touched.deleted_below() > 0)
            .for_each(|touched| self.stage_deletions(touched));
        touched.values().for_each(|touched| self.stage_gaps(touched, topics, next_id));
        let mut gaps = gap_messages::GapRows::default();
        let mut released: FastHashMap<u64, u16> = FastHashMap::default();
        for (consumer, moved) in &self.consumer_updates {
            let Cursor { hi, holes } = moved.cursor.clone();
            let acknowledged_ms = moved.has_acks.then(|| topics.wall_ms());
            self.transaction.cursors.push(CursorRow { consumer: *consumer, hi, holes, acknowledged_ms });
            if moved.parked == Some(ParkMode::UntilReconnect) {
                self.transaction.statements.push(park_statement(*consumer, true));
            }
            let cut = touched.get(&moved.topic.id).map_or(0, TopicUpdate::deleted_below);
            let log = moved.topic.log();
            if let Some(known) = log.consumers.get(&moved.consumer) {
                gaps.add(*consumer, &known.gaps, &moved.gaps);
            }
            for id in moved.acknowledged.iter().filter(|id| **id >= cut) {
                let Some(refs) = log.position(*id).map(|at| log.entries[at].refs) else { continue };
                if refs == 1 || refs == *released.entry(*id).and_modify(|count| *count += 1).or_insert(1) {
                    self.transaction.freed.push(*id);
                }
            }
        }
        self.transaction.statements.extend(gaps.into_statements());
        self.topic_updates = touched;
    }

    /// Stages a gap for each consumer of the topic that missed messages, if gap messages are enabled.
    fn stage_gaps(&mut self, update: &TopicUpdate, topics: &TopicRegistry, next_id: u64) {
        let topic = &update.topic;
        let mut log = topic.log();
        let parked_miss_messages = update.messages > 0 && log.parked + update.parked > 0;
        let has_losses = parked_miss_messages || update.drops_messages || update.skipped > 0;
        if !has_losses || !(log.policy.gap_messages || topics.subscription_requests_gaps(topic.key())) {
            return;
        }
        // Parked consumers also miss the messages that this batch appends.
        let now_ms = topics.to_wall_ms(self.transaction.now_ms);
        let parked_gap = Gap { reason: MissReason::Parked, missed: update.messages, first_ms: now_ms, last_ms: now_ms };
        let skipped =
            (update.skipped > 0).then_some(Gap { reason: MissReason::Full, missed: update.skipped, ..parked_gap });
        for (name, consumer) in &mut log.consumers {
            let moved = self.consumer_updates.get(&consumer.id);
            let is_parked =
                consumer.parked || moved.is_some_and(|moved| moved.parked == Some(ParkMode::UntilReconnect));
            let missed = moved.map_or(&[][..], |moved| &moved.missed);
            let gaps = missed
                .iter()
                .map(|missed| topics.gap_for(missed))
                .chain((parked_miss_messages && is_parked).then_some(parked_gap));
            let Some(gap) = gaps.chain(skipped).reduce(Gap::merge) else { continue };
            // Messages that arrive while a consumer is parked do not advance the id of its gap.
            let newest = missed.iter().map(|missed| missed.last).max().or(consumer.gaps.newest_first().next());
            let id = newest.unwrap_or(consumer.cursor.hi.saturating_sub(1));
            let is_only_skipped = missed.is_empty() && !is_parked;
            let withdrawn_gap = consumer.withdraw_gap();
            let id = if is_only_skipped {
                // The gap follows the backlog. It keeps its id as it grows, or a topic that stays full would never send
                // it.
                let existing_id = withdrawn_gap.filter(|id| moved.is_none_or(|moved| moved.gaps.contains(*id)));
                existing_id.unwrap_or_else(|| *self.gap_id.insert(next_id))
            } else {
                id
            };
            let moved = self.consumer_update(topic, name, consumer);
            moved.withdrawn = withdrawn_gap;
            moved.gaps.add(id, gap, withdrawn_gap);
        }
    }

    fn stage_deletions(&mut self, update: &TopicUpdate) {
        let (topic, cut) = (&update.topic, update.deleted_below());
        let log = topic.log();
        let held_expired = log.held.missed(0, update.expired_below, MissReason::Expired);
        let held_evicted = log.held.missed(update.expired_below, cut, MissReason::Evicted);
        self.transaction.freed.extend(log.stored_messages().map(|(id, _)| id).take_while(|id| *id < cut));
        for (name, consumer) in log.consumers.iter().filter(|(_, consumer)| !consumer.parked) {
            let cursor = self.consumer_updates.get(&consumer.id).map_or(&consumer.cursor, |moved| &moved.cursor);
            let expired =
                MissedMessages::merge(log.missed(cursor, update.expired_below, MissReason::Expired), held_expired);
            let evicted = log.missed(&cursor.skip_below(update.expired_below), cut, MissReason::Evicted);
            let evicted = MissedMessages::merge(evicted, held_evicted);
            if expired.or(evicted).is_some() {
                let cursor = cursor.skip_below(cut);
                let moved = self.consumer_update(topic, name, consumer);
                moved.missed.extend(expired.into_iter().chain(evicted));
                moved.cursor = cursor;
            }
        }
    }
}

impl ConsumerUpdate {
    /// Applies the update after the commit, which deleted all messages below `below`. Returns the messages that became
    /// unreferenced but still have rows.
    pub(super) fn apply(self, log: &mut TopicLog, below: u64) -> Vec<u64> {
        let Self { consumer, cursor, acknowledged, missed, parked, gaps, withdrawn, .. } = self;
        let garbage = match parked {
            None => {
                log.acknowledge(&consumer, cursor, &acknowledged, missed.iter().map(|missed| missed.bytes).sum());
                Vec::new()
            }
            Some(mode) => log.park(&consumer, cursor, mode),
        };
        if let Some(consumer) = log.consumers.get_mut(&consumer) {
            // A gap has the id of a message that may be in flight, so drop that message first.
            consumer.skip_below(below);
            consumer.set_gaps(gaps, withdrawn);
        }
        garbage
    }

    /// Makes the withdrawn gap deliverable again after a failed commit.
    pub(super) fn roll_back(self) {
        if let Some(consumer) = self.topic.log().consumers.get_mut(&self.consumer) {
            let gaps = consumer.gaps.clone();
            consumer.set_gaps(gaps, self.withdrawn);
        }
    }
}

/// Returns the statement that stores whether a consumer is parked.
pub(super) fn park_statement(consumer: i64, parked: bool) -> Statement {
    let values = vec![Value::Int(parked.into()), Value::Int(consumer)];
    Statement { sql: "UPDATE cursor SET parked = ? WHERE consumer = ?", values }
}

/// A batch's changes to one topic.
pub(crate) struct TopicUpdate {
    pub(super) topic: Arc<Topic>,
    /// Number of new messages, stored or not.
    pub(super) messages: u64,
    /// Total size of the new messages that are stored.
    pub(super) bytes: u64,
    /// All messages below these ids are deleted: expired ones first, then evicted ones. `freed` is the size of the
    /// evicted ones.
    pub(super) expired_below: u64,
    pub(super) evicted_below: u64,
    pub(super) freed: u64,
    /// Number of disconnected consumers that the batch parks.
    pub(super) parked: usize,
    /// Whether the batch drops unacknowledged messages.
    pub(super) drops_messages: bool,
    /// Number of messages skipped because the topic is full.
    pub(super) skipped: u64,
}

impl TopicUpdate {
    fn new(topic: &Arc<Topic>) -> Self {
        let topic = topic.clone();
        Self {
            topic,
            messages: 0,
            bytes: 0,
            expired_below: 0,
            evicted_below: 0,
            freed: 0,
            parked: 0,
            drops_messages: false,
            skipped: 0,
        }
    }

    /// The batch deletes all messages below this id.
    pub(super) fn deleted_below(&self) -> u64 {
        self.expired_below.max(self.evicted_below)
    }
}

/// How to free space in a full topic.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ReclaimPlan {
    /// Evict all messages below this id, even if consumers still need them.
    pub(super) below: u64,
    /// Bytes freed by the eviction.
    pub(super) freed: u64,
    /// Park these consumers, which drops the messages that only they need.
    pub(super) parked: Vec<Box<str>>,
}
