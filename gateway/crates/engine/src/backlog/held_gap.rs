//! Held messages that wait in history, because their topic has too many.
//!
//! A plugin can fail on every message for weeks. Held messages take memory and their topic's space, so the oldest ones
//! are replaced by a row in `held_gap` that names their records. Once the topic has space again, `tidegate_core::replay`
//! reads those records, and holds their messages anew. Newer messages may have passed by then, so they are late.

use std::collections::BTreeMap;
use std::sync::Arc;

use sqlx::SqlitePool;
use tidegate_base::message::Message;
use tidegate_base::notification_frame::encode_message;
use tidegate_store::{Statement, Value};

use super::TopicMessage;
use super::held_messages::HeldEntry;
use super::held_metadata::{HeldMetadata, SetAside};
use super::history_gap::{GapRecords, HistoryGap};
use super::topic::Topic;
use super::topic_registry::TopicRegistry;
use super::topic_settings::{OnFull, QueueOrigin};
use crate::consumer::slot_of;
use crate::routing_table::SubscriptionRoute;

/// Limit on the held messages of a topic without a quota of Cumulocity's. Each takes about 150 bytes of memory.
const MAX_HELD: usize = 100_000;
/// Limit on those of one subscription that wait in history. Each takes up to 20 bytes on disk.
const MAX_IN_HISTORY: u64 = 10_000_000;
/// Limits on the messages of one row. It also has at most a quarter of the topic's quota, so that it can return.
const MAX_ROW_MESSAGES: usize = 1000;
const MAX_ROW_BYTES: u64 = 4 << 20;
/// Limit on the messages that wait for a plugin in a full topic. Trimming tolerates twice as much beyond the quota.
const MAX_WAITING_BYTES: u64 = 8 << 20;

/// A row of `held_gap`.
pub struct HeldGap {
    id: i64,
    /// How many filters the messages have passed.
    step: u8,
    /// The size that the messages had.
    bytes: u64,
    /// Their number and their records.
    pub gap: HistoryGap,
}

/// The held messages that a topic has too many of.
pub(crate) enum ExcessHeld {
    /// History has these messages of one subscription.
    Refillable {
        subscription: u64,
        ids: Vec<u64>,
    },
    Lost(Vec<u64>),
}

impl Topic {
    /// The next held messages that have to leave the topic. Without `has_failure`, they only wait for a plugin.
    pub(crate) fn excess_held(&self, has_failure: bool) -> Option<ExcessHeld> {
        let log = self.log();
        let is_too_many = log.policy.origin == QueueOrigin::Tidegate && log.held.count() > MAX_HELD;
        // Messages that leave return late, and change no state. So those that will be released soon stay if they can.
        let tolerated = if has_failure { (log.quota_bytes() / 16).min(MAX_ROW_BYTES) } else { MAX_WAITING_BYTES };
        let is_too_large = log.policy.on_full == OnFull::Refill
            && log.bytes > log.quota_bytes()
            && log.held.refillable_bytes() > tolerated;
        if !is_too_many && !is_too_large {
            return None;
        }
        let is_refillable = |entry: &&HeldEntry| {
            entry.state.is_refillable && log.held_in_history.get(&entry.state.subscription) < Some(&MAX_IN_HISTORY)
        };
        let Some(oldest) = log.held.iter().find(is_refillable) else {
            let (alarms, others): (Vec<_>, Vec<_>) = log.held.iter().partition(|entry| entry.state.is_alarm);
            let oldest = others.into_iter().chain(alarms).map(|entry: &HeldEntry| entry.id).take(MAX_ROW_MESSAGES);
            return is_too_many.then(|| ExcessHeld::Lost(oldest.collect()));
        };
        let subscription = oldest.state.subscription;
        let max_bytes = MAX_ROW_BYTES.min(log.quota_bytes() / 4);
        let mut ids = Vec::new();
        let mut bytes = 0;
        let entries = log.held.ids_by_subscription(subscription).filter_map(|id| log.held.get(id));
        for entry in entries.filter(is_refillable).take(MAX_ROW_MESSAGES) {
            bytes += u64::from(entry.len);
            if bytes > max_bytes && !ids.is_empty() {
                break;
            }
            ids.push(entry.id);
        }
        Some(ExcessHeld::Refillable { subscription, ids })
    }

    /// Whether the topic is halfway to having too many held messages.
    pub(crate) fn holds_many_messages(&self) -> bool {
        self.log().held.count() > MAX_HELD / 2
    }

