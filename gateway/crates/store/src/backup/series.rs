//! The id in the names of a gateway's daily backups.
//!
//! A copy of the database has no id, and gets a random one when it is opened. An id that the copy carried would be shared
//! by all gateways that are restored from it, and they would delete each other's backups.

use sqlx::sqlite::{SqliteConnection, SqlitePool};
use tidegate_base::random::random;

use crate::StoreError;

pub(super) const DELETE_SERIES: &str = "DELETE FROM meta WHERE k = 'backup_series'";

/// Gives the database an id, unless it has one.
pub(crate) async fn ensure_backup_series(connection: &mut SqliteConnection) -> Result<(), StoreError> {
    let insert = sqlx::query("INSERT OR IGNORE INTO meta(k, v) VALUES ('backup_series', ?)");
    insert.bind(u32::from_be_bytes(random())).execute(connection).await?;
    Ok(())
}

/// The id of this database's daily backups. Each restore and each recovery changes it.
pub async fn backup_series(store: &SqlitePool) -> Result<u32, StoreError> {
    Ok(sqlx::query_scalar("SELECT v FROM meta WHERE k = 'backup_series'").fetch_one(store).await?)
}
