//! The stream log, stored in the gateway's SQLite database.
//!
//! ```text
//! append ─▶ queue ─▶ group commit ─▶ Writer ─▶ latest values, subscribers, receipts
//! ```
//!
//! # Stored format
//!
//! | table | one row per | contents |
//! |---|---|---|
//! | `stream` | stream | settings; a NULL `name` marks a deleted stream whose rows are still being removed |
//! | `stream_partition` | stream, origin and number | `next`: lowest assignable offset; `saved`: checkpoint offset |
//! | `stream_record` | record | `id = partition row << 40 \| offset`, `seq`, arrival time, key and data envelopes |
//! | `stream_latest` | stream and topic | a copy of the topic's latest value, as of a checkpoint |
//! | `stream_key_index` | block of up to 1,024 ids | an 8-byte key signature per id (see `key_index.rs`) |
//!
//! A partition is a contiguous range of ids, so reading by offset needs no index. `seq` (a [`LogMark`]) orders records
//! across partitions. In `meta`, `record_seq` is a lower bound for the next `seq`, and `first_offset` is where new
//! partitions start. After a possible data loss, `first_offset` and each `next` are moved forward. Streams that are
//! backed by Kafka have further tables (see `replication`).
//!
//! # Invariants
//!
//! - A record gets its offset and its `seq` and is queued under its partition's lock, and the queue is committed in
//!   order. Offsets can have gaps, for example after a failed commit. A committed offset is never reused.
//! - A batch from `append_all` is committed atomically.
//! - Subscribers receive each partition's records in offset order, after the commit. But a best-effort record that
//!   changes no latest value is forwarded at once, unless its partition has a record still to be forwarded.
//! - Only records below `saved` are deleted, so retention never loses a latest value or the next offset.
//!
//! # Durability
//!
//! A receipt resolves after its record's commit, which is as durable as `store.durability` specifies. A crash can lose
//! queued records, including those forwarded early. Latest values live in memory and are checkpointed after about 8 MiB
//! of records and before deletions (`maintenance.rs`). Startup loads the checkpoint and replays each partition from
//! `saved`. The key index is written in the background, and searches compute missing blocks from the log.

