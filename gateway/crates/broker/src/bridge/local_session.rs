//! A bridge's session in the gateway's broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_engine::losses::LossReason;
use tidegate_server::mqtt::codec::{Reason, RetainHandling, SubscriptionOptions};
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_server::mqtt::topics::SYS_PREFIX;

use super::definition::BridgeDefinition;
use super::notification::Notification;
use super::status::BridgeStatus;
use crate::client::BrokerSession;
use crate::permissions::refusing_session::RefusingSession;
use crate::service::Broker;
use crate::session_state::{RetainedScan, SessionState};
use crate::state::session_removed;
use crate::topics::subscriptions::{BRIDGE_USER_PREFIX, FilterKind, SessionId};

pub(super) enum RetainedOrigin {
    Gateway,
    ThisBridge,
}

#[derive(Clone)]
pub(super) struct LocalSession {
    pub(super) broker: Arc<Broker>,
    pub(super) tenant: Tenant,
    pub(super) id: SessionId,
}

impl LocalSession {
    /// The limit on bridges bounds these sessions, so clients cannot crowd them out.
    pub(super) fn find_or_create(broker: &Arc<Broker>, tenant: &Tenant, name: &str) -> Self {
        let user: Arc<str> = format!("{BRIDGE_USER_PREFIX}{name}").into();
        let key = (user.clone(), user);
        let state = &mut *broker.state.lock();
        let existing = state.tenants.get(tenant).and_then(|tenant| tenant.sessions.get(&key)).copied();
        let id = existing.unwrap_or(SessionId(state.last_session_id + 1));
        if existing.is_none() {
            let session = SessionState::new(tenant.clone(), key.0, key.1, state.new_queue(id, 0, &[]));
            state.writes.mark_session(id, &session);
            state.insert_session(id, session);
        }
        Self { broker: broker.clone(), tenant: tenant.clone(), id }
    }

    /// Deletes the sessions that a crash has left behind their bridges.
    pub(super) fn remove_all_except(broker: &Broker, kept: &[SessionId]) {
        let now_ms = broker.now_ms();
        let mut state = broker.state.lock();
        let orphans = state.sessions.iter().filter(|(id, session)| session.is_bridge && !kept.contains(id));
        for id in orphans.map(|(id, _)| *id).collect::<Vec<_>>() {
            state.discard_session(id, now_ms);
        }
    }

    /// Makes the session match the definition. A new filter brings its retained messages.
    pub(super) fn configure(&self, definition: &BridgeDefinition) -> Result<(), Reason> {
        let mut filters = BTreeMap::<&str, u8>::new();
        for route in &definition.routes.outgoing {
            filters.entry(&route.from.filter).or_insert(route.max_qos);
        }
        let now_ms = self.broker.now_ms();
        let mut state = self.broker.state.lock();
        let session = state.sessions.get_mut(&self.id).ok_or_else(session_removed)?;
        session.qos_0_queueing = definition.qos_0_queueing;
        session.queue.limit_only_by_size(definition.queue_bytes);
        let removed = session.subscriptions.keys().filter(|filter| !filters.contains_key(&filter[..]));
        for filter in removed.cloned().collect::<Vec<_>>() {
            state.unsubscribe(self.id, &filter);
        }
        for (filter, qos) in filters {
            let options = SubscriptionOptions { qos, no_local: true, retain_as_published: true, identifier: None };
            let kind = FilterKind::Ordinary { group: None, filter };
            state.subscribe(self.id, (filter, kind), options, RetainHandling::IfNew, now_ms)?;
        }
        Ok(())
    }

    /// Waits for the session's changes. The broker repeats a write that fails.
    pub(super) async fn flush(&self) {
        let flushed = self.broker.state.lock().writes.flush(Some(self.id));
        let _ = flushed.await;
    }

    pub(super) async fn connect(&self) -> Result<BrokerSession, Reason> {
        // The commits of the previous connection may still be adding QoS 2 packet ids.
        self.flush().await;
        let reserved = RefusingSession::new(self.tenant.clone(), self.read(|session| session.client_id.to_string()));
        BrokerSession::open_bridge(self.broker.clone(), self.id, Box::new(reserved))
    }

