//! The messages that a consumer gets from history instead of its topic.
//!
//! A full topic with the policy `refill` keeps its oldest messages. It moves the newest ones of its slowest consumer into
//! a [`HistoryGap`], and *opens the bypass* of that consumer: further messages that history has go straight into the gap.
//! All others, such as alarms, still go into the topic, and so do the messages for the other consumers.
//!
//! Once the consumer has read its part of the topic, `tidegate_core::replay` sends it the gap in rounds. Each round seals
//! the gap, and later messages begin a new one. The bypass closes with a round during which no message has arrived.
//!
//! Dropping the newest messages, and not the oldest, keeps the ids ascending and each source in order without holding
//! anything back. It also spares the disk the messages of a queue that nobody reads.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use tidegate_store::{Statement, Value};

use super::history_gap::{GapKind, HistoryGap};
use super::paged_list::PagedList;
use super::range_set::RangeSet;
use super::topic_entry::{TopicEntry, entries_between};

/// The end of the range of an open bypass.
const OPEN_END: u64 = u64::MAX;

/// The bypass of one consumer. Its JSON form is the column `consumer.bypass`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Bypass {
    /// The consumer does not need the refillable messages with these ids.
    ids: RangeSet<u64>,
    /// No message below this id may move into a gap, because a refill may have sent newer ones.
    pub(super) floor: u64,
    /// Part 0 of the consumer's gap.
    #[serde(skip)]
    pub(super) growing: HistoryGap,
    /// The count and the arrivals of all parts, less the messages that the refill has produced.
    #[serde(skip)]
    pub(super) remaining: HistoryGap,
    /// Whether no message has entered the gap since the last round began.
    #[serde(skip)]
    is_drained: bool,
}

/// The messages that a consumer has yet to get from history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatchingUp {
    /// Their number.
    pub messages: u64,
    /// When they arrived, in ms since the epoch.
    pub arrivals: RangeInclusive<i64>,
}

impl Bypass {
    pub(super) fn is_open(&self) -> bool {
        self.ids.iter().next_back().is_some_and(|range| range.end == OPEN_END)
    }

    /// Whether the consumer gets this message from history, or not at all.
    pub(super) fn skips(&self, entry: &TopicEntry) -> bool {
        entry.is_withdrawn() || (entry.is_refillable() && self.ids.contains(entry.id))
    }

    /// The entries in a half-open range of ids, without expired commands and what the consumer gets from history.
    pub(super) fn queued(
        &self,
        entries: &PagedList<TopicEntry>,
        from: u64,
        to: u64,
    ) -> impl Iterator<Item = TopicEntry> {
        entries_between(entries, from, to).filter(|entry| !self.skips(entry))
    }

    /// The id from which the open bypass applies.
    pub(super) fn first_id(&self) -> Option<u64> {
        self.ids.iter().next_back().filter(|range| range.end == OPEN_END).map(|range| range.start)
    }

    /// Opens the bypass at `first_id`, or extends it back to there. Forgets the ranges that no longer skip an entry.
    pub(super) fn open_at(&mut self, first_id: u64, entries: &PagedList<TopicEntry>) {
        let has_entries = |range: &std::ops::Range<u64>| {
            entries_between(entries, range.start, range.end).any(TopicEntry::is_refillable)
        };
        self.ids = self.ids.iter().filter(has_entries).chain(std::iter::once(first_id..OPEN_END)).collect();
    }

    pub(super) fn add(&mut self, gap: &HistoryGap, consumer: u64, statements: &mut Vec<Statement>) {
        self.growing.merge(gap);
        self.growing.save(consumer, GapKind::Queue, statements);
        self.remaining.messages += gap.messages;
        self.remaining.include_arrivals(&gap.arrivals);
        self.is_drained = false;
    }

    pub(super) fn record_refilled(&mut self, messages: u64) {
        self.remaining.messages = self.remaining.messages.saturating_sub(messages);
    }

    pub(super) fn begin_round(&mut self, next_id: u64) {
        self.growing = HistoryGap::default();
        self.floor = next_id;
        self.is_drained = true;
    }

    /// Closes the bypass, unless a message has entered the gap since the round began. Returns whether it has closed.
    pub(super) fn end_round(&mut self, next_id: u64) -> bool {
        if !self.is_drained {
            return false;
        }
        let ids = self.ids.iter().map(|range| range.start..range.end.min(next_id)).collect();
        *self = Self { ids, floor: next_id, ..Self::default() };
        true
    }

    pub(super) fn save_statement(&self, consumer: i64) -> Statement {
        let json = serde_json::to_string(self).expect("invariant: numbers always serialize");
        let values = vec![Value::Text(json), Value::Int(consumer)];
        Statement { sql: "UPDATE consumer SET bypass = ? WHERE id = ?", values }
    }
}
