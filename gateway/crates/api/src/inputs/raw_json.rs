//! The JSON form of a raw message.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::raw_message::{RawMessage, RawProperty};
use tidegate_base::time::timestamps;
use tidegate_input::sources::check_transport;

const FIELDS: [&str; 8] = ["topic", "clientId", "user", "time", "payload", "payloadBase64", "properties", "transport"];
/// Clients may send back a held message as they have read it.
const HELD_FIELDS: [&str; 2] = ["source", "error"];
const DEFAULT_TRANSPORT: &str = "mqtt";
/// Decoders name devices after the client by default, so a message without a client id still needs one.
const DEFAULT_CLIENT_ID: &str = "sample";

/// A raw message as an input received it.
// The fields are sorted by name, which is the order that `tidegate plugin try` prints.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct InputMessage {
    /// The client that sent the message.
    pub client_id: String,
    /// Why a held message failed. Absent if it only waits behind another.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The payload, if it is UTF-8 without control characters other than tabs and line breaks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// Any other payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("contentEncoding" = "base64"))]
    pub payload_base64: Option<String>,
    /// MQTT 5 properties, or the parameters of a webhook request. The values of a repeated name are an array.
    #[schemars(extend("additionalProperties" = {"type": ["string", "array"], "items": {"type": "string"}}))]
    pub properties: Map<String, Value>,
    /// The source key of a held message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// When the message arrived.
    #[schemars(extend("format" = "date-time"))]
    pub time: String,
    /// The message's topic.
    pub topic: String,
    /// How the message arrived.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = ["mqtt", "webhook", "stream", "driver", "poll", "host"]))]
    transport: Option<String>,
    /// The user that published the message to the gateway's broker.
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
}

/// Renders a message in a form from which [`parse_raw`] restores it.
pub fn render_raw(message: &RawMessage) -> InputMessage {
    let (payload, payload_base64) = render_payload(&message.payload);
    InputMessage {
        client_id: message.client_id.clone(),
        error: None,
        payload,
        payload_base64,
        properties: render_properties(&message.properties),
        source: None,
        time: timestamps::format_ms(message.time_ms),
        topic: message.topic.clone(),
        transport: Some(message.transport.clone()).filter(|transport| !transport.is_empty()),
        user: message.user.clone(),
    }
}

/// Returns the fields `payload` and `payloadBase64`. The first is set if the payload is text, and otherwise the second.
pub(crate) fn render_payload(payload: &[u8]) -> (Option<String>, Option<String>) {
    // Binary data can be valid UTF-8, but each control character would take six bytes in JSON.
    let is_binary = |char: char| char.is_control() && !matches!(char, '\t' | '\n' | '\r');
    match str::from_utf8(payload) {
        Ok(text) if !text.contains(is_binary) => (Some(text.to_owned()), None),
        _ => (None, Some(STANDARD.encode(payload))),
    }
}

/// The values of a repeated name become an array.
fn render_properties(properties: &[RawProperty]) -> Map<String, Value> {
    let mut rendered = Map::new();
    for RawProperty { name, value } in properties {
        let value = Value::from(value.as_str());
        match rendered.entry(name.as_str()).or_insert(Value::Null) {
            absent @ Value::Null => *absent = value,
            Value::Array(values) => values.push(value),
            first => *first = Value::Array(vec![first.take(), value]),
        }
    }
    rendered
}

/// Parses a message. Only the topic and a payload are required, and the time defaults to `now_ms`.
pub fn parse_raw(fields: &JsonFields<'_>, now_ms: i64) -> Result<RawMessage, InvalidInput> {
    fields.without(&HELD_FIELDS).reject_unknown(&FIELDS)?;
    let text = |name: &str| fields.get(name).map(|raw| json::string(raw, name).map(String::from)).transpose();
    let parse_time =
        |time: String| timestamps::parse(&time).map_err(|error| InvalidInput::new("time", error.to_string()));
    let transport = text("transport")?.unwrap_or_else(|| DEFAULT_TRANSPORT.to_owned());
    check_transport(&transport)?;
    Ok(RawMessage {
        topic: text("topic")?.ok_or_else(|| InvalidInput::new("topic", "is required, such as 'hall/temp'"))?,
        client_id: text("clientId")?.unwrap_or_else(|| DEFAULT_CLIENT_ID.to_owned()),
        payload: parse_payload(fields)?,
        time_ms: text("time")?.map_or(Ok(now_ms), parse_time)?,
        properties: parse_properties(fields.get("properties").unwrap_or("{}"))
            .map_err(|error| error.within("properties"))?,
        transport,
        user: text("user")?,
        is_replay: false,
        is_resent: false,
        max_delay_ms: 0,
    })
}

