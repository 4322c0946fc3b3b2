//! The current numbers of devices, read from their stored measurements. Nothing is written for them.
//!
//! `measurement_series` lists the series of a device, and a [`ValueSearch`] reads measurements until it has them all.
//! A request reads a limited number of measurements. The searches are cached, so the next request continues where this
//! one stopped, and a finished search only needs the measurements that [`MeasurementWatch`] has noted since.
//!
//! Measurements are deleted in many places, so a search is not notified of that. Instead, each request checks that the
//! measurements behind the values still exist, and restarts the search if one does not.

use std::sync::atomic::{AtomicU64, Ordering};

use lru::LruCache;
use tidegate_server::http::shared_state::SharedState;
use tidegate_store::{MeasurementWatch, ValueFeed};
use tokio::sync::Mutex;

use super::value_reader::{MAX_ROWS_PER_REQUEST, ValueReader};
use super::value_search::{DeviceValues, ValueSearch};
use crate::discrete::cache::DiscreteCache;
use crate::error::ApiError;
use crate::paging::MAX_PAGE_BYTES;

/// Limit for the cached searches of all tenants. A whole page fits, so repeating a request always makes progress.
const MAX_CACHE_BYTES: usize = MAX_PAGE_BYTES;

/// The cache of current values.
pub struct CurrentValues {
    /// The values that are not numbers.
    pub(crate) discrete: DiscreteCache,
    watch: MeasurementWatch,
    /// Locked for a whole request, because the watch hands out each note only once.
    cache: Mutex<SearchCache>,
    removals: AtomicU64,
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
            removals: AtomicU64::new(0),
        }
    }

    /// The values of all types, as they are committed.
    pub fn feed(&self) -> &ValueFeed {
        &self.watch.feed
    }

    /// How many values users have removed since the start. A cache of descriptions is void when this changes.
    pub fn removals(&self) -> u64 {
        self.removals.load(Ordering::Relaxed)
    }

    pub(crate) fn note_removal(&self) {
        self.removals.fetch_add(1, Ordering::Relaxed);
    }

    /// Call this after a commit that has changed measurements of the device.
    pub(crate) fn restart_search(&self, device: u64) {
        self.watch.stop(device);
    }

    /// Returns all numbers of distinct devices, in the same order. The caller must check access to them.
    pub(crate) async fn read(&self, app: &SharedState, devices: &[u64]) -> Result<Vec<DeviceValues>, ApiError> {
        let mut max_rows = MAX_ROWS_PER_REQUEST;
        loop {
            let found = self.read_within(app, devices, max_rows).await?;
            if found.iter().all(|device| device.is_complete) {
                return Ok(found);
            }
            // Other readers run between two rounds. The budget grows, so that even a search that restarts will end.
            max_rows = max_rows.saturating_mul(2);
        }
    }

    /// Like [`CurrentValues::read`], but stops searching after about `max_rows` measurements.
    pub(crate) async fn read_within(
        &self,
        app: &SharedState,
        devices: &[u64],
        max_rows: usize,
    ) -> Result<Vec<DeviceValues>, ApiError> {
        let mut cache = self.cache.lock().await;
        // Watch all devices before the first query, so that each measurement is either read or noted. The searches
        // leave the cache meanwhile, so that a failed request cannot leave one there that has missed its notes.
        let mut searches = Vec::with_capacity(devices.len());
        for &device in devices {
            let cached = cache.take(device);
            let noted = self.watch.renew(device);
            searches.push(cached.zip(noted).unwrap_or_default());
        }
        let mut reader = ValueReader::new(devices, max_rows);
        let mut results = Vec::with_capacity(devices.len());
        let mut page_bytes = 0;
        for (&device, (mut search, noted)) in devices.iter().zip(searches) {
            let unfinished = &devices[results.len()..];
            search.misdated_times = app.clock.misdated_times();
            let updated = reader.update(&app.long_reads, device, search, noted).await;
            (reader, search) = updated.inspect_err(|_| self.stop_watching(unfinished))?;
            page_bytes += search.bytes();
            if page_bytes > MAX_PAGE_BYTES {
                self.stop_watching(unfinished);
                return Err(ApiError::unprocessable("pageSize: the page has too many values, ask for fewer devices"));
            }
            results.push(search.values());
            cache.insert(device, search, &self.watch);
        }
        Ok(results)
    }

    fn stop_watching(&self, devices: &[u64]) {
        for &device in devices {
            self.watch.stop(device);
        }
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
