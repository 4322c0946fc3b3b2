//! Serves the reserved topics for an MQTT-only user or a bridge, by refusing them.
//!
//! Having no roles is not enough. Objects are owned by name, so an imported user could otherwise act on the devices of
//! an earlier user with its name.

use std::future::{pending, ready};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_base::telemetry::{RefusalReason, RefusedPublication};
use tidegate_server::mqtt::codec::{IncomingPublication, Reason, ReasonCode, SubscribeRequest};
use tidegate_server::mqtt::session::{DeliveryTag, SendQuota, Session, SessionEvent, SubscribeError};

const EXPLANATION: &str = "the topic is reserved for another API, which an MQTT-only user or a bridge cannot use";

/// Takes the place of a device session for a client that may not use the reserved topics.
pub struct RefusingSession {
    tenant: Tenant,
    client_id: String,
    /// The connection limits their number.
    refusals: Vec<SessionEvent>,
}

impl RefusingSession {
    /// The arguments identify the client in the statistics of refused publications.
    pub fn new(tenant: Tenant, client_id: String) -> Self {
        Self { tenant, client_id, refusals: Vec::new() }
    }
}

impl Session for RefusingSession {
    fn max_payload_bytes(&self) -> usize {
        0
    }

    fn publish(&mut self, publication: IncomingPublication) -> Result<(), Reason> {
        let refused = RefusedPublication {
            reason: RefusalReason::Forbidden,
            tenant: Some(&self.tenant),
            client: &self.client_id,
            topic: &publication.topic,
            payload: publication.payload.as_deref().unwrap_or_default(),
            explanation: EXPLANATION,
        };
        refused.record(1);
        self.refusals.push(SessionEvent::Refused(Reason::new(ReasonCode::NotAuthorized, EXPLANATION)));
        Ok(())
    }

    fn subscribe<'a>(&'a mut self, _request: &'a SubscribeRequest) -> BoxFuture<'a, Result<u8, SubscribeError>> {
        ready(Err(SubscribeError::Topic(Reason::new(ReasonCode::NotAuthorized, EXPLANATION)))).boxed()
    }

    fn unsubscribe(&mut self, _filter: &str) -> bool {
        false
    }

    fn acknowledge(&mut self, _tags: Vec<DeliveryTag>) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    fn ready(&mut self, _send_quota: SendQuota) -> BoxFuture<'_, ()> {
        if self.refusals.is_empty() { pending().boxed() } else { ready(()).boxed() }
    }

    fn take_events(&mut self, _send_quota: SendQuota) -> BoxFuture<'_, Vec<SessionEvent>> {
        ready(std::mem::take(&mut self.refusals)).boxed()
    }
}
