//! A batch being prepared for commit: the messages that it appends, its changes to topics and consumers, and the
//! resulting rows.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_store::{CursorRow, Statement, Transaction, Value};

use super::backlog_clock::BacklogTimeCheckpoint;
use super::bypass_update::{BypassUpdate, RefillStep, StagedRecords};
use super::consumer_state::ConsumerState;
use super::gap_messages::{Gap, Gaps};
use super::held_metadata::HoldState;
use super::history_gap::HistoryGap;
use super::missed_messages::{MissReason, MissedMessages};
use super::paged_list::PagedList;
use super::quota_errors::{MissedTopics, QuotaExceeded};
use super::replay_receiver::ReplayBatch;
use super::topic::Topic;
use super::topic_entry::{TopicEntry, Volume};
use super::topic_key::TopicKey;
use super::topic_log::TopicLog;
use super::topic_registry::TopicRegistry;
use super::topic_settings::QueueOrigin;
use super::{TopicMessage, gap_messages};
use crate::backlog::topic_log::ParkMode;
use crate::consumer::{Cursor, Slot};
use crate::losses::Loss;
use crate::subscription_state::SourceDeletion;

/// How long a redundant cursor row may be left out. The row also has the time of the last acknowledgement.
const CURSOR_ROW_INTERVAL_MS: i64 = 10_000;

/// A batch of changes to commit in one transaction.
#[derive(Default)]
pub(crate) struct StagedBatch {
    /// The rows to write.
    pub(crate) transaction: Transaction,
    /// When the batch was begun, in ms since the epoch.
    pub(super) wall_ms: i64,
    pub(super) appended: Vec<AppendedMessage>,
    /// Their total size.
    pub(super) appended_bytes: u64,
    pub(super) non_persistent: Vec<(Arc<Topic>, TopicMessage)>,
    /// Messages that no consumer needs, and that only watchers get.
    pub(super) unconsumed: Vec<(Arc<TopicKey>, Bytes)>,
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
    /// They get the ids after those of `appended` and `gap_id`.
    pub(crate) replay_batches: Vec<ReplayBatch>,
    pub(crate) refill_steps: Vec<RefillStep>,
    /// By consumer row id.
    pub(super) bypass_updates: FastHashMap<i64, BypassUpdate>,
    /// Whether a row names the next message id, which a restart must then not fall behind.
    pub(super) must_store_next_id: bool,
    /// The consumers that may have lost an open alarm, with their topics.
    pub(super) dropping_consumers: Vec<(Arc<Topic>, Box<str>)>,
    /// The losses that the commit causes.
    pub(crate) losses: Vec<Loss>,
    /// The sources whose state the commit deletes.
    pub(crate) deleted_sources: Vec<Arc<SourceDeletion>>,
}

pub(super) struct AppendedMessage {
    pub(super) topic: Arc<Topic>,
    pub(super) id: u64,
    pub(super) slot: Slot,
    pub(super) body: Bytes,
    pub(super) held: Option<HoldState>,
    pub(super) is_refillable: bool,
    /// When the message may have begun to wait for a deferred commit.
    pub(super) deferred_since: Option<Instant>,
}

/// A batch's changes to one consumer.
pub(super) struct ConsumerUpdate {
    pub(super) topic: Arc<Topic>,
    pub(super) consumer: Box<str>,
    pub(super) cursor: Cursor,
    /// The messages that the batch acknowledges.
    pub(super) acknowledged: Vec<u64>,
    pub(super) missed: Vec<MissedMessages>,
    /// Those of the missed messages that were in its backlog, and so not held.
    pub(super) dropped: Volume,
    /// Those of the missed messages that the cursor does not pass.
    pub(super) expired_commands: Vec<u64>,
    pub(super) parked: Option<ParkMode>,
    has_acks: bool,
    cursor_row_due_ms: i64,
    /// The consumer's gaps after the commit.
    pub(super) gaps: Gaps,
    /// A gap that is withheld from the connections until the commit ends.
    withdrawn: Option<u64>,
}

