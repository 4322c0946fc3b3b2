//! What clients of a stream see: its latest values, and each publication as it comes.

mod inbox;
mod latest;
mod tree;
mod values;
mod wildcards;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

pub use self::inbox::{Inbox, Item, LatestValues, Missed, Partition, may_be_dropped};
pub use self::latest::Cursor;
use self::latest::{Latest, Match};
pub use self::tree::{Tree, most_bytes};
pub use self::values::LatestValue;
use self::values::compare_keys;
use self::wildcards::Filter;
pub use self::wildcards::{Key, check_filter, check_key, reached};
use super::access::permissions::PREFIX;
use super::log::Publication;
use crate::base::telemetry::messages_dropped;
use crate::mqtt::publish_packet;

/// Keys of latest values that are examined at a time, since nothing else happens to the stream meanwhile.
const AT_A_TIME: usize = 256;
/// Keys that are examined for one page, so that a filter with few matches does not cost a pass over all values.
const PAGE_STEPS: usize = 20_000;
/// Bytes of topics and payloads after which a page gets no more values.
const PAGE_BYTES: usize = 4 << 20;

/// A latest value, with the whole topic that a client gets it under.
pub type TopicValue = (String, Arc<LatestValue>);

/// How full the latest values of a stream are.
#[derive(Clone, Copy, Debug)]
pub struct LatestUsage {
    /// How many there are.
    pub values: usize,
    /// The memory that they take.
    pub bytes: usize,
    /// `dsh.latest_bytes`
    pub limit_bytes: usize,
}

/// The live side of one stream.
pub struct Live {
    stream: Arc<str>,
    /// `dsh.latest_bytes`
    latest_bytes: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    latest: Latest,
    /// By filter, those who have subscribed to it.
    subscribers: Tree<Vec<Arc<Inbox>>>,
    /// Publications so far.
    changes: u64,
    is_deleted: bool,
}

