//! Periodic maintenance: checkpoints latest values, enforces retention, and removes the rows of deleted streams.

use std::sync::Arc;
use std::time::Duration;

use sqlx::Row as _;
use tidegate_engine::writer::{BackgroundJobError, WriteError};
use tidegate_store::{Statement, StoreError, Value};
use tokio_util::sync::CancellationToken;

use super::{OFFSET_BITS, SharedLogState, record_id};

const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(2);
/// Delay after a failed maintenance run.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Delay between two commits that delete rows.
const DELETE_INTERVAL: Duration = Duration::from_millis(20);
/// Checkpoint after this many bytes of new records. This roughly bounds the replay at startup.
const CHECKPOINT_BYTES: usize = 8 << 20;
/// Limits on the records deleted in one commit.
const MAX_DELETE_RECORDS: i64 = 1000;
const MAX_DELETE_BYTES: i64 = 4 << 20;
/// Hysteresis: records are deleted only once they are 1/16 past the retention time, and a full stream is trimmed to
/// 15/16 of its limit. Each commit then deletes many records, which reduces disk wear.
const SLACK_DIVISOR: i64 = 16;

pub(super) async fn run(shared: Arc<SharedLogState>, stop: CancellationToken) {
    let mut delay = MAINTENANCE_INTERVAL;
    while stop.run_until_cancelled(tokio::time::sleep(delay)).await.is_some() {
        delay = match stop.run_until_cancelled(shared.run_maintenance()).await {
            Some(Err(error)) => {
                tracing::warn!(%error, cause = ?error, "stream maintenance failed");
                RETRY_INTERVAL
            }
            _ => MAINTENANCE_INTERVAL,
        };
    }
}

/// A partition's usage and its stream's retention limits.
struct PartitionRetention {
    stream: i64,
    id: i64,
    checkpointed_offset: i64,
    bytes: i64,
    /// `seq` and time of the first record.
    oldest: Option<(i64, i64)>,
    retention_seconds: i64,
    max_bytes: i64,
}

impl SharedLogState {
    pub(super) async fn run_maintenance(self: &Arc<Self>) -> Result<(), BackgroundJobError> {
        let deleted_streams: Vec<i64> =
            sqlx::query_scalar("SELECT id FROM stream WHERE name IS NULL").fetch_all(&self.store).await?;
        for stream in deleted_streams {
            self.delete_stream(stream).await?;
        }
        let is_expired = |partition: &PartitionRetention, slack_ms: i64| {
            partition.oldest.is_some_and(|(_, time)| {
                time < self.clock.expiry_cutoff_ms(partition.retention_seconds * 1000) - slack_ms
            })
        };
        let partitions = self.load_retention().await?;
        let is_full = |stream: i64| {
            let in_stream = partitions.iter().filter(|partition| partition.stream == stream);
            let (bytes, max) =
                in_stream.fold((0, 0), |(bytes, _), partition| (bytes + partition.bytes, partition.max_bytes));
            bytes > max
        };
        let due: Vec<_> = partitions
            .iter()
            .filter(|partition| {
                is_expired(partition, partition.retention_seconds * 1000 / SLACK_DIVISOR) || is_full(partition.stream)
            })
            .collect();
        // If the checkpoint fails because the store is full, records covered by earlier checkpoints can still be
        // deleted.
        let checkpoint_result = if !due.is_empty() || self.pending_checkpoint().bytes >= CHECKPOINT_BYTES {
            self.checkpoint().await
        } else {
            Ok(())
        };
        let mut full_streams: Vec<_> =
            due.iter().map(|partition| partition.stream).filter(|stream| is_full(*stream)).collect();
        full_streams.dedup();
        for partition in due.iter().filter(|partition| is_expired(partition, 0)) {
            while self
                .delete_oldest(partition.id, self.retention_cutoff_ms(partition.stream).await?, MAX_DELETE_BYTES)
                .await?
                > 0
            {
                tokio::time::sleep(DELETE_INTERVAL).await;
            }
        }
        for stream in full_streams {
            self.enforce_size_limit(stream).await?;
        }
        checkpoint_result
    }

    /// Saves latest values and partition offsets, after which the covered records may be deleted.
    pub(super) async fn checkpoint(self: &Arc<Self>) -> Result<(), BackgroundJobError> {
        // Spawned for cancellation safety. A cancelled checkpoint would lose the changes taken from
        // `pending_checkpoint`, and the next checkpoint would advance `saved` past them.
        tokio::spawn(self.clone().write_checkpoint()).await.unwrap_or(Err(WriteError::Stopping.into()))
    }

