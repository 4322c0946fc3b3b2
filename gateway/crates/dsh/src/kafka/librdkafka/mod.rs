//! [`KafkaClient`] on top of librdkafka.

mod consumer;
mod producer;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::{ClientConfig, ClientContext, Offset, TopicPartitionList};
use tidegate_base::config::Config;
use tokio::sync::{Semaphore, mpsc, oneshot};

use self::consumer::PartitionConsumer;
use self::producer::RecordProducer;
use super::TOPIC_PREFIX;
use super::client::{
    ClientError, ClientErrorKind, FetchedBatch, KafkaClient, OutgoingRecord, ProducerKind, TopicSettings,
};
use super::properties::{self, Properties};
use crate::settings::KafkaConfig;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits on concurrent queries and admin requests. Each takes a thread, and an admin request also takes a client.
const MAX_QUERIES: usize = 16;
const MAX_ADMIN_REQUESTS: usize = 2;

/// Defaults for all clients, which `kafka.properties_file` can override.
const COMMON_DEFAULTS: [(&str, &str); 6] = [
    ("client.id", "tidegate"),
    // Above the largest `dsh.record_bytes`, so that the broker decides.
    ("message.max.bytes", "17000000"),
    ("socket.keepalive.enable", "true"),
    ("reconnect.backoff.max.ms", "2000"),
    ("topic.metadata.propagation.max.ms", "5000"),
    ("enable.metrics.push", "false"),
];

/// The properties that name files, with their settings.
const FILE_SETTINGS: [(&str, &str); 3] = [
    ("ssl.ca.location", "kafka.ca"),
    ("ssl.certificate.location", "kafka.client_cert"),
    ("ssl.key.location", "kafka.client_key"),
];

pub(super) struct Librdkafka {
    /// Also used for metadata and offset queries.
    consumer: Arc<BaseConsumer<LastErrors>>,
    partitions: PartitionConsumer,
    spool_producer: RecordProducer,
    output_producer: RecordProducer,
    stream_output_producer: RecordProducer,
    admin_config: ClientConfig,
    replication_factor: i32,
    query_permits: Semaphore,
    admin_permits: Semaphore,
}

impl Librdkafka {
    pub(super) fn new(config: &Config) -> anyhow::Result<Self> {
        // Keeps OpenSSL from freeing its state at exit, while librdkafka's threads still use it.
        openssl_sys::init();
        let settings = config.section::<KafkaConfig>();
        let properties = properties::from_config(settings)?;
        let consumer_config = client_config(&consumer::PROPERTIES, &properties);
        let consumer: Arc<BaseConsumer<_>> =
            Arc::new(consumer_config.create_with_context(LastErrors::default()).map_err(explain_startup_error)?);
        let producer_config = |timeout_ms: u64, may_create_topics: bool| {
            let mut config = client_config(&producer::PROPERTIES, &properties);
            config.set("message.timeout.ms", timeout_ms.to_string());
            config.set("allow.auto.create.topics", may_create_topics.to_string());
            config
        };
        // A topic that the broker creates by itself would not have the stream's partitions.
        let spool_producer = RecordProducer::new(producer_config(0, false));
        // Creating the producer now makes invalid properties fail the start.
        drop(spool_producer.get().map_err(explain_startup_error)?);
        Ok(Self {
            partitions: PartitionConsumer::spawn(consumer.clone())?,
            consumer,
            spool_producer,
            output_producer: RecordProducer::new(producer_config(config.push.timeout_seconds * 1000, true)),
            stream_output_producer: RecordProducer::new(producer_config(config.push.timeout_seconds * 1000, false)),
            admin_config: client_config(&[], &properties),
            replication_factor: Some(settings.replication_factor.into()).filter(|count| *count > 0).unwrap_or(-1),
            query_permits: Semaphore::new(MAX_QUERIES),
            admin_permits: Semaphore::new(MAX_ADMIN_REQUESTS),
        })
    }

