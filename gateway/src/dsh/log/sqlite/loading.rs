//! Opens logs at startup: loads partitions and checkpointed latest values, then replays newer records.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, RwLock};

use futures_util::TryStreamExt as _;
use sqlx::sqlite::SqliteRow;
use sqlx::{Row as _, SqlitePool};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::{
    Handle, Logs, OFFSET_BITS, Partition, Queue, ROOM_KIB, Shared, StreamLog, changes_latest, commits, key_index,
    offset_of, upkeep,
};
use crate::base::clock::Clock;
use crate::base::supervisor::supervised;
use crate::dsh::log::Follower;
use crate::dsh::log::record::{Mark, Record};
use crate::engine::writer::Writer;
use crate::store::StoreError;

impl Logs {
    /// Opens the logs in `store` and spawns their background tasks. Cancelling `stop` ends indexing and retention, and
    /// leaves unfinished work as it is.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn open(
        store: SqlitePool,
        writer: Writer,
        clock: Clock,
        record_bytes: usize,
        stop: CancellationToken,
    ) -> Result<Self, StoreError> {
        let next_seq = sqlx::query_scalar("SELECT v FROM meta WHERE k = 'record_seq'").fetch_one(&store).await?;
        let next_partition: i64 =
            sqlx::query_scalar("SELECT ifnull(max(id), 0) + 1 FROM stream_partition").fetch_one(&store).await?;
        let first_offset: Option<i64> =
            sqlx::query_scalar("SELECT v FROM meta WHERE k = 'first_offset'").fetch_optional(&store).await?;
        let shared = Arc::new(Shared {
            store,
            writer,
            clock,
            record_bytes,
            queue: Mutex::new(Queue { next_seq, records: Vec::new() }),
            awaited: Arc::default(),
            room: Arc::new(Semaphore::new(ROOM_KIB)),
            unsaved: Mutex::default(),
            next_partition: next_partition.into(),
            first_offset: first_offset.unwrap_or(0).cast_unsigned(),
            saving: tokio::sync::Mutex::default(),
            deleting: tokio::sync::Mutex::default(),
            has_new_records: true.into(),
        });
        tokio::spawn(supervised("stream commits", commits::run(shared.clone())));
        tokio::spawn(supervised("stream key index", key_index::run(shared.clone(), stop.clone())));
        tokio::spawn(supervised("stream retention", upkeep::run(shared.clone(), stop)));
        Ok(Self(shared))
    }

    /// Opens the log of the stream with id `row`. If `keeps_latest` is set, first replays the latest values into
    /// `sink`.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn of_stream(
        &self,
        row: i64,
        keeps_latest: bool,
        follower: Arc<dyn Follower>,
    ) -> Result<Handle, StoreError> {
        let partitions = self.0.partitions(row).await?;
        if keeps_latest {
            self.0.load_latest(row, &partitions, &*follower).await?;
        }
        let newest = self.0.catch_up(row, keeps_latest, &partitions, &*follower).await?;
        let partitions = partitions.into_values();
        let log = StreamLog {
            shared: self.0.clone(),
            row,
            keeps_latest,
            is_closed: false.into(),
            partitions: RwLock::new(partitions.map(|one| ((one.origin.clone(), one.number), one)).collect()),
            follower,
            newest: watch::Sender::new(newest),
        };
        Ok(Handle(Arc::new(log)))
    }
}

impl Logs {
    /// Waits until all earlier appends have been committed or have failed.
    pub async fn settle(&self) {
        self.0.settle().await;
    }
}

impl Shared {
    /// Loads a stream's partitions, keyed by row id.
    async fn partitions(&self, stream: i64) -> Result<HashMap<i64, Arc<Partition>>, StoreError> {
        let rows = sqlx::query(
            "SELECT id, origin, number, max(next, saved),
                    (SELECT seq FROM stream_record AS record
                     WHERE record.id BETWEEN partition.id << ?1 AND ((partition.id + 1) << ?1) - 1 ORDER BY record.id DESC LIMIT 1)
             FROM stream_partition AS partition WHERE stream = ?2",
        );
        let rows = rows.bind(OFFSET_BITS).bind(stream).fetch_all(&self.store).await?;
        let partition = |row: &SqliteRow| {
            let (id, origin, next) = (row.try_get(0)?, row.try_get::<&str, _>(1)?, row.try_get::<i64, _>(3)?);
            let partition = Partition::new(id, origin.into(), row.try_get(2)?, next.cast_unsigned(), true);
            partition.newest.store(row.try_get::<Option<i64>, _>(4)?.unwrap_or_default(), Ordering::Relaxed);
            Ok((id, Arc::new(partition)))
        };
        rows.iter().map(partition).collect()
    }

