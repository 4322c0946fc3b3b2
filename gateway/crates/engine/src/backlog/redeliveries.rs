//! What a consumer remembers about the messages that it has delivered without an acknowledgement. It is only in memory.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The messages that must be delivered again.
#[derive(Default)]
pub(super) struct Redeliveries {
    attempts: BTreeMap<u64, Attempts>,
    /// The times at which delayed messages are due.
    due: BTreeSet<(Instant, u64)>,
}

#[derive(Default)]
struct Attempts {
    deliveries: u32,
    /// The deliveries that ended with a request for a retry, or with a timeout. A lost connection is no failure.
    failures: u32,
}

/// A dead letter that is being sent again.
pub(super) struct ResentMessage {
    pub(super) id: u64,
    pub(super) frame: Bytes,
    /// Gets the client's acknowledgement, or its reason for refusing the message.
    pub(super) reply: oneshot::Sender<Result<(), String>>,
}

impl Redeliveries {
    /// Records that a connection has ended while these messages were in flight.
    pub(super) fn record_returned(&mut self, ids: Vec<u64>) {
        for id in ids {
            let attempts = self.attempts.entry(id).or_default();
            attempts.deliveries = attempts.deliveries.saturating_add(1);
        }
    }

    /// Records that the client has failed to process a message, which is sent again at `due`.
    pub(super) fn record_failure(&mut self, id: u64, due: Instant) {
        let attempts = self.attempts.entry(id).or_default();
        attempts.deliveries = attempts.deliveries.saturating_add(1);
        attempts.failures = attempts.failures.saturating_add(1);
        self.due.insert((due, id));
    }

    pub(super) fn earlier_deliveries(&self, id: u64) -> u32 {
        self.attempts.get(&id).map_or(0, |attempts| attempts.deliveries)
    }

    pub(super) fn failures(&self, id: u64) -> u32 {
        self.attempts.get(&id).map_or(0, |attempts| attempts.failures)
    }

    pub(super) fn delayed(&self) -> impl Iterator<Item = u64> {
        self.due.iter().map(|(_, id)| *id)
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.due.first().map(|(due, _)| *due)
    }

    /// Returns a delayed message whose time has come.
    pub(super) fn pop_due(&mut self) -> Option<u64> {
        self.next_due().filter(|due| *due <= Instant::now())?;
        self.due.pop_first().map(|(_, id)| id)
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.attempts.remove(&id);
    }

    pub(super) fn retain(&mut self, is_needed: impl Fn(u64) -> bool) {
        self.attempts.retain(|id, _| is_needed(*id));
        self.due.retain(|(_, id)| is_needed(*id));
    }
}
