//! Parses the URIs of MQTT push targets: `mqtt[s]://[user[:password]@]host[:port]/topic`.

use std::fmt;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use rustls::pki_types::ServerName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::InvalidInput;
use tidegate_base::secret::text;

use super::login_options::{LoginFields, LoginOptions, check_mqtt_string};
pub use super::strings::MAX_STRING_BYTES;
use super::strings::is_disallowed;
use crate::connector::ClientConnector;
use crate::endpoint::RemoteEndpoint;
use crate::field_checks::check_bytes;

/// The default interval at which the client pings the broker.
const KEEP_ALIVE_SECONDS: u16 = 30;
/// The end of the user name that Azure IoT Hub expects.
const AZURE_API_VERSION: &str = "?api-version=2021-04-12";
const MAX_AZURE_DEVICE_ID_BYTES: usize = 128;

/// The MQTT version to use with a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("x-error" = "must be mqtt3.1.1 or mqtt5.0"))]
#[allow(missing_docs, reason = "comments on the variants would turn the schema's `enum` into a `oneOf`")]
pub enum BrokerProtocolVersion {
    #[serde(rename = "mqtt3.1.1")]
    V3,
    #[serde(rename = "mqtt5.0")]
    V5,
}

impl BrokerProtocolVersion {
    /// The supported versions, with their names.
    pub const ALL: [(&'static str, Self); 2] = [("mqtt3.1.1", Self::V3), ("mqtt5.0", Self::V5)];

    /// The name used in `mqttVersion`.
    pub fn name(self) -> &'static str {
        if self == Self::V3 { "mqtt3.1.1" } else { "mqtt5.0" }
    }
}

/// A broker with credentials and connection options. Consumers with the same login share a connection.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct BrokerLogin {
    /// The broker.
    pub endpoint: RemoteEndpoint,
    /// The protocol level to send in CONNECT.
    pub version: BrokerProtocolVersion,
    pub(crate) user: Option<String>,
    /// In plain text, so it must never be logged.
    pub password: Option<String>,
    /// The client id, will, certificates and other settings of the connection.
    pub options: Arc<LoginOptions>,
}

impl BrokerLogin {
    /// Creates a login with the default options.
    pub fn new(
        endpoint: RemoteEndpoint,
        version: BrokerProtocolVersion,
        user: Option<String>,
        password: Option<String>,
    ) -> Self {
        Self { endpoint, version, user, password, options: Arc::default() }
    }

    pub(crate) fn keep_alive_seconds(&self) -> u16 {
        self.options.keep_alive_seconds.unwrap_or(KEEP_ALIVE_SECONDS)
    }

    /// `None` if each connection gets a random id.
    pub fn client_id(&self) -> Option<&str> {
        self.options.client_id.as_deref()
    }

    /// Whether connections log in with Azure SAS tokens instead of a password.
    pub fn has_sas_key(&self) -> bool {
        self.options.sas.is_some()
    }

    /// Adds the login's TLS options and proxy to the gateway's connector.
    pub fn connector(&self, shared: &ClientConnector) -> ClientConnector {
        shared.with_options(&self.options.connection)
    }

