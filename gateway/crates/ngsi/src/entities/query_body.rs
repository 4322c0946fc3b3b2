//! The body of `POST entityOperations/query`, whose fields mirror the parameters of `GET entities`.

use serde_json::{Map, Value};
use tidegate_base::json::InvalidInput;

use super::query_parameters::UNSUPPORTED;

const FIELDS: [&str; 14] = [
    "type",
    "@context",
    "entities",
    "attrs",
    "pick",
    "omit",
    "q",
    "geoQ",
    "csf",
    "scopeQ",
    "lang",
    "datasetId",
    "expandValues",
    "jsonKeys",
];

pub(super) struct QueryBody(Map<String, Value>);

impl QueryBody {
    /// # Errors
    /// If the body is not a JSON object or has an unknown field.
    pub(super) fn parse(text: &[u8]) -> Result<Self, InvalidInput> {
        let body = Self(serde_json::from_slice(text).map_err(|error| InvalidInput::unreadable("", error.to_string()))?);
        if let Some(name) = body.0.keys().find(|name| !FIELDS.contains(&name.as_str())) {
            let is_standard = UNSUPPORTED.contains(&name.as_str());
            return Err(InvalidInput::new(
                name,
                if is_standard { "is not supported" } else { "is not a field of a query" },
            ));
        }
        if body.text("type")?.is_some_and(|name| name != "Query") {
            return Err(InvalidInput::new("type", "must be Query; entity types belong in entities"));
        }
        Ok(body)
    }

    /// Returns a field, treating null as missing. Generated clients send null for fields that are not set.
    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        self.0.get(name).filter(|value| !value.is_null())
    }

    pub(super) fn text(&self, name: &str) -> Result<Option<&str>, InvalidInput> {
        let invalid = || InvalidInput::new(name, "must be a non-empty string");
        self.get(name).map(|value| value.as_str().filter(|text| !text.is_empty()).ok_or_else(invalid)).transpose()
    }

    pub(super) fn list(&self, name: &str) -> Result<Option<Vec<&str>>, InvalidInput> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let list = value.as_array().filter(|list| !list.is_empty());
        let list = list.and_then(|list| list.iter().map(Value::as_str).collect());
        list.map(Some).ok_or_else(|| InvalidInput::new(name, "must be an array of at least one string"))
    }
}
