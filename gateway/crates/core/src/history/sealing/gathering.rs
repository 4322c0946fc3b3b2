//! Reads the rows for one commit of the first phase, and chooses the chunks that they join.
//!
//! A row joins the chunk whose range contains it. Otherwise it extends a neighbouring chunk that is small, or starts a
//! new one. In each case the result ends before the next chunk, so the ranges of a source never overlap.

use rusqlite::{OptionalExtension as _, Row};
use tidegate_store::chunk::{ChunkRow, MAX_BYTES, MAX_ROW_BYTES, MAX_ROWS, Position};
use tidegate_store::{Snapshot, StoreError};

use super::boundaries::{Boundaries, MIN_ROWS};
use super::draft::Draft;
use super::pacing::StepLimits;
use super::window::Window;
use crate::history::chunk_cursor::{ChunkEntry, ENTRY_COLUMNS};
use crate::history::rows::position_at;

/// Each draft changes a few pages however small it is, so it counts as at least this many rows of a step.
const MIN_DRAFT_ROWS: usize = 32;

pub(super) const PREVIOUS_CHUNK: &str = "(last_time, last_id) < (?, ?) ORDER BY last_time DESC, last_id DESC";
pub(super) const NEXT_CHUNK: &str = "(last_time, last_id) >= (?, ?) ORDER BY last_time, last_id";

/// How far the first phase has got in a window.
#[derive(Clone, Copy)]
pub(super) struct SealCursor {
    pub(super) source: u64,
    pub(super) after: Position,
}

/// Returns the next drafts, and where to continue unless the window is finished.
pub(super) fn gather(
    snapshot: &Snapshot,
    window: &Window,
    start: SealCursor,
    limits: StepLimits,
) -> Result<(Vec<Draft>, Option<SealCursor>), StoreError> {
    let recent = read_recent(snapshot, window, start.source)?;
    let mut is_deleted = snapshot.prepare_cached("SELECT 1 FROM gone WHERE source = ?")?;
    let mut drafts = Vec::new();
    let mut rows = 0;
    let mut bytes = 0;
    for (&source, _) in window.sources.range(start.source..) {
        if is_deleted.exists([source.cast_signed()])? {
            continue;
        }
        let after = if source == start.source { start.after } else { window.after };
        let mut reader = SourceReader { snapshot, window, recent: &recent, source, after, changed_until: None };
        loop {
            let candidates = reader.candidates()?;
            let Some(first) = candidates.first() else { break };
            // The snapshot does not show the step's own changes, so it cannot rewrite a chunk twice.
            if limits.is_reached(rows, bytes) || Some(*first) <= reader.changed_until {
                return Ok((drafts, Some(SealCursor { source, after: reader.after })));
            }
            let draft = reader.draft(&candidates)?;
            rows += (draft.rows.len() + draft.skipped.len()).max(MIN_DRAFT_ROWS);
            bytes += draft.body_bytes();
            drafts.push(draft);
        }
    }
    Ok((drafts, None))
}

/// The window's rows that are not yet in the index by source, sorted. `measurement_place` would scan them per source.
fn read_recent(snapshot: &Snapshot, window: &Window, first_source: u64) -> rusqlite::Result<Vec<(u64, Position)>> {
    let mut query = snapshot.prepare_cached(
        "SELECT source, time, id FROM (
           SELECT source, time, id FROM measurement_recent UNION ALL SELECT source, time, id FROM measurement_unindexed)
         WHERE source >= ? AND (time, id) > (?, ?) AND (time, id) <= (?, ?) AND (time >= ? OR +id > ?)
         ORDER BY source, time, id",
    )?;
    let read = |row: &Row<'_>| Ok((row.get::<_, i64>(0)?.cast_unsigned(), position_at(row, 1)?));
    query.query_map(range_parameters(window, first_source, window.after), read)?.collect()
}

fn range_parameters(window: &Window, source: u64, after: Position) -> [i64; 7] {
    [
        source.cast_signed(),
        after.time_ms,
        after.id.cast_signed(),
        window.last.time_ms,
        window.last.id.cast_signed(),
        window.examined.before_ms,
        window.examined.max_id.cast_signed(),
    ]
}

/// `search` is [`PREVIOUS_CHUNK`] or [`NEXT_CHUNK`].
pub(super) fn find_chunk(
    snapshot: &Snapshot,
    source: u64,
    search: &str,
    position: Position,
) -> rusqlite::Result<Option<ChunkEntry>> {
    let parameters = [source.cast_signed(), position.time_ms, position.id.cast_signed()];
    let sql = format!("SELECT {ENTRY_COLUMNS} FROM measurement_chunk WHERE source = ? AND {search} LIMIT 1");
    snapshot.prepare_cached(&sql)?.query_row(parameters, ChunkEntry::from_row).optional()
}

/// Whether a later row should join a chunk.
pub(super) fn can_extend(
    snapshot: &Snapshot,
    boundaries: &Boundaries,
    chunk: &ChunkEntry,
    row: Position,
) -> Result<bool, StoreError> {
    Ok(chunk.count < MAX_ROWS
        && row.time_ms < boundaries.chunk_end(chunk.first.time_ms, chunk.last.time_ms, chunk.count)
        && has_spare_bytes(snapshot, chunk)?)
}

fn has_spare_bytes(snapshot: &Snapshot, entry: &ChunkEntry) -> Result<bool, StoreError> {
    Ok(entry.summary(snapshot)?.is_some_and(|summary| summary.body_bytes + MAX_ROW_BYTES <= MAX_BYTES))
}

