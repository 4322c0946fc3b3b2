//! Counts how often a limit that all clients share was enforced, and against which user.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use tidegate_base::message::Tenant;
use tidegate_base::telemetry::Counter;

use crate::metrics;

/// A limit on the sum of several clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SharedLimit {
    /// `mqtt.sessions_per_tenant`
    Sessions,
    /// The part of `mqtt.memory_bytes` for sessions and their filters.
    SessionMemory,
    /// The part of `mqtt.memory_bytes` for the messages in queues.
    MessageMemory,
    /// The part of `store.max_bytes` for queues.
    QueueDisk,
    /// `mqtt.retained_bytes`, or the limit for the retained messages of all tenants.
    Retained,
}

impl SharedLimit {
    const ALL: [Self; 5] = [Self::Sessions, Self::SessionMemory, Self::MessageMemory, Self::QueueDisk, Self::Retained];

    /// The label in metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Sessions => "sessions",
            Self::SessionMemory => "session_memory",
            Self::MessageMemory => "message_memory",
            Self::QueueDisk => "queue_disk",
            Self::Retained => "retained",
        }
    }

    /// What happened, and what an operator can do.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::Sessions => {
                "persistent sessions were removed or refused; remove unused ones with `tidegate mqtt delete-session`, \
                 or raise mqtt.sessions_per_tenant"
            }
            Self::SessionMemory => {
                "sessions or subscriptions were removed, refused or not loaded; use fewer filters, remove unused \
                 sessions with `tidegate mqtt delete-session`, or raise mqtt.memory_bytes"
            }
            Self::MessageMemory => {
                "messages for slow clients were dropped; find those clients with `tidegate mqtt clients`, or raise \
                 mqtt.memory_bytes"
            }
            Self::QueueDisk => {
                "the oldest queued messages were dropped; remove unused sessions with `tidegate mqtt delete-session`, \
                 or raise store.max_bytes"
            }
            Self::Retained => "retained messages were refused; delete some, or raise mqtt.retained_bytes",
        }
    }

    fn counter(self) -> Counter {
        metrics::MQTT_LIMIT_ENFORCEMENTS.with(&[self.as_str()])
    }
}

/// How often a limit was enforced in a tenant since startup.
#[derive(Clone, Debug)]
pub struct LimitSummary {
    /// The limit.
    pub limit: SharedLimit,
    /// The number of refusals, removed sessions and shortened queues.
    pub count: u64,
    /// When it was last enforced.
    pub last_at: Instant,
    /// The user that used the most at that time.
    pub user: Arc<str>,
}

pub(crate) struct LimitStatistics(BTreeMap<(Tenant, SharedLimit), LimitSummary>);

impl LimitStatistics {
    /// Also exports the counters as 0.
    pub(crate) fn new() -> Self {
        SharedLimit::ALL.into_iter().for_each(|limit| limit.counter().increment(0));
        Self(BTreeMap::new())
    }

    pub(crate) fn record(&mut self, limit: SharedLimit, tenant: &Tenant, user: &Arc<str>) {
        limit.counter().increment(1);
        let key = (tenant.clone(), limit);
        let count = 1 + self.0.get(&key).map_or(0, |previous| previous.count);
        if count == 1 {
            let tenant = tenant.as_str();
            let user = &**user;
            let effect = limit.description();
            tracing::warn!(tenant, user, limit = limit.as_str(), effect, "an MQTT user has reached a shared limit");
        }
        self.0.insert(key, LimitSummary { limit, count, last_at: Instant::now(), user: user.clone() });
    }

    pub(crate) fn of_tenant(&self, tenant: &Tenant) -> Vec<LimitSummary> {
        SharedLimit::ALL.into_iter().filter_map(|limit| self.0.get(&(tenant.clone(), limit)).cloned()).collect()
    }
}
