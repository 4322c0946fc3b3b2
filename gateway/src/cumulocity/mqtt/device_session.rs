//! The MQTT session of a device, which publishes data and receives operations and errors.

use std::sync::{Arc, LazyLock};

use futures_util::FutureExt as _;
use futures_util::future::select_all;
use tokio::select;

use super::device_identity::DeviceIdentity;
use super::operation_topic::{JSON_TOPICS, OperationTopic};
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
    operations: Vec<OperationTopic>,
    /// The subscribed topics of [`REPLY_TOPICS`], each with whether the client acknowledges messages.
    reply_topics: Vec<(&'static str, bool)>,
}

impl DeviceSession {
    pub(super) fn new(app: Arc<App>, device: DeviceIdentity) -> Self {
        let device = Arc::new(device);
        let publications = PublicationQueue::new(app.clone(), device.clone());
        Self { app, device, publications, operations: Vec::new(), reply_topics: Vec::new() }
    }

    pub(super) fn publish(&mut self, publication: IncomingPublication) {
        self.publications.push(publication);
    }

    /// Subscribes the device to a topic. Returns `false` if devices have no such topic.
    pub(super) async fn subscribe(&mut self, filter: &str, acknowledged: bool) -> bool {
        self.unsubscribe(filter);
        let reply = REPLY_TOPICS.into_iter().find(|topic| *topic == filter);
        self.reply_topics.extend(reply.map(|topic| (topic, acknowledged)));
        let has_operations = filter == DOWNSTREAM_TOPIC || JSON_TOPICS.contains(&filter);
        if has_operations {
            let mut operations = OperationTopic::new(self.app.clone(), self.device.clone(), filter, acknowledged);
            if filter == DOWNSTREAM_TOPIC
                && let Err(failure) = operations.skip_pending().await
            {
                log_read_failure(&self.device, &failure);
            }
            self.operations.push(operations);
        }
        has_operations || reply.is_some() || filter.starts_with(CUSTOM_TEMPLATE_PREFIX)
    }

    pub(super) fn unsubscribe(&mut self, filter: &str) {
        self.reply_topics.retain(|(topic, _)| *topic != filter);
        self.operations.retain(|operations| &*operations.topic != filter);
    }

    /// Waits until there may be events to take. Cancel-safe.
    pub(super) async fn ready(&mut self) {
        if self.operations.is_empty() {
            return self.publications.ready().await;
        }
        select! {
            () = self.publications.ready() => {}
            _ = select_all(self.operations.iter_mut().map(|operations| operations.ready().boxed())) => {}
        }
    }

    pub(super) async fn take_events(&mut self) -> Vec<SessionEvent> {
        if self.publications.has_failed {
            return vec![SessionEvent::End("failed to process a publication".into())];
        }
        let BatchResult { publications, replies, resend } = self.publications.take_completed();
        let mut events = Vec::with_capacity(publications + replies.len());
        for DeviceReply { topic, payload } in replies {
            if let Some((topic, acknowledged)) = self.reply_topics.iter().find(|(subscribed, _)| *subscribed == topic) {
                let (topic, needs_ack) = ((*topic).into(), *acknowledged);
                events.push(SessionEvent::Message(OutgoingPublication {
                    topic,
                    payload,
                    receipt: NO_RECEIPT,
                    needs_ack,
                }));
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
        events.extend(std::iter::repeat_with(|| SessionEvent::Published).take(publications));
        for operations in &mut self.operations {
            if let Some(device) = resend {
                operations.resend(device);
            }
            match operations.take_new().await {
                Ok(new) => events.extend(new.iter().filter_map(|operation| {
                    Some(SessionEvent::Message(OutgoingPublication {
                        topic: operations.topic.clone(),
                        payload: operations.payload(operation)?,
                        receipt: NO_RECEIPT,
                        needs_ack: operations.acknowledged,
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
