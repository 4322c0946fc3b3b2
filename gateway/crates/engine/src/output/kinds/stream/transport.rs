//! Outputs into a stream of this gateway. The URI has the form `stream:NAME/TOPIC`, where `TOPIC` may contain
//! placeholders.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::header::HeaderValue;
use parking_lot::Mutex;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tokio::sync::oneshot;

use crate::output::kinds::mqtt::payload::encode_payload;
use crate::output::transport::{OutgoingMessage, OutputTransport, text_headers};

pub(super) const SCHEME: &str = "stream:";
const PLACEHOLDERS: [&str; 4] = ["{device}", "{source}", "{api}", "{type}"];
/// Limit on messages that wait for their commit.
const MAX_IN_FLIGHT: usize = 256;

/// Gives outputs access to the gateway's streams.
pub trait StreamSink: Send + Sync {
    /// Whether a stream with this name exists.
    fn has_stream(&self, name: &str) -> bool;

    /// Publishes a message. The outer future resolves when the message is queued in order, the inner one when it is
    /// durable.
    fn publish(&self, message: StreamMessage)
    -> BoxFuture<'static, BoxFuture<'static, Result<(), StreamPublishError>>>;
}

/// Why a message could not be published to a stream. Each variant has a description for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamPublishError {
    /// The stream will never accept this message.
    InvalidMessage(String),
    /// The error persists until somebody changes a configuration.
    Refused(String),
    /// The stream cannot store messages at the moment.
    Unavailable(String),
}

impl From<StreamPublishError> for ClientFailure {
    fn from(error: StreamPublishError) -> Self {
        match error {
            StreamPublishError::InvalidMessage(reason) => Self::message_refused(reason),
            StreamPublishError::Refused(reason) => Self::new(ClientFailureKind::Refused, reason),
            StreamPublishError::Unavailable(reason) => Self::new(ClientFailureKind::Unavailable, reason),
        }
    }
}

/// A message to publish to a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamMessage {
    /// The name of the stream.
    pub stream: Box<str>,
    /// The tenant that publishes the message.
    pub tenant: Tenant,
    /// The output's name, recorded as the publisher.
    pub publisher: Box<str>,
    /// The topic within the stream.
    pub topic: String,
    /// The encoded message.
    pub payload: Bytes,
    /// Whether the message becomes the topic's latest value.
    pub retained: bool,
    /// Whether the message may be dropped for slow clients.
    pub may_be_dropped: bool,
}

/// The destination of a stream output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StreamAddress {
    pub(super) stream: Box<str>,
    /// A template with placeholders.
    pub(super) topic: Box<str>,
    pub(super) qos: u8,
    pub(super) retained: bool,
}

impl StreamAddress {
    /// # Errors
    /// The error says what is wrong with the URI.
    pub(super) fn parse(uri: &str, qos: u8, retained: bool) -> Result<Self, InvalidInput> {
        let rest = uri.strip_prefix(SCHEME).unwrap_or(uri);
        let Some((stream, topic)) =
            rest.split_once('/').filter(|(stream, topic)| !stream.is_empty() && !topic.is_empty())
        else {
            return Err(InvalidInput::new(
                "uri",
                "must name a stream and a topic in it, as in stream:weather/{source}/{api}",
            ));
        };
        let literal_text =
            PLACEHOLDERS.iter().fold(topic.to_owned(), |topic, placeholder| topic.replace(placeholder, ""));
        if literal_text.contains(['{', '}']) {
            return Err(InvalidInput::new(
                "uri",
                "can have the placeholders {device}, {source}, {api} and {type} only",
            ));
        }
        if literal_text.contains(['+', '#', '\0']) {
            return Err(InvalidInput::new("uri", "must have a topic without the wildcards + and #"));
        }
        Ok(Self { stream: stream.into(), topic: topic.into(), qos, retained })
    }
}

/// One consumer's transport into a stream.
pub(super) struct StreamTransport {
    pub(super) streams: Arc<dyn StreamSink>,
    pub(super) address: StreamAddress,
    pub(super) headers: Vec<(Box<str>, HeaderValue)>,
    pub(super) tenant: Tenant,
    pub(super) consumer: Box<str>,
    /// Resolves when the previous message has been queued.
    pub(super) previous_queued: Mutex<Option<oneshot::Receiver<()>>>,
}

impl OutputTransport for StreamTransport {
    fn window(&self) -> usize {
        MAX_IN_FLIGHT
    }

    fn send(&self, outgoing: OutgoingMessage) -> BoxFuture<'static, Result<(), ClientFailure>> {
        let message = StreamMessage {
            stream: self.address.stream.clone(),
            tenant: self.tenant.clone(),
            publisher: self.consumer.clone(),
            topic: outgoing.destination.clone().unwrap_or_else(|| self.address.topic.to_string()),
            payload: encode_payload(&outgoing, text_headers(&self.headers)).into(),
            retained: self.address.retained && outgoing.may_be_retained(),
            may_be_dropped: self.address.qos == 0,
        };
        outgoing.trace.record(&message.payload);
        let (queued_tx, queued_rx) = oneshot::channel();
        let previous_queued = self.previous_queued.lock().replace(queued_rx);
        let streams = self.streams.clone();
        Box::pin(async move {
            if let Some(previous_queued) = previous_queued {
                // Resolves when the previous message is queued or cancelled.
                let _ = previous_queued.await;
            }
            let receipt = streams.publish(message).await;
            drop(queued_tx);
            Ok(receipt.await?)
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn invalid_addresses_are_rejected() {
        for (uri, expected) in [
            ("stream:", "must name a stream"),
            ("stream:weather", "must name a stream"),
            ("stream:weather/", "must name a stream"),
            ("stream:/a", "must name a stream"),
            ("stream:weather/{id}", "placeholders"),
            ("stream:weather/{source", "placeholders"),
            ("stream:weather/a/#", "wildcards"),
        ] {
            assert!(StreamAddress::parse(uri, 1, false).unwrap_err().to_string().contains(expected), "{uri}");
        }
    }
}
