//! Counts the messages that a session should have received but never will.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use metrics::{Counter, counter};
use tidegate_base::message::Tenant;

/// Why a message was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum DropReason {
    /// The queue exceeded `mqtt.queue_bytes`.
    QueueFull,
    /// The stored messages of all sessions exceeded their part of `store.max_bytes`.
    AllQueuesFull,
    /// The messages in memory exceeded their part of `mqtt.memory_bytes`.
    MemoryFull,
    /// The message waited for `mqtt.queue_seconds`.
    QueueAge,
    /// The message's own expiry interval passed.
    MessageExpired,
    /// The session expired or was removed.
    SessionEnded,
    /// The message exceeded the client's maximum packet size.
    TooLarge,
    /// The user lost the permission while the message was queued.
    Forbidden,
    /// The stored message is missing or damaged.
    Unreadable,
}

impl DropReason {
    const ALL: [Self; 9] = [
        Self::QueueFull,
        Self::AllQueuesFull,
        Self::MemoryFull,
        Self::QueueAge,
        Self::MessageExpired,
        Self::SessionEnded,
        Self::TooLarge,
        Self::Forbidden,
        Self::Unreadable,
    ];

    /// The label in metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::QueueFull => "queue_full",
            Self::AllQueuesFull => "all_queues_full",
            Self::MemoryFull => "memory_full",
            Self::QueueAge => "queue_age",
            Self::MessageExpired => "message_expired",
            Self::SessionEnded => "session_ended",
            Self::TooLarge => "too_large",
            Self::Forbidden => "forbidden",
            Self::Unreadable => "unreadable",
        }
    }

    /// The cause, and what an operator can do.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::QueueFull => "the session's queue was full; raise mqtt.queue_bytes, or remove an unused session",
            Self::AllQueuesFull => {
                "all queues together were too large; raise store.max_bytes, or remove unused sessions"
            }
            Self::MemoryFull => "slow clients used up the broker's memory; raise mqtt.memory_bytes",
            Self::QueueAge => "the messages waited too long; raise mqtt.queue_seconds, or remove an unused session",
            Self::MessageExpired => "the expiry interval that the publisher set has passed",
            Self::SessionEnded => "the session expired or was removed; see mqtt.session_seconds",
            Self::TooLarge => "the messages were too large for the client; raise its maximum packet size",
            Self::Forbidden => "the user lost the permission while the messages were queued",
            Self::Unreadable => "the stored messages are missing or damaged; run tidegate check",
        }
    }

    fn counter(self) -> Counter {
        counter!("tidegate_mqtt_messages_dropped_total", "reason" => self.as_str())
    }
}

/// A tenant's drops for one reason since startup.
#[derive(Clone, Debug)]
pub struct DropSummary {
    /// The reason.
    pub reason: DropReason,
    /// The number of messages, counted once per session.
    pub count: u64,
    /// When the latest was dropped.
    pub last_at: Instant,
    /// The client that missed the latest.
    pub client_id: Arc<str>,
    /// That client's user.
    pub user: Arc<str>,
}

pub(crate) struct DropStatistics(HashMap<(Tenant, DropReason), DropSummary>);

impl DropStatistics {
    /// Also exports the counters as 0.
    pub(crate) fn new() -> Self {
        DropReason::ALL.into_iter().for_each(|reason| reason.counter().increment(0));
        Self(HashMap::new())
    }

    pub(crate) fn record(
        &mut self,
        tenant: &Tenant,
        user: &Arc<str>,
        client_id: &Arc<str>,
        reason: DropReason,
        count: u64,
    ) {
        reason.counter().increment(count);
        let key = (tenant.clone(), reason);
        let count = count + self.0.get(&key).map_or(0, |previous| previous.count);
        self.0.insert(
            key,
            DropSummary { reason, count, last_at: Instant::now(), client_id: client_id.clone(), user: user.clone() },
        );
    }

    pub(crate) fn of_tenant(&self, tenant: &Tenant) -> Vec<DropSummary> {
        DropReason::ALL.into_iter().filter_map(|reason| self.0.get(&(tenant.clone(), reason)).cloned()).collect()
    }
}
