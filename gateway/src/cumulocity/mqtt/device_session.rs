//! The MQTT session of a device, which publishes data and receives operations and errors.

use std::sync::{Arc, LazyLock};

use futures_util::FutureExt as _;
use futures_util::future::select_all;
use tokio::select;

use super::device_identity::DeviceIdentity;
use super::operation_delivery::{JSON_TOPICS, OperationTopic};
use super::publication_queue::{
    BatchResult, CREDENTIALS_TOPIC, DeviceReply, ERROR_TOPIC, PublicationQueue, TEMPLATE_TOPIC, TOKEN_TOPIC,
};
use super::rest_client::RequestFailure;
use super::smartrest::{DOWNSTREAM_TOPIC, ERROR_TOPIC as ROW_ERRORS};
use crate::base::telemetry::LogThrottle;
use crate::cumulocity::App;
use crate::mqtt::session::{IncomingPublication, OutgoingPublication, SessionEvent};

/// The topics on which devices receive replies.
const REPLY_TOPICS: [&str; 6] =
    [ERROR_TOPIC, CREDENTIALS_TOPIC, DOWNSTREAM_TOPIC, ROW_ERRORS, TOKEN_TOPIC, TEMPLATE_TOPIC];
/// The prefix of topics for custom SmartREST templates. Devices subscribe to them, but nothing is ever published there.
const CUSTOM_TEMPLATE_PREFIX: &str = "s/dc/";
/// The placeholder receipt for messages whose acknowledgement is not tracked.
const NO_RECEIPT: (u32, u64) = (0, 0);

/// Rate-limits the log lines for errors that the device has not subscribed to.
static UNDELIVERED_ERROR_LOG: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(5));

pub(super) struct DeviceSession {
    app: Arc<App>,
    device: Arc<DeviceIdentity>,
    publications: PublicationQueue,
    operation_topics: Vec<OperationTopic>,
    /// The subscribed topics of [`REPLY_TOPICS`], each with whether the client acknowledges messages.
    reply_topics: Vec<(&'static str, bool)>,
}

impl DeviceSession {
    pub(super) fn new_operations(app: Arc<App>, device: DeviceIdentity) -> Self {
        let device = Arc::new(device);
        let publications = PublicationQueue::objects(app.clone(), device.clone());
        Self { app, device, publications, operation_topics: Vec::new(), reply_topics: Vec::new() }
    }

    pub(super) fn publish(&mut self, publication: IncomingPublication) {
        self.publications.push(publication);
    }

    /// Subscribes the device to a topic. Returns `false` if devices have no such topic.
    pub(super) async fn subscribe(&mut self, filter: &str, needs_ack: bool) -> bool {
        self.unsubscribe(filter);
        let reply_topic = REPLY_TOPICS.into_iter().find(|topic| *topic == filter);
        self.reply_topics.extend(reply_topic.map(|topic| (topic, needs_ack)));
        let has_operations = filter == DOWNSTREAM_TOPIC || JSON_TOPICS.contains(&filter);
        if has_operations {
            let mut operation_topic = OperationTopic::new(self.app.clone(), self.device.clone(), filter, needs_ack);
            if filter == DOWNSTREAM_TOPIC
                && let Err(failure) = operation_topic.skip_pending().await
            {
                log_read_failure(&self.device, &failure);
            }
            self.operation_topics.push(operation_topic);
        }
        has_operations || reply_topic.is_some() || filter.starts_with(CUSTOM_TEMPLATE_PREFIX)
    }

    pub(super) fn unsubscribe(&mut self, filter: &str) {
        self.reply_topics.retain(|(topic, _)| *topic != filter);
        self.operation_topics.retain(|operation_topic| &*operation_topic.topic != filter);
    }

    /// Waits until there may be events to take. Cancel-safe.
    pub(super) async fn ready(&mut self) {
        if self.operation_topics.is_empty() {
            return self.publications.ready().await;
        }
        select! {
            () = self.publications.ready() => {}
            _ = select_all(self.operation_topics.iter_mut().map(|operation_topic| operation_topic.ready().boxed())) => {}
        }
    }

    pub(super) async fn take_events(&mut self) -> Vec<SessionEvent> {
        if self.publications.has_failed {
            return vec![SessionEvent::End("failed to process a publication".into())];
        }
        let BatchResult { publication_count, replies, resend_device } = self.publications.take_completed();
        let mut events = Vec::with_capacity(publication_count + replies.len());
        for DeviceReply { topic, payload } in replies {
            if let Some((topic, needs_ack)) = self.reply_topics.iter().find(|(subscribed, _)| *subscribed == topic) {
                let (topic, needs_ack) = ((*topic).into(), *needs_ack);
                events.push(SessionEvent::Message(OutgoingPublication { topic, payload, tag: NO_RECEIPT, needs_ack }));
            } else if [ERROR_TOPIC, ROW_ERRORS].contains(&topic)
                && let Some(suppressed) = UNDELIVERED_ERROR_LOG.try_pass(std::time::Instant::now())
            {
                let (device, error) = (&self.device.serial, String::from_utf8_lossy(&payload));
                tracing::warn!(
                    device,
                    ?error,
                    suppressed,
                    "a device's publication was refused, and the device is not subscribed to {topic}"
                );
            }
        }
        // Acknowledge after the errors, because a device may disconnect as soon as everything is acknowledged.
        events.extend(std::iter::repeat_with(|| SessionEvent::Published).take(publication_count));
        for operation_topic in &mut self.operation_topics {
            if let Some(device) = resend_device {
                operation_topic.resend(device);
            }
            match operation_topic.take_new().await {
                Ok(new_operations) => events.extend(new_operations.iter().filter_map(|operation| {
                    Some(SessionEvent::Message(OutgoingPublication {
                        topic: operation_topic.topic.clone(),
                        payload: operation_topic.payload(operation)?,
                        tag: NO_RECEIPT,
                        needs_ack: operation_topic.needs_ack,
                    }))
                })),
                Err(failure) => log_read_failure(&self.device, &failure),
            }
        }
        events
    }
}

fn log_read_failure(device: &DeviceIdentity, failure: &RequestFailure) {
    tracing::warn!(device = device.serial, reason = failure.message, "failed to read operations");
}
