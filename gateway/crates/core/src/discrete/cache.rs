//! The discrete values of recently active devices, and the steps that take a batch of reports to its commit.
//!
//! 1. [`DiscreteCache::begin`] applies the reports that need no write. This is the usual case, and needs neither a
//!    device's lock nor a query. Applying them again after a failed commit is harmless.
//! 2. The caller locks the other devices. [`DiscreteBatch::stage`] applies their reports to copies of their states, and
//!    marks the cached states. Other inputs do not compare with a marked state, and so wait for the lock.
//! 3. After the commit, [`DiscreteBatch::finish`] replaces the cached states. If the commit fails, the marks stay, and
//!    the next batch loads those states again.

use std::collections::BTreeSet;
use std::hash::BuildHasher as _;

use lru::LruCache;
use parking_lot::Mutex;
use tidegate_base::message::Tenant;
use tidegate_base::reading::{DiscreteValue, NamedDiscreteValues, StoredReadings};
use tidegate_server::http::shared_state::SharedState;
use tidegate_store::Statement;

use super::device_state::{DiscreteState, DiscreteStates, UpdateKind, ValueUpdate};
use super::record_ids::RecordIds;
use super::{ONLINE, rows};
use crate::device_data::object::{Arrival, DatedReading, NewObject};
use crate::error::ApiError;
use crate::parsed_object::ParsedObject;

/// Limit for the states of all tenants.
const MAX_CACHE_BYTES: usize = 12 << 20;

/// The discrete values that one message has for one device and time.
#[derive(Clone)]
pub struct DiscreteReport {
    /// When the values were measured, in ms since the epoch.
    pub time_ms: i64,
    /// The on/off and text values, with their names.
    pub values: NamedDiscreteValues,
    /// Whether the message also gave measurements or other objects.
    pub has_objects: bool,
    /// When and how the message reached the gateway.
    pub arrival: Arrival,
}

impl DiscreteReport {
    /// The report as a reading of `device` whose timing is to be set.
    pub(crate) fn as_dated_reading(&mut self, device: u64) -> DatedReading<'_> {
        let series = foldhash::fast::FixedState::default().hash_one(self.values.first().map(|(name, _)| name));
        let values = StoredReadings::Discrete(&self.values);
        DatedReading { device, series, values, time_ms: self.time_ms, arrival: &mut self.arrival }
    }

    /// Whether it says only that the device is offline, and has no values. Such a message comes from a broker, a bridge
    /// or a driver.
    pub fn is_offline_report(&self) -> bool {
        let mut good = self.values.iter().filter(|(_, value)| *value != DiscreteValue::Unavailable);
        matches!((good.next(), good.next()), (Some((name, DiscreteValue::OnOff(false))), None) if name == ONLINE)
    }

    /// Whether it says only that values are unavailable.
    pub fn has_only_outages(&self) -> bool {
        self.values.iter().all(|(_, value)| *value == DiscreteValue::Unavailable)
    }
}

pub(crate) struct DiscreteCache(Mutex<CachedStates>);

struct CachedStates {
    by_device: LruCache<u64, CachedState>,
    bytes: usize,
}

struct CachedState {
    state: DiscreteState,
    /// The size at the time of insertion.
    bytes: usize,
    is_being_written: bool,
}

