//! The format of an output without the field `format`.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::Deserialize;
use tidegate_base::json::{InvalidInput, JsonFields};

use super::{Format, FormatConfig};

/// By default, HTTP and Kafka get the body with its metadata in headers, and brokers and streams get a JSON object with
/// `metadata` and `body`.
#[derive(Deserialize, JsonSchema)]
pub(super) struct DefaultFormat {}

impl FormatConfig for DefaultFormat {
    const NAME: Option<&'static str> = None;

    fn build(self, _target: &JsonFields<'_>) -> Result<Arc<dyn Format>, InvalidInput> {
        Ok(Arc::new(self))
    }
}

impl Format for DefaultFormat {
    fn has_metadata(&self) -> bool {
        true
    }
}
