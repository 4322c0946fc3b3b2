//! The last message of each recently used topic of a tenant, retained or not. It is kept in memory only.
//!
//! The console's explorer polls this table instead of subscribing. An open explorer therefore adds no work per
//! publication, and shows topics that were used before it was opened.

use std::sync::Arc;

use lru::LruCache;
use tidegate_base::config::Profile;
use tidegate_server::mqtt::message::ApplicationMessage;

/// Longer payloads are truncated.
pub const MAX_PREVIEW_BYTES: usize = 4 << 10;
/// Approximate memory of an entry and its message, without topic, payload and properties.
const ENTRY_BYTES: usize = 320;

/// Limits on the table of one tenant.
#[derive(Clone, Copy)]
pub(crate) struct RecentLimits {
    topics: usize,
    bytes: usize,
}

impl RecentLimits {
    pub(crate) fn for_profile(profile: Profile) -> Self {
        match profile {
            Profile::Standard => Self { topics: 10_000, bytes: 8 << 20 },
            Profile::Small => Self { topics: 1_000, bytes: 1 << 20 },
        }
    }

    /// All tenants together get twice the limits of one, in equal shares, so that none can displace another's topics.
    pub(crate) fn share(self, tenants: usize) -> Self {
        if tenants <= 2 { self } else { Self { topics: 2 * self.topics / tenants, bytes: 2 * self.bytes / tenants } }
    }
}

/// The last message of a topic.
#[derive(Clone)]
pub(crate) struct RecentMessage {
    /// Its payload may be truncated.
    pub(crate) message: Arc<ApplicationMessage>,
    /// The size of the published payload.
    pub(crate) payload_bytes: usize,
    pub(crate) client_id: Arc<str>,
    /// The value of [`RecentMessages::sequence`] after this message.
    pub(crate) sequence: u64,
    /// The sequence number with which the topic entered the table. It identifies the entry.
    pub(crate) first_sequence: u64,
    /// The number of the topic's messages since then.
    pub(crate) count: u64,
}

impl RecentMessage {
    /// The topic is stored twice: as the key, and in the message.
    fn memory_bytes(&self) -> usize {
        ENTRY_BYTES + self.message.topic.len() + self.message.bytes() + self.client_id.len()
    }
}

pub(crate) struct RecentMessages {
    by_topic: LruCache<Box<str>, RecentMessage>,
    bytes: usize,
    sequence: u64,
}

impl Default for RecentMessages {
    fn default() -> Self {
        Self { by_topic: LruCache::unbounded(), bytes: 0, sequence: 0 }
    }
}

impl RecentMessages {
    /// The number of messages recorded so far.
    pub(crate) fn sequence(&self) -> u64 {
        self.sequence
    }

    pub(crate) fn len(&self) -> usize {
        self.by_topic.len()
    }

    pub(crate) fn newest_first(&self) -> impl Iterator<Item = &RecentMessage> {
        self.by_topic.iter().map(|(_, recent)| recent)
    }

    /// Replaces the topic's message. This runs for every publication, and does not allocate for a known topic and a
    /// small payload. Deleting a retained message removes its topic.
    pub(crate) fn record(&mut self, message: &Arc<ApplicationMessage>, client_id: &Arc<str>, limits: RecentLimits) {
        if message.retain && message.payload.is_empty() {
            self.bytes -= self.by_topic.pop(message.topic.as_str()).map_or(0, |removed| removed.memory_bytes());
            return;
        }
        self.sequence += 1;
        let recent = RecentMessage {
            message: truncate(message),
            payload_bytes: message.payload.len(),
            client_id: client_id.clone(),
            sequence: self.sequence,
            first_sequence: self.sequence,
            count: 1,
        };
        self.bytes += recent.memory_bytes();
        if let Some(old) = self.by_topic.get_mut(message.topic.as_str()) {
            self.bytes -= old.memory_bytes();
            *old = RecentMessage { first_sequence: old.first_sequence, count: old.count + 1, ..recent };
        } else {
            self.by_topic.put(message.topic.as_str().into(), recent);
        }
        self.trim(limits);
    }

    /// Removes the least recently used topics until the table is within `limits`.
    pub(crate) fn trim(&mut self, limits: RecentLimits) {
        while (self.by_topic.len() > limits.topics || self.bytes > limits.bytes)
            && let Some((_, removed)) = self.by_topic.pop_lru()
        {
            self.bytes -= removed.memory_bytes();
        }
    }
}

/// Shares a small message, and copies the start of a large one.
fn truncate(message: &Arc<ApplicationMessage>) -> Arc<ApplicationMessage> {
    if message.payload.len() + message.properties.len() <= MAX_PREVIEW_BYTES {
        return message.clone();
    }
    let payload = message.payload[..message.payload.len().min(MAX_PREVIEW_BYTES)].to_vec();
    Arc::new(ApplicationMessage { topic: message.topic.clone(), payload, properties: Vec::new(), ..**message })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(table: &mut RecentMessages, topic: usize, bytes: usize, limits: RecentLimits) {
        let message = ApplicationMessage { topic: topic.to_string(), payload: vec![b'x'; bytes], ..Default::default() };
        table.record(&Arc::new(message), &"client".into(), limits);
    }

    #[test]
    fn least_recently_used_topics_are_evicted_at_either_limit() {
        let (mut table, limits) = (RecentMessages::default(), RecentLimits::for_profile(Profile::Small));
        for topic in (0..1_000).chain([0, 1_000]) {
            record(&mut table, topic, 1, limits);
        }
        let count = |topic: &str| table.by_topic.peek(topic).map(|recent| recent.count);
        assert_eq!((table.len(), count("0"), count("1"), count("2")), (1_000, Some(2), None, Some(1)));
        (0..1_000).for_each(|topic| record(&mut table, topic, 10_000, limits));
        assert!((200..256).contains(&table.len()), "{} truncated payloads fit into 1 MiB", table.len());
        assert_eq!(table.bytes, table.newest_first().map(RecentMessage::memory_bytes).sum::<usize>());
        table.trim(limits.share(20));
        assert!(table.bytes <= (1 << 20) / 10 && table.len() > 0);
    }
}
