//! The messages that a consumer has to get from history, and the table `history_gap` that stores them.
//!
//! A gap names the records of history by their ids, which are allocated on arrival. So a reading is in the gap whatever
//! its time is. The times only say where to look, because history is sorted by time.
//!
//! A message covers its own record and all ids since the newest record that its topic had got before. The records in
//! between were filtered out or belong to others, so they give no message in a refill either. The ids of a long outage
//! are therefore one range. A message that concurrent requests have overtaken covers only its own id.
//!
//! In the table `msg`, `record` and `record_time` are a message's [`RecordRef`], and `record_span` is the number of
//! further ids that it covers. It is NULL if the previous message has the same record, because a refill would produce
//! both.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use sqlx::SqliteExecutor;
use tidegate_base::message::RecordRef;
use tidegate_store::{Statement, Value};

use super::range_set::RangeSet;

/// A row is rewritten as it grows, so a new one is begun at this many ranges of ids.
const MAX_ID_RANGES: usize = 256;
const MAX_TIME_RANGES: usize = 32;
/// Times are rounded outwards to this, so that the readings of a busy queue form one range.
const TIME_RESOLUTION_MS: i64 = 1_000;

/// Why messages are in a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GapKind {
    /// The queue had no space for them. Newer readings wait until the consumer has these.
    Queue,
    /// The list of dead letters had no space for them. They become `Requested` when a retry succeeds.
    Refused,
    /// They are sent between the live messages.
    Requested,
    /// The queue has dropped them for good, so the gap has no records. Open alarms among them are sent again.
    Dropped,
}

/// Messages that a consumer lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryGap {
    /// Their number, or 0 if that is unknown.
    pub messages: u64,
    /// When they arrived, in ms since the epoch.
    pub arrivals: RangeInclusive<i64>,
    /// What they were made from.
    pub records: GapRecords,
}

/// The part of history that gives the messages of a gap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GapRecords {
    /// The ids of the records.
    pub ids: RangeSet<u64>,
    /// Includes the time of each record that has given a message.
    pub times: RangeSet<i64>,
    /// The highest id in all history when the last message arrived. Stateful plugins had seen no later record.
    pub newest_id: u64,
    /// If timers of processors have produced some of the messages, the time of the first such timer.
    pub first_timer_ms: Option<i64>,
}

impl GapRecords {
    /// A damaged text gives no records, so that a refill counts their messages as lost.
    #[must_use]
    pub fn from_json(json: &str) -> Self {
        serde_json::from_str(json).unwrap_or_default()
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("invariant: numbers always serialize")
    }
}

impl Default for HistoryGap {
    fn default() -> Self {
        Self { messages: 0, arrivals: RangeInclusive::new(i64::MAX, i64::MIN), records: GapRecords::default() }
    }
}

impl GapKind {
    /// The word in the column `kind`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Refused => "refused",
            Self::Requested => "requested",
            Self::Dropped => "dropped",
        }
    }

    fn row_key(self, consumer: u64) -> Vec<Value> {
        vec![Value::Int(consumer.cast_signed()), Value::Text(self.as_str().to_owned())]
    }

    /// Ends the growth of the consumer's part 0, which becomes its last part.
    pub(crate) fn seal_statement(self, consumer: u64) -> Statement {
        let sql =
            "UPDATE history_gap SET part = (SELECT max(part) + 1 FROM history_gap WHERE consumer = ?1 AND kind = ?2)
                   WHERE consumer = ?1 AND kind = ?2 AND part = 0";
        Statement { sql, values: self.row_key(consumer) }
    }

    /// Deletes the consumer's parts with these numbers.
    #[must_use]
    pub fn delete_statement(self, consumer: u64, parts: RangeInclusive<u32>) -> Statement {
        let mut values = self.row_key(consumer);
        values.extend([parts.start(), parts.end()].map(|part| Value::Int((*part).into())));
        Statement { sql: "DELETE FROM history_gap WHERE consumer = ? AND kind = ? AND part BETWEEN ? AND ?", values }
    }

    /// Joins up to `limit` of the consumer's parts with these numbers. Also returns the number of the last one.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn load(
        self,
        store: impl SqliteExecutor<'_>,
        consumer: u64,
        parts: RangeInclusive<u32>,
        limit: u32,
    ) -> sqlx::Result<Option<(HistoryGap, u32)>> {
        let sql = "SELECT part, messages, first, last, records FROM history_gap
                   WHERE consumer = ? AND kind = ? AND part BETWEEN ? AND ? ORDER BY part LIMIT ?";
        let query = sqlx::query_as(sql).bind(consumer.cast_signed()).bind(self.as_str());
        let rows: Vec<(u32, u64, i64, i64, String)> =
            query.bind(parts.start()).bind(parts.end()).bind(limit).fetch_all(store).await?;
        let mut joined = HistoryGap::default();
        let mut last_part = None;
        for (part, messages, first_ms, last_ms, records) in rows {
            let records = GapRecords::from_json(&records);
            joined.merge(&HistoryGap { messages, arrivals: first_ms..=last_ms, records });
            last_part = Some(part);
        }
        Ok(last_part.map(|part| (joined, part)))
    }
}

