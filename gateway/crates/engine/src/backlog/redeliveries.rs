//! What a consumer remembers about the messages that it has delivered without an acknowledgement. It is only in memory.
//!
//! A program can reject a message that crashes it by its delivery count, so the end of a connection must not count
//! against the messages that were merely in flight:
//!
//! - It counts only for the message that was sent first, on which a sequential program was working.
//! - A concurrent program may have crashed on any of them. So messages that two connections have returned are
//!   *suspects*, and the next connection gets them one at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A message that this many connections have returned is a suspect.
const SUSPECT_RETURNS: u32 = 2;
/// How long suspects are sent one at a time. A client that collects a batch before it answers must not wait forever.
const ISOLATION_TIME: Duration = Duration::from_secs(10);

/// The messages that must be delivered again.
#[derive(Default)]
pub(super) struct Redeliveries {
    attempts: BTreeMap<u64, Attempts>,
    /// The times at which delayed messages are due.
    due: BTreeSet<(Instant, u64)>,
    suspects: BTreeSet<u64>,
    isolation_end: Option<Instant>,
}

/// How the earlier deliveries of a message have ended.
#[derive(Clone, Copy, Default)]
pub(super) struct Attempts {
    /// The deliveries that count against the message.
    pub(super) deliveries: u32,
    /// The deliveries that ended with a request for a retry, or with a timeout. A lost connection is no failure.
    pub(super) failures: u32,
    /// The connections that were closed because the client stopped answering at this message.
    pub(super) hangs: u32,
    /// The connections that ended while it was in flight.
    returns: u32,
}

/// A dead letter that is being sent again.
pub(super) struct ResentMessage {
    pub(super) id: u64,
    pub(super) frame: Bytes,
    /// Gets the client's acknowledgement, or its reason for refusing the message.
    pub(super) reply: oneshot::Sender<Result<(), String>>,
}

impl Redeliveries {
    /// Records that a connection has ended while these messages were in flight, in the order in which they were sent.
    pub(super) fn record_returned(&mut self, ids: Vec<u64>) {
        for (index, id) in ids.into_iter().enumerate() {
            let attempts = self.attempts.entry(id).or_default();
            attempts.deliveries = attempts.deliveries.saturating_add((index == 0).into());
            attempts.returns = attempts.returns.saturating_add(1);
            if attempts.returns >= SUSPECT_RETURNS {
                self.suspects.insert(id);
            }
        }
    }

    /// Records that the client has failed to process a message, which is sent again at `due`.
    pub(super) fn record_failure(&mut self, id: u64, due: Instant) {
        let attempts = self.attempts.entry(id).or_default();
        attempts.deliveries = attempts.deliveries.saturating_add(1);
        attempts.failures = attempts.failures.saturating_add(1);
        self.due.insert((due, id));
        // The client has survived the message.
        self.suspects.remove(&id);
    }

    pub(super) fn record_hang(&mut self, id: u64) {
        let attempts = self.attempts.entry(id).or_default();
        attempts.hangs = attempts.hangs.saturating_add(1);
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.attempts.contains_key(&id)
    }

    pub(super) fn attempts(&self, id: u64) -> Attempts {
        self.attempts.get(&id).copied().unwrap_or_default()
    }

    /// Call this when a client joins or leaves, because the suspects may then go to another client.
    pub(super) fn start_isolation(&mut self) {
        self.isolation_end = Some(Instant::now() + ISOLATION_TIME);
    }

    /// While messages must be sent one at a time, returns when that ends.
    pub(super) fn isolation_end(&self) -> Option<Instant> {
        self.isolation_end.filter(|end| !self.suspects.is_empty() && *end > Instant::now())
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
        self.suspects.remove(&id);
    }

    pub(super) fn retain(&mut self, is_needed: impl Fn(u64) -> bool) {
        self.attempts.retain(|id, _| is_needed(*id));
        self.due.retain(|(_, id)| is_needed(*id));
        self.suspects.retain(|id| is_needed(*id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn messages_that_return_twice_are_isolated_for_a_while() {
        let mut redeliveries = Redeliveries::default();
        for is_isolating in [false, true] {
            redeliveries.record_returned(vec![7, 3]);
            redeliveries.start_isolation();
            assert_eq!(redeliveries.isolation_end().is_some(), is_isolating);
        }
        assert_eq!([7, 3].map(|id| redeliveries.attempts(id).deliveries), [2, 0]);
        tokio::time::advance(ISOLATION_TIME).await;
        assert_eq!(redeliveries.isolation_end(), None);
        redeliveries.start_isolation();
        [7, 3].into_iter().for_each(|id| redeliveries.remove(id));
        assert_eq!(redeliveries.isolation_end(), None);
    }
}
