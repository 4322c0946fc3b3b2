//! Maintains the table that lists the measurement series of each source.
//!
//! A device sends the same series repeatedly, so the writer caches what it has recorded and usually has nothing to
//! write.

use std::collections::HashSet;
use std::hash::BuildHasher as _;

use rusqlite::Connection;

use crate::ObjectRow;

/// Cache slots, each for one combination of source and series names. A miss only costs a lookup in the table.
const SLOT_COUNT: usize = 1 << SLOT_BITS;
const SLOT_BITS: u32 = 17;
/// The cache of single series is cleared at this many entries, which take about 300 kB.
const MAX_SINGLE_SERIES: usize = 28_000;

/// The series that the table already contains.
pub(crate) struct SeriesCache {
    /// A direct-mapped cache of the combinations of series that each source has sent.
    combinations: Vec<u64>,
    /// A hash for each source and series. It covers equipment that reports only changes, whose combinations keep varying.
    single_series: HashSet<u64>,
}

impl Default for SeriesCache {
    fn default() -> Self {
        // Zeroed pages use no memory until they are written.
        Self { combinations: vec![0; SLOT_COUNT], single_series: HashSet::new() }
    }
}

impl SeriesCache {
    /// Records the series of measurements that are about to be stored, and returns the ids of those whose series may be
    /// new. If the commit fails, the caller must reset the cache.
    pub(crate) fn record(&mut self, measurements: &[ObjectRow]) -> Vec<u64> {
        let is_new = |row: &&ObjectRow| row.series != 0 && self.add_combination(row) && self.add_single_series(row);
        measurements.iter().filter(is_new).map(|row| row.id).collect()
    }

    /// Returns whether the combination was unknown.
    fn add_combination(&mut self, row: &ObjectRow) -> bool {
        const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;
        // Never 0, which marks an empty slot.
        let key = row.series.wrapping_add(row.source).wrapping_mul(GOLDEN) | 1;
        std::mem::replace(&mut self.combinations[(key >> (u64::BITS - SLOT_BITS)) as usize], key) != key
    }

    /// Returns whether any series may be unknown. A row without a typed form counts as unknown, to avoid parsing its JSON.
    fn add_single_series(&mut self, row: &ObjectRow) -> bool {
        let Some(typed) = &row.typed else { return true };
        let mut has_new_series = false;
        for reading in typed.readings() {
            if self.single_series.len() >= MAX_SINGLE_SERIES {
                self.single_series.clear();
            }
            let hash = self.single_series.hasher().hash_one((row.source, reading.fragment, reading.series));
            has_new_series |= self.single_series.insert(hash);
        }
        has_new_series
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::hash::{BuildHasherDefault, DefaultHasher};

    use tidegate_base::typed_measurement::{ReadingSpans, TypedMeasurement};

    use super::*;
    use crate::measurements::empty_row;

    /// Each letter of `names` is a series.
    fn row(id: u64, source: u64, names: &str) -> ObjectRow {
        let spans = (1..u32::try_from(names.len()).unwrap() + 1).map(|index| ReadingSpans {
            fragment: index..index + 1,
            series: index..index + 1,
            number: 0..1,
            unit: None,
        });
        let typed = TypedMeasurement::new("t".into(), None, format!("7{names}"), spans).unwrap();
        let series = BuildHasherDefault::<DefaultHasher>::default().hash_one(names);
        ObjectRow { series, typed: Some(typed.into()), ..empty_row(id, source) }
    }

    #[test]
    fn a_new_combination_of_known_series_needs_no_statement() {
        let reports = [(1, "abc"), (1, "abc"), (1, "bc"), (1, "ad"), (2, "a"), (1, "db")];
        let rows = Vec::from_iter((1..).zip(reports).map(|(id, (source, names))| row(id, source, names)));
        assert_eq!(SeriesCache::default().record(&rows), [1, 4, 5]);
    }

    #[test]
    fn a_full_cache_forgets_its_series_and_reports_them_as_new() {
        let mut cache = SeriesCache::default();
        cache.record(&Vec::from_iter((1..=MAX_SINGLE_SERIES as u64).map(|id| row(id, id, "ab"))));
        assert!(cache.single_series.len() <= MAX_SINGLE_SERIES);
        assert_eq!(cache.record(&[row(7, 1, "a")]), [7]);
    }
}
