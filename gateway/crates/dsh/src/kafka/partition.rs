//! The state of one Kafka partition, which `sending.rs` and `receiving.rs` share.

use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use tokio::sync::watch;

use super::position::{IdHeader, PartitionPosition};
use super::status::ProblemKey;
use super::topics::{KafkaStream, TopicState};
use crate::log::sqlite::replication::PartitionId;

/// Delay after the database could not be read.
pub(super) const STORE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// What the sending and the receiving half share.
pub(super) struct Partition {
    pub(super) stream: Arc<KafkaStream>,
    /// The name of the Kafka topic.
    pub(super) topic: Arc<str>,
    pub(super) id: PartitionId,
    pub(super) id_header: IdHeader,
    pub(super) topic_state: watch::Receiver<Option<TopicState>>,
    /// The `seq` up to which spooled records have been written or dropped, and when it last advanced.
    pub(super) sent: watch::Sender<(i64, Instant)>,
    /// The `seq` up to which local records are known to be in Kafka, from the stored position and from their echoes.
    pub(super) confirmed_seq: watch::Sender<i64>,
    /// Whether the partition has been read to its end at least once.
    pub(super) is_caught_up: watch::Sender<bool>,
}

impl Partition {
    pub(super) fn new(
        stream: Arc<KafkaStream>,
        topic: Arc<str>,
        id: PartitionId,
        topic_state: watch::Receiver<Option<TopicState>>,
    ) -> Self {
        Self {
            id_header: IdHeader::for_partition(&topic, id.1),
            stream,
            topic,
            id,
            topic_state,
            sent: watch::Sender::new((0, Instant::now())),
            confirmed_seq: watch::Sender::default(),
            is_caught_up: watch::Sender::default(),
        }
    }

    pub(super) async fn load_position(&self) -> PartitionPosition {
        loop {
            match self.stream.replica.load_position(&self.id).await {
                // If a database recovery has damaged the position, we read the partition from its start.
                Ok(stored) => return PartitionPosition::decode(&*stored.unwrap_or_default()).unwrap_or_default(),
                Err(error) => self.report_read_problem(&error),
            }
            tokio::time::sleep(STORE_RETRY_DELAY).await;
        }
    }

    pub(super) fn report_read_problem(&self, cause: &dyn std::fmt::Display) {
        let problem = format!("The Kafka topic {} is not being read: {cause}.", self.topic);
        self.stream.health.report(ProblemKey::Reading(self.id.clone()), problem);
    }
}
