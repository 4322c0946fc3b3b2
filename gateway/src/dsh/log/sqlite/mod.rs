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
//! partitions start. After a possible data loss, `first_offset` and each `next` are moved forward.
//!
//! # Invariants
//!
//! - A record gets its offset and its `seq` and is queued under its partition's lock, and the queue is committed in
//!   order. Offsets can have gaps, for example after a failed commit. A committed offset is never reused.
//! - A batch from `append_all` is committed atomically.
//! - Subscribers receive each partition's records in offset order, after the commit. But a best-effort record that
//!   changes no latest value is forwarded at once, unless an earlier record of its partition is held back.
//! - Only records below `saved` are deleted, so retention never loses a latest value or the next offset.
//!
//! # Durability
//!
//! A receipt resolves after its record's commit, which is as durable as `store.durability` specifies. A crash can lose
//! queued records, including those forwarded early. Latest values live in memory and are checkpointed after about 8 MiB
//! of records and before deletions (`maintenance.rs`). Startup loads the checkpoint and replays each partition from
//! `saved`. The key index is written in the background, and searches compute missing blocks from the log.

mod commits;
mod key_index;
mod loading;
mod reading;
#[cfg(test)]
mod tests;
mod unsaved;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use sqlx::SqlitePool;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use self::unsaved::Unsaved;
use super::envelope::{Entry, Said};
use super::record::{Envelopes, Mark, Place, Publication, Qos, Record};
use super::{Answer, Awaited, BatchError, Follower, Log, Placing, Query, Receipt, Refused, SearchResult};
use crate::base::clock::Clock;
use crate::base::fast_hash::FastHashMap;
use crate::base::telemetry::invalid_records;
use crate::engine::writer::{BackgroundJobError, Writer};
use crate::store::StoreError;

/// The number of low bits of a record id that hold the offset.
const OFFSET_BITS: u32 = 40;
/// Limit on the size of uncommitted records. When it is reached, appends wait before they get an offset (backpressure).
const ROOM_KIB: usize = 32 << 10;

/// The logs of all streams.
pub struct Logs(Arc<Shared>);

/// State shared by the logs of all streams.
struct Shared {
    store: SqlitePool,
    writer: Writer,
    clock: Clock,
    /// `dsh.record_bytes`
    record_bytes: usize,
    queue: Mutex<Queue>,
    /// Also woken when the queue becomes non-empty.
    awaited: Arc<Awaited>,
    room: Arc<Semaphore>,
    unsaved: Mutex<Unsaved>,
    next_partition: AtomicI64,
    /// The first offset of new partitions. It is above 0 after a data loss, which may have destroyed a whole partition.
    first_offset: u64,
    /// Held during a checkpoint.
    saving: tokio::sync::Mutex<()>,
    /// Held while deleting records, to keep the partitions' byte counts right, and while indexing, so that no index
    /// block outlives its records.
    deleting: tokio::sync::Mutex<()>,
    /// Whether the key index may have a block to add.
    has_new_records: AtomicBool,
}

struct Queue {
    next_seq: i64,
    records: Vec<Waiting>,
}

/// A record that is waiting for its commit.
struct Waiting {
    log: Arc<StreamLog>,
    partition: Arc<Partition>,
    offset: u64,
    seq: i64,
    time_ms: i64,
    envelopes: Envelopes,
    /// Forwarded after the commit. `None` if it was forwarded early or the record is invalid.
    publication: Option<Box<Publication>>,
    answer: Answer,
    /// Whether this record must be in the same commit as the previous one.
    joins_previous: bool,
    /// The last record of a batch holds the permit for all of them.
    _permit: Option<OwnedSemaphorePermit>,
}

/// The log of one stream.
struct StreamLog {
    shared: Arc<Shared>,
    /// The stream's row id.
    row: i64,
    keeps_latest: bool,
    is_closed: AtomicBool,
    partitions: RwLock<Partitions>,
    follower: Arc<dyn Follower>,
    /// All records up to this mark are committed and reflected in their partitions' `newest`.
    newest: watch::Sender<Mark>,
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
    order: Mutex<Order>,
}

