//! Sends one partition's spool to Kafka, in order, with one batch in flight.
//!
//! The spool's producer never times out: librdkafka's retries are idempotent, whereas a record that the gateway sends
//! again could be written twice.
//!
//! A batch is no larger than the topic's `max.message.bytes`, because the records after a refused batch would overtake
//! it. That can still happen if the limit is unknown or a permission changes during a batch. The overtaken records are
//! then sent again at once. If the gateway crashes before that, they never reach Kafka.

use std::pin::pin;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::client::{ClientError, ClientErrorKind, OutgoingRecord, ProducerKind, RECORD_ID_HEADER};
use super::partition::{Partition, STORE_RETRY_DELAY};
use super::status::{DropReason, ProblemKey};
use super::topics::{BATCH_OVERHEAD_BYTES, RECORD_OVERHEAD_BYTES};
use crate::log::RecordAppendError;
use crate::log::sqlite::replication::SpooledRecord;
use crate::metrics;

const MAX_BATCH_BYTES: usize = 512 << 10;
/// How long to delay an earlier run's records, while the receiver finds out which of them Kafka already has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);
/// The client retries silently, so a batch that takes this long is reported.
const SLOW_BATCH_TIME: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_secs(2);

struct SpoolSender<'a> {
    partition: &'a Partition,
    /// Lowered when Kafka refuses a batch, in case the topic's limit is not known.
    max_batch_bytes: usize,
}

/// Sends for as long as the stream is open.
pub(super) async fn run(partition: &Partition) {
    let (replica, mut sender) =
        (&partition.stream.replica, SpoolSender { partition, max_batch_bytes: MAX_BATCH_BYTES });
    let (mut newest, mut has_waited) = (replica.partition_spool(&partition.id).watch_newest(), false);
    loop {
        let sent_seq = partition.sent.borrow().0;
        let Ok(newest_seq) = newest.wait_for(|seq| *seq > sent_seq).await.map(|seq| *seq) else { return };
        let records = match replica.read_spool(&partition.id, sent_seq + 1..=newest_seq, MAX_BATCH_BYTES).await {
            Ok(records) if records.is_empty() => {
                partition.sent.send_replace((newest_seq, Instant::now()));
                continue;
            }
            Ok(records) => records,
            Err(error) => {
                sender.report(&error);
                sleep(STORE_RETRY_DELAY).await;
                continue;
            }
        };
        let confirmed_seq = *partition.confirmed_seq.borrow();
        let known = records.partition_point(|record| record.seq <= confirmed_seq);
        if known > 0 {
            sender.settle(&records[..known], &Ok(()));
        } else if !has_waited && !replica.is_current_run(records[0].run) {
            has_waited = true;
            sender.wait_until_writable().await;
            let mut is_caught_up = partition.is_caught_up.subscribe();
            let _ = timeout(CATCH_UP_TIMEOUT, is_caught_up.wait_for(|is_caught_up| *is_caught_up)).await;
        } else {
            let mut rest = &records[..];
            while !rest.is_empty() {
                rest = &rest[sender.send_next_batch(rest).await..];
            }
        }
    }
}

