//! Outputs to an HTTP endpoint.

pub(crate) mod batch;
pub(crate) mod transport;

use std::sync::Arc;

use hyper::Uri;
use hyper::header::{AUTHORIZATION, HeaderValue};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::secret::Secret;
use tidegate_client::connection_options::{ConnectionFields, ConnectionOptions};
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::http::RequestOptions;
use tidegate_client::http::credentials::{TOKEN_PLACEHOLDER, basic_auth, uri_with_token};
use tidegate_client::http::uri::parse_uri;

use self::batch::{BatchEncoding, BatchFields};
use self::transport::{HttpBatchTransport, HttpTransport};
use super::destination::Destination;
use crate::output::formats::{Format, HttpContext};
use crate::output::placeholders::{Template, TemplateKind};
use crate::output::services::{OutputServices, TransportContext};
use crate::output::shared_fields::SharedFields;
use crate::output::transport::{BatchLimits, OutgoingMessage, Transport};

/// Followed by the tenant and the name of an input.
const WEBHOOK_PATH: &str = "/tidegate/v1/webhooks/";

/// Sends each message or batch as a POST request, one request at a time. A 2xx status confirms the delivery.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(title = "HTTP")]
pub(super) struct HttpConfig {
    /// The URL, with `https://`, or with `http://` if the gateway's settings allow that. Its path and query can contain
    /// the placeholders `{device}`, `{source}`, `{api}` and `{type}`. It cannot contain `user@` or `#`. Responses mask
    /// secret parameters but show the path, so write `{token}` there in place of a secret.
    #[schemars(extend("pattern" = "^[hH][tT][tT][pP][sS]?://[^#]+$"))]
    uri: String,
    /// A secret that replaces `{token}` in the URL, such as the token of a Telegram bot. Responses show it as `***`.
    #[schemars(length(min = 1, max = 1024))]
    token: Option<Secret>,
    /// The user for HTTP Basic authentication, without a colon. Cannot be combined with the header `Authorization`.
    user: Option<String>,
    /// The password of `user`. Responses show it as `***`.
    password: Option<Secret>,
    /// Sends several messages per request; `{}` uses the defaults. The formats `influx`, `cumulocity` and `tidegate`
    /// always send batches. If the URL has placeholders, a batch ends where the URL changes.
    batch: Option<BatchFields>,
    /// Whether each request is compressed, with or without batches. Not available for the formats `cumulocity` and
    /// `tidegate`. Default: `true` for the format `influx`, otherwise `false`.
    gzip: Option<bool>,
    /// Whether the statuses 302 and 303 count as delivered, as Google's Apps Script needs. The redirect is not followed.
    /// Not available for the formats `cumulocity` and `tidegate`. Default: `false`.
    accept_redirects: Option<bool>,
    #[serde(flatten)]
    connection: ConnectionFields,
    #[serde(flatten)]
    shared: SharedFields,
}

impl HttpConfig {
    pub(super) fn build(self, format: &Arc<dyn Format>) -> Result<Arc<dyn Destination>, InvalidInput> {
        let uri = parse_uri(&self.uri)?;
        Ok(Arc::new(HttpDestination {
            connection: self.connection.to_options(&RemoteEndpoint::from_uri(&uri))?,
            basic_auth: basic_auth(self.user.as_deref(), self.password.as_deref(), &self.shared.headers)?,
            batch: self.batch_for(&**format)?,
            request_uri: format.request_uri(&self.uri_with_token(&**format)?),
            uri,
            format: format.clone(),
            config: self,
        }))
    }

    fn uri_with_token(&self, format: &dyn Format) -> Result<Uri, InvalidInput> {
        if self.token.is_some() && format.is_uplink() {
            return Err(InvalidInput::new("token", "is not available for the format cumulocity"));
        }
        uri_with_token(&self.uri, self.token.as_deref())
    }

