//! The table `uplink_mapping`: for each local object, its id in the cloud and what was last sent for it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use sqlx::SqlitePool;
use tidegate_engine::writer::Writer;
use tidegate_store::{Statement, Value};

use super::cloud_client::{CloudId, UplinkResult};

/// How many mappings an uplink keeps of each of events, alarms, finished operations and deleted devices.
const MAX_MAPPINGS: i64 = 10_000;
/// The oldest mappings are deleted once in this many writes.
const TRIM_INTERVAL: u32 = 500;
const TRIM_SQL: &str = "DELETE FROM uplink_mapping WHERE id IN (SELECT id FROM (
    SELECT id, row_number() OVER (PARTITION BY kind ORDER BY id DESC) AS age FROM uplink_mapping
    WHERE push = ? AND scope = ? AND kind <> 'operation'
      AND NOT (kind = 'device' AND local IN (SELECT id FROM managed_object))) WHERE age > ?)";

/// What a mapping is about.
#[derive(Clone, Copy)]
pub(super) enum MappingKind {
    Device,
    Event,
    Alarm,
    /// An operation whose final status the cloud does not have yet.
    Operation,
    /// Kept so that an outdated list of pending operations does not start it again.
    FinishedOperation,
}

impl MappingKind {
    fn as_str(self) -> &'static str {
        match self {
            Self::Device => "device",
            Self::Event => "event",
            Self::Alarm => "alarm",
            Self::Operation => "operation",
            Self::FinishedOperation => "finished-operation",
        }
    }
}

/// The position of a message in the history of its object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Revision {
    pub(super) message_id: u64,
    /// The object's `lastUpdated`. Message ids alone are not enough, because those of non-persistent topics can be used
    /// again after a restart.
    pub(super) updated_ms: i64,
}

impl Revision {
    /// Whether `other` is this revision or an earlier one.
    pub(super) fn includes(&self, other: &Self) -> bool {
        other.message_id <= self.message_id && other.updated_ms <= self.updated_ms
    }
}

/// A hash of each field's value, by name.
pub(super) type FieldHashes = BTreeMap<String, i64>;

/// What the cloud last got for an object. Each kind of object uses only some of the fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SentState {
    pub(super) revision: Revision,
    pub(super) fields: FieldHashes,
    /// A device's external id in the cloud.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) external_id: String,
    /// The status of an alarm or operation.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) status: String,
    /// The number of an alarm's occurrences.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) count: Option<u64>,
    /// An operation's `creationTime` in the cloud, which distinguishes operations if a restored tenant repeats ids.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) created: String,
}

/// A local object and its counterpart in the cloud.
#[derive(Clone, Debug)]
pub(super) struct Mapping {
    pub(super) local: i64,
    pub(super) cloud: CloudId,
    pub(super) sent: SentState,
}

type MappingRow = (i64, String, String);

impl From<MappingRow> for Mapping {
    fn from((local, cloud, state): MappingRow) -> Self {
        Self { local, cloud: CloudId(cloud), sent: serde_json::from_str(&state).unwrap_or_default() }
    }
}

/// A hash that is the same in every release.
pub(super) fn stable_hash(text: &str) -> i64 {
    let hash = digest(&SHA256, text.as_bytes());
    i64::from_be_bytes(*hash.as_ref().first_chunk().expect("invariant: SHA-256 has 32 bytes"))
}

/// Identifies the place where cloud ids are valid. Another user or password in the same tenant does not change it.
pub(super) fn scope(base_url: &str, user: &str, gateway_id: &str) -> i64 {
    let tenant = user.split_once('/').map_or("", |(tenant, _)| tenant);
    stable_hash(&[base_url, tenant, gateway_id].join("\0"))
}

/// The mappings of one uplink in one [`scope`].
pub(super) struct MappingStore {
    store: SqlitePool,
    writer: Writer,
    output_id: i64,
    scope: i64,
    writes: AtomicU32,
}

impl MappingStore {
    pub(super) fn new(store: SqlitePool, writer: Writer, output_id: u64, scope: i64) -> Self {
        Self { store, writer, output_id: output_id.cast_signed(), scope, writes: AtomicU32::new(0) }
    }

    pub(super) async fn get(&self, kind: MappingKind, local: i64) -> UplinkResult<Option<Mapping>> {
        let query = sqlx::query_as::<_, MappingRow>(
            "SELECT local, cloud, state FROM uplink_mapping WHERE push = ? AND scope = ? AND kind = ? AND local = ?",
        );
        let query = query.bind(self.output_id).bind(self.scope).bind(kind.as_str()).bind(local);
        Ok(query.fetch_optional(&self.store).await?.map(Mapping::from))
    }

    /// The mappings to one object in the cloud.
    pub(super) async fn find(&self, kind: MappingKind, cloud: &CloudId) -> UplinkResult<Vec<Mapping>> {
        let query = sqlx::query_as::<_, MappingRow>(
            "SELECT local, cloud, state FROM uplink_mapping WHERE push = ? AND scope = ? AND kind = ? AND cloud = ?",
        );
        let query = query.bind(self.output_id).bind(self.scope).bind(kind.as_str()).bind(&cloud.0);
        Ok(query.fetch_all(&self.store).await?.into_iter().map(Mapping::from).collect())
    }

    /// The unfinished operations, oldest first.
    pub(super) async fn open_operations(&self) -> UplinkResult<Vec<Mapping>> {
        self.select(
            "SELECT local, cloud, state FROM uplink_mapping WHERE push = ? AND scope = ? AND kind = 'operation'
             ORDER BY local",
        )
        .await
    }

