//! Deletes the numbers of a series, from rows and from chunks.
//!
//! A step handles all rows and chunks up to some position, as one snapshot shows them. So sealing between two steps
//! neither hides a reading nor lets it count twice.

use tidegate_base::message::Tenant;
use tidegate_engine::writer::Change;
use tidegate_store::chunk::{Position, table};
use tidegate_store::{Snapshot, Statement, StoreError, Value};
use tokio::sync::watch;

use super::tally::DeletionTally;
use crate::App;
use crate::current_values::DeletedNumbers;
use crate::device_data::deletion::ROWS_PER_DELETE;
use crate::error::ApiError;
use crate::history::chunk_cursor::{ChunkCursor, ChunkEntry};
use crate::history::lock::HistoryLock;
use crate::history::reading_filter::ReadingFilter;
use crate::history::removal::RemovalScope;
use crate::history::rows::for_each_row;
use crate::history::selection::Selection;
use crate::measurements::cutting::Remainder;
use crate::measurements::deletion::CHUNKS_PER_DELETE;
use crate::measurements::known_series;

/// These limit how long a step holds the lock, and how much its commit adds to the write-ahead log.
const MAX_SEALED_PER_STEP: usize = 8192;
const MAX_ROW_BYTES_PER_STEP: usize = 1 << 20;

pub(super) struct NumberDeletion {
    pub(super) tenant: Tenant,
    pub(super) device: u64,
    /// Its range is what is left to do.
    pub(super) filter: ReadingFilter,
    pub(super) is_preview: bool,
}

impl NumberDeletion {
    /// Returns whether another step must follow.
    pub(super) async fn step(&mut self, app: &App, progress: &watch::Sender<DeletionTally>) -> Result<bool, ApiError> {
        let lock = if self.is_preview { None } else { Some(app.history.lock_for_request().await) };
        let mut step = match self.read(app, progress).await {
            Err(StoreError::Interrupted) => {
                // The writer interrupts reads for a moment when it truncates the write-ahead log.
                app.writer.wait_until_written().await;
                self.read(app, progress).await?
            }
            read => read?,
        };
        if let Some(lock) = lock {
            self.commit(app, &lock, &mut step).await?;
        }
        progress.send_replace(step.tally);
        let end = step.filter.range.last;
        self.filter.range.resume_after(end);
        Ok(end < self.filter.range.last)
    }

    async fn read(&self, app: &App, progress: &watch::Sender<DeletionTally>) -> Result<NumberStep, StoreError> {
        let tally = progress.borrow().clone();
        let step = NumberStep { filter: self.filter.clone(), tally, statements: Vec::new(), chunks: Vec::new() };
        app.long_reads.read_step(move |snapshot| step.read(snapshot)).await
    }

    async fn commit(&self, app: &App, lock: &HistoryLock, step: &mut NumberStep) -> Result<(), ApiError> {
        let mut statements = std::mem::take(&mut step.statements);
        for &(key, readings) in &step.chunks {
            let removal = lock.remove_from_chunk(key, RemovalScope::Readings(Box::new(step.filter.clone()))).await?;
            // The damage can be in another value's column.
            if removal.statements.is_empty() {
                step.tally.readings -= readings;
                step.tally.damaged_chunks += 1;
            }
            statements.extend(removal.statements);
        }
        if statements.is_empty() {
            return Ok(());
        }
        // The list of series only notices that a measurement is gone, not that it has changed.
        statements.push(known_series::mark_stale(self.device, self.filter.name()));
        statements.push(self.doubt(app, &step.filter.range));
        lock.commit(Change { invalidates_series: true, ..Change::deleting_rows(statements) }).await?;
        Ok(())
    }

    /// The statement that makes the previous number current, if the current one is in `range` and gets deleted.
    pub(super) fn doubt(&self, app: &App, range: &Selection) -> Statement {
        let deleted = DeletedNumbers {
            tenant: &self.tenant,
            device: Some(self.device),
            name: Some(self.filter.name()),
            first: range.first,
            last: range.last,
            before_id: self.filter.before_id,
        };
        app.current_values.doubt(&app.inventory, &deleted)
    }
}

