//! Non-persistent topics without connected consumers. Each keeps its newest message for a while, because a consumer
//! that reconnects resumes with it.

use std::collections::HashMap;
use std::sync::Arc;

use super::topic::Topic;
use crate::line::backlog::topic_key::TopicKey;

/// At this limit, a new topic replaces the one that expires first.
const MOST: usize = 100;

/// Each topic with the backlog time at which it expires.
#[derive(Default)]
pub(super) struct Resting(HashMap<Arc<TopicKey>, (i64, Arc<Topic>)>);

impl Resting {
    pub(super) fn get(&self, key: &TopicKey) -> Option<Arc<Topic>> {
        self.0.get(key).map(|(_, topic)| topic.clone())
    }

    pub(super) fn insert(&mut self, topic: Arc<Topic>, end_ms: i64) {
        if self.0.len() >= MOST
            && let Some(first) = self.0.iter().min_by_key(|(_, (end_ms, _))| *end_ms).map(|(key, _)| key.clone())
        {
            self.0.remove(&first);
        }
        self.0.insert(topic.key().clone(), (end_ms, topic));
    }

    pub(super) fn remove(&mut self, key: &TopicKey) -> Option<Arc<Topic>> {
        self.0.remove(key).map(|(_, topic)| topic)
    }

    /// Removes the topics that have expired by `now_ms`, and returns the others.
    pub(super) fn at(&mut self, now_ms: i64) -> Vec<Arc<Topic>> {
        self.0.retain(|_, (end_ms, _)| *end_ms > now_ms);
        self.0.values().map(|(_, topic)| topic.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::line::backlog::settings::{OnFull, Policy};

    #[test]
    fn few_topics_rest_and_not_for_long() {
        let policy = Policy { quota_bytes: 100, ttl_seconds: 10, on_full: OnFull::EvictOldest, gap_messages: false };
        let mut resting = Resting::default();
        let keys: Vec<_> = (0..=MOST)
            .map(|at| Arc::new(TopicKey { tenant: "t".into(), name: at.to_string().into(), non_persistent: true }))
            .collect();
        for (key, end_ms) in keys.iter().zip(1..) {
            resting.insert(Arc::new(Topic::new(0, key.clone(), policy)), end_ms);
        }
        assert!(resting.get(&keys[0]).is_none(), "evicted at the limit");
        assert!(resting.get(&keys[1]).is_some());
        assert_eq!(resting.at(1).len(), MOST);
        assert_eq!(resting.at(100).len(), 1, "only the newest is left");
        assert!(resting.remove(&keys[MOST]).is_some());
        assert!(resting.get(&keys[MOST]).is_none());
    }
}
