//! Finds single measurements. With the source and the position, that takes one index seek. With the id alone, it
//! decodes the ids of about one chunk per device, because the ids of all devices are interleaved.

use std::collections::BTreeSet;

use tidegate_store::chunk::{ChunkRow, Position};
use tidegate_store::{Snapshot, StoreError};

use super::chunk_cursor::{ChunkCursor, ChunkEntry, ENTRY_COLUMNS};
use super::rows::MeasurementRef;
use super::selection::Selection;

/// A row that waits for the sweep equals its sealed copy, so it needs no special treatment.
const ROW_BY_ID: &str = "SELECT time, id, body, source, type FROM measurement
    WHERE id = ?1 AND (?2 IS NULL OR tenant = ?2) AND source NOT IN (SELECT source FROM gone)";

/// The chunks of the tenant ?2 whose range of ids contains ?1.
pub(super) fn chunks_by_id_sql() -> String {
    format!(
        "SELECT {ENTRY_COLUMNS} FROM chunk_span CROSS JOIN measurement_chunk INDEXED BY measurement_chunk_by_id
           ON id_span = span AND min_id BETWEEN ?1 - span AND ?1
         WHERE max_id >= ?1 AND tenant = ?2 AND source NOT IN (SELECT source FROM gone)"
    )
}

/// Returns a measurement of the tenant, with its source.
pub(crate) fn find(snapshot: &Snapshot, tenant: &str, id: u64) -> Result<Option<(u64, ChunkRow)>, StoreError> {
    if let Some(found) = find_row(snapshot, Some(tenant), id)? {
        return Ok(Some(found));
    }
    let mut statement = snapshot.prepare_cached(&chunks_by_id_sql())?;
    let mut candidates = statement.query((id.cast_signed(), tenant))?;
    while let Some(candidate) = candidates.next()? {
        let entry = ChunkEntry::from_row(candidate)?;
        if let Some(row) = rebuild_by_id(snapshot, &entry, &[id])?.pop() {
            return Ok(Some((entry.source, row)));
        }
    }
    Ok(None)
}

/// Like [`find`], but does not search the chunks.
pub(crate) fn find_row(
    snapshot: &Snapshot,
    tenant: Option<&str>,
    id: u64,
) -> Result<Option<(u64, ChunkRow)>, StoreError> {
    snapshot.check_time()?;
    let mut statement = snapshot.prepare_cached(ROW_BY_ID)?;
    let mut rows = statement.query((id.cast_signed(), tenant))?;
    let Some(row) = rows.next()? else { return Ok(None) };
    let MeasurementRef { position, source, kind, body } = MeasurementRef::from_row(row)?;
    Ok(Some((source, ChunkRow { position, kind: kind.into(), body: body.to_vec() })))
}

/// The measurements of a chunk that have one of these ids.
pub(crate) fn rebuild_by_id(snapshot: &Snapshot, entry: &ChunkEntry, ids: &[u64]) -> Result<Vec<ChunkRow>, StoreError> {
    let Some(chunk) = entry.open(snapshot)? else { return Ok(Vec::new()) };
    let sealed_ids = entry.intact(chunk.ids()).unwrap_or_default();
    let rows = ids.iter().filter_map(|id| sealed_ids.iter().position(|sealed_id| sealed_id == id));
    Ok(rows.filter_map(|row| entry.intact(chunk.row(row))).collect())
}

/// The chunk of a source whose range contains `position`.
pub(crate) fn chunk_at(snapshot: &Snapshot, source: u64, position: Position) -> Result<Option<ChunkEntry>, StoreError> {
    let selection = Selection { first: position, last: position, ..Selection::of_source(source) };
    ChunkCursor::new(snapshot, &selection)?.next()
}

/// Returns those of a source's positions at which there is no measurement. One in a damaged chunk counts as present.
pub(crate) fn missing(
    snapshot: &Snapshot,
    source: u64,
    mut positions: BTreeSet<Position>,
) -> Result<BTreeSet<Position>, StoreError> {
    let mut row_by_id = snapshot.prepare_cached("SELECT 1 FROM measurement WHERE id = ?")?;
    let mut missing = BTreeSet::new();
    while let Some(position) = positions.pop_first() {
        if row_by_id.exists([position.id.cast_signed()])? {
            continue;
        }
        let Some(entry) = chunk_at(snapshot, source, position)? else {
            missing.insert(position);
            continue;
        };
        let Some(chunk) = entry.open(snapshot)? else { continue };
        let Some(ids) = entry.intact(chunk.ids()) else { continue };
        if !ids.contains(&position.id) {
            missing.insert(position);
        }
        // Avoid decoding the chunk again for each of its other measurements.
        positions.retain(|other| *other > entry.last || !ids.contains(&other.id));
    }
    Ok(missing)
}
