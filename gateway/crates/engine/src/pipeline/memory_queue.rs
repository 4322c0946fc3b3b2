//! A queue of messages in memory that wait for a slow plugin. `waiting_in_memory.rs` fills and empties it.

use std::collections::VecDeque;

use super::RoutedMessage;
use crate::backlog::HeldResult;

/// A message as it starts again, and the results of its transforms that must not be called twice.
pub(super) struct WaitingMessage(pub(super) RoutedMessage, pub(super) Vec<HeldResult>);

impl WaitingMessage {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.0.original.body.len()
    }
}

#[derive(Default)]
pub(super) struct MemoryQueue {
    messages: VecDeque<WaitingMessage>,
    bytes: usize,
}

impl MemoryQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a message, and returns how many older ones had to go so that the queue stays within `max_bytes`.
    pub(super) fn push(&mut self, message: WaitingMessage, max_bytes: u64) -> u64 {
        let mut lost = 0;
        while (self.bytes + message.bytes()) as u64 > max_bytes && self.pop().is_some() {
            lost += 1;
        }
        self.bytes += message.bytes();
        self.messages.push_back(message);
        lost
    }

    pub(super) fn pop(&mut self) -> Option<WaitingMessage> {
        let message = self.messages.pop_front()?;
        self.bytes -= message.bytes();
        Some(message)
    }
}
