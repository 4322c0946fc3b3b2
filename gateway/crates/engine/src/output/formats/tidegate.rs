//! The format `tidegate`: the uplink of a site to a central Tidegate. Its requests are made in a higher crate.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::Deserialize;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_client::http::EndpointClient;

use super::{Format, FormatConfig, HttpContext, http_uri};
use crate::output::kinds::http::batch::BatchEncoding;
use crate::output::transport::BatchTransport;

const DEFAULT_HEARTBEAT_SECONDS: u32 = 60;
/// The longest time for which a site may stay silent.
pub const MAX_HEARTBEAT_SECONDS: u32 = 300;

/// `tidegate` links this site to the central Tidegate at `uri`, and needs the site's name as `user` and its key as
/// `password`.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct TidegateConfig {
    /// How often an idle site contacts the central gateway. Commands do not wait for it. Only for the format
    /// `tidegate`. Default: 60.
    #[schemars(range(min = 1, max = MAX_HEARTBEAT_SECONDS))]
    heartbeat_seconds: Option<u32>,
    /// Lets Cumulocity or the central gateway set the values of devices. Enabling it needs `ROLE_TIDEGATE_VALUE_SET`.
    /// Only for the formats `cumulocity` and `tidegate`. Default: false.
    set_values: Option<bool>,
    /// Whether to also send the series that clients write through InfluxDB's API. Only for the format `tidegate`.
    /// Default: true.
    series: Option<bool>,
    /// Shows the central gateway's operators the causes of this gateway's problems, which can quote user names,
    /// addresses and payloads. Enabling it needs `ROLE_TIDEGATE_OPERATOR`. Only for the format `tidegate`. Default: false.
    status_details: Option<bool>,
}

impl FormatConfig for TidegateConfig {
    const NAME: Option<&'static str> = Some("tidegate");
    const NEEDS_HTTP: bool = true;

    fn build(self, target: &JsonFields<'_>) -> Result<Arc<dyn Format>, InvalidInput> {
        let uri = http_uri(target)?;
        if uri.query().is_some() || uri.path().contains('{') {
            let reason = "must be the central gateway's URL without a query or placeholders, such as https://hub:8443";
            return Err(InvalidInput::new("uri", reason));
        }
        if let Some(name) = ["user", "password"].into_iter().find(|name| target.get(name).is_none()) {
            return Err(InvalidInput::new(
                name,
                "is required for the format tidegate; `tidegate site create` prints it",
            ));
        }
        if let Some(name) = ["gzip", "token", "acceptRedirects"].into_iter().find(|name| target.get(name).is_some()) {
            return Err(InvalidInput::new(name, "is not available for the format tidegate"));
        }
        Ok(Arc::new(LinkOptions {
            base_url: uri.to_string().trim_end_matches('/').to_owned(),
            heartbeat_seconds: self.heartbeat_seconds.unwrap_or(DEFAULT_HEARTBEAT_SECONDS),
            sets_values: self.set_values.unwrap_or_default(),
            sends_series: self.series.unwrap_or(true),
            sends_status_details: self.status_details.unwrap_or_default(),
        }))
    }
}

/// The options of a target with `"format":"tidegate"`.
#[derive(Clone)]
pub struct LinkOptions {
    /// The URL of the central gateway, without a final slash.
    pub base_url: String,
    /// How long the central gateway may hold a request for commands.
    pub heartbeat_seconds: u32,
    /// Whether the central gateway may set the values of devices.
    pub sets_values: bool,
    /// Whether the series of InfluxDB's API travel.
    pub sends_series: bool,
    /// Whether reports have the causes of problems.
    pub sends_status_details: bool,
}

impl Format for LinkOptions {
    fn is_uplink(&self) -> bool {
        true
    }

    fn site_link(&self) -> Option<&LinkOptions> {
        Some(self)
    }

    fn sets_values(&self) -> bool {
        self.sets_values
    }

    fn batch_encoding(&self) -> Option<BatchEncoding> {
        Some(BatchEncoding::JsonArray)
    }

    fn batch_transport(&self, context: &HttpContext<'_>) -> Option<Arc<dyn BatchTransport>> {
        let factory = context.links.expect("invariant: the factory is set at startup");
        Some(factory.create(LinkSpec {
            output_id: context.output_id,
            tenant: context.tenant.clone(),
            options: self.clone(),
            client: context.client.clone(),
        }))
    }
}

/// Everything that one link needs.
pub struct LinkSpec {
    /// The id of the output.
    pub output_id: u64,
    /// The local tenant.
    pub tenant: Tenant,
    /// What the user has set.
    pub options: LinkOptions,
    /// Adds the credentials and the output's headers to each request.
    pub client: EndpointClient,
}
