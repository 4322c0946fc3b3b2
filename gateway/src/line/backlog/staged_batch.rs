//! A batch being prepared for commit: the messages that it appends, its changes to topics and consumers, and the
//! resulting rows.

use std::sync::Arc;

use bytes::Bytes;

use super::backlog_time::Note;
use super::consumer::Consumer;
use super::full_topics::{MissedTopics, Rejected};
use super::gap_messages::{Gap, Gaps};
use super::missed_messages::{Missed, Reason};
use super::topic::Topic;
use super::topic_log::Log;
use super::topics::Topics;
use super::{Record, gap_messages};
use crate::base::fast_hash::FastHashMap;
use crate::line::backlog::topic_log::Parked;
use crate::line::consumer::{Cursor, Slot};
use crate::store::{CursorRow, Statement, Transaction, Value};

/// A batch of changes to commit in one transaction.
#[derive(Default)]
pub struct Staged {
    /// The rows to write.
    pub transaction: Transaction,
    pub(super) appended: Vec<Appended>,
    pub(super) non_persistent: Vec<(Arc<Topic>, Record)>,
    /// By topic row id.
    pub(super) touched: FastHashMap<i64, Touched>,
    /// By consumer row id.
    pub(super) moved: FastHashMap<i64, Moved>,
    /// Messages that were already unreferenced, and that this batch deletes.
    pub(super) garbage: Vec<u64>,
    /// Held messages that this batch releases.
    pub(super) released: Option<(Arc<Topic>, Vec<u64>)>,
    pub(super) note: Option<Note>,
    /// How many messages each full topic misses, by its row id. Separate from `topic_updates` until the batch is
    /// sealed, because a request that needs space in an updated topic may have to start a new batch.
    pub(super) skipped: FastHashMap<i64, (Arc<Topic>, u64)>,
    /// What to report to producers once the batch is committed.
    pub(super) reports: Vec<(MissedTopics, Rejected)>,
    /// The message id that the batch uses up for gaps of skipped messages, which never had an id.
    pub(super) gap_id: Option<u64>,
}

pub(super) struct Appended {
    pub(super) topic: Arc<Topic>,
    pub(super) id: u64,
    pub(super) slot: Slot,
    pub(super) body: Bytes,
    /// For a held message, the subscription that has to evaluate it.
    pub(super) held: Option<u64>,
}

/// A batch's changes to one consumer.
pub(super) struct Moved {
    pub(super) topic: Arc<Topic>,
    pub(super) consumer: Box<str>,
    pub(super) cursor: Cursor,
    /// The messages that the batch acknowledges.
    pub(super) ids: Vec<u64>,
    pub(super) missed: Vec<Missed>,
    pub(super) parked: Option<Parked>,
    acknowledges: bool,
    /// The consumer's gaps after the commit.
    gaps: Gaps,
    /// A gap that is withheld from the connections until the commit ends.
    withdrawn: Option<u64>,
}

impl Staged {
    /// Reserves capacity for this many messages.
    pub fn reserve(&mut self, messages: usize) {
        self.appended.reserve(messages);
        self.transaction.messages.reserve(messages);
    }

    pub(super) fn touched(&mut self, topic: &Arc<Topic>) -> &mut Touched {
        self.touched.entry(topic.id).or_insert_with(|| Touched::new(topic))
    }

    /// Returns the consumer's staged changes, starting from its current state.
    fn moved(&mut self, topic: &Arc<Topic>, name: &str, consumer: &Consumer) -> &mut Moved {
        self.moved.entry(consumer.id).or_insert_with(|| Moved {
            topic: topic.clone(),
            consumer: name.into(),
            cursor: consumer.cursor.clone(),
            ids: Vec::new(),
            missed: Vec::new(),
            parked: None,
            acknowledges: false,
            gaps: consumer.gaps.clone(),
            withdrawn: None,
        })
    }

    /// Whether the topic has a consumer that is not parked.
    pub(super) fn is_heard(&self, topic: &Topic) -> bool {
        let log = topic.log();
        log.consumers.len() > log.parked + self.touched.get(&topic.id).map_or(0, |touched| touched.parked)
    }

    /// Stages acknowledgements. Ignores ids that the consumer no longer needs, and consumers that no longer exist.
    pub fn acknowledge(&mut self, topic: &Arc<Topic>, name: &str, mut ids: Vec<u64>) {
        ids.sort_unstable();
        ids.dedup();
        let log = topic.log();
        let Some(consumer) = log.consumers.get(name) else { return };
        self.touched(topic);
        let moved = self.moved(topic, name, consumer);
        let gaps = moved.gaps.acknowledge(&mut ids);
        ids.retain(|id| moved.cursor.needs(*id) && log.position(*id).is_some());
        moved.cursor = moved.cursor.settled(&ids, |from, to| log.ids_between(from, to));
        moved.acknowledges |= gaps || !ids.is_empty();
        moved.ids.extend(ids);
    }

