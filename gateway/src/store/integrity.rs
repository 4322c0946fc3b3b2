//! Read-only integrity checks: a quick one at startup, and the full one of `tidegate check`.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use sqlx::sqlite::SqliteConnection;
use sqlx::{ConnectOptions as _, Connection as _, Row as _};

use super::migrations::MIGRATIONS;
use super::{StoreError, beside, options, wal_of};
use crate::base::data_dir::KEYS_DIR;

/// Time limit for the check at startup. It is enough to check a small database completely.
const CHECK_TIME: Duration = Duration::from_millis(250);
/// SQLite VM instructions between two calls of the progress handler.
const STEPS: i32 = 1000;
/// The check runs for at least this many calls, so that a small database is checked completely even on a busy machine.
const MIN_ROUNDS: u32 = 100;
/// How often to try checking a file that keeps changing during the check.
const ATTEMPTS: usize = 5;
const SHOWN: usize = 20;

/// An invariant of the stored data, with a query that finds its violations.
struct Rule {
    /// The migration that introduced the tables involved.
    since: i64,
    broken: &'static str,
    /// Selects one description per violating row.
    query: &'static str,
}

const RULES: [Rule; 19] = [
    Rule {
        since: 1,
        broken: "a consumer without its topic",
        query: "SELECT name || ' (row ' || id || ')' FROM consumer WHERE topic NOT IN (SELECT id FROM topic)",
    },
    Rule {
        since: 1,
        broken: "a consumer without its cursor",
        query: "SELECT name || ' (row ' || id || ')' FROM consumer WHERE id NOT IN (SELECT consumer FROM cursor)",
    },
    Rule {
        since: 1,
        broken: "a cursor without its consumer",
        query: "SELECT 'row ' || consumer FROM cursor WHERE consumer NOT IN (SELECT id FROM consumer)",
    },
    Rule {
        since: 1,
        broken: "a cursor whose unacknowledged messages are not ascending ids below its end",
        query: "SELECT 'row ' || consumer FROM cursor WHERE NOT json_valid(holes) OR json_type(holes) <> 'array' OR EXISTS (
                  SELECT 1 FROM (SELECT value AS id, lag(value, 1, 0) OVER (ORDER BY key) AS before, type FROM json_each(holes))
                  WHERE type <> 'integer' OR id <= before OR id >= hi)",
    },
    Rule {
        since: 1,
        broken: "a counter that is missing",
        query: "SELECT column1 FROM (VALUES ('object_id'), ('message_id')) WHERE column1 NOT IN (SELECT k FROM meta)"
    },
    Rule {
        since: 3,
        broken: "an object whose id would be assigned again",
        query: "SELECT t || ' ' || id FROM (
                  SELECT 'managed object' AS t, max(id) AS id FROM managed_object
                  UNION ALL SELECT 'measurement', max(id) FROM measurement UNION ALL SELECT 'event', max(id) FROM event
                  UNION ALL SELECT 'alarm', max(id) FROM alarm UNION ALL SELECT 'operation', max(id) FROM operation
                  UNION ALL SELECT 'subscription', max(id) FROM subscription)
                WHERE id >= (SELECT v FROM meta WHERE k = 'object_id')",
    },
    Rule {
        since: 12,
        broken: "a measurement that is missing or duplicated in the index by source",
        query: "SELECT 'measurement ' || id FROM measurement AS m WHERE 1 <> (
                  SELECT count(*) FROM measurement_place AS p WHERE p.source = m.source AND p.time = m.time AND p.id = m.id)",
    },
    Rule {
        since: 12,
        broken: "an index entry for a measurement that does not exist",
        query: "SELECT 'measurement ' || id FROM measurement_place WHERE id NOT IN (SELECT id FROM measurement)",
    },
    Rule {
        since: 22,
        broken: "a measurement that does not match the index by tenant",
        query: "SELECT 'measurement ' || id FROM measurement AS m WHERE 1 <> (
                  SELECT count(*) FROM measurement_of_tenant AS i WHERE i.tenant = m.tenant AND i.time = m.time AND i.id = m.id)
                UNION ALL SELECT 'measurement ' || id FROM measurement_by_tenant WHERE id NOT IN (SELECT id FROM measurement)",
    },
    Rule {
        since: 24,
        broken: "a count of NGSI-LD entities that does not match the index by type",
        query: "SELECT DISTINCT 'type ' || quote(type) || ' of ' || tenant FROM (
                  SELECT tenant, type, entities FROM ngsi_type_block UNION ALL SELECT tenant, type, -1 FROM ngsi_type)
                GROUP BY tenant, type HAVING sum(entities) <> 0",
    },
    Rule {
        since: 14,
        broken: "a file or attachment that is incomplete",
        query: "SELECT 'of object ' || owner FROM binary WHERE owner IS NOT NULL AND length <>
                  (SELECT ifnull(sum(length(bytes)), 0) FROM binary_piece WHERE binary = id)",
    },
    Rule {
        since: 14,
        broken: "a file or attachment of an object that does not exist",
        query: "SELECT 'object ' || owner FROM binary
                WHERE owner NOT IN (SELECT id FROM managed_object UNION ALL SELECT id FROM event)",
    },
    Rule {
        since: 1,
        broken: "a subscription that cannot be read",
        query: "SELECT 'subscription ' || id FROM subscription WHERE NOT json_valid(body)",
    },
    Rule {
        since: 2,
        broken: "an external id of an object that does not exist",
        query: "SELECT type || ' ' || value FROM external_id WHERE object NOT IN (SELECT id FROM managed_object)",
    },
    Rule {
        since: 18,
        broken: "a partition or a latest value of a stream that does not exist",
        query: "SELECT 'partition ' || id FROM stream_partition WHERE stream NOT IN (SELECT id FROM stream)
                UNION ALL SELECT 'latest value ' || rowid FROM stream_latest WHERE stream NOT IN (SELECT id FROM stream)",
    },
    Rule {
        since: 18,
        broken: "records of a partition that does not exist",
        query: "SELECT DISTINCT 'partition ' || (id >> 40) FROM stream_record WHERE id >> 40 NOT IN (SELECT id FROM stream_partition)",
    },
    Rule {
        since: 18,
        broken: "a partition whose recorded size is wrong",
        query: "SELECT 'partition ' || id FROM stream_partition AS p
                WHERE stream IN (SELECT id FROM stream WHERE name IS NOT NULL) AND bytes <> (
                  SELECT ifnull(sum(length(key) + length(data)), 0) FROM stream_record WHERE id BETWEEN p.id << 40 AND (p.id << 40) + p.saved - 1)",
    },
    Rule {
        since: 18,
        broken: "records that are out of sequence in their partition",
        query: "SELECT 'record ' || id FROM (
                  SELECT id, seq, lag(seq, 1, 0) OVER (PARTITION BY id >> 40 ORDER BY id) AS before FROM stream_record)
                WHERE seq <= before",
    },
    Rule {
        since: 13,
        broken: "a managed object that does not match the search index",
        query: "SELECT 'managed object ' || now.id FROM managed_object_key_now AS now
                LEFT JOIN managed_object_key AS key USING (tenant, id) LEFT JOIN managed_object_shape AS shape ON shape.id = key.shape
                WHERE (now.name, now.type, now.owner, now.names) IS NOT (key.name, key.type, key.owner, shape.names)",
    },
];

