//! The MQTT session of a device, which publishes data and receives operations and errors.

use std::sync::{Arc, LazyLock};

use futures_util::FutureExt as _;
use futures_util::future::select_all;
use tokio::select;

use super::identity::Identity;
use super::operation_topic::{JSON_TOPICS, OperationTopic};
use super::publications::{CREDENTIALS, Done, ERRORS, Publications, Reply, TEMPLATES, TOKENS};
use super::requests::Failure;
use super::smartrest::{ERRORS as ROW_ERRORS, ROWS};
use crate::base::telemetry::LogThrottle;
use crate::cumulocity::App;
use crate::mqtt::session::{IncomingPublication, OutgoingPublication, SessionEvent};

/// The topics on which devices receive replies.
const REPLIES: [&str; 6] = [ERRORS, CREDENTIALS, ROWS, ROW_ERRORS, TOKENS, TEMPLATES];
/// The prefix of topics for custom SmartREST templates. Devices subscribe to them, but nothing is ever published there.
const OWN_TEMPLATES: &str = "s/dc/";
/// The placeholder receipt for messages whose acknowledgement is not tracked.
const NO_RECEIPT: (u32, u64) = (0, 0);

/// Rate-limits the log lines for errors that the device has not subscribed to.
static UNHEARD: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(5));

pub(super) struct DeviceSession {
    app: Arc<App>,
    device: Arc<Identity>,
    publications: Publications,
    operations: Vec<OperationTopic>,
    /// The subscribed topics of [`REPLY_TOPICS`], each with whether the client acknowledges messages.
    replies: Vec<(&'static str, bool)>,
}

impl DeviceSession {
    pub(super) fn new(app: Arc<App>, device: Identity) -> Self {
        let device = Arc::new(device);
        let publications = Publications::new(app.clone(), device.clone());
        Self { app, device, publications, operations: Vec::new(), replies: Vec::new() }
    }

    pub(super) fn publish(&mut self, publication: IncomingPublication) {
        self.publications.push(publication);
    }

    /// Subscribes the device to a topic. Returns `false` if devices have no such topic.
    pub(super) async fn subscribe(&mut self, filter: &str, acknowledged: bool) -> bool {
        self.unsubscribe(filter);
        let reply = REPLIES.into_iter().find(|topic| *topic == filter);
        self.replies.extend(reply.map(|topic| (topic, acknowledged)));
        let has_operations = filter == ROWS || JSON_TOPICS.contains(&filter);
        if has_operations {
            let mut operations = OperationTopic::new(self.app.clone(), self.device.clone(), filter, acknowledged);
            if filter == ROWS
                && let Err(failure) = operations.skip().await
            {
                warn(&self.device, &failure);
            }
            self.operations.push(operations);
        }
        has_operations || reply.is_some() || filter.starts_with(OWN_TEMPLATES)
    }

    pub(super) fn unsubscribe(&mut self, filter: &str) {
        self.replies.retain(|(topic, _)| *topic != filter);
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

    pub(super) async fn take(&mut self) -> Vec<SessionEvent> {
        if self.publications.has_failed {
            return vec![SessionEvent::End("failed to process a publication".into())];
        }
        let Done { publications, replies, resend } = self.publications.take();
        let mut events = Vec::with_capacity(publications + replies.len());
        for Reply { topic, payload } in replies {
            if let Some((topic, acknowledged)) = self.replies.iter().find(|(wanted, _)| *wanted == topic) {
                let (topic, needs_ack) = ((*topic).into(), *acknowledged);
                events.push(SessionEvent::Message(OutgoingPublication {
                    topic,
                    payload,
                    receipt: NO_RECEIPT,
                    needs_ack,
                }));
            } else if [ERRORS, ROW_ERRORS].contains(&topic)
                && let Some(suppressed) = UNHEARD.try_pass(std::time::Instant::now())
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
            match operations.take().await {
                Ok(new) => events.extend(new.iter().filter_map(|operation| {
                    Some(SessionEvent::Message(OutgoingPublication {
                        topic: operations.topic.clone(),
                        payload: operations.payload(operation)?,
                        receipt: NO_RECEIPT,
                        needs_ack: operations.acknowledged,
                    }))
                })),
                Err(failure) => warn(&self.device, &failure),
            }
        }
        events
    }
}

fn warn(device: &Identity, failure: &Failure) {
    tracing::warn!(device = device.serial, reason = failure.message, "failed to read operations");
}
