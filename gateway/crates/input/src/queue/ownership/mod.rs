//! Decides whether the worker commits a waiting message's results, or `queue/fallback.rs` first stores it raw. These
//! functions run under the queue's lock.

use std::collections::HashSet;
use std::sync::Arc;

use tidegate_base::raw_message::RawMessage;
use tidegate_broker::Handover;
use tidegate_engine::writer::WriteError;

use super::handovers::{MAX_QUEUEING_WAIT_MS, PendingHandover, Urgency, WorkerLag};
use super::state::{QueueState, Storage, WaitingEntry};

#[cfg(test)]
mod tests;

/// Whether the results of some waiting messages can be committed.
pub(crate) enum Readiness {
    /// Yes, together with this many handovers.
    Ready(usize),
    /// Only once the fallback has written their raw rows.
    AfterFallback,
    /// No, because a sender has been given this error.
    Failed(WriteError),
}

/// What the fallback writes in one commit.
pub(crate) struct RawWrite {
    pub(crate) handovers: Vec<PendingHandover>,
    pub(crate) messages: Vec<(u64, Arc<RawMessage>)>,
    pub(crate) is_urgent: bool,
}

impl QueueState {
    /// Adds messages that are only in memory. There must be at least one.
    pub(crate) fn take_over(&mut self, entries: impl IntoIterator<Item = WaitingEntry>, handover: Handover) {
        let first = self.last_seq + 1;
        let mut pending = PendingHandover { seqs: first..first, bytes: 0, client: 0, arrived_ms: 0, handover };
        for entry in entries {
            pending.bytes += u64::from(entry.bytes);
            pending.client = entry.origin.client;
            pending.arrived_ms = entry.since_ms;
            self.insert_waiting(pending.seqs.end, entry);
            pending.seqs.end += 1;
        }
        self.handovers.push(pending);
    }

    /// See [`super::handovers::Handovers::fallback_due_ms`].
    pub(crate) fn fallback_due_ms(&self) -> Option<i64> {
        let oldest_undecoded = self.waiting().range(self.decoded_to + 1..).next();
        let undecoded_since_ms = oldest_undecoded.map(|(_, entry)| match entry.storage {
            Storage::Memory => self.last_decoded_ms.clamp(entry.since_ms, entry.since_ms + MAX_QUEUEING_WAIT_MS),
            Storage::Writing | Storage::Stored => entry.since_ms,
        });
        let in_pipeline_since_ms = self.in_pipeline_since_ms;
        self.handovers.fallback_due_ms(WorkerLag { undecoded_since_ms, in_pipeline_since_ms })
    }

    /// The oldest messages that the worker may take. Those in memory are limited to `slice_messages`, plus the rest of
    /// the last one's handover, because a split handover would need the fallback.
    pub(crate) fn next_slice(&self, slice_messages: usize, max_messages: usize) -> Vec<u64> {
        let seqs = || self.claimable().take(max_messages).map(|(seq, _)| *seq);
        let last = seqs().nth(slice_messages - 1).and_then(|seq| self.handovers.last_seq_with(seq));
        seqs().take_while(|seq| last.is_none_or(|last| *seq <= last)).collect()
    }

    /// Checks sorted messages, and requests the fallback if they need it.
    pub(crate) fn prepare_results(&mut self, seqs: &[u64]) -> Readiness {
        let mut in_memory = Vec::with_capacity(seqs.len());
        for seq in seqs {
            match self.waiting().get(seq).map(|entry| entry.storage) {
                Some(Storage::Memory) => in_memory.push(*seq),
                Some(Storage::Writing) => return Readiness::AfterFallback,
                Some(Storage::Stored) => {}
                None => return Readiness::Failed(self.last_write_error.clone().unwrap_or(WriteError::Failed)),
            }
        }
        if let Some(count) = self.handovers.count_covered(&in_memory) {
            return Readiness::Ready(count);
        }
        self.handovers.request_fallback();
        Readiness::AfterFallback
    }

    /// Gives all pending messages to the fallback, if that is due.
    pub(crate) fn start_raw_write(&mut self, now_ms: i64) -> Option<RawWrite> {
        if self.fallback_due_ms()? > now_ms {
            return None;
        }
        // The tenant's pipeline may have to wait for this write, so only a sender's own wait may be extended.
        let is_urgent = self.handovers.urgency() != Urgency::Awaited || self.in_pipeline_since_ms.is_some();
        let handovers = self.handovers.take_for_fallback();
        let seqs = handovers.iter().flat_map(|pending| pending.seqs.clone());
        let messages = seqs.map(|seq| (seq, self.mark_writing(seq))).collect();
        Some(RawWrite { handovers, messages, is_urgent })
    }

    /// Removes the messages of a failed [`RawWrite`], and the later ones of their clients, which would otherwise be
    /// stored before the resent ones. Returns the handovers of those later messages.
    pub(crate) fn fail_raw_write(
        &mut self,
        seqs: impl Iterator<Item = u64>,
        clients: &HashSet<u64>,
        error: WriteError,
    ) -> Vec<PendingHandover> {
        self.copy_to_unstored();
        let later = self.handovers.remove_clients(|client| clients.contains(&client));
        for seq in seqs.chain(later.iter().flat_map(|pending| pending.seqs.clone())) {
            self.remove_waiting(seq);
        }
        self.last_write_error = Some(error);
        later
    }
}