    /// The statements that record held messages of one subscription, each of which is given with its size.
    pub(crate) fn held_gap_statements(&self, subscription: u64, messages: &[(usize, HeldMetadata)]) -> Vec<Statement> {
        let mut by_step = BTreeMap::<u8, (usize, HistoryGap)>::new();
        for (len, metadata) in messages {
            let Some(record) = metadata.record else { continue };
            let (bytes, gap) = by_step.entry(metadata.step).or_default();
            *bytes += len;
            gap.add(record, 0, record.time_ms);
        }
        let insert = |(step, (bytes, gap)): (u8, (usize, HistoryGap))| {
            let first_record = gap.records.ids.iter().next().map_or(0, |ids| ids.start);
            let numbers = [subscription, step.into(), gap.messages, bytes as u64, first_record, gap.records.newest_id];
            let mut values = vec![Value::Int(self.id)];
            values.extend(numbers.map(|number| Value::Int(number.cast_signed())));
            values.push(Value::Text(gap.records.to_json()));
            let sql =
                "INSERT INTO held_gap(topic, subscription, step, messages, bytes, first_record, last_record, records)
                       SELECT id, ?2, ?3, ?4, ?5, ?6, ?7, ?8 FROM topic WHERE id = ?1";
            Statement { sql, values }
        };
        by_step.into_iter().map(insert).collect()
    }

    /// Call this after a commit has changed the number of a subscription's held messages in history.
    pub fn count_held_in_history(&self, subscription: u64, change: i64) {
        let counts = &mut self.log().held_in_history;
        let count = counts.remove(&subscription).unwrap_or(0).saturating_add_signed(change);
        if count > 0 {
            counts.insert(subscription, count);
        }
    }

    /// The number of a subscription's held messages in history.
    pub(crate) fn held_in_history(&self, subscription: u64) -> u64 {
        self.log().held_in_history.get(&subscription).copied().unwrap_or(0)
    }

    /// Whether any message is held, in the topic or in history.
    pub(super) fn holds_messages(&self) -> bool {
        let log = self.log();
        log.held.count() > 0 || !log.held_in_history.is_empty()
    }

    /// Whether the messages of a gap can return without having to leave again.
    #[must_use]
    pub fn has_space_for(&self, gap: &HeldGap) -> bool {
        let log = self.log();
        log.messages == 0
            || (log.held.count() <= MAX_HELD / 10 * 9 && log.bytes + gap.bytes <= log.quota_bytes() / 4 * 3)
    }
}

impl TopicRegistry {
    /// The subscriptions that have held messages in history, each with its topic.
    #[must_use]
    pub fn with_held_gaps(&self) -> Vec<(Arc<Topic>, u64)> {
        let mut found = Vec::new();
        for topic in self.all() {
            found.extend(topic.log().held_in_history.keys().map(|subscription| (topic.clone(), *subscription)));
        }
        found
    }
}

impl HeldGap {
    /// Reads the oldest gap of a subscription.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn oldest(store: &SqlitePool, subscription: u64) -> sqlx::Result<Option<Self>> {
        let sql = "SELECT id, step, messages, bytes, records FROM held_gap WHERE subscription = ? ORDER BY id LIMIT 1";
        let row: Option<(i64, u8, u64, u64, String)> =
            sqlx::query_as(sql).bind(subscription.cast_signed()).fetch_optional(store).await?;
        Ok(row.map(|(id, step, messages, bytes, records)| {
            let records = GapRecords::from_json(&records);
            let first_ms = records.times.iter().next().map_or(0, |times| times.start);
            let last_ms = records.times.iter().next_back().map_or(0, |times| times.end);
            Self { id, step, bytes, gap: HistoryGap { messages, arrivals: first_ms..=last_ms, records } }
        }))
    }

    /// Deletes this gap.
    #[must_use]
    pub fn delete_statement(&self) -> Statement {
        Statement { sql: "DELETE FROM held_gap WHERE id = ?", values: vec![Value::Int(self.id)] }
    }

    /// Deletes all gaps of a subscription.
    pub(crate) fn delete_all_statement(subscription: u64) -> Statement {
        let values = vec![Value::Int(subscription.cast_signed())];
        Statement { sql: "DELETE FROM held_gap WHERE subscription = ?", values }
    }

    /// Sets a message of this gap aside, so that its retry is due. `kind` is the type under which `route` selects it.
    #[must_use]
    pub fn hold_again(
        &self,
        topics: &TopicRegistry,
        route: &SubscriptionRoute,
        message: &Message,
        kind: &str,
    ) -> TopicMessage {
        let metadata = HeldMetadata {
            subscription: route.id,
            step: self.step,
            processors: 0,
            api: message.api.clone(),
            kind: message.kind.clone(),
            time: message.time.clone(),
            record: message.record,
            arrived_ms: message.record.map(|record| topics.now_ms().min(record.time_ms - topics.to_wall_ms(0))),
            results: Vec::new(),
            error: None,
            set_aside: Some(SetAside { plugins: !route.plugins_fingerprint(), position: 0, is_overtaken: true }),
        };
        TopicMessage {
            topic: route.topic.clone(),
            slot: slot_of(&message.source),
            body: encode_message(message, kind, &message.body),
            record: None,
            held: Some(metadata),
            missed: None,
        }
    }
}
