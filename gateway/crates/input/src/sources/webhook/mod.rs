//! Inputs that receive HTTP requests. `tidegate_api::webhooks` has the route, and appends to their queues.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidegate_base::json::InvalidInput;
use tidegate_base::secret::Secret;
use tidegate_server::access::generate_password;
use tidegate_server::http::request::encode_path_segment;

use super::{GeneratedSecret, InputAddress, InputSource, SourceKind, SourceRequest};

pub(super) static KIND: SourceKind = SourceKind::new::<WebhookSource>("webhook", "webhook");

/// Marks a hash in place of the secret, so that a site that goes back from a revision can restore it.
const HASH_PREFIX: &str = "stored-sha256:";
const INVALID_SECRET: &str =
    "must have 16 to 256 printable ASCII characters without spaces; omit it to have one generated";

/// Receives HTTP POST requests. The body is the message, in any format and up to `mqtt.payload_bytes`. Its topic is the
/// path after the webhook's URL, or else the input's name.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(deny_unknown_fields)]
struct WebhookSource {
    /// The address that senders post to.
    #[schemars(extend("readOnly" = true))]
    url: Option<String>,
    /// What a sender passes as `Authorization: Bearer SECRET`, or as `?secret=SECRET`: 16 to 256 printable ASCII
    /// characters without spaces. If you omit it, an existing webhook keeps its secret. A new one gets a generated
    /// secret, except in a site file. That secret is shown once, because the gateway stores only a hash.
    #[schemars(length(min = 16, max = 256), extend("x-error" = INVALID_SECRET))]
    secret: Option<Secret>,
    /// In Base64. It replaces `secret` before the source is stored.
    #[serde(default, rename = "secret_sha256")]
    #[schemars(skip)]
    secret_sha256: String,
}

impl InputSource for WebhookSource {
    fn kind(&self) -> &'static SourceKind {
        &KIND
    }

    fn default_topic(&self) -> Option<&'static str> {
        Some("#")
    }

    fn resolve(&mut self, request: &SourceRequest<'_>) -> Result<Option<GeneratedSecret>, InvalidInput> {
        if let Some(secret) = self.secret.take() {
            // Other characters would not survive in an `Authorization` header.
            if !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(InvalidInput::new("secret", INVALID_SECRET));
            }
            let stored = secret.strip_prefix(HASH_PREFIX).filter(|hash| hash.len() == hash_secret(b"").len());
            self.secret_sha256 = stored.map_or_else(|| hash_secret(secret.as_bytes()), str::to_owned);
            return Ok(None);
        }
        if let Some(previous) = request.previous_as::<Self>() {
            self.secret_sha256.clone_from(&previous.secret_sha256);
            return Ok(None);
        }
        let value = generate_password();
        self.secret_sha256 = hash_secret(value.as_bytes());
        Ok(Some(GeneratedSecret { field: "secret", value }))
    }

    fn sent_topic<'a>(&self, input_name: &'a str, _topic: &'a str) -> &'a str {
        input_name
    }

    fn to_response(&self, InputAddress { base_url, tenant, name }: &InputAddress<'_>) -> Value {
        let url = format!("{base_url}/tidegate/v1/webhooks/{}/{name}", encode_path_segment(tenant.as_str()));
        json!(Self { url: Some(url), ..self.clone() })
    }

    fn to_site(&self) -> Value {
        json!(Self { secret: Some(format!("{HASH_PREFIX}{}", self.secret_sha256).as_str().into()), ..self.clone() })
    }

    fn setup_lines(&self) -> Vec<String> {
        let url = self.url.iter().map(|url| format!("webhook URL: {url}"));
        let secret = self.secret.as_deref().map(|secret| format!("webhook secret: {secret} (it is not shown again)"));
        url.chain(secret).collect()
    }
}

/// Whether `source` is a webhook with this secret. It takes the same time if there is no webhook.
pub fn verify_secret(source: Option<&(dyn InputSource + 'static)>, secret: &[u8]) -> bool {
    let webhook = source.and_then(<dyn InputSource>::downcast::<WebhookSource>);
    let hash = hash_secret(secret);
    let expected = webhook.map_or(&hash, |webhook| &webhook.secret_sha256);
    verify_slices_are_equal(expected.as_bytes(), hash.as_bytes()).is_ok() && webhook.is_some()
}

fn hash_secret(secret: &[u8]) -> String {
    STANDARD.encode(digest(&SHA256, secret))
}
