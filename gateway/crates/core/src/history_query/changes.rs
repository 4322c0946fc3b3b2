//! Reads the changes of an on/off or text value.

use std::ops::Range;
use std::time::Instant;

use rusqlite::Row;
use tidegate_store::chunk::Position;
use tidegate_store::{Snapshot, StoreError};

use super::page::{EntryData, HistoryPage};

// A current value outlives the history of its change, so both queries also read `discrete_value`.
const PREVIOUS: &str = "SELECT time, id, json FROM value_change WHERE source = ?1 AND name = ?2 AND time < ?3
     UNION ALL SELECT time, 0, json FROM discrete_value WHERE source = ?1 AND name = ?2 AND time < ?3
     ORDER BY 1 DESC, 2 DESC LIMIT 1";
const CHANGES: &str = "SELECT time, id, json FROM value_change
     WHERE source = ?1 AND name = ?2 AND time >= ?3 AND (time > ?3 OR id >= ?4) AND time < ?5
     UNION ALL SELECT time, 0, json FROM discrete_value AS own
     WHERE source = ?1 AND name = ?2 AND (time, 0) >= (?3, ?4) AND time < ?5
       AND NOT EXISTS (SELECT 1 FROM value_change WHERE source = ?1 AND name = ?2 AND time = own.time)
     ORDER BY 1, 2";

/// Yields the last change before the period, and then those within it.
pub(super) struct ChangeCursor {
    device: i64,
    name: String,
    value: usize,
    next: Position,
    end_ms: i64,
    has_started: bool,
}

impl ChangeCursor {
    pub(super) fn new(device: u64, name: String, value: usize, period: &Range<i64>) -> Self {
        let next = Position { time_ms: period.start, id: 0 };
        Self { device: device.cast_signed(), name, value, next, end_ms: period.end, has_started: false }
    }

    /// Returns whether this was the last page.
    pub(super) fn read(
        &mut self,
        snapshot: &Snapshot,
        page: &mut HistoryPage,
        deadline: Instant,
    ) -> Result<bool, StoreError> {
        let Position { time_ms, id } = self.next;
        if !self.has_started {
            if let Some(row) = snapshot.prepare_cached(PREVIOUS)?.query((self.device, &self.name, time_ms))?.next()? {
                self.add_row(row, page)?;
            }
            self.has_started = true;
        }
        let mut statement = snapshot.prepare_cached(CHANGES)?;
        let mut rows = statement.query((self.device, &self.name, time_ms, id.cast_signed(), self.end_ms))?;
        while let Some(row) = rows.next()? {
            self.next = self.add_row(row, page)?;
            self.next.id += 1;
            if !page.can_grow(deadline) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn add_row(&self, row: &Row<'_>, page: &mut HistoryPage) -> rusqlite::Result<Position> {
        let position = Position { time_ms: row.get(0)?, id: row.get::<_, i64>(1)?.cast_unsigned() };
        if let Ok(state) = serde_json::from_str(row.get_ref(2)?.as_str().unwrap_or_default()) {
            page.push(position, self.value, EntryData::Change(state));
        }
        Ok(position)
    }
}
