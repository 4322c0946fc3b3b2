//! Counts the messages that a session should have received but never will.

use std::collections::HashMap;

use tidegate_base::message::Tenant;
use tidegate_base::telemetry::Counter;
use tidegate_engine::backlog::TopicRegistry;
use tidegate_engine::losses::{Loss, LossReason, LossSubject};

use crate::metrics;
use crate::topics::subscriptions::BRIDGE_USER_PREFIX;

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
    /// The message has QoS 0, and its bridge was disconnected and does not queue those.
    Disconnected,
}

impl DropReason {
    const ALL: [Self; 10] = [
        Self::QueueFull,
        Self::AllQueuesFull,
        Self::MemoryFull,
        Self::QueueAge,
        Self::MessageExpired,
        Self::SessionEnded,
        Self::TooLarge,
        Self::Forbidden,
        Self::Unreadable,
        Self::Disconnected,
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
            Self::Disconnected => "disconnected",
        }
    }

    /// `None` if a publisher or an administrator has asked for the drop.
    pub(crate) fn loss_reason(self, is_bridge: bool) -> Option<LossReason> {
        match self {
            Self::QueueFull if is_bridge => Some(LossReason::BridgeQueueFull),
            Self::QueueFull => Some(LossReason::SessionQueueFull),
            Self::AllQueuesFull => Some(LossReason::AllQueuesFull),
            Self::MemoryFull => Some(LossReason::BrokerMemoryFull),
            Self::QueueAge => Some(LossReason::SessionQueueAge),
            Self::SessionEnded => Some(LossReason::SessionEnded),
            Self::TooLarge => Some(LossReason::TooLarge),
            Self::Unreadable => Some(LossReason::Unreadable),
            Self::Disconnected => Some(LossReason::Disconnected),
            Self::MessageExpired | Self::Forbidden => None,
        }
    }

    fn counter(self) -> Counter {
        metrics::MQTT_MESSAGES_DROPPED.with(&[self.as_str()])
    }
}

/// A tenant's drops for one reason since startup.
#[derive(Clone, Debug)]
pub struct DropSummary {
    /// The reason.
    pub reason: DropReason,
    /// The number of messages, counted once per session.
    pub count: u64,
}

/// The session that misses messages.
#[derive(Clone, Copy)]
pub(crate) struct DropReceiver<'a> {
    pub(crate) tenant: &'a Tenant,
    pub(crate) user: &'a str,
    pub(crate) client_id: &'a str,
    pub(crate) offline_since_ms: Option<i64>,
}

pub(crate) struct DropStatistics {
    counts: HashMap<(Tenant, DropReason), u64>,
    /// Has the record of losses, and the clock of the sessions.
    topics: TopicRegistry,
}

impl DropStatistics {
    /// Also exports the counters as 0.
    pub(crate) fn new(topics: TopicRegistry) -> Self {
        DropReason::ALL.into_iter().for_each(|reason| reason.counter().increment(0));
        Self { counts: HashMap::new(), topics }
    }

    pub(crate) fn record(&mut self, session: DropReceiver<'_>, reason: DropReason, count: u64) {
        reason.counter().increment(count);
        *self.counts.entry((session.tenant.clone(), reason)).or_default() += count;
        if let Some(reason) = reason.loss_reason(session.user.starts_with(BRIDGE_USER_PREFIX)) {
            self.record_loss(session, reason, count);
        }
    }

    /// Queues do not know when each stored message arrived, so the period is the session's absence so far.
    pub(crate) fn record_loss(&self, session: DropReceiver<'_>, reason: LossReason, count: u64) {
        let subject = match session.user.strip_prefix(BRIDGE_USER_PREFIX) {
            Some(name) => LossSubject::Bridge { name: name.into() },
            None => LossSubject::session(session.client_id, session.user),
        };
        let now_ms = self.topics.now_ms();
        let first_ms = session.offline_since_ms.map_or(now_ms, |since_ms| since_ms.min(now_ms));
        let period = self.topics.to_wall_ms(first_ms)..=self.topics.to_wall_ms(now_ms);
        self.topics.losses().record(Loss { tenant: session.tenant.clone(), subject, reason, count, period });
    }

    pub(crate) fn of_tenant(&self, tenant: &Tenant) -> Vec<DropSummary> {
        let summarize = |reason| Some(DropSummary { reason, count: *self.counts.get(&(tenant.clone(), reason))? });
        DropReason::ALL.into_iter().filter_map(summarize).collect()
    }
}
