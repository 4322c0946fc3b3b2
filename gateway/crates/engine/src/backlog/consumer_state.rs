//! The in-memory state of a consumer: its cursor, gaps, counters and connections.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::fast_hash::FastHashMap;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::bypass::Bypass;
use super::dropped_deliveries::DroppedDeliveries;
use super::gap_messages::{self, Gaps};
use super::paged_list::PagedList;
use super::redeliveries::{Redeliveries, ResentMessage};
use super::replayed_messages::ReplayedMessages;
use super::topic_entry::{TopicEntry, Volume};
use crate::backlog::rate_meter::RateMeter;
use crate::consumer::{ConsumerGroup, ConsumerKind, Cursor, MemberId, MessageOrigin, MessageRef};

/// How soon the readers of a topic need a new message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    /// Nobody is connected.
    #[default]
    Absent,
    /// All readers are batching outputs or live views, so a reading can wait for the next deferred commit.
    Relaxed,
    /// At least one reader passes each message on as it arrives.
    Prompt,
}

/// Consumers by name.
pub(super) type Consumers = FastHashMap<Box<str>, ConsumerState>;

pub(super) struct ConsumerState {
    /// Row id, or 0 on a non-persistent topic.
    pub(super) id: i64,
    pub(super) cursor: Cursor,
    /// The backlog time from which the next acknowledgement writes the cursor's row, even if that is redundant.
    pub(super) cursor_row_due_ms: i64,
    pub(super) gaps: Gaps,
    pub(super) replayed: ReplayedMessages,
    pub(super) bypass: Bypass,
    /// Whether the consumer may have a gap that no refill has seen.
    pub(super) wants_refill: bool,
    /// The part of `TopicLog::pushed` that this consumer no longer needs.
    pub(super) done: Volume,
    /// The consumer lagged and was parked. No messages are kept for it until it connects again.
    pub(super) parked: bool,
    pub(super) stats: DeliveryStats,
    /// `Some` while at least one client is connected.
    pub(super) connected: Option<ConnectedGroup>,
}

/// Delivery statistics of a consumer.
pub(super) struct DeliveryStats {
    pub(super) delivered: u64,
    pub(super) redelivered: u64,
    pub(super) acknowledged: RateMeter,
    /// Time of the last acknowledgement, in ms since the epoch.
    pub(super) last_ack_ms: Option<i64>,
    /// If a client closed its connection because a message was too large, the size of the largest message sent on that
    /// connection. The next acknowledgement clears it.
    pub(super) oversized_bytes: Option<u64>,
    /// The id of the newest message that a client has acknowledged since the gateway started.
    pub(super) newest_acknowledged: u64,
    pub(super) redeliveries: Redeliveries,
    /// The longest time that a client has recently taken for an answer.
    pub(super) slowest_answer: Duration,
}

pub(super) struct ConnectedGroup {
    pub(super) group: ConsumerGroup,
    pub(super) demand: Demand,
    /// See [`super::ConsumerConnection::take_deferred_since`].
    pub(super) deferred_since: Option<Instant>,
    pub(super) unsubscribed: CancellationToken,
    /// Wakes all members after a change that may let any of them claim messages.
    pub(super) group_changed: watch::Sender<()>,
    /// Wakes one member of a shared consumer that has got a message. Such members do not watch the topic.
    pub(super) member_wakers: BTreeMap<MemberId, Arc<Notify>>,
    /// Notifies the members when a client is refused because of them.
    pub(super) contested: watch::Sender<()>,
    /// Since when each member has owed an answer. An entry counts only while its member has messages in flight.
    pub(super) silent_since: BTreeMap<MemberId, tokio::time::Instant>,
    /// Gap messages that have not been offered to the group yet. Each waits until the group reaches its id, so that it
    /// is not sent ahead of older messages.
    pub(super) pending_gaps: BTreeSet<u64>,
    /// The replayed messages that wait in the same way, oldest first.
    pub(super) pending_replayed: VecDeque<MessageRef>,
    pub(super) resent: Option<ResentMessage>,
    pub(super) dropped: DroppedDeliveries,
}

impl ConnectedGroup {
    /// Lets the group read the topic's messages, merged with the pending gaps and replayed messages. Wakes the members
    /// that have got some.
    fn read<I, T>(
        &mut self,
        messages_from: impl FnOnce(u64) -> I,
        read: impl FnOnce(&mut ConsumerGroup, &mut dyn Iterator<Item = MessageRef>) -> T,
    ) -> T
    where
        I: Iterator<Item = MessageRef>,
    {
        let Self { group, pending_gaps, pending_replayed, member_wakers, .. } = self;
        // These gaps are older than the cursor, or the group has skipped past them because later messages expired.
        while let Some(&id) = pending_gaps.first().filter(|id| **id < group.next_id()) {
            pending_gaps.remove(&id);
            group.offer(gap_messages::message_ref(id));
        }
        while let Some(message) = pending_replayed.pop_front_if(|message| message.id < group.next_id()) {
            group.offer(message);
        }
        let result = {
            let gaps = pending_gaps.iter().copied().map(gap_messages::message_ref);
            let own_messages = merge_by_id(gaps, pending_replayed.iter().copied());
            let mut merged = merge_by_id(own_messages, messages_from(group.next_id()));
            read(group, &mut merged)
        };
        pending_gaps.retain(|id| *id >= group.next_id());
        pending_replayed.drain(..pending_replayed.partition_point(|message| message.id < group.next_id()));
        while let Some(member) = group.pop_woken() {
            if let Some(waker) = member_wakers.get(&member) {
                waker.notify_one();
            }
        }
        result
    }

