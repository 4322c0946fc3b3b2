//! Inserts several rows per statement, because SQLite opens the table and searches for its end at each execution.

use std::sync::OnceLock;

use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, Params, params_from_iter};

/// Each size has a statement, and the largest that fits takes the next rows. Large ones matter, because SQLite copies
/// the pages that a statement with explicit row ids changes, so that it can undo that statement alone.
const ROWS_PER_STATEMENT: [usize; 4] = [64, 16, 4, 1];

/// The INSERT statements of one table.
pub(crate) struct BulkInsert<const COLUMNS: usize> {
    table: &'static str,
    columns: [&'static str; COLUMNS],
    sql: OnceLock<[String; ROWS_PER_STATEMENT.len()]>,
}

impl<const COLUMNS: usize> BulkInsert<COLUMNS> {
    pub(crate) const fn new(table: &'static str, columns: [&'static str; COLUMNS]) -> Self {
        Self { table, columns, sql: OnceLock::new() }
    }

    /// Inserts the rows in order. After an error, the caller must roll back the transaction.
    pub(crate) fn run<'a, T>(
        &self,
        connection: &Connection,
        mut rows: &'a [T],
        values: impl Fn(&'a T) -> [ValueRef<'a>; COLUMNS],
    ) -> rusqlite::Result<()> {
        let statements = self.sql.get_or_init(|| ROWS_PER_STATEMENT.map(|row_count| self.sql_for(row_count)));
        for (sql, row_count) in statements.iter().zip(ROWS_PER_STATEMENT) {
            let chunks = rows.chunks_exact(row_count);
            rows = chunks.remainder();
            let params = |chunk: &'a [T]| params_from_iter(chunk.iter().flat_map(&values).map(ToSqlOutput::Borrowed));
            execute_each(connection, sql, chunks.map(params))?;
        }
        Ok(())
    }

    /// The caller rolls back after an error, so OR FAIL lets SQLite leave the statement half done.
    fn sql_for(&self, row_count: usize) -> String {
        let row = format!("({})", ["?"; COLUMNS].join(", "));
        let rows = vec![row; row_count].join(", ");
        format!("INSERT OR FAIL INTO {}({}) VALUES {rows}", self.table, self.columns.join(", "))
    }
}

/// Executes a statement once for each set of parameters. Without any, it saves the lookup in the statement cache,
/// because most commits have no rows for most statements.
pub(super) fn execute_each(
    connection: &Connection,
    sql: &str,
    params: impl Iterator<Item = impl Params>,
) -> rusqlite::Result<()> {
    let mut params = params.peekable();
    if params.peek().is_none() {
        return Ok(());
    }
    let mut statement = connection.prepare_cached(sql)?;
    params.try_for_each(|params| statement.execute(params).map(drop))
}
