//! How a replay hands its messages to one consumer, and learns that they are acknowledged.

use std::ops::Range;
use std::sync::Arc;

use tidegate_store::{Statement, Value};

use super::consumer_state::ConsumerState;
use super::missed_period::MissedPeriod;
use super::replayed_messages::ReplayedMessage;
use super::topic::Topic;
use super::topic_key::TopicKey;
use super::topic_registry::TopicRegistry;

/// A batch that a consumer gets once its [`crate::writer::Change`] is committed.
#[derive(Clone)]
pub struct ReplayBatch {
    /// The row in the table `replay` that gets the id of the first message.
    pub replay_id: u64,
    /// The consumer that gets the messages.
    pub receiver: ReplayReceiver,
    /// Numbered from 0.
    pub messages: Arc<[ReplayedMessage]>,
}

impl ReplayBatch {
    /// How many ids the batch uses up. The last one stays unused, because a gap message may borrow the id just before
    /// the next message of the topic, and must not share it with a replayed message.
    pub(super) fn id_count(&self) -> u64 {
        self.messages.len() as u64 + 1
    }

    pub(super) fn first_id_statement(&self, first_id: u64) -> Statement {
        let values = vec![Value::Int(first_id.cast_signed()), Value::Int(self.replay_id.cast_signed())];
        Statement { sql: "UPDATE replay SET first_message = ? WHERE id = ?", values }
    }
}

impl ConsumerState {
    /// Removes a replayed message that no client has acknowledged, even if it is in flight.
    pub(super) fn withdraw_replayed(&mut self, id: u64) {
        if !self.replayed.remove(id) {
            return;
        }
        self.stats.redeliveries.remove(id);
        if let Some(connected) = &mut self.connected {
            connected.pending_replayed.pop_front_if(|pending| pending.id == id);
            connected.group.remove(id);
            connected.group_changed.send_replace(());
        }
    }
}

/// A consumer of a persistent topic, or an output, as a replay sees it.
#[derive(Clone)]
pub struct ReplayReceiver {
    topic: Arc<Topic>,
    /// The consumer's name.
    pub name: Box<str>,
    /// The id of the consumer's row, which is never reused.
    pub id: u64,
}

impl ReplayReceiver {
    /// Returns `None` if the consumer does not exist, or its topic is not persistent.
    pub fn find(topics: &TopicRegistry, key: &TopicKey, name: &str) -> Option<Self> {
        let topic = topics.get(key)?;
        let id = topic.consumer_row_id(name)?;
        Some(Self { topic, name: name.into(), id })
    }

    /// The consumer's topic.
    pub fn topic(&self) -> &Arc<TopicKey> {
        self.topic.key()
    }

    /// Returns `None` once the consumer is deleted, even if another one has taken its name.
    fn with_state<T>(&self, access: impl FnOnce(&mut ConsumerState) -> T) -> Option<T> {
        let mut log = self.topic.log();
        log.consumers.get_mut(&self.name).filter(|state| state.id.cast_unsigned() == self.id).map(access)
    }

    /// Whether the consumer has not been deleted.
    pub fn exists(&self) -> bool {
        self.with_state(|_| ()).is_some()
    }

    /// Whether a client or an output is attached.
    pub fn is_connected(&self) -> bool {
        self.with_state(|state| state.connected.is_some()).unwrap_or_default()
    }

    /// Gives the consumer a batch. It must have none, and its topic must have all older messages.
    pub fn offer(&self, first_id: u64, messages: &[ReplayedMessage]) {
        self.with_state(|state| {
            let with_id = |message: &ReplayedMessage| (first_id + u64::from(message.number), message.clone());
            state.replayed.messages = messages.iter().map(with_id).collect();
            if let Some(connected) = &mut state.connected {
                connected.pending_replayed = state.replayed.message_refs().collect();
                connected.group_changed.send_replace(());
            }
        });
    }

    /// The number of messages that the consumer has not acknowledged.
    pub fn pending_count(&self) -> usize {
        self.with_state(|state| state.replayed.messages.len()).unwrap_or_default()
    }

    /// The messages that the consumer has not acknowledged.
    pub fn pending(&self) -> Vec<ReplayedMessage> {
        self.with_state(|state| state.replayed.messages.values().cloned().collect()).unwrap_or_default()
    }

    /// Resolves once the consumer has acknowledged its batch. It may never do so if the consumer is deleted.
    pub async fn wait_until_acknowledged(&self) {
        let emptied = |state: &mut ConsumerState| (!state.replayed.is_empty()).then(|| state.replayed.emptied.clone());
        while let Some(emptied) = self.with_state(emptied).flatten() {
            emptied.notified().await;
        }
    }

    /// Takes back the messages that the consumer has not acknowledged.
    pub fn withdraw(&self) {
        self.with_state(|state| {
            while let Some(&id) = state.replayed.messages.keys().next() {
                state.withdraw_replayed(id);
            }
        });
    }

    /// The period of the messages that the consumer has missed, unless it is long before `now_ms`.
    pub fn missed_period(&self, now_ms: i64) -> Option<MissedPeriod> {
        self.with_state(|state| state.missed_period).flatten().filter(|period| period.is_recent(now_ms))
    }

    /// Counts the messages that were queued in `times` as missed, because the endpoint has lost them. Returns the
    /// statement that stores this.
    pub fn add_missed_period(&self, times: Range<i64>) -> Statement {
        let period = MissedPeriod::new(times.start, times.end, self.topic.log().time_offsets);
        let merged = self.with_state(|state| *state.missed_period.insert(period.including(state.missed_period)));
        merged.unwrap_or(period).save_statement(self.id.cast_signed())
    }

    /// An upper bound on the ids of the messages that the consumer has acknowledged.
    pub fn last_acknowledged_id(&self) -> u64 {
        self.with_state(|state| state.cursor.hi.saturating_sub(1)).unwrap_or_default()
    }

    /// The id of the first message behind those that the consumer has acknowledged.
    pub fn next_waiting_id(&self) -> Option<u64> {
        let acknowledged_id = self.last_acknowledged_id();
        let log = self.topic.log();
        log.entries.get(log.entries.partition_point(|entry| entry.id <= acknowledged_id)).map(|entry| entry.id)
    }

    /// Forgets `period`, unless the consumer has missed further messages since. Returns the statement that stores this.
    pub fn forget_missed_period(&self, period: MissedPeriod) -> Statement {
        self.with_state(|state| state.missed_period.take_if(|current| *current == period));
        period.clear_statement(self.id.cast_signed())
    }
}
