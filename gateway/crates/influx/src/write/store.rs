//! Stores points so that a device has one measurement for each time.
//!
//! Merging at write time keeps every reader and the statistics of chunks right. Most points are newer than all that
//! their device has, and need no read. Any other is looked up: if it changes nothing it is dropped, so that rules and
//! outputs do not see a retry either, and otherwise the merged point replaces the stored one.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::locks::KeyedLocks;
use tidegate_core::App;
use tidegate_core::device_data::object::Arrival;
use tidegate_core::error::ApiError;
use tidegate_core::history::exact_times;
use tidegate_core::mixed_batch::{BatchOrigin, store_objects};
use tidegate_engine::writer::Change;
use tidegate_server::http::caller::Caller;
use tidegate_store::chunk::Position;
use tidegate_store::{Snapshot, StoreError};
use tokio::sync::OwnedMutexGuard;

use super::new_point::NewPoint;
use super::pending::{PendingPoints, check_size};
use super::refusals::RefusedLines;
use crate::point::{self, NS_PER_MS, POINT_TYPE};

/// Deleted devices leave entries behind, so all are forgotten at this count.
const MAX_KNOWN_DEVICES: usize = 200_000;

pub(crate) struct PointStore {
    app: Arc<App>,
    /// Held from the lookup of a device's points until their commit. Take them before the history's lock.
    device_locks: KeyedLocks<u64>,
    /// No stored point of the device is later than this.
    newest_ns: Mutex<FastHashMap<u64, i64>>,
    last_now_ns: Mutex<i64>,
}

/// The stored point with the device and time of a new one.
struct StoredPoint {
    key: (u64, i64),
    position: Position,
    body: Vec<u8>,
}

impl PointStore {
    pub(crate) fn new(app: Arc<App>) -> Self {
        Self { app, device_locks: KeyedLocks::new(), newest_ns: Mutex::default(), last_now_ns: Mutex::default() }
    }

    /// The time for lines without one. The clock has only milliseconds, and two requests must not overwrite each other.
    pub(super) fn unique_now_ns(&self) -> i64 {
        let mut last_ns = self.last_now_ns.lock();
        let now_ms = self.app.clock.now_ms();
        *last_ns = if point::to_ms(*last_ns) == now_ms { *last_ns + 1 } else { now_ms.saturating_mul(NS_PER_MS) };
        *last_ns
    }

    /// Returns once the points are on disk. The future must run to completion.
    pub(super) async fn store(
        &self,
        caller: &Caller,
        points: Vec<NewPoint>,
        refused: &mut RefusedLines,
    ) -> Result<(), ApiError> {
        let mut pending = PendingPoints::new(points, refused).await;
        let devices: BTreeSet<u64> = pending.indexes.keys().map(|(device, _)| *device).collect();
        let _locks = self.device_locks.lock_all(devices.clone()).await;
        let mut late_keys = self.find_late(devices, &pending).await?;
        while !late_keys.is_empty() {
            let stored;
            (stored, late_keys) = self.app.long_reads.read_step(move |snapshot| look_up(snapshot, late_keys)).await?;
            self.replace(caller, stored, &mut pending, refused).await?;
        }
        self.commit(caller, pending.points.into_iter().flatten().collect(), Change::default()).await
    }

    /// Holds up writes to devices while an import adds points, which may be their newest.
    pub(crate) async fn lock_for_import(&self, devices: BTreeSet<u64>) -> Vec<OwnedMutexGuard<()>> {
        let locks = self.device_locks.lock_all(devices.clone()).await;
        let mut newest = self.newest_ns.lock();
        for device in &devices {
            newest.remove(device);
        }
        locks
    }

