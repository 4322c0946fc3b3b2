//! Outputs to a topic of the Kafka cluster that backs the streams. The URI has the form `kafka:TOPIC`.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::header::HeaderValue;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_client::failure::{ClientFailure, ClientFailureKind, Suspicion};

use crate::output::transport::{OutgoingMessage, OutputTransport, text_headers};

pub(super) const SCHEME: &str = "kafka:";
/// Kafka's limit on the length of a topic name.
const MAX_TOPIC_CHARS: usize = 249;
/// Limit on messages that wait for the cluster's acknowledgement.
const MAX_IN_FLIGHT: usize = 256;

/// Gives outputs access to the Kafka cluster.
pub trait KafkaSink: Send + Sync {
    /// Checks that `tenant` may write to `topic` and that Kafka is configured.
    ///
    /// # Errors
    /// The error is the reason, worded to follow "push.uri: ".
    fn check(&self, tenant: &Tenant, topic: &str) -> Result<(), String>;

    /// Queues the record at once, in call order. The future resolves when all in-sync replicas have it.
    fn produce(&self, message: KafkaMessage) -> BoxFuture<'static, Result<(), KafkaOutputError>>;
}

/// A message to write to a Kafka topic.
#[derive(Clone, PartialEq, Eq)]
pub struct KafkaMessage {
    /// The name of the Kafka topic.
    pub topic: Arc<str>,
    /// The tenant that writes the message.
    pub tenant: Tenant,
    /// The output's name, recorded as the publisher in a stream's topic.
    pub publisher: Box<str>,
    /// Identifies the message's source. It is not escaped.
    pub key: String,
    /// The body of the message.
    pub value: Bytes,
    /// `Content-Type`, the `Tidegate-` headers, and the consumer's own headers, whose values are secrets.
    pub headers: Vec<(String, String)>,
    /// Whether the message becomes the latest value of its key. Only set for a stream's topic.
    pub retained: bool,
}

/// Why a message could not be written to Kafka. Each variant has a description for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KafkaOutputError {
    /// The error persists until somebody changes a configuration.
    Refused(String),
    /// The record, or the batch that it was in, is too large.
    TooLarge(String),
    /// The cluster is overloaded or has an internal error.
    Unavailable(String),
    /// The cluster cannot be reached.
    Unreachable(String),
}

impl From<KafkaOutputError> for ClientFailure {
    fn from(error: KafkaOutputError) -> Self {
        match error {
            KafkaOutputError::Refused(reason) => Self::new(ClientFailureKind::Refused, reason),
            KafkaOutputError::TooLarge(reason) => {
                Self::new(ClientFailureKind::Refused, reason).with_suspicion(Suspicion::Strong)
            }
            // This includes a record that the cluster finds invalid.
            KafkaOutputError::Unavailable(reason) => {
                Self::new(ClientFailureKind::Unavailable, reason).with_suspicion(Suspicion::Weak)
            }
            KafkaOutputError::Unreachable(reason) => Self::new(ClientFailureKind::Unreachable, reason),
        }
    }
}

/// The destination of a Kafka output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KafkaAddress {
    pub(super) topic: Arc<str>,
    /// `None` unless the topic belongs to a stream, because other topics have no latest values.
    pub(super) retained: Option<bool>,
}

impl KafkaAddress {
    /// # Errors
    /// The error says what is wrong with the URI.
    pub(super) fn parse(uri: &str, retained: bool) -> Result<Self, InvalidInput> {
        let reject = |reason: &str| Err(InvalidInput::new("uri", reason));
        let topic = uri.strip_prefix(SCHEME).unwrap_or(uri);
        if topic.starts_with("//") {
            return reject(
                "must name only a topic, as in kafka:readings; the cluster is set by kafka.bootstrap_servers",
            );
        }
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if !(1..=MAX_TOPIC_CHARS).contains(&topic.len()) || !topic.bytes().all(is_allowed) {
            return reject(&format!(
                "must name a Kafka topic of 1 to {MAX_TOPIC_CHARS} letters, digits and . _ -, as in kafka:readings"
            ));
        }
        if matches!(topic, "." | "..") {
            return reject("must not name the topic . or .., which Kafka does not allow");
        }
        if topic.starts_with("__") {
            return reject("must not name a topic that begins with __, as Kafka's internal topics do");
        }
        Ok(Self { topic: topic.into(), retained: topic.starts_with("stream.").then_some(retained) })
    }
}

/// One consumer's transport to a Kafka topic.
pub(super) struct KafkaTransport {
    pub(super) kafka: Arc<dyn KafkaSink>,
    pub(super) address: KafkaAddress,
    pub(super) headers: Vec<(Box<str>, HeaderValue)>,
    pub(super) tenant: Tenant,
    pub(super) consumer: Box<str>,
}