    /// Publishes the bridge's state on the gateway, if it has changed. The bridge is the publisher, so its outgoing
    /// filters do not forward the message.
    pub(super) fn notify(&self, Notification { topic, .. }: &Notification, is_connected: bool) {
        let payload = Notification::payload(is_connected);
        let now_ms = self.broker.now_ms();
        if topic.starts_with(SYS_PREFIX) {
            self.broker.state.lock().set_system_topic(&self.tenant, topic, payload, now_ms);
        } else if self.retained_origin(topic, payload.as_bytes()).is_none() {
            let topic = topic.clone();
            let message =
                ApplicationMessage { topic, payload: payload.into(), qos: 1, retain: true, ..Default::default() };
            self.broker.state.lock().publish_will(self.id, message, now_ms);
        }
    }

    /// No limit applies to `$SYS/` topics, so they must not outlast their bridges.
    pub(super) fn remove_system_topic(&self, topic: &str) {
        if let Some(tenant) = self.broker.state.lock().tenants.get_mut(&self.tenant) {
            tenant.system_topics.remove(topic);
        }
    }

    fn read<T: Default>(&self, read: impl FnOnce(&SessionState) -> T) -> T {
        self.broker.state.lock().sessions.get(&self.id).map(|session| read(session)).unwrap_or_default()
    }

    pub(super) fn add_queue_to(&self, status: &mut BridgeStatus) {
        self.read(|session| {
            status.queued = session.queue.message_count();
            status.queued_bytes = session.queue.waiting_bytes();
            status.dropped += session.dropped;
        });
    }

    pub(super) fn record_loss(&self, reason: LossReason) {
        let state = self.broker.state.lock();
        if let Some(session) = state.sessions.get(&self.id) {
            state.drops.record_loss(session.as_drop_receiver(), reason, 1);
        }
    }

    pub(super) fn is_store_rejecting(&self) -> bool {
        self.broker.writer.is_rejecting()
    }

    pub(super) fn has_unacknowledged(&self) -> bool {
        self.read(|session| session.queue.message_count() > 0)
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.read(|session| session.queue.waiting_count() > 0 || session.queue.has_resends())
    }

    pub(super) fn has_retained_to_send(&self) -> bool {
        self.read(|session| !session.retained_scans.is_empty() || session.queue.has_retained())
    }

    /// Whether all filters have yet to send their retained messages, as in a new bridge.
    pub(super) fn will_send_all_retained(&self) -> bool {
        self.read(|session| {
            let scans = session.retained_scans.iter();
            let complete = scans.filter(|scan| scan.after.is_none() && scan.qos_0_after.is_none());
            complete.count() >= session.subscriptions.len()
        })
    }

    /// The number of the latest change of a retained message.
    pub(super) fn retained_change(&self) -> u64 {
        self.broker.state.lock().tenants.get(&self.tenant).map_or(0, |tenant| tenant.retained.change_count())
    }

    /// Sends retained messages again; see [`RetainedScan`].
    pub(super) fn resend_retained(&self, qos_0_after: Option<u64>, until: u64) {
        let mut state = self.broker.state.lock();
        let Some(session) = state.sessions.get_mut(&self.id).map(|session| &mut **session) else { return };
        for (filter, &options) in &session.subscriptions {
            if qos_0_after.is_some() && session.qos_0_queueing.applies_to(options.qos) {
                continue;
            }
            let scan = RetainedScan { filter: filter.clone(), options, until, qos_0_after, after: None };
            session.retained_scans.push_back(scan);
        }
    }

    /// Returns `None` unless this is the topic's retained message.
    pub(super) fn retained_origin(&self, topic: &str, payload: &[u8]) -> Option<RetainedOrigin> {
        let state = self.broker.state.lock();
        let (retained, session) = state.retained_message(&self.tenant, topic).zip(state.sessions.get(&self.id))?;
        let origin =
            if *retained.user() == *session.user { RetainedOrigin::ThisBridge } else { RetainedOrigin::Gateway };
        (retained.message.payload == payload).then_some(origin)
    }

    /// Whether a client with this id has connected to the tenant since `since_ms`.
    pub(super) fn has_new_client(&self, client_id: &str, since_ms: i64) -> bool {
        self.broker.state.lock().sessions_of(&self.tenant).any(|(_, session)| {
            *session.client_id == *client_id && session.connection.is_some() && session.since_ms >= since_ms
        })
    }
}