impl DiscreteCache {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(CachedStates { by_device: LruCache::unbounded(), bytes: 0 }))
    }

    /// Returns the states of those devices that have discrete values. The caller must check access to them.
    pub(crate) async fn read(&self, app: &SharedState, devices: &[u64]) -> Result<DiscreteStates, ApiError> {
        self.copy_or_load(app, devices, |_| true).await
    }

    /// Like [`DiscreteCache::read`], but includes a commit whose batch has not finished yet.
    pub(crate) async fn read_committed(&self, app: &SharedState, devices: &[u64]) -> Result<DiscreteStates, ApiError> {
        self.copy_or_load(app, devices, |cached| !cached.is_being_written).await
    }

    /// Copies the cached states that `accept` returns true for, and loads the others.
    async fn copy_or_load(
        &self,
        app: &SharedState,
        devices: &[u64],
        accept: fn(&mut CachedState) -> bool,
    ) -> Result<DiscreteStates, ApiError> {
        let mut states = DiscreteStates::new();
        let mut missing = Vec::new();
        for &device in devices {
            if let Some(cached) = self.0.lock().by_device.peek_mut(&device)
                && accept(cached)
            {
                states.insert(device, cached.state.clone());
            } else {
                missing.push(device);
            }
        }
        states.extend(rows::load_states(app, &missing).await?);
        Ok(states)
    }

    /// Records when a number supersedes a text of the same name. The next text is then a change, even if it repeats.
    pub(crate) fn note_measurements<'a>(&self, measurements: impl Iterator<Item = (u64, &'a NewObject)>) {
        let mut states = self.0.lock();
        for (device, measurement) in measurements {
            if let Some(cached) = states.by_device.peek_mut(&device) {
                cached.state.note_numbers(measurement);
            }
        }
    }

    /// Sets one value of a cached state to a stored value and time, or drops it. The caller holds the device's lock.
    pub(crate) fn replace(&self, device: u64, name: &str, stored: Option<(DiscreteValue, i64)>) {
        if let Some(cached) = self.0.lock().by_device.peek_mut(&device) {
            cached.state.replace(name, stored);
        }
    }

    /// Forgets an outage whose row has been deleted. The caller holds the device's lock.
    pub(crate) fn end_outage(&self, device: u64, name: &str) {
        if let Some(cached) = self.0.lock().by_device.peek_mut(&device) {
            cached.state.outages.end(name);
        }
    }

    /// Starts a batch of reports, each with the id of its device.
    pub(crate) fn begin<'a>(
        &'a self,
        reports: impl Iterator<Item = &'a (u64, DiscreteReport)>,
        now_ms: i64,
    ) -> DiscreteBatch<'a> {
        let mut batch = DiscreteBatch {
            cache: self,
            devices: BTreeSet::new(),
            pending: Vec::new(),
            written: Vec::new(),
            changes: Vec::new(),
            staged: DiscreteStates::new(),
            refused: None,
        };
        let mut states = self.0.lock();
        for &(device, DiscreteReport { time_ms, ref values, arrival, .. }) in reports {
            let time_ms = arrival.current_ms(time_ms).unwrap_or(time_ms);
            let cached = states.by_device.get_mut(&device);
            let mut usable = cached.filter(|cached| !cached.is_being_written && !batch.devices.contains(&device));
            for (name, value) in values.iter() {
                let update = ValueUpdate { device, name, value, time_ms, arrival };
                if let Some(cached) = &mut usable {
                    let kind = cached.state.classify(update, now_ms);
                    if !kind.is_written() {
                        cached.state.apply(update, &kind, now_ms);
                        if kind == UpdateKind::Refused {
                            batch.refused = Some(name);
                        }
                        continue;
                    }
                }
                // The device's further updates must follow this one.
                usable = None;
                batch.devices.insert(device);
                batch.pending.push(update);
            }
        }
        batch
    }
}

impl CachedStates {
    fn insert(&mut self, device: u64, mut state: DiscreteState) {
        state.values.shrink_to_fit();
        let bytes = state.bytes();
        self.bytes += bytes;
        if let Some(replaced) = self.by_device.put(device, CachedState { state, bytes, is_being_written: false }) {
            self.bytes -= replaced.bytes;
        }
        while self.bytes > MAX_CACHE_BYTES
            && let Some((_, evicted)) = self.by_device.pop_lru()
        {
            self.bytes -= evicted.bytes;
        }
    }
}

/// The updates of one commit that may have to be written.
pub(crate) struct DiscreteBatch<'a> {
    cache: &'a DiscreteCache,
    /// The devices of `pending`. The caller locks them from before `stage` until after `finish`.
    pub(crate) devices: BTreeSet<u64>,
    pending: Vec<ValueUpdate<'a>>,
    /// Those of `pending` that `stage` has chosen.
    written: Vec<(ValueUpdate<'a>, UpdateKind)>,
    /// The updates that have changed a value, each with the id of its row in the history. `write` fills it.
    pub(crate) changes: Vec<(ValueUpdate<'a>, u64)>,
    staged: DiscreteStates,
    refused: Option<&'a str>,
}

impl<'a> DiscreteBatch<'a> {
    /// Decides which updates are written, and returns the ids for them and for the commit's `objects`.
    pub(crate) async fn stage(
        &mut self,
        app: &SharedState,
        objects: &[(u64, ParsedObject)],
    ) -> Result<RecordIds, ApiError> {
        let devices: Vec<u64> = self.devices.iter().copied().collect();
        let mark = |cached: &mut CachedState| {
            let has_failed = cached.is_being_written;
            cached.is_being_written = true;
            !has_failed
        };
        self.staged = self.cache.copy_or_load(app, &devices, mark).await?;
        let now_ms = app.clock.now_ms();
        for &update in &self.pending {
            let state = self.staged.entry(update.device).or_default();
            let kind = state.classify(update, now_ms);
            state.apply(update, &kind, now_ms);
            if kind.is_written() {
                self.written.push((update, kind));
            } else if kind == UpdateKind::Refused {
                self.refused = Some(update.name);
            }
        }
        Ok(RecordIds::assign(objects, self.written.iter().map(|(update, _)| *update)))
    }

    /// Returns the statements that write the changes.
    pub(crate) fn write(&mut self, tenant: &Tenant, first_id: u64, ids: &RecordIds) -> Vec<Statement> {
        let mut statements = Vec::new();
        for ((update, kind), offset) in self.written.drain(..).zip(&ids.states) {
            self.changes.push((update, first_id + offset));
            rows::write(tenant, first_id + offset, update, kind, &mut statements);
        }
        statements
    }

    /// Call this after the statements have been committed. Returns the name of a value that was left out, because its
    /// device has too many.
    pub(crate) fn finish(self) -> Option<&'a str> {
        let mut states = self.cache.0.lock();
        for (device, state) in self.staged {
            states.insert(device, state);
        }
        self.refused
    }
}
