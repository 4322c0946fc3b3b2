//! The second phase of sealing: finds the superseded rows for one commit.

use rusqlite::{Connection, OptionalExtension as _};

use super::pacing::StepLimits;
use crate::core::history::rows::position_at;
use crate::store::chunk::Position;
use crate::store::{Statement, chunk_table};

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
        "SELECT entry.time, entry.id, length(body),
           NOT EXISTS (SELECT 1 FROM measurement_by_source WHERE source = m.source AND time = m.time AND id = m.id)
           AND NOT EXISTS (SELECT 1 FROM measurement_recent WHERE id = m.id)
         FROM measurement_by_tenant AS entry CROSS JOIN measurement AS m ON m.id = entry.id
         WHERE entry.tenant = ? AND (entry.time, entry.id) > (?, ?) AND entry.time <= ? ORDER BY entry.time, entry.id",
    )?;
    let mut rows = query.query((&tenant, after.time_ms, after.id.cast_signed(), last_ms))?;
    let mut ids = Vec::new();
    let mut scanned = 0;
    let mut bytes = 0;
    let mut stopped_at = None;
    while let Some(row) = rows.next()? {
        let position = position_at(row, 0)?;
        let is_superseded: bool = row.get(3)?;
        if is_superseded {
            ids.push(position.id);
            bytes += row.get::<_, u32>(2)? as usize;
        }
        scanned += 1;
        if limits.is_reached(scanned, bytes) {
            stopped_at = Some(position);
            break;
        }
    }
    let mut statements = Vec::new();
    if !ids.is_empty() || stopped_at.is_none() {
        statements.push(chunk_table::delete_rows(&ids));
        statements.push(chunk_table::advance_sweep(&tenant, stopped_at.map(|position| position.time_ms)));
    }
    Ok(Some(SweepStep { statements, after: stopped_at.unwrap_or(Position::MIN) }))
}