impl SpoolSender<'_> {
    /// Sends one batch from the start of `records` until each of its records is written or dropped, and returns their
    /// number.
    async fn send_next_batch(&mut self, records: &[SpooledRecord]) -> usize {
        let count = self.batch_len(records.iter()).await;
        let (mut pending, mut rejected): (Vec<_>, _) = (records[..count].iter().collect(), Vec::new());
        let (mut highest_written, mut keeps_time) = (0, true);
        while !pending.is_empty() {
            let batch: Vec<_> = pending.drain(..self.batch_len(pending.iter().copied()).await).collect();
            let failures = self.produce(&batch, highest_written, keeps_time).await;
            let has_failed = |index: usize| failures.binary_search_by_key(&index, |(index, _)| *index).is_ok();
            let last_written = (0..batch.len()).rfind(|index| !has_failed(*index));
            highest_written = highest_written.max(last_written.map_or(0, |index| batch[index].seq));
            metrics::KAFKA_RECORDS_SENT.increment((batch.len() - failures.len()) as u64);
            let Some((_, error)) = failures.first() else { continue };
            match error.kind {
                ClientErrorKind::TooLarge => {
                    self.partition.stream.replica.note_size_refusal();
                    if let [record] = batch[..] {
                        rejected.push(record.seq);
                        continue;
                    }
                    self.max_batch_bytes = batch.iter().copied().map(wire_bytes).sum::<usize>() / 2;
                }
                // The record was spooled while our clock was wrong, so retry with the current time.
                ClientErrorKind::InvalidTimestamp if keeps_time => keeps_time = false,
                // Part of the batch was written. Retry without a delay: after a restart, a failed record would be
                // assumed to be in Kafka if a later one is.
                _ if last_written.is_some() => {}
                _ => {
                    self.report(&explain(error));
                    sleep(RETRY_DELAY).await;
                }
            }
            pending.splice(..0, failures.iter().map(|(index, _)| batch[*index]));
        }
        self.partition.stream.health.resolve(&ProblemKey::Writing(self.partition.id.clone()));
        self.partition.stream.health.count_dropped(DropReason::REJECTED, rejected.len() as u64);
        let is_rejected = |record: &SpooledRecord| rejected.binary_search(&record.seq).is_ok();
        for same in records[..count].chunk_by(|a, b| !is_rejected(a) && !is_rejected(b)) {
            let too_large = RecordAppendError::TooLargeForKafka { bytes: same[0].key.len() + same[0].data.len() };
            self.settle(same, &if is_rejected(&same[0]) { Err(too_large) } else { Ok(()) });
        }
        // Grow the batch size again: the topic's limit may have been raised, or a single oversized record may have
        // caused the refusal.
        self.max_batch_bytes = (self.max_batch_bytes + self.max_batch_bytes / 8 + 64).min(MAX_BATCH_BYTES);
        count
    }

    /// Waits until the topic can be written to, and returns how many of the records fit into one batch.
    async fn batch_len(&self, records: impl Iterator<Item = &SpooledRecord>) -> usize {
        let topic_limit = self.wait_until_writable().await.unwrap_or(usize::MAX);
        // Kafka's limit applies to a whole batch. Staying below it means that only an oversized record can exceed it.
        let (limit, mut bytes) = (self.max_batch_bytes.min(topic_limit.saturating_sub(BATCH_OVERHEAD_BYTES)), 0);
        let fitting = records.take_while(|record| {
            bytes += wire_bytes(record);
            bytes <= limit
        });
        fitting.count().max(1)
    }

    /// Waits until the topic can be written to, and returns its size limit if that is known.
    async fn wait_until_writable(&self) -> Option<usize> {
        let mut state = self.partition.topic_state.clone();
        let writable = state.wait_for(|state| state.as_ref().is_some_and(|state| state.is_writable)).await;
        match writable.map(|state| state.as_ref()?.max_message_bytes) {
            Ok(limit) => limit,
            // The stream is being stopped.
            Err(_) => std::future::pending().await,
        }
    }

    async fn produce(
        &self,
        batch: &[&SpooledRecord],
        highest_written: i64,
        keeps_time: bool,
    ) -> Vec<(usize, ClientError)> {
        let Partition { stream, topic, id: (_, number), id_header, .. } = self.partition;
        let headers: Vec<_> =
            batch.iter().map(|record| id_header.format(record, record.seq < highest_written)).collect();
        let records = batch.iter().zip(&headers).map(|(record, header)| OutgoingRecord {
            partition: Some(*number),
            time_ms: keeps_time.then_some(record.time_ms),
            key: &record.key,
            value: &record.data,
            headers: vec![(RECORD_ID_HEADER, header)],
        });
        let mut failures = pin!(stream.kafka.client.produce(ProducerKind::Spool, topic, &records.collect::<Vec<_>>()));
        loop {
            match timeout(SLOW_BATCH_TIME, &mut failures).await {
                Ok(failures) => return failures,
                Err(_) if stream.kafka.connection_error().is_some() => {}
                Err(_) => self.report(
                    &"Kafka does not confirm the records; check that each partition has a leader that the gateway can \
                      reach, and enough in-sync replicas",
                ),
            }
        }
    }

    /// Marks the next records of the spool as done.
    fn settle(&self, records: &[SpooledRecord], outcome: &Result<(), RecordAppendError>) {
        let Some(last) = records.last() else { return };
        self.partition.stream.replica.partition_spool(&self.partition.id).settle(records.len(), last.seq, outcome);
        self.partition.sent.send_replace((last.seq, Instant::now()));
    }

    fn report(&self, cause: &dyn std::fmt::Display) {
        let Partition { stream, topic, id, .. } = self.partition;
        let problem = format!("Records for the Kafka topic {topic} stay in the spool: {cause}.");
        stream.health.report(ProblemKey::Writing(id.clone()), problem);
    }
}

fn wire_bytes(record: &SpooledRecord) -> usize {
    record.key.len() + record.data.len() + RECORD_OVERHEAD_BYTES
}

fn explain(error: &ClientError) -> String {
    match error.kind {
        ClientErrorKind::Forbidden => format!("{error}; grant the gateway's user the permission Write"),
        ClientErrorKind::InvalidTimestamp => format!("{error}; check the gateway's clock"),
        _ => error.to_string(),
    }
}
