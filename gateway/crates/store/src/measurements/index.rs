//! Maintains the indexes of measurements in batches, to write few pages per commit. A measurement passes three stages:
//!
//! 1. Unindexed: its id is above the watermark `indexed_measurement`. A small commit writes no index page at all.
//! 2. In `measurement_by_tenant` and `measurement_recent`, both of which grow at their end.
//! 3. Moved from `measurement_recent` to `measurement_by_source`, where each device has pages of its own.
//!
//! Readers see all stages through the views `measurement_of_tenant` and `measurement_place`.
//!
//! The indexes are ordinary tables, because SQLite cannot defer index updates. Without `measurement_recent`, each batch
//! would write one page per device. The move must not use the reserve of a full store. Events are rarer and are updated
//! in place, so they have an ordinary index.

use rusqlite::{Connection, OptionalExtension as _};

use crate::{Statement, Transaction, Value};

/// Limit for stage 1. Every list query scans all unindexed measurements.
const MAX_UNINDEXED: u64 = 256;
/// Moves all measurements above the watermark to stage 2, and raises the watermark.
pub(crate) const INDEX_NEW: [&str; 3] = [
    "INSERT INTO measurement_recent(id, source, time) SELECT id, source, time FROM measurement_unindexed",
    "INSERT INTO measurement_by_tenant(tenant, time, id) SELECT tenant, time, id FROM measurement_unindexed",
    "UPDATE meta SET v = max(v, ifnull((SELECT max(id) FROM measurement), 0)) WHERE k = 'indexed_measurement'",
];
/// Limit for stage 2. A query for one device scans all of `measurement_recent`, which takes half a millisecond at this
/// size.
const MAX_RECENT: u64 = 16_384;
/// How many of the sampled sources one commit moves to stage 3. A move writes about a page for each source, so the rows
/// of a few fast devices share one flush.
const SAMPLED_SOURCES_PER_MOVE: i64 = 256;
/// One row in this many is sampled to choose the range of sources to move.
const SAMPLE_INTERVAL: i64 = 8;

/// Tracks the sizes of stages 1 and 2, and plans the moves to stage 3.
pub(crate) struct MeasurementIndexer {
    /// Measurements added since the watermark was last raised.
    unindexed: u64,
    /// Rows in `measurement_recent`. An overestimate if some have been deleted.
    recent: u64,
    /// Sources are moved round-robin, so the next ones have accumulated the most rows.
    next_source: i64,
}

impl MeasurementIndexer {
    pub(crate) fn load(connection: &Connection) -> rusqlite::Result<Self> {
        let unindexed: i64 =
            connection.query_row("SELECT count(*) FROM measurement_unindexed", [], |row| row.get(0))?;
        let mut indexer = Self { unindexed: unindexed.cast_unsigned(), recent: 0, next_source: 0 };
        indexer.recount(connection)?;
        Ok(indexer)
    }

    /// Whether a commit with this many measurements has to run [`INDEX_NEW`].
    pub(crate) fn must_index(&self, measurements: usize) -> bool {
        measurements > 0 && self.unindexed + measurements as u64 > MAX_UNINDEXED
    }

    /// Records the measurements of a commit.
    pub(crate) fn add(&mut self, measurements: usize) {
        let were_indexed = self.must_index(measurements);
        self.unindexed += measurements as u64;
        if were_indexed {
            self.recent += std::mem::take(&mut self.unindexed);
        }
    }

    pub(crate) fn needs_move(&self) -> bool {
        self.recent > MAX_RECENT
    }

    pub(crate) fn recount(&mut self, connection: &Connection) -> rusqlite::Result<()> {
        let mut count = connection.prepare_cached("SELECT count(*) FROM measurement_recent")?;
        self.recent = count.query_row([], |row| row.get::<_, i64>(0))?.cast_unsigned();
        Ok(())
    }

