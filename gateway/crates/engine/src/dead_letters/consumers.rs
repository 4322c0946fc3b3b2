//! The dead letters of consumers that connect over WebSocket or MQTT.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use sqlx::SqlitePool;
use tidegate_base::clock::Clock;
use tidegate_base::config::Config;
use tidegate_store::StoreError;
use tokio::time::timeout;

use super::list::{DeadLetterStore, DeadLetters, OwnerKind, SetAsideError};
use crate::backlog::{BodyCache, Topic, TopicKey, TopicRegistry};
use crate::consumer::slot_of_frame;
use crate::writer::Writer;

/// How long a client may take to acknowledge a dead letter that is sent again.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// The lists of all consumers. Cheap to clone.
#[derive(Clone)]
pub struct ConsumerDeadLetters {
    store: DeadLetterStore,
    topics: TopicRegistry,
    bodies: BodyCache,
    /// By the id of the consumer's row, which is never reused.
    lists: Arc<Mutex<BTreeMap<u64, ConsumerList>>>,
}

/// The dead letters of one consumer.
#[derive(Clone)]
pub struct ConsumerList {
    /// The consumer's topic.
    pub topic: Arc<Topic>,
    /// The consumer's name.
    pub consumer: Box<str>,
    /// The entries.
    pub letters: Arc<DeadLetters>,
    writer: Writer,
    bodies: BodyCache,
}

/// Why a consumer's oldest message was not skipped.
#[derive(Debug, thiserror::Error)]
pub enum SkipError {
    /// The backlog is empty.
    #[error("The consumer has no unacknowledged message.")]
    NoMessage,
    /// The caller has expected another message.
    #[error("The consumer's oldest message is {0}, and only that one can be skipped.")]
    NotOldest(u64),
    /// The message cannot be read.
    #[error(transparent)]
    Read(#[from] StoreError),
    /// The message cannot be stored as a dead letter.
    #[error(transparent)]
    SetAside(#[from] SetAsideError),
}

/// Why a dead letter was not acknowledged.
pub enum RetryFailure {
    /// The client has refused it again.
    Refused(String),
    /// No client has answered.
    Unanswered(String),
}

impl ConsumerDeadLetters {
    /// Loads the lists of the stored consumers.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn load(
        config: &Config,
        readers: SqlitePool,
        writer: Writer,
        clock: Clock,
        topics: TopicRegistry,
        bodies: BodyCache,
    ) -> Result<Self, StoreError> {
        let query = sqlx::query_as(
            "SELECT consumer.id, tenant, topic.name, consumer.name, last_delivered, dropped_dead_letters
             FROM consumer JOIN topic ON topic.id = consumer.topic
             WHERE EXISTS (SELECT 1 FROM consumer_dead_letter AS letter WHERE letter.consumer = consumer.id)",
        );
        let rows: Vec<(u64, String, String, String, u64, u64)> = query.fetch_all(&readers).await?;
        let store = DeadLetterStore::new(OwnerKind::Consumer, config, readers, writer, topics.clone(), clock);
        let all = Self { store, topics, bodies, lists: Arc::default() };
        for (id, tenant, name, consumer, last_delivered, dropped) in rows {
            let key = TopicKey { tenant: tenant.as_str().into(), name: name.into(), non_persistent: false };
            let Some(topic) = all.topics.get(&key) else { continue };
            let letters = all.store.load(id, topic.key(), &consumer, last_delivered, dropped).await?;
            all.lists.lock().insert(id, all.new_list(topic, &consumer, letters));
        }
        Ok(all)
    }

    fn new_list(&self, topic: Arc<Topic>, consumer: &str, letters: DeadLetters) -> ConsumerList {
        let writer = self.store.writer.clone();
        ConsumerList {
            topic,
            consumer: consumer.into(),
            letters: Arc::new(letters),
            writer,
            bodies: self.bodies.clone(),
        }
    }

    /// The list of a consumer, if it exists and its topic is persistent.
    pub fn get(&self, topic: &TopicKey, consumer: &str) -> Option<ConsumerList> {
        let topic = self.topics.get(topic)?;
        let id = topic.consumer_row_id(consumer)?;
        let mut lists = self.lists.lock();
        if !lists.contains_key(&id) {
            self.remove_deleted(&mut lists);
        }
        let create = || self.new_list(topic.clone(), consumer, self.store.create(id, topic.key(), consumer));
        Some(lists.entry(id).or_insert_with(create).clone())
    }

    /// The lists that have entries.
    pub fn non_empty(&self) -> Vec<ConsumerList> {
        let mut lists = self.lists.lock();
        self.remove_deleted(&mut lists);
        lists.values().filter(|list| list.letters.totals().count > 0).cloned().collect()
    }

    /// The estimated disk space of all lists.
    pub fn disk_bytes(&self) -> u64 {
        self.non_empty().iter().map(|list| list.letters.disk_bytes()).sum()
    }

    /// Forgets the lists of deleted consumers. A trigger has deleted their rows.
    fn remove_deleted(&self, lists: &mut BTreeMap<u64, ConsumerList>) {
        let row_id = |list: &ConsumerList| self.topics.get(list.topic.key())?.consumer_row_id(&list.consumer);
        lists.retain(|id, list| row_id(list) == Some(*id));
    }
}

impl ConsumerList {
    /// Stores a message as a dead letter, and then acknowledges it on disk.
    pub(crate) async fn set_aside(&self, id: u64, frame: &Bytes, reason: &str) -> Result<(), SetAsideError> {
        self.letters.record_delivery(self.topic.newest_acknowledged(&self.consumer));
        self.letters.add(id, frame, reason).await?;
        self.acknowledge(id).await;
        Ok(())
    }

