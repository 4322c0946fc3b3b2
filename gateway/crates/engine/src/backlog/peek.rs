//! Reads a topic's backlog without claiming or acknowledging anything.

use bytes::Bytes;
use tidegate_store::StoreError;

use super::body_cache::BodyCache;
use super::topic::Topic;
use super::topic_entry::{TopicEntry, entries_between};
use super::topic_log::{TopicLog, needed_below};

/// A result ends once its messages reach this size.
const MAX_PEEK_BYTES: usize = 4 << 20;
/// Limit on the entries that are examined, because the topic is locked meanwhile.
const MAX_EXAMINED_ENTRIES: usize = 100_000;

impl Topic {
    /// Returns the oldest messages that `consumer` has not acknowledged, or without a consumer the newest messages, in
    /// ascending order. Held messages are omitted. Returns `None` if the consumer does not exist.
    pub async fn peek(
        &self,
        consumer: Option<&str>,
        limit: usize,
        bodies: &BodyCache,
    ) -> Result<Option<Vec<(u64, Bytes)>>, StoreError> {
        let mut found = Vec::new();
        let ids = {
            let log = self.log();
            let Some(mut ids) = self.select_ids(&log, consumer, limit) else { return Ok(None) };
            ids.sort_unstable();
            if self.key.non_persistent {
                let read = |id: &u64| Some((*id, log.non_persistent_bodies.get(log.position(*id)?)?.clone()));
                return Ok(Some(ids.iter().filter_map(read).collect()));
            }
            if let Some(consumer) = consumer.and_then(|name| log.consumers.get(name)) {
                found.extend(consumer.replayed.frames().take(limit));
            }
            ids
        };
        found.extend(bodies.read(&ids).await?);
        found.sort_unstable_by_key(|(id, _)| *id);
        found.truncate(limit);
        Ok(Some(found))
    }

    fn select_ids(&self, log: &TopicLog, consumer: Option<&str>, limit: usize) -> Option<Vec<u64>> {
        let Some(consumer) = consumer else {
            let newest = log.entries.iter().rev().take(MAX_EXAMINED_ENTRIES);
            return Some(take_ids(newest.filter(|entry| entry.refs() > 0 || self.key.non_persistent), limit));
        };
        let consumer = log.consumers.get(consumer)?;
        // Only the connections of a non-persistent topic know what they have acknowledged.
        if let Some(group) = consumer.group().filter(|_| self.key.non_persistent) {
            let open = group.open_messages().filter_map(|(id, _)| log.entries.get(log.position(id)?));
            return Some(take_ids(open.chain(entries_between(&log.entries, group.next_id(), u64::MAX)), limit));
        }
        if consumer.parked {
            return Some(Vec::new());
        }
        Some(take_ids(needed_below(&log.entries, &consumer.cursor, &consumer.bypass, u64::MAX), limit))
    }
}

fn take_ids(entries: impl Iterator<Item = TopicEntry>, limit: usize) -> Vec<u64> {
    let mut bytes = 0;
    let fits = |entry: &TopicEntry| {
        let fits = bytes < MAX_PEEK_BYTES;
        bytes += entry.len as usize;
        fits
    };
    entries.take(limit).take_while(fits).map(|entry| entry.id).collect()
}
