//! Renders a topic's notifications for its push consumers.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::transport::{DeliveryOptions, NOTIFICATION_HEADER, OutgoingMessage, PushFailure, PushNotifier};
use crate::base::notification_frame::ParsedNotification;
use crate::engine::backlog::{TopicKey, message_id};

/// Adds headers with the message id, description, action, subscription and subscriber.
pub(super) struct TopicNotifier {
    pub topic: Arc<TopicKey>,
    /// The name of the consumer.
    pub consumer: Box<str>,
    pub options: DeliveryOptions,
}

impl PushNotifier for TopicNotifier {
    fn options(&self) -> Option<DeliveryOptions> {
        Some(self.options.clone())
    }

    fn render<'a>(&'a self, id: u64, stored: &'a Bytes) -> BoxFuture<'a, Result<Option<OutgoingMessage>, PushFailure>> {
        let ParsedNotification { description, action, body, media_type } = ParsedNotification::parse(stored);
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let headers = vec![
            ("Tidegate-Message-Id".into(), message_id(id).to_string()),
            (NOTIFICATION_HEADER.into(), text(&description)),
            ("Tidegate-Action".into(), text(&action)),
            ("Tidegate-Subscription".into(), self.topic.name.to_string()),
            ("Tidegate-Subscriber".into(), self.consumer.to_string()),
        ];
        Box::pin(ready(Ok(Some(OutgoingMessage { headers, media_type, body }))))
    }
}
