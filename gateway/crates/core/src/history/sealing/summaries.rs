//! Completes the summaries that earlier releases wrote, so that `average` need not decode their chunks.
//!
//! New chunks are complete, so one walk through the table is enough. The row `summaries_complete` of `meta` records its
//! end. A walk that was interrupted starts again, and only reads the summaries that it has completed.

use rusqlite::Connection;
use tidegate_store::Statement;
use tidegate_store::chunk::{Summary, table};

use super::pacing::StepLimits;

struct IncompleteChunk {
    id: i64,
    source: u64,
    summary: Summary,
    data: Vec<u8>,
}

/// One commit of the walk.
pub(super) struct SummaryStep {
    chunks: Vec<IncompleteChunk>,
    /// The argument for the next step, or `None` after the last chunk.
    pub(super) after_id: Option<i64>,
}

/// Whether there are chunks, and no walk has ended yet.
pub(super) fn is_due(connection: &Connection) -> rusqlite::Result<bool> {
    let sql = "SELECT EXISTS (SELECT 1 FROM measurement_chunk)
                 AND NOT EXISTS (SELECT 1 FROM meta WHERE k = 'summaries_complete')";
    connection.query_row(sql, [], |row| row.get(0))
}

impl SummaryStep {
    pub(super) fn read(connection: &Connection, after_id: i64, limits: StepLimits) -> rusqlite::Result<Self> {
        let mut summaries = connection
            .prepare_cached("SELECT id, source, count, summary FROM measurement_chunk WHERE id > ? ORDER BY id")?;
        let mut select_data = connection.prepare_cached("SELECT data FROM measurement_chunk WHERE id = ?")?;
        let mut step = Self { chunks: Vec::new(), after_id: None };
        let mut work_rows: usize = 0;
        let mut work_bytes = 0;
        let mut rows = summaries.query([after_id])?;
        while let Some(row) = rows.next()? {
            let (id, source, count, blob): (i64, i64, i64, Vec<u8>) = row.try_into()?;
            let source = source.cast_unsigned();
            work_rows += 1;
            work_bytes += blob.len();
            if let Some(summary) = Summary::decode(source, &blob).ok().filter(|summary| !summary.is_complete()) {
                work_rows = work_rows.saturating_add(usize::try_from(count).unwrap_or(0));
                work_bytes += summary.body_bytes;
                let data = select_data.query_row([id], |row| row.get(0))?;
                step.chunks.push(IncompleteChunk { id, source, summary, data });
            }
            if limits.is_reached(work_rows, work_bytes) {
                step.after_id = Some(id);
                break;
            }
        }
        Ok(step)
    }

    /// Decodes the chunks. Damaged ones are left as they are, for `tidegate check` to find.
    pub(super) fn into_statements(self) -> Vec<Statement> {
        let mut statements = Vec::new();
        for IncompleteChunk { id, source, summary, data } in self.chunks {
            if let Ok(completed) = summary.complete(source, data) {
                statements.push(table::replace_summary(id, completed));
            }
        }
        if self.after_id.is_none() {
            let sql = "INSERT OR REPLACE INTO meta(k, v) VALUES ('summaries_complete', 1)";
            statements.push(Statement { sql, values: Vec::new() });
        }
        statements
    }
}
