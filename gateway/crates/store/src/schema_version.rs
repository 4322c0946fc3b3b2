//! Determines which release has written a database, from its newest migration.

use std::path::Path;

use sqlx::sqlite::SqliteConnection;
use sqlx::{Connection as _, Row as _};

use super::migrations::MIGRATIONS;
use super::{StoreError, open_read_only};

/// Fails unless `file` is a database of this or an earlier version. It changes nothing.
pub async fn ensure_known_schema(file: &Path) -> Result<(), StoreError> {
    let mut connection = open_read_only(file).await?;
    let version = check_schema_version(&mut connection).await;
    connection.close().await?;
    if version? == 0 { Err(StoreError::Foreign) } else { Ok(()) }
}

/// Accepts only databases written by this or an earlier version. Returns the newest applied migration, or 0 if there is
/// none.
pub(super) async fn check_schema_version(connection: &mut SqliteConnection) -> Result<i64, StoreError> {
    let sql = "SELECT count(*), count(*) FILTER (WHERE name = '_sqlx_migrations') FROM sqlite_schema";
    let row = sqlx::query(sql).fetch_one(&mut *connection).await?;
    match (row.try_get::<i64, _>(0)?, row.try_get::<i64, _>(1)?) {
        // Left by a crash during the first start.
        (0, _) => return Ok(0),
        (_, 0) => return Err(StoreError::Foreign),
        _ => {}
    }
    let newest: Option<i64> =
        sqlx::query_scalar("SELECT max(version) FROM _sqlx_migrations").fetch_one(connection).await?;
    let newest_known = MIGRATIONS.iter().map(|migration| migration.version).max();
    if newest > newest_known { Err(StoreError::Newer) } else { Ok(newest.unwrap_or_default()) }
}

/// Whether a database with this schema version needs migrating. A new database has the version 0.
pub(super) fn is_outdated(schema_version: i64) -> bool {
    schema_version > 0 && MIGRATIONS.iter().any(|migration| migration.version > schema_version)
}
