//! Keeps track of one stream's Kafka topics: creates missing ones, and starts a task for each partition.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::client::{ClientErrorKind, TopicSettings};
use super::status::{ConnectionState, ProblemKey, StreamHealth, StreamStatus};
use super::{Kafka, TOPIC_PREFIX};
use crate::log::EXTERNAL_ORIGIN;
use crate::log::sqlite::replication::Replica;

/// Limit on the partitions that are read for one stream, across all of its topics.
const MAX_PARTITIONS: u32 = 4096;
/// Upper bounds for the bytes that Kafka's format adds to each record and to each batch.
pub(super) const RECORD_OVERHEAD_BYTES: usize = 90;
pub(super) const BATCH_OVERHEAD_BYTES: usize = 70;
const CREATE_INTERVAL: Duration = Duration::from_secs(3);
const RECEIPT_EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

/// A stream that is backed by Kafka.
pub(super) struct KafkaStream {
    pub(super) kafka: Arc<Kafka>,
    name: Arc<str>,
    pub(super) replica: Replica,
    settings: Box<dyn Fn() -> TopicSettings + Send + Sync>,
    pub(super) health: StreamHealth,
    /// When the stream was opened, in milliseconds since the epoch.
    pub(super) opened_ms: i64,
    /// Cancelled when the stream is deleted or the gateway stops.
    pub(super) stopped: CancellationToken,
    /// The origins for which outputs write.
    output_origins: Mutex<BTreeSet<Arc<str>>>,
    push_origin_added: Notify,
    writable_origins: Mutex<BTreeSet<Arc<str>>>,
}

/// What is known about a topic that exists.
#[derive(Clone, Default)]
pub(super) struct TopicState {
    /// Whether the gateway writes to the topic, and the topic has as many partitions as the stream.
    pub(super) is_writable: bool,
    /// `max.message.bytes`
    pub(super) max_message_bytes: Option<usize>,
    /// When the offsets were requested, and the offset range of each partition.
    pub(super) offsets: Option<(Instant, Vec<Option<Range<i64>>>)>,
}

struct Topic {
    origin: Arc<str>,
    name: Arc<str>,
    /// `None` while the topic is not known to exist.
    state: watch::Sender<Option<TopicState>>,
    /// The number of partitions that have a task.
    task_count: u32,
    last_create_attempt: Option<Instant>,
    /// Whether the last query for the offsets has failed.
    have_offsets_failed: bool,
}

impl KafkaStream {
    pub(super) fn new(
        kafka: Arc<Kafka>,
        name: Arc<str>,
        replica: Replica,
        settings: Box<dyn Fn() -> TopicSettings + Send + Sync>,
    ) -> Self {
        Self {
            opened_ms: kafka.clock.now_ms(),
            kafka,
            name,
            replica,
            settings,
            health: StreamHealth::default(),
            stopped: CancellationToken::new(),
            output_origins: Mutex::default(),
            push_origin_added: Notify::new(),
            writable_origins: Mutex::default(),
        }
    }

    pub(super) fn status(&self, connection: &ConnectionState) -> StreamStatus {
        self.health.status(self.name.clone(), self.replica.spool_usage(), *connection == ConnectionState::Connected)
    }

    /// See [`Kafka::prepare_topic`].
    pub(super) fn prepare_topic(&self, origin: &str) -> Result<(), String> {
        if self.output_origins.lock().insert(origin.into()) {
            self.push_origin_added.notify_one();
        }
        if self.writable_origins.lock().contains(origin) {
            return Ok(());
        }
        let problem = self.health.problem(&ProblemKey::Topic(origin.into()));
        Err(problem.unwrap_or_else(|| "the Kafka topic is being created".to_owned()))
    }

