//! Orders the measurements of overlapping chunks.
//!
//! A tenant has one chunk per device at any time, which are too many to keep decoded for a k-way merge. Instead, the
//! cursor decodes the positions of one chunk after another, and keeps only the batch of those that come first. A chunk
//! that starts after the end of a full batch is not read.

use tidegate_store::chunk::{Chunk, ChunkRow, Position};
use tidegate_store::{Snapshot, StoreError};

use super::chunk_cursor::{ChunkCursor, ChunkEntry};
use super::rows::MeasurementRef;
use super::selection::Selection;

/// Up to twice as many are collected before they are trimmed, which takes 4 MB.
const MAX_BATCH_ROWS: u64 = 65_536;

/// The location of a sealed measurement.
#[derive(Clone, Copy)]
pub(super) struct SealedRow {
    pub(super) position: Position,
    /// See [`ChunkEntry::key`].
    pub(super) chunk: i64,
    row: usize,
}

/// The sealed measurements of a selection, in its order.
pub(super) struct SealedCursor<'a> {
    snapshot: &'a Snapshot,
    selection: Selection,
    /// `None` at first, and after a batch that has left out rows of the chunks that it read.
    chunks: Option<ChunkCursor<'a>>,
    /// The next measurement is at the end.
    batch: Vec<SealedRow>,
    batch_rows: usize,
}

impl<'a> SealedCursor<'a> {
    /// `expected_rows` is how many measurements the caller will probably read. It only affects the speed.
    pub(super) fn new(snapshot: &'a Snapshot, selection: Selection, expected_rows: u64) -> Self {
        let batch_rows = expected_rows.clamp(1, MAX_BATCH_ROWS) as usize;
        Self { snapshot, selection, chunks: None, batch: Vec::new(), batch_rows }
    }

    /// Returns the next measurement only if it comes before this [`Selection::rank`].
    pub(super) fn next_before(&mut self, rank: i128) -> Result<Option<SealedRow>, StoreError> {
        if self.batch.is_empty() {
            self.fill_batch(rank)?;
        }
        Ok(self.batch.pop_if(|next| self.selection.rank(next.position) < rank))
    }

    /// Leaves the batch empty if no chunk with selected measurements starts before `rank`.
    fn fill_batch(&mut self, rank: i128) -> Result<(), StoreError> {
        let Self { snapshot, selection, batch, batch_rows, .. } = self;
        let chunks = match &mut self.chunks {
            Some(chunks) => chunks,
            missing => missing.insert(ChunkCursor::new(snapshot, selection)?),
        };
        // The highest rank in the batch. Every chunk that starts before it may have rows that belong in the batch.
        let mut batch_end: Option<i128> = None;
        // The last position of a batch that is full.
        let mut cutoff = None;
        while let Some(entry) = chunks.next_before(batch_end.unwrap_or(rank))? {
            if entry.known_count(snapshot, selection)? == Some(0) {
                continue;
            }
            for (row, position) in entry.selected_rows(snapshot, selection)? {
                let row_rank = Some(selection.rank(position));
                if cutoff.is_none() || row_rank < batch_end {
                    batch.push(SealedRow { position, chunk: entry.key, row });
                    batch_end = batch_end.max(row_rank);
                }
            }
            if batch.len() >= 2 * *batch_rows {
                let (_, last, _) =
                    batch.select_nth_unstable_by_key(*batch_rows - 1, |row| selection.rank(row.position));
                cutoff = Some(last.position);
                batch_end = Some(selection.rank(last.position));
                batch.truncate(*batch_rows);
            }
        }
        batch.sort_unstable_by_key(|row| std::cmp::Reverse(selection.rank(row.position)));
        if let Some(cutoff) = cutoff {
            selection.resume_after(cutoff);
            self.chunks = None;
        }
        Ok(())
    }
}

/// Rebuilds sealed measurements. It keeps only the latest chunk decoded, so pass it the rows of a chunk together.
#[derive(Default)]
pub(super) struct RowRebuilder {
    /// The chunk is `None` if it is damaged.
    open: Option<(ChunkEntry, Option<Chunk>)>,
    rebuilt: Option<ChunkRow>,
}

impl RowRebuilder {
    /// Returns `None` if the chunk is damaged.
    pub(super) fn rebuild(
        &mut self,
        snapshot: &Snapshot,
        sealed: SealedRow,
    ) -> Result<Option<MeasurementRef<'_>>, StoreError> {
        if self.open.as_ref().is_none_or(|(entry, _)| entry.key != sealed.chunk) {
            let entry = ChunkEntry::load(snapshot, sealed.chunk)?;
            self.open = Some((entry, entry.open(snapshot)?));
        }
        let Some((entry, Some(chunk))) = &self.open else { return Ok(None) };
        self.rebuilt = entry.intact(chunk.row(sealed.row));
        Ok(self.rebuilt.as_ref().map(|row| MeasurementRef::from_chunk_row(entry.source, row)))
    }
}
