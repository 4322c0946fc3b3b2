//! The format `influx`.

mod constant_tags;
mod line_protocol;
pub mod names;
pub(crate) mod points;
mod precision;
pub mod series_fields;
pub mod units;

use std::borrow::Cow;
use std::sync::Arc;

use hyper::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use sqlx::SqlitePool;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::Action;
use tidegate_store::StoreError;

use self::constant_tags::ConstantTags;
use self::line_protocol::LineRenderer;
use self::points::InfluxPoints;
use self::precision::Precision;
use self::units::{DeviceSeries, InfluxUnits, UnitDirectory};
use super::tags::TagsField;
use super::{Format, FormatConfig, RenderContext, http_uri};
use crate::output::kinds::http::batch::BatchEncoding;
use crate::output::skips::SkipReason;
use crate::output::transport::OutgoingMessage;

/// `influx` writes InfluxDB's line protocol in compressed batches; `uri` needs the write path, such as
/// `/api/v2/write?org=NAME&bucket=NAME`.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct InfluxConfig {
    #[serde(flatten)]
    tags: TagsField,
    /// Whether a new series gets the unit that the device's page shows, or else that of its first reading. Only for the
    /// format `influx`. Default: true; an update that omits it keeps it.
    shown_units: Option<bool>,
    /// Whether the row that the transform `lookup` adds becomes tags. Only for the format `influx`. Default: true; an
    /// update that omits it keeps it.
    lookup_tags: Option<bool>,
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
        Ok(Arc::new(InfluxFormat {
            precision: Precision::from_uri(&uri)?,
            tags,
            uses_shown_units: self.shown_units.unwrap_or(true),
            has_lookup_tags: self.lookup_tags.unwrap_or(true),
        }))
    }
}

/// What an output remembers of its writes to InfluxDB.
pub(crate) struct InfluxState {
    pub(crate) points: InfluxPoints,
    pub(crate) units: InfluxUnits,
    directory: Option<Arc<dyn UnitDirectory>>,
}

impl InfluxState {
    pub(crate) fn new(output_id: u64, directory: Option<Arc<dyn UnitDirectory>>) -> Self {
        let points = InfluxPoints::new(output_id);
        let units = InfluxUnits::new(output_id);
        Self { points, units, directory }
    }

    pub(crate) async fn load(
        readers: &SqlitePool,
        output_id: u64,
        directory: Option<Arc<dyn UnitDirectory>>,
    ) -> Result<Self, StoreError> {
        let points = InfluxPoints::load(readers, output_id).await?;
        let units = InfluxUnits::load(readers, output_id).await?;
        Ok(Self { points, units, directory })
    }
}

struct InfluxFormat {
    precision: Precision,
    tags: ConstantTags,
    uses_shown_units: bool,
    has_lookup_tags: bool,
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
        let RenderContext { influx, transforms, .. } = *context;
        let device = &context.devices.external_id(&message);
        let source = message.notification_path().source;
        let settings = influx.directory.as_ref().and_then(|units| units.of_source(&transforms.topic.tenant, source));
        let follows_page = &|| self.uses_shown_units && !transforms.may_convert();
        let series = DeviceSeries { units: &influx.units, device, settings: settings.as_deref(), follows_page };
        let renderer = LineRenderer {
            precision: self.precision,
            points: &influx.points,
            series: Some(&series),
            transforms: self.has_lookup_tags.then_some(transforms),
            message_id: context.message_id.cast_signed(),
            is_replayed: message.is_replayed(),
            is_overtaken: message.is_overtaken,
            api: message.notification_path().api,
            device,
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