/// Fails if the gateway cannot use the database. An absent or empty file is accepted on a first start.
pub(super) async fn refuse_unusable(file: &Path) -> Result<(), StoreError> {
    if is_empty(file) {
        // Keys are created after the database, so keys without a database mean data loss. A WAL alone does not: a
        // crashed first start can leave one.
        let lost = file.with_file_name(KEYS_DIR).exists();
        return if lost { Err(StoreError::Lost) } else { Ok(()) };
    }
    if access(file, AccessFlags::R_OK | AccessFlags::W_OK) == Err(Errno::EACCES) {
        return Err(StoreError::NotPermitted);
    }
    // A crash while the database was being created leaves a rollback journal, which SQLite replays when it opens the
    // file for writing.
    if !is_empty(&beside(file, "-journal")) {
        return Ok(());
    }
    let mut connection = open(file).await?;
    let usable = async {
        refuse_other_versions(&mut connection).await?;
        // Check as much as fits into `STARTUP_CHECK_BUDGET`.
        let (begun, mut rounds) = (Instant::now(), 0);
        connection.lock_handle().await?.set_progress_handler(STEPS, move || {
            rounds += 1;
            rounds < MIN_ROUNDS || begun.elapsed() < CHECK_TIME
        });
        match sqlx::query_scalar::<_, String>("PRAGMA quick_check(1)").fetch_one(&mut connection).await {
            Ok(found) if found == "ok" => Ok(()),
            Ok(found) => Err(StoreError::Damaged(one_line(&found))),
            Err(error) => match StoreError::from(error) {
                StoreError::Interrupted => Ok(()),
                error => Err(error),
            },
        }
    };
    let usable = usable.await;
    connection.close().await?;
    usable
}