    /// Withdraws a gap, unless it has been delivered to a connection. Returns true on success.
    fn withdraw_gap(&mut self, id: u64) -> bool {
        self.pending_gaps.remove(&id) || self.group.discard(id)
    }
}

/// Merges two ascending sequences.
fn merge_by_id(
    first: impl Iterator<Item = MessageRef>,
    second: impl Iterator<Item = MessageRef>,
) -> impl Iterator<Item = MessageRef> {
    let mut first = first.peekable();
    let mut second = second.peekable();
    std::iter::from_fn(move || {
        first.next_if(|message| second.peek().is_none_or(|other| message.id < other.id)).or_else(|| second.next())
    })
}

impl ConsumerState {
    /// `done` is the part of `TopicLog::pushed` that the consumer does not need.
    pub(super) fn new(id: i64, cursor: Cursor, done: Volume) -> Self {
        let stats = DeliveryStats {
            delivered: 0,
            redelivered: 0,
            acknowledged: RateMeter::new(Instant::now()),
            last_ack_ms: None,
            oversized_bytes: None,
            newest_acknowledged: 0,
            redeliveries: Redeliveries::default(),
            slowest_answer: Duration::ZERO,
        };
        Self {
            id,
            cursor,
            cursor_row_due_ms: 0,
            gaps: Gaps::default(),
            replayed: ReplayedMessages::default(),
            bypass: Bypass::default(),
            wants_refill: false,
            done,
            parked: false,
            stats,
            connected: None,
        }
    }

    /// Whether a message is in this consumer's backlog.
    pub(super) fn needs(&self, entry: &TopicEntry) -> bool {
        !self.parked && self.cursor.needs(entry.id, entry.slot) && !self.bypass.skips(entry)
    }

    /// Gives a connected group access to its unread messages, which have this `origin` in the topic's `entries`.
    pub(super) fn read_topic<T>(
        &mut self,
        entries: &PagedList<TopicEntry>,
        origin: MessageOrigin,
        read: impl FnOnce(&mut ConsumerGroup, &mut dyn Iterator<Item = MessageRef>) -> T,
    ) -> Option<T> {
        let connected = self.connected.as_mut()?;
        let cursor = &self.cursor;
        let bypass = &self.bypass;
        connected.group.read_successors(|slot, ids| {
            let mut candidates = bypass.queued(entries, *ids.start(), ids.end() + 1);
            let successor = candidates.find(|entry| entry.slot == slot && cursor.needs(entry.id, slot));
            successor.map(|entry| entry.message_ref(origin))
        });
        let messages_from = |next| bypass.queued(entries, next, u64::MAX).map(move |entry| entry.message_ref(origin));
        Some(connected.read(messages_from, read))
    }

    /// Wakes those idle members of a shared consumer that can claim a message now.
    pub(super) fn serve_idle_members(&mut self, entries: &PagedList<TopicEntry>, origin: MessageOrigin) {
        if self.group().is_some_and(|group| group.kind() == ConsumerKind::Shared) {
            self.read_topic(entries, origin, |group, messages| group.read_for_idle(messages));
        }
    }

    /// Lets the group read on after messages have moved into a gap, or have failed to.
    pub(super) fn end_trimming(&mut self, moved: &[u64]) {
        if let Some(connected) = &mut self.connected
            && connected.group.withhold_from(None).is_some()
        {
            // Newest first, so that no discarded message makes way for another one.
            for id in moved.iter().rev() {
                connected.group.discard(*id);
            }
            connected.group_changed.send_replace(());
        }
    }

    pub(super) fn group(&self) -> Option<&ConsumerGroup> {
        self.connected.as_ref().map(|connected| &connected.group)
    }

    /// Makes the connections drop all messages below `below`, including those in flight. Gaps and replayed
    /// messages are kept.
    pub(super) fn skip_below(&mut self, below: u64) {
        self.stats.redeliveries.retain(|id| id >= below || self.replayed.contains(id));
        let Some(connected) = &mut self.connected else { return };
        connected.group.discard_below(below, |id| self.gaps.contains(id) || self.replayed.contains(id));
        connected.group_changed.send_replace(());
    }

    /// Makes the connections drop one message, even if it is in flight.
    pub(super) fn stop_sending(&mut self, id: u64) {
        self.stats.redeliveries.remove(id);
        if let Some(connected) = &mut self.connected {
            connected.group.remove(id);
            connected.group_changed.send_replace(());
        }
    }

    /// Withdraws the newest gap message that has not been delivered, and returns its id. This need not be the newest
    /// gap overall: a gap that reports lost held messages can have a lower id than the gaps in flight.
    pub(super) fn withdraw_gap(&mut self) -> Option<u64> {
        let Self { gaps, connected, .. } = self;
        gaps.newest_first().find(|gap| connected.as_mut().is_none_or(|connected| connected.withdraw_gap(*gap)))
    }

    /// Replaces the gaps, and offers the new and the withdrawn ones to the connections.
    pub(super) fn set_gaps(&mut self, gaps: Gaps, withdrawn: Option<u64>) {
        if let Some(connected) = &mut self.connected {
            let is_new = |id| !self.gaps.contains(id) || withdrawn == Some(id);
            connected.pending_gaps.retain(|id| gaps.contains(*id));
            for id in gaps.newest_first().filter(|id| is_new(*id)) {
                if id < connected.group.next_id() {
                    connected.group.offer(gap_messages::message_ref(id));
                } else {
                    connected.pending_gaps.insert(id);
                }
                connected.group_changed.send_replace(());
            }
        }
        self.gaps = gaps;
    }

    /// Closes the consumer's connections, if it has any.
    pub(super) fn disconnect(&self) {
        if let Some(connected) = &self.connected {
            connected.unsubscribed.cancel();
        }
    }
}
