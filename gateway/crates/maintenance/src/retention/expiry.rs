//! Deletes expired objects, and the data of deleted managed objects.
//!
//! Rows are deleted oldest first in small commits that interleave with other writes. Producers are barely affected,
//! even by a device with millions of measurements. Deletions send no notifications.
//!
//! Retention does not wait for idle time, because a busy gateway is never idle and has the most data to delete.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use sqlx::SqlitePool;
use tidegate_base::clock::Clock;
use tidegate_core::App;
use tidegate_core::current_values::resolve_doubts;
use tidegate_core::device_data::table_mapping::id_list;
use tidegate_core::history::lock::{History, HistoryLock};
use tidegate_core::history::removal::RemovalScope;
use tidegate_core::metrics::OBJECTS_DELETED;
use tidegate_core::retention_period::{RetainedKind, RetentionSetting, days_to_ms};
use tidegate_engine::writer::{BackgroundJobError, Change, Writer};
use tidegate_store::{Statement, Value};

use super::history_size::{HISTORY_TENANTS, tenants};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Delay between two commits that delete rows.
const DELETE_INTERVAL: Duration = Duration::from_millis(50);
const ROWS_PER_COMMIT: u32 = 1000;
const CHUNKS_PER_COMMIT: u32 = 32;
/// How many rows of `gone`, the tombstones of deleted managed objects, are read at a time.
const TOMBSTONES_PER_READ: u32 = 100;
/// The minimum lifetime of a tombstone. A request that saw the managed object may still be waiting for its commit.
const TOMBSTONE_SECONDS: i64 = 60;

/// The queries for one table that is subject to retention.
struct RetentionTable {
    /// Lists the table's tenants.
    tenants: &'static str,
    /// A tenant's objects in a time range, oldest first.
    expired: DeletionQuery,
    /// All objects of one source.
    orphaned: DeletionQuery,
}

/// A pair of queries that select and delete objects for one reason.
struct DeletionQuery {
    /// `table` and `reason` are metric labels.
    table: &'static str,
    reason: &'static str,
    /// Selects ids, given the condition's values and a limit. It also selects the time, or SQLite would sort a whole
    /// view instead of merging it.
    select: &'static str,
    /// Deletes a list of ids. It repeats the condition, because an object may have changed since it was selected.
    delete: &'static str,
}

impl DeletionQuery {
    fn record(&self, count: u64) {
        OBJECTS_DELETED.with(&[self.table, self.reason]).increment(count);
    }
}

macro_rules! deletion_query {
    ($table:literal, $reason:literal, $index:literal, $condition:expr, $order:literal) => {
        DeletionQuery {
            table: $table,
            reason: $reason,
            select: concat!("SELECT id, time FROM ", $index, " WHERE ", $condition, $order, " LIMIT ?"),
            delete: concat!(
                "DELETE FROM ",
                $table,
                " NOT INDEXED WHERE ",
                $condition,
                " AND id IN (SELECT value FROM json_each(?))"
            ),
        }
    };
}

macro_rules! table {
    ($name:literal, $also:literal) => {
        table!($name, $name, $name, tenants!($name), $also)
    };
    ($name:literal, $by_source:literal, $by_tenant:literal, $tenants:expr, $also:literal) => {
        RetentionTable {
            tenants: $tenants,
            expired: deletion_query!(
                $name,
                "expired",
                $by_tenant,
                concat!("tenant = ? AND time >= ? AND time < ?", $also),
                " ORDER BY time"
            ),
            orphaned: deletion_query!($name, "orphaned", $by_source, "source = ?", ""),
        }
    };
}

const MEASUREMENTS: RetentionTable =
    table!("measurement", "measurement_place", "measurement_of_tenant", HISTORY_TENANTS, "");
