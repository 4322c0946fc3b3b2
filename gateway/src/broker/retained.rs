//! A tenant's retained messages.

use std::sync::Arc;

use crate::mqtt::message::ApplicationMessage;
use crate::mqtt::topics::{ARC_BYTES, Keyed, TopicFilter, ValueSet, fits_limit, value_bytes};

/// Topics examined per step of a scan, during which the broker is locked.
const SCAN_STEP_TOPICS: usize = 256;

struct RetainedMessage {
    message: Arc<ApplicationMessage>,
    /// The value of [`RetainedMessages::change_count`] after it was stored.
    change: u64,
}

impl Keyed for RetainedMessage {
    fn key(&self) -> &str {
        &self.message.topic
    }
}

fn memory_bytes(message: &ApplicationMessage) -> usize {
    let ApplicationMessage { topic, payload, properties, .. } = message;
    let message_bytes = ARC_BYTES + size_of::<ApplicationMessage>();
    value_bytes::<RetainedMessage>([message_bytes, topic.len(), payload.len(), properties.len()])
}

#[derive(Default)]
pub(super) struct RetainedMessages {
    messages: ValueSet<RetainedMessage>,
    bytes: usize,
    change_count: u64,
}

impl RetainedMessages {
    pub(super) fn count(&self) -> usize {
        self.messages.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of messages stored so far.
    pub(super) fn change_count(&self) -> u64 {
        self.change_count
    }

    pub(super) fn get(&self, topic: &str) -> Option<&Arc<ApplicationMessage>> {
        self.messages.get(topic).map(|retained| &retained.message)
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = &str> {
        self.messages.iter().map(|retained| retained.key())
    }

    /// The first two messages after the topic `node` and all topics below it, or without a node from `prefix` on.
    pub(super) fn first_two_after(&self, prefix: &str, node: Option<&str>) -> [Option<Arc<ApplicationMessage>>; 2] {
        let mut messages = self.messages.iter_from(node.unwrap_or(prefix), node.is_some());
        [messages.next(), messages.next()].map(|retained| Some(retained?.message.clone()))
    }

    pub(super) fn has_capacity_for(&self, message: &ApplicationMessage, limit: usize) -> bool {
        let old_bytes = self.get(&message.topic).map(|old| memory_bytes(old));
        message.payload.is_empty() || fits_limit(self.bytes, old_bytes, memory_bytes(message), limit)
    }

    /// Replaces the topic's message. An empty payload deletes it.
    pub(super) fn put(&mut self, message: &Arc<ApplicationMessage>) {
        if message.payload.is_empty() {
            return self.remove(&message.topic);
        }
        self.change_count += 1;
        self.bytes += memory_bytes(message);
        let replaced = self.messages.insert(RetainedMessage { message: message.clone(), change: self.change_count });
        self.bytes -= replaced.map_or(0, |replaced| memory_bytes(&replaced.message));
    }

    fn remove(&mut self, topic: &str) {
        self.bytes -= self.messages.remove(topic).map_or(0, |removed| memory_bytes(&removed.message));
    }

    /// Removes the messages whose expiry interval has passed, and returns their topics.
    pub(super) fn remove_expired(&mut self, now_ms: i64) -> Vec<String> {
        let expired = self.messages.iter().filter(|retained| retained.message.is_expired(now_ms));
        let topics: Vec<String> = expired.map(|retained| retained.message.topic.clone()).collect();
        topics.iter().for_each(|topic| self.remove(topic));
        topics
    }

    /// Visits some of the messages after the topic `after` that match `filter` and were stored by change number
    /// `until`. Returns the topic after which to continue, or `None` at the end.
    pub(super) fn scan_step(
        &self,
        filter: &TopicFilter<'_>,
        after: Option<&str>,
        until: u64,
        mut visit: impl FnMut(&Arc<ApplicationMessage>),
    ) -> Option<String> {
        let mut steps = SCAN_STEP_TOPICS;
        let last = self.messages.scan((&filter.levels, filter.ends_with_hash), after, &mut steps, |retained| {
            if retained.change <= until {
                visit(&retained.message);
            }
        });
        last.map(|last| last.message.topic.clone())
    }
}