struct Order {
    next_offset: u64,
    /// The number of publications held back until their commit. While it is above 0, no record may be forwarded early.
    held: usize,
}

/// A handle to the log of one stream.
#[derive(Clone)]
pub struct Handle(Arc<StreamLog>);

impl Log for Handle {
    fn append(&self, origin: &Arc<str>, partition: u32, record: Entry) -> Placing {
        self.0.append(origin, partition, record)
    }

    fn append_all<'a>(
        &'a self,
        origin: &'a Arc<str>,
        records: Vec<(u32, Entry)>,
    ) -> BoxFuture<'a, Result<Vec<Place>, BatchError>> {
        self.0.append_all(origin, records).boxed()
    }

    fn append_if<'a>(
        &'a self,
        origin: &'a Arc<str>,
        partition: u32,
        record: Entry,
        condition: &'a (dyn Fn() -> bool + Sync),
    ) -> BoxFuture<'a, Option<Receipt>> {
        async move {
            let mut room = self.0.shared.settle().await?;
            let own = room.split(1).filter(|_| condition())?;
            Some(self.0.enqueue(origin, partition, record, own))
        }
        .boxed()
    }

    fn read<'a>(&'a self, from: &'a Place, most: usize) -> BoxFuture<'a, Result<Vec<Record>, StoreError>> {
        self.0.read(from, most).boxed()
    }

    fn search<'a>(&'a self, query: Query<'a>, max: usize) -> BoxFuture<'a, Result<SearchResult, StoreError>> {
        self.0.search(query, max).boxed()
    }

    fn newest(&self) -> watch::Receiver<Mark> {
        self.0.newest.subscribe()
    }

    fn latest_of<'a>(&'a self, origin: &'a str) -> BoxFuture<'a, Result<Vec<Arc<str>>, BackgroundJobError>> {
        async move { self.0.shared.latest_of(self.0.row, &self.0.rows_of(origin)).await }.boxed()
    }

    fn purge<'a>(&'a self, origin: &'a str) -> BoxFuture<'a, Result<(), BackgroundJobError>> {
        async move { self.0.shared.purge(&self.0.rows_of(origin)).await }.boxed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.0.is_closed.store(true, Ordering::Release);
        self.0.shared.settle().map(drop).boxed()
    }
}

impl StreamLog {
    fn append(self: &Arc<Self>, origin: &Arc<str>, number: u32, entry: Entry) -> Placing {
        if let Err(refused) = self.check(&entry) {
            return ready(Receipt::refused(refused)).left_future();
        }
        let kib = queue_kib(&entry).min(ROOM_KIB) as u32;
        if let Ok(room) = self.shared.room.clone().try_acquire_many_owned(kib) {
            return ready(self.enqueue(origin, number, entry, room)).left_future();
        }
        let (log, origin) = (self.clone(), origin.clone());
        let enqueue = move |room| match room {
            Ok(room) => log.enqueue(&origin, number, entry, room),
            Err(_) => Receipt::refused(Refused::Deleted),
        };
        self.shared.room.clone().acquire_many_owned(kib).map(enqueue).boxed().right_future()
    }

    async fn append_all(
        self: &Arc<Self>,
        origin: &Arc<str>,
        records: Vec<(u32, Entry)>,
    ) -> Result<Vec<Place>, BatchError> {
        let (mut changes, mut positions) = (Vec::new(), Vec::new());
        for (position, (_, entry)) in records.iter().enumerate() {
            self.check_size(entry).map_err(|refused| BatchError { record: Some(position), refused })?;
            if let Some(change) = self.change_of_latest(entry) {
                changes.push(change);
                positions.push(position);
            }
        }
        if let Some(change) = self.follower.first_over_limit(&changes) {
            return Err(BatchError { record: Some(positions[change]), refused: Refused::LatestFull });
        }
        records.iter().for_each(|(_, entry)| count_fault(entry));
        let kib = records.iter().map(|(_, entry)| queue_kib(entry)).sum::<usize>().min(ROOM_KIB);
        let room = self.shared.room.clone().acquire_many_owned(kib as u32).await.map_err(|_| Refused::Deleted)?;
        let mut places = Vec::with_capacity(records.len());
        for receipt in self.enqueue_all(origin, records, room)? {
            places.push(receipt.await?);
        }
        Ok(places)
    }

