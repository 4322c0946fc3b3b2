//! Read-only integrity checks: a quick one at startup, and the full one of `tidegate check`.
//!
//! The quick check runs before the database is opened for writing, so a rejected database stays unchanged.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::LocalBoxFuture;
use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use sqlx::Connection as _;
use sqlx::sqlite::SqliteConnection;
use tidegate_base::process::data_dir::KEYS_DIR;

use super::chunk::check::{CHUNK_MIGRATION, ChunkCheck};
use super::schema_version::check_schema_version;
use super::{StoreError, is_empty, open_read_only, wal_path, with_suffix};

/// Time limit for the check at startup. It is enough to check a small database completely.
const STARTUP_CHECK_BUDGET: Duration = Duration::from_millis(250);
/// SQLite VM instructions between two calls of the progress handler.
pub(super) const PROGRESS_STEPS: i32 = 1000;
/// The check runs for at least this many calls, so that a small database is checked completely even on a busy machine.
const MIN_PROGRESS_CALLS: u32 = 100;
/// How often to try checking a file that keeps changing during the check.
const MAX_ATTEMPTS: usize = 5;
const MAX_FINDINGS_PER_RULE: usize = 20;

/// An invariant of the stored data, with a query that finds its violations.
struct ConsistencyRule {
    /// The migration that introduced the tables involved.
    since_migration: i64,
    violation: &'static str,
    /// Selects one description per violating row.
    query: &'static str,
}

