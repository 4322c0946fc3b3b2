//! Outputs to a stream of this gateway.

use std::sync::Arc;

use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::field_checks::default_qos;
use tidegate_engine::output::kinds::{Destination, KindConfig, KindSelector, TargetRight, UsedItem};
use tidegate_engine::output::placeholders::{Template, TemplateKind};
use tidegate_engine::output::shared_fields::{InFlightLimit, SharedFields};
use tidegate_engine::output::transport::{OutgoingMessage, Transport};
use tidegate_engine::output::{OutputServices, TransportContext};
use tidegate_server::access::Role;

use super::stream_transport::{SCHEME, StreamAddress, StreamTransport};
use crate::streams::StreamRegistry;

/// Writes each message to a stream on this gateway, where MQTT clients can receive it. The user who sets up the output
/// also needs `ROLE_TIDEGATE_STREAM_DATA`.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(title = "Stream")]
pub(super) struct StreamConfig {
    /// `stream:NAME/TOPIC`. The stream must exist. The topic can contain the placeholders `{device}`, `{source}`,
    /// `{api}` and `{type}`, but not the wildcards `+` and `#`.
    #[schemars(extend("pattern" = "^stream:[^/#]+/[^#]+$"))]
    uri: String,
    /// The quality of service. With 0, a message may be dropped for a slow client. Default: 1.
    #[serde(default = "default_qos")]
    #[schemars(range(max = 1), extend("x-error" = "must be 0 or 1 for a stream"))]
    qos: u8,
    /// Whether each message becomes the latest value of its topic in the stream. Default: `false`.
    #[serde(default)]
    retained: bool,
    #[serde(flatten)]
    in_flight: InFlightLimit,
    #[serde(flatten)]
    shared: SharedFields,
}

impl KindConfig for StreamConfig {
    const SELECTOR: KindSelector = KindSelector::Schemes(&[SCHEME]);

    fn build(self) -> Result<Arc<dyn Destination>, InvalidInput> {
        let address = StreamAddress::parse(&self.uri, self.qos, self.retained)?;
        Ok(Arc::new(StreamDestination { config: self, address }))
    }
}

struct StreamDestination {
    config: StreamConfig,
    address: StreamAddress,
}

impl Destination for StreamDestination {
    fn shared(&self) -> &SharedFields {
        &self.config.shared
    }

    fn endpoint(&self) -> RemoteEndpoint {
        RemoteEndpoint { scheme: "stream", host: self.address.stream.to_string(), port: 0 }
    }

    fn check(&self, services: &OutputServices, _tenant: &Tenant) -> Result<(), InvalidInput> {
        if services.get::<StreamRegistry>().get(&self.address.stream).is_none() {
            return Err(InvalidInput::new("uri", format!("there is no stream '{}'", self.address.stream)));
        }
        Ok(())
    }

    fn transport(&self, context: &TransportContext<'_>) -> Transport {
        Transport::Single(Arc::new(StreamTransport {
            streams: context.services.get(),
            address: self.address.clone(),
            headers: context.headers.to_vec(),
            tenant: context.tenant.clone(),
            consumer: context.consumer.into(),
            previous_queued: Mutex::default(),
        }))
    }

    fn topic_at_input<'a>(&'a self, message: &'a OutgoingMessage) -> Option<&'a str> {
        Some(message.destination.as_deref().unwrap_or(&self.address.topic))
    }

    fn normalize(&self, stored: &mut Value) {
        stored["qos"] = self.address.qos.into();
        stored["retained"] = self.address.retained.into();
    }

    fn template(&self) -> Result<Option<Template>, InvalidInput> {
        Template::parse(&self.address.topic, TemplateKind::LiteralTopic)
    }

    fn max_in_flight(&self) -> Option<usize> {
        self.config.in_flight.max_in_flight
    }

    fn wraps_body(&self) -> bool {
        true
    }

    fn required_rights(&self, _services: &OutputServices, _tenant: &Tenant) -> Vec<(&'static str, TargetRight)> {
        vec![("writes records", TargetRight::Role(Role::TidegateStreamData.as_str()))]
    }

    fn used_item(&self) -> Option<UsedItem<'_>> {
        Some(UsedItem { section: "streams", name: &self.address.stream })
    }

    fn check_access(&self, services: &OutputServices, tenant: &Tenant) -> Result<(), String> {
        let Some(stream) = services.get::<StreamRegistry>().get(&self.address.stream) else { return Ok(()) };
        stream.check_tenant(tenant).map_err(|error| error.to_string())
    }
}
