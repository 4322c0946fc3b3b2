//! Fills the new database with the rows that a scan finds.

use std::collections::BTreeSet;
use std::path::Path;

use rusqlite::types::{Type, Value};
use rusqlite::{Connection, params_from_iter};
use tidegate_base::process::fault_points;

use super::btree::BtreeRecord;
use super::chunks::{CHUNK_TABLE, ChunkRecovery};
use super::page_usage::PageUsage;
use super::pages::PageReader;
use super::report::{ChunkOutcome, RecoverySummary, TableOutcome};
use super::scan::{DamagedFile, RecordLayout, ScanCounts, TreeSpec};
use super::schema::{MIGRATIONS_TABLE, RecoveredSchema};
use super::tables::{DERIVED, FALLBACK_TABLES, FALLBACKS, RestoreScope, TABLES, TableSpec, UNLISTED, UNREPORTED};
use super::{RecoverError, RecoveryProgress, repairs};
use crate::chunk::check::CHUNK_MIGRATION;

/// Rows between two updates of the progress and of the measurement index.
const STEP_ROWS: u64 = 16_384;

/// Copies the rows and repairs them. `target` must already have the schema, and the caller must sync it.
pub(super) fn copy(
    pages: &PageReader,
    page_usage: &PageUsage,
    schema: &RecoveredSchema,
    target: &Path,
    progress: &RecoveryProgress,
) -> Result<RecoverySummary, RecoverError> {
    let database = Connection::open(target)?;
    // A failure discards the whole file, so no journal is needed.
    database.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -8192; BEGIN")?;
    let known_roots: BTreeSet<u32> = schema.roots.values().copied().collect();
    let last_root = database.query_row("SELECT max(rootpage) FROM sqlite_schema", [], |row| row.get(0))?;
    let source = DamagedFile { pages, page_usage, known_roots: &known_roots, last_root };

    let targets = TargetTable::all(&database, schema)?;
    for target in &targets {
        // Migrations insert some rows, which must not displace the saved ones.
        database.execute(&format!("DELETE FROM \"{}\"", target.name), [])?;
    }
    repairs::prepare(&database, schema.version)?;
    database.execute_batch(FALLBACK_TABLES)?;
    let mut chunk_recovery = ChunkRecovery::default();
    let trees: Vec<_> = targets.iter().map(|target| target.tree(schema)).collect();
    let mut copied = 0;
    progress.set("copying rows");
    let (mut scan_counts, unidentified_pages) = source.scan(&trees, &mut |index, record| {
        fault_points::point("recover-row");
        copied += 1;
        if copied % STEP_ROWS == 0 {
            progress.set(format!("copying {}, {copied} rows in total so far", targets[index].label()));
            repairs::index_measurements(&database, schema.version)?;
        }
        let target = &targets[index];
        if target.name == CHUNK_TABLE {
            chunk_recovery.copy(&database, &record)
        } else {
            target.insert(&database, record)
        }
    })?;
    if scan_counts.iter().all(|counts| counts.rows == 0) {
        return Err(RecoverError::NothingReadable);
    }

    progress.set("rebuilding derived data");
    let mut repaired = restore_from_indexes(&database, source, schema, &targets, &mut scan_counts)?;
    let has_chunks = schema.version >= CHUNK_MIGRATION;
    let chunks = if has_chunks { chunk_recovery.finish(&database)? } else { ChunkOutcome::default() };
    if chunks.rebuilt > 0 {
        repaired.push(("summaries of sealed history rebuilt from their measurements", chunks.rebuilt));
    }
    repaired.extend(repairs::run(&database, schema.version)?);
    let mut tables = Vec::new();
    for (target, counts) in targets.iter().zip(scan_counts) {
        if UNREPORTED.iter().all(|table| table.name != target.name) {
            let count_sql = format!("SELECT count(*) FROM \"{}\"", target.name);
            let remaining = database.query_row(&count_sql, [], |row| row.get::<_, i64>(0))?.cast_unsigned();
            let (label, advice) = (target.label().to_owned(), target.spec.advice);
            // Measurements and chunks are removed only as duplicates, which is no loss.
            let (saved, removed) = match &*target.name {
                "measurement" | CHUNK_TABLE => (remaining, 0),
                _ => (remaining.min(counts.rows), counts.rows.saturating_sub(remaining)),
            };
            tables.push(TableOutcome { label, advice, counts, saved, removed });
        }
    }
    let has_users = database.query_row("SELECT EXISTS (SELECT 1 FROM user)", [], |row| row.get(0))?;
    database.execute_batch("COMMIT")?;
    Ok(RecoverySummary {
        tables,
        repaired,
        chunks,
        has_users,
        unidentified_pages,
        missing_pages: pages.missing_pages(),
        damaged_frames: pages.damaged_frames(),
        has_unreadable_wal: pages.has_unreadable_wal(),
    })
}

