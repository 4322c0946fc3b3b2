//! The second phase of sealing: finds the superseded rows for one commit.

use rusqlite::{Connection, OptionalExtension as _};
use tidegate_store::Statement;
use tidegate_store::chunk::{Position, table};

use super::pacing::StepLimits;
use crate::history::rows::position_at;

/// A little more than a third of a database page. See [`delete_with_few_writes`].
const DELETED_LAST_BYTES: usize = 1500;
/// What a row takes in its page besides its tenant, type and body.
const CELL_OVERHEAD_BYTES: usize = 22;

/// One commit of the sweep.
pub(super) struct SweepStep {
    /// Empty if the step has found only unsealed rows.
    pub(super) statements: Vec<Statement>,
    /// The argument for the next step.
    pub(super) after: Position,
}

/// Continues with the first tenant that has superseded rows. Returns `None` if there is no such tenant.
pub(super) fn next_step(
    connection: &Connection,
    after: Position,
    limits: StepLimits,
) -> rusqlite::Result<Option<SweepStep>> {
    let mut pending =
        connection.prepare_cached("SELECT tenant, first_time, last_time FROM measurement_sweep ORDER BY tenant")?;
    let range: Option<(String, i64, i64)> = pending.query_row([], |row| row.try_into()).optional()?;
    let Some((tenant, first_ms, last_ms)) = range else { return Ok(None) };
    let after = after.max(Position { time_ms: first_ms, id: 0 });
    // The view `measurement_superseded` could pass over any number of unsealed rows before it returns one.
    let mut query = connection.prepare_cached(
        "SELECT entry.time, entry.id, length(m.tenant) + length(type) + length(body),
           NOT EXISTS (SELECT 1 FROM measurement_by_source WHERE source = m.source AND time = m.time AND id = m.id)
           AND NOT EXISTS (SELECT 1 FROM measurement_recent WHERE id = m.id)
         FROM measurement_by_tenant AS entry CROSS JOIN measurement AS m ON m.id = entry.id
         WHERE entry.tenant = ? AND (entry.time, entry.id) > (?, ?) AND entry.time <= ? ORDER BY entry.time, entry.id",
    )?;
    let mut rows = query.query((&tenant, after.time_ms, after.id.cast_signed(), last_ms))?;
    let mut superseded = Vec::new();
    let mut scanned = 0;
    let mut bytes = 0;
    let mut stopped_at = None;
    while let Some(row) = rows.next()? {
        let position = position_at(row, 0)?;
        let is_superseded: bool = row.get(3)?;
        if is_superseded {
            let row_bytes = row.get::<_, u32>(2)? as usize + CELL_OVERHEAD_BYTES;
            superseded.push((position.id, row_bytes));
            bytes += row_bytes;
        }
        scanned += 1;
        if limits.is_reached(scanned, bytes) {
            stopped_at = Some(position);
            break;
        }
    }
    let mut statements = Vec::new();
    if !superseded.is_empty() || stopped_at.is_none() {
        statements.extend(delete_with_few_writes(superseded));
        statements.push(table::advance_sweep(&tenant, stopped_at.map(|position| position.time_ms)));
    }
    Ok(Some(SweepStep { statements, after: stopped_at.unwrap_or(Position::MIN) }))
}

/// Deletes rows, given as id and size, in an order that frees most of their pages without writing them.
///
/// When a page falls below a third, SQLite spreads its rows and those of two neighbours over as few pages as possible.
/// In plain ascending order, both neighbours are often full, so all three pages change. Each is then written to the log
/// and to the file, even though the same commit frees it. If the first rows stay until the end, the first two pages
/// drain together and take in all rows of the third, which is freed unchanged.
///
/// That is reliable at the start of the table, where the oldest rows usually are. Elsewhere neither order is better.
fn delete_with_few_writes(mut rows: Vec<(u64, usize)>) -> [Statement; 2] {
    rows.sort_unstable();
    let mut first_ids = Vec::new();
    let mut other_ids = Vec::new();
    let mut first_bytes = 0;
    for (id, bytes) in rows {
        if first_bytes < DELETED_LAST_BYTES {
            first_ids.push(id);
            first_bytes += bytes;
        } else {
            other_ids.push(id);
        }
    }
    [table::delete_rows(&other_ids), table::delete_rows(&first_ids)]
}
