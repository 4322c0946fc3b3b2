//! The field `batch` of an HTTP output.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;

use crate::backlog::Demand;
use crate::output::transport::BatchLimits;
use crate::writer::DEFERRED_INTERVAL;

/// The default `consumer.window`, which limits a consumer's messages in flight.
const MAX_BATCH_MESSAGES: usize = 1_000;
const DEFAULT_BATCH_BYTES: usize = 1 << 20;
const MAX_BATCH_BYTES: usize = 16 << 20;

#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct BatchFields {
    /// The limit on messages per request. The gateway's setting `consumer.window` also limits it. Default: 1000.
    #[schemars(range(min = 1, max = MAX_BATCH_MESSAGES))]
    max_messages: Option<usize>,
    /// The limit on the size of the bodies in a request, before compression. A larger message is sent alone. Default:
    /// 1 MiB.
    #[schemars(range(min = 1, max = MAX_BATCH_BYTES))]
    max_bytes: Option<usize>,
    /// How long the first message waits for the batch to fill, in milliseconds. The wait ends early if the queue could
    /// fill up or its messages could expire. Default: 1000, or 0 for the format `cumulocity`.
    #[schemars(range(max = 3_600_000))]
    max_delay_ms: Option<u64>,
    /// `array` sends a JSON array (`application/json`), and `lines` one message per line (`application/x-ndjson`). Not
    /// allowed with a format that always sends batches. Default: `array`.
    #[schemars(extend("x-error" = "must be array or lines"))]
    pub(crate) encoding: Option<BatchEncoding>,
}

impl BatchFields {
    pub(super) fn limits(&self, default_delay: Duration) -> BatchLimits {
        let own_delay = self.max_delay_ms.map(Duration::from_millis);
        // A deferred commit must not take longer than the delay that the user has configured.
        let is_prompt = own_delay.is_some_and(|delay| delay < DEFERRED_INTERVAL) || self.max_messages == Some(1);
        BatchLimits {
            max_messages: self.max_messages.unwrap_or(MAX_BATCH_MESSAGES),
            max_bytes: self.max_bytes.unwrap_or(DEFAULT_BATCH_BYTES),
            max_delay: own_delay.unwrap_or(default_delay),
            demand: if is_prompt { Demand::Prompt } else { Demand::Relaxed },
        }
    }
}

/// How the messages of a batch are joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
pub(crate) enum BatchEncoding {
    #[serde(rename = "array")]
    JsonArray,
    #[serde(rename = "lines")]
    Lines,
}

impl BatchEncoding {
    pub(super) fn media_type(self) -> &'static str {
        match self {
            Self::JsonArray => "application/json",
            Self::Lines => "application/x-ndjson",
        }
    }
}
