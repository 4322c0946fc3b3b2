//! Recovers sealed history, so that each readable measurement is stored exactly once.
//!
//! A damaged file can hold a measurement several times: in a chunk, in a superseded row, and in earlier versions of the
//! chunk on pages that might be free. So recovery first copies all rows and readable chunks, then makes each source's
//! chunks disjoint, and last deletes the rows that a chunk holds. The superseded rows of a lost chunk remain as
//! ordinary rows.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};

use rusqlite::types::Value::{Blob, Integer, Text};
use rusqlite::{Connection, params_from_iter};

use super::btree::BtreeRecord;
use super::report::ChunkOutcome;
use crate::chunk::check::{ChunkCondition, ids_as_json};
use crate::chunk::damaged_chunks::ChunkExtent;
use crate::chunk::{Chunk, ChunkError, ChunkRow, EncodedChunk, Position, Summary, table};
use crate::{StoreError, chunk};

pub(super) const CHUNK_TABLE: &str = "measurement_chunk";
/// The report names this many lost chunks, and only counts the rest.
const MAX_LISTED_LOSSES: i64 = 1000;

/// Copies chunks into the new database. They get new ids, because a deleted chunk can have the id of a current one.
#[derive(Default)]
pub(super) struct ChunkRecovery {
    /// The chunks that came from pages that might be free.
    maybe_deleted: HashSet<i64>,
    /// The chunks with an unknown format version, which are kept as they are.
    newer: HashSet<i64>,
    rebuilt: u64,
}

/// A chunk in the new database.
struct CopiedChunk {
    id: i64,
    first: Position,
    last: Position,
    count: i64,
}

impl ChunkRecovery {
    /// Copies a record of [`CHUNK_TABLE`]. Returns false if its measurements are lost.
    pub(super) fn copy(&mut self, database: &Connection, record: &BtreeRecord) -> rusqlite::Result<bool> {
        let Some((tenant, source, stored)) = parse_record(record) else { return Ok(false) };
        let condition = ChunkCondition::of(source, &stored);
        let chunks = match condition {
            ChunkCondition::Intact | ChunkCondition::Newer => vec![stored],
            ChunkCondition::Repairable => {
                let Ok(rows) = decode(source, stored.data) else { return Ok(false) };
                let encoded = chunk::encode(source, &rows);
                for row in rows.iter().filter(|row| encoded.rejected.contains(&row.position)) {
                    insert_row(database, tenant, source, row)?;
                }
                self.rebuilt += 1;
                encoded.chunks
            }
            ChunkCondition::Lost(_) => {
                if !record.may_be_deleted {
                    database.execute(
                        "INSERT OR IGNORE INTO temp.lost_chunk(id, source, first_time, last_time) VALUES (?, ?, ?, ?)",
                        (record.rowid, source.cast_signed(), stored.first.time_ms, stored.last.time_ms),
                    )?;
                }
                return Ok(false);
            }
        };
        for chunk in chunks {
            let statement = table::insert(tenant, source, chunk);
            let id = database.prepare_cached(statement.sql)?.insert(params_from_iter(&statement.values))?;
            if record.may_be_deleted {
                self.maybe_deleted.insert(id);
            }
            if matches!(condition, ChunkCondition::Newer) {
                self.newer.insert(id);
            }
        }
        Ok(true)
    }

    /// Removes the duplicates once all rows and chunks are copied, and records the chunks' series.
    pub(super) fn finish(self, database: &Connection) -> Result<ChunkOutcome, StoreError> {
        let mut select = database.prepare("SELECT DISTINCT source FROM measurement_chunk")?;
        let sources = select.query_map([], |row| row.get(0))?.collect::<rusqlite::Result<Vec<i64>>>()?;
        let mut measurements = 0;
        for source in sources.into_iter().map(i64::cast_unsigned) {
            for chunk in self.make_disjoint(database, source)? {
                replace_rows(database, source, chunk.id)?;
                measurements = chunk.count.saturating_add(measurements);
            }
        }
        Ok(ChunkOutcome { measurements, rebuilt: self.rebuilt, newer: self.newer.len(), lost: list_lost(database)? })
    }

    /// Deletes the chunks that overlap a more reliable or larger one, and returns the others.
    fn make_disjoint(&self, database: &Connection, source: u64) -> Result<Vec<CopiedChunk>, StoreError> {
        let may_be_deleted = |chunk: &CopiedChunk| self.maybe_deleted.contains(&chunk.id);
        let mut chunks = list_copied(database, source)?;
        chunks.sort_by_key(|chunk| (may_be_deleted(chunk), !self.newer.contains(&chunk.id), Reverse(chunk.count)));
        let mut kept: BTreeMap<Position, CopiedChunk> = BTreeMap::new();
        for chunk in chunks {
            let earlier = kept.range(..=chunk.last).rev().map(|(_, other)| other);
            let overlapped: Vec<_> = earlier.take_while(|other| other.last >= chunk.first).collect();
            if overlapped.is_empty() {
                kept.insert(chunk.first, chunk);
                continue;
            }
            // Current chunks never overlap, so this one would only bring deleted measurements back.
            let is_outdated = may_be_deleted(&chunk) && !overlapped.iter().copied().all(may_be_deleted);
            if !is_outdated {
                unseal_difference(database, source, &chunk, &overlapped)?;
            }
            database.execute("DELETE FROM measurement_chunk WHERE id = ?", [chunk.id])?;
        }
        Ok(kept.into_values().collect())
    }
}

