//! The rows of one commit, and the SQL that writes them.
//!
//! Every write declares its `WriteEffect`. The default is `Grows`, so a forgotten declaration cannot bypass a limit.

use std::sync::Arc;

use bytes::Bytes;
use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, ToSql, params_from_iter};
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::RecordRef;
use tidegate_base::typed_measurement::TypedMeasurement;

use super::bulk_insert::{BulkInsert, execute_each};
use crate::PAGE_BYTES;
use crate::measurements::{index, series};

/// Allowance for the scattered pages of indexes and other tables that a transaction changes.
const INDEX_OVERHEAD_BYTES: u64 = 256 << 10;
/// The same allowance for a transaction that moves rows between tables.
const MOVE_OVERHEAD_BYTES: u64 = 8 << 20;
/// Measurements of this total size add about one page to their table.
const SMALL_APPEND_BYTES: usize = 4 << 10;

static INSERT_MEASUREMENTS: BulkInsert<6> =
    BulkInsert::new("measurement", ["id", "tenant", "source", "type", "time", "body"]);
static INSERT_MESSAGES: BulkInsert<9> =
    BulkInsert::new("msg", ["id", "topic", "slot", "ts", "body", "held", "record", "record_time", "record_span"]);

/// A value bound to a [`Statement`].
#[derive(Clone, Debug)]
pub enum Value {
    /// NULL.
    Null,
    /// An integer.
    Int(i64),
    /// A string.
    Text(String),
    /// A blob.
    Blob(Bytes),
}

/// An arbitrary SQL statement, for changes too rare to have their own field in [`Transaction`].
#[derive(Clone, Debug)]
pub struct Statement {
    /// One statement with a bare `?` for each value.
    pub sql: &'static str,
    /// The values to bind, in order.
    pub values: Vec<Value>,
}

impl Statement {
    /// Total size of the bound strings and blobs.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.lengths().sum()
    }

    /// Upper bound of the disk space needed, whether the values form one row or one row each.
    fn max_disk_bytes(&self) -> u64 {
        max_row_bytes(self.bytes()).max(self.lengths().map(max_row_bytes).sum())
    }

    fn lengths(&self) -> impl Iterator<Item = usize> {
        self.values.iter().filter_map(|value| match value {
            Value::Null | Value::Int(_) => None,
            Value::Text(text) => Some(text.len()),
            Value::Blob(blob) => Some(blob.len()),
        })
    }
}

/// A row of `measurement` or `event`.
#[derive(Clone, Debug)]
pub struct ObjectRow {
    /// Object id.
    pub id: u64,
    /// The owning tenant.
    pub tenant: tidegate_base::message::Tenant,
    /// Id of the source managed object.
    pub source: u64,
    /// The `type` field.
    pub kind: Box<str>,
    /// The `time` field, in ms since the epoch.
    pub time_ms: i64,
    /// The time by the gateway's clock from which a measurement's numbers are current. `None` for a forecast.
    pub current_ms: Option<i64>,
    /// Creation time in ms since the epoch. Not stored for measurements.
    pub created_ms: i64,
    /// The JSON fields on one line, without the enclosing braces.
    pub body: Bytes,
    /// A hash of a measurement's series names, or 0 if there are none.
    pub series: u64,
    /// The body's typed form, which saves the live feed from parsing it.
    pub typed: Option<Arc<TypedMeasurement>>,
}

/// A row of `msg`.
#[derive(Clone, Debug)]
pub struct MessageRow {
    /// Message id.
    pub id: u64,
    /// Row id of its topic.
    pub topic: i64,
    /// The hash slot of the message's source, which decides the client of a shared consumer that gets it.
    pub slot: u16,
    /// The frame, without the parts that are added on delivery.
    pub body: Bytes,
    /// For a held message, the data needed to evaluate it later.
    pub held: Option<String>,
    /// Set if history can give the message back.
    pub record: Option<MessageRecord>,
}

/// The part of history that a message stands for; see `tidegate_engine::backlog::HistoryGap`.
#[derive(Clone, Copy, Debug)]
pub struct MessageRecord {
    /// What the message was made from.
    pub record: RecordRef,
    /// The number of earlier ids that it covers. `None` if the previous message has the same record.
    pub span: Option<u64>,
}