    async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&BaseConsumer<LastErrors>) -> KafkaResult<T> + Send + 'static,
    ) -> Result<T, ClientError> {
        let (_permit, consumer) = (self.query_permits.acquire().await, self.consumer.clone());
        on_thread(move || query(&consumer)).await
    }

    /// Uses a new client for each request, because nothing would drain the error queue of a permanent one.
    async fn admin_request<T>(
        &self,
        request: impl AsyncFnOnce(&AdminClient<DefaultClientContext>, &AdminOptions) -> KafkaResult<T>,
    ) -> Result<T, ClientError> {
        let _permit = self.admin_permits.acquire().await;
        let client = self.admin_config.create()?;
        let options = AdminOptions::new().request_timeout(Some(2 * REQUEST_TIMEOUT));
        let result = request(&client, &options.operation_timeout(Some(REQUEST_TIMEOUT))).await;
        // Dropping a client waits for its threads.
        let _ = std::thread::Builder::new().spawn(move || drop(client));
        Ok(result?)
    }
}

impl KafkaClient for Librdkafka {
    fn list_topics(&self) -> BoxFuture<'_, Result<Vec<(String, u32)>, ClientError>> {
        let topics = self.query(|consumer| {
            let metadata = consumer.fetch_metadata(None, REQUEST_TIMEOUT)?;
            let topics = metadata.topics().iter().filter(|topic| !topic.partitions().is_empty());
            Ok(topics.map(|topic| (topic.name().to_owned(), topic.partitions().len() as u32)).collect())
        });
        // A failed query only reports a timeout. The cause arrives through the error callback.
        let with_cause = |error: ClientError| {
            let cause = self.consumer.context().connection.lock().clone();
            ClientError { message: cause.unwrap_or(error.message), ..error }
        };
        topics.map(move |topics| topics.map_err(with_cause)).boxed()
    }

    fn create_topic<'a>(&'a self, topic: &'a str, settings: TopicSettings) -> BoxFuture<'a, Result<bool, ClientError>> {
        let replication_factor = self.replication_factor;
        self.admin_request(async move |client, options| {
            let (ms, bytes) = (settings.retention_ms.to_string(), settings.retention_bytes.to_string());
            let replication = TopicReplication::Fixed(replication_factor);
            let topic = NewTopic::new(topic, settings.partitions.cast_signed(), replication);
            let topics = [topic.set("retention.ms", &ms).set("retention.bytes", &bytes)];
            match client.create_topics(&topics, options).await?.pop() {
                Some(Err((_, RDKafkaErrorCode::TopicAlreadyExists))) => Ok(false),
                Some(Err((_, code))) => Err(KafkaError::AdminOp(code)),
                _ => Ok(true),
            }
        })
        .boxed()
    }

    fn max_message_bytes<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Option<usize>> {
        self.admin_request(async move |client, options| {
            let resources = [ResourceSpecifier::Topic(topic)];
            client.describe_configs(&resources, options).await
        })
        .map(|configs| configs.ok()?.pop()?.ok()?.get("max.message.bytes")?.value.as_ref()?.parse().ok())
        .boxed()
    }

    fn offset_ranges<'a>(
        &'a self,
        topic: &'a str,
        partitions: u32,
    ) -> BoxFuture<'a, Result<Vec<Option<Range<i64>>>, ClientError>> {
        let topic = topic.to_owned();
        self.query(move |consumer| {
            // Leave out partitions without a leader, which would make the whole query wait.
            let metadata = consumer.fetch_metadata(Some(&topic), REQUEST_TIMEOUT)?;
            let known = metadata.topics().iter().flat_map(rdkafka::metadata::MetadataTopic::partitions);
            let mut request = TopicPartitionList::new();
            for partition in known.filter(|partition| partition.leader() >= 0) {
                request.add_partition(&topic, partition.id());
            }
            let mut offsets_at = |end: Offset| {
                request.set_all_offsets(end)?;
                consumer.offsets_for_times(request.clone(), REQUEST_TIMEOUT)
            };
            let (low, high) = (offsets_at(Offset::Beginning)?, offsets_at(Offset::End)?);
            let offset = |list: &TopicPartitionList, number| {
                let partition = list.find_partition(&topic, number).filter(|partition| partition.error().is_ok())?;
                partition.offset().to_raw().filter(|offset| *offset >= 0)
            };
            Ok((0..partitions.cast_signed())
                .map(|number| Some(offset(&low, number)?..offset(&high, number)?))
                .collect())
        })
        .boxed()
    }

    fn produce(
        &self,
        producer: ProducerKind,
        topic: &str,
        records: &[OutgoingRecord<'_>],
    ) -> BoxFuture<'static, Vec<(usize, ClientError)>> {
        match producer {
            ProducerKind::Spool => self.spool_producer.send(topic, records),
            ProducerKind::Output if topic.starts_with(TOPIC_PREFIX) => self.stream_output_producer.send(topic, records),
            ProducerKind::Output => self.output_producer.send(topic, records),
        }
    }

    fn consume(&self, topic: &str, partition: u32, offset: i64) -> mpsc::Receiver<FetchedBatch> {
        self.partitions.consume(topic, partition.cast_signed(), offset)
    }

    fn last_fetch_error(&self) -> Option<String> {
        self.consumer.context().other.lock().clone()
    }
}

