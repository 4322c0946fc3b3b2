//! Periodic maintenance: checkpoints latest values, enforces retention, and removes the rows of deleted streams.

use std::sync::Arc;
use std::time::Duration;

use sqlx::Row as _;
use tokio_util::sync::CancellationToken;

use super::{OFFSET_BITS, Shared, record_id};
use crate::engine::writer::{BackgroundJobError, WriteError};
use crate::store::{Statement, StoreError, Value};

const PERIOD: Duration = Duration::from_secs(2);
/// Delay after a failed maintenance run.
const RETRY: Duration = Duration::from_secs(10);
/// Delay between two commits that delete rows.
const PAUSE: Duration = Duration::from_millis(20);
/// Checkpoint after this many bytes of new records. This roughly bounds the replay at startup.
const UNSAVED_BYTES: usize = 8 << 20;
/// Limits on the records deleted in one commit.
const RECORDS: i64 = 1000;
const BYTES: i64 = 4 << 20;
/// Records may outlive their retention by 1/16, and a full stream shrinks to 1/16 below its size limit. Each commit
/// then deletes many records, which reduces disk wear.
const SLACK: i64 = 16;

pub(super) async fn run(shared: Arc<Shared>, stop: CancellationToken) {
    let mut pause = PERIOD;
    while stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
        pause = match stop.run_until_cancelled(shared.round()).await {
            Some(Err(error)) => {
                tracing::warn!(%error, cause = ?error, "old records of streams could not be deleted");
                RETRY
            }
            _ => PERIOD,
        };
    }
}

/// A partition's usage and its stream's retention limits.
struct Kept {
    stream: i64,
    partition: i64,
    saved: i64,
    bytes: i64,
    /// `seq` and time of the first record.
    oldest: Option<(i64, i64)>,
    seconds: i64,
    most_bytes: i64,
}

impl Shared {
    pub(super) async fn round(self: &Arc<Self>) -> Result<(), BackgroundJobError> {
        let deleted: Vec<i64> =
            sqlx::query_scalar("SELECT id FROM stream WHERE name IS NULL").fetch_all(&self.store).await?;
        for stream in deleted {
            self.delete_stream(stream).await?;
        }
        let too_old = |kept: &Kept, slack: i64| {
            kept.oldest.is_some_and(|(_, time)| time < self.clock.expiry_cutoff_ms(kept.seconds * 1000) - slack)
        };
        let kept = self.kept().await?;
        let is_full = |stream: i64| {
            let of_stream = kept.iter().filter(|kept| kept.stream == stream);
            let (bytes, most) = of_stream.fold((0, 0), |(bytes, _), kept| (bytes + kept.bytes, kept.most_bytes));
            bytes > most
        };
        let due: Vec<_> =
            kept.iter().filter(|kept| too_old(kept, kept.seconds * 1000 / SLACK) || is_full(kept.stream)).collect();
        // If the checkpoint fails because the store is full, records covered by earlier checkpoints can still be
        // deleted.
        let saved = if !due.is_empty() || self.unsaved().bytes >= UNSAVED_BYTES { self.save().await } else { Ok(()) };
        let mut full: Vec<_> = due.iter().map(|kept| kept.stream).filter(|stream| is_full(*stream)).collect();
        full.dedup();
        for kept in due.iter().filter(|kept| too_old(kept, 0)) {
            while self.delete_some(kept.partition, self.kept_from(kept.stream).await?, BYTES).await? > 0 {
                tokio::time::sleep(PAUSE).await;
            }
        }
        for stream in full {
            self.shrink(stream).await?;
        }
        saved
    }

    /// Saves latest values and partition offsets, after which the covered records may be deleted.
    pub(super) async fn save(self: &Arc<Self>) -> Result<(), BackgroundJobError> {
        // Spawned for cancellation safety. If dropped halfway, it would lose the changes it took, and the next
        // checkpoint would advance `saved` past them.
        tokio::spawn(self.clone().save_all()).await.unwrap_or(Err(WriteError::Stopping.into()))
    }

