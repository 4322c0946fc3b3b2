//! Outputs into a stream of this gateway. The URI has the form `stream:NAME/TOPIC`, where `TOPIC` may contain
//! placeholders.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use hyper::header::HeaderValue;
use parking_lot::Mutex;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tidegate_engine::output::kinds::mqtt::payload::encode_payload;
use tidegate_engine::output::transport::{OutgoingMessage, OutputTransport, text_headers};
use tokio::sync::oneshot;

use crate::live::check_key;
use crate::log::{EXTERNAL_ORIGIN, Qos, RecordAppendError};
use crate::streams::{NewPublication, Stream, StreamPublisher, StreamRegistry};

pub(super) const SCHEME: &str = "stream:";
const PLACEHOLDERS: [&str; 4] = ["{device}", "{source}", "{api}", "{type}"];
/// Limit on messages that wait for their commit.
const MAX_IN_FLIGHT: usize = 256;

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
    pub(super) streams: Arc<StreamRegistry>,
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
        let payload = encode_payload(&outgoing, text_headers(&self.headers));
        outgoing.trace.record(&payload);
        let publication = NewPublication {
            key: outgoing.destination.clone().unwrap_or_else(|| self.address.topic.to_string()),
            payload: Some(payload.into()),
            retained: self.address.retained && outgoing.may_be_retained(),
            qos: if self.address.qos == 0 { Qos::BestEffort } else { Qos::Reliable },
            ..NewPublication::default()
        };
        let stream = self.find_stream(&publication.key);
        let publisher = StreamPublisher::service(self.tenant.as_str(), &self.consumer);
        let (queued_tx, queued_rx) = oneshot::channel();
        let previous_queued = self.previous_queued.lock().replace(queued_rx);
        Box::pin(async move {
            if let Some(previous_queued) = previous_queued {
                // Resolves when the previous message is queued or cancelled.
                let _ = previous_queued.await;
            }
            let receipt = stream?.publish(&publisher, publication).await;
            drop(queued_tx);
            receipt.await.map(drop).map_err(|error| to_failure(&error))
        })
    }
}

impl StreamTransport {
    /// The stream, if the tenant may write to it and `topic` is valid.
    fn find_stream(&self, topic: &str) -> Result<Arc<Stream>, ClientFailure> {
        let refused = |reason: String| ClientFailure::new(ClientFailureKind::Refused, reason);
        let name = &self.address.stream;
        let stream = self.streams.get(name).ok_or_else(|| refused(format!("there is no stream '{name}'")))?;
        if self.tenant.as_str() == EXTERNAL_ORIGIN {
            return Err(refused("the tenant 'dsh' cannot write records".to_owned()));
        }
        stream.check_tenant(&self.tenant).map_err(|error| refused(error.to_string()))?;
        check_key(topic)
            .map_err(|reason| ClientFailure::message_refused(format!("the topic cannot be used: {reason}")))?;
        Ok(stream)
    }
}

fn to_failure(error: &RecordAppendError) -> ClientFailure {
    let reason = error.to_string();
    match error {
        RecordAppendError::TooLarge { .. } | RecordAppendError::TooLargeForKafka { .. } => {
            ClientFailure::message_refused(reason)
        }
        RecordAppendError::Deleted => ClientFailure::new(ClientFailureKind::Refused, reason),
        _ => ClientFailure::new(ClientFailureKind::Unavailable, reason),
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