impl StagedBatch {
    /// Reserves capacity for this many messages.
    pub(crate) fn reserve(&mut self, messages: usize) {
        self.appended.reserve(messages);
        self.transaction.messages.reserve(messages);
    }

    /// Records since when the messages from index `first` on may have waited for this commit.
    pub(crate) fn mark_deferred(&mut self, first: usize, since: Instant) {
        for message in &mut self.appended[first..] {
            message.deferred_since = Some(since);
        }
    }

    /// Whether the batch changes a cursor or a gap.
    pub(crate) fn updates_consumers(&self) -> bool {
        !self.consumer_updates.is_empty()
    }

    /// How many message ids the batch uses up before those of `replay_batches`.
    pub(super) fn id_count(&self) -> u64 {
        self.appended.len() as u64 + u64::from(self.gap_id.is_some())
    }

    /// The caller must not hold the lock of the topic, unless the batch has an update for it.
    pub(super) fn topic_update(&mut self, topic: &Arc<Topic>) -> &mut TopicUpdate {
        self.topic_updates.entry(topic.id).or_insert_with(|| TopicUpdate::new(topic))
    }

    /// Returns the consumer's staged changes, starting from its current state.
    pub(super) fn consumer_update(
        &mut self,
        topic: &Arc<Topic>,
        name: &str,
        consumer: &ConsumerState,
    ) -> &mut ConsumerUpdate {
        self.consumer_updates.entry(consumer.id).or_insert_with(|| ConsumerUpdate {
            topic: topic.clone(),
            consumer: name.into(),
            cursor: consumer.cursor.clone(),
            acknowledged: Vec::new(),
            missed: Vec::new(),
            dropped: Volume::default(),
            expired_commands: Vec::new(),
            parked: None,
            has_acks: false,
            cursor_row_due_ms: consumer.cursor_row_due_ms,
            gaps: consumer.gaps.clone(),
            withdrawn: None,
        })
    }

    /// Whether the topic has a consumer that is not parked.
    pub(super) fn has_active_consumers(&self, topic: &Topic) -> bool {
        let log = topic.log();
        log.consumers.len()
            > log.parked_count + self.topic_updates.get(&topic.id).map_or(0, |topic_update| topic_update.parked)
    }

    /// Stages acknowledgements. Ignores ids that the consumer no longer needs, and consumers that no longer exist.
    pub(crate) fn acknowledge(&mut self, topic: &Arc<Topic>, name: &str, mut ids: Vec<u64>) {
        ids.sort_unstable();
        ids.dedup();
        self.topic_update(topic);
        let log = topic.log();
        let Some(consumer) = log.consumers.get(name) else { return };
        let consumer_update = self.consumer_update(topic, name, consumer);
        let has_gap_acks = consumer_update.gaps.acknowledge(&mut ids);
        let with_slot = |id: u64| Some((id, log.entry(id).filter(|entry| !consumer.bypass.skips(entry))?.slot));
        let is_needed = |(id, slot): &(u64, Slot)| consumer_update.cursor.needs(*id, *slot);
        let messages: Vec<_> = ids.into_iter().filter_map(with_slot).filter(is_needed).collect();
        let between = |from, to| consumer.bypass.queued(&log.entries, from, to).map(|entry| (entry.id, entry.slot));
        consumer_update.cursor.acknowledge(&messages, between);
        consumer_update.has_acks |= has_gap_acks || !messages.is_empty();
        consumer_update.acknowledged.extend(messages.into_iter().map(|(id, _)| id));
    }

