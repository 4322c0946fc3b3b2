//! Outputs to a Kafka topic.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_engine::output::kinds::{Destination, KindConfig, KindSelector, TargetRight};
use tidegate_engine::output::shared_fields::{InFlightLimit, SharedFields};
use tidegate_engine::output::transport::{OutgoingMessage, Transport};
use tidegate_engine::output::{OutputServices, TransportContext};
use tidegate_server::access::Role;

use super::kafka_transport::{KafkaAddress, KafkaTransport, SCHEME};
use crate::streams::StreamRegistry;

/// Writes each message to the Kafka cluster in the gateway's setting `kafka.bootstrap_servers`. A message is delivered
/// when all in-sync replicas have it. Every reader of the Kafka topic can see `headers`. The user who sets up the
/// output also needs `ROLE_TIDEGATE_STREAM_DATA`.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(title = "Kafka")]
pub(super) struct KafkaOutputConfig {
    /// `kafka:TOPIC`, without a host. The topic has up to 249 ASCII letters, digits and `. _ -`. It cannot be `.` or
    /// `..`, or begin with `__`. `kafka:stream.NAME.TENANT` is the Kafka topic of a stream.
    #[schemars(extend("pattern" = "^kafka:[A-Za-z0-9._-]{1,249}$"))]
    uri: String,
    /// Whether each message becomes the latest value of its MQTT topic in the stream. Only for
    /// `kafka:stream.NAME.TENANT`. Default: `false`.
    retained: Option<bool>,
    #[serde(flatten)]
    in_flight: InFlightLimit,
    #[serde(flatten)]
    shared: SharedFields,
}

impl KindConfig for KafkaOutputConfig {
    const SELECTOR: KindSelector = KindSelector::Schemes(&[SCHEME]);

    fn build(self) -> Result<Arc<dyn Destination>, InvalidInput> {
        let address = KafkaAddress::parse(&self.uri, self.retained.unwrap_or(false))?;
        if self.retained.is_some() && address.retained.is_none() {
            let reason = "only applies to targets with an MQTT or stream: URI, or with kafka:stream.NAME.TENANT";
            return Err(InvalidInput::new("retained", reason));
        }
        Ok(Arc::new(KafkaDestination { config: self, address }))
    }
}

struct KafkaDestination {
    config: KafkaOutputConfig,
    address: KafkaAddress,
}

impl Destination for KafkaDestination {
    fn shared(&self) -> &SharedFields {
        &self.config.shared
    }

    fn endpoint(&self) -> RemoteEndpoint {
        RemoteEndpoint { scheme: "kafka", host: self.address.topic.to_string(), port: 0 }
    }

    fn check(&self, services: &OutputServices, tenant: &Tenant) -> Result<(), InvalidInput> {
        let streams = services.get::<StreamRegistry>();
        streams.check_kafka_output(tenant, &self.address.topic).map_err(|reason| InvalidInput::new("uri", reason))
    }

    fn transport(&self, context: &TransportContext<'_>) -> Transport {
        Transport::Single(Arc::new(KafkaTransport {
            streams: context.services.get(),
            address: self.address.clone(),
            headers: context.headers.to_vec(),
            tenant: context.tenant.clone(),
            consumer: context.consumer.into(),
        }))
    }

    fn topic_at_input<'a>(&'a self, message: &'a OutgoingMessage) -> Option<&'a str> {
        let belongs_to_stream = self.address.retained.is_some();
        belongs_to_stream.then(|| message.notification_path().source)
    }

    fn normalize(&self, stored: &mut Value) {
        if let Some(retained) = self.address.retained {
            stored["retained"] = retained.into();
        }
    }

    fn max_in_flight(&self) -> Option<usize> {
        self.config.in_flight.max_in_flight
    }

    fn shares_keys(&self) -> bool {
        // In a stream, the key is the MQTT topic that clients subscribe to.
        self.address.retained.is_none()
    }

    fn required_rights(&self, _services: &OutputServices, _tenant: &Tenant) -> Vec<(&'static str, TargetRight)> {
        vec![("writes records", TargetRight::Role(Role::TidegateStreamData.as_str()))]
    }
}
