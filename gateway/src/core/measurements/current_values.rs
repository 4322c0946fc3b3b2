//! The current numbers of devices, read from their stored measurements. Nothing is written for them.
//!
//! `measurement_series` lists the series of a device, and a [`ValueSearch`] reads measurements until it has them all.
//! A request reads a limited number of measurements. The searches are cached, so the next request continues where this
//! one stopped, and a finished search only needs the measurements that [`MeasurementWatch`] has noted since.
//!
//! Measurements are deleted in many places, so a search is not notified of that. Instead, each request checks that the
//! measurements behind the values still exist, and restarts the search if one does not.

use std::collections::BTreeSet;

use futures_util::TryStreamExt as _;
use lru::LruCache;
use sqlx::Row as _;
use tokio::sync::Mutex;

use super::value_search::{DeviceValues, OLDEST, Position, ValueSearch};
use crate::base::fast_hash::FastHashMap;
use crate::core::device_data::table_mapping::id_list;
use crate::core::discrete::cache::DiscreteCache;
use crate::core::error::ApiError;
use crate::core::paging::MAX_PAGE_BYTES;
use crate::http::shared_state::SharedState;
use crate::store::{MeasurementWatch, ValueFeed};

/// Limit for the cached searches of all tenants. A whole page fits, so repeating a request always makes progress.
const MAX_CACHE_BYTES: usize = MAX_PAGE_BYTES;
const MAX_VALUES_PER_DEVICE: i64 = 1000;
/// The measurements that one request reads, beyond the first step of each device.
const MAX_ROWS_PER_REQUEST: usize = 50_000;
/// A large measurement counts as one more row for each this many bytes.
const BYTES_PER_ROW: usize = 1024;
/// Most searches end within the first step. Each further step is twice as long, up to the maximum.
const FIRST_STEP_ROWS: usize = 8;
const MAX_STEP_ROWS: usize = 1024;

/// The cache of current values.
pub struct CurrentValues {
    /// The values that are not numbers.
    pub(crate) discrete: DiscreteCache,
    watch: MeasurementWatch,
    /// Locked for a whole request, because the watch hands out each note only once.
    cache: Mutex<SearchCache>,
}

struct SearchCache {
    searches: LruCache<u64, ValueSearch>,
    bytes: usize,
}

impl CurrentValues {
    /// Creates an empty cache.
    #[must_use]
    pub fn new(watch: MeasurementWatch) -> Self {
        Self {
            discrete: DiscreteCache::new(),
            watch,
            cache: Mutex::new(SearchCache { searches: LruCache::unbounded(), bytes: 0 }),
        }
    }

    /// The values of all types, as they are committed.
    pub(crate) fn feed(&self) -> &ValueFeed {
        &self.watch.feed
    }

    /// Returns the numbers of distinct devices, in the same order. The caller must check access to them.
    pub(crate) async fn read(&self, app: &SharedState, devices: &[u64]) -> Result<Vec<DeviceValues>, ApiError> {
        let mut cache = self.cache.lock().await;
        // Watch all devices before the first query, so that each measurement is either read or noted. The searches
        // leave the cache meanwhile, so that a failed request cannot leave one there that has missed its notes.
        let mut searches = Vec::with_capacity(devices.len());
        for &device in devices {
            let cached = cache.take(device);
            let noted = self.watch.renew(device);
            searches.push(cached.zip(noted).unwrap_or_default());
        }
        let mut reader = MeasurementReader { app, devices, recent: None, remaining_rows: MAX_ROWS_PER_REQUEST };
        let mut results = Vec::with_capacity(devices.len());
        let mut page_bytes = 0;
        for (&device, (mut search, noted)) in devices.iter().zip(searches) {
            let mut outcome = reader.update(device, &mut search, &noted).await;
            page_bytes += search.bytes();
            if page_bytes > MAX_PAGE_BYTES {
                outcome = Err(ApiError::unprocessable("pageSize: the page has too many values, ask for fewer devices"));
            }
            if let Err(error) = outcome {
                for &unfinished in &devices[results.len()..] {
                    self.watch.stop(unfinished);
                }
                return Err(error);
            }
            results.push(search.values());
            cache.insert(device, search, &self.watch);
        }
        Ok(results)
    }
}

impl SearchCache {
    fn take(&mut self, device: u64) -> Option<ValueSearch> {
        let search = self.searches.pop(&device)?;
        self.bytes -= search.bytes();
        Some(search)
    }

    fn insert(&mut self, device: u64, search: ValueSearch, watch: &MeasurementWatch) {
        self.bytes += search.bytes();
        self.searches.put(device, search);
        while self.bytes > MAX_CACHE_BYTES
            && let Some((evicted, search)) = self.searches.pop_lru()
        {
            self.bytes -= search.bytes();
            watch.stop(evicted);
        }
    }
}

/// Reads the measurements for one request.
struct MeasurementReader<'a> {
    app: &'a SharedState,
    devices: &'a [u64],
    /// The measurements of `devices` that are not yet indexed by source. Loaded when a search first needs them.
    recent: Option<FastHashMap<u64, BTreeSet<Position>>>,
    remaining_rows: usize,
}

