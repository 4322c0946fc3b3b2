//! Measures the memory and disk space of a session's queue, and frees some when all queues together use too much.

use std::sync::Arc;

use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_server::mqtt::topics::ARC_BYTES;

use super::waiting::{QueuedMessage, WaitingEntry};
use super::{InFlightMessage, SessionQueue};
use crate::commit::released_rows::StoredMessage;

/// The memory of a waiting entry, including its part of the buffer's unused capacity and of a [`StoredMessage`].
pub(crate) const ENTRY_MEMORY_BYTES: usize = 4 * size_of::<WaitingEntry>();
/// Allowance for rounding in the allocations of a message's topic, payload and properties.
const ROUNDING_BYTES: usize = 32;
/// A message in flight that holds less memory than this is not worth dropping.
const MIN_DROPPED_BYTES: usize = 64;

/// The memory of a message, which all its receivers share.
pub(crate) fn message_memory_bytes(message: &ApplicationMessage) -> usize {
    ARC_BYTES + size_of::<ApplicationMessage>() + ROUNDING_BYTES + message.bytes()
}

/// Returns whether a message is the retained one of its topic, whose memory has its own limit.
pub(crate) type IsRetained<'a> = &'a dyn Fn(&Arc<ApplicationMessage>) -> bool;

/// The memory that an entry points to, with an equal part of what it shares with others.
fn held_bytes(message: &QueuedMessage, is_retained: IsRetained<'_>) -> usize {
    let cached = message.cached.as_ref().filter(|cached| !is_retained(cached));
    let share = cached.map_or(0, |cached| message_memory_bytes(cached).div_ceil(Arc::strong_count(cached)));
    share + size_of_val(&*message.options.subscription_ids)
}

impl SessionQueue {
    /// The memory of the queue's own buffers. While the client is connected, the waiting entries count in
    /// [`SessionQueue::message_memory`] instead, because they can be dropped.
    pub(crate) fn buffer_memory(&self, is_connected: bool) -> usize {
        let waiting = if is_connected { 0 } else { self.waiting.entries().capacity() };
        waiting * size_of::<WaitingEntry>()
            + self.retained.capacity() * size_of::<QueuedMessage>()
            + self.in_flight.capacity() * size_of::<InFlightMessage>()
            + self.in_flight.len() * (ARC_BYTES + size_of::<StoredMessage>())
    }

    /// The memory of the messages. This visits every entry.
    pub(crate) fn message_memory(&self, is_connected: bool, is_retained: IsRetained<'_>) -> usize {
        let waiting = self.waiting.entries();
        // Pending messages have their own budget.
        let tail = self.tail.entries().iter().filter(|entry| entry.pending_id().is_none()).map(|entry| &entry.message);
        let in_flight = self.in_flight.iter().filter(|entry| entry.pending_id.is_none());
        let in_flight = in_flight.filter_map(|entry| entry.message.as_ref());
        let entry_count = tail.clone().count() + if is_connected { waiting.len() } else { 0 };
        let entry_bytes = entry_count * ENTRY_MEMORY_BYTES;
        let messages =
            waiting.iter().filter_map(WaitingEntry::as_message).chain(tail).chain(&self.retained).chain(in_flight);
        entry_bytes + messages.map(|message| held_bytes(message, is_retained)).sum::<usize>()
    }

    /// Takes the least harmful step that reduces [`SessionQueue::message_memory`]. A step that drops waiting messages
    /// frees about `wanted_bytes`. Returns the number of dropped messages.
    pub(crate) fn free_memory(&mut self, wanted_bytes: usize, is_retained: IsRetained<'_>) -> usize {
        let waiting = || self.waiting.entries().iter().filter_map(WaitingEntry::as_message);
        if waiting().any(|message| message.stored.is_some()) {
            return self.waiting.compact(|_| true);
        }
        if waiting().next().is_some() {
            let mut freed = 0;
            return self.waiting.compact(|message| {
                let has_freed_enough = freed >= wanted_bytes;
                freed += ENTRY_MEMORY_BYTES + held_bytes(message, is_retained);
                has_freed_enough
            });
        }
        if self.tail.volatile_bytes() > 0 {
            return self.tail.drop_volatile(self.tail.volatile_bytes().saturating_sub(wanted_bytes), |_| true);
        }
        let retained_before = self.retained.len();
        self.retained.retain(|message| message.cached.as_ref().is_some_and(is_retained));
        let mut dropped = retained_before - self.retained.len();
        for entry in self.in_flight.iter_mut().filter(|entry| entry.pending_id.is_none()) {
            if let Some(message) = &mut entry.message {
                message.uncache();
            }
            if entry.message.take_if(|message| held_bytes(message, is_retained) >= MIN_DROPPED_BYTES).is_some() {
                dropped += 1;
            }
        }
        self.has_progressed |= dropped > 0;
        self.skip_impossible_resends();
        dropped
    }

    /// The session's part of the disk space of its messages. This visits every entry.
    pub(crate) fn disk_share(&self) -> usize {
        let in_flight = self.in_flight.iter().filter_map(|entry| entry.message.as_ref());
        let waiting: usize = self.waiting.entries().iter().map(WaitingEntry::disk_share).sum();
        waiting + in_flight.map(QueuedMessage::disk_share).sum::<usize>()
    }

    /// Drops the oldest waiting entry that is on disk, with the messages before it. If there is none, gives up
    /// resending the oldest message in flight. Returns the number of messages, and their part of
    /// [`SessionQueue::disk_share`].
    pub(crate) fn free_disk_space(&mut self) -> (usize, usize) {
        self.has_progressed = true;
        if let Some(index) = self.waiting.entries().iter().position(|entry| entry.disk_share() > 0) {
            let count_before = self.waiting.count();
            let share = (0..=index).filter_map(|_| self.waiting.pop()).map(|entry| entry.disk_share()).sum();
            self.waiting.shrink();
            return (count_before - self.waiting.count(), share);
        }
        let oldest = self.in_flight.iter_mut().find_map(|entry| entry.message.take_if(|next| next.stored.is_some()));
        self.skip_impossible_resends();
        oldest.map_or((0, 0), |message| (1, message.disk_share()))
    }
}
