//! The dead letters of one output or consumer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use sqlx::SqlitePool;
use tidegate_base::clock::Clock;
use tidegate_base::config::Config;
use tidegate_base::message::RecordRef;
use tidegate_store::{Statement, StoreError, Value, estimate_table_bytes};

use super::index::{DeadLetterIndex, ListLimits};
use super::overflow::{DroppedLetter, Overflow, loss_of};
use crate::backlog::{GapKind, ReplayReceiver, TopicKey, TopicRegistry, request_refused_statement};
use crate::writer::{Change, WriteError, Writer};

/// The size of a typical error text and of the index entry.
const BYTES_BESIDES_FRAME: u64 = 256;

/// Whether a list belongs to an output or to a consumer. Each kind has its own table.
#[derive(Clone, Copy)]
pub(crate) enum OwnerKind {
    Output,
    Consumer,
}

struct Queries {
    sizes: &'static str,
    read: &'static str,
    records: &'static str,
    insert: &'static str,
    update_error: &'static str,
    delete: &'static str,
    delete_all: &'static str,
    update_counters: &'static str,
    reset_dropped: &'static str,
}

/// `$owner` names both the owners' table and the column of `$table` that refers to it.
macro_rules! queries {
    ($table:literal, $owner:literal) => {
        Queries {
            sizes: concat!("SELECT message, length(frame), record FROM ", $table, " WHERE ", $owner, " = ?"),
            read: concat!(
                "SELECT message, time, error, frame FROM ",
                $table,
                " WHERE ",
                $owner,
                " = ? AND message >= ? ORDER BY message LIMIT ?"
            ),
            records: concat!(
                "SELECT time, record, record_time FROM ",
                $table,
                " WHERE ",
                $owner,
                " = ? AND message IN (SELECT value FROM json_each(?))"
            ),
            // The owner may have been deleted in the meantime.
            insert: concat!(
                "INSERT OR REPLACE INTO ",
                $table,
                "(",
                $owner,
                ", message, time, error, frame, record, record_time) ",
                "SELECT id, ?2, ?3, ?4, ?5, ?6, ?7 FROM ",
                $owner,
                " WHERE id = ?1"
            ),
            update_error: concat!("UPDATE ", $table, " SET time = ?, error = ? WHERE ", $owner, " = ? AND message = ?"),
            delete: concat!("DELETE FROM ", $table, " WHERE ", $owner, " = ? AND message = ?"),
            delete_all: concat!("DELETE FROM ", $table, " WHERE ", $owner, " = ?"),
            update_counters: concat!(
                "UPDATE ",
                $owner,
                " SET last_delivered = ?, dropped_dead_letters = dropped_dead_letters + ? WHERE id = ?"
            ),
            reset_dropped: concat!("UPDATE ", $owner, " SET dropped_dead_letters = 0 WHERE id = ?"),
        }
    };
}

/// What the lists of all outputs, or of all consumers, have in common.
#[derive(Clone)]
pub(crate) struct DeadLetterStore {
    pub(crate) readers: SqlitePool,
    pub(crate) writer: Writer,
    topics: TopicRegistry,
    clock: Clock,
    queries: &'static Queries,
    limits: ListLimits,
}

/// A message that the receiver has refused.
pub struct DeadLetter {
    /// Its id in the topic, which also identifies the entry.
    pub message_id: u64,
    /// The time of the latest refusal, in ms since the epoch.
    pub time_ms: i64,
    /// Why it was last refused.
    pub error: String,
    /// The message as it was stored in its topic.
    pub frame: Bytes,
}

/// The size of one list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetterTotals {
    /// The number of entries.
    pub count: u64,
    /// The total length of their frames.
    pub bytes: u64,
    /// How many entries the full list has dropped since it was last cleared, or a retry has last succeeded.
    pub dropped: u64,
}

/// Why a message could not be set aside.
#[derive(Debug, thiserror::Error)]
pub enum SetAsideError {
    /// The list is full, and must not drop its oldest entry.
    #[error(
        "the dead letters are full (push.dead_letters, push.dead_letter_bytes), and the receiver has accepted no \
         message since the oldest one; fix the cause, or retry or discard them"
    )]
    Full,
    /// The commit failed.
    #[error("the message cannot be stored as a dead letter: {0}")]
    Write(#[from] WriteError),
}

