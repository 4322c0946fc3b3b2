//! A message for a consumer that knows nothing of Cumulocity's frames: one JSON object, or the body with properties.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::IgnoredAny;
use tidegate_base::json::{self, JsonFields, write_field, write_string_field};
use tidegate_base::media_type;
use tidegate_base::message::Tenant;
use tidegate_base::notification_frame::ParsedNotification;
use tidegate_plugin::SourceDirectory;

use crate::backlog::{gap_id, is_gap, message_id};
use crate::delivery::ClaimedMessage;
use crate::output::formats::values::write_values;
use crate::output::transport::NotificationPath;
use crate::state_message::body_fields;

/// The JSON form is at most this many times as large as the frame, because a control character takes six bytes.
pub const MAX_JSON_GROWTH: usize = 8;

/// A gap takes the number of a lost message. Without this prefix, a client could take it for a duplicate.
const GAP_PREFIX: &str = "gap-";

fn format_id(claimed_id: u64) -> String {
    if is_gap(claimed_id) { format!("{GAP_PREFIX}{}", message_id(claimed_id)) } else { claimed_id.to_string() }
}

/// Returns the claimed id for the `id` of a plain message.
#[must_use]
pub fn parse_id(text: &str) -> Option<u64> {
    match text.strip_prefix(GAP_PREFIX) {
        Some(number) => number.parse().ok().map(gap_id),
        None => text.parse().ok(),
    }
}

/// The parts of a delivered message.
pub struct PlainMessage {
    id: String,
    delivery_count: u32,
    /// The source's external id, or else its id.
    device: String,
    source: String,
    api: String,
    notification: ParsedNotification,
}

impl PlainMessage {
    /// Parses a message of `tenant`, and looks up its device.
    pub fn new(message: &ClaimedMessage, tenant: &Tenant, sources: &dyn SourceDirectory) -> Self {
        let notification = ParsedNotification::parse(&message.stored);
        let description = String::from_utf8_lossy(&notification.description);
        let NotificationPath { api, source } = NotificationPath::parse(&description);
        let queued_id = (!notification.is_replayed).then_some(message.id);
        Self {
            id: format_id(message.id),
            delivery_count: message.delivery_count,
            device: sources.device_of_message(tenant, source, queued_id),
            source: source.to_owned(),
            api: api.to_owned(),
            notification,
        }
    }

    /// The message as one JSON object. The numbers of its body keep their digits.
    pub fn to_json(&self) -> String {
        let ParsedNotification { action, body, media_type, is_base64, is_replayed, is_late, .. } = &self.notification;
        let body_fields = self.body_fields();
        let mut fields = Vec::with_capacity(2 * body.len() + 256);
        write_string_field("id", &self.id, &mut fields);
        write_string_field("device", &self.device, &mut fields);
        write_field("time", body_fields.as_ref().and_then(time_of).unwrap_or("null"), &mut fields);
        write_values(&self.api, body_fields.as_ref(), &mut fields);
        match str::from_utf8(body).ok().filter(|_| !is_base64) {
            Some(text) if body_fields.is_some() || self.has_json_body() => write_field("body", text, &mut fields),
            Some(text) => write_string_field("body", text, &mut fields),
            None => write_string_field("bodyBase64", &STANDARD.encode(body), &mut fields),
        }
        write_string_field("contentType", media_type, &mut fields);
        write_string_field("api", &self.api, &mut fields);
        write_string_field("action", &String::from_utf8_lossy(action), &mut fields);
        write_string_field("source", &self.source, &mut fields);
        write_field("deliveryCount", itoa::Buffer::new().format(self.delivery_count), &mut fields);
        if *is_replayed {
            write_field("replayed", "true", &mut fields);
        }
        if *is_late {
            write_field("late", "true", &mut fields);
        }
        fields.insert(0, b'{');
        fields.push(b'}');
        String::from_utf8(fields).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned())
    }

    /// The object, or the bytes that a transform has returned.
    pub fn body(&self) -> &Bytes {
        &self.notification.body
    }

    /// The media type of [`PlainMessage::body`].
    pub fn media_type(&self) -> &str {
        &self.notification.media_type
    }

    /// The fields of the JSON form that do not repeat the body, as text.
    pub fn properties(&self) -> Vec<(&'static str, String)> {
        let body_fields = self.body_fields();
        let time = body_fields.as_ref().and_then(time_of).and_then(|raw| json::string(raw, "time").ok());
        let mut properties = vec![("id", self.id.clone()), ("device", self.device.clone())];
        properties.extend(time.map(|time| ("time", time.into_owned())));
        properties.extend([
            ("api", self.api.clone()),
            ("action", String::from_utf8_lossy(&self.notification.action).into_owned()),
            ("source", self.source.clone()),
            ("deliveryCount", self.delivery_count.to_string()),
        ]);
        if self.notification.is_replayed {
            properties.push(("replayed", true.to_string()));
        }
        if self.notification.is_late {
            properties.push(("late", true.to_string()));
        }
        properties
    }

    fn body_fields(&self) -> Option<JsonFields<'_>> {
        media_type::is_json(self.media_type()).then(|| body_fields(self.body()))?
    }

    /// A transform can declare JSON, and return something else.
    fn has_json_body(&self) -> bool {
        media_type::is_json(self.media_type()) && serde_json::from_slice::<IgnoredAny>(self.body()).is_ok()
    }
}

