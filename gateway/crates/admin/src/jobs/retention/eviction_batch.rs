//! Selects the oldest data of several tables, and deletes it in one commit to free space.
//!
//! A chunk is as old as its newest measurement, and is only deleted whole. Rewriting it would free next to nothing.

use std::ops::Range;

use rusqlite::{Connection, ToSql, params};
use tidegate_base::telemetry::counters;
use tidegate_core::device_data::table_mapping::id_list;
use tidegate_core::history::lock::HistoryLock;
use tidegate_core::history::removal::RemovalScope;
use tidegate_engine::writer::{BackgroundJobError, Change};
use tidegate_store::{Statement, StoreError, Value};

/// Limit on the rows and chunks deleted per commit.
const MAX_ITEMS: u32 = 1000;
/// Limit on the bytes deleted per commit. The last item may exceed it.
const MAX_BYTES: u64 = 4 << 20;
/// The small columns of a typical row or chunk, and its index entries.
const ITEM_OVERHEAD_BYTES: u64 = 150;

#[derive(Clone, Copy, PartialEq, Eq)]
enum EvictedTable {
    Measurement,
    Chunk,
    Event,
    ValueChange,
}

/// For each table, a query for the fields of its `?1` oldest [`EvictedItem`]s.
type ItemQueries = &'static [(EvictedTable, &'static str)];

const BY_ARRIVAL: ItemQueries = &[
    (
        EvictedTable::Measurement,
        "SELECT id, id, length(body), EXISTS (SELECT 1 FROM measurement_unsealed WHERE id = measurement.id)
         FROM measurement ORDER BY id LIMIT ?1",
    ),
    (
        EvictedTable::Chunk,
        "SELECT id, max_id, length(summary) + length(data), count FROM chunk_span CROSS JOIN measurement_chunk
           ON id IN (SELECT id FROM measurement_chunk WHERE id_span = span ORDER BY min_id LIMIT ?1)
         ORDER BY max_id LIMIT ?1",
    ),
    (
        EvictedTable::Event,
        "SELECT id, id, length(body) + ifnull((SELECT length FROM binary WHERE owner = event.id), 0), 1
         FROM event ORDER BY id LIMIT ?1",
    ),
    (EvictedTable::ValueChange, "SELECT id, id, length(name) + length(json), 1 FROM value_change ORDER BY id LIMIT ?1"),
];

/// These also take a tenant and a time range.
const BY_TIME: ItemQueries = &[
    (
        EvictedTable::Measurement,
        "SELECT entry.id, entry.time, length(body), EXISTS (SELECT 1 FROM measurement_unsealed WHERE id = entry.id)
         FROM (SELECT id, time FROM measurement_of_tenant WHERE tenant = ?2 AND time >= ?3 AND time < ?4
               ORDER BY time LIMIT ?1) AS entry
         CROSS JOIN measurement ON measurement.id = entry.id",
    ),
    (
        EvictedTable::Chunk,
        "SELECT id, last_time, length(summary) + length(data), count
         FROM measurement_chunk INDEXED BY measurement_chunk_by_end
         WHERE tenant = ?2 AND first_time >= ?3 AND last_time < ?4 ORDER BY last_time LIMIT ?1",
    ),
    (
        EvictedTable::ValueChange,
        "SELECT id, time, length(name) + length(json), 1 FROM value_change
         WHERE tenant = ?2 AND time >= ?3 AND time < ?4 ORDER BY time LIMIT ?1",
    ),
];

/// These also take a list of devices and a time range. Unsealed measurements are left for sealing to shrink. The sizes
/// include `?5` of overhead, because the caller does not measure again between batches.
const BY_DEVICE: ItemQueries = &[
    (
        EvictedTable::Event,
        "SELECT id, time, length(body) + ?5, 1 FROM event
         WHERE source IN (SELECT value FROM json_each(?2)) AND time >= ?3 AND time < ?4 ORDER BY time LIMIT ?1",
    ),
    (
        EvictedTable::Chunk,
        "SELECT id, last_time, length(summary) + length(data) + ?5, count FROM measurement_chunk
         WHERE source IN (SELECT value FROM json_each(?2)) AND first_time >= ?3 AND last_time < ?4
         ORDER BY last_time LIMIT ?1",
    ),
    (
        EvictedTable::ValueChange,
        "SELECT id, time, length(name) + length(json) + ?5, 1 FROM value_change
         WHERE source IN (SELECT value FROM json_each(?2)) AND time >= ?3 AND time < ?4 ORDER BY time LIMIT ?1",
    ),
];

