//! Decides when a consumer's client has failed to answer a message in time.
//!
//! A timeout can make a message a dead letter, so it must be that message's fault:
//!
//! - Only the oldest unanswered message is timed, because the client may handle one after the other.
//! - The time starts when a pong proves that the client has the message, and ends with another pong, which an
//!   acknowledgement would precede. A slow or dead network therefore causes no timeout.
//! - After a timeout the client may still be busy with that message. If another one then times out, the connection is
//!   closed instead.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

/// How long a message is unanswered before the first ping, so that a prompt client gets none.
const MAX_PROBE_DELAY: Duration = Duration::from_millis(500);

/// The unanswered messages of one connection.
pub(super) struct AckTimer {
    timeout: Option<Duration>,
    /// In the order in which they were first sent.
    unanswered: VecDeque<u64>,
    phase: Phase,
    ping_count: u64,
    timed_out: Option<u64>,
}

/// How far the oldest message has got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Idle,
    Sent { probe_at: Instant },
    ConfirmingReceipt,
    Received { deadline: Instant },
    ConfirmingSilence,
}

/// The consequence of a timeout.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Timeout {
    /// The delivery of this message has failed.
    Message(u64),
    /// The client must reconnect.
    Connection,
}

impl AckTimer {
    pub(super) fn new(timeout: Option<Duration>) -> Self {
        Self { timeout, unanswered: VecDeque::new(), phase: Phase::Idle, ping_count: 0, timed_out: None }
    }

    pub(super) fn record_sent(&mut self, id: u64) {
        if self.timeout.is_none() || self.unanswered.front() == Some(&id) {
            return;
        }
        self.unanswered.push_back(id);
        if self.unanswered.len() == 1 {
            self.restart();
        }
    }

    /// Call this when the client has answered a message, or the message is no longer in flight.
    pub(super) fn remove(&mut self, id: u64) {
        let Some(index) = self.unanswered.iter().position(|unanswered| *unanswered == id) else { return };
        self.unanswered.remove(index);
        if index == 0 {
            self.restart();
        }
    }

    pub(super) fn oldest(&self) -> Option<u64> {
        self.unanswered.front().copied()
    }

    /// When to call [`AckTimer::take_ping`].
    pub(super) fn next_ping(&self) -> Option<Instant> {
        match self.phase {
            Phase::Sent { probe_at: due } | Phase::Received { deadline: due } => Some(due),
            Phase::Idle | Phase::ConfirmingReceipt | Phase::ConfirmingSilence => None,
        }
    }

    /// Returns the payload of a ping, if one is due.
    pub(super) fn take_ping(&mut self) -> Option<Bytes> {
        self.next_ping().filter(|due| *due <= Instant::now())?;
        self.phase = match self.phase {
            Phase::Sent { .. } => Phase::ConfirmingReceipt,
            _ => Phase::ConfirmingSilence,
        };
        self.ping_count += 1;
        Some(Bytes::copy_from_slice(&self.ping_count.to_be_bytes()))
    }

    /// A message that times out stays the oldest, and is timed again.
    pub(super) fn record_pong(&mut self, payload: &[u8]) -> Option<Timeout> {
        if payload != self.ping_count.to_be_bytes() {
            return None;
        }
        match self.phase {
            Phase::ConfirmingReceipt => {
                self.phase = Phase::Received { deadline: Instant::now() + self.timeout? };
                None
            }
            Phase::ConfirmingSilence => {
                self.restart();
                let oldest = self.oldest()?;
                let is_only_suspect = *self.timed_out.get_or_insert(oldest) == oldest;
                Some(if is_only_suspect { Timeout::Message(oldest) } else { Timeout::Connection })
            }
            _ => None,
        }
    }

    fn restart(&mut self) {
        self.phase = match self.timeout.filter(|_| !self.unanswered.is_empty()) {
            Some(timeout) => Phase::Sent { probe_at: Instant::now() + (timeout / 10).min(MAX_PROBE_DELAY) },
            None => Phase::Idle,
        };
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tokio::time::{advance, sleep_until};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    fn timer_with(ids: &[u64]) -> AckTimer {
        let mut timer = AckTimer::new(Some(TIMEOUT));
        ids.iter().for_each(|id| timer.record_sent(*id));
        timer
    }

    async fn next_ping(timer: &mut AckTimer) -> Bytes {
        sleep_until(timer.next_ping().unwrap()).await;
        timer.take_ping().unwrap()
    }

    async fn answer_two_pings(timer: &mut AckTimer) -> Option<Timeout> {
        let first = next_ping(timer).await;
        assert_eq!(timer.record_pong(&first), None);
        let second = next_ping(timer).await;
        timer.record_pong(&second)
    }

    #[tokio::test(start_paused = true)]
    async fn only_one_message_of_a_connection_times_out() {
        let mut timer = timer_with(&[1, 2]);
        assert_eq!(answer_two_pings(&mut timer).await, Some(Timeout::Message(1)));
        timer.record_sent(1);
        assert_eq!(answer_two_pings(&mut timer).await, Some(Timeout::Message(1)));
        timer.remove(1);
        assert_eq!(answer_two_pings(&mut timer).await, Some(Timeout::Connection));
    }

    #[tokio::test(start_paused = true)]
    async fn time_in_the_network_does_not_count() {
        let mut timer = timer_with(&[1, 2]);
        let first = next_ping(&mut timer).await;
        advance(100 * TIMEOUT).await;
        assert_eq!((timer.take_ping(), timer.record_pong(b"")), (None, None));
        assert_eq!(timer.record_pong(&first), None);
        assert_eq!(timer.next_ping(), Some(Instant::now() + TIMEOUT));
        let second = next_ping(&mut timer).await;
        timer.remove(1);
        assert_eq!(timer.record_pong(&second), None, "the acknowledgement was only delayed");
    }
}
