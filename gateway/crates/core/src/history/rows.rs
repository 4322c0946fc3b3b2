//! Reads the measurements that are not sealed, through the indexes of `tidegate_store::measurements::index`.

use std::time::Instant;

use rusqlite::{Row, params};
use tidegate_store::chunk::{ChunkRow, Position};
use tidegate_store::{Snapshot, StoreError};

use super::selection::Selection;

/// Only CASE guarantees that values other than objects never reach the JSON functions.
const HAS_SERIES: &str = "EXISTS (SELECT 1 FROM json_each('{' || body || '}') AS fragment,
      json_each(CASE fragment.type WHEN 'object' THEN fragment.value ELSE '{}' END) AS series
    WHERE json_type(CASE series.type WHEN 'object' THEN series.value ELSE '{}' END, '$.value') IN ('integer', 'real')
      AND (?8 IS NULL OR fragment.key = ?8) AND (?9 IS NULL OR series.key = ?9))";
/// The index by tenant still has the rows that wait for the sweep. There usually are none.
const IS_UNSEALED: &str =
    "(NOT EXISTS (SELECT 1 FROM measurement_sweep) OR EXISTS (SELECT 1 FROM measurement_unsealed WHERE id = placed))";

/// A measurement from a row or from a chunk.
#[derive(Clone, Copy, Debug)]
pub struct MeasurementRef<'a> {
    /// Its time and id.
    pub position: Position,
    /// The id of its device.
    pub source: u64,
    /// `type`.
    pub kind: &'a str,
    /// The JSON fields, without braces.
    pub body: &'a [u8],
}

impl<'a> MeasurementRef<'a> {
    /// Reads the columns `time, id, body, source, type`.
    pub(crate) fn from_row(row: &'a Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self {
            position: position_at(row, 0)?,
            body: row.get_ref(2)?.as_bytes()?,
            source: row.get::<_, i64>(3)?.cast_unsigned(),
            kind: row.get_ref(4)?.as_str()?,
        })
    }

    pub(crate) fn from_chunk_row(source: u64, row: &'a ChunkRow) -> Self {
        Self { position: row.position, source, kind: &row.kind, body: &row.body }
    }

    /// The body as a JSON object.
    pub fn json(&self) -> String {
        ["{", &String::from_utf8_lossy(self.body), "}"].concat()
    }
}

/// Receives measurements, and returns whether to continue.
pub(crate) type Visitor<'v> = dyn FnMut(MeasurementRef<'_>) -> Result<bool, StoreError> + 'v;
/// Receives each row of a scan and whether it is selected, and returns whether to continue.
pub(super) type ScanVisitor<'v> = dyn FnMut(&Row<'_>, bool) -> Result<bool, StoreError> + 'v;

/// What a scan reads of each row.
#[derive(Clone, Copy)]
pub(super) enum Columns {
    /// The time and the id.
    Position,
    /// The columns of [`MeasurementRef::from_row`].
    All,
}

/// Reads a time and an id from two adjacent columns.
pub(crate) fn position_at(row: &Row<'_>, column: usize) -> rusqlite::Result<Position> {
    Ok(Position { time_ms: row.get(column)?, id: row.get::<_, i64>(column + 1)?.cast_unsigned() })
}

