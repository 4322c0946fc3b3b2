//! A consumer of a topic: its cursor, what it missed, what it did, and who is connected.

use std::collections::BTreeSet;
use std::time::Instant;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::gap_messages::Gaps;
use crate::base::quick_hash::QuickMap;
use crate::line::backlog::rate_meter::Meter;
use crate::line::consumer::{Cursor, Group};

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
        gaps.newest_first().find(|gap| connected.as_mut().is_none_or(|connected| connected.group.give_up(*gap)))
    }

    /// What it missed changes. Gaps that it did not have, or that were withdrawn, go to its connections.
    pub(super) fn set_gaps(&mut self, gaps: Gaps, withdrawn: Option<u64>) {
        if let Some(connected) = &mut self.connected {
            let new = |id| !self.gaps.contains(id) || withdrawn == Some(id);
            for gap in gaps.listed().filter(|gap| new(gap.id)) {
                connected.group.offer(gap);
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
