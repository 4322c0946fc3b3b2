//! Reads queued messages, and their lists of receivers, back from the disk.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use prost::Message;
use sqlx::sqlite::SqliteRow;
use sqlx::{Row as _, SqlitePool};
use tidegate_base::fast_hash::FastHashMap;
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_store::StoreError;

use super::encoding::{EncodedReceivers, ReceiverList, ReceiverRecord, ReceiverSession, row_disk_bytes};
use crate::commit::released_rows::{RowSize, RowSummary};
use crate::queue::{Span, SpanRow};
use crate::topics::subscriptions::SessionId;

/// Reading this many rows of other sessions costs about as much as a query that skips them.
const QUERY_COST_ROWS: u32 = 16;
const MAX_SPAN_QUERY_ROWS: u32 = 256;
/// A step of a sweep ends after about this many bytes of pages, because commits wait for it.
const SWEEP_STEP_BYTES: usize = 512 << 10;
/// What a step counts for a query, and at least for a row.
const SWEEP_QUERY_BYTES: usize = 8 << 10;
const SWEEP_ROW_BYTES: usize = 256;
/// A sweep does not read the overflow pages of a message.
const SWEEP_MESSAGE_BYTES: usize = 4 << 10;

/// A damaged value must not keep the gateway from starting, or a queue from being sent.
pub(super) fn decode<T: Message + Default>(bytes: &[u8], column: &str) -> Option<T> {
    T::decode(bytes).inspect_err(|error| tracing::error!(%error, column, "ignoring a damaged value")).ok()
}

/// The columns `id, time, receivers, length(message)` of `mqtt_message`.
pub(super) struct RowHeader<'a> {
    pub(super) id: i64,
    pub(super) time_ms: i64,
    pub(super) receivers: &'a [u8],
    message_length: u32,
}

impl<'a> RowHeader<'a> {
    pub(super) fn parse(row: &'a SqliteRow) -> Result<Self, sqlx::Error> {
        Ok(Self {
            id: row.try_get(0)?,
            time_ms: row.try_get(1)?,
            receivers: row.try_get(2)?,
            message_length: row.try_get(3)?,
        })
    }

    pub(super) fn disk_bytes(&self) -> u32 {
        row_disk_bytes(self.receivers.len() + self.message_length as usize)
    }

    /// `message_bytes` is the field of the list of receivers.
    pub(super) fn summary(&self, message_bytes: u64, receiver_count: usize) -> RowSummary {
        RowSummary {
            id: self.id,
            time_ms: self.time_ms,
            // A damaged size must not overflow the sums of a queue.
            message_bytes: message_bytes.min(self.message_length.into()) as u32,
            disk_bytes: self.disk_bytes(),
            receiver_count: receiver_count as u32,
        }
    }

    /// Returns the record that starts with `prefix`, if there is one.
    fn find_receiver(&self, prefix: &[u8]) -> Option<(RowSummary, ReceiverRecord)> {
        let mut records = EncodedReceivers(self.receivers);
        let mut count = 0;
        let mut found = None;
        for record in records.by_ref() {
            count += 1;
            if record.starts_with(prefix) {
                found = Some(record);
            }
        }
        let record = decode(found?, "mqtt_message.receivers")?;
        let other_fields: ReceiverList = decode(records.0, "mqtt_message.receivers")?;
        Some((self.summary(other_fields.message_bytes, count), record))
    }
}

/// Finds a session's rows in a span, in the order of their ids.
pub(crate) async fn read_span(store: &SqlitePool, session: SessionId, span: Span) -> Result<Vec<SpanRow>, StoreError> {
    let linked = find_rows(store, session, span, true).await?;
    if linked.len() == span.count as usize {
        return Ok(linked);
    }
    // The gap of a held message also skips the live messages that were published during its commit.
    find_rows(store, session, span, false).await
}

