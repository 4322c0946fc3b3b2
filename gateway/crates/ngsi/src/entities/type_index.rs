//! Entity queries that read only indexes.
//!
//! `ngsi_type` lists the rows of each type in ascending order, which is the order of creation. Triggers keep
//! `ngsi_type_block`, the number of entities in each block of such a list (migration 0024).
//!
//! The blocks speed up counts and offsets, because SQLite can count or skip rows only by walking an index. Attribute
//! values are not indexed, since that would cost a page write for each attribute of each update.

use serde::Serialize;
use sqlx::SqliteConnection;
use tidegate_base::message::Tenant;

/// A pseudo-type under which every entity is indexed, in addition to its real types.
pub(super) const ANY_TYPE: &str = "";

/// The distinct rows of the types in `?2`. Blocks cannot count these, because an entity may have several of the types.
macro_rules! rows_of_types {
    () => {
        "SELECT DISTINCT entity FROM ngsi_type WHERE tenant = ?1 AND type IN (SELECT value FROM json_each(?2))"
    };
}

/// Counts the entities that have one of `types`.
pub(super) async fn count(
    connection: &mut SqliteConnection,
    tenant: &Tenant,
    types: &[Box<str>],
) -> sqlx::Result<usize> {
    let query = match types {
        [name] => {
            sqlx::query_scalar("SELECT ifnull(sum(entities), 0) FROM ngsi_type_block WHERE tenant = ? AND type = ?")
                .bind(tenant.as_str())
                .bind(&**name)
        }
        _ => sqlx::query_scalar(concat!("SELECT count(*) FROM (", rows_of_types!(), ")"))
            .bind(tenant.as_str())
            .bind(json_list(types)),
    };
    let count: i64 = query.fetch_one(connection).await?;
    Ok(usize::try_from(count).unwrap_or_default())
}

/// The row at `offset` among the entities that have one of `types`, if there are that many.
pub(super) async fn row_at(
    connection: &mut SqliteConnection,
    tenant: &Tenant,
    types: &[Box<str>],
    offset: usize,
) -> sqlx::Result<Option<i64>> {
    const IN_BLOCK: &str = "
        WITH block AS MATERIALIZED (
          SELECT start, skipped
          FROM (SELECT start, entities, sum(entities) OVER (ORDER BY start) - entities AS skipped
                FROM ngsi_type_block WHERE tenant = ?1 AND type = ?2)
          WHERE skipped + entities > ?3 LIMIT 1)
        SELECT entity FROM ngsi_type WHERE tenant = ?1 AND type = ?2 AND entity >= (SELECT start FROM block)
        ORDER BY entity LIMIT 1 OFFSET ifnull((SELECT ?3 - skipped FROM block), 0)";
    let (sql, types) = match types {
        [name] => (IN_BLOCK, name.to_string()),
        _ => (concat!(rows_of_types!(), " ORDER BY entity LIMIT 1 OFFSET ?3"), json_list(types)),
    };
    let offset = i64::try_from(offset).unwrap_or(i64::MAX);
    sqlx::query_scalar(sql).bind(tenant.as_str()).bind(types).bind(offset).fetch_optional(connection).await
}

/// The first `limit` rows above `after` that have one of `types`.
pub(super) async fn rows_after(
    connection: &mut SqliteConnection,
    tenant: &Tenant,
    types: &[Box<str>],
    after: i64,
    limit: usize,
) -> sqlx::Result<Vec<i64>> {
    // Without the inner LIMIT, SQLite would sort all remaining rows for each step of a scan.
    let sql = "
        SELECT DISTINCT found.entity FROM json_each(?2) AS wanted CROSS JOIN ngsi_type AS found
        WHERE found.tenant = ?1 AND found.type = wanted.value AND found.entity IN (
          SELECT entity FROM ngsi_type WHERE tenant = ?1 AND type = wanted.value AND entity > ?3 ORDER BY entity LIMIT ?4)
        ORDER BY 1 LIMIT ?4";
    let query = sqlx::query_scalar(sql).bind(tenant.as_str()).bind(json_list(types)).bind(after);
    query.bind(i64::try_from(limit).unwrap_or(i64::MAX)).fetch_all(connection).await
}

/// The rows of the entities with these ids, ascending.
pub(super) async fn rows_by_id(
    connection: &mut SqliteConnection,
    tenant: &Tenant,
    ids: &[Box<str>],
) -> sqlx::Result<Vec<i64>> {
    let sql = "SELECT id FROM ngsi_entity WHERE tenant = ? AND name IN (SELECT value FROM json_each(?)) ORDER BY id";
    sqlx::query_scalar(sql).bind(tenant.as_str()).bind(json_list(ids)).fetch_all(connection).await
}

/// The types that at least one entity has.
pub(super) async fn types(connection: &mut SqliteConnection, tenant: &Tenant) -> sqlx::Result<Vec<String>> {
    let sql = "SELECT DISTINCT type FROM ngsi_type_block WHERE tenant = ? AND type != ? ORDER BY type";
    sqlx::query_scalar(sql).bind(tenant.as_str()).bind(ANY_TYPE).fetch_all(connection).await
}

/// Serializes a list as an argument for `json_each`.
pub(super) fn json_list(values: &[impl Serialize]) -> String {
    serde_json::to_string(values).expect("invariant: strings and integers serialize")
}