mod checkpoint;
mod group_commit;
mod key_index;
mod maintenance;
mod reading;
pub(crate) mod replication;
mod startup;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use parking_lot::{Mutex, MutexGuard, RwLock};
use sqlx::SqlitePool;
use tidegate_base::clock::Clock;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_engine::writer::{BackgroundJobError, Writer};
use tidegate_store::{Statement, StoreError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use self::checkpoint::PendingCheckpoint;
use self::replication::{Replication, ReplicationOptions};
use super::envelope::{DecodedRecord, RecordEntry};
use super::record::{Envelopes, LogMark, LogRecord, Qos, RecordLocation, StreamPublication};
use super::{
    AppendReceipt, BatchAppendError, CommitSignal, PendingAppend, PublicationSink, ReceiptSender, RecordAppendError,
    RecordLog, SearchQuery, SearchResult,
};
use crate::metrics;

/// The number of low bits of a record id that hold the offset.
const OFFSET_BITS: u32 = 40;
/// Limit on the size of uncommitted records. When it is reached, appends wait before they get an offset (backpressure).
const QUEUE_CAPACITY_KIB: usize = 32 << 10;

/// The logs of all streams.
pub struct SqliteLogs(Arc<SharedLogState>);

/// State shared by the logs of all streams.
struct SharedLogState {
    store: SqlitePool,
    writer: Writer,
    clock: Clock,
    /// `dsh.record_bytes`
    max_record_bytes: usize,
    /// Set if the streams are backed by Kafka.
    replication: Option<ReplicationOptions>,
    queue: Mutex<CommitQueue>,
    /// Also woken when the queue becomes non-empty.
    commit_signal: Arc<CommitSignal>,
    queue_capacity: Arc<Semaphore>,
    pending_checkpoint: Mutex<PendingCheckpoint>,
    next_partition_row: AtomicI64,
    /// The first offset of new partitions. It is above 0 after a data loss, which may have destroyed a whole partition.
    first_offset: u64,
    /// Held during a checkpoint.
    checkpoint_lock: tokio::sync::Mutex<()>,
    /// Held while deleting records, to keep the partitions' byte counts right, and while indexing, so that no index
    /// block outlives its records.
    delete_lock: tokio::sync::Mutex<()>,
    /// Whether the key index may have a block to add.
    has_new_records: AtomicBool,
}

struct CommitQueue {
    next_seq: i64,
    records: Vec<QueuedRecord>,
}

impl CommitQueue {
    /// Gives a record its partition's next offset and the next `seq`, and queues it as a local record on its own. The
    /// caller sets the fields in which its record differs from that.
    fn push(
        &mut self,
        log: &Arc<StreamLog>,
        partition: &Arc<Partition>,
        order: &mut PartitionOrder,
        time_ms: i64,
        envelopes: Envelopes,
        publication: Option<StreamPublication>,
    ) -> (&mut QueuedRecord, AppendReceipt) {
        let (offset, seq) = (order.next_offset, self.next_seq);
        order.next_offset += 1;
        order.awaiting_commit += usize::from(publication.is_some());
        self.next_seq += 1;
        let (reply, receipt) = AppendReceipt::new();
        let record = QueuedRecord {
            log: log.clone(),
            partition: partition.clone(),
            offset,
            seq,
            time_ms,
            envelopes,
            publication: publication.map(Box::new),
            source: RecordSource::Local,
            is_superseded: false,
            statement: None,
            reply,
            joins_previous: false,
            permit: None,
        };
        (self.records.push_mut(record), receipt)
    }
}

/// A record that is waiting for its commit.
struct QueuedRecord {
    log: Arc<StreamLog>,
    partition: Arc<Partition>,
    offset: u64,
    seq: i64,
    time_ms: i64,
    envelopes: Envelopes,
    /// Forwarded after the commit. `None` if it was forwarded early or the record is invalid.
    publication: Option<Box<StreamPublication>>,
    source: RecordSource,
    /// Whether the record must leave the latest value as it is, although it asks for a change.
    is_superseded: bool,
    /// Executed in the record's commit.
    statement: Option<Box<Statement>>,
    reply: ReceiptSender,
    /// Whether this record must be in the same commit as the previous one.
    joins_previous: bool,
    /// The last record of a batch holds the permit for all of them.
    permit: Option<OwnedSemaphorePermit>,
}

#[derive(Clone, Copy)]
enum RecordSource {
    /// Written at this gateway.
    Local,
    /// Read from Kafka. The fields are those of [`replication::ImportedRecord`].
    Imported { echoed_seq: i64, is_backfill: bool },
}

/// The log of one stream.
struct StreamLog {
    shared: Arc<SharedLogState>,
    /// The stream's row id.
    row: i64,
    keeps_latest: bool,
    is_closed: AtomicBool,
    partitions: RwLock<Partitions>,
    sink: Arc<dyn PublicationSink>,
    /// All records up to this mark are committed and reflected in their partitions' `newest`.
    newest: watch::Sender<LogMark>,
    replication: Option<Arc<Replication>>,
}

/// By origin and number.
type Partitions = FastHashMap<(Arc<str>, u32), Arc<Partition>>;

struct Partition {
    row: i64,
    origin: Arc<str>,
    number: u32,
    /// Whether the partition's row has been committed.
    is_stored: AtomicBool,
    /// The mark of the partition's last committed record.
    newest: AtomicI64,
    order: Mutex<PartitionOrder>,
}

struct PartitionOrder {
    next_offset: u64,
    /// The number of publications that are waiting for their commit. While it is above 0, no record may be forwarded
    /// early.
    awaiting_commit: usize,
}

/// A handle to the log of one stream.
#[derive(Clone)]
pub(crate) struct SqliteLog(Arc<StreamLog>);

impl RecordLog for SqliteLog {
    fn append(&self, origin: &Arc<str>, partition: u32, record: RecordEntry) -> PendingAppend {
        self.0.append(origin, partition, record)
    }

    fn append_all<'a>(
        &'a self,
        origin: &'a Arc<str>,
        records: Vec<(u32, RecordEntry)>,
    ) -> BoxFuture<'a, Result<Vec<RecordLocation>, BatchAppendError>> {
        self.0.append_all(origin, records).boxed()
    }

    fn append_if<'a>(
        &'a self,
        origin: &'a Arc<str>,
        partition: u32,
        record: RecordEntry,
        condition: &'a (dyn Fn() -> bool + Sync),
    ) -> BoxFuture<'a, Option<AppendReceipt>> {
        async move {
            let mut permit = self.0.shared.flush().await?;
            let record_permit = permit.split(1).filter(|_| condition())?;
            Some(self.0.enqueue(origin, partition, record, record_permit))
        }
        .boxed()
    }

    fn read<'a>(&'a self, from: &'a RecordLocation, max: usize) -> BoxFuture<'a, Result<Vec<LogRecord>, StoreError>> {
        self.0.read(from, max).boxed()
    }

    fn search<'a>(&'a self, query: SearchQuery<'a>, max: usize) -> BoxFuture<'a, Result<SearchResult, StoreError>> {
        self.0.search(query, max).boxed()
    }

    fn watch_newest(&self) -> watch::Receiver<LogMark> {
        self.0.newest.subscribe()
    }

    fn latest_keys_from<'a>(&'a self, origin: &'a str) -> BoxFuture<'a, Result<Vec<Arc<str>>, BackgroundJobError>> {
        async move { self.0.shared.topics_with_latest_value_in(self.0.row, &self.0.partition_rows(origin)).await }
            .boxed()
    }

    fn purge<'a>(&'a self, origin: &'a str) -> BoxFuture<'a, Result<(), BackgroundJobError>> {
        async move { self.0.shared.purge(&self.0.partition_rows(origin)).await }.boxed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.0.is_closed.store(true, Ordering::Release);
        async move {
            self.0.shared.flush().await;
            if let Some(replication) = &self.0.replication {
                replication.spool.close();
            }
        }
        .boxed()
    }
}

