//! Takes in the messages that arrive without an MQTT connection; see `../api_messages.rs`.

use std::collections::VecDeque;
use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_server::access::Principal;
use tidegate_server::mqtt::codec::Reason;
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_server::mqtt::session::login_revoked;
use tokio::time::Instant;

use super::BrokerState;
use super::own_messages::NO_SESSION;
use crate::commit::receipt::Receipt;
use crate::durable_subscribers::Reception;
use crate::permissions::reserved_topics::check_ordinary_topic;
use crate::session_state::{ClientSignals, SessionState};
use crate::topics::retained::{RetainedGrowth, RetainedImport, RetainedOrigin};
use crate::wakeups::Wakeups;

/// The client id of publications over HTTP.
const API_CLIENT_ID: &str = "(api)";

impl BrokerState {
    /// Publishes as a client of the user would. Returns the number of receivers, and what the publisher must wait for.
    pub(crate) fn publish_as(
        &mut self,
        principal: &Principal,
        message: ApplicationMessage,
        signals: &Arc<ClientSignals>,
    ) -> Result<(usize, Option<Arc<Receipt>>), Reason> {
        let Principal { tenant, user, .. } = self.auth.refresh(principal).ok_or_else(login_revoked)?;
        self.tenants.entry(tenant.clone()).or_default();
        // Routing needs a session. This one exists only under the lock, so concurrent requests cannot take it over.
        let mut session = SessionState::new(tenant, user, API_CLIENT_ID.into(), self.new_queue(NO_SESSION, 0, &[]));
        session.set_access(self.access_of(&session));
        self.sessions.insert(NO_SESSION, Box::new(session));
        let routed = if message.payload.len() > self.config.payload_bytes {
            Err(self.refuse_oversized(NO_SESSION, &message))
        } else {
            self.route_publication(NO_SESSION, message, Reception::default())
        };
        self.sessions.remove(&NO_SESSION);
        let routed = routed?;
        let receivers = routed.receivers.len() + routed.durable_subscribers.len();
        let receipt = self.dispatch(signals, &mut VecDeque::new(), routed, Instant::now(), &mut Wakeups::default());
        Ok((receivers, receipt))
    }

    /// Retains a message unless its topic has one. A dry run only adds its memory to `planned_bytes`.
    pub(crate) fn import_retained(
        &mut self,
        tenant: &Tenant,
        message: &Arc<ApplicationMessage>,
        planned_bytes: Option<&mut usize>,
    ) -> RetainedImport {
        if self.retained_message(tenant, &message.topic).is_some() {
            return RetainedImport::Kept;
        }
        let bytes = match self.check_import(tenant, message, planned_bytes.as_deref().copied().unwrap_or(0)) {
            Ok(bytes) => bytes,
            Err(reason) => return RetainedImport::Refused(reason),
        };
        if let Some(planned_bytes) = planned_bytes {
            *planned_bytes += bytes;
        } else {
            self.tenants.entry(tenant.clone()).or_default().retained.put(message, RetainedOrigin::default(), 0);
            self.writes.mark_retained(tenant, message.topic.clone());
        }
        RetainedImport::Added
    }

    /// Returns the memory that the message needs.
    fn check_import(&self, tenant: &Tenant, message: &ApplicationMessage, planned: usize) -> Result<usize, String> {
        check_ordinary_topic(&message.topic)?;
        if !self.auth.has_tenant(tenant) {
            return Err("the tenant was removed".to_owned());
        }
        if message.payload.len() > self.config.payload_bytes {
            return Err(self.oversized_text());
        }
        let growth = RetainedGrowth::of(None, message).ok_or("the payload is empty")?;
        let own_bytes = self.tenants.get(tenant).map_or(0, |tenant| tenant.retained.bytes());
        let tenant_bytes = self.tenants.values().map(|tenant| tenant.retained.bytes());
        if own_bytes + planned + growth.bytes() > self.config.retained_bytes
            || !growth.fits_gateway(own_bytes, tenant_bytes, &self.config)
        {
            return Err("the retained messages have reached their limit; raise mqtt.retained_bytes".to_owned());
        }
        Ok(growth.bytes())
    }
}
