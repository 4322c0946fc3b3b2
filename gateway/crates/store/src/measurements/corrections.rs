//! Records how the times of measurements were corrected for a wrong clock, and which were late or forecasts.
//!
//! A stored measurement has only its own time, but a start after a crash must order the unsaved ones as they were ordered
//! on arrival. A row is written only when a device's correction changes, so a steady error costs no write per reading.

use rusqlite::{Connection, OptionalExtension as _, Row};
use tidegate_base::fast_hash::FastHashMap;

use super::current_numbers::is_on_time;
use crate::{ObjectRow, Statement, StoreError, Value};

/// What decides the order of a measurement, besides its own time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeCorrection {
    /// What to subtract from the measurement's time. `None` stands for a forecast.
    pub ahead_ms: Option<i64>,
    /// Whether the measurement's corrected time is within five seconds of its arrival.
    pub is_on_time: bool,
}

impl TimeCorrection {
    /// The usual case, which needs no row.
    const NONE: Self = Self { ahead_ms: Some(0), is_on_time: true };

    /// Reads the correction that applies to a stored measurement.
    pub fn read(connection: &Connection, device: u64, measurement: u64) -> Result<Self, StoreError> {
        let sql = "SELECT ahead, on_time FROM time_correction WHERE device = ? AND measurement <= ?
                   ORDER BY measurement DESC LIMIT 1";
        let key = [device, measurement].map(u64::cast_signed);
        let found = connection.prepare_cached(sql)?.query_row(key, Self::from_row).optional()?;
        Ok(found.unwrap_or(Self::NONE))
    }

    /// Reads the last recorded correction of each device.
    pub fn read_latest(connection: &Connection) -> Result<FastHashMap<u64, Self>, StoreError> {
        let sql = "SELECT ahead, on_time, device, max(measurement) FROM time_correction GROUP BY device";
        let mut statement = connection.prepare(sql)?;
        let rows = statement.query_map([], |row| Ok((row.get::<_, i64>(2)?.cast_unsigned(), Self::from_row(row)?)))?;
        Ok(rows.collect::<Result<_, _>>()?)
    }

    fn from_row(row: &Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self { ahead_ms: row.get(0)?, is_on_time: row.get(1)? })
    }

    fn to_values(self) -> [Value; 2] {
        [self.ahead_ms.map_or(Value::Null, Value::Int), Value::Int(self.is_on_time.into())]
    }

    fn of(row: &ObjectRow) -> Self {
        Self {
            ahead_ms: row.current_ms.map(|current_ms| row.time_ms - current_ms),
            is_on_time: row.current_ms.is_some_and(|current_ms| is_on_time(current_ms, row.created_ms)),
        }
    }
}

/// The last row of each device in `time_correction`, which applies to all its later measurements.
#[derive(Default)]
pub(super) struct TimeCorrections {
    /// Each correction comes with the first id to which it applies. A missing device has [`TimeCorrection::NONE`].
    by_device: FastHashMap<u64, (TimeCorrection, u64)>,
    /// The highest id that has been committed.
    max_id: u64,
    /// The rows of the commit that was attempted last.
    prepared: Vec<CorrectionChange>,
}

/// A row of `time_correction`.
struct CorrectionChange {
    device: u64,
    measurement: u64,
    correction: TimeCorrection,
    /// Ids are allocated before their commits, so higher ones may already be stored. The row must not apply to those.
    is_overtaken: bool,
}

impl TimeCorrections {
    pub(super) fn new(corrections: FastHashMap<u64, TimeCorrection>) -> Self {
        let unusual = corrections.into_iter().filter(|(_, correction)| *correction != TimeCorrection::NONE);
        let by_device = unusual.map(|(device, correction)| (device, (correction, 0))).collect();
        Self { by_device, ..Self::default() }
    }

    /// Returns the statements that must be committed with these measurements.
    pub(super) fn prepare(&mut self, measurements: &[ObjectRow]) -> Vec<Statement> {
        self.prepared = self.changes(measurements);
        self.prepared.iter().flat_map(CorrectionChange::to_statements).collect()
    }

    fn changes(&self, measurements: &[ObjectRow]) -> Vec<CorrectionChange> {
        let mut changes = Vec::new();
        let mut changed = FastHashMap::default();
        let mut max_id = self.max_id;
        for row in measurements {
            let is_overtaken = row.id < max_id;
            max_id = max_id.max(row.id);
            let correction = TimeCorrection::of(row);
            let last_row = changed.get(&row.source).or_else(|| self.by_device.get(&row.source));
            let (recorded, first_id) = last_row.copied().unwrap_or((TimeCorrection::NONE, 0));
            if correction == recorded && row.id >= first_id {
                continue;
            }
            if !is_overtaken {
                changed.insert(row.source, (correction, row.id));
            }
            changes.push(CorrectionChange { device: row.source, measurement: row.id, correction, is_overtaken });
        }
        changes
    }

