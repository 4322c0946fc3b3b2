//! What the current values keep in memory, and how a start restores that.

use std::iter::once;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rusqlite::OptionalExtension as _;
use tidegate_base::clock::Clock;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tidegate_base::reading::{MAX_BEHIND_MS, ValueName, is_historical};
use tidegate_store::chunk::Position;
use tidegate_store::current_numbers::NumberSource;
use tidegate_store::{
    DeviceWatcher, LongReads, Snapshot, Statement, StoreError, TimeCorrection, UnsavedMeasurements, Value, ValueFeed,
};

use super::source_clocks::{ClockError, SourceClocks};
use crate::devices::hierarchy::InventoryIndex;
use crate::discrete::cache::DiscreteCache;
use crate::history::rows::MeasurementRef;
use crate::measurements::measurement::series_hash;

const UNSAVED: &str = "SELECT time, id, body, source, type FROM measurement AS own
    WHERE id > ? AND NOT EXISTS (SELECT 1 FROM forecast WHERE time = own.time AND id = own.id) ORDER BY id LIMIT ?";
const ROWS_PER_READ: i64 = 4096;

/// A search that is under way may find what the commit deletes, so the count of a doubtful number rises too.
macro_rules! doubt_statement {
    ($devices:literal) => {
        concat!(
            "UPDATE current_number SET doubts = doubts + 1 WHERE ",
            $devices,
            " AND (doubts > 0 OR dated BETWEEN ?2 AND ?3 AND measurement < ?4 AND (?5 IS NULL OR (fragment, name) = (?5, ?6)))"
        )
    };
}

/// By address and name, the monotonic time from which a declared value is known to have no reading.
type AbsentSince = FastHashMap<(String, String), i64>;

/// The current values of all devices.
pub struct CurrentValues {
    /// The values that are not numbers.
    pub(crate) discrete: DiscreteCache,
    pub(crate) clocks: SourceClocks,
    pub(super) unsaved: UnsavedMeasurements,
    pub(super) absent_since: Mutex<FastHashMap<Tenant, AbsentSince>>,
    feed: ValueFeed,
    removals: AtomicU64,
}

/// The readings that a user deletes in one commit, or more than those.
pub(crate) struct DeletedNumbers<'a> {
    pub(crate) tenant: &'a Tenant,
    /// `None` for all devices of the tenant.
    pub(crate) device: Option<u64>,
    /// `None` for all series.
    pub(crate) name: Option<ValueName<'a>>,
    pub(crate) first: Position,
    pub(crate) last: Position,
    /// Measurements from this id on stay.
    pub(crate) before_id: u64,
}