impl MeasurementReader<'_> {
    /// Brings a search up to date, and continues it as far as the request's budget allows.
    async fn update(&mut self, device: u64, search: &mut ValueSearch, noted: &[u64]) -> Result<(), ApiError> {
        let sql = "SELECT fragment, name FROM measurement_series WHERE source = ? ORDER BY fragment, name LIMIT ?";
        let names = sqlx::query_as(sql).bind(device.cast_signed()).bind(MAX_VALUES_PER_DEVICE);
        search.set_series(names.fetch_all(&self.app.store).await?);

        // A noted measurement that is gone may have hidden an older one with the same series.
        let applied = self.apply(search, noted).await?;
        let origins: BTreeSet<u64> = search.measurement_ids().collect();
        if applied < noted.len() || !self.all_exist(&origins).await? {
            search.restart();
        }

        let mut step_rows = FIRST_STEP_ROWS;
        while !search.is_complete() {
            let positions = self.positions_before(device, search.cursor, step_rows).await?;
            let ids: Vec<u64> = positions.iter().map(|(_, id)| id.cast_unsigned()).collect();
            self.apply(search, &ids).await?;
            search.cursor = positions.get(step_rows - 1).copied().unwrap_or(OLDEST);
            if self.remaining_rows == 0 {
                break;
            }
            step_rows = MAX_STEP_ROWS.min(2 * step_rows);
        }
        Ok(())
    }

    async fn all_exist(&self, ids: &BTreeSet<u64>) -> sqlx::Result<bool> {
        if ids.is_empty() {
            return Ok(true);
        }
        let sql = "SELECT count(*) FROM measurement WHERE id IN (SELECT value FROM json_each(?))";
        let count: i64 = sqlx::query_scalar(sql).bind(id_list(ids)).fetch_one(&self.app.store).await?;
        Ok(count.cast_unsigned() == ids.len() as u64)
    }

    /// Applies measurements to a search, and returns how many of them exist.
    async fn apply(&mut self, search: &mut ValueSearch, ids: &[u64]) -> Result<usize, ApiError> {
        if ids.is_empty() {
            return Ok(0);
        }
        let sql = "SELECT time, id, body FROM measurement WHERE id IN (SELECT value FROM json_each(?))";
        let mut connection = self.app.long_reads.begin_step().await?;
        let mut rows = sqlx::query(sql).bind(id_list(ids)).fetch(&mut *connection);
        let mut count = 0;
        while let Some(row) = rows.try_next().await? {
            let position: Position = (row.try_get("time")?, row.try_get("id")?);
            let fields: &[u8] = row.try_get("body")?;
            search.apply(position, &format!("{{{}}}", String::from_utf8_lossy(fields)))?;
            self.remaining_rows = self.remaining_rows.saturating_sub(1 + fields.len() / BYTES_PER_ROW);
            count += 1;
        }
        Ok(count)
    }

    /// Returns up to `limit` measurements of a device that are older than `cursor`, newest first.
    async fn positions_before(&mut self, device: u64, cursor: Position, limit: usize) -> sqlx::Result<Vec<Position>> {
        // Measurements only move from the recent ones to the index by source, so this order of reading misses none.
        if self.recent.is_none() {
            self.recent = Some(self.load_recent().await?);
        }
        let sql = "SELECT time, id FROM measurement_by_source WHERE source = ? AND (time, id) < (?, ?)
                   ORDER BY time DESC, id DESC LIMIT ?";
        let query = sqlx::query_as(sql).bind(device.cast_signed()).bind(cursor.0).bind(cursor.1).bind(limit as i64);
        let indexed: Vec<Position> = query.fetch_all(&self.app.store).await?;
        let mut positions = BTreeSet::from_iter(indexed);
        if let Some(recent) = self.recent.as_ref().and_then(|recent| recent.get(&device)) {
            positions.extend(recent.range(..cursor).rev().take(limit));
        }
        Ok(positions.into_iter().rev().take(limit).collect())
    }

    /// The view `measurement_place` would scan these rows again for each device and step.
    async fn load_recent(&self) -> sqlx::Result<FastHashMap<u64, BTreeSet<Position>>> {
        let sql = "SELECT source, time, id FROM measurement_recent WHERE source IN (SELECT value FROM json_each(?1))
                   UNION ALL
                   SELECT source, time, id FROM measurement_unindexed WHERE source IN (SELECT value FROM json_each(?1))";
        let mut connection = self.app.long_reads.begin_step().await?;
        let rows: Vec<(i64, i64, i64)> =
            sqlx::query_as(sql).bind(id_list(self.devices)).fetch_all(&mut *connection).await?;
        let mut recent: FastHashMap<u64, BTreeSet<Position>> = FastHashMap::default();
        for (source, time, id) in rows {
            recent.entry(source.cast_unsigned()).or_default().insert((time, id));
        }
        Ok(recent)
    }
}
