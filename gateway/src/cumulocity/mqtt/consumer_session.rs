//! Sessions of MQTT clients. A client with a consumer token reads that token's topic, and a user reads the topics that
//! its role allows. Device traffic is passed on to [`DeviceSession`].

use std::borrow::Cow;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, pending, select_all};

use super::device_identity::DeviceIdentity;
use super::device_session::DeviceSession;
use super::limits::MAX_PAYLOAD_BYTES;
use super::rest_client::{LOGIN_REVOKED, RestClient};
use super::temporary_consumer::{is_name_char, is_temporary, temporary_name};
use super::topic_consumer::{NOTIFICATION_TOPIC_PREFIX, TopicConsumer};
use super::topic_names::topic_hint;
use crate::access::{ConsumerClaims, Principal, Role};
use crate::base::message::Tenant;
use crate::base::telemetry::{RefusalReason, RefusedPublication};
use crate::cumulocity::App;
use crate::cumulocity::notifications::consumer_login::attach_request;
use crate::cumulocity::notifications::subscription::check_name;
use crate::engine::backlog::{AttachRequest, TopicKey};
use crate::engine::consumer::ConsumerKind;
use crate::mqtt::refusal::{ConnectRefusal, RefusalCode};
use crate::mqtt::session::{DeliveryTag, IncomingPublication, MqttLogin, Session, SessionEvent, SubscribeError};

const MAX_TOPICS_PER_CLIENT: usize = 100;
const MAX_CONSUMER_NAME_CHARS: usize = 255;

pub(super) struct ClientSession {
    app: Arc<App>,
    client_id: Box<str>,
    clean_session: bool,
    role: ClientRole,
    consumers: Vec<TopicConsumer>,
    /// The number of the most recently attached consumer.
    last_consumer_number: u32,
    /// Set when the connection must be closed.
    close_reason: Option<Cow<'static, str>>,
}

enum ClientRole {
    /// A client with a token, which names the topic and the consumer.
    Consumer(ConsumerClaims),
    /// A user, which is also a device if it has set a client id.
    User(RestClient, Option<Box<DeviceSession>>),
}

impl ClientSession {
    /// An exclusive consumer is attached at once, so that a second client is refused at CONNECT. A shared consumer is
    /// attached at SUBSCRIBE, because its share of messages would be stuck if the client never subscribed.
    pub(super) async fn for_token(
        app: Arc<App>,
        login: &MqttLogin,
        claims: ConsumerClaims,
    ) -> Result<Self, ConnectRefusal> {
        let request = attach_request(&app, &claims, login.client_id.as_str().into())
            .map_err(|reason| ConnectRefusal::new(RefusalCode::Credentials, reason))?;
        let mut session = Self::new(app, login, ClientRole::Consumer(claims));
        if request.kind == ConsumerKind::Exclusive {
            let refuse = |reason| ConnectRefusal::new(RefusalCode::NotAuthorized, reason);
            session.attach(request).await.map_err(refuse)?;
        }
        Ok(session)
    }

    pub(super) fn for_user(app: Arc<App>, login: &MqttLogin, tenant: Tenant, rest_client: RestClient) -> Self {
        let identity = || DeviceIdentity::new(app.clone(), tenant, rest_client.clone(), &login.client_id);
        let device = login.has_client_id.then(|| Box::new(DeviceSession::new_operations(app.clone(), identity())));
        Self::new(app, login, ClientRole::User(rest_client, device))
    }

    fn new(app: Arc<App>, login: &MqttLogin, role: ClientRole) -> Self {
        let (client_id, clean_session) = (login.client_id.as_str().into(), login.clean_session);
        Self { app, client_id, clean_session, role, consumers: Vec::new(), last_consumer_number: 0, close_reason: None }
    }