    fn check(&self, entry: &Entry) -> Result<(), Refused> {
        self.check_size(entry)?;
        count_fault(entry);
        match self.change_of_latest(entry) {
            Some(change) if self.follower.first_over_limit(&[change]).is_some() => Err(Refused::LatestFull),
            _ => Ok(()),
        }
    }

    fn check_size(&self, entry: &Entry) -> Result<(), Refused> {
        let (bytes, limit) = (entry.envelopes.bytes(), self.shared.record_bytes);
        if bytes > limit { Err(Refused::TooLarge { bytes, limit }) } else { Ok(()) }
    }

    /// The key whose latest value a record sets or clears, and the length of the new payload.
    fn change_of_latest<'a>(&self, entry: &'a Entry) -> Option<(&'a str, Option<usize>)> {
        let Said { key, payload, retained, .. } = entry.said.as_ref().ok().filter(|_| self.keeps_latest)?;
        (*retained || payload.is_none()).then(|| (&**key, payload.as_ref().map(bytes::Bytes::len)))
    }

    /// Queues a batch contiguously. None of its records is forwarded before the commit.
    fn enqueue_all(
        self: &Arc<Self>,
        origin: &Arc<str>,
        records: Vec<(u32, Entry)>,
        room: OwnedSemaphorePermit,
    ) -> Result<Vec<Receipt>, Refused> {
        let mut partitions = BTreeMap::new();
        for (number, _) in &records {
            partitions.entry(*number).or_insert_with(|| self.partition(origin, *number));
        }
        // Lock the partitions in ascending order, so that two batches cannot deadlock.
        let mut orders: BTreeMap<_, _> = partitions.iter().map(|(number, one)| (*number, (one, one.order()))).collect();
        if self.is_closed.load(Ordering::Acquire) {
            return Err(Refused::Deleted);
        }
        let (count, time_ms, mut room) = (records.len(), self.shared.clock.now_ms(), Some(room));
        let mut receipts = Vec::with_capacity(count);
        let mut queue = self.shared.queue();
        for (position, (number, Entry { envelopes, said })) in records.into_iter().enumerate() {
            let (partition, order) = orders.get_mut(&number).expect("invariant: each partition was locked above");
            let (offset, seq) = (order.next_offset, queue.next_seq);
            let publication = said.ok().map(|said| self.publication(said, partition.place(offset), time_ms));
            order.next_offset += 1;
            order.held += usize::from(publication.is_some());
            queue.next_seq += 1;
            let (answer, receipt) = Receipt::new();
            receipts.push(receipt);
            queue.records.push(Waiting {
                log: self.clone(),
                partition: Arc::clone(partition),
                offset,
                seq,
                time_ms,
                envelopes,
                publication: publication.map(Box::new),
                answer,
                joins_previous: position > 0,
                _permit: room.take_if(|_| position + 1 == count),
            });
        }
        drop((queue, orders));
        self.shared.awaited.tell();
        Ok(receipts)
    }

    fn enqueue(self: &Arc<Self>, origin: &Arc<str>, number: u32, entry: Entry, room: OwnedSemaphorePermit) -> Receipt {
        let (shared, Entry { envelopes, said }) = (&self.shared, entry);
        let (answer, mut receipt) = Receipt::new();
        let partition = self.partition(origin, number);
        let mut order = partition.order();
        // `close` waits for every permit, so a record that passes this check is committed before `close` returns.
        if self.is_closed.load(Ordering::Acquire) {
            return Receipt::refused(Refused::Deleted);
        }
        let offset = order.next_offset;
        order.next_offset += 1;
        let time_ms = shared.clock.now_ms();
        let mut publication = said.ok().map(|said| self.publication(said, partition.place(offset), time_ms));
        let early = publication.take_if(|publication| order.held == 0 && may_be_lost(publication));
        let is_forwarded = early.is_some();
        match early {
            Some(early) => self.follower.forward(early),
            None => order.held += usize::from(publication.is_some()),
        }
        let mut queue = shared.queue();
        let seq = queue.next_seq;
        queue.next_seq += 1;
        queue.records.push(Waiting {
            log: self.clone(),
            partition: partition.clone(),
            offset,
            seq,
            time_ms,
            envelopes,
            publication: publication.map(Box::new),
            answer,
            joins_previous: false,
            _permit: Some(room),
        });
        let (is_first, is_full) = (queue.records.len() == 1, queue.records.len() >= commits::RECORDS);
        drop((queue, order));
        if !is_forwarded || is_full {
            shared.awaited.tell();
        } else {
            receipt.awaited = Some(shared.awaited.clone());
            if is_first {
                shared.awaited.told.notify_one();
            }
        }
        receipt
    }

    fn publication(&self, said: Said, place: Place, time_ms: i64) -> Publication {
        let publication = said.at(place, time_ms);
        let retained = publication.retained && self.keeps_latest;
        Publication { retained, ..publication }
    }

    /// Returns a partition, creating it on first use.
    fn partition(&self, origin: &Arc<str>, number: u32) -> Arc<Partition> {
        let key = (origin.clone(), number);
        if let Some(partition) = self.partitions.read().unwrap_or_else(PoisonError::into_inner).get(&key) {
            return partition.clone();
        }
        let mut partitions = self.partitions.write().unwrap_or_else(PoisonError::into_inner);
        let made = partitions.entry(key).or_insert_with(|| {
            let row = self.shared.next_partition.fetch_add(1, Ordering::Relaxed);
            Arc::new(Partition::new(row, origin.clone(), number, self.shared.first_offset, false))
        });
        made.clone()
    }

    /// Returns the row ids of an origin's partitions.
    fn rows_of(&self, origin: &str) -> Vec<i64> {
        let partitions = self.partitions();
        partitions.iter().filter(|partition| *partition.origin == *origin).map(|partition| partition.row).collect()
    }

    fn partitions(&self) -> Vec<Arc<Partition>> {
        self.partitions.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }
}

