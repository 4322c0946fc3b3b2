//! What is in memory of an input's waiting and held messages, and what they count towards its quota.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::budget::InputUsage;
use super::fair_share::{Amount, MessageSummary, Origin, ShareTable};
use super::held::{HeldEntry, HeldIndex};
use super::statistics::InputStatistics;
use crate::base::raw_message::RawMessage;

pub(super) const MAX_SAMPLES: usize = 20;
/// The newest sample is kept whatever its size.
const MAX_SAMPLE_BYTES: u64 = 256 << 10;

/// A message that waits to be decoded.
pub(super) struct WaitingEntry {
    pub(super) origin: Origin,
    /// What it counts towards the quota.
    pub(super) bytes: u32,
    /// The monotonic time of its commit. The worker takes messages only up to the first that has none.
    pub(super) committed_ms: Option<i64>,
    /// `None` if it has to be read.
    pub(super) message: Option<Arc<RawMessage>>,
}

#[derive(Default)]
pub(super) struct QueueState {
    /// By `seq`.
    waiting: BTreeMap<u64, WaitingEntry>,
    waiting_bytes: u64,
    cached_bytes: u64,
    held: HeldIndex,
    /// Present only if `onFull` is `reject`, because a refusal must be decided at once.
    shares: Option<ShareTable>,
    /// The waiting or held messages that the worker is decoding, sorted. They are not evicted.
    pub(super) claimed: Vec<u64>,
    /// The `seq` and size of the decoded messages that are kept.
    pub(super) samples: VecDeque<(u64, u32)>,
    pub(super) last_seq: u64,
    pub(super) quota_bytes: u64,
    /// Whether `onFault` is `set-aside`.
    pub(super) sets_aside: bool,
    /// Evicted messages whose deletion is not committed yet. The statistics still include them.
    pub(super) evicting_waiting: Amount,
    pub(super) evicting_held: Amount,
    /// Tells the worker that a source may no longer be blocked.
    pub(super) has_evicted_held: bool,
    pub(super) statistics: InputStatistics,
}

impl QueueState {
    pub(super) fn new(held: HeldIndex, position: u64) -> Self {
        Self { last_seq: position.max(held.last_seq()), held, quota_bytes: u64::MAX, ..Self::default() }
    }

    pub(super) fn held(&self) -> &HeldIndex {
        &self.held
    }

    pub(super) fn waiting(&self) -> &BTreeMap<u64, WaitingEntry> {
        &self.waiting
    }

    /// The waiting messages that the worker may take, oldest first.
    pub(super) fn committed(&self) -> impl Iterator<Item = (&u64, &WaitingEntry)> {
        self.waiting.iter().take_while(|(_, entry)| entry.committed_ms.is_some())
    }

    /// `None` unless `onFull` is `reject`.
    pub(super) fn shares(&self) -> Option<&ShareTable> {
        self.shares.as_ref()
    }

    pub(super) fn set_rejects_when_full(&mut self, rejects_when_full: bool) {
        self.shares = rejects_when_full.then(|| {
            let mut shares = ShareTable::default();
            self.summaries().for_each(|message| shares.add(&message.origin, message.bytes.into()));
            shares
        });
    }

    pub(super) fn usage(&self) -> InputUsage {
        let messages = (self.waiting.len() + self.held.len()) as u64;
        let stored = Amount { messages, bytes: self.waiting_bytes + self.held.bytes() };
        let protected = if self.shares.is_some() { stored } else { Amount::default() };
        InputUsage { stored, protected, cached_bytes: self.cached_bytes }
    }

    /// The held messages and then the waiting ones, each oldest first.
    pub(super) fn summaries(&self) -> impl Iterator<Item = MessageSummary> {
        self.held.summaries().chain(self.waiting.iter().map(summarize))
    }

    pub(super) fn insert_waiting(&mut self, seq: u64, entry: WaitingEntry) {
        let bytes = u64::from(entry.bytes);
        self.waiting_bytes += bytes;
        if entry.message.is_some() {
            self.cached_bytes += bytes;
        }
        if let Some(shares) = &mut self.shares {
            shares.add(&entry.origin, bytes);
        }
        self.last_seq = self.last_seq.max(seq);
        self.waiting.insert(seq, entry);
    }

    pub(super) fn remove_waiting(&mut self, seq: u64) -> Option<WaitingEntry> {
        let entry = self.waiting.remove(&seq)?;
        let bytes = u64::from(entry.bytes);
        self.waiting_bytes -= bytes;
        if entry.message.is_some() {
            self.cached_bytes -= bytes;
        }
        if let Some(shares) = &mut self.shares {
            shares.subtract(&entry.origin, bytes);
        }
        Some(entry)
    }

    pub(super) fn mark_committed(&mut self, seq: u64, now_ms: i64) {
        if let Some(entry) = self.waiting.get_mut(&seq) {
            entry.committed_ms = Some(now_ms);
        }
    }

    pub(super) fn insert_held(&mut self, seq: u64, entry: HeldEntry) {
        if let Some(shares) = &mut self.shares {
            shares.add(&entry.origin, entry.bytes.into());
        }
        self.held.insert(seq, entry);
    }

    pub(super) fn remove_held(&mut self, seq: u64) -> Option<HeldEntry> {
        let entry = self.held.remove(seq)?;
        if let Some(shares) = &mut self.shares {
            shares.subtract(&entry.origin, entry.bytes.into());
        }
        Some(entry)
    }

    pub(super) fn set_held_error(&mut self, seq: u64, error: &str) {
        self.held.set_error(seq, error);
    }

    pub(super) fn mark_overtaken(&mut self, seq: u64) {
        self.held.mark_overtaken(seq);
    }

    /// The samples that remain once these messages, oldest first, are added.
    pub(super) fn samples_after(&self, added: impl DoubleEndedIterator<Item = (u64, u32)>) -> VecDeque<(u64, u32)> {
        let mut kept = VecDeque::new();
        let mut total = 0;
        for (seq, bytes) in self.samples.iter().copied().chain(added).rev().take(MAX_SAMPLES) {
            total += u64::from(bytes);
            if total > MAX_SAMPLE_BYTES && !kept.is_empty() {
                break;
            }
            kept.push_front((seq, bytes));
        }
        kept
    }
}

pub(super) fn summarize((seq, entry): (&u64, &WaitingEntry)) -> MessageSummary {
    MessageSummary { seq: *seq, origin: entry.origin, bytes: entry.bytes, has_failed: false }
}