    async fn write_checkpoint(self: Arc<Self>) -> Result<(), BackgroundJobError> {
        let _checkpoint_guard = self.checkpoint_lock.lock().await;
        let pending_checkpoint = std::mem::take(&mut *self.pending_checkpoint());
        let mut result = Ok(());
        for statements in pending_checkpoint.statements() {
            result = self.writer.commit_bookkeeping(statements).await;
            if result.is_err() {
                break;
            }
        }
        if result.is_err() {
            self.pending_checkpoint().restore(pending_checkpoint);
        }
        Ok(result?)
    }

    /// Returns the time before which records are expired. Read for each commit, since retention may be raised during a
    /// deletion.
    async fn retention_cutoff_ms(&self, stream: i64) -> sqlx::Result<i64> {
        let query = sqlx::query_scalar("SELECT body ->> '$.retention.seconds' FROM stream WHERE id = ?");
        let seconds: i64 = query.bind(stream).fetch_one(&self.store).await?;
        Ok(self.clock.expiry_cutoff_ms(seconds * 1000))
    }

    async fn load_retention(&self) -> Result<Vec<PartitionRetention>, StoreError> {
        let rows = sqlx::query(
            "SELECT stream.id, partition.id, partition.saved, partition.bytes, record.seq, record.time,
                    stream.body ->> '$.retention.seconds', stream.body ->> '$.retention.bytes'
             FROM stream JOIN stream_partition AS partition ON partition.stream = stream.id
             LEFT JOIN stream_record AS record ON record.id =
               (SELECT min(id) FROM stream_record \
                WHERE id BETWEEN partition.id << ?1 AND ((partition.id + 1) << ?1) - 1)
             WHERE stream.name IS NOT NULL ORDER BY stream.id",
        );
        let rows = rows.bind(OFFSET_BITS).fetch_all(&self.store).await?;
        let pending_checkpoint = self.pending_checkpoint();
        let parse_row = |row: &sqlx::sqlite::SqliteRow| {
            let id = row.try_get(1)?;
            let (seq, time): (Option<i64>, Option<i64>) = (row.try_get(4)?, row.try_get(5)?);
            Ok(PartitionRetention {
                stream: row.try_get(0)?,
                id,
                checkpointed_offset: row.try_get(2)?,
                bytes: row.try_get::<i64, _>(3)? + pending_checkpoint.partition_bytes(id) as i64,
                oldest: seq.zip(time),
                retention_seconds: row.try_get(6)?,
                max_bytes: row.try_get(7)?,
            })
        };
        rows.iter().map(parse_row).collect()
    }

    /// Deletes a stream's oldest records until it fits its size limit. Each step deletes from the partition with the
    /// oldest record.
    async fn enforce_size_limit(&self, stream: i64) -> Result<(), BackgroundJobError> {
        let mut step_bytes = None;
        loop {
            let mut partitions = self.load_retention().await?;
            partitions.retain(|partition| partition.stream == stream);
            let bytes: i64 = partitions.iter().map(|partition| partition.bytes).sum();
            let checkpointed = partitions.iter().filter(|partition| partition.checkpointed_offset > 0);
            let Some(oldest) = checkpointed.min_by_key(|partition| partition.oldest.map_or(i64::MAX, |(seq, _)| seq))
            else {
                return Ok(());
            };
            let excess = bytes - oldest.max_bytes + oldest.max_bytes / SLACK_DIVISOR;
            let step_bytes =
                *step_bytes.get_or_insert((excess / (4 * partitions.len() as i64)).clamp(1, MAX_DELETE_BYTES));
            if excess <= 0 || self.delete_oldest(oldest.id, i64::MAX, step_bytes).await? == 0 {
                return Ok(());
            }
            tokio::time::sleep(DELETE_INTERVAL).await;
        }
    }

