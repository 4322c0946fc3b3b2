//! The part of `tidegate check` that decodes sealed history.
//!
//! Each chunk must match its checksums and the columns of its row. A measurement may be both in a chunk and in
//! `measurement` only as a superseded row. Conversely, each superseded row must be in a chunk, or the sweep would lose
//! it.

use serde_json::json;
use sqlx::sqlite::{SqliteConnection, SqliteRow};
use sqlx::{Connection as _, Row as _};

use super::damaged_chunks::ChunkExtent;
use super::{Chunk, ChunkError, EncodedChunk, Position};
use crate::StoreError;

/// The migration that added `measurement_chunk`.
pub(crate) const CHUNK_MIGRATION: i64 = 43;

/// The result of verifying one row of `measurement_chunk`.
pub(crate) enum ChunkCondition {
    Intact,
    /// The measurements are readable, but the summary or the row's columns are wrong.
    Repairable,
    /// The checksum is right, but the format version is unknown. This is not damage.
    Newer,
    Lost(ChunkError),
}

impl ChunkCondition {
    /// `stored` has the values of the row, which may all be garbled.
    pub(crate) fn of(source: u64, stored: &EncodedChunk) -> Self {
        let columns = |chunk: &EncodedChunk| (chunk.first, chunk.last, chunk.min_id, chunk.max_id, chunk.count);
        match super::verify(source, &stored.summary, &stored.data) {
            Ok(decoded) if columns(&decoded) == columns(stored) => Self::Intact,
            Ok(_) => Self::Repairable,
            Err(ChunkError::Version(_)) => Self::Newer,
            Err(_) => match Chunk::open(source, stored.data.clone()).and_then(|chunk| chunk.rows()) {
                Ok(_) => Self::Repairable,
                Err(ChunkError::Version(_)) => Self::Newer,
                Err(error) => Self::Lost(error),
            },
        }
    }
}

/// The ids of a chunk's measurements as a JSON array, for `json_each`. `None` if the chunk cannot be decoded.
pub(crate) fn ids_as_json(source: u64, data: Vec<u8>) -> Option<String> {
    let chunk = Chunk::open(source, data).ok()?;
    Some(json!(chunk.ids().ok()?).to_string())
}

/// What the check has found so far.
#[derive(Default)]
pub(crate) struct ChunkCheck {
    pub(crate) findings: Vec<String>,
    /// Chunks with an unknown format version.
    pub(crate) newer_chunks: u64,
    /// Superseded rows whose measurement was found in a chunk.
    superseded_rows: i64,
}

impl ChunkCheck {
    /// Checks all chunks, one at a time. In a file with damaged pages, it only looks for damaged chunks.
    pub(crate) async fn run(
        &mut self,
        connection: &mut SqliteConnection,
        pages_are_intact: bool,
    ) -> Result<(), StoreError> {
        const NEXT: &str = "SELECT id, source, first_time, last_time, count FROM measurement_chunk
                            WHERE id > ? ORDER BY id LIMIT 1";
        // One snapshot, because a gateway may be sealing.
        let mut snapshot = connection.begin().await?;
        let mut previous_id = i64::MIN;
        while let Some(row) = sqlx::query(NEXT).bind(previous_id).fetch_optional(&mut *snapshot).await? {
            let id: i64 = row.try_get("id")?;
            // A damaged tree can return its rows out of order, which would repeat this loop forever.
            if id <= previous_id {
                break;
            }
            previous_id = id;
            self.check_chunk(&mut snapshot, id, &row, pages_are_intact).await?;
        }
        if pages_are_intact && self.findings.is_empty() && self.newer_chunks == 0 {
            let count = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM measurement_superseded");
            let missing = count.fetch_one(&mut *snapshot).await? - self.superseded_rows;
            if missing > 0 {
                self.findings.push(format!("measurements that are marked as sealed, but are in no chunk: {missing}"));
            }
        }
        Ok(snapshot.rollback().await?)
    }

    async fn check_chunk(
        &mut self,
        connection: &mut SqliteConnection,
        id: i64,
        header: &SqliteRow,
        pages_are_intact: bool,
    ) -> Result<(), StoreError> {
        let source = unsigned(header, "source")?;
        let count = unsigned(header, "count")?;
        let extent =
            ChunkExtent { source, first_ms: header.try_get("first_time")?, last_ms: header.try_get("last_time")? };
        let lost = |cause: &str| format!("{extent} is damaged ({cause}); measurements lost: {count}");
        let stored = match read_chunk(connection, id).await {
            Err(StoreError::Damaged(_)) => {
                self.findings.push(lost("one of its pages is unreadable"));
                return Ok(());
            }
            stored => stored?,
        };
        match ChunkCondition::of(source, &stored) {
            ChunkCondition::Intact if pages_are_intact => self.compare_with_rows(connection, extent, stored).await?,
            ChunkCondition::Intact => {}
            ChunkCondition::Repairable => {
                self.findings.push(format!("{extent} has a damaged summary, but its measurements can be recovered"));
            }
            ChunkCondition::Newer => self.newer_chunks += 1,
            ChunkCondition::Lost(cause) => self.findings.push(lost(&cause.to_string())),
        }
        Ok(())
    }

    async fn compare_with_rows(
        &mut self,
        connection: &mut SqliteConnection,
        extent: ChunkExtent,
        chunk: EncodedChunk,
    ) -> Result<(), StoreError> {
        const COUNT_ROWS: &str = "
            SELECT count(*), count(*) FILTER (WHERE EXISTS (SELECT 1 FROM measurement_unsealed WHERE id = sealed.value))
            FROM json_each(?) AS sealed CROSS JOIN measurement ON measurement.id = sealed.value";
        let query = sqlx::query_as(COUNT_ROWS).bind(ids_as_json(extent.source, chunk.data));
        let (rows, duplicates): (i64, i64) = query.fetch_one(connection).await?;
        self.superseded_rows += rows - duplicates;
        if duplicates > 0 {
            self.findings.push(format!("{extent} has measurements that are stored twice: {duplicates}"));
        }
        Ok(())
    }
}

async fn read_chunk(connection: &mut SqliteConnection, id: i64) -> Result<EncodedChunk, StoreError> {
    let row = sqlx::query("SELECT * FROM measurement_chunk WHERE id = ?").bind(id).fetch_one(connection).await?;
    Ok(EncodedChunk {
        first: Position { time_ms: row.try_get("first_time")?, id: unsigned(&row, "first_id")? },
        last: Position { time_ms: row.try_get("last_time")?, id: unsigned(&row, "last_id")? },
        min_id: unsigned(&row, "min_id")?,
        max_id: unsigned(&row, "max_id")?,
        count: unsigned(&row, "count")? as usize,
        summary: row.try_get("summary")?,
        data: row.try_get("data")?,
    })
}

/// Accepts negative numbers too, so that a garbled column is a finding and not an error.
fn unsigned(row: &SqliteRow, column: &str) -> sqlx::Result<u64> {
    row.try_get(column).map(i64::cast_unsigned)
}
