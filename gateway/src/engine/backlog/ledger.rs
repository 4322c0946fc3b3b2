//! The writer's side of the backlog. It stages a batch, and updates memory only after the batch is committed.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sqlx::Row as _;

use super::backlog_clock::BacklogTimeCheckpoint;
use super::held_messages::HeldEntry;
use super::missed_messages::MissReason;
use super::quota_enforcement::{ReclaimError, StageError};
use super::staged_batch::{AppendedMessage, ConsumerUpdate, StagedBatch};
use super::topic::Topic;
use super::topic_log::{NON_PERSISTENT_ID_BITS, TopicEntry, TopicLog, body_len};
use super::topic_registry::TopicRegistry;
use super::topic_settings::{OnFull, SettingsRegistry, SettingsScope, TopicPolicy, TopicSettings};
use super::{
    AttachRequest, BodyCache, ConsumerConnection, HeldMetadata, HeldRelease, QuotaExceeded, TopicMessage, gap_messages,
    missed_messages, quota_enforcement, staged_batch, topic_settings,
};
use crate::base::clock::Clock;
use crate::base::fault_points;
use crate::engine::backlog::staged_batch::{ReclaimPlan, TopicUpdate};
use crate::engine::backlog::topic_key::TopicKey;
use crate::engine::consumer::{Cursor, GroupLimits, JoinError, Slot};
use crate::store::{CursorRow, MessageRow, Statement, StoreError, Transaction, Value, WriteConnection, WriteEffect};

/// Limit on unreferenced messages deleted per transaction, for example after a consumer unsubscribes.
const MAX_GARBAGE_PER_COMMIT: usize = 1000;
/// Limit on expired messages deleted per transaction.
const MAX_EXPIRED_PER_COMMIT: usize = 1000;
/// Interval between checks for expired messages.
const SWEEP_INTERVAL_MS: i64 = 1_000;
/// Messages per query in the startup scan.
const SCAN_PAGE_SIZE: i64 = 20_000;

/// Manages topics, cursors and the sequence of message ids. The writer owns the only instance.
pub struct Ledger {
    topics: TopicRegistry,
    bodies: BodyCache,
    next_id: u64,
    /// The next message id for non-persistent topics. These ids start with a timestamp, because no counter is stored
    /// from which they could resume.
    next_non_persistent_id: u64,
    /// Messages that lost their last reference outside a batch. Their rows are still to be deleted.
    garbage: Vec<u64>,
    /// Backlog time of the next check for expired messages.
    next_sweep_ms: i64,
    /// Whether there may be messages that will expire.
    may_expire: bool,
}

/// Size and age limits of backlogs.
#[derive(Clone, Copy, Debug)]
pub struct BacklogLimits {
    /// Default quota of a persistent topic.
    pub quota_bytes: u64,
    /// Default time to live of a message.
    pub ttl_seconds: u64,
    /// Size of the body cache, which all topics share.
    pub cache_bytes: usize,
    /// Default quota of a non-persistent topic.
    pub non_persistent_quota_bytes: u64,
}

impl Ledger {
    /// Loads the topics, the consumers and the ids of all stored messages.
    pub async fn load(
        write_connection: &mut WriteConnection,
        readers: sqlx::SqlitePool,
        limits: BacklogLimits,
        clock: Clock,
    ) -> Result<Self, StoreError> {
        let BacklogLimits { quota_bytes, ttl_seconds, non_persistent_quota_bytes, .. } = limits;
        let persistent = TopicPolicy { quota_bytes, ttl_seconds, on_full: OnFull::Reject, gap_messages: false };
        let mut registry =
            SettingsRegistry::new(persistent, TopicPolicy { quota_bytes: non_persistent_quota_bytes, ..persistent });
        registry.load(write_connection).await?;
        let topics = TopicRegistry::new(registry, clock);
        let topics_by_row_id = load_topics(write_connection, &topics).await?;
        let mut next_id_floor = load_consumers(write_connection, &topics_by_row_id).await?;
        let mut garbage = Vec::new();
        next_id_floor =
            next_id_floor.max(load_messages(write_connection, &topics, &topics_by_row_id, &mut garbage).await?);
        let stored_watermark: i64 = sqlx::query_scalar("SELECT v FROM meta WHERE k = 'message_id'")
            .fetch_one(write_connection.connection())
            .await?;
        let next_id = next_id_floor.max(stored_watermark.cast_unsigned());
        let bodies = BodyCache::new(readers, limits.cache_bytes, next_id);
        let stored = BacklogTimeCheckpoint::load(write_connection).await?;
        let reached_ms = stored.reached_ms.max(topics.times().newest_ms());
        topics.restore_clock(BacklogTimeCheckpoint { reached_ms, ..stored });
        Ok(Self { bodies, topics, next_id, next_non_persistent_id: 0, garbage, next_sweep_ms: 0, may_expire: true })
    }