    /// Stages the evictions and parkings of a plan. `next_id` is the id of the next message.
    pub(super) fn reclaim(
        &mut self,
        topic: &Arc<Topic>,
        ReclaimPlan { evict_below, freed_bytes, parked }: ReclaimPlan,
        next_id: u64,
    ) {
        let topic_update = self.topic_update(topic);
        topic_update.evicted_below = topic_update.evicted_below.max(evict_below);
        topic_update.freed_bytes += freed_bytes;
        topic_update.drops_messages = true;
        let log = topic.log();
        for name in parked {
            let Some(consumer) = log.consumers.get(&name) else { continue };
            let mode = if consumer.group().is_some() { ParkMode::SkipAhead } else { ParkMode::UntilReconnect };
            self.topic_update(topic).parked += usize::from(mode == ParkMode::UntilReconnect);
            let consumer_update = self.consumer_update(topic, &name, consumer);
            consumer_update.missed.extend(log.missed_below(consumer, &consumer.cursor, next_id, MissReason::Parked));
            consumer_update.cursor = Cursor::starting_at(next_id);
            consumer_update.parked = Some(mode);
        }
    }

    /// Adds the rows for cursors, gaps and deletions. A message that the batch acknowledges does not count as missed,
    /// whatever the order of the commands. `next_id` is the first id after the batch's messages.
    pub(super) fn seal(&mut self, topics: &TopicRegistry, next_id: u64) {
        for (topic, messages) in std::mem::take(&mut self.skipped).into_values() {
            self.topic_update(&topic).skipped = messages;
        }
        let topic_updates = std::mem::take(&mut self.topic_updates);
        topic_updates
            .values()
            .filter(|topic_update| topic_update.deleted_below() > 0)
            .for_each(|topic_update| self.stage_deletions(topic_update));
        topic_updates.values().for_each(|topic_update| self.stage_gaps(topic_update, topics, next_id));
        let mut gap_rows = gap_messages::GapRows::default();
        let mut ack_counts: FastHashMap<u64, u16> = FastHashMap::default();
        for (consumer, consumer_update) in &mut self.consumer_updates {
            if consumer_update.parked == Some(ParkMode::UntilReconnect) {
                self.transaction.statements.push(park_statement(*consumer, true));
            }
            let topic_update = topic_updates.get(&consumer_update.topic.id);
            let deleted_below = topic_update.map_or(0, TopicUpdate::deleted_below);
            let log = consumer_update.topic.log();
            let state = log.consumers.get(&consumer_update.consumer);
            if let Some(state) = state {
                gap_rows.add(*consumer, &state.gaps, &consumer_update.gaps);
            }
            let freed_before = self.transaction.freed.len();
            for id in consumer_update.acknowledged.iter().filter(|id| **id >= deleted_below) {
                let Some(refs) = log.entry(*id).map(TopicEntry::refs) else { continue };
                if refs == 1 || refs == *ack_counts.entry(*id).and_modify(|count| *count += 1).or_insert(1) {
                    self.transaction.freed.push(*id);
                }
            }
            let freed_count = self.transaction.freed.len() - freed_before;
            let is_redundant = state.is_some_and(|state| consumer_update.is_implied_by_deletions(state, freed_count));
            drop(log);
            // Without a newer message, only the cursor shows after a restart which ids are used.
            let has_newer_message = topic_update.is_some_and(|update| update.bytes > 0);
            if is_redundant && has_newer_message && self.transaction.now_ms < consumer_update.cursor_row_due_ms {
                continue;
            }
            let Cursor { hi, holes, lagging } = consumer_update.cursor.clone();
            let acknowledged_ms = consumer_update.has_acks.then(|| topics.wall_ms());
            self.transaction.cursors.push(CursorRow { consumer: *consumer, hi, holes, lagging, acknowledged_ms });
            if consumer_update.has_acks {
                consumer_update.cursor_row_due_ms = self.transaction.now_ms + CURSOR_ROW_INTERVAL_MS;
            }
        }
        self.transaction.statements.extend(gap_rows.into_statements());
        self.topic_updates = topic_updates;
    }

