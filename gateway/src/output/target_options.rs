//! Parses and validates the target of a push consumer: its URI, headers and options.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::Uri;
use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue};
use rustls::pki_types::ServerName;
use serde_json::{Map, Value};

use super::connection_options::ConnectionOptions;
use super::endpoint::PushEndpoint;
use super::http_client::RequestOptions;
use super::kafka_transport::KafkaAddress;
use super::mqtt::broker_uri::{BrokerProtocolVersion, MqttAddress};
use super::placeholders::{Template, TemplateKind};
use super::stream_transport::StreamAddress;
use super::target_format::{PushFormat, SendOptions, flag};
use super::target_secrets;
use crate::base::json::{self, InvalidInput, JsonFields, JsonLimits};

const MAX_URI_BYTES: usize = 2048;
/// Limits on a consumer's own headers: their number, and the total size of names and values.
const MAX_HEADERS: usize = 32;
const MAX_HEADER_BYTES: usize = 8 << 10;

/// Headers that a consumer may not set, because they belong to the connection, the message or the gateway.
const RESERVED_HEADERS: [&str; 9] =
    ["connection", "date", "expect", "host", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];
const RESERVED_PREFIXES: [&str; 3] = ["content-", "proxy-", "tidegate-"];

/// The protocol that a URI selects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Http,
    Mqtt,
    Stream,
    Kafka,
    /// A Kafka topic that belongs to a stream.
    KafkaStream,
}

/// The fields that every target accepts.
const COMMON_FIELDS: [&str; 9] = [
    "uri",
    "headers",
    "format",
    "contentType",
    "deadLetters",
    "maxPerSecond",
    "maxMessageBytes",
    "gatewayId",
    "operationPollSeconds",
];

/// The other fields, the protocols that accept them, and the error for other protocols.
const PROTOCOL_FIELDS: [(&[&str], &[Protocol], &str); 6] = [
    (
        &["mqttVersion", "clientId", "keepAliveSeconds", "will", "webSocket", "sasKey", "sasTokenSeconds"],
        &[Protocol::Mqtt],
        "is for endpoints with mqtt:// or mqtts:// only",
    ),
    (&["qos"], &[Protocol::Mqtt, Protocol::Stream], "is for endpoints with mqtt://, mqtts:// or stream: only"),
    (
        &["retained"],
        &[Protocol::Mqtt, Protocol::Stream, Protocol::KafkaStream],
        "only applies to targets with an MQTT or stream: URI, or with kafka:stream.NAME.TENANT",
    ),
    (&["user", "password", "tls", "proxy"], &[Protocol::Http, Protocol::Mqtt], "is for HTTP and MQTT endpoints only"),
    (&["batch", "gzip"], &[Protocol::Http], "is for endpoints with https:// or http:// only"),
    (
        &["maxInFlight"],
        &[Protocol::Mqtt, Protocol::Stream, Protocol::Kafka, Protocol::KafkaStream],
        "is not for HTTP endpoints, which get one request at a time",
    ),
];

/// The destination, by protocol.
#[derive(Clone, Debug)]
pub(crate) enum TargetAddress {
    /// `http` or `https`, with a host.
    Http(Uri),
    /// `mqtt` or `mqtts`.
    Mqtt(MqttAddress),
    /// `stream`.
    Stream(StreamAddress),
    /// `kafka`.
    Kafka(KafkaAddress),
}

/// Where a push consumer sends its messages, and in which form.
#[derive(Clone)]
pub struct PushTarget {
    pub(super) address: TargetAddress,
    /// The topic, or the URL's path and query, if it has placeholders.
    pub(super) template: Option<Template>,
    /// False for a target from a release in which braces in an HTTP or MQTT URI were ordinary characters.
    pub(super) expands_placeholders: bool,
    /// The values are secrets.
    pub(super) headers: Vec<(Box<str>, HeaderValue)>,
    /// The value of `Authorization`, if an HTTP target has a user.
    basic_auth: Option<HeaderValue>,
    pub(super) connection: ConnectionOptions,
    pub(super) options: SendOptions,
    /// The JSON form, with secrets.
    stored: Value,
}

impl std::fmt::Debug for PushTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.to_redacted_json())
    }
}

