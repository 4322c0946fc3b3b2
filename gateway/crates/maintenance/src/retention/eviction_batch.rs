//! Selects the oldest data of several tables, and deletes it in one commit to free space.
//!
//! A chunk is as old as its newest measurement, and is only deleted whole. Rewriting it would free next to nothing.

use rusqlite::{Connection, ToSql, params};
use tidegate_core::App;
use tidegate_core::device_data::table_mapping::id_list;
use tidegate_core::history::lock::HistoryLock;
use tidegate_core::history::removal::RemovalScope;
use tidegate_core::metrics::OBJECTS_EVICTED;
use tidegate_core::retention_period::{RetainedKind, YieldingHistory};
use tidegate_engine::writer::{BackgroundJobError, Change};
use tidegate_store::{Statement, StoreError, Value};

use super::last_eviction::record_eviction;

/// Limit on the rows and chunks deleted per commit.
const MAX_ITEMS: u32 = 1000;
/// Limit on the bytes deleted per commit. The last item may exceed it.
const MAX_BYTES: u64 = 4 << 20;
/// The small columns of a typical row or chunk, and its index entries.
pub(super) const ITEM_OVERHEAD_BYTES: u64 = 150;

#[derive(Clone, Copy, PartialEq, Eq)]
enum EvictedTable {
    Measurement,
    Chunk,
    Event,
    Alarm,
    ValueChange,
}

impl EvictedTable {
    fn is_part_of(self, history: &YieldingHistory) -> bool {
        match self {
            Self::Event => history.kinds.contains(&RetainedKind::Events),
            Self::Alarm => history.kinds.contains(&RetainedKind::ClearedAlarms),
            Self::Measurement | Self::Chunk | Self::ValueChange => true,
        }
    }
}

/// For each table, a query for the fields of its `?1` oldest [`EvictedItem`]s.
type ItemQueries = &'static [(EvictedTable, &'static str)];

/// These also take the first id, and the two fields of a [`HistoryOwner`]. They return the items of all owners, which
/// bounds the work, and a fifth column that says whether the item is that owner's.
const BY_ARRIVAL: ItemQueries = &[
    (
        EvictedTable::Measurement,
        "SELECT id, id, length(body), EXISTS (SELECT 1 FROM measurement_unsealed WHERE id = measurement.id),
                tenant = ?3 AND (source IN (SELECT device FROM influx_series)) = ?4
         FROM measurement WHERE id >= ?2 ORDER BY id LIMIT ?1",
    ),
    (
        EvictedTable::Chunk,
        "SELECT id, max_id, length(summary) + length(data), count,
                tenant = ?3 AND (source IN (SELECT device FROM influx_series)) = ?4
         FROM measurement_chunk
         WHERE id IN (SELECT id FROM chunk_span CROSS JOIN measurement_chunk ON id_span = span AND min_id >= ?2 - span
                      WHERE max_id >= ?2 ORDER BY max_id LIMIT ?1)",
    ),
    (
        EvictedTable::Event,
        "SELECT id, id, length(body) + ifnull((SELECT length FROM binary WHERE owner = event.id), 0), 1,
                tenant = ?3 AND (source IN (SELECT device FROM influx_series)) = ?4
         FROM event WHERE id >= ?2 ORDER BY id LIMIT ?1",
    ),
    (
        EvictedTable::ValueChange,
        "SELECT id, id, length(name) + length(json), 1,
                tenant = ?3 AND (source IN (SELECT device FROM influx_series)) = ?4
         FROM value_change WHERE id >= ?2 ORDER BY id LIMIT ?1",
    ),
];

