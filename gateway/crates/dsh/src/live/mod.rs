//! The in-memory side of a stream: its latest values and the fan-out of publications to subscribers.
//!
//! A message is encoded once for all clients that receive it under the same topic. Fan-out and subscribing take the
//! same lock, so latest values and live messages never overtake each other.

mod latest_values;
mod subscriber_inbox;
mod wildcards;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use schemars::JsonSchema;
use serde::Serialize;
use tidegate_engine::metrics::MESSAGES_DROPPED;
use tidegate_server::mqtt::codec::publish_packet;
use tidegate_server::mqtt::topics::{TopicFilter, TopicTree, compare_keys};

use self::latest_values::{LatestMatch, LatestValueStore};
pub(crate) use self::latest_values::{LatestValue, ScanCursor};
pub(crate) use self::subscriber_inbox::{
    InboxItem, MissedRanges, PendingLatestValues, SubscriberInbox, may_be_dropped,
};
pub(crate) use self::wildcards::{PublicationKey, check_key, for_each_match};
use super::access::permissions::TOPIC_PREFIX;
use super::log::StreamPublication;

/// Keys examined per lock acquisition. A scan blocks all other activity on the stream.
const KEYS_PER_LOCK: usize = 256;
/// Keys examined per page, so that a filter with few matches does not scan all values in one request.
const MAX_PAGE_KEYS: usize = 20_000;
/// A page ends once its topics and payloads reach this size.
const MAX_PAGE_BYTES: usize = 4 << 20;

/// A latest value and the full topic on which it is delivered.
pub(crate) type TopicValue = (String, Arc<LatestValue>);

/// The memory usage of the stream's latest values.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct LatestUsage {
    /// The number of values.
    pub values: usize,
    /// The memory that the latest values use.
    pub bytes: usize,
    /// The limit set by `dsh.latest_bytes`.
    pub(crate) limit_bytes: usize,
}

/// The latest values and subscribers of one stream.
pub struct LiveStream {
    stream: Arc<str>,
    /// `dsh.latest_bytes`
    max_latest_bytes: usize,
    state: Mutex<LiveState>,
}

#[derive(Default)]
struct LiveState {
    latest: LatestValueStore,
    /// Subscribers by filter.
    subscribers: TopicTree<Vec<Arc<SubscriberInbox>>>,
    /// The number of publications forwarded so far.
    change_count: u64,
    is_deleted: bool,
}