    /// Returns a handle to the topics, for readers.
    #[must_use]
    pub fn topics(&self) -> TopicRegistry {
        self.topics.clone()
    }

    /// Returns a handle to the body cache, for delivery.
    #[must_use]
    pub fn bodies(&self) -> BodyCache {
        self.bodies.clone()
    }

    /// Starts a batch. It deletes some of the garbage and is otherwise empty.
    pub fn stage(&mut self) -> StagedBatch {
        let now_ms = self.topics.now_ms();
        self.next_non_persistent_id = self.next_non_persistent_id.max(now_ms.cast_unsigned() << NON_PERSISTENT_ID_BITS);
        let garbage = self.garbage.split_off(self.garbage.len().saturating_sub(MAX_GARBAGE_PER_COMMIT));
        let transaction =
            Transaction { effect: WriteEffect::Bookkeeping, now_ms, freed: garbage.clone(), ..Transaction::default() };
        StagedBatch { transaction, garbage, ..StagedBatch::default() }
    }

    /// How long an idle writer may wait before it commits to delete garbage or expired messages. `None` if there is
    /// nothing to delete.
    #[must_use]
    pub fn next_cleanup_in(&self) -> Option<Duration> {
        let until_sweep = self.next_sweep_ms.saturating_sub(self.topics.now_ms()).max(0).cast_unsigned();
        match (self.garbage.is_empty(), self.may_expire) {
            (false, _) => Some(Duration::ZERO),
            (true, true) => Some(Duration::from_millis(until_sweep)),
            (true, false) => None,
        }
    }

    /// Stages all of a request's messages, or none of them if one topic is full. With `skip_full` or
    /// [`TopicMessage::missed`], only the full topics miss them. Any eviction or parking is staged in the same batch.
    ///
    /// Messages are not stored for topics that have no consumer, or only parked ones. Non-persistent topics are never
    /// full.
    pub fn append(
        &self,
        staged: &mut StagedBatch,
        messages: &[TopicMessage],
        skip_full: bool,
    ) -> Result<(), StageError> {
        // Fast path without allocations: most requests have a single message that fits.
        if let [TopicMessage { topic, slot, body, held, .. }] = messages
            && !topic.non_persistent
            && let Some(topic) = self.topics.get(topic)
            && quota_enforcement::fits_quota(&topic.log(), staged.topic_updates.get(&topic.id), body.len() as u64)
        {
            self.stage_message(staged, topic, *slot, body.clone(), held.as_ref());
            return Ok(());
        }
        let targets =
            messages.iter().filter_map(|message| Some((self.topics.get_including_idle(&message.topic)?, message)));
        let (non_persistent, targets): (Vec<_>, Vec<_>) = targets.partition(|(topic, _)| topic.key().non_persistent);
        let mut needed_bytes: BTreeMap<i64, (Arc<Topic>, u64)> = BTreeMap::new();
        for (topic, message) in targets.iter().filter(|(topic, _)| staged.has_active_consumers(topic)) {
            needed_bytes.entry(topic.id).or_insert_with(|| (topic.clone(), 0)).1 += message.body.len() as u64;
        }
        let mut plans = Vec::new();
        let mut full_topics = Vec::new();
        let mut reports = Vec::new();
        let missed = messages.first().and_then(|message| message.missed.as_ref());
        for (topic, needed) in needed_bytes.into_values() {
            // Release the log's lock before the match, because `QuotaExceeded::new` takes it again.
            let plan = quota_enforcement::plan_reclaim(&topic.log(), staged.topic_updates.get(&topic.id), needed);
            match plan {
                Ok(plan) if plan == ReclaimPlan::default() => {}
                Ok(plan) => plans.push((topic, plan)),
                Err(ReclaimError::NeedsNewBatch) => return Err(StageError::NeedsNewBatch),
                Err(ReclaimError::Full { .. }) if skip_full || topic.key().is_subscription_owned() => {
                    full_topics.push(topic.id);
                }
                Err(ReclaimError::Full { used, quota }) => {
                    let rejection = QuotaExceeded::new(&self.topics, topic.key(), used, quota, needed);
                    let Some(missed) = missed else { return Err(StageError::Rejected(rejection)) };
                    reports.push((missed.clone(), rejection));
                    full_topics.push(topic.id);
                }
            }
        }
        for (topic, plan) in plans {
            staged.reclaim(&topic, plan, self.next_id + staged.appended.len() as u64);
        }
        staged.non_persistent.extend(non_persistent.into_iter().map(|(topic, message)| (topic, message.clone())));
        staged.reports.append(&mut reports);
        for (topic, TopicMessage { slot, body, held, .. }) in targets {
            if full_topics.contains(&topic.id) {
                staged.skipped.entry(topic.id).or_insert((topic, 0)).1 += 1;
            } else {
                self.stage_message(staged, topic, *slot, body.clone(), held.as_ref());
            }
        }
        Ok(())
    }

