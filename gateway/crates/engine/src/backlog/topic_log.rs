//! The ids of a topic's messages, and how many consumers still need each.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::bypass::Bypass;
use super::consumer_state::{ConsumerState, Consumers};
use super::held_messages::{HeldEntry, HeldQueues};
use super::missed_messages::{DropStatistics, MissReason, MissedMessages};
use super::paged_list::PagedList;
use super::topic_entry::{TopicEntry, Volume, position};
use super::topic_settings::TopicPolicy;
use crate::backlog::rate_meter::RateMeter;
use crate::consumer::Cursor;
use crate::metrics;

/// A non-persistent topic's ids are the time in ms, shifted left by this many bits. One millisecond then has more ids
/// than a commit has messages.
pub(super) const NON_PERSISTENT_ID_BITS: u32 = 20;

/// Entries that no consumer needs are removed from the middle of the list once they exceed the others by this number.
const MAX_EXCESS_ENTRIES: usize = 1024;

/// The mutable state of a topic. The writer updates it after each commit.
pub(super) struct TopicLog {
    pub(super) policy: TopicPolicy,
    /// The topic's share of the limit on all backlogs; see [`super::shared_quota`].
    pub(super) shared_quota_bytes: u64,
    /// Sorted by id. Unreferenced entries stay for a while; see [`TopicLog::remove_unreferenced`].
    pub(super) entries: PagedList<TopicEntry>,
    /// The size of the largest message since the topic was last empty.
    pub(super) max_len: u32,
    /// The size of the messages that history can give back.
    pub(super) refillable_bytes: u64,
    /// The ids of the operations, held or not. Some may have left the topic already.
    pub(super) commands: VecDeque<u64>,
    /// Messages that await evaluation.
    pub(super) held: HeldQueues,
    /// By subscription, the number of further held messages; see [`super::held_gap`].
    pub(super) held_in_history: BTreeMap<u64, u64>,
    /// The bodies of `entries`. Only used by non-persistent topics.
    pub(super) non_persistent_bodies: VecDeque<Bytes>,
    /// Number of messages in the backlog, including held ones.
    pub(super) messages: u64,
    /// Total size of their bodies.
    pub(super) bytes: u64,
    /// All entries pushed since the process started.
    pub(super) pushed: Volume,
    pub(super) appended: RateMeter,
    pub(super) delivered: RateMeter,
    pub(super) drops: DropStatistics,
    /// The highest id among the records of its messages so far, or else of all history when the topic was loaded.
    pub(super) newest_record: u64,
    pub(super) consumers: Consumers,
    /// Number of parked consumers.
    pub(super) parked_count: usize,
    /// For a non-persistent topic: the consumers that have disconnected, each with its first unacknowledged message id.
    pub(super) departed: BTreeMap<Box<str>, u64>,
}

/// Limit on the disconnected consumers that a non-persistent topic remembers.
const MAX_DEPARTED_CONSUMERS: usize = 1000;

/// Extracts the backlog time from a message id of a non-persistent topic.
pub(super) fn non_persistent_id_to_ms(id: u64) -> i64 {
    (id >> NON_PERSISTENT_ID_BITS).cast_signed()
}

/// The entries below `below` that a consumer at `cursor` needs, in ascending order.
pub(super) fn needed_below(
    entries: &PagedList<TopicEntry>,
    cursor: &Cursor,
    bypass: &Bypass,
    below: u64,
) -> impl Iterator<Item = TopicEntry> {
    let first_unlisted = cursor.first_unlisted().min(below);
    let holes = cursor.holes.iter().take_while(move |id| **id < first_unlisted);
    let later = bypass.queued(entries, first_unlisted, below).filter(move |entry| cursor.needs(entry.id, entry.slot));
    holes.filter_map(move |id| entries.get(position(entries, *id)?)).chain(later)
}

pub(super) fn count_lost(messages: u64) {
    if messages > 0 {
        metrics::MESSAGES_DROPPED.of("lag").increment(messages);
    }
}

impl TopicLog {
    /// The size at which the queue is full.
    pub(super) fn quota_bytes(&self) -> u64 {
        self.policy.max_bytes().min(self.shared_quota_bytes)
    }

    pub(super) fn position(&self, id: u64) -> Option<usize> {
        position(&self.entries, id)
    }

    pub(super) fn entry(&self, id: u64) -> Option<TopicEntry> {
        self.entries.get(self.position(id)?)
    }

    /// Appends a message, which must be newer than all others.
    pub(super) fn push(&mut self, entry: TopicEntry) {
        self.refillable_bytes += entry.refillable_bytes();
        self.count_message(entry.len);
        self.pushed += Volume::of([entry.len]);
        self.entries.push_back(entry);
    }

    fn count_message(&mut self, len: u32) {
        self.max_len = if self.messages == 0 { len } else { self.max_len.max(len) };
        self.messages += 1;
        self.bytes += u64::from(len);
    }

