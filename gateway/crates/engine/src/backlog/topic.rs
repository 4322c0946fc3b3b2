//! A topic in memory: its message ids, its consumers' cursors, and their connections.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tidegate_base::fast_hash::FastHashMap;
use tokio::sync::watch;

use super::consumer_state::Demand;
use super::held_messages::HeldQueues;
use super::missed_messages::{DropStatistics, MissReason};
use super::paged_list::PagedList;
use super::topic_entry::{TopicEntry, Volume, body_len};
use super::topic_log::{TopicLog, count_lost};
use super::topic_settings::{OnFull, TopicPolicy};
use crate::backlog::rate_meter::RateMeter;
use crate::backlog::topic_key::TopicKey;
use crate::consumer::{MessageOrigin, Slot};

/// A stream of messages with its consumers.
pub struct Topic {
    /// Row id, or 0 for a non-persistent topic.
    pub(crate) id: i64,
    pub(super) key: Arc<TopicKey>,
    pub(super) log: Mutex<TopicLog>,
    pub(super) newest_id: watch::Sender<u64>,
}

impl Topic {
    pub(super) fn new(id: i64, key: Arc<TopicKey>, policy: TopicPolicy) -> Self {
        let now = Instant::now();
        let log = TopicLog {
            policy,
            shared_quota_bytes: u64::MAX,
            entries: PagedList::default(),
            refillable_bytes: 0,
            commands: VecDeque::new(),
            max_len: 0,
            held: HeldQueues::default(),
            held_in_history: BTreeMap::new(),
            non_persistent_bodies: VecDeque::new(),
            messages: 0,
            bytes: 0,
            pushed: Volume::default(),
            appended: RateMeter::new(now),
            delivered: RateMeter::new(now),
            consumers: FastHashMap::default(),
            drops: DropStatistics::default(),
            newest_record: 0,
            parked_count: 0,
            departed: BTreeMap::new(),
        };
        Self { id, key, log: Mutex::new(log), newest_id: watch::Sender::new(0) }
    }

    /// An upper bound on the size of the messages in the backlog, or 0 if it is empty.
    #[must_use]
    pub fn max_message_bytes(&self) -> usize {
        let log = self.log();
        if log.messages == 0 { 0 } else { log.max_len as usize }
    }

    /// The key that identifies the topic.
    #[must_use]
    pub fn key(&self) -> &Arc<TopicKey> {
        &self.key
    }

    pub(super) fn log(&self) -> MutexGuard<'_, TopicLog> {
        self.log.lock()
    }

    pub(super) fn notify_consumers(&self, newest_id: u64) {
        self.newest_id.send_replace(newest_id);
        let mut log = self.log();
        let TopicLog { entries, consumers, .. } = &mut *log;
        for consumer in consumers.values_mut() {
            consumer.serve_idle_members(entries, self.message_origin());
        }
    }

    pub(super) fn message_origin(&self) -> MessageOrigin {
        if self.key.non_persistent { MessageOrigin::Other } else { MessageOrigin::Backlog }
    }

    /// Appends a message to a non-persistent topic, and drops the oldest messages that exceed the quota.
    pub(super) fn push_non_persistent(&self, id: u64, slot: Slot, body: Bytes, on_loss: impl FnMut(&str, u64)) {
        let mut log = self.log();
        log.push(TopicEntry::new(id, body_len(&body), slot, false));
        log.appended.add(1, Instant::now());
        log.non_persistent_bodies.push_back(body);
        let lost = log.shrink_non_persistent(on_loss);
        drop(log);
        count_lost(lost);
        self.notify_consumers(id);
    }

    /// Drops the messages below `below` from a non-persistent topic.
    pub(super) fn expire_non_persistent(&self, below: u64, mut on_loss: impl FnMut(&str, u64)) {
        let mut log = self.log();
        let mut expired = 0;
        while log.entries.front().is_some_and(|entry| entry.id < below) {
            expired += log.pop_non_persistent(&mut on_loss);
        }
        log.drops.record(MissReason::Expired, expired);
    }

    /// Removes all messages below `below` from memory, including those in flight, and the held ones below `held_below`.
    pub(super) fn delete_below(&self, below: u64, held_below: u64) {
        if below == 0 {
            return;
        }
        let mut log = self.log();
        while log.entries.front().is_some_and(|entry| entry.id < below)
            && let Some(entry) = log.entries.pop_front()
        {
            log.messages -= u64::from(entry.refs() > 0);
            log.bytes -= u64::from(entry.len);
            log.refillable_bytes -= entry.refillable_bytes();
        }
        log.remove_unreferenced();
        let expired = log.held.ids_below(held_below);
        log.remove_held(expired);
        log.consumers.values_mut().for_each(|consumer| consumer.skip_below(below));
    }

    /// Whether the topic would now fail a request that adds this many bytes.
    pub(crate) fn would_reject(&self, bytes: u64) -> bool {
        let can_reject = self.can_reject();
        let log = self.log();
        can_reject && log.policy.on_full == OnFull::Reject && log.bytes + bytes > log.quota_bytes()
    }

    /// Whether a request fails if the topic cannot make space for its messages. Otherwise the topic skips them.
    pub(super) fn can_reject(&self) -> bool {
        let log = self.log();
        !(self.key.non_persistent
            || self.key.is_subscription_owned()
            || log.policy.yields_space()
            || log.awaits_first_consumer())
    }

    /// Number of consumers that are not parked.
    #[must_use]
    pub(crate) fn active_consumer_count(&self) -> usize {
        let log = self.log();
        log.consumers.len() - log.parked_count
    }

    /// The highest demand among the attached clients and outputs.
    pub(super) fn demand(&self) -> Demand {
        let log = self.log();
        let connected = log.consumers.values().filter_map(|consumer| consumer.connected.as_ref());
        connected.map(|connected| connected.demand).max().unwrap_or_default()
    }

    /// Total size of the messages in the backlog.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.log().bytes
    }

    /// The id of the last message that was appended since the start, or 0.
    #[must_use]
    pub fn newest_id(&self) -> u64 {
        *self.newest_id.borrow()
    }

    /// How many messages have expired or found no space since the start.
    #[must_use]
    pub fn dropped_count(&self) -> u64 {
        let drops = self.log().drops;
        drops.expired + drops.overflowed
    }

    /// How long the topic keeps a message.
    #[must_use]
    pub(crate) fn time_to_live(&self) -> std::time::Duration {
        std::time::Duration::from_millis(self.log().policy.ttl_ms())
    }

    /// Bytes of new messages that still fit into the quota.
    #[must_use]
    pub(crate) fn free_bytes(&self) -> u64 {
        let log = self.log();
        log.quota_bytes().saturating_sub(log.bytes)
    }

    /// Total size of those of the messages that the topic still has.
    #[must_use]
    pub(crate) fn bytes_of(&self, ids: &[u64]) -> usize {
        let log = self.log();
        ids.iter().filter_map(|id| log.position(*id)).map(|index| log.entries.at(index).len as usize).sum()
    }

    /// The size at which the queue is full: its own quota, or its share of the store if that is less.
    #[must_use]
    pub fn quota_bytes(&self) -> u64 {
        self.log().quota_bytes()
    }

    #[cfg(test)]
    pub(crate) fn row_id(&self) -> i64 {
        self.id
    }

    /// Number of consumers, connected or not, without the placeholder for the first one.
    #[must_use]
    pub fn consumer_count(&self) -> usize {
        let log = self.log();
        log.consumers.len() - usize::from(log.awaits_first_consumer())
    }
}
