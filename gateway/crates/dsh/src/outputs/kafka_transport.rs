//! Outputs to a topic of the Kafka cluster that backs the streams. The URI has the form `kafka:TOPIC`.

use std::future::ready;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use hyper::header::HeaderValue;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_client::failure::ClientFailure;
use tidegate_engine::output::transport::{OutgoingMessage, OutputTransport, text_headers};

use crate::streams::{KafkaMessage, StreamRegistry};

pub(super) const SCHEME: &str = "kafka:";
/// Kafka's limit on the length of a topic name.
const MAX_TOPIC_CHARS: usize = 249;
/// Limit on messages that wait for the cluster's acknowledgement.
const MAX_IN_FLIGHT: usize = 256;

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

    fn to_message<'a>(
        &'a self,
        outgoing: &'a OutgoingMessage,
        own_headers: &'a [(Box<str>, HeaderValue)],
    ) -> KafkaMessage<'a> {
        KafkaMessage {
            topic: &self.topic,
            key: outgoing.key.clone().unwrap_or_else(|| outgoing.notification_path().source.to_owned()),
            value: outgoing.body.clone(),
            headers: outgoing.metadata(text_headers(own_headers)).collect(),
            retained: self.retained == Some(true) && outgoing.may_be_retained(),
        }
    }
}

/// One consumer's transport to a Kafka topic.
pub(super) struct KafkaTransport {
    pub(super) streams: Arc<StreamRegistry>,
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
        let message = self.address.to_message(&outgoing, &self.headers);
        let receipt = self.streams.produce_to_kafka(&self.tenant, &self.consumer, message);
        receipt.unwrap_or_else(|failure| Box::pin(ready(Err(failure))))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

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
    fn messages_have_the_source_as_key_and_their_metadata_as_headers() {
        let address = KafkaAddress::parse("kafka:stream.weather.edge", true).unwrap();
        let own_headers = [("X-Site".into(), HeaderValue::from_static("north"))];
        for (path, key) in [("/edge/events/urn:x/1%", "urn:x/1%"), ("/edge/events/2", "2")] {
            let outgoing = OutgoingMessage {
                headers: vec![("Tidegate-Notification".into(), path.to_owned())],
                media_type: "text/plain".into(),
                body: "21".into(),
                ..OutgoingMessage::default()
            };
            let message = address.to_message(&outgoing, &own_headers);
            assert_eq!((message.topic, &*message.key), ("stream.weather.edge", key));
            assert_eq!((&message.value[..], message.retained), (&b"21"[..], true));
            let headers = [("Content-Type", "text/plain"), ("Tidegate-Notification", path), ("X-Site", "north")];
            assert_eq!(message.headers, headers);
        }
    }
}
