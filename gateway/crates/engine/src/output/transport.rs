//! The interfaces that outputs of all protocols share. A [`OutputNotifier`] renders a stored message as an
//! [`OutgoingMessage`], a [`Transport`] sends it, and a [`ClientFailure`] describes a failed attempt.

use std::borrow::Cow;
use std::future::pending;
use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::header::HeaderValue;
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::failure::ClientFailure;
use tidegate_store::Statement;
use tokio_util::sync::CancellationToken;

use super::formats::influx::units::InfluxUnits;
use super::loop_detection::LoopTrace;
use super::pacer::Pacer;
use crate::backlog::Demand;
use crate::dead_letters::DeadLetters;

/// The header that holds a [`NotificationPath`].
pub(super) const NOTIFICATION_HEADER: &str = "Tidegate-Notification";

pub(super) const MESSAGE_ID_HEADER: &str = "Tidegate-Message-Id";
pub(super) const ACTION_HEADER: &str = "Tidegate-Action";
/// Only a message from history has this header.
pub(super) const REPLAYED_HEADER: &str = "Tidegate-Replayed";
/// Only a message that was set aside, and follows later messages of its device, has this header.
pub(super) const LATE_HEADER: &str = "Tidegate-Late";
/// The API in the notification path of a test message.
pub(super) const TEST_API: &str = "test";

/// A message to push, independent of the protocol.
#[derive(Clone, Debug, Default)]
pub struct OutgoingMessage {
    /// Metadata, sent as headers, or inside the MQTT payload.
    pub headers: Vec<(Cow<'static, str>, String)>,
    /// The media type of the body.
    pub media_type: Cow<'static, str>,
    /// The rendered content, without `headers`.
    pub body: Bytes,
    /// The topic, or the URL's path and query, if the target has placeholders.
    pub destination: Option<String>,
    /// Whether the payload for a protocol without headers is the body alone, without the metadata around it.
    pub is_raw: bool,
    /// The key of the message, for a destination that has keys, if it is not the id of the source.
    pub key: Option<String>,
    /// Whether it is a dead letter that a later message of its device may have overtaken.
    pub is_overtaken: bool,
    /// The transport passes it the bytes that it sends.
    pub trace: LoopTrace,
}

impl OutgoingMessage {
    /// `Content-Type`, the message's headers and then `extra_headers`, which are the consumer's own.
    pub fn metadata<'a>(
        &'a self,
        extra_headers: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        let headers = self.headers.iter().map(|(name, value)| (&**name, &**value));
        once(("Content-Type", &*self.media_type)).chain(headers).chain(extra_headers)
    }

    /// The message's API and source. Both are empty if it has no [`NOTIFICATION_HEADER`].
    pub fn notification_path(&self) -> NotificationPath<'_> {
        NotificationPath::parse(self.header(NOTIFICATION_HEADER))
    }

    /// The message's id in its topic, as digits.
    pub fn message_id(&self) -> &str {
        self.header(MESSAGE_ID_HEADER)
    }

    /// `CREATE`, `UPDATE` or `DELETE`.
    pub fn action(&self) -> &str {
        self.header(ACTION_HEADER)
    }

    /// Whether a user sent the message to test the consumer.
    pub fn is_test(&self) -> bool {
        self.notification_path().api == TEST_API
    }

    /// Whether the message comes from history.
    pub fn is_replayed(&self) -> bool {
        !self.header(REPLAYED_HEADER).is_empty()
    }

    /// Whether the message was set aside, and follows later messages of its device.
    pub fn is_late(&self) -> bool {
        !self.header(LATE_HEADER).is_empty()
    }

    /// Whether the message may replace a retained value, because no later one has gone ahead.
    pub fn may_be_retained(&self) -> bool {
        !self.is_late() && !self.is_overtaken
    }

    fn header(&self, name: &str) -> &str {
        self.headers.iter().find(|(candidate, _)| candidate == name).map_or("", |(_, value)| value)
    }
}

/// The parts of a path such as `/edge/measurements/1001` that follow the tenant.
#[derive(Clone, Copy)]
pub struct NotificationPath<'a> {
    /// The kind of object, such as `measurements`.
    pub api: &'a str,
    /// The id of the device, such as `1001`.
    pub source: &'a str,
}

impl<'a> NotificationPath<'a> {
    pub(crate) fn parse(path: &'a str) -> Self {
        let mut parts = path.splitn(4, '/').skip(2);
        Self { api: parts.next().unwrap_or_default(), source: parts.next().unwrap_or_default() }
    }
}

/// A consumer's own headers as text.
pub fn text_headers(headers: &[(Box<str>, HeaderValue)]) -> impl Iterator<Item = (&str, &str)> {
    headers.iter().filter_map(|(name, value)| Some((&**name, value.to_str().ok()?)))
}

/// The current settings for delivering to an endpoint.
#[derive(Clone)]
pub struct DeliveryOptions {
    /// Sends the messages.
    pub transport: Transport,
    /// For logs.
    pub endpoint: RemoteEndpoint,
    /// Minimum delay after a failure.
    pub cooldown: Duration,
    /// What happens to a message that the endpoint rejects.
    pub on_refusal: RefusalPolicy,
    /// Limit on messages in flight, besides the transport's own.
    pub max_in_flight: usize,
    /// Spaces out publications and requests.
    pub pacer: Option<Arc<Pacer>>,
    /// Cancelled when other options have replaced these. No further message is sent with them.
    pub replaced: CancellationToken,
}

