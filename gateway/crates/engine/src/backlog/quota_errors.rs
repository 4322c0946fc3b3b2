//! The quota error, and collectors that report full topics to operators and producers.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::time::timestamps::format_duration;

use super::{ConsumerStatistics, TopicKey, TopicRegistry, TopicStatistics};

/// A request's messages were rejected because a topic's backlog has reached its quota.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the backlog quota of queue '{}' would be exceeded ({}): {}{}",
    topic.name,
    self.describe_usage(),
    cause.as_ref().map_or_else(String::new, |cause| cause.advice(&topic.name)),
    self.describe_remedy()
)]
pub struct QuotaExceeded {
    /// The full topic.
    pub topic: Arc<TopicKey>,
    /// Size of the backlog in bytes.
    pub(crate) used: u64,
    /// The topic's quota in bytes.
    pub(crate) quota: u64,
    /// Whether `quota` is the topic's share of the limit on all backlogs, and not its own setting.
    pub(crate) is_shared_limit: bool,
    /// Total size of the request's messages for this topic.
    pub needed: u64,
    /// Why the topic is full. `None` if the request alone exceeds the quota.
    pub(crate) cause: Option<FullTopicCause>,
}

/// What keeps a topic full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FullTopicCause {
    /// The consumer with the oldest unacknowledged message.
    Consumer {
        /// The consumer's name.
        name: Box<str>,
        /// Age of that message.
        age_ms: u64,
    },
    /// A subscription whose held messages (held back because a plugin failed) make up at least half of the backlog's
    /// bytes.
    Subscription {
        /// The subscription's id.
        id: u64,
        /// Number of its held messages.
        messages: u64,
    },
}

impl QuotaExceeded {
    /// Creates the error from the topic's current state.
    pub(super) fn new(topics: &TopicRegistry, topic: &Arc<TopicKey>, used: u64, quota: u64, needed: u64) -> Self {
        // Consuming does not help if the request alone exceeds the quota.
        let statistics = topics.topic_statistics(topic).filter(|_| needed <= quota);
        let cause = statistics.and_then(|statistics| {
            FullTopicCause::from_held_messages(&statistics)
                .or_else(|| FullTopicCause::from_slowest_consumer(statistics.consumers))
        });
        let is_shared_limit = quota < topics.configured_policy(topic).max_bytes();
        Self { topic: topic.clone(), used, quota, is_shared_limit, needed, cause }
    }

    fn describe_remedy(&self) -> String {
        if self.is_shared_limit {
            "raise store.max_bytes, which limits the backlogs of all queues together".to_owned()
        } else {
            format!("raise the quota (PUT /tidegate/v1/topics/persistent/{})", self.topic.name)
        }
    }

    fn describe_usage(&self) -> String {
        let Self { used, quota, needed, .. } = self;
        if needed > quota {
            format!("the request needs {needed} bytes of a quota of {quota}")
        } else {
            format!("{used} of {quota} bytes are used")
        }
    }
}

impl FullTopicCause {
    fn from_held_messages(TopicStatistics { held, bytes, .. }: &TopicStatistics) -> Option<Self> {
        let (id, held) = held.iter().max_by_key(|(_, held)| held.bytes).filter(|(_, held)| 2 * held.bytes >= *bytes)?;
        Some(Self::Subscription { id: *id, messages: held.messages })
    }

    fn from_slowest_consumer(consumers: Vec<ConsumerStatistics>) -> Option<Self> {
        let oldest = consumers.into_iter().filter_map(|consumer| Some((consumer.oldest_age_ms?, consumer)));
        let (age_ms, consumer) = oldest.max_by_key(|(age_ms, consumer)| (*age_ms, consumer.backlog_messages))?;
        Some(Self::Consumer { name: consumer.name, age_ms })
    }

    fn advice(&self, topic: &str) -> String {
        match self {
            Self::Consumer { name, age_ms } => format!(
                "the oldest message has waited {} for consumer '{name}'; start that consumer, remove \
                 it (tidegate consumer delete --queue {topic} {name}; for an output, tidegate output delete {name}), \
                 or ",
                format_duration(age_ms / 1000)
            ),
            Self::Subscription { id, messages } => format!(
                "{messages} messages are held because a plugin of subscription '{id}' failed; fix the plugin, \
                 delete the subscription, or "
            ),
        }
    }
}

/// The latest rejection of each topic, until it is taken. Bounded by the number of topics. Clones share the map.
#[derive(Clone, Default)]
pub struct FullTopics(Arc<Mutex<HashMap<Arc<TopicKey>, QuotaExceeded>>>);

impl FullTopics {
    /// Records that a topic has rejected a request's messages.
    pub fn record(&self, rejection: &QuotaExceeded) {
        self.0.lock().insert(rejection.topic.clone(), rejection.clone());
    }

    /// Removes and returns all recorded rejections.
    pub fn take(&self) -> Vec<QuotaExceeded> {
        let mut rejections = self.0.lock();
        rejections.drain().map(|(_, rejection)| rejection).collect()
    }
}

/// Collects the full topics that a request skipped. Used for requests that must not fail on a full topic.
///
/// Topics with free space still get the request's messages. The list is complete before the request gets its reply.
/// Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct MissedTopics {
    rejections: Arc<Mutex<Vec<(usize, QuotaExceeded)>>>,
    request_index: usize,
}

impl MissedTopics {
    /// Returns a handle to the same list, for the request at `index` in a group of requests.
    #[must_use]
    pub fn for_request(&self, request_index: usize) -> Self {
        Self { rejections: self.rejections.clone(), request_index }
    }

    pub(super) fn push(&self, rejection: QuotaExceeded) {
        self.rejections.lock().push((self.request_index, rejection));
    }

    /// Removes and returns the rejections, each with the index of its request.
    #[must_use]
    pub fn take(&self) -> Vec<(usize, QuotaExceeded)> {
        std::mem::take(&mut self.rejections.lock())
    }
}