    /// The operations that were deleted, or whose status differs from the reported one, oldest first.
    pub(super) async fn changed_operations(&self) -> UplinkResult<Vec<Mapping>> {
        self.select(
            "SELECT local, cloud, state FROM uplink_mapping LEFT JOIN operation ON operation.id = local
             WHERE push = ? AND scope = ? AND kind = 'operation' AND status IS NOT state ->> '$.status' ORDER BY local",
        )
        .await
    }

    /// Counts the unfinished operations of a local device.
    pub(super) async fn count_open_operations(&self, device: u64) -> UplinkResult<i64> {
        let query = sqlx::query_scalar::<_, i64>(
            "SELECT count(*) FROM uplink_mapping JOIN operation ON operation.id = local
             WHERE push = ? AND scope = ? AND kind = 'operation' AND source = ?",
        );
        Ok(query.bind(self.output_id).bind(self.scope).bind(device.cast_signed()).fetch_one(&self.store).await?)
    }

    async fn select(&self, sql: &'static str) -> UplinkResult<Vec<Mapping>> {
        let rows =
            sqlx::query_as::<_, MappingRow>(sql).bind(self.output_id).bind(self.scope).fetch_all(&self.store).await?;
        Ok(rows.into_iter().map(Mapping::from).collect())
    }

    pub(super) async fn save(&self, kind: MappingKind, mapping: &Mapping) -> UplinkResult<()> {
        self.commit(vec![self.save_statement(kind, mapping)]).await
    }

    /// Commits also in a full store, because only a working uplink can free it.
    pub(super) async fn commit(&self, mut statements: Vec<Statement>) -> UplinkResult<()> {
        if self.writes.fetch_add(1, Ordering::Relaxed).is_multiple_of(TRIM_INTERVAL) {
            let values = [self.output_id, self.scope, MAX_MAPPINGS].map(Value::Int).into();
            statements.push(Statement { sql: TRIM_SQL, values });
        }
        Ok(self.writer.commit_bookkeeping(statements).await?)
    }

    /// Deletes the mappings from before the uplink was edited, and those whose uplink was replaced or lost.
    pub(super) async fn delete_other_scopes(&self) -> UplinkResult<()> {
        let sql = "DELETE FROM uplink_mapping WHERE push = ? AND scope <> ? OR push NOT IN (SELECT id FROM push)";
        self.commit(vec![Statement { sql, values: vec![Value::Int(self.output_id), Value::Int(self.scope)] }]).await
    }

    /// Inserts or replaces a mapping, unless the uplink was deleted in the meantime.
    pub(super) fn save_statement(&self, kind: MappingKind, mapping: &Mapping) -> Statement {
        let state = serde_json::to_string(&mapping.sent).expect("invariant: the state has only string keys");
        Statement {
            sql: "INSERT OR REPLACE INTO uplink_mapping(push, scope, kind, local, cloud, state)
                  SELECT id, ?, ?, ?, ?, ? FROM push WHERE id = ?",
            values: vec![
                Value::Int(self.scope),
                Value::Text(kind.as_str().to_owned()),
                Value::Int(mapping.local),
                Value::Text(mapping.cloud.0.clone()),
                Value::Text(state),
                Value::Int(self.output_id),
            ],
        }
    }

    /// Stores the mapping of an operation as open or as finished, whichever it was before.
    pub(super) fn operation_statements(&self, kind: MappingKind, mapping: &Mapping) -> Vec<Statement> {
        let delete = Statement {
            sql: "DELETE FROM uplink_mapping
                  WHERE push = ? AND scope = ? AND kind IN ('operation', 'finished-operation') AND local = ?",
            values: [self.output_id, self.scope, mapping.local].map(Value::Int).into(),
        };
        vec![delete, self.save_statement(kind, mapping)]
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidegate_store::migrations::MIGRATIONS;

    use super::*;

    #[test]
    fn trimming_keeps_the_newest_mappings_and_those_in_use() {
        let database = rusqlite::Connection::open_in_memory().unwrap();
        MIGRATIONS.iter().for_each(|migration| database.execute_batch(migration.sql.as_str()).unwrap());
        let rows = MAX_MAPPINGS + 2;
        let fill = format!(
            "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
             INSERT INTO uplink_mapping(push, scope, kind, local, cloud, state)
               SELECT 7, 8, value, i, i, '{{}}' FROM n, json_each('[\"device\",\"event\",\"operation\"]') ORDER BY i;
             INSERT INTO managed_object(id, tenant, created, updated, body) VALUES (1, 'edge', 0, 0, x'')"
        );
        database.execute_batch(&fill).unwrap();
        database.execute(TRIM_SQL, [7, 8, MAX_MAPPINGS]).unwrap();
        let kept = |kind: &str| -> (i64, i64) {
            let sql = "SELECT count(*), min(local) FROM uplink_mapping WHERE kind = ?";
            database.query_row(sql, [kind], |row| Ok((row.get(0)?, row.get(1)?))).unwrap()
        };
        assert_eq!(kept("event"), (MAX_MAPPINGS, 3));
        assert_eq!(kept("device"), (MAX_MAPPINGS + 1, 1));
        assert_eq!(kept("operation"), (rows, 1));
    }

    #[test]
    fn scope_depends_on_the_tenant_but_not_on_the_user() {
        let original = scope("https://a", "t1/ann", "box1");
        assert_eq!(scope("https://a", "t1/bob", "box1"), original);
        assert_ne!(scope("https://b", "t1/ann", "box1"), original);
        assert_ne!(scope("https://a", "t2/ann", "box1"), original);
        assert_ne!(scope("https://a", "t1/ann", "box2"), original);
    }
}
