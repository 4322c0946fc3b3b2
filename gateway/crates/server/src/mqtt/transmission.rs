//! Tracks a message that the gateway itself publishes, such as a command, until it has left all queues.
//!
//! The sender holds a [`Transmission`], and each queue entry holds the shared [`Ticket`]. Dropping the transmission
//! withdraws the message, and dropping the last ticket settles it. So no code that discards queue entries has to notify
//! the sender.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use tidegate_base::clock::Clock;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A message for the gateway to publish. It is never retained.
pub struct Outbound {
    /// Where to publish it, without wildcards.
    pub topic: String,
    /// The bytes that subscribers receive.
    pub payload: Bytes,
    /// From this time on, it is no longer sent.
    pub deadline: Instant,
    /// Forbids sending it again after a lost connection.
    pub at_most_once: bool,
}

/// The conditions under which a queue may send a message.
#[derive(Debug)]
pub struct Ticket {
    deadline: Instant,
    /// Forbids sending the message again after a lost connection.
    pub at_most_once: bool,
    clock: Clock,
    sent_ms: Arc<OnceLock<i64>>,
    settled: CancellationToken,
}

impl Ticket {
    /// Takes the conditions from `message`.
    pub fn new(message: &Outbound, clock: &Clock) -> Arc<Self> {
        Self::with_deadline(message.deadline, message.at_most_once, clock)
    }

    /// For a command that is not published as an [`Outbound`], such as one for a driver.
    pub fn with_deadline(deadline: Instant, at_most_once: bool, clock: &Clock) -> Arc<Self> {
        Arc::new(Self {
            deadline,
            at_most_once,
            clock: clock.clone(),
            sent_ms: Arc::default(),
            settled: CancellationToken::new(),
        })
    }

    /// Whether it is too late to send the message.
    pub fn is_expired(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// The message expiry interval of MQTT 5. It is rounded up, because some brokers take 0 for "never".
    pub fn expiry_seconds(&self) -> u32 {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        u32::try_from(remaining.as_secs() + 1).unwrap_or(u32::MAX)
    }

    /// Call this before the message is written, so that no answer can be older.
    pub fn record_sending(&self) {
        self.sent_ms.get_or_init(|| self.clock.now_ms());
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.settled.cancel();
    }
}

type Withdrawal = Box<dyn Fn(&Arc<Ticket>) + Send + Sync>;

/// One attempt to send a message. Dropping it removes the message from all queues, which may take the broker's lock.
#[must_use]
pub struct Transmission {
    ticket: Weak<Ticket>,
    sent_ms: Arc<OnceLock<i64>>,
    settled: CancellationToken,
    withdraw: Withdrawal,
}

impl Transmission {
    /// `withdraw` removes the entries that hold the ticket.
    pub fn new(ticket: &Arc<Ticket>, withdraw: impl Fn(&Arc<Ticket>) + Send + Sync + 'static) -> Self {
        Self {
            ticket: Arc::downgrade(ticket),
            sent_ms: ticket.sent_ms.clone(),
            settled: ticket.settled.clone(),
            withdraw: Box::new(withdraw),
        }
    }

    /// The wall time at which the message first went to a connection.
    pub fn sent_ms(&self) -> Option<i64> {
        self.sent_ms.get().copied()
    }

    /// Whether no queue holds the message any more, because it was delivered or dropped.
    pub fn is_settled(&self) -> bool {
        self.settled.is_cancelled()
    }

    /// Resolves once [`Transmission::is_settled`] is true.
    pub fn settled(&self) -> impl Future<Output = ()> + Send + use<> {
        self.settled.clone().cancelled_owned()
    }
}

impl Drop for Transmission {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.upgrade() {
            (self.withdraw)(&ticket);
        }
    }
}
