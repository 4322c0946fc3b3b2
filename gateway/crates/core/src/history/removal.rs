//! Removes measurements or single readings from a chunk, by replacing it with a chunk of what remains.

use std::ops::Range;

use rusqlite::{Connection, OptionalExtension as _};
use tidegate_base::process::fault_points;
use tidegate_store::chunk::{Chunk, ChunkError, ChunkRow, table};
use tidegate_store::{LongReads, Statement, StoreError, chunk, report_damaged_chunk};

use super::reading_filter::ReadingFilter;
use super::rows::MeasurementRef;
use crate::measurements::cutting::Remainder;

/// Returns, for each measurement of a chunk, whether to remove it.
pub type RowSelector = Box<dyn FnOnce(&Chunk) -> Result<Vec<bool>, ChunkError> + Send>;

/// The measurements to remove from a chunk.
pub enum RemovalScope {
    /// The whole chunk, even if it is damaged.
    All,
    /// A range of times. A damaged chunk is deleted if the range covers it.
    Times(Range<i64>),
    /// Measurement ids, in any order.
    Ids(Vec<u64>),
    /// The measurements that a function selects.
    Rows(RowSelector),
    /// Readings of one series. A measurement that has other values stays.
    Readings(Box<ReadingFilter>),
}

/// A removal that has not been committed yet.
#[derive(Default)]
pub struct Removal {
    /// Empty if nothing matches, or if the chunk is damaged and only a part of it was selected.
    pub statements: Vec<Statement>,
    /// The number of removed or changed measurements.
    pub count: u64,
}

struct StoredChunk {
    id: i64,
    tenant: String,
    source: u64,
    first_ms: i64,
    last_ms: i64,
    count: u64,
    data: Vec<u8>,
    /// Superseded rows are deleted when their measurements change, because a recovery would bring them back.
    may_have_rows: bool,
}

pub(super) async fn prepare(reads: &LongReads, chunk_id: i64, scope: RemovalScope) -> Result<Removal, StoreError> {
    let removal = reads.read_step(move |snapshot| {
        let stored = StoredChunk::read(snapshot, chunk_id)?;
        Ok(stored.map(|stored| stored.remove(scope)).unwrap_or_default())
    });
    let removal = removal.await?;
    fault_points::async_point("chunk-rewrite").await;
    Ok(removal)
}

impl StoredChunk {
    fn read(connection: &Connection, id: i64) -> rusqlite::Result<Option<Self>> {
        let mut query = connection.prepare_cached(
            "SELECT tenant, source, first_time, last_time, count, data,
               EXISTS (SELECT 1 FROM measurement_sweep
                       WHERE tenant = chunk.tenant AND first_time <= chunk.last_time AND last_time >= chunk.first_time)
             FROM measurement_chunk AS chunk WHERE id = ?",
        )?;
        let stored = query.query_row([id], |row| {
            Ok(Self {
                id,
                tenant: row.get(0)?,
                source: row.get::<_, i64>(1)?.cast_unsigned(),
                first_ms: row.get(2)?,
                last_ms: row.get(3)?,
                count: row.get::<_, i64>(4)?.clamp(0, chunk::MAX_ROWS as i64).cast_unsigned(),
                data: row.get(5)?,
                may_have_rows: row.get(6)?,
            })
        });
        stored.optional()
    }

    fn remove(mut self, scope: RemovalScope) -> Removal {
        let chunk = Chunk::open(self.source, std::mem::take(&mut self.data));
        let mut only_readings = None;
        let select: RowSelector = match scope {
            RemovalScope::All => return self.delete(chunk.as_ref().ok()),
            RemovalScope::Times(times) if times.contains(&self.first_ms) && times.contains(&self.last_ms) => {
                return self.delete(chunk.as_ref().ok());
            }
            RemovalScope::Times(times) => {
                Box::new(move |chunk| Ok(chunk.times()?.iter().map(|time| times.contains(time)).collect()))
            }
            RemovalScope::Ids(mut ids) => {
                ids.sort_unstable();
                Box::new(move |chunk| Ok(chunk.ids()?.iter().map(|id| ids.binary_search(id).is_ok()).collect()))
            }
            RemovalScope::Rows(select) => select,
            RemovalScope::Readings(filter) => {
                only_readings = Some(ReadingFilter::clone(&filter));
                Box::new(move |chunk| filter.rows_of(chunk, &mut |_, _, _| {}))
            }
        };
        let rewritten = chunk.and_then(|chunk| self.rewrite(&chunk, &select(&chunk)?, only_readings.as_ref()));
        rewritten.unwrap_or_else(|error| {
            report_damaged_chunk(self.source, self.first_ms, self.last_ms, error);
            Removal::default()
        })
    }

    fn delete(&self, intact: Option<&Chunk>) -> Removal {
        let mut statements = vec![table::delete(self.id)];
        if self.may_have_rows {
            statements.push(match intact.map(Chunk::ids) {
                Some(Ok(ids)) => table::delete_rows(ids),
                _ => table::delete_superseded(self.source),
            });
        }
        Removal { statements, count: self.count }
    }

    fn rewrite(
        &self,
        chunk: &Chunk,
        is_removed: &[bool],
        only_readings: Option<&ReadingFilter>,
    ) -> Result<Removal, ChunkError> {
        if !is_removed.contains(&true) {
            return Ok(Removal::default());
        }
        let mut removed_ids = Vec::new();
        let mut kept = Vec::new();
        for (index, id) in chunk.ids()?.iter().enumerate() {
            if is_removed.get(index) != Some(&true) {
                kept.push(chunk.row(index)?);
                continue;
            }
            removed_ids.push(*id);
            if let Some(filter) = only_readings {
                let row = chunk.row(index)?;
                match filter.cut(&MeasurementRef::from_chunk_row(self.source, &row), &mut |_, _, _| {}) {
                    Remainder::Unchanged => kept.push(row),
                    Remainder::Body(body) => kept.push(ChunkRow { body, ..row }),
                    Remainder::Nothing => {}
                }
            }
        }
        let encoded = chunk::encode(self.source, &kept);
        if !encoded.rejected.is_empty() {
            return Err(ChunkError::Malformed);
        }
        let mut statements = vec![table::delete(self.id)];
        statements.extend(encoded.chunks.into_iter().map(|chunk| table::insert(&self.tenant, self.source, chunk)));
        if self.may_have_rows {
            statements.push(table::delete_rows(&removed_ids));
        }
        Ok(Removal { statements, count: removed_ids.len() as u64 })
    }
}
