//! The format `influx`.

mod constant_tags;
mod line_protocol;
pub mod names;
pub(crate) mod points;
mod precision;

use std::borrow::Cow;
use std::sync::Arc;

use hyper::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::Action;

use self::constant_tags::ConstantTags;
use self::line_protocol::LineRenderer;
use self::precision::Precision;
use super::tags::TagsField;
use super::{Format, FormatConfig, RenderContext, http_uri};
use crate::output::kinds::http::batch::BatchEncoding;
use crate::output::skips::SkipReason;
use crate::output::transport::OutgoingMessage;

/// `influx` writes InfluxDB's line protocol in compressed batches; `uri` needs the write path, such as
/// `/api/v2/write?org=NAME&bucket=NAME`.
#[derive(Deserialize, JsonSchema)]
pub(super) struct InfluxConfig {
    #[serde(flatten)]
    tags: TagsField,
}

impl FormatConfig for InfluxConfig {
    const NAME: Option<&'static str> = Some("influx");
    const NEEDS_HTTP: bool = true;

    fn build(self, target: &JsonFields<'_>) -> Result<Arc<dyn Format>, InvalidInput> {
        let uri = http_uri(target)?;
        if uri.path() == "/" {
            return Err(InvalidInput::new(
                "uri",
                "must have InfluxDB's write path: /write?db=NAME for version 1, or /api/v2/write?org=NAME&bucket=NAME",
            ));
        }
        let tags = ConstantTags::new(&self.tags.validate()?)?;
        Ok(Arc::new(InfluxFormat { precision: Precision::from_uri(&uri)?, tags }))
    }
}

struct InfluxFormat {
    precision: Precision,
    tags: ConstantTags,
}

impl InfluxFormat {
    fn add_tags(&self, mut message: OutgoingMessage) -> OutgoingMessage {
        if !self.tags.is_empty() {
            message.body = self.tags.add_to(&message.body).into();
        }
        message
    }
}

impl Format for InfluxFormat {
    fn render(&self, mut message: OutgoingMessage, context: &RenderContext<'_>) -> Result<OutgoingMessage, SkipReason> {
        if message.action() == Action::Delete.as_str() {
            return Err(SkipReason::Deletion);
        }
        // A transform has already written line protocol.
        if message.media_type.starts_with("text/") {
            if let Cow::Owned(converted) = self.precision.convert_lines(&message.body) {
                message.body = converted.into();
            }
            return Ok(self.add_tags(message));
        }
        let renderer = LineRenderer {
            precision: self.precision,
            points: context.influx_points,
            message_id: context.message_id.cast_signed(),
            is_replayed: message.is_replayed(),
            is_overtaken: message.is_overtaken,
            api: message.notification_path().api,
            device: &context.devices.external_id(&message),
        };
        let lines = renderer.render(&message.body);
        if lines.is_empty() {
            return Err(SkipReason::of_empty_result(&message));
        }
        Ok(self.add_tags(OutgoingMessage { body: lines.into(), media_type: "text/plain".into(), ..message }))
    }

    fn content_type(&self) -> Option<&str> {
        Some("text/plain;charset=utf-8")
    }

    fn batch_encoding(&self) -> Option<BatchEncoding> {
        Some(BatchEncoding::Lines)
    }

    fn default_gzip(&self) -> bool {
        true
    }

    fn request_uri(&self, uri: &Uri) -> Uri {
        self.precision.request_uri(uri)
    }
}