impl DeliveryOptions {
    /// Creates options without limits of their own, which retry every message until it is accepted.
    pub fn new(transport: Transport, endpoint: RemoteEndpoint) -> Self {
        Self {
            transport,
            endpoint,
            cooldown: Duration::ZERO,
            on_refusal: RefusalPolicy::Retry,
            max_in_flight: usize::MAX,
            pacer: None,
            replaced: CancellationToken::new(),
        }
    }

    /// Limit on the messages of one attempt.
    pub(super) fn max_messages(&self) -> usize {
        match &self.transport {
            Transport::Single(transport) => transport.window().min(self.max_in_flight),
            Transport::Batched(_, limits) => limits.max_messages,
        }
    }

    pub(super) fn demand(&self) -> Demand {
        match &self.transport {
            Transport::Single(_) => Demand::Prompt,
            Transport::Batched(_, limits) => limits.demand,
        }
    }

    /// Waits until the rate limit allows another request or publication.
    pub(super) async fn wait_for_pacer(&self) {
        if let Some(pacer) = &self.pacer {
            pacer.wait().await;
        }
    }
}

/// What happens to a message that the endpoint refuses; see [`ClientFailure::is_message_specific`].
#[derive(Clone)]
pub enum RefusalPolicy {
    /// The message is retried, and blocks the later ones.
    Retry,
    /// The message is dropped after this many refusals.
    DropAfter(u32),
    /// The message becomes a dead letter.
    SetAside(Arc<DeadLetters>),
}

/// Renders the messages of one consumer, and is informed of each attempt's result.
pub trait OutputNotifier: Send + Sync {
    /// The current options, read again for each attempt. `None` pauses delivery until they change.
    fn options(&self) -> Option<DeliveryOptions>;

    /// Resolves when the options may have changed.
    fn changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }

    /// Renders message `id`. `None` skips the message.
    fn render<'a>(
        &'a self,
        id: u64,
        stored: &'a Bytes,
    ) -> BoxFuture<'a, Result<Option<OutgoingMessage>, ClientFailure>>;

    /// Called when message `id` is skipped, possibly more than once.
    fn record_skip(&self, _id: u64) {}

    /// Called with the result of each attempt.
    fn record_attempt(&self, _outcome: &Result<(), ClientFailure>) {}

    /// A statement that stores the recorded results. It is committed with the acknowledgement, if there is one.
    fn status_statement(&self) -> Option<Statement> {
        None
    }

    /// The units of the series that it writes to InfluxDB. They are stored before an acknowledgement.
    fn influx_units(&self) -> Option<&InfluxUnits> {
        None
    }
}

/// Sends one consumer's messages to its endpoint.
#[derive(Clone)]
pub enum Transport {
    /// One message per request or publication.
    Single(Arc<dyn OutputTransport>),
    /// Several messages per request.
    Batched(Arc<dyn BatchTransport>, BatchLimits),
}

impl Transport {
    /// Sends one message by itself.
    pub(super) async fn send_alone(&self, message: OutgoingMessage) -> Result<(), ClientFailure> {
        match self {
            Self::Single(transport) => transport.send(message).await,
            Self::Batched(transport, _) => transport.send(vec![message]).await,
        }
    }

    pub(super) fn accepts(&self, message: &OutgoingMessage) -> bool {
        match self {
            Self::Single(_) => true,
            Self::Batched(transport, _) => transport.accepts(message),
        }
    }

    /// Does the transport's background work.
    pub(super) async fn run(&self) {
        match self {
            Self::Single(transport) => transport.run().await,
            Self::Batched(transport, _) => transport.run().await,
        }
    }
}

/// Sends messages separately, possibly with several in flight.
pub trait OutputTransport: Send + Sync {
    /// Limit on messages in flight.
    fn window(&self) -> usize;

    /// Sends a message. Messages are ordered by the calls of this method. The future resolves when the message is
    /// delivered.
    fn send(&self, message: OutgoingMessage) -> BoxFuture<'static, Result<(), ClientFailure>>;

    /// Background work. The future is dropped when the consumer is paused, edited or deleted.
    fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }
}

/// Sends several messages in one request. A consumer has one request in flight.
pub trait BatchTransport: Send + Sync {
    /// Chooses the messages for the next request from `waiting`, which is in topic order and not empty. Returns
    /// ascending indices that begin with 0. The caller may send only a prefix of them, and offers the rest again.
    fn select_batch(&self, waiting: &[OutgoingMessage]) -> Vec<usize>;

    /// Sends a batch. After a failure all of its messages are sent again, in smaller batches if a message or the
    /// batch's size may be the cause.
    fn send(&self, batch: Vec<OutgoingMessage>) -> BoxFuture<'_, Result<(), ClientFailure>>;

    /// Whether the transport has a use for the message. Other messages are skipped and counted.
    fn accepts(&self, _message: &OutgoingMessage) -> bool {
        true
    }

    /// Background work. The future is dropped when the consumer is paused, edited or deleted.
    fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }

    /// Why the background work is failing, if it is. Contains no secrets.
    fn background_error(&self) -> Option<String> {
        None
    }
}

/// When a batch is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchLimits {
    pub(crate) max_messages: usize,
    /// Limit on the total size of the bodies. A single message may exceed it.
    pub(crate) max_bytes: usize,
    /// How long the first message waits for further ones.
    pub(crate) max_delay: Duration,
    pub(crate) demand: Demand,
}
