//! Estimates the disk space of rows from their number and their total size. SQLite can measure a table only by reading
//! all of its pages.

use super::PAGE_BYTES;

/// The header and the small columns of a row.
const ROW_OVERHEAD_BYTES: u64 = 64;
/// The largest row that a table `WITHOUT ROWID` stores without overflow pages.
const MAX_INLINE_BYTES: u64 = 1_000;

/// For an ordinary table. The result is an upper bound if the rows have similar sizes.
pub fn estimate_table_bytes(rows: u64, bytes: u64) -> u64 {
    const HALF_PAGE: u64 = PAGE_BYTES / 2;
    let Some(average) = bytes.checked_div(rows) else { return 0 };
    // The end of a page stays unused if the next row does not fit. Larger rows leave more, and fewer of them share it.
    let unused_per_row = (average + ROW_OVERHEAD_BYTES).min(HALF_PAGE).pow(2) / HALF_PAGE;
    bytes + rows * (ROW_OVERHEAD_BYTES + unused_per_row)
}

/// For a table `WITHOUT ROWID`, where a row of little more than a kilobyte takes a whole overflow page.
pub fn estimate_table_bytes_without_rowid(rows: u64, bytes: u64) -> u64 {
    let Some(average) = bytes.checked_div(rows) else { return 0 };
    let row_bytes = average + ROW_OVERHEAD_BYTES;
    let overflow_bytes = row_bytes.saturating_sub(MAX_INLINE_BYTES).next_multiple_of(PAGE_BYTES);
    // Half of the limit stays inline if the rest overflows. The pages of the tree are about four fifths full.
    let inline_bytes = if overflow_bytes == 0 { row_bytes } else { MAX_INLINE_BYTES / 2 };
    rows * (inline_bytes * 5 / 4 + overflow_bytes)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const ROWS: u64 = 200;

    /// The real size of a table whose rows have `row_bytes` each.
    fn measure(options: &str, row_bytes: u64) -> u64 {
        let database = rusqlite::Connection::open_in_memory().unwrap();
        let sql = format!(
            "PRAGMA page_size = {PAGE_BYTES};
             CREATE TABLE t(id INTEGER PRIMARY KEY, body BLOB) {options};
             WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})
             INSERT INTO t SELECT i, zeroblob({row_bytes}) FROM n;"
        );
        database.execute_batch(&sql).unwrap();
        let pages: i64 = database.query_row("PRAGMA page_count", [], |row| row.get(0)).unwrap();
        // The first page has the schema.
        (pages.unsigned_abs() - 1) * PAGE_BYTES
    }

    #[test]
    fn estimates_are_close_to_the_real_size() {
        for row_bytes in [200, 700, 1_100, 1_400, 2_100, 3_000, 6_500, 20_000] {
            let percent = estimate_table_bytes(ROWS, ROWS * row_bytes) * 100 / measure("", row_bytes);
            assert!((99..160).contains(&percent), "{percent} % for {row_bytes} bytes");
            let estimate = estimate_table_bytes_without_rowid(ROWS, ROWS * row_bytes);
            let percent = estimate * 100 / measure("WITHOUT ROWID", row_bytes);
            assert!((90..140).contains(&percent), "{percent} % for {row_bytes} bytes without rowid");
        }
    }
}
