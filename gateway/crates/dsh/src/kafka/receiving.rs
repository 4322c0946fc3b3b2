//! Imports one partition's records from Kafka, stores the position, and frees the spool.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use prost::Message as _;
use tidegate_base::telemetry::LogThrottle;
use tokio::sync::mpsc;
use tokio::time::sleep_until;

use super::client::{FetchedBatch, FetchedRecord};
use super::partition::Partition;
use super::position::{Discontinuity, PartitionPosition};
use super::status::{DropReason, ProblemKey};
use super::topics::TopicState;
use crate::log::sqlite::replication::ImportedRecord;
use crate::log::{Envelopes, RecordEntry};
use crate::metrics;

/// How often the position is saved if no import has saved it. After a crash, we only read some records again.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Replaces [`SAVE_INTERVAL`] while the spool is at least half full, because saving also frees spool space.
const URGENT_SAVE_INTERVAL: Duration = Duration::from_millis(20);
/// A partition that has records but delivers none for this long is reported.
const STALL_TIME: Duration = Duration::from_secs(10);
/// Timestamps from 1970 to about the year 8300. Others are replaced by the arrival time.
const PLAUSIBLE_TIMES_MS: Range<i64> = 1..200_000_000_000_000;

static DROP_LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(5));

pub(super) struct PartitionImporter<'a> {
    partition: &'a Partition,
    /// Advances only past records that have been committed or skipped.
    position: PartitionPosition,
    /// The position and the released part of the spool, as they were last stored.
    saved: (PartitionPosition, i64),
    /// `None` while the partition is not being read.
    batches: Option<mpsc::Receiver<FetchedBatch>>,
    /// When reading was interrupted. Resuming needs offsets that were requested after this time.
    interrupted_at: Option<Instant>,
    /// The partition's offsets, and when they were requested.
    available: Option<(Instant, Range<i64>)>,
    /// The end of the partition when we first saw it.
    backfill_end: Option<i64>,
    stalled_since: Option<Instant>,
}

impl<'a> PartitionImporter<'a> {
    pub(super) fn new(partition: &'a Partition, position: PartitionPosition) -> Self {
        partition.confirmed_seq.send_replace(position.sent_seq.max(position.echoed_seq));
        Self {
            partition,
            saved: (position.clone(), 0),
            position,
            batches: None,
            interrupted_at: None,
            available: None,
            backfill_end: None,
            stalled_since: None,
        }
    }

    /// Receives until the stream is stopped. It is never cancelled, because an import must update the position.
    pub(super) async fn run(mut self) {
        let Partition { stream, topic_state, sent, .. } = self.partition;
        let (mut topic_state, mut sent) = (topic_state.clone(), sent.subscribe());
        topic_state.mark_changed();
        let mut saved_at = tokio::time::Instant::now();
        loop {
            let interval = if stream.replica.is_spool_half_full() { URGENT_SAVE_INTERVAL } else { SAVE_INTERVAL };
            tokio::select! {
                biased;
                () = stream.stopped.cancelled() => return self.save().await,
                () = sleep_until(saved_at + interval), if self.has_unsaved_progress() => {
                    self.save().await;
                    saved_at = tokio::time::Instant::now();
                }
                Ok(()) = topic_state.changed() => {
                    let state = topic_state.borrow_and_update().clone();
                    self.update_topic(state);
                }
                Ok(()) = sent.changed() => self.position.sent_seq = self.position.sent_seq.max(sent.borrow().0),
                Some(batch) = async { Some(self.batches.as_mut()?.recv().await) } => match batch {
                    Some(batch) => self.import(batch).await,
                    None => self.interrupt(),
                },
            }
            self.publish_progress();
        }
    }

    /// Stops reading until newer offsets are known.
    fn interrupt(&mut self) {
        (self.batches, self.interrupted_at) = (None, Some(Instant::now()));
        self.partition.stream.kafka.discovery_request.notify_one();
    }

    fn update_topic(&mut self, state: Option<TopicState>) {
        let Partition { stream, topic, id, .. } = self.partition;
        let Some(state) = state else {
            (self.batches, self.available, self.stalled_since) = (None, None, None);
            return stream.health.resolve(&ProblemKey::Reading(id.clone()));
        };
        let Some((requested_at, ranges)) = state.offsets else { return };
        let Some(range) = ranges.into_iter().nth(id.1 as usize).flatten() else { return };
        self.backfill_end.get_or_insert(range.end);
        if self.batches.is_none() && self.interrupted_at.is_none_or(|at| at < requested_at) {
            let (offset, discontinuity) = self.position.resume(&range);
            discontinuity.into_iter().for_each(|discontinuity| self.report(discontinuity));
            self.batches = Some(stream.kafka.client.consume(topic, id.1, offset));
        }
        self.available = Some((requested_at, range));
        if self.lag() == 0 {
            self.note_progress();
        } else if self.stalled_since.get_or_insert_with(Instant::now).elapsed() >= STALL_TIME
            && stream.health.problem(&ProblemKey::Reading(id.clone())).is_none()
        {
            let cause = stream.kafka.client.last_fetch_error().unwrap_or_else(|| "no records arrive".to_owned());
            self.partition
                .report_read_problem(&format!("{cause}; check that the gateway's user has the permission Read"));
        }
    }

    fn note_progress(&mut self) {
        self.stalled_since = None;
        self.partition.stream.health.resolve(&ProblemKey::Reading(self.partition.id.clone()));
    }

    fn lag(&self) -> u64 {
        let lag = |(_, range): &(_, Range<i64>)| range.end - self.position.next_offset.unwrap_or(range.start);
        self.available.as_ref().map_or(0, lag).max(0).cast_unsigned()
    }

