//! Detects at startup how the previous run ended, and makes it safe to continue.
//!
//! Every start writes the `running` row of `meta` into the database file itself, and a clean stop removes it. So an
//! unclean stop is recognised even if the write-ahead log is gone. The row also records how often that run flushed,
//! which decides how much of the log an ordinary power cut can tear.

use std::path::Path;

use sqlx::sqlite::SqliteConnection;
use sqlx::{AssertSqlSafe, ConnectOptions as _, Connection as _};
use tidegate_base::config::Durability;
use tidegate_base::random::random;

use super::inspection::WalInspection;
use crate::backup::series::ensure_backup_series;
use crate::{FILE_NAME, PreviousRun, StoreError, connect_options, wal_path};

/// How far ids are advanced. A WAL holds fewer rows than this, so no id that was lost with it is reused.
pub(crate) const ID_JUMP: i64 = 10_000_000;

/// The values of the `running` row, by `store.durability`. Earlier versions always wrote the first.
const FLUSHES_EACH_COMMIT: i64 = 1;
const FLUSHES_EACH_SECOND: i64 = 2;

const READ_RUNNING: &str = "SELECT v FROM meta WHERE k = 'running'";
pub(crate) const CLEAR_RUNNING: &str = "DELETE FROM meta WHERE k = 'running'";

/// Why data that was stored before this start is missing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DataLoss {
    /// SQLite could replay only part of the WAL.
    #[error(
        "the write-ahead log is damaged or cut short, so the last commits before this start are lost; check the disk"
    )]
    DamagedWal,
    /// The WAL is incomplete with `store.durability = "second"`, where an ordinary power cut can be the cause.
    #[error(
        "the last commits before this start are lost: with store.durability = \"second\" a power cut can do that; if \
         there was none, check the disk"
    )]
    UnflushedWal,
    /// The WAL is missing, although the last run did not close the database.
    #[error(
        "the write-ahead log is missing after an unclean stop, so the last commits before this start are lost, unless \
         another SQLite program has opened the database since; never delete tidegate.db-wal, or copy tidegate.db \
         without it"
    )]
    MissingWal,
}

/// Marks the database as in use, and advances the ids if the previous run did not stop cleanly. `wal` describes the WAL
/// before SQLite opened it. The caller must checkpoint afterwards.
pub(crate) async fn begin_run(
    connection: &mut SqliteConnection,
    wal: Option<&WalInspection>,
    durability: Durability,
) -> Result<(PreviousRun, Option<DataLoss>), StoreError> {
    let mut transaction = connection.begin().await?;
    let marker: Option<i64> = sqlx::query_scalar(READ_RUNNING).fetch_optional(&mut *transaction).await?;
    let this_run = match durability {
        Durability::Commit => FLUSHES_EACH_COMMIT,
        Durability::Second => FLUSHES_EACH_SECOND,
    };
    if marker != Some(this_run) {
        let mark = sqlx::query("INSERT OR REPLACE INTO meta(k, v) VALUES ('running', ?)").bind(this_run);
        mark.execute(&mut *transaction).await?;
    }
    let was_running = marker.is_some();
    let may_be_unflushed = marker == Some(FLUSHES_EACH_SECOND) || durability == Durability::Second;
    let loss = match wal {
        Some(wal) => wal_loss(wal, was_running, may_be_unflushed),
        None => was_running.then_some(DataLoss::MissingWal),
    };
    // Older versions have no marker, so a non-empty WAL is the only sign of their unclean stop.
    let is_unclean = was_running || loss.is_some() || wal.is_some_and(WalInspection::has_commits);
    let detected = match loss {
        Some(DataLoss::DamagedWal | DataLoss::MissingWal) => PreviousRun::Copy,
        _ if is_unclean => PreviousRun::Unclean,
        _ => PreviousRun::Clean,
    };
    let previous_run = PreviousRun::record(&mut transaction, detected).await?;
    ensure_backup_series(&mut transaction).await?;
    if is_unclean {
        // Not every loss is detectable, and a consumer would drop a new message with a known id.
        skip_message_ids(&mut transaction, ID_JUMP).await?;
        // People read and type object ids, so keep them short unless a loss is known or expected.
        if loss.is_some() || may_be_unflushed {
            skip_object_ids_and_offsets(&mut transaction, ID_JUMP).await?;
        }
    }
    transaction.commit().await?;
    Ok((previous_run, loss))
}

