//! The spool: copies of local records that Kafka may not have yet, and the backpressure when it is full.
//!
//! Copies cost a second write, but keep retention independent of Kafka: the log also holds imported records, which
//! would otherwise pile up behind a local record that Kafka does not accept.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use parking_lot::{Mutex, RwLock};
use prost::Message;
use sqlx::SqlitePool;
use tidegate_store::{Statement, StoreError, Value};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::{PartitionId, ReplicationOptions, partition_values};
use crate::log::sqlite::{QueuedRecord, RecordSource};
use crate::log::{Envelopes, ReceiptSender, RecordAppendError, RecordLocation};

/// Identifies a gateway's record in Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordId {
    /// The run that wrote the record.
    pub(crate) run: u64,
    /// Ascends within a run and a partition.
    pub(crate) seq: i64,
}

/// A local record that is to be sent to Kafka.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SpooledRecord {
    /// See [`RecordId::run`].
    #[prost(fixed64, tag = "1")]
    pub(crate) run: u64,
    /// See [`RecordId::seq`].
    #[prost(int64, tag = "2")]
    pub(crate) seq: i64,
    /// Milliseconds since the epoch.
    #[prost(int64, tag = "3")]
    pub(crate) time_ms: i64,
    /// An encoded `KeyEnvelope`.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) key: Bytes,
    /// An encoded `DataEnvelope`.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) data: Bytes,
}

impl SpooledRecord {
    pub(super) fn envelopes(&self) -> Envelopes {
        Envelopes { key: self.key.clone(), data: self.data.clone() }
    }
}

#[derive(Message)]
struct SpoolRow {
    #[prost(message, repeated, tag = "1")]
    records: Vec<SpooledRecord>,
}

/// A damaged row is skipped, because it would otherwise block its partition forever.
pub(super) fn decode_row(row: Vec<u8>) -> Vec<SpooledRecord> {
    let row = SpoolRow::decode(Bytes::from(row));
    row.inspect_err(|error| tracing::error!(%error, "skipped damaged records in the Kafka spool"))
        .unwrap_or_default()
        .records
}

/// Returns the statement that spools records of one partition, and the size of the row.
pub(super) fn insert_row(stream: i64, partition: &PartitionId, records: Vec<SpooledRecord>) -> (Statement, usize) {
    let last_seq = records.last().map_or(0, |last| last.seq);
    let row = SpoolRow { records }.encode_to_vec();
    let (bytes, mut values) = (row.len(), partition_values(stream, partition, Value::Int(last_seq)));
    values.push(Value::Blob(row.into()));
    let sql = "INSERT INTO kafka_spool(stream, origin, number, seq, records) VALUES (?, ?, ?, ?, ?)";
    (Statement { sql, values }, bytes)
}

/// The spool of one stream.
pub(in crate::log::sqlite) struct Spool {
    stream: i64,
    options: ReplicationOptions,
    /// The size of the committed rows.
    bytes: watch::Sender<usize>,
    partitions: RwLock<BTreeMap<PartitionId, Arc<PartitionSpool>>>,
    pub(super) origin_added: Notify,
    /// The largest record that each origin's Kafka topic accepts, where that is known.
    max_record_bytes: RwLock<HashMap<Arc<str>, usize>>,
    has_size_refusal: AtomicBool,
}

/// The spool of one partition.
#[derive(Default)]
pub(crate) struct PartitionSpool {
    /// The `seq` of the last committed record.
    newest_seq: watch::Sender<i64>,
    /// The number of records that have not been passed to [`Self::settle`].
    unsettled: AtomicU64,
    /// Oldest first. Only used if receipts wait for the cluster.
    receipts: Mutex<VecDeque<WaitingReceipt>>,
}

struct WaitingReceipt {
    seq: i64,
    deadline: Instant,
    location: RecordLocation,
    reply: ReceiptSender,
}

impl PartitionSpool {
    /// Watches the `seq` of the newest spooled record.
    pub(crate) fn watch_newest(&self) -> watch::Receiver<i64> {
        self.newest_seq.subscribe()
    }

    /// Reports the outcome of the next `count` records, the last of which has `last_seq`.
    pub(crate) fn settle(&self, count: usize, last_seq: i64, outcome: &Result<(), RecordAppendError>) {
        self.unsettled.fetch_sub(count as u64, Ordering::Relaxed);
        let mut receipts = self.receipts.lock();
        while let Some(receipt) = receipts.pop_front_if(|receipt| receipt.seq <= last_seq) {
            let _ = receipt.reply.send(outcome.clone().map(|()| receipt.location));
        }
    }

    /// Counts a record and then makes it visible to the sender, so that it cannot be settled before it is counted.
    fn push(&self, seq: i64) {
        self.unsettled.fetch_add(1, Ordering::Relaxed);
        self.newest_seq.send_replace(seq);
    }
}

impl Spool {
    /// Calls `visit` with each spooled record, oldest first.
    pub(super) async fn load(
        store: &SqlitePool,
        stream: i64,
        options: ReplicationOptions,
        mut visit: impl FnMut(&PartitionId, &SpooledRecord),
    ) -> Result<Self, StoreError> {
        let spool = Self {
            stream,
            options,
            bytes: watch::Sender::default(),
            partitions: RwLock::default(),
            origin_added: Notify::new(),
            max_record_bytes: RwLock::default(),
            has_size_refusal: false.into(),
        };
        let sql = "SELECT origin, number, records FROM kafka_spool WHERE stream = ? ORDER BY origin, number, seq";
        let mut rows = sqlx::query_as::<_, (String, u32, Vec<u8>)>(sql).bind(stream).fetch(store);
        while let Some((origin, number, row)) = rows.try_next().await? {
            spool.grow(row.len());
            let id = (origin.into(), number);
            let partition = spool.partition(&id);
            for record in decode_row(row) {
                visit(&id, &record);
                partition.push(record.seq);
            }
        }
        Ok(spool)
    }

