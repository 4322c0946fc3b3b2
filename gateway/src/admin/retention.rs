//! Retention: deletes expired objects, and the data of deleted managed objects.
//!
//! Rows are deleted oldest first in small commits that interleave with other writes. Producers are barely affected,
//! even by a device with millions of measurements. Deletions send no notifications.
//!
//! Retention does not wait for idle time, because a busy gateway is never idle and has the most data to delete.

use std::time::Duration;

use sqlx::SqlitePool;
use tokio_util::sync::CancellationToken;

use crate::base::clock::Clock;
use crate::base::config;
use crate::base::timestamps::DAY_MS;
use crate::core::device_data::table_mapping::id_list;
use crate::engine::writer::{BackgroundJobError, WriteError, Writer};
use crate::store::{Statement, Value};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Delay between two commits that delete rows.
const DELETE_INTERVAL: Duration = Duration::from_millis(50);
const ROWS_PER_COMMIT: u32 = 1000;
/// How many rows of `gone`, the tombstones of deleted managed objects, are read at a time.
const TOMBSTONES_PER_READ: u32 = 100;
/// The minimum lifetime of a tombstone. A request that saw the managed object may still be waiting for its commit.
const TOMBSTONE_SECONDS: i64 = 60;

/// The queries for one table that is subject to retention.
struct RetentionTable {
    /// Lists the table's tenants by skipping through the index on tenant and time.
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

macro_rules! tenants {
    ($table:literal) => {
        concat!(
            "WITH RECURSIVE t(tenant) AS (SELECT min(tenant) FROM ",
            $table,
            " UNION ALL SELECT (SELECT min(tenant) FROM ",
            $table,
            " WHERE tenant > t.tenant) FROM t WHERE t.tenant IS NOT NULL) SELECT tenant FROM t WHERE tenant IS NOT NULL"
        )
    };
}

const TABLES: [RetentionTable; 5] = [
    table!(
        "measurement",
        "measurement_place",
        "measurement_of_tenant",
        concat!(tenants!("measurement_by_tenant"), " UNION SELECT tenant FROM measurement_unindexed"),
        ""
    ),
    table!("event", ""),
    // As on Cumulocity, only cleared alarms expire.
    table!("alarm", " AND status = 'CLEARED'"),
    table!("operation", ""),
    table!("value_change", ""),
];

/// The background task that deletes expired and orphaned objects.
pub struct RetentionTask {
    store: SqlitePool,
    writer: Writer,
    clock: Clock,
    /// The retention period of each of [`TABLES`].
    retention_ms: [i64; TABLES.len()],
}

impl RetentionTask {
    /// Creates the task. Nothing is deleted until [`RetentionTask::run`] is called.
    #[must_use]
    pub fn new(config: &config::RetentionConfig, store: SqlitePool, writer: Writer, clock: Clock) -> Self {
        let days = [
            config.measurements_days,
            config.events_days,
            config.alarms_days,
            config.operations_days,
            config.measurements_days,
        ];
        let retention_ms = days.map(|days| i64::try_from(days).unwrap_or(i64::MAX).saturating_mul(DAY_MS));
        Self { store, writer, clock, retention_ms }
    }

    /// Runs until `stop` is cancelled.
    pub async fn run(self, stop: CancellationToken) {
        let runs = async {
            loop {
                if let Err(error) = self.run_once().await {
                    tracing::warn!(%error, cause = ?error, "failed to delete expired objects; retrying later");
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            () = runs => {}
            () = stop.cancelled() => {}
        }
    }

    /// Deletes everything that is currently due.
    async fn run_once(&self) -> Result<(), BackgroundJobError> {
        for (table, retention_ms) in TABLES.iter().zip(self.retention_ms) {
            let tenants: Vec<String> = sqlx::query_scalar(table.tenants).fetch_all(&self.store).await?;
            for tenant in tenants {
                while self.expire_chunk(table, &tenant, retention_ms).await? {
                    tokio::time::sleep(DELETE_INTERVAL).await;
                }
            }
        }
        self.delete_orphans().await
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
                for table in &TABLES {
                    while self.delete_chunk(&table.orphaned, vec![Value::Int(source)]).await? {
                        tokio::time::sleep(DELETE_INTERVAL).await;
                    }
                }
                emptied.extend(is_old.then_some(source.cast_unsigned()));
            }
            // Delete only the tombstones whose objects we deleted. Without its tombstone, a source's objects become
            // visible again.
            self.delete("DELETE FROM gone WHERE source IN (SELECT value FROM json_each(?))", Vec::new(), &emptied)
                .await?;
        }
    }

