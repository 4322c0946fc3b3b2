//! Copies a database table by table, leaving out its history, or all but its setup. Deleting those rows from a full copy
//! would need the time and the space that this kind of backup is meant to save.

use std::io;
use std::path::Path;

use rusqlite::Connection;

use super::{BackupError, BackupScope, finish_copy};
use crate::disk_space::available_bytes;
use crate::{BUSY_TIMEOUT, PAGE_BYTES, StoreError, file_uri};

/// In the order in which they can be created: a virtual table creates its own tables, and SQLite creates
/// `sqlite_sequence`.
const ENTRIES: &str = "SELECT type = 'table', sql GLOB 'CREATE VIRTUAL*', name, sql FROM source.sqlite_schema
    WHERE sql IS NOT NULL AND name NOT GLOB 'sqlite_stat*'
    ORDER BY 1 DESC, 2 DESC, name = 'sqlite_sequence', type = 'trigger', rowid";

/// The tables besides the history that grow with the traffic, and that a gateway can start without.
const TRAFFIC_TABLES: [&str; 16] = [
    "binary",
    "binary_piece",
    "consumer_dead_letter",
    "dead_letter",
    "event",
    "influx_point",
    "input_held",
    "input_message",
    "kafka_spool",
    "mqtt_message",
    "mqtt_packet_id",
    "msg",
    "stream_key_index",
    "stream_latest",
    "stream_record",
    "stream_superseded",
];

/// The SQL condition for the rows that are copied. `None` skips the table without reading it.
fn copied_rows(table: &str, scope: BackupScope) -> Option<&'static str> {
    match table {
        _ if table.starts_with("measurement") => None,
        "value_change" | "forecast" => None,
        _ if !matches!(scope, BackupScope::Setup { .. }) => Some("true"),
        _ if TRAFFIC_TABLES.contains(&table) => None,
        "alarm" => Some("status <> 'CLEARED'"),
        "operation" => Some("status IN ('PENDING', 'EXECUTING')"),
        "audit" => Some("id > (SELECT max(id) - 1000 FROM source.audit)"),
        _ => Some("true"),
    }
}

/// Writes the copy to `target`, leaving `reserve_bytes` of its disk free.
pub(super) async fn copy(
    file: &Path,
    scope: BackupScope,
    target: &Path,
    reserve_bytes: u64,
) -> Result<(), BackupError> {
    let available = available_bytes(target.parent().unwrap_or(Path::new(".")))?;
    let mut allowed_bytes = available.saturating_sub(reserve_bytes);
    if let BackupScope::Setup { max_bytes } = scope {
        allowed_bytes = allowed_bytes.min(max_bytes);
    }
    let max_pages = (allowed_bytes / PAGE_BYTES).clamp(1, u32::MAX.into());
    let source = file_uri(file, "mode=ro");
    let connection = Connection::open(target).map_err(StoreError::from)?;
    let copied = tokio::task::spawn_blocking(move || copy_tables(&connection, &source, scope, max_pages)).await;
    copied.map_err(io::Error::other)?.map_err(StoreError::from)?;
    finish_copy(target).await
}

fn copy_tables(connection: &Connection, source: &str, scope: BackupScope, max_pages: u64) -> rusqlite::Result<()> {
    connection.busy_timeout(BUSY_TIMEOUT)?;
    connection.execute_batch(&format!(
        "PRAGMA synchronous = OFF; PRAGMA page_size = {PAGE_BYTES}; PRAGMA auto_vacuum = INCREMENTAL;
         PRAGMA foreign_keys = OFF; PRAGMA max_page_count = {max_pages}"
    ))?;
    connection.execute("ATTACH ? AS source", [source])?;
    connection.execute_batch("BEGIN")?;
    let entries: Vec<(bool, bool, String, String)> =
        connection.prepare(ENTRIES)?.query_map([], |row| row.try_into())?.collect::<Result<_, _>>()?;
    for (is_table, is_virtual, name, sql) in entries {
        if !connection.prepare("SELECT 1 FROM main.sqlite_schema WHERE name = ?")?.exists([&name])? {
            connection.execute_batch(&sql)?;
        }
        if is_table
            && !is_virtual
            && let Some(condition) = copied_rows(&name, scope)
        {
            let name = name.replace('"', "\"\"");
            connection.execute_batch(&format!(
                "DELETE FROM main.\"{name}\"; INSERT INTO main.\"{name}\" SELECT * FROM source.\"{name}\" WHERE {condition}"
            ))?;
        }
    }
    if matches!(scope, BackupScope::Setup { .. }) {
        connection.execute("UPDATE main.stream_partition SET bytes = 0", [])?;
    }
    connection.execute_batch("COMMIT")
}