    /// Adds a consumer that needs none of the current messages.
    pub(super) fn add_consumer(&mut self, name: &str, row_id: i64, cursor: Cursor) -> &mut ConsumerState {
        let consumer = ConsumerState::new(row_id, cursor, self.pushed);
        self.consumers.entry(name.into()).insert_entry(consumer).into_mut()
    }

    /// Appends a held message.
    pub(super) fn push_held(&mut self, entry: HeldEntry) {
        self.count_message(entry.len);
        self.held.insert(entry);
    }

    pub(super) fn remove_held(&mut self, ids: impl IntoIterator<Item = u64>) {
        let (messages, bytes) = self.held.remove(ids);
        self.messages -= messages;
        self.bytes -= bytes;
    }

    /// Id and length of each message in the backlog, including held ones, oldest first.
    pub(super) fn stored_messages(&self) -> impl Iterator<Item = (u64, u32)> {
        let mut deliverable =
            self.entries.iter().filter(|entry| entry.refs() > 0).map(|entry| (entry.id, entry.len)).peekable();
        let mut held = self.held.iter().map(|entry| (entry.id, entry.len)).peekable();
        std::iter::from_fn(move || match (deliverable.peek(), held.peek()) {
            (Some((deliverable_id, _)), Some((held_id, _))) if held_id < deliverable_id => held.next(),
            (Some(_), _) => deliverable.next(),
            (None, _) => held.next(),
        })
    }

    /// The messages in the backlog that are not held, oldest first.
    pub(super) fn deliverable_ids(&self) -> impl Iterator<Item = u64> {
        self.entries.iter().filter(|entry| entry.refs() > 0).map(|entry| entry.id)
    }

