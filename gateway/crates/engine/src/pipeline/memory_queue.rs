//! A queue of messages in memory that wait for a plugin. `waiting_in_memory.rs` fills and empties it.
//!
//! A message that its plugin cannot be called for, because it is suspended or loading, *blocks* its source until the next
//! retry. The other sources continue.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use super::RoutedMessage;
use crate::backlog::HeldResult;
use crate::consumer::{Slot, slot_of};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// A message as it starts again, and the results of its transforms that must not be called twice.
pub(super) struct WaitingMessage(pub(super) RoutedMessage, pub(super) Vec<HeldResult>);

impl WaitingMessage {
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.0.original.body.len()
    }

    fn slot(&self) -> Slot {
        slot_of(&self.0.original.source)
    }
}

#[derive(Default)]
pub(super) struct MemoryQueue {
    messages: VecDeque<WaitingMessage>,
    /// The messages of blocked sources. Each is older than those of its source in `messages`.
    blocked: VecDeque<WaitingMessage>,
    blocked_slots: HashSet<Slot>,
    retry_at: Option<Instant>,
    bytes: usize,
}

impl MemoryQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.blocked.is_empty()
    }

    /// When the blocked messages are tried again.
    pub(super) fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Whether [`MemoryQueue::pop`] has work, after [`MemoryQueue::unblock_if_due`].
    pub(super) fn is_ready(&self) -> bool {
        !self.messages.is_empty() || self.retry_at.is_some_and(|due| due <= Instant::now())
    }

    /// Adds a message, and returns how many older ones had to go so that the queue stays within `max_bytes`.
    pub(super) fn push(&mut self, message: WaitingMessage, max_bytes: u64) -> u64 {
        let mut lost = 0;
        while (self.bytes + message.bytes()) as u64 > max_bytes
            && let Some(oldest) = self.blocked.pop_front().or_else(|| self.messages.pop_front())
        {
            self.bytes -= oldest.bytes();
            lost += 1;
        }
        self.bytes += message.bytes();
        self.messages.push_back(message);
        lost
    }

    /// Takes the oldest message whose source is not blocked.
    pub(super) fn pop(&mut self) -> Option<WaitingMessage> {
        loop {
            let message = self.messages.pop_front()?;
            if !self.blocked_slots.contains(&message.slot()) {
                self.bytes -= message.bytes();
                return Some(message);
            }
            self.blocked.push_back(message);
        }
    }

    /// Takes back a message that [`MemoryQueue::pop`] has returned, and blocks its source.
    pub(super) fn block(&mut self, message: WaitingMessage) {
        self.bytes += message.bytes();
        self.blocked_slots.insert(message.slot());
        self.blocked.push_back(message);
        self.retry_at.get_or_insert_with(|| Instant::now() + RETRY_INTERVAL);
    }

    pub(super) fn unblock_if_due(&mut self) {
        if self.retry_at.take_if(|due| *due <= Instant::now()).is_some() {
            self.blocked.append(&mut self.messages);
            self.messages = std::mem::take(&mut self.blocked);
            self.blocked_slots.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::sync::Arc;

    use tidegate_base::message::{Action, ApiName, Message};

    use super::*;
    use crate::routing_table::tests::route;

    /// The first letter of `body` is the source.
    fn waiting(body: &'static str) -> WaitingMessage {
        let message = Message {
            tenant: "t".into(),
            api: ApiName::new("events", 6),
            action: Action::Create,
            source: body[..1].into(),
            kind: None,
            time: "".into(),
            body: body.into(),
            record: None,
        };
        WaitingMessage(RoutedMessage::new(0, Arc::new(message), Arc::new(route(1, "a")), "events".into()), Vec::new())
    }

    fn pop_all(queue: &mut MemoryQueue) -> Vec<String> {
        queue.unblock_if_due();
        std::iter::from_fn(|| queue.pop()).map(|it| String::from_utf8(it.0.original.body.to_vec()).unwrap()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn blocked_source_waits_in_order_and_loses_its_oldest_first() {
        let max_bytes = 4 * waiting("1a").bytes() as u64;
        let mut queue = MemoryQueue::default();
        for body in ["1a", "1b", "2a", "1c"] {
            assert_eq!(queue.push(waiting(body), max_bytes), 0);
        }
        let first = queue.pop().unwrap();
        queue.block(first);
        assert_eq!(queue.push(waiting("2b"), max_bytes), 1);
        assert_eq!(pop_all(&mut queue), ["2a", "2b"]);
        assert!(!queue.is_ready() && !queue.is_empty());

        assert_eq!(queue.push(waiting("1d"), max_bytes), 0);
        tokio::time::advance(RETRY_INTERVAL).await;
        assert_eq!(pop_all(&mut queue), ["1b", "1c", "1d"]);
        assert!(queue.is_empty() && !queue.is_ready() && queue.bytes == 0);
    }
}
