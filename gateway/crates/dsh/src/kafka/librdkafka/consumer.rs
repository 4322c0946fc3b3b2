//! Reads all partitions with one consumer on its own thread, and passes the records on by partition.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaResult, RDKafkaErrorCode};
use rdkafka::message::{BorrowedHeaders, BorrowedMessage, Headers as _};
use rdkafka::{Message as _, Offset, TopicPartitionList};
use tidegate_base::process::supervisor::supervised_thread;
use tokio::sync::mpsc;

use super::LastErrors;
use crate::kafka::client::{FetchedBatch, FetchedRecord, RECORD_ID_HEADER};

pub(super) const PROPERTIES: [(&str, &str); 9] = [
    // The library requires a group, but the consumer never joins it or commits to it.
    ("group.id", "tidegate"),
    ("enable.auto.commit", "false"),
    // An automatic reset would skip expired records without letting us count them.
    ("auto.offset.reset", "error"),
    // These four keep the memory flat while catching up.
    ("queued.max.messages.kbytes", "4096"),
    ("queued.min.messages", "8192"),
    ("fetch.max.bytes", "17000000"),
    ("max.partition.fetch.bytes", "262144"),
    ("fetch.queue.backoff.ms", "5"),
    // Queries share a connection with fetches, and wait behind them.
    ("fetch.wait.max.ms", "250"),
];

const POLL_TIMEOUT: Duration = Duration::from_millis(100);
/// Limits on the records that are passed on in one step, across all partitions.
const MAX_STEP_RECORDS: usize = 4096;
const MAX_STEP_BYTES: usize = 1 << 20;
/// A longer header value cannot come from a gateway, so it is not copied.
const MAX_ID_HEADER_BYTES: usize = 64;
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);
/// Shortly after an assignment, the library may still report the position of the previous one.
const POSITION_SETTLE_TIME: Duration = Duration::from_secs(3);

/// A partition that is being read.
struct Assignment {
    topic: String,
    partition: i32,
    since: Instant,
    /// The records that have not been passed on, and the offset after them.
    batch: FetchedBatch,
    sender: mpsc::Sender<FetchedBatch>,
}

impl Assignment {
    fn key(&self) -> (&str, i32) {
        (&self.topic, self.partition)
    }

    fn to_list(&self) -> KafkaResult<TopicPartitionList> {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(&self.topic, self.partition, Offset::Offset(self.batch.next_offset))?;
        Ok(list)
    }

    /// Blocks until the previous batch has been taken, which takes no longer than a commit.
    fn flush(&mut self) {
        let records = std::mem::take(&mut self.batch.records);
        let _ = self.sender.blocking_send(FetchedBatch { records, next_offset: self.batch.next_offset });
    }
}

pub(super) struct PartitionConsumer(Sender<Assignment>);

impl PartitionConsumer {
    pub(super) fn spawn(consumer: Arc<BaseConsumer<LastErrors>>) -> std::io::Result<Self> {
        let (sender, requests) = channel();
        let poller = Poller { consumer, assignments: Vec::new() };
        let thread = std::thread::Builder::new().name("kafka-consumer".into());
        thread.spawn(move || supervised_thread("Kafka consumer", || poller.run(&requests)))?;
        Ok(Self(sender))
    }

    pub(super) fn consume(&self, topic: &str, partition: i32, offset: i64) -> mpsc::Receiver<FetchedBatch> {
        let (sender, receiver) = mpsc::channel(1);
        let batch = FetchedBatch { records: Vec::new(), next_offset: offset };
        let _ = self.0.send(Assignment { topic: topic.to_owned(), partition, since: Instant::now(), batch, sender });
        receiver
    }
}

struct Poller {
    consumer: Arc<BaseConsumer<LastErrors>>,
    /// Sorted by topic and partition.
    assignments: Vec<Assignment>,
}