    /// Returns the sorted keys of the points that may already be stored, and records the times of the others.
    async fn find_late(&self, devices: BTreeSet<u64>, pending: &PendingPoints) -> Result<Vec<(u64, i64)>, StoreError> {
        let before = self.newest_times(devices).await?;
        let mut late_keys = Vec::new();
        let mut newest = self.newest_ns.lock();
        if newest.len() > MAX_KNOWN_DEVICES {
            newest.clear();
        }
        for &(device, time_ns) in pending.indexes.keys() {
            let before_ns = before[&device];
            if time_ns <= before_ns {
                late_keys.push((device, time_ns));
            }
            let newest_ns = newest.entry(device).or_insert(before_ns);
            *newest_ns = time_ns.max(*newest_ns);
        }
        late_keys.sort_unstable();
        Ok(late_keys)
    }

    async fn newest_times(&self, devices: BTreeSet<u64>) -> Result<FastHashMap<u64, i64>, StoreError> {
        let mut times = FastHashMap::default();
        let mut unknown = Vec::new();
        for device in devices {
            if let Some(time_ns) = self.newest_ns.lock().get(&device) {
                times.insert(device, *time_ns);
            } else {
                unknown.push(device);
            }
        }
        if !unknown.is_empty() {
            let stored = self.app.long_reads.read_step(move |snapshot| exact_times::newest_times(snapshot, &unknown));
            for (device, time_ms) in stored.await? {
                times.insert(device, time_ms.saturating_add(1).saturating_mul(NS_PER_MS));
            }
        }
        Ok(times)
    }

    /// Takes the points that are already stored out of `pending`, and commits those that change a field.
    async fn replace(
        &self,
        caller: &Caller,
        stored: Vec<StoredPoint>,
        pending: &mut PendingPoints,
        refused: &mut RefusedLines,
    ) -> Result<(), ApiError> {
        let mut merged = Vec::new();
        let mut replaced = Vec::new();
        for StoredPoint { key, position, body } in stored {
            let Some(mut point) = pending.points[pending.indexes[&key]].take() else { continue };
            point.merge_stored(&body);
            if point.body != body && check_size(&point, refused) {
                replaced.push((point.device, position));
                merged.push(point);
            }
        }
        if merged.is_empty() {
            return Ok(());
        }
        let lock = self.app.history.lock_for_request().await;
        let statements = exact_times::removal_statements(&lock, replaced).await?;
        self.commit(caller, merged, Change::writing_rows(statements)).await
    }

    async fn commit(&self, caller: &Caller, points: Vec<NewPoint>, change: Change) -> Result<(), ApiError> {
        if points.is_empty() {
            return Ok(());
        }
        let received_ms = self.app.clock.now_ms();
        let mut objects = Vec::with_capacity(points.len());
        let mut reports = Vec::new();
        for (point, sequence) in points.into_iter().zip(0..) {
            let device = point.device;
            let (object, report) =
                point.into_parts(Arrival { received_ms, sequence, may_be_forecast: true, ..Arrival::default() });
            objects.push((device, object));
            reports.extend(report.map(|report| (device, report)));
        }
        let now_ms = self.app.clock.now_ms();
        store_objects(&self.app, caller, objects, &mut reports, change, BatchOrigin::Posted, now_ms).await.map(drop)
    }
}

type PointKeys = Vec<(u64, i64)>;

/// Looks up as many of the sorted keys as fit into one step. Returns the points that exist, and the remaining keys.
fn look_up(snapshot: &Snapshot, mut keys: PointKeys) -> Result<(Vec<StoredPoint>, PointKeys), StoreError> {
    let in_ms = |&(device, time_ns): &(u64, i64)| (device, point::to_ms(time_ns));
    let mut times: Vec<_> = keys.iter().map(in_ms).collect();
    times.dedup();
    let mut stored = Vec::new();
    let covered = exact_times::visit_at(snapshot, &times, &mut |found| {
        let key = (found.source, point::time_ns(found.position.time_ms, found.body));
        if found.kind == POINT_TYPE && keys.binary_search(&key).is_ok() {
            stored.push(StoredPoint { key, position: found.position, body: found.body.to_vec() });
        }
    })?;
    keys.retain(|key| in_ms(key) > times[covered - 1]);
    Ok((stored, keys))
}
