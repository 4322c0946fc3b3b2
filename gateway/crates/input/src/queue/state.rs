//! What is in memory of an input's waiting and held messages, and what they count towards its quota.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_base::raw_message::RawMessage;
use tidegate_broker::Reception;
use tidegate_engine::writer::WriteError;

use super::budget::InputUsage;
use super::fair_share::{Amount, MessageSummary, Origin, ShareTable};
use super::handovers::{Handovers, Urgency};
use super::held::{HeldEntry, HeldIndex};
use super::unstored::UnstoredMessages;
use crate::status::samples::Samples;
use crate::status::statistics::InputStatistics;

/// The worker reads stored messages beyond this size from the disk.
const MAX_CACHED_BYTES: u64 = 1 << 20;

/// Whether a waiting message has a row in `input_message`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Storage {
    /// It has none, and belongs to one of the [`Handovers`].
    Memory,
    /// The fallback or the broker is committing the row. The worker takes messages only up to the first such one.
    Writing,
    Stored,
}

/// When the fallback's task looks at the queue again.
#[derive(Clone, Copy, Default)]
pub(crate) enum FallbackTimer {
    /// Once it is given the queue.
    #[default]
    Inactive,
    /// Once it is woken.
    Unset,
    /// At this monotonic time, or once it is woken.
    At(i64),
}

/// A message that waits to be decoded, or for the commit of its results.
pub(crate) struct WaitingEntry {
    pub(crate) origin: Origin,
    /// What it counts towards the quota.
    pub(crate) bytes: u32,
    pub(crate) storage: Storage,
    /// The monotonic time of its arrival or, once it is stored, of that commit.
    pub(crate) since_ms: i64,
    /// `None` if it has to be read.
    pub(crate) message: Option<Arc<RawMessage>>,
    pub(crate) reception: Reception,
}

#[derive(Default)]
pub(crate) struct QueueState {
    /// By `seq`.
    waiting: BTreeMap<u64, WaitingEntry>,
    waiting_bytes: u64,
    cached_bytes: u64,
    held: HeldIndex,
    /// Present only if `onFull` is `reject`, because a refusal must be decided at once.
    shares: Option<ShareTable>,
    /// The waiting or held messages that the worker is decoding, sorted. They are not evicted.
    pub(crate) claimed: Vec<u64>,
    /// The waiting messages up to this one are decoded, and wait for their commit. They are not evicted either.
    pub(crate) decoded_to: u64,
    /// The monotonic time at which `decoded_to` last advanced.
    pub(crate) last_decoded_ms: i64,
    /// See [`super::handovers::WorkerLag`].
    pub(crate) in_pipeline_since_ms: Option<i64>,
    pub(crate) handovers: Handovers,
    pub(crate) fallback_timer: FallbackTimer,
    /// Why the fallback last failed.
    pub(crate) last_write_error: Option<WriteError>,
    pub(crate) unstored: UnstoredMessages,
    /// The waiting messages up to this one have been considered for `unstored`.
    copied_to: u64,
    pub(crate) samples: Samples,
    pub(crate) last_seq: u64,
    pub(crate) quota_bytes: u64,
    /// Whether `onFault` is `set-aside`.
    pub(crate) sets_aside: bool,
    /// Evicted messages whose deletion is not committed yet. The statistics still include them.
    pub(crate) evicting_waiting: Amount,
    pub(crate) evicting_held: Amount,
    /// The newest message of the sender that an eviction has named in the statistics, and the monotonic time of that.
    pub(crate) offender_seq: u64,
    pub(crate) offender_named_ms: i64,
    /// Tells the worker that a source may no longer be blocked.
    pub(crate) has_evicted_held: bool,
    /// The monotonic time at which an outage of the source was last logged.
    pub(crate) outage_logged_ms: Option<i64>,
    pub(crate) statistics: InputStatistics,
}

impl QueueState {
    pub(crate) fn new(held: HeldIndex, position: u64) -> Self {
        let statistics = InputStatistics { last_held_ms: held.loaded_failure_ms, ..InputStatistics::default() };
        Self { last_seq: position.max(held.last_seq()), held, statistics, quota_bytes: u64::MAX, ..Self::default() }
    }

    pub(crate) fn held(&self) -> &HeldIndex {
        &self.held
    }

    pub(crate) fn waiting(&self) -> &BTreeMap<u64, WaitingEntry> {
        &self.waiting
    }