const RULES: [ConsistencyRule; 33] = [
    ConsistencyRule {
        since_migration: 1,
        violation: "a consumer without its queue",
        query: "SELECT name || ' (row ' || id || ')' FROM consumer WHERE topic NOT IN (SELECT id FROM topic)",
    },
    ConsistencyRule {
        since_migration: 1,
        violation: "a consumer without its cursor",
        query: "SELECT name || ' (row ' || id || ')' FROM consumer WHERE id NOT IN (SELECT consumer FROM cursor)",
    },
    ConsistencyRule {
        since_migration: 1,
        violation: "a cursor without its consumer",
        query: "SELECT 'row ' || consumer FROM cursor WHERE consumer NOT IN (SELECT id FROM consumer)",
    },
    ConsistencyRule {
        since_migration: 1,
        violation: "a cursor whose unacknowledged messages are not ascending ids below its end",
        query: "SELECT 'row ' || consumer FROM cursor \
                WHERE NOT json_valid(holes) OR json_type(holes) <> 'array' OR EXISTS (
                  SELECT 1 FROM (SELECT value AS id, lag(value, 1, 0) OVER (ORDER BY key) AS before, type \
                    FROM json_each(holes))
                  WHERE type <> 'integer' OR id <= before OR id >= hi)",
    },
    ConsistencyRule {
        since_migration: 1,
        violation: "a counter that is missing",
        query: "SELECT column1 FROM (VALUES ('object_id'), ('message_id')) WHERE column1 NOT IN (SELECT k FROM meta)",
    },
    ConsistencyRule {
        since_migration: 3,
        violation: "an object whose id would be assigned again",
        query: "SELECT t || ' ' || id FROM (
                  SELECT 'managed object' AS t, max(id) AS id FROM managed_object
                  UNION ALL SELECT 'measurement', max(id) FROM measurement UNION ALL SELECT 'event', max(id) FROM event
                  UNION ALL SELECT 'alarm', max(id) FROM alarm UNION ALL SELECT 'operation', max(id) FROM operation
                  UNION ALL SELECT 'subscription', max(id) FROM subscription)
                WHERE id >= (SELECT v FROM meta WHERE k = 'object_id')",
    },
    ConsistencyRule {
        since_migration: CHUNK_MIGRATION,
        violation: "a sealed measurement whose id would be assigned again",
        query: "SELECT 'measurement ' || id FROM (SELECT max(max_id) AS id FROM measurement_chunk)
                WHERE id >= (SELECT v FROM meta WHERE k = 'object_id')",
    },
    ConsistencyRule {
        since_migration: CHUNK_MIGRATION,
        violation: "chunks of sealed history that overlap",
        query: "SELECT DISTINCT 'device id:' || source FROM (
                  SELECT source, first_time, first_id, lag(last_time) OVER chunks AS time, lag(last_id) OVER chunks AS id
                  FROM measurement_chunk WINDOW chunks AS (PARTITION BY source ORDER BY last_time, last_id))
                WHERE (first_time, first_id) <= (time, id)",
    },
    ConsistencyRule {
        since_migration: CHUNK_MIGRATION,
        violation: "sealed history that is indexed under the wrong tenant, times or ids",
        query: "SELECT DISTINCT 'device id:' || source FROM measurement_chunk
                WHERE time_span NOT IN chunk_span OR time_span < last_time - first_time
                  OR id_span NOT IN chunk_span OR id_span < max_id - min_id
                  OR tenant <> (SELECT tenant FROM managed_object
                                WHERE id = source AND tenant IN (SELECT name FROM tenant))",
    },
    ConsistencyRule {
        since_migration: 12,
        violation: WRONG_INDEX_BY_SOURCE,
        query: "SELECT 'measurement ' || id FROM measurement AS m WHERE 1 <> (
                  SELECT count(*) FROM measurement_place AS p \
                    WHERE p.source = m.source AND p.time = m.time AND p.id = m.id)",
    },
    ConsistencyRule {
        since_migration: CHUNK_MIGRATION,
        violation: WRONG_INDEX_BY_SOURCE,
        // Superseded rows have no entry. `ChunkCheck` verifies that chunks hold them.
        query: "SELECT 'measurement ' || id FROM measurement_unsealed AS m WHERE 1 <> (
                  SELECT count(*) FROM measurement_place AS p \
                    WHERE p.source = m.source AND p.time = m.time AND p.id = m.id)",
    },
    ConsistencyRule {
        since_migration: 12,
        violation: "an index entry for a measurement that does not exist",
        query: "SELECT 'measurement ' || id FROM measurement_place WHERE id NOT IN (SELECT id FROM measurement)",
    },
    ConsistencyRule {
        since_migration: 22,
        violation: "a measurement that does not match the index by tenant",
        query: "SELECT 'measurement ' || id FROM measurement AS m WHERE 1 <> (
                  SELECT count(*) FROM measurement_of_tenant AS i \
                    WHERE i.tenant = m.tenant AND i.time = m.time AND i.id = m.id)
                UNION ALL SELECT 'measurement ' || id FROM measurement_by_tenant \
                  WHERE id NOT IN (SELECT id FROM measurement)",
    },
    ConsistencyRule {
        since_migration: 24,
        violation: "a count of NGSI-LD entities that does not match the index by type",
        query: "SELECT DISTINCT 'type ' || quote(type) || ' of ' || tenant FROM (
                  SELECT tenant, type, entities FROM ngsi_type_block UNION ALL SELECT tenant, type, -1 FROM ngsi_type)
                GROUP BY tenant, type HAVING sum(entities) <> 0",
    },
    ConsistencyRule {
        since_migration: 14,
        violation: "a file or attachment that is incomplete",
        query: "SELECT 'of object ' || owner FROM binary WHERE owner IS NOT NULL AND length <>
                  (SELECT ifnull(sum(length(bytes)), 0) FROM binary_piece WHERE binary = id)",
    },
    ConsistencyRule {
        since_migration: 14,
        violation: "a file or attachment of an object that does not exist",
        query: "SELECT 'object ' || owner FROM binary
                WHERE owner NOT IN (SELECT id FROM managed_object UNION ALL SELECT id FROM event)",
    },
    ConsistencyRule {
        since_migration: 1,
        violation: "a subscription that cannot be read",
        query: "SELECT 'subscription ' || id FROM subscription WHERE NOT json_valid(body)",
    },
    ConsistencyRule {
        since_migration: 2,
        violation: "an external id of an object that does not exist",
        query: "SELECT type || ' ' || value FROM external_id WHERE object NOT IN (SELECT id FROM managed_object)",
    },
    ConsistencyRule {
        since_migration: 18,
        violation: "a partition or a latest value of a stream that does not exist",
        query: "SELECT 'partition ' || id FROM stream_partition WHERE stream NOT IN (SELECT id FROM stream)
                UNION ALL SELECT 'latest value ' || rowid FROM stream_latest \
                  WHERE stream NOT IN (SELECT id FROM stream)",
    },
    ConsistencyRule {
        since_migration: 18,
        violation: "records of a partition that does not exist",
        query: "SELECT DISTINCT 'partition ' || (id >> 40) FROM stream_record \
                WHERE id >> 40 NOT IN (SELECT id FROM stream_partition)",
    },
    ConsistencyRule {
        since_migration: 18,
        violation: "a partition whose recorded size is wrong",
        query: "SELECT 'partition ' || id FROM stream_partition AS p
                WHERE stream IN (SELECT id FROM stream WHERE name IS NOT NULL) AND bytes <> (
                  SELECT ifnull(sum(length(key) + length(data)), 0) FROM stream_record \
                    WHERE id BETWEEN p.id << 40 AND (p.id << 40) + p.saved - 1)",
    },
    ConsistencyRule {
        since_migration: 18,
        violation: "records that are out of sequence in their partition",
        query: "SELECT 'record ' || id FROM (
                  SELECT id, seq, lag(seq, 1, 0) OVER (PARTITION BY id >> 40 ORDER BY id) AS before FROM stream_record)
                WHERE seq <= before",
    },
    ConsistencyRule {
        since_migration: 26,
        violation: "Kafka data of a stream that does not exist",
        query: "SELECT kind || ' of stream ' || stream FROM (
                  SELECT 'spool' AS kind, stream FROM kafka_spool UNION SELECT 'runs', stream FROM kafka_run
                  UNION SELECT 'positions', stream FROM kafka_position
                  UNION SELECT 'deletions', stream FROM kafka_deletion)
                WHERE stream NOT IN (SELECT id FROM stream)",
    },
    ConsistencyRule {
        since_migration: 28,
        violation: "an input that cannot be read",
        query: "SELECT 'input ' || id FROM input WHERE NOT json_valid(body)",
    },
    ConsistencyRule {
        since_migration: 28,
        violation: "an input whose id would be assigned again",
        query: "SELECT 'input ' || id FROM input WHERE id >= (SELECT v FROM meta WHERE k = 'object_id')",
    },
    ConsistencyRule {
        since_migration: 28,
        violation: "messages of an input that does not exist",
        query: "SELECT 'input ' || input FROM (SELECT input FROM input_message UNION SELECT input FROM input_held)
                WHERE input NOT IN (SELECT id FROM input)",
    },
    ConsistencyRule {
        since_migration: 28,
        violation: "an input that holds a message beyond its position",
        // A message that was decoded ahead of the position has no row in `input_message`.
        query: "SELECT 'input ' || id FROM input AS i
                WHERE position < (SELECT max(seq) FROM input_held JOIN input_message USING (input, seq) WHERE input = i.id)",
    },
    ConsistencyRule {
        since_migration: 28,
        violation: ORPHANED_STATE,
        query: "SELECT DISTINCT 'owner ' || owner FROM plugin_state
                WHERE owner NOT IN (SELECT id FROM input UNION ALL SELECT id FROM subscription)",
    },
    ConsistencyRule {
        since_migration: 37,
        violation: ORPHANED_STATE,
        query: "SELECT DISTINCT 'owner ' || owner FROM plugin_state WHERE owner NOT IN (
                  SELECT id FROM input UNION ALL SELECT id FROM subscription UNION ALL SELECT id FROM rule_site
                  UNION ALL SELECT id FROM ngsi_subscription)",
    },
    ConsistencyRule {
        since_migration: 58,
        violation: ORPHANED_STATE,
        query: "SELECT DISTINCT 'owner ' || owner FROM plugin_state WHERE owner NOT IN (
                  SELECT id FROM input UNION ALL SELECT id FROM subscription UNION ALL SELECT id FROM rule_site
                  UNION ALL SELECT id FROM ngsi_subscription)
                AND NOT EXISTS (SELECT 1 FROM replay WHERE owner BETWEEN id AND last_owner)",
    },
    ConsistencyRule {
        since_migration: 37,
        violation: "a rule or command that cannot be read",
        query: "SELECT 'rule ' || id FROM rule WHERE NOT json_valid(spec)
                UNION ALL SELECT 'command ' || id FROM command WHERE NOT json_valid(body)",
    },
    ConsistencyRule {
        since_migration: 37,
        violation: "rules without site settings",
        query: "SELECT DISTINCT 'tenant ' || tenant FROM rule
                WHERE tenant NOT IN (SELECT tenant FROM rule_site WHERE json_valid(settings))",
    },
    ConsistencyRule {
        since_migration: 13,
        violation: "a managed object that does not match the search index",
        query: "SELECT 'managed object ' || now.id FROM managed_object_key_now AS now
                LEFT JOIN managed_object_key AS key USING (tenant, id) \
                  LEFT JOIN managed_object_shape AS shape ON shape.id = key.shape
                WHERE (now.name, now.type, now.owner, now.names) IS NOT (key.name, key.type, key.owner, shape.names)",
    },
];