    async fn save_all(self: Arc<Self>) -> Result<(), BackgroundJobError> {
        let _saving = self.saving.lock().await;
        let unsaved = std::mem::take(&mut *self.unsaved());
        let mut outcome = Ok(());
        for statements in unsaved.statements() {
            outcome = self.writer.commit_bookkeeping(statements).await;
            if outcome.is_err() {
                break;
            }
        }
        if outcome.is_err() {
            self.unsaved().put_back(unsaved);
        }
        Ok(outcome?)
    }

    /// Returns the time before which records are expired. Read for each commit, since retention may be raised during a
    /// deletion.
    async fn kept_from(&self, stream: i64) -> sqlx::Result<i64> {
        let seconds = sqlx::query_scalar("SELECT body ->> '$.retention.seconds' FROM stream WHERE id = ?");
        let seconds: i64 = seconds.bind(stream).fetch_one(&self.store).await?;
        Ok(self.clock.expiry_cutoff_ms(seconds * 1000))
    }

    async fn kept(&self) -> Result<Vec<Kept>, StoreError> {
        let rows = sqlx::query(
            "SELECT stream.id, partition.id, partition.saved, partition.bytes, record.seq, record.time,
                    stream.body ->> '$.retention.seconds', stream.body ->> '$.retention.bytes'
             FROM stream JOIN stream_partition AS partition ON partition.stream = stream.id
             LEFT JOIN stream_record AS record ON record.id =
               (SELECT min(id) FROM stream_record WHERE id BETWEEN partition.id << ?1 AND ((partition.id + 1) << ?1) - 1)
             WHERE stream.name IS NOT NULL ORDER BY stream.id",
        );
        let rows = rows.bind(OFFSET_BITS).fetch_all(&self.store).await?;
        let unsaved = self.unsaved();
        let kept = |row: &sqlx::sqlite::SqliteRow| {
            let partition = row.try_get(1)?;
            let (seq, time): (Option<i64>, Option<i64>) = (row.try_get(4)?, row.try_get(5)?);
            Ok(Kept {
                stream: row.try_get(0)?,
                partition,
                saved: row.try_get(2)?,
                bytes: row.try_get::<i64, _>(3)? + unsaved.bytes_of(partition) as i64,
                oldest: seq.zip(time),
                seconds: row.try_get(6)?,
                most_bytes: row.try_get(7)?,
            })
        };
        rows.iter().map(kept).collect()
    }

