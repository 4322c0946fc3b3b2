//! The messages of a replay that one consumer has not acknowledged.
//!
//! They are not in the topic, so the other consumers never see them, they do not count towards the quota, and they do
//! not expire. They take their ids from the sequence of all messages, and are delivered in the order of those ids,
//! between the topic's messages. The replay stores them itself, and offers them again after a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Notify;

use crate::consumer::{MessageOrigin, MessageRef, slot_of_frame};

/// A message in a batch of a replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplayedMessage {
    /// Its position in the batch. Its id is that of the batch's first message plus this.
    pub number: u32,
    /// The stored form.
    pub frame: Bytes,
}

/// The replayed messages of one consumer, by id.
#[derive(Default)]
pub(super) struct ReplayedMessages {
    pub(super) messages: BTreeMap<u64, ReplayedMessage>,
    pub(super) emptied: Arc<Notify>,
}

impl ReplayedMessages {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.messages.contains_key(&id)
    }

    pub(super) fn frame(&self, id: u64) -> Option<(u64, Bytes)> {
        Some((id, self.messages.get(&id)?.frame.clone()))
    }

    /// Oldest first.
    pub(super) fn frames(&self) -> impl Iterator<Item = (u64, Bytes)> {
        self.messages.iter().map(|(id, message)| (*id, message.frame.clone()))
    }

    /// Oldest first.
    pub(super) fn message_refs(&self) -> impl Iterator<Item = MessageRef> {
        self.messages.iter().map(|(id, ReplayedMessage { frame, .. })| MessageRef {
            id: *id,
            slot: slot_of_frame(frame),
            len: u32::try_from(frame.len()).unwrap_or(u32::MAX),
            origin: MessageOrigin::Replay,
        })
    }

    /// Returns false if this is no replayed message.
    pub(super) fn remove(&mut self, id: u64) -> bool {
        let has_removed = self.messages.remove(&id).is_some();
        if has_removed && self.messages.is_empty() {
            self.emptied.notify_one();
        }
        has_removed
    }
}
