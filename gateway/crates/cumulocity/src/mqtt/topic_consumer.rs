//! A Notifications 2.0 consumer that receives over MQTT. It is an ordinary consumer of its topic.
//!
//! A client can subscribe to several formats of one topic. It then gets each message in all of them, and must
//! acknowledge each copy.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_core::App;
use tidegate_engine::backlog::{AttachRequest, HangWatch};
use tidegate_engine::delivery::{ClaimedMessage, Delivery};
use tidegate_engine::failed_deliveries::FailurePolicy;
use tidegate_engine::output::plain_message::PlainMessage;
use tidegate_engine::writer::AttachError;
use tidegate_server::mqtt::codec::{Reason, ReasonCode, SubscriptionOptions, encode_properties};
use tidegate_server::mqtt::session::{DeliveryTag, OutgoingPublication};
use tidegate_store::StoreError;

use super::consumer_filter::{ConsumerFilter, NOTIFICATION_TOPIC_PREFIX, PayloadFormat};
use super::temporary_consumer::{TemporaryConsumer, is_temporary};

/// A topic that a client has subscribed to.
pub(super) struct TopicConsumer {
    /// Identifies the consumer in delivery tags, which add the bit of their format. It is a hash of the consumer's names,
    /// so each connection has the same one.
    key: u64,
    /// At most one for each format. Empty until the client sends SUBSCRIBE, because a token's exclusive consumer is
    /// already attached at CONNECT.
    subscriptions: Vec<FormatSubscription>,
    /// For each message that was sent in several formats, the bits of those that are not acknowledged.
    awaited_formats: FastHashMap<u64, u64>,
    /// The messages that have exceeded the client's maximum packet size, and are still in flight.
    oversized: Vec<u64>,
    /// The last message that was lost for its size. Its copies in other formats can still wait in the connection.
    last_lost: Option<u64>,
    delivery: Delivery,
    hang_watch: HangWatch,
    is_hung: bool,
    /// Whether the topic may have unread messages.
    may_have_messages: bool,
    temporary: Option<TemporaryConsumer>,
}

struct FormatSubscription {
    /// As the client wrote it.
    filter: Box<str>,
    has_group: bool,
    /// The MQTT topic name.
    topic: Arc<str>,
    format: PayloadFormat,
    options: SubscriptionOptions,
}

impl TopicConsumer {
    pub(super) async fn attach(app: &App, request: AttachRequest) -> Result<Self, Reason> {
        let names = (&request.topic.name, &request.consumer);
        let key = BuildHasherDefault::<DefaultHasher>::default().hash_one(names) & !PayloadFormat::ALL_BITS;
        let connection = app.writer.attach(request).await.map_err(|error| attach_refusal(&error))?;
        let queue = connection.topic().key();
        let name = connection.consumer_name();
        // The consumers of a non-persistent topic end with their connections anyway.
        let temporary = (is_temporary(name) && !queue.non_persistent)
            .then(|| TemporaryConsumer::new(app, queue.clone(), name.into()));
        let hang_watch = connection.watch_for_hang(Duration::from_secs(app.config.consumer.dead_seconds));
        Ok(Self {
            key,
            subscriptions: Vec::new(),
            awaited_formats: FastHashMap::default(),
            oversized: Vec::new(),
            last_lost: None,
            delivery: Delivery::new(connection, app.bodies.clone(), &app.epochs),
            hang_watch,
            is_hung: false,
            may_have_messages: true,
            temporary,
        })
    }

    /// Whether this is the consumer that a filter refers to. A client that is no member of a group has one per topic.
    pub(super) fn is_for(&self, filter: &ConsumerFilter<'_>) -> bool {
        let connection = &self.delivery.connection;
        let is_own_group = match filter.group {
            Some(group) => group == connection.consumer_name(),
            None => self.subscriptions.iter().all(|subscription| !subscription.has_group),
        };
        is_own_group && *connection.topic().key().name == *filter.name
    }

    /// Starts the delivery in a format, or changes its options.
    pub(super) fn subscribe(&mut self, filter: &str, parts: &ConsumerFilter<'_>, options: SubscriptionOptions) {
        let ConsumerFilter { group, topic, format, .. } = *parts;
        if format != PayloadFormat::Frame {
            self.delivery.connection.isolate_suspects();
        }
        self.subscriptions.retain(|subscription| subscription.format != format);
        let has_group = group.is_some();
        self.subscriptions.push(FormatSubscription {
            filter: filter.into(),
            has_group,
            topic: topic.into(),
            format,
            options,
        });
    }