/// The number of permits that a record takes from [`QUEUE_CAPACITY_KIB`].
fn queue_kib(entry: &Entry) -> usize {
    entry.envelopes.bytes() / 1024 + 1
}

fn count_fault(entry: &Entry) {
    if let Err(fault) = &entry.said {
        invalid_records(fault.reason()).increment(1);
    }
}

/// Whether subscribers may receive the publication before it is committed.
fn may_be_lost(publication: &Publication) -> bool {
    publication.qos == Qos::BestEffort && !changes_latest(publication)
}

fn changes_latest(publication: &Publication) -> bool {
    publication.retained || publication.payload.is_none()
}

impl Partition {
    fn new(row: i64, origin: Arc<str>, number: u32, next_offset: u64, is_stored: bool) -> Self {
        let order = Mutex::new(Order { next_offset, held: 0 });
        Self { row, origin, number, is_stored: is_stored.into(), newest: 0.into(), order }
    }

    fn order(&self) -> MutexGuard<'_, Order> {
        self.order.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn place(&self, offset: u64) -> Place {
        Place { origin: self.origin.clone(), partition: self.number, offset }
    }

    /// The exclusive upper bound of this partition's record ids.
    fn end(&self) -> i64 {
        record_id(self.row + 1, 0)
    }

    /// The id of the record at `offset`. Readers can pass any offset, so it is clamped to stay out of other partitions.
    fn id(&self, offset: u64) -> i64 {
        if offset >> OFFSET_BITS == 0 { record_id(self.row, offset) } else { self.end() }
    }
}

/// Combines a partition's row id and an offset into a record id.
fn record_id(partition: i64, offset: u64) -> i64 {
    partition << OFFSET_BITS | offset.cast_signed()
}

fn offset_of(id: i64) -> u64 {
    id.cast_unsigned() & ((1 << OFFSET_BITS) - 1)
}

impl Shared {
    /// Waits until all earlier appends have been committed or have failed. New appends wait until the result is
    /// dropped.
    async fn settle(&self) -> Option<OwnedSemaphorePermit> {
        self.awaited.tell();
        // Queued records hold permits until their commit ends.
        self.room.clone().acquire_many_owned(ROOM_KIB as u32).await.ok()
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn unsaved(&self) -> MutexGuard<'_, Unsaved> {
        self.unsaved.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
