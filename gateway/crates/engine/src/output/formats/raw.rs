//! The format `raw`.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::Deserialize;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::media_type;

use super::{Format, FormatConfig, RenderContext};
use crate::output::skips::SkipReason;
use crate::output::transport::OutgoingMessage;

/// `raw` sends the body alone; MQTT 5 carries the content type and the headers as properties.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct RawFormat {
    /// The media type to declare, such as `text/csv`. Only for the format `raw`. Default: the type of the message or
    /// the batch.
    #[schemars(length(max = 255))]
    content_type: Option<String>,
}

impl FormatConfig for RawFormat {
    const NAME: Option<&'static str> = Some("raw");

    fn build(self, _target: &JsonFields<'_>) -> Result<Arc<dyn Format>, InvalidInput> {
        if self.content_type.as_deref().is_some_and(|text| !media_type::is_valid(text)) {
            return Err(InvalidInput::new("contentType", "must be a media type in ASCII characters, such as text/csv"));
        }
        Ok(Arc::new(self))
    }
}

impl Format for RawFormat {
    fn render(&self, message: OutgoingMessage, _context: &RenderContext<'_>) -> Result<OutgoingMessage, SkipReason> {
        Ok(OutgoingMessage { is_raw: true, ..message })
    }

    fn content_type(&self) -> Option<&str> {
        self.content_type.as_deref()
    }
}