impl Live {
    /// The live side of the stream of this name.
    #[must_use]
    pub fn new(stream: &str, latest_bytes: usize) -> Self {
        Self { stream: stream.into(), latest_bytes, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes each publication once, in the order of its partition: it may become the latest value, and goes to all who have subscribed
    /// to it. Its key has passed [`check_key`]. Never waits.
    pub fn forward(&self, publication: Publication) {
        let Ok(key) = Key::parse(&publication.key) else { return };
        let mut state = self.state();
        let mut dropped = 0;
        receivers(&state.subscribers, &key, |topic, mut inboxes| {
            let packet = self.packet(topic, &publication);
            if inboxes.len() > 1 {
                // A client may have subscribed to the topic in several ways.
                inboxes.sort_unstable_by_key(|inbox| Arc::as_ptr(inbox));
                inboxes.dedup_by_key(|inbox| Arc::as_ptr(inbox));
            }
            dropped += inboxes.iter().filter(|inbox| !inbox.take(&self.stream, &publication, &packet)).count();
        });
        state.changes += 1;
        let change = state.changes;
        if publication.payload.is_none() {
            state.latest.clear(&publication.key);
        } else if publication.retained {
            state.latest.put(publication, change);
        }
        drop(state);
        if dropped > 0 {
            messages_dropped("slow_client").increment(dropped as u64);
        }
    }

    /// The position of the first change that the latest values have no room for. A change is a key with the length of
    /// its payload, or with `None` if it clears the value. What still waits for its commit is not counted.
    pub fn first_over_limit(&self, changes: &[(&str, Option<usize>)]) -> Option<usize> {
        self.state().latest.first_over_limit(changes, self.latest_bytes)
    }

    /// How full the latest values are.
    pub fn latest_usage(&self) -> LatestUsage {
        let latest = &self.state().latest;
        LatestUsage { values: latest.count(), bytes: latest.bytes(), limit_bytes: self.latest_bytes }
    }

    /// Whether the latest value of exactly this key is from this origin.
    pub fn is_latest_from(&self, key: &str, origin: &str) -> bool {
        self.state().latest.get(key).is_some_and(|latest| *latest.origin == *origin)
    }

    /// The stream is deleted: tells all who have subscribed to it.
    pub fn delete(&self) {
        let mut state = self.state();
        state.is_deleted = true;
        state.subscribers.each(&mut |inboxes| inboxes.iter().for_each(|inbox| inbox.lose_stream()));
    }

    /// A new message for clients.
    pub fn packet(&self, topic: &[&str], publication: &Publication) -> Bytes {
        publish_packet(&self.topic(topic), publication.payload.as_deref().unwrap_or_default(), false)
    }

    fn with_topic(&self, Match { value, expanded }: Match) -> TopicValue {
        (expanded.map_or_else(|| self.topic(&[&value.key]), |expanded| self.topic(&[]) + &expanded), value)
    }

    /// The topic as clients see it.
    fn topic(&self, levels: &[&str]) -> String {
        let below: usize = levels.iter().map(|level| 1 + level.len()).sum();
        let mut topic = String::with_capacity(PREFIX.len() + 1 + self.stream.len() + below);
        topic.extend([PREFIX, "/", &self.stream]);
        for level in levels {
            topic.push('/');
            topic.push_str(level);
        }
        topic
    }

    /// Begins to give a client what fits a filter: the latest values first, then all that comes. Returns the number of the subscription.
    pub fn subscribe(&self, filter: &str, inbox: &Arc<Inbox>) -> u64 {
        let mut state = self.state();
        let subscribers = state.subscribers.place(filter).get_or_insert_default();
        if !subscribers.iter().any(|subscriber| Arc::ptr_eq(subscriber, inbox)) {
            subscribers.push(inbox.clone());
        }
        if state.is_deleted {
            inbox.lose_stream();
        }
        inbox.subscribed(&self.stream, filter, state.changes)
    }

    /// Ends that.
    pub fn unsubscribe(&self, filter: &str, inbox: &Arc<Inbox>) {
        self.state().subscribers.change(filter, |subscribers| {
            if let Some(all) = subscribers {
                all.retain(|subscriber| !Arc::ptr_eq(subscriber, inbox));
                if all.is_empty() {
                    *subscribers = None;
                }
            }
        });
    }

    /// The next messages with latest values; false if there are no more.
    pub fn next_latest(&self, wanted: &mut LatestValues, packets: &mut Vec<Bytes>) -> bool {
        let LatestValues { filters, until, filter: number, cursor, done, expanded, .. } = wanted;
        let Some(name) = filters.get(*number) else { return false };
        let Ok(filter) = Filter::parse(name) else { return false };
        let mut matches = Vec::new();
        *cursor = self.state().latest.scan(&filter, cursor.as_ref(), *until, AT_A_TIME, &mut matches);
        for found in matches {
            let is_new = match &found.expanded {
                Some(topic) => expanded.insert(topic.clone()),
                None => *number == 0 || !finds(done, &found.value.key),
            };
            if is_new {
                let (topic, value) = self.with_topic(found);
                packets.push(publish_packet(&topic, &value.payload, true));
            }
        }
        if cursor.is_none() {
            *done.place(name) = Some(());
            *number += 1;
        }
        true
    }

    /// The latest value of each topic that `filter` selects below the stream: first the expanded wildcard publications,
    /// then the others, each in the order of their topics.
    #[must_use]
    pub fn latest(&self, filter: &str) -> Vec<TopicValue> {
        let Ok(filter) = Filter::parse(filter) else { return Vec::new() };
        let (mut matches, mut cursor) = (Vec::new(), None);
        loop {
            cursor = self.state().latest.scan(&filter, cursor.as_ref(), u64::MAX, AT_A_TIME, &mut matches);
            if cursor.is_none() {
                break;
            }
        }
        let expanded = matches.partition_point(|found| found.expanded.is_some());
        let mut all: Vec<_> = matches.into_iter().map(|found| self.with_topic(found)).collect();
        all[..expanded].sort_by(|(one, _), (other, _)| compare_keys(one, other));
        // Between two steps of the scan, another wildcard publication may have taken over a topic.
        all.dedup_by(|(one, _), (other, _)| one == other);
        all
    }

    /// Up to `max` of those values from `cursor` on, and the cursor of the next page unless this is the last one.
    #[must_use]
    pub fn latest_page(
        &self,
        filter: &str,
        mut cursor: Option<Cursor>,
        max: usize,
    ) -> (Vec<TopicValue>, Option<Cursor>) {
        let Ok(filter) = Filter::parse(filter) else { return (Vec::new(), None) };
        let (mut page, mut bytes, mut matches) = (Vec::<TopicValue>::new(), 0, Vec::new());
        for _ in 0..PAGE_STEPS / AT_A_TIME {
            cursor = self.state().latest.scan(&filter, cursor.as_ref(), u64::MAX, AT_A_TIME, &mut matches);
            for found in matches.drain(..) {
                if page.len() == max || bytes >= PAGE_BYTES {
                    let cursor = page.last().map(|(_, last)| Cursor::after(last));
                    return (page, cursor);
                }
                let (topic, value) = self.with_topic(found);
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

/// Tells `each` who gets a publication with this key, and the levels of the topic under which they do.
fn receivers<'a>(
    subscribers: &'a Tree<Vec<Arc<Inbox>>>,
    key: &Key<'a>,
    mut each: impl FnMut(&[&str], Vec<&Arc<Inbox>>),
) {
    if let Key::Topic(topic) = key {
        let mut all = Vec::new();
        reached(subscribers, key, &mut |_, inboxes| all.extend(inboxes));
        if !all.is_empty() {
            each(topic, all);
        }
        return;
    }
    let mut receivers: BTreeMap<Vec<&str>, Vec<_>> = BTreeMap::new();
    reached(subscribers, key, &mut |topic, inboxes| match receivers.get_mut(topic) {
        Some(all) => all.extend(inboxes),
        None => drop(receivers.insert(topic.to_vec(), inboxes.iter().collect())),
    });
    receivers.into_iter().for_each(|(topic, inboxes)| each(&topic, inboxes));
}

fn finds(filters: &Tree<()>, topic: &str) -> bool {
    let mut found = false;
    reached(filters, &Key::Topic(topic.split('/').collect()), &mut |_, ()| found = true);
    found
}

#[cfg(test)]
mod tests;