impl PushTarget {
    /// Whether the target is a stream of this gateway or a Kafka topic.
    #[must_use]
    pub fn is_stream_or_kafka(&self) -> bool {
        matches!(self.address, TargetAddress::Stream(_) | TargetAddress::Kafka(_))
    }

    /// Whether the target is a Cumulocity uplink.
    #[must_use]
    pub fn is_uplink(&self) -> bool {
        matches!(self.options.format, PushFormat::Cumulocity(_))
    }

    /// The name of the stream, if the target has a `stream:` URI.
    #[must_use]
    pub fn stream_name(&self) -> Option<&str> {
        match &self.address {
            TargetAddress::Stream(address) => Some(&address.stream),
            _ => None,
        }
    }

    /// Parses the JSON object `push` of a push consumer. Only `uri` is required.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn parse(object: &str, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let target = Self::parse_stored(object, true, limits)?;
        target_secrets::reject_redacted(&target.stored)?;
        Ok(target)
    }

    /// Parses a replacement for this target, in which `***` stands for a secret of this target.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn parse_update(&self, object: &str, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        JsonFields::from_validated(object, limits)?;
        let mut update = to_value(object)?;
        let restored_field = target_secrets::restore(&mut update, &self.stored)?;
        let expands_placeholders = self.expands_placeholders || update["uri"] != self.stored["uri"];
        let target = Self::parse_stored(&update.to_string(), expands_placeholders, limits)?;
        // Otherwise a user could read a secret by sending it to a server of their own.
        let has_same_peer = target.endpoint() == self.endpoint()
            && ["/proxy/url", "/tls/ca"].iter().all(|field| update.pointer(field) == self.stored.pointer(field));
        match restored_field {
            Some(field) if !has_same_peer => {
                let reason = "cannot keep its secret when the host, the proxy or the CA changes; give the secret again";
                Err(InvalidInput::new(&field, reason))
            }
            _ => Ok(target),
        }
    }

    pub(super) fn parse_stored(
        object: &str,
        expands_placeholders: bool,
        limits: &JsonLimits,
    ) -> Result<Self, InvalidInput> {
        let fields = JsonFields::from_validated(object, limits)?;
        let uri = fields.get("uri").map(|raw| json::string(raw, "uri")).transpose()?;
        let protocol = uri.as_deref().map_or(Protocol::Http, protocol_of);
        check_field_names(&fields, protocol)?;
        let uri = uri.ok_or_else(|| InvalidInput::new("uri", "is missing"))?;
        if uri.len() > MAX_URI_BYTES {
            return Err(uri_too_long());
        }
        let mut headers = fields
            .get("headers")
            .map_or(Ok(Vec::new()), |raw| parse_headers(raw, limits).map_err(|error| error.within("headers")))?;
        let (address, connection) = parse_address(&uri, protocol, &fields, limits)?;
        let (http_uri, basic_auth) = match &address {
            TargetAddress::Http(uri) => {
                headers.iter_mut().for_each(|(name, _)| name.make_ascii_lowercase());
                (Some(uri), parse_basic_auth(&fields, &headers)?)
            }
            _ => (None, None),
        };
        let options = SendOptions::parse(&fields, http_uri, limits)?;
        let stored = normalize(to_value(object)?, &address, &headers);
        let address = match (address, &options.format) {
            (TargetAddress::Http(uri), PushFormat::Influx(precision)) => {
                TargetAddress::Http(precision.request_uri(&uri))
            }
            (address, _) => address,
        };
        let template = match &address {
            TargetAddress::Stream(address) => Template::parse(&address.topic, TemplateKind::StreamTopic)?,
            TargetAddress::Http(uri) if expands_placeholders => {
                Template::parse(uri.path_and_query().map_or("", |path| path.as_str()), TemplateKind::Url)?
            }
            TargetAddress::Mqtt(_) if expands_placeholders => {
                Template::parse(uri.splitn(4, '/').nth(3).unwrap_or_default(), TemplateKind::MqttTopic)?
            }
            _ => None,
        };
        Ok(Self { address, template, expands_placeholders, headers, basic_auth, connection, options, stored })
    }

    /// Serializes the target, including its secrets, in the form that [`PushTarget::parse`] reads.
    #[must_use]
    pub fn to_stored_json(&self) -> String {
        self.stored.to_string()
    }

    /// Serializes the target for clients, with `***` in place of each secret.
    #[must_use]
    pub fn to_redacted_json(&self) -> Value {
        let mut target = target_secrets::redact(self.stored.clone());
        if let TargetAddress::Mqtt(address) = &self.address {
            target["uri"] = address.to_string().into();
        }
        target
    }

    /// The endpoint that the target connects to.
    pub(crate) fn endpoint(&self) -> PushEndpoint {
        match &self.address {
            TargetAddress::Http(uri) => PushEndpoint::from_uri(uri),
            TargetAddress::Mqtt(address) => address.login.endpoint.clone(),
            TargetAddress::Stream(address) => {
                PushEndpoint { scheme: "stream", host: address.stream.to_string(), port: 0 }
            }
            TargetAddress::Kafka(address) => PushEndpoint { scheme: "kafka", host: address.topic.to_string(), port: 0 },
        }
    }

    /// What each request to an HTTP target needs.
    pub(super) fn request_options(&self) -> RequestOptions {
        let headers = self.headers.iter().filter_map(|(name, value)| Some((name.parse().ok()?, value.clone())));
        let basic_auth = self.basic_auth.as_ref();
        RequestOptions {
            headers: headers.chain(basic_auth.map(|value| (AUTHORIZATION, value.clone()))).collect(),
            connection: self.connection.clone(),
            secrets: target_secrets::http_secrets(&self.stored),
            timeout: None,
        }
    }
}