    fn batch_for(&self, format: &dyn Format) -> Result<Option<(BatchLimits, BatchEncoding)>, InvalidInput> {
        let batch = self.batch.unwrap_or_default();
        let encoding = match (format.batch_encoding(), batch.encoding) {
            (Some(_), Some(_)) => {
                return Err(InvalidInput::new("batch.encoding", "is determined by the format, so leave it out"));
            }
            (Some(encoding), None) | (None, Some(encoding)) => encoding,
            (None, None) if self.batch.is_some() => BatchEncoding::JsonArray,
            (None, None) => return Ok(None),
        };
        Ok(Some((batch.limits(format.default_batch_delay()), encoding)))
    }
}

struct HttpDestination {
    config: HttpConfig,
    format: Arc<dyn Format>,
    uri: Uri,
    /// `uri` with the secret token and the format's changes.
    request_uri: Uri,
    connection: ConnectionOptions,
    /// The value of `Authorization`, if the output has a user.
    basic_auth: Option<HeaderValue>,
    batch: Option<(BatchLimits, BatchEncoding)>,
}

impl Destination for HttpDestination {
    fn shared(&self) -> &SharedFields {
        &self.config.shared
    }

    fn endpoint(&self) -> RemoteEndpoint {
        RemoteEndpoint::from_uri(&self.uri)
    }

    fn check(&self, services: &OutputServices, _tenant: &Tenant) -> Result<(), InvalidInput> {
        services.connector.with_options(&self.connection).check(&self.endpoint())
    }

    fn transport(&self, context: &TransportContext<'_>) -> Transport {
        let headers = context.headers.iter().filter_map(|(name, value)| Some((name.parse().ok()?, value.clone())));
        let authorization = self.basic_auth.clone().map(|value| (AUTHORIZATION, value));
        let options = RequestOptions {
            headers: headers.chain(authorization).collect(),
            connection: self.connection.clone(),
            secrets: context.secrets.clone(),
            timeout: None,
        };
        let http = HttpTransport {
            client: context.services.http.client_for(self.endpoint(), options),
            uri: self.request_uri.clone(),
            gzip: self.config.gzip.unwrap_or(self.format.default_gzip()),
            accepts_redirects: self.config.accept_redirects.unwrap_or(false),
            blames_message_for_client_errors: false,
        };
        let Some((limits, encoding)) = self.batch else { return Transport::Single(Arc::new(http)) };
        let context = HttpContext {
            output_id: context.output_id,
            tenant: context.tenant,
            client: &http.client,
            uplinks: context.services.uplinks.get(),
            links: context.services.links.get(),
        };
        if let Some(transport) = self.format.batch_transport(&context) {
            return Transport::Batched(transport, limits);
        }
        let media_type = self.format.content_type().unwrap_or(encoding.media_type()).into();
        Transport::Batched(Arc::new(HttpBatchTransport { http, encoding, media_type }), limits)
    }

    fn topic_at_input<'a>(&'a self, message: &'a OutgoingMessage) -> Option<&'a str> {
        let path = message.destination.as_deref().unwrap_or(self.request_uri.path());
        let (_, tenant_and_input) = path.split_once(WEBHOOK_PATH)?;
        tenant_and_input.split(['/', '?']).nth(1)
    }

    fn normalize(&self, stored: &mut Value) {
        stored["uri"] = self.uri.to_string().into();
        let headers = self.config.shared.headers.iter();
        stored["headers"] = headers.map(|(name, value)| (name.to_ascii_lowercase(), value.as_str())).collect();
    }

    fn template(&self) -> Result<Option<Template>, InvalidInput> {
        match self.request_uri.path_and_query() {
            Some(path) if path.as_str().contains(TOKEN_PLACEHOLDER) => {
                Err(InvalidInput::new("token", "is required, because the uri contains {token}"))
            }
            Some(path) => Template::parse(path.as_str(), TemplateKind::Url),
            None => Ok(None),
        }
    }

    fn is_batched(&self) -> bool {
        self.batch.is_some()
    }
}