    /// Stages one message without checking the quota.
    fn stage_message(
        &self,
        staged: &mut StagedBatch,
        topic: Arc<Topic>,
        slot: Slot,
        body: Bytes,
        held: Option<&HeldMetadata>,
    ) {
        let has_consumers = staged.has_active_consumers(&topic);
        let update = staged.topic_update(&topic);
        // Parked consumers miss a held message only when it is released.
        update.messages += u64::from(held.is_none() || !has_consumers);
        if has_consumers {
            update.bytes += body.len() as u64;
            let id = self.next_id + staged.appended.len() as u64;
            let held_json = held.map(|held| serde_json::to_string(held).expect("invariant: strings always serialize"));
            staged.transaction.messages.push(MessageRow {
                id,
                topic: topic.id,
                slot,
                body: body.clone(),
                held: held_json,
            });
            let held = held.map(|held| held.subscription);
            staged.appended.push(AppendedMessage { topic, id, slot, body, held });
        }
    }

    /// Returns a sealed batch that releases held messages of a topic, ignoring the quota. Messages that were deleted in
    /// the meantime are skipped. The batch does nothing else, so it cannot also expire or evict these messages.
    pub fn release(&mut self, topic: &Arc<Topic>, releases: Vec<HeldRelease>) -> StagedBatch {
        let mut staged = self.stage();
        let mut released = Vec::with_capacity(releases.len());
        for HeldRelease { id, body } in releases {
            let Some(slot) = topic.log().held.get(id).map(|entry| entry.slot) else { continue };
            released.push(id);
            if let Some(body) = body {
                self.stage_message(&mut staged, topic.clone(), slot, body, None);
            }
        }
        if !released.is_empty() {
            staged.transaction.effect = WriteEffect::Frees;
            let ids = serde_json::to_string(&released).expect("invariant: numbers always serialize");
            staged.transaction.statements.push(Statement {
                sql: "DELETE FROM msg WHERE id IN (SELECT value FROM json_each(?))",
                values: vec![Value::Text(ids)],
            });
            staged.transaction.statements.push(id_watermark_statement(self.next_id + staged.appended.len() as u64));
        }
        staged.released = Some((topic.clone(), released));
        self.finish_batch(&mut staged);
        staged
    }

    /// Completes a batch: stages expiry if it is due, and adds the rows for cursors, gaps and the clock.
    pub fn seal(&mut self, staged: &mut StagedBatch) {
        if staged.transaction.now_ms >= self.next_sweep_ms {
            self.expire(staged);
        }
        self.finish_batch(staged);
    }

    fn finish_batch(&self, staged: &mut StagedBatch) {
        let now_ms = staged.transaction.now_ms;
        staged.seal(&self.topics, self.next_id + staged.appended.len() as u64);
        staged.transaction.statements.extend(staged.gap_id.map(|id| id_watermark_statement(id + 1)));
        let checkpoint =
            self.topics.backlog_clock().1.checkpoint_due(now_ms, !staged.appended.is_empty() || !self.may_expire);
        staged.transaction.statements.extend(checkpoint.map(BacklogTimeCheckpoint::to_statement));
        staged.clock_checkpoint = checkpoint;
    }

