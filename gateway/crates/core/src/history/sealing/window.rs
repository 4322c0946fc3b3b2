//! Finds the next time range of a tenant to seal, and the sources that have rows in it.
//!
//! A window is a whole day even if that has millions of rows, so that each chunk is written once. Sparse days share a
//! window, to save commits. Only a lack of space ends a window within a day.

use std::collections::BTreeMap;

use rusqlite::Connection;
use tidegate_store::chunk::Position;

use super::boundaries::Boundaries;
use crate::history::rows::position_at;

/// A window ends at the first midnight after this many rows.
const MIN_WINDOW_ROWS: u64 = 16_384;
const ROWS_PER_SCAN: u32 = 16_384;
/// What a row takes in the database besides its body, with its index entries.
const ROW_OVERHEAD_BYTES: u64 = 100;

/// Rows that an earlier pass has tried to seal: those before a time, up to an id. Late data has higher ids.
#[derive(Clone, Copy, Default)]
pub(super) struct ExaminedRows {
    pub(super) before_ms: i64,
    pub(super) max_id: u64,
}

/// The rows to seal before the next sweep.
pub(super) struct Window {
    pub(super) tenant: String,
    pub(super) boundaries: Boundaries,
    pub(super) examined: ExaminedRows,
    /// The window starts after this position.
    pub(super) after: Position,
    /// The last row that the scan has found.
    pub(super) last: Position,
    /// The scan ends before this time.
    pub(super) end_ms: i64,
    /// The scan also ends when `body_bytes` reaches this limit.
    pub(super) max_body_bytes: u64,
    /// The number of rows of each source.
    pub(super) sources: BTreeMap<u64, u64>,
    pub(super) rows: u64,
    pub(super) body_bytes: u64,
}

impl Window {
    /// An empty window without a limit on its size.
    pub(super) fn new(tenant: &str, boundaries: &Boundaries, after: Position, end_ms: i64) -> Self {
        Self {
            tenant: tenant.to_owned(),
            boundaries: boundaries.clone(),
            examined: ExaminedRows::default(),
            after,
            last: after,
            end_ms,
            max_body_bytes: u64::MAX,
            sources: BTreeMap::new(),
            rows: 0,
            body_bytes: 0,
        }
    }

    /// Extends the window by some rows. Returns whether it is complete.
    pub(super) fn scan(&mut self, connection: &Connection) -> rusqlite::Result<bool> {
        let mut query = connection.prepare_cached(
            "SELECT entry_time, entry_id, source, length(body) FROM (
               SELECT time AS entry_time, id AS entry_id FROM measurement_of_tenant
               WHERE tenant = ? AND (time, id) > (?, ?) AND time < ? AND (+time >= ? OR +id > ?)
               ORDER BY entry_time, entry_id LIMIT ?) CROSS JOIN measurement ON id = entry_id",
        )?;
        let mut rows = query.query((
            &self.tenant,
            self.last.time_ms,
            self.last.id.cast_signed(),
            self.end_ms,
            self.examined.before_ms,
            self.examined.max_id.cast_signed(),
            ROWS_PER_SCAN,
        ))?;
        let rows_before = self.rows;
        while let Some(row) = rows.next()? {
            let position = position_at(row, 0)?;
            if position.time_ms >= self.end_ms || self.body_bytes >= self.max_body_bytes {
                return Ok(true);
            }
            self.last = position;
            *self.sources.entry(row.get::<_, i64>(2)?.cast_unsigned()).or_default() += 1;
            self.body_bytes += u64::from(row.get::<_, u32>(3)?);
            self.rows += 1;
            if self.rows == MIN_WINDOW_ROWS {
                self.end_ms = self.end_ms.min(self.boundaries.day_end(position.time_ms));
            }
        }
        Ok(self.rows - rows_before < u64::from(ROWS_PER_SCAN))
    }

    /// An estimate of the space that the window's rows take.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.body_bytes + self.rows * ROW_OVERHEAD_BYTES
    }
}
