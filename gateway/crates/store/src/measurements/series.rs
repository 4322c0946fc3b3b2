//! Maintains the table that lists the measurement series of each source.
//!
//! A device sends the same series repeatedly, so the writer caches what it has recorded and usually has nothing to
//! write.

use rusqlite::Connection;

use crate::ObjectRow;

/// Cache slots, each for one combination of source and series names. A miss only costs a lookup in the table.
const SLOT_COUNT: usize = 1 << SLOT_BITS;
const SLOT_BITS: u32 = 17;

/// A direct-mapped cache of the series that the table already contains.
pub(crate) struct SeriesCache(Vec<u64>);

impl Default for SeriesCache {
    fn default() -> Self {
        // Zeroed pages use no memory until they are written.
        Self(vec![0; SLOT_COUNT])
    }
}

impl SeriesCache {
    /// Records the series of measurements that are about to be stored, and returns the ids of those whose series may be
    /// new. If the commit fails, the caller must reset the cache.
    pub(crate) fn record(&mut self, measurements: &[ObjectRow]) -> Vec<u64> {
        let is_new = |row: &&ObjectRow| {
            const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;
            // Never 0, which marks an empty slot.
            let key = row.series.wrapping_add(row.source).wrapping_mul(GOLDEN) | 1;
            row.series != 0 && std::mem::replace(&mut self.0[(key >> (u64::BITS - SLOT_BITS)) as usize], key) != key
        };
        measurements.iter().filter(is_new).map(|row| row.id).collect()
    }
}

/// Adds the series of stored measurements, unless the table already refers to an unsealed measurement with that series.
pub(crate) fn add(connection: &Connection, measurements: &[u64]) -> rusqlite::Result<()> {
    if measurements.is_empty() {
        return Ok(());
    }
    let mut insert = connection.prepare_cached(
        "INSERT INTO measurement_series(source, fragment, name, measurement, time)
         SELECT measurement.source, fragment.key, series.key, measurement.id, measurement.time
         FROM measurement, json_each('{' || body || '}') AS fragment,
           json_each(CASE fragment.type WHEN 'object' THEN fragment.value ELSE '{}' END) AS series
         WHERE measurement.id = ?
           AND json_type(CASE series.type WHEN 'object' THEN series.value ELSE '{}' END, '$.value') \
             IN ('integer', 'real')
         ON CONFLICT DO UPDATE SET measurement = excluded.measurement, time = excluded.time
         WHERE NOT EXISTS (SELECT 1 FROM measurement WHERE id = measurement_series.measurement)",
    )?;
    for id in measurements {
        insert.execute([id.cast_signed()])?;
    }
    Ok(())
}