    /// Stages the deletion of expired messages, oldest first and at most `MAX_EXPIRED_PER_COMMIT`.
    fn expire(&mut self, staged: &mut StagedBatch) {
        let now_ms = staged.transaction.now_ms;
        let mut budget = MAX_EXPIRED_PER_COMMIT;
        let mut oldest = u64::MAX;
        self.may_expire = false;
        for topic in self.topics.all().into_iter().chain(self.topics.idle_topics(now_ms)) {
            let log = topic.log();
            let Some(first) = log.oldest_id() else { continue };
            self.may_expire = true;
            let end_ms = now_ms.saturating_sub_unsigned(log.policy.ttl_ms());
            if topic.key().non_persistent {
                drop(log);
                topic.expire_non_persistent(end_ms.max(0).cast_unsigned() << NON_PERSISTENT_ID_BITS);
                continue;
            }
            oldest = oldest.min(first);
            let end = self.topics.times().first_id_after(end_ms);
            let expired = log.stored_messages().map(|(id, _)| id).take_while(|id| *id < end).take(budget);
            if let Some((count, last_id)) = (1..).zip(expired).last() {
                budget -= count;
                fault_points::point("sweep");
                let update = staged.topic_update(&topic);
                (update.expired_below, update.drops_messages) = (last_id + 1, true);
            }
        }
        // If the budget ran out, the next commit continues the sweep.
        if budget > 0 {
            self.next_sweep_ms = now_ms + SWEEP_INTERVAL_MS;
        }
        self.topics.times().forget_below(oldest);
    }

    /// Applies a committed batch to memory and wakes the consumers.
    pub fn apply(&mut self, staged: StagedBatch) {
        self.next_id += staged.appended.len() as u64 + u64::from(staged.gap_id.is_some());
        for (missed, rejection) in staged.reports {
            missed.push(rejection);
        }
        let deliverable = staged.appended.iter().filter(|appended| appended.held.is_none());
        self.bodies.push(deliverable.map(|appended| (appended.id, appended.body.clone())));
        self.may_expire |= !staged.appended.is_empty() || !staged.non_persistent.is_empty();
        if let Some(newest) = staged.appended.last() {
            self.topics.times().push(newest.id, staged.transaction.now_ms);
            self.topics.backlog_clock().1.record_stored_time(staged.transaction.now_ms);
        }
        if let Some(checkpoint) = staged.clock_checkpoint {
            self.topics.backlog_clock().1.record_checkpoint(checkpoint);
        }
        for consumer_update in staged.consumer_updates.into_values() {
            consumer_update
                .missed
                .iter()
                .for_each(|missed| missed_messages::count_dropped(missed.reason, missed.messages));
            let topic = consumer_update.topic.clone();
            let below = staged.topic_updates.get(&topic.id).map_or(0, TopicUpdate::deleted_below);
            self.garbage.extend(consumer_update.apply(&mut topic.log(), below));
        }
        for update in staged.topic_updates.into_values() {
            update.topic.delete_below(update.deleted_below());
            missed_messages::count_dropped(
                MissReason::Parked,
                update.messages * update.topic.log().parked_count as u64,
            );
            if update.skipped > 0 {
                missed_messages::count_dropped(MissReason::Full, update.skipped * update.topic.consumer_count() as u64);
            }
        }
        if let Some((topic, released)) = staged.released {
            topic.log().remove_held(released);
        }
        let now = Instant::now();
        let mut to_notify: Vec<(Arc<Topic>, u64)> = Vec::new();
        for AppendedMessage { topic, id, slot, body, held } in staged.appended {
            let mut log = topic.log();
            let len = body_len(&body);
            if let Some(subscription) = held {
                log.push_held(HeldEntry { id, subscription, len, slot });
                continue;
            }
            let refs = u16::try_from(log.consumers.len() - log.parked_count).unwrap_or(u16::MAX);
            log.push(TopicEntry { id, len, refs, slot });
            log.appended.add(1, now);
            drop(log);
            match to_notify.iter_mut().find(|(other, _)| Arc::ptr_eq(other, &topic)) {
                Some((_, newest)) => *newest = id,
                None => to_notify.push((topic, id)),
            }
        }
        for (topic, newest) in to_notify {
            topic.notify_consumers(newest);
        }
        for (topic, TopicMessage { slot, body, .. }) in staged.non_persistent {
            topic.push_non_persistent(self.next_non_persistent_id, slot, body);
            self.next_non_persistent_id += 1;
        }
        self.bodies.remove(&staged.transaction.freed);
    }

