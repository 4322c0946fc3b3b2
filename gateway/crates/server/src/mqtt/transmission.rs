//! Tracks a message that the gateway itself publishes, such as a command, until it has left all queues.
//!
//! The sender holds a [`Transmission`], and each queue entry holds the shared [`Ticket`]. Dropping the transmission
//! withdraws the message, and dropping the last ticket settles it. So no code that discards queue entries has to notify
//! the sender. In the same way, a [`Receipt`] that is dropped without being confirmed stands for a lost message.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use tidegate_base::clock::Clock;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A message for the gateway to publish.
pub struct Outbound {
    /// Where to publish it, without wildcards.
    pub topic: String,
    /// The bytes that subscribers receive.
    pub payload: Bytes,
    /// The highest QoS with which subscribers of the gateway's broker receive it.
    pub qos: u8,
    /// From this time on, it is no longer sent.
    pub deadline: Instant,
    /// Forbids sending it again after a lost connection.
    pub at_most_once: bool,
}

/// What the queues tell the sender.
#[derive(Debug, Default)]
struct Progress {
    sent_ms: OnceLock<i64>,
    open_receipts: AtomicUsize,
    is_delivered: AtomicBool,
    /// Cancelled once the message is delivered or withdrawn.
    ended: CancellationToken,
}

/// Stands for a message that is in flight to a receiver.
pub struct Receipt(Arc<Progress>);

impl Receipt {
    /// Call this when the receiver has acknowledged the message, or at once for QoS 0.
    pub fn confirm(self) {
        self.0.is_delivered.store(true, Ordering::SeqCst);
        self.0.ended.cancel();
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        self.0.open_receipts.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The conditions under which a queue may send a message.
#[derive(Debug)]
pub struct Ticket {
    deadline: Instant,
    /// Forbids sending the message again after a lost connection.
    pub at_most_once: bool,
    clock: Clock,
    progress: Arc<Progress>,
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
            progress: Arc::default(),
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
        self.progress.sent_ms.get_or_init(|| self.clock.now_ms());
    }

    /// Call this when the message is written to a receiver whose delivery counts.
    pub fn receipt(&self) -> Receipt {
        self.progress.open_receipts.fetch_add(1, Ordering::SeqCst);
        Receipt(self.progress.clone())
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
    /// Whether a client of the gateway's broker has subscribed to the topic itself, as a device does. Only such clients
    /// then count for [`Transmission::is_delivered`].
    pub has_direct_receiver: bool,
    ticket: Weak<Ticket>,
    progress: Arc<Progress>,
    settled: CancellationToken,
    withdraw: Withdrawal,
}

impl Transmission {
    /// `withdraw` removes the entries that hold the ticket.
    pub fn new(ticket: &Arc<Ticket>, withdraw: impl Fn(&Arc<Ticket>) + Send + Sync + 'static) -> Self {
        Self {
            has_direct_receiver: false,
            ticket: Arc::downgrade(ticket),
            progress: ticket.progress.clone(),
            settled: ticket.settled.clone(),
            withdraw: Box::new(withdraw),
        }
    }

    /// The wall time at which the message first went to a connection.
    pub fn sent_ms(&self) -> Option<i64> {
        self.progress.sent_ms.get().copied()
    }

    /// Whether the message is in flight on a connection that is still open.
    pub fn awaits_acknowledgement(&self) -> bool {
        self.progress.open_receipts.load(Ordering::SeqCst) > 0
    }

    /// Whether a receiver has acknowledged the message, or it was written with QoS 0.
    pub fn is_delivered(&self) -> bool {
        self.progress.is_delivered.load(Ordering::SeqCst)
    }

    /// Resolves once the message is delivered or withdrawn.
    pub fn ended(&self) -> impl Future<Output = ()> + Send + use<> {
        self.progress.ended.clone().cancelled_owned()
    }

    /// Whether no queue holds the message any more, because it was delivered or dropped.
    pub fn is_settled(&self) -> bool {
        self.settled.is_cancelled()
    }

    /// Resolves once [`Transmission::is_settled`] is true.
    pub fn settled(&self) -> impl Future<Output = ()> + Send + use<> {
        self.settled.clone().cancelled_owned()
    }

    /// Removes the message from all queues. Afterwards, [`Transmission::sent_ms`] is final.
    pub fn withdraw(&mut self) {
        if let Some(ticket) = std::mem::take(&mut self.ticket).upgrade() {
            (self.withdraw)(&ticket);
        }
        self.progress.ended.cancel();
    }
}

impl Drop for Transmission {
    fn drop(&mut self) {
        self.withdraw();
    }
}
