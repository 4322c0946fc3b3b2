//! The fields that several kinds of output flatten into their configuration. Their doc comments are shown to users.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;
use tidegate_client::field_checks::MAX_HEADERS;

/// The fields of every output.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SharedFields {
    /// Headers to add to each message: up to 32, with 8 KiB of ASCII text in total. Responses show their values as
    /// `***`, and the log never shows them. `Host`, `Date`, connection headers such as `Connection` and
    /// `Transfer-Encoding`, and names that begin with `Content-`, `Proxy-` or `Tidegate-` are not allowed.
    #[serde(default)]
    #[schemars(extend("maxProperties" = MAX_HEADERS, "additionalProperties" = {"type": "string", "writeOnly": true}))]
    pub headers: BTreeMap<String, String>,
    /// The limit on requests or published messages per second. They are spaced evenly, without bursts. Default: no
    /// limit.
    #[schemars(range(min = 1, max = 1_000_000))]
    pub max_per_second: Option<u32>,
    /// A message with a larger body or MQTT payload is not sent, and becomes a dead letter. Default: no limit.
    #[schemars(range(min = 1, max = 268_435_456))]
    pub max_message_bytes: Option<usize>,
}

/// The field of outputs that send further messages before the first is acknowledged.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct InFlightLimit {
    /// The limit on this output's messages that are sent but not yet acknowledged. Default: 256.
    #[schemars(range(min = 1, max = 256))]
    pub max_in_flight: Option<usize>,
}
