//! Routes and withdraws the messages that the gateway itself publishes: commands, and the publications of rules.
//!
//! They enter the session queues at once and never get a row, because their sender has stored them. So a restart
//! withdraws them all, and the sender decides which to publish again. Inputs do not receive them: a command must not
//! confirm itself, and a rule must not trigger itself.

use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_server::mqtt::transmission::{Outbound, Ticket};

use super::BrokerState;
use crate::limits::drops::DropReason;
use crate::permissions::TopicAccess;
use crate::topics::subscriptions::{Availability, SessionId};

/// The publisher that the list of recent messages shows.
pub const OWN_CLIENT_ID: &str = "(gateway)";
/// The ids of real sessions start at 1.
pub(super) const NO_SESSION: SessionId = SessionId(0);

impl BrokerState {
    /// Queues a message with QoS 1, and returns its ticket, its receivers, and whether one of them is direct.
    pub(crate) fn publish_own(
        &mut self,
        tenant: &Tenant,
        outbound: &Outbound,
        retain: bool,
        is_addressed: &dyn Fn(SessionId) -> bool,
        now_ms: i64,
    ) -> (Arc<Ticket>, Vec<SessionId>, bool) {
        let ticket = Ticket::new(outbound, &self.wall_clock);
        let message = Arc::new(ApplicationMessage {
            topic: outbound.topic.clone(),
            payload: outbound.payload.to_vec(),
            qos: outbound.qos.into(),
            time_ms: now_ms,
            retain,
            // Behind a bridge, the retained message would expire too.
            expiry_seconds: (!retain).then(|| ticket.expiry_seconds()),
            ..ApplicationMessage::default()
        });
        let recent_limits = self.recent_limits.map(|limits| limits.share(self.tenants.len()));
        let Some(tenant) = self.tenants.get_mut(tenant) else { return (ticket, Vec::new(), false) };
        if let Some(limits) = recent_limits {
            tenant.recent.record(&message, &OWN_CLIENT_ID.into(), limits);
        }
        let availability = |id| {
            let session = self.sessions.get(&id).filter(|_| is_addressed(id))?;
            session.availability(&message.topic).map(Availability::for_own_message)
        };
        let (mut receivers, _) = tenant.subscriptions.receivers_of(&message, NO_SESSION, availability);
        for receiver in &mut receivers {
            let session = self.sessions.get(&receiver.session);
            receiver.options.needs_receipt = session.is_some_and(|session| session.is_direct_receiver(&message.topic));
        }
        let has_direct_receiver = receivers.iter().any(|receiver| receiver.options.needs_receipt);
        let mut entry_bytes = 0;
        for receiver in &mut receivers {
            // A logger's acknowledgement must not hide that the device has missed the message.
            receiver.options.needs_receipt |= !has_direct_receiver;
            receiver.options.ticket = Some(ticket.clone());
            entry_bytes += self.enqueue(&message, receiver, None);
        }
        self.charge_entries(&message, entry_bytes);
        (ticket, receivers.iter().map(|receiver| receiver.session).collect(), has_direct_receiver)
    }

    pub(crate) fn connected_subscribers(&self, tenant: &Tenant, topic: &str) -> Vec<SessionId> {
        let Some(tenant) = self.tenants.get(tenant) else { return Vec::new() };
        let message = ApplicationMessage { topic: topic.to_owned(), ..ApplicationMessage::default() };
        let availability = |id| self.sessions.get(&id)?.availability(topic).filter(|session| session.is_connected);
        let (receivers, _) = tenant.subscriptions.receivers_of(&message, NO_SESSION, availability);
        receivers.iter().map(|receiver| receiver.session).collect()
    }

    pub(crate) fn withdraw_own(&mut self, ticket: &Arc<Ticket>, receivers: &[SessionId]) {
        for id in receivers {
            let Some(session) = self.sessions.get_mut(id) else { continue };
            let was_waiting = session.queue.withdraw(ticket);
            if was_waiting && ticket.is_expired() {
                session.count_drops(&mut self.drops, DropReason::MessageExpired, 1);
            }
            self.memory.charge(session);
            // The message may have held up others.
            session.wake();
        }
    }

    /// What the user may do without an MQTT client.
    pub(crate) fn access_without_client(&self, tenant: &Tenant, user: &str) -> TopicAccess {
        let permissions = self.tenants.get(tenant).and_then(|tenant| tenant.permissions.get(user));
        permissions.map(|permissions| permissions.for_user(user)).unwrap_or_default()
    }
}
