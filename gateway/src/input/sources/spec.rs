//! Where an input's messages come from: the fields `webhook`, `broker` and `stream`.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::access::generate_password;
use crate::base::json::{self, InvalidInput, JsonFields, JsonLimits};
use crate::base::message::Tenant;
use crate::base::random::random;
use crate::http::request::encode_path_segment;
use crate::output::PushManager;
use crate::output::endpoint::PushEndpoint;
use crate::output::mqtt::broker_uri::{BrokerProtocolVersion, MAX_STRING_BYTES, parse_endpoint, split_scheme};

const MIN_SECRET_CHARS: usize = 16;
const MAX_SECRET_CHARS: usize = 256;
/// How many filters of an input are remembered, including the current one.
const MAX_REMEMBERED_FILTERS: usize = 8;

/// The source of an input. Its serialized form is stored, so the names must never change.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum InputSource {
    /// The gateway's own broker.
    Topic,
    Webhook(WebhookSpec),
    Broker(RemoteBrokerSpec),
    /// The name of a stream.
    Stream(String),
}

impl InputSource {
    /// Reads the source from the fields of an input that replaces `previous`. Also returns the secret of a webhook, if
    /// one was generated.
    pub(crate) fn parse(
        fields: &JsonFields<'_>,
        previous: Option<&Self>,
    ) -> Result<(Self, Option<String>), InvalidInput> {
        match (fields.get("webhook"), fields.get("broker"), fields.get("stream")) {
            (None, None, None) => Ok((Self::Topic, None)),
            (Some(raw), None, None) => {
                let previous = if let Some(Self::Webhook(previous)) = previous { Some(previous) } else { None };
                let (webhook, secret) = WebhookSpec::parse(raw, previous).map_err(|error| error.within("webhook"))?;
                Ok((Self::Webhook(webhook), secret))
            }
            (None, Some(raw), None) => {
                let previous = if let Some(Self::Broker(previous)) = previous { Some(previous) } else { None };
                let filter = optional_text(fields, "topic")?.unwrap_or_default();
                // The prefix is not part of the topics, so the wildcards would be taken from the wrong levels.
                if filter.starts_with("$share/") {
                    return Err(InvalidInput::new("topic", "must not be a shared subscription"));
                }
                let broker = RemoteBrokerSpec::parse(raw, &filter, previous).map_err(|error| error.within("broker"))?;
                Ok((Self::Broker(broker), None))
            }
            (None, None, Some(raw)) => Ok((Self::Stream(json::short_string(raw, "stream")?.into_owned()), None)),
            (_, _, stream) => {
                let field = if stream.is_some() { "stream" } else { "broker" };
                Err(InvalidInput::new(field, "an input can have only one of 'webhook', 'broker' and 'stream'"))
            }
        }
    }

    /// The name and value of the source's field in the API, without secrets. [`InputSource::parse`] accepts it.
    pub(crate) fn render(&self, base_url: &str, tenant: &Tenant, name: &str) -> Option<(&'static str, Value)> {
        match self {
            Self::Topic => None,
            Self::Webhook(_) => {
                let url = format!("{base_url}/tidegate/v1/webhooks/{}/{name}", encode_path_segment(tenant.as_str()));
                Some(("webhook", json!({"url": url})))
            }
            Self::Broker(broker) => Some(("broker", broker.render())),
            Self::Stream(stream) => Some(("stream", stream.as_str().into())),
        }
    }

    /// The `transport` of the source's raw messages.
    pub(crate) fn transport(&self) -> &'static str {
        match self {
            Self::Topic | Self::Broker(_) => "mqtt",
            Self::Webhook(_) => "webhook",
            Self::Stream(_) => "stream",
        }
    }
}

/// A source that receives HTTP requests.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct WebhookSpec {
    /// In Base64.
    pub(crate) secret_sha256: String,
}

impl WebhookSpec {
    fn parse(raw: &str, previous: Option<&Self>) -> Result<(Self, Option<String>), InvalidInput> {
        let fields = parse_object(raw, &["secret"], "url")?;
        let with_secret = |secret: &str| Self { secret_sha256: hash_secret(secret.as_bytes()) };
        match (optional_text(&fields, "secret")?, previous) {
            (Some(secret), _) => {
                // Other characters would not survive in an `Authorization` header.
                let is_printable = secret.bytes().all(|byte| byte.is_ascii_graphic());
                if !is_printable || !(MIN_SECRET_CHARS..=MAX_SECRET_CHARS).contains(&secret.len()) {
                    let reason = format!(
                        "must have {MIN_SECRET_CHARS} to {MAX_SECRET_CHARS} printable ASCII characters without \
                         spaces; omit it to have one generated"
                    );
                    return Err(InvalidInput::new("secret", reason));
                }
                Ok((with_secret(&secret), None))
            }
            (None, Some(previous)) => Ok((previous.clone(), None)),
            (None, None) => {
                let secret = generate_password();
                Ok((with_secret(&secret), Some(secret)))
            }
        }
    }