/// The dead letters of one output or consumer.
pub struct DeadLetters {
    store: DeadLetterStore,
    owner_id: u64,
    topic: Arc<TopicKey>,
    consumer: Box<str>,
    index: Mutex<DeadLetterIndex>,
    /// Held from reading `index` until the commit has updated it.
    change_lock: tokio::sync::Mutex<Overflow>,
    /// Held during a retry, so that concurrent requests do not send an entry twice.
    pub retry_lock: tokio::sync::Mutex<()>,
    /// The id of the newest message that the receiver has accepted.
    last_delivered: AtomicU64,
}

impl DeadLetterStore {
    pub(crate) fn new(
        kind: OwnerKind,
        config: &Config,
        readers: SqlitePool,
        writer: Writer,
        topics: TopicRegistry,
        clock: Clock,
    ) -> Self {
        let queries = match kind {
            OwnerKind::Output => &queries!("dead_letter", "push"),
            OwnerKind::Consumer => &queries!("consumer_dead_letter", "consumer"),
        };
        let limits = ListLimits { count: config.push.dead_letters, bytes: config.push.dead_letter_bytes };
        Self { readers, writer, topics, clock, queries, limits }
    }

    /// Creates the empty list of a new owner.
    pub(crate) fn create(&self, owner_id: u64, topic: &Arc<TopicKey>, consumer: &str) -> DeadLetters {
        DeadLetters {
            store: self.clone(),
            owner_id,
            topic: topic.clone(),
            consumer: consumer.into(),
            index: Mutex::default(),
            change_lock: tokio::sync::Mutex::default(),
            retry_lock: tokio::sync::Mutex::default(),
            last_delivered: AtomicU64::new(0),
        }
    }

    /// Loads the list of a stored owner. The last two arguments are from its row.
    pub(crate) async fn load(
        &self,
        owner_id: u64,
        topic: &Arc<TopicKey>,
        consumer: &str,
        last_delivered: u64,
        dropped: u64,
    ) -> Result<DeadLetters, StoreError> {
        let query = sqlx::query_as(self.queries.sizes);
        let rows: Vec<(u64, u64, Option<u64>)> = query.bind(owner_id.cast_signed()).fetch_all(&self.readers).await?;
        let mut index = DeadLetterIndex::default();
        index.dropped = dropped;
        for (id, bytes, record_id) in rows {
            index.insert(id, bytes, record_id);
        }
        let index = Mutex::new(index);
        Ok(DeadLetters { index, last_delivered: last_delivered.into(), ..self.create(owner_id, topic, consumer) })
    }
}

impl DeadLetters {
    /// The current size of the list, without a query.
    pub fn totals(&self) -> DeadLetterTotals {
        let index = self.index.lock();
        DeadLetterTotals { count: index.count() as u64, bytes: index.bytes(), dropped: index.dropped }
    }

    /// Whether the list has refused a message, which therefore stays in its queue.
    pub fn is_full(&self) -> bool {
        self.index.lock().is_full
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        let DeadLetterTotals { count, bytes, .. } = self.totals();
        estimate_table_bytes(count, bytes + count * BYTES_BESIDES_FRAME)
    }

    /// Records that the receiver has accepted a message.
    pub(crate) fn record_delivery(&self, message_id: u64) {
        self.last_delivered.fetch_max(message_id, Ordering::Relaxed);
    }

    /// Records which entries a message that the receiver has accepted overtakes.
    pub(crate) fn record_overtaking(&self, message_id: u64, frame: &[u8]) {
        self.index.lock().newest.record_acceptance(message_id, frame);
    }

    /// Whether the receiver may have accepted a later message of the same device and API as this entry.
    pub(crate) fn is_overtaken(&self, message_id: u64) -> bool {
        !self.index.lock().newest.contains(message_id)
    }