impl StreamLog {
    fn append(self: &Arc<Self>, origin: &Arc<str>, number: u32, entry: RecordEntry) -> PendingAppend {
        if let Err(error) = self.check(origin, &entry) {
            return ready(AppendReceipt::failure(error)).left_future();
        }
        let kib = queue_kib(&entry).min(QUEUE_CAPACITY_KIB) as u32;
        if !self.replication.as_ref().is_some_and(|replication| replication.spool.is_full())
            && let Ok(permit) = self.shared.queue_capacity.clone().try_acquire_many_owned(kib)
        {
            return ready(self.enqueue(origin, number, entry, permit)).left_future();
        }
        let (log, origin) = (self.clone(), origin.clone());
        let enqueue = async move {
            log.wait_for_spool().await?;
            let permit = log.shared.reserve(kib as usize).await?;
            Ok(log.enqueue(&origin, number, entry, permit))
        };
        enqueue.map(|receipt| receipt.unwrap_or_else(AppendReceipt::failure)).boxed().right_future()
    }

    /// Applies backpressure while Kafka is too far behind.
    async fn wait_for_spool(&self) -> Result<(), RecordAppendError> {
        match &self.replication {
            Some(replication) => replication.spool.wait_for_capacity().await,
            None => Ok(()),
        }
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    async fn append_all(
        self: &Arc<Self>,
        origin: &Arc<str>,
        records: Vec<(u32, RecordEntry)>,
    ) -> Result<Vec<RecordLocation>, BatchAppendError> {
        let (mut changes, mut positions) = (Vec::new(), Vec::new());
        for (position, (_, entry)) in records.iter().enumerate() {
            self.check_size(origin, entry).map_err(|error| BatchAppendError { record: Some(position), error })?;
            if let Some(change) = self.latest_value_change(entry) {
                changes.push(change);
                positions.push(position);
            }
        }
        if let Some(&change) = self.sink.over_limit(&changes).first() {
            return Err(BatchAppendError { record: Some(positions[change]), error: RecordAppendError::LatestFull });
        }
        records.iter().for_each(|(_, entry)| count_fault(entry));
        self.wait_for_spool().await?;
        let permit = self.shared.reserve(records.iter().map(|(_, entry)| queue_kib(entry)).sum()).await?;
        let mut locations = Vec::with_capacity(records.len());
        for receipt in self.enqueue_all(origin, records, permit)? {
            locations.push(receipt.await?);
        }
        Ok(locations)
    }

    fn check(&self, origin: &str, entry: &RecordEntry) -> Result<(), RecordAppendError> {
        self.check_size(origin, entry)?;
        count_fault(entry);
        match self.latest_value_change(entry) {
            Some(change) if !self.sink.over_limit(&[change]).is_empty() => Err(RecordAppendError::LatestFull),
            _ => Ok(()),
        }
    }

    fn check_size(&self, origin: &str, entry: &RecordEntry) -> Result<(), RecordAppendError> {
        let (bytes, limit) = (entry.envelopes.bytes(), self.shared.max_record_bytes);
        if bytes > limit {
            return Err(RecordAppendError::TooLarge { bytes, limit });
        }
        self.replication.as_ref().map_or(Ok(()), |replication| replication.spool.check_size(origin, bytes))
    }

    /// The key whose latest value a record sets or clears, and the length of the new payload.
    fn latest_value_change<'a>(&self, entry: &'a RecordEntry) -> Option<(&'a str, Option<usize>)> {
        let DecodedRecord { key, payload, retained, .. } = entry.decoded.as_ref().ok().filter(|_| self.keeps_latest)?;
        (*retained || payload.is_none()).then(|| (&**key, payload.as_ref().map(bytes::Bytes::len)))
    }