    /// Whether `secret` is the secret of `webhook`. It takes the same time if there is no webhook.
    pub(crate) fn verify(webhook: Option<&Self>, secret: &[u8]) -> bool {
        let hash = hash_secret(secret);
        let expected = webhook.map_or(&hash, |webhook| &webhook.secret_sha256);
        verify_slices_are_equal(expected.as_bytes(), hash.as_bytes()).is_ok() && webhook.is_some()
    }
}

fn hash_secret(secret: &[u8]) -> String {
    STANDARD.encode(digest(&SHA256, secret))
}

/// A source that subscribes at another MQTT broker.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RemoteBrokerSpec {
    url: String,
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
    client_id: Option<String>,
    /// Kept apart from `client_id`, so that a copy of the rendered input gets a session of its own.
    generated_client_id: String,
    is_mqtt_5: bool,
    /// The input's filters, from the current one to the oldest. The session may still be subscribed to any of them.
    filters: Vec<String>,
}

impl RemoteBrokerSpec {
    fn parse(raw: &str, filter: &str, previous: Option<&Self>) -> Result<Self, InvalidInput> {
        let fields = parse_object(raw, &["url", "user", "password", "clientId", "version"], "generatedClientId")?;
        let mqtt_string = |name: &str| match optional_text(&fields, name)? {
            Some(text) if text.len() > MAX_STRING_BYTES || text.contains(char::is_control) => {
                let reason = format!("must have at most {MAX_STRING_BYTES} bytes, and no control characters");
                Err(InvalidInput::new(name, reason))
            }
            text => Ok(text),
        };
        let non_empty = |text: Option<String>| text.filter(|text| !text.is_empty());
        let (url, user) = (optional_text(&fields, "url")?.unwrap_or_default(), non_empty(mqtt_string("user")?));
        // Otherwise a user who may change the input could have the password sent to a server of their own.
        let same_login = previous.filter(|previous| previous.url == url && previous.user == user);
        let earlier = previous
            .iter()
            .flat_map(|previous| &previous.filters)
            .map(String::as_str)
            .filter(|earlier| *earlier != filter);
        let spec = Self {
            password: non_empty(mqtt_string("password")?.or_else(|| same_login?.password.clone())),
            client_id: non_empty(mqtt_string("clientId")?),
            // MQTT 3.1.1 brokers are only required to accept client ids of up to 23 letters and digits.
            generated_client_id: previous.map_or_else(
                || format!("tidegate{:014x}", u64::from_be_bytes(random()) >> 8),
                |previous| previous.generated_client_id.clone(),
            ),
            is_mqtt_5: match optional_text(&fields, "version")?.as_deref() {
                None | Some("mqtt3.1.1") => false,
                Some("mqtt5.0") => true,
                Some(_) => return Err(InvalidInput::new("version", "must be 'mqtt3.1.1' or 'mqtt5.0'")),
            },
            filters: [filter].into_iter().chain(earlier).take(MAX_REMEMBERED_FILTERS).map(str::to_owned).collect(),
            url,
            user,
        };
        spec.endpoint()?;
        if !spec.is_mqtt_5 && spec.user.is_none() && spec.password.is_some() {
            return Err(InvalidInput::new("user", "is required with a password, unless the version is mqtt5.0"));
        }
        Ok(spec)
    }

    fn render(&self) -> Value {
        let mut broker = json!({"url": self.url, "version": self.version().name()});
        if let Some(user) = &self.user {
            broker["user"] = user.as_str().into();
        }
        broker[if self.client_id.is_some() { "clientId" } else { "generatedClientId" }] = self.client_id().into();
        broker
    }