    /// Stores a refused message.
    pub(crate) async fn add(&self, message_id: u64, frame: &Bytes, error: &str) -> Result<(), SetAsideError> {
        let mut overflow = self.change_lock.lock().await;
        let last_delivered = self.last_delivered.load(Ordering::Relaxed);
        let evicted =
            self.index.lock().entries_to_evict(message_id, frame.len() as u64, last_delivered, self.store.limits);
        let Some(evicted) = evicted else {
            self.index.lock().is_full = true;
            return Err(SetAsideError::Full);
        };
        let mut statements: Vec<_> = evicted.iter().map(|id| self.delete_statement(*id)).collect();
        let record = self.read_record(message_id).await?;
        statements.push(Statement {
            sql: self.store.queries.insert,
            values: vec![
                int(self.owner_id),
                int(message_id),
                self.now(),
                Value::Text(error.into()),
                Value::Blob(frame.clone()),
                record.map_or(Value::Null, |record| int(record.id)),
                record.map_or(Value::Null, |record| Value::Int(record.time_ms)),
            ],
        });
        statements.push(Statement {
            sql: self.store.queries.update_counters,
            values: vec![int(last_delivered), int(evicted.len() as u64), int(self.owner_id)],
        });
        let dropped = self.read_dropped(&evicted).await?;
        let dropped_before = self.index.lock().dropped;
        let mut grown = overflow.clone();
        let lost = grown.add(self.receiver().as_ref(), dropped_before, &dropped, &mut statements);
        let losses = Vec::from_iter(loss_of(&self.topic, &self.consumer, &lost));
        self.store.writer.commit(Change { losses, ..Change::writing_rows(statements) }).await?;
        *overflow = grown;
        let mut index = self.index.lock();
        index.is_full = false;
        index.dropped += evicted.len() as u64;
        for id in evicted {
            index.remove(id);
        }
        index.insert(message_id, frame.len() as u64, record.map(|record| record.id));
        // A later message may have gone ahead of this one, to find out whether the endpoint works.
        if message_id > last_delivered {
            index.newest.add(message_id, frame);
        }
        Ok(())
    }

    fn receiver(&self) -> Option<ReplayReceiver> {
        ReplayReceiver::find(&self.store.topics, &self.topic, &self.consumer)
    }

    /// The record of history that a pending message was made from.
    async fn read_record(&self, message_id: u64) -> Result<Option<RecordRef>, WriteError> {
        let topic = self.store.topics.get(&self.topic);
        if let Some(record) = topic.and_then(|topic| topic.replayed_record(&self.consumer, message_id)) {
            return Ok(Some(record));
        }
        // A non-persistent topic has ids of its own.
        if self.topic.non_persistent {
            return Ok(None);
        }
        let query = sqlx::query_as("SELECT record, record_time FROM msg WHERE id = ? AND record IS NOT NULL");
        let row = query.bind(message_id.cast_signed()).fetch_optional(&self.store.readers).await;
        Ok(row.map_err(|error| read_failure(&error))?.map(|(id, time_ms)| RecordRef { id, time_ms }))
    }