    /// Returns the name of a user's consumer. A client id of letters and digits, like the consumer names in tokens, is
    /// durable regardless of the clean-session flag. Other ids follow the flag, because libraries generate a new one
    /// for each run, and abandoned durable consumers would fill the topic.
    fn consumer_name(&self) -> Result<Box<str>, Cow<'static, str>> {
        let id = &self.client_id;
        if self.clean_session && check_name("subscriber", id).is_err() {
            Ok(temporary_name(id))
        } else if id.len() <= MAX_CONSUMER_NAME_CHARS && id.chars().all(is_name_char) {
            Ok(id.clone())
        } else {
            Err(format!(
                "without a clean session the client id names the consumer, so it can have at most \
                 {MAX_CONSUMER_NAME_CHARS} letters, digits and - _ . : @"
            )
            .into())
        }
    }

    /// Deletes the durable consumer named after the client id on this topic, as a clean session requires. A consumer
    /// that is in use is kept.
    async fn discard_durable_consumer(&mut self, topic: &Arc<TopicKey>) -> Result<(), Cow<'static, str>> {
        let consumers = self.app.topics.topic_statistics(topic).map(|topic| topic.consumers).unwrap_or_default();
        if consumers.iter().any(|consumer| consumer.name == self.client_id && consumer.clients == 0) {
            self.app.writer.unsubscribe(topic.clone(), &self.client_id).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    async fn attach(&mut self, request: AttachRequest) -> Result<&mut TopicConsumer, Cow<'static, str>> {
        self.last_consumer_number += 1;
        let consumer = TopicConsumer::attach(&self.app, request, self.last_consumer_number)
            .await
            .map_err(|error| error.to_string())?;
        self.consumers.push(consumer);
        Ok(self.consumers.last_mut().expect("invariant: just pushed"))
    }

    /// Returns the request to attach to a topic, if the client is allowed to consume it.
    fn consumer_request(&self, name: &str) -> Result<AttachRequest, Cow<'static, str>> {
        match &self.role {
            ClientRole::Consumer(claims) if claims.subscription == name => {
                attach_request(&self.app, claims, self.client_id.clone()).map_err(Into::into)
            }
            ClientRole::Consumer(claims) => {
                Err(format!("the token is only valid for {NOTIFICATION_TOPIC_PREFIX}{}", claims.subscription).into())
            }
            ClientRole::User(rest_client, _) => {
                let principal = authorize_consumer(rest_client)?;
                check_name("subscription", name).map_err(|error| error.to_string())?;
                let topic = |non_persistent| {
                    Arc::new(TopicKey { tenant: principal.tenant.clone(), name: name.into(), non_persistent })
                };
                // A persistent and a non-persistent topic can share this name, and only a token can choose between
                // them.
                let routes = &self.app.routes;
                let non_persistent = routes.has_route_to(&topic(true)) && !routes.has_route_to(&topic(false));
                let (consumer, member_name) = (self.consumer_name()?, self.client_id.clone());
                Ok(AttachRequest {
                    topic: topic(non_persistent),
                    consumer,
                    kind: ConsumerKind::Exclusive,
                    member: member_name,
                })
            }
        }
    }
}

/// Returns the user, if it currently has the role to consume.
fn authorize_consumer(rest_client: &RestClient) -> Result<Principal, Cow<'static, str>> {
    let principal = rest_client.login.principal().ok_or(LOGIN_REVOKED)?;
    principal.require(Role::Notification2Admin).map_err(|error| error.to_string())?;
    Ok(principal)
}

impl Session for ClientSession {
    fn max_payload_bytes(&self) -> usize {
        match &self.role {
            // Consumers cannot publish, so their payloads are discarded.
            ClientRole::Consumer(_) => 0,
            ClientRole::User(..) => MAX_PAYLOAD_BYTES,
        }
    }

