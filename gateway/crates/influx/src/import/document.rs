//! The bodies of an import's requests and responses.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tidegate_influxql::FieldType;

/// The most series in a request.
pub const MAX_SERIES: usize = 200;
/// The most fields with `copyTo` in a request. Each needs a commit of its own.
pub const MAX_COPIES: usize = 200;

/// The type of each field, by measurement.
pub type FieldTypes = BTreeMap<String, BTreeMap<String, ImportedType>>;

/// Past points of an InfluxDB database.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PointImport {
    /// It is created if it does not exist.
    pub database: String,
    /// Up to 200 distinct series.
    pub series: Vec<ImportedSeries>,
}

/// Points of one series.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct ImportedSeries {
    /// The name, without escapes.
    pub measurement: String,
    /// The value of each tag.
    pub tags: BTreeMap<String, String>,
    /// Sorted by name.
    pub fields: Vec<ImportedField>,
    /// Oldest first. Each has its Unix nanoseconds, and then a value or null for each field.
    #[schemars(with = "Vec<Vec<serde_json::Value>>")]
    pub points: Box<RawValue>,
}

/// A field of a series.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(inline)]
pub struct ImportedField {
    /// The name, without escapes.
    pub name: String,
    /// The type of all of its values.
    #[serde(rename = "type")]
    pub field_type: ImportedType,
    /// A value that gets the field's numbers too, as `DEVICE/VALUE`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy_to: Option<String>,
}

/// The type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
#[allow(missing_docs, reason = "InfluxDB's names")]
pub enum ImportedType {
    Float,
    Integer,
    Unsigned,
    Boolean,
    String,
}

impl ImportedType {
    /// The name in InfluxQL.
    #[must_use]
    pub fn name(self) -> &'static str {
        FieldType::from(self).name()
    }

    /// Whether it is neither a boolean nor a string.
    #[must_use]
    pub fn is_number(self) -> bool {
        FieldType::from(self).is_numeric()
    }
}

impl From<ImportedType> for FieldType {
    fn from(field_type: ImportedType) -> Self {
        match field_type {
            ImportedType::Float => Self::Float,
            ImportedType::Integer => Self::Integer,
            ImportedType::Unsigned => Self::Unsigned,
            ImportedType::Boolean => Self::Boolean,
            ImportedType::String => Self::String,
        }
    }
}

impl From<FieldType> for ImportedType {
    fn from(field_type: FieldType) -> Self {
        match field_type {
            FieldType::Float => Self::Float,
            FieldType::Integer => Self::Integer,
            FieldType::Unsigned => Self::Unsigned,
            FieldType::Boolean => Self::Boolean,
            FieldType::String => Self::String,
        }
    }
}

/// What an import of points has done.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct PointImportResult {
    /// How many values of the series were new.
    pub added: usize,
    /// How many readings `copyTo` has added.
    pub copied: usize,
    /// The series of which values were not stored.
    pub refused: Vec<RefusedValues>,
}

/// Values of one series that were not stored.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RefusedValues {
    /// The index of the series in the request.
    pub series: usize,
    /// How many values.
    pub count: usize,
    /// Why the first one was refused.
    pub reason: String,
}