    /// Records the loss of each consumer of the topic that missed messages, and a gap if gap messages are enabled.
    fn stage_gaps(&mut self, update: &TopicUpdate, topics: &TopicRegistry, next_id: u64) {
        let topic = &update.topic;
        let mut log = topic.log();
        let parked_miss_messages = update.messages > 0 && log.parked_count + update.parked > 0;
        let has_losses = parked_miss_messages || update.drops_messages || update.skipped > 0;
        if !has_losses {
            return;
        }
        let sends_gaps = log.policy.gap_messages || topics.subscription_requests_gaps(topic.key());
        // Parked consumers also miss the messages that this batch appends.
        let now_ms = topics.to_wall_ms(self.transaction.now_ms);
        let parked_gap = Gap { reason: MissReason::Parked, missed: update.messages, first_ms: now_ms, last_ms: now_ms };
        let skipped =
            (update.skipped > 0).then_some(Gap { reason: MissReason::Full, missed: update.skipped, ..parked_gap });
        let resends_alarms = log.policy.origin == QueueOrigin::Tidegate;
        for (name, consumer) in &mut log.consumers {
            let consumer_update = self.consumer_updates.get(&consumer.id);
            let is_parked = consumer.parked
                || consumer_update
                    .is_some_and(|consumer_update| consumer_update.parked == Some(ParkMode::UntilReconnect));
            let missed = consumer_update.map_or(&[][..], |consumer_update| &consumer_update.missed);
            let gaps = missed
                .iter()
                .map(|missed| topics.gap_for(missed))
                .chain((parked_miss_messages && is_parked).then_some(parked_gap));
            let gaps: Vec<_> = gaps.chain(skipped).collect();
            self.losses.extend(gaps.iter().map(|gap| gap.to_loss(topic.key(), name)));
            let Some(gap) = gaps.into_iter().reduce(Gap::merge) else { continue };
            let has_only_commands =
                consumer_update.is_some_and(|update| update.expired_commands.len() as u64 == gap.missed);
            if resends_alarms && !has_only_commands {
                let arrivals = gap.first_ms - topics.times().max_error_ms()..=gap.last_ms;
                let dropped = HistoryGap { messages: gap.missed, arrivals, ..HistoryGap::default() };
                self.transaction.statements.push(dropped.drop_statement(consumer.id.cast_unsigned()));
                self.dropping_consumers.push((topic.clone(), name.clone()));
            }
            if !sends_gaps {
                continue;
            }
            // Messages that arrive while a consumer is parked do not advance the id of its gap.
            let newest = missed.iter().map(|missed| missed.last_id).max().or(consumer.gaps.newest_first().next());
            let id = newest.unwrap_or(consumer.cursor.hi.saturating_sub(1));
            let is_only_skipped = missed.is_empty() && !is_parked;
            let withdrawn_gap = consumer.withdraw_gap();
            let id = if is_only_skipped {
                // The gap follows the backlog. It keeps its id as it grows, or a topic that stays full would never send
                // it.
                let existing_id = withdrawn_gap
                    .filter(|id| consumer_update.is_none_or(|consumer_update| consumer_update.gaps.contains(*id)));
                existing_id.unwrap_or_else(|| *self.gap_id.insert(next_id))
            } else {
                id
            };
            let consumer_update = self.consumer_update(topic, name, consumer);
            consumer_update.withdrawn = withdrawn_gap;
            consumer_update.gaps.add(id, gap, withdrawn_gap);
        }
    }

    fn stage_deletions(&mut self, update: &TopicUpdate) {
        let (topic, deleted_below) = (&update.topic, update.deleted_below());
        let log = topic.log();
        let held_expired = log.held.missed_between(0, update.held_expired_below, MissReason::Expired);
        let held_evicted =
            log.held.missed_between(update.held_expired_below, update.evicted_below, MissReason::Evicted);
        self.transaction.freed.extend(log.deliverable_ids().take_while(|id| *id < deleted_below));
        self.transaction.freed.extend(log.held.ids_below(update.held_deleted_below()));
        for (name, consumer) in log.consumers.iter().filter(|(_, consumer)| !consumer.parked) {
            let cursor = self
                .consumer_updates
                .get(&consumer.id)
                .map_or(&consumer.cursor, |consumer_update| &consumer_update.cursor);
            let expired = log.missed_below(consumer, cursor, update.expired_below, MissReason::Expired);
            let evicted = log.missed_below(
                consumer,
                &cursor.skip_below(update.expired_below),
                deleted_below,
                MissReason::Evicted,
            );
            let from_backlog = expired.into_iter().chain(evicted);
            let expired = MissedMessages::merge(expired, held_expired);
            let evicted = MissedMessages::merge(evicted, held_evicted);
            if expired.or(evicted).is_some() {
                let cursor = cursor.skip_below(deleted_below);
                let consumer_update = self.consumer_update(topic, name, consumer);
                consumer_update.missed.extend(expired.into_iter().chain(evicted));
                for MissedMessages { messages, bytes, .. } in from_backlog {
                    consumer_update.dropped += Volume { messages, bytes };
                }
                consumer_update.cursor = cursor;
            }
        }
    }
}