/// Searches a span backwards from its end.
async fn find_rows(
    store: &SqlitePool,
    session: SessionId,
    span: Span,
    follows_gaps: bool,
) -> Result<Vec<SpanRow>, StoreError> {
    const SQL: &str = "SELECT id, time, receivers, length(message) FROM mqtt_message WHERE id BETWEEN ? AND ? ORDER BY id DESC LIMIT ?";
    let prefix = ReceiverRecord::prefix_of(session.0);
    let mut found = Vec::new();
    // The highest id that may be the next row.
    let mut next_id = span.last_id;
    let mut limit = QUERY_COST_ROWS;
    while next_id >= span.first_id && found.len() < span.count as usize {
        let mut rows = sqlx::query(SQL).bind(span.first_id).bind(next_id).bind(limit).fetch(store);
        let found_before = found.len();
        let mut lowest_read = None;
        while let Some(row) = rows.try_next().await? {
            let header = RowHeader::parse(&row)?;
            lowest_read = Some(header.id);
            if header.id > next_id {
                continue;
            }
            next_id = header.id - 1;
            if let Some((summary, record)) = header.find_receiver(&prefix) {
                if follows_gaps {
                    next_id -= i64::from(record.gap);
                }
                found.push((summary, record.into_options()));
            }
        }
        let Some(lowest_read) = lowest_read else { break };
        // A large gap may be only unused ids. Reading at least two rows shows whether others lie in between.
        let has_other_rows = found.len() - found_before < limit as usize;
        let is_sparse = has_other_rows && lowest_read - next_id > i64::from(QUERY_COST_ROWS);
        limit = if is_sparse { 2 } else { (4 * limit).min(MAX_SPAN_QUERY_ROWS) };
    }
    found.reverse();
    Ok(found)
}

/// Reads messages by id. A missing or damaged one is `None`.
pub(crate) async fn read_messages(
    store: &SqlitePool,
    ids: &[i64],
) -> Result<FastHashMap<i64, Option<Arc<ApplicationMessage>>>, StoreError> {
    let mut messages: FastHashMap<_, _> = ids.iter().map(|id| (*id, None)).collect();
    let query = sqlx::query("SELECT id, message FROM mqtt_message WHERE id IN (SELECT value FROM json_each(?))");
    for row in query.bind(serde_json::Value::from(ids).to_string()).fetch_all(store).await? {
        messages.insert(row.try_get(0)?, decode(row.try_get(1)?, "mqtt_message.message").map(Arc::new));
    }
    Ok(messages)
}

/// One step of a sweep: appends the first rows in `ranges` to `found`, each with its receivers, and removes the ids
/// that it has passed.
pub(crate) async fn read_receivers(
    store: &SqlitePool,
    ranges: &mut VecDeque<RangeInclusive<i64>>,
    found: &mut Vec<(RowSize, Vec<SessionId>)>,
) -> Result<(), StoreError> {
    const SQL: &str =
        "SELECT id, time, receivers, length(message) FROM mqtt_message WHERE id BETWEEN ? AND ? ORDER BY id";
    let mut bytes = 0;
    while bytes < SWEEP_STEP_BYTES
        && let Some(range) = ranges.front_mut()
    {
        bytes += SWEEP_QUERY_BYTES;
        let mut rows = sqlx::query(SQL).bind(*range.start()).bind(*range.end()).fetch(store);
        while let Some(row) = rows.try_next().await? {
            let header = RowHeader::parse(&row)?;
            let records = EncodedReceivers(header.receivers).filter_map(|record| ReceiverSession::decode(record).ok());
            found.push(((header.id, header.disk_bytes()), records.map(|record| SessionId(record.session)).collect()));
            bytes +=
                header.receivers.len() + (header.message_length as usize).clamp(SWEEP_ROW_BYTES, SWEEP_MESSAGE_BYTES);
            if bytes >= SWEEP_STEP_BYTES && header.id < *range.end() {
                *range = header.id + 1..=*range.end();
                return Ok(());
            }
        }
        ranges.pop_front();
    }
    Ok(())
}