/// What SQLite loses by replaying `wal`. `may_be_unflushed` means that the last run did not flush each commit.
fn wal_loss(wal: &WalInspection, was_running: bool, may_be_unflushed: bool) -> Option<DataLoss> {
    // A power cut during a clean stop can leave the emptied WAL with an outdated index.
    if !wal.has_lost_commits || (wal.is_empty && !was_running) {
        return None;
    }
    Some(if may_be_unflushed { DataLoss::UnflushedWal } else { DataLoss::DamagedWal })
}

/// Whether the WAL in the data directory `dir` has lost commits that an ordinary power cut does not explain. The caller
/// must hold the directory's lock and must not have the database open.
pub async fn has_damaged_wal(dir: &Path) -> bool {
    let file = dir.join(FILE_NAME);
    let Ok(Some(wal)) = WalInspection::inspect(&file) else { return false };
    if !wal.has_lost_commits {
        return false;
    }
    let last_run = read_running_marker(&file).await.unwrap_or(Some(FLUSHES_EACH_COMMIT));
    wal_loss(&wal, last_run.is_some(), last_run == Some(FLUSHES_EACH_SECOND)) == Some(DataLoss::DamagedWal)
}

/// Whether the database in `dir` was not closed cleanly and has no WAL. Read-only.
pub async fn has_missing_wal(dir: &Path) -> bool {
    let file = dir.join(FILE_NAME);
    !wal_path(&file).exists() && read_running_marker(&file).await.is_ok_and(|marker| marker.is_some())
}

/// Reads the `running` row from the database file alone, without touching the WAL.
async fn read_running_marker(file: &Path) -> sqlx::Result<Option<i64>> {
    let mut connection = connect_options(file).read_only(true).immutable(true).connect().await?;
    let marker = sqlx::query_scalar(READ_RUNNING).fetch_optional(&mut connection).await;
    connection.close().await?;
    marker
}

/// Sets the next message id to `distance` above the highest one in the database.
pub(crate) async fn skip_message_ids(connection: &mut SqliteConnection, distance: i64) -> Result<(), StoreError> {
    let next = next_message_id(connection).await?;
    sqlx::query("UPDATE meta SET v = ? WHERE k = 'message_id'").bind(next + distance).execute(connection).await?;
    Ok(())
}

/// The lowest id above all that the database records.
pub(crate) async fn next_message_id(connection: &mut SqliteConnection) -> Result<i64, StoreError> {
    let sql = "SELECT max(v, ifnull((SELECT max(id) + 1 FROM msg), 0), ifnull((SELECT max(hi) FROM cursor), 0))
               FROM meta WHERE k = 'message_id'";
    Ok(sqlx::query_scalar(sql).fetch_optional(connection).await?.unwrap_or(0))
}

/// Advances message ids by a random distance, for a run that cannot record the ids it uses. The ranges of such runs then
/// hardly ever overlap, and consumers drop no message for its id.
pub(crate) async fn skip_unrecorded_message_ids(connection: &mut SqliteConnection) -> Result<(), StoreError> {
    let steps = 2 + i64::from(u16::from_le_bytes(random()));
    skip_message_ids(connection, steps * ID_JUMP).await
}

/// Advances object ids, and the offsets and sequence numbers of streams, by `distance`. The stored stream positions lag
/// behind their records, but by far less than any distance in use.
pub(crate) async fn skip_object_ids_and_offsets(
    connection: &mut SqliteConnection,
    distance: i64,
) -> Result<(), StoreError> {
    let mut sql = format!("UPDATE meta SET v = v + {distance} WHERE k IN ('object_id', 'record_seq');");
    // A pre-upgrade backup may predate the stream tables.
    let streams = sqlx::query("SELECT 1 FROM sqlite_schema WHERE name = 'stream_partition'");
    if streams.fetch_optional(&mut *connection).await?.is_some() {
        // A partition is created with its first record, so a whole partition may have been lost.
        sql += &format!(
            "UPDATE stream_partition SET next = max(next, saved) + {distance};
             INSERT INTO meta(k, v) VALUES ('first_offset', {distance}) ON CONFLICT DO UPDATE SET v = v + {distance}"
        );
    }
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(connection).await?;
    Ok(())
}