/// What one step has found.
struct NumberStep {
    /// Its range ends where the step does.
    filter: ReadingFilter,
    tally: DeletionTally,
    /// For the rows.
    statements: Vec<Statement>,
    /// The key of each chunk with selected readings, and their number.
    chunks: Vec<(i64, u64)>,
}

impl NumberStep {
    fn read(mut self, snapshot: &Snapshot) -> Result<Self, StoreError> {
        let deletion_end = self.filter.range.last;
        let entries = self.list_chunks(snapshot)?;
        self.read_rows(snapshot)?;
        let end = self.filter.range.last;
        for entry in entries.iter().filter(|entry| entry.first <= end) {
            let is_intact = self.read_chunk(snapshot, entry)?;
            // Late rows can spread a chunk over several steps.
            if !is_intact && entry.last.min(deletion_end) <= end {
                self.tally.damaged_chunks += 1;
            }
        }
        Ok(self)
    }

    /// Ends the step with the last chunk that fits.
    fn list_chunks(&mut self, snapshot: &Snapshot) -> Result<Vec<ChunkEntry>, StoreError> {
        let mut cursor = ChunkCursor::new(snapshot, &self.filter.range)?;
        let mut entries = Vec::new();
        let mut sealed = 0;
        while let Some(entry) = cursor.next()? {
            entries.push(entry);
            sealed += entry.count;
            if entries.len() == CHUNKS_PER_DELETE || sealed >= MAX_SEALED_PER_STEP {
                self.filter.range.last = self.filter.range.last.min(entry.last);
                break;
            }
        }
        Ok(entries)
    }

    /// Ends the step with the last row that fits.
    fn read_rows(&mut self, snapshot: &Snapshot) -> Result<(), StoreError> {
        let mut emptied = Vec::new();
        let mut rows = 0;
        let mut bytes = 0;
        let mut stopped_at: Option<Position> = None;
        for_each_row(snapshot, &self.filter.range, &mut |row| {
            match self.filter.cut(&row, &mut |position, number, unit| self.tally.add_number(position, number, unit)) {
                Remainder::Unchanged => {}
                Remainder::Nothing => emptied.push(row.position.id),
                Remainder::Body(body) => self.statements.push(Statement {
                    sql: "UPDATE measurement SET body = ? WHERE id = ?",
                    values: vec![Value::Blob(body.into()), Value::Int(row.position.id.cast_signed())],
                }),
            }
            rows += 1;
            bytes += row.body.len();
            if rows == ROWS_PER_DELETE || bytes >= MAX_ROW_BYTES_PER_STEP {
                stopped_at = Some(row.position);
            }
            Ok(stopped_at.is_none())
        })?;
        if !emptied.is_empty() {
            self.statements.push(table::delete_rows(&emptied));
        }
        self.filter.range.last = stopped_at.unwrap_or(self.filter.range.last);
        Ok(())
    }

    /// Returns `false` if the chunk is damaged and may have the series.
    fn read_chunk(&mut self, snapshot: &Snapshot, entry: &ChunkEntry) -> Result<bool, StoreError> {
        let summary = entry.summary(snapshot)?;
        if summary.is_some_and(|summary| summary.series.iter().all(|series| series.name() != self.filter.name())) {
            return Ok(true);
        }
        let Some(chunk) = entry.open(snapshot)? else { return Ok(false) };
        let readings_before = self.tally.readings;
        let rows =
            self.filter.rows_of(&chunk, &mut |position, number, unit| self.tally.add_number(position, number, unit));
        if self.tally.readings > readings_before {
            self.chunks.push((entry.key, self.tally.readings - readings_before));
        }
        Ok(entry.intact(rows).is_some())
    }
}
