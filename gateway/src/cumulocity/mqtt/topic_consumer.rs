//! A Notifications 2.0 consumer that receives over MQTT. It is an ordinary consumer of its topic.

use std::sync::Arc;

use super::temporary_consumer::{TemporaryConsumer, is_temporary};
use crate::cumulocity::App;
use crate::engine::backlog::AttachRequest;
use crate::engine::delivery::Delivery;
use crate::engine::writer::AttachError;
use crate::mqtt::session::OutgoingPublication;
use crate::store::StoreError;

/// The MQTT topic of a subscription is this prefix followed by the subscription's name.
pub(super) const NOTIFICATION_TOPIC_PREFIX: &str = "notification2/";

/// A topic that a client has subscribed to.
pub(super) struct TopicConsumer {
    /// Identifies the consumer within its session.
    pub(super) number: u32,
    /// The MQTT topic name.
    pub(super) topic: Arc<str>,
    /// Whether the client acknowledges messages.
    pub(super) needs_ack: bool,
    /// Whether the client has sent SUBSCRIBE. A token's exclusive consumer is already attached at CONNECT.
    pub(super) subscribed: bool,
    delivery: Delivery,
    /// Whether the topic may have unread messages.
    may_have_messages: bool,
    _temporary: Option<TemporaryConsumer>,
}

impl TopicConsumer {
    pub(super) async fn attach(app: &App, request: AttachRequest, number: u32) -> Result<Self, AttachError> {
        let topic = format!("{NOTIFICATION_TOPIC_PREFIX}{}", request.topic.name).into();
        let connection = app.writer.attach(request).await?;
        let (key, name) = (connection.topic().key(), connection.consumer_name());
        // The consumers of a non-persistent topic end with their connections anyway.
        let temporary =
            (is_temporary(name) && !key.non_persistent).then(|| TemporaryConsumer::new(app, key.clone(), name.into()));
        let delivery = Delivery::new(connection, app.bodies.clone(), &app.epochs);
        Ok(Self {
            number,
            topic,
            needs_ack: true,
            subscribed: false,
            delivery,
            may_have_messages: true,
            _temporary: temporary,
        })
    }

    /// Whether the consumer was unsubscribed, which deletes it.
    pub(super) fn is_unsubscribed(&self) -> bool {
        self.delivery.connection.unsubscribed().is_cancelled()
    }

    /// Waits until there may be messages to take. Cancel-safe.
    pub(super) async fn ready(&mut self) {
        if self.may_have_messages && self.subscribed {
            return;
        }
        let unsubscribed = self.delivery.connection.unsubscribed().clone();
        loop {
            tokio::select! {
                () = unsubscribed.cancelled() => return,
                changed = self.delivery.connection.changed() => match changed {
                    true if self.subscribed => {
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

    /// Returns the next messages, if the client has subscribed.
    pub(super) async fn take_messages(&mut self) -> Result<Vec<OutgoingPublication>, StoreError> {
        if !self.may_have_messages || !self.subscribed {
            return Ok(Vec::new());
        }
        let messages = self.delivery.next_messages().await?;
        self.may_have_messages = !messages.is_empty();
        let message = |(id, payload): (u64, String)| OutgoingPublication {
            topic: self.topic.clone(),
            payload: payload.into_bytes(),
            tag: (self.number, id),
            needs_ack: self.needs_ack,
        };
        Ok(messages.into_iter().map(message).collect())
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