    /// Adds the other fields of an output or bridge to the login from its `uri`.
    pub fn complete(
        &mut self,
        uri: &str,
        user_field: Option<&str>,
        password_field: Option<&str>,
        fields: &LoginFields,
    ) -> Result<(), InvalidInput> {
        let Self { endpoint, version, user, password, options } = self;
        *options = Arc::new(fields.to_options(endpoint)?);
        if let Some(user) = user_field {
            check_mqtt_string("user", user)?;
        }
        if let Some(password) = password_field {
            check_bytes("password", password, MAX_STRING_BYTES)?;
        }
        for (name, in_uri, in_field) in [("user", &mut *user, user_field), ("password", &mut *password, password_field)]
        {
            if in_uri.is_some() && in_field.is_some() {
                return Err(InvalidInput::new(name, "is also in the URI; give it only once"));
            }
            *in_uri = in_uri.take().or_else(|| in_field.map(str::to_owned));
        }
        if let (Some(_), Some(device)) = (&options.sas, &options.client_id) {
            if password.is_some() {
                return Err(InvalidInput::new("sasKey", "cannot be combined with a password"));
            }
            // Percent-encoding can triple the id's length in the token, which must fit into an MQTT string.
            if device.len() > MAX_AZURE_DEVICE_ID_BYTES {
                let reason = format!("must have at most {MAX_AZURE_DEVICE_ID_BYTES} bytes with sasKey");
                return Err(InvalidInput::new("clientId", reason));
            }
            user.get_or_insert_with(|| format!("{}/{device}/{AZURE_API_VERSION}", endpoint.host));
        }
        if *version == BrokerProtocolVersion::V3 && user.is_none() && password.is_some() {
            return Err(InvalidInput::new("user", "is missing; with mqtt3.1.1, a password needs a user"));
        }
        if options.websocket_path.is_some() && !has_port(uri) {
            endpoint.port = default_websocket_port(endpoint);
        }
        Ok(())
    }
}

/// Whether a valid URI names a port.
fn has_port(uri: &str) -> bool {
    let authority = uri.split('/').nth(2).unwrap_or_default();
    let after_host = authority.rsplit(['@', ']']).next().unwrap_or_default();
    after_host.split_once(':').is_some_and(|(_, port)| !port.is_empty())
}

/// The destination of an MQTT output.
#[derive(Clone)]
pub struct MqttAddress {
    /// The original URI.
    uri: Box<str>,
    /// The broker, and how to connect to it.
    pub login: BrokerLogin,
    /// Where messages are published, from the URI's path.
    pub topic: Box<str>,
    /// The quality of service: 0 to 2.
    pub qos: u8,
    /// Whether publications have the retain flag.
    pub retained: bool,
    /// Whether a message is suspected when the connection ends after it. NGSI-LD subscriptions drop refused messages,
    /// so for them a faulty network must never look like one.
    pub blames_closes: bool,
}

impl MqttAddress {
    /// Whether `uri` starts with `mqtt://` or `mqtts://`.
    pub fn matches_scheme(uri: &str) -> bool {
        split_scheme(uri).is_some()
    }

    /// # Errors
    /// The error says what is wrong with the URI.
    pub fn parse(uri: &str, version: BrokerProtocolVersion, qos: u8) -> Result<Self, InvalidInput> {
        let reject = |reason: &str| Err(InvalidInput::new("uri", reason));
        let Some((scheme, rest)) = split_scheme(uri) else { return reject("must begin with mqtt:// or mqtts://") };
        if !uri.bytes().all(|byte| byte.is_ascii_graphic()) || rest.contains(['?', '#']) {
            return reject("must have spaces, ?, # and non-ASCII characters percent-encoded, as in %3F");
        }
        let (authority, topic) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, host_port) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let endpoint = parse_endpoint(scheme, host_port).map_err(|reason| InvalidInput::new("uri", reason))?;
        let decode = |text: &str| {
            let decoded = percent_decode_str(text).decode_utf8().ok().filter(|text| !text.contains('\0'));
            decoded
                .map(String::from)
                .ok_or_else(|| InvalidInput::new("uri", "must be UTF-8 without U+0000 once it is decoded"))
        };
        let topic = decode(topic)?;
        if topic.is_empty() {
            return reject("must have a topic after the host, as in mqtt://host/topic");
        }
        if topic.contains(['+', '#']) {
            return reject("must have a topic without the wildcards + and #");
        }
        if topic.len() > MAX_STRING_BYTES {
            return reject(&format!("must have a topic of at most {MAX_STRING_BYTES} bytes"));
        }
        let optional = |text: &str| if text.is_empty() { Ok(None) } else { decode(text).map(Some) };
        let (user, password) = (optional(user)?, optional(password)?);
        if version == BrokerProtocolVersion::V3 && user.is_none() && password.is_some() {
            return reject("must have a user if it has a password, unless the version is mqtt5.0");
        }
        let login = BrokerLogin::new(endpoint, version, user, password);
        Ok(Self { uri: uri.into(), login, topic: topic.into(), qos, retained: false, blames_closes: false })
    }

    /// Rejects a new address that brokers would refuse. Separate from [`MqttAddress::parse`], so that stored addresses
    /// stay readable.
    ///
    /// # Errors
    /// The error says what is wrong with the URI.
    pub fn check(&self) -> Result<(), InvalidInput> {
        let BrokerLogin { user, password, .. } = &self.login;
        let reason =
            if self.topic.contains(is_disallowed) || user.as_ref().is_some_and(|user| user.contains(is_disallowed)) {
                "must have no control characters or noncharacters in topic and user".to_owned()
            } else if matches!(self.topic.split('/').next(), Some("$SYS" | "$share")) {
                "must have a topic outside of $SYS and $share, which are the broker's own".to_owned()
            } else if [user, password].into_iter().flatten().any(|text| text.len() > MAX_STRING_BYTES) {
                format!("must have a user and a password of at most {MAX_STRING_BYTES} bytes")
            } else {
                return Ok(());
            };
        Err(InvalidInput::new("uri", reason))
    }
}