    /// The messages to which the time to live applies, oldest first.
    pub(super) fn expiring_ids(&self) -> Box<dyn Iterator<Item = u64> + '_> {
        if self.policy.expires_held {
            Box::new(self.stored_messages().map(|(id, _)| id))
        } else {
            Box::new(self.deliverable_ids())
        }
    }

    /// The oldest message in the backlog, held or not.
    pub(super) fn oldest_id(&self) -> Option<u64> {
        let (deliverable, held) =
            (self.entries.front().map(|entry| entry.id), self.held.iter().next().map(|held| held.id));
        deliverable.into_iter().chain(held).min()
    }

    /// The messages that a consumer at `cursor` misses if all those below `below` are dropped, or `None` if there are
    /// none.
    pub(super) fn missed_below(
        &self,
        consumer: &ConsumerState,
        cursor: &Cursor,
        below: u64,
        reason: MissReason,
    ) -> Option<MissedMessages> {
        needed_below(&self.entries, cursor, &consumer.bypass, below).fold(
            None,
            |missed: Option<MissedMessages>, TopicEntry { id, len, .. }| {
                let missed =
                    missed.unwrap_or(MissedMessages { reason, messages: 0, bytes: 0, first_id: id, last_id: id });
                Some(MissedMessages {
                    messages: missed.messages + 1,
                    bytes: missed.bytes + u64::from(len),
                    last_id: id,
                    ..missed
                })
            },
        )
    }

    /// Removes a consumer from a non-persistent topic, and remembers its position.
    pub(super) fn leave(&mut self, name: &str, first_unacknowledged: u64) {
        self.consumers.remove(name);
        if self.departed.len() >= MAX_DEPARTED_CONSUMERS {
            self.departed.pop_first();
        }
        self.departed.insert(name.into(), first_unacknowledged);
    }

    /// The id at which a consumer of a non-persistent topic starts. `next` is the id of the next message. A consumer
    /// that reconnects gets the newest message if it has not acknowledged it, and misses the others (Notifications 2.0,
    /// "Persistent and non-persistent subscriptions").
    pub(super) fn starting_id(&mut self, name: &str, next_id: u64) -> u64 {
        let first_unacknowledged = self.departed.remove(name).unwrap_or(next_id);
        self.entries.back().map(|newest| newest.id).filter(|newest| *newest >= first_unacknowledged).unwrap_or(next_id)
    }

    /// Drops the oldest messages of a non-persistent topic until it fits its quota. Without consumers, only the newest
    /// message is kept. Returns the number of lost deliveries.
    pub(super) fn shrink_non_persistent(&mut self, mut on_loss: impl FnMut(&str, u64)) -> u64 {
        let mut lost = 0;
        while self.entries.len() > 1 && (self.bytes > self.policy.max_bytes() || self.consumers.is_empty()) {
            lost += self.pop_non_persistent(&mut on_loss);
        }
        lost
    }

    /// Drops the oldest message of a non-persistent topic. Calls `on_loss` with its id for each consumer that had
    /// not received it, and returns their number.
    pub(super) fn pop_non_persistent(&mut self, mut on_loss: impl FnMut(&str, u64)) -> u64 {
        let Some(entry) = self.entries.pop_front() else { return 0 };
        self.non_persistent_bodies.pop_front();
        self.messages -= 1;
        self.bytes -= u64::from(entry.len);
        let mut lost = 0;
        for (name, consumer) in &mut self.consumers {
            if consumer.connected.as_mut().is_some_and(|connected| connected.group.discard(entry.id)) {
                on_loss(name, entry.id);
                lost += 1;
            }
        }
        lost
    }

    /// Moves a consumer's cursor after it has acknowledged `ids` and missed other messages.
    pub(super) fn acknowledge(&mut self, consumer: &str, cursor: Cursor, ids: &[u64], missed: Volume) {
        let mut done = Volume::of(ids.iter().filter_map(|id| Some(self.entry(*id)?.len)));
        done += missed;
        let Some(consumer) = self.consumers.get_mut(consumer) else { return };
        consumer.cursor = cursor;
        consumer.done += done;
        for id in ids {
            self.release(*id);
        }
    }

    /// The oldest message in a consumer's backlog.
    pub(super) fn oldest_needed_by(&self, consumer: &ConsumerState) -> Option<u64> {
        let oldest = needed_below(&self.entries, &consumer.cursor, &consumer.bypass, u64::MAX).next();
        oldest.filter(|_| !consumer.parked).map(|entry| entry.id)
    }

    /// Drops all of a consumer's references. Returns the messages that became unreferenced.
    pub(super) fn release_all(&mut self, consumer: &str) -> PagedList<u64> {
        let mut unreferenced = PagedList::new(self.entries.file());
        let Some(consumer) = self.consumers.get(consumer) else { return unreferenced };
        let mut needed = PagedList::new(self.entries.file());
        needed.extend(self.entries.iter().filter(|entry| consumer.needs(entry)).map(|entry| entry.id));
        unreferenced.extend(needed.drain().filter(|id| self.release(*id)));
        unreferenced
    }

    /// Drops a lagging consumer's backlog and moves it to `cursor`, past all current messages. Returns the messages
    /// that became unreferenced.
    pub(super) fn park(&mut self, name: &str, cursor: Cursor, mode: ParkMode) -> PagedList<u64> {
        let garbage = self.release_all(name);
        let Some(consumer) = self.consumers.get_mut(name) else { return garbage };
        consumer.skip_below(cursor.hi);
        consumer.cursor = cursor;
        consumer.done = self.pushed;
        consumer.parked = mode == ParkMode::UntilReconnect;
        self.parked_count += usize::from(consumer.parked);
        garbage
    }

    /// Unparks a consumer, which gets all messages from `next_id` on.
    pub(super) fn unpark(&mut self, name: &str, next_id: u64) {
        let Some(consumer) = self.consumers.get_mut(name).filter(|consumer| consumer.parked) else { return };
        consumer.cursor = Cursor::starting_at(next_id);
        consumer.done = self.pushed;
        consumer.parked = false;
        self.parked_count -= 1;
    }

    /// Drops one reference to a message. Returns true if it was the last.
    pub(super) fn release(&mut self, id: u64) -> bool {
        let Some(position) = self.position(id) else { return false };
        let entry = self.entries.at_mut(position);
        *entry = entry.with_refs(entry.refs().saturating_sub(1).into());
        if entry.refs() > 0 {
            return false;
        }
        self.messages -= 1;
        self.refillable_bytes -= entry.refillable_bytes();
        self.bytes -= u64::from(std::mem::take(&mut entry.len));
        self.remove_unreferenced();
        true
    }

    /// Takes the oldest commands from all consumers, after their rows have been deleted.
    pub(super) fn withdraw_commands(&mut self, ids: &[u64]) {
        for &id in ids {
            self.commands.pop_front_if(|oldest| *oldest == id);
            if let Some(position) = self.position(id).filter(|position| self.entries.at(*position).refs() > 0) {
                let entry = self.entries.at_mut(position);
                *entry = entry.withdrawn();
                self.release(id);
            } else if self.held.get(id).is_some() {
                self.remove_held(vec![id]);
            }
        }
    }

    /// Removes unreferenced entries from the front. An absent consumer can hold the front for ever, so the others are
    /// removed too once they are the majority.
    pub(super) fn remove_unreferenced(&mut self) {
        while self.entries.front().is_some_and(|entry| entry.refs() == 0) {
            self.entries.pop_front();
        }
        if self.entries.len() > 2 * self.messages as usize + MAX_EXCESS_ENTRIES {
            let mut needed = PagedList::new(self.entries.file());
            needed.extend(self.entries.drain().filter(|entry| entry.refs() > 0));
            self.entries = needed;
        }
    }
}

/// How a lagging consumer continues after its backlog is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParkMode {
    /// The consumer is connected, and continues with the next message.
    SkipAhead,
    /// The consumer is disconnected, and gets no messages until it reconnects.
    UntilReconnect,
}