impl ConsumerUpdate {
    /// Whether the cursor only moves past messages that the same commit deletes. The stored cursor then selects the
    /// same messages as the new one, and leaving it unchanged saves a page.
    fn is_implied_by_deletions(&self, before: &ConsumerState, freed_count: usize) -> bool {
        let only_acknowledges = self.missed.is_empty() && self.parked.is_none();
        let is_in_order = before.cursor.is_in_order() && self.cursor.is_in_order();
        only_acknowledges && is_in_order && freed_count == self.acknowledged.len()
    }

    /// Applies the update after the commit, which deleted all messages below `below`. Returns the messages that became
    /// unreferenced but still have rows.
    pub(super) fn apply(self, log: &mut TopicLog, below: u64) -> PagedList<u64> {
        let Self { consumer, cursor, acknowledged, dropped, parked, cursor_row_due_ms, gaps, withdrawn, .. } = self;
        let garbage = match parked {
            None => {
                log.acknowledge(&consumer, cursor, &acknowledged, dropped);
                PagedList::default()
            }
            Some(mode) => log.park(&consumer, cursor, mode),
        };
        if let Some(consumer) = log.consumers.get_mut(&consumer) {
            consumer.cursor_row_due_ms = cursor_row_due_ms;
            // A gap has the id of a message that may be in flight, so drop that message first.
            consumer.skip_below(below);
            self.expired_commands.iter().for_each(|id| consumer.stop_sending(*id));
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
    pub(super) freed_bytes: u64,
    /// Replaces `expired_below` for held messages.
    pub(super) held_expired_below: u64,
    /// The first elements of [`TopicLog::commands`], which are deleted wherever they are.
    pub(super) expired_commands: Vec<u64>,
    /// Number of disconnected consumers that the batch parks.
    pub(super) parked: usize,
    /// Whether the batch drops unacknowledged messages.
    pub(super) drops_messages: bool,
    /// Number of messages skipped because the topic is full.
    pub(super) skipped: u64,
    pub(super) records: StagedRecords,
}

impl TopicUpdate {
    fn new(topic: &Arc<Topic>) -> Self {
        let records = StagedRecords::new(&topic.log());
        let topic = topic.clone();
        Self {
            topic,
            records,
            messages: 0,
            bytes: 0,
            expired_below: 0,
            held_expired_below: 0,
            expired_commands: Vec::new(),
            evicted_below: 0,
            freed_bytes: 0,
            parked: 0,
            drops_messages: false,
            skipped: 0,
        }
    }

    /// The batch deletes all messages below this id.
    pub(super) fn deleted_below(&self) -> u64 {
        self.expired_below.max(self.evicted_below)
    }

    /// Like [`TopicUpdate::deleted_below`], for held messages.
    pub(super) fn held_deleted_below(&self) -> u64 {
        self.held_expired_below.max(self.evicted_below)
    }
}

/// How to free space in a full topic.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ReclaimPlan {
    /// Evict all messages below this id, even if consumers still need them.
    pub(super) evict_below: u64,
    /// Bytes freed by the eviction.
    pub(super) freed_bytes: u64,
    /// Park these consumers, which drops the messages that only they need.
    pub(super) parked: Vec<Box<str>>,
}
