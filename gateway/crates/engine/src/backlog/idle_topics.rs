//! Non-persistent topics without connected consumers. Each keeps its newest message for a while, because a consumer
//! that reconnects resumes with it.
//!
//! These topics are kept outside the topic registry, so code that lists or counts topics can ignore them.

use std::collections::HashMap;
use std::sync::Arc;

use super::topic::Topic;
use crate::backlog::topic_key::TopicKey;

/// At this limit, a new topic replaces the one that expires first.
const MAX_IDLE_TOPICS: usize = 100;

/// Each topic with the backlog time at which it expires.
#[derive(Default)]
pub(super) struct IdleTopics(HashMap<Arc<TopicKey>, (i64, Arc<Topic>)>);

impl IdleTopics {
    pub(super) fn get(&self, key: &TopicKey) -> Option<Arc<Topic>> {
        self.0.get(key).map(|(_, topic)| topic.clone())
    }

    pub(super) fn insert(&mut self, topic: Arc<Topic>, expires_ms: i64) {
        if self.0.len() >= MAX_IDLE_TOPICS
            && let Some(first_to_expire) =
                self.0.iter().min_by_key(|(_, (expires_ms, _))| *expires_ms).map(|(key, _)| key.clone())
        {
            self.0.remove(&first_to_expire);
        }
        self.0.insert(topic.key().clone(), (expires_ms, topic));
    }

    pub(super) fn remove(&mut self, key: &TopicKey) -> Option<Arc<Topic>> {
        self.0.remove(key).map(|(_, topic)| topic)
    }

    /// Removes the topics that have expired by `now_ms`, and returns the others.
    pub(super) fn remove_expired(&mut self, now_ms: i64) -> Vec<Arc<Topic>> {
        self.0.retain(|_, (expires_ms, _)| *expires_ms > now_ms);
        self.0.values().map(|(_, topic)| topic.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backlog::topic_settings::TopicPolicy;

    #[test]
    fn idle_topics_are_bounded_and_expire() {
        let policy = TopicPolicy::cumulocity(100, 10);
        let mut idle = IdleTopics::default();
        let keys: Vec<_> = (0..=MAX_IDLE_TOPICS)
            .map(|index| {
                Arc::new(TopicKey { tenant: "t".into(), name: index.to_string().into(), non_persistent: true })
            })
            .collect();
        for (key, expires_ms) in keys.iter().zip(1..) {
            idle.insert(Arc::new(Topic::new(0, key.clone(), policy)), expires_ms);
        }
        assert!(idle.get(&keys[0]).is_none(), "evicted at the limit");
        assert!(idle.get(&keys[1]).is_some());
        assert_eq!(idle.remove_expired(1).len(), MAX_IDLE_TOPICS);
        assert_eq!(idle.remove_expired(100).len(), 1, "only the newest is left");
        assert!(idle.remove(&keys[MAX_IDLE_TOPICS]).is_some());
        assert!(idle.get(&keys[MAX_IDLE_TOPICS]).is_none());
    }
}
