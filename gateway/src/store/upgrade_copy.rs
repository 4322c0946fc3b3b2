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

use super::backup::{CopyError, WORKPLACE, copy_stopped, refuse_without_room, remove_leftovers};
use super::{FILE_NAME, StoreError};
use crate::base::fault_points;

/// File name prefix of the backups. Only the newest one is kept.
const NAME: &str = "before-upgrade-";

/// Backs up the database in `dir`, whose newest migration is `format`, unless an interrupted upgrade has already done
/// so.
pub(super) async fn make(
    connection: &mut SqliteConnection,
    dir: &Path,
    format: i64,
    reserve_bytes: u64,
) -> Result<(), StoreError> {
    if begun_from(connection).await? > 0 {
        return Ok(());
    }
    let name = format!("{NAME}{format:04}.db");
    let copied = async {
        remove_leftovers(dir)?;
        refuse_without_room(connection, dir, reserve_bytes).await?;
        let workplace = dir.join(WORKPLACE);
        fs::create_dir(&workplace)?;
        let unfinished = workplace.join("copy");
        File::create(&unfinished)?.set_permissions(Permissions::from_mode(0o600))?;
        copy_stopped(&dir.join(FILE_NAME), &unfinished).await?;
        File::open(&unfinished)?.sync_all()?;
        fault_points::point("upgrade-copy");
        fs::rename(unfinished, dir.join(&name))?;
        Ok(File::open(dir)?.sync_all()?)
    };
    let copied: Result<(), CopyError> = copied.await;
    let tidied = remove_leftovers(dir).and_then(|()| if copied.is_ok() { remove_others(dir, &name) } else { Ok(()) });
    copied
        .and(tidied.map_err(Into::into))
        .map_err(|error| StoreError::NotCopied(format!("{:#}", anyhow::Error::new(error))))?;
    tracing::info!(
        "the database is being upgraded; {} is a copy from before the upgrade, in case you need to downgrade",
        dir.join(&name).display()
    );
    note(connection, format).await
}

/// Clears the marker once the upgrade is complete.
pub(super) async fn done(connection: &mut SqliteConnection) -> Result<(), StoreError> {
    if begun_from(connection).await? > 0 { note(connection, 0).await } else { Ok(()) }
}

async fn begun_from(connection: &mut SqliteConnection) -> Result<i64, StoreError> {
    Ok(sqlx::query_scalar("PRAGMA user_version").fetch_one(connection).await?)
}

async fn note(connection: &mut SqliteConnection, format: i64) -> Result<(), StoreError> {
    sqlx::query(AssertSqlSafe(format!("PRAGMA user_version = {format}"))).execute(connection).await?;
    Ok(())
}

fn remove_others(dir: &Path, newest: &str) -> std::io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let format = name.to_str().and_then(|name| name.strip_prefix(NAME)?.strip_suffix(".db"));
        if name != newest && format.is_some_and(|format| format.len() == 4 && format.starts_with('0')) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
