//! Keeps ids increasing from one restore to the next.
//!
//! A backup advances its counters once, when it is written. Two restores of it would assign the same ids, and receivers
//! would drop the new messages as duplicates.

use std::path::Path;

use sqlx::sqlite::SqliteConnection;
use sqlx::{ConnectOptions as _, Connection as _};

use super::{MESSAGE_ID_JUMP, OTHER_ID_JUMP};
use crate::integrity::open_read_only;
use crate::wal::unclean_stop;
use crate::{StoreError, connect_options};

/// 2027-01-01. Message ids advance with the time since then, because a new machine has no database to compare with.
const CLOCK_START_MS: i64 = 1_798_761_600_000;
/// More than a gateway uses on average.
const MESSAGE_IDS_PER_MS: i64 = 100;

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
    let mut message_distance = (now_ms - CLOCK_START_MS).max(0) * MESSAGE_IDS_PER_MS;
    let mut other_distance = 0;
    if let Some(used) = used {
        let own = Counters::read(&mut transaction).await?;
        message_distance = message_distance.max(used.message_id - own.message_id + MESSAGE_ID_JUMP);
        // No partition's offset has advanced further than the sequence number of all records.
        let lead = (used.object_id - own.object_id).max(used.record_seq - own.record_seq);
        other_distance = (lead + OTHER_ID_JUMP).max(0);
    }
    // The first start recognizes an unused copy because these two values are equal.
    let sql = "UPDATE meta SET v = v + ?
               WHERE k = 'first_id_after_copy' AND v = (SELECT v FROM meta WHERE k = 'object_id')";
    sqlx::query(sql).bind(other_distance).execute(&mut *transaction).await?;
    unclean_stop::skip_object_ids_and_offsets(&mut transaction, other_distance).await?;
    unclean_stop::skip_message_ids(&mut transaction, message_distance).await?;
    Ok(transaction.commit().await?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tidegate_base::config::StoreConfig;

    use super::*;
    use crate::{FILE_NAME, Store};

    #[tokio::test]
    async fn message_ids_on_a_new_machine_advance_with_the_clock() {
        let dir = tempfile::tempdir().unwrap();
        Store::open(dir.path(), &StoreConfig::default()).await.unwrap().close().await.unwrap();
        let first_id_at = async |now_ms| {
            let copy = dir.path().join("copy");
            std::fs::copy(dir.path().join(FILE_NAME), &copy).unwrap();
            skip_ids_for_restore(&copy, &dir.path().join("missing"), now_ms).await.unwrap();
            read_counters_of(&copy).await.unwrap().message_id
        };
        let original = read_counters_of(&dir.path().join(FILE_NAME)).await.unwrap().message_id;
        assert_eq!(first_id_at(0).await, original, "a clock in the past must not lower the ids");
        assert_eq!(first_id_at(CLOCK_START_MS + 60_000).await, original + 6_000_000);
    }
}
