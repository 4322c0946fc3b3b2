//! Parses `notification.endpoint`: where and how the notifications of a subscription are sent.

use std::time::Duration;

use hyper::Uri;
use hyper::header::{HeaderName, HeaderValue};
use serde_json::{Map, Value};
use tidegate_base::json::InvalidInput;
use tidegate_client::endpoint;
use tidegate_client::http::uri::parse_uri;
use tidegate_client::mqtt::broker_uri::{BrokerProtocolVersion, MqttAddress as Broker};

/// Headers that the gateway sets itself.
const RESERVED_HEADERS: [&str; 8] =
    ["connection", "content-length", "date", "host", "keep-alive", "ngsild-tenant", "transfer-encoding", "upgrade"];
/// An entry of `receiverInfo` or `notifierInfo`.
type KeyValuePair = (Box<str>, Box<str>);
/// Maximum number of entries in `receiverInfo`, and in `notifierInfo`.
const MAX_PAIRS: usize = 64;

/// The media type of a notification or response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum MediaType {
    /// The context is in a `Link` header.
    #[default]
    Json,
    /// The context is in the body.
    JsonLd,
    /// Entities are GeoJSON features.
    GeoJson,
}

impl MediaType {
    pub(crate) const ALL: [(&'static str, Self); 3] = [
        ("application/json", Self::Json),
        ("application/ld+json", Self::JsonLd),
        ("application/geo+json", Self::GeoJson),
    ];

    pub(crate) fn media_type(self) -> &'static str {
        Self::ALL.into_iter().find(|(_, accept)| *accept == self).map_or("", |(name, _)| name)
    }
}

#[derive(Clone, Debug)]
pub(crate) enum EndpointAddress {
    /// Notifications are sent to this URI by POST.
    Http(Uri),
    /// Notifications are published to this broker and topic.
    Mqtt(Broker),
}

/// The delivery settings of a subscription.
#[derive(Clone, Debug)]
pub(crate) struct NotificationEndpoint {
    pub(crate) address: EndpointAddress,
    pub(crate) accept: MediaType,
    /// Additional headers, or metadata for MQTT.
    pub(crate) receiver_info: Vec<KeyValuePair>,
    /// The timeout for the receiver's response.
    pub(crate) timeout: Option<Duration>,
    /// How long to wait after a failure before sending again.
    pub(crate) cooldown: Duration,
}

impl NotificationEndpoint {
    /// Parses the field `endpoint`.
    ///
    /// # Errors
    /// Reports the first invalid field.
    pub(crate) fn parse(endpoint: &Value) -> Result<Self, InvalidInput> {
        let Value::Object(fields) = endpoint else { return Err(InvalidInput::new("", "must be an object with a uri")) };
        let allowed = ["uri", "accept", "receiverInfo", "notifierInfo", "timeout", "cooldown"];
        if let Some(name) = fields.keys().find(|name| !allowed.contains(&&***name)) {
            return Err(InvalidInput::new(name, "is not a field of an endpoint"));
        }
        let Some(uri) = fields.get("uri").and_then(Value::as_str) else {
            return Err(InvalidInput::new("uri", "must be a string"));
        };
        let accept = match fields.get("accept") {
            None => MediaType::default(),
            Some(name) => MediaType::ALL
                .into_iter()
                .find(|(type_name, _)| name.as_str() == Some(type_name))
                .map(|(_, accept)| accept)
                .ok_or_else(|| {
                    InvalidInput::new("accept", "must be application/json, application/ld+json or application/geo+json")
                })?,
        };
        let receiver_info = parse_pairs(fields, "receiverInfo")?;
        let address = if Broker::matches_scheme(uri) {
            if accept == MediaType::GeoJson {
                return Err(InvalidInput::new("accept", "cannot be application/geo+json over MQTT"));
            }
            let (version, qos) = parse_notifier_info(&parse_pairs(fields, "notifierInfo")?)?;
            EndpointAddress::Mqtt(Broker::parse(uri, version, qos)?)
        } else {
            parse_pairs(fields, "notifierInfo")?;
            let checked = receiver_info.iter().try_for_each(|(name, value)| check_header(name, value));
            checked.map_err(|reason| InvalidInput::new("receiverInfo", reason))?;
            EndpointAddress::Http(parse_uri(uri)?)
        };
        let media_type = receiver_info.iter().find(|(name, _)| name.eq_ignore_ascii_case("content-type"));
        if media_type.is_some_and(|(_, value)| &**value != accept.media_type()) {
            return Err(InvalidInput::new("receiverInfo", "has a Content-Type that contradicts accept"));
        }
        Ok(Self {
            address,
            accept,
            receiver_info,
            timeout: parse_milliseconds(fields, "timeout")?,
            cooldown: parse_milliseconds(fields, "cooldown")?.unwrap_or_default(),
        })
    }