    /// Discards a batch whose commit failed. Its garbage and withdrawn gaps are put back.
    pub fn roll_back(&mut self, staged: StagedBatch) {
        self.garbage.extend(staged.garbage);
        staged.consumer_updates.into_values().for_each(ConsumerUpdate::roll_back);
    }

    /// Unparks a consumer that connects, so that it gets every message from now on.
    pub async fn unpark(
        &self,
        write_connection: &mut WriteConnection,
        request: &AttachRequest,
    ) -> Result<(), StoreError> {
        let Some(topic) = self.topics.get(&request.topic) else { return Ok(()) };
        let parked = |log: &TopicLog| {
            log.consumers.get(&request.consumer).filter(|consumer| consumer.parked).map(|consumer| consumer.id)
        };
        let Some(consumer) = parked(&topic.log()) else { return Ok(()) };
        let cursor = CursorRow { consumer, hi: self.next_id, holes: Vec::new(), acknowledged_ms: None };
        let statements = vec![staged_batch::park_statement(consumer, false)];
        write_connection
            .commit(&Transaction {
                effect: WriteEffect::Bookkeeping,
                statements,
                cursors: vec![cursor],
                ..Transaction::default()
            })
            .await?;
        topic.log().unpark(&request.consumer, self.next_id);
        Ok(())
    }

    /// Attaches to a consumer. Returns `None` if it does not exist; see [`Ledger::create_consumer`].
    #[must_use]
    pub fn attach(
        &self,
        request: &AttachRequest,
        limits: GroupLimits,
    ) -> Option<Result<ConsumerConnection, JoinError>> {
        ConsumerConnection::attach(&self.topics.get(&request.topic)?, request, limits, &self.topics)
    }

    /// Creates a consumer, and its topic if necessary. A consumer is created when it first connects, and gets every
    /// message from then on.
    pub async fn create_consumer(
        &mut self,
        write_connection: &mut WriteConnection,
        key: &Arc<TopicKey>,
        name: &str,
        now_ms: i64,
    ) -> Result<(), StoreError> {
        if key.non_persistent {
            self.topics.add_non_persistent(key, name, self.next_non_persistent_id);
            return Ok(());
        }
        let next_id = self.next_id.cast_signed();
        let text = |text: &str| Value::Text(text.to_owned());
        let topic_values = vec![text(key.tenant.as_str()), text(&key.name)];
        let mut consumer_values = vec![text(name), Value::Int(now_ms)];
        consumer_values.extend(topic_values.clone());
        let transaction = Transaction {
            statements: vec![
                Statement { sql: "INSERT OR IGNORE INTO topic(tenant, name) VALUES (?, ?)", values: topic_values },
                Statement {
                    sql: "INSERT INTO consumer(topic, name, created)
                          SELECT id, ?, ? FROM topic WHERE tenant = ? AND name = ?",
                    values: consumer_values,
                },
                Statement {
                    sql: "INSERT INTO cursor(consumer, hi, holes) VALUES (last_insert_rowid(), ?, '[]')",
                    values: vec![Value::Int(next_id)],
                },
                id_watermark_statement(self.next_id),
            ],
            ..Transaction::default()
        };
        write_connection.commit(&transaction).await?;
        fault_points::point("consumer-create");
        let row = sqlx::query("SELECT topic, id FROM consumer WHERE id = (SELECT max(id) FROM consumer)")
            .fetch_one(write_connection.connection())
            .await?;
        let topic = self.topics.get(key).unwrap_or_else(|| {
            let topic = Arc::new(Topic::new(row.get(0), key.clone(), self.topics.configured_policy(key)));
            self.topics.insert(topic.clone());
            topic
        });
        topic.log().add_consumer(name, row.get(1), Cursor::starting_at(self.next_id));
        Ok(())
    }