    /// Call this after the commit of the measurements that were prepared last.
    pub(super) fn record(&mut self, measurements: &[ObjectRow]) {
        for change in self.prepared.drain(..).filter(|change| !change.is_overtaken) {
            self.by_device.insert(change.device, (change.correction, change.measurement));
        }
        self.max_id = measurements.iter().map(|row| row.id).fold(self.max_id, u64::max);
    }

    /// Forgets the devices that have needed no correction since the id `watermark`.
    pub(super) fn forget_ended(&mut self, watermark: u64) {
        self.by_device.retain(|_, (correction, first_id)| *correction != TimeCorrection::NONE || *first_id > watermark);
    }
}

impl CorrectionChange {
    fn to_statements(&self) -> impl Iterator<Item = Statement> + use<> {
        const KEEP_FOR_LATER_IDS: &str = "INSERT OR IGNORE INTO time_correction(device, measurement, ahead, on_time)
            SELECT ?1, ?2 + 1, iif(max(measurement) IS NULL, ?3, ahead), ifnull(on_time, ?4) FROM time_correction
            WHERE device = ?1 AND measurement <= ?2";
        const INSERT: &str =
            "INSERT OR REPLACE INTO time_correction(device, measurement, ahead, on_time) VALUES (?, ?, ?, ?)";
        let statement = |sql, correction: TimeCorrection| {
            let key = [self.device, self.measurement].map(|id| Value::Int(id.cast_signed()));
            Statement { sql, values: key.into_iter().chain(correction.to_values()).collect() }
        };
        let keep = self.is_overtaken.then(|| statement(KEEP_FOR_LATER_IDS, TimeCorrection::NONE));
        keep.into_iter().chain([statement(INSERT, self.correction)])
    }
}

/// Deletes the rows that apply only up to the stored watermark, and those of deleted devices. It runs before a save moves
/// the watermark, because a late commit can lower the new one again.
pub(super) fn prune_statement() -> Statement {
    let sql = "DELETE FROM time_correction AS own WHERE device NOT IN (SELECT id FROM managed_object)
               OR EXISTS (SELECT 1 FROM time_correction WHERE device = own.device AND measurement > own.measurement
                          AND measurement <= (SELECT v FROM meta WHERE k = 'saved_measurement'))";
    Statement { sql, values: Vec::new() }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;
    use rusqlite::params_from_iter;

    use super::*;
    use crate::measurements::empty_row;

    /// Measurements of two devices with shuffled ids. They arrive at the time 0.
    fn measurements() -> impl Strategy<Value = Vec<ObjectRow>> {
        let times = vec![(0, Some(0)), (-9_000, Some(-9_000)), (-9_000, Some(0)), (-9_001, Some(0)), (90_000, None)];
        let to_row = |(id, (device, (time_ms, current_ms)))| ObjectRow { time_ms, current_ms, ..empty_row(id, device) };
        prop::collection::vec((1..=2u64, prop::sample::select(times)), 1..12)
            .prop_map(move |readings| Vec::from_iter((1..).zip(readings).map(to_row)))
            .prop_shuffle()
    }

    proptest! {
        #[test]
        fn each_correction_is_stored_exactly_in_any_order_of_commits(rows in measurements(), per_commit in 1..4usize) {
            let connection = Connection::open_in_memory().unwrap();
            connection.execute_batch("CREATE TABLE measurement(id, source); CREATE TABLE meta(k, v);").unwrap();
            connection.execute_batch(include_str!("../../migrations/0061_time_corrections.sql")).unwrap();
            connection.execute_batch(include_str!("../../migrations/0069_late_measurements.sql")).unwrap();
            let mut corrections = TimeCorrections::default();
            for commit in rows.chunks(per_commit) {
                for statement in corrections.prepare(commit) {
                    connection.execute(statement.sql, params_from_iter(&statement.values)).unwrap();
                }
                corrections.record(commit);
            }
            for row in &rows {
                let stored = TimeCorrection::read(&connection, row.source, row.id).unwrap();
                prop_assert_eq!(stored, TimeCorrection::of(row), "id {}", row.id);
            }
        }
    }
}