    /// Queues a batch contiguously. None of its records is forwarded before the commit.
    fn enqueue_all(
        self: &Arc<Self>,
        origin: &Arc<str>,
        records: Vec<(u32, RecordEntry)>,
        permit: OwnedSemaphorePermit,
    ) -> Result<Vec<AppendReceipt>, RecordAppendError> {
        let mut partitions = BTreeMap::new();
        for (number, _) in &records {
            partitions.entry(*number).or_insert_with(|| self.partition(origin, *number));
        }
        // Lock the partitions in ascending order, so that two batches cannot deadlock.
        let mut orders: BTreeMap<_, _> =
            partitions.iter().map(|(number, partition)| (*number, (partition, partition.order()))).collect();
        if self.is_closed() {
            return Err(RecordAppendError::Deleted);
        }
        let count = records.len();
        let time_ms = self.shared.clock.now_ms();
        let mut permit = Some(permit);
        let mut receipts = Vec::with_capacity(count);
        let mut queue = self.shared.queue();
        for (position, (number, RecordEntry { envelopes, decoded })) in records.into_iter().enumerate() {
            let (partition, order) = orders.get_mut(&number).expect("invariant: each partition was locked above");
            let location = partition.location(order.next_offset);
            let publication = decoded.ok().map(|decoded| self.publication(decoded, location, time_ms));
            let (queued, receipt) = queue.push(self, partition, order, time_ms, envelopes, publication);
            queued.joins_previous = position > 0;
            queued.permit = permit.take_if(|_| position + 1 == count);
            receipts.push(receipt);
        }
        drop((queue, orders));
        self.shared.commit_signal.request();
        Ok(receipts)
    }

    fn enqueue(
        self: &Arc<Self>,
        origin: &Arc<str>,
        number: u32,
        entry: RecordEntry,
        permit: OwnedSemaphorePermit,
    ) -> AppendReceipt {
        let (shared, RecordEntry { envelopes, decoded }) = (&self.shared, entry);
        let partition = self.partition(origin, number);
        let mut order = partition.order();
        // `close` waits for every permit, so a record that passes this check is committed before `close` returns.
        if self.is_closed() {
            return AppendReceipt::failure(RecordAppendError::Deleted);
        }
        let offset = order.next_offset;
        let time_ms = shared.clock.now_ms();
        let mut publication =
            decoded.ok().map(|decoded| self.publication(decoded, partition.location(offset), time_ms));
        let early = publication.take_if(|publication| order.awaiting_commit == 0 && can_forward_early(publication));
        let is_forwarded = early.is_some();
        if let Some(early) = early {
            self.sink.forward(early);
        }
        let mut queue = shared.queue();
        let (queued, mut receipt) = queue.push(self, &partition, &mut order, time_ms, envelopes, publication);
        queued.permit = Some(permit);
        let (is_first, is_full) = (queue.records.len() == 1, queue.records.len() >= group_commit::MAX_COMMIT_RECORDS);
        drop((queue, order));
        if !is_forwarded || is_full {
            shared.commit_signal.request();
        } else {
            receipt.commit_signal = Some(shared.commit_signal.clone());
            if is_first {
                shared.commit_signal.wakeup.notify_one();
            }
        }
        receipt
    }

    fn publication(&self, decoded: DecodedRecord, location: RecordLocation, time_ms: i64) -> StreamPublication {
        let publication = decoded.into_publication(location, time_ms);
        let retained = publication.retained && self.keeps_latest;
        StreamPublication { retained, ..publication }
    }

