//! Opens logs at startup: loads partitions and checkpointed latest values, then replays newer records.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use sqlx::sqlite::SqliteRow;
use sqlx::{Row as _, SqlitePool};
use tidegate_base::clock::Clock;
use tidegate_base::process::supervisor::supervised;
use tidegate_engine::writer::{BackgroundJobError, Writer};
use tidegate_store::StoreError;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::replication::{Replication, ReplicationOptions, Versions};
use super::{
    CommitQueue, OFFSET_BITS, Partition, QUEUE_CAPACITY_KIB, SharedLogState, SqliteLog, SqliteLogs, StreamLog,
    changes_latest, group_commit, key_index, maintenance, offset_of,
};
use crate::log::PublicationSink;
use crate::log::record::{LogMark, LogRecord, StreamPublication};

impl SqliteLogs {
    /// Opens the logs in `store` and spawns their background tasks. Cancelling `stop` ends indexing and retention, and
    /// leaves unfinished work as it is.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub fn open(
        store: SqlitePool,
        writer: Writer,
        clock: Clock,
        max_record_bytes: usize,
        replication: Option<ReplicationOptions>,
        stop: CancellationToken,
    ) -> BoxFuture<'static, Result<Self, StoreError>> {
        Box::pin(async move {
            let sql =
                "SELECT max(v, (SELECT ifnull(max(seq), 0) + 1 FROM kafka_spool)) FROM meta WHERE k = 'record_seq'";
            let next_seq = sqlx::query_scalar(sql).fetch_one(&store).await?;
            let next_partition: i64 =
                sqlx::query_scalar("SELECT ifnull(max(id), 0) + 1 FROM stream_partition").fetch_one(&store).await?;
            let first_offset: Option<i64> =
                sqlx::query_scalar("SELECT v FROM meta WHERE k = 'first_offset'").fetch_optional(&store).await?;
            let shared = Arc::new(SharedLogState {
                store,
                writer,
                clock,
                max_record_bytes,
                replication,
                queue: Mutex::new(CommitQueue { next_seq, records: Vec::new() }),
                commit_signal: Arc::default(),
                queue_capacity: Arc::new(Semaphore::new(QUEUE_CAPACITY_KIB)),
                pending_checkpoint: Mutex::default(),
                next_partition_row: next_partition.into(),
                first_offset: first_offset.unwrap_or(0).cast_unsigned(),
                checkpoint_lock: tokio::sync::Mutex::default(),
                delete_lock: tokio::sync::Mutex::default(),
                has_new_records: true.into(),
            });
            tokio::spawn(supervised("stream commits", group_commit::run(shared.clone())));
            tokio::spawn(supervised("stream key index", key_index::run(shared.clone(), stop.clone())));
            tokio::spawn(supervised("stream retention", maintenance::run(shared.clone(), stop)));
            Ok(Self(shared))
        })
    }

    /// Opens the log of the stream with id `row`. If `keeps_latest` is set, first replays the latest values into
    /// `sink`.
    ///
    /// # Errors
    /// Fails if the database cannot be read, or the start of a run with Kafka cannot be written.
    pub(crate) fn open_stream(
        &self,
        row: i64,
        keeps_latest: bool,
        sink: Arc<dyn PublicationSink>,
    ) -> BoxFuture<'_, Result<SqliteLog, BackgroundJobError>> {
        Box::pin(async move {
            let partitions = self.0.load_partitions(row).await?;
            let mut versions = match self.0.replication {
                Some(_) => Some(Versions::load(&self.0.store, row).await?),
                None => None,
            };
            let mut restore = |publication| {
                if let Some(versions) = &mut versions {
                    versions.restore(&publication);
                }
                sink.forward(publication);
            };
            if keeps_latest {
                self.0.load_latest(row, &partitions, &mut restore).await?;
            }
            let newest = self.0.replay_since_checkpoint(row, keeps_latest, &partitions, &mut restore).await?;
            let replication = match self.0.replication.zip(versions) {
                Some((options, versions)) => Some(Arc::new(Replication::open(&self.0, row, options, versions).await?)),
                None => Replication::suspend(&self.0, row).await.map(|()| None)?,
            };
            let partitions = partitions.into_values();
            let log = StreamLog {
                shared: self.0.clone(),
                row,
                keeps_latest,
                is_closed: false.into(),
                partitions: RwLock::new(
                    partitions.map(|partition| ((partition.origin.clone(), partition.number), partition)).collect(),
                ),
                sink,
                newest: watch::Sender::new(newest),
                replication,
            };
            Ok(SqliteLog(Arc::new(log)))
        })
    }
}

impl SqliteLogs {
    /// Waits until all earlier appends have been committed or have failed.
    pub(crate) async fn flush(&self) {
        self.0.flush().await;
    }
}