    /// Follows the cluster's topics. Never returns.
    pub(super) async fn run(self: Arc<Self>) {
        let expire_receipts = async {
            if !self.kafka.options.waits_for_cluster {
                return;
            }
            loop {
                tokio::time::sleep(RECEIPT_EXPIRY_INTERVAL).await;
                self.replica.expire_receipts();
            }
        };
        let follow_topics = async {
            let (mut listing, mut topics) = (self.kafka.listing.subscribe(), BTreeMap::new());
            loop {
                let current = listing.borrow_and_update().clone();
                let listed = current.map(|listing| listing.get(&*self.name).cloned().unwrap_or_default());
                self.update_topics(&mut topics, listed).await;
                tokio::select! {
                    _ = listing.changed() => {}
                    () = self.replica.origin_added() => {}
                    () = self.push_origin_added.notified() => {}
                }
            }
        };
        tokio::join!(expire_receipts, follow_topics);
    }

    /// `listed` has the number of partitions of each origin's topic, and is `None` while the cluster does not answer.
    async fn update_topics(
        self: &Arc<Self>,
        topics: &mut BTreeMap<Arc<str>, Topic>,
        listed: Option<BTreeMap<Arc<str>, u32>>,
    ) {
        let mut written = self.output_origins.lock().clone();
        written.extend(self.replica.spooled_origins().into_iter().chain([EXTERNAL_ORIGIN.into()]));
        let partitions = (self.settings)().partitions;
        for origin in &written {
            self.start_tasks(topics, origin, partitions);
        }
        let Some(mut listed) = listed else { return };
        let task_counts = topics.iter().map(|(origin, topic)| (origin.clone(), topic.task_count)).collect();
        for origin in remove_excess_topics(&mut listed, &task_counts) {
            let problem = format!(
                "The Kafka topic {TOPIC_PREFIX}{}.{origin} is not used, because the stream would have more than \
                 {MAX_PARTITIONS} partitions; delete topics of the stream and restart the gateway.",
                self.name
            );
            self.health.report(ProblemKey::Topic(origin), problem);
        }
        for (origin, partitions) in &listed {
            self.start_tasks(topics, origin, *partitions);
        }
        let refreshes_limits = self.replica.take_size_refusal();
        let (listed, written) = (&listed, &written);
        join_all(topics.values_mut().map(|topic| async move {
            let is_written = written.contains(&topic.origin);
            match listed.get(&topic.origin) {
                Some(partitions) => self.update_existing(topic, *partitions, is_written, refreshes_limits).await,
                None => self.update_missing(topic, is_written).await,
            }
        }))
        .await;
    }

    /// Makes sure that the first `partitions` partitions of a topic have a task.
    fn start_tasks(self: &Arc<Self>, topics: &mut BTreeMap<Arc<str>, Topic>, origin: &Arc<str>, partitions: u32) {
        let topic = topics.entry(origin.clone()).or_insert_with(|| Topic {
            origin: origin.clone(),
            name: format!("{TOPIC_PREFIX}{}.{origin}", self.name).into(),
            state: watch::Sender::default(),
            task_count: 0,
            last_create_attempt: None,
            have_offsets_failed: false,
        });
        for number in topic.task_count..partitions {
            super::spawn_partition(self.clone(), topic.name.clone(), (origin.clone(), number), topic.state.subscribe());
        }
        topic.task_count = topic.task_count.max(partitions);
    }

    async fn update_existing(&self, topic: &mut Topic, partitions: u32, is_written: bool, refreshes_limits: bool) {
        let client = &self.kafka.client;
        let name = &topic.name;
        let origin = &topic.origin;
        topic.last_create_attempt = None;
        let expected = (self.settings)().partitions;
        if is_written && partitions != expected {
            let problem = format!(
                "The Kafka topic {name} has {partitions} partitions, but the stream has {expected}, so nothing is \
                 written to it; recreate the topic or the stream so that the numbers match."
            );
            self.health.report(ProblemKey::Topic(origin.clone()), problem);
        } else {
            self.health.resolve(&ProblemKey::Topic(origin.clone()));
        }
        let mut state = topic.state.borrow().clone().unwrap_or_default();
        let was_writable = std::mem::replace(&mut state.is_writable, is_written && partitions == expected);
        if state.is_writable && (!was_writable || refreshes_limits) {
            state.max_message_bytes = client.max_message_bytes(name).await.or(state.max_message_bytes);
            let overhead = BATCH_OVERHEAD_BYTES + RECORD_OVERHEAD_BYTES;
            let max_record_bytes = state.max_message_bytes.map_or(usize::MAX, |bytes| bytes.saturating_sub(overhead));
            self.replica.set_max_record_bytes(origin, max_record_bytes);
        }
        // Writing need not wait for the offsets.
        self.set_state(topic, Some(state.clone()));
        let requested_at = Instant::now();
        match client.offset_ranges(name, partitions).await {
            Ok(ranges) => {
                topic.have_offsets_failed = false;
                self.health.resolve(&ProblemKey::Offsets(origin.clone()));
                self.set_state(topic, Some(TopicState { offsets: Some((requested_at, ranges)), ..state }));
            }
            // A new topic or a change of leader can make a single attempt fail.
            Err(_) if !std::mem::replace(&mut topic.have_offsets_failed, true) => {}
            Err(error) => {
                let problem = format!("The offsets of the Kafka topic {name} cannot be read: {error}.");
                self.health.report(ProblemKey::Offsets(origin.clone()), problem);
            }
        }
    }

