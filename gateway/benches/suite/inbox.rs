//! Records the messages that a consumer receives, and checks them against those that were sent.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::requests::{SendTimes, sequence_number};

/// How long to wait for surplus messages.
pub(crate) const LINGER: Duration = Duration::from_millis(100);

/// The messages received since the last [`Inbox::take`].
#[derive(Default)]
pub(crate) struct ReceivedMessages {
    messages: u64,
    /// Messages whose sequence number was never sent or is a duplicate.
    unexpected: u64,
    /// A bitmap of the sequence numbers received.
    seen: Vec<u64>,
    /// The latency of each message from POST to receipt, in milliseconds.
    pub(crate) delays: Vec<f64>,
    failure: Option<anyhow::Error>,
}

impl ReceivedMessages {
    /// Records a message that arrived at `now`.
    pub(crate) fn record(&mut self, body: &[u8], sent: &SendTimes, now: Instant) {
        self.record_number(sequence_number(body), sent, now);
    }

    /// Records a message by its sequence number, which is `None` if the message has none.
    pub(crate) fn record_number(&mut self, number: Option<u64>, sent: &SendTimes, now: Instant) {
        self.messages += 1;
        let delay = number.filter(|number| self.is_new(*number)).and_then(|number| sent.elapsed(number, now));
        match delay {
            Some(delay) => self.delays.push(delay.as_secs_f64() * 1e3),
            None => self.unexpected += 1,
        }
    }

    fn is_new(&mut self, number: u64) -> bool {
        let (word, bit) = (number as usize / 64, 1 << (number % 64));
        if self.seen.len() <= word {
            self.seen.resize(word + 1, 0);
        }
        let is_new = self.seen[word] & bit == 0;
        self.seen[word] |= bit;
        is_new
    }
}

/// Shared between a consumer and the threads that wait for its messages.
#[derive(Clone, Default)]
pub(crate) struct Inbox(Arc<Mutex<ReceivedMessages>>);

impl Inbox {
    pub(crate) fn lock(&self) -> MutexGuard<'_, ReceivedMessages> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records how the consumer ended, so that waiting threads see its error.
    pub(crate) fn set_outcome(&self, outcome: Result<()>) {
        self.lock().failure = outcome.err();
    }

    /// Waits until at least `count` messages have arrived since the last [`Inbox::take`].
    pub(crate) fn wait(&self, count: u64, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout;
        loop {
            let mut received = self.lock();
            if let Some(failure) = received.failure.take() {
                return Err(failure.context("consumer"));
            }
            if received.messages >= count {
                return Ok(());
            }
            let messages = received.messages;
            drop(received);
            ensure!(Instant::now() < deadline, "received {messages} of {count} messages within {timeout:?}");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Takes the messages received since the last call. Fails unless they are exactly `count` distinct messages that
    /// were sent.
    pub(crate) fn take(&self, count: u64) -> Result<ReceivedMessages> {
        let received = std::mem::take(&mut *self.lock());
        ensure!(received.messages == count, "received {} messages, but {count} were sent", received.messages);
        ensure!(received.unexpected == 0, "{} messages were duplicates or never sent", received.unexpected);
        Ok(received)
    }
}
