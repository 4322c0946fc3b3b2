//! What operators see of Kafka: the connection, and each stream's spool, lag, problems and dropped records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::log::RecordFault;
use crate::log::sqlite::replication::PartitionId;
use crate::metrics;

/// How long the status reports an event that needs no repair.
const INCIDENT_DURATION: Duration = Duration::from_secs(3600);

/// A snapshot for the status and the metrics.
#[derive(Clone, Debug)]
pub struct KafkaStatus {
    /// `kafka.bootstrap_servers`
    pub bootstrap_servers: String,
    /// The outcome of the last attempt to list the topics.
    pub connection: ConnectionState,
    /// `kafka.spool_bytes`
    pub spool_limit_bytes: usize,
    /// Sorted by name.
    pub streams: Vec<StreamStatus>,
}

/// The state of the connection to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectionState {
    /// The first attempt has not ended.
    Connecting,
    /// The cluster answers.
    Connected,
    /// The cluster does not answer, for this reason.
    Failed(String),
}

/// The state of one stream.
#[derive(Clone, Debug)]
pub struct StreamStatus {
    /// The name of the stream.
    pub name: Arc<str>,
    /// The number of records that Kafka does not have yet.
    pub spool_records: u64,
    /// The size of the spool, including records that were sent but have not been read back.
    pub spool_bytes: usize,
    /// The number of records in Kafka that have not been read.
    pub lag: u64,
    /// Sentences that name the topic, the cause and the fix.
    pub problems: Vec<String>,
    /// The records that were dropped since the gateway started.
    pub dropped: Vec<DroppedRecords>,
}

/// Records that were dropped for one reason.
#[derive(Clone, Debug)]
pub struct DroppedRecords {
    /// The metric label.
    pub reason: &'static str,
    /// The reason in words.
    pub description: &'static str,
    /// How many were dropped.
    pub count: u64,
    /// When the last one was dropped.
    pub last_at: Instant,
}

/// A metric label and its description.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DropReason(&'static str, &'static str);

impl DropReason {
    pub(super) const NULL_VALUE: Self = Self("null_value", "the value is null; to delete, write an empty DataEnvelope");
    pub(super) const TOO_LARGE: Self = Self("too_large", "the record is larger than dsh.record_bytes");
    pub(super) const LATEST_FULL: Self =
        Self("latest_full", "the record was delivered, but the latest values have reached dsh.latest_bytes");
    pub(super) const EXPIRED: Self = Self("expired", "Kafka deleted the record before the gateway read it");
    pub(super) const REJECTED: Self =
        Self("rejected", "the spooled record is larger than the Kafka topic's max.message.bytes");

    pub(super) fn description(self) -> &'static str {
        self.1
    }

    /// Registers the counters at zero, so that alerts see their first increase.
    pub(super) fn register() {
        let own = [Self::NULL_VALUE, Self::TOO_LARGE, Self::LATEST_FULL, Self::EXPIRED, Self::REJECTED];
        for reason in own.map(|reason| reason.0).into_iter().chain(RecordFault::REASONS) {
            metrics::KAFKA_RECORDS_DROPPED.of(reason).increment(0);
        }
    }
}

impl From<RecordFault> for DropReason {
    fn from(fault: RecordFault) -> Self {
        Self(fault.reason(), fault.description())
    }
}

/// What a problem is about. A new problem replaces the previous one of the same subject.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProblemKey {
    /// The topic of this origin.
    Topic(Arc<str>),
    /// The query for the offsets of this origin's topic.
    Offsets(Arc<str>),
    Reading(PartitionId),
    Writing(PartitionId),
    /// An event in the topic of this origin, which is reported for a limited time.
    Incident(Arc<str>),
}

/// Collects one stream's problems, and logs each once.
#[derive(Default)]
pub(super) struct StreamHealth {
    problems: Mutex<BTreeMap<ProblemKey, (String, Instant)>>,
    dropped: Mutex<BTreeMap<DropReason, (u64, Instant)>>,
    lags: Mutex<BTreeMap<PartitionId, u64>>,
}

impl StreamHealth {
    pub(super) fn report(&self, subject: ProblemKey, problem: String) {
        let mut problems = self.problems.lock();
        if !problems.values().any(|(known, since)| *known == problem && since.elapsed() < INCIDENT_DURATION) {
            tracing::warn!(problem, "Kafka needs attention");
        }
        problems.insert(subject, (problem, Instant::now()));
    }

    pub(super) fn resolve(&self, subject: &ProblemKey) {
        self.problems.lock().remove(subject);
    }

    pub(super) fn problem(&self, subject: &ProblemKey) -> Option<String> {
        self.problems.lock().get(subject).map(|(problem, _)| problem.clone())
    }

    pub(super) fn count_dropped(&self, reason: DropReason, count: u64) {
        if count > 0 {
            metrics::KAFKA_RECORDS_DROPPED.of(reason.0).increment(count);
            let mut dropped = self.dropped.lock();
            let earlier = dropped.get(&reason).map_or(0, |(count, _)| *count);
            dropped.insert(reason, (earlier + count, Instant::now()));
        }
    }

    pub(super) fn set_lag(&self, partition: &PartitionId, lag: u64) {
        self.lags.lock().insert(partition.clone(), lag);
    }

    /// While the connection is down, other problems are left out, because they follow from that.
    pub(super) fn status(&self, name: Arc<str>, spool: (u64, usize), is_connected: bool) -> StreamStatus {
        let problems = self.problems.lock();
        let current = problems.iter().filter(|(subject, (_, since))| match subject {
            ProblemKey::Incident(_) => since.elapsed() < INCIDENT_DURATION,
            _ => is_connected,
        });
        let texts: BTreeSet<_> = current.map(|(_, (problem, _))| problem.clone()).collect();
        let dropped = self.dropped.lock();
        let dropped = dropped.iter().map(|(&DropReason(reason, description), &(count, last_at))| DroppedRecords {
            reason,
            description,
            count,
            last_at,
        });
        StreamStatus {
            name,
            spool_records: spool.0,
            spool_bytes: spool.1,
            lag: self.lags.lock().values().sum(),
            problems: texts.into_iter().collect(),
            dropped: dropped.collect(),
        }
    }
}
