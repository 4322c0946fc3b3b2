//! A Notifications 2.0 consumer that receives over MQTT. It is an ordinary consumer of its topic.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use bytes::Bytes;
use tidegate_core::App;
use tidegate_engine::backlog::AttachRequest;
use tidegate_engine::delivery::{ClaimedMessage, Delivery};
use tidegate_engine::failed_deliveries::FailurePolicy;
use tidegate_engine::output::plain_message::PlainMessage;
use tidegate_engine::writer::AttachError;
use tidegate_server::mqtt::codec::{Reason, ReasonCode, SubscriptionOptions, encode_properties};
use tidegate_server::mqtt::session::OutgoingPublication;
use tidegate_store::StoreError;

use super::consumer_filter::{ConsumerFilter, NOTIFICATION_TOPIC_PREFIX, PayloadFormat};
use super::temporary_consumer::{TemporaryConsumer, is_temporary};

/// A topic that a client has subscribed to.
pub(super) struct TopicConsumer {
    /// Identifies the consumer in delivery tags. It is a hash of its names, so each connection has the same one.
    pub(super) key: u64,
    /// The filter that the client has subscribed with.
    pub(super) filter: Arc<str>,
    /// The MQTT topic name.
    topic: Arc<str>,
    format: PayloadFormat,
    /// Set if a refused message could not be stored as a dead letter. Only a new connection gets it again.
    has_stuck_message: bool,
    /// `None` until the client sends SUBSCRIBE. A token's exclusive consumer is already attached at CONNECT.
    pub(super) subscription: Option<SubscriptionOptions>,
    delivery: Delivery,
    /// Whether the topic may have unread messages.
    may_have_messages: bool,
    _temporary: Option<TemporaryConsumer>,
}

impl TopicConsumer {
    pub(super) async fn attach(app: &App, request: AttachRequest) -> Result<Self, Reason> {
        let topic: Arc<str> = format!("{NOTIFICATION_TOPIC_PREFIX}{}", request.topic.name).into();
        let names = (&request.topic.name, &request.consumer);
        let key = BuildHasherDefault::<DefaultHasher>::default().hash_one(names);
        let connection = app.writer.attach(request).await.map_err(|error| attach_refusal(&error))?;
        let queue = connection.topic().key();
        let name = connection.consumer_name();
        // The consumers of a non-persistent topic end with their connections anyway.
        let temporary = (is_temporary(name) && !queue.non_persistent)
            .then(|| TemporaryConsumer::new(app, queue.clone(), name.into()));
        let delivery = Delivery::new(connection, app.bodies.clone(), &app.epochs);
        Ok(Self {
            key,
            filter: topic.clone(),
            topic,
            format: PayloadFormat::Frame,
            has_stuck_message: false,
            subscription: None,
            delivery,
            may_have_messages: true,
            _temporary: temporary,
        })
    }

    /// Whether this is the consumer that a filter refers to. A client that is no member of a group has one per topic.
    pub(super) fn is_for(&self, filter: &ConsumerFilter<'_>) -> bool {
        let connection = &self.delivery.connection;
        let is_own_group = match filter.group {
            Some(group) => group == connection.consumer_name(),
            None => self.filter == self.topic,
        };
        is_own_group && *connection.topic().key().name == *filter.name
    }

    /// Starts the delivery, or changes its options and its format.
    pub(super) fn subscribe(&mut self, filter: &str, parts: &ConsumerFilter<'_>, options: SubscriptionOptions) {
        self.filter = filter.into();
        self.topic = parts.topic.into();
        self.format = parts.format;
        self.subscription = Some(options);
    }

    /// Whether the consumer was unsubscribed, which deletes it.
    pub(super) fn is_unsubscribed(&self) -> bool {
        self.delivery.connection.unsubscribed().is_cancelled()
    }

    /// Why the connection is closed once the consumer is unsubscribed.
    pub(super) fn unsubscribed_reason(&self) -> Reason {
        Reason::new(ReasonCode::AdministrativeAction, format!("{} was unsubscribed", self.topic))
    }

    /// Returns the subscription if the client accepts more of its messages.
    fn open_subscription(&self, send_quota: usize) -> Option<SubscriptionOptions> {
        self.subscription.filter(|options| options.qos == 0 || send_quota > 0)
    }

    /// Waits until there may be messages to take. Cancel-safe.
    pub(super) async fn ready(&mut self, send_quota: usize) {
        let can_send = self.open_subscription(send_quota).is_some();
        if self.has_stuck_message || (self.may_have_messages && can_send) {
            return;
        }
        let unsubscribed = self.delivery.connection.unsubscribed().clone();
        loop {
            tokio::select! {
                () = unsubscribed.cancelled() => return,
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
        if self.has_stuck_message {
            return Err("the refused message cannot be stored as a dead letter; see the gateway's log".into());
        }
        let Some(options) = self.open_subscription(send_quota).filter(|_| self.may_have_messages) else {
            return Ok(Vec::new());
        };
        let publication = |id: u64, payload: Vec<u8>, properties: Vec<u8>| OutgoingPublication {
            topic: self.topic.clone(),
            payload,
            properties,
            tag: (self.key, id),
            needs_ack: options.qos > 0,
            subscription_id: options.identifier,
        };
        let publications: Vec<_> = if self.format == PayloadFormat::Frame {
            let frames = self.delivery.next_messages().await.map_err(|error| read_failure(&error))?;
            frames.into_iter().map(|(id, frame)| publication(id, frame.into_bytes(), Vec::new())).collect()
        } else {
            let messages = self.delivery.next_claimed().await.map_err(|error| read_failure(&error))?;
            let tenant = &self.delivery.connection.topic().key().tenant;
            let render = |message: &ClaimedMessage| {
                let plain = PlainMessage::new(message, tenant, &*app.inventory);
                if self.format == PayloadFormat::Body {
                    let properties = encode_properties(plain.media_type(), &plain.properties());
                    return publication(message.id, plain.body().to_vec(), properties);
                }
                publication(message.id, plain.to_json().into_bytes(), encode_properties("application/json", &[]))
            };
            messages.iter().map(render).collect()
        };
        self.may_have_messages = !publications.is_empty();
        Ok(publications)
    }

    /// Handles the messages whose PUBACK has an error code. With frames, that is an acknowledgement, as released.
    pub(super) async fn refuse(&mut self, app: &App, ids: Vec<u64>) {
        if self.format == PayloadFormat::Frame {
            return self.acknowledge(app, ids).await;
        }
        let policy = FailurePolicy { dead_letters: app.dead_letters.clone(), max_deliveries: None };
        for id in ids {
            let rejected = policy.reject(&self.delivery, id, "the client's PUBACK had an error code").await;
            self.has_stuck_message |= rejected.is_err();
            self.may_have_messages = true;
        }
    }

    /// Waits for the next messages, acknowledges them, and returns their bodies as JSON.
    pub(super) async fn next_json(&mut self, app: &App) -> Result<Vec<Bytes>, Reason> {
        while !self.is_unsubscribed() {
            let (ids, bodies) = self.delivery.next_json().await.map_err(|error| read_failure(&error))?;
            if !ids.is_empty() {
                self.acknowledge(app, ids).await;
                return Ok(bodies);
            }
            let unsubscribed = self.delivery.connection.unsubscribed().clone();
            if unsubscribed.run_until_cancelled(self.delivery.connection.changed()).await != Some(true) {
                break;
            }
        }
        Err(self.unsubscribed_reason())
    }

    /// Records the client's acknowledgements.
    pub(super) async fn acknowledge(&mut self, app: &App, ids: Vec<u64>) {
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