impl OutputTransport for KafkaTransport {
    fn window(&self) -> usize {
        MAX_IN_FLIGHT
    }

    fn send(&self, outgoing: OutgoingMessage) -> BoxFuture<'static, Result<(), ClientFailure>> {
        outgoing.trace.record(&outgoing.body);
        let headers = outgoing.metadata(text_headers(&self.headers));
        let receipt = self.kafka.produce(KafkaMessage {
            topic: self.address.topic.clone(),
            tenant: self.tenant.clone(),
            publisher: self.consumer.clone(),
            key: outgoing.key.clone().unwrap_or_else(|| outgoing.notification_path().source.to_owned()),
            value: outgoing.body.clone(),
            headers: headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            retained: self.address.retained == Some(true) && outgoing.may_be_retained(),
        });
        Box::pin(async move { Ok(receipt.await?) })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::future::ready;

    use futures_util::FutureExt as _;
    use parking_lot::Mutex;

    use super::*;

    /// Records the messages, and refuses all but the first.
    #[derive(Default)]
    struct RecordingSink(Mutex<Vec<KafkaMessage>>);

    impl KafkaSink for RecordingSink {
        fn check(&self, _: &Tenant, _: &str) -> Result<(), String> {
            Ok(())
        }

        fn produce(&self, message: KafkaMessage) -> BoxFuture<'static, Result<(), KafkaOutputError>> {
            let mut messages = self.0.lock();
            messages.push(message);
            Box::pin(ready(if messages.len() == 1 { Ok(()) } else { Err(KafkaOutputError::Refused("no".into())) }))
        }
    }

    #[test]
    fn topic_names_follow_the_rules_of_kafka() {
        for topic in ["a", "Plant_1.readings-v2", "_a", "...", &"x".repeat(MAX_TOPIC_CHARS)] {
            let uri = format!("kafka:{topic}");
            assert_eq!(&*KafkaAddress::parse(&uri, false).unwrap().topic, topic);
        }
        for (topic, expected) in [
            ("", "1 to 249"),
            (&"x".repeat(MAX_TOPIC_CHARS + 1), "1 to 249"),
            ("a/b", "letters, digits"),
            ("a b", "letters, digits"),
            ("\u{e4}", "letters, digits"),
            ("{source}", "letters, digits"),
            (".", "does not allow"),
            ("..", "does not allow"),
            ("__consumer_offsets", "internal"),
            ("//broker.example:9092/readings", "kafka.bootstrap_servers"),
        ] {
            let error = KafkaAddress::parse(&format!("kafka:{topic}"), false).unwrap_err().to_string();
            assert!(error.contains(expected), "{topic}: {error}");
        }
    }

    #[test]
    fn messages_are_queued_in_call_order_with_the_source_as_key() {
        let sink = Arc::new(RecordingSink::default());
        let transport = KafkaTransport {
            kafka: sink.clone(),
            address: KafkaAddress::parse("kafka:stream.weather.edge", true).unwrap(),
            headers: vec![("X-Site".into(), HeaderValue::from_static("north"))],
            tenant: "edge".into(),
            consumer: "uplink".into(),
        };
        let [first, second] = ["/edge/events/urn:x/1%", "/edge/events/2"].map(|path| {
            let headers = vec![("Tidegate-Notification".into(), path.to_owned())];
            transport.send(OutgoingMessage {
                headers,
                media_type: "text/plain".into(),
                body: "21".into(),
                ..OutgoingMessage::default()
            })
        });
        // Neither future has been polled yet.
        let messages = sink.0.lock().clone();
        assert_eq!(messages.iter().map(|message| &*message.key).collect::<Vec<_>>(), ["urn:x/1%", "2"]);
        let KafkaMessage { topic, tenant, publisher, value, headers, retained, .. } = &messages[1];
        assert_eq!((&**topic, tenant.as_str(), &**publisher), ("stream.weather.edge", "edge", "uplink"));
        assert_eq!((&value[..], *retained), (&b"21"[..], true));
        let headers: Vec<_> = headers.iter().map(|(name, value)| format!("{name}: {value}")).collect();
        assert_eq!(headers, ["Content-Type: text/plain", "Tidegate-Notification: /edge/events/2", "X-Site: north"]);
        assert_eq!(first.now_or_never(), Some(Ok(())));
        assert_eq!(second.now_or_never(), Some(Err(ClientFailure::new(ClientFailureKind::Refused, "no"))));
    }
}
