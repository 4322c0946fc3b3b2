//! Records how the times of measurements were corrected for a wrong clock, and which measurements were forecasts.
//!
//! A stored measurement has only its own time, but a start after a crash must order the unsaved ones as they were ordered
//! on arrival. A row is written only when a device's correction changes, so a steady error costs no write per reading.

use tidegate_base::fast_hash::FastHashMap;

use crate::{ObjectRow, Statement, Value};

/// A correction varies with the delay of a reading. Smaller changes are not recorded.
const TOLERANCE_MS: u64 = 5_000;

/// The last recorded correction of each device, unless that is 0. `None` stands for a forecast.
#[derive(Default)]
pub(super) struct TimeCorrections(pub(super) FastHashMap<u64, Option<i64>>);

/// A row of `time_correction`.
pub(super) struct CorrectionChange {
    device: u64,
    measurement: u64,
    ahead_ms: Option<i64>,
}

impl TimeCorrections {
    /// The rows that must be committed with these measurements.
    pub(super) fn changes(&self, measurements: &[ObjectRow]) -> Vec<CorrectionChange> {
        let mut changes = Vec::new();
        let mut changed = FastHashMap::default();
        for row in measurements {
            let ahead_ms = row.current_ms.map(|current_ms| row.time_ms - current_ms);
            let recorded_ms = changed.get(&row.source).or_else(|| self.0.get(&row.source)).copied().unwrap_or(Some(0));
            let is_close = ahead_ms.zip(recorded_ms).is_some_and(|(new, old)| new.abs_diff(old) <= TOLERANCE_MS);
            if ahead_ms != recorded_ms && !is_close {
                changed.insert(row.source, ahead_ms);
                changes.push(CorrectionChange { device: row.source, measurement: row.id, ahead_ms });
            }
        }
        changes
    }

    /// Call this after the commit.
    pub(super) fn record(&mut self, measurements: &[ObjectRow]) {
        for change in self.changes(measurements) {
            if change.ahead_ms == Some(0) {
                self.0.remove(&change.device);
            } else {
                self.0.insert(change.device, change.ahead_ms);
            }
        }
    }
}

impl CorrectionChange {
    pub(super) fn to_statement(&self) -> Statement {
        let sql = "INSERT OR REPLACE INTO time_correction(device, measurement, ahead) VALUES (?, ?, ?)";
        let values = vec![
            Value::Int(self.device.cast_signed()),
            Value::Int(self.measurement.cast_signed()),
            self.ahead_ms.map_or(Value::Null, Value::Int),
        ];
        Statement { sql, values }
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