/// Redacts the password.
impl fmt::Display for MqttAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&text::mask(&self.uri))
    }
}

impl fmt::Debug for MqttAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self} ({}, QoS {})", self.login.version.name(), self.qos)
    }
}

/// Parses `mqtt[s]://host[:port]`. `advice` says where a login or a topic belongs.
pub fn parse_broker_url(url: &str, advice: &str) -> Result<RemoteEndpoint, String> {
    let (scheme, rest) = split_scheme(url).ok_or("must begin with mqtt:// or mqtts://")?;
    let host_port = rest.strip_suffix('/').unwrap_or(rest);
    if host_port.contains(['@', '/', '?', '#']) {
        return Err(format!("must have only a host and a port; {advice}"));
    }
    Ok(parse_endpoint(scheme, host_port)?)
}

/// Parses `host[:port]`. The default port depends on `scheme`.
fn parse_endpoint(scheme: &'static str, host_port: &str) -> Result<RemoteEndpoint, &'static str> {
    let (host, port) = match host_port.strip_prefix('[').and_then(|host_port| host_port.split_once(']')) {
        Some((host, "")) => (host, ""),
        Some((host, port)) => (host, port.strip_prefix(':').unwrap_or("x")),
        None => host_port.split_once(':').unwrap_or((host_port, "")),
    };
    if ServerName::try_from(host).is_err() {
        return Err("must name a host that can be connected to");
    }
    let port = match port {
        "" if scheme == "mqtts" => 8883,
        "" => 1883,
        digits => match digits.parse::<u16>() {
            Ok(port) if port > 0 && digits.bytes().all(|byte| byte.is_ascii_digit()) => port,
            _ => return Err("must have a port from 1 to 65535, or none"),
        },
    };
    Ok(RemoteEndpoint { scheme, host: host.to_owned(), port })
}

pub(crate) fn default_websocket_port(endpoint: &RemoteEndpoint) -> u16 {
    if endpoint.is_secure() { 443 } else { 80 }
}

/// Splits a URI that starts with `mqtt://` or `mqtts://` into its scheme and the rest.
fn split_scheme(uri: &str) -> Option<(&'static str, &str)> {
    let (scheme, rest) = uri.split_once("://")?;
    Some((["mqtt", "mqtts"].into_iter().find(|candidate| scheme.eq_ignore_ascii_case(candidate))?, rest))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn parse(uri: &str) -> Result<MqttAddress, String> {
        MqttAddress::parse(uri, BrokerProtocolVersion::V5, 1).map_err(|error| error.to_string())
    }

    #[test]
    fn parses_broker_credentials_and_topic() {
        for (uri, broker, user, password, topic) in [
            ("mqtt://h/t", "mqtt://h:1883", None, None, "t"),
            ("MQTTS://h/t", "mqtts://h:8883", None, None, "t"),
            ("mqtt://h:1884/a/b/", "mqtt://h:1884", None, None, "a/b/"),
            ("mqtt://h:/t", "mqtt://h:1883", None, None, "t"),
            ("mqtt://my_host//t", "mqtt://my_host:1883", None, None, "/t"),
            ("mqtt://@h/t", "mqtt://h:1883", None, None, "t"),
            ("mqtt://u@h/t@x:y", "mqtt://h:1883", Some("u"), None, "t@x:y"),
            ("mqtt://u:@h/t", "mqtt://h:1883", Some("u"), None, "t"),
            ("mqtt://:p@h/t", "mqtt://h:1883", None, Some("p"), "t"),
            ("mqtt://a%3Ab:p%3Aq%40r@h/t", "mqtt://h:1883", Some("a:b"), Some("p:q@r"), "t"),
            ("mqtt://u:p:q@h/t", "mqtt://h:1883", Some("u"), Some("p:q"), "t"),
            ("mqtt://[::1]/t", "mqtt://[::1]:1883", None, None, "t"),
            ("mqtt://[::1]:1885/t", "mqtt://[::1]:1885", None, None, "t"),
            ("mqtt://h/../a%20b/%C3%A4", "mqtt://h:1883", None, None, "../a b/ä"),
        ] {
            let MqttAddress { login, topic: found, .. } = parse(uri).unwrap();
            assert_eq!(
                (&*login.endpoint.to_string(), login.user.as_deref(), login.password.as_deref(), &*found),
                (broker, user, password, topic),
                "{uri}"
            );
        }
    }

    #[test]
    fn invalid_uris_are_rejected_with_the_cause() {
        for (uri, cause) in [
            ("mqtt://h", "a topic after the host"),
            ("mqtt://h/", "a topic after the host"),
            ("mqtt:///t", "a host"),
            ("mqtt://u@/t", "a host"),
            ("mqtt://::1/t", "a host"),
            ("mqtt://a..b/t", "a host"),
            ("mqtt://h:0/t", "a port"),
            ("mqtt://h:+1/t", "a port"),
            ("mqtt://h:70000/t", "a port"),
            ("mqtt://[::1]1/t", "a port"),
            ("mqtt://h/a/+/b", "wildcards"),
            ("mqtt://h/a%23", "wildcards"),
            ("mqtt://h/a?b", "percent-encoded"),
            ("mqtt://h/a#b", "percent-encoded"),
            ("mqtt://h/a b", "percent-encoded"),
            ("mqtt://h/ä", "percent-encoded"),
            ("mqtt://h/%ff", "UTF-8"),
            ("mqtt://h/a%00", "U+0000"),
            ("tcp://h/t", "must begin with mqtt://"),
        ] {
            let error = parse(uri).unwrap_err();
            assert!(error.starts_with("uri: ") && error.contains(cause), "{uri}: {error}");
        }
        let error = MqttAddress::parse("mqtt://:p@h/t", BrokerProtocolVersion::V3, 1).unwrap_err();
        assert!(error.to_string().contains("a user"));
    }

    #[test]
    fn password_is_redacted() {
        for (uri, shown) in [
            ("mqtt://h/t", "mqtt://h/t"),
            ("mqtt://u@h/t", "mqtt://u@h/t"),
            ("mqtt://u:p:q@h:1/t@x", "mqtt://u:***@h:1/t@x"),
            ("mqtt://:p@h/t", "mqtt://:***@h/t"),
        ] {
            let address = parse(uri).unwrap();
            assert_eq!(address.to_string(), shown);
            assert_eq!(format!("{address:?}"), format!("{shown} (mqtt5.0, QoS 1)"));
        }
    }
}
