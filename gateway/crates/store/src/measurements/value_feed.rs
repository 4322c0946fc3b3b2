//! Passes committed values to the clients that watch them live.
//!
//! Each watcher has a small queue that shares the committed bytes, so the writer parses nothing and never waits.
//! A full queue drops its oldest entries and counts them. Without watchers, a commit only takes two locks.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tidegate_base::message::Tenant;
use tidegate_base::reading::{NamedDiscreteValues, StoredReadings, is_historical};
use tidegate_base::typed_measurement::TypedMeasurement;

use super::changed_devices::{DeviceWatcher, PendingDevices};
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
pub struct ValueFeed {
    queues: Arc<RwLock<Vec<Arc<FeedQueue>>>>,
    device_watchers: Arc<RwLock<Vec<Weak<PendingDevices>>>>,
}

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
        self.queues.write().push(queue.clone());
        ValueWatcher { feed: self.clone(), queue }
    }

    /// Starts to collect the devices of a tenant whose values change.
    #[must_use]
    pub fn watch_devices(&self, tenant: Tenant) -> DeviceWatcher {
        let watcher = DeviceWatcher::new(tenant);
        let mut watchers = self.device_watchers.write();
        watchers.retain(|pending| pending.strong_count() > 0);
        watchers.push(Arc::downgrade(&watcher.0));
        watcher
    }

    /// Reports changes that have no entry. `None` stands for all devices of the tenant.
    pub fn mark_changed<'a>(&self, devices: &(impl Iterator<Item = (&'a Tenant, Option<u64>)> + Clone)) {
        for pending in self.device_watchers.read().iter().filter_map(Weak::upgrade) {
            pending.add(devices.clone().filter(|(tenant, _)| **tenant == pending.tenant).map(|(_, device)| device));
        }
    }

    /// Passes entries to their watchers. The iterator runs once for each watcher.
    pub fn offer<'a>(&self, entries: &(impl Iterator<Item = (&'a Tenant, FeedEntry)> + Clone)) {
        self.mark_changed(&entries.clone().map(|(tenant, entry)| (tenant, Some(entry.source))));
        for queue in self.queues.read().iter() {
            let mut pending = queue.pending.lock();
            for (tenant, entry) in entries.clone() {
                if queue.matches(tenant, entry.source) {
                    pending.push(entry);
                }
            }
        }
    }

    pub(crate) fn offer_measurements(&self, rows: &[ObjectRow]) {
        self.offer(&rows.iter().filter_map(|row| {
            let time_ms = row.live_time_ms()?;
            let values = row.typed.clone().map_or_else(|| FeedValues::Measurement(row.body.clone()), FeedValues::Typed);
            Some((&row.tenant, FeedEntry { source: row.source, time_ms, values }))
        }));
    }
}

impl ObjectRow {
    /// `None` unless it has numbers that may be current.
    pub(crate) fn live_time_ms(&self) -> Option<i64> {
        self.current_ms.filter(|_| self.series != 0 && !is_historical(&self.kind))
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
        self.feed.queues.write().retain(|queue| !Arc::ptr_eq(queue, &self.queue));
    }
}
