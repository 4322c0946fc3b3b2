//! Loads the topics, the consumers and the ids of stored messages at startup.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use futures_util::future::LocalBoxFuture;
use sqlx::Row as _;
use tidegate_base::clock::Clock;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_store::{MessageSummary, StoreError, WriteConnection};

use super::{BacklogLimits, Ledger};
use crate::backlog::backlog_clock::BacklogTimeCheckpoint;
use crate::backlog::held_messages::HeldEntry;
use crate::backlog::held_metadata::{HeldMetadata, HoldState};
use crate::backlog::history_gap::{GapKind, HistoryGap};
use crate::backlog::paged_list::{PageFile, PagedList};
use crate::backlog::shared_quota::SharedQuota;
use crate::backlog::topic::Topic;
use crate::backlog::topic_entry::{TopicEntry, Volume};
use crate::backlog::topic_key::TopicKey;
use crate::backlog::topic_log::TopicLog;
use crate::backlog::topic_registry::TopicRegistry;
use crate::backlog::topic_settings::{SettingsRegistry, TopicPolicy};
use crate::backlog::{BodyCache, gap_messages};
use crate::consumer::Cursor;

impl Ledger {
    /// Loads the topics, the consumers and the ids of all stored messages.
    pub fn load(
        write_connection: &mut WriteConnection,
        readers: sqlx::SqlitePool,
        limits: BacklogLimits,
        clock: Clock,
    ) -> LocalBoxFuture<'_, Result<Self, StoreError>> {
        Box::pin(async move {
            let BacklogLimits { quota_bytes, ttl_seconds, non_persistent_quota_bytes, .. } = limits;
            let cumulocity = TopicPolicy::cumulocity(quota_bytes, ttl_seconds);
            let mut registry = SettingsRegistry::new(cumulocity, non_persistent_quota_bytes);
            registry.load(write_connection).await?;
            let page_file = PageFile::new(write_connection.directory().into());
            let topics = TopicRegistry::new(registry, clock, page_file.clone());
            topics.losses().load(write_connection).await?;
            // Every later record gets a higher id.
            let newest_record: u64 = sqlx::query_scalar("SELECT v - 1 FROM meta WHERE k = 'object_id'")
                .fetch_one(write_connection.connection())
                .await?;
            let topics_by_row_id = load_topics(write_connection, &topics, newest_record).await?;
            let mut next_id_floor = load_consumers(write_connection, &topics_by_row_id).await?;
            load_history_gaps(write_connection, &topics_by_row_id).await?;
            let mut garbage = PagedList::new(Some(page_file));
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
            let mut ledger = Self {
                bodies,
                topics,
                next_id,
                next_non_persistent_id: 0,
                garbage,
                next_sweep_ms: 0,
                may_expire: true,
                shared_quota: SharedQuota::new(limits.yields_to_history),
                is_shrinking: false,
                overfull: BTreeMap::new(),
                newest_record,
            };
            ledger.update_shared_quota(write_connection);
            topics_by_row_id.values().for_each(|topic| ledger.check_fill(topic));
            Ok(ledger)
        })
    }
}

async fn load_topics(
    write_connection: &mut WriteConnection,
    topics: &TopicRegistry,
    newest_record: u64,
) -> Result<FastHashMap<i64, Arc<Topic>>, StoreError> {
    let sql = "SELECT id, tenant, name FROM topic";
    let rows = sqlx::query(sql).fetch_all(write_connection.connection()).await?;
    let mut topics_by_row_id = FastHashMap::default();
    for row in rows {
        let (tenant, name) = (row.try_get::<&str, _>(1)?.into(), row.try_get::<&str, _>(2)?.into());
        let key = TopicKey { tenant, name, non_persistent: false };
        let policy = topics.configured_policy(&key);
        let topic = Arc::new(Topic::new(row.try_get(0)?, Arc::new(key), policy));
        topic.log().newest_record = newest_record;
        topics_by_row_id.insert(topic.id, topic.clone());
        topics.insert(topic);
    }
    Ok(topics_by_row_id)
}

