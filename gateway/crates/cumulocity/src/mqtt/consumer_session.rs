//! Sessions of MQTT clients. A client with a consumer token reads that token's topic, and a user reads the topics that
//! its role allows. Device traffic is passed on to [`DeviceSession`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, pending, select_all};
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::telemetry::{RefusalReason, RefusedPublication};
use tidegate_broker::is_reserved;
use tidegate_core::App;
use tidegate_core::subscriptions::subscription::{check_extended_name, check_name};
use tidegate_engine::backlog::{AttachRequest, TopicKey};
use tidegate_engine::consumer::ConsumerKind;
use tidegate_engine::losses::LossReason;
use tidegate_engine::metrics::MESSAGES_DROPPED;
use tidegate_server::access::{ConsumerClaims, Principal, Role};
use tidegate_server::mqtt::codec::{
    IncomingPublication, ProtocolVersion, Reason, ReasonCode, SubscribeRequest, SubscriptionOptions,
};
use tidegate_server::mqtt::session::{
    DeliveryTag, Disconnection, MqttLogin, SendQuota, Session, SessionEvent, SubscribeError, login_revoked,
};
use tokio_util::sync::CancellationToken;

use super::consumer_filter::{ConsumerFilter, NOTIFICATION_TOPIC_PREFIX};
use super::device_identity::DeviceIdentity;
use super::device_session::DeviceSession;
use super::json_readers::{DASHBOARD_TOPIC_SUFFIX, JsonReaders};
use super::limits::MAX_PAYLOAD_BYTES;
use super::rest_client::RestClient;
use super::session_losses::SessionLosses;
use super::temporary_consumer::{is_name_char, is_temporary, temporary_name};
use super::topic_consumer::TopicConsumer;
use super::topic_names::topic_hint;
use crate::notifications::consumer_login::attach_request;

const MAX_TOPICS_PER_CLIENT: usize = 100;
const MAX_CONSUMER_NAME_CHARS: usize = 255;

pub(super) struct ClientSession {
    app: Arc<App>,
    client_id: Box<str>,
    /// Whether the client wants nothing to outlast its connection.
    is_clean_session: bool,
    role: ClientRole,
    /// Cancelled when the user of the client's token is removed.
    token_revoked: Option<CancellationToken>,
    consumers: Vec<TopicConsumer>,
    /// `None` unless the client has subscribed to a dashboard topic.
    json_readers: Option<JsonReaders>,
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
    pub(super) async fn for_token(app: Arc<App>, login: &MqttLogin, claims: ConsumerClaims) -> Result<Self, Reason> {
        let request = attach_request(&app, &claims, login.client_id.as_str().into())
            .map_err(|reason| Reason::new(ReasonCode::BadUserNameOrPassword, reason))?;
        let mut session = Self::new(app, login, ClientRole::Consumer(claims));
        if request.kind == ConsumerKind::Exclusive {
            // MQTT 3 clients get "not authorized" for every cause.
            let refuse = |reason: Reason| match (login.version, reason.code) {
                (ProtocolVersion::V5, ReasonCode::QuotaExceeded) => reason,
                _ => Reason { code: ReasonCode::NotAuthorized, ..reason },
            };
            session.attach(request).await.map_err(refuse)?;
        }
        Ok(session)
    }

    pub(super) fn for_user(app: Arc<App>, login: &MqttLogin, tenant: Tenant, rest_client: RestClient) -> Self {
        let identity = || DeviceIdentity::new(app.clone(), tenant, rest_client.clone(), &login.client_id);
        let device = login.has_client_id.then(|| Box::new(DeviceSession::new(app.clone(), identity())));
        Self::new(app, login, ClientRole::User(rest_client, device))
    }

    fn new(app: Arc<App>, login: &MqttLogin, role: ClientRole) -> Self {
        let client_id = login.client_id.as_str().into();
        let is_clean_session = login.session_expiry_seconds == 0 || !login.has_client_id;
        let token_revoked = match &role {
            ClientRole::Consumer(claims) => Some(claims.revocation(&app.auth)),
            ClientRole::User(..) => None,
        };
        Self { app, client_id, token_revoked, is_clean_session, role, consumers: Vec::new(), json_readers: None }
    }