const WRONG_INDEX_BY_SOURCE: &str = "a measurement that is missing or duplicated in the index by source";
const ORPHANED_STATE: &str = "plugin state of an input or subscription that does not exist";

/// Fails if the gateway cannot use the database. An absent or empty file is accepted on a first start.
pub(super) async fn ensure_usable(file: &Path) -> Result<(), StoreError> {
    if is_empty(file) {
        // Keys are created after the database, so keys without a database mean data loss. A WAL alone does not: a
        // crashed first start can leave one.
        let is_lost = file.with_file_name(KEYS_DIR).exists();
        return if is_lost { Err(StoreError::Lost) } else { Ok(()) };
    }
    if access(file, AccessFlags::R_OK | AccessFlags::W_OK) == Err(Errno::EACCES) {
        return Err(StoreError::NotPermitted);
    }
    if may_be_new(file) {
        return Ok(());
    }
    let mut connection = open_read_only(file).await?;
    let usable = async {
        check_schema_version(&mut connection).await?;
        // Check as much as fits into `STARTUP_CHECK_BUDGET`.
        let (started, mut calls) = (Instant::now(), 0);
        connection.lock_handle().await?.set_progress_handler(PROGRESS_STEPS, move || {
            calls += 1;
            calls < MIN_PROGRESS_CALLS || started.elapsed() < STARTUP_CHECK_BUDGET
        });
        match sqlx::query_scalar::<_, String>("PRAGMA quick_check(1)").fetch_one(&mut connection).await {
            Ok(finding) if finding == "ok" => Ok(()),
            Ok(finding) => Err(StoreError::Damaged(join_lines(&finding))),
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

/// Whether the database may still have to be created. A crash during its creation leaves a rollback journal, which
/// SQLite replays when it opens the file for writing.
pub(super) fn may_be_new(file: &Path) -> bool {
    is_empty(file) || !is_empty(&with_suffix(file, "-journal"))
}

/// The result of [`check`].
#[derive(Debug)]
pub struct CheckReport {
    /// One line per problem.
    pub findings: Vec<String>,
    /// Chunks that could not be verified because a newer version sealed them.
    pub newer_chunks: u64,
}

/// Checks the database `file`. A gateway may be using it at the same time.
///
/// # Errors
/// Fails if the file cannot be read at all.
pub fn check(file: &Path) -> LocalBoxFuture<'_, Result<CheckReport, StoreError>> {
    Box::pin(async move {
        let file_state = || fs::metadata(file).and_then(|metadata| Ok((metadata.len(), metadata.modified()?))).ok();
        for _ in 0..MAX_ATTEMPTS {
            let (before, wal_was_empty) = (file_state(), is_empty(&wal_path(file)));
            let report = check_once(file).await;
            // Without a WAL, the file is read without locks. If a gateway has started writing in the meantime, the result
            // may be inconsistent, so retry.
            if !wal_was_empty || (file_state() == before && is_empty(&wal_path(file))) {
                return report;
            }
        }
        Err(StoreError::Locked)
    })
}

async fn check_once(file: &Path) -> Result<CheckReport, StoreError> {
    let mut connection = open_read_only(file).await?;
    let report = run_checks(&mut connection).await;
    connection.close().await?;
    let mut report = match report {
        Err(StoreError::Damaged(finding)) => CheckReport { findings: vec![finding], newer_chunks: 0 },
        report => report?,
    };
    for finding in &mut report.findings {
        *finding = join_lines(finding);
    }
    Ok(report)
}

async fn run_checks(connection: &mut SqliteConnection) -> Result<CheckReport, StoreError> {
    let version = check_schema_version(connection).await?;
    let page_check = sqlx::query_scalar("PRAGMA integrity_check").fetch_all(&mut *connection).await;
    let mut findings: Vec<String> = match page_check.map_err(StoreError::from) {
        Err(StoreError::Damaged(finding)) => vec![finding],
        findings => findings?,
    };
    findings.retain(|finding| finding != "ok");
    let pages_are_intact = findings.is_empty();
    // In a damaged file, the rules would only report consequences of the damage.
    if pages_are_intact {
        let rules: Vec<_> = RULES.iter().filter(|rule| rule.since_migration <= version).collect();
        // Of adjacent rules for the same violation, the last one is for the newest schema.
        for versions in rules.chunk_by(|left, right| left.violation == right.violation) {
            findings.extend(versions[versions.len() - 1].find_violations(connection).await?);
        }
    }
    let mut chunks = ChunkCheck::default();
    if version >= CHUNK_MIGRATION {
        let finished = chunks.run(connection, pages_are_intact).await;
        // A damaged page can end this check early, and is already among the findings.
        if pages_are_intact {
            finished?;
        }
    }
    findings.extend(abbreviate_findings("sealed history", &chunks.findings));
    Ok(CheckReport { findings, newer_chunks: chunks.newer_chunks })
}

impl ConsistencyRule {
    async fn find_violations(&self, connection: &mut SqliteConnection) -> Result<Vec<String>, StoreError> {
        let rows: Vec<String> = sqlx::query_scalar(self.query).fetch_all(connection).await?;
        Ok(abbreviate_findings(self.violation, &rows))
    }
}

fn abbreviate_findings(prefix: &str, findings: &[String]) -> Vec<String> {
    let shown = findings.iter().take(MAX_FINDINGS_PER_RULE).map(|finding| format!("{prefix}: {finding}"));
    let more = findings.len().checked_sub(MAX_FINDINGS_PER_RULE + 1);
    shown.chain(more.map(|more| format!("{prefix}: and {} more", more + 1))).collect()
}

fn join_lines(text: &str) -> String {
    text.lines().collect::<Vec<_>>().join("; ")
}
