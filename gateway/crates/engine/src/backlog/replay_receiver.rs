//! How a replay or a refill hands its messages to one consumer, and learns that they are acknowledged.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tidegate_store::{Statement, Value};

use super::bypass::CatchingUp;
use super::consumer_state::ConsumerState;
use super::replayed_messages::{ReplayKind, ReplayedMessage};
use super::topic::Topic;
use super::topic_key::TopicKey;
use super::topic_log::TopicLog;
use super::topic_registry::TopicRegistry;

/// A batch that a consumer gets once its [`crate::writer::Change`] is committed.
#[derive(Clone)]
pub struct ReplayBatch {
    /// The consumer that gets the messages. Its row in the table `replay` gets the id of the first one.
    pub receiver: ReplayReceiver,
    /// They get consecutive ids.
    pub messages: Arc<[ReplayedMessage]>,
}

impl ReplayBatch {
    /// How many ids the batch uses up. The last one stays unused, because a gap message may borrow the id just before
    /// the next message of the topic, and must not share it with a replayed message.
    pub(super) fn id_count(&self) -> u64 {
        self.messages.len() as u64 + 1
    }

    pub(super) fn first_id_statement(&self, first_id: u64) -> Statement {
        let values = vec![Value::Int(first_id.cast_signed()), Value::Int(self.receiver.row_key())];
        Statement { sql: "UPDATE replay SET first_message = ? WHERE consumer = ?", values }
    }
}

impl ConsumerState {
    /// Removes a replayed message that no client has acknowledged, even if it is in flight.
    pub(super) fn withdraw_replayed(&mut self, id: u64) {
        if !self.replayed.remove(id) {
            return;
        }
        if let Some(connected) = &mut self.connected
            && let Ok(index) = connected.pending_replayed.binary_search_by_key(&id, |pending| pending.id)
        {
            connected.pending_replayed.remove(index);
        }
        self.stop_sending(id);
    }

    /// Has the consumer's gaps examined, now or when a client connects.
    pub(super) fn request_refill(&mut self, topics: &TopicRegistry) {
        if !std::mem::replace(&mut self.wants_refill, true) && self.connected.is_some() {
            topics.0.refill_requested.notify_one();
        }
    }

    pub(super) fn catching_up(&self) -> Option<CatchingUp> {
        let remaining = &self.bypass.remaining;
        let messages = remaining.messages + self.replayed.count(ReplayKind::Refill) as u64;
        (messages > 0 && !remaining.arrivals.is_empty())
            .then(|| CatchingUp { messages, arrivals: remaining.arrivals.clone() })
    }
}

impl TopicRegistry {
    /// Resolves when [`TopicRegistry::refill_requests`] may have a new element.
    pub async fn wait_for_refill_request(&self) {
        self.0.refill_requested.notified().await;
    }

    /// The connected consumers whose gaps have to be examined.
    #[must_use]
    pub fn refill_requests(&self) -> Vec<ReplayReceiver> {
        let mut receivers = Vec::new();
        for topic in self.all() {
            for (name, consumer) in &topic.log().consumers {
                if consumer.wants_refill && consumer.connected.is_some() {
                    let id = consumer.id.cast_unsigned();
                    receivers.push(ReplayReceiver {
                        topic: topic.clone(),
                        name: name.clone(),
                        id,
                        kind: ReplayKind::Refill,
                    });
                }
            }
        }
        receivers
    }
}

/// A consumer of a persistent topic, or an output, as a replay sees it.
#[derive(Clone)]
pub struct ReplayReceiver {
    pub(super) topic: Arc<Topic>,
    /// The consumer's name.
    pub name: Box<str>,
    /// The id of the consumer's row, which is never reused.
    pub id: u64,
    /// Whose messages this handle offers and counts.
    kind: ReplayKind,
}

impl ReplayReceiver {
    /// Returns `None` if the consumer does not exist, or its topic is not persistent.
    pub fn find(topics: &TopicRegistry, key: &TopicKey, name: &str) -> Option<Self> {
        let topic = topics.get(key)?;
        let id = topic.consumer_row_id(name)?;
        Some(Self { topic, name: name.into(), id, kind: ReplayKind::Manual })
    }

    /// The same consumer, with the messages of this kind of replay.
    #[must_use]
    pub fn with_kind(self, kind: ReplayKind) -> Self {
        Self { kind, ..self }
    }

    /// The consumer's topic.
    pub fn topic(&self) -> &Arc<TopicKey> {
        self.topic.key()
    }

    /// The column `consumer` of the table `replay`.
    pub fn row_key(&self) -> i64 {
        match self.kind {
            ReplayKind::Manual => self.id.cast_signed(),
            ReplayKind::Refill => -self.id.cast_signed(),
        }
    }

    /// Returns `None` once the consumer is deleted, even if another one has taken its name.
    fn with_state<T>(&self, access: impl FnOnce(&mut ConsumerState) -> T) -> Option<T> {
        let mut log = self.topic.log();
        log.consumers.get_mut(&self.name).filter(|state| state.id.cast_unsigned() == self.id).map(access)
    }

    fn with_log<T>(&self, access: impl FnOnce(&TopicLog, &ConsumerState) -> Option<T>) -> Option<T> {
        let log = self.topic.log();
        access(&log, log.consumers.get(&self.name).filter(|state| state.id.cast_unsigned() == self.id)?)
    }

