//! Parses and validates the target of a push consumer: its URI, headers and options.

use hyper::Uri;
use hyper::header::{HeaderName, HeaderValue};
use rustls::pki_types::ServerName;
use serde_json::{Value, json};

use super::endpoint::PushEndpoint;
use super::kafka_transport::KafkaAddress;
use super::mqtt::broker_uri::{self, BrokerProtocolVersion};
use super::stream_transport;
use crate::base::json;
use crate::base::json::{InvalidInput, JsonFields, JsonLimits};

const MAX_URI_BYTES: usize = 2048;
/// Limits on a consumer's own headers: their number, and the total size of names and values.
const MAX_HEADERS: usize = 32;
const MAX_HEADER_BYTES: usize = 8 << 10;

/// Headers that a consumer may not set, because they belong to the connection, the message or the gateway.
const RESERVED_HEADERS: [&str; 9] =
    ["connection", "date", "expect", "host", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];
const RESERVED_PREFIXES: [&str; 3] = ["content-", "proxy-", "tidegate-"];

/// Fields that HTTP and Kafka targets do not accept.
const MQTT_FIELDS: [&str; 2] = ["mqttVersion", "qos"];
const RETAINED_FIELD: &str = "retained";

/// The destination, by protocol.
#[derive(Clone, Debug)]
pub(crate) enum TargetAddress {
    /// `http` or `https`, with a host.
    Http(Uri),
    /// `mqtt` or `mqtts`.
    Mqtt(broker_uri::MqttAddress),
    /// `stream`.
    Stream(stream_transport::StreamAddress),
    /// `kafka`.
    Kafka(KafkaAddress),
}

/// Where a push consumer sends its messages, and which headers it adds.
#[derive(Clone, Debug)]
pub struct PushTarget {
    pub(super) address: TargetAddress,
    /// The values are secrets.
    pub(super) headers: Vec<(Box<str>, HeaderValue)>,
}

impl PushTarget {
    /// Whether the target is a stream of this gateway or a Kafka topic.
    #[must_use]
    pub fn is_stream_or_kafka(&self) -> bool {
        matches!(self.address, TargetAddress::Stream(_) | TargetAddress::Kafka(_))
    }

    /// The name of the stream, if the target has a `stream:` URI.
    #[must_use]
    pub fn stream_name(&self) -> Option<&str> {
        match &self.address {
            TargetAddress::Stream(address) => Some(&address.stream),
            _ => None,
        }
    }