    async fn load_latest(
        &self,
        stream: i64,
        partitions: &HashMap<i64, Arc<Partition>>,
        follower: &dyn Follower,
    ) -> Result<(), StoreError> {
        let mut rows = sqlx::query("SELECT record, 0, time, key, data FROM stream_latest WHERE stream = ?")
            .bind(stream)
            .fetch(&self.store);
        while let Some(row) = rows.try_next().await? {
            // Only valid records are saved in this table.
            if let Some(publication) = record(&row, partitions)?.and_then(|record| record.publication().ok()) {
                follower.forward(publication);
            }
        }
        Ok(())
    }

    /// Replays the records written since the last checkpoint. Returns the mark of the newest record.
    async fn catch_up(
        &self,
        stream: i64,
        keeps_latest: bool,
        partitions: &HashMap<i64, Arc<Partition>>,
        follower: &dyn Follower,
    ) -> Result<Mark, StoreError> {
        let mut changes = Vec::new();
        let mut newest = Mark(self.queue().next_seq.cast_unsigned() - 1);
        let mut rows = sqlx::query(
            "SELECT record.id, record.seq, record.time, record.key, record.data
             FROM stream_partition AS partition CROSS JOIN stream_record AS record
             ON record.id >= (partition.id << ?1) + partition.saved AND record.id < (partition.id + 1) << ?1
             WHERE partition.stream = ?2",
        )
        .bind(OFFSET_BITS)
        .bind(stream)
        .fetch(&self.store);
        while let Some(row) = rows.try_next().await? {
            let Some(found) = record(&row, partitions)? else { continue };
            let id: i64 = row.try_get(0)?;
            let seq = found.mark.0.cast_signed();
            if let Some(partition) = partitions.get(&(id >> OFFSET_BITS)) {
                let mut order = partition.order();
                order.next_offset = order.next_offset.max(found.place.offset + 1);
            }
            newest = newest.max(found.mark);
            self.unsaved().note_record(id, seq, found.bytes());
            if keeps_latest && let Some(publication) = found.publication().ok().filter(changes_latest) {
                changes.push((found.mark, id, found.bytes(), publication));
            }
        }
        drop(rows);
        changes.sort_unstable_by_key(|(mark, ..)| *mark);
        for (_, id, bytes, publication) in changes {
            self.unsaved().note_latest(stream, id, bytes, &publication);
            follower.forward(publication);
        }
        let mut queue = self.queue();
        queue.next_seq = queue.next_seq.max(newest.0.cast_signed() + 1);
        Ok(newest)
    }
}

/// Parses a row of `id, seq, time, key, data`. Returns `None` if its partition no longer exists.
pub(super) fn record(row: &SqliteRow, partitions: &HashMap<i64, Arc<Partition>>) -> Result<Option<Record>, StoreError> {
    let id: i64 = row.try_get(0)?;
    let Some(partition) = partitions.get(&(id >> OFFSET_BITS)) else { return Ok(None) };
    record_of(row, partition).map(Some)
}

/// Parses a row of `id, seq, time, key, data` that belongs to `partition`.
pub(super) fn record_of(row: &SqliteRow, partition: &Partition) -> Result<Record, StoreError> {
    Ok(Record {
        place: partition.place(offset_of(row.try_get(0)?)),
        mark: Mark(row.try_get::<i64, _>(1)?.cast_unsigned()),
        time_ms: row.try_get(2)?,
        key_envelope: row.try_get::<Vec<u8>, _>(3)?.into(),
        data_envelope: row.try_get::<Vec<u8>, _>(4)?.into(),
    })
}
