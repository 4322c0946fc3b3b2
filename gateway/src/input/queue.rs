//! An input's messages that wait to be decoded.
//!
//! The engine's backlog is not used, because it stores notification frames, commits cursors apart from other changes,
//! and holds messages only for subscriptions.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message as _;
use sqlx::SqlitePool;
use tokio::sync::Notify;

use super::notices::InputNotices;
use super::statistics::InputStatistics;
use crate::base::clock::Clock;
use crate::base::message::Tenant;
use crate::base::raw_message::{RawMessage, RawProperty};
use crate::broker::{DurableSubscriber, Publisher};
use crate::engine::writer::{Change, WriteError, Writer};
use crate::http::shared_state::SharedState;
use crate::mqtt::codec::readable_properties;
use crate::mqtt::message::ApplicationMessage;
use crate::store::{Statement, StoreError, Value};

/// The quota overhead per message, which bounds the number of small messages.
pub(super) const MESSAGE_OVERHEAD_BYTES: u64 = 64;
/// The worker reads messages beyond this size from the disk.
const MAX_CACHED_BYTES: u64 = 1 << 20;
/// A batch has at most this size, unless it is one message.
pub(super) const MAX_BATCH_BYTES: u64 = 1 << 20;
pub(super) const MAX_SAMPLES: usize = 20;
/// The newest sample is kept whatever its size.
const MAX_SAMPLE_BYTES: u64 = 256 << 10;

/// Why messages were not added to an input.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AppendError {
    /// The input is full, and its `onFull` is `reject`.
    #[error("{0}")]
    Full(String),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// A stored message.
#[derive(Clone)]
pub(super) struct QueuedMessage {
    pub(super) seq: u64,
    /// What it counts towards the quota.
    pub(super) bytes: u64,
    /// `None` if it has to be read, or could not be read.
    pub(super) message: Option<Arc<RawMessage>>,
}

struct QueueEntry {
    queued: QueuedMessage,
    is_committed: bool,
}

#[derive(Default)]
struct QueueState {
    /// By `seq`. The worker takes entries only up to the first that is not committed.
    waiting: VecDeque<QueueEntry>,
    /// How many entries at the front the worker is decoding. They are not evicted.
    claimed: usize,
    /// The `seq` and size of the decoded messages that are kept.
    samples: VecDeque<(u64, u64)>,
    last_seq: u64,
    waiting_bytes: u64,
    cached_bytes: u64,
    held_bytes: u64,
    quota_bytes: u64,
    rejects_when_full: bool,
    statistics: InputStatistics,
}

impl QueueState {
    fn remove(&mut self, index: usize) -> Option<QueuedMessage> {
        let removed = self.waiting.remove(index)?.queued;
        self.waiting_bytes -= removed.bytes;
        self.cached_bytes -= removed.message.as_ref().map_or(0, |_| removed.bytes);
        Some(removed)
    }

    /// The samples that remain once the first `count` waiting messages are decoded.
    fn samples_after(&self, count: usize) -> VecDeque<(u64, u64)> {
        let decoded = self.waiting.range(..count).map(|entry| (entry.queued.seq, entry.queued.bytes));
        let (mut kept, mut total) = (VecDeque::new(), 0);
        for (seq, bytes) in self.samples.iter().copied().chain(decoded).rev().take(MAX_SAMPLES) {
            total += bytes;
            if total > MAX_SAMPLE_BYTES && !kept.is_empty() {
                break;
            }
            kept.push_front((seq, bytes));
        }
        kept
    }
}

/// The queue of one input. Sources append to it, and the input's worker takes from it.
pub(crate) struct InputQueue {
    pub(crate) id: u64,
    pub(crate) tenant: Tenant,
    pub(crate) name: Arc<str>,
    pub(crate) notices: InputNotices,
    /// Wakes the worker.
    pub(super) wakeup: Notify,
    state: Mutex<QueueState>,
    store: SqlitePool,
    writer: Writer,
    clock: Clock,
}

impl InputQueue {
    /// Reads the sizes of the input's stored messages. Those up to `position` are samples.
    pub(super) async fn load(
        shared: &SharedState,
        (id, tenant, name): (u64, Tenant, Arc<str>),
        position: u64,
    ) -> Result<Self, StoreError> {
        let sql = "SELECT seq, length(message) FROM input_message WHERE input = ? ORDER BY seq";
        let rows: Vec<(u64, u64)> = sqlx::query_as(sql).bind(id.cast_signed()).fetch_all(&shared.store).await?;
        let mut state = QueueState { last_seq: position, ..QueueState::default() };
        for (seq, length) in rows {
            let bytes = length + MESSAGE_OVERHEAD_BYTES;
            if seq <= position {
                state.samples.push_back((seq, bytes));
            } else {
                state
                    .waiting
                    .push_back(QueueEntry { queued: QueuedMessage { seq, bytes, message: None }, is_committed: true });
                (state.last_seq, state.waiting_bytes) = (seq, state.waiting_bytes + bytes);
            }
        }
        let (store, writer, clock) = (shared.store.clone(), shared.writer.clone(), shared.clock.clone());
        let notices = InputNotices::default();
        Ok(Self { id, tenant, name, notices, wakeup: Notify::new(), state: Mutex::new(state), store, writer, clock })
    }

