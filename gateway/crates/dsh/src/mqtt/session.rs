//! The MQTT session of a Messaging API client: authorizes its publications and subscriptions.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidegate_server::mqtt::codec::{IncomingPublication, Reason, SubscribeRequest};
use tidegate_server::mqtt::session::{DeliveryTag, DrainContext, SendQuota, Session, SessionEvent, SubscribeError};
use tidegate_server::mqtt::topics::check_filter;

use super::deliveries::ClientSubscriptions;
use super::publish_queue::{PublishQueue, RoutedPublication};
use crate::DshState;
use crate::access::permissions::split_topic;
use crate::access::tokens::MqttClaims;
use crate::limits::MAX_PAYLOAD_BYTES;
use crate::live::check_key;
use crate::log::Qos;
use crate::settings::DshConfig;
use crate::streams::NewPublication;

pub(super) struct DshSession {
    app: Arc<DshState>,
    claims: Arc<MqttClaims>,
    publications: PublishQueue,
    deliveries: ClientSubscriptions,
}

impl DshSession {
    pub(super) fn new(app: Arc<DshState>, claims: MqttClaims) -> Self {
        let claims = Arc::new(claims);
        let publications = PublishQueue::new(app.clone(), claims.clone());
        let deliveries = ClientSubscriptions::new(app.streams.clone());
        Self { app, claims, publications, deliveries }
    }

    /// A connection stays open after its token expires, but not after its API client is deleted.
    fn check_client(&self) -> Result<(), Reason> {
        let client = self.app.access.clients.get_with_generation(&self.claims.tenant, self.claims.generation);
        client.map(drop).ok_or("the API client was deleted".into())
    }

    fn validate_publication(&self, publication: IncomingPublication) -> Result<RoutedPublication, Reason> {
        let IncomingPublication { mut topic, payload, qos, retained, .. } = publication;
        if qos > 1 {
            return Err("the client published with QoS 2, which the Messaging API does not support".into());
        }
        if !self.claims.permissions.may_publish(&topic) {
            return Err(format!("the token does not allow publishing to {topic:?}").into());
        }
        let Some(payload) = payload else {
            return Err(format!("the client published a message of more than {MAX_PAYLOAD_BYTES} bytes").into());
        };
        let target = split_topic(&topic).and_then(|(stream, key)| Some((self.app.streams.get(stream)?, key)));
        let Some((stream, key)) = target else { return Err(format!("there is no stream for {topic:?}").into()) };
        check_key(key).map_err(|error| format!("the client published to an invalid topic: {error}"))?;
        // A retained message without a payload clears the latest value.
        let payload = Some(payload).filter(|payload| !(retained && payload.is_empty())).map(Into::into);
        let qos = if qos == 0 { Qos::BestEffort } else { Qos::Reliable };
        topic.drain(..topic.len() - key.len());
        Ok((stream, NewPublication { key: topic, payload, retained, qos, ..NewPublication::default() }))
    }
}

impl Session for DshSession {
    fn client_id(&self) -> Option<&str> {
        Some(&self.claims.client_id)
    }

    fn max_payload_bytes(&self) -> usize {
        MAX_PAYLOAD_BYTES
    }

    fn publish(&mut self, publication: IncomingPublication) -> Result<(), Reason> {
        self.check_client()?;
        let routed = self.validate_publication(publication)?;
        self.publications.push(routed);
        Ok(())
    }

    fn is_busy(&self) -> bool {
        self.deliveries.is_backlogged()
    }

    fn is_throttled(&self) -> bool {
        self.publications.is_throttled()
    }

    fn drain(&mut self, DrainContext { lease, stopping, has_unread }: DrainContext) -> BoxFuture<'_, ()> {
        async move {
            // Dropping the old value unsubscribes from everything.
            self.deliveries = ClientSubscriptions::new(self.app.streams.clone());
            self.publications.discard_unacknowledged();
            if has_unread {
                self.publications.report_unread();
            }
            let (mut lease, mut stopping) = (Some(lease), pin!(stopping.cancelled().fuse()));
            poll_fn(|context| {
                if self.check_client().is_err() {
                    return Poll::Ready(());
                }
                if stopping.poll_unpin(context).is_ready() {
                    self.publications.lift_rate_limit();
                }
                let drained = self.publications.poll_drained(context);
                // Release the client id only once no earlier connection is draining, so that a client has at most two
                // queues.
                lease.take_if(|_| self.publications.holds_lock());
                drained
            })
            .await;
            self.publications.discard_throttled();
        }
        .boxed()
    }

    fn write_timeout(&self) -> Option<Duration> {
        Some(Duration::from_secs(self.app.config.section::<DshConfig>().stalled_seconds))
    }

    fn on_write_timeout(&mut self) {
        self.deliveries.count_undelivered();
    }

    fn subscribe<'a>(
        &'a mut self,
        SubscribeRequest { filter, .. }: &'a SubscribeRequest,
    ) -> BoxFuture<'a, Result<u8, SubscribeError>> {
        async move {
            self.check_client().map_err(SubscribeError::Connection)?;
            if !self.claims.permissions.may_subscribe(filter) {
                let reason = format!("the token does not allow subscribing to {filter:?}");
                return Err(SubscribeError::Connection(reason.into()));
            }
            let (stream, relative_filter) = split_topic(filter).ok_or("the filter does not name a stream")?;
            check_filter(relative_filter)?;
            let stream = self.app.streams.get(stream).ok_or("there is no such stream")?;
            self.deliveries.subscribe(stream, relative_filter)?;
            // Always grant QoS 0, regardless of the requested level.
            Ok(0)
        }
        .boxed()
    }

    fn unsubscribe(&mut self, filter: &str) -> bool {
        split_topic(filter)
            .is_some_and(|(stream, relative_filter)| self.deliveries.unsubscribe(stream, relative_filter))
    }

    fn acknowledge(&mut self, _tags: Vec<DeliveryTag>) -> BoxFuture<'_, ()> {
        async {}.boxed()
    }

    fn ready(&mut self, _send_quota: SendQuota) -> BoxFuture<'_, ()> {
        poll_fn(move |context| {
            let published = self.publications.poll_ready(context);
            if published.is_ready() { published } else { self.deliveries.poll_ready(context) }
        })
        .boxed()
    }

    fn take_events(&mut self, _send_quota: SendQuota) -> BoxFuture<'_, Vec<SessionEvent>> {
        async {
            if let Err(reason) = self.check_client() {
                return vec![SessionEvent::End(reason)];
            }
            let (completed, mut end_reason) = self.publications.take_completed();
            let mut events: Vec<_> = std::iter::repeat_with(|| SessionEvent::Published).take(completed).collect();
            match self.deliveries.next_packets().await {
                Ok(packets) => events.extend(packets.into_iter().map(SessionEvent::Packets)),
                Err(error) => end_reason = Some(format!("failed to read missed messages from the log: {error}").into()),
            }
            if self.deliveries.take_stream_deleted() {
                // When the client resubscribes, it finds out which streams still exist.
                end_reason = Some("a subscribed stream was deleted".into());
            }
            events.extend(end_reason.map(|reason| SessionEvent::End(reason.into())));
            events
        }
        .boxed()
    }
}