    /// Stages the evictions and parkings of a plan. `next_id` is the id of the next message.
    pub(super) fn give_up(&mut self, topic: &Arc<Topic>, Room { below, freed, parked }: Room, next_id: u64) {
        let touched = self.touched(topic);
        touched.evicted = touched.evicted.max(below);
        touched.freed += freed;
        touched.gives_up = true;
        let log = topic.log();
        for name in parked {
            let Some(consumer) = log.consumers.get(&name) else { continue };
            let how = if consumer.group().is_some() { Parked::Skips } else { Parked::Waits };
            self.touched(topic).parked += usize::from(how == Parked::Waits);
            let moved = self.moved(topic, &name, consumer);
            moved.missed.extend(log.missed(&consumer.cursor, next_id, Reason::Parked));
            moved.cursor = Cursor::starting_at(next_id);
            moved.parked = Some(how);
        }
    }

    /// Adds the rows for cursors, gaps and deletions. A message that the batch acknowledges does not count as missed,
    /// whatever the order of the commands. `next_id` is the first id after the batch's messages.
    pub(super) fn seal(&mut self, topics: &Topics, next_id: u64) {
        for (topic, messages) in std::mem::take(&mut self.skipped).into_values() {
            self.touched(&topic).skipped = messages;
        }
        let touched = std::mem::take(&mut self.touched);
        touched.values().filter(|touched| touched.cut() > 0).for_each(|touched| self.cut(touched));
        touched.values().for_each(|touched| self.tell(touched, topics, next_id));
        let mut gaps = gap_messages::Rows::default();
        let mut released: FastHashMap<u64, u16> = FastHashMap::default();
        for (consumer, moved) in &self.moved {
            let Cursor { hi, holes } = moved.cursor.clone();
            let acknowledged_ms = moved.acknowledges.then(|| topics.wall_ms());
            self.transaction.cursors.push(CursorRow { consumer: *consumer, hi, holes, acknowledged_ms });
            if moved.parked == Some(Parked::Waits) {
                self.transaction.statements.push(park(*consumer, true));
            }
            let cut = touched.get(&moved.topic.id).map_or(0, Touched::cut);
            let log = moved.topic.log();
            if let Some(known) = log.consumers.get(&moved.consumer) {
                gaps.add(*consumer, &known.gaps, &moved.gaps);
            }
            for id in moved.ids.iter().filter(|id| **id >= cut) {
                let Some(refs) = log.position(*id).map(|at| log.entries[at].refs) else { continue };
                if refs == 1 || refs == *released.entry(*id).and_modify(|count| *count += 1).or_insert(1) {
                    self.transaction.freed.push(*id);
                }
            }
        }
        self.transaction.statements.extend(gaps.statements());
        self.touched = touched;
    }

    /// Stages a gap for each consumer of the topic that missed messages, if gap messages are enabled.
    fn tell(&mut self, touched: &Touched, topics: &Topics, next_id: u64) {
        let topic = &touched.topic;
        let mut log = topic.log();
        let passing = touched.messages > 0 && log.parked + touched.parked > 0;
        let has_losses = passing || touched.gives_up || touched.skipped > 0;
        if !has_losses || !(log.policy.gap_messages || topics.asks_for_gaps(topic.key())) {
            return;
        }
        // Parked consumers also miss the messages that this batch appends.
        let now_ms = topics.day_time(self.transaction.now_ms);
        let passed = Gap { reason: Reason::Parked, missed: touched.messages, first_ms: now_ms, last_ms: now_ms };
        let skipped = (touched.skipped > 0).then_some(Gap { reason: Reason::Full, missed: touched.skipped, ..passed });
        for (name, consumer) in &mut log.consumers {
            let moved = self.moved.get(&consumer.id);
            let waits = consumer.parked || moved.is_some_and(|moved| moved.parked == Some(Parked::Waits));
            let missed = moved.map_or(&[][..], |moved| &moved.missed);
            let gaps = missed.iter().map(|missed| topics.gap(missed)).chain((passing && waits).then_some(passed));
            let Some(gap) = gaps.chain(skipped).reduce(Gap::and) else { continue };
            // Messages that arrive while a consumer is parked do not advance the id of its gap.
            let newest = missed.iter().map(|missed| missed.last).max().or(consumer.gaps.newest_first().next());
            let id = newest.unwrap_or(consumer.cursor.hi.saturating_sub(1));
            let is_only_skipped = missed.is_empty() && !waits;
            let grows = consumer.withdraw_gap();
            let id = if is_only_skipped {
                // The gap follows the backlog. It keeps its id as it grows, or a topic that stays full would never send it.
                let kept = grows.filter(|id| moved.is_none_or(|moved| moved.gaps.contains(*id)));
                kept.unwrap_or_else(|| *self.gap_id.insert(next_id))
            } else {
                id
            };
            let moved = self.moved(topic, name, consumer);
            moved.withdrawn = grows;
            moved.gaps.add(id, gap, grows);
        }
    }