impl SharedLogState {
    /// Loads a stream's partitions, keyed by row id.
    async fn load_partitions(&self, stream: i64) -> Result<HashMap<i64, Arc<Partition>>, StoreError> {
        let rows = sqlx::query(
            "SELECT id, origin, number, max(next, saved),
                    (SELECT seq FROM stream_record AS record
                     WHERE record.id BETWEEN partition.id << ?1 AND ((partition.id + 1) << ?1) - 1 \
                     ORDER BY record.id DESC LIMIT 1)
             FROM stream_partition AS partition WHERE stream = ?2",
        );
        let rows = rows.bind(OFFSET_BITS).bind(stream).fetch_all(&self.store).await?;
        let parse_row = |row: &SqliteRow| {
            let id = row.try_get(0)?;
            let origin = row.try_get::<&str, _>(1)?;
            let next = row.try_get::<i64, _>(3)?;
            let partition = Partition::new(id, origin.into(), row.try_get(2)?, next.cast_unsigned(), true);
            partition.newest.store(row.try_get::<Option<i64>, _>(4)?.unwrap_or_default(), Ordering::Relaxed);
            Ok((id, Arc::new(partition)))
        };
        rows.iter().map(parse_row).collect()
    }

    async fn load_latest(
        &self,
        stream: i64,
        partitions: &HashMap<i64, Arc<Partition>>,
        restore: &mut impl FnMut(StreamPublication),
    ) -> Result<(), StoreError> {
        let mut rows = sqlx::query("SELECT record, 0, time, key, data FROM stream_latest WHERE stream = ?")
            .bind(stream)
            .fetch(&self.store);
        while let Some(row) = rows.try_next().await? {
            // Only valid records are saved in this table.
            if let Some(publication) = record_from_row(&row, partitions)?.and_then(|record| record.publication().ok()) {
                restore(publication);
            }
        }
        Ok(())
    }

    /// Replays the records written since the last checkpoint. Returns the mark of the newest record.
    async fn replay_since_checkpoint(
        &self,
        stream: i64,
        keeps_latest: bool,
        partitions: &HashMap<i64, Arc<Partition>>,
        restore: &mut impl FnMut(StreamPublication),
    ) -> Result<LogMark, StoreError> {
        let mut changes = Vec::new();
        let mut newest = LogMark(self.queue().next_seq.cast_unsigned() - 1);
        let mut rows = sqlx::query(
            "SELECT record.id, record.seq, record.time, record.key, record.data,
                    record.id IN (SELECT id FROM stream_superseded)
             FROM stream_partition AS partition CROSS JOIN stream_record AS record
             ON record.id >= (partition.id << ?1) + partition.saved AND record.id < (partition.id + 1) << ?1
             WHERE partition.stream = ?2",
        )
        .bind(OFFSET_BITS)
        .bind(stream)
        .fetch(&self.store);
        while let Some(row) = rows.try_next().await? {
            let Some(record) = record_from_row(&row, partitions)? else { continue };
            let id: i64 = row.try_get(0)?;
            let seq = record.mark.0.cast_signed();
            if let Some(partition) = partitions.get(&(id >> OFFSET_BITS)) {
                let mut order = partition.order();
                order.next_offset = order.next_offset.max(record.location.offset + 1);
            }
            newest = newest.max(record.mark);
            self.pending_checkpoint().track_record(id, seq, record.bytes());
            let is_superseded: bool = row.try_get(5)?;
            if keeps_latest
                && !is_superseded
                && let Some(publication) = record.publication().ok().filter(changes_latest)
            {
                changes.push((record.mark, id, record.bytes(), publication));
            }
        }
        drop(rows);
        changes.sort_unstable_by_key(|(mark, ..)| *mark);
        for (_, id, bytes, publication) in changes {
            self.pending_checkpoint().track_latest(stream, id, bytes, &publication);
            restore(publication);
        }
        let mut queue = self.queue();
        queue.next_seq = queue.next_seq.max(newest.0.cast_signed() + 1);
        Ok(newest)
    }
}

/// Parses a row of `id, seq, time, key, data`. Returns `None` if its partition no longer exists.
pub(super) fn record_from_row(
    row: &SqliteRow,
    partitions: &HashMap<i64, Arc<Partition>>,
) -> Result<Option<LogRecord>, StoreError> {
    let id: i64 = row.try_get(0)?;
    let Some(partition) = partitions.get(&(id >> OFFSET_BITS)) else { return Ok(None) };
    record_in_partition(row, partition).map(Some)
}

/// Parses a row of `id, seq, time, key, data` that belongs to `partition`.
pub(super) fn record_in_partition(row: &SqliteRow, partition: &Partition) -> Result<LogRecord, StoreError> {
    Ok(LogRecord {
        location: partition.location(offset_of(row.try_get(0)?)),
        mark: LogMark(row.try_get::<i64, _>(1)?.cast_unsigned()),
        time_ms: row.try_get(2)?,
        key_envelope: row.try_get::<Vec<u8>, _>(3)?.into(),
        data_envelope: row.try_get::<Vec<u8>, _>(4)?.into(),
    })
}