const VALUE_CHANGES: RetentionTable = table!("value_change", "");
const EVENTS: RetentionTable = table!("event", "");
/// As on Cumulocity, only cleared alarms expire.
const ALARMS: RetentionTable = table!("alarm", " AND status = 'CLEARED'");
const OPERATIONS: RetentionTable = table!("operation", "");
const ALL_TABLES: [&RetentionTable; 5] = [&MEASUREMENTS, &VALUE_CHANGES, &EVENTS, &ALARMS, &OPERATIONS];

/// The background task that deletes expired and orphaned objects.
pub struct RetentionTask {
    store: SqlitePool,
    writer: Writer,
    clock: Clock,
    history: History,
    setting: Arc<RetentionSetting>,
    operations_days: u64,
}

impl RetentionTask {
    /// Creates the task. Nothing is deleted until [`RetentionTask::run`] is called.
    pub fn new(app: &App) -> Self {
        Self {
            store: app.store.clone(),
            writer: app.writer.clone(),
            clock: app.clock.clone(),
            history: app.history.clone(),
            setting: app.retention.clone(),
            operations_days: app.config.retention.operations_days,
        }
    }

    /// Runs until the gateway stops.
    pub fn run(self, app: Arc<App>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let runs = async {
                loop {
                    if let Err(error) = resolve_doubts(&app).await {
                        tracing::debug!(%error, "the doubtful current values cannot be searched; will retry");
                    }
                    if let Err(error) = self.run_once().await {
                        tracing::warn!(%error, cause = ?error, "failed to delete expired objects; retrying later");
                    }
                    let _ = tokio::time::timeout(CHECK_INTERVAL, self.setting.wait_for_change()).await;
                }
            };
            tokio::select! {
                () = runs => {}
                () = app.stopping.cancelled() => {}
            }
        })
    }

    /// Deletes everything that is currently due.
    async fn run_once(&self) -> Result<(), BackgroundJobError> {
        for tenant in self.list_tenants(&MEASUREMENTS).await? {
            // Read the retention time and the clock for each commit, because either may change.
            for table in [&MEASUREMENTS, &VALUE_CHANGES] {
                while self.expire_batch(table, &tenant, self.expired_history()).await? {
                    tokio::time::sleep(DELETE_INTERVAL).await;
                }
            }
            for range in self.expired_history() {
                self.expire_chunks(&tenant, range).await?;
            }
        }
        for (table, kind) in [(&EVENTS, RetainedKind::Events), (&ALARMS, RetainedKind::ClearedAlarms)] {
            self.expire_objects(table, || self.setting.expired_objects(kind, self.setting.get(), &self.clock)).await?;
        }
        self.expire_objects(&OPERATIONS, || self.clock.expired_ranges(days_to_ms(self.operations_days))).await?;
        self.delete_orphans().await
    }

    async fn expire_objects(
        &self,
        table: &RetentionTable,
        expired_ranges: impl Fn() -> Vec<Range<i64>>,
    ) -> Result<(), BackgroundJobError> {
        for tenant in self.list_tenants(table).await? {
            while self.expire_batch(table, &tenant, expired_ranges()).await? {
                tokio::time::sleep(DELETE_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn list_tenants(&self, table: &RetentionTable) -> sqlx::Result<Vec<String>> {
        sqlx::query_scalar(table.tenants).fetch_all(&self.store).await
    }

    fn expired_history(&self) -> Vec<Range<i64>> {
        self.setting.get().expired_ranges(&self.clock)
    }

    fn is_still_expired(&self, range: &Range<i64>) -> bool {
        self.expired_history().iter().any(|expired| expired.start <= range.start && range.end <= expired.end)
    }

    /// Removes a tenant's sealed measurements in `range`.
    async fn expire_chunks(&self, tenant: &str, range: Range<i64>) -> Result<(), BackgroundJobError> {
        // A damaged chunk stays until all of it has expired, so each batch continues after the previous one.
        let mut after = (i64::MIN, 0);
        while self.is_still_expired(&range) {
            let lock = self.history.lock().await;
            let sql = "SELECT id, first_time, first_id FROM measurement_chunk INDEXED BY measurement_chunk_by_start
                       WHERE tenant = ? AND (first_time, first_id) > (?, ?) AND first_time < ? AND last_time >= ?
                       ORDER BY first_time, first_id LIMIT ?";
            let query = sqlx::query_as(sql).bind(tenant).bind(after.0).bind(after.1).bind(range.end).bind(range.start);
            let chunks: Vec<(i64, i64, i64)> = query.bind(CHUNKS_PER_COMMIT).fetch_all(&self.store).await?;
            let Some(&(_, first_time, first_id)) = chunks.last() else { break };
            after = (first_time, first_id);
            let ids: Vec<i64> = chunks.iter().map(|(id, ..)| *id).collect();
            MEASUREMENTS.expired.record(remove_from_chunks(lock, &ids, Some(&range)).await?);
            tokio::time::sleep(DELETE_INTERVAL).await;
        }
        Ok(())
    }

    async fn delete_data_of(&self, source: i64) -> Result<(), BackgroundJobError> {
        for table in ALL_TABLES {
            while self.delete_batch(&table.orphaned, vec![Value::Int(source)]).await? {
                tokio::time::sleep(DELETE_INTERVAL).await;
            }
        }
        // Chunks come last, because sealing can create one for as long as there are rows.
        loop {
            let lock = self.history.lock().await;
            let query = sqlx::query_scalar("SELECT id FROM measurement_chunk WHERE source = ? LIMIT ?").bind(source);
            let ids: Vec<i64> = query.bind(CHUNKS_PER_COMMIT).fetch_all(&self.store).await?;
            MEASUREMENTS.orphaned.record(remove_from_chunks(lock, &ids, None).await?);
            if ids.len() < CHUNKS_PER_COMMIT as usize {
                return Ok(());
            }
            tokio::time::sleep(DELETE_INTERVAL).await;
        }
    }

    /// Deletes the objects of deleted managed objects. Their tombstones have hidden them from queries so far.
    async fn delete_orphans(&self) -> Result<(), BackgroundJobError> {
        let mut last_source = 0;
        loop {
            // `abs`, because SQLite uses the system clock, which may have gone back.
            let sql = "SELECT source, abs(unixepoch() - since) > ? FROM gone WHERE source > ? ORDER BY source LIMIT ?";
            let tombstones: Vec<(i64, bool)> = sqlx::query_as(sql)
                .bind(TOMBSTONE_SECONDS)
                .bind(last_source)
                .bind(TOMBSTONES_PER_READ)
                .fetch_all(&self.store)
                .await?;
            let Some((last, _)) = tombstones.last() else { return Ok(()) };
            last_source = *last;
            let mut emptied = Vec::new();
            for (source, is_old) in tombstones {
                self.delete_data_of(source).await?;
                if is_old {
                    emptied.push(source.cast_unsigned());
                }
            }
            // Delete only the tombstones whose objects we deleted. Without its tombstone, a source's objects become
            // visible again.
            if !emptied.is_empty() {
                let sql = "DELETE FROM gone WHERE source IN (SELECT value FROM json_each(?))";
                self.writer.delete_rows(vec![Statement { sql, values: vec![Value::Text(id_list(&emptied))] }]).await?;
            }
        }
    }

    /// Deletes one batch of the rows in `ranges`, and returns whether there may be more.
    async fn expire_batch(
        &self,
        table: &RetentionTable,
        tenant: &str,
        ranges: Vec<Range<i64>>,
    ) -> Result<bool, BackgroundJobError> {
        for range in ranges {
            let values = vec![Value::Text(tenant.to_owned()), Value::Int(range.start), Value::Int(range.end)];
            if self.delete_batch(&table.expired, values).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes one batch of rows, and returns whether there may be more.
    async fn delete_batch(&self, deletion: &DeletionQuery, values: Vec<Value>) -> Result<bool, BackgroundJobError> {
        let mut query = sqlx::query_scalar(deletion.select);
        for value in &values {
            query = match value {
                Value::Text(text) => query.bind(text),
                Value::Int(number) => query.bind(number),
                Value::Null | Value::Blob(_) => query,
            };
        }
        let ids: Vec<i64> = query.bind(ROWS_PER_COMMIT).fetch_all(&self.store).await?;
        let ids: Vec<_> = ids.into_iter().map(i64::cast_unsigned).collect();
        let count = if ids.is_empty() { 0 } else { self.delete_ids(deletion, values, &ids).await? };
        deletion.record(count);
        Ok(ids.len() == ROWS_PER_COMMIT as usize)
    }

    /// Returns the number of objects that were deleted.
    async fn delete_ids(
        &self,
        deletion: &DeletionQuery,
        mut values: Vec<Value>,
        ids: &[u64],
    ) -> Result<u64, BackgroundJobError> {
        values.push(Value::Text(id_list(ids)));
        let statements = vec![Statement { sql: deletion.delete, values }];
        if deletion.table != MEASUREMENTS.expired.table {
            self.writer.delete_rows(statements).await?;
            return Ok(ids.len() as u64);
        }
        let lock = self.history.lock().await;
        // Measurements that are sealed by now are counted when they are removed from their chunks.
        let sql = "SELECT count(*) FROM measurement_unsealed WHERE id IN (SELECT value FROM json_each(?))";
        let count: i64 = sqlx::query_scalar(sql).bind(id_list(ids)).fetch_one(&self.store).await?;
        lock.commit(Change::deleting_rows(statements)).await?;
        Ok(count.unsigned_abs())
    }
}

/// Removes the measurements with `times`, or all, from chunks in one commit. Returns their number.
async fn remove_from_chunks(
    lock: HistoryLock,
    ids: &[i64],
    times: Option<&Range<i64>>,
) -> Result<u64, BackgroundJobError> {
    let mut statements = Vec::new();
    let mut count = 0;
    for id in ids {
        let scope = times.cloned().map_or(RemovalScope::All, RemovalScope::Times);
        let removal = lock.remove_from_chunk(*id, scope).await?;
        statements.extend(removal.statements);
        count += removal.count;
    }
    if !statements.is_empty() {
        lock.commit(Change::deleting_rows(statements)).await?;
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use bytes::Bytes;
    use tidegate_base::config::RetentionConfig;
    use tidegate_base::time::timestamps::DAY_MS;
    use tidegate_core::history::sealing::seal_for_test;
    use tidegate_engine::writer::WriterFixture;
    use tidegate_store::{ObjectRow, Store};

    use super::*;

    /// A store, its writer, and a retention task with a manual clock.
    struct Fixture {
        _dir: tempfile::TempDir,
        retention: RetentionTask,
    }

    impl Fixture {
        async fn new(now_ms: i64) -> Self {
            let dir = tempfile::tempdir().unwrap();
            let Store { writer, readers, long_reads, .. } =
                Store::open(dir.path(), &tidegate_base::config::StoreConfig::default()).await.unwrap();
            let clock = Clock::manual(now_ms);
            let WriterFixture { writer, .. } = WriterFixture::start(writer, &readers, &clock).await.unwrap();
            // Alarms follow the measurements.
            let config = RetentionConfig { measurements_days: Some(1), events_days: Some(2), ..Default::default() };
            let history = History::new(long_reads, writer.clone());
            let setting = Arc::new(RetentionSetting::load(&readers, &config).await.unwrap());
            Self {
                _dir: dir,
                retention: RetentionTask { store: readers, writer, clock, history, setting, operations_days: 1 },
            }
        }

        async fn write(&self, change: Change) {
            self.retention.writer.commit(change).await.unwrap();
        }

        async fn sql(&self, sql: &'static str) {
            self.write(Change { statements: vec![Statement { sql, values: Vec::new() }], ..Change::default() }).await;
        }

        async fn query_numbers(&self, sql: &'static str) -> Vec<i64> {
            sqlx::query_scalar(sql).fetch_all(&self.retention.store).await.unwrap()
        }
    }

    fn row(id: u64, tenant: &str, time_ms: i64) -> ObjectRow {
        let (kind, body) = ("t".into(), Bytes::from_static(b"\"a\":1"));
        ObjectRow {
            id,
            tenant: tenant.into(),
            source: 7,
            kind,
            time_ms,
            created_ms: 0,
            body,
            series: 0,
            typed: None,
            current_ms: None,
        }
    }

    #[tokio::test]
    async fn expired_objects_are_deleted_in_every_tenant_and_table() {
        let fixture = Fixture::new(3 * DAY_MS).await;
        let rows_at = |times: [i64; 4]| {
            let row = |(id, (tenant, days)): (u64, (&str, i64))| row(id, tenant, days * DAY_MS);
            (1..).zip(["a", "a", "b", "c"].into_iter().zip(times)).map(row).collect::<Vec<_>>()
        };
        fixture
            .write(Change { measurements: rows_at([1, 2, 0, 3]), events: rows_at([1, 2, 0, 3]), ..Change::default() })
            .await;
        fixture
            .sql(
                "INSERT INTO alarm SELECT id, tenant, source, type, time, time, 1, 0, 0,
                 CASE id WHEN 3 THEN 'ACTIVE' ELSE 'CLEARED' END, 'MAJOR', body FROM event",
            )
            .await;
        fixture.sql("INSERT INTO operation SELECT id, tenant, source, NULL, time, 'PENDING', body FROM event").await;
        fixture.retention.run_once().await.unwrap();
        for (sql, remaining) in [
            ("SELECT id FROM measurement ORDER BY id", &[2, 4][..]),
            ("SELECT id FROM event ORDER BY id", &[1, 2, 4]),
            ("SELECT id FROM alarm ORDER BY id", &[2, 3, 4]),
            ("SELECT id FROM operation ORDER BY id", &[2, 4]),
        ] {
            assert_eq!(fixture.query_numbers(sql).await, remaining, "{sql}");
        }
        fixture.retention.clock.advance(1);
        fixture.retention.run_once().await.unwrap();
        assert_eq!(fixture.query_numbers("SELECT id FROM measurement").await, [4], "a moment later");
    }

    const COUNT_SEALED: &str = "SELECT ifnull(sum(count), 0) FROM measurement_chunk";

    #[tokio::test]
    async fn rows_and_chunks_expire_together_in_steps() {
        for (days, step_ms) in [(2, DAY_MS / 24), (30, DAY_MS)] {
            let fixture = Fixture::new(days_to_ms(days)).await;
            let task = &fixture.retention;
            task.setting.set(&task.writer, Some(days)).await.unwrap();
            let rows =
                |first_id: u64| (0..8).map(|n: i64| row(first_id + n.cast_unsigned(), "a", n * step_ms / 4)).collect();
            fixture.write(Change { measurements: rows(1), ..Change::default() }).await;
            seal_for_test(&task.history, 2 * DAY_MS).await;
            fixture.write(Change { measurements: rows(11), ..Change::default() }).await;
            for (advance_ms, remaining) in [(step_ms - 1, 8), (1, 4), (step_ms - 1, 4), (1, 0)] {
                task.clock.advance(advance_ms);
                task.run_once().await.unwrap();
                assert_eq!(fixture.query_numbers(COUNT_SEALED).await, [remaining], "{days} days");
                assert_eq!(fixture.query_numbers("SELECT count(*) FROM measurement").await, [remaining], "{days} days");
            }
        }
    }

    #[tokio::test]
    async fn damaged_chunks_do_not_block_expiry() {
        let fixture = Fixture::new(DAY_MS + 1).await;
        // Two measurements for each of 40 sources. More chunks are damaged than one batch has.
        let rows = (2..82).map(|id| ObjectRow { source: id / 2, ..row(id, "a", id.cast_signed() % 2) }).collect();
        fixture.write(Change { measurements: rows, ..Change::default() }).await;
        seal_for_test(&fixture.retention.history, DAY_MS).await;
        fixture.sql("UPDATE measurement_chunk SET data = x'00' WHERE source < 40").await;
        fixture.retention.run_once().await.unwrap();
        assert_eq!(fixture.query_numbers(COUNT_SEALED).await, [79]);
        fixture.retention.clock.advance(1);
        fixture.retention.run_once().await.unwrap();
        assert_eq!(fixture.query_numbers(COUNT_SEALED).await, [0]);
    }

    #[tokio::test]
    async fn chunks_and_superseded_rows_go_with_their_device() {
        let fixture = Fixture::new(0).await;
        // A chunk per month, and more chunks than one batch has.
        let mut rows: Vec<_> = (1..=40).map(|id| row(id, "a", days_to_ms(31 * id))).collect();
        rows.push(ObjectRow { source: 8, ..row(41, "a", 0) });
        fixture.write(Change { measurements: rows.clone(), ..Change::default() }).await;
        seal_for_test(&fixture.retention.history, 2_000 * DAY_MS).await;
        // The state before the sweep.
        fixture.write(Change { measurements: rows, ..Change::default() }).await;
        fixture.sql("DELETE FROM measurement_recent").await;
        fixture.sql("INSERT INTO measurement_sweep VALUES ('a', 0, 1 << 50)").await;
        assert_eq!(fixture.query_numbers("SELECT count(*) FROM measurement_superseded").await, [41]);
        fixture.sql("INSERT INTO gone VALUES (7, unixepoch() - 100)").await;
        fixture.retention.run_once().await.unwrap();
        assert_eq!(fixture.query_numbers("SELECT source FROM measurement_chunk").await, [8]);
        assert_eq!(fixture.query_numbers("SELECT source FROM measurement").await, [8]);
    }

    #[tokio::test]
    async fn clock_jumps_do_not_expire_objects() {
        let fixture = Fixture::new(100 * DAY_MS).await;
        fixture.write(Change { measurements: vec![row(1, "a", 100 * DAY_MS)], ..Change::default() }).await;
        let remaining = async || {
            fixture.retention.run_once().await.unwrap();
            fixture.query_numbers("SELECT id FROM measurement ORDER BY id").await
        };
        fixture.retention.clock.jump(20_000 * DAY_MS);
        assert_eq!(remaining().await, [1]);
        fixture.write(Change { measurements: vec![row(2, "a", 20_100 * DAY_MS)], ..Change::default() }).await;
        fixture.retention.clock.advance(DAY_MS - 1);
        assert_eq!(remaining().await, [1, 2]);
        fixture.retention.clock.advance(2);
        assert!(remaining().await.is_empty(), "both have been stored for a day");
        fixture.write(Change { measurements: vec![row(3, "a", 20_101 * DAY_MS)], ..Change::default() }).await;
        fixture.retention.clock.jump(-10_000 * DAY_MS);
        fixture.write(Change { measurements: vec![row(4, "a", 10_101 * DAY_MS)], ..Change::default() }).await;
        assert_eq!(remaining().await, [3, 4]);
    }

    #[tokio::test]
    async fn one_commit_deletes_the_oldest_rows() {
        let fixture = Fixture::new(10 * DAY_MS).await;
        let count = i64::from(ROWS_PER_COMMIT) + 5;
        // Lower ids have later times.
        let rows = (1..=count).map(|id| row(id.cast_unsigned(), "a", count - id)).collect();
        fixture.write(Change { measurements: rows, ..Change::default() }).await;
        let ranges = fixture.retention.expired_history();
        assert!(fixture.retention.expire_batch(&MEASUREMENTS, "a", ranges).await.unwrap());
        assert_eq!(fixture.query_numbers("SELECT id FROM measurement ORDER BY id").await, [1, 2, 3, 4, 5]);
        fixture.retention.run_once().await.unwrap();
        assert_eq!(fixture.query_numbers("SELECT count(*) FROM measurement").await, [0]);
    }

    #[tokio::test]
    async fn orphans_are_deleted_while_the_tombstone_lasts() {
        let fixture = Fixture::new(0).await;
        fixture.sql("INSERT INTO managed_object VALUES (7, 'a', NULL, 0, 0, x''), (8, 'a', NULL, 0, 0, x'')").await;
        let other = ObjectRow { source: 8, ..row(2, "a", 0) };
        fixture
            .write(Change {
                measurements: vec![row(1, "a", 0), other],
                events: vec![row(3, "a", 0)],
                ..Change::default()
            })
            .await;
        fixture.sql("DELETE FROM managed_object WHERE id = 7").await;
        fixture.retention.run_once().await.unwrap();
        assert_eq!(fixture.query_numbers("SELECT id FROM measurement").await, [2]);
        assert_eq!(fixture.query_numbers("SELECT count(*) FROM event").await, [0]);
        assert_eq!(fixture.query_numbers("SELECT source FROM gone").await, [7]);
        fixture.write(Change { measurements: vec![row(4, "a", 0)], ..Change::default() }).await;
        fixture.sql("UPDATE gone SET since = since - 100").await;
        fixture.retention.run_once().await.unwrap();
        assert_eq!(fixture.query_numbers("SELECT id FROM measurement").await, [2], "a late measurement is deleted too");
        assert_eq!(fixture.query_numbers("SELECT count(*) FROM gone").await, [0]);

        fixture.sql("INSERT INTO gone VALUES (9, unixepoch() + 100)").await;
        fixture.retention.run_once().await.unwrap();
        assert_eq!(fixture.query_numbers("SELECT count(*) FROM gone").await, [0], "the clock has gone back since");
    }

    #[tokio::test]
    async fn tombstone_added_during_a_run_is_kept() {
        let fixture = Fixture::new(0).await;
        let events = vec![ObjectRow { source: 3, ..row(2, "a", 0) }];
        fixture.write(Change { measurements: vec![row(1, "a", 0)], events, ..Change::default() }).await;
        fixture.sql("INSERT INTO gone VALUES (7, unixepoch() - 100)").await;
        fixture
            .sql(
                "CREATE TRIGGER meanwhile AFTER DELETE ON measurement
                 BEGIN INSERT INTO gone VALUES (3, unixepoch() + 1); END",
            )
            .await;
        fixture.retention.run_once().await.unwrap();
        assert_eq!(fixture.query_numbers("SELECT source FROM gone").await, [3]);
        fixture.retention.run_once().await.unwrap();
        assert_eq!(fixture.query_numbers("SELECT count(*) FROM event").await, [0]);
    }

    #[tokio::test]
    async fn alarm_reopened_after_selection_is_kept() {
        let fixture = Fixture::new(3 * DAY_MS).await;
        fixture.sql("INSERT INTO alarm VALUES (1, 'a', 7, 't', 0, 0, 1, 0, 0, 'ACTIVE', 'MAJOR', x'')").await;
        fixture.sql("INSERT INTO alarm VALUES (2, 'a', 7, 't', 0, 0, 1, 0, 0, 'CLEARED', 'MAJOR', x'')").await;
        let values = vec![Value::Text("a".to_owned()), Value::Int(0), Value::Int(DAY_MS)];
        fixture.retention.delete_ids(&ALARMS.expired, values, &[1, 2]).await.unwrap();
        assert_eq!(fixture.query_numbers("SELECT id FROM alarm").await, [1]);
    }

    #[tokio::test]
    async fn deletions_use_the_primary_key() {
        let fixture = Fixture::new(0).await;
        for deletion in ALL_TABLES.into_iter().flat_map(|table| [&table.expired, &table.orphaned]) {
            let plan = sqlx::query_as(sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {}", deletion.delete)));
            let (.., first_step): (i64, i64, i64, String) = plan.fetch_one(&fixture.retention.store).await.unwrap();
            assert_eq!(first_step, format!("SEARCH {} USING INTEGER PRIMARY KEY (rowid=?)", deletion.table));
        }
    }
}
