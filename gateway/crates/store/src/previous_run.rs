//! Tells the gateway whether the database still has everything that its previous run did.
//!
//! The answer is kept in the `previous_run` row of `meta` until a gateway has started with it. So neither a command
//! that opens the database in between, nor a start that fails, can use it up.
//!
//! A copy has no such row, like a database of an earlier version. It is recognised by its object id counter, which has
//! not moved since the copy was made. A marker in the copy would not do: an earlier version that is restored from the
//! copy would never remove it.

use sqlx::sqlite::SqliteConnection;

use crate::{Statement, StoreError, Value};

pub(crate) const DELETE_PREVIOUS_RUN: &str = "DELETE FROM meta WHERE k = 'previous_run'";

/// How the database relates to the gateway's previous run. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreviousRun {
    /// The previous run closed the database, or this is the first run.
    Clean = 0,
    /// The previous run did not close the database, so its last moments may be missing.
    Unclean = 1,
    /// The database is a restored backup, was recovered, or is known to have lost commits. The previous run may have
    /// done anything since the state that it has.
    Copy = 2,
    /// Like `Copy`, because a run in the degraded mode may have ended without saving. It may also have replaced any stored
    /// command. The database never records this value.
    Degraded = 3,
    /// `Clean` or `Unclean`, but the machine may have booted since. A run in the degraded mode then leaves no trace if its
    /// disk was not writable. The database never records this value.
    BeforeReboot = 4,
}

/// Identifies the current boot of the machine by the last 48 bits of the kernel's boot id.
///
/// The service's sandbox hides the file, so systemd passes the id in a variable, without hyphens.
fn boot_id() -> Option<i64> {
    const STORED_DIGITS: usize = 12;
    let from_kernel = |_| std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
    let uuid = std::env::var("TIDEGATE_BOOT_ID").or_else(from_kernel).ok()?;
    let uuid = uuid.trim();
    let digits = uuid.get(uuid.len().checked_sub(STORED_DIGITS)?..)?;
    i64::from_str_radix(digits, 16).ok()
}

impl PreviousRun {
    /// Combines `detected`, which describes the last process that had the database open, with what earlier processes
    /// have recorded, and records the result. It must run before the object id counter changes.
    pub(crate) async fn record(connection: &mut SqliteConnection, detected: Self) -> Result<Self, StoreError> {
        let sql = "SELECT (SELECT v FROM meta WHERE k = 'previous_run'),
                          (SELECT v FROM meta WHERE k = 'object_id')
                            IS (SELECT v FROM meta WHERE k = 'first_id_after_copy')";
        let (stored, is_unused_copy): (Option<i64>, bool) = sqlx::query_as(sql).fetch_one(&mut *connection).await?;
        let recorded = match stored {
            Some(number) => Self::from_number(number),
            None if is_unused_copy => Self::Copy,
            None => Self::Clean,
        };
        let worst = std::cmp::max_by_key(recorded, detected, |run| *run as i64);
        if stored != Some(worst as i64) {
            let insert = sqlx::query("INSERT OR REPLACE INTO meta(k, v) VALUES ('previous_run', ?)");
            insert.bind(worst as i64).execute(&mut *connection).await?;
        }
        if worst == Self::Copy {
            // The database may have sessions that were ended later, such as that of a stolen phone.
            sqlx::query("DELETE FROM login_session").execute(&mut *connection).await?;
        }
        let boot_id = boot_id();
        let insert = sqlx::query("INSERT OR IGNORE INTO meta(k, v) VALUES ('boot_id', ?)");
        insert.bind(boot_id.unwrap_or_default()).execute(&mut *connection).await?;
        let last_boot_id: i64 =
            sqlx::query_scalar("SELECT v FROM meta WHERE k = 'boot_id'").fetch_one(connection).await?;
        // An unknown id counts as a reboot, because sending a safe value once more does no harm.
        let is_same_boot = boot_id == Some(last_boot_id);
        Ok(if worst != Self::Copy && !is_same_boot { Self::BeforeReboot } else { worst })
    }