    pub(super) fn set_quota(&self, quota_bytes: u64, rejects_when_full: bool) {
        let mut state = self.state.lock();
        (state.quota_bytes, state.rejects_when_full) = (quota_bytes, rejects_when_full);
    }

    /// Stores messages in one commit with `statements`. The future must not be dropped before it completes, or the
    /// worker would wait for the messages forever.
    pub(crate) async fn append(
        &self,
        messages: Vec<RawMessage>,
        mut statements: Vec<Statement>,
    ) -> Result<(), AppendError> {
        if let Some(reason) = messages.first().and_then(|first| self.quota_refusal(first.encoded_len())) {
            return Err(AppendError::Full(reason));
        }
        let seqs: Vec<u64> = messages.into_iter().map(|message| self.stage_raw(message, &mut statements)).collect();
        let committed = self.writer.commit(Change { only_appends: true, ..Change::writing_rows(statements) }).await;
        seqs.into_iter().for_each(|seq| self.finish(seq, committed.is_ok()));
        Ok(committed?)
    }

    fn stage_raw(&self, message: RawMessage, statements: &mut Vec<Statement>) -> u64 {
        let encoded = message.encode_to_vec();
        let bytes = encoded.len() as u64 + MESSAGE_OVERHEAD_BYTES;
        let state = &mut *self.state.lock();
        let mut evicted = None;
        // Held messages are left out here, because the worker evicts them first.
        while !state.rejects_when_full
            && state.waiting_bytes + bytes > state.quota_bytes
            && state.waiting.get(state.claimed).is_some_and(|entry| entry.is_committed)
            && let Some(QueuedMessage { seq, .. }) = state.remove(state.claimed)
        {
            evicted = Some((evicted.map_or(seq, |(first, _)| first), seq));
            state.statistics.dropped_for_quota += 1;
            state.statistics.last_full_ms = Some(self.clock.now_ms());
        }
        if let Some((first, last)) = evicted {
            statements.push(
                self.statement("DELETE FROM input_message WHERE input = ? AND seq BETWEEN ? AND ?", [first, last]),
            );
        }
        state.last_seq += 1;
        let seq = state.last_seq;
        let message = (state.cached_bytes + bytes <= MAX_CACHED_BYTES).then(|| Arc::new(message));
        state.cached_bytes += message.as_ref().map_or(0, |_| bytes);
        state.waiting_bytes += bytes;
        state.waiting.push_back(QueueEntry { queued: QueuedMessage { seq, bytes, message }, is_committed: false });
        statements.push(Statement {
            // The input may have been deleted in the meantime.
            sql: "INSERT INTO input_message(input, seq, message) SELECT ?1, ?2, ?3 FROM input WHERE id = ?1",
            values: vec![Value::Int(self.id.cast_signed()), Value::Int(seq.cast_signed()), Value::Blob(encoded.into())],
        });
        seq
    }

    /// A statement whose parameters are the input's id and `numbers`.
    pub(super) fn statement<const N: usize>(&self, sql: &'static str, numbers: [u64; N]) -> Statement {
        let values = [self.id].into_iter().chain(numbers).map(|number| Value::Int(number.cast_signed()));
        Statement { sql, values: values.collect() }
    }

    /// Returns the oldest messages, and protects them from eviction until the next call or [`InputQueue::remove_claimed`].
    pub(super) async fn claim(&self, max_messages: usize) -> Result<Vec<QueuedMessage>, StoreError> {
        let mut claimed: Vec<QueuedMessage> = {
            let (mut state, mut total) = (self.state.lock(), 0);
            let fits = |entry: &&QueueEntry| {
                total += entry.queued.bytes;
                entry.is_committed && (total <= MAX_BATCH_BYTES || total == entry.queued.bytes)
            };
            let claimed: Vec<_> =
                state.waiting.iter().take(max_messages).take_while(fits).map(|entry| entry.queued.clone()).collect();
            state.claimed = claimed.len();
            claimed
        };
        let sql = "SELECT seq, message FROM input_message WHERE input = ? AND seq IN (SELECT value FROM json_each(?))";
        self.read_missing(sql, &mut claimed).await?;
        Ok(claimed)
    }

    /// Reads the messages that are not in memory. `sql` selects `seq` and `message` by input and a JSON array of `seq`.
    pub(super) async fn read_missing(
        &self,
        sql: &'static str,
        messages: &mut [QueuedMessage],
    ) -> Result<(), StoreError> {
        let missing: Vec<u64> =
            messages.iter().filter(|queued| queued.message.is_none()).map(|queued| queued.seq).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let query = sqlx::query_as(sql).bind(self.id.cast_signed()).bind(serde_json::Value::from(missing).to_string());
        let rows: Vec<(u64, Vec<u8>)> = query.fetch_all(&self.store).await?;
        for (seq, encoded) in rows {
            if let Ok(index) = messages.binary_search_by_key(&seq, |queued| queued.seq) {
                messages[index].message = RawMessage::decode(&*encoded).ok().map(Arc::new);
            }
        }
        Ok(())
    }