    /// Stores and activates settings. Lowering a quota does not delete messages.
    pub async fn store_settings(
        &self,
        write_connection: &mut WriteConnection,
        scope: SettingsScope,
        settings: TopicSettings,
    ) -> Result<(), StoreError> {
        let statements = vec![topic_settings::save_statement(&scope, settings)];
        let effect = if settings == TopicSettings::default() { WriteEffect::Frees } else { WriteEffect::Grows };
        write_connection.commit(&Transaction { effect, statements, ..Transaction::default() }).await?;
        self.topics.apply_settings(scope, settings);
        Ok(())
    }

    /// Removes a consumer and the messages that only it needs. Removing the last consumer also removes the topic.
    /// Returns false if the consumer does not exist.
    pub async fn remove_consumer(
        &mut self,
        write_connection: &mut WriteConnection,
        key: &TopicKey,
        name: &str,
    ) -> Result<bool, StoreError> {
        if key.non_persistent {
            return Ok(self.topics.remove_non_persistent(key, name));
        }
        let Some(topic) = self.topics.get(key) else { return Ok(false) };
        let Some((consumer_row_id, is_last)) = ({
            let log = topic.log();
            log.consumers.get(name).map(|consumer| (consumer.id, log.consumers.len() == 1))
        }) else {
            return Ok(false);
        };
        let mut statements = vec![
            Statement { sql: "DELETE FROM cursor WHERE consumer = ?", values: vec![Value::Int(consumer_row_id)] },
            Statement { sql: "DELETE FROM consumer WHERE id = ?", values: vec![Value::Int(consumer_row_id)] },
            Statement { sql: "DELETE FROM gap WHERE consumer = ?", values: vec![Value::Int(consumer_row_id)] },
            id_watermark_statement(self.next_id),
        ];
        if is_last {
            statements.push(Statement { sql: "DELETE FROM topic WHERE id = ?", values: vec![Value::Int(topic.id)] });
        }
        write_connection
            .commit(&Transaction { effect: WriteEffect::Frees, statements, ..Transaction::default() })
            .await?;
        fault_points::point("unsubscribe");
        let mut log = topic.log();
        self.garbage.extend(log.release_all(name));
        if is_last {
            let held = log.held.ids_below(u64::MAX);
            self.garbage.extend(&held);
            log.remove_held(held);
        }
        if let Some(consumer) = log.consumers.remove(name) {
            log.parked_count -= usize::from(consumer.parked);
            consumer.disconnect();
        }
        // Lock order: the topic map comes before a topic's log.
        drop(log);
        if is_last {
            self.topics.remove(key);
        }
        Ok(true)
    }
}

/// Records that all ids below `next_id` are used, because the rows that had those ids may all be deleted.
fn id_watermark_statement(next_id: u64) -> Statement {
    Statement { sql: "UPDATE meta SET v = ? WHERE k = 'message_id'", values: vec![Value::Int(next_id.cast_signed())] }
}

async fn load_topics(
    write_connection: &mut WriteConnection,
    topics: &TopicRegistry,
) -> Result<HashMap<i64, Arc<Topic>>, StoreError> {
    let rows = sqlx::query("SELECT id, tenant, name FROM topic").fetch_all(write_connection.connection()).await?;
    let mut topics_by_row_id = HashMap::new();
    for row in rows {
        let (tenant, name) = (row.try_get::<&str, _>(1)?.into(), row.try_get::<&str, _>(2)?.into());
        let key = TopicKey { tenant, name, non_persistent: false };
        let policy = topics.configured_policy(&key);
        let topic = Arc::new(Topic::new(row.try_get(0)?, Arc::new(key), policy));
        topics_by_row_id.insert(topic.id, topic.clone());
        topics.insert(topic);
    }
    Ok(topics_by_row_id)
}