struct SourceReader<'a> {
    snapshot: &'a Snapshot,
    window: &'a Window,
    recent: &'a [(u64, Position)],
    source: u64,
    /// The last row that has been handled.
    after: Position,
    /// The end of the step's last draft for this source.
    changed_until: Option<Position>,
}

impl SourceReader<'_> {
    /// The next unsealed rows, at most as many as fit in a chunk.
    fn candidates(&self) -> rusqlite::Result<Vec<Position>> {
        let mut query = self.snapshot.prepare_cached(
            "SELECT time, id FROM measurement_by_source
             WHERE source = ? AND (time, id) > (?, ?) AND (time, id) <= (?, ?) AND (+time >= ? OR +id > ?)
             ORDER BY time, id",
        )?;
        let indexed =
            query.query_map(range_parameters(self.window, self.source, self.after), |row| position_at(row, 0))?;
        let mut positions = indexed.take(MAX_ROWS).collect::<rusqlite::Result<Vec<_>>>()?;
        let start = self.recent.partition_point(|entry| *entry <= (self.source, self.after));
        let recent = self.recent[start..].iter().take_while(|(source, _)| *source == self.source);
        positions.extend(recent.map(|(_, position)| *position));
        positions.sort_unstable();
        positions.truncate(MAX_ROWS);
        Ok(positions)
    }

    /// Takes at least the first of the candidates.
    fn draft(&mut self, candidates: &[Position]) -> Result<Draft, StoreError> {
        let first = candidates[0];
        let mut draft = Draft { source: self.source, ..Draft::default() };
        let next = find_chunk(self.snapshot, self.source, NEXT_CHUNK, first)?;
        if let Some(containing) = next.filter(|next| next.first <= first) {
            let inside = &candidates[..candidates.partition_point(|position| *position <= containing.last)];
            if self.replace(&containing, &mut draft)? {
                self.add_rows(inside, MAX_BYTES, &mut draft)?;
            } else {
                draft.skipped = inside.to_vec();
                self.after = inside[inside.len() - 1];
            }
        } else {
            let in_gap = candidates.partition_point(|position| next.is_none_or(|next| *position < next.first));
            self.fill_gap(&candidates[..in_gap], next, &mut draft)?;
        }
        self.changed_until = self.changed_until.max(Some(self.after));
        Ok(draft)
    }

    /// Takes rows that lie between two chunks, or beyond all of them.
    fn fill_gap(
        &mut self,
        candidates: &[Position],
        next: Option<ChunkEntry>,
        draft: &mut Draft,
    ) -> Result<(), StoreError> {
        let boundaries = &self.window.boundaries;
        let first = candidates[0];
        if let Some(previous) = find_chunk(self.snapshot, self.source, PREVIOUS_CHUNK, first)?
            && Some(previous.first) > self.changed_until
            && can_extend(self.snapshot, boundaries, &previous, first)?
        {
            self.replace(&previous, draft)?;
        }
        let mut positions: Vec<Position> = draft.rows.iter().map(|row| row.position).collect();
        positions.extend(candidates);
        // After a change of the time zone, the previous chunk can itself be too long.
        let length = boundaries.first_chunk_length(&positions).saturating_sub(draft.rows.len()).max(1);
        self.add_rows(&candidates[..length], MAX_BYTES.saturating_sub(draft.body_bytes()), draft)?;
        // A device that uploads its past from new to old would otherwise leave a small chunk at each pass.
        if let Some(next) = next
            && draft.replaced_chunk.is_none()
            && draft.new.len() == candidates.len()
            && next.count + draft.new.len() < MIN_ROWS
            && next.last.time_ms < boundaries.month_end(first.time_ms)
            && has_spare_bytes(self.snapshot, &next)?
        {
            self.replace(&next, draft)?;
        }
        Ok(())
    }

    /// Moves a chunk's measurements into the draft. Returns false if the chunk is damaged.
    fn replace(&mut self, entry: &ChunkEntry, draft: &mut Draft) -> Result<bool, StoreError> {
        let Some(rows) = entry.open(self.snapshot)?.and_then(|chunk| entry.intact(chunk.rows())) else {
            return Ok(false);
        };
        draft.rows.extend(rows);
        draft.replaced_chunk = Some(entry.key);
        self.changed_until = Some(entry.last);
        Ok(true)
    }

    /// Reads the first row, and further ones while their bodies fit in `max_bytes`.
    fn add_rows(&mut self, positions: &[Position], max_bytes: usize, draft: &mut Draft) -> rusqlite::Result<()> {
        let mut query =
            self.snapshot.prepare_cached("SELECT type, body FROM measurement WHERE id = ? AND length(body) <= ?")?;
        let mut bytes = 0;
        for &position in positions {
            let read = |row: &Row<'_>| Ok(ChunkRow { position, kind: row.get(0)?, body: row.get(1)? });
            match query.query_row([position.id.cast_signed(), MAX_ROW_BYTES as i64], read) {
                Ok(row) => {
                    bytes += row.body.len();
                    if bytes > max_bytes && !draft.new.is_empty() {
                        break;
                    }
                    draft.has_recent |= self.recent.binary_search(&(self.source, position)).is_ok();
                    draft.new.push(position);
                    draft.rows.push(row);
                }
                Err(error @ rusqlite::Error::SqliteFailure(..)) => return Err(error),
                // The row is too large, or its type is not valid text.
                Err(_) => draft.skipped.push(position),
            }
            self.after = position;
        }
        Ok(())
    }
}