    /// Returns whether the client had subscribed with this filter.
    pub(super) fn unsubscribe(&mut self, filter: &str) -> bool {
        self.subscriptions.extract_if(.., |subscription| *subscription.filter == *filter).next().is_some()
    }

    pub(super) fn is_subscribed(&self) -> bool {
        !self.subscriptions.is_empty()
    }

    pub(super) fn has_sent(&self, (key, _): DeliveryTag) -> bool {
        key & !PayloadFormat::ALL_BITS == self.key
    }

    /// Whether the consumer was unsubscribed, which deletes it.
    pub(super) fn is_unsubscribed(&self) -> bool {
        self.delivery.connection.unsubscribed().is_cancelled()
    }

    /// Why the connection is closed once the consumer is unsubscribed.
    pub(super) fn unsubscribed_reason(&self) -> Reason {
        let name = &self.delivery.connection.topic().key().name;
        Reason::new(ReasonCode::AdministrativeAction, format!("{NOTIFICATION_TOPIC_PREFIX}{name} was unsubscribed"))
    }

    /// Whether the client accepts more messages.
    fn can_send(&self, send_quota: usize) -> bool {
        let needs_quota = self.subscriptions.iter().any(|subscription| subscription.options.qos > 0);
        self.is_subscribed() && (send_quota > 0 || !needs_quota)
    }

    /// Waits until the client must be disconnected, because it is a hung member of a shared consumer. Cancel-safe.
    pub(super) async fn hung(&mut self) -> Reason {
        self.hang_watch.hung().await;
        hung_reason()
    }

    /// Waits until there may be messages to take. Cancel-safe.
    pub(super) async fn ready(&mut self, send_quota: usize) {
        let can_send = self.can_send(send_quota);
        if self.is_hung || !self.oversized.is_empty() || (self.may_have_messages && can_send) {
            return;
        }
        let unsubscribed = self.delivery.connection.unsubscribed().clone();
        loop {
            tokio::select! {
                () = unsubscribed.cancelled() => return,
                () = self.hang_watch.hung() => {
                    self.is_hung = true;
                    return;
                }
                changed = self.delivery.connection.changed() => match changed {
                    true if can_send => {
                        self.may_have_messages = true;
                        return;
                    }
                    true => self.may_have_messages = true,
                    // The topic is gone, so its consumers are disconnected too.
                    false => return unsubscribed.cancelled().await,
                },
            }
        }
    }

    /// Returns the next messages, if the client accepts them.
    pub(super) async fn take_messages(
        &mut self,
        app: &App,
        send_quota: usize,
    ) -> Result<Vec<OutgoingPublication>, Reason> {
        if self.is_hung {
            return Err(hung_reason());
        }
        for id in std::mem::take(&mut self.oversized) {
            if self.temporary.is_some() {
                self.acknowledge_messages(app, vec![id]).await;
            } else {
                failure_policy(app).decline_oversized(&self.delivery, id).await;
            }
            self.may_have_messages = true;
        }
        if !self.may_have_messages || !self.can_send(send_quota) {
            return Ok(Vec::new());
        }
        let messages = self.delivery.next_claimed().await.map_err(|error| read_failure(&error))?;
        self.may_have_messages = !messages.is_empty();
        if self.subscriptions.len() > 1 {
            let formats: u64 = self.subscriptions.iter().map(|subscription| subscription.format.bit()).sum();
            self.awaited_formats.extend(messages.iter().map(|message| (message.id, formats)));
        }
        let mut publications = Vec::with_capacity(messages.len() * self.subscriptions.len());
        for message in &messages {
            publications.extend(self.subscriptions.iter().map(|subscription| self.render(app, subscription, message)));
        }
        Ok(publications)
    }