/// Loads consumers, cursors and gaps. Returns the highest `hi` of all cursors.
async fn load_consumers(
    write_connection: &mut WriteConnection,
    topics: &FastHashMap<i64, Arc<Topic>>,
) -> Result<u64, StoreError> {
    let sql = "SELECT id, topic, name, hi, holes, settled, parked, bypass, lagging
               FROM consumer JOIN cursor ON consumer = id";
    let rows = sqlx::query(sql).fetch_all(write_connection.connection()).await?;
    let mut next_id_floor = 0;
    for row in rows {
        let Some(topic) = topics.get(&row.try_get(1)?) else { continue };
        let holes = serde_json::from_str(row.try_get(4)?).map_err(|error| StoreError::Database(error.into()))?;
        let hi = row.try_get::<i64, _>(3)?.cast_unsigned();
        next_id_floor = next_id_floor.max(hi);
        let cursor = match row.try_get::<Option<&str>, _>("lagging")?.map(serde_json::from_str).transpose() {
            Ok(lagging) => Cursor { hi, holes, lagging: lagging.unwrap_or_default() },
            // If the column is damaged, repeating messages is better than losing some.
            Err(_) => Cursor::starting_at(1),
        };
        let mut log = topic.log();
        let consumer = log.add_consumer(row.try_get(2)?, row.try_get(0)?, cursor);
        consumer.stats.last_ack_ms = row.try_get(5)?;
        consumer.parked = row.try_get(6)?;
        if let Some(json) = row.try_get::<Option<&str>, _>(7)? {
            // If the column is damaged, the consumer's gap opens the bypass again.
            consumer.bypass = serde_json::from_str(json).unwrap_or_default();
            consumer.wants_refill = consumer.bypass.is_open();
        }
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

/// Loads what the consumers have to get from history, and the number of held messages that wait there.
async fn load_history_gaps(
    write_connection: &mut WriteConnection,
    topics: &FastHashMap<i64, Arc<Topic>>,
) -> Result<(), StoreError> {
    let sql = "SELECT topic, name, consumer, kind, sum(messages), min(first), max(last)
               FROM history_gap JOIN consumer ON consumer.id = history_gap.consumer GROUP BY consumer, kind";
    let rows: Vec<(i64, String, u64, String, u64, i64, i64)> =
        sqlx::query_as(sql).fetch_all(write_connection.connection()).await?;
    let sql = "SELECT ifnull(max(id), 0) + 1 FROM msg";
    let unused_id: u64 = sqlx::query_scalar(sql).fetch_one(write_connection.connection()).await?;
    for (topic, name, id, kind, messages, first_ms, last_ms) in rows {
        let Some(topic) = topics.get(&topic) else { continue };
        let is_queue = kind == GapKind::Queue.as_str();
        let growing =
            if is_queue { GapKind::Queue.load(write_connection.connection(), id, 0..=0, 1).await? } else { None };
        let TopicLog { consumers, entries, .. } = &mut *topic.log();
        let Some(consumer) = consumers.get_mut(&*name) else { continue };
        consumer.wants_refill = true;
        if is_queue {
            if !consumer.bypass.is_open() {
                consumer.bypass.open_at(unused_id, entries);
            }
            consumer.bypass.growing = growing.map(|(gap, _)| gap).unwrap_or_default();
            consumer.bypass.remaining = HistoryGap { messages, arrivals: first_ms..=last_ms, ..HistoryGap::default() };
        }
    }
    let sql = "SELECT topic, subscription, sum(messages) FROM held_gap GROUP BY topic, subscription";
    let rows: Vec<(i64, u64, i64)> = sqlx::query_as(sql).fetch_all(write_connection.connection()).await?;
    for (topic, subscription, messages) in rows {
        if let Some(topic) = topics.get(&topic) {
            topic.count_held_in_history(subscription, messages);
        }
    }
    Ok(())
}

/// Loads the message ids and counts their references. Unreferenced messages become garbage. Returns the highest id plus
/// one.
async fn load_messages(
    write_connection: &mut WriteConnection,
    topics: &TopicRegistry,
    topics_by_row_id: &FastHashMap<i64, Arc<Topic>>,
    garbage: &mut PagedList<u64>,
) -> Result<u64, StoreError> {
    let held = load_held(write_connection).await?;
    let mut last_id = 0u64;
    write_connection.scan_messages(|MessageSummary { id, topic, time_ms, len, slot, has_record, is_command }| {
        let entry = TopicEntry::new(id, len, slot, has_record);
        last_id = id;
        let Some(topic) = topics_by_row_id.get(&topic) else { return garbage.push_back(id) };
        let mut log = topic.log();
        if let Some(state) = held.get(&id) {
            log.push_held(HeldEntry { id, len, slot, state: *state });
        } else if log.consumers.values().any(|consumer| consumer.needs(&entry)) {
            let mut refs = 0;
            for consumer in log.consumers.values_mut() {
                if consumer.needs(&entry) {
                    refs += 1;
                } else {
                    consumer.done += Volume::of([len]);
                }
            }
            log.push(entry.with_refs(refs));
        } else {
            return garbage.push_back(id);
        }
        log.commands.extend(is_command.then_some(id));
        topics.times().push(id, time_ms);
    })?;
    Ok(last_id + 1)
}

/// Maps the id of each held message to its state. The subscription is 0 if the metadata is corrupt. No subscription has
/// that id, so the message is dropped instead of blocking the start or its queue.
async fn load_held(write_connection: &mut WriteConnection) -> Result<HashMap<u64, HoldState>, StoreError> {
    let query = sqlx::query_as("SELECT id, CAST(held AS BLOB) FROM msg WHERE held IS NOT NULL");
    let to_state = |(id, json): (i64, Vec<u8>)| {
        let metadata = serde_json::from_slice::<HeldMetadata>(&json);
        (id.cast_unsigned(), metadata.map_or(HoldState::new(0, "", None), |metadata| metadata.state()))
    };
    Ok(query.fetch(write_connection.connection()).map_ok(to_state).try_collect().await?)
}