/// Visits the `remaining` rows until `visit` returns false or the deadline passes, and returns whether the search has
/// finished. `remaining` then is `None`. Otherwise it holds the rows with which another snapshot continues.
pub(crate) fn search_rows_until(
    snapshot: &Snapshot,
    remaining: &mut Option<Selection>,
    deadline: Instant,
    mut visit: impl FnMut(&MeasurementRef<'_>) -> bool,
) -> Result<bool, StoreError> {
    let Some(selection) = remaining.as_mut() else { return Ok(true) };
    let mut is_paused = false;
    for_each_row(snapshot, &selection.clone(), &mut |row| {
        if !visit(&row) {
            return Ok(false);
        }
        selection.resume_after(row.position);
        is_paused = Instant::now() >= deadline;
        Ok(!is_paused)
    })?;
    if !is_paused {
        *remaining = None;
    }
    Ok(!is_paused)
}

/// The source and position of the rows from an id on that are not yet indexed by source.
pub(super) fn recent_rows(snapshot: &Snapshot, first_id: u64) -> rusqlite::Result<Vec<(u64, Position)>> {
    // With `measurement_unindexed`, SQLite could start at the lower of the two bounds.
    let mut query = snapshot.prepare_cached(
        "SELECT source, time, id FROM measurement_recent WHERE id >= ?1
         UNION ALL SELECT source, time, id FROM measurement
         WHERE id >= (SELECT max(v + 1, ?1) FROM meta WHERE k = 'indexed_measurement')",
    )?;
    let read = |row: &Row<'_>| Ok((row.get::<_, i64>(0)?.cast_unsigned(), position_at(row, 1)?));
    query.query_map([first_id.cast_signed()], read)?.collect()
}

/// Visits the selected rows in order.
pub(crate) fn for_each_row(
    snapshot: &Snapshot,
    selection: &Selection,
    visit: &mut Visitor<'_>,
) -> Result<(), StoreError> {
    scan(snapshot, selection, Columns::All, &mut |row, is_selected| {
        if is_selected { visit(MeasurementRef::from_row(row)?) } else { Ok(true) }
    })
}

/// The positions of the first `limit` selected rows.
pub(crate) fn row_positions(
    snapshot: &Snapshot,
    selection: &Selection,
    limit: usize,
) -> Result<Vec<Position>, StoreError> {
    let mut positions = Vec::new();
    scan(snapshot, selection, Columns::Position, &mut |row, is_selected| {
        if is_selected {
            positions.push(position_at(row, 0)?);
        }
        Ok(positions.len() < limit)
    })?;
    Ok(positions)
}

/// Visits all rows in the selection's range, in order. That includes those that are not selected, so that a filter that
/// rarely matches cannot outlast the time limit, or delay the sealed measurements that a merge has ready.
pub(super) fn scan(
    snapshot: &Snapshot,
    selection: &Selection,
    columns: Columns,
    visit: &mut ScanVisitor<'_>,
) -> Result<(), StoreError> {
    let Selection { tenant, source, first, last, kinds, fragment, series, .. } = selection;
    let kinds = (!kinds.is_empty()).then(|| serde_json::json!(kinds).to_string());
    let mut statement = snapshot.prepare_cached(&scan_sql(selection, columns))?;
    let mut rows = statement.query(params![
        tenant.as_deref(),
        source.map(u64::cast_signed),
        first.time_ms,
        first.id.cast_signed(),
        last.time_ms,
        last.id.cast_signed(),
        kinds,
        fragment.as_deref(),
        series.as_deref(),
    ])?;
    while let Some(row) = rows.next()? {
        snapshot.check_time()?;
        let is_selected = row.get_ref(2)? != rusqlite::types::ValueRef::Null;
        if !visit(row, is_selected)? {
            break;
        }
    }
    Ok(())
}

/// The third column is NULL for a row that is not selected.
pub(super) fn scan_sql(selection: &Selection, columns: Columns) -> String {
    let (index, is_visible) = match selection.source {
        Some(_) => ("measurement_place WHERE source = ?2", "(?1 IS NULL OR tenant = ?1)"),
        None => ("measurement_of_tenant WHERE tenant = ?1", IS_UNSEALED),
    };
    let (if_selected, other_columns) = match columns {
        Columns::Position => ("1", ""),
        Columns::All => ("body", ", source, type"),
    };
    let order = if selection.newest_first { "placed_time DESC, placed DESC" } else { "placed_time, placed" };
    // Without a LIMIT, SQLite would leave the ordering to the outer statement, which would sort all rows.
    format!(
        "SELECT placed_time, placed,
           CASE WHEN {is_visible} AND source NOT IN (SELECT source FROM gone)
             AND (?7 IS NULL OR type IN (SELECT value FROM json_each(?7)))
             AND (?8 IS NULL AND ?9 IS NULL OR {HAS_SERIES}) THEN {if_selected} END {other_columns}
         FROM (SELECT time AS placed_time, id AS placed FROM {index}
                 AND time BETWEEN ?3 AND ?5 AND (time <> ?3 OR id >= ?4) AND (time <> ?5 OR id <= ?6)
               ORDER BY {order} LIMIT -1)
         CROSS JOIN measurement ON id = placed ORDER BY {order}"
    )
}
