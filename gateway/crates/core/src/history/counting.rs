//! Totals and offsets. A chunk is decoded only if neither its row nor its summary tells how much of it is selected.

use tidegate_store::chunk::Position;
use tidegate_store::{Snapshot, StoreError, is_reported_as_damaged};

use super::chunk_cursor::{ChunkCursor, ChunkEntry};
use super::rows::{self, Columns, position_at};
use super::selection::Selection;

/// Counts the selected measurements.
pub(crate) fn count(snapshot: &Snapshot, selection: &Selection) -> Result<u64, StoreError> {
    let mut total = 0;
    rows::scan(snapshot, selection, Columns::Position, &mut |_, is_selected| {
        total += u64::from(is_selected);
        Ok(true)
    })?;
    Ok(total + count_in_chunks_before(snapshot, selection, i128::MAX)?)
}

/// Counts the selected measurements of the chunks that start before `rank`.
fn count_in_chunks_before(snapshot: &Snapshot, selection: &Selection, rank: i128) -> Result<u64, StoreError> {
    let mut chunks = ChunkCursor::new(snapshot, selection)?;
    let mut total = 0;
    while let Some(entry) = chunks.next_before(rank)? {
        total += count_in_chunk(snapshot, selection, &entry)?;
    }
    Ok(total)
}

fn count_in_chunk(snapshot: &Snapshot, selection: &Selection, entry: &ChunkEntry) -> Result<u64, StoreError> {
    // Lists leave out a damaged chunk, so totals and offsets do too once the damage is known.
    let is_suspect = is_reported_as_damaged(entry.source, entry.first.time_ms, entry.last.time_ms);
    let count = match entry.known_count(snapshot, selection)? {
        Some(count) if !is_suspect => count,
        _ => entry.selected_rows(snapshot, selection)?.len(),
    };
    Ok(count as u64)
}

/// Drops up to `offset` measurements from the start of the selection, as far as that is possible by counting. Returns
/// how many remain to be skipped one by one, or `None` if the offset is past the end.
pub(super) fn skip_ahead(
    snapshot: &Snapshot,
    selection: &mut Selection,
    offset: u64,
) -> Result<Option<u64>, StoreError> {
    let mut walk =
        OffsetWalk { snapshot, selection, chunks: ChunkCursor::new(snapshot, selection)?, offset, stop: None };
    rows::scan(snapshot, selection, Columns::Position, &mut |row, is_selected| {
        let position = position_at(row, 0)?;
        Ok(walk.pass_chunks_before(selection.rank(position))? && walk.pass(position, u64::from(is_selected)))
    })?;
    walk.pass_chunks_before(i128::MAX)?;
    let OffsetWalk { stop: Some(stop), offset: remaining, .. } = walk else { return Ok(None) };
    if !selection.includes(stop) {
        // The walk has stopped at a chunk that starts before the range.
        return Ok(Some(offset));
    }
    selection.resume_at(stop);
    // The chunks that were passed as a whole may reach beyond the stop.
    Ok(Some(remaining + count_in_chunks_before(snapshot, selection, selection.rank(stop))?))
}

/// Passes rows and whole chunks in the order of their starts, for as long as they fit into the offset.
struct OffsetWalk<'a> {
    snapshot: &'a Snapshot,
    selection: &'a Selection,
    chunks: ChunkCursor<'a>,
    offset: u64,
    /// The start of the first row or chunk that did not fit.
    stop: Option<Position>,
}

impl OffsetWalk<'_> {
    /// Returns whether the walk continues.
    fn pass(&mut self, start: Position, count: u64) -> bool {
        match self.offset.checked_sub(count) {
            Some(remaining) => self.offset = remaining,
            None => self.stop = Some(start),
        }
        self.stop.is_none()
    }

    fn pass_chunks_before(&mut self, rank: i128) -> Result<bool, StoreError> {
        while self.stop.is_none()
            && let Some(entry) = self.chunks.next_before(rank)?
        {
            let count = count_in_chunk(self.snapshot, self.selection, &entry)?;
            self.pass(entry.start(self.selection), count);
        }
        Ok(self.stop.is_none())
    }
}