/// A consumer's position in its topic; see `tidegate_engine::consumer::Cursor`.
#[derive(Clone, Debug, Default)]
pub struct CursorRow {
    /// Row id of the consumer.
    pub consumer: i64,
    /// All ids below this one are acknowledged, except for `holes` and `lagging`.
    pub hi: u64,
    /// The unacknowledged ids below `hi`.
    pub holes: Vec<u64>,
    /// For each slot that has fallen behind, the id from which none of its messages is acknowledged.
    pub lagging: FastHashMap<u16, u64>,
    /// Time of the last acknowledgement in ms since the epoch. `None` keeps the stored value.
    pub acknowledged_ms: Option<i64>,
}

/// How a write affects the size of the store, as declared by the caller. A group commit has the greatest effect of its
/// writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteEffect {
    /// Records progress, such as a cursor or a counter, on which later deletions depend. Allowed in a full store.
    Bookkeeping,
    /// Deletes data. Allowed in a full store, whose reserve absorbs small additions such as a notification.
    Frees,
    /// Adds data, so it is refused in a full store.
    #[default]
    Grows,
}

/// The rows of one commit.
#[derive(Clone, Debug, Default)]
pub struct Transaction {
    /// Decides whether the limits of the store apply.
    pub effect: WriteEffect,
    /// No client gets an acknowledgement for these rows, so the degraded mode may commit them to memory.
    pub may_stay_in_memory: bool,
    /// How far a write that a full store allows may exceed the usual reserve.
    pub extra_reserve_bytes: u64,
    /// The statements invalidate rows of `measurement_series`, so the writer must forget which series it has recorded.
    pub invalidates_series: bool,
    /// The statements seal or delete measurements, so their current numbers must be saved first.
    pub changes_history: bool,
    /// When the messages were admitted, in ms since the epoch.
    pub now_ms: i64,
    /// Statements to run in order, before the rows below are written.
    pub statements: Vec<Statement>,
    /// The statements move rows between tables, which changes many more pages than their values suggest.
    pub moves_rows: bool,
    /// New measurements.
    pub measurements: Vec<ObjectRow>,
    /// New events.
    pub events: Vec<ObjectRow>,
    /// New messages.
    pub messages: Vec<MessageRow>,
    /// Updated cursors.
    pub cursors: Vec<CursorRow>,
    /// Ids of messages to delete, because no consumer needs them any more.
    pub freed: Vec<u64>,
}

