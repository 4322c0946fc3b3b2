//! Statistics of topics and consumers, for the REST API and the metrics.
//!
//! Statistics need no background task: topics update their counters under a lock that they already hold.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use tidegate_base::message::Tenant;

use super::bypass::CatchingUp;
use super::consumer_state::ConsumerState;
use super::first_consumer::FIRST_CONSUMER;
use super::held_messages::{HeldStatistics, HeldTotals};
use super::missed_messages::DropStatistics;
use super::topic::Topic;
use super::topic_entry::Volume;
use super::topic_log::{TopicLog, non_persistent_id_to_ms};
use super::topic_registry::TopicRegistry;
use super::topic_settings::TopicPolicy;
use crate::backlog::topic_key::TopicKey;
use crate::consumer::ConsumerGroup;

/// Statistics of a topic that has a consumer.
#[derive(Clone, Debug)]
pub struct TopicStatistics {
    /// Identifies the topic.
    pub key: Arc<TopicKey>,
    /// The topic's effective settings.
    pub policy: TopicPolicy,
    /// The size at which the queue is full. It is below the policy's quota if all backlogs together are limited.
    pub quota_bytes: u64,
    /// Number of stored messages.
    pub messages: u64,
    /// Their total size, which the quota limits.
    pub bytes: u64,
    /// Age of the oldest stored message.
    pub oldest_age_ms: Option<u64>,
    /// Time until the oldest stored message expires.
    pub expires_in_ms: Option<u64>,
    /// The held messages among them, by subscription id.
    pub held: BTreeMap<u64, HeldStatistics>,
    /// Messages appended since the start of the process.
    pub appended: u64,
    /// Deliveries to all consumers since the process started, including redeliveries.
    pub delivered: u64,
    /// Messages appended per second, over about the last minute.
    pub rate_in: f64,
    /// Deliveries per second, over about the last minute.
    pub rate_out: f64,
    /// The messages that its consumers have missed.
    pub drops: DropStatistics,
    /// Whether the queue keeps its messages for a first consumer that has not connected yet.
    pub awaits_first_consumer: bool,
    /// What that first consumer will get from history.
    pub first_catching_up: Option<CatchingUp>,
    /// Sorted by name.
    pub consumers: Vec<ConsumerStatistics>,
}

/// Statistics of one consumer of a topic.
#[derive(Clone, Debug)]
pub struct ConsumerStatistics {
    /// The consumer's name.
    pub name: Box<str>,
    /// Number of connections.
    pub clients: usize,
    /// Number of unacknowledged messages, delivered or not.
    pub backlog_messages: u64,
    /// Their total size.
    pub backlog_bytes: u64,
    /// Age of the oldest unacknowledged message.
    pub oldest_age_ms: Option<u64>,
    /// Time until the oldest unacknowledged message expires.
    pub expires_in_ms: Option<u64>,
    /// Deliveries since the process started, including redeliveries.
    pub delivered: u64,
    /// Redeliveries since the process started.
    pub redelivered: u64,
    /// Acknowledgements since the start of the process.
    pub acknowledged: u64,
    /// Acknowledgements per second, over about the last minute.
    pub ack_rate: f64,
    /// Time of the last acknowledgement, in ms since the epoch. Survives a restart.
    pub last_ack_ms: Option<i64>,
    /// Whether the consumer is parked, so that no messages are kept for it until it connects.
    pub parked: bool,
    /// Set if the client closed its connection because a message was too large: the size of the largest message.
    pub oversized_bytes: Option<u64>,
    /// Set while the consumer has to get messages from history, which the backlog does not include.
    pub catching_up: Option<CatchingUp>,
}

impl ConsumerStatistics {
    /// The number of messages that the consumer has yet to get, from its queue and from history.
    #[must_use]
    pub fn waiting_messages(&self) -> u64 {
        self.backlog_messages + self.catching_up.as_ref().map_or(0, |gap| gap.messages)
    }
}

/// A consumer's unacknowledged messages: their number, total size and oldest id.
struct ConsumerBacklog {
    messages: u64,
    bytes: u64,
    oldest_id: Option<u64>,
}

impl TopicRegistry {
    /// Returns statistics of the topics that have a consumer, for one tenant or for all.
    #[must_use]
    pub fn statistics(&self, tenant: Option<&Tenant>) -> Vec<TopicStatistics> {
        let topics = self.all();
        let selected = topics.iter().filter(|topic| tenant.is_none_or(|tenant| topic.key().tenant == *tenant));
        selected.map(|topic| self.collect_statistics(topic)).collect()
    }

    /// Returns the statistics of one topic, if it has a consumer.
    #[must_use]
    pub fn topic_statistics(&self, key: &TopicKey) -> Option<TopicStatistics> {
        Some(self.collect_statistics(&*self.get(key)?))
    }

    /// How long a stored message has waited, to about a second, whatever the wall clock has done meanwhile.
    #[must_use]
    pub fn message_age_ms(&self, id: u64) -> u64 {
        let created_ms = self.times().time_of(id);
        created_ms.and_then(|ms| u64::try_from(self.now_ms() - ms).ok()).unwrap_or_default()
    }