    /// Builds the transaction that moves the next range of sources to stage 3.
    pub(crate) fn next_move(&mut self, connection: &Connection) -> rusqlite::Result<Transaction> {
        let mut last_source = connection.prepare_cached(
            "SELECT DISTINCT source FROM measurement_recent WHERE source >= ?1 AND (id + id / ?2) % ?2 = 0
             ORDER BY source LIMIT 1 OFFSET ?3",
        )?;
        let sample = (self.next_source, SAMPLE_INTERVAL, SAMPLED_SOURCES_PER_MOVE - 1);
        let last_source: Option<i64> = last_source.query_row(sample, |row| row.get(0)).optional()?;
        let sources = [Value::Int(self.next_source), Value::Int(last_source.unwrap_or(i64::MAX))];
        // Wrap around after the last source.
        self.next_source = last_source.map_or(0, |last_source| last_source.saturating_add(1));
        let statement = |sql| Statement { sql, values: sources.to_vec() };
        let statements = vec![
            statement(
                "INSERT INTO measurement_by_source SELECT source, time, id FROM measurement_recent
                 WHERE source BETWEEN ? AND ? ORDER BY source, time, id",
            ),
            statement("DELETE FROM measurement_recent WHERE source BETWEEN ? AND ?"),
        ];
        Ok(Transaction { statements, moves_rows: true, ..Transaction::default() })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use bytes::Bytes;
    use tidegate_base::config;

    use super::*;
    use crate::measurements::empty_row;
    use crate::{ObjectRow, Store, StoreError, WriteConnection, WriteEffect};

    const PAGES: i64 = 1024;

    fn row(id: u64, source: u64) -> ObjectRow {
        ObjectRow { time_ms: i64::from(u32::MAX), body: Bytes::from_static(b"\"a\":1"), ..empty_row(id, source) }
    }

    /// Stores one measurement for each of 500 devices.
    async fn commit_batch(writer: &mut WriteConnection, number: u64) -> Result<(), StoreError> {
        let measurements = (0..500).map(|device| row(number * 500 + device + 1, device)).collect();
        writer.commit(&Transaction { measurements, ..Transaction::default() }).await
    }

    async fn query_count(writer: &mut WriteConnection, sql: &'static str) -> i64 {
        sqlx::query_scalar(sql).fetch_one(writer.connection()).await.unwrap()
    }

    const RECENT: &str = "SELECT count(*) FROM measurement_recent";

    /// Repeatedly fills a store of `max_pages` pages. Returns how often a move to stage 3 failed for lack of space.
    async fn fill(max_pages: i64) -> u32 {
        let dir = tempfile::tempdir().unwrap();
        let config =
            config::StoreConfig { max_bytes: max_pages.cast_unsigned() * 4096, ..config::StoreConfig::default() };
        let mut store = Store::open(dir.path(), &config).await.unwrap();
        let writer = &mut store.writer;
        let (mut next, mut refused) = (0, 0);
        for round in 0..4 {
            loop {
                let stored = commit_batch(writer, next).await;
                if matches!(writer.index_measurements().await, Err(StoreError::Full)) {
                    refused += 1;
                }
                let pages = query_count(writer, "SELECT page_count FROM pragma_page_count").await;
                assert!(pages <= max_pages, "{pages} pages in round {round}");
                match stored {
                    Ok(()) => next += 1,
                    Err(StoreError::Full) => break,
                    Err(error) => panic!("{error}"),
                }
            }
            // Delete every tenth measurement.
            let sql = "DELETE FROM measurement WHERE id % 10 = ?";
            let statements = vec![Statement { sql, values: vec![Value::Int(round)] }];
            writer
                .commit(&Transaction { effect: WriteEffect::Frees, statements, ..Transaction::default() })
                .await
                .unwrap();
        }
        // Scattered rows may have freed no whole page, unlike the oldest ones together.
        let values = vec![Value::Int(next.cast_signed() * 500 / 4)];
        let statements = vec![Statement { sql: "DELETE FROM measurement WHERE id < ?", values }];
        writer.commit(&Transaction { effect: WriteEffect::Frees, statements, ..Transaction::default() }).await.unwrap();
        writer.index_measurements().await.unwrap();
        assert!(query_count(writer, RECENT).await <= MAX_RECENT.cast_signed());
        store.close().await.unwrap();
        refused
    }

    #[tokio::test]
    async fn views_contain_each_measurement_once_for_any_id_order() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path(), &config::StoreConfig::default()).await.unwrap();
        let writer = &mut store.writer;
        for commit in 0..120 {
            // The second id is below the watermark whenever the watermark has just been raised.
            let ids = [1000 + commit * 10, 1000 + commit * 10 - 25, 1000 + commit * 10 + 1];
            let measurements = (0..3).flat_map(|source| ids.map(|id| row(id * 3 + source, source))).collect();
            writer.commit(&Transaction { measurements, ..Transaction::default() }).await.unwrap();
            let stored = (commit.cast_signed() + 1) * 9;
            assert_eq!(query_count(writer, "SELECT count(*) FROM measurement_place").await, stored);
            assert_eq!(query_count(writer, "SELECT count(*) FROM measurement_of_tenant").await, stored);
            let unindexed = query_count(writer, "SELECT count(*) FROM measurement_unindexed").await;
            assert!(unindexed <= MAX_UNINDEXED.cast_signed() && (commit >= 28 || unindexed == stored));
        }
        store.close().await.unwrap();
    }

    #[tokio::test]
    async fn size_of_a_move_depends_on_its_sources() {
        const ROWS: u64 = 20_000;
        for (sources, moved_rows) in [(100, 20_000..=20_000), (ROWS, 2000..=2100)] {
            let dir = tempfile::tempdir().unwrap();
            let mut store = Store::open(dir.path(), &config::StoreConfig::default()).await.unwrap();
            let writer = &mut store.writer;
            let measurements = (1..=ROWS).map(|id| row(id, id % sources)).collect();
            writer.commit(&Transaction { measurements, ..Transaction::default() }).await.unwrap();
            let reader = Connection::open(dir.path().join(crate::FILE_NAME)).unwrap();
            let first_move = MeasurementIndexer::load(&reader).unwrap().next_move(&reader).unwrap();
            writer.commit(&first_move).await.unwrap();
            let moved = ROWS.cast_signed() - query_count(writer, RECENT).await;
            assert!(moved_rows.contains(&moved), "{moved} rows of {sources} sources");
        }
    }

    #[tokio::test]
    async fn log_stays_bounded_with_and_without_bulk_commits() {
        for (rows, wal_mib, max_mib) in [(99, 64, 7), (100, 64, 17), (500, 64, 17), (500, 16, 10)] {
            let dir = tempfile::tempdir().unwrap();
            let config = config::StoreConfig { wal_bytes: wal_mib << 20, ..config::StoreConfig::default() };
            let mut store = Store::open(dir.path(), &config).await.unwrap();
            let file = dir.path().join(crate::FILE_NAME);
            let wide_row = |id| ObjectRow { body: vec![b' '; 1200].into(), ..row(id, 1) };
            for commit in 0..15_000 / rows {
                let measurements = (1..=rows).map(|index| wide_row(commit * rows + index)).collect();
                store.writer.commit(&Transaction { measurements, ..Transaction::default() }).await.unwrap();
            }
            let length_mib = crate::wal_path(&file).metadata().unwrap().len() >> 20;
            assert!(length_mib < max_mib, "{length_mib} MiB with {rows} rows");
        }
    }

    #[tokio::test]
    async fn full_store_defers_indexing_and_stays_within_its_limit() {
        // A commit may happen to use up the last pages with no move due, so try several sizes.
        for extra in 0..96 {
            if fill(PAGES + 5 * extra).await > 0 {
                return;
            }
        }
        panic!("no move ever ran out of space");
    }
}
