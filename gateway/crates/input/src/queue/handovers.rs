//! Tracks *handovers*: groups of messages that an input has accepted, but that are not on disk yet. Either the
//! worker commits their decoded results, or `fallback.rs` commits them raw.
//!
//! ```text
//!            ┌─ take_for_results ─▶ results are being committed ─▶ done, or pending again
//! pending ───┤
//!            └─ take_for_fallback ─▶ raw rows are being written ─▶ stored, or failed
//! ```
//!
//! Only one path owns handovers at a time, and it takes the oldest. So messages become durable in order of arrival, and
//! none takes both paths at once. This is pure logic, which the queue calls under its lock.

use std::collections::VecDeque;
use std::ops::Range;

use tidegate_broker::Handover;
use tidegate_engine::writer::WriteError;

use super::fair_share::Amount;

/// How long a sender waits for the decoder. It exceeds one flush of an SD card, which a new device needs.
const MAX_DECODING_WAIT_MS: i64 = 50;
/// How much longer a sender waits while the decoder is finishing earlier messages. Writing a burst raw would only take
/// CPU time from a decoder that is about to reach it.
pub(crate) const MAX_QUEUEING_WAIT_MS: i64 = 100;
/// How long a sender waits for filters and transforms. The pipeline may also wait for two flushes of other requests.
const MAX_PIPELINE_WAIT_MS: i64 = 80;
/// How long messages that nobody waits for stay in memory while the input is behind.
const MAX_UNAWAITED_WAIT_MS: i64 = 900;
/// This much is committed at once, even if nobody waits for it.
const MAX_DEFERRED: Amount = Amount { messages: 1_024, bytes: 256 << 10 };
/// How much of an input's polled messages may wait for a stalled disk.
const MAX_POLLED_BYTES: u64 = 4 << 20;

/// Messages that must become durable in one commit.
pub(crate) struct PendingHandover {
    pub(crate) seqs: Range<u64>,
    pub(crate) bytes: u64,
    /// See [`super::fair_share::Origin`].
    pub(crate) client: u64,
    /// In monotonic time.
    pub(crate) arrived_ms: i64,
    pub(crate) handover: Handover,
}

/// How soon messages must be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// Nobody waits, so within a second.
    Deferred,
    /// Now, or after `store.max_commit_delay_ms`.
    Awaited,
    /// Now, because a delay would limit the rate.
    Immediate,
}

/// Since when the worker has kept messages waiting, in monotonic time.
#[derive(Clone, Copy, Default)]
pub(crate) struct WorkerLag {
    /// For the oldest message that it has not decoded.
    pub(crate) undecoded_since_ms: Option<i64>,
    /// For a batch whose filters and transforms have not finished.
    pub(crate) in_pipeline_since_ms: Option<i64>,
}

#[derive(Default)]
pub(crate) struct Handovers {
    /// Those that no path owns, oldest first.
    pending: VecDeque<PendingHandover>,
    pending_bytes: u64,
    last_seq: u64,
    /// Whether one of the paths owns earlier ones.
    is_taken: bool,
    /// The newest messages with [`Urgency::Awaited`] and [`Urgency::Immediate`]. Earlier ones must go first, so they
    /// are just as urgent.
    awaited_to: u64,
    immediate_to: u64,
    /// The messages up to this one cannot be committed as results.
    must_fall_back_to: u64,
}

impl Handovers {
    pub(crate) fn push(&mut self, pending: PendingHandover) {
        let is_awaited = pending.handover.is_awaited;
        self.pending_bytes += pending.bytes;
        self.last_seq = pending.seqs.end - 1;
        self.pending.push_back(pending);
        if self.pending.len() as u64 >= MAX_DEFERRED.messages || self.pending_bytes >= MAX_DEFERRED.bytes {
            self.expedite();
        }
        if is_awaited {
            self.awaited_to = self.last_seq;
        }
    }

    /// Gives all messages so far [`Urgency::Immediate`].
    pub(crate) fn expedite(&mut self) {
        self.immediate_to = self.immediate_to.max(self.last_seq);
    }

    /// Makes the fallback due for the pending messages.
    pub(crate) fn request_fallback(&mut self) {
        self.must_fall_back_to = self.must_fall_back_to.max(self.last_seq);
    }

    /// Makes the fallback due at once from now on, because the worker has ended.
    pub(crate) fn close(&mut self) {
        self.must_fall_back_to = u64::MAX;
        self.immediate_to = u64::MAX;
    }

    /// Whether so much waits for the disk that messages without backpressure must be dropped.
    pub(crate) fn is_congested(&self, is_memory_scarce: bool) -> bool {
        self.pending_bytes >= if is_memory_scarce { MAX_DEFERRED.bytes } else { MAX_POLLED_BYTES }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty() && !self.is_taken
    }

    pub(crate) fn urgency(&self) -> Urgency {
        self.pending.front().map_or(Urgency::Deferred, |first| self.urgency_of(first.seqs.start))
    }

