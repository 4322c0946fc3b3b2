//! The interface to a Kafka client library. Only its implementation depends on the cargo feature `kafka`.
//!
//! The library is librdkafka, because no Rust client is as proven in production. It is optional because it needs
//! OpenSSL and a C build.
#![cfg_attr(not(feature = "kafka"), allow(dead_code, reason = "only the Kafka client uses all of it"))]

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidegate_base::config::Config;
use tokio::sync::mpsc;

use crate::settings::KafkaConfig;

/// A connection to one cluster.
pub trait KafkaClient: Send + Sync {
    /// Returns the name and the number of partitions of every topic that the user may see.
    fn list_topics(&self) -> BoxFuture<'_, Result<Vec<(String, u32)>, ClientError>>;

    /// Creates a topic. Returns `false` if it already exists.
    fn create_topic<'a>(&'a self, topic: &'a str, settings: TopicSettings) -> BoxFuture<'a, Result<bool, ClientError>>;

    /// Returns a topic's `max.message.bytes`, if the user may read it.
    fn max_message_bytes<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Option<usize>>;

    /// Returns the offsets that can be read in each partition. `None` stands for a partition that is not available.
    fn offset_ranges<'a>(
        &'a self,
        topic: &'a str,
        partitions: u32,
    ) -> BoxFuture<'a, Result<Vec<Option<Range<i64>>>, ClientError>>;

    /// Queues the records in order, before the future is polled. Resolves to the indexes and errors of those that were
    /// not written, in ascending order.
    fn produce(
        &self,
        producer: ProducerKind,
        topic: &str,
        records: &[OutgoingRecord<'_>],
    ) -> BoxFuture<'static, Vec<(usize, ClientError)>>;

    /// Reads a partition from `offset` until the receiver is dropped. The channel closes if the offset may no longer
    /// be valid.
    fn consume(&self, topic: &str, partition: u32, offset: i64) -> mpsc::Receiver<FetchedBatch>;

    /// The last error from fetching records, which the library does not attribute to a topic.
    fn last_fetch_error(&self) -> Option<String>;
}

/// The settings of a new topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    /// The number of partitions.
    pub(crate) partitions: u32,
    /// `retention.ms`
    pub(crate) retention_ms: u64,
    /// `retention.bytes`, which applies to each partition.
    pub(crate) retention_bytes: u64,
}

/// Selects a producer. Both kinds are idempotent and wait for all in-sync replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProducerKind {
    /// Retries forever, because only the library's own retries are free of duplicates.
    Spool,
    /// Gives up after `push.timeout_seconds`, so that the output can report the failure.
    Output,
}

/// A record to write.
pub struct OutgoingRecord<'a> {
    /// `None` chooses the partition from the key, as Kafka's Java client does.
    pub(crate) partition: Option<u32>,
    /// `None` for the current time.
    pub(crate) time_ms: Option<i64>,
    /// The key.
    pub(crate) key: &'a [u8],
    /// The value. It is never null.
    pub(crate) value: &'a [u8],
    /// Names and values.
    pub(crate) headers: Vec<(&'a str, &'a str)>,
}

/// Consecutive records of one partition.
#[derive(Debug, Default)]
pub struct FetchedBatch {
    /// May be empty.
    pub(crate) records: Vec<FetchedRecord>,
    /// Where reading continues. It is beyond the last record if transaction markers follow it.
    pub(crate) next_offset: i64,
}

/// A record that was read.
#[derive(Clone, Debug, Default)]
pub(crate) struct FetchedRecord {
    /// The offset in its partition.
    pub(crate) offset: i64,
    /// The timestamp, if the record has one.
    pub(crate) time_ms: Option<i64>,
    /// Empty if the key is null.
    pub(crate) key: Bytes,
    /// `None` if the value is null.
    pub(crate) value: Option<Bytes>,
    /// The value of the header [`RECORD_ID_HEADER`].
    pub(crate) id_header: Option<Bytes>,
}

/// The header with which a gateway marks its records.
pub(crate) const RECORD_ID_HEADER: &str = "tidegate-record";

/// A failed operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ClientError {
    /// What the caller can do about it.
    pub(crate) kind: ClientErrorKind,
    /// A description for operators. Contains no secrets.
    pub(crate) message: String,
}

/// The category of a [`ClientError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientErrorKind {
    /// The user lacks a permission.
    Forbidden,
    /// The topic or partition does not exist.
    UnknownTopic,
    /// The record, or the batch that it was in, is too large.
    TooLarge,
    /// The record's timestamp is too far from the broker's clock.
    InvalidTimestamp,
    /// Any other failure.
    Other,
}

/// Fails if the settings are invalid, or this build has no Kafka client.
pub(crate) fn check(config: &Config) -> anyhow::Result<()> {
    let settings = config.section::<KafkaConfig>();
    if settings.bootstrap_servers.is_none() {
        return Ok(());
    }
    settings.check().map_err(anyhow::Error::msg)?;
    #[cfg(feature = "kafka")]
    return super::properties::from_config(settings).map(drop);
    #[cfg(not(feature = "kafka"))]
    anyhow::bail!(
        "kafka.bootstrap_servers is set, but this build has no Kafka client: install the Debian package for x86-64 or \
         aarch64, or build with 'cargo build --release --features kafka'"
    )
}

/// Creates the client if `kafka.bootstrap_servers` is set. It connects in the background.
pub(crate) fn create(config: &Config) -> anyhow::Result<Option<Arc<dyn KafkaClient>>> {
    #[cfg(feature = "kafka")]
    if config.section::<KafkaConfig>().bootstrap_servers.is_some() {
        return Ok(Some(Arc::new(super::librdkafka::Librdkafka::new(config)?)));
    }
    check(config).map(|()| None)
}