/// Like [`BY_TIME`], for the tenant's bulk series.
const BULK_BY_TIME: ItemQueries = &[
    (
        EvictedTable::Measurement,
        "WITH series AS (SELECT device FROM influx_series WHERE tenant = ?2)
         SELECT id, time, length(body), 1 FROM measurement WHERE id IN (
           SELECT id FROM (SELECT id, time FROM series CROSS JOIN measurement_by_source ON source = device
                           UNION ALL SELECT id, time FROM measurement_recent WHERE source IN series
                           UNION ALL SELECT id, time FROM measurement_unindexed WHERE source IN series)
           WHERE time >= ?3 AND time < ?4 ORDER BY time LIMIT ?1)",
    ),
    (
        EvictedTable::Chunk,
        "SELECT id, last_time, length(summary) + length(data), count FROM measurement_chunk
         WHERE first_time >= ?3 AND id IN (
           SELECT id FROM influx_series CROSS JOIN measurement_chunk ON source = device
           WHERE influx_series.tenant = ?2 AND last_time >= ?3 AND last_time < ?4 ORDER BY last_time LIMIT ?1)",
    ),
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
    (
        EvictedTable::Event,
        "SELECT id, time, length(body) + ifnull((SELECT length FROM binary WHERE owner = event.id), 0), 1 FROM event
         WHERE tenant = ?2 AND time >= ?3 AND time < ?4 ORDER BY time LIMIT ?1",
    ),
    (
        EvictedTable::Alarm,
        "SELECT id, time, length(body), 1 FROM alarm
         WHERE tenant = ?2 AND time >= ?3 AND time < ?4 AND status = 'CLEARED' ORDER BY time LIMIT ?1",
    ),
];

/// These also take a list of devices and a time range. Unsealed measurements are left for sealing to shrink. The sizes
/// include `?5` of overhead, because the caller does not measure again between batches.
const BY_DEVICE: ItemQueries = &[
    (
        EvictedTable::Alarm,
        "SELECT id, time, length(body) + ?5, 1 FROM alarm
         WHERE source IN (SELECT value FROM json_each(?2)) AND time >= ?3 AND time < ?4 AND status = 'CLEARED'
         ORDER BY time LIMIT ?1",
    ),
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

/// A part of the history that gives way as a whole.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HistoryOwner {
    pub(crate) tenant: String,
    /// Whether it is the tenant's series from InfluxDB's API, or all its other history.
    pub(crate) is_bulk: bool,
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
    /// Whether it belongs to another owner than the one that gives way.
    is_foreign: bool,
}

/// What `delete-oldest` gives up.
pub fn all_history() -> YieldingHistory {
    YieldingHistory { ranges: std::iter::once(i64::MIN..i64::MAX).collect(), kinds: vec![RetainedKind::Events] }
}

/// Merges the results of the `queries` for the tables of `history`, oldest first.
fn read_oldest(
    database: &Connection,
    queries: ItemQueries,
    history: &YieldingHistory,
    values: &[&dyn ToSql],
) -> Result<Vec<EvictedItem>, StoreError> {
    const OWNER_COLUMN: usize = 4;
    let mut items = Vec::new();
    for &(table, sql) in queries.iter().filter(|(table, _)| table.is_part_of(history)) {
        let mut query = database.prepare_cached(sql)?;
        let has_owner_column = query.column_count() > OWNER_COLUMN;
        let mut rows = query.query(values)?;
        while let Some(row) = rows.next()? {
            let unsigned = |column: usize| row.get(column).map(i64::cast_unsigned);
            items.push(EvictedItem {
                table,
                id: unsigned(0)?,
                order: row.get(1)?,
                bytes: unsigned(2)?,
                objects: unsigned(3)?,
                is_foreign: has_owner_column && !row.get::<_, bool>(OWNER_COLUMN)?,
            });
        }
    }
    items.sort_by_key(|item| item.order);
    items.truncate(MAX_ITEMS as usize);
    Ok(items)
}

/// What one commit deletes. Select and delete it under the same history lock.
#[derive(Default)]
pub struct EvictionBatch(Vec<EvictedItem>);

impl EvictionBatch {
    /// Just enough of an owner's measurements, value changes and events to free `bytes`, in the order of their arrival
    /// from `from_id` on. The batch is empty if the next items all belong to others.
    ///
    /// Also returns the id at which to continue, or `None` if the owner has nothing from `from_id` on.
    pub(super) fn by_arrival(
        database: &Connection,
        owner: &HistoryOwner,
        from_id: i64,
        bytes: u64,
    ) -> Result<(Self, Option<i64>), StoreError> {
        let values = params![MAX_ITEMS, from_id, owner.tenant, owner.is_bulk];
        let mut items = read_oldest(database, BY_ARRIVAL, &all_history(), values)?;
        let last_read_id = items.get(MAX_ITEMS as usize - 1).map(|item| item.order);
        items.retain(|item| !item.is_foreign);
        let batch = Self::limited_to(items, bytes);
        let next_id = batch.0.last().map(|item| item.order).or(last_read_id);
        Ok((batch, next_id))
    }

