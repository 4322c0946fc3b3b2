//! Finds out what an output's format would leave out of a message, without sending or remembering anything.

use std::collections::HashSet;

use bytes::Bytes;
use tidegate_base::json::{JsonFields, write_field};
use tidegate_base::notification_frame::ParsedNotification;

use super::consumer::Output;
use super::formats::influx::InfluxState;
use super::rendering::MessageRenderer;
use super::skips::SkipReason;
use super::transport::OutgoingMessage;
use crate::state_message::body_fields;

/// Each added field costs one more rendering of the message.
const MAX_CHECKED_FIELDS: usize = 32;

/// What an output would do with a message.
pub struct FormatPreview {
    /// Why it would skip the message.
    pub skipped: Option<SkipReason>,
    /// The top-level fields that plugins have added, and that have no effect on what is sent.
    pub dropped_fields: Vec<String>,
    /// How often the message was rendered to find this out.
    pub renderings: usize,
}

impl Output {
    /// Previews the frame `stored`. `original_body` is the body that the message had before any plugin.
    #[must_use]
    pub fn preview(&self, stored: &Bytes, original_body: &[u8]) -> FormatPreview {
        let settings = self.settings();
        let loop_guard = self.loop_guard.lock().clone();
        let transport = self.active.lock().options.as_ref().map(|options| options.transport.clone());
        let render = |body: Option<Bytes>| -> Result<OutgoingMessage, SkipReason> {
            // The output's own state must not learn of a message that is never sent.
            let influx = InfluxState::new(self.id, None);
            let renderer = MessageRenderer {
                target: &settings.target,
                topic: &self.topic,
                consumer: &self.consumer,
                sources: &*self.sources,
                influx: &influx,
                routes: &self.routes,
                loop_guard: &loop_guard,
            };
            let message = renderer.preview(stored, body)?;
            if transport.as_ref().is_some_and(|transport| !transport.accepts(&message)) {
                return Err(SkipReason::UnsupportedKind);
            }
            Ok(message)
        };
        let mut preview = FormatPreview { skipped: None, dropped_fields: Vec::new(), renderings: 1 };
        let complete = match render(None) {
            Ok(message) => message,
            Err(reason) => return FormatPreview { skipped: Some(reason), ..preview },
        };
        let body = ParsedNotification::parse(stored).body;
        let Some(fields) = body_fields(&body) else { return preview };
        // Comparing the results works for every format, including a user's template.
        for name in added_fields(&fields, original_body) {
            preview.renderings += 1;
            let reduced = render(Some(without_field(&fields, &name)));
            if reduced.is_ok_and(|sent| sent.body == complete.body && sent.destination == complete.destination) {
                preview.dropped_fields.push(name);
            }
        }
        preview
    }
}

fn added_fields(fields: &JsonFields<'_>, original_body: &[u8]) -> Vec<String> {
    let original = body_fields(original_body);
    let known: HashSet<&str> = original.iter().flatten().map(|field| &*field.name).collect();
    let added = fields.iter().filter(|field| !known.contains(&*field.name));
    added.take(MAX_CHECKED_FIELDS).map(|field| field.name.to_string()).collect()
}

fn without_field(fields: &JsonFields<'_>, name: &str) -> Bytes {
    let mut kept = Vec::new();
    for field in fields.iter().filter(|field| field.name != name) {
        write_field(&field.name, field.raw, &mut kept);
    }
    format!("{{{}}}", String::from_utf8_lossy(&kept)).into()
}