    /// Whether the consumer has not been deleted.
    pub fn exists(&self) -> bool {
        self.with_state(|_| ()).is_some()
    }

    /// Whether a client or an output is attached.
    pub fn is_connected(&self) -> bool {
        self.with_state(|state| state.connected.is_some()).unwrap_or_default()
    }

    /// Gives the consumer messages with their ids. Its topic must have all older messages.
    pub fn offer(&self, messages: impl Iterator<Item = (u64, ReplayedMessage)>) {
        self.with_state(|state| {
            for (id, message) in messages {
                if let Some(connected) = &mut state.connected {
                    connected.pending_replayed.push_back(message.message_ref(id, self.kind));
                }
                state.replayed.insert(id, self.kind, message);
            }
            if let Some(connected) = &state.connected {
                connected.group_changed.send_replace(());
            }
        });
    }

    /// The number of messages that the consumer has not acknowledged.
    pub fn pending_count(&self) -> usize {
        self.with_state(|state| state.replayed.count(self.kind)).unwrap_or_default()
    }

    /// The messages that the consumer has not acknowledged, with their ids.
    pub fn pending(&self) -> Vec<(u64, ReplayedMessage)> {
        let copy = |(id, message): (u64, &ReplayedMessage)| (id, message.clone());
        self.with_state(|state| state.replayed.of_kind(self.kind).map(copy).collect()).unwrap_or_default()
    }

    /// If all pending messages belong to sources that wait for a retry, returns their total size.
    pub fn blocked_bytes(&self) -> Option<usize> {
        self.with_log(|_, state| {
            let blocked: HashSet<_> = state.group()?.delayed_slots().collect();
            let pending = state.replayed.of_kind(self.kind).map(|(id, message)| message.message_ref(id, self.kind));
            pending.map(|message| blocked.contains(&message.slot).then_some(message.len as usize)).sum()
        })
    }

    /// Resolves once the consumer has acknowledged its batch. It may never do so if the consumer is deleted.
    pub async fn wait_until_acknowledged(&self) {
        let emptied = |state: &mut ConsumerState| {
            (state.replayed.count(self.kind) > 0).then(|| state.replayed.emptied(self.kind))
        };
        while let Some(emptied) = self.with_state(emptied).flatten() {
            emptied.notified().await;
        }
    }

    /// Takes back the messages that the consumer has not acknowledged.
    pub fn withdraw(&self) {
        self.with_state(|state| {
            let ids: Vec<_> = state.replayed.of_kind(self.kind).map(|(id, _)| id).collect();
            for id in ids {
                state.withdraw_replayed(id);
            }
        });
    }

    /// An upper bound on the ids of the messages that the consumer has acknowledged.
    pub fn last_acknowledged_id(&self) -> u64 {
        self.with_state(|state| state.cursor.hi.saturating_sub(1)).unwrap_or_default()
    }

    /// The id of the first message behind those that the consumer has acknowledged.
    pub fn next_waiting_id(&self) -> Option<u64> {
        self.with_log(|log, state| {
            state.bypass.queued(&log.entries, state.cursor.hi, u64::MAX).next().map(|entry| entry.id)
        })
    }

    /// The time to live of the topic's messages, if they have one.
    pub fn time_to_live(&self) -> Option<Duration> {
        self.topic.log().policy.ttl_seconds.map(Duration::from_secs)
    }

    /// Has the consumer's gaps examined, now or when a client connects.
    pub fn request_refill(&self, topics: &TopicRegistry) {
        self.with_state(|state| state.request_refill(topics));
    }

    /// Returns whether a refill has been requested since the last call.
    pub fn take_refill_request(&self) -> bool {
        self.with_state(|state| std::mem::take(&mut state.wants_refill)).unwrap_or_default()
    }

    /// Whether the consumer gets its new readings from history.
    pub fn is_bypassed(&self) -> bool {
        self.with_state(|state| state.bypass.is_open()).unwrap_or_default()
    }

    /// The message id at which the consumer began to get its readings from history, if it still does.
    pub fn bypass_start(&self) -> Option<u64> {
        self.with_state(|state| state.bypass.first_id()).flatten()
    }

    /// Whether the topic has held messages, whose records a refill must leave out.
    pub fn topic_holds_messages(&self) -> bool {
        self.topic.holds_messages()
    }

    /// Whether the clients have begun to read all messages that come before the gap.
    pub fn has_reached_gap(&self) -> bool {
        let has_reached = |log: &TopicLog, state: &ConsumerState| {
            let mut before_gap = state.bypass.queued(&log.entries, state.group()?.next_id(), state.bypass.first_id()?);
            Some(before_gap.next().is_none())
        };
        self.with_log(has_reached).unwrap_or_default()
    }

    /// The messages of a full queue that the consumer has yet to get from history.
    pub fn catching_up(&self) -> Option<CatchingUp> {
        self.with_state(|state| state.catching_up()).flatten()
    }

    /// Records that a refill that continues after a restart has already produced this many messages of the gap.
    pub fn record_refilled(&self, messages: u64) {
        self.with_state(|state| state.bypass.record_refilled(messages));
    }
}
