//! What clients of a stream see: its latest values, and each publication as it comes.

mod inbox;
mod latest;
mod tree;
mod wildcards;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

pub use self::inbox::{Inbox, Item, LatestValues, Missed, Partition, may_be_dropped};
use self::latest::Latest;
pub use self::tree::{Tree, most_bytes};
use self::wildcards::Filter;
pub use self::wildcards::{Key, check_filter, check_key, reached};
use super::access::permissions::PREFIX;
use super::log::Publication;
use crate::base::telemetry::messages_dropped;
use crate::mqtt::publish_packet;

/// Latest values that are looked for at a time, since nothing else happens to the stream meanwhile.
const AT_A_TIME: usize = 256;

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

    /// Takes the latest values of an earlier run.
    pub fn load(&self, latest: impl IntoIterator<Item = Publication>) {
        latest.into_iter().for_each(|publication| self.forward(publication));
    }

    /// Takes each publication once, in the order of its partition: it may become the latest value, and goes to all who have subscribed
    /// to it. Its key has passed [`check_key`]. Never waits.
    pub fn forward(&self, publication: Publication) {
        let Ok(key) = Key::parse(&publication.key) else { return };
        let mut state = self.state();
        let mut dropped = 0;
        receivers(&state.subscribers, &key, |topic, mut inboxes| {
            let packet = self.packet(topic, &publication, false);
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
            state.latest.put(Arc::new(publication), change);
        }
        drop(state);
        if dropped > 0 {
            messages_dropped("slow_client").increment(dropped as u64);
        }
    }

    /// Whether a latest value finds room. What still waits for its commit is not counted.
    pub fn has_room(&self, key: &str, payload: &Bytes) -> bool {
        self.state().latest.has_room(key, payload, self.latest_bytes)
    }

    /// The bytes of the latest values, as they count towards `dsh.latest_bytes`.
    pub fn used_bytes(&self) -> usize {
        self.state().latest.bytes()
    }

    /// Whether the latest value of exactly this key is from this origin.
    pub fn is_latest_from(&self, key: &str, origin: &str) -> bool {
        self.state().latest.get(key).is_some_and(|latest| *latest.place.origin == *origin)
    }

    /// The stream is deleted: tells all who have subscribed to it.
    pub fn delete(&self) {
        let mut state = self.state();
        state.is_deleted = true;
        state.subscribers.each(&mut |inboxes| inboxes.iter().for_each(|inbox| inbox.lose_stream()));
    }

    /// A message for clients; `retained` says that it is the latest value and not a new one.
    pub fn packet(&self, topic: &[&str], publication: &Publication, retained: bool) -> Bytes {
        publish_packet(&self.topic(topic), publication.payload.as_deref().unwrap_or_default(), retained)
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
        let LatestValues { filters, until, filter: number, after, done, expanded, .. } = wanted;
        let Some(name) = filters.get(*number) else { return false };
        let Ok(filter) = Filter::parse(name) else { return false };
        let state = self.state();
        if after.is_none() {
            for (topic, publication) in state.latest.wildcards(&filter, *until) {
                if expanded.insert(self.topic(&topic)) {
                    packets.push(self.packet(&topic, publication, true));
                }
            }
        }
        let found = state.latest.topics(&filter, after.as_deref(), *until, AT_A_TIME);
        drop(state);
        for publication in &found {
            if !finds(done, &publication.key) {
                packets.push(self.packet(&[&publication.key], publication, true));
            }
        }
        *after = found.last().map(|publication| publication.key.clone());
        if after.is_none() {
            *done.place(name) = Some(());
            *number += 1;
        }
        true
    }

    /// The latest value of each topic that `filter` selects below the stream, under the whole topic. Wildcard publications are expanded.
    #[must_use]
    pub fn latest(&self, filter: &str) -> Vec<(String, Arc<Publication>)> {
        let Ok(filter) = Filter::parse(filter) else { return Vec::new() };
        let state = self.state();
        let expanded = state.latest.wildcards(&filter, u64::MAX).into_iter();
        let mut all: Vec<_> = expanded.map(|(topic, publication)| (self.topic(&topic), publication.clone())).collect();
        drop(state);
        let mut after: Option<Arc<str>> = None;
        loop {
            let found = self.state().latest.topics(&filter, after.as_deref(), u64::MAX, AT_A_TIME);
            let Some(last) = found.last() else { return all };
            after = Some(last.key.clone());
            all.extend(found.into_iter().map(|publication| (self.topic(&[&publication.key]), publication)));
        }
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
