//! Delays consumers' acknowledgements, so that they share a commit with new messages and with each other.
//!
//! A separate commit would double the flash wear of a message, and a cursor page in every commit would add a quarter.
//! The cost is that a crash redelivers the messages that were acknowledged in the last second.

use std::time::Duration;

use tokio::time::Instant;

use super::AckBatch;

/// Without any commit to share, acknowledgements get their own after this time.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// Acknowledgements join a commit once the oldest has waited this long.
const JOIN_AFTER: Duration = Duration::from_millis(200);
/// Acknowledgements also join a commit once this many are waiting. More acknowledged messages would no longer fit into
/// one page.
const JOIN_COUNT: usize = 4;
/// This many acknowledgements get their own commit, as when a consumer catches up on a backlog.
const BUSY_COUNT: usize = 256;
/// The delay before the commit that [`BUSY_COUNT`] triggers.
const BUSY_DELAY: Duration = Duration::from_millis(10);

/// Uncommitted acknowledgements, oldest first.
#[derive(Default)]
pub(super) struct DelayedAcks {
    acks: Vec<AckBatch>,
    /// Total number of message ids in `acks`.
    count: usize,
}

impl DelayedAcks {
    pub(super) fn push(&mut self, ack: AckBatch) {
        self.count += ack.ids.len();
        self.acks.push(ack);
    }

    pub(super) fn take(&mut self) -> Vec<AckBatch> {
        std::mem::take(self).acks
    }

    /// When the acknowledgements need their own commit, or `None` if there are none. `commit_delay` is
    /// `store.max_commit_delay_ms`.
    pub(super) fn deadline(&self, commit_delay: Duration) -> Option<Instant> {
        let delay = if self.is_busy() { BUSY_DELAY } else { MAX_DELAY };
        Some(self.acks.first()?.queued_at + delay.max(commit_delay))
    }

    /// Whether the acknowledgements should join a commit with `new_bytes` of messages.
    pub(super) fn should_join(&self, new_bytes: usize) -> bool {
        self.count >= JOIN_COUNT || self.have_waited(JOIN_AFTER) || self.topic_needs_space(new_bytes)
    }

    /// Whether the acknowledgements must be committed before `new_bytes` of messages. They free their topic's quota
    /// only once they are committed, and the delay must not make a topic look full.
    pub(super) fn must_precede(&self, new_bytes: usize) -> bool {
        self.have_waited(BUSY_DELAY) && self.topic_needs_space(new_bytes)
    }

    fn is_busy(&self) -> bool {
        self.count.max(self.acks.len()) >= BUSY_COUNT
    }

    fn have_waited(&self, duration: Duration) -> bool {
        self.acks.first().is_some_and(|ack| ack.queued_at.elapsed() >= duration)
    }

    fn topic_needs_space(&self, new_bytes: usize) -> bool {
        self.acks.iter().any(|ack| ack.topic.free_bytes() < new_bytes as u64)
    }
}