    /// The fields that [`InputSource::parse`] reads, including the password, but without defaults.
    pub(crate) fn to_json_with_password(&self) -> Value {
        let version = self.is_mqtt_5.then(|| self.version().name());
        let fields = [
            ("url", Some(self.url.as_str())),
            ("user", self.user.as_deref()),
            ("password", self.password.as_deref()),
            ("clientId", self.client_id.as_deref()),
            ("version", version),
        ];
        fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    /// Checks that the `push` settings allow a connection to the broker.
    pub(crate) fn check_allowed(&self, push_manager: &PushManager) -> Result<(), InvalidInput> {
        let checked = self.endpoint().and_then(|endpoint| push_manager.check(&endpoint));
        checked.map_err(|error| InvalidInput::new("broker.url", error.reason))
    }

    pub(crate) fn endpoint(&self) -> Result<PushEndpoint, InvalidInput> {
        let invalid = |reason: &str| InvalidInput::new("url", reason);
        let (scheme, rest) = split_scheme(&self.url).ok_or_else(|| invalid("must begin with mqtt:// or mqtts://"))?;
        let host_port = rest.strip_suffix('/').unwrap_or(rest);
        if host_port.contains(['@', '/', '?', '#']) {
            return Err(invalid("must have only a host and a port; use the fields 'user', 'password' and 'topic'"));
        }
        parse_endpoint(scheme, host_port).map_err(invalid)
    }

    pub(super) fn version(&self) -> BrokerProtocolVersion {
        if self.is_mqtt_5 { BrokerProtocolVersion::V5 } else { BrokerProtocolVersion::V3 }
    }

    pub(super) fn client_id(&self) -> &str {
        self.client_id.as_deref().unwrap_or(&self.generated_client_id)
    }

    /// The filters that the input had before its current one.
    pub(super) fn earlier_filters(&self) -> &[String] {
        self.filters.get(1..).unwrap_or_default()
    }
}

/// Parses an object with the fields `names`. The field `read_only` is ignored.
fn parse_object<'a>(raw: &'a str, names: &[&str], read_only: &str) -> Result<JsonFields<'a>, InvalidInput> {
    if !raw.starts_with('{') {
        return Err(InvalidInput::new("", "must be an object"));
    }
    let fields = JsonFields::from_validated(raw, &JsonLimits::default())?.without(&[read_only]);
    fields.reject_unknown(names)?;
    Ok(fields)
}

fn optional_text(fields: &JsonFields<'_>, name: &str) -> Result<Option<String>, InvalidInput> {
    fields.get(name).map(|raw| json::string(raw, name).map(String::from)).transpose()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn parse(input: &Value, previous: Option<&InputSource>) -> InputSource {
        let text = input.to_string();
        InputSource::parse(&JsonFields::parse(text.as_bytes(), &JsonLimits::default()).unwrap(), previous).unwrap().0
    }

    fn broker(source: InputSource) -> RemoteBrokerSpec {
        let InputSource::Broker(broker) = source else { panic!("not a broker") };
        broker
    }

    #[test]
    fn password_is_kept_only_for_the_same_url_and_user() {
        let stored = parse(&json!({"broker": {"url": "mqtt://a", "user": "u", "password": "p"}}), None);
        let (_, rendered) = stored.render("", &"edge".into(), "name").unwrap();
        assert!(parse(&json!({"broker": rendered}), Some(&stored)) == stored);
        for changed in [
            json!({"url": "mqtt://b", "user": "u"}),
            json!({"url": "mqtt://a", "user": "v"}),
            json!({"url": "mqtt://a", "user": "u", "password": ""}),
        ] {
            assert_eq!(broker(parse(&json!({"broker": changed}), Some(&stored))).password, None, "{changed}");
        }
        let copy = broker(parse(&json!({"broker": rendered}), None));
        assert_ne!(copy.client_id(), broker(stored).client_id());
    }

    #[test]
    fn only_the_latest_filters_are_remembered() {
        let mut source = None;
        for topic in ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "5"] {
            source = Some(parse(&json!({"topic": topic, "broker": {"url": "mqtt://a"}}), source.as_ref()));
        }
        assert_eq!(broker(source.unwrap()).earlier_filters(), ["9", "8", "7", "6", "4", "3", "2"]);
    }

    #[test]
    fn stored_form_stays_readable() {
        let stored = json!([
            "topic",
            {"webhook": {"secret_sha256": "ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0="}},
            {"broker": {"url": "mqtt://a", "user": "u", "password": "p", "client_id": null, "generated_client_id": "g",
                        "is_mqtt_5": true, "filters": ["a/#"]}},
            {"stream": "s"},
        ]);
        let sources: Vec<InputSource> = serde_json::from_value(stored.clone()).unwrap();
        assert_eq!(json!(sources), stored);
        let InputSource::Webhook(webhook) = &sources[1] else { panic!("not a webhook") };
        assert!(WebhookSpec::verify(Some(webhook), b"abc"));
        assert!(!WebhookSpec::verify(Some(webhook), b"abd") && !WebhookSpec::verify(None, b"abc"));
    }
}
