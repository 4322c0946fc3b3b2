//! A consumer of a topic: its cursor, what it missed, what it did, and who is connected.

use std::collections::BTreeSet;
use std::time::Instant;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::gap_messages::{self, Gaps};
use crate::base::quick_hash::QuickMap;
use crate::line::backlog::rate_meter::Meter;
use crate::line::consumer::{Cursor, Group, Listed, MemberId};

/// By name.
pub(super) type Consumers = QuickMap<Box<str>, Consumer>;

pub(super) struct Consumer {
    /// Row id; 0 on a non-persistent topic.
    pub(super) id: i64,
    pub(super) cursor: Cursor,
    pub(super) gaps: Gaps,
    /// Of `Log::appended_bytes`, those that it does not need any more.
    pub(super) done_bytes: u64,
    /// It was left behind, and is owed nothing until it connects.
    pub(super) parked: bool,
    pub(super) counts: Counts,
    /// There while anybody is connected.
    pub(super) connected: Option<Connected>,
}

/// What a consumer did.
pub(super) struct Counts {
    pub(super) delivered: u64,
    pub(super) redelivered: u64,
    pub(super) acknowledged: Meter,
    /// When it last acknowledged a message, ms since the epoch.
    pub(super) acknowledged_ms: Option<i64>,
    /// Bytes of the longest message of a connection that the client has closed because a message was too long for it; until one is
    /// acknowledged.
    pub(super) refused_bytes: Option<u64>,
    /// Messages that were handed to connections that ended without acknowledging them.
    pub(super) returned: BTreeSet<u64>,
}

pub(super) struct Connected {
    pub(super) group: Group,
    pub(super) kicked: CancellationToken,
    /// Wakes the members when one of them has made something possible for another.
    pub(super) moved: watch::Sender<()>,
    /// Gaps that the group does not have yet. Offering one before the group reaches its id would send it ahead of older messages.
    pub(super) later_gaps: BTreeSet<u64>,
}

impl Connected {
    /// [`Group::claim`], with the later gaps merged into the topic's messages.
    pub(super) fn claim<I>(
        &mut self,
        member: MemberId,
        most: usize,
        bytes: usize,
        list: impl FnOnce(u64) -> I,
    ) -> Vec<u64>
    where
        I: Iterator<Item = Listed>,
    {
        let Self { group, later_gaps, .. } = self;
        // These are older than the cursor, or the group has jumped over them because later messages expired.
        while let Some(&id) = later_gaps.first().filter(|id| **id < group.next()) {
            later_gaps.remove(&id);
            group.offer(gap_messages::listed(id));
        }
        let mut gaps = later_gaps.iter().copied().peekable();
        let mut messages = list(group.next()).peekable();
        let merged = std::iter::from_fn(move || {
            let gap = gaps.next_if(|gap| messages.peek().is_none_or(|message| *gap < message.id));
            gap.map(gap_messages::listed).or_else(|| messages.next())
        });
        let claimed = group.claim(member, most, bytes, |_| merged);
        later_gaps.retain(|id| *id >= group.next());
        claimed
    }

    /// Takes a gap back unless a connection was handed it.
    fn withdraw_gap(&mut self, id: u64) -> bool {
        self.later_gaps.remove(&id) || self.group.give_up(id)
    }
}

impl Consumer {
    /// Messages below `Log::appended_bytes` that it does not need make up `done_bytes`.
    pub(super) fn new(id: i64, cursor: Cursor, done_bytes: u64) -> Self {
        let counts = Counts {
            delivered: 0,
            redelivered: 0,
            acknowledged: Meter::new(Instant::now()),
            acknowledged_ms: None,
            refused_bytes: None,
            returned: BTreeSet::new(),
        };
        let gaps = Gaps::default();
        Self { id, cursor, gaps, done_bytes, parked: false, counts, connected: None }
    }

    /// Whether message `id` of the topic waits for it.
    pub(super) fn needs(&self, id: u64) -> bool {
        !self.parked && self.cursor.needs(id)
    }

    pub(super) fn group(&self) -> Option<&Group> {
        self.connected.as_ref().map(|connected| &connected.group)
    }

    /// No message below `below` is waited for.
    pub(super) fn skip_below(&mut self, below: u64) {
        let Some(connected) = &mut self.connected else { return };
        connected.group.give_up_below(below, |id| self.gaps.contains(id));
        connected.moved.send_replace(());
    }

    /// Takes back the newest gap that none of its connections was handed. One that stands for held messages can be older than those
    /// in flight.
    pub(super) fn withdraw_gap(&mut self) -> Option<u64> {
        let Self { gaps, connected, .. } = self;
        gaps.newest_first().find(|gap| connected.as_mut().is_none_or(|connected| connected.withdraw_gap(*gap)))
    }

    /// What it missed changes. Gaps that it did not have, or that were withdrawn, go to its connections.
    pub(super) fn set_gaps(&mut self, gaps: Gaps, withdrawn: Option<u64>) {
        if let Some(connected) = &mut self.connected {
            let new = |id| !self.gaps.contains(id) || withdrawn == Some(id);
            connected.later_gaps.retain(|id| gaps.contains(*id));
            for id in gaps.newest_first().filter(|id| new(*id)) {
                if id < connected.group.next() {
                    connected.group.offer(gap_messages::listed(id));
                } else {
                    connected.later_gaps.insert(id);
                }
                connected.moved.send_replace(());
            }
        }
        self.gaps = gaps;
    }

    /// Ends the live connections, if there are any.
    pub(super) fn kick(&self) {
        if let Some(connected) = &self.connected {
            connected.kicked.cancel();
        }
    }
}