    pub(super) fn partition(&self, id: &PartitionId) -> Arc<PartitionSpool> {
        if let Some(partition) = self.partitions.read().get(id) {
            return partition.clone();
        }
        self.partitions.write().entry(id.clone()).or_default().clone()
    }

    pub(super) fn origins(&self) -> Vec<Arc<str>> {
        let partitions = self.partitions.read();
        let written = partitions.iter().filter(|(_, partition)| *partition.newest_seq.borrow() > 0);
        let mut origins: Vec<_> = written.map(|((origin, _), _)| origin.clone()).collect();
        origins.dedup();
        origins
    }

    pub(super) fn usage(&self) -> (u64, usize) {
        let records = self.partitions.read().values().map(|spool| spool.unsettled.load(Ordering::Relaxed)).sum();
        (records, *self.bytes.borrow())
    }

    pub(super) fn is_half_full(&self) -> bool {
        *self.bytes.borrow() >= self.options.max_spool_bytes / 2
    }

    pub(in crate::log::sqlite) fn is_full(&self) -> bool {
        *self.bytes.borrow() >= self.options.max_spool_bytes
    }

    /// Waits until the spool is below its limit. The limit is soft: the records that are queued for a commit add to it.
    pub(in crate::log::sqlite) async fn wait_for_capacity(&self) -> Result<(), RecordAppendError> {
        let mut bytes = self.bytes.subscribe();
        let has_capacity = bytes.wait_for(|bytes| *bytes < self.options.max_spool_bytes);
        timeout(self.options.timeout, has_capacity).await.map(drop).map_err(|_| RecordAppendError::SpoolFull)
    }

    pub(in crate::log::sqlite) fn grow(&self, added_bytes: usize) {
        self.bytes.send_modify(|bytes| *bytes += added_bytes);
    }

    pub(super) fn release(&self, freed_bytes: usize) {
        self.bytes.send_modify(|bytes| *bytes = bytes.saturating_sub(freed_bytes));
    }

    pub(super) fn set_max_record_bytes(&self, origin: &Arc<str>, max_bytes: usize) {
        self.max_record_bytes.write().insert(origin.clone(), max_bytes);
    }

    pub(super) fn note_size_refusal(&self) {
        self.has_size_refusal.store(true, Ordering::Relaxed);
    }

    pub(super) fn take_size_refusal(&self) -> bool {
        self.has_size_refusal.swap(false, Ordering::Relaxed)
    }

    /// Refuses a record that Kafka would refuse, while the publisher can still get an error.
    pub(in crate::log::sqlite) fn check_size(&self, origin: &str, bytes: usize) -> Result<(), RecordAppendError> {
        if self.max_record_bytes.read().get(origin).is_some_and(|limit| bytes > *limit) {
            self.note_size_refusal();
            return Err(RecordAppendError::TooLargeForKafka { bytes });
        }
        Ok(())
    }

    /// Adds a row for the local records of each partition. Returns the size of the rows.
    pub(super) fn add_rows(&self, run: u64, records: &[QueuedRecord], statements: &mut Vec<Statement>) -> usize {
        let mut by_partition = BTreeMap::new();
        for record in records.iter().filter(|record| matches!(record.source, RecordSource::Local)) {
            let QueuedRecord { partition, seq, time_ms, envelopes, .. } = record;
            let (_, spooled) = by_partition.entry(partition.row).or_insert_with(|| (partition, Vec::new()));
            let Envelopes { key, data } = envelopes.clone();
            spooled.push(SpooledRecord { run, seq: *seq, time_ms: *time_ms, key, data });
        }
        let rows = by_partition.into_values().map(|(partition, records)| {
            let (statement, bytes) = insert_row(self.stream, &(partition.origin.clone(), partition.number), records);
            statements.push(statement);
            bytes
        });
        rows.sum()
    }

    /// Hands a committed local record to the sender. Its receipt resolves now, or when Kafka has the record.
    pub(in crate::log::sqlite) fn enqueue(&self, location: RecordLocation, seq: i64, reply: ReceiptSender) {
        let partition = self.partition(&(location.origin.clone(), location.partition));
        let is_first = *partition.newest_seq.borrow() == 0;
        if self.options.waits_for_cluster && !reply.is_closed() {
            let deadline = Instant::now() + self.options.timeout;
            partition.receipts.lock().push_back(WaitingReceipt { seq, deadline, location, reply });
            partition.push(seq);
        } else {
            // Count the record first, so that a client that has its receipt finds it in the status.
            partition.push(seq);
            let _ = reply.send(Ok(location));
        }
        if is_first {
            self.origin_added.notify_one();
        }
    }

    /// Ends all waiting, when the stream is deleted. Writers that waited for capacity then find the log closed.
    pub(in crate::log::sqlite) fn close(&self) {
        self.fail_receipts(None, &RecordAppendError::Deleted);
        self.bytes.send_replace(0);
    }

    /// Fails the receipts whose deadline is not after `until`, or all of them.
    pub(super) fn fail_receipts(&self, until: Option<Instant>, error: &RecordAppendError) {
        for partition in self.partitions.read().values() {
            let mut receipts = partition.receipts.lock();
            while let Some(receipt) =
                receipts.pop_front_if(|receipt| until.is_none_or(|until| receipt.deadline <= until))
            {
                let _ = receipt.reply.send(Err(error.clone()));
            }
        }
    }
}
