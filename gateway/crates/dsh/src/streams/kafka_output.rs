//! Lets outputs write to Kafka topics, and decides which topics a tenant may write to.

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use tidegate_base::message::Tenant;
use tidegate_engine::output::kinds::kafka::transport::{KafkaMessage, KafkaOutputError, KafkaSink};
use tidegate_server::access::DEFAULT_TENANT;

use super::{NewPublication, Stream, StreamPublisher, StreamRegistry};
use crate::kafka::client::OutgoingRecord;
use crate::kafka::{Kafka, TOPIC_PREFIX, parse_topic};
use crate::log::{EXTERNAL_ORIGIN, Envelopes, Qos};

impl KafkaSink for StreamRegistry {
    fn check(&self, tenant: &Tenant, topic: &str) -> Result<(), String> {
        if let (kafka, Some(stream)) = self.authorize(tenant, topic)? {
            // Only to have the topic ready for the first message.
            let _ = kafka.prepare_topic(&stream.name, tenant.as_str());
        }
        Ok(())
    }

    fn produce(&self, message: KafkaMessage) -> BoxFuture<'static, Result<(), KafkaOutputError>> {
        self.try_produce(message).unwrap_or_else(|error| ready(Err(error)).boxed())
    }
}

impl StreamRegistry {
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

    fn try_produce(
        &self,
        message: KafkaMessage,
    ) -> Result<BoxFuture<'static, Result<(), KafkaOutputError>>, KafkaOutputError> {
        let KafkaMessage { topic, tenant, publisher, key, value, headers, retained } = message;
        let (kafka, stream) = self.authorize(&tenant, &topic).map_err(KafkaOutputError::Refused)?;
        kafka.connection_error().map(KafkaOutputError::Unreachable).map_or(Ok(()), Err)?;
        let (partition, Envelopes { key, data }) = match stream {
            None => (None, Envelopes { key: key.into(), data: value }),
            Some(stream) => {
                kafka.prepare_topic(&stream.name, tenant.as_str()).map_err(KafkaOutputError::Unavailable)?;
                let partition = stream.partition(&key);
                let publication = NewPublication {
                    key,
                    payload: Some(value),
                    retained,
                    qos: Qos::Reliable,
                    ..NewPublication::default()
                };
                let entry = StreamPublisher::service(tenant.as_str(), &publisher).encode_entry(publication);
                (Some(partition), entry.into_envelopes())
            }
        };
        let headers = headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        Ok(kafka.push(&topic, OutgoingRecord { partition, time_ms: None, key: &key, value: &data, headers }))
    }
}