/// Returns the tenant, the source and the chunk. The spans are left out, because an insert computes them.
fn parse_record(record: &BtreeRecord) -> Option<(&str, u64, EncodedChunk)> {
    let [_, Text(tenant), numbers @ .., Blob(summary), Blob(data)] = &record.values[..] else { return None };
    let numbers: Vec<i64> =
        numbers.iter().filter_map(|value| if let Integer(number) = value { Some(*number) } else { None }).collect();
    let [source, first_time, first_id, last_time, last_id, min_id, max_id, _, _, count] = numbers[..] else {
        return None;
    };
    let chunk = EncodedChunk {
        first: Position { time_ms: first_time, id: first_id.cast_unsigned() },
        last: Position { time_ms: last_time, id: last_id.cast_unsigned() },
        min_id: min_id.cast_unsigned(),
        max_id: max_id.cast_unsigned(),
        count: count as usize,
        summary: summary.clone(),
        data: data.clone(),
    };
    Some((tenant, source.cast_unsigned(), chunk))
}

fn decode(source: u64, data: Vec<u8>) -> Result<Vec<ChunkRow>, ChunkError> {
    Chunk::open(source, data)?.rows()
}

fn list_copied(database: &Connection, source: u64) -> rusqlite::Result<Vec<CopiedChunk>> {
    let mut select = database.prepare_cached(
        "SELECT id, first_time, first_id, last_time, last_id, count FROM measurement_chunk WHERE source = ?",
    )?;
    let chunks = select.query_map([source.cast_signed()], |row| {
        let first = Position { time_ms: row.get(1)?, id: row.get::<_, i64>(2)?.cast_unsigned() };
        let last = Position { time_ms: row.get(3)?, id: row.get::<_, i64>(4)?.cast_unsigned() };
        Ok(CopiedChunk { id: row.get(0)?, first, last, count: row.get(5)? })
    })?;
    chunks.collect()
}

/// Stores the measurements that are in `chunk` but in none of `others` as rows. The next sealing merges them.
fn unseal_difference(
    database: &Connection,
    source: u64,
    chunk: &CopiedChunk,
    others: &[&CopiedChunk],
) -> Result<(), StoreError> {
    let read = |id: i64| -> Result<(String, Vec<ChunkRow>), StoreError> {
        let sql = "SELECT tenant, data FROM measurement_chunk WHERE id = ?";
        let (tenant, data) = database.query_row(sql, [id], |row| Ok((row.get(0)?, row.get(1)?)))?;
        // All copied chunks are intact, so only a newer format can fail.
        Ok((tenant, decode(source, data).map_err(|_| StoreError::Newer)?))
    };
    let (tenant, mut rows) = read(chunk.id)?;
    for other in others {
        let (_, kept) = read(other.id)?;
        rows.retain(|row| kept.binary_search_by_key(&row.position, |kept| kept.position).is_err());
    }
    for row in &rows {
        insert_row(database, &tenant, source, row)?;
    }
    Ok(())
}

fn insert_row(database: &Connection, tenant: &str, source: u64, row: &ChunkRow) -> rusqlite::Result<()> {
    let mut insert = database.prepare_cached(
        "INSERT OR IGNORE INTO measurement(id, tenant, source, type, time, body) VALUES (?, ?, ?, ?, ?, ?)",
    )?;
    let Position { time_ms, id } = row.position;
    insert.execute((id.cast_signed(), tenant, source.cast_signed(), &*row.kind, time_ms, &row.body))?;
    Ok(())
}

/// Deletes the rows that a chunk holds, and records its series in their place. Does nothing for a newer format.
fn replace_rows(database: &Connection, source: u64, chunk_id: i64) -> rusqlite::Result<()> {
    let mut select = database.prepare_cached("SELECT summary, data FROM measurement_chunk WHERE id = ?")?;
    let (summary, data): (Vec<u8>, Vec<u8>) = select.query_row([chunk_id], |row| Ok((row.get(0)?, row.get(1)?)))?;
    let mut delete = database.prepare_cached("DELETE FROM measurement WHERE id IN (SELECT value FROM json_each(?))")?;
    delete.execute([ids_as_json(source, data)])?;

    let Ok(summary) = Summary::decode(source, &summary) else { return Ok(()) };
    let mut add_series = database.prepare_cached(
        "INSERT OR REPLACE INTO measurement_series(source, fragment, name, measurement, time) VALUES (?, ?, ?, ?, ?)",
    )?;
    for series in &summary.series {
        add_series.execute((
            source.cast_signed(),
            &*series.fragment,
            &*series.series,
            series.last_id.cast_signed(),
            series.statistics.last.time_ms,
        ))?;
    }
    Ok(())
}

/// The chunks that were found damaged, or that only the indexes of the damaged file still name.
fn list_lost(database: &Connection) -> rusqlite::Result<Vec<ChunkExtent>> {
    let mut select = database.prepare(
        "SELECT source, first_time, last_time FROM temp.lost_chunk WHERE first_time IS NOT NULL
         ORDER BY source, first_time LIMIT ?",
    )?;
    let lost = select.query_map([MAX_LISTED_LOSSES], |row| {
        Ok(ChunkExtent { source: row.get::<_, i64>(0)?.cast_unsigned(), first_ms: row.get(1)?, last_ms: row.get(2)? })
    })?;
    lost.collect()
}
