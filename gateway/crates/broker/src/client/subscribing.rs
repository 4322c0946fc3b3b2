//! Adds, stores and restores the subscriptions of a client.

use tidegate_engine::writer::WriteError;
use tidegate_server::mqtt::codec::{Reason, ReasonCode, RetainHandling, SubscribeRequest};
use tidegate_server::mqtt::session::SubscribeError;

use super::{BrokerSession, write_failure};
use crate::topics::subscriptions::FilterKind;

impl BrokerSession {
    /// Restores the QoS 2 packet ids and the subscriptions to reserved topics.
    pub(super) async fn resume(&mut self) {
        let (mut requests, mut is_dispensable) = (Vec::new(), false);
        if let Some(session) = self.broker.state.lock().sessions.get(&self.id) {
            is_dispensable = session.is_dispensable();
            self.start.awaiting_pubrel.extend(&session.awaiting_pubrel);
            for (filter, &options) in &session.subscriptions {
                if matches!(FilterKind::parse(filter), Ok(FilterKind::Reserved)) {
                    let (filter, retain_handling) = (filter.to_string(), RetainHandling::Never);
                    requests.push(SubscribeRequest { filter, options, retain_handling });
                }
            }
        }
        for request in requests {
            self.uses_reserved = true;
            if let Err(SubscribeError::Topic(reason) | SubscribeError::Connection(reason)) =
                self.reserved.subscribe(&request).await
            {
                tracing::warn!(topic = request.filter, %reason, "cannot restore a subscription of an MQTT session");
                // A client that finds no session subscribes again, and so learns of the problem.
                self.start.is_resumed &= !is_dispensable;
            }
        }
    }

    /// Returns the granted QoS.
    pub(super) async fn add_subscription(&mut self, request: &SubscribeRequest) -> Result<u8, SubscribeError> {
        let SubscribeRequest { filter, mut options, retain_handling } = request.clone();
        let invalid = |error| Reason::new(ReasonCode::TopicFilterInvalid, format!("the filter is invalid: {error}"));
        let kind = FilterKind::parse(&filter).map_err(invalid)?;
        match kind {
            FilterKind::Reserved => {
                self.uses_reserved = true;
                options.qos = self.reserved.subscribe(request).await?;
            }
            // A bridge would send its own messages back and forth, and must pass the retain flag on.
            FilterKind::Ordinary { group: None, .. } if self.is_bridge => {
                (options.no_local, options.retain_as_published) = (true, true);
            }
            FilterKind::Ordinary { .. } => {}
        }
        let now_ms = self.broker.now_ms();
        let subscribed = self.broker.state.lock().subscribe(self.id, (&filter, kind), options, retain_handling, now_ms);
        if subscribed.is_err() {
            self.reserved.unsubscribe(&filter);
        }
        let previous = subscribed?;
        if previous != Some(options) {
            self.unconfirmed.push((filter, previous));
        }
        Ok(options.qos)
    }

    /// Makes the changes of a SUBSCRIBE final, before its SUBACK.
    pub(super) async fn confirm_subscriptions(&mut self) -> Result<(), Reason> {
        let stored = if self.is_persistent { self.flush().await } else { Ok(()) };
        // A consumer of a reserved topic is stored on its own, and must be able to empty a full store.
        if let Err(error) = stored
            && self.has_ordinary_subscriptions()
            && !self.may_subscribe_in_memory(&error)
        {
            // This closes the connection, which reverts the subscriptions.
            return Err(write_failure(&error));
        }
        self.unconfirmed = Vec::new();
        Ok(())
    }

    /// Undoes the changes of a SUBSCRIBE that gets no SUBACK.
    pub(super) fn revert_unconfirmed(&mut self) {
        while let Some((filter, previous)) = self.unconfirmed.pop() {
            self.broker.state.lock().revert_subscription(self.id, &filter, previous, self.broker.now_ms());
        }
    }

    pub(super) fn has_ordinary_subscriptions(&self) -> bool {
        let state = self.broker.state.lock();
        state.sessions.get(&self.id).is_some_and(|session| session.has_ordinary_subscriptions())
    }

    /// A device that reconnects while the store fails must still get its commands, and the write is retried. A crash
    /// then loses no subscription unnoticed: either they are unchanged, or the client finds no session.
    fn may_subscribe_in_memory(&self, error: &WriteError) -> bool {
        let is_new = || self.broker.state.lock().sessions.get(&self.id).is_some_and(|session| !session.has_row);
        matches!(error, WriteError::StoreFull | WriteError::Unwritable | WriteError::Locked)
            && (self.unconfirmed.is_empty() || is_new())
    }
}
