//! The format `cumulocity`, and the interface to the uplink that makes its requests. The uplink needs the inventory and
//! operations, which are in a higher crate.

use std::sync::Arc;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_client::http::EndpointClient;

use super::{Format, FormatConfig, HttpContext, RenderContext, http_uri};
use crate::output::kinds::http::batch::BatchEncoding;
use crate::output::skips::SkipReason;
use crate::output::transport::{BatchTransport, NOTIFICATION_HEADER, OutgoingMessage};
use crate::state_message::{STATES, STATES_FRAGMENT, VALUES_FIELD, body_fields, plain_values};

const MAX_GATEWAY_ID_BYTES: usize = 128;
const DEFAULT_POLL_SECONDS: u64 = 5;
const REQUIRED: &str = "is required for the format cumulocity";

/// `cumulocity` forwards to the Cumulocity tenant at `uri`, and needs `gatewayId`, `user` (as `TENANT/NAME`) and
/// `password`.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct CumulocityConfig {
    /// The gateway's external ID in the Cumulocity tenant, and the prefix of its devices' external IDs: up to 128 ASCII
    /// letters, digits and `. _ -`. Each gateway needs its own. Only for the format `cumulocity`, which requires it.
    #[schemars(extend("x-missing" = REQUIRED))]
    gateway_id: String,
    /// How often to ask Cumulocity for new operations. Only for the format `cumulocity`. Default: 5.
    #[schemars(range(min = 1, max = 86_400))]
    operation_poll_seconds: Option<u64>,
    /// The reference takes the description of this field from the format `tidegate`.
    set_values: Option<bool>,
}

impl FormatConfig for CumulocityConfig {
    const NAME: Option<&'static str> = Some("cumulocity");
    const NEEDS_HTTP: bool = true;

    fn build(self, target: &JsonFields<'_>) -> Result<Arc<dyn Format>, InvalidInput> {
        let uri = http_uri(target)?;
        if uri.query().is_some() || uri.path().contains('{') {
            let reason =
                "must be the tenant's URL without a query or placeholders, such as https://example.cumulocity.com";
            return Err(InvalidInput::new("uri", reason));
        }
        let required = |name: &str| target.get(name).ok_or_else(|| InvalidInput::new(name, REQUIRED));
        let user = json::string(required("user")?, "user")?.into_owned();
        required("password")?;
        if let Some(name) = ["gzip", "acceptRedirects"].into_iter().find(|name| target.get(name).is_some()) {
            return Err(InvalidInput::new(name, "is not available for the format cumulocity"));
        }
        // With a colon, the external ids of two gateways' devices could be the same.
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if !(1..=MAX_GATEWAY_ID_BYTES).contains(&self.gateway_id.len()) || !self.gateway_id.bytes().all(is_allowed) {
            let reason = format!("must have 1 to {MAX_GATEWAY_ID_BYTES} letters, digits and . _ -, such as box1");
            return Err(InvalidInput::new("gatewayId", reason));
        }
        let operation_poll_interval = Duration::from_secs(self.operation_poll_seconds.unwrap_or(DEFAULT_POLL_SECONDS));
        let sets_values = self.set_values.unwrap_or_default();
        Ok(Arc::new(CumulocityFormat {
            base_url: uri.to_string().trim_end_matches('/').to_owned(),
            options: UplinkOptions { gateway_id: self.gateway_id, user, operation_poll_interval, sets_values },
        }))
    }
}

struct CumulocityFormat {
    base_url: String,
    options: UplinkOptions,
}

/// The body of the event for a state message. The values are a list, because Cumulocity restricts the names of fields.
fn state_event(body: &[u8]) -> Option<String> {
    let body = body_fields(body)?;
    let to_entry = |(name, raw): (String, &str)| format!(r#"{{"name":{},"value":{raw}}}"#, Value::from(name));
    let entries: Vec<_> = plain_values(&body, VALUES_FIELD).into_iter().map(to_entry).collect();
    let mut fields = Vec::new();
    json::write_string_field("type", STATES_FRAGMENT, &mut fields);
    json::write_field("time", body.get("time")?, &mut fields);
    json::write_field("text", body.get("text").unwrap_or(r#""states""#), &mut fields);
    json::write_field(STATES_FRAGMENT, &format!("[{}]", entries.join(",")), &mut fields);
    Some(format!("{{{}}}", String::from_utf8_lossy(&fields)))
}

impl Format for CumulocityFormat {
    /// Cumulocity has no on/off values or texts, so states become an event.
    fn render(
        &self,
        mut message: OutgoingMessage,
        _context: &RenderContext<'_>,
    ) -> Result<OutgoingMessage, SkipReason> {
        let path = message.notification_path();
        if path.api != STATES {
            return Ok(message);
        }
        let source = path.source.to_owned();
        let event = state_event(&message.body).ok_or_else(|| SkipReason::of_empty_result(&message))?;
        message.body = event.into();
        if let Some((_, path)) = message.headers.iter_mut().find(|(name, _)| name == NOTIFICATION_HEADER) {
            let tenant = path.split('/').nth(1).unwrap_or_default();
            *path = format!("/{tenant}/events/{source}");
        }
        Ok(message)
    }

    fn is_uplink(&self) -> bool {
        true
    }

    fn sets_values(&self) -> bool {
        self.options.sets_values
    }

    fn batch_encoding(&self) -> Option<BatchEncoding> {
        Some(BatchEncoding::JsonArray)
    }

    fn default_batch_delay(&self) -> Duration {
        Duration::ZERO
    }

    fn batch_transport(&self, context: &HttpContext<'_>) -> Option<Arc<dyn BatchTransport>> {
        let factory = context.uplinks.expect("invariant: the factory is set at startup");
        Some(factory.create(UplinkSpec {
            output_id: context.output_id,
            tenant: context.tenant.clone(),
            base_url: self.base_url.clone(),
            options: self.options.clone(),
            client: context.client.clone(),
        }))
    }
}

/// The options of a target with `"format":"cumulocity"`.
#[derive(Clone, Debug)]
pub struct UplinkOptions {
    /// The gateway's external id in the cloud, and the prefix of its devices' external ids.
    pub gateway_id: String,
    /// The user in the cloud, such as `t123/box1`.
    pub user: String,
    /// How often to ask the cloud for pending operations.
    pub operation_poll_interval: Duration,
    /// Whether operations from the cloud may set the values of devices.
    pub sets_values: bool,
}

/// Everything that one uplink needs.
pub struct UplinkSpec {
    /// The id of the consumer's row in the table `push`.
    pub output_id: u64,
    /// The local tenant.
    pub tenant: Tenant,
    /// The URL of the cloud tenant, without a final slash.
    pub base_url: String,
    /// The gateway's identity in the cloud, and how it handles operations.
    pub options: UplinkOptions,
    /// Adds the credentials and the consumer's headers to each request.
    pub client: EndpointClient,
}