    /// The waiting messages that the worker may take, oldest first.
    pub(crate) fn claimable(&self) -> impl Iterator<Item = (&u64, &WaitingEntry)> {
        self.waiting.range(self.decoded_to + 1..).take_while(|(_, entry)| entry.storage != Storage::Writing)
    }

    /// Whether there are messages only in memory that nobody waits for. If there are any, the newest is one of them.
    pub(crate) fn has_deferred_messages(&self) -> bool {
        self.waiting.last_key_value().is_some_and(|(seq, entry)| {
            entry.storage == Storage::Memory && self.handovers.urgency_of(*seq) == Urgency::Deferred
        })
    }

    /// `None` unless `onFull` is `reject`.
    pub(crate) fn shares(&self) -> Option<&ShareTable> {
        self.shares.as_ref()
    }

    pub(crate) fn set_rejects_when_full(&mut self, rejects_when_full: bool) {
        self.shares = rejects_when_full.then(|| {
            let mut shares = ShareTable::default();
            self.summaries().for_each(|message| shares.add(&message.origin, message.bytes.into()));
            shares
        });
    }

    pub(crate) fn usage(&self) -> InputUsage {
        let messages = (self.waiting.len() + self.held.len()) as u64;
        let stored = Amount { messages, bytes: self.waiting_bytes + self.held.bytes() };
        let protected = if self.shares.is_some() { stored } else { Amount::default() };
        InputUsage { stored, protected, cached_bytes: self.cached_bytes + self.samples.memory_bytes() }
    }

    /// Whether as many waiting messages again would exceed the quota, or what is `free` for all inputs together.
    pub(crate) fn is_filling_up(&self, free: Amount) -> bool {
        let free_bytes = free.bytes.min(self.quota_bytes.saturating_sub(self.usage().stored.bytes));
        self.waiting_bytes > free_bytes || self.waiting.len() as u64 > free.messages
    }

    /// The held messages and then the waiting ones, each oldest first.
    pub(crate) fn summaries(&self) -> impl Iterator<Item = MessageSummary> {
        self.held.summaries().chain(self.waiting.iter().map(summarize))
    }

    pub(crate) fn insert_waiting(&mut self, seq: u64, entry: WaitingEntry) {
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

    pub(crate) fn remove_waiting(&mut self, seq: u64) -> Option<WaitingEntry> {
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

    /// Copies each waiting message to `unstored` once. Call it when the store has failed, and before any is removed.
    /// Those that are only on disk have waited too long to count as live.
    pub(crate) fn copy_to_unstored(&mut self) {
        for (_, entry) in self.waiting.range(self.copied_to + 1..) {
            if let Some(message) = &entry.message {
                self.unstored.push(message.clone(), entry.reception);
            }
        }
        self.copied_to = self.last_seq;
    }

    /// Returns the message, which must be only in memory.
    pub(crate) fn mark_writing(&mut self, seq: u64) -> Arc<RawMessage> {
        let entry = self.waiting.get_mut(&seq).expect("invariant: only stored messages are evicted");
        entry.storage = Storage::Writing;
        entry.message.clone().expect("invariant: only stored messages leave the memory")
    }

    pub(crate) fn mark_stored(&mut self, seq: u64, now_ms: i64, can_cache: bool) {
        let Some(entry) = self.waiting.get_mut(&seq) else { return };
        entry.storage = Storage::Stored;
        entry.since_ms = now_ms;
        if !can_cache || self.cached_bytes > MAX_CACHED_BYTES {
            entry.message = None;
            self.cached_bytes -= u64::from(entry.bytes);
        }
        self.statistics.received += 1;
        self.statistics.queued += 1;
    }

    pub(crate) fn insert_held(&mut self, seq: u64, entry: HeldEntry) {
        if let Some(shares) = &mut self.shares {
            shares.add(&entry.origin, entry.bytes.into());
        }
        self.held.insert(seq, entry);
    }

    pub(crate) fn remove_held(&mut self, seq: u64) -> Option<HeldEntry> {
        let entry = self.held.remove(seq)?;
        if let Some(shares) = &mut self.shares {
            shares.subtract(&entry.origin, entry.bytes.into());
        }
        Some(entry)
    }

    pub(crate) fn set_held_error(&mut self, seq: u64, error: &str) {
        self.held.set_error(seq, error);
    }

    pub(crate) fn mark_overtaken(&mut self, seq: u64) {
        self.held.mark_overtaken(seq);
    }
}

pub(crate) fn summarize((seq, entry): (&u64, &WaitingEntry)) -> MessageSummary {
    MessageSummary { seq: *seq, origin: entry.origin, bytes: entry.bytes, has_failed: false }
}
