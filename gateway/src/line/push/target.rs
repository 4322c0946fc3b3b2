//! Parses and validates the target of a push consumer: its URI, headers and options.

use hyper::Uri;
use hyper::header::{HeaderName, HeaderValue};
use rustls::pki_types::ServerName;
use serde_json::{Value, json};

use super::endpoint::Endpoint;
use super::mqtt::address::{self, Version};
use super::stream;
use crate::base::json;
use crate::base::json::{InvalidInput, JsonFields, JsonLimits};

const URI_BYTES: usize = 2048;
/// Limits on a consumer's own headers: their number, and the total size of names and values.
const HEADERS: usize = 32;
const HEADER_BYTES: usize = 8 << 10;

/// Headers that a consumer may not set, because they belong to the connection, the message or the gateway.
const RESERVED: [&str; 9] =
    ["connection", "date", "expect", "host", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];
const RESERVED_PREFIXES: [&str; 3] = ["content-", "proxy-", "tidegate-"];

/// Fields that HTTP targets do not accept.
const OF_MQTT: [&str; 2] = ["mqttVersion", "qos"];
const OF_STREAMS: &str = "retained";

/// The destination, by protocol.
#[derive(Clone, Debug)]
pub(crate) enum Address {
    /// `http` or `https`, with a host.
    Http(Uri),
    /// `mqtt` or `mqtts`.
    Mqtt(address::Address),
    /// `stream`.
    Stream(stream::Address),
}

/// Where a push consumer sends its messages, and which headers it adds.
#[derive(Clone, Debug)]
pub struct Target {
    pub(super) address: Address,
    /// The values are secrets.
    pub(super) headers: Vec<(Box<str>, HeaderValue)>,
}

impl Target {
    /// Whether the target is a stream of this gateway.
    #[must_use]
    pub fn is_stream(&self) -> bool {
        matches!(self.address, Address::Stream(_))
    }

    /// Parses the JSON object `{"uri", "headers", "mqttVersion", "qos", "retained"}`. Only `uri` is required.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn parse(object: &str, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let members = JsonFields::from_validated(object, limits)?;
        let is_known = |name: &str| ["uri", "headers", OF_STREAMS].contains(&name) || OF_MQTT.contains(&name);
        if let Some(unknown) = members.iter().find(|member| !is_known(&member.name)) {
            return Err(InvalidInput::new(&unknown.name, "is not a known field of a push target"));
        }
        let uri = members.get("uri").ok_or_else(|| InvalidInput::new("uri", "is missing"))?;
        let uri = json::string(uri, "uri")?;
        if uri.len() > URI_BYTES {
            return Err(too_long());
        }
        let mut headers = members
            .get("headers")
            .map_or(Ok(Vec::new()), |raw| parse_headers(raw, limits).map_err(|error| error.within("headers")))?;
        let is_stream = stream::Address::is_meant(&uri);
        if !is_stream && members.get(OF_STREAMS).is_some() {
            return Err(InvalidInput::new(OF_STREAMS, "is for streams of this gateway only, with stream:"));
        }
        let address = if is_stream {
            if members.get("mqttVersion").is_some() {
                return Err(InvalidInput::new("mqttVersion", "is for endpoints with mqtt:// or mqtts:// only"));
            }
            let qos = members.get("qos").map_or(Ok(1), parse_qos)?;
            let retained = members.get(OF_STREAMS).map_or(Ok(false), |raw| json::boolean(raw, OF_STREAMS))?;
            Address::Stream(stream::Address::parse(&uri, qos, retained)?)
        } else if address::Address::is_meant(&uri) {
            let version = members.get("mqttVersion").map_or(Ok(Version::V5), parse_version)?;
            let qos = members.get("qos").map_or(Ok(1), parse_qos)?;
            Address::Mqtt(address::Address::parse(&uri, version, qos)?)
        } else {
            let address = Address::Http(parse_uri(&uri)?);
            headers.iter_mut().for_each(|(name, _)| name.make_ascii_lowercase());
            if let Some(name) = OF_MQTT.into_iter().find(|name| members.get(name).is_some()) {
                return Err(InvalidInput::new(name, "is for endpoints with mqtt:// or mqtts:// only"));
            }
            address
        };
        Ok(Self { address, headers })
    }

    /// Serializes the target, including its secrets, in the form that [`PushTarget::parse`] reads.
    #[must_use]
    pub fn stored(&self) -> String {
        let uri = match &self.address {
            Address::Http(uri) => uri.to_string(),
            Address::Mqtt(address) => address.written().to_owned(),
            Address::Stream(address) => address.written(),
        };
        self.render(&uri, |value| String::from_utf8_lossy(value.as_bytes()).into_owned()).to_string()
    }

    /// Serializes the target for clients, with the password and the header values redacted.
    #[must_use]
    pub fn shown(&self) -> Value {
        let uri = match &self.address {
            Address::Http(uri) => uri.to_string(),
            Address::Mqtt(address) => address.to_string(),
            Address::Stream(address) => address.written(),
        };
        self.render(&uri, |_| "***".to_owned())
    }

    fn render(&self, uri: &str, value: impl Fn(&HeaderValue) -> String) -> Value {
        let headers: serde_json::Map<_, _> =
            self.headers.iter().map(|(name, secret)| (name.to_string(), value(secret).into())).collect();
        let mut target = json!({"uri": uri, "headers": headers});
        if let Address::Mqtt(address) = &self.address {
            target["mqttVersion"] = address.login.version.name().into();
            target["qos"] = address.qos.into();
        }
        if let Address::Stream(address) = &self.address {
            target["qos"] = address.qos.into();
            target[OF_STREAMS] = address.retained.into();
        }
        target
    }

    /// The endpoint that the target connects to.
    pub(super) fn endpoint(&self) -> Endpoint {
        match &self.address {
            Address::Http(uri) => Endpoint::of(uri),
            Address::Mqtt(address) => address.login.endpoint.clone(),
            Address::Stream(address) => Endpoint { scheme: "stream", host: address.stream.to_string(), port: 0 },
        }
    }
}

