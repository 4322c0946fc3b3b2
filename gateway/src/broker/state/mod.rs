//! The broker's state in memory, and the rules that change it. It does no I/O, and callers pass in the time.

mod lifecycle;
mod messages;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use metrics::{Counter, counter};

use super::drops::DropStatistics;
use super::pending_writes::PendingWrites;
use super::permissions::{TopicAccess, TopicPermissions};
use super::recent::{RecentLimits, RecentMessages};
use super::retained::RetainedMessages;
use super::session_state::SessionState;
use super::subscriptions::{SessionId, SubscriptionTree};
use crate::access::{Authenticator, Role};
use crate::base::config::MqttConfig;
use crate::base::fast_hash::FastHashMap;
use crate::base::message::Tenant;
use crate::broker::durable_subscribers::DurableSubscriber;
use crate::mqtt::codec::{Reason, ReasonCode};
use crate::mqtt::message::ApplicationMessage;
use crate::mqtt::topics::TopicTree;

/// A client id and a user name. Including the user keeps one user from taking over another's session.
pub(super) type SessionKey = (Arc<str>, Arc<str>);

#[derive(Default)]
pub(super) struct TenantState {
    pub(super) sessions: BTreeMap<SessionKey, SessionId>,
    pub(super) subscriptions: SubscriptionTree,
    pub(super) durable_subscribers: TopicTree<Vec<Arc<dyn DurableSubscriber>>>,
    pub(super) retained: RetainedMessages,
    pub(super) recent: RecentMessages,
    /// Accepted publications since startup.
    pub(super) published: u64,
    /// By user name.
    pub(super) permissions: BTreeMap<Arc<str>, TopicPermissions>,
}

pub(super) struct BrokerCounters {
    pub(super) received: Counter,
    pub(super) sent: Counter,
    pub(super) stored: Counter,
}

pub(super) struct BrokerState {
    pub(super) config: MqttConfig,
    /// `None` if recent messages are not kept.
    recent_limits: Option<RecentLimits>,
    auth: Authenticator,
    pub(super) tenants: HashMap<Tenant, TenantState>,
    pub(super) sessions: FastHashMap<SessionId, Box<SessionState>>,
    /// An id is not reused while a stored message may name it as a receiver.
    pub(super) last_session_id: i64,
    /// When [`BrokerState::expire`] must run next.
    pub(super) next_expiry_ms: i64,
    pub(super) writes: PendingWrites,
    pub(super) drops: DropStatistics,
    pub(super) counters: BrokerCounters,
}

impl BrokerState {
    pub(super) fn new(config: MqttConfig, recent_limits: Option<RecentLimits>, auth: Authenticator) -> Self {
        Self {
            config,
            recent_limits,
            auth,
            tenants: HashMap::new(),
            sessions: FastHashMap::default(),
            last_session_id: 0,
            next_expiry_ms: 0,
            writes: PendingWrites::default(),
            drops: DropStatistics::new(),
            counters: BrokerCounters {
                received: counter!("tidegate_mqtt_messages_received_total"),
                sent: counter!("tidegate_mqtt_messages_sent_total"),
                stored: counter!("tidegate_mqtt_messages_stored_total"),
            },
        }
    }

    /// The sessions of a tenant, sorted by client id and user.
    pub(super) fn sessions_of(&self, tenant: &Tenant) -> impl Iterator<Item = (SessionId, &SessionState)> {
        let ids = self.tenants.get(tenant).into_iter().flat_map(|tenant| tenant.sessions.values());
        ids.filter_map(|id| Some((*id, &**self.sessions.get(id)?)))
    }

    pub(super) fn retained_message(&self, tenant: &Tenant, topic: &str) -> Option<&ApplicationMessage> {
        Some(self.tenants.get(tenant)?.retained.get(topic)?)
    }

    /// What a session may do, according to its user's current roles and permissions.
    fn access_of(&self, SessionState { tenant, user, client_id, .. }: &SessionState) -> TopicAccess {
        let permissions = self.tenants.get(tenant).and_then(|tenant| tenant.permissions.get(user));
        match self.auth.principal(tenant, user) {
            Some(principal) if principal.allows(Role::TidegateMqttAdmin) => TopicAccess::ADMIN,
            Some(_) => permissions.map(|permissions| permissions.for_client(user, client_id)).unwrap_or_default(),
            None => TopicAccess::default(),
        }
    }
}

/// The error for a connection whose session no longer exists.
pub(super) fn session_removed() -> Reason {
    Reason::new(ReasonCode::AdministrativeAction, "the session was removed")
}