fn protocol_of(uri: &str) -> Protocol {
    if StreamAddress::matches_scheme(uri) {
        Protocol::Stream
    } else if MqttAddress::matches_scheme(uri) {
        Protocol::Mqtt
    } else if KafkaAddress::is_stream_topic(uri) {
        Protocol::KafkaStream
    } else if KafkaAddress::matches_scheme(uri) {
        Protocol::Kafka
    } else {
        Protocol::Http
    }
}

fn check_field_names(fields: &JsonFields<'_>, protocol: Protocol) -> Result<(), InvalidInput> {
    for name in fields.iter().map(|field| &*field.name).filter(|name| !COMMON_FIELDS.contains(name)) {
        match PROTOCOL_FIELDS.iter().find(|(names, ..)| names.contains(&name)) {
            Some((_, protocols, _)) if protocols.contains(&protocol) => {}
            Some((.., reason)) => return Err(InvalidInput::new(name, *reason)),
            None => return Err(InvalidInput::new(name, "is not a known field of a push target")),
        }
    }
    Ok(())
}

fn parse_address(
    uri: &str,
    protocol: Protocol,
    fields: &JsonFields<'_>,
    limits: &JsonLimits,
) -> Result<(TargetAddress, ConnectionOptions), InvalidInput> {
    let qos = fields.get("qos").map_or(Ok(1), parse_qos)?;
    let retained = flag(fields, "retained")?.unwrap_or(false);
    Ok(match protocol {
        Protocol::Http => {
            let uri = parse_uri(uri)?;
            let connection = ConnectionOptions::parse(fields, &PushEndpoint::from_uri(&uri), limits)?;
            (TargetAddress::Http(uri), connection)
        }
        Protocol::Mqtt => {
            // Azure IoT Hub supports only MQTT 3.1.1.
            let default =
                if fields.get("sasKey").is_some() { BrokerProtocolVersion::V3 } else { BrokerProtocolVersion::V5 };
            let address = MqttAddress::parse(uri, fields.get("mqttVersion").map_or(Ok(default), parse_version)?, qos)?;
            let connection = ConnectionOptions::parse(fields, &address.login.endpoint, limits)?;
            (TargetAddress::Mqtt(address.with_options(fields, connection.clone(), limits)?), connection)
        }
        Protocol::Stream => {
            (TargetAddress::Stream(StreamAddress::parse(uri, qos, retained)?), ConnectionOptions::default())
        }
        Protocol::Kafka | Protocol::KafkaStream => {
            (TargetAddress::Kafka(KafkaAddress::parse(uri, retained)?), ConnectionOptions::default())
        }
    })
}