fn parse_version(raw: &str) -> Result<Version, InvalidInput> {
    let name = json::string(raw, "mqttVersion")?;
    let known = Version::ALL.into_iter().find(|(known, _)| *known == name);
    known.map(|(_, version)| version).ok_or_else(|| InvalidInput::new("mqttVersion", "must be mqtt3.1.1 or mqtt5.0"))
}

fn parse_qos(raw: &str) -> Result<u8, InvalidInput> {
    raw.parse().ok().filter(|qos| *qos <= 2).ok_or_else(|| InvalidInput::new("qos", "must be 0, 1 or 2"))
}

fn too_long() -> InvalidInput {
    InvalidInput::new("uri", format!("must have at most {URI_BYTES} bytes"))
}

pub(crate) fn parse_uri(text: &str) -> Result<Uri, InvalidInput> {
    let refused = |reason: &str| Err(InvalidInput::new("uri", reason));
    let Ok(uri) = text.parse::<Uri>() else { return refused("is not a URI") };
    // Check the stored form, which gains a `/` if the path is empty.
    if uri.to_string().len() > URI_BYTES {
        return Err(too_long());
    }
    let Some(authority) = uri.authority().filter(|_| matches!(uri.scheme_str(), Some("http" | "https"))) else {
        return refused("must begin with https://, http://, mqtts:// or mqtt:// and a host, or with stream:");
    };
    if authority.as_str().contains('@') {
        return refused("must not contain a user; put credentials in headers");
    }
    if text.contains('#') {
        return refused("must not have a fragment");
    }
    if ServerName::try_from(Endpoint::of(&uri).host).is_err() {
        return refused("must name a host that can be connected to");
    }
    let port = authority.as_str().rsplit_once(']').map_or(authority.as_str(), |(_, port)| port).rsplit_once(':');
    if port.is_some_and(|(_, digits)| !digits.is_empty() && !matches!(digits.parse::<u16>(), Ok(1..))) {
        return refused("must have a port from 1 to 65535, or none");
    }
    Ok(uri)
}

