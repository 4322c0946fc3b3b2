//! Keeps the table of the series that the measurements of each source have.
//!
//! A device sends the same series again and again, so the writer remembers what it has noted, and mostly there is nothing to write.

use rusqlite::Connection;

use super::ObjectRow;

/// Sources with the names of their series that are remembered; those beyond are looked up in the table again.
const PLACES: usize = 1 << PLACE_BITS;
const PLACE_BITS: u32 = 17;

/// What the table has, as far as it is remembered.
pub(super) struct Noted(Vec<u64>);

impl Default for Noted {
    fn default() -> Self {
        // Zeroes take memory only where something is written.
        Self(vec![0; PLACES])
    }
}

impl Noted {
    /// Notes the series of measurements that are about to be stored. Returns the ids of those whose series may be new. When they are not
    /// stored after all, everything is to be forgotten.
    pub(super) fn note(&mut self, measurements: &[ObjectRow]) -> Vec<u64> {
        let is_new = |row: &&ObjectRow| {
            const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;
            // Never 0, which stands for an empty place.
            let key = row.series.wrapping_add(row.source).wrapping_mul(GOLDEN) | 1;
            row.series != 0 && std::mem::replace(&mut self.0[(key >> (u64::BITS - PLACE_BITS)) as usize], key) != key
        };
        measurements.iter().filter(is_new).map(|row| row.id).collect()
    }
}

/// Adds the series of stored measurements, unless the table knows another measurement that has them.
pub(super) fn add(connection: &Connection, measurements: &[u64]) -> rusqlite::Result<()> {
    if measurements.is_empty() {
        return Ok(());
    }
    let mut add = connection.prepare_cached(
        "INSERT INTO measurement_series(source, fragment, name, measurement)
         SELECT measurement.source, fragment.key, series.key, measurement.id
         FROM measurement, json_each('{' || body || '}') AS fragment,
           json_each(CASE fragment.type WHEN 'object' THEN fragment.value ELSE '{}' END) AS series
         WHERE measurement.id = ?
           AND json_type(CASE series.type WHEN 'object' THEN series.value ELSE '{}' END, '$.value') IN ('integer', 'real')
         ON CONFLICT DO UPDATE SET measurement = excluded.measurement
         WHERE NOT EXISTS (SELECT 1 FROM measurement WHERE id = measurement_series.measurement)",
    )?;
    for id in measurements {
        add.execute([id.cast_signed()])?;
    }
    Ok(())
}