pub(crate) fn parse_payload(fields: &JsonFields<'_>) -> Result<Vec<u8>, InvalidInput> {
    match (fields.get("payload"), fields.get("payloadBase64")) {
        (Some(raw), None) if raw.starts_with('"') => Ok(json::string(raw, "payload")?.as_bytes().to_vec()),
        (Some(raw), None) => Ok(raw.as_bytes().to_vec()),
        (None, Some(raw)) => STANDARD
            .decode(json::string(raw, "payloadBase64")?.as_bytes())
            .map_err(|_| InvalidInput::new("payloadBase64", "must be Base64 with padding")),
        (None, None) => Err(InvalidInput::new("payload", "is required, or payloadBase64 for a binary one")),
        (Some(_), Some(_)) => Err(InvalidInput::new("payloadBase64", "cannot be combined with payload")),
    }
}

fn parse_properties(object: &str) -> Result<Vec<RawProperty>, InvalidInput> {
    let mut properties = Vec::new();
    json::for_each_field(object, |name, raw| {
        let mut add = |raw: &str| -> Result<(), InvalidInput> {
            properties.push(RawProperty { name: name.to_string(), value: json::string(raw, &name)?.into_owned() });
            Ok(())
        };
        if raw.starts_with('[') { json::for_each_element(raw, add) } else { add(raw) }
    })?;
    Ok(properties)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;
    use tidegate_base::json::JsonLimits;

    use super::*;

    fn parse(text: &str) -> Result<RawMessage, InvalidInput> {
        parse_raw(&JsonFields::parse(text.as_bytes(), &JsonLimits::default()).unwrap(), 7)
    }

    #[test]
    fn rendered_messages_parse_to_the_original() {
        let property = |name: &str, value: &str| RawProperty { name: name.to_owned(), value: value.to_owned() };
        for (payload, is_text) in [(&b"21.5\n"[..], true), (b"", true), (b"\x01\x02", false), (b"\xff", false)] {
            let message = RawMessage {
                topic: "a/b".to_owned(),
                client_id: "c".to_owned(),
                payload: payload.to_vec(),
                time_ms: 1_798_270_000_123,
                properties: vec![property("a", "1"), property("a", "2"), property("a", "3"), property("b", "")],
                transport: "webhook".to_owned(),
                user: Some("u".to_owned()),
                is_replay: false,
                is_resent: false,
                max_delay_ms: 0,
            };
            let mut rendered = json!(render_raw(&message));
            assert_eq!(rendered["payload"].is_string(), is_text, "{rendered}");
            assert_eq!(rendered["properties"], json!({"a": ["1", "2", "3"], "b": ""}));
            (rendered["source"], rendered["error"]) = ("s".into(), "e".into());
            assert_eq!(parse(&rendered.to_string()).unwrap(), message);
        }
    }

    #[test]
    fn json_payload_is_taken_as_it_was_written() {
        let message = parse(r#"{"topic":"t","payload":{"v": 1.50}}"#).unwrap();
        assert_eq!((&*message.payload, message.time_ms), (&br#"{"v": 1.50}"#[..], 7));
    }

    #[test]
    fn errors_name_the_field() {
        for (text, field) in [
            (r#"{"payload":"1"}"#, "topic"),
            (r#"{"topic":"t"}"#, "payload"),
            (r#"{"topic":"t","payload":"1","payloadBase64":"AA=="}"#, "payloadBase64"),
            (r#"{"topic":"t","payloadBase64":"!"}"#, "payloadBase64"),
            (r#"{"topic":"t","payload":"1","time":"today"}"#, "time"),
            (r#"{"topic":"t","payload":"1","transport":"mail"}"#, "transport"),
            (r#"{"topic":"t","payload":"1","properties":[]}"#, "properties"),
            (r#"{"topic":"t","payload":"1","properties":{"a":1}}"#, "properties.a"),
            (r#"{"topic":"t","payload":"1","qos":1}"#, "qos"),
        ] {
            assert_eq!(parse(text).unwrap_err().field, field, "{text}");
        }
    }
}
