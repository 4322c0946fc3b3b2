//! Estimates the size of the history from indexes, without reading its rows or chunks.

use std::collections::BTreeSet;
use std::ops::Range;

use rusqlite::{Connection, params};
use tidegate_base::time::timestamps::DAY_MS;
use tidegate_core::retention_period::RetainedKind;
use tidegate_store::{StoreError, estimate_table_bytes};

/// The small columns of a chunk, and its entries in five indexes.
const CHUNK_OVERHEAD_BYTES: i64 = 220;
/// A typical change of an on/off or text value, with its entries in two indexes.
const VALUE_CHANGE_BYTES: u64 = 100;
/// Daily sizes are averaged over this time. It has a whole week of sealed days.
const AVERAGING_MS: i64 = 9 * DAY_MS;

/// Lists a table's tenants by skipping through an index that starts with the tenant.
macro_rules! tenants {
    ($table:literal) => {
        concat!(
            "SELECT tenant FROM (WITH RECURSIVE t(tenant) AS (SELECT min(tenant) FROM ",
            $table,
            " UNION ALL SELECT (SELECT min(tenant) FROM ",
            $table,
            " WHERE tenant > t.tenant) FROM t WHERE t.tenant IS NOT NULL)",
            " SELECT tenant FROM t WHERE tenant IS NOT NULL)"
        )
    };
}
pub(super) use tenants;

/// The tenants that have measurements or value changes.
pub(super) const HISTORY_TENANTS: &str = concat!(
    tenants!("measurement_by_tenant"),
    " UNION SELECT tenant FROM measurement_unindexed UNION ",
    tenants!("measurement_chunk"),
    " UNION ",
    tenants!("value_change")
);

pub(crate) fn history_tenants(database: &Connection) -> Result<Vec<String>, StoreError> {
    let mut query = database.prepare_cached(HISTORY_TENANTS)?;
    let tenants = query.query_map([], |row| row.get(0))?;
    Ok(tenants.collect::<Result<_, _>>()?)
}

/// Like [`history_tenants`], with those that have only events or alarms.
pub fn retention_tenants(database: &Connection) -> Result<BTreeSet<String>, StoreError> {
    let mut query = database.prepare_cached(concat!(tenants!("event"), " UNION ", tenants!("alarm")))?;
    let mut tenants: BTreeSet<String> = query.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;
    tenants.extend(history_tenants(database)?);
    Ok(tenants)
}

/// The size of a part of the history.
#[derive(Clone, Copy, Default)]
pub struct HistorySize {
    /// The number of rows or chunks.
    pub count: u64,
    pub(crate) bytes: u64,
}

/// Measures a tenant's measurements and value changes within `ranges`.
pub fn measure(database: &Connection, tenant: &str, ranges: &[Range<i64>]) -> Result<HistorySize, StoreError> {
    let mut total = HistorySize::default();
    for range in ranges {
        let (chunks, _) = measure_chunks(database, tenant, range)?;
        let (changes, _) = measure_value_changes(database, tenant, range)?;
        let rows = measure_rows(database, tenant, range)?;
        total.count += chunks.count + changes.count + rows.count;
        total.bytes += chunks.bytes + changes.bytes + rows.bytes;
    }
    Ok(total)
}

/// Measures a tenant's events or cleared alarms within `ranges`. The size of one is taken from a sample.
pub fn measure_objects(
    database: &Connection,
    tenant: &str,
    kind: RetainedKind,
    ranges: &[Range<i64>],
) -> Result<HistorySize, StoreError> {
    let sql = match kind {
        RetainedKind::Events => {
            "WITH entry AS NOT MATERIALIZED (SELECT id FROM event WHERE tenant = ?1 AND time >= ?2 AND time < ?3)
             SELECT (SELECT count(*) FROM entry), ifnull(sum(length(body) + ifnull(binary.length, 0)) / count(*), 0)
             FROM event LEFT JOIN binary ON owner = event.id WHERE event.id IN (SELECT id FROM entry LIMIT 100)"
        }
        RetainedKind::ClearedAlarms => {
            "SELECT count(*), ifnull(sum(length(body)) / count(*), 0) FROM alarm
             WHERE tenant = ?1 AND time >= ?2 AND time < ?3 AND status = 'CLEARED'"
        }
    };
    let mut total = HistorySize::default();
    for range in ranges {
        let values = params![tenant, range.start, range.end];
        let (count, row_bytes): (i64, i64) = database.prepare_cached(sql)?.query_row(values, |row| row.try_into())?;
        let count = count.unsigned_abs();
        total.count += count;
        total.bytes += estimate_table_bytes(count, count * row_bytes.unsigned_abs());
    }
    Ok(total)
}

/// Also returns the milliseconds that the chunks span. A chunk that is partly in the range counts in proportion.
fn measure_chunks(database: &Connection, tenant: &str, range: &Range<i64>) -> Result<(HistorySize, i64), StoreError> {
    let sql = "SELECT total(count * share), total((bytes + ?4) * share),
                      ifnull(min(max(last_time), ?3) - max(min(first_time), ?2), 0)
               FROM (SELECT first_time, last_time, count, length(summary) + length(data) AS bytes,
                            (min(last_time + 1, ?3) - max(first_time, ?2)) / (last_time + 1.0 - first_time) AS share
                     FROM measurement_chunk INDEXED BY measurement_chunk_by_end
                     WHERE tenant = ?1 AND last_time >= ?2 AND first_time < ?3)";
    let values = params![tenant, range.start, range.end, CHUNK_OVERHEAD_BYTES];
    let (count, bytes, span_ms): (f64, f64, i64) =
        database.prepare_cached(sql)?.query_row(values, |row| row.try_into())?;
    Ok((HistorySize { count: count.ceil() as u64, bytes: bytes as u64 }, span_ms))
}