impl Transaction {
    /// Whether there is nothing to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.is_backlog_only() && self.messages.is_empty() && self.cursors.is_empty() && self.freed.is_empty()
    }

    /// Whether the transaction changes only messages and cursors.
    fn is_backlog_only(&self) -> bool {
        self.statements.is_empty() && self.measurements.is_empty() && self.events.is_empty()
    }

    /// Whether it changes only messages, cursors and the last pages of the measurements.
    pub(crate) fn rewrites_same_pages(&self) -> bool {
        let appended_bytes: usize = self.measurements.iter().map(|row| row.body.len()).sum();
        self.statements.is_empty() && self.events.is_empty() && appended_bytes <= SMALL_APPEND_BYTES
    }

    /// Whether a successful commit shows that a full store has space again, because it either freed or needed some.
    #[must_use]
    pub fn proves_free_space(&self) -> bool {
        !self.freed.is_empty() || self.effect != WriteEffect::Bookkeeping
    }

    /// Upper bound of the disk space needed, including index changes.
    pub(crate) fn max_disk_bytes(&self) -> u64 {
        self.row_bytes() + if self.moves_rows { MOVE_OVERHEAD_BYTES } else { INDEX_OVERHEAD_BYTES }
    }

    /// An upper bound on the disk space of the new rows, without their indexes.
    #[must_use]
    pub fn row_bytes(&self) -> u64 {
        let objects = self.measurements.iter().chain(&self.events).map(|row| row.body.len());
        let rows = objects.chain(self.messages.iter().map(|row| row.body.len()));
        rows.map(max_row_bytes).chain(self.statements.iter().map(Statement::max_disk_bytes)).sum()
    }

    /// Executes the transaction from BEGIN to COMMIT, with cached prepared statements. After an error, it may still be
    /// open.
    ///
    /// `new_series` lists the measurements whose series may be new for their source. With `must_index`, all unindexed
    /// measurements are indexed. `extra` runs after the other statements.
    pub(crate) fn run(
        &self,
        connection: &Connection,
        new_series: &[u64],
        must_index: bool,
        extra: &[Statement],
    ) -> rusqlite::Result<()> {
        connection.prepare_cached("BEGIN IMMEDIATE")?.execute([])?;
        // Delete first, so that a full store has space for the inserts.
        let runs = self.freed.chunk_by(|id, next| id + 1 == *next);
        let ranges = runs.map(|run| (run[0].cast_signed(), run[run.len() - 1].cast_signed()));
        execute_each(connection, "DELETE FROM msg WHERE id BETWEEN ? AND ?", ranges)?;
        let groups = self.statements.chunk_by(|statement, next| statement.sql == next.sql);
        for group in groups.chain(extra.iter().map(std::slice::from_ref)) {
            execute_each(connection, group[0].sql, group.iter().map(|statement| params_from_iter(&statement.values)))?;
        }
        INSERT_MEASUREMENTS.run(connection, &sorted_by_id(&self.measurements), |row| {
            [
                ValueRef::Integer(row.id.cast_signed()),
                ValueRef::from(row.tenant.as_str()),
                ValueRef::Integer(row.source.cast_signed()),
                ValueRef::from(&*row.kind),
                ValueRef::Integer(row.time_ms),
                ValueRef::Blob(&row.body),
            ]
        })?;
        if must_index {
            for sql in index::INDEX_NEW {
                connection.prepare_cached(sql)?.execute([])?;
            }
        }
        series::add(connection, new_series)?;
        execute_each(
            connection,
            "INSERT INTO event(id, tenant, source, type, time, body, created, updated)
             VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?7)",
            sorted_by_id(&self.events).into_iter().map(|row| {
                let (id, source) = (row.id.cast_signed(), row.source.cast_signed());
                (id, row.tenant.as_str(), source, &row.kind, row.time_ms, &*row.body, row.created_ms)
            }),
        )?;
        let optional = |number: Option<i64>| number.map_or(ValueRef::Null, ValueRef::Integer);
        INSERT_MESSAGES.run(connection, &self.messages, |row| {
            [
                ValueRef::Integer(row.id.cast_signed()),
                ValueRef::Integer(row.topic),
                ValueRef::Integer(row.slot.into()),
                ValueRef::Integer(self.now_ms),
                ValueRef::Blob(&row.body),
                row.held.as_deref().map_or(ValueRef::Null, ValueRef::from),
                optional(row.record.map(|stored| stored.record.id.cast_signed())),
                optional(row.record.map(|stored| stored.record.time_ms)),
                optional(row.record.and_then(|stored| stored.span).map(u64::cast_signed)),
            ]
        })?;
        execute_each(
            connection,
            "UPDATE cursor SET hi = ?, holes = ?, lagging = ?, settled = coalesce(?, settled) WHERE consumer = ?",
            self.cursors.iter().map(|CursorRow { consumer, hi, holes, lagging, acknowledged_ms }| {
                let holes = serde_json::to_string(holes).expect("invariant: numbers always serialize");
                let lagging = (!lagging.is_empty()).then(|| serde_json::json!(lagging).to_string());
                (hi.cast_signed(), holes, lagging, acknowledged_ms, consumer)
            }),
        )?;
        connection.prepare_cached("COMMIT")?.execute([]).map(drop)
    }
}

/// Concurrent requests arrive out of id order, and inserting a row before the last one may split a page.
fn sorted_by_id(rows: &[ObjectRow]) -> Vec<&ObjectRow> {
    let mut rows: Vec<&ObjectRow> = rows.iter().collect();
    rows.sort_unstable_by_key(|row| row.id);
    rows
}

/// Upper bound of the disk space for one row. Small rows fill their pages at least half, and large ones fill all but
/// their last page. The constant covers two index entries.
fn max_row_bytes(bytes: usize) -> u64 {
    let bytes = bytes as u64 + 200;
    if bytes < PAGE_BYTES { 2 * bytes } else { bytes + bytes / 64 + 2 * PAGE_BYTES }
}

impl ToSql for Value {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(ToSqlOutput::Borrowed(match self {
            Self::Null => ValueRef::Null,
            Self::Int(number) => ValueRef::Integer(*number),
            Self::Text(text) => ValueRef::Text(text.as_bytes()),
            Self::Blob(blob) => ValueRef::Blob(blob),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_in_one_statement_may_take_a_page_each() {
        let over_half_a_page = Value::Blob(vec![0; 2_100].into());
        assert!(Statement { sql: "", values: vec![over_half_a_page; 16] }.max_disk_bytes() >= 16 * PAGE_BYTES);
    }
}
