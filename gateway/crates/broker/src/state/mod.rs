//! The broker's state in memory, and the rules that change it. It does no I/O, and callers pass in the time.

mod api_messages;
mod dispatch;
mod lifecycle;
mod limits;
mod messages;
mod offers;
pub(super) mod own_messages;
mod own_retained;
mod reassignment;
mod system_topics;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidegate_base::clock::Clock;
use tidegate_base::config::MqttConfig;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tidegate_base::telemetry::Counter;
use tidegate_server::access::{Authenticator, Role};
use tidegate_server::http::shared_state::SharedState;
use tidegate_server::mqtt::codec::{Reason, ReasonCode};
use tidegate_server::mqtt::topics::TopicTree;
use tokio::sync::mpsc::UnboundedSender;

use super::commit::pending_writes::PendingWrites;
use super::commit::released_rows::RowSize;
use super::limits::budgets::{DiskBudget, MemoryBudget};
use super::limits::drops::DropStatistics;
use super::limits::statistics::LimitStatistics;
use super::open_offers::OpenOffers;
use super::permissions::{TopicAccess, TopicPermissions};
use super::queue::{InFlightRecord, SessionQueue, WaitingMessages};
use super::session_state::SessionState;
use super::topics::recent::{RecentLimits, RecentMessages};
use super::topics::retained::{RetainedMessage, RetainedMessages};
use super::topics::statistics::TenantCounters;
use super::topics::subscriptions::{SessionId, SubscriptionTree};
use crate::durable_subscribers::DurableSubscriber;
use crate::metrics;

/// A client id and a user name. Including the user keeps one user from taking over another's session.
pub(super) type SessionKey = (Arc<str>, Arc<str>);

#[derive(Default)]
pub(super) struct TenantState {
    pub(super) sessions: BTreeMap<SessionKey, SessionId>,
    pub(super) subscriptions: SubscriptionTree,
    pub(super) durable_subscribers: TopicTree<Vec<Arc<dyn DurableSubscriber>>>,
    pub(super) retained: RetainedMessages,
    pub(super) recent: RecentMessages,
    pub(super) counters: TenantCounters,
    /// The payload of each `$SYS/` topic.
    pub(super) system_topics: BTreeMap<String, String>,
    /// By user name.
    pub(super) permissions: BTreeMap<Arc<str>, TopicPermissions>,
}

pub(super) struct BrokerCounters {
    pub(super) received: Counter,
    pub(super) sent: Counter,
    pub(super) stored: Counter,
}

pub(super) struct BrokerState {
    /// Lets inputs report a failed offer.
    pub(super) this: Weak<Mutex<Self>>,
    pub(super) config: MqttConfig,
    /// `None` if recent messages are not kept.
    recent_limits: Option<RecentLimits>,
    auth: Authenticator,
    wall_clock: Clock,
    pub(super) tenants: FastHashMap<Tenant, TenantState>,
    pub(super) sessions: FastHashMap<SessionId, Box<SessionState>>,
    /// The sessions whose messages go to other members; see `reassignment.rs`.
    ended_sessions: UnboundedSender<SessionId>,
    /// An id is not reused while a stored message may name it as a receiver.
    pub(super) last_session_id: i64,
    /// The highest id that may have entered a queue.
    pub(super) last_message_id: i64,
    /// The ids of the held messages in the running commit. They lie well above `last_message_id`.
    pub(super) held_ids: Option<RangeInclusive<i64>>,
    /// When [`BrokerState::expire`] must run next. The first run is started by the gateway.
    pub(super) next_expiry_ms: i64,
    /// When [`BrokerState::publish_statistics`] must run next.
    pub(super) next_statistics_ms: i64,
    pub(super) writes: PendingWrites,
    offers: OpenOffers,
    pub(super) memory: MemoryBudget,
    pub(super) disk: DiskBudget,
    /// The session that was last refused memory, and until when that answer is repeated.
    last_refusal: Option<(SessionId, i64)>,
    pub(super) drops: DropStatistics,
    pub(super) limits: LimitStatistics,
    pub(super) counters: BrokerCounters,
}