    /// The scheme, host and port to connect to.
    pub(crate) fn remote_endpoint(&self) -> endpoint::RemoteEndpoint {
        match &self.address {
            EndpointAddress::Http(uri) => endpoint::RemoteEndpoint::from_uri(uri),
            EndpointAddress::Mqtt(broker) => broker.login.endpoint.clone(),
        }
    }
}

fn parse_milliseconds(fields: &Map<String, Value>, name: &str) -> Result<Option<Duration>, InvalidInput> {
    let Some(value) = fields.get(name) else { return Ok(None) };
    let number = value.as_f64().filter(|number| (1.0..=86_400_000.0).contains(number));
    let duration = number.map(|number| Duration::from_secs_f64(number / 1_000.0));
    duration.map(Some).ok_or_else(|| InvalidInput::new(name, "must be a number of milliseconds from 1 to 86400000"))
}

/// Parses `[{"key": "...", "value": "..."}]`.
fn parse_pairs(fields: &Map<String, Value>, name: &str) -> Result<Vec<KeyValuePair>, InvalidInput> {
    let Some(list) = fields.get(name) else { return Ok(Vec::new()) };
    let text = |pair: &Value, field: &str| pair.get(field).and_then(Value::as_str).map(str::to_owned);
    let pair = |pair: &Value| {
        let key = text(pair, "key").filter(|key| !key.is_empty())?;
        Some((key.into(), text(pair, "value")?.into()))
    };
    let pairs: Option<Vec<KeyValuePair>> = list.as_array().and_then(|elements| elements.iter().map(pair).collect());
    let pairs = pairs.filter(|pairs| pairs.len() <= MAX_PAIRS).ok_or_else(|| {
        InvalidInput::new(
            name,
            format!("must be an array of at most {MAX_PAIRS} objects with the string fields key and value"),
        )
    })?;
    let duplicate = pairs
        .iter()
        .enumerate()
        .find(|(index, (key, _))| pairs[..*index].iter().any(|(earlier_key, _)| earlier_key == key));
    match duplicate {
        Some((_, (key, _))) => Err(InvalidInput::new(name, format!("has '{key}' twice"))),
        None => Ok(pairs),
    }
}

/// Returns the MQTT version and QoS.
fn parse_notifier_info(pairs: &[KeyValuePair]) -> Result<(BrokerProtocolVersion, u8), InvalidInput> {
    let (mut version, mut qos) = (BrokerProtocolVersion::V5, 0);
    for (key, value) in pairs {
        if key.eq_ignore_ascii_case("MQTT-Version") {
            let entry = BrokerProtocolVersion::ALL.into_iter().find(|(name, _)| value.eq_ignore_ascii_case(name));
            version = entry
                .map(|(_, version)| version)
                .ok_or_else(|| InvalidInput::new("notifierInfo", "must have mqtt3.1.1 or mqtt5.0 as MQTT-Version"))?;
        } else if key.eq_ignore_ascii_case("MQTT-QoS") {
            qos = match &**value {
                "0" => 0,
                "1" => 1,
                "2" => 2,
                _ => return Err(InvalidInput::new("notifierInfo", "must have 0, 1 or 2 as MQTT-QoS")),
            };
        }
    }
    Ok((version, qos))
}

