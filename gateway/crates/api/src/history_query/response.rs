//! The JSON of a history query. The table is streamed, so the gateway serializes only [`HistoryHeader`], and
//! `format` writes the rest directly.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_server::http::open_enum::OpenEnum;

/// The history of some values, as a table.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "HistoryTable")]
pub struct HistoryResponse {
    /// The fields before the rows.
    #[serde(flatten)]
    pub header: HistoryHeader,
    /// Oldest first.
    pub rows: Vec<HistoryRow>,
    /// Whether `limit` has left out rows.
    pub truncated: bool,
    /// How many chunks `skipDamaged` has left out.
    pub damaged_chunks: u64,
    /// Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<HistoryNotice>,
}

/// Something that the numbers do not show, such as a change of unit, or a jump that is not counted.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct HistoryNotice {
    /// The name of the value.
    pub(super) value: String,
    /// The start of the last step that it concerns, if it is about single steps.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub(super) time: Option<String>,
    /// For people to read.
    pub(super) text: String,
}

/// The period and the values of a table.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HistoryHeader {
    pub(super) time_zone: String,
    pub(super) from: Option<String>,
    pub(super) to: Option<String>,
    pub(super) step: Option<String>,
    /// In the order of the request.
    pub values: Vec<HistoryValue>,
}

/// A requested value.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct HistoryValue {
    pub(super) name: String,
    /// What the value holds.
    pub kind: OpenEnum<ValueKind>,
    /// Absent if the value has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub unit: String,
    /// The names of its fields in a row.
    pub(super) columns: Vec<String>,
}

/// What a value holds.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum ValueKind {
    /// A number.
    Number,
    /// On or off.
    #[serde(rename = "boolean")]
    OnOff,
    /// A text.
    Text,
}

/// A row, which also has a field for each column.
#[derive(Deserialize, JsonSchema)]
#[schemars(inline, extend("additionalProperties" = {"type": ["number", "boolean", "string", "null"]}))]
pub struct HistoryRow {
    /// The time of the readings, or the start of the step.
    #[schemars(extend("format" = "date-time"))]
    pub time: String,
    /// The end of the step.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub end: Option<String>,
}