    async fn read_dropped(&self, ids: &[u64]) -> Result<Vec<DroppedLetter>, WriteError> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let ids = serde_json::to_string(ids).expect("invariant: numbers always serialize");
        let query = sqlx::query_as(self.store.queries.records).bind(self.owner_id.cast_signed()).bind(ids);
        let rows: Vec<(i64, Option<u64>, Option<i64>)> =
            query.fetch_all(&self.store.readers).await.map_err(|error| read_failure(&error))?;
        let to_letter = |(refused_ms, id, time_ms): (i64, Option<u64>, Option<i64>)| DroppedLetter {
            refused_ms,
            record: id.zip(time_ms).map(|(id, time_ms)| RecordRef { id, time_ms }),
        };
        Ok(rows.into_iter().map(to_letter).collect())
    }

    /// Returns up to `limit` entries, oldest first.
    pub async fn list(&self, offset: u64, limit: u32) -> Result<Vec<DeadLetter>, StoreError> {
        let first = self.index.lock().id_at(usize::try_from(offset).unwrap_or(usize::MAX));
        match first {
            Some(first) => self.read_from(first, limit).await,
            None => Ok(Vec::new()),
        }
    }

    /// Reads one entry from the database.
    pub async fn get(&self, message_id: u64) -> Result<Option<DeadLetter>, StoreError> {
        Ok(self.read_from(message_id, 1).await?.pop().filter(|entry| entry.message_id == message_id))
    }

    async fn read_from(&self, message_id: u64, limit: u32) -> Result<Vec<DeadLetter>, StoreError> {
        let query = sqlx::query_as(self.store.queries.read);
        let query = query.bind(self.owner_id.cast_signed()).bind(message_id.cast_signed()).bind(limit);
        let rows: Vec<(u64, i64, String, Vec<u8>)> = query.fetch_all(&self.store.readers).await?;
        let entries = rows.into_iter().map(|(message_id, time_ms, error, frame)| DeadLetter {
            message_id,
            time_ms,
            error,
            frame: frame.into(),
        });
        Ok(entries.collect())
    }

    /// Records that the receiver has refused an entry again.
    pub async fn update_error(&self, message_id: u64, error: &str) -> Result<(), WriteError> {
        let statement = Statement {
            sql: self.store.queries.update_error,
            values: vec![self.now(), Value::Text(error.into()), int(self.owner_id), int(message_id)],
        };
        self.store.writer.commit_bookkeeping(vec![statement]).await
    }

    /// Deletes an entry. Returns false if it does not exist.
    pub async fn delete(&self, message_id: u64) -> Result<bool, WriteError> {
        self.remove(message_id, false).await
    }

    /// Deletes an entry that the receiver has now accepted, and has the dropped entries sent from history.
    pub async fn delete_accepted(&self, message_id: u64) -> Result<(), WriteError> {
        self.remove(message_id, true).await.map(drop)
    }

    async fn remove(&self, message_id: u64, is_accepted: bool) -> Result<bool, WriteError> {
        let mut overflow = self.change_lock.lock().await;
        let DeadLetterTotals { count, dropped, .. } = self.totals();
        // Nothing would show the dropped entries of an empty list.
        let refilled = self.receiver().filter(|_| dropped > 0 && (is_accepted || count <= 1));
        let mut statements = vec![self.delete_statement(message_id)];
        if let Some(receiver) = &refilled {
            statements.push(request_refused_statement(receiver.id));
            statements.push(Statement { sql: self.store.queries.reset_dropped, values: vec![int(self.owner_id)] });
        }
        self.store.writer.delete_rows(statements).await?;
        if let Some(receiver) = &refilled {
            *overflow = Overflow::default();
            self.index.lock().dropped = 0;
            receiver.request_refill(&self.store.topics);
        }
        let mut index = self.index.lock();
        let existed = index.remove(message_id);
        index.is_full &= !existed;
        Ok(existed)
    }

    /// Deletes all entries, and forgets the dropped ones. Returns the number of deleted entries.
    pub async fn clear(&self) -> Result<usize, WriteError> {
        let mut overflow = self.change_lock.lock().await;
        let statements = [self.store.queries.delete_all, self.store.queries.reset_dropped];
        let mut statements = Vec::from(statements.map(|sql| Statement { sql, values: vec![int(self.owner_id)] }));
        statements.extend(self.receiver().map(|receiver| GapKind::Refused.delete_statement(receiver.id, 0..=u32::MAX)));
        self.store.writer.delete_rows(statements).await?;
        *overflow = Overflow::default();
        Ok(std::mem::take(&mut *self.index.lock()).count())
    }

    fn delete_statement(&self, message_id: u64) -> Statement {
        Statement { sql: self.store.queries.delete, values: vec![int(self.owner_id), int(message_id)] }
    }

    fn now(&self) -> Value {
        Value::Int(self.store.clock.now_ms())
    }
}

fn read_failure(error: &sqlx::Error) -> WriteError {
    tracing::warn!(%error, "cannot read dead letters");
    WriteError::Failed
}

fn int(number: u64) -> Value {
    Value::Int(number.cast_signed())
}