fn parse_basic_auth(
    fields: &JsonFields<'_>,
    headers: &[(Box<str>, HeaderValue)],
) -> Result<Option<HeaderValue>, InvalidInput> {
    let text = |name: &str| fields.get(name).map(|raw| json::string(raw, name)).transpose();
    let (user, password) = match (text("user")?, text("password")?) {
        (None, None) => return Ok(None),
        (None, Some(_)) => return Err(InvalidInput::new("user", "is required with a password")),
        (Some(user), password) => (user, password.unwrap_or_default()),
    };
    if user.is_empty() || user.contains(':') {
        return Err(InvalidInput::new("user", "must not be empty or contain a colon"));
    }
    if user.len() + password.len() > MAX_HEADER_BYTES {
        return Err(InvalidInput::new("password", format!("must have at most {MAX_HEADER_BYTES} bytes with the user")));
    }
    if headers.iter().any(|(name, _)| **name == *AUTHORIZATION.as_str()) {
        return Err(InvalidInput::new("user", "cannot be combined with the header Authorization; remove one of them"));
    }
    let value = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
    let mut value = HeaderValue::try_from(value).expect("invariant: Base64 is visible ASCII");
    value.set_sensitive(true);
    Ok(Some(value))
}

fn to_value(object: &str) -> Result<Value, InvalidInput> {
    serde_json::from_str(object).map_err(|error| InvalidInput::new("", error.to_string()))
}

/// Adds the defaults that responses have always shown, and gives the URI and the headers their canonical form.
fn normalize(mut target: Value, address: &TargetAddress, headers: &[(Box<str>, HeaderValue)]) -> Value {
    let header =
        |(name, value): &(Box<str>, HeaderValue)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into());
    target["headers"] = headers.iter().map(header).collect::<Map<_, _>>().into();
    match address {
        TargetAddress::Http(uri) => target["uri"] = uri.to_string().into(),
        TargetAddress::Mqtt(address) => {
            target["mqttVersion"] = address.login.version.name().into();
            target["qos"] = address.qos.into();
        }
        TargetAddress::Stream(address) => {
            target["qos"] = address.qos.into();
            target["retained"] = address.retained.into();
        }
        TargetAddress::Kafka(KafkaAddress { retained: Some(retained), .. }) => target["retained"] = (*retained).into(),
        TargetAddress::Kafka(_) => {}
    }
    target
}

fn parse_version(raw: &str) -> Result<BrokerProtocolVersion, InvalidInput> {
    let name = json::string(raw, "mqttVersion")?;
    let version_name = BrokerProtocolVersion::ALL.into_iter().find(|(version_name, _)| *version_name == name);
    version_name
        .map(|(_, version)| version)
        .ok_or_else(|| InvalidInput::new("mqttVersion", "must be mqtt3.1.1 or mqtt5.0"))
}

fn parse_qos(raw: &str) -> Result<u8, InvalidInput> {
    raw.parse().ok().filter(|qos| *qos <= 2).ok_or_else(|| InvalidInput::new("qos", "must be 0, 1 or 2"))
}

fn uri_too_long() -> InvalidInput {
    InvalidInput::new("uri", format!("must have at most {MAX_URI_BYTES} bytes"))
}

pub(crate) fn parse_uri(text: &str) -> Result<Uri, InvalidInput> {
    let reject = |reason: &str| Err(InvalidInput::new("uri", reason));
    if text.split(['/', '?']).nth(2).is_some_and(|authority| authority.contains('{')) {
        return reject("can have placeholders only after the host");
    }
    let Ok(uri) = text.parse::<Uri>() else { return reject("is not a URI") };
    // Check the stored form, which gains a `/` if the path is empty.
    if uri.to_string().len() > MAX_URI_BYTES {
        return Err(uri_too_long());
    }
    let Some(authority) = uri.authority().filter(|_| matches!(uri.scheme_str(), Some("http" | "https"))) else {
        return reject("must begin with https://, http://, mqtts:// or mqtt:// and a host, or with stream: or kafka:");
    };
    if authority.as_str().contains('@') {
        return reject("must not contain a user; put credentials in headers, or in user and password");
    }
    if text.contains('#') {
        return reject("must not have a fragment");
    }
    if ServerName::try_from(PushEndpoint::from_uri(&uri).host).is_err() {
        return reject("must name a host that can be connected to");
    }
    let port = authority.as_str().rsplit_once(']').map_or(authority.as_str(), |(_, port)| port).rsplit_once(':');
    if port.is_some_and(|(_, digits)| !digits.is_empty() && !matches!(digits.parse::<u16>(), Ok(1..))) {
        return reject("must have a port from 1 to 65535, or none");
    }
    Ok(uri)
}