/// Checks the database `file` and returns one line per problem. A gateway may be using it at the same time.
///
/// # Errors
/// Fails if the file cannot be read at all.
pub async fn check(file: &Path) -> Result<Vec<String>, StoreError> {
    let state = || fs::metadata(file).and_then(|found| Ok((found.len(), found.modified()?))).ok();
    for _ in 0..ATTEMPTS {
        let (before, is_whole) = (state(), is_empty(&wal_of(file)));
        let findings = findings(file).await;
        // Without a WAL, the file is read without locks. If a gateway has started writing in the meantime, the result
        // may be inconsistent, so retry.
        if !is_whole || (state() == before && is_empty(&wal_of(file))) {
            return findings;
        }
    }
    Err(StoreError::Locked)
}

async fn findings(file: &Path) -> Result<Vec<String>, StoreError> {
    let mut connection = open(file).await?;
    let findings: Result<Vec<String>, StoreError> = async {
        let version = refuse_other_versions(&mut connection).await?;
        let mut findings: Vec<String> = sqlx::query_scalar("PRAGMA integrity_check").fetch_all(&mut connection).await?;
        findings.retain(|found| found != "ok");
        // In a damaged file, the rules would only report consequences of the damage.
        if findings.is_empty() {
            for rule in RULES.iter().filter(|rule| rule.since <= version) {
                findings.extend(rule.findings(&mut connection).await?);
            }
        }
        Ok(findings)
    }
    .await;
    connection.close().await?;
    let findings = match findings {
        Err(StoreError::Damaged(found)) => vec![found],
        findings => findings?,
    };
    Ok(findings.iter().map(|found| one_line(found)).collect())
}

impl Rule {
    async fn findings(&self, connection: &mut SqliteConnection) -> Result<Vec<String>, StoreError> {
        let rows: Vec<String> = sqlx::query_scalar(self.query).fetch_all(connection).await?;
        let shown = rows.iter().take(SHOWN).map(|row| format!("{}: {row}", self.broken));
        let more = rows.len().checked_sub(SHOWN + 1).map(|more| format!("{}: and {} more", self.broken, more + 1));
        Ok(shown.chain(more).collect())
    }
}

/// Opens the file as immutable if it has no WAL, so that SQLite creates no files next to it.
async fn open(file: &Path) -> Result<SqliteConnection, StoreError> {
    let whole = is_empty(&wal_of(file));
    Ok(options(file).read_only(true).immutable(whole).connect().await?)
}

fn is_empty(file: &Path) -> bool {
    fs::metadata(file).map_or(0, |file| file.len()) == 0
}

/// Accepts only databases written by this or an earlier version. Returns the newest applied migration, or 0 if there is
/// none.
pub(super) async fn refuse_other_versions(connection: &mut SqliteConnection) -> Result<i64, StoreError> {
    let tables = "SELECT count(*), count(*) FILTER (WHERE name = '_sqlx_migrations') FROM sqlite_schema";
    let row = sqlx::query(tables).fetch_one(&mut *connection).await?;
    match (row.try_get::<i64, _>(0)?, row.try_get::<i64, _>(1)?) {
        // Left by a crash during the first start.
        (0, _) => return Ok(0),
        (_, 0) => return Err(StoreError::Foreign),
        _ => {}
    }
    let newest: Option<i64> =
        sqlx::query_scalar("SELECT max(version) FROM _sqlx_migrations").fetch_one(connection).await?;
    let known = MIGRATIONS.iter().map(|migration| migration.version).max();
    if newest > known { Err(StoreError::Newer) } else { Ok(newest.unwrap_or_default()) }
}

fn one_line(found: &str) -> String {
    found.lines().collect::<Vec<_>>().join("; ")
}