    /// Returns statistics of a subscription's held messages.
    #[must_use]
    pub fn held_statistics(&self, topic: &TopicKey, subscription: u64) -> HeldStatistics {
        let Some(topic) = self.get(topic) else { return HeldStatistics::default() };
        let now_ms = self.now_ms();
        self.collect_held_statistics(&topic.log(), subscription, now_ms)
    }

    fn collect_held_statistics(&self, log: &TopicLog, subscription: u64, now_ms: i64) -> HeldStatistics {
        let in_history = log.held_in_history.get(&subscription).copied().unwrap_or(0);
        let Some(&HeldTotals { messages, bytes, oldest }) = log.held.totals_by_subscription().get(&subscription) else {
            return HeldStatistics { messages: in_history, set_aside: in_history, ..HeldStatistics::default() };
        };
        let created_ms = self.times().time_of(oldest);
        let oldest_age_ms = created_ms.map(|ms| u64::try_from(now_ms - ms).unwrap_or_default());
        let set_aside = log.held.set_aside_count(subscription, None) + in_history;
        HeldStatistics { messages: messages + in_history, set_aside, bytes, oldest_age_ms, is_waiting: false }
    }

    fn collect_statistics(&self, topic: &Topic) -> TopicStatistics {
        let (now, now_ms) = (Instant::now(), self.now_ms());
        let log = topic.log();
        let policy = log.policy;
        let gap_messages = policy.gap_messages || self.subscription_requests_gaps(topic.key());
        let age_ms = |id: Option<u64>| {
            let ms =
                if topic.key().non_persistent { non_persistent_id_to_ms(id?) } else { self.times().time_of(id?)? };
            Some(u64::try_from(now_ms - ms).unwrap_or_default())
        };
        let expires_in_ms =
            |age_ms: Option<u64>| policy.ttl_seconds.and(age_ms).map(|age_ms| policy.ttl_ms().saturating_sub(age_ms));
        let oldest_age_ms = age_ms(log.oldest_id());
        let consumer_statistics = |name: &str, consumer: &ConsumerState| {
            let ConsumerBacklog { messages, bytes, oldest_id } = consumer.backlog(&log, topic.key().non_persistent);
            let oldest_age_ms = age_ms(oldest_id);
            ConsumerStatistics {
                name: name.into(),
                clients: consumer.group().map_or(0, ConsumerGroup::member_count),
                backlog_messages: messages,
                backlog_bytes: bytes,
                oldest_age_ms,
                expires_in_ms: expires_in_ms(oldest_age_ms),
                delivered: consumer.stats.delivered,
                redelivered: consumer.stats.redelivered,
                acknowledged: consumer.stats.acknowledged.total,
                ack_rate: consumer.stats.acknowledged.rate(now),
                last_ack_ms: consumer.stats.last_ack_ms,
                parked: consumer.parked,
                oversized_bytes: consumer.stats.oversized_bytes,
                catching_up: consumer.catching_up(),
            }
        };
        let real_consumers = log.consumers.iter().filter(|(name, _)| &***name != FIRST_CONSUMER);
        let mut consumers: Vec<_> =
            real_consumers.map(|(name, consumer)| consumer_statistics(name, consumer)).collect();
        consumers.sort_by(|a, b| a.name.cmp(&b.name));
        TopicStatistics {
            key: topic.key().clone(),
            policy: TopicPolicy { gap_messages, ..policy },
            quota_bytes: log.quota_bytes(),
            messages: log.messages,
            bytes: log.bytes,
            oldest_age_ms,
            expires_in_ms: expires_in_ms(if policy.expires_held {
                oldest_age_ms
            } else {
                age_ms(log.deliverable_ids().next())
            }),
            held: log
                .held
                .totals_by_subscription()
                .keys()
                .chain(log.held_in_history.keys())
                .map(|id| (*id, self.collect_held_statistics(&log, *id, now_ms)))
                .collect(),
            appended: log.appended.total,
            delivered: log.delivered.total,
            rate_in: log.appended.rate(now),
            rate_out: log.delivered.rate(now),
            drops: log.drops,
            awaits_first_consumer: log.awaits_first_consumer(),
            first_catching_up: log.consumers.get(FIRST_CONSUMER).and_then(ConsumerState::catching_up),
            consumers,
        }
    }
}

impl ConsumerState {
    /// Uses the cursor for a persistent topic, and the connected group for a non-persistent one.
    fn backlog(&self, log: &TopicLog, is_non_persistent: bool) -> ConsumerBacklog {
        if self.parked {
            return ConsumerBacklog { messages: 0, bytes: 0, oldest_id: None };
        }
        let Some(group) = self.group().filter(|_| is_non_persistent) else {
            return ConsumerBacklog {
                messages: log.pushed.messages - self.done.messages,
                bytes: log.pushed.bytes - self.done.bytes,
                oldest_id: log.oldest_needed_by(self),
            };
        };
        let start = log.entries.partition_point(|entry| entry.id < group.next_id());
        let unread = log.entries.range(start..).map(|entry| entry.len);
        let Volume { messages, bytes } = Volume::of(group.open_messages().map(|(_, len)| len).chain(unread));
        let oldest_open = group.open_messages().map(|(id, _)| id).next();
        ConsumerBacklog { messages, bytes, oldest_id: oldest_open.or(log.entries.get(start).map(|entry| entry.id)) }
    }
}