    /// Just enough of a tenant's oldest `history` to free `bytes`. Its bulk series go first.
    pub(super) fn by_time(
        database: &Connection,
        tenant: &str,
        history: &YieldingHistory,
        bytes: u64,
    ) -> Result<Self, StoreError> {
        for queries in [BULK_BY_TIME, BY_TIME] {
            for range in &history.ranges {
                let items =
                    read_oldest(database, queries, history, params![MAX_ITEMS, tenant, range.start, range.end])?;
                if !items.is_empty() {
                    return Ok(Self::limited_to(items, bytes));
                }
            }
        }
        Ok(Self::default())
    }

    /// Whether [`Self::by_time`] would find anything.
    pub(super) fn exists_within(
        database: &Connection,
        tenant: &str,
        history: &YieldingHistory,
    ) -> Result<bool, StoreError> {
        for range in &history.ranges {
            if !read_oldest(database, BY_TIME, history, params![1, tenant, range.start, range.end])?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Just enough of the oldest history of some devices to free `bytes`, from the first of `histories` that has any.
    pub fn by_device(
        database: &Connection,
        devices: &[u64],
        histories: &[YieldingHistory],
        bytes: u64,
    ) -> Result<Self, StoreError> {
        let overhead = ITEM_OVERHEAD_BYTES.cast_signed();
        for history in histories {
            for range in &history.ranges {
                let values = params![MAX_ITEMS, id_list(devices), range.start, range.end, overhead];
                let items = read_oldest(database, BY_DEVICE, history, values)?;
                if !items.is_empty() {
                    return Ok(Self::limited_to(items, bytes));
                }
            }
        }
        Ok(Self::default())
    }

    fn limited_to(mut items: Vec<EvictedItem>, bytes: u64) -> Self {
        let mut total = 0;
        items.retain(|item| {
            let is_needed = total < bytes.min(MAX_BYTES);
            total += item.bytes;
            is_needed
        });
        Self(items)
    }

    /// Whether there is nothing to delete.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The estimated space that deleting the batch frees.
    pub fn bytes(&self) -> u64 {
        self.0.iter().map(|item| item.bytes).sum()
    }

    fn ids(&self, table: EvictedTable) -> Vec<u64> {
        self.0.iter().filter(|item| item.table == table).map(|item| item.id).collect()
    }

    /// Deletes the batch. The caller has held the history lock since it was read.
    pub async fn delete(&self, app: &App, lock: &HistoryLock) -> Result<(), BackgroundJobError> {
        let mut statements = Vec::new();
        for (table, sql) in [
            (EvictedTable::Measurement, "DELETE FROM measurement WHERE id IN (SELECT value FROM json_each(?))"),
            (EvictedTable::Event, "DELETE FROM event WHERE id IN (SELECT value FROM json_each(?))"),
            // A client may have opened it again.
            (
                EvictedTable::Alarm,
                "DELETE FROM alarm WHERE status = 'CLEARED' AND id IN (SELECT value FROM json_each(?))",
            ),
            (EvictedTable::ValueChange, "DELETE FROM value_change WHERE id IN (SELECT value FROM json_each(?))"),
        ] {
            statements.push(Statement { sql, values: vec![Value::Text(id_list(&self.ids(table)))] });
        }
        for id in self.ids(EvictedTable::Chunk) {
            statements.extend(lock.remove_from_chunk(id.cast_signed(), RemovalScope::All).await?.statements);
        }
        lock.commit(Change::deleting_rows(statements)).await?;
        OBJECTS_EVICTED.increment(self.0.iter().map(|item| item.objects).sum());
        record_eviction(app);
        Ok(())
    }
}