    /// Deletes one chunk of expired objects and returns whether there may be more. Reads the clock each time, since it
    /// may be set between chunks.
    async fn expire_chunk(
        &self,
        table: &RetentionTable,
        tenant: &str,
        retention_ms: i64,
    ) -> Result<bool, BackgroundJobError> {
        for range in self.clock.expired_ranges(retention_ms) {
            let values = vec![Value::Text(tenant.to_owned()), Value::Int(range.start), Value::Int(range.end)];
            if self.delete_chunk(&table.expired, values).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes one chunk and returns whether there may be more.
    async fn delete_chunk(&self, deletion: &DeletionQuery, values: Vec<Value>) -> Result<bool, BackgroundJobError> {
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
        self.delete(deletion.delete, values, &ids).await?;
        metrics::counter!("tidegate_objects_deleted_total", "table" => deletion.table, "reason" => deletion.reason)
            .increment(ids.len() as u64);
        Ok(ids.len() == ROWS_PER_COMMIT as usize)
    }

    async fn delete(&self, sql: &'static str, mut values: Vec<Value>, ids: &[u64]) -> Result<(), WriteError> {
        if ids.is_empty() {
            return Ok(());
        }
        values.push(Value::Text(id_list(ids)));
        self.writer.delete_rows(vec![Statement { sql, values }]).await
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use bytes::Bytes;

    use super::*;
    use crate::engine::backlog::{BacklogLimits, Ledger};
    use crate::engine::consumer::GroupLimits;
    use crate::engine::writer::{Change, ConsumerLimits};
    use crate::store::{ObjectRow, Store};

    /// A store, its writer, and a retention task with a manual clock.
    struct Fixture {
        _dir: tempfile::TempDir,
        retention: RetentionTask,
    }

    impl Fixture {
        async fn new(now_ms: i64) -> Self {
            let dir = tempfile::tempdir().unwrap();
            let Store { mut writer, readers, .. } =
                Store::open(dir.path(), &crate::base::config::StoreConfig::default()).await.unwrap();
            let backlog = BacklogLimits { quota_bytes: 1 << 20, ttl_seconds: 1, ..BacklogLimits::default() };
            let clock = Clock::manual(now_ms);
            let ledger = Ledger::load(&mut writer, readers.clone(), backlog, clock.clone()).await.unwrap();
            let limits =
                ConsumerLimits { max_topics: 1, max_consumers: 1, group: GroupLimits { window: 1, max_members: 1 } };
            let (writer, _) = Writer::spawn(writer, ledger, clock.clone(), limits);
            let config = config::RetentionConfig {
                measurements_days: 1,
                events_days: 2,
                alarms_days: 1,
                operations_days: 1,
                ..Default::default()
            };
            Self { _dir: dir, retention: RetentionTask::new(&config, readers, writer, clock) }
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
        ObjectRow { id, tenant: tenant.into(), source: 7, kind, time_ms, created_ms: 0, body, series: 0 }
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
    async fn one_commit_deletes_the_oldest_chunk() {
        let fixture = Fixture::new(10 * DAY_MS).await;
        let count = i64::from(ROWS_PER_COMMIT) + 5;
        // Lower ids have later times.
        let rows = (1..=count).map(|id| row(id.cast_unsigned(), "a", count - id)).collect();
        fixture.write(Change { measurements: rows, ..Change::default() }).await;
        assert!(fixture.retention.expire_chunk(&TABLES[0], "a", DAY_MS).await.unwrap());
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
        fixture.retention.delete(TABLES[2].expired.delete, values, &[1, 2]).await.unwrap();
        assert_eq!(fixture.query_numbers("SELECT id FROM alarm").await, [1]);
    }

    #[tokio::test]
    async fn deletions_use_the_primary_key() {
        let fixture = Fixture::new(0).await;
        for deletion in TABLES.iter().flat_map(|table| [&table.expired, &table.orphaned]) {
            let plan = sqlx::query_as(sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {}", deletion.delete)));
            let (.., first_step): (i64, i64, i64, String) = plan.fetch_one(&fixture.retention.store).await.unwrap();
            assert_eq!(first_step, format!("SEARCH {} USING INTEGER PRIMARY KEY (rowid=?)", deletion.table));
        }
    }
}
