//! Backs up the database before a schema upgrade, so that the user can downgrade.
//!
//! The backup gets its final name only once it is complete and synced. Then the old schema version is recorded in
//! `user_version`, and the migration starts. A start after a crash sees this marker and continues, without backing up a
//! half-migrated database.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::bail;
use sqlx::AssertSqlSafe;
use sqlx::sqlite::SqliteConnection;
use tidegate_base::config::StoreConfig;
use tidegate_base::process::data_dir::flush_file;
use tidegate_base::process::fault_points;
use tidegate_base::process::flush::run_with_flush_timeout;

use super::backup::{BackupError, TEMP_DIR_NAME, back_up_before, ensure_free_space, remove_leftovers};
use super::{DiskFault, FILE_NAME, StoreError, UPGRADE_BACKUP_PREFIX};

/// The default copy is given up after this time if the gateway has rules, which do not run meanwhile.
const MAX_RULE_DELAY: Duration = Duration::from_secs(60);

/// Backs up the database in `dir` as `store.backup_before_upgrade` says, unless an interrupted upgrade has already done
/// so. `schema_version` is its newest migration, and `fault` is set in the degraded mode.
pub(super) async fn create(
    connection: &mut SqliteConnection,
    dir: &Path,
    schema_version: i64,
    config: &StoreConfig,
    fault: Option<DiskFault>,
) -> Result<(), StoreError> {
    if config.backup_before_upgrade == Some(false) || upgrade_marker(connection).await? > 0 {
        return Ok(());
    }
    let is_required = config.backup_before_upgrade == Some(true);
    // An old schema has no such table.
    let has_rules = sqlx::query("SELECT 1 FROM rule LIMIT 1").fetch_optional(&mut *connection).await;
    let has_rules = has_rules.is_ok_and(|row| row.is_some());
    let deadline = (has_rules && !is_required).then(|| Instant::now() + MAX_RULE_DELAY);
    let copied = match fault {
        Some(fault) => Err(fault.into()),
        None => copy(connection, dir, schema_version, config.reserve_bytes, deadline).await,
    };
    match copied {
        Ok(()) => set_upgrade_marker(connection, schema_version).await,
        Err(error) if is_required => Err(StoreError::UpgradeBackupFailed(format!("{error:#}"))),
        Err(error) => {
            tracing::warn!("the database is being upgraded without a copy, so only a backup can undo that: {error:#}");
            Ok(())
        }
    }
}

async fn copy(
    connection: &mut SqliteConnection,
    dir: &Path,
    schema_version: i64,
    reserve_bytes: u64,
    deadline: Option<Instant>,
) -> anyhow::Result<()> {
    let name = format!("{UPGRADE_BACKUP_PREFIX}{schema_version:04}.db");
    let copied = async {
        remove_leftovers(dir)?;
        ensure_free_space(connection, dir, reserve_bytes).await?;
        let temp_dir = dir.join(TEMP_DIR_NAME);
        fs::create_dir(&temp_dir)?;
        let temp_path = temp_dir.join("copy");
        File::create(&temp_path)?.set_permissions(Permissions::from_mode(0o600))?;
        back_up_before(&dir.join(FILE_NAME), &temp_path, deadline).await?;
        let file = File::open(&temp_path)?;
        run_with_flush_timeout(file.metadata()?.len(), move || file.sync_all())?;
        fault_points::point("upgrade-copy");
        fs::rename(temp_path, dir.join(&name))?;
        Ok(flush_file(File::open(dir)?)?)
    };
    let copied: Result<(), BackupError> = copied.await;
    let cleaned_up =
        remove_leftovers(dir).and_then(|()| if copied.is_ok() { remove_older_backups(dir, &name) } else { Ok(()) });
    if matches!(copied, Err(BackupError::Interrupted)) {
        bail!("copying would keep the rules from running for over a minute");
    }
    copied?;
    cleaned_up?;
    tracing::info!(
        "the database is being upgraded; {} is a copy from before the upgrade, which `tidegate restore` takes",
        dir.join(&name).display()
    );
    Ok(())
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