    pub(crate) async fn acknowledge(&self, id: u64) {
        self.writer.acknowledge(self.topic.clone(), self.consumer.clone(), vec![id]).await;
    }

    /// Turns the consumer's oldest message into a dead letter, and returns it with its id.
    ///
    /// # Errors
    /// Fails if `expected_id` is given, and is not the id of that message.
    pub async fn skip_oldest(&self, expected_id: Option<u64>, reason: &str) -> Result<(u64, Bytes), SkipError> {
        let _guard = self.letters.retry_lock.lock().await;
        self.writer.wait_until_written().await;
        let oldest = self.topic.peek(Some(&self.consumer), 1, &self.bodies).await?;
        let (id, frame) = oldest.unwrap_or_default().pop().ok_or(SkipError::NoMessage)?;
        if expected_id.is_some_and(|expected| expected != id) {
            return Err(SkipError::NotOldest(id));
        }
        self.set_aside(id, &frame, reason).await?;
        // A client that connects now starts from the cursor, so that must be written first.
        self.writer.wait_until_written().await;
        self.topic.skip_oldest(&self.consumer, id);
        Ok((id, frame))
    }

    /// Sends a dead letter to a connected client, and waits for its answer. The caller holds the list's `retry_lock`.
    ///
    /// # Errors
    /// Fails unless the client acknowledges the message.
    pub async fn resend(&self, id: u64, frame: Bytes) -> Result<(), RetryFailure> {
        self.writer.wait_until_written().await;
        let slot = slot_of_frame(&frame);
        let pending = self.topic.resend(&self.consumer, id, slot, frame);
        let mut pending = pending.map_err(|error| RetryFailure::Unanswered(error.to_string()))?;
        match timeout(RETRY_TIMEOUT, &mut pending.reply).await {
            Ok(Ok(reply)) => reply.map_err(RetryFailure::Refused),
            Ok(Err(_)) => Err(RetryFailure::Unanswered("the client disconnected before it answered".to_owned())),
            Err(_) => {
                Err(RetryFailure::Unanswered(format!("the client did not answer within {} s", RETRY_TIMEOUT.as_secs())))
            }
        }
    }
}
