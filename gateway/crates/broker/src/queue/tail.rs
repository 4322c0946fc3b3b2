//! The end of a session's queue, starting at its first pending message. A message is *pending* if it was queued
//! without waiting for a commit, and may still be written to disk.
//!
//! The tail is sent after the main queue (`waiting.rs`), and its messages move to that queue as their commits end. So
//! the main queue's spans never cover a message that may not be stored, and no message is evicted for one whose commit
//! then fails.
//!
//! A pending message counts towards the memory for publications (`limits/budgets.rs`), and no limit drops it.

use std::collections::VecDeque;
use std::sync::Arc;

use super::waiting::QueuedMessage;
use crate::commit::released_rows::StoredMessage;

/// The memory that a pending message uses for each persistent receiver.
pub(crate) const PENDING_ENTRY_BYTES: usize = size_of::<TailEntry>();

/// How the commit of a pending message ended.
#[derive(Clone, Copy)]
pub(crate) enum RowOutcome<'a> {
    Stored(&'a Arc<StoredMessage>),
    /// It has no row, and its publisher will send it again.
    Withdrawn,
    /// It has no row, but must stay in the queue.
    InMemoryOnly,
}

pub(super) struct TailEntry {
    /// The id of the last message that was added as pending, up to this one. The tail is sorted by it.
    id: i64,
    is_pending: bool,
    pub(super) message: QueuedMessage,
}

impl TailEntry {
    pub(super) fn pending_id(&self) -> Option<i64> {
        self.is_pending.then_some(self.id)
    }

    /// Its size if it will never be on disk, or else 0.
    fn volatile_bytes(&self) -> usize {
        if self.is_pending || self.message.stored.is_some() { 0 } else { self.message.size() }
    }
}

/// Finds a pending message without a search if the entries after it have consecutive ids, as they do in a burst. A
/// commit looks up each message twice for each receiver, under the broker's lock.
pub(super) fn position_if_consecutive<T>(
    entries: &VecDeque<T>,
    id: i64,
    pending_id: impl Fn(&T) -> Option<i64>,
) -> Option<usize> {
    let last_id = pending_id(entries.back()?)?;
    let distance = usize::try_from(last_id - id).ok()?;
    let index = (entries.len() - 1).checked_sub(distance)?;
    (pending_id(&entries[index]) == Some(id)).then_some(index)
}

#[derive(Default)]
pub(super) struct QueueTail {
    entries: VecDeque<TailEntry>,
    volatile_bytes: usize,
}

impl QueueTail {
    pub(super) fn entries(&self) -> &VecDeque<TailEntry> {
        &self.entries
    }

    /// The size of the messages that will never be on disk. Only these can pile up while the disk is stuck.
    pub(super) fn volatile_bytes(&self) -> usize {
        self.volatile_bytes
    }

    pub(super) fn push(&mut self, pending_id: Option<i64>, message: QueuedMessage) {
        let id = pending_id.unwrap_or_else(|| self.entries.back().map_or(0, |last| last.id));
        let entry = TailEntry { id, is_pending: pending_id.is_some(), message };
        self.volatile_bytes += entry.volatile_bytes();
        self.entries.push_back(entry);
    }

    pub(super) fn pop(&mut self) -> Option<TailEntry> {
        self.entries.pop_front().inspect(|entry| self.volatile_bytes -= entry.volatile_bytes())
    }

    /// Removes the first message, unless it is pending.
    pub(super) fn pop_settled(&mut self) -> Option<QueuedMessage> {
        if self.entries.front()?.is_pending { None } else { self.pop().map(|entry| entry.message) }
    }

    /// Frees most of the buffer after a burst.
    pub(super) fn shrink(&mut self) {
        let needed = self.entries.len().max(1);
        if self.entries.capacity() > 4 * needed {
            self.entries.shrink_to(needed);
        }
    }

    /// The index of a pending message.
    pub(super) fn position(&self, id: i64) -> Option<usize> {
        if id < self.entries.front()?.id {
            return None;
        }
        if let Some(index) = position_if_consecutive(&self.entries, id, TailEntry::pending_id) {
            return Some(index);
        }
        let index = self.entries.partition_point(|entry| entry.id < id);
        (self.entries.get(index)?.pending_id() == Some(id)).then_some(index)
    }

    /// Applies the end of its commit to the pending message at `index`.
    pub(super) fn resolve(&mut self, index: usize, outcome: RowOutcome<'_>) {
        let entry = &mut self.entries[index];
        entry.is_pending = false;
        match outcome {
            RowOutcome::Stored(stored) => entry.message.stored = Some(stored.clone()),
            RowOutcome::InMemoryOnly => self.volatile_bytes += entry.volatile_bytes(),
            RowOutcome::Withdrawn => {
                self.entries.remove(index);
            }
        }
    }

    /// Drops the oldest volatile messages that `may_drop` accepts, until `max_bytes` remain. Returns their number.
    pub(super) fn drop_volatile(&mut self, max_bytes: usize, may_drop: impl Fn(&QueuedMessage) -> bool) -> usize {
        let count_before = self.entries.len();
        self.entries.retain(|entry| {
            let bytes = entry.volatile_bytes();
            let is_dropped = self.volatile_bytes > max_bytes && bytes > 0 && may_drop(&entry.message);
            if is_dropped {
                self.volatile_bytes -= bytes;
            }
            !is_dropped
        });
        count_before - self.entries.len()
    }
}
