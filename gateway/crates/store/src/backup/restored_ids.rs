//! Keeps ids increasing from one restore to the next.
//!
//! A backup advances its counters once, when it is written. Two restores of it would assign the same ids, and receivers
//! would drop the new messages as duplicates. So a restore advances the counters beyond those of the database that it
//! replaces. A new machine has no such database, so the counters also advance with the clock.

use std::path::Path;

use sqlx::sqlite::SqliteConnection;
use sqlx::{ConnectOptions as _, Connection as _};

use crate::wal::unclean_stop::{self, ID_JUMP};
use crate::{StoreError, connect_options, open_read_only};

/// 2027-01-01. Elapsed time is measured from this date if the database has never been restored.
const CLOCK_START_MS: i64 = 1_798_761_600_000;
/// A time more than 25 years later is ignored, because it could advance stream offsets beyond their 40 bits.
const CLOCK_END_MS: i64 = CLOCK_START_MS + 25 * 365 * 86_400_000;
/// The counters advance at these rates, which exceed what a gateway uses on average.
const MESSAGE_IDS_PER_MS: i64 = 100;
const OBJECTS_AND_RECORDS_PER_MS: i64 = 1;

struct Counters {
    message_id: i64,
    object_id: i64,
    record_seq: i64,
}

impl Counters {
    async fn read(connection: &mut SqliteConnection) -> Result<Self, StoreError> {
        // An old schema has no streams.
        let sql = "SELECT (SELECT v FROM meta WHERE k = 'object_id'),
                          ifnull((SELECT v FROM meta WHERE k = 'record_seq'), 0)";
        let (object_id, record_seq) = sqlx::query_as(sql).fetch_one(&mut *connection).await?;
        Ok(Self { message_id: unclean_stop::next_message_id(connection).await?, object_id, record_seq })
    }
}

/// Advances the counters of the backup `file` beyond those of the database `replaced`, which may be missing or damaged.
pub async fn skip_ids_for_restore(file: &Path, replaced: &Path, now_ms: i64) -> Result<(), StoreError> {
    let used = read_counters_of(replaced).await.ok();
    let mut copy = connect_options(file).connect().await?;
    let skipped = skip_ids(&mut copy, used, now_ms).await;
    copy.close().await?;
    skipped
}

async fn read_counters_of(file: &Path) -> Result<Counters, StoreError> {
    let mut connection = open_read_only(file).await?;
    let counters = Counters::read(&mut connection).await;
    connection.close().await?;
    counters
}

async fn skip_ids(copy: &mut SqliteConnection, used: Option<Counters>, now_ms: i64) -> Result<(), StoreError> {
    let mut transaction = copy.begin().await?;
    let elapsed_ms = advance_restore_time(&mut transaction, now_ms).await?;
    let mut message_distance = elapsed_ms * MESSAGE_IDS_PER_MS;
    let mut object_distance = elapsed_ms * OBJECTS_AND_RECORDS_PER_MS;
    if let Some(used) = used {
        // The margin covers a lost WAL. It is small, because a later restore on a new machine must exceed it by the clock.
        let own = Counters::read(&mut transaction).await?;
        message_distance = message_distance.max(used.message_id - own.message_id + ID_JUMP);
        // No partition's offset has advanced further than the sequence number of all records.
        let lead = (used.object_id - own.object_id).max(used.record_seq - own.record_seq);
        object_distance = object_distance.max(lead + ID_JUMP);
    }
    // The first start recognizes an unused copy because these two values are equal.
    let sql = "UPDATE meta SET v = v + ?
               WHERE k = 'first_id_after_copy' AND v = (SELECT v FROM meta WHERE k = 'object_id')";
    sqlx::query(sql).bind(object_distance).execute(&mut *transaction).await?;
    unclean_stop::skip_object_ids_and_offsets(&mut transaction, object_distance).await?;
    unclean_stop::skip_message_ids(&mut transaction, message_distance).await?;
    Ok(transaction.commit().await?)
}

/// Records `now_ms` as the time up to which the counters have advanced, and returns how far that time has moved. Each
/// period thus counts once, however often a database is backed up and restored.
async fn advance_restore_time(copy: &mut SqliteConnection, now_ms: i64) -> Result<i64, StoreError> {
    let sql = "SELECT v FROM meta WHERE k = 'ids_advanced_until'";
    let previous_ms: Option<i64> = sqlx::query_scalar(sql).fetch_optional(&mut *copy).await?;
    let previous_ms = previous_ms.unwrap_or_default().max(CLOCK_START_MS);
    if !(previous_ms..CLOCK_END_MS).contains(&now_ms) {
        return Ok(0);
    }
    sqlx::query("INSERT OR REPLACE INTO meta(k, v) VALUES ('ids_advanced_until', ?)")
        .bind(now_ms)
        .execute(copy)
        .await?;
    Ok(now_ms - previous_ms)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tidegate_base::config::StoreConfig;

    use super::*;
    use crate::backup::OTHER_ID_JUMP;
    use crate::{FILE_NAME, Store};

    /// Restores a new database at each of the times, without a database to replace. Returns how far its message ids,
    /// object ids and record numbers have advanced in total.
    async fn distances_after(times_ms: &[i64]) -> [i64; 3] {
        let dir = tempfile::tempdir().unwrap();
        Store::open(dir.path(), &StoreConfig::default()).await.unwrap().close().await.unwrap();
        let file = dir.path().join(FILE_NAME);
        let before = read_counters_of(&file).await.unwrap();
        for now_ms in times_ms {
            skip_ids_for_restore(&file, &dir.path().join("missing"), *now_ms).await.unwrap();
        }
        let after = read_counters_of(&file).await.unwrap();
        [after.message_id - before.message_id, after.object_id - before.object_id, after.record_seq - before.record_seq]
    }

    #[tokio::test]
    async fn ids_on_a_new_machine_advance_with_the_clock() {
        assert_eq!(distances_after(&[CLOCK_START_MS + 60_000]).await, [6_000_000, 60_000, 60_000]);
    }

    #[tokio::test]
    async fn each_period_counts_once() {
        let times_ms = [50_000, 10_000, 60_000].map(|elapsed_ms| CLOCK_START_MS + elapsed_ms);
        assert_eq!(distances_after(&times_ms).await, [6_000_000, 60_000, 60_000]);
    }

    #[tokio::test]
    async fn implausible_clock_does_not_move_the_ids() {
        assert_eq!(distances_after(&[0, CLOCK_END_MS]).await, [0; 3]);
        let [_, _, furthest] = distances_after(&[CLOCK_END_MS - 1]).await;
        assert!(furthest + 300 * OTHER_ID_JUMP < 1 << 40, "offsets need room for further restores");
    }
}