    fn publish_progress(&mut self) {
        let Partition { stream, id, sent, confirmed_seq, is_caught_up, .. } = self.partition;
        stream.health.set_lag(id, self.lag());
        confirmed_seq.send_replace(self.position.sent_seq.max(self.position.echoed_seq));
        let Some((requested_at, _)) = self.available.as_ref().filter(|_| self.lag() == 0) else { return };
        is_caught_up.send_replace(true);
        // We have read everything that was sent, so the records without an echo were rejected or deleted.
        if sent.borrow().1 < *requested_at {
            self.position.echoed_seq = self.position.echoed_seq.max(self.position.sent_seq);
        }
    }

    async fn import(&mut self, FetchedBatch { records, next_offset }: FetchedBatch) {
        let Partition { stream, id, .. } = self.partition;
        let mut position = self.position.clone();
        let mut imported = Vec::new();
        let mut dropped = BTreeMap::new();
        for record in records {
            let offset = record.offset;
            match position.advance(&record, &self.partition.id_header, |id| stream.replica.is_local(id)) {
                Ok(false) => {}
                Ok(true) => match self.decode(record, position.echoed_seq) {
                    Ok(record) => imported.push(record),
                    Err(reason) => dropped.entry(reason).or_insert((offset, 0)).1 += 1,
                },
                Err(discontinuity) => {
                    self.report(discontinuity);
                    self.position.rewind();
                    return self.interrupt();
                }
            }
        }
        position.next_offset = position.next_offset.max(Some(next_offset));
        let count = imported.len() as u64;
        if count > 0 {
            match stream.replica.import(id, imported, position.encode_to_vec().into()).await {
                Ok(over_limit) => stream.health.count_dropped(DropReason::LATEST_FULL, over_limit),
                Err(_) if stream.stopped.is_cancelled() => return,
                Err(error) => {
                    // Reading again later, instead of retrying here, does not block the other partitions.
                    (self.batches, self.interrupted_at) = (None, Some(Instant::now()));
                    return self.partition.report_read_problem(&error);
                }
            }
            self.saved.0 = position.clone();
            metrics::KAFKA_RECORDS_RECEIVED.increment(count);
        }
        for (reason, (first_offset, count)) in dropped {
            stream.health.count_dropped(reason, count);
            if let Some(suppressed) = DROP_LOG_THROTTLE.try_pass(Instant::now()) {
                let topic = &*self.partition.topic;
                let partition = id.1;
                let reason = reason.description();
                tracing::warn!(topic, partition, first_offset, count, reason, suppressed, "dropped records from Kafka");
            }
        }
        if position.next_offset > self.position.next_offset {
            self.note_progress();
        }
        self.position = position;
    }

    fn decode(&self, record: FetchedRecord, echoed_seq: i64) -> Result<ImportedRecord, DropReason> {
        let Partition { stream, id: (origin, _), .. } = self.partition;
        let envelopes = Envelopes { key: record.key, data: record.value.ok_or(DropReason::NULL_VALUE)? };
        if envelopes.bytes() > stream.kafka.max_record_bytes {
            return Err(DropReason::TOO_LARGE);
        }
        let entry = RecordEntry::decode(origin, envelopes);
        entry.fault().map_or(Ok(()), Err)?;
        let time_ms = record.time_ms.filter(|time_ms| PLAUSIBLE_TIMES_MS.contains(time_ms));
        let time_ms = time_ms.unwrap_or_else(|| stream.kafka.clock.now_ms());
        // Both conditions are needed: a topic can be discovered with new records already in it, and a new record can
        // have an old timestamp.
        let is_backfill = self.backfill_end.is_some_and(|end| record.offset < end) && time_ms < stream.opened_ms;
        Ok(ImportedRecord { entry, time_ms, echoed_seq, is_backfill })
    }

    fn report(&mut self, discontinuity: Discontinuity) {
        let Partition { stream, topic, id: (origin, _), .. } = self.partition;
        let incident = match discontinuity {
            Discontinuity::Expired(count) => {
                stream.health.count_dropped(DropReason::EXPIRED, count);
                format!("Kafka deleted records of the topic {topic} before the gateway read them; raise its retention.")
            }
            Discontinuity::TopicReplaced => format!(
                "The Kafka topic {topic} was deleted and created again, or has lost records; the gateway reads it from \
                 its start."
            ),
        };
        stream.health.report(ProblemKey::Incident(origin.clone()), incident);
    }

    /// The `seq` up to which the spool can be deleted. A record is normally kept until its echo, so that a restart
    /// still knows which latest values are local.
    fn releasable_seq(&self) -> i64 {
        let sent_seq = self.partition.sent.borrow().0;
        if self.partition.stream.replica.is_spool_half_full() {
            sent_seq
        } else {
            sent_seq.min(self.position.echoed_seq)
        }
    }

    fn has_unsaved_progress(&self) -> bool {
        self.saved.0 != self.position || self.saved.1 < self.releasable_seq()
    }

    /// A failure is not reported, because the status shows what is wrong with the store, and the next call retries.
    async fn save(&mut self) {
        let Partition { stream, id, sent, .. } = self.partition;
        self.position.sent_seq = self.position.sent_seq.max(sent.borrow().0);
        let released_seq = self.releasable_seq();
        if self.has_unsaved_progress()
            && stream.replica.save_position(id, self.position.encode_to_vec().into(), released_seq).await.is_ok()
        {
            self.saved = (self.position.clone(), released_seq.max(self.saved.1));
        }
    }
}