impl HistoryGap {
    /// Adds a message that covers `span` further ids before its record.
    pub(crate) fn add(&mut self, RecordRef { id, time_ms }: RecordRef, span: u64, arrival_ms: i64) {
        self.messages += 1;
        self.include_arrivals(&(arrival_ms..=arrival_ms));
        let records = &mut self.records;
        if id == RecordRef::TIMER_ID {
            records.first_timer_ms = records.first_timer_ms.into_iter().chain([time_ms]).min();
            return;
        }
        records.ids.insert(id.saturating_sub(span)..id + 1);
        records.newest_id = records.newest_id.max(id);
        let start_ms = time_ms - time_ms.rem_euclid(TIME_RESOLUTION_MS);
        records.times.insert(start_ms..start_ms + TIME_RESOLUTION_MS);
        records.times.coarsen(MAX_TIME_RANGES);
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.messages += other.messages;
        self.include_arrivals(&other.arrivals);
        let records = &mut self.records;
        records.ids.insert_all(&other.records.ids);
        records.times.insert_all(&other.records.times);
        records.times.coarsen(MAX_TIME_RANGES);
        records.newest_id = records.newest_id.max(other.records.newest_id);
        records.first_timer_ms = records.first_timer_ms.into_iter().chain(other.records.first_timer_ms).min();
    }

    pub(super) fn include_arrivals(&mut self, other: &RangeInclusive<i64>) {
        self.arrivals = *self.arrivals.start().min(other.start())..=*self.arrivals.end().max(other.end());
    }

    /// Stores the gap as the consumer's part 0. A large gap is also sealed, and is then empty here.
    pub(crate) fn save(&mut self, consumer: u64, kind: GapKind, statements: &mut Vec<Statement>) {
        statements.push(self.statement(
            "INSERT OR REPLACE INTO history_gap(consumer, kind, part, messages, first, last, records)
             SELECT id, ?2, 0, ?3, ?4, ?5, ?6 FROM consumer WHERE id = ?1",
            consumer,
            kind,
        ));
        if self.records.ids.iter().len() >= MAX_ID_RANGES {
            statements.push(kind.seal_statement(consumer));
            *self = Self::default();
        }
    }

    /// Stores the gap as a further part of what has been requested for the consumer.
    #[must_use]
    pub fn request_statement(&self, consumer: u64) -> Statement {
        let sql = "INSERT INTO history_gap(consumer, kind, part, messages, first, last, records)
                   SELECT id, ?2, (SELECT ifnull(max(part), 0) + 1 FROM history_gap WHERE consumer = ?1 AND kind = ?2),
                     ?3, ?4, ?5, ?6 FROM consumer WHERE id = ?1";
        self.statement(sql, consumer, GapKind::Requested)
    }

    /// Adds the count and the arrivals to what the consumer's queue has dropped.
    pub(super) fn drop_statement(&self, consumer: u64) -> Statement {
        let sql = "INSERT INTO history_gap(consumer, kind, part, messages, first, last, records)
                   VALUES (?1, ?2, 0, ?3, ?4, ?5, ?6)
                   ON CONFLICT DO UPDATE SET messages = messages + ?3, first = min(first, ?4), last = max(last, ?5)";
        self.statement(sql, consumer, GapKind::Dropped)
    }

    /// Deletes this gap of the kind `Dropped`, unless the queue has dropped more since it was read.
    #[must_use]
    pub fn forget_drop_statement(&self, consumer: u64) -> Statement {
        let values = [consumer, self.messages].map(|number| Value::Int(number.cast_signed())).into();
        Statement { sql: "DELETE FROM history_gap WHERE consumer = ? AND kind = 'dropped' AND messages = ?", values }
    }

    fn statement(&self, sql: &'static str, consumer: u64, kind: GapKind) -> Statement {
        let mut values = kind.row_key(consumer);
        values.extend([self.messages.cast_signed(), *self.arrivals.start(), *self.arrivals.end()].map(Value::Int));
        values.push(Value::Text(self.records.to_json()));
        Statement { sql, values }
    }
}

/// Turns the consumer's gaps of the kind `Refused` into requested ones.
pub(crate) fn request_refused_statement(consumer: u64) -> Statement {
    let sql = "UPDATE history_gap SET kind = 'requested',
                 part = part + 1 + (SELECT ifnull(max(part), 0) FROM history_gap WHERE consumer = ?1 AND kind = 'requested')
               WHERE consumer = ?1 AND kind = 'refused'";
    Statement { sql, values: vec![Value::Int(consumer.cast_signed())] }
}
