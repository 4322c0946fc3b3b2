//! What a topic keeps in memory of each message.

use bytes::Bytes;

use super::paged_list::{PagedList, Record};
use crate::consumer::{MessageOrigin, MessageRef, Slot};

/// Marks a message that history can give back. It shares a field with the count, so that an entry has 16 bytes.
const REFILLABLE: u16 = 1 << 15;
/// Marks a command that has expired. No consumer needs it, whatever its cursor says.
const WITHDRAWN: u16 = 1 << 14;
const REFS: u16 = WITHDRAWN - 1;

/// A message in a topic.
#[derive(Clone, Copy)]
pub(super) struct TopicEntry {
    pub(super) id: u64,
    pub(super) len: u32,
    /// The number of consumers that still need it, and the flags [`REFILLABLE`] and [`WITHDRAWN`].
    state: u16,
    pub(super) slot: Slot,
}

/// A number of messages, with their total size.
#[derive(Clone, Copy, Default)]
pub(super) struct Volume {
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

impl Volume {
    /// Of the messages with these sizes.
    pub(super) fn of(sizes: impl IntoIterator<Item = u32>) -> Self {
        let add = |sum: Self, len: u32| Self { messages: sum.messages + 1, bytes: sum.bytes + u64::from(len) };
        sizes.into_iter().fold(Self::default(), add)
    }
}

impl std::ops::AddAssign for Volume {
    fn add_assign(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
    }
}

impl Record for TopicEntry {
    fn to_bits(self) -> u128 {
        let Self { id, len, state, slot } = self;
        u128::from(id) | (u128::from(len) << 64) | (u128::from(state) << 96) | (u128::from(slot) << 112)
    }

    #[expect(clippy::cast_possible_truncation, reason = "each cast selects one field")]
    fn from_bits(bits: u128) -> Self {
        Self { id: bits as u64, len: (bits >> 64) as u32, state: (bits >> 96) as u16, slot: (bits >> 112) as Slot }
    }
}

impl TopicEntry {
    pub(super) fn new(id: u64, len: u32, slot: Slot, is_refillable: bool) -> Self {
        Self { id, len, slot, state: if is_refillable { REFILLABLE } else { 0 } }
    }

    /// The number of consumers that still need the message.
    pub(super) fn refs(self) -> u16 {
        self.state & REFS
    }

    pub(super) fn with_refs(self, refs: usize) -> Self {
        let refs = u16::try_from(refs).unwrap_or(u16::MAX).min(REFS);
        Self { state: (self.state & !REFS) | refs, ..self }
    }

    /// Whether history can give the message back.
    pub(super) fn is_refillable(self) -> bool {
        self.state & REFILLABLE != 0
    }

    pub(super) fn is_withdrawn(self) -> bool {
        self.state & WITHDRAWN != 0
    }

    /// The entry of an expired command. It keeps one reference, for the caller to release.
    pub(super) fn withdrawn(self) -> Self {
        Self { state: WITHDRAWN | 1, ..self }
    }

    pub(super) fn refillable_bytes(self) -> u64 {
        if self.is_refillable() { self.len.into() } else { 0 }
    }

    pub(super) fn message_ref(self, origin: MessageOrigin) -> MessageRef {
        MessageRef { id: self.id, slot: self.slot, len: self.len, origin }
    }
}

pub(super) fn body_len(body: &Bytes) -> u32 {
    u32::try_from(body.len()).unwrap_or(u32::MAX)
}

pub(super) fn position(entries: &PagedList<TopicEntry>, id: u64) -> Option<usize> {
    entries.position(id, |entry| entry.id)
}

/// The entries in a half-open range of ids.
pub(super) fn entries_between(entries: &PagedList<TopicEntry>, from: u64, to: u64) -> impl Iterator<Item = TopicEntry> {
    let start = entries.partition_point(|entry| entry.id < from);
    entries.range(start..).take_while(move |entry| entry.id < to)
}
