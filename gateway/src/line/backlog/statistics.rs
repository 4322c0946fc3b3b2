//! Statistics of topics and consumers, for the REST API and the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::consumer::Consumer;
use super::held_messages::{HeldFigures, Tally};
use super::settings::Policy;
use super::topic::Topic;
use super::topic_log::{Log, VOLATILE_ID_BITS};
use super::topics::Topics;
use crate::base::message::Tenant;
use crate::line::backlog::topic_key::TopicKey;
use crate::line::consumer::Group;

/// Statistics of a topic that has a consumer.
#[derive(Clone, Debug)]
pub struct TopicFigures {
    /// Identifies the topic.
    pub key: Arc<TopicKey>,
    /// The topic's effective settings.
    pub policy: Policy,
    /// Number of stored messages.
    pub messages: u64,
    /// Their total size, which the quota limits.
    pub bytes: u64,
    /// Age of the oldest stored message.
    pub oldest_age_ms: Option<u64>,
    /// Time until the oldest stored message expires.
    pub expires_in_ms: Option<u64>,
    /// The held messages among them, by subscription id.
    pub held: BTreeMap<u64, HeldFigures>,
    /// Messages appended since the start of the process.
    pub appended: u64,
    /// Deliveries to all consumers since the process started, including redeliveries.
    pub delivered: u64,
    /// Messages appended per second, over about the last minute.
    pub rate_in: f64,
    /// Deliveries per second, over about the last minute.
    pub rate_out: f64,
    /// Sorted by name.
    pub consumers: Vec<ConsumerFigures>,
}

/// Statistics of one consumer of a topic.
#[derive(Clone, Debug)]
pub struct ConsumerFigures {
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
    pub refused_bytes: Option<u64>,
}

/// A consumer's unacknowledged messages: their number, total size and oldest id.
struct Waiting {
    messages: u64,
    bytes: u64,
    oldest: Option<u64>,
}

impl Topics {
    /// Returns statistics of the topics that have a consumer, for one tenant or for all.
    #[must_use]
    pub fn figures(&self, tenant: Option<&Tenant>) -> Vec<TopicFigures> {
        let topics = self.all();
        let wanted = topics.iter().filter(|topic| tenant.is_none_or(|tenant| topic.key().tenant == *tenant));
        wanted.map(|topic| self.figures_of(topic)).collect()
    }

    /// Returns the statistics of one topic, if it has a consumer.
    #[must_use]
    pub fn topic_figures(&self, key: &TopicKey) -> Option<TopicFigures> {
        Some(self.figures_of(&*self.get(key)?))
    }

    /// Returns statistics of a subscription's held messages.
    #[must_use]
    pub fn held(&self, topic: &TopicKey, subscription: u64) -> HeldFigures {
        let tally = self.get(topic).and_then(|topic| topic.log().held.tallies().get(&subscription).copied());
        tally.map(|tally| self.held_figures(tally, self.now_ms())).unwrap_or_default()
    }

    fn held_figures(&self, Tally { messages, bytes, oldest }: Tally, now_ms: i64) -> HeldFigures {
        let made_ms = self.times().of(oldest);
        let oldest_age_ms = made_ms.map(|ms| u64::try_from(now_ms - ms).unwrap_or_default());
        HeldFigures { messages, bytes, oldest_age_ms }
    }

    fn figures_of(&self, topic: &Topic) -> TopicFigures {
        let (now, now_ms) = (Instant::now(), self.now_ms());
        let log = topic.log();
        let policy = log.policy;
        let gap_messages = policy.gap_messages || self.asks_for_gaps(topic.key());
        let age = |id: Option<u64>| {
            let ms = if topic.key().non_persistent { volatile_ms(id?) } else { self.times().of(id?)? };
            Some(u64::try_from(now_ms - ms).unwrap_or_default())
        };
        let expires = |age: Option<u64>| age.map(|age| policy.ttl_ms().saturating_sub(age));
        let oldest_age_ms = age(log.oldest_id());
        let figures = |name: &str, consumer: &Consumer| {
            let Waiting { messages, bytes, oldest } = consumer.waiting(&log, topic.key().non_persistent);
            let oldest_age_ms = age(oldest);
            ConsumerFigures {
                name: name.into(),
                clients: consumer.group().map_or(0, Group::members),
                backlog_messages: messages,
                backlog_bytes: bytes,
                oldest_age_ms,
                expires_in_ms: expires(oldest_age_ms),
                delivered: consumer.counts.delivered,
                redelivered: consumer.counts.redelivered,
                acknowledged: consumer.counts.acknowledged.total,
                ack_rate: consumer.counts.acknowledged.rate(now),
                last_ack_ms: consumer.counts.acknowledged_ms,
                parked: consumer.parked,
                refused_bytes: consumer.counts.refused_bytes,
            }
        };
        let mut consumers: Vec<_> = log.consumers.iter().map(|(name, consumer)| figures(name, consumer)).collect();
        consumers.sort_by(|a, b| a.name.cmp(&b.name));
        TopicFigures {
            key: topic.key().clone(),
            policy: Policy { gap_messages, ..policy },
            messages: log.messages,
            bytes: log.bytes,
            oldest_age_ms,
            expires_in_ms: expires(oldest_age_ms),
            held: log.held.tallies().iter().map(|(id, tally)| (*id, self.held_figures(*tally, now_ms))).collect(),
            appended: log.appended.total,
            delivered: log.delivered.total,
            rate_in: log.appended.rate(now),
            rate_out: log.delivered.rate(now),
            consumers,
        }
    }
}

/// Extracts the timestamp from a message id of a non-persistent topic.
fn volatile_ms(id: u64) -> i64 {
    (id >> VOLATILE_ID_BITS).cast_signed()
}

impl Consumer {
    /// Uses the cursor for a persistent topic, and the connected group for a non-persistent one.
    fn waiting(&self, log: &Log, volatile: bool) -> Waiting {
        if self.parked {
            return Waiting { messages: 0, bytes: 0, oldest: None };
        }
        let group = self.group().filter(|_| volatile);
        let from = group.map_or(self.cursor.hi, Group::next);
        let start = log.entries.partition_point(|entry| entry.id < from);
        let new = (log.entries.len() - start) as u64;
        match group {
            Some(group) => Waiting {
                messages: new + group.open().count() as u64,
                bytes: log.entries.range(start..).map(|entry| u64::from(entry.len)).sum::<u64>()
                    + group.open().map(|listed| u64::from(listed.len)).sum::<u64>(),
                oldest: group.open().map(|listed| listed.id).next().or(log.entries.get(start).map(|entry| entry.id)),
            },
            None => Waiting {
                messages: new + self.cursor.holes.len() as u64,
                bytes: log.appended_bytes - self.done_bytes,
                oldest: log.oldest(self),
            },
        }
    }
}