    fn cut(&mut self, touched: &Touched) {
        let (topic, cut) = (&touched.topic, touched.cut());
        let log = topic.log();
        let held_expired = log.held.missed(0, touched.expired, Reason::Expired);
        let held_evicted = log.held.missed(touched.expired, cut, Reason::Evicted);
        self.transaction.freed.extend(log.waiting().map(|(id, _)| id).take_while(|id| *id < cut));
        for (name, consumer) in log.consumers.iter().filter(|(_, consumer)| !consumer.parked) {
            let cursor = self.moved.get(&consumer.id).map_or(&consumer.cursor, |moved| &moved.cursor);
            let expired = Missed::both(log.missed(cursor, touched.expired, Reason::Expired), held_expired);
            let evicted = log.missed(&cursor.cut(touched.expired), cut, Reason::Evicted);
            let evicted = Missed::both(evicted, held_evicted);
            if expired.or(evicted).is_some() {
                let cursor = cursor.cut(cut);
                let moved = self.moved(topic, name, consumer);
                moved.missed.extend(expired.into_iter().chain(evicted));
                moved.cursor = cursor;
            }
        }
    }
}

impl Moved {
    /// Applies the update after the commit, which deleted all messages below `below`. Returns the messages that became
    /// unreferenced but still have rows.
    pub(super) fn apply(self, log: &mut Log, below: u64) -> Vec<u64> {
        let Self { consumer, cursor, ids, missed, parked, gaps, withdrawn, .. } = self;
        let garbage = match parked {
            None => {
                log.acknowledge(&consumer, cursor, &ids, missed.iter().map(|missed| missed.bytes).sum());
                Vec::new()
            }
            Some(how) => log.park(&consumer, cursor, how),
        };
        if let Some(consumer) = log.consumers.get_mut(&consumer) {
            // A gap has the id of a message that may be in flight, so drop that message first.
            consumer.skip_below(below);
            consumer.set_gaps(gaps, withdrawn);
        }
        garbage
    }

    /// Makes the withdrawn gap deliverable again after a failed commit.
    pub(super) fn undo(self) {
        if let Some(consumer) = self.topic.log().consumers.get_mut(&self.consumer) {
            let gaps = consumer.gaps.clone();
            consumer.set_gaps(gaps, self.withdrawn);
        }
    }
}

/// Returns the statement that stores whether a consumer is parked.
pub(super) fn park(consumer: i64, parked: bool) -> Statement {
    let values = vec![Value::Int(parked.into()), Value::Int(consumer)];
    Statement { sql: "UPDATE cursor SET parked = ? WHERE consumer = ?", values }
}

/// A batch's changes to one topic.
pub(crate) struct Touched {
    pub(super) topic: Arc<Topic>,
    /// Number of new messages, stored or not.
    pub(super) messages: u64,
    /// Total size of the new messages that are stored.
    pub(super) bytes: u64,
    /// All messages below these ids are deleted: expired ones first, then evicted ones. `freed` is the size of the
    /// evicted ones.
    pub(super) expired: u64,
    pub(super) evicted: u64,
    pub(super) freed: u64,
    /// Number of disconnected consumers that the batch parks.
    pub(super) parked: usize,
    /// Whether the batch drops unacknowledged messages.
    pub(super) gives_up: bool,
    /// Number of messages skipped because the topic is full.
    pub(super) skipped: u64,
}

impl Touched {
    fn new(topic: &Arc<Topic>) -> Self {
        let topic = topic.clone();
        Self { topic, messages: 0, bytes: 0, expired: 0, evicted: 0, freed: 0, parked: 0, gives_up: false, skipped: 0 }
    }

    /// The batch deletes all messages below this id.
    pub(super) fn cut(&self) -> u64 {
        self.expired.max(self.evicted)
    }
}

/// How to free space in a full topic.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Room {
    /// Evict all messages below this id, even if consumers still need them.
    pub(super) below: u64,
    /// Bytes freed by the eviction.
    pub(super) freed: u64,
    /// Park these consumers, which drops the messages that only they need.
    pub(super) parked: Vec<Box<str>>,
}
