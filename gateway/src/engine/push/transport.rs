//! The interfaces that push consumers of all protocols share. A [`PushNotifier`] renders a stored message as an
//! [`OutgoingMessage`], a [`PushTransport`] sends it, and a [`PushFailure`] describes a failed attempt.

use std::borrow::Cow;
use std::future::pending;
use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::header::HeaderValue;

use super::endpoint::PushEndpoint;
use crate::store::Statement;

/// The header that holds a [`NotificationPath`].
pub(super) const NOTIFICATION_HEADER: &str = "Tidegate-Notification";

/// A message to push, independent of the protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OutgoingMessage {
    /// Metadata, sent as HTTP or Kafka headers, or inside the MQTT payload.
    pub headers: Vec<(Cow<'static, str>, String)>,
    /// The media type of the body.
    pub media_type: &'static str,
    pub body: Bytes,
}

impl OutgoingMessage {
    /// `Content-Type`, the message's headers and then `extra_headers`, which are the consumer's own.
    pub(super) fn metadata<'a>(
        &'a self,
        extra_headers: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        let headers = self.headers.iter().map(|(name, value)| (&**name, &**value));
        once(("Content-Type", self.media_type)).chain(headers).chain(extra_headers)
    }

    /// The message's API and source. Both are empty if it has no [`NOTIFICATION_HEADER`].
    pub(super) fn notification_path(&self) -> NotificationPath<'_> {
        let header = self.headers.iter().find(|(name, _)| name == NOTIFICATION_HEADER);
        NotificationPath::parse(header.map_or("", |(_, value)| value))
    }
}

/// The parts of a path such as `/edge/measurements/1001` that follow the tenant.
#[derive(Clone, Copy)]
pub(super) struct NotificationPath<'a> {
    pub api: &'a str,
    pub source: &'a str,
}

impl<'a> NotificationPath<'a> {
    pub(super) fn parse(path: &'a str) -> Self {
        let mut parts = path.splitn(4, '/').skip(2);
        Self { api: parts.next().unwrap_or_default(), source: parts.next().unwrap_or_default() }
    }
}

/// A consumer's own headers as text.
pub(super) fn text_headers(headers: &[(Box<str>, HeaderValue)]) -> impl Iterator<Item = (&str, &str)> {
    headers.iter().filter_map(|(name, value)| Some((&**name, value.to_str().ok()?)))
}

/// The current settings for delivering to an endpoint.
#[derive(Clone)]
pub(crate) struct DeliveryOptions {
    /// Sends the messages.
    pub transport: Arc<dyn PushTransport>,
    /// For logs.
    pub endpoint: PushEndpoint,
    /// Minimum delay after a failure.
    pub cooldown: Duration,
    /// Drop a message after the endpoint has refused it this many times. `None` retries forever.
    pub max_refusals: Option<u32>,
}

/// Renders the messages of one consumer, and is informed of each attempt's result.
pub(crate) trait PushNotifier: Send + Sync {
    /// The current options, read again for each attempt. `None` pauses delivery until they change.
    fn options(&self) -> Option<DeliveryOptions>;

    /// Resolves when the options may have changed.
    fn changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }

    /// Renders message `id`. `None` skips the message.
    fn render<'a>(&'a self, id: u64, stored: &'a Bytes) -> BoxFuture<'a, Result<Option<OutgoingMessage>, PushFailure>>;

    /// Called with the result of each attempt.
    fn record_attempt(&self, _outcome: &Result<(), PushFailure>) {}

    /// A statement that stores the recorded results. It is committed with the acknowledgement, if there is one.
    fn status_statement(&self) -> Option<Statement> {
        None
    }
}

/// Sends one consumer's messages to its endpoint.
pub(crate) trait PushTransport: Send + Sync {
    /// Limit on messages in flight.
    fn window(&self) -> usize;

    /// Sends a message. Messages are ordered by the calls of this method. The future resolves when the message is
    /// delivered.
    fn send(&self, message: OutgoingMessage) -> BoxFuture<'static, Result<(), PushFailure>>;
}

/// Why an attempt failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PushFailure {
    /// The category, which is also a metric label.
    pub kind: PushFailureKind,
    /// A description for operators. Contains no secrets.
    pub reason: String,
    /// The delay that the endpoint requested.
    pub retry_after: Option<Duration>,
    /// Whether the endpoint rejects this message in particular.
    pub is_message_specific: bool,
}

impl PushFailure {
    /// Creates a failure without a requested delay.
    pub(crate) fn new(kind: PushFailureKind, reason: impl Into<String>) -> Self {
        Self { kind, reason: reason.into(), retry_after: None, is_message_specific: false }
    }

    /// Sets whether the failure is caused by this message in particular.
    pub(crate) fn with_message_specific(self, is_message_specific: bool) -> Self {
        Self { is_message_specific, ..self }
    }

    /// The endpoint did not respond within `timeout`.
    pub(crate) fn timed_out(timeout: Duration) -> Self {
        Self::new(PushFailureKind::Timeout, format!("no response within {} s", timeout.as_secs_f64()))
    }
}

/// The category of a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PushFailureKind {
    /// The endpoint rejected the message, the credentials or the address.
    Refused,
    /// The endpoint is overloaded or has an internal error.
    Unavailable,
    /// The endpoint did not respond in time.
    Timeout,
    /// The connection could not be opened, or broke.
    Unreachable,
    /// The settings do not allow connections to the address.
    Forbidden,
}

impl PushFailureKind {
    /// The value of the label `outcome`.
    #[must_use]
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Unavailable => "unavailable",
            Self::Timeout => "timeout",
            Self::Unreachable => "unreachable",
            Self::Forbidden => "forbidden",
        }
    }

    /// Whether the failure persists until somebody changes a configuration.
    #[must_use]
    pub(crate) fn is_permanent(self) -> bool {
        matches!(self, Self::Refused | Self::Forbidden)
    }
}
