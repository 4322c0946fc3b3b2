//! Backs streams with an Apache Kafka cluster.
//!
//! ```text
//! discovery ─▶ topics.rs ─▶ for each partition:  spool ─▶ sending.rs ─▶ Kafka ─▶ receiving.rs ─▶ log
//! ```
//!
//! Every gateway reads every partition, without a consumer group, and keeps its positions in its own database. The
//! local half is `log/sqlite/replication/`. Each partition has its own task, so a topic that cannot be written or
//! read holds up no other.
//!
//! A stream has one topic for each *origin*, which is `dsh` or a tenant. `seq` is a record's sequence number in the
//! local log. A *run* is one opening of a stream. An *echo* is a local record that is read back from Kafka.

pub(crate) mod client;
#[cfg(feature = "kafka")]
mod librdkafka;
mod partition;
mod position;
pub(crate) mod properties;
mod receiving;
mod sending;
pub(crate) mod status;
mod topics;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidegate_base::clock::Clock;
use tidegate_base::config::Config;
use tidegate_base::process::supervisor::supervised;
use tidegate_client::failure::{ClientFailure, ClientFailureKind, Suspicion};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::client::{ClientErrorKind, KafkaClient, OutgoingRecord, ProducerKind, TopicSettings};
use self::partition::Partition;
use self::receiving::PartitionImporter;
use self::status::DropReason;
pub(crate) use self::status::{ConnectionState, DroppedRecords, KafkaStatus};
use self::topics::{KafkaStream, TopicState};
use super::log::sqlite::replication::{PartitionId, Replica, ReplicationOptions};
use crate::metrics;
use crate::settings::{DshConfig, KafkaAcknowledgement, KafkaConfig};

/// The prefix of all topics that belong to streams.
pub(super) const TOPIC_PREFIX: &str = "stream.";
/// The delay before each topic listing. It lets a new topic reach all brokers, and coalesces requests for a listing.
const DISCOVERY_DELAY: Duration = Duration::from_millis(200);

/// The number of partitions of each topic, by stream and origin.
type TopicListing = HashMap<String, BTreeMap<Arc<str>, u32>>;

/// Splits `stream.NAME.ORIGIN`. Neither part may be empty or contain a dot.
pub(super) fn parse_topic(topic: &str) -> Option<(&str, &str)> {
    let (stream, origin) = topic.strip_prefix(TOPIC_PREFIX)?.split_once('.')?;
    (!stream.is_empty() && !origin.is_empty() && !origin.contains('.')).then_some((stream, origin))
}

/// The failure of an output if the cluster is overloaded or has an internal error. The message may be the cause,
/// because this includes a record that the cluster finds invalid.
pub(super) fn unavailable(reason: String) -> ClientFailure {
    ClientFailure::new(ClientFailureKind::Unavailable, reason).with_suspicion(Suspicion::Weak)
}

/// The cluster, and the streams that it backs.
pub struct Kafka {
    client: Arc<dyn KafkaClient>,
    bootstrap_servers: String,
    options: ReplicationOptions,
    /// `dsh.record_bytes`
    max_record_bytes: usize,
    clock: Clock,
    connection: Mutex<ConnectionState>,
    /// `None` while the cluster does not answer.
    listing: watch::Sender<Option<Arc<TopicListing>>>,
    /// Requests a listing before the next one is due.
    discovery_request: Notify,
    streams: Mutex<BTreeMap<Arc<str>, Arc<KafkaStream>>>,
    stopping: CancellationToken,
    tasks: TaskTracker,
}

impl Kafka {
    /// Starts topic discovery. `tasks` tracks the partition tasks, which save their positions on `stopping`.
    pub fn start(
        client: Arc<dyn KafkaClient>,
        config: &Config,
        clock: Clock,
        stopping: CancellationToken,
        tasks: TaskTracker,
    ) -> Arc<Self> {
        DropReason::register();
        metrics::KAFKA_RECORDS_SENT.increment(0);
        metrics::KAFKA_RECORDS_RECEIVED.increment(0);
        let settings = config.section::<KafkaConfig>();
        let kafka = Arc::new(Self {
            client,
            bootstrap_servers: settings.bootstrap_servers.clone().unwrap_or_default(),
            options: ReplicationOptions {
                max_spool_bytes: settings.spool_bytes,
                waits_for_cluster: settings.acknowledge == KafkaAcknowledgement::Cluster,
                timeout: Duration::from_secs(settings.timeout_seconds),
            },
            max_record_bytes: config.section::<DshConfig>().record_bytes,
            clock,
            connection: ConnectionState::Connecting.into(),
            listing: watch::Sender::default(),
            discovery_request: Notify::new(),
            streams: Mutex::default(),
            stopping: stopping.clone(),
            tasks,
        });
        let discovery = kafka.clone().run_discovery(Duration::from_secs(settings.discovery_seconds));
        tokio::spawn(supervised("Kafka discovery", stopping.run_until_cancelled_owned(discovery)));
        kafka
    }

    /// The options for the streams' logs.
    #[must_use]
    pub fn replication_options(&self) -> ReplicationOptions {
        self.options
    }