    fn render(&self, app: &App, subscription: &FormatSubscription, message: &ClaimedMessage) -> OutgoingPublication {
        let parse = || PlainMessage::new(message, &self.delivery.connection.topic().key().tenant, &*app.inventory);
        let (payload, properties) = match subscription.format {
            PayloadFormat::Frame => (message.to_frame().into_bytes(), Vec::new()),
            PayloadFormat::Message => (parse().to_json().into_bytes(), encode_properties("application/json", &[])),
            PayloadFormat::Body => {
                let plain = parse();
                (plain.body().to_vec(), encode_properties(plain.media_type(), &plain.properties()))
            }
        };
        OutgoingPublication {
            topic: subscription.topic.clone(),
            payload,
            properties,
            tag: (self.key | subscription.format.bit(), message.id),
            needs_ack: subscription.options.qos > 0,
            subscription_id: subscription.options.identifier,
        }
    }

    /// Records that a copy of a message was not sent. The acknowledgements of its other copies then have no effect.
    /// A temporary consumer loses the message, because its dead letters would end with it. Returns true for the first
    /// copy of such a message.
    pub(super) fn on_too_large(&mut self, (_, id): DeliveryTag) -> bool {
        self.awaited_formats.remove(&id);
        if !self.oversized.contains(&id) {
            self.oversized.push(id);
        }
        self.temporary.is_some() && self.last_lost.replace(id) != Some(id)
    }

    /// Rejects the messages whose PUBACK has an error code.
    pub(super) async fn refuse(&mut self, app: &App, tags: &[DeliveryTag]) {
        for &(key, id) in tags {
            if self.has_sent((key, id)) {
                self.awaited_formats.remove(&id);
                self.delivery.connection.record_refusal();
                failure_policy(app).reject(&self.delivery, id, "the client's PUBACK had an error code").await;
                self.may_have_messages = true;
            }
        }
    }

    /// Waits for the next messages, acknowledges them, and returns their bodies as JSON.
    pub(super) async fn next_json(&mut self, app: &App) -> Result<Vec<Bytes>, Reason> {
        while !self.is_unsubscribed() {
            let (ids, bodies) = self.delivery.next_json().await.map_err(|error| read_failure(&error))?;
            if !ids.is_empty() {
                self.acknowledge_messages(app, ids).await;
                return Ok(bodies);
            }
            let unsubscribed = self.delivery.connection.unsubscribed().clone();
            if unsubscribed.run_until_cancelled(self.delivery.connection.changed()).await != Some(true) {
                break;
            }
        }
        Err(self.unsubscribed_reason())
    }

    /// Records the client's acknowledgements, and ignores those for other consumers.
    pub(super) async fn acknowledge(&mut self, app: &App, tags: &[DeliveryTag]) {
        let mut ids = Vec::new();
        for &(key, id) in tags {
            if !self.has_sent((key, id)) || self.oversized.contains(&id) {
                continue;
            }
            let other_formats = self.awaited_formats.remove(&id).unwrap_or(0) & !key;
            if other_formats == 0 {
                ids.push(id);
            } else {
                self.awaited_formats.insert(id, other_formats);
            }
        }
        if !ids.is_empty() {
            self.acknowledge_messages(app, ids).await;
        }
    }

    async fn acknowledge_messages(&mut self, app: &App, ids: Vec<u64>) {
        let acknowledged_ids = self.delivery.acknowledge(ids);
        if !acknowledged_ids.is_empty() {
            self.may_have_messages = true;
            let connection = &self.delivery.connection;
            app.writer
                .acknowledge(connection.topic().clone(), connection.consumer_name().into(), acknowledged_ids)
                .await;
        }
    }
}

fn failure_policy(app: &App) -> FailurePolicy {
    FailurePolicy { dead_letters: app.dead_letters.clone(), max_deliveries: None }
}

fn hung_reason() -> Reason {
    "the client has stopped acknowledging, so the other clients of its shared consumer get its messages".into()
}

fn attach_refusal(error: &AttachError) -> Reason {
    let code = match error {
        AttachError::TooManyTopics(_) | AttachError::TooManyConsumers(_) => ReasonCode::QuotaExceeded,
        AttachError::Busy(_) | AttachError::Refused(_) => ReasonCode::ImplementationSpecificError,
    };
    Reason::new(code, error.to_string())
}

fn read_failure(error: &StoreError) -> Reason {
    tracing::error!(%error, cause = ?error, "failed to read the backlog");
    "the backlog cannot be read".into()
}