/// Header names keep their case, because over MQTT they become JSON field names.
fn parse_headers(object: &str, limits: &JsonLimits) -> Result<Vec<(Box<str>, HeaderValue)>, InvalidInput> {
    let mut headers: Vec<(Box<str>, HeaderValue)> = Vec::new();
    let mut bytes = 0;
    for field in &JsonFields::from_validated(object, limits)? {
        let reject = |reason: &str| Err(InvalidInput::new(&field.name, reason));
        let Ok(name) = HeaderName::from_bytes(field.name.as_bytes()) else {
            return reject("is not a valid header name");
        };
        if RESERVED_HEADERS.contains(&name.as_str())
            || RESERVED_PREFIXES.iter().any(|prefix| name.as_str().starts_with(prefix))
        {
            return reject("is a header that the gateway sets itself");
        }
        let text = json::string(field.raw, &field.name)?;
        bytes += name.as_str().len() + text.len();
        let Some(mut value) = HeaderValue::from_str(&text).ok().filter(|_| text.is_ascii()) else {
            return reject("must be visible ASCII text");
        };
        value.set_sensitive(true);
        if headers.iter().any(|(existing, _)| existing.eq_ignore_ascii_case(&field.name)) {
            return reject("occurs twice");
        }
        headers.push(((*field.name).into(), value));
        if headers.len() > MAX_HEADERS || bytes > MAX_HEADER_BYTES {
            return Err(InvalidInput::new(
                "",
                format!("must be at most {MAX_HEADERS} headers of {MAX_HEADER_BYTES} bytes"),
            ));
        }
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    fn parse(object: &str) -> Result<PushTarget, String> {
        PushTarget::parse(object, &JsonLimits::default()).map_err(|error| error.to_string())
    }

    #[test]
    fn target_round_trips_through_its_stored_form() {
        let target =
            parse(r#"{"uri":"https://[2001:db8::1]/a?b=c","headers":{"Authorization":"Bearer \"x\"","X-A":""}}"#);
        let reparsed = parse(&target.unwrap().to_stored_json()).unwrap();
        assert_eq!(reparsed.endpoint().to_string(), "https://[2001:db8::1]:443");
        assert_eq!(
            reparsed.to_stored_json(),
            r#"{"headers":{"authorization":"Bearer \"x\"","x-a":""},"uri":"https://[2001:db8::1]/a?b=c"}"#
        );
        assert!(!format!("{reparsed:?} {}", reparsed.to_redacted_json()).contains("Bearer"), "a secret");
        let target =
            parse(r#"{"uri":"mqtt://u:s3cret@h/t","headers":{"X-Site":"a"},"mqttVersion":"mqtt3.1.1","qos":0}"#);
        let reparsed = parse(&target.unwrap().to_stored_json()).unwrap();
        assert!(reparsed.to_stored_json().contains("s3cret") && !format!("{reparsed:?}").contains("s3cret"));
        let shown =
            json!({"uri": "mqtt://u:***@h/t", "headers": {"X-Site": "***"}, "mqttVersion": "mqtt3.1.1", "qos": 0});
        assert_eq!(reparsed.to_redacted_json(), shown);
    }

    #[test]
    fn kafka_target_round_trips_through_its_stored_form() {
        for stored in [
            r#"{"headers":{"X-Site":"a"},"uri":"kafka:readings"}"#,
            r#"{"headers":{},"retained":true,"uri":"kafka:stream.weather.edge"}"#,
        ] {
            assert_eq!(parse(stored).unwrap().to_stored_json(), stored);
        }
        assert_eq!(parse(r#"{"uri":"kafka:readings"}"#).unwrap().endpoint().to_string(), "kafka:readings");
    }

    #[test]
    fn invalid_targets_name_the_field() {
        for (object, field) in [
            (r#"{}"#, "uri"),
            (r#"{"uri":1}"#, "uri"),
            (r#"{"uri":""}"#, "uri"),
            (r#"{"uri":"/a"}"#, "uri"),
            (r#"{"uri":"ftp://a.example"}"#, "uri"),
            (r#"{"uri":"https://"}"#, "uri"),
            (r#"{"uri":"https://u:p@a.example"}"#, "uri"),
            (r#"{"uri":"https://a.example/#b"}"#, "uri"),
            (r#"{"uri":"https://a b.example/"}"#, "uri"),
            (r#"{"uri":"https://a..example/"}"#, "uri"),
            (r#"{"uri":"https://a.example:0/"}"#, "uri"),
            (r#"{"uri":"https://a.example","url":""}"#, "url"),
            (r#"{"uri":"https://a.example","user":"a","password":"***"}"#, "password"),
            (r#"{"uri":"https://a.example","qos":1}"#, "qos"),
            (r#"{"uri":"https://a.example","mqttVersion":"mqtt5.0"}"#, "mqttVersion"),
            (r#"{"uri":"kafka:"}"#, "uri"),
            (r#"{"uri":"kafka:readings","retained":true}"#, "retained"),
            (r#"{"uri":"kafka:stream.weather.edge","retained":1}"#, "retained"),
            (r#"{"uri":"kafka:stream.weather.edge","qos":1}"#, "qos"),
            (r#"{"uri":"kafka:readings","mqttVersion":"mqtt5.0"}"#, "mqttVersion"),
            (r#"{"uri":"mqtt://a.example"}"#, "uri"),
            (r#"{"uri":"mqtt://a.example/t","qos":3}"#, "qos"),
            (r#"{"uri":"mqtt://a.example/t","qos":"1"}"#, "qos"),
            (r#"{"uri":"mqtt://a.example/t","mqttVersion":"5"}"#, "mqttVersion"),
            (r#"{"uri":"https://a.example","headers":[]}"#, "headers"),
            (r#"{"uri":"https://a.example","headers":{"a b":""}}"#, "headers.a b"),
            (r#"{"uri":"https://a.example","headers":{"a":"b\nc: d"}}"#, "headers.a"),
            (r#"{"uri":"https://a.example","headers":{"a":"ä"}}"#, "headers.a"),
            (r#"{"uri":"https://a.example","headers":{"a":1}}"#, "headers.a"),
            (r#"{"uri":"https://a.example","headers":{"a":"","A":""}}"#, "headers.A"),
            (r#"{"uri":"https://a.example","headers":{"Host":"b"}}"#, "headers.Host"),
            (r#"{"uri":"https://a.example","headers":{"Content-Length":"0"}}"#, "headers.Content-Length"),
            (r#"{"uri":"https://a.example","headers":{"transfer-encoding":"chunked"}}"#, "headers.transfer-encoding"),
            (r#"{"uri":"https://a.example","headers":{"Connection":"close"}}"#, "headers.Connection"),
            (r#"{"uri":"https://a.example","headers":{"Tidegate-Action":"x"}}"#, "headers.Tidegate-Action"),
        ] {
            let error = parse(object).unwrap_err();
            assert!(error.starts_with(&format!("{field}: ")), "{object}: {error}");
        }
        let long = |bytes: usize| format!(r#"{{"uri":"https://a.example/{}"}}"#, "x".repeat(bytes - 18));
        assert!(parse(&long(MAX_URI_BYTES)).is_ok());
        assert!(parse(&long(MAX_URI_BYTES + 1)).unwrap_err().contains("at most 2048"));
        let without_path = format!(r#"{{"uri":"https://a.example?{}"}}"#, "x".repeat(MAX_URI_BYTES - 18));
        assert!(parse(&without_path).unwrap_err().contains("at most 2048"));
        let many = |count: usize| {
            let headers: Vec<_> = (0..count).map(|index| format!(r#""x-{index}":"""#)).collect();
            parse(&format!(r#"{{"uri":"https://a.example","headers":{{{}}}}}"#, headers.join(",")))
        };
        assert!(many(MAX_HEADERS).is_ok());
        assert!(many(MAX_HEADERS + 1).unwrap_err().starts_with("headers: must be at most"));
        let large = |bytes: usize| {
            parse(&format!(r#"{{"uri":"https://a.example","headers":{{"a":"{}"}}}}"#, "x".repeat(bytes - 1)))
        };
        assert!(large(MAX_HEADER_BYTES).is_ok() && large(MAX_HEADER_BYTES + 1).is_err());
    }
}