    fn publish(&mut self, publication: IncomingPublication) -> Result<(), Cow<'static, str>> {
        let (tenant, explanation) = match &mut self.role {
            ClientRole::User(_, Some(device)) => {
                device.publish(publication);
                return Ok(());
            }
            ClientRole::User(rest_client, None) => (
                rest_client.tenant.as_ref(),
                "the client id names the device, so set one, as with mosquitto_pub -i d:pump1",
            ),
            ClientRole::Consumer(claims) => (Some(&claims.tenant), "consumers cannot publish messages"),
        };
        // The connection ends, but a client that publishes with QoS 0 does not notice that.
        let (client, topic) = (&*self.client_id, &*publication.topic);
        let payload = publication.payload.as_deref().unwrap_or_default();
        RefusedPublication { reason: RefusalReason::Forbidden, tenant, client, topic, payload, explanation }.record(1);
        Err(explanation.into())
    }

    fn supports_will(&self) -> bool {
        matches!(self.role, ClientRole::User(_, Some(_)))
    }

    fn subscribe<'a>(&'a mut self, filter: &'a str, needs_ack: bool) -> BoxFuture<'a, Result<bool, SubscribeError>> {
        async move {
            if let ClientRole::User(_, Some(device)) = &mut self.role
                && device.subscribe(filter, needs_ack).await
            {
                return Ok(needs_ack);
            }
            let Some(name) = filter.strip_prefix(NOTIFICATION_TOPIC_PREFIX) else {
                let device_topics = "s/ds, s/e, error or another topic for devices";
                return Err(format!(
                    "the topic must be {NOTIFICATION_TOPIC_PREFIX}SUBSCRIPTION, {device_topics}, without wildcards.{}",
                    topic_hint(filter)
                )
                .into());
            };
            let index = self.consumers.iter().position(|consumer| &*consumer.topic == filter);
            let consumer = match index {
                Some(index) => &mut self.consumers[index],
                None if self.consumers.len() >= MAX_TOPICS_PER_CLIENT => {
                    return Err(format!("a client can have at most {MAX_TOPICS_PER_CLIENT} topics").into());
                }
                None => {
                    let request = self.consumer_request(name)?;
                    if is_temporary(&request.consumer) {
                        self.discard_durable_consumer(&request.topic).await?;
                    }
                    self.attach(request).await?
                }
            };
            (consumer.subscribed, consumer.needs_ack) = (true, needs_ack);
            Ok(needs_ack)
        }
        .boxed()
    }

    fn unsubscribe(&mut self, filter: &str) {
        // A durable consumer is kept. Unacknowledged messages are redelivered when the client resubscribes.
        self.consumers.retain(|consumer| &*consumer.topic != filter);
        if let ClientRole::User(_, Some(device)) = &mut self.role {
            device.unsubscribe(filter);
        }
    }

    fn acknowledge(&mut self, delivery_tags: Vec<DeliveryTag>) -> BoxFuture<'_, ()> {
        async move {
            for consumer in &mut self.consumers {
                let ids = delivery_tags.iter().filter(|(number, _)| *number == consumer.number).map(|(_, id)| *id);
                let ids: Vec<u64> = ids.collect();
                if !ids.is_empty() {
                    consumer.acknowledge(&self.app, ids).await;
                }
            }
        }
        .boxed()
    }

    fn ready(&mut self) -> BoxFuture<'_, ()> {
        if self.close_reason.is_some() {
            return async {}.boxed();
        }
        let consumers = self.consumers.iter_mut().map(|consumer| consumer.ready().boxed());
        // Poll the device first, so that a busy consumer cannot starve its publications.
        let mut sources: Vec<_> = match &mut self.role {
            ClientRole::User(rest_client, device) => {
                let device = device.iter_mut().map(|device| device.ready().boxed());
                device.chain([rest_client.aborted().boxed()]).chain(consumers).collect()
            }
            ClientRole::Consumer(_) => consumers.collect(),
        };
        match sources.len() {
            0 => pending().boxed(),
            1 => sources.remove(0),
            _ => select_all(sources).map(drop).boxed(),
        }
    }

    fn take_events(&mut self) -> BoxFuture<'_, Vec<SessionEvent>> {
        async move {
            if let ClientRole::User(rest_client, _) = &self.role {
                let missing_role_error = || self.consumers.first().and_then(|_| authorize_consumer(rest_client).err());
                if let Some(reason) = rest_client.abort_reason().or_else(missing_role_error) {
                    return vec![SessionEvent::End(reason)];
                }
            }
            let mut events = Vec::new();
            if let Some(unsubscribed) = self.consumers.extract_if(.., |consumer| consumer.is_unsubscribed()).last() {
                // The client reconnects and starts with new messages.
                self.close_reason = Some(format!("{} was unsubscribed", unsubscribed.topic).into());
            }
            for consumer in &mut self.consumers {
                match consumer.take_messages().await {
                    Ok(messages) => events.extend(messages.into_iter().map(SessionEvent::Message)),
                    Err(error) => {
                        tracing::error!(%error, cause = ?error, "failed to read the backlog");
                        self.close_reason = Some("the backlog cannot be read".into());
                    }
                }
            }
            if let ClientRole::User(_, Some(device)) = &mut self.role {
                events.extend(device.take_events().await);
            }
            events.extend(self.close_reason.take().map(SessionEvent::End));
            events
        }
        .boxed()
    }
}
