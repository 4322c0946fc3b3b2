//! Renders a stored message in the format of an output's target.

use std::sync::Arc;

use bytes::Bytes;
use tidegate_base::message::Action;
use tidegate_base::notification_frame::ParsedNotification;
use tidegate_base::time::timestamps;
use tidegate_client::failure::ClientFailure;
use tidegate_plugin::SourceDirectory;

use super::formats::RenderContext;
use super::formats::influx::InfluxState;
use super::formats::transforms::OutputTransforms;
use super::kinds::mqtt::payload::encode_payload;
use super::loop_detection::OutputLoopGuard;
use super::placeholders::DeviceLookup;
use super::skips::SkipReason;
use super::target_options::OutputTarget;
use super::transport::{
    ACTION_HEADER, LATE_HEADER, MESSAGE_ID_HEADER, NOTIFICATION_HEADER, OutgoingMessage, REPLAYED_HEADER, TEST_API,
    text_headers,
};
use crate::backlog::TopicKey;
use crate::routing_table::RoutingTable;

/// The value of `{device}` and `{name}` in a test message.
const TEST_DEVICE: &str = "tidegate-test";
/// Limit on a topic or URL path after its placeholders are replaced. Many servers refuse longer URLs.
const MAX_DESTINATION_BYTES: usize = 8 << 10;

/// The message to send, or the reason to skip it.
pub(super) type Rendered = Result<OutgoingMessage, SkipReason>;

/// Renders the messages of one output.
pub(super) struct MessageRenderer<'a> {
    pub(crate) target: &'a OutputTarget,
    pub(crate) topic: &'a TopicKey,
    pub(crate) consumer: &'a str,
    pub(crate) sources: &'a dyn SourceDirectory,
    pub(crate) influx: &'a InfluxState,
    pub(crate) routes: &'a RoutingTable,
    pub(crate) loop_guard: &'a Arc<OutputLoopGuard>,
}