    async fn update_missing(&self, topic: &mut Topic, is_written: bool) {
        let (name, key) = (topic.name.clone(), ProblemKey::Topic(topic.origin.clone()));
        if topic.state.borrow().is_some() {
            let incident =
                format!("The Kafka topic {name} was deleted, or the gateway's user may no longer describe it.");
            self.health.report(ProblemKey::Incident(topic.origin.clone()), incident);
            self.health.resolve(&ProblemKey::Offsets(topic.origin.clone()));
            self.set_state(topic, None);
        }
        if !is_written || topic.last_create_attempt.is_some_and(|at| at.elapsed() < CREATE_INTERVAL) {
            return;
        }
        let (is_retry, settings) = (topic.last_create_attempt.replace(Instant::now()).is_some(), (self.settings)());
        let problem = match self.kafka.client.create_topic(&name, settings).await {
            Ok(false) if is_retry => {
                format!("The Kafka topic {name} exists, but the gateway's user lacks the permission Describe for it.")
            }
            Ok(_) => return self.kafka.discovery_request.notify_one(),
            Err(error) => {
                let remedy = match error.kind {
                    ClientErrorKind::Forbidden => "and grant the gateway's user Describe, Read and Write",
                    _ => "or check kafka.replication_factor",
                };
                format!(
                    "The Kafka topic {name} is missing and cannot be created: {error}; create it with {} partitions, \
                     {remedy}.",
                    settings.partitions
                )
            }
        };
        self.health.report(key, problem);
    }

    fn set_state(&self, topic: &Topic, state: Option<TopicState>) {
        let mut writable = self.writable_origins.lock();
        if state.as_ref().is_some_and(|state| state.is_writable) {
            writable.insert(topic.origin.clone());
        } else {
            writable.remove(&topic.origin);
        }
        topic.state.send_replace(state);
    }
}

/// Removes the topics from `listed` whose partitions would exceed [`MAX_PARTITIONS`], and returns their origins.
/// Topics that already have their tasks stay.
fn remove_excess_topics(listed: &mut BTreeMap<Arc<str>, u32>, task_counts: &BTreeMap<Arc<str>, u32>) -> Vec<Arc<str>> {
    let mut total: u32 = task_counts.values().sum();
    let excess = listed.extract_if(.., |origin, partitions| {
        let added = partitions.saturating_sub(task_counts.get(origin).copied().unwrap_or(0));
        let fits = added == 0 || total.saturating_add(added) <= MAX_PARTITIONS;
        total += if fits { added } else { 0 };
        !fits
    });
    excess.map(|(origin, _)| origin).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_of_a_stream_are_limited() {
        let counts = |pairs: &[(&str, u32)]| pairs.iter().map(|(origin, count)| (Arc::from(*origin), *count)).collect();
        let mut listed = counts(&[("a", MAX_PARTITIONS - 3), ("b", MAX_PARTITIONS - 4), ("c", 1), ("dsh", 4)]);
        assert_eq!(remove_excess_topics(&mut listed, &counts(&[("dsh", 4)])), ["a".into(), "c".into()]);
        assert_eq!(listed, counts(&[("b", MAX_PARTITIONS - 4), ("dsh", 4)]));
    }
}
