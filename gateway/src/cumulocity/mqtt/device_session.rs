//! A device: it publishes its data, and hears of operations and errors.

use std::sync::{Arc, LazyLock};

use futures_util::FutureExt as _;
use futures_util::future::select_all;
use tokio::select;

use super::identity::Identity;
use super::operation_topic::{JSON_TOPICS, OperationTopic};
use super::publications::{CREDENTIALS, Done, ERRORS, Publications, Reply, TEMPLATES, TOKENS};
use super::requests::Failure;
use super::smartrest::{ERRORS as ROW_ERRORS, ROWS};
use crate::base::telemetry::Throttle;
use crate::cumulocity::App;
use crate::mqtt::session::{Delivered, Event, Publication};

/// Topics on which devices hear what they have asked for.
const REPLIES: [&str; 6] = [ERRORS, CREDENTIALS, ROWS, ROW_ERRORS, TOKENS, TEMPLATES];
/// Begins topics for rows of a device's own templates. There is never anything on them, but devices subscribe to them.
const OWN_TEMPLATES: &str = "s/dc/";
/// Stands for all messages that nobody waits for to be acknowledged.
const NO_RECEIPT: (u32, u64) = (0, 0);

/// Lines in a second on errors that devices do not listen to.
static UNHEARD: LazyLock<Throttle> = LazyLock::new(|| Throttle::new(5));

pub(super) struct DeviceSession {
    app: Arc<App>,
    device: Arc<Identity>,
    publications: Publications,
    operations: Vec<OperationTopic>,
    /// The topics of [`REPLIES`] that the client has subscribed to, and whether it acknowledges messages.
    replies: Vec<(&'static str, bool)>,
}

impl DeviceSession {
    pub(super) fn new(app: Arc<App>, device: Identity) -> Self {
        let device = Arc::new(device);
        let publications = Publications::new(app.clone(), device.clone());
        Self { app, device, publications, operations: Vec::new(), replies: Vec::new() }
    }

    pub(super) fn publish(&mut self, publication: Publication) {
        self.publications.push(publication);
    }

    /// Whether there is such a topic for devices; if so, the client has subscribed to it.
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

    /// Waits until there may be something to take. Can be dropped and called again at any point.
    pub(super) async fn ready(&mut self) {
        if self.operations.is_empty() {
            return self.publications.ready().await;
        }
        select! {
            () = self.publications.ready() => {}
            _ = select_all(self.operations.iter_mut().map(|operations| operations.ready().boxed())) => {}
        }
    }

    pub(super) async fn take(&mut self) -> Vec<Event> {
        if self.publications.has_failed {
            return vec![Event::End("a publication was not carried out".into())];
        }
        let Done { publications, replies, resend } = self.publications.take();
        let mut events = Vec::with_capacity(publications + replies.len());
        for Reply { topic, payload } in replies {
            if let Some((topic, acknowledged)) = self.replies.iter().find(|(wanted, _)| *wanted == topic) {
                let (topic, acknowledged) = ((*topic).into(), *acknowledged);
                events.push(Event::Message(Delivered { topic, payload, receipt: NO_RECEIPT, acknowledged }));
            } else if [ERRORS, ROW_ERRORS].contains(&topic)
                && let Some(suppressed) = UNHEARD.pass(std::time::Instant::now())
            {
                let (device, error) = (&self.device.serial, String::from_utf8_lossy(&payload));
                tracing::warn!(
                    device,
                    ?error,
                    suppressed,
                    "what a device has published was refused, and it does not listen to {topic}"
                );
            }
        }
        // Behind the errors: a device may disconnect as soon as everything is acknowledged.
        events.extend(std::iter::repeat_with(|| Event::Published).take(publications));
        for operations in &mut self.operations {
            if let Some(device) = resend {
                operations.resend(device);
            }
            match operations.take().await {
                Ok(new) => events.extend(new.iter().filter_map(|operation| {
                    Some(Event::Message(Delivered {
                        topic: operations.topic.clone(),
                        payload: operations.payload(operation)?,
                        receipt: NO_RECEIPT,
                        acknowledged: operations.acknowledged,
                    }))
                })),
                Err(failure) => warn(&self.device, &failure),
            }
        }
        events
    }
}

fn warn(device: &Identity, failure: &Failure) {
    tracing::warn!(device = device.serial, reason = failure.message, "operations cannot be read");
}