    /// Deletes a stream's oldest records until it fits its size limit. Each step deletes a slice from the partition
    /// with the oldest record.
    async fn shrink(&self, stream: i64) -> Result<(), BackgroundJobError> {
        let mut slice = None;
        loop {
            let mut kept = self.kept().await?;
            kept.retain(|kept| kept.stream == stream);
            let bytes: i64 = kept.iter().map(|kept| kept.bytes).sum();
            let begun = kept.iter().filter(|kept| kept.saved > 0);
            let Some(oldest) = begun.min_by_key(|kept| kept.oldest.map_or(i64::MAX, |(seq, _)| seq)) else {
                return Ok(());
            };
            let too_many = bytes - oldest.most_bytes + oldest.most_bytes / SLACK;
            let slice = *slice.get_or_insert((too_many / (4 * kept.len() as i64)).clamp(1, BYTES));
            if too_many <= 0 || self.delete_some(oldest.partition, i64::MAX, slice).await? == 0 {
                return Ok(());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Deletes up to about `max_bytes` of a partition's records from before `before_ms`, oldest first. Returns how many
    /// were deleted.
    async fn delete_some(&self, partition: i64, before_ms: i64, most_bytes: i64) -> Result<usize, BackgroundJobError> {
        let _deleting = self.deleting.lock().await;
        // Never delete records that are not covered by a checkpoint.
        let rows: Vec<(i64, i64, i64)> = sqlx::query_as(
            "SELECT id, time, length(key) + length(data) FROM stream_record
             WHERE id >= ?1 AND id < ?1 + (SELECT saved FROM stream_partition WHERE id = ?2) ORDER BY id LIMIT ?3",
        )
        .bind(record_id(partition, 0))
        .bind(partition)
        .bind(RECORDS)
        .fetch_all(&self.store)
        .await?;
        // The clock may have gone back, so treat every record before an expired one as expired.
        let old = rows.iter().rposition(|(_, time, _)| *time < before_ms).map_or(0, |last| last + 1);
        let mut bytes = 0;
        let count = rows[..old].iter().take_while(|(_, _, more)| {
            let fits = bytes < most_bytes;
            bytes += if fits { *more } else { 0 };
            fits
        });
        let count = count.count();
        let (Some((first, ..)), Some((last, ..))) =
            (rows.first(), count.checked_sub(1).and_then(|last| rows.get(last)))
        else {
            return Ok(0);
        };
        let range = vec![Value::Int(*first), Value::Int(*last)];
        // An index block has the id of its last record, so it is deleted with that record.
        let blocks = range.clone();
        let less = vec![Value::Int(bytes), Value::Int(partition)];
        self.writer
            .delete_rows(vec![
                Statement { sql: "DELETE FROM stream_record WHERE id BETWEEN ? AND ?", values: range },
                Statement { sql: "DELETE FROM stream_key_index WHERE id BETWEEN ? AND ?", values: blocks },
                Statement { sql: "UPDATE stream_partition SET bytes = bytes - ? WHERE id = ?", values: less },
            ])
            .await?;
        Ok(count)
    }

    /// Deletes the remaining rows of a deleted stream, ending with its `stream` row.
    async fn delete_stream(&self, stream: i64) -> Result<(), BackgroundJobError> {
        {
            let _saving = self.saving.lock().await;
            self.unsaved().forget(stream);
        }
        let saved = "UPDATE stream_partition SET saved = 1 << 40 WHERE stream = ?";
        self.writer.commit_bookkeeping(vec![Statement { sql: saved, values: vec![Value::Int(stream)] }]).await?;
        let partitions: Vec<i64> = sqlx::query_scalar("SELECT id FROM stream_partition WHERE stream = ?")
            .bind(stream)
            .fetch_all(&self.store)
            .await?;
        for partition in partitions {
            while self.delete_some(partition, i64::MAX, BYTES).await? > 0 {
                tokio::time::sleep(PAUSE).await;
            }
        }
        loop {
            let latest: Option<i64> = sqlx::query_scalar("SELECT 1 FROM stream_latest WHERE stream = ? LIMIT 1")
                .bind(stream)
                .fetch_optional(&self.store)
                .await?;
            let of_stream = || vec![Value::Int(stream)];
            if latest.is_none() {
                let statement = |sql| Statement { sql, values: of_stream() };
                let rest = ["DELETE FROM stream_partition WHERE stream = ?", "DELETE FROM stream WHERE id = ?"];
                return Ok(self.writer.delete_rows(rest.map(statement).into()).await?);
            }
            let some =
                "DELETE FROM stream_latest WHERE rowid IN (SELECT rowid FROM stream_latest WHERE stream = ? LIMIT 100)";
            self.writer.delete_rows(vec![Statement { sql: some, values: of_stream() }]).await?;
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Returns the topics whose latest values are in one of `partitions`.
    pub(super) async fn latest_of(
        self: &Arc<Self>,
        stream: i64,
        partitions: &[i64],
    ) -> Result<Vec<Arc<str>>, BackgroundJobError> {
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        self.save().await?;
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
            self.save().await?;
        }
        for partition in partitions {
            while self.delete_some(*partition, i64::MAX, BYTES).await? > 0 {
                tokio::time::sleep(PAUSE).await;
            }
        }
        Ok(())
    }
}
