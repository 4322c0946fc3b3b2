//! Retains messages that the gateway itself publishes.
//!
//! A rule's publication is stored like a client's. A *state* is kept only in memory, because its publisher repeats it
//! after each start. So it causes no write, and a restart cannot bring an outdated one back.

use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_server::mqtt::message::ApplicationMessage;

use super::BrokerState;
use super::own_messages::{NO_SESSION, OWN_CLIENT_ID};
use crate::queue::message_memory_bytes;
use crate::topics::retained::{RetainedGrowth, RetainedMessage, RetainedOrigin};

impl BrokerState {
    /// Replaces the topic's retained message in memory. Returns whether the topic has a row.
    pub(crate) fn retain_own(&mut self, tenant: &Tenant, message: &Arc<ApplicationMessage>) -> Result<bool, String> {
        if !self.auth.has_tenant(tenant) {
            return Err("the tenant was removed".to_owned());
        }
        if message.payload.len() > self.config.payload_bytes {
            return Err(self.oversized_text());
        }
        self.tenants.entry(tenant.clone()).or_default();
        let retained = &self.tenants[tenant].retained;
        let previous = retained.entry(&message.topic);
        let stored_bytes = previous.map_or(0, RetainedMessage::stored_bytes);
        let tenant_bytes = self.tenants.values().map(|tenant| tenant.retained.bytes());
        if let Some(growth) = RetainedGrowth::of(previous, message)
            && !(retained.has_capacity_for(growth, OWN_CLIENT_ID, self.config.retained_bytes)
                && growth.fits_gateway(retained.bytes(), tenant_bytes, &self.config))
        {
            return Err("the retained messages have reached mqtt.retained_bytes; delete some, or raise it".to_owned());
        }
        let client_id = Some(OWN_CLIENT_ID.into());
        let origin = RetainedOrigin { user: OWN_CLIENT_ID.into(), client_id, ..RetainedOrigin::default() };
        let replaced = self.tenants.entry(tenant.clone()).or_default().retained.put(message, origin, stored_bytes);
        // If queues still hold the replaced message, it now counts towards their limit.
        if let Some(replaced) = replaced.filter(|replaced| Arc::strong_count(&replaced.message) > 1) {
            self.memory.message_bytes += message_memory_bytes(&replaced.message);
        }
        Ok(stored_bytes > 0)
    }

    /// Retains a state, and passes it on with QoS 0, so that no offline session collects old ones.
    pub(crate) fn publish_state(&mut self, tenant: &Tenant, message: &Arc<ApplicationMessage>) -> Result<(), String> {
        let has_row = self.retain_own(tenant, message)?;
        if has_row && message.payload.is_empty() {
            self.writes.mark_retained(tenant, message.topic.clone());
        }
        let recent_limits = self.recent_limits.map(|limits| limits.share(self.tenants.len()));
        let Some(tenant) = self.tenants.get_mut(tenant) else { return Ok(()) };
        if let Some(limits) = recent_limits {
            tenant.recent.record(message, &OWN_CLIENT_ID.into(), limits);
        }
        let availability = |id| self.sessions.get(&id)?.availability(&message.topic);
        let (receivers, _) = tenant.subscriptions.receivers_of(message, NO_SESSION, availability);
        let mut entry_bytes = 0;
        for receiver in &receivers {
            entry_bytes += self.enqueue(message, receiver, None);
        }
        self.charge_entries(message, entry_bytes);
        Ok(())
    }
}