/// Also returns the milliseconds that the changes span.
fn measure_value_changes(
    database: &Connection,
    tenant: &str,
    range: &Range<i64>,
) -> Result<(HistorySize, i64), StoreError> {
    let sql = "SELECT count(*), ifnull(max(time) - min(time), 0) FROM value_change
               WHERE tenant = ? AND time >= ? AND time < ?";
    let values = params![tenant, range.start, range.end];
    let (count, span_ms): (i64, i64) = database.prepare_cached(sql)?.query_row(values, |row| row.try_into())?;
    let count = count.unsigned_abs();
    Ok((HistorySize { count, bytes: count * VALUE_CHANGE_BYTES }, span_ms))
}

/// The size of a row is taken from a sample.
fn measure_rows(database: &Connection, tenant: &str, range: &Range<i64>) -> Result<HistorySize, StoreError> {
    let sql = "WITH entry AS NOT MATERIALIZED
                 (SELECT id FROM measurement_of_tenant WHERE tenant = ?1 AND time >= ?2 AND time < ?3)
               SELECT (SELECT count(*) FROM entry)
                        - (SELECT count(*) FROM measurement_superseded WHERE tenant = ?1 AND time >= ?2 AND time < ?3),
                      ifnull(sum(length(body)) / count(*), 0)
               FROM measurement WHERE id IN (SELECT id FROM entry LIMIT 100)";
    let values = params![tenant, range.start, range.end];
    let (count, row_bytes): (i64, i64) = database.prepare_cached(sql)?.query_row(values, |row| row.try_into())?;
    let count = count.unsigned_abs();
    Ok(HistorySize { count, bytes: estimate_table_bytes(count, count * row_bytes.unsigned_abs()) })
}

/// The extent and the recent growth of all tenants' history.
#[derive(Clone, Copy, Debug, Default)]
pub struct HistoryStatistics {
    /// The earliest timestamp.
    pub oldest_ms: Option<i64>,
    /// The time of the measurement that arrived first. The earliest one could come from a device with a wrong clock.
    pub first_arrival_ms: Option<i64>,
    /// The same among the measurements that are not sealed.
    pub first_row_ms: Option<i64>,
    /// Whether a busy tenant's rows are sealed within hours. They have then levelled off.
    pub is_sealed_early: bool,
    /// The average growth of the sealed measurements.
    pub chunk_bytes_per_day: u64,
    /// The average growth of the on/off and text values.
    pub change_bytes_per_day: u64,
}

impl HistoryStatistics {
    /// Measures the history that is stored now.
    pub fn read(database: &Connection, now_ms: i64) -> Result<Self, StoreError> {
        let sql = "SELECT (SELECT time FROM measurement ORDER BY id LIMIT 1),
                          (SELECT first_time FROM chunk_span CROSS JOIN measurement_chunk
                             ON id = (SELECT id FROM measurement_chunk WHERE id_span = span ORDER BY min_id LIMIT 1)
                           ORDER BY min_id LIMIT 1)";
        let (first_row_ms, first_chunk_ms): (Option<i64>, Option<i64>) =
            database.prepare_cached(sql)?.query_row([], |row| row.try_into())?;
        let mut statistics =
            Self { first_arrival_ms: first_chunk_ms.or(first_row_ms), first_row_ms, ..Self::default() };
        let recent = now_ms - AVERAGING_MS..now_ms;
        for tenant in history_tenants(database)? {
            statistics.oldest_ms = oldest_time(database, &tenant)?.into_iter().chain(statistics.oldest_ms).min();
            let (young_chunks, _) = measure_chunks(database, &tenant, &(now_ms - DAY_MS / 4..now_ms))?;
            statistics.is_sealed_early |= young_chunks.count > 0;
            statistics.chunk_bytes_per_day += bytes_per_day(measure_chunks(database, &tenant, &recent)?);
            statistics.change_bytes_per_day += bytes_per_day(measure_value_changes(database, &tenant, &recent)?);
        }
        Ok(statistics)
    }
}

/// Less than a day is not extrapolated, because it may be a burst.
fn bytes_per_day((size, span_ms): (HistorySize, i64)) -> u64 {
    (size.bytes as f64 * DAY_MS as f64 / span_ms.max(DAY_MS) as f64) as u64
}

fn oldest_time(database: &Connection, tenant: &str) -> Result<Option<i64>, StoreError> {
    let sql = "SELECT min(time) FROM (SELECT min(time) AS time FROM measurement_by_tenant WHERE tenant = ?1
               UNION ALL SELECT min(time) FROM measurement_unindexed WHERE tenant = ?1
               UNION ALL SELECT min(first_time) FROM measurement_chunk WHERE tenant = ?1
               UNION ALL SELECT min(time) FROM value_change WHERE tenant = ?1)";
    Ok(database.prepare_cached(sql)?.query_row([tenant], |row| row.get(0))?)
}
