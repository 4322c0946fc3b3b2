//! Lets outputs write to Kafka topics, and decides which topics a tenant may write to.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tidegate_server::access::DEFAULT_TENANT;

use super::{NewPublication, Stream, StreamPublisher, StreamRegistry};
use crate::kafka::client::OutgoingRecord;
use crate::kafka::{Kafka, TOPIC_PREFIX, parse_topic, unavailable};
use crate::log::{EXTERNAL_ORIGIN, Envelopes, Qos};

/// An output's message to a Kafka topic.
pub(crate) struct KafkaMessage<'a> {
    pub(crate) topic: &'a str,
    /// Identifies the message's source. It is not escaped.
    pub(crate) key: String,
    pub(crate) value: Bytes,
    /// `Content-Type`, the `Tidegate-` headers, and the output's own headers, whose values are secrets.
    pub(crate) headers: Vec<(&'a str, &'a str)>,
    /// Whether the message becomes the latest value of its key. Only set for a stream's topic.
    pub(crate) retained: bool,
}

impl StreamRegistry {
    /// Checks that `tenant` may write to `topic`, and that Kafka is configured.
    pub(crate) fn check_kafka_output(&self, tenant: &Tenant, topic: &str) -> Result<(), String> {
        if let (kafka, Some(stream)) = self.authorize(tenant, topic)? {
            // Only to have the topic ready for the first message.
            let _ = kafka.prepare_topic(&stream.name, tenant.as_str());
        }
        Ok(())
    }

    /// Checks that `tenant` may write to `topic`, and returns the stream that the topic belongs to. All tenants share
    /// the gateway's Kafka user, so Kafka's ACLs cannot tell them apart.
    fn authorize(&self, tenant: &Tenant, topic: &str) -> Result<(&Kafka, Option<Arc<Stream>>), String> {
        let kafka = self.kafka.as_deref().ok_or("needs a Kafka cluster; set kafka.bootstrap_servers")?;
        if !topic.starts_with(TOPIC_PREFIX) {
            let is_own = topic.rsplit_once('.').is_some_and(|(_, owner)| owner == tenant.as_str());
            if !is_own && tenant.as_str() != DEFAULT_TENANT {
                return Err(format!("the tenant '{tenant}' can only write to Kafka topics that end in .{tenant}"));
            }
            return Ok((kafka, None));
        }
        if tenant.as_str() == EXTERNAL_ORIGIN {
            return Err("the tenant 'dsh' cannot write records".to_owned());
        }
        let Some((name, _)) = parse_topic(topic).filter(|(_, origin)| *origin == tenant.as_str()) else {
            return Err(format!("a stream's topic for the tenant '{tenant}' is named stream.NAME.{tenant}"));
        };
        let stream = self.get(name).ok_or_else(|| format!("there is no stream '{name}'"))?;
        stream.check_tenant(tenant).map_err(|error| error.to_string())?;
        Ok((kafka, Some(stream)))
    }

    /// Queues the record at once, in call order. The future resolves when all in-sync replicas have it. In a stream's
    /// topic, the output's name is recorded as the `publisher`.
    pub(crate) fn produce_to_kafka(
        &self,
        tenant: &Tenant,
        publisher: &str,
        KafkaMessage { topic, key, value, headers, retained }: KafkaMessage<'_>,
    ) -> Result<BoxFuture<'static, Result<(), ClientFailure>>, ClientFailure> {
        let (kafka, stream) =
            self.authorize(tenant, topic).map_err(|reason| ClientFailure::new(ClientFailureKind::Refused, reason))?;
        if let Some(reason) = kafka.connection_error() {
            return Err(ClientFailure::new(ClientFailureKind::Unreachable, reason));
        }
        let (partition, Envelopes { key, data }) = match stream {
            None => (None, Envelopes { key: key.into(), data: value }),
            Some(stream) => {
                kafka.prepare_topic(&stream.name, tenant.as_str()).map_err(unavailable)?;
                let partition = stream.partition(&key);
                let publication = NewPublication {
                    key,
                    payload: Some(value),
                    retained,
                    qos: Qos::Reliable,
                    ..NewPublication::default()
                };
                let entry = StreamPublisher::service(tenant.as_str(), publisher).encode_entry(publication);
                (Some(partition), entry.into_envelopes())
            }
        };
        Ok(kafka.push(topic, OutgoingRecord { partition, time_ms: None, key: &key, value: &data, headers }))
    }
}