impl Poller {
    fn run(mut self, requests: &Receiver<Assignment>) {
        let mut last_housekeeping = Instant::now();
        loop {
            match requests.try_recv() {
                Ok(assignment) => self.assign(assignment),
                Err(TryRecvError::Empty) => self.step(),
                Err(TryRecvError::Disconnected) => return,
            }
            if last_housekeeping.elapsed() >= HOUSEKEEPING_INTERVAL {
                last_housekeeping = Instant::now();
                self.unassign(|assignment| assignment.sender.is_closed());
                self.skip_transaction_markers();
            }
        }
    }

    /// If this fails, the closed channel makes the caller try again.
    fn assign(&mut self, assignment: Assignment) {
        self.unassign(|other| other.key() == assignment.key());
        if assignment.to_list().and_then(|list| self.consumer.incremental_assign(&list)).is_ok() {
            let index = self.assignments.partition_point(|other| other.key() < assignment.key());
            self.assignments.insert(index, Assignment { since: Instant::now(), ..assignment });
        }
    }

    fn unassign(&mut self, mut should_end: impl FnMut(&Assignment) -> bool) {
        for assignment in self.assignments.extract_if(.., |assignment| should_end(assignment)) {
            let _ = assignment.to_list().and_then(|list| self.consumer.incremental_unassign(&list));
        }
    }

    /// Passes on the records that are available.
    fn step(&mut self) {
        let (mut bytes, mut is_out_of_range) = (0, false);
        for count in 0..MAX_STEP_RECORDS {
            match self.consumer.poll(if count == 0 { POLL_TIMEOUT } else { Duration::ZERO }) {
                None => break,
                Some(Err(error)) => {
                    is_out_of_range |= error.rdkafka_error_code() == Some(RDKafkaErrorCode::AutoOffsetReset);
                }
                Some(Ok(message)) => {
                    bytes += message.key_len() + message.payload_len();
                    let key = (message.topic(), message.partition());
                    if let Ok(index) = self.assignments.binary_search_by(|assignment| assignment.key().cmp(&key)) {
                        let batch = &mut self.assignments[index].batch;
                        batch.records.push(copy_record(&message));
                        batch.next_offset = message.offset() + 1;
                    }
                }
            }
            if bytes >= MAX_STEP_BYTES {
                break;
            }
        }
        self.assignments
            .iter_mut()
            .filter(|assignment| !assignment.batch.records.is_empty())
            .for_each(Assignment::flush);
        if is_out_of_range {
            // The error does not say which partition has stopped, so all of them check their offsets again.
            self.unassign(|_| true);
        }
    }

    /// Markers and aborted records have offsets but are never returned, so they would count as lag forever.
    fn skip_transaction_markers(&mut self) {
        let Ok(positions) = self.consumer.position() else { return };
        for position in positions.elements() {
            let key = (position.topic(), position.partition());
            if let Ok(index) = self.assignments.binary_search_by(|assignment| assignment.key().cmp(&key))
                && let (Offset::Offset(offset), assignment) = (position.offset(), &mut self.assignments[index])
                && offset > assignment.batch.next_offset
                && assignment.since.elapsed() >= POSITION_SETTLE_TIME
            {
                assignment.batch.next_offset = offset;
                assignment.flush();
            }
        }
    }
}

fn copy_record(message: &BorrowedMessage<'_>) -> FetchedRecord {
    FetchedRecord {
        offset: message.offset(),
        time_ms: message.timestamp().to_millis(),
        key: Bytes::copy_from_slice(message.key().unwrap_or_default()),
        value: message.payload().map(Bytes::copy_from_slice),
        id_header: message.headers().and_then(id_header),
    }
}

/// Looks only at the first header, which is where a gateway puts the record id.
fn id_header(headers: &BorrowedHeaders) -> Option<Bytes> {
    // rdkafka panics if a header's name is not UTF-8, and every restart would read the same record again.
    let header = catch_unwind(AssertUnwindSafe(|| headers.try_get(0))).ok()??;
    let value = header.value.filter(|value| header.key == RECORD_ID_HEADER && value.len() <= MAX_ID_HEADER_BYTES);
    value.map(Bytes::copy_from_slice)
}
