//! Frees space in the full topics that have the policy `refill`.
//!
//! Such a topic takes every message, and is trimmed by a commit of its own afterwards, because the records of its
//! messages are only on disk. See [`crate::backlog::bypass`] for what happens to the messages.

use std::cmp::Reverse;
use std::sync::Arc;

use tidegate_base::message::RecordRef;
use tidegate_store::{StoreError, WriteConnection};

use super::Ledger;
use crate::backlog::bypass_update::BypassUpdate;
use crate::backlog::consumer_state::ConsumerState;
use crate::backlog::history_gap::HistoryGap;
use crate::backlog::quota_enforcement::plan_eviction;
use crate::backlog::staged_batch::StagedBatch;
use crate::backlog::topic::Topic;
use crate::backlog::topic_entry::TopicEntry;
use crate::backlog::topic_log::TopicLog;
use crate::backlog::topic_settings::OnFull;
use crate::consumer::ConsumerGroup;

/// A topic is trimmed to this much below its quota, so that the next messages need no further commit.
const SLACK_DIVISOR: u64 = 16;
const MAX_SLACK_BYTES: u64 = 256 << 10;
/// Limit on the messages of one commit, so that producers do not wait long.
const MAX_MESSAGES_PER_COMMIT: usize = 4096;
/// How many further messages are read to find one that does not share its record with the message before it.
const SPARE_MESSAGES: usize = 256;
/// Refillable messages may exceed the quota by this much. Those that are older than one that the consumer has been sent
/// cannot move, and held ones leave only once a second.
const MAX_TOLERATED_BYTES: u64 = 16 << 20;

/// The newest messages of one consumer that could move into its gap.
struct MovableMessages {
    consumer: Box<str>,
    /// Newest first.
    entries: Vec<TopicEntry>,
    /// How many of them are enough.
    wanted: usize,
}

impl Ledger {
    /// Returns a sealed batch that trims some of the topics that are above their quota, if there are any.
    pub(crate) async fn stage_trimming(
        &mut self,
        write_connection: &mut WriteConnection,
    ) -> Result<Option<StagedBatch>, StoreError> {
        self.overfull.retain(|_, topic| excess_bytes(&topic.log()).is_some());
        if self.overfull.is_empty() {
            return Ok(None);
        }
        let mut staged = self.stage();
        let mut budget = MAX_MESSAGES_PER_COMMIT;
        while budget > 0
            && let Some((_, topic)) = self.overfull.pop_first()
        {
            match self.trim(write_connection, &mut staged, &topic, budget).await {
                Ok(count) => budget = budget.saturating_sub(count),
                Err(error) => {
                    self.roll_back(staged);
                    return Err(error);
                }
            }
        }
        if staged.bypass_updates.is_empty() && staged.topic_updates.is_empty() {
            self.roll_back(staged);
            return Ok(None);
        }
        self.shared_quota.make_due();
        self.finish_batch(&mut staged);
        Ok(Some(staged))
    }

    /// Remembers a topic if it has to be trimmed.
    pub(super) fn check_fill(&mut self, topic: &Arc<Topic>) {
        if excess_bytes(&topic.log()).is_some() {
            self.overfull.insert(topic.id, topic.clone());
        }
    }

    /// Returns the number of messages that it has handled.
    async fn trim(
        &self,
        write_connection: &mut WriteConnection,
        staged: &mut StagedBatch,
        topic: &Arc<Topic>,
        budget: usize,
    ) -> Result<usize, StoreError> {
        let movable = reserve_movable(&mut topic.log(), budget);
        if let Some(movable) = movable {
            let moved = self.stage_move(write_connection, staged, topic, &movable).await;
            if moved.as_ref().is_ok_and(|count| *count > 0) {
                return moved;
            }
            if let Some(consumer) = topic.log().consumers.get_mut(&movable.consumer) {
                consumer.end_trimming(&[]);
            }
            moved?;
        }
        let plan = {
            let log = topic.log();
            let tolerated = (log.refillable_bytes + log.held.refillable_bytes()).min(MAX_TOLERATED_BYTES);
            let excess = log.bytes.saturating_sub(log.quota_bytes() + tolerated);
            (excess > 0).then(|| plan_eviction(&log, 0, excess)).flatten()
        };
        let Some(plan) = plan else { return Ok(0) };
        let count = topic.log().stored_messages().take_while(|(id, _)| *id < plan.evict_below).count();
        staged.reclaim(topic, plan, self.next_id);
        Ok(count)
    }

