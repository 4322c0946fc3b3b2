//! Inserts several rows per statement, because SQLite opens the table and searches for its end at each execution.

use std::sync::OnceLock;

use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, params_from_iter};

const ROWS_PER_STATEMENT: usize = 16;

/// The INSERT statements of one table.
pub(crate) struct BulkInsert<const COLUMNS: usize> {
    table: &'static str,
    columns: [&'static str; COLUMNS],
    /// For [`ROWS_PER_STATEMENT`] rows, and for one.
    sql: OnceLock<[String; 2]>,
}

impl<const COLUMNS: usize> BulkInsert<COLUMNS> {
    pub(crate) const fn new(table: &'static str, columns: [&'static str; COLUMNS]) -> Self {
        Self { table, columns, sql: OnceLock::new() }
    }

    /// Inserts the rows in order. After an error, the caller must roll back the transaction.
    pub(crate) fn run<'a, T>(
        &self,
        connection: &Connection,
        rows: &'a [T],
        values: impl Fn(&'a T) -> [ValueRef<'a>; COLUMNS],
    ) -> rusqlite::Result<()> {
        let [insert_many, insert_one] = self.sql.get_or_init(|| [self.sql_for(ROWS_PER_STATEMENT), self.sql_for(1)]);
        let (grouped, rest) = rows.split_at(rows.len() - rows.len() % ROWS_PER_STATEMENT);
        for (sql, rows, chunk_len) in [(insert_many, grouped, ROWS_PER_STATEMENT), (insert_one, rest, 1)] {
            if rows.is_empty() {
                continue;
            }
            let mut statement = connection.prepare_cached(sql)?;
            for chunk in rows.chunks(chunk_len) {
                statement.execute(params_from_iter(chunk.iter().flat_map(&values).map(ToSqlOutput::Borrowed)))?;
            }
        }
        Ok(())
    }

    /// Without OR FAIL, SQLite copies each changed page to a statement journal, so that it can undo one statement.
    fn sql_for(&self, row_count: usize) -> String {
        let row = format!("({})", ["?"; COLUMNS].join(", "));
        let rows = vec![row; row_count].join(", ");
        format!("INSERT OR FAIL INTO {}({}) VALUES {rows}", self.table, self.columns.join(", "))
    }
}
