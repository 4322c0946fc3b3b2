//! Passes committed values to the clients that watch them live.
//!
//! Each watcher has a small queue that shares the committed bytes, so the writer parses nothing and never waits.
//! A full queue drops its oldest entries and counts them. Without watchers, a commit only takes one lock.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tidegate_base::message::Tenant;
use tidegate_base::reading::{NamedDiscreteValues, StoredReadings, is_historical};
use tidegate_base::typed_measurement::TypedMeasurement;

use crate::ObjectRow;

/// The limit on a watcher's queue. The newest entry may exceed it.
const MAX_QUEUED_BYTES: usize = 256 << 10;
/// The fixed overhead counted for each entry, which limits a queue to about 1,000 entries.
const ENTRY_BYTES: usize = 256;

/// The values that a device has reported for one time.
pub struct FeedEntry {
    /// The id of the device.
    pub source: u64,
    /// Milliseconds since 1970.
    pub time_ms: i64,
    /// The values.
    pub values: FeedValues,
}

/// Values in the form in which they were committed.
pub enum FeedValues {
    /// See [`ObjectRow::body`].
    Measurement(Bytes),
    /// See [`ObjectRow::typed`].
    Typed(Arc<TypedMeasurement>),
    /// On/off and text values.
    Discrete(NamedDiscreteValues),
}

/// All watchers. Cheap to clone.
#[derive(Clone, Default)]
pub struct ValueFeed(Arc<RwLock<Vec<Arc<FeedQueue>>>>);

/// Receives values until it is dropped.
pub struct ValueWatcher {
    feed: ValueFeed,
    queue: Arc<FeedQueue>,
}

struct FeedQueue {
    tenant: Tenant,
    source: Option<u64>,
    pending: Mutex<PendingEntries>,
}

#[derive(Default)]
struct PendingEntries {
    entries: VecDeque<FeedEntry>,
    bytes: usize,
    skipped: u64,
}

impl ValueFeed {
    /// Starts to watch one source, or all sources of a tenant.
    #[must_use]
    pub fn watch(&self, tenant: Tenant, source: Option<u64>) -> ValueWatcher {
        let queue = Arc::new(FeedQueue { tenant, source, pending: Mutex::default() });
        self.0.write().push(queue.clone());
        ValueWatcher { feed: self.clone(), queue }
    }

    /// Passes entries to their watchers. The iterator runs once for each watcher.
    pub fn offer<'a>(&self, entries: &(impl Iterator<Item = (&'a Tenant, FeedEntry)> + Clone)) {
        for queue in self.0.read().iter() {
            let mut pending = queue.pending.lock();
            for (tenant, entry) in entries.clone() {
                if queue.matches(tenant, entry.source) {
                    pending.push(entry);
                }
            }
        }
    }

    pub(crate) fn offer_measurements(&self, rows: &[ObjectRow]) {
        self.offer(&rows.iter().filter(|row| row.has_live_values()).map(|row| {
            let values = row.typed.clone().map_or_else(|| FeedValues::Measurement(row.body.clone()), FeedValues::Typed);
            (&row.tenant, FeedEntry { source: row.source, time_ms: row.time_ms, values })
        }));
    }
}

impl ObjectRow {
    pub(crate) fn has_live_values(&self) -> bool {
        self.series != 0 && !is_historical(&self.kind)
    }
}

impl FeedQueue {
    fn matches(&self, tenant: &Tenant, source: u64) -> bool {
        *tenant == self.tenant && self.source.is_none_or(|watched| watched == source)
    }
}

impl FeedEntry {
    /// The values of all types.
    #[must_use]
    pub fn readings(&self) -> StoredReadings<'_> {
        match &self.values {
            FeedValues::Measurement(fields) => StoredReadings::Measurement(fields),
            FeedValues::Typed(measurement) => StoredReadings::Typed(measurement),
            FeedValues::Discrete(values) => StoredReadings::Discrete(values),
        }
    }

    fn bytes(&self) -> usize {
        match &self.values {
            FeedValues::Measurement(body) => ENTRY_BYTES + body.len(),
            FeedValues::Typed(measurement) => ENTRY_BYTES + measurement.bytes(),
            FeedValues::Discrete(values) => {
                let text_bytes: usize = values.iter().map(|(name, value)| name.len() + value.text_bytes()).sum();
                ENTRY_BYTES + size_of_val(&**values) + text_bytes
            }
        }
    }
}

impl PendingEntries {
    fn push(&mut self, entry: FeedEntry) {
        self.bytes += entry.bytes();
        while self.bytes > MAX_QUEUED_BYTES
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.skipped += 1;
        }
        self.entries.push_back(entry);
    }
}

impl ValueWatcher {
    /// Empties the queue. Returns its entries, oldest first, and the number of older ones that did not fit.
    #[must_use]
    pub fn take(&self) -> (VecDeque<FeedEntry>, u64) {
        let pending = std::mem::take(&mut *self.queue.pending.lock());
        (pending.entries, pending.skipped)
    }
}

impl Drop for ValueWatcher {
    fn drop(&mut self) {
        self.feed.0.write().retain(|queue| !Arc::ptr_eq(queue, &self.queue));
    }
}