impl CurrentValues {
    /// Reads what the previous run has left unsaved. Call this before the first measurement is committed.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn load(
        (unsaved, feed): (UnsavedMeasurements, ValueFeed),
        reads: &LongReads,
        clock: &Clock,
    ) -> Result<Self, StoreError> {
        let (watermark, errors) = reads.read_step(read_saved_state).await?;
        let now_ms = clock.now_ms();
        let mut next = Some(watermark);
        while let Some(after_id) = next {
            let read = move |snapshot: &Snapshot| read_unsaved(snapshot, after_id, now_ms);
            let (sources, last_id) = reads.read_step(read).await?;
            for (series, source) in sources {
                unsaved.restore(series, source);
            }
            next = last_id;
        }
        let corrections = reads.read_step(|snapshot: &Snapshot| TimeCorrection::read_latest(snapshot)).await?;
        unsaved.start(watermark, corrections);
        let clocks = SourceClocks::new(errors, now_ms);
        Ok(Self {
            discrete: DiscreteCache::new(),
            clocks,
            unsaved,
            absent_since: Mutex::default(),
            feed,
            removals: AtomicU64::new(0),
        })
    }

    /// Returns which devices to read with [`super::get`]: first all, and then those whose values have changed. A slow
    /// watcher skips states, and delays nobody.
    pub fn watch(&self, tenant: &Tenant) -> DeviceWatcher {
        self.feed.watch_devices(tenant.clone())
    }

    /// Every report of any type, as it is committed.
    pub fn feed(&self) -> &ValueFeed {
        &self.feed
    }

    /// The devices whose clocks have a steady error, each with the time by which it is ahead.
    pub fn clock_errors(&self) -> Vec<(u64, i64)> {
        self.clocks.errors()
    }

    /// How many values users have removed since the start. A cache of descriptions is void when this changes.
    pub fn removals(&self) -> u64 {
        self.removals.load(Ordering::Relaxed)
    }

    pub(crate) fn note_removal(&self) {
        self.removals.fetch_add(1, Ordering::Relaxed);
    }

    /// Call this after a commit that has changed values without a report. `None` stands for all devices.
    pub(crate) fn note_change(&self, tenant: &Tenant, device: Option<u64>) {
        self.feed.mark_changed(&once((tenant, device)));
    }

    /// Call this between reading what to delete and the commit, and add the returned statement to that commit.
    pub(crate) fn doubt(&self, inventory: &InventoryIndex, deleted: &DeletedNumbers<'_>) -> Statement {
        let DeletedNumbers { tenant, device, name, first, last, before_id } = *deleted;
        self.unsaved.doubt(|source| {
            (first..=last).contains(&source.position)
                && source.position.id < before_id
                && device.map_or_else(|| inventory.exists(tenant, source.device), |device| device == source.device)
        });
        let (sql, owner) = match device {
            Some(device) => (doubt_statement!("device = ?1"), Value::Int(device.cast_signed())),
            None => (
                doubt_statement!("device IN (SELECT id FROM managed_object_key WHERE tenant = ?1)"),
                Value::Text(tenant.as_str().to_owned()),
            ),
        };
        let mut values = vec![owner];
        values.extend([first.time_ms, last.time_ms, i64::try_from(before_id).unwrap_or(i64::MAX)].map(Value::Int));
        values.extend(match name {
            Some(name) => [name.fragment, name.series].map(|part| Value::Text(part.to_owned())),
            None => [Value::Null, Value::Null],
        });
        Statement { sql, values }
    }
}

/// Returns the watermark, and the errors of clocks by device.
fn read_saved_state(snapshot: &Snapshot) -> Result<(u64, FastHashMap<u64, ClockError>), StoreError> {
    let sql = "SELECT v FROM meta WHERE k = 'saved_measurement'";
    let watermark: Option<i64> = snapshot.query_row(sql, [], |row| row.get(0)).optional()?;
    let mut statement = snapshot.prepare("SELECT device, error, series FROM source_clock")?;
    let errors = statement.query_map([], |row| {
        let (device, ahead_ms, series): (i64, i64, i64) = row.try_into()?;
        Ok((device.cast_unsigned(), ClockError { ahead_ms, series: series.cast_unsigned() }))
    })?;
    Ok((watermark.unwrap_or(0).max(0).cast_unsigned(), errors.collect::<Result<_, _>>()?))
}

/// Measurements, each with the hash of its series, and the id after which more may follow.
type UnsavedPage = (Vec<(u64, NumberSource)>, Option<u64>);

fn read_unsaved(snapshot: &Snapshot, after_id: u64, now_ms: i64) -> Result<UnsavedPage, StoreError> {
    const MAX_BYTES: usize = 4 << 20;
    let mut statement = snapshot.prepare_cached(UNSAVED)?;
    let mut rows = statement.query([after_id.cast_signed(), ROWS_PER_READ])?;
    let mut sources = Vec::new();
    let mut last_id = None;
    let mut bytes = 0;
    while bytes < MAX_BYTES
        && let Some(row) = rows.next()?
    {
        let MeasurementRef { position, source, kind, body } = MeasurementRef::from_row(row)?;
        last_id = Some(position.id);
        bytes += body.len();
        // A forecast is skipped. It is saved when it becomes current, unless it is cancelled first.
        let TimeCorrection { ahead_ms, is_on_time } = TimeCorrection::read(snapshot, source, position.id)?;
        if let Some(ahead_ms) = ahead_ms.filter(|_| !is_historical(kind)) {
            let time_ms = position.time_ms - ahead_ms;
            // The arrival is not stored, and the clock may be behind after a reboot.
            let arrival_ms = now_ms.max(time_ms + MAX_BEHIND_MS);
            let body = Bytes::copy_from_slice(body);
            let source =
                NumberSource { device: source, position, time_ms, arrival_ms, is_on_time, body, is_doubtful: false };
            sources.push((series_hash(&source.body), source));
        }
    }
    Ok((sources, last_id))
}
