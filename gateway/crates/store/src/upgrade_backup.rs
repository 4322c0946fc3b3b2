//! Backs up the database before a schema upgrade, so that the user can downgrade.
//!
//! The backup gets its final name only once it is complete and synced. Then the old schema version is recorded in
//! `user_version`, and the migration starts. A start after a crash sees this marker and continues, without backing up a
//! half-migrated database.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use sqlx::AssertSqlSafe;
use sqlx::sqlite::SqliteConnection;
use tidegate_base::process::fault_points;

use super::backup::{BackupError, TEMP_DIR_NAME, back_up_stopped, ensure_free_space, remove_leftovers};
use super::{FILE_NAME, StoreError, UPGRADE_BACKUP_PREFIX};

/// Backs up the database in `dir`, whose newest migration is `format`, unless an interrupted upgrade has already done
/// so.
pub(super) async fn create(
    connection: &mut SqliteConnection,
    dir: &Path,
    schema_version: i64,
    reserve_bytes: u64,
) -> Result<(), StoreError> {
    if upgrade_marker(connection).await? > 0 {
        return Ok(());
    }
    let name = format!("{UPGRADE_BACKUP_PREFIX}{schema_version:04}.db");
    let copied = async {
        remove_leftovers(dir)?;
        ensure_free_space(connection, dir, reserve_bytes).await?;
        let temp_dir = dir.join(TEMP_DIR_NAME);
        fs::create_dir(&temp_dir)?;
        let temp_path = temp_dir.join("copy");
        File::create(&temp_path)?.set_permissions(Permissions::from_mode(0o600))?;
        back_up_stopped(&dir.join(FILE_NAME), &temp_path).await?;
        File::open(&temp_path)?.sync_all()?;
        fault_points::point("upgrade-copy");
        fs::rename(temp_path, dir.join(&name))?;
        Ok(File::open(dir)?.sync_all()?)
    };
    let copied: Result<(), BackupError> = copied.await;
    let cleaned_up =
        remove_leftovers(dir).and_then(|()| if copied.is_ok() { remove_older_backups(dir, &name) } else { Ok(()) });
    copied
        .and(cleaned_up.map_err(Into::into))
        .map_err(|error| StoreError::UpgradeBackupFailed(format!("{:#}", anyhow::Error::new(error))))?;
    tracing::info!(
        "the database is being upgraded; {} is a copy from before the upgrade, in case you need to downgrade",
        dir.join(&name).display()
    );
    set_upgrade_marker(connection, schema_version).await
}

/// Clears the marker once the upgrade is complete.
pub(super) async fn finish(connection: &mut SqliteConnection) -> Result<(), StoreError> {
    if upgrade_marker(connection).await? > 0 { set_upgrade_marker(connection, 0).await } else { Ok(()) }
}

async fn upgrade_marker(connection: &mut SqliteConnection) -> Result<i64, StoreError> {
    Ok(sqlx::query_scalar("PRAGMA user_version").fetch_one(connection).await?)
}

async fn set_upgrade_marker(connection: &mut SqliteConnection, schema_version: i64) -> Result<(), StoreError> {
    sqlx::query(AssertSqlSafe(format!("PRAGMA user_version = {schema_version}"))).execute(connection).await?;
    Ok(())
}

fn remove_older_backups(dir: &Path, newest: &str) -> std::io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let schema_version =
            name.to_str().and_then(|name| name.strip_prefix(UPGRADE_BACKUP_PREFIX)?.strip_suffix(".db"));
        if name != newest
            && schema_version.is_some_and(|schema_version| schema_version.len() == 4 && schema_version.starts_with('0'))
        {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