/// The body's `time` as a JSON string.
fn time_of<'a>(body: &JsonFields<'a>) -> Option<&'a str> {
    body.get("time").filter(|raw| raw.starts_with('"'))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::{Value, json};
    use tidegate_base::message::Message;
    use tidegate_base::notification_frame::encode_typed_message;

    use super::*;

    struct OneDevice;

    impl SourceDirectory for OneDevice {
        fn external_id(&self, _tenant: &Tenant, _source: &str) -> Option<String> {
            Some("pump \"1\"".to_owned())
        }

        fn name(&self, _tenant: &Tenant, _source: &str) -> Option<String> {
            None
        }
    }

    fn render(body: &[u8], content_type: Option<&str>) -> String {
        let example = Message::example(Bytes::new());
        let stored = encode_typed_message(&example, "measurements", body, content_type);
        PlainMessage::new(&ClaimedMessage { id: 7, stored, delivery_count: 2 }, &example.tenant, &OneDevice).to_json()
    }

    #[test]
    fn a_gap_and_the_lost_message_have_different_ids() {
        for (claimed_id, text) in [(7, "7"), (gap_id(7), "gap-7")] {
            assert_eq!((format_id(claimed_id).as_str(), parse_id(text)), (text, Some(claimed_id)));
        }
    }

    #[test]
    fn a_reading_keeps_its_digits() {
        let body = r#"{"time":"T","t":{"t":{"value":21.50,"unit":"°C"}}}"#;
        let expected = [
            r#"{"id":"7","device":"pump \"1\"","time":"T","values":{"t":21.50},"units":{"t":"°C"},"body":"#,
            body,
            r#","contentType":"application/json","api":"measurements","action":"CREATE","source":"1001","#,
            r#""deliveryCount":2}"#,
        ];
        assert_eq!(render(body.as_bytes(), None), expected.concat());
    }

    #[test]
    fn any_result_of_a_transform_gives_valid_json() {
        for (body, content_type, field, expected) in [
            (&b"[1]"[..], None, "body", json!([1])),
            (b"a,\"b\"\n", None, "body", json!("a,\"b\"\n")),
            (b"{\"a\":", Some("application/json"), "body", json!("{\"a\":")),
            (b"{\"a\":tru}", Some("application/json"), "body", json!("{\"a\":tru}")),
            (b"{}", Some("text/plain"), "body", json!("{}")),
            (b"1", Some("application/cbor"), "bodyBase64", json!("MQ==")),
            (b"\xff", None, "bodyBase64", json!("/w==")),
        ] {
            let message: Value = serde_json::from_str(&render(body, content_type)).unwrap();
            assert_eq!((&message[field], &message["values"], &message["time"]), (&expected, &json!({}), &Value::Null));
        }
    }
}