    /// Returns the name of a user's consumer. A client id of letters and digits, like the consumer names in tokens, is
    /// durable regardless of the clean-session flag. Other ids follow the flag, because libraries generate a new one
    /// for each run, and abandoned durable consumers would fill the topic.
    fn consumer_name(&self) -> Result<Box<str>, Reason> {
        let id = &self.client_id;
        if self.is_clean_session && check_name("subscriber", id).is_err() {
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
    async fn discard_durable_consumer(&mut self, topic: &Arc<TopicKey>) -> Result<(), Reason> {
        let consumers = self.app.topics.topic_statistics(topic).map(|topic| topic.consumers).unwrap_or_default();
        if consumers.iter().any(|consumer| consumer.name == self.client_id && consumer.clients == 0) {
            self.app.writer.unsubscribe(topic.clone(), &self.client_id).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    async fn attach(&mut self, request: AttachRequest) -> Result<&mut TopicConsumer, Reason> {
        let consumer = TopicConsumer::attach(&self.app, request).await?;
        self.consumers.push(consumer);
        Ok(self.consumers.last_mut().expect("invariant: just pushed"))
    }

    /// Returns the request to attach to a topic, if the client is allowed to consume it.
    fn consumer_request(&self, filter: &ConsumerFilter<'_>) -> Result<AttachRequest, Reason> {
        let ConsumerFilter { name, group, .. } = *filter;
        match &self.role {
            ClientRole::Consumer(claims) if group.is_some_and(|group| !claims.shared || group != claims.subscriber) => {
                Err(not_authorized("the token decides which consumer is shared; subscribe without $share"))
            }
            ClientRole::Consumer(claims) if claims.subscription == name => {
                attach_request(&self.app, claims, self.client_id.clone()).map_err(not_authorized)
            }
            ClientRole::Consumer(claims) => Err(not_authorized(format!(
                "the token is only valid for {NOTIFICATION_TOPIC_PREFIX}{}",
                claims.subscription
            ))),
            ClientRole::User(rest_client, _) => {
                let topic = self.user_topic(&authorize_consumer(rest_client)?, name)?;
                let (consumer, kind) = match group {
                    Some(group) => {
                        let invalid =
                            |error: InvalidInput| Reason::new(ReasonCode::TopicFilterInvalid, error.to_string());
                        check_extended_name("the group of $share", group).map_err(invalid)?;
                        (group.into(), ConsumerKind::Shared)
                    }
                    None => (self.consumer_name()?, ConsumerKind::Exclusive),
                };
                Ok(AttachRequest { topic, consumer, kind, member: self.client_id.clone(), is_pipelined: true })
            }
        }
    }

    /// Returns the topic that a user reads under this subscription name.
    fn user_topic(&self, principal: &Principal, name: &str) -> Result<Arc<TopicKey>, Reason> {
        check_extended_name("subscription", name)
            .map_err(|error| Reason::new(ReasonCode::TopicFilterInvalid, error.to_string()))?;
        let topic = |non_persistent| TopicKey { tenant: principal.tenant.clone(), name: name.into(), non_persistent };
        // A persistent and a non-persistent topic can share this name, and only a token can choose between them.
        let routes = &self.app.routes;
        Ok(Arc::new(topic(routes.has_route_to(&topic(true)) && !routes.has_route_to(&topic(false)))))
    }

    fn check_topic_limit(&self) -> Result<(), Reason> {
        if self.consumers.len() + self.json_readers.as_ref().map_or(0, JsonReaders::len) < MAX_TOPICS_PER_CLIENT {
            return Ok(());
        }
        let explanation = format!("a client can have at most {MAX_TOPICS_PER_CLIENT} topics");
        Err(Reason::new(ReasonCode::QuotaExceeded, explanation))
    }

    /// Subscribes to the dashboard topic of the subscription `name`.
    async fn subscribe_to_json(&mut self, name: &str, subscription: &SubscribeRequest) -> Result<(), Reason> {
        let ClientRole::User(rest_client, _) = &self.role else {
            return Err(not_authorized("a consumer token cannot read dashboard topics; log in as a user"));
        };
        let user = authorize_json_reader(rest_client)?;
        let topic = self.user_topic(&user, name)?;
        let (filter, id) = (&subscription.filter, subscription.options.identifier);
        if self.json_readers.as_mut().is_some_and(|readers| readers.resubscribe(filter, id)) {
            return Ok(());
        }
        self.check_topic_limit()?;
        let (consumer, member) = (temporary_name(&self.client_id), self.client_id.clone());
        let request = AttachRequest { topic, consumer, kind: ConsumerKind::Exclusive, member, is_pipelined: true };
        let new_readers = || JsonReaders::new(&self.app, SessionLosses::new(&self.app, &user, &self.client_id));
        let readers = self.json_readers.get_or_insert_with(new_readers);
        let subscribed = readers.subscribe(&self.app, filter, id, request).await;
        self.json_readers.take_if(|readers| readers.len() == 0);
        subscribed
    }

    /// Counts a message of a temporary consumer or a dashboard topic. Only a user has those.
    fn record_oversized_loss(&self) {
        MESSAGES_DROPPED.of("too_large").increment(1);
        let ClientRole::User(rest_client, _) = &self.role else { return };
        let Some(user) = rest_client.login.principal() else { return };
        SessionLosses::new(&self.app, &user, &self.client_id).record(LossReason::TooLarge, 1);
    }

    /// Checks that a user still exists, and still has the roles for its subscriptions.
    fn check_access(&self) -> Result<(), Reason> {
        if self.token_revoked.as_ref().is_some_and(CancellationToken::is_cancelled) {
            return Err(login_revoked());
        }
        let ClientRole::User(rest_client, _) = &self.role else { return Ok(()) };
        rest_client.abort_reason().map_or(Ok(()), Err)?;
        if !self.consumers.is_empty() {
            authorize_consumer(rest_client)?;
        } else if self.json_readers.is_some() {
            authorize_json_reader(rest_client)?;
        }
        Ok(())
    }
}

/// Returns the user, if it currently has the role to consume.
fn authorize_consumer(rest_client: &RestClient) -> Result<Principal, Reason> {
    let principal = rest_client.login.principal().ok_or_else(login_revoked)?;
    match principal.require(Role::Notification2Admin) {
        Ok(()) => Ok(principal),
        Err(error) if principal.allows(Role::TidegateNotificationRead) => Err(not_authorized(format_args!(
            "{error} This user can subscribe to {NOTIFICATION_TOPIC_PREFIX}SUBSCRIPTION{DASHBOARD_TOPIC_SUFFIX}."
        ))),
        Err(error) => Err(not_authorized(error)),
    }
}

/// Returns the user, if it currently has a role to read dashboard topics.
fn authorize_json_reader(rest_client: &RestClient) -> Result<Principal, Reason> {
    let principal = rest_client.login.principal().ok_or_else(login_revoked)?;
    if !principal.allows(Role::Notification2Admin) {
        principal.require(Role::TidegateNotificationRead).map_err(not_authorized)?;
    }
    Ok(principal)
}

fn not_authorized(explanation: impl std::fmt::Display) -> Reason {
    Reason::new(ReasonCode::NotAuthorized, explanation.to_string())
}

impl Session for ClientSession {
    fn max_payload_bytes(&self) -> usize {
        match &self.role {
            // Consumers cannot publish, so their payloads are discarded.
            ClientRole::Consumer(_) => 0,
            ClientRole::User(..) => MAX_PAYLOAD_BYTES,
        }
    }

    fn publish(&mut self, mut publication: IncomingPublication) -> Result<(), Reason> {
        let (tenant, explanation) = match &mut self.role {
            ClientRole::User(_, Some(device)) => {
                publication.payload.take_if(|payload| payload.len() > MAX_PAYLOAD_BYTES);
                device.publish(publication);
                return Ok(());
            }
            ClientRole::User(rest_client, None) => (
                rest_client.tenant.as_ref(),
                "this topic is reserved for Cumulocity's devices. The client id names the device, so set one, as with \
                 mosquitto_pub -i d:pump1, or start the topic with another level",
            ),
            ClientRole::Consumer(claims) => (Some(&claims.tenant), "consumers cannot publish messages"),
        };
        // The connection ends, but a client that publishes with QoS 0 does not notice that.
        let (client, topic) = (&*self.client_id, &*publication.topic);
        let payload = publication.payload.as_deref().unwrap_or_default();
        RefusedPublication { reason: RefusalReason::Forbidden, tenant, client, topic, payload, explanation }.record(1);
        Err(not_authorized(explanation))
    }

    fn expedite(&mut self) {
        if let ClientRole::User(_, Some(device)) = &mut self.role {
            device.expedite();
        }
    }

    fn close(&mut self, disconnection: Disconnection) -> Option<IncomingPublication> {
        let is_device = matches!(self.role, ClientRole::User(_, Some(_)));
        let will = disconnection.will.filter(|_| is_device && !disconnection.is_stopping)?;
        Some(IncomingPublication { packet_id: None, qos: 0, retained: false, ..will.publication })
    }

    fn write_timeout(&self) -> Option<Duration> {
        self.json_readers.as_ref().map(|_| Duration::from_secs(self.app.config.consumer.idle_seconds))
    }

    fn on_write_timeout(&mut self) {
        self.json_readers.iter().for_each(JsonReaders::on_write_timeout);
    }

    fn on_message_too_large(&mut self, topic: &str, tag: DeliveryTag) {
        let consumer = self.consumers.iter_mut().find(|consumer| consumer.has_sent(tag));
        let is_lost = match consumer {
            Some(consumer) => consumer.on_too_large(tag),
            // A discarded operation is not lost, because it stays pending.
            None => topic.starts_with(NOTIFICATION_TOPIC_PREFIX),
        };
        if is_lost {
            self.record_oversized_loss();
        }
    }

    fn subscribe<'a>(&'a mut self, request: &'a SubscribeRequest) -> BoxFuture<'a, Result<u8, SubscribeError>> {
        async move {
            let filter = request.filter.as_str();
            let options = SubscriptionOptions { qos: request.options.qos.min(1), ..request.options };
            if let ClientRole::User(_, Some(device)) = &mut self.role
                && device.subscribe(filter, options).await
            {
                return Ok(options.qos);
            }
            let Some(parts) = ConsumerFilter::parse(filter) else {
                let device_topics = "s/ds, s/e, error or another topic for devices";
                let explanation = format!(
                    "the topic must be {NOTIFICATION_TOPIC_PREFIX}SUBSCRIPTION, {device_topics}, without wildcards.{}",
                    topic_hint(filter, is_reserved(filter))
                );
                return Err(Reason::new(ReasonCode::TopicFilterInvalid, explanation).into());
            };
            if let Some(name) = parts.name.strip_suffix(DASHBOARD_TOPIC_SUFFIX) {
                if parts.group.is_some() {
                    let explanation = format!("a dashboard topic cannot be shared; use {name}/message or {name}/body");
                    return Err(Reason::new(ReasonCode::TopicFilterInvalid, explanation).into());
                }
                self.subscribe_to_json(name, request).await?;
                // Nothing is redelivered to a JSON reader, so acknowledgements would have no effect.
                return Ok(0);
            }
            let index = self.consumers.iter().position(|consumer| consumer.is_for(&parts));
            let consumer = match index {
                Some(index) => &mut self.consumers[index],
                None => {
                    self.check_topic_limit()?;
                    let request = self.consumer_request(&parts)?;
                    if is_temporary(&request.consumer) {
                        self.discard_durable_consumer(&request.topic).await?;
                    }
                    self.attach(request).await?
                }
            };
            consumer.subscribe(filter, &parts, options);
            Ok(options.qos)
        }
        .boxed()
    }

    fn unsubscribe(&mut self, filter: &str) -> bool {
        if self.json_readers.as_mut().is_some_and(|readers| readers.unsubscribe(filter)) {
            self.json_readers.take_if(|readers| readers.len() == 0);
            return true;
        }
        // A durable consumer is kept. Unacknowledged messages are redelivered when the client resubscribes.
        if let Some(index) = self.consumers.iter_mut().position(|consumer| consumer.unsubscribe(filter)) {
            if !self.consumers[index].is_subscribed() {
                self.consumers.remove(index);
            }
            return true;
        }
        match &mut self.role {
            ClientRole::User(_, Some(device)) => device.unsubscribe(filter),
            _ => false,
        }
    }

    fn acknowledge(&mut self, delivery_tags: Vec<DeliveryTag>) -> BoxFuture<'_, ()> {
        async move {
            for consumer in &mut self.consumers {
                consumer.acknowledge(&self.app, &delivery_tags).await;
            }
        }
        .boxed()
    }

    fn refuse(&mut self, delivery_tags: Vec<DeliveryTag>) -> BoxFuture<'_, ()> {
        async move {
            for consumer in &mut self.consumers {
                consumer.refuse(&self.app, &delivery_tags).await;
            }
        }
        .boxed()
    }

    fn ended(&mut self) -> BoxFuture<'_, Reason> {
        let hung: Vec<_> = self.consumers.iter_mut().map(|consumer| consumer.hung().boxed()).collect();
        if hung.is_empty() { pending().boxed() } else { select_all(hung).map(|(reason, ..)| reason).boxed() }
    }

    fn ready(&mut self, SendQuota { messages: send_quota, .. }: SendQuota) -> BoxFuture<'_, ()> {
        let consumers = self.consumers.iter_mut().map(|consumer| consumer.ready(send_quota).boxed());
        // Poll the device first, so that a busy consumer cannot starve its publications.
        let mut sources: Vec<_> = match &mut self.role {
            ClientRole::User(rest_client, device) => {
                let device = device.iter_mut().map(|device| device.ready(send_quota).boxed());
                let json_readers = self.json_readers.iter().map(|readers| readers.ready().boxed());
                device.chain([rest_client.aborted().boxed()]).chain(consumers).chain(json_readers).collect()
            }
            ClientRole::Consumer(_) => {
                consumers.chain(self.token_revoked.iter().map(|revoked| revoked.cancelled().boxed())).collect()
            }
        };
        match sources.len() {
            0 => pending().boxed(),
            1 => sources.remove(0),
            _ => select_all(sources).map(drop).boxed(),
        }
    }

    fn take_events(&mut self, SendQuota { messages: send_quota, .. }: SendQuota) -> BoxFuture<'_, Vec<SessionEvent>> {
        async move {
            if let Err(reason) = self.check_access() {
                return vec![SessionEvent::End(reason)];
            }
            let mut events = Vec::new();
            // After its consumer was unsubscribed, the client reconnects and starts with new messages.
            let unsubscribed = self.consumers.extract_if(.., |consumer| consumer.is_unsubscribed()).last();
            let mut close_reason = unsubscribed.map(|consumer| consumer.unsubscribed_reason());
            for consumer in &mut self.consumers {
                // Boxed, so that clients without consumers do not allocate this large future.
                match Box::pin(consumer.take_messages(&self.app, send_quota)).await {
                    Ok(messages) => events.extend(messages.into_iter().map(SessionEvent::Message)),
                    Err(reason) => close_reason = Some(reason),
                }
            }
            if let Some(readers) = &self.json_readers {
                close_reason = readers.take_messages(&mut events).or(close_reason);
            }
            if let ClientRole::User(_, Some(device)) = &mut self.role {
                events.extend(device.take_events(send_quota).await);
            }
            events.extend(close_reason.map(SessionEvent::End));
            events
        }
        .boxed()
    }
}