    /// Deletes up to about `max_bytes` of a partition's records from before `before_ms`, oldest first. Returns how many
    /// were deleted.
    async fn delete_oldest(&self, partition: i64, before_ms: i64, max_bytes: i64) -> Result<usize, BackgroundJobError> {
        let _delete_guard = self.delete_lock.lock().await;
        // Never delete records that are not covered by a checkpoint.
        let rows: Vec<(i64, i64, i64)> = sqlx::query_as(
            "SELECT id, time, length(key) + length(data) FROM stream_record
             WHERE id >= ?1 AND id < ?1 + (SELECT saved FROM stream_partition WHERE id = ?2) ORDER BY id LIMIT ?3",
        )
        .bind(record_id(partition, 0))
        .bind(partition)
        .bind(MAX_DELETE_RECORDS)
        .fetch_all(&self.store)
        .await?;
        // The clock may have gone back, so treat every record before an expired one as expired.
        let expired_count = rows.iter().rposition(|(_, time, _)| *time < before_ms).map_or(0, |last| last + 1);
        let mut bytes = 0;
        let within_budget = rows[..expired_count].iter().take_while(|(_, _, size)| {
            let fits = bytes < max_bytes;
            bytes += if fits { *size } else { 0 };
            fits
        });
        let count = within_budget.count();
        let (Some((first, ..)), Some((last, ..))) =
            (rows.first(), count.checked_sub(1).and_then(|last| rows.get(last)))
        else {
            return Ok(0);
        };
        let range = vec![Value::Int(*first), Value::Int(*last)];
        // An index block has the id of its last record, so it is deleted with that record.
        let blocks = range.clone();
        let freed = vec![Value::Int(bytes), Value::Int(partition)];
        self.writer
            .delete_rows(vec![
                Statement { sql: "DELETE FROM stream_record WHERE id BETWEEN ? AND ?", values: range },
                Statement { sql: "DELETE FROM stream_key_index WHERE id BETWEEN ? AND ?", values: blocks },
                Statement { sql: "UPDATE stream_partition SET bytes = bytes - ? WHERE id = ?", values: freed },
            ])
            .await?;
        Ok(count)
    }

    /// Deletes the remaining rows of a deleted stream, ending with its `stream` row.
    async fn delete_stream(&self, stream: i64) -> Result<(), BackgroundJobError> {
        {
            let _checkpoint_guard = self.checkpoint_lock.lock().await;
            self.pending_checkpoint().forget_stream(stream);
        }
        let sql = "UPDATE stream_partition SET saved = 1 << 40 WHERE stream = ?";
        self.writer.commit_bookkeeping(vec![Statement { sql, values: vec![Value::Int(stream)] }]).await?;
        let partitions: Vec<i64> = sqlx::query_scalar("SELECT id FROM stream_partition WHERE stream = ?")
            .bind(stream)
            .fetch_all(&self.store)
            .await?;
        for partition in partitions {
            while self.delete_oldest(partition, i64::MAX, MAX_DELETE_BYTES).await? > 0 {
                tokio::time::sleep(DELETE_INTERVAL).await;
            }
        }
        loop {
            let latest: Option<i64> = sqlx::query_scalar("SELECT 1 FROM stream_latest WHERE stream = ? LIMIT 1")
                .bind(stream)
                .fetch_optional(&self.store)
                .await?;
            let stream_param = || vec![Value::Int(stream)];
            if latest.is_none() {
                let statement = |sql| Statement { sql, values: stream_param() };
                let final_deletes =
                    ["DELETE FROM stream_partition WHERE stream = ?", "DELETE FROM stream WHERE id = ?"];
                return Ok(self.writer.delete_rows(final_deletes.map(statement).into()).await?);
            }
            let delete_latest =
                "DELETE FROM stream_latest WHERE rowid IN (SELECT rowid FROM stream_latest WHERE stream = ? LIMIT 100)";
            self.writer.delete_rows(vec![Statement { sql: delete_latest, values: stream_param() }]).await?;
            tokio::time::sleep(DELETE_INTERVAL).await;
        }
    }

    /// Returns the topics whose latest values are in one of `partitions`.
    pub(super) async fn topics_with_latest_value_in(
        self: &Arc<Self>,
        stream: i64,
        partitions: &[i64],
    ) -> Result<Vec<Arc<str>>, BackgroundJobError> {
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        self.checkpoint().await?;
        let topics: Vec<String> = sqlx::query_scalar(
            "SELECT topic FROM stream_latest WHERE stream = ?1 AND record >> ?2 IN (SELECT value FROM json_each(?3))",
        )
        .bind(stream)
        .bind(OFFSET_BITS)
        .bind(serde_json::json!(partitions).to_string())
        .fetch_all(&self.store)
        .await?;
        Ok(topics.into_iter().map(Arc::from).collect())
    }

    /// Deletes all records that are currently in `partitions`.
    pub(super) async fn purge(self: &Arc<Self>, partitions: &[i64]) -> Result<(), BackgroundJobError> {
        if !partitions.is_empty() {
            self.checkpoint().await?;
        }
        for partition in partitions {
            while self.delete_oldest(*partition, i64::MAX, MAX_DELETE_BYTES).await? > 0 {
                tokio::time::sleep(DELETE_INTERVAL).await;
            }
        }
        Ok(())
    }
}
