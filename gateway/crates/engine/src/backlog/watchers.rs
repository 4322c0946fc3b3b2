//! Lets administrators look at a topic's messages without becoming consumers.
//!
//! A watcher gets a copy of each committed message in a small queue. It has no cursor and holds no reference in the
//! backlog. When its queue is full, the oldest copies are dropped and counted.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::topic_key::TopicKey;

/// Limits on a watcher's queue. The newest message may exceed the size limit.
const MAX_QUEUED_MESSAGES: usize = 100;
const MAX_QUEUED_BYTES: usize = 256 << 10;

/// A message as a watcher sees it.
pub struct WatchedMessage {
    /// Its id, unless it was not stored because no consumer needs it.
    pub id: Option<u64>,
    /// Its stored form.
    pub stored: Bytes,
}

/// The messages since a watcher last looked.
#[derive(Default)]
pub struct WatchedMessages {
    /// The newest messages, oldest first.
    pub messages: VecDeque<WatchedMessage>,
    /// The number of older messages that did not fit.
    pub skipped: u64,
    bytes: usize,
}

struct WatcherQueue {
    topic: Arc<TopicKey>,
    queued: Mutex<WatchedMessages>,
}

/// The watchers of all topics. Cheap to clone.
#[derive(Clone, Default)]
pub struct TopicWatchers(Arc<RwLock<Vec<Arc<WatcherQueue>>>>);

/// Receives copies of a topic's new messages until it is dropped.
pub struct TopicWatcher {
    watchers: TopicWatchers,
    queue: Arc<WatcherQueue>,
}

impl TopicWatchers {
    /// Starts to watch a topic, which need not exist.
    #[must_use]
    pub fn watch(&self, topic: Arc<TopicKey>) -> TopicWatcher {
        let queue = Arc::new(WatcherQueue { topic, queued: Mutex::default() });
        self.0.write().push(queue.clone());
        TopicWatcher { watchers: self.clone(), queue }
    }

    /// Whether the topic has a watcher.
    #[must_use]
    pub(crate) fn is_watched(&self, topic: &TopicKey) -> bool {
        self.0.read().iter().any(|queue| *queue.topic == *topic)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.read().is_empty()
    }

    /// Copies committed messages, given as (topic, id, stored form), to the watchers of their topics.
    pub(super) fn offer<'a>(&self, messages: &(impl Iterator<Item = (&'a TopicKey, Option<u64>, &'a Bytes)> + Clone)) {
        for queue in self.0.read().iter() {
            let mut queued = queue.queued.lock();
            for (_, id, stored) in messages.clone().filter(|(topic, ..)| **topic == *queue.topic) {
                queued.push(WatchedMessage { id, stored: stored.clone() });
            }
        }
    }
}

impl WatchedMessages {
    fn push(&mut self, message: WatchedMessage) {
        self.bytes += message.stored.len();
        while (self.messages.len() >= MAX_QUEUED_MESSAGES || self.bytes > MAX_QUEUED_BYTES)
            && let Some(oldest) = self.messages.pop_front()
        {
            self.bytes -= oldest.stored.len();
            self.skipped += 1;
        }
        self.messages.push_back(message);
    }
}

impl TopicWatcher {
    /// Empties the queue.
    #[must_use]
    pub fn take(&self) -> WatchedMessages {
        std::mem::take(&mut self.queue.queued.lock())
    }
}

impl Drop for TopicWatcher {
    fn drop(&mut self) {
        self.watchers.0.write().retain(|queue| !Arc::ptr_eq(queue, &self.queue));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_queue_keeps_the_newest_messages_within_its_limits() {
        let topic = Arc::new(TopicKey { tenant: "edge".into(), name: "a".into(), non_persistent: false });
        let watchers = TopicWatchers::default();
        let watcher = watchers.watch(topic.clone());
        for (bytes, kept) in [(1, MAX_QUEUED_MESSAGES), (MAX_QUEUED_BYTES / 4, 4), (MAX_QUEUED_BYTES + 1, 1)] {
            let stored = Bytes::from(vec![0; bytes]);
            watchers.offer(&(1..=500).map(|id| (&*topic, Some(id), &stored)));
            let WatchedMessages { messages, skipped, .. } = watcher.take();
            assert_eq!((messages.len(), skipped), (kept, 500 - kept as u64));
            assert_eq!(messages.back().and_then(|newest| newest.id), Some(500));
        }
        drop(watcher);
        assert!(!watchers.is_watched(&topic));
    }
}
