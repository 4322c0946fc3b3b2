//! A batch on its way to the disk: what it appends, what consumers do not need any more, and the rows that follow.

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
use crate::base::quick_hash::QuickMap;
use crate::line::backlog::topic_log::Parked;
use crate::line::consumer::{Cursor, Slot};
use crate::store::{CursorRow, Statement, Transaction, Value};

/// A batch that is ready to be committed.
#[derive(Default)]
pub struct Staged {
    /// The rows.
    pub transaction: Transaction,
    pub(super) appended: Vec<Appended>,
    pub(super) non_persistent: Vec<(Arc<Topic>, Record)>,
    /// By the topic's row id.
    pub(super) touched: QuickMap<i64, Touched>,
    /// By the consumer's row id.
    pub(super) moved: QuickMap<i64, Moved>,
    /// Messages that nobody needed before.
    pub(super) garbage: Vec<u64>,
    /// Messages that are held no longer.
    pub(super) released: Option<(Arc<Topic>, Vec<u64>)>,
    pub(super) note: Option<Note>,
    /// How many messages each full topic misses, by its row id. Separate from `touched` until the batch is sealed, because
    /// a request that needs room in a touched topic may have to start a new batch.
    pub(super) skipped: QuickMap<i64, (Arc<Topic>, u64)>,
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
    /// The subscription that it waits to be judged for.
    pub(super) held: Option<u64>,
}

/// A consumer that does not need everything any more.
pub(super) struct Moved {
    pub(super) topic: Arc<Topic>,
    pub(super) consumer: Box<str>,
    pub(super) cursor: Cursor,
    /// What it acknowledged.
    pub(super) ids: Vec<u64>,
    pub(super) missed: Vec<Missed>,
    pub(super) parked: Option<Parked>,
    acknowledges: bool,
    /// What it is to be told of what it missed.
    gaps: Gaps,
    /// The gap that its connections cannot get meanwhile.
    withdrawn: Option<u64>,
}

impl Staged {
    /// Makes room for so many messages.
    pub fn reserve(&mut self, messages: usize) {
        self.appended.reserve(messages);
        self.transaction.messages.reserve(messages);
    }

    pub(super) fn touched(&mut self, topic: &Arc<Topic>) -> &mut Touched {
        self.touched.entry(topic.id).or_insert_with(|| Touched::new(topic))
    }

    /// What the batch leaves a consumer with so far.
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

    /// Whether any consumer gets what is appended to the topic.
    pub(super) fn is_heard(&self, topic: &Topic) -> bool {
        let log = topic.log();
        log.consumers.len() > log.parked + self.touched.get(&topic.id).map_or(0, |touched| touched.parked)
    }

    /// Stages acknowledgements. Ids that the consumer does not need any more are ignored, as is a consumer that is gone.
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

    /// Stages what makes room in a topic. `next_id`: of the next message.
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

    /// Adds the rows that follow. What the batch acknowledges is not missed, wherever it stood. `next_id` is the first
    /// id after those of the batch's messages.
    pub(super) fn seal(&mut self, topics: &Topics, next_id: u64) {
        for (topic, messages) in std::mem::take(&mut self.skipped).into_values() {
            self.touched(&topic).skipped = messages;
        }
        let touched = std::mem::take(&mut self.touched);
        touched.values().filter(|touched| touched.cut() > 0).for_each(|touched| self.cut(touched));
        touched.values().for_each(|touched| self.tell(touched, topics, next_id));
        let mut gaps = gap_messages::Rows::default();
        let mut released: QuickMap<u64, u16> = QuickMap::default();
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

    /// Where it is switched on, each consumer of a topic is to be told what it missed.
    fn tell(&mut self, touched: &Touched, topics: &Topics, next_id: u64) {
        let topic = &touched.topic;
        let mut log = topic.log();
        let passing = touched.messages > 0 && log.parked + touched.parked > 0;
        let has_losses = passing || touched.gives_up || touched.skipped > 0;
        if !has_losses || !(log.policy.gap_messages || topics.asks_for_gaps(topic.key())) {
            return;
        }
        // What is appended now is missed by those who are left behind, too.
        let now_ms = topics.day_time(self.transaction.now_ms);
        let passed = Gap { reason: Reason::Parked, missed: touched.messages, first_ms: now_ms, last_ms: now_ms };
        let skipped = (touched.skipped > 0).then_some(Gap { reason: Reason::Full, missed: touched.skipped, ..passed });
        for (name, consumer) in &mut log.consumers {
            let moved = self.moved.get(&consumer.id);
            let waits = consumer.parked || moved.is_some_and(|moved| moved.parked == Some(Parked::Waits));
            let missed = moved.map_or(&[][..], |moved| &moved.missed);
            let gaps = missed.iter().map(|missed| topics.gap(missed)).chain((passing && waits).then_some(passed));
            let Some(gap) = gaps.chain(skipped).reduce(Gap::and) else { continue };
            // What passes has no id of its own.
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
    /// The topic, of which nothing is left below `below`, follows the commit. Returns ids of messages that nobody needs any more,
    /// whose rows are there still.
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
            // A gap has the id of a message that may be in flight: that has to be given up first.
            consumer.skip_below(below);
            consumer.set_gaps(gaps, withdrawn);
        }
        garbage
    }

    /// The commit failed: what was withdrawn for it can be handed out again.
    pub(super) fn undo(self) {
        if let Some(consumer) = self.topic.log().consumers.get_mut(&self.consumer) {
            let gaps = consumer.gaps.clone();
            consumer.set_gaps(gaps, self.withdrawn);
        }
    }
}

/// Remembers whether a consumer is owed nothing until it connects.
pub(super) fn park(consumer: i64, parked: bool) -> Statement {
    let values = vec![Value::Int(parked.into()), Value::Int(consumer)];
    Statement { sql: "UPDATE cursor SET parked = ? WHERE consumer = ?", values }
}

/// A topic that changes.
pub(crate) struct Touched {
    pub(super) topic: Arc<Topic>,
    /// Messages for it, stored or not,
    pub(super) messages: u64,
    /// and bytes of those that are stored.
    pub(super) bytes: u64,
    /// All messages below these ids go: first those that are too old, then those that make room, which are so many bytes.
    pub(super) expired: u64,
    pub(super) evicted: u64,
    pub(super) freed: u64,
    /// Consumers that are left behind until they connect.
    pub(super) parked: usize,
    /// Whether anything goes that was not acknowledged.
    pub(super) gives_up: bool,
    /// Messages that it misses because it is full.
    pub(super) skipped: u64,
}

impl Touched {
    fn new(topic: &Arc<Topic>) -> Self {
        let topic = topic.clone();
        Self { topic, messages: 0, bytes: 0, expired: 0, evicted: 0, freed: 0, parked: 0, gives_up: false, skipped: 0 }
    }

    /// Nothing below is left.
    pub(super) fn cut(&self) -> u64 {
        self.expired.max(self.evicted)
    }
}

/// What a topic gives up.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Room {
    /// Everything below this id, whoever needs it,
    pub(super) below: u64,
    /// which makes so many bytes.
    pub(super) freed: u64,
    /// What these consumers need, and no other one.
    pub(super) parked: Vec<Box<str>>,
}