fn client_config(defaults: &[(&str, &str)], properties: &Properties) -> ClientConfig {
    let mut config = ClientConfig::new();
    let properties = properties.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    for (name, value) in COMMON_DEFAULTS.iter().chain(defaults).copied().chain(properties) {
        config.set(name, value);
    }
    config
}

/// Removes the value from an error about a property, because it may be a secret.
fn explain_startup_error(error: KafkaError) -> anyhow::Error {
    match error {
        KafkaError::ClientConfig(_, reason, name, value) => {
            let reason = reason.replace(&format!("\"{value}\""), "\"***\"");
            let hint = if value.starts_with(['"', '\'']) { "; remove the quotes around the value" } else { "" };
            anyhow!("kafka.properties_file: librdkafka does not accept the property {name}: {reason}{hint}")
        }
        KafkaError::ClientCreation(reason) => match FILE_SETTINGS.iter().find(|(name, _)| reason.contains(name)) {
            Some((_, key)) => anyhow!("{key} must name a readable PEM file: {}", reason.trim()),
            None => anyhow!("the settings in [kafka] cannot be used: {}", reason.trim()),
        },
        _ => anyhow!("the settings in [kafka] contain a NUL character"),
    }
}

/// Runs a blocking call. Unlike `spawn_blocking`, this does not delay the exit of the process.
async fn on_thread<T: Send + 'static>(
    call: impl FnOnce() -> KafkaResult<T> + Send + 'static,
) -> Result<T, ClientError> {
    let (sender, result) = oneshot::channel();
    let _ = std::thread::Builder::new().name("kafka-query".into()).spawn(move || sender.send(call()));
    Ok(result.await.unwrap_or(Err(KafkaError::Canceled))?)
}

impl From<KafkaError> for ClientError {
    fn from(error: KafkaError) -> Self {
        use RDKafkaErrorCode as Code;

        let code = if let KafkaError::AdminOp(code) = error { Some(code) } else { error.rdkafka_error_code() };
        let kind = match code {
            Some(Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed) => ClientErrorKind::Forbidden,
            Some(Code::UnknownTopic | Code::UnknownPartition | Code::UnknownTopicOrPartition) => {
                ClientErrorKind::UnknownTopic
            }
            Some(Code::MessageSizeTooLarge | Code::MessageBatchTooLarge) => ClientErrorKind::TooLarge,
            // If a batch has several bad timestamps, librdkafka reports one of the last two codes instead.
            Some(Code::InvalidTimestamp | Code::InvalidRecord | Code::InvalidDifferentRecord) => {
                ClientErrorKind::InvalidTimestamp
            }
            _ => ClientErrorKind::Other,
        };
        Self { kind, message: code.map_or_else(|| error.to_string(), |code| code.to_string()) }
    }
}

/// Keeps the last errors that librdkafka has reported outside of any request.
#[derive(Default)]
struct LastErrors {
    connection: Mutex<Option<String>>,
    other: Mutex<Option<String>>,
}

impl ClientContext for LastErrors {
    // The status reports failures once, whereas the library logs every attempt.
    fn log(&self, _: RDKafkaLogLevel, facility: &str, text: &str) {
        tracing::debug!(facility, text, "librdkafka");
    }

    fn error(&self, error: KafkaError, reason: &str) {
        use RDKafkaErrorCode as Code;

        tracing::debug!(%error, reason, "librdkafka");
        let last = match error.rdkafka_error_code() {
            // The first only sums up other errors. The second concerns a group that the consumer never joins.
            Some(Code::AllBrokersDown | Code::GroupAuthorizationFailed) => return,
            Some(Code::BrokerTransportFailure | Code::Resolve | Code::Authentication | Code::SSL) => &self.connection,
            _ => &self.other,
        };
        // The timing at the end would make each repetition look like a new error.
        *last.lock() = Some(reason.rsplit_once(" (after ").map_or(reason, |(cause, _)| cause).to_owned());
    }
}

impl ConsumerContext for LastErrors {}