/// Rejects headers that are reserved or invalid.
pub(super) fn check_header(name: &str, value: &str) -> Result<(), String> {
    if RESERVED_HEADERS.contains(&name.to_ascii_lowercase().as_str()) {
        return Err(format!("has '{name}', a header that the gateway sets itself"));
    }
    if HeaderName::from_bytes(name.as_bytes()).is_err() || HeaderValue::from_bytes(value.as_bytes()).is_err() {
        return Err(format!("has '{name}', which cannot be sent as a header"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    #[test]
    fn rejects_invalid_endpoints() {
        for uri in [
            "mqtt://h",
            "mqtt://h/",
            "mqtt://h/a/#",
            "mqtt://h/a/+/b",
            "mqtt://h/a%23",
            "mqtt://h:0/t",
            "mqtt://h:99999/t",
            "mqtt:///t",
            "tcp://h:1883/t",
            "ws://h/t",
            "h/t",
            "",
        ] {
            assert!(
                NotificationEndpoint::parse(&json!({"uri": uri})).unwrap_err().to_string().starts_with("uri"),
                "{uri}"
            );
        }
        let error_for = |field: &str, value: Value| {
            let mut endpoint = json!({"uri": "mqtt://h/t"});
            endpoint[field] = value;
            NotificationEndpoint::parse(&endpoint).unwrap_err().to_string()
        };
        for (field, value) in [
            ("notifierInfo", json!([{"key": "MQTT-QoS", "value": "3"}])),
            ("notifierInfo", json!([{"key": "MQTT-QoS", "value": 1}])),
            ("notifierInfo", json!([{"key": "MQTT-Version", "value": "5"}])),
            ("notifierInfo", json!([{"key": "MQTT-QoS"}])),
            ("notifierInfo", json!({"version": "mqtt5.0"})),
            ("notifierInfo", json!([{"key": "", "value": "x"}])),
            ("notifierInfo", json!([{"key": "MQTT-QoS", "value": "1"}, {"key": "MQTT-QoS", "value": "1"}])),
            ("receiverInfo", json!([{"key": "a", "value": 1}])),
            ("receiverInfo", json!([{"key": "Content-Type", "value": "text/plain"}])),
            ("accept", json!("text/plain")),
            ("accept", json!("application/geo+json")),
            ("timeout", json!(0)),
            ("cooldown", json!("1")),
            ("url", json!("")),
        ] {
            assert!(error_for(field, value.clone()).starts_with(field), "{field} {value}");
        }
        let http_endpoint = json!({"uri": "http://h/", "receiverInfo": [{"key": "Host", "value": "x"}]});
        assert!(NotificationEndpoint::parse(&http_endpoint).unwrap_err().to_string().contains("Host"));
        let password_only =
            json!({"uri": "mqtt://:pw@h/t", "notifierInfo": [{"key": "MQTT-Version", "value": "mqtt3.1.1"}]});
        assert!(
            NotificationEndpoint::parse(&password_only).is_err(),
            "MQTT 3.1.1 allows no password without a user name"
        );
    }

    #[test]
    fn missing_fields_have_defaults() {
        let endpoint = NotificationEndpoint::parse(
            &json!({"uri": "mqtt://@h/t", "notifierInfo": [{"key": "other", "value": "x"}]}),
        );
        let NotificationEndpoint { address: EndpointAddress::Mqtt(broker), accept, cooldown, .. } = endpoint.unwrap()
        else {
            panic!()
        };
        assert_eq!(
            (broker.login.version, broker.qos, accept, cooldown),
            (BrokerProtocolVersion::V5, 0, MediaType::Json, Duration::ZERO)
        );
    }
}