    /// Returns a partition, creating it on first use.
    fn partition(&self, origin: &Arc<str>, number: u32) -> Arc<Partition> {
        let key = (origin.clone(), number);
        if let Some(partition) = self.partitions.read().get(&key) {
            return partition.clone();
        }
        let mut partitions = self.partitions.write();
        let partition = partitions.entry(key).or_insert_with(|| {
            let row = self.shared.next_partition_row.fetch_add(1, Ordering::Relaxed);
            Arc::new(Partition::new(row, origin.clone(), number, self.shared.first_offset, false))
        });
        partition.clone()
    }

    /// Returns the row ids of an origin's partitions.
    fn partition_rows(&self, origin: &str) -> Vec<i64> {
        let partitions = self.partitions();
        partitions.iter().filter(|partition| *partition.origin == *origin).map(|partition| partition.row).collect()
    }

    fn partitions(&self) -> Vec<Arc<Partition>> {
        self.partitions.read().values().cloned().collect()
    }
}

/// The number of permits that a record takes from [`QUEUE_CAPACITY_KIB`].
fn queue_kib(entry: &RecordEntry) -> usize {
    entry.envelopes.bytes() / 1024 + 1
}

fn count_fault(entry: &RecordEntry) {
    if let Err(fault) = &entry.decoded {
        metrics::STREAM_RECORDS_INVALID.of(fault.reason()).increment(1);
    }
}

/// Whether subscribers may receive the publication before it is committed.
fn can_forward_early(publication: &StreamPublication) -> bool {
    publication.qos == Qos::BestEffort && !changes_latest(publication)
}

fn changes_latest(publication: &StreamPublication) -> bool {
    publication.retained || publication.payload.is_none()
}

impl Partition {
    fn new(row: i64, origin: Arc<str>, number: u32, next_offset: u64, is_stored: bool) -> Self {
        let order = Mutex::new(PartitionOrder { next_offset, awaiting_commit: 0 });
        Self { row, origin, number, is_stored: is_stored.into(), newest: 0.into(), order }
    }

    fn order(&self) -> MutexGuard<'_, PartitionOrder> {
        self.order.lock()
    }

    fn location(&self, offset: u64) -> RecordLocation {
        RecordLocation { origin: self.origin.clone(), partition: self.number, offset }
    }

    /// The exclusive upper bound of this partition's record ids.
    fn end_id(&self) -> i64 {
        record_id(self.row + 1, 0)
    }

    /// The id of the record at `offset`. Readers can pass any offset, so it is clamped to stay out of other partitions.
    fn id(&self, offset: u64) -> i64 {
        if offset >> OFFSET_BITS == 0 { record_id(self.row, offset) } else { self.end_id() }
    }
}

/// Combines a partition's row id and an offset into a record id.
fn record_id(partition: i64, offset: u64) -> i64 {
    partition << OFFSET_BITS | offset.cast_signed()
}

fn offset_of(id: i64) -> u64 {
    id.cast_unsigned() & ((1 << OFFSET_BITS) - 1)
}

impl SharedLogState {
    /// Waits until all earlier appends have been committed or have failed. New appends wait until the result is
    /// dropped.
    async fn flush(&self) -> Option<OwnedSemaphorePermit> {
        self.commit_signal.request();
        // Queued records hold permits until their commit ends.
        self.queue_capacity.clone().acquire_many_owned(QUEUE_CAPACITY_KIB as u32).await.ok()
    }

    /// Waits until the queue has capacity for records that take `kib` permits.
    async fn reserve(&self, kib: usize) -> Result<OwnedSemaphorePermit, RecordAppendError> {
        let permit = self.queue_capacity.clone().acquire_many_owned(kib.min(QUEUE_CAPACITY_KIB) as u32);
        permit.await.map_err(|_| RecordAppendError::Deleted)
    }

    /// Takes `count` sequence numbers that no record will get, and returns the first.
    fn reserve_seqs(&self, count: i64) -> i64 {
        let mut queue = self.queue();
        queue.next_seq += count;
        queue.next_seq - count
    }

    fn queue(&self) -> MutexGuard<'_, CommitQueue> {
        self.queue.lock()
    }

    fn pending_checkpoint(&self) -> MutexGuard<'_, PendingCheckpoint> {
        self.pending_checkpoint.lock()
    }
}