    /// Starts writing and reading a stream's topics, until `deleted` is cancelled.
    pub(super) fn add_stream(
        self: &Arc<Self>,
        name: Arc<str>,
        replica: Replica,
        settings: Box<dyn Fn() -> TopicSettings + Send + Sync>,
        deleted: &CancellationToken,
    ) {
        let stream = Arc::new(KafkaStream::new(self.clone(), name.clone(), replica, settings));
        self.streams.lock().insert(name, stream.clone());
        let (kafka, deleted) = (self.clone(), deleted.clone());
        tokio::spawn(supervised("Kafka topics", async move {
            tokio::select! {
                () = stream.clone().run() => {}
                () = deleted.cancelled() => {}
                () = kafka.stopping.cancelled() => {}
            }
            stream.stopped.cancel();
            kafka.streams.lock().retain(|_, other| !Arc::ptr_eq(other, &stream));
        }));
    }

    pub(super) fn status(&self) -> KafkaStatus {
        let connection = self.connection.lock().clone();
        let streams = self.streams.lock().values().map(|stream| stream.status(&connection)).collect();
        let (bootstrap_servers, spool_limit_bytes) = (self.bootstrap_servers.clone(), self.options.max_spool_bytes);
        KafkaStatus { bootstrap_servers, connection, spool_limit_bytes, streams }
    }

    /// Requests the creation of a stream's topic for `origin`, if the topic is missing. Does not wait for it.
    ///
    /// # Errors
    /// Says why the topic cannot be written to yet.
    pub(super) fn prepare_topic(&self, stream: &str, origin: &str) -> Result<(), String> {
        let stream = self.streams.lock().get(stream).cloned();
        stream.ok_or("the stream was deleted")?.prepare_topic(origin)
    }

    /// The error of the last topic listing, if it failed.
    pub(super) fn connection_error(&self) -> Option<String> {
        if let ConnectionState::Failed(reason) = &*self.connection.lock() { Some(reason.clone()) } else { None }
    }

    /// Writes an output's record, bypassing the spool.
    pub(super) fn push(
        &self,
        topic: &str,
        record: OutgoingRecord<'_>,
    ) -> BoxFuture<'static, Result<(), ClientFailure>> {
        let failures = self.client.produce(ProducerKind::Output, topic, &[record]);
        failures
            .map(|mut failures| match failures.pop() {
                None => Ok(()),
                Some((_, error)) if error.kind == ClientErrorKind::Other => Err(unavailable(error.message)),
                Some((_, error)) if error.kind == ClientErrorKind::TooLarge => {
                    Err(ClientFailure::new(ClientFailureKind::Refused, error.message).with_suspicion(Suspicion::Strong))
                }
                Some((_, error)) => Err(ClientFailure::new(ClientFailureKind::Refused, error.message)),
            })
            .boxed()
    }

    async fn run_discovery(self: Arc<Self>, interval: Duration) {
        loop {
            let (listing, connection) = match self.client.list_topics().await {
                Ok(topics) => (Some(Arc::new(group_by_stream(&topics))), ConnectionState::Connected),
                Err(error) => (None, ConnectionState::Failed(error.message)),
            };
            let is_connected = listing.is_some();
            self.set_connection(connection);
            self.listing.send_replace(listing);
            if is_connected {
                let _ = timeout(interval - DISCOVERY_DELAY, self.discovery_request.notified()).await;
            }
            sleep(DISCOVERY_DELAY).await;
        }
    }

    fn set_connection(&self, connection: ConnectionState) {
        let servers = &self.bootstrap_servers;
        match (std::mem::replace(&mut *self.connection.lock(), connection.clone()), connection) {
            (ConnectionState::Connected, ConnectionState::Connected)
            | (ConnectionState::Failed(_), ConnectionState::Failed(_)) => {}
            (_, ConnectionState::Failed(reason)) => {
                tracing::warn!(servers, reason, "cannot connect to Kafka; records are spooled");
            }
            _ => tracing::info!(servers, "connected to Kafka"),
        }
    }
}

/// Starts the task that sends to and receives from one partition.
fn spawn_partition(
    stream: Arc<KafkaStream>,
    topic: Arc<str>,
    id: PartitionId,
    topic_state: watch::Receiver<Option<TopicState>>,
) {
    let (tasks, partition) = (stream.kafka.tasks.clone(), Partition::new(stream, topic, id, topic_state));
    tasks.spawn(supervised("Kafka partition", async move {
        let stopped = &partition.stream.stopped;
        if let Some(position) = stopped.run_until_cancelled(partition.load_position()).await {
            let importer = PartitionImporter::new(&partition, position);
            tokio::join!(stopped.run_until_cancelled(sending::run(&partition)), importer.run());
        }
    }));
}

fn group_by_stream(topics: &[(String, u32)]) -> TopicListing {
    let mut listing = TopicListing::new();
    for ((stream, origin), partitions) in topics.iter().filter_map(|(topic, count)| Some((parse_topic(topic)?, count)))
    {
        listing.entry(stream.to_owned()).or_default().insert(origin.into(), *partitions);
    }
    listing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_public_stream_topics_are_recognized() {
        assert_eq!(parse_topic("stream.weather.tenant-a"), Some(("weather", "tenant-a")));
        for topic in
            ["internal.weather.a", "scratch.weather.a", "stream.weather", "stream.a.", "stream..a", "stream.a.b.c"]
        {
            assert_eq!(parse_topic(topic), None, "{topic}");
        }
    }
}
