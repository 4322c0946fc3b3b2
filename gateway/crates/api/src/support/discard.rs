//! The query of the requests that discard held messages.

use hyper::Uri;
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_core::parameters::{parse_flag, reject_unknown_parameters};
use tidegate_server::http::openapi::Parameter;
use tidegate_server::http::request::query;

/// Describes what [`parse_all`] accepts.
pub(crate) fn all_parameter(description: &str) -> Parameter {
    let schema = json!({"anyOf": [{"type": "boolean"}, {"const": ""}], "default": false});
    Parameter::query("all", description).schema(schema)
}

/// Parses the parameter `all`, and rejects any other parameter. An empty value counts as absent.
pub(crate) fn parse_all(uri: &Uri) -> Result<bool, InvalidInput> {
    let mut query = query(uri);
    reject_unknown_parameters(&query, &["all"])?;
    query.retain(|(_, value)| !value.is_empty());
    parse_flag(&query, "all")
}
