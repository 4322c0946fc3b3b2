//! The commands that wait for an input's connection to another broker, and their echoes.
//!
//! Commands are published with QoS 0. With QoS 1, the other broker would queue them for an offline device and repeat
//! them, and the gateway could neither withdraw them nor keep them to one delivery. Nothing waits for a reconnection
//! here either: the sender repeats what may be repeated.
//!
//! The broker sends a command back to each input whose filter matches it. MQTT 3.1.1 cannot prevent that, and MQTT 5
//! only for the publishing connection. So those inputs skip one message with the same topic and payload.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::clock::Clock;
use tidegate_server::mqtt::transmission::{Outbound, Ticket, Transmission};
use tokio::sync::Notify;

/// At this limit, the broker evidently sends no echoes, and all are forgotten.
const MAX_EXPECTED_ECHOES: usize = 16_384;

struct QueuedCommand {
    message: Outbound,
    ticket: Arc<Ticket>,
    echoed_to: Vec<Arc<ExpectedEchoes>>,
}

/// Each entry has a live [`Transmission`], so the limit on pending commands bounds the queue.
#[derive(Default)]
pub(crate) struct RemoteOutbox {
    /// `None` while the input is not connected.
    queue: Mutex<Option<VecDeque<QueuedCommand>>>,
    /// Wakes the connection.
    pub(crate) wakeup: Notify,
    pub(crate) echoes: Arc<ExpectedEchoes>,
}

impl RemoteOutbox {
    /// Drops the waiting commands.
    pub(crate) fn set_connected(&self, is_connected: bool) {
        *self.queue.lock() = is_connected.then(VecDeque::new);
    }

    /// Returns `None` if the input is not connected.
    pub(crate) fn push(
        self: &Arc<Self>,
        message: Outbound,
        echoed_to: Vec<Arc<ExpectedEchoes>>,
        clock: &Clock,
    ) -> Option<Transmission> {
        let ticket = Ticket::new(&message, clock);
        self.queue.lock().as_mut()?.push_back(QueuedCommand { message, ticket: ticket.clone(), echoed_to });
        self.wakeup.notify_one();
        let outbox = self.clone();
        Some(Transmission::new(&ticket, move |ticket| outbox.withdraw(ticket)))
    }

    fn withdraw(&self, ticket: &Arc<Ticket>) {
        if let Some(queue) = &mut *self.queue.lock()
            && let Some(index) = queue.iter().position(|command| Arc::ptr_eq(&command.ticket, ticket))
        {
            queue.remove(index);
        }
    }

    /// Takes the next command that has not expired. The caller must write it at once.
    pub(crate) fn take(&self) -> Option<(Outbound, Arc<Ticket>)> {
        let mut guard = self.queue.lock();
        let queue = guard.as_mut()?;
        let command = std::iter::from_fn(|| queue.pop_front()).find(|command| !command.ticket.is_expired())?;
        for echoes in &command.echoed_to {
            echoes.add(&command.message.topic, &command.message.payload);
        }
        command.ticket.record_sending();
        command.ticket.receipt().confirm();
        Some((command.message, command.ticket))
    }
}

/// How often an input is yet to receive each command, by the hash of topic and payload.
#[derive(Default)]
pub(crate) struct ExpectedEchoes(Mutex<HashMap<u64, u64>>);

impl ExpectedEchoes {
    fn add(&self, topic: &str, payload: &[u8]) {
        let mut counts = self.0.lock();
        if counts.len() >= MAX_EXPECTED_ECHOES {
            counts.clear();
        }
        *counts.entry(fingerprint(topic, payload)).or_default() += 1;
    }

    /// Returns whether a received message is an echo.
    pub(crate) fn take(&self, topic: &str, payload: &[u8]) -> bool {
        let mut counts = self.0.lock();
        if counts.is_empty() {
            return false;
        }
        let key = fingerprint(topic, payload);
        let Some(count) = counts.remove(&key) else { return false };
        if count > 1 {
            counts.insert(key, count - 1);
        }
        true
    }
}

fn fingerprint(topic: &str, payload: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (topic, payload).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::time::Duration;

    use tokio::time::Instant;

    use super::*;

    fn push(outbox: &Arc<RemoteOutbox>, topic: &str, seconds: u64) -> Option<Transmission> {
        let deadline = Instant::now() + Duration::from_secs(seconds);
        let message = Outbound { topic: topic.to_owned(), payload: "ON".into(), qos: 0, deadline, at_most_once: false };
        outbox.push(message, vec![outbox.echoes.clone()], &Clock::system())
    }

    #[test]
    fn only_current_commands_of_this_connection_are_sent() {
        let outbox = Arc::<RemoteOutbox>::default();
        assert!(push(&outbox, "offline", 600).is_none());
        outbox.set_connected(true);
        let interrupted = push(&outbox, "interrupted", 600).unwrap();
        outbox.set_connected(false);
        outbox.set_connected(true);
        let expired = push(&outbox, "expired", 0).unwrap();
        drop(push(&outbox, "withdrawn", 600));
        let current = push(&outbox, "current", 600).unwrap();
        assert_eq!(outbox.take().unwrap().0.topic, "current");
        assert!(current.sent_ms().is_some());
        for unsent in [interrupted, expired] {
            assert!(unsent.is_settled() && unsent.sent_ms().is_none());
        }
        let echoes = ["expired", "current", "current"].map(|topic| outbox.echoes.take(topic, b"ON"));
        assert_eq!(echoes, [false, true, false]);
    }

    #[test]
    fn echoes_that_never_arrive_are_forgotten() {
        let echoes = ExpectedEchoes::default();
        for number in 0..=MAX_EXPECTED_ECHOES {
            echoes.add(&number.to_string(), b"");
        }
        assert!(!echoes.take("0", b""));
        assert!(echoes.take(&MAX_EXPECTED_ECHOES.to_string(), b""));
    }
}
