//! Finds and removes the measurements that devices have at given times, for a protocol whose points replace each other.
//!
//! The view `measurement_place` would scan the recent rows once for each time, so these functions scan them once.

use std::collections::BTreeMap;

use tidegate_store::chunk::{Chunk, Position, table};
use tidegate_store::{Snapshot, Statement, StoreError};

use super::chunk_cursor::{ChunkCursor, ChunkEntry};
use super::lock::HistoryLock;
use super::lookup;
use super::removal::RemovalScope;
use super::rows::{MeasurementRef, recent_rows};
use super::selection::Selection;

/// These limit the duration of one [`visit_at`], and the size of a commit that replaces all that it has found.
const MAX_CHUNKS_PER_STEP: usize = 16;
const MAX_BYTES_PER_STEP: usize = 1 << 20;

/// The time of each source's newest measurement, or `i64::MIN` if it has none.
pub fn newest_times(snapshot: &Snapshot, sources: &[u64]) -> Result<BTreeMap<u64, i64>, StoreError> {
    let mut query = snapshot.prepare_cached(
        "SELECT (SELECT max(time) FROM measurement_by_source WHERE source = ?1),
                (SELECT max(last_time) FROM measurement_chunk WHERE source = ?1)",
    )?;
    let mut newest = BTreeMap::new();
    for &source in sources {
        let (in_rows, in_chunks): (Option<i64>, Option<i64>) =
            query.query_row([source.cast_signed()], |row| Ok((row.get(0)?, row.get(1)?)))?;
        newest.insert(source, in_rows.max(in_chunks).unwrap_or(i64::MIN));
    }
    for (source, position) in recent_rows(snapshot, 0)? {
        if let Some(time_ms) = newest.get_mut(&source) {
            *time_ms = position.time_ms.max(*time_ms);
        }
    }
    Ok(newest)
}

/// Visits the measurements at distinct, sorted pairs of source and time. Returns how many pairs this step has covered,
/// which is at least one. Damaged chunks are reported and left out.
pub fn visit_at(
    snapshot: &Snapshot,
    times: &[(u64, i64)],
    visit: &mut dyn FnMut(MeasurementRef<'_>),
) -> Result<usize, StoreError> {
    let mut recent_ids: BTreeMap<(u64, i64), Vec<u64>> = BTreeMap::new();
    for (source, position) in recent_rows(snapshot, 0)? {
        if times.binary_search(&(source, position.time_ms)).is_ok() {
            recent_ids.entry((source, position.time_ms)).or_default().push(position.id);
        }
    }
    let mut indexed = snapshot.prepare_cached("SELECT id FROM measurement_by_source WHERE source = ? AND time = ?")?;
    let mut sealed = SealedLookup::default();
    let mut bytes = 0;
    for (covered, &(source, time_ms)) in times.iter().enumerate() {
        if sealed.opened_count >= MAX_CHUNKS_PER_STEP || bytes >= MAX_BYTES_PER_STEP {
            return Ok(covered);
        }
        let mut count_and_visit = |measurement: MeasurementRef<'_>| {
            bytes += measurement.body.len();
            visit(measurement);
        };
        let mut ids = recent_ids.remove(&(source, time_ms)).unwrap_or_default();
        for id in indexed.query_map([source.cast_signed(), time_ms], |row| row.get::<_, i64>(0))? {
            ids.push(id?.cast_unsigned());
        }
        for id in ids {
            if let Some((_, row)) = lookup::find_row(snapshot, None, id)? {
                count_and_visit(MeasurementRef::from_chunk_row(source, &row));
            }
        }
        sealed.visit_at(snapshot, source, time_ms, &mut count_and_visit)?;
    }
    Ok(times.len())
}

/// The statements that delete measurements, each given with its source. Commit them before releasing the lock.
pub async fn removal_statements(
    lock: &HistoryLock,
    measurements: Vec<(u64, Position)>,
) -> Result<Vec<Statement>, StoreError> {
    let ids: Vec<u64> = measurements.iter().map(|(_, position)| position.id).collect();
    let ids_by_chunk = lock.history.reads.read_step(move |snapshot| {
        let mut ids_by_chunk: BTreeMap<i64, Vec<u64>> = BTreeMap::new();
        for (source, position) in measurements {
            if let Some(chunk) = lookup::chunk_at(snapshot, source, position)? {
                ids_by_chunk.entry(chunk.key).or_default().push(position.id);
            }
        }
        Ok(ids_by_chunk)
    });
    let mut statements = vec![table::delete_rows(&ids)];
    for (chunk, ids) in ids_by_chunk.await? {
        statements.extend(lock.remove_from_chunk(chunk, RemovalScope::Ids(ids)).await?.statements);
    }
    Ok(statements)
}

/// Keeps the last chunk decoded, because the next time usually falls into it too.
#[derive(Default)]
struct SealedLookup {
    last_key: Option<i64>,
    /// `None` if that chunk is damaged.
    last_chunk: Option<Chunk>,
    opened_count: usize,
}

impl SealedLookup {
    fn visit_at(
        &mut self,
        snapshot: &Snapshot,
        source: u64,
        time_ms: i64,
        visit: &mut dyn FnMut(MeasurementRef<'_>),
    ) -> Result<(), StoreError> {
        let mut chunks = ChunkCursor::new(snapshot, &Selection::of_source(source).between(time_ms, time_ms))?;
        while let Some(entry) = chunks.next()? {
            let Some(chunk) = self.open(snapshot, &entry)? else { continue };
            let times = entry.intact(chunk.times()).unwrap_or_default();
            let start = times.partition_point(|time| *time < time_ms);
            let end = times.partition_point(|time| *time <= time_ms);
            for row in (start..end).filter_map(|index| entry.intact(chunk.row(index))) {
                visit(MeasurementRef::from_chunk_row(source, &row));
            }
        }
        Ok(())
    }

    fn open(&mut self, snapshot: &Snapshot, entry: &ChunkEntry) -> Result<Option<&Chunk>, StoreError> {
        if self.last_key != Some(entry.key) {
            self.last_chunk = entry.open(snapshot)?;
            self.last_key = Some(entry.key);
            self.opened_count += 1;
        }
        Ok(self.last_chunk.as_ref())
    }
}
