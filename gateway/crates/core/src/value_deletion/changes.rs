//! Deletes the changes of an on/off or text value, and then lets the newest remaining one be current.

use rusqlite::{OptionalExtension as _, Row};
use tidegate_base::reading::DiscreteValue;
use tidegate_store::chunk::Position;
use tidegate_store::{Statement, StoreError, Value};
use tokio::sync::watch;

use super::tally::DeletionTally;
use crate::App;
use crate::device_data::deletion::ROWS_PER_DELETE;
use crate::device_data::table_mapping::id_list;
use crate::discrete::history_sql::{CURRENT, CURRENT_WITHOUT_CHANGE};
use crate::discrete::rows::replace_statement;
use crate::error::ApiError;
use crate::history::rows::position_at;
use crate::history::selection::Selection;

const CHANGES: &str = "SELECT time, id, json FROM value_change
     WHERE source = ?1 AND name = ?2 AND time BETWEEN ?3 AND ?5 AND (time > ?3 OR id >= ?4) ORDER BY time, id LIMIT ?6";
const NEWEST_CHANGE: &str = "SELECT time, id, json FROM value_change
     WHERE source = ?1 AND name = ?2 AND json != 'null' ORDER BY time DESC, id DESC LIMIT 1";

/// A change, or the current value.
struct StateRow {
    position: Position,
    json: String,
}

impl StateRow {
    fn from_row(row: &Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self { position: position_at(row, 0)?, json: row.get(2)? })
    }

    /// Returns `None` if the row is damaged.
    fn value(&self) -> Option<DiscreteValue> {
        serde_json::from_str(&self.json).ok()
    }

    fn add_to(&self, tally: &mut DeletionTally) {
        if let Some(value) = self.value().filter(|value| *value != DiscreteValue::Unavailable) {
            tally.add_change(self.position, value);
        }
    }
}

pub(super) struct ChangeDeletion {
    pub(super) device: u64,
    pub(super) name: String,
    pub(super) range: Selection,
    /// Changes from this id on stay.
    pub(super) before_id: u64,
    /// Whether to delete the marks that the value was unavailable. They are never counted.
    pub(super) includes_marks: bool,
}

impl ChangeDeletion {
    fn includes(&self, row: &StateRow) -> bool {
        let is_in_range = (self.range.first..=self.range.last).contains(&row.position);
        let is_mark = row.value() == Some(DiscreteValue::Unavailable);
        is_in_range && row.position.id < self.before_id && (self.includes_marks || !is_mark)
    }

    async fn read_one(&self, app: &App, sql: &'static str) -> Result<Option<StateRow>, StoreError> {
        let key = (self.device.cast_signed(), self.name.clone());
        let read = app.long_reads.read_step(move |snapshot| {
            Ok(snapshot.prepare_cached(sql)?.query_row(key, StateRow::from_row).optional()?)
        });
        read.await
    }

    /// Call this before the first step.
    pub(super) async fn count_current(
        &self,
        app: &App,
        progress: &watch::Sender<DeletionTally>,
    ) -> Result<(), StoreError> {
        if let Some(current) = self.read_one(app, CURRENT_WITHOUT_CHANGE).await?.filter(|row| self.includes(row)) {
            progress.send_modify(|tally| current.add_to(tally));
        }
        Ok(())
    }

    /// Handles the changes from `start` on, and returns the start of the next step.
    pub(super) async fn step(
        &self,
        app: &App,
        start: Position,
        is_preview: bool,
        progress: &watch::Sender<DeletionTally>,
    ) -> Result<Option<Position>, ApiError> {
        let last_ms = self.range.last.time_ms;
        let source = self.device.cast_signed();
        let parameters = (source, self.name.clone(), start.time_ms, start.id.cast_signed(), last_ms, ROWS_PER_DELETE);
        let read = app.long_reads.read_step(move |snapshot| {
            let mut statement = snapshot.prepare_cached(CHANGES)?;
            let rows = statement.query_map(parameters, StateRow::from_row)?;
            Ok(rows.collect::<rusqlite::Result<Vec<_>>>()?)
        });
        let mut rows = read.await?;
        let last = rows.get(ROWS_PER_DELETE as usize - 1).map(|row| row.position);
        rows.retain(|row| self.includes(row));
        if !is_preview && !rows.is_empty() {
            let ids: Vec<u64> = rows.iter().map(|row| row.position.id).collect();
            let sql = "DELETE FROM value_change WHERE id IN (SELECT value FROM json_each(?))";
            app.writer.delete_rows(vec![Statement { sql, values: vec![Value::Text(id_list(&ids))] }]).await?;
        }
        progress.send_modify(|tally| rows.iter().for_each(|row| row.add_to(tally)));
        Ok(last.map(|last| Position { id: last.id + 1, ..last }))
    }

    /// Call this after the last step.
    pub(super) async fn replace_current(&self, app: &App) -> Result<(), ApiError> {
        let _lock = app.object_locks.lock(self.device).await;
        let Some(current) = self.read_one(app, CURRENT).await?.filter(|row| self.includes(row)) else { return Ok(()) };
        let newest = self.read_one(app, NEWEST_CHANGE).await?;
        let row = newest.as_ref().map(|row| (row.position.time_ms, row.json.clone()));
        let statement = replace_statement(self.device, &self.name, row);
        // A report during the commit must not pass for a repeat of the deleted value. Like this, it waits for the lock.
        let cache = &app.current_values.discrete;
        cache.replace(self.device, &self.name, None);
        let committed = app.writer.delete_rows(vec![statement]).await;
        let stored = if committed.is_ok() { newest } else { Some(current) };
        cache.replace(self.device, &self.name, stored.and_then(|row| Some((row.value()?, row.position.time_ms))));
        Ok(committed?)
    }
}
