//! A topic in memory: its messages' ids, its consumers' cursors, and who is connected.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use tokio::sync::watch;

use super::held_messages::HeldQueues;
use super::missed_messages;
use super::missed_messages::Reason;
use super::settings::Policy;
use super::topic_log::{Entry, Log, count_lost, length};
use crate::base::quick_hash::QuickMap;
use crate::line::backlog::rate_meter::Meter;
use crate::line::backlog::topic_key::TopicKey;
use crate::line::consumer::Slot;

/// One topic.
pub struct Topic {
    /// Row id; 0 of a non-persistent topic.
    pub(crate) id: i64,
    pub(super) key: Arc<TopicKey>,
    pub(super) log: Mutex<Log>,
    pub(super) newest: watch::Sender<u64>,
}

impl Topic {
    pub(super) fn new(id: i64, key: Arc<TopicKey>, policy: Policy) -> Self {
        let now = Instant::now();
        let log = Log {
            policy,
            entries: VecDeque::new(),
            held: HeldQueues::default(),
            ring: VecDeque::new(),
            messages: 0,
            bytes: 0,
            appended_bytes: 0,
            appended: Meter::new(now),
            delivered: Meter::new(now),
            consumers: QuickMap::default(),
            parked: 0,
            left: BTreeMap::new(),
        };
        Self { id, key, log: Mutex::new(log), newest: watch::Sender::new(0) }
    }

    /// Bytes of the longest message that waits; 0 where none does.
    #[must_use]
    pub fn longest(&self) -> usize {
        let log = self.log();
        let lengths = log.entries.iter().map(|entry| entry.len).chain(log.held.iter().map(|waiter| waiter.len));
        lengths.max().unwrap_or_default() as usize
    }

    /// What identifies the topic.
    #[must_use]
    pub fn key(&self) -> &Arc<TopicKey> {
        &self.key
    }

    pub(super) fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn announce(&self, newest: u64) {
        self.newest.send_replace(newest);
    }

    /// Adds a message to a non-persistent topic, which gives up its oldest ones beyond its quota.
    pub(super) fn push_volatile(&self, id: u64, slot: Slot, body: Bytes) {
        let mut log = self.log();
        log.push(Entry { id, len: length(&body), refs: 0, slot });
        log.appended.add(1, Instant::now());
        log.ring.push_back(body);
        let lost = log.shrink_volatile();
        drop(log);
        count_lost(lost);
        self.announce(id);
    }

    /// A non-persistent topic gives up what is below `below`.
    pub(super) fn expire_volatile(&self, below: u64) {
        let mut log = self.log();
        let mut expired = 0;
        while log.entries.front().is_some_and(|entry| entry.id < below) {
            expired += log.pop_volatile();
        }
        drop(log);
        missed_messages::count(Reason::Expired, expired);
    }

    /// All messages below `below` are gone, and so is what waited in flight for acknowledgements of them.
    pub(super) fn cut(&self, below: u64) {
        if below == 0 {
            return;
        }
        let mut log = self.log();
        while log.entries.front().is_some_and(|entry| entry.id < below)
            && let Some(entry) = log.entries.pop_front()
        {
            log.messages -= u64::from(entry.refs > 0);
            log.bytes -= u64::from(entry.len);
        }
        log.trim();
        let expired = log.held.below(below);
        log.unhold(expired);
        log.consumers.values_mut().for_each(|consumer| consumer.skip_below(below));
    }

    /// Whether messages of `slot` have to wait behind held ones.
    #[must_use]
    pub fn holds(&self, slot: Slot) -> bool {
        self.log().held.holds(slot)
    }

    /// The queues of held messages whose oldest came by `subscription`.
    #[must_use]
    pub fn queues_led_by(&self, subscription: u64) -> Vec<Slot> {
        self.log().held.led_by(subscription).collect()
    }

    /// The oldest messages of these queues, ascending, each with its queue: at most `most`, and `bytes`, but at least one. Empty
    /// queues are removed from `queues`.
    pub fn held_in<T>(&self, queues: &mut HashMap<Slot, T>, most: usize, bytes: usize) -> Vec<(u64, Slot)> {
        let log = self.log();
        queues.retain(|slot, _| log.held.holds(*slot));
        log.held.first_of(queues.keys().copied(), most, bytes)
    }

    /// The oldest held messages that came by `subscription`, ascending.
    #[must_use]
    pub fn held_by(&self, subscription: u64, most: usize) -> Vec<u64> {
        self.log().held.of(subscription).take(most).collect()
    }

    /// How many consumers get what is appended.
    #[must_use]
    pub fn hearers(&self) -> usize {
        let log = self.log();
        log.consumers.len() - log.parked
    }

    /// Bytes of the messages that wait.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.log().bytes
    }

    /// Bytes of new messages that still fit into the quota.
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        let log = self.log();
        log.policy.quota_bytes.saturating_sub(log.bytes)
    }

    /// Row id.
    #[cfg(test)]
    pub(crate) fn row(&self) -> i64 {
        self.id
    }

    /// How many consumers have connected and not unsubscribed.
    #[must_use]
    pub fn consumers(&self) -> usize {
        self.log().consumers.len()
    }
}