impl LiveStream {
    /// Creates the empty state for the stream named `stream`.
    #[must_use]
    pub(crate) fn new(stream: &str, max_latest_bytes: usize) -> Self {
        Self { stream: stream.into(), max_latest_bytes, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, LiveState> {
        self.state.lock()
    }

    /// Delivers a publication to its subscribers and updates the latest value. Never blocks.
    ///
    /// Must be called once per publication, in partition order. The key must have passed [`check_key`].
    pub(crate) fn forward(&self, publication: StreamPublication) {
        let mut state = self.state();
        self.deliver(&state, &publication);
        state.change_count += 1;
        let change = state.change_count;
        if publication.payload.is_none() {
            state.latest.clear(&publication.key);
        } else if publication.retained {
            state.latest.put(publication, change);
        }
    }

    /// Like [`Self::forward`], but leaves the latest value as it is.
    pub(crate) fn forward_superseded(&self, publication: &StreamPublication) {
        self.deliver(&self.state(), publication);
    }

    fn deliver(&self, state: &LiveState, publication: &StreamPublication) {
        let Ok(key) = PublicationKey::parse(&publication.key) else { return };
        let mut dropped_count = 0;
        for_each_delivery(&state.subscribers, &key, |topic, mut inboxes| {
            let packet = self.encode_packet(topic, publication);
            if inboxes.len() > 1 {
                // A client may match the topic through several filters.
                inboxes.sort_unstable_by_key(|inbox| Arc::as_ptr(inbox));
                inboxes.dedup_by_key(|inbox| Arc::as_ptr(inbox));
            }
            dropped_count += inboxes.iter().filter(|inbox| !inbox.push(&self.stream, publication, &packet)).count();
        });
        if dropped_count > 0 {
            MESSAGES_DROPPED.of("slow_client").increment(dropped_count as u64);
        }
    }

    /// Returns the indexes of the changes that would exceed `dsh.latest_bytes`. A change is a key with the length of
    /// its payload, or with `None` if it clears the value. Uncommitted records are not counted.
    pub(crate) fn over_limit(&self, changes: &[(&str, Option<usize>)]) -> Vec<usize> {
        self.state().latest.over_limit(changes, self.max_latest_bytes)
    }

    /// Returns the memory usage of the latest values.
    pub fn latest_usage(&self) -> LatestUsage {
        let latest = &self.state().latest;
        LatestUsage { values: latest.count(), bytes: latest.bytes(), limit_bytes: self.max_latest_bytes }
    }

    /// Whether `origin` wrote the latest value of exactly this key.
    pub(crate) fn is_latest_from(&self, key: &str, origin: &str) -> bool {
        self.state().latest.get(key).is_some_and(|latest| *latest.origin == *origin)
    }

    /// Marks the stream as deleted and notifies all subscribers.
    pub(crate) fn mark_deleted(&self) {
        let mut state = self.state();
        state.is_deleted = true;
        state.subscribers.for_each(&mut |inboxes| inboxes.iter().for_each(|inbox| inbox.notify_stream_deleted()));
    }

    /// Encodes a publication as a PUBLISH packet without the retain flag.
    pub(crate) fn encode_packet(&self, topic: &[&str], publication: &StreamPublication) -> Bytes {
        publish_packet(&self.topic(topic), publication.payload.as_deref().unwrap_or_default(), false)
    }

    fn with_topic(&self, LatestMatch { value, expanded }: LatestMatch) -> TopicValue {
        (expanded.map_or_else(|| self.topic(&[&value.key]), |expanded| self.topic(&[]) + &expanded), value)
    }

    /// Builds the full topic, `/tt/<stream>/<levels>`.
    fn topic(&self, levels: &[&str]) -> String {
        let levels_len: usize = levels.iter().map(|level| 1 + level.len()).sum();
        let mut topic = String::with_capacity(TOPIC_PREFIX.len() + 1 + self.stream.len() + levels_len);
        topic.extend([TOPIC_PREFIX, "/", &self.stream]);
        for level in levels {
            topic.push('/');
            topic.push_str(level);
        }
        topic
    }

    /// Subscribes a client: it gets the matching latest values first, then live messages. Returns the subscription's
    /// sequence number.
    pub(crate) fn subscribe(&self, filter: &str, inbox: &Arc<SubscriberInbox>) -> u64 {
        let mut state = self.state();
        let subscribers = state.subscribers.entry(filter).get_or_insert_default();
        if !subscribers.iter().any(|subscriber| Arc::ptr_eq(subscriber, inbox)) {
            subscribers.push(inbox.clone());
        }
        if state.is_deleted {
            inbox.notify_stream_deleted();
        }
        inbox.push_subscription(&self.stream, filter, state.change_count)
    }

    /// Removes a subscription.
    pub(crate) fn unsubscribe(&self, filter: &str, inbox: &Arc<SubscriberInbox>) {
        self.state().subscribers.update(filter, |subscribers| {
            if let Some(inboxes) = subscribers {
                inboxes.retain(|subscriber| !Arc::ptr_eq(subscriber, inbox));
                if inboxes.is_empty() {
                    *subscribers = None;
                }
            }
        });
    }

    /// Appends packets for the next few pending latest values. Returns `false` when there are no more.
    pub(crate) fn next_latest(&self, pending: &mut PendingLatestValues, packets: &mut Vec<Bytes>) -> bool {
        let PendingLatestValues { filters, until, filter_index, cursor, finished_filters, expanded, .. } = pending;
        let Some(name) = filters.get(*filter_index) else { return false };
        let Ok(filter) = TopicFilter::parse(name) else { return false };
        let mut matches = Vec::new();
        *cursor = self.state().latest.scan(&filter, cursor.as_ref(), *until, KEYS_PER_LOCK, &mut matches);
        for entry in matches {
            let is_new = match &entry.expanded {
                Some(topic) => expanded.insert(topic.clone()),
                None => *filter_index == 0 || !matches_any(finished_filters, &entry.value.key),
            };
            if is_new {
                let (topic, value) = self.with_topic(entry);
                packets.push(publish_packet(&topic, &value.payload, true));
            }
        }
        if cursor.is_none() {
            *finished_filters.entry(name) = Some(());
            *filter_index += 1;
        }
        true
    }

    /// Returns the latest value of each topic that matches `filter`, which is relative to the stream. Expanded wildcard
    /// publications come first, and each group is sorted by topic.
    #[must_use]
    pub(crate) fn latest(&self, filter: &str) -> Vec<TopicValue> {
        let Ok(filter) = TopicFilter::parse(filter) else { return Vec::new() };
        let (mut matches, mut cursor) = (Vec::new(), None);
        loop {
            cursor = self.state().latest.scan(&filter, cursor.as_ref(), u64::MAX, KEYS_PER_LOCK, &mut matches);
            if cursor.is_none() {
                break;
            }
        }
        let expanded_count = matches.partition_point(|entry| entry.expanded.is_some());
        let mut values: Vec<_> = matches.into_iter().map(|entry| self.with_topic(entry)).collect();
        values[..expanded_count].sort_by(|(a, _), (b, _)| compare_keys(a, b));
        // Between two steps of the scan, another wildcard publication may have become the best match for a topic.
        values.dedup_by(|(a, _), (b, _)| a == b);
        values
    }

    /// A paginated [`Self::latest`]. Returns up to `max` values after `cursor`, and the next page's cursor if there is
    /// one.
    #[must_use]
    pub(crate) fn latest_page(
        &self,
        filter: &str,
        mut cursor: Option<ScanCursor>,
        max: usize,
    ) -> (Vec<TopicValue>, Option<ScanCursor>) {
        let Ok(filter) = TopicFilter::parse(filter) else { return (Vec::new(), None) };
        let mut page = Vec::<TopicValue>::new();
        let mut bytes = 0;
        let mut matches = Vec::new();
        for _ in 0..MAX_PAGE_KEYS / KEYS_PER_LOCK {
            cursor = self.state().latest.scan(&filter, cursor.as_ref(), u64::MAX, KEYS_PER_LOCK, &mut matches);
            for entry in matches.drain(..) {
                if page.len() == max || bytes >= MAX_PAGE_BYTES {
                    let cursor = page.last().map(|(_, last)| ScanCursor::after(last));
                    return (page, cursor);
                }
                let (topic, value) = self.with_topic(entry);
                bytes += topic.len() + value.payload.len();
                page.push((topic, value));
            }
            if cursor.is_none() {
                break;
            }
        }
        (page, cursor)
    }
}

/// Calls `deliver` with each topic on which a publication with this key is delivered, and that topic's subscribers.
fn for_each_delivery<'a>(
    subscribers: &'a TopicTree<Vec<Arc<SubscriberInbox>>>,
    key: &PublicationKey<'a>,
    mut deliver: impl FnMut(&[&str], Vec<&Arc<SubscriberInbox>>),
) {
    if let PublicationKey::Topic(topic) = key {
        let mut matched = Vec::new();
        for_each_match(subscribers, key, &mut |_, inboxes| matched.extend(inboxes));
        if !matched.is_empty() {
            deliver(topic, matched);
        }
        return;
    }
    let mut by_topic: BTreeMap<Vec<&str>, Vec<_>> = BTreeMap::new();
    for_each_match(subscribers, key, &mut |topic, inboxes| match by_topic.get_mut(topic) {
        Some(matched) => matched.extend(inboxes),
        None => drop(by_topic.insert(topic.to_vec(), inboxes.iter().collect())),
    });
    by_topic.into_iter().for_each(|(topic, inboxes)| deliver(&topic, inboxes));
}

fn matches_any(filters: &TopicTree<()>, topic: &str) -> bool {
    let mut is_match = false;
    for_each_match(filters, &PublicationKey::Topic(topic.split('/').collect()), &mut |_, ()| is_match = true);
    is_match
}

#[cfg(test)]
mod tests;