    pub(crate) fn urgency_of(&self, seq: u64) -> Urgency {
        if seq <= self.immediate_to {
            Urgency::Immediate
        } else if seq <= self.awaited_to {
            Urgency::Awaited
        } else {
            Urgency::Deferred
        }
    }

    /// When to write the raw rows, unless something changes before. Waiting for the input's own flush is no reason,
    /// because the raw rows would wait for it too.
    pub(crate) fn fallback_due_ms(&self, lag: WorkerLag) -> Option<i64> {
        let first = self.pending.front().filter(|_| !self.is_taken)?;
        if first.seqs.start <= self.must_fall_back_to {
            return Some(first.arrived_ms);
        }
        let decoding = lag.undecoded_since_ms.map(|since_ms| since_ms + MAX_DECODING_WAIT_MS);
        let pipeline = lag.in_pipeline_since_ms.map(|since_ms| since_ms + MAX_PIPELINE_WAIT_MS);
        let late_ms = decoding.into_iter().chain(pipeline).min()?;
        if self.urgency() == Urgency::Deferred {
            return Some(late_ms.max(first.arrived_ms + MAX_UNAWAITED_WAIT_MS));
        }
        Some(late_ms)
    }

    /// The last sequence number of the pending handover that contains `seq`.
    pub(crate) fn last_seq_with(&self, seq: u64) -> Option<u64> {
        let index = self.pending.partition_point(|pending| pending.seqs.end <= seq);
        let pending = self.pending.get(index).filter(|pending| pending.seqs.contains(&seq))?;
        Some(pending.seqs.end - 1)
    }

    /// The number of the oldest handovers that consist of exactly these sorted messages. `None` if committing the
    /// messages would split or overtake a handover.
    pub(crate) fn count_covered(&self, seqs: &[u64]) -> Option<usize> {
        let Some(last) = seqs.last() else { return Some(0) };
        let count = self.pending.partition_point(|pending| pending.seqs.start <= *last);
        let covered = self.pending.iter().take(count).flat_map(|pending| pending.seqs.clone());
        (!self.is_taken && covered.eq(seqs.iter().copied())).then_some(count)
    }

    /// Takes as many as [`Handovers::count_covered`] has returned. Unless that is 0, [`Handovers::release`] or
    /// [`Handovers::put_back`] must follow.
    pub(crate) fn take_for_results(&mut self, count: usize) -> Vec<PendingHandover> {
        self.take(count)
    }

    /// Takes all, once [`Handovers::fallback_due_ms`] has passed. [`Handovers::release`] must follow.
    pub(crate) fn take_for_fallback(&mut self) -> Vec<PendingHandover> {
        self.take(self.pending.len())
    }

    fn take(&mut self, count: usize) -> Vec<PendingHandover> {
        let taken: Vec<_> = self.pending.drain(..count).collect();
        self.pending_bytes -= total_bytes(&taken);
        self.is_taken |= count > 0;
        taken
    }

    /// Ends a path's ownership, after it has replied to the senders.
    pub(crate) fn release(&mut self) {
        self.is_taken = false;
    }

    /// Passes handovers whose results could not be committed on to the fallback.
    pub(crate) fn put_back(&mut self, taken: Vec<PendingHandover>) {
        self.pending_bytes += total_bytes(&taken);
        for pending in taken.into_iter().rev() {
            self.pending.push_front(pending);
        }
        self.request_fallback();
        self.release();
    }

    /// Removes the pending handovers of some clients.
    pub(crate) fn remove_clients(&mut self, is_removed: impl Fn(u64) -> bool) -> Vec<PendingHandover> {
        let (removed, kept): (Vec<_>, Vec<_>) = self.pending.drain(..).partition(|pending| is_removed(pending.client));
        self.pending = kept.into();
        self.pending_bytes -= total_bytes(&removed);
        removed
    }
}

fn total_bytes(handovers: &[PendingHandover]) -> u64 {
    handovers.iter().map(|pending| pending.bytes).sum()
}

/// Reports the result to the senders. The queue must not be locked.
pub(crate) fn reply_to_all(handovers: Vec<PendingHandover>, result: &Result<(), WriteError>) {
    for pending in handovers {
        (pending.handover.on_done)(result.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn congestion_starts_earlier_if_memory_is_scarce() {
        let congestion = |bytes| {
            let mut handovers = Handovers::default();
            let handover = Handover { statements: Vec::new(), is_awaited: false, on_done: Box::new(drop) };
            handovers.push(PendingHandover { seqs: 1..2, bytes, client: 0, arrived_ms: 0, handover });
            [false, true].map(|is_memory_scarce| handovers.is_congested(is_memory_scarce))
        };
        assert_eq!([100, 1 << 20, MAX_POLLED_BYTES].map(congestion), [[false, false], [false, true], [true, true]]);
    }
}
