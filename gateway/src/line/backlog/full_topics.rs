//! The error for a full topic, and the lists through which full topics are reported to operators and producers.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use super::{ConsumerFigures, TopicFigures, TopicKey, Topics};
use crate::base::timestamps::format_duration;

/// A request's messages were rejected because a topic's backlog has reached its quota.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the backlog quota of topic '{}' leaves no room ({}): {}raise the quota (PUT /tidegate/v1/topics/persistent/{})",
    topic.name,
    self.shortage(),
    holder.as_ref().map_or_else(String::new, |holder| holder.advice(&topic.name)),
    topic.name
)]
pub struct Rejected {
    /// The full topic.
    pub topic: Arc<TopicKey>,
    /// Size of the backlog in bytes.
    pub used: u64,
    /// The topic's quota in bytes.
    pub quota: u64,
    /// Total size of the request's messages for this topic.
    pub need: u64,
    /// Why the topic is full. `None` if the request alone exceeds the quota.
    pub holder: Option<Holder>,
}

/// What keeps a topic full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// The consumer with the oldest unacknowledged message.
    Consumer {
        /// The consumer's name.
        name: Box<str>,
        /// Age of that message.
        age_ms: u64,
    },
    /// A subscription whose held messages take at least half of the backlog's bytes.
    Subscription {
        /// The subscription's id.
        id: u64,
        /// Number of its held messages.
        messages: u64,
    },
}

impl Rejected {
    /// Creates the error from the topic's current state.
    pub(super) fn new(topics: &Topics, topic: &Arc<TopicKey>, used: u64, quota: u64, need: u64) -> Self {
        // Consuming does not help if the request alone exceeds the quota.
        let figures = topics.topic_figures(topic).filter(|_| need <= quota);
        let holder =
            figures.and_then(|figures| Holder::plugins(&figures).or_else(|| Holder::consumer(figures.consumers)));
        Self { topic: topic.clone(), used, quota, need, holder }
    }

    fn shortage(&self) -> String {
        let Self { used, quota, need, .. } = self;
        if need > quota {
            format!("the request needs {need} bytes of a quota of {quota}")
        } else {
            format!("{used} of {quota} bytes are used")
        }
    }
}

impl Holder {
    fn plugins(TopicFigures { held, bytes, .. }: &TopicFigures) -> Option<Self> {
        let (id, held) = held.iter().max_by_key(|(_, held)| held.bytes).filter(|(_, held)| 2 * held.bytes >= *bytes)?;
        Some(Self::Subscription { id: *id, messages: held.messages })
    }

    fn consumer(consumers: Vec<ConsumerFigures>) -> Option<Self> {
        let oldest = consumers.into_iter().filter_map(|consumer| Some((consumer.oldest_age_ms?, consumer)));
        let (age_ms, consumer) = oldest.max_by_key(|(age_ms, consumer)| (*age_ms, consumer.backlog_messages))?;
        Some(Self::Consumer { name: consumer.name, age_ms })
    }

    fn advice(&self, topic: &str) -> String {
        match self {
            Self::Consumer { name, age_ms } => format!(
                "its oldest message has waited {} for consumer '{name}'; let it consume and acknowledge, unsubscribe it \
                 (tidegate consumers remove --topic {topic} {name}), or ",
                format_duration(age_ms / 1000)
            ),
            Self::Subscription { id, messages } => format!(
                "{messages} messages are held because a plugin of subscription '{id}' failed on them or on \
                 earlier messages of their sources; fix the plugin, delete the subscription, or "
            ),
        }
    }
}

/// The latest rejection of each topic, until it is taken. Bounded by the number of topics. Clones share the map.
#[derive(Clone, Default)]
pub struct FullTopics(Arc<Mutex<HashMap<Arc<TopicKey>, Rejected>>>);

impl FullTopics {
    /// Records that a topic has rejected a request's messages.
    pub(crate) fn note(&self, refusal: &Rejected) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(refusal.topic.clone(), refusal.clone());
    }

    /// Removes and returns all recorded rejections.
    pub fn take(&self) -> Vec<Rejected> {
        let mut refusals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        refusals.drain().map(|(_, refusal)| refusal).collect()
    }
}

/// Attached to a request that must not fail because of a full topic. Topics with free space get its messages, and the
/// full ones are reported here before the request gets its reply. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct MissedTopics {
    list: Arc<Mutex<Vec<(usize, Rejected)>>>,
    index: usize,
}

impl MissedTopics {
    /// Returns a handle to the same list, for the request at `index` in a group of requests.
    #[must_use]
    pub fn for_request(&self, index: usize) -> Self {
        Self { list: self.list.clone(), index }
    }

    pub(super) fn push(&self, rejected: Rejected) {
        self.list.lock().unwrap_or_else(PoisonError::into_inner).push((self.index, rejected));
    }

    /// Empties the list. Each entry has the index of its request.
    #[must_use]
    pub fn take(&self) -> Vec<(usize, Rejected)> {
        std::mem::take(&mut self.list.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
