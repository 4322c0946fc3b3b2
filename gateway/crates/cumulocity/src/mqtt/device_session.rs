//! The MQTT session of a device, which publishes data and receives operations and errors.

use std::sync::{Arc, LazyLock};

use futures_util::FutureExt as _;
use futures_util::future::select_all;
use tidegate_base::telemetry::LogThrottle;
use tidegate_core::App;
use tidegate_server::mqtt::codec::{IncomingPublication, SubscriptionOptions};
use tidegate_server::mqtt::session::{OutgoingPublication, SessionEvent, UNTRACKED};
use tokio::select;

use super::device_identity::DeviceIdentity;
use super::operation_delivery::{JSON_TOPICS, OperationTopic};
use super::publication_queue::{
    BatchResult, CREDENTIALS_TOPIC, DeviceReply, ERROR_TOPIC, PublicationQueue, TEMPLATE_TOPIC, TOKEN_TOPIC,
};
use super::rest_client::RequestFailure;
use super::smartrest::{DOWNSTREAM_TOPIC, ERROR_TOPIC as ROW_ERRORS};

/// The topics on which devices receive replies.
const REPLY_TOPICS: [&str; 6] =
    [ERROR_TOPIC, CREDENTIALS_TOPIC, DOWNSTREAM_TOPIC, ROW_ERRORS, TOKEN_TOPIC, TEMPLATE_TOPIC];
/// The prefix of topics for custom SmartREST templates. Devices subscribe to them, but nothing is ever published there.
const CUSTOM_TEMPLATE_PREFIX: &str = "s/dc/";

/// Rate-limits the log lines for errors that the device has not subscribed to.
static UNDELIVERED_ERROR_LOG: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(5));

pub(super) struct DeviceSession {
    app: Arc<App>,
    device: Arc<DeviceIdentity>,
    publications: PublicationQueue,
    operation_topics: Vec<OperationTopic>,
    /// The subscribed topics of [`REPLY_TOPICS`], with their options.
    reply_topics: Vec<(&'static str, SubscriptionOptions)>,
}

impl DeviceSession {
    pub(super) fn new(app: Arc<App>, device: DeviceIdentity) -> Self {
        let device = Arc::new(device);
        let publications = PublicationQueue::objects(app.clone(), device.clone());
        Self { app, device, publications, operation_topics: Vec::new(), reply_topics: Vec::new() }
    }

    pub(super) fn publish(&mut self, publication: IncomingPublication) {
        self.publications.push(publication);
    }

    pub(super) fn expedite(&mut self) {
        self.publications.expedite();
    }

    /// Subscribes the device to a topic. Returns `false` if devices have no such topic.
    pub(super) async fn subscribe(&mut self, filter: &str, options: SubscriptionOptions) -> bool {
        self.unsubscribe(filter);
        let reply_topic = REPLY_TOPICS.into_iter().find(|topic| *topic == filter);
        self.reply_topics.extend(reply_topic.map(|topic| (topic, options)));
        let has_operations = filter == DOWNSTREAM_TOPIC || JSON_TOPICS.contains(&filter);
        if has_operations {
            let mut operation_topic = OperationTopic::new(self.app.clone(), self.device.clone(), filter, options);
            if filter == DOWNSTREAM_TOPIC
                && let Err(failure) = operation_topic.skip_pending().await
            {
                log_read_failure(&self.device, &failure);
            }
            self.operation_topics.push(operation_topic);
        }
        has_operations || reply_topic.is_some() || filter.starts_with(CUSTOM_TEMPLATE_PREFIX)
    }

    /// Returns whether the device was subscribed.
    pub(super) fn unsubscribe(&mut self, filter: &str) -> bool {
        let count_before = self.reply_topics.len() + self.operation_topics.len();
        self.reply_topics.retain(|(topic, _)| *topic != filter);
        self.operation_topics.retain(|operation_topic| &*operation_topic.topic != filter);
        self.reply_topics.len() + self.operation_topics.len() < count_before
            || filter.starts_with(CUSTOM_TEMPLATE_PREFIX)
    }

    /// Waits until there may be events to take. Cancel-safe.
    pub(super) async fn ready(&mut self, send_quota: usize) {
        let open_topics = self.operation_topics.iter_mut().filter(|topic| topic.can_send(send_quota));
        let operations: Vec<_> = open_topics.map(|topic| topic.ready().boxed()).collect();
        if operations.is_empty() {
            return self.publications.ready().await;
        }
        select! {
            () = self.publications.ready() => {}
            _ = select_all(operations) => {}
        }
    }

    pub(super) async fn take_events(&mut self, send_quota: usize) -> Vec<SessionEvent> {
        if self.publications.has_failed {
            return vec![SessionEvent::End("failed to process a publication".into())];
        }
        let BatchResult { publication_count, replies, mut refusals, resend_device } =
            self.publications.take_completed();
        let mut events = Vec::with_capacity(publication_count + replies.len());
        for DeviceReply { topic, payload } in replies {
            if let Some((_, options)) = self.reply_topics.iter().find(|(subscribed, _)| *subscribed == topic) {
                events.push(message_event(topic.into(), payload, *options));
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
        let outcome = |index| refusals.remove(&index).map_or(SessionEvent::Published, SessionEvent::Refused);
        events.extend((0..publication_count).map(outcome));
        for operation_topic in &mut self.operation_topics {
            if let Some(device) = resend_device {
                operation_topic.resend(device);
            }
            if !operation_topic.needs_read() || !operation_topic.can_send(send_quota) {
                continue;
            }
            // Boxed, so that this large future is not allocated at every wake-up.
            match Box::pin(operation_topic.take_new()).await {
                Ok(new_operations) => events.extend(new_operations.iter().filter_map(|operation| {
                    let payload = operation_topic.payload(operation)?;
                    Some(message_event(operation_topic.topic.clone(), payload, operation_topic.options))
                })),
                Err(failure) => log_read_failure(&self.device, &failure),
            }
        }
        events
    }
}

fn message_event(topic: Arc<str>, payload: Vec<u8>, options: SubscriptionOptions) -> SessionEvent {
    let (needs_ack, subscription_id) = (options.qos > 0, options.identifier);
    SessionEvent::Message(OutgoingPublication {
        topic,
        payload,
        properties: Vec::new(),
        tag: UNTRACKED,
        needs_ack,
        subscription_id,
    })
}

fn log_read_failure(device: &DeviceIdentity, failure: &RequestFailure) {
    tracing::warn!(device = device.serial, reason = failure.message, "failed to read operations");
}