impl BrokerState {
    pub(super) fn new(
        shared: &SharedState,
        disk: DiskBudget,
        recent_limits: Option<RecentLimits>,
        ended_sessions: UnboundedSender<SessionId>,
    ) -> Self {
        let config = shared.config.mqtt.clone();
        Self {
            this: Weak::new(),
            memory: MemoryBudget::new(&config),
            disk,
            last_refusal: None,
            config,
            recent_limits,
            auth: shared.auth.clone(),
            wall_clock: shared.clock.clone(),
            tenants: FastHashMap::default(),
            sessions: FastHashMap::default(),
            ended_sessions,
            last_session_id: 0,
            last_message_id: 0,
            held_ids: None,
            next_expiry_ms: i64::MAX,
            next_statistics_ms: i64::MAX,
            writes: PendingWrites::new(shared.writer.clone()),
            offers: OpenOffers::default(),
            drops: DropStatistics::new(shared.topics.clone()),
            limits: LimitStatistics::new(),
            counters: BrokerCounters {
                received: metrics::MQTT_MESSAGES_RECEIVED.with(&[]),
                sent: metrics::MQTT_MESSAGES_SENT.with(&[]),
                stored: metrics::MQTT_MESSAGES_STORED.with(&[]),
            },
        }
    }

    /// The sessions of a tenant, sorted by client id and user.
    pub(super) fn sessions_of(&self, tenant: &Tenant) -> impl Iterator<Item = (SessionId, &SessionState)> {
        let ids = self.tenants.get(tenant).into_iter().flat_map(|tenant| tenant.sessions.values());
        ids.filter_map(|id| Some((*id, &**self.sessions.get(id)?)))
    }

    pub(super) fn retained_message(&self, tenant: &Tenant, topic: &str) -> Option<&RetainedMessage> {
        self.tenants.get(tenant)?.retained.entry(topic)
    }

    /// Creates the queue of a session, with the progress that it has stored.
    pub(super) fn new_queue(&self, id: SessionId, sent_through: i64, in_flight: &[InFlightRecord]) -> SessionQueue {
        let waiting = WaitingMessages::new(id, self.writes.released.clone(), self.config.queue_bytes, sent_through);
        SessionQueue::new(waiting, in_flight)
    }

    fn needs_row(&self, session: SessionId, row_id: i64) -> bool {
        self.sessions.get(&session).is_some_and(|session| session.queue.needs_row(row_id))
    }

    /// Whether there are candidates for deletion. Rows that were handed over to a span become candidates, unless that
    /// span's session still needs them.
    pub(super) fn has_rows_to_sweep(&mut self) -> bool {
        let mut released = self.writes.released.lock();
        for (id, holder) in std::mem::take(&mut released.handed_over) {
            if !self.needs_row(holder, id) {
                released.to_sweep.insert(id..=id);
            }
        }
        !released.to_sweep.is_empty()
    }

    /// Schedules the deletion of the rows that none of their receivers needs.
    pub(super) fn release_unneeded_rows(&mut self, rows: &[(RowSize, Vec<SessionId>)]) {
        for (row, receivers) in rows {
            if !receivers.iter().any(|session| self.needs_row(*session, row.0)) {
                self.writes.released.lock().unneeded.push(*row);
                self.writes.schedule();
            }
        }
    }

    /// What a session may do, according to its user's current roles and permissions.
    fn access_of(&self, SessionState { tenant, user, client_id, .. }: &SessionState) -> TopicAccess {
        self.access_of_client(tenant, user, client_id)
    }

    pub(super) fn access_of_client(&self, tenant: &Tenant, user: &str, client_id: &str) -> TopicAccess {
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