    /// The statements that move the position past the first `count` claimed messages, and delete old samples.
    pub(super) fn advance_statements(&self, count: usize) -> [Statement; 2] {
        let samples = self.state.lock().samples_after(count);
        let seq_of = |sample: Option<&(u64, u64)>| sample.expect("invariant: a batch has a message").0;
        [
            self.statement("UPDATE input SET position = ?2 WHERE id = ?1", [seq_of(samples.back())]),
            self.statement("DELETE FROM input_message WHERE input = ? AND seq < ?", [seq_of(samples.front())]),
        ]
    }

    /// Call this once [`InputQueue::advance_statements`] are committed.
    pub(super) fn remove_claimed(&self, count: usize) {
        let mut state = self.state.lock();
        state.samples = state.samples_after(count);
        (0..count).for_each(|_| drop(state.remove(0)));
        state.claimed = 0;
        if state.waiting.len() < state.waiting.capacity() / 8 {
            let capacity = state.waiting.len().max(count) * 2;
            state.waiting.shrink_to(capacity);
        }
    }

    pub(super) fn set_held(&self, messages: usize, bytes: u64) {
        let mut state = self.state.lock();
        (state.statistics.held_messages, state.held_bytes) = (messages, bytes);
    }

    /// How many bytes of held messages must be evicted.
    pub(super) fn excess_held_bytes(&self) -> u64 {
        let QueueState { held_bytes, waiting_bytes, quota_bytes, rejects_when_full, .. } = *self.state.lock();
        if rejects_when_full { 0 } else { (held_bytes + waiting_bytes).saturating_sub(quota_bytes).min(held_bytes) }
    }

    /// The newest messages, oldest first, whether or not they have been decoded.
    pub(crate) async fn samples(&self) -> Result<Vec<RawMessage>, StoreError> {
        let oldest = {
            let state = self.state.lock();
            state.samples_after(state.waiting.len()).front().map_or(0, |(seq, _)| *seq)
        };
        let sql = "SELECT message FROM input_message WHERE input = ? AND seq >= ? ORDER BY seq DESC LIMIT ?";
        let query =
            sqlx::query_scalar(sql).bind(self.id.cast_signed()).bind(oldest.cast_signed()).bind(MAX_SAMPLES as i64);
        let rows: Vec<Vec<u8>> = query.fetch_all(&self.store).await?;
        Ok(rows.iter().rev().filter_map(|encoded| RawMessage::decode(&**encoded).ok()).collect())
    }

    pub(crate) fn statistics(&self) -> InputStatistics {
        let state = self.state.lock();
        let (waiting_messages, bytes) = (state.waiting.len(), state.waiting_bytes + state.held_bytes);
        InputStatistics { waiting_messages, bytes, ..state.statistics.clone() }
    }

    pub(crate) fn update_statistics(&self, update: impl FnOnce(&mut InputStatistics)) {
        update(&mut self.state.lock().statistics);
    }

    fn quota_refusal(&self, message_bytes: usize) -> Option<String> {
        let mut state = self.state.lock();
        let used = state.waiting_bytes + state.held_bytes;
        // An empty input accepts any message, because a sender would otherwise resend a large one forever.
        if !state.rejects_when_full
            || used == 0
            || used + message_bytes as u64 + MESSAGE_OVERHEAD_BYTES <= state.quota_bytes
        {
            return None;
        }
        state.statistics.refused += 1;
        state.statistics.last_full_ms = Some(self.clock.now_ms());
        let (name, quota) = (&self.name, state.quota_bytes);
        Some(format!("the input '{name}' has reached its quota of {quota} bytes; see 'tidegate input show {name}'"))
    }
}

impl DurableSubscriber for InputQueue {
    fn refusal(&self, message: &ApplicationMessage, _: &Publisher) -> Option<String> {
        self.quota_refusal(message.bytes())
    }

    fn stage(&self, message: &ApplicationMessage, publisher: &Publisher, statements: &mut Vec<Statement>) -> u64 {
        let properties = readable_properties(&message.properties).into_iter();
        let message = RawMessage {
            topic: message.topic.clone(),
            client_id: publisher.client_id.to_string(),
            payload: message.payload.clone(),
            time_ms: self.clock.now_ms(),
            properties: properties.map(|(name, value)| RawProperty { name, value }).collect(),
            transport: "mqtt".to_owned(),
            user: Some(publisher.user.to_string()),
        };
        self.stage_raw(message, statements)
    }

    fn finish(&self, seq: u64, is_stored: bool) {
        let mut state = self.state.lock();
        let Ok(index) = state.waiting.binary_search_by_key(&seq, |entry| entry.queued.seq) else { return };
        if is_stored {
            state.waiting[index].is_committed = true;
            state.statistics.received += 1;
        } else {
            state.remove(index);
        }
        drop(state);
        self.wakeup.notify_one();
    }
}