    /// Moves the messages into the consumer's gap, and returns their number.
    async fn stage_move(
        &self,
        write_connection: &mut WriteConnection,
        staged: &mut StagedBatch,
        topic: &Arc<Topic>,
        MovableMessages { consumer: name, entries, wanted }: &MovableMessages,
    ) -> Result<usize, StoreError> {
        let ids: Vec<u64> = entries.iter().map(|entry| entry.id).collect();
        let sql = "SELECT id, ts, record, record_time, record_span FROM msg
                   WHERE id IN (SELECT value FROM json_each(?)) AND record IS NOT NULL ORDER BY id DESC";
        let query = sqlx::query_as(sql).bind(serde_json::to_string(&ids).expect("invariant: numbers always serialize"));
        let rows: Vec<(u64, i64, u64, i64, Option<u64>)> = query.fetch_all(write_connection.connection()).await?;
        let possible_counts = || (1..=rows.len()).filter(|count| rows[count - 1].4.is_some());
        let Some(count) = possible_counts().find(|count| count >= wanted).or_else(|| possible_counts().next_back())
        else {
            return Ok(0);
        };
        let mut gap = HistoryGap::default();
        gap.records.newest_id = self.newest_record;
        let wall_offset_ms = self.topics.to_wall_ms(0);
        for &(_, created_ms, id, time_ms, span) in rows[..count].iter().rev() {
            gap.add(RecordRef { id, time_ms }, span.unwrap_or(0), created_ms + wall_offset_ms);
        }
        let first_id = rows[count - 1].0;
        let moved: Vec<_> = entries.iter().rev().filter(|entry| entry.id >= first_id).collect();

        let log = topic.log();
        let Some(consumer) = log.consumers.get(name) else { return Ok(0) };
        let mut bypass = consumer.bypass.clone();
        bypass.open_at(first_id, &log.entries);
        bypass.add(&gap, consumer.id.cast_unsigned(), &mut staged.transaction.statements);
        staged.transaction.statements.push(bypass.save_statement(consumer.id));
        staged.transaction.freed.extend(moved.iter().filter(|entry| entry.refs() == 1).map(|entry| entry.id));
        staged.must_store_next_id = true;
        let moved = moved.into_iter().map(|entry| entry.id).collect();
        staged
            .bypass_updates
            .insert(consumer.id, BypassUpdate { topic: topic.clone(), consumer: name.clone(), bypass, moved });
        Ok(count)
    }
}

/// How many bytes to free, if the topic is above its quota and is trimmed here.
fn excess_bytes(log: &TopicLog) -> Option<u64> {
    let quota = log.quota_bytes();
    let slack = (quota / SLACK_DIVISOR).min(MAX_SLACK_BYTES);
    (log.policy.on_full == OnFull::Refill && log.bytes > quota).then(|| log.bytes - quota + slack)
}

/// Finds the movable messages of the slowest consumer that has any, and keeps its clients from claiming them.
fn reserve_movable(log: &mut TopicLog, budget: usize) -> Option<MovableMessages> {
    let excess = excess_bytes(log).filter(|_| log.refillable_bytes > 0)?;
    let mut consumers: Vec<_> = log.consumers.iter().collect();
    consumers.sort_unstable_by_key(|(name, consumer)| (consumer.done.bytes, Reverse(*name)));
    let movable = consumers.into_iter().find_map(|(name, consumer)| {
        let mut newest_first = movable_entries(log, consumer);
        let mut entries = Vec::new();
        let mut bytes = 0;
        while bytes < excess
            && entries.len() < budget
            && let Some(entry) = newest_first.next()
        {
            bytes += u64::from(entry.len);
            entries.push(entry);
        }
        let wanted = entries.len();
        entries.extend(newest_first.take(SPARE_MESSAGES));
        (wanted > 0).then(|| MovableMessages { consumer: name.clone(), entries, wanted })
    })?;
    // A client that connects has to wait for the writer.
    if let Some(connected) = &mut log.consumers.get_mut(&movable.consumer)?.connected {
        connected.group.withhold_from(movable.entries.last().map(|entry| entry.id));
    }
    Some(movable)
}

/// The refillable messages that no client of the consumer has been sent, newest first.
fn movable_entries<'a>(log: &'a TopicLog, consumer: &'a ConsumerState) -> impl Iterator<Item = TopicEntry> {
    let read_below = consumer.group().map_or(0, ConsumerGroup::claimed_below);
    // The cursor lags behind the acknowledgements.
    let floor =
        consumer.cursor.hi.max(consumer.stats.newest_acknowledged + 1).max(read_below).max(consumer.bypass.floor);
    let end = consumer.bypass.first_id().unwrap_or(u64::MAX);
    let entries = (0..log.entries.partition_point(|entry| entry.id < end)).rev().map(|index| log.entries.at(index));
    entries.take_while(move |entry| entry.id >= floor).filter(|entry| entry.is_refillable() && consumer.needs(entry))
}