/// Applies the [`FALLBACKS`]. Returns descriptions and counts of the rows that were only partly restored.
fn restore_from_indexes(
    database: &Connection,
    source: DamagedFile,
    schema: &RecoveredSchema,
    targets: &[TargetTable],
    scan_counts: &mut [ScanCounts],
) -> rusqlite::Result<Vec<(&'static str, u64)>> {
    let mut partly_restored = Vec::new();
    for fallback in &FALLBACKS {
        let table = targets.iter().position(|target| target.name == fallback.table);
        let (Some(table), Some(&root)) = (table, schema.roots.get(fallback.tree)) else { continue };
        let counts = &mut scan_counts[table];
        if !counts.has_losses() && schema.roots.contains_key(fallback.table) {
            continue;
        }
        let layout = RecordLayout::new(fallback.has_rowids, fallback.types);
        let tree = TreeSpec { root: Some(root), layout, recognizes: |_| false, grants_access: false };
        let (mut insert, mut restored) = (database.prepare(fallback.insert)?, 0);
        let (index_counts, _) = source.scan(&[tree], &mut |_, mut record| {
            if let Some(rowid) = record.rowid {
                record.values[0] = Value::Integer(rowid);
            }
            restored += insert.execute(params_from_iter(record.values))? as u64;
            Ok(true)
        })?;
        match fallback.restores {
            RestoreScope::WholeRows => {
                counts.rows += restored;
                if !index_counts[0].has_losses() {
                    (counts.lost_rows, counts.lost_pages) = (0, 0);
                }
            }
            RestoreScope::Partly(description) if restored > 0 => partly_restored.push((description, restored)),
            RestoreScope::Partly(_) | RestoreScope::Nothing => {}
        }
    }
    Ok(partly_restored)
}

/// A table of the new database.
struct TargetTable {
    name: String,
    spec: TableSpec,
    layout: RecordLayout,
    /// The column that is an alias of the rowid, and so is stored as NULL.
    rowid_column: Option<usize>,
    /// One statement per number of stored values, starting at `layout.min_columns`.
    inserts: Vec<String>,
}

struct ColumnInfo {
    name: String,
    kind: String,
    not_null: bool,
    default: String,
    is_key: bool,
}

impl TargetTable {
    fn all(database: &Connection, schema: &RecoveredSchema) -> rusqlite::Result<Vec<Self>> {
        let mut tables = database.prepare(
            "SELECT name, NOT wr FROM pragma_table_list WHERE schema = 'main' AND type = 'table' AND name NOT GLOB \
             'sqlite_*'",
        )?;
        let mut targets = Vec::new();
        for table in tables.query_map([], |row| Ok((row.get::<_, String>(0)?, row.get(1)?)))? {
            let (name, has_rowids) = table?;
            if name != MIGRATIONS_TABLE && !DERIVED.contains(&&*name) {
                targets.push(Self::new(database, schema, name, has_rowids)?);
            }
        }
        targets.sort_by_key(|target| TABLES.iter().position(|table| table.name == target.name).unwrap_or(usize::MAX));
        Ok(targets)
    }