/// Loads consumers, cursors and gaps. Returns the highest `hi` of all cursors.
async fn load_consumers(
    write_connection: &mut WriteConnection,
    topics: &HashMap<i64, Arc<Topic>>,
) -> Result<u64, StoreError> {
    let rows =
        sqlx::query("SELECT id, topic, name, hi, holes, settled, parked FROM consumer JOIN cursor ON consumer = id")
            .fetch_all(write_connection.connection())
            .await?;
    let mut next_id_floor = 0;
    for row in rows {
        let Some(topic) = topics.get(&row.try_get(1)?) else { continue };
        let holes = serde_json::from_str(row.try_get(4)?).map_err(|error| StoreError::Database(error.into()))?;
        let cursor = Cursor { hi: row.try_get::<i64, _>(3)?.cast_unsigned(), holes };
        next_id_floor = next_id_floor.max(cursor.hi);
        let mut log = topic.log();
        let consumer = log.add_consumer(row.try_get(2)?, row.try_get(0)?, cursor);
        consumer.stats.last_ack_ms = row.try_get(5)?;
        consumer.parked = row.try_get(6)?;
        log.parked_count += usize::from(consumer.parked);
    }
    for (topic, name, id, gap) in gap_messages::load(write_connection).await? {
        let Some(topic) = topics.get(&topic) else { continue };
        if let Some(consumer) = topic.log().consumers.get_mut(&*name) {
            consumer.gaps.insert(id, gap);
        }
    }
    Ok(next_id_floor)
}

/// Loads the message ids and counts their references. Unreferenced messages become garbage. Returns the highest id plus
/// one.
///
/// Each query concatenates thousands of rows, because fetching a million rows one by one would take seconds.
async fn load_messages(
    write_connection: &mut WriteConnection,
    topics: &TopicRegistry,
    topics_by_row_id: &HashMap<i64, Arc<Topic>>,
    garbage: &mut Vec<u64>,
) -> Result<u64, StoreError> {
    let held = load_held(write_connection).await?;
    let mut last_id = 0u64;
    loop {
        let columns: (Option<String>, Option<String>, Option<String>, Option<String>) = sqlx::query_as(
            "SELECT group_concat(id, ' '), group_concat(topic, ' '), group_concat((length(body) << 16) | slot, ' '),
             group_concat(ts, ' ')
             FROM (SELECT id, topic, slot, ts, body FROM msg WHERE id > ? ORDER BY id LIMIT ?)",
        )
        .bind(last_id.cast_signed())
        .bind(SCAN_PAGE_SIZE)
        .fetch_one(write_connection.connection())
        .await?;
        let (Some(ids), Some(rows), Some(packed), Some(times)) = columns else { return Ok(last_id + 1) };
        let ids = parse_numbers(&ids).map(i64::cast_unsigned);
        for (((id, row), packed), ms) in
            ids.zip(parse_numbers(&rows)).zip(parse_numbers(&packed)).zip(parse_numbers(&times))
        {
            last_id = id;
            let (len, slot) = (u32::try_from(packed >> 16).unwrap_or(u32::MAX), (packed & 0xffff) as Slot);
            let Some(topic) = topics_by_row_id.get(&row) else {
                garbage.push(id);
                continue;
            };
            let mut refs = 0;
            let mut log = topic.log();
            if let Some(subscription) = held.get(&id) {
                log.push_held(HeldEntry { id, subscription: *subscription, len, slot });
                topics.times().push(id, ms);
                continue;
            }
            for consumer in log.consumers.values_mut() {
                if consumer.needs(id) {
                    refs += 1;
                } else {
                    consumer.done_bytes += u64::from(len);
                }
            }
            if refs == 0 {
                garbage.push(id);
                continue;
            }
            log.push(TopicEntry { id, len, refs, slot });
            topics.times().push(id, ms);
        }
    }
}

/// Maps the id of each held message to its subscription.
async fn load_held(write_connection: &mut WriteConnection) -> Result<HashMap<u64, u64>, StoreError> {
    let sql = "SELECT id, held ->> '$.subscription' FROM msg WHERE held IS NOT NULL";
    let rows: Vec<(i64, i64)> = sqlx::query_as(sql).fetch_all(write_connection.connection()).await?;
    Ok(rows.into_iter().map(|(id, subscription)| (id.cast_unsigned(), subscription.cast_unsigned())).collect())
}

fn parse_numbers(text: &str) -> impl Iterator<Item = i64> + '_ {
    text.split(' ').filter_map(|number| number.parse().ok())
}