    /// Parses the JSON object `{"uri", "headers", "mqttVersion", "qos", "retained"}`. Only `uri` is required.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn parse(object: &str, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let fields = JsonFields::from_validated(object, limits)?;
        let is_known = |name: &str| ["uri", "headers", RETAINED_FIELD].contains(&name) || MQTT_FIELDS.contains(&name);
        if let Some(unknown) = fields.iter().find(|field| !is_known(&field.name)) {
            return Err(InvalidInput::new(&unknown.name, "is not a known field of a push target"));
        }
        let uri = fields.get("uri").ok_or_else(|| InvalidInput::new("uri", "is missing"))?;
        let uri = json::string(uri, "uri")?;
        if uri.len() > MAX_URI_BYTES {
            return Err(uri_too_long());
        }
        let mut headers = fields
            .get("headers")
            .map_or(Ok(Vec::new()), |raw| parse_headers(raw, limits).map_err(|error| error.within("headers")))?;
        let is_stream = stream_transport::StreamAddress::matches_scheme(&uri);
        if !is_stream && !KafkaAddress::is_stream_topic(&uri) && fields.get(RETAINED_FIELD).is_some() {
            let reason = "only applies to targets with a stream: URI, or with kafka:stream.NAME.TENANT";
            return Err(InvalidInput::new(RETAINED_FIELD, reason));
        }
        let retained = fields.get(RETAINED_FIELD).map_or(Ok(false), |raw| json::boolean(raw, RETAINED_FIELD))?;
        let address = if is_stream {
            if fields.get("mqttVersion").is_some() {
                return Err(InvalidInput::new("mqttVersion", "is for endpoints with mqtt:// or mqtts:// only"));
            }
            let qos = fields.get("qos").map_or(Ok(1), parse_qos)?;
            TargetAddress::Stream(stream_transport::StreamAddress::parse(&uri, qos, retained)?)
        } else if broker_uri::MqttAddress::matches_scheme(&uri) {
            let version = fields.get("mqttVersion").map_or(Ok(BrokerProtocolVersion::V5), parse_version)?;
            let qos = fields.get("qos").map_or(Ok(1), parse_qos)?;
            TargetAddress::Mqtt(broker_uri::MqttAddress::parse(&uri, version, qos)?)
        } else {
            let address = if KafkaAddress::matches_scheme(&uri) {
                TargetAddress::Kafka(KafkaAddress::parse(&uri, retained)?)
            } else {
                headers.iter_mut().for_each(|(name, _)| name.make_ascii_lowercase());
                TargetAddress::Http(parse_uri(&uri)?)
            };
            if let Some(name) = MQTT_FIELDS.into_iter().find(|name| fields.get(name).is_some()) {
                return Err(InvalidInput::new(name, "is for endpoints with mqtt:// or mqtts:// only"));
            }
            address
        };
        Ok(Self { address, headers })
    }

    /// Serializes the target, including its secrets, in the form that [`PushTarget::parse`] reads.
    #[must_use]
    pub fn to_stored_json(&self) -> String {
        let uri = match &self.address {
            TargetAddress::Http(uri) => uri.to_string(),
            TargetAddress::Mqtt(address) => address.unredacted().to_owned(),
            TargetAddress::Stream(address) => address.to_uri(),
            TargetAddress::Kafka(address) => address.to_uri(),
        };
        self.render(&uri, |value| String::from_utf8_lossy(value.as_bytes()).into_owned()).to_string()
    }

    /// Serializes the target for clients, with the password and the header values redacted.
    #[must_use]
    pub fn to_redacted_json(&self) -> Value {
        let uri = match &self.address {
            TargetAddress::Http(uri) => uri.to_string(),
            TargetAddress::Mqtt(address) => address.to_string(),
            TargetAddress::Stream(address) => address.to_uri(),
            TargetAddress::Kafka(address) => address.to_uri(),
        };
        self.render(&uri, |_| "***".to_owned())
    }

    fn render(&self, uri: &str, value: impl Fn(&HeaderValue) -> String) -> Value {
        let headers: serde_json::Map<_, _> =
            self.headers.iter().map(|(name, secret)| (name.to_string(), value(secret).into())).collect();
        let mut target = json!({"uri": uri, "headers": headers});
        if let TargetAddress::Mqtt(address) = &self.address {
            target["mqttVersion"] = address.login.version.name().into();
            target["qos"] = address.qos.into();
        }
        if let TargetAddress::Stream(address) = &self.address {
            target["qos"] = address.qos.into();
            target[RETAINED_FIELD] = address.retained.into();
        }
        if let TargetAddress::Kafka(KafkaAddress { retained: Some(retained), .. }) = &self.address {
            target[RETAINED_FIELD] = (*retained).into();
        }
        target
    }

    /// The endpoint that the target connects to.
    pub(super) fn endpoint(&self) -> PushEndpoint {
        match &self.address {
            TargetAddress::Http(uri) => PushEndpoint::from_uri(uri),
            TargetAddress::Mqtt(address) => address.login.endpoint.clone(),
            TargetAddress::Stream(address) => {
                PushEndpoint { scheme: "stream", host: address.stream.to_string(), port: 0 }
            }
            TargetAddress::Kafka(address) => PushEndpoint { scheme: "kafka", host: address.topic.to_string(), port: 0 },
        }
    }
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
    let Ok(uri) = text.parse::<Uri>() else { return reject("is not a URI") };
    // Check the stored form, which gains a `/` if the path is empty.
    if uri.to_string().len() > MAX_URI_BYTES {
        return Err(uri_too_long());
    }
    let Some(authority) = uri.authority().filter(|_| matches!(uri.scheme_str(), Some("http" | "https"))) else {
        return reject("must begin with https://, http://, mqtts:// or mqtt:// and a host, or with stream: or kafka:");
    };
    if authority.as_str().contains('@') {
        return reject("must not contain a user; put credentials in headers");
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