/// Header names keep their case, because over MQTT they become JSON field names.
fn parse_headers(object: &str, limits: &JsonLimits) -> Result<Vec<(Box<str>, HeaderValue)>, InvalidInput> {
    let mut headers: Vec<(Box<str>, HeaderValue)> = Vec::new();
    let mut bytes = 0;
    for member in &JsonFields::from_validated(object, limits)? {
        let refused = |reason: &str| Err(InvalidInput::new(&member.name, reason));
        let Ok(name) = HeaderName::from_bytes(member.name.as_bytes()) else {
            return refused("is not a valid header name");
        };
        if RESERVED.contains(&name.as_str()) || RESERVED_PREFIXES.iter().any(|prefix| name.as_str().starts_with(prefix))
        {
            return refused("is a header that the gateway sets itself");
        }
        let text = json::string(member.raw, &member.name)?;
        bytes += name.as_str().len() + text.len();
        let Some(mut value) = HeaderValue::from_str(&text).ok().filter(|_| text.is_ascii()) else {
            return refused("must be visible ASCII text");
        };
        value.set_sensitive(true);
        if headers.iter().any(|(known, _)| known.eq_ignore_ascii_case(&member.name)) {
            return refused("occurs twice");
        }
        headers.push(((*member.name).into(), value));
        if headers.len() > HEADERS || bytes > HEADER_BYTES {
            return Err(InvalidInput::new("", format!("must be at most {HEADERS} headers of {HEADER_BYTES} bytes")));
        }
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn parse(object: &str) -> Result<Target, String> {
        Target::parse(object, &JsonLimits::default()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_target_comes_back_from_its_stored_form() {
        let target =
            parse(r#"{"uri":"https://[2001:db8::1]/a?b=c","headers":{"Authorization":"Bearer \"x\"","X-A":""}}"#);
        let again = parse(&target.unwrap().stored()).unwrap();
        assert_eq!(again.endpoint().to_string(), "https://2001:db8::1:443");
        assert_eq!(
            again.stored(),
            r#"{"headers":{"authorization":"Bearer \"x\"","x-a":""},"uri":"https://[2001:db8::1]/a?b=c"}"#
        );
        assert!(!format!("{again:?} {}", again.shown()).contains("Bearer"), "a secret");
        let target =
            parse(r#"{"uri":"mqtt://u:s3cret@h/t","headers":{"X-Site":"a"},"mqttVersion":"mqtt3.1.1","qos":0}"#);
        let again = parse(&target.unwrap().stored()).unwrap();
        assert!(again.stored().contains("s3cret") && !format!("{again:?}").contains("s3cret"));
        let shown =
            json!({"uri": "mqtt://u:***@h/t", "headers": {"X-Site": "***"}, "mqttVersion": "mqtt3.1.1", "qos": 0});
        assert_eq!(again.shown(), shown);
    }

    #[test]
    fn what_cannot_be_a_target_is_refused_with_its_member() {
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
        assert!(parse(&long(URI_BYTES)).is_ok());
        assert!(parse(&long(URI_BYTES + 1)).unwrap_err().contains("at most 2048"));
        let without_path = format!(r#"{{"uri":"https://a.example?{}"}}"#, "x".repeat(URI_BYTES - 18));
        assert!(parse(&without_path).unwrap_err().contains("at most 2048"));
        let many = |count: usize| {
            let headers: Vec<_> = (0..count).map(|at| format!(r#""x-{at}":"""#)).collect();
            parse(&format!(r#"{{"uri":"https://a.example","headers":{{{}}}}}"#, headers.join(",")))
        };
        assert!(many(HEADERS).is_ok());
        assert!(many(HEADERS + 1).unwrap_err().starts_with("headers: must be at most"));
        let large = |bytes: usize| {
            parse(&format!(r#"{{"uri":"https://a.example","headers":{{"a":"{}"}}}}"#, "x".repeat(bytes - 1)))
        };
        assert!(large(HEADER_BYTES).is_ok() && large(HEADER_BYTES + 1).is_err());
    }
}
