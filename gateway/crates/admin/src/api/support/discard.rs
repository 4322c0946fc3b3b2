//! The query of the requests that discard held messages.

use hyper::Uri;
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_server::http::openapi::Parameter;
use tidegate_server::http::request::{parameter, query};

/// Describes what [`parse_all`] accepts.
pub(crate) fn all_parameter(description: &str) -> Parameter {
    let schema = json!({"anyOf": [{"type": "boolean"}, {"const": ""}], "default": false});
    Parameter::query("all", description).schema(schema)
}

/// Parses the parameter `all`, and rejects any other parameter. An empty value counts as absent.
pub(crate) fn parse_all(uri: &Uri) -> Result<bool, InvalidInput> {
    let query = query(uri);
    reject_unknown_parameters(&query, &["all"])?;
    match parameter(&query, "all").map(str::to_ascii_lowercase).as_deref() {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(_) => Err(InvalidInput::new("all", "must be true or false")),
    }
}