impl MessageRenderer<'_> {
    /// Skips the message if the format cannot express it, or if it has come round in a loop.
    pub(super) fn render(
        &self,
        message_id: u64,
        stored: &Bytes,
        is_overtaken: bool,
    ) -> Result<Rendered, ClientFailure> {
        let OutputTarget { destination, format, .. } = self.target;
        let mut message = OutgoingMessage { is_overtaken, ..self.with_headers(message_id, stored) };
        // The target may have been edited since the replay began.
        if message.is_replayed()
            && let Some(reason) = self.target.replay_refusal()
        {
            return Err(ClientFailure::message_refused(format!("the message is replayed, and {reason}")));
        }
        // Without metadata, a gap message would look like data.
        let has_metadata = format.has_metadata() && !destination.is_batched();
        if !has_metadata && message.notification_path().api == "gap" {
            return Ok(Err(SkipReason::Gap));
        }
        message.destination = self.destination(&message)?;
        if let Some(topic) = destination.topic_at_input(&message) {
            let source = message.notification_path().source.parse().unwrap_or_default();
            let Ok(trace) = self.loop_guard.check(message_id, source, topic, &message.body) else {
                return Ok(Err(SkipReason::Loop));
            };
            message.trace = trace;
        }
        let context = self.context(message_id);
        let mut message = match format.render(message, &context) {
            Ok(message) => message,
            Err(reason) => return Ok(Err(reason)),
        };
        // A batch has one content type, and needs the type of each body to join them.
        if let Some(content_type) = format.content_type().filter(|_| !destination.is_batched()) {
            message.media_type = content_type.to_owned().into();
        }
        if destination.shares_keys() {
            message.key = Some(self.shared_key(&message));
        }
        self.check_size(&message)?;
        Ok(Ok(message))
    }

    /// Each gateway numbers its own devices, so the tags and the site keep their keys apart.
    fn shared_key(&self, message: &OutgoingMessage) -> String {
        let source = message.notification_path().source;
        let site = self.sources.site(&self.topic.tenant, &self.external_id(message));
        let parts = self.target.format.tag_values().iter().chain(&site).map(String::as_str).chain([source]);
        parts.collect::<Vec<_>>().join(":")
    }

    /// Applies only the format, so that the loop guard does not see the message. `body` replaces the stored body.
    pub(super) fn preview(&self, stored: &Bytes, body: Option<Bytes>) -> Rendered {
        let mut message = self.with_headers(0, stored);
        if let Some(body) = body {
            message.body = body;
        }
        message.destination = self.destination(&message).ok().flatten();
        self.target.format.render(message, &self.context(0))
    }

    fn context(&self, message_id: u64) -> RenderContext<'_> {
        let transforms = OutputTransforms { routes: self.routes, topic: self.topic };
        RenderContext { message_id, devices: self, influx: self.influx, transforms }
    }

    fn with_headers(&self, message_id: u64, stored: &Bytes) -> OutgoingMessage {
        let ParsedNotification { description, action, body, media_type, is_replayed, is_late, .. } =
            ParsedNotification::parse(stored);
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let mut headers = vec![
            (MESSAGE_ID_HEADER.into(), message_id.to_string()),
            (NOTIFICATION_HEADER.into(), text(&description)),
            (ACTION_HEADER.into(), text(&action)),
            ("Tidegate-Subscription".into(), self.topic.name.to_string()),
            ("Tidegate-Subscriber".into(), self.consumer.to_owned()),
        ];
        if is_replayed {
            headers.push((REPLAYED_HEADER.into(), true.to_string()));
        }
        if is_late {
            headers.push((LATE_HEADER.into(), true.to_string()));
        }
        OutgoingMessage { headers, media_type, body, ..OutgoingMessage::default() }
    }

    fn destination(&self, message: &OutgoingMessage) -> Result<Option<String>, ClientFailure> {
        let Some(template) = &self.target.template else { return Ok(None) };
        let destination = template.expand(|placeholder| placeholder.value_in(message, self));
        if destination.len() > MAX_DESTINATION_BYTES {
            return Err(ClientFailure::message_refused(format!(
                "the topic or URL for this message would have {} bytes, and the limit is {MAX_DESTINATION_BYTES}",
                destination.len()
            )));
        }
        Ok(Some(destination))
    }

    fn check_size(&self, message: &OutgoingMessage) -> Result<(), ClientFailure> {
        let Some(max_bytes) = self.target.destination.shared().max_message_bytes else { return Ok(()) };
        let bytes = if self.target.destination.wraps_body() {
            encode_payload(message, text_headers(&self.target.headers)).len()
        } else {
            message.body.len()
        };
        if bytes > max_bytes {
            return Err(ClientFailure::message_refused(format!(
                "the message has {bytes} bytes, and maxMessageBytes is {max_bytes}"
            )));
        }
        Ok(())
    }
}

impl DeviceLookup for MessageRenderer<'_> {
    fn external_id(&self, message: &OutgoingMessage) -> String {
        if message.is_test() {
            return TEST_DEVICE.into();
        }
        let source = message.notification_path().source;
        let queued_id = message.message_id().parse().ok().filter(|_| !message.is_replayed());
        self.sources.device_of_message(&self.topic.tenant, source, queued_id)
    }

    fn name(&self, message: &OutgoingMessage) -> String {
        let name = self.sources.name(&self.topic.tenant, message.notification_path().source);
        name.filter(|name| !name.is_empty()).unwrap_or_else(|| self.external_id(message))
    }
}

/// The stored form of a measurement that tests a consumer.
pub(super) fn test_frame(topic: &TopicKey, now_ms: i64) -> Bytes {
    let time = timestamps::format_ms(now_ms);
    let body = serde_json::json!({"type": "tidegate_Test", "time": time, "tidegate_Test": {"test": {"value": 1}}});
    format!("/{}/{TEST_API}/0\n{}\n\n{body}", topic.tenant, Action::Create.as_str()).into()
}
