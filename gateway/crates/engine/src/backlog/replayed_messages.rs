//! The messages of a replay or a refill that one consumer has not acknowledged.
//!
//! They are not in the topic, so the other consumers never see them, they do not count towards the quota, and they do
//! not expire. They take their ids from the sequence of all messages, and are delivered in the order of those ids,
//! between the topic's messages. The replay stores them itself, and offers them again after a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tidegate_base::message::RecordRef;
use tokio::sync::Notify;

use crate::consumer::{MessageOrigin, MessageRef, slot_of_frame};

/// Who has started a replay. A consumer can get one of each kind at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayKind {
    /// A person.
    Manual,
    /// The gateway, to fill a gap.
    Refill,
}

/// A result of a replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplayedMessage {
    /// The stored form.
    pub frame: Bytes,
    /// The record or the timer that it was made from.
    pub record: Option<RecordRef>,
}

/// The replayed messages of one consumer, by id.
#[derive(Default)]
pub(super) struct ReplayedMessages {
    messages: BTreeMap<u64, (ReplayKind, ReplayedMessage)>,
    /// These two have an element for each kind.
    counts: [usize; 2],
    emptied: [Arc<Notify>; 2],
}

impl ReplayedMessage {
    pub(super) fn message_ref(&self, id: u64, kind: ReplayKind) -> MessageRef {
        let origin = match kind {
            ReplayKind::Manual => MessageOrigin::Replay,
            // Live messages must not overtake the refilled ones of their source.
            ReplayKind::Refill => MessageOrigin::Other,
        };
        let len = u32::try_from(self.frame.len()).unwrap_or(u32::MAX);
        MessageRef { id, slot: slot_of_frame(&self.frame), len, origin }
    }
}

impl ReplayedMessages {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.messages.contains_key(&id)
    }

    pub(super) fn count(&self, kind: ReplayKind) -> usize {
        self.counts[kind as usize]
    }

    /// Notified when the last message of this kind is removed.
    pub(super) fn emptied(&self, kind: ReplayKind) -> Arc<Notify> {
        self.emptied[kind as usize].clone()
    }

    pub(super) fn get(&self, id: u64) -> Option<&ReplayedMessage> {
        self.messages.get(&id).map(|(_, message)| message)
    }

    pub(super) fn frame(&self, id: u64) -> Option<(u64, Bytes)> {
        Some((id, self.get(id)?.frame.clone()))
    }

    /// Oldest first.
    pub(super) fn of_kind(&self, kind: ReplayKind) -> impl Iterator<Item = (u64, &ReplayedMessage)> {
        self.messages.iter().filter(move |(_, (own, _))| *own == kind).map(|(id, (_, message))| (*id, message))
    }

    /// Oldest first.
    pub(super) fn frames(&self) -> impl Iterator<Item = (u64, Bytes)> {
        self.messages.iter().map(|(id, (_, message))| (*id, message.frame.clone()))
    }

    /// Oldest first.
    pub(super) fn message_refs(&self) -> impl Iterator<Item = MessageRef> {
        self.messages.iter().map(|(id, (kind, message))| message.message_ref(*id, *kind))
    }

    pub(super) fn insert(&mut self, id: u64, kind: ReplayKind, message: ReplayedMessage) {
        if self.messages.insert(id, (kind, message)).is_none() {
            self.counts[kind as usize] += 1;
        }
    }

    /// Returns false if this is no replayed message.
    pub(super) fn remove(&mut self, id: u64) -> bool {
        let Some((kind, _)) = self.messages.remove(&id) else { return false };
        self.counts[kind as usize] -= 1;
        if self.count(kind) == 0 {
            self.emptied[kind as usize].notify_one();
        }
        true
    }
}
