//! Renders a stored message in the format of a push consumer's target.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;

use super::influx_points::InfluxPoints;
use super::line_protocol::LineRenderer;
use super::loop_detection::OutputLoopGuard;
use super::mqtt::payload::encode_payload;
use super::placeholders::Placeholder;
use super::target_format::PushFormat;
use super::target_options::{PushTarget, TargetAddress};
use super::transport::{
    ACTION_HEADER, MESSAGE_ID_HEADER, NOTIFICATION_HEADER, OutgoingMessage, PushFailure, TEST_API, text_headers,
};
use crate::base::json::{self, JsonFields, JsonLimits};
use crate::base::message::Action;
use crate::base::notification_frame::ParsedNotification;
use crate::base::timestamps;
use crate::engine::backlog::TopicKey;
use crate::plugin::SourceDirectory;

/// The value of `{device}` in a test message.
const TEST_DEVICE: &str = "tidegate-test";
/// Limit on a topic or URL path after its placeholders are replaced. Many servers refuse longer URLs.
const MAX_DESTINATION_BYTES: usize = 8 << 10;
/// Followed by the tenant and the name of an input.
const WEBHOOK_PATH: &str = "/tidegate/v1/webhooks/";

/// Renders the messages of one push consumer.
pub(super) struct MessageRenderer<'a> {
    pub target: &'a PushTarget,
    pub topic: &'a TopicKey,
    pub consumer: &'a str,
    pub sources: &'a dyn SourceDirectory,
    pub influx_points: &'a InfluxPoints,
    pub loop_guard: &'a Arc<OutputLoopGuard>,
}

impl MessageRenderer<'_> {
    /// Returns `None` if the format cannot express the message, or if it has come round in a loop.
    pub(super) fn render(&self, message_id: u64, stored: &Bytes) -> Result<Option<OutgoingMessage>, PushFailure> {
        let options = &self.target.options;
        let mut message = self.with_headers(message_id, stored);
        // Without metadata, a gap message would look like data.
        let has_metadata = matches!(options.format, PushFormat::Default) && options.batch.is_none();
        if !has_metadata && message.notification_path().api == "gap" {
            return Ok(None);
        }
        message.destination = self.destination(&message)?;
        if let Some(topic) = self.topic_at_input(&message) {
            let source = message.notification_path().source.parse().unwrap_or_default();
            let Ok(trace) = self.loop_guard.check(message_id, source, topic, &message.body) else { return Ok(None) };
            message.trace = trace;
        }
        match &options.format {
            PushFormat::Default | PushFormat::Cumulocity(_) => {}
            PushFormat::Raw => {
                message.is_raw = true;
                // A batch has one content type, and needs the type of each body to join them.
                if let (Some(content_type), None) = (&options.content_type, options.batch) {
                    message.media_type = content_type.to_string().into();
                }
            }
            PushFormat::Influx(_) if message.action() == Action::Delete.as_str() => return Ok(None),
            // A transform has already written line protocol.
            PushFormat::Influx(precision) if message.media_type.starts_with("text/") => {
                if let Cow::Owned(converted) = precision.convert_lines(&message.body) {
                    message.body = converted.into();
                }
            }
            PushFormat::Influx(precision) => {
                let (api, device) = (message.notification_path().api, self.device(&message));
                let (precision, points, message_id) = (*precision, self.influx_points, message_id.cast_signed());
                let lines = LineRenderer { precision, points, message_id, api, device: &device }.render(&message.body);
                if lines.is_empty() {
                    return Ok(None);
                }
                (message.body, message.media_type) = (lines.into(), "text/plain".into());
            }
        }
        self.check_size(&message)?;
        Ok(Some(message))
    }

    fn with_headers(&self, message_id: u64, stored: &Bytes) -> OutgoingMessage {
        let ParsedNotification { description, action, body, media_type } = ParsedNotification::parse(stored);
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let headers = vec![
            (MESSAGE_ID_HEADER.into(), message_id.to_string()),
            (NOTIFICATION_HEADER.into(), text(&description)),
            (ACTION_HEADER.into(), text(&action)),
            ("Tidegate-Subscription".into(), self.topic.name.to_string()),
            ("Tidegate-Subscriber".into(), self.consumer.to_owned()),
        ];
        OutgoingMessage { headers, media_type: media_type.into(), body, ..OutgoingMessage::default() }
    }

    fn destination(&self, message: &OutgoingMessage) -> Result<Option<String>, PushFailure> {
        let Some(template) = &self.target.template else { return Ok(None) };
        let path = message.notification_path();
        let destination = template.expand(|placeholder| match placeholder {
            Placeholder::Device => self.device(message),
            Placeholder::Source => path.source.into(),
            Placeholder::Api => path.api.into(),
            Placeholder::Type => object_type(&message.body).unwrap_or_default(),
        });
        if destination.len() > MAX_DESTINATION_BYTES {
            return Err(PushFailure::message_refused(format!(
                "the topic or URL for this message would have {} bytes, and the limit is {MAX_DESTINATION_BYTES}",
                destination.len()
            )));
        }
        Ok(Some(destination))
    }

    /// The topic on which an input could receive the message, or the input's name for a webhook.
    fn topic_at_input<'m>(&'m self, message: &'m OutgoingMessage) -> Option<&'m str> {
        let destination = message.destination.as_deref();
        match &self.target.address {
            TargetAddress::Mqtt(address) => Some(destination.unwrap_or(&address.topic)),
            TargetAddress::Stream(address) => Some(destination.unwrap_or(&address.topic)),
            // Only the topic of a stream has this option.
            TargetAddress::Kafka(address) => address.retained.map(|_| message.notification_path().source),
            TargetAddress::Http(uri) => {
                destination.unwrap_or(uri.path()).split_once(WEBHOOK_PATH)?.1.split(['/', '?']).nth(1)
            }
        }
    }

    /// The external id of the message's source, or else its id.
    fn device<'m>(&self, message: &'m OutgoingMessage) -> Cow<'m, str> {
        if message.is_test() {
            return TEST_DEVICE.into();
        }
        let source = message.notification_path().source;
        self.sources.external_id(&self.topic.tenant, source).map_or(source.into(), Cow::Owned)
    }

    fn check_size(&self, message: &OutgoingMessage) -> Result<(), PushFailure> {
        let Some(max_bytes) = self.target.options.max_message_bytes else { return Ok(()) };
        let bytes = match self.target.address {
            TargetAddress::Mqtt(_) | TargetAddress::Stream(_) => {
                encode_payload(message, text_headers(&self.target.headers)).len()
            }
            TargetAddress::Http(_) | TargetAddress::Kafka(_) => message.body.len(),
        };
        if bytes > max_bytes {
            return Err(PushFailure::message_refused(format!(
                "the message has {bytes} bytes, and maxMessageBytes is {max_bytes}"
            )));
        }
        Ok(())
    }
}

fn object_type(body: &[u8]) -> Option<Cow<'_, str>> {
    let fields = JsonFields::parse(body, &JsonLimits::default()).ok()?;
    json::string(fields.get("type")?, "type").ok()
}

/// The stored form of a measurement that tests a consumer.
pub(super) fn test_frame(topic: &TopicKey, now_ms: i64) -> Bytes {
    let time = timestamps::format_ms(now_ms);
    let body = serde_json::json!({"type": "tidegate_Test", "time": time, "tidegate_Test": {"test": {"value": 1}}});
    format!("/{}/{TEST_API}/0\n{}\n\n{body}", topic.tenant, Action::Create.as_str()).into()
}