/// Estimates what deleting all measurements, value changes and events would free. Stops counting at `enough_bytes`.
pub(crate) fn evictable_bytes(database: &Connection, enough_bytes: u64) -> Result<u64, StoreError> {
    let sql = "SELECT length(summary) + length(data) FROM measurement_chunk
               UNION ALL SELECT length(body) FROM measurement
               UNION ALL SELECT length(body) + ifnull((SELECT length FROM binary WHERE owner = event.id), 0) FROM event
               UNION ALL SELECT length(name) + length(json) FROM value_change";
    let mut query = database.prepare_cached(sql)?;
    let mut rows = query.query([])?;
    let mut total = 0;
    while total < enough_bytes
        && let Some(row) = rows.next()?
    {
        total += row.get::<_, i64>(0)?.unsigned_abs() + ITEM_OVERHEAD_BYTES;
    }
    Ok(total)
}

/// A row or a chunk.
struct EvictedItem {
    table: EvictedTable,
    id: u64,
    /// An id or a time. Lower is older.
    order: i64,
    bytes: u64,
    /// The number of objects that are lost with it. A superseded row has none, because its chunk counts it.
    objects: u64,
}

/// What one commit deletes. Select and delete it under the same history lock.
#[derive(Default)]
pub(crate) struct EvictionBatch(Vec<EvictedItem>);

impl EvictionBatch {
    /// Just enough of the measurements, value changes and events that arrived first to free `bytes`.
    pub(crate) fn by_arrival(database: &Connection, bytes: u64) -> Result<Self, StoreError> {
        Self::select(database, BY_ARRIVAL, params![MAX_ITEMS], bytes)
    }

    /// Just enough of a tenant's oldest measurements and value changes within `ranges` to free `bytes`.
    pub(super) fn by_time(
        database: &Connection,
        tenant: &str,
        ranges: &[Range<i64>],
        bytes: u64,
    ) -> Result<Self, StoreError> {
        for range in ranges {
            let batch = Self::select(database, BY_TIME, params![MAX_ITEMS, tenant, range.start, range.end], bytes)?;
            if !batch.is_empty() {
                return Ok(batch);
            }
        }
        Ok(Self::default())
    }

    /// Just enough of the oldest history of some devices to free `bytes`. With `old_ranges`, it takes only what the
    /// default retention gives up: measurements and value changes within those times, and no events.
    pub(super) fn by_device(
        database: &Connection,
        devices: &[u64],
        old_ranges: Option<&[Range<i64>]>,
        bytes: u64,
    ) -> Result<Self, StoreError> {
        let select = |queries, Range { start, end }: &Range<i64>| {
            let values = params![MAX_ITEMS, id_list(devices), start, end, ITEM_OVERHEAD_BYTES.cast_signed()];
            Self::select(database, queries, values, bytes)
        };
        let Some(old_ranges) = old_ranges else { return select(BY_DEVICE, &(i64::MIN..i64::MAX)) };
        let without_events = &BY_DEVICE[1..];
        for range in old_ranges {
            let batch = select(without_events, range)?;
            if !batch.is_empty() {
                return Ok(batch);
            }
        }
        Ok(Self::default())
    }

    fn select(
        database: &Connection,
        queries: ItemQueries,
        values: &[&dyn ToSql],
        bytes: u64,
    ) -> Result<Self, StoreError> {
        let mut items = Vec::new();
        for &(table, sql) in queries {
            let mut query = database.prepare_cached(sql)?;
            let mut rows = query.query(values)?;
            while let Some(row) = rows.next()? {
                let unsigned = |column: usize| row.get(column).map(i64::cast_unsigned);
                items.push(EvictedItem {
                    table,
                    id: unsigned(0)?,
                    order: row.get(1)?,
                    bytes: unsigned(2)?,
                    objects: unsigned(3)?,
                });
            }
        }
        items.sort_by_key(|item| item.order);
        items.truncate(MAX_ITEMS as usize);
        let mut total = 0;
        items.retain(|item| {
            let is_needed = total < bytes.min(MAX_BYTES);
            total += item.bytes;
            is_needed
        });
        Ok(Self(items))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(|item| item.bytes).sum()
    }

    fn ids(&self, table: EvictedTable) -> Vec<u64> {
        self.0.iter().filter(|item| item.table == table).map(|item| item.id).collect()
    }

    pub(crate) async fn delete(&self, lock: &HistoryLock) -> Result<(), BackgroundJobError> {
        let mut statements = Vec::new();
        for (table, sql) in [
            (EvictedTable::Measurement, "DELETE FROM measurement WHERE id IN (SELECT value FROM json_each(?))"),
            (EvictedTable::Event, "DELETE FROM event WHERE id IN (SELECT value FROM json_each(?))"),
            (EvictedTable::ValueChange, "DELETE FROM value_change WHERE id IN (SELECT value FROM json_each(?))"),
        ] {
            statements.push(Statement { sql, values: vec![Value::Text(id_list(&self.ids(table)))] });
        }
        for id in self.ids(EvictedTable::Chunk) {
            statements.extend(lock.remove_from_chunk(id.cast_signed(), RemovalScope::All).await?.statements);
        }
        lock.commit(Change::deleting_rows(statements)).await?;
        counters().objects_evicted.increment(self.0.iter().map(|item| item.objects).sum());
        Ok(())
    }
}