    fn new(database: &Connection, schema: &RecoveredSchema, name: String, has_rowids: bool) -> rusqlite::Result<Self> {
        let spec = TABLES.into_iter().chain(UNREPORTED).find(|table| table.name == name).unwrap_or(UNLISTED);
        // In storage order: in a `WITHOUT ROWID` table, the primary key comes first.
        let mut columns = database.prepare(
            "SELECT name, type, \"notnull\", ifnull(dflt_value, 'NULL'), pk > 0 FROM pragma_table_info(?1)
             ORDER BY iif(?2 OR pk = 0, 1000 + cid, pk)",
        )?;
        let columns = columns.query_map((&name, has_rowids), |row| {
            let name = row.get(0)?;
            let kind = row.get(1)?;
            let default = row.get(3)?;
            Ok(ColumnInfo { name, kind, not_null: row.get(2)?, default, is_key: row.get(4)? })
        })?;
        let columns = columns.collect::<rusqlite::Result<Vec<_>>>()?;
        let has_simple_key = has_rowids && columns.iter().filter(|column| column.is_key).count() == 1;
        let rowid_column =
            columns.iter().position(|column| has_simple_key && column.is_key && column.kind == "INTEGER");
        let stored_as = |(index, column): (usize, &ColumnInfo)| {
            let kind = match &*column.kind {
                _ if Some(index) == rowid_column => Type::Null,
                "INTEGER" => Type::Integer,
                "TEXT" => Type::Text,
                "REAL" => Type::Real,
                _ => Type::Blob,
            };
            (kind, !column.not_null)
        };
        let min_columns = schema.original_columns.get(&name).map_or(columns.len(), |&count| count.min(columns.len()));
        let layout =
            RecordLayout { has_rowids, columns: columns.iter().enumerate().map(stored_as).collect(), min_columns };
        let names = columns.iter().map(|column| format!("\"{}\"", column.name)).collect::<Vec<_>>().join(", ");
        let insert = |stored_columns: usize| {
            let value = |(index, column): (usize, &ColumnInfo)| {
                format!("{} AS \"{}\"", if index < stored_columns { "?" } else { &column.default }, column.name)
            };
            let values = columns.iter().enumerate().map(value).collect::<Vec<_>>().join(", ");
            format!("INSERT OR IGNORE INTO \"{name}\"({names}) SELECT * FROM (SELECT {values}) WHERE {}", spec.valid_if)
        };
        let inserts = (min_columns..=columns.len()).map(insert).collect();
        Ok(Self { name, spec, layout, rowid_column, inserts })
    }

    fn label(&self) -> &str {
        if self.spec.label.is_empty() { &self.name } else { self.spec.label }
    }

    fn tree(&self, schema: &RecoveredSchema) -> TreeSpec {
        let TableSpec { recognizes, grants_access, .. } = self.spec;
        TreeSpec { root: schema.roots.get(&self.name).copied(), layout: self.layout.clone(), recognizes, grants_access }
    }

    /// Returns false if the row is invalid or its key already exists.
    fn insert(&self, database: &Connection, mut record: BtreeRecord) -> rusqlite::Result<bool> {
        let is_garbled_text = |value: &Value| matches!(value, Value::Blob(bytes) if str::from_utf8(bytes).is_err());
        let holds_text = !self.spec.is_binary;
        if holds_text && (record.ends_in_blank_page || record.values.iter().any(is_garbled_text)) {
            return Ok(false);
        }
        if let (Some(column), Some(rowid)) = (self.rowid_column, record.rowid) {
            // Valid ids are far below this limit, and a garbage id must not overflow the counters.
            if !(0..1 << 62).contains(&rowid) {
                return Ok(false);
            }
            record.values[column] = Value::Integer(rowid);
        }
        let mut insert = database.prepare_cached(&self.inserts[record.values.len() - self.layout.min_columns])?;
        Ok(insert.execute(params_from_iter(record.values))? > 0)
    }
}