    fn from_number(number: i64) -> Self {
        match number {
            0 => Self::Clean,
            1 => Self::Unclean,
            _ => Self::Copy,
        }
    }

    /// The statement that a gateway commits once it has started, so that the next start does not get this answer again.
    /// `None` if there is nothing to reset.
    #[must_use]
    pub fn reset_statement(self) -> Option<Statement> {
        let sql = "INSERT OR REPLACE INTO meta(k, v) VALUES ('previous_run', 0), ('boot_id', ?)";
        (self != Self::Clean).then(|| Statement { sql, values: vec![Value::Int(boot_id().unwrap_or_default())] })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::path::Path;

    use tidegate_base::config::StoreConfig;

    use super::*;
    use crate::{BackupScope, FILE_NAME, Store, Transaction, back_up_stopped, wal_path_in};

    const USE_AN_ID: &str = "UPDATE meta SET v = v + 1 WHERE k = 'object_id'";

    /// Opens the database as a command does, runs `sql`, and closes it.
    async fn run_command(dir: &Path, sql: &'static str) -> PreviousRun {
        let mut store = Store::open(dir, &StoreConfig::default()).await.unwrap();
        sqlx::query(sql).execute(store.writer.connection()).await.unwrap();
        let previous_run = store.previous_run;
        store.close().await.unwrap();
        previous_run
    }

    /// Opens the database as a gateway does, and closes it.
    async fn serve(dir: &Path) -> PreviousRun {
        let mut store = Store::open(dir, &StoreConfig::default()).await.unwrap();
        let previous_run = store.previous_run;
        let statements = previous_run.reset_statement().into_iter().collect();
        store.writer.commit(&Transaction { statements, ..Transaction::default() }).await.unwrap();
        store.close().await.unwrap();
        previous_run
    }

    async fn restored_backup() -> tempfile::TempDir {
        let original = tempfile::tempdir().unwrap();
        let restored = tempfile::tempdir().unwrap();
        assert_eq!(serve(original.path()).await, PreviousRun::Clean);
        back_up_stopped(&original.path().join(FILE_NAME), BackupScope::Everything, &restored.path().join(FILE_NAME))
            .await
            .unwrap();
        assert_eq!(serve(original.path()).await, PreviousRun::Clean);
        restored
    }

    #[tokio::test]
    async fn restored_backup_is_a_copy_until_a_gateway_has_started() {
        let dir = restored_backup().await;
        assert_eq!(run_command(dir.path(), USE_AN_ID).await, PreviousRun::Copy);
        assert_eq!(serve(dir.path()).await, PreviousRun::Copy);
        assert_eq!(serve(dir.path()).await, PreviousRun::Clean);

        let idle = restored_backup().await;
        assert_eq!(serve(idle.path()).await, PreviousRun::Copy);
        assert_eq!(serve(idle.path()).await, PreviousRun::Clean, "although no id was used");
    }

    #[tokio::test]
    async fn backup_that_an_earlier_version_has_used_is_no_copy() {
        let dir = restored_backup().await;
        rusqlite::Connection::open(dir.path().join(FILE_NAME)).unwrap().execute_batch(USE_AN_ID).unwrap();
        assert_eq!(serve(dir.path()).await, PreviousRun::Clean);
    }

    #[tokio::test]
    async fn crash_is_remembered_until_a_gateway_has_started() {
        let dir = tempfile::tempdir().unwrap();
        let _running = Store::open(dir.path(), &StoreConfig::default()).await.unwrap();
        for (keeps_wal, expected) in [(true, PreviousRun::Unclean), (false, PreviousRun::Copy)] {
            let crashed = tempfile::tempdir().unwrap();
            std::fs::copy(dir.path().join(FILE_NAME), crashed.path().join(FILE_NAME)).unwrap();
            if keeps_wal {
                std::fs::copy(wal_path_in(dir.path()), wal_path_in(crashed.path())).unwrap();
            }
            assert_eq!(run_command(crashed.path(), USE_AN_ID).await, expected);
            assert_eq!(serve(crashed.path()).await, expected);
            assert_eq!(serve(crashed.path()).await, PreviousRun::Clean);
        }
    }
}
