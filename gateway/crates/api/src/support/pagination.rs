//! Pagination of in-memory lists.

use axum::response::Response;
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;
use tidegate_base::json::InvalidInput;
use tidegate_core::paging::{PageEnvelope, PageRequest};
use tidegate_core::parameters::QueryParameters;
use tidegate_server::http::json_response::{ok_serialized, write_json};
use tidegate_server::http::openapi::Parameter;

const DEFAULT_LIMIT: u32 = 100;
const MAX_LIMIT: u32 = 1_000;

/// Describes what [`parse_limit`] accepts.
pub(crate) fn limit_parameter(description: &str) -> Parameter {
    let number = json!({"type": "integer", "minimum": 1, "maximum": MAX_LIMIT});
    Parameter::query("limit", description).schema(json!({"anyOf": [number, {"const": ""}], "default": DEFAULT_LIMIT}))
}

/// Parses the parameter `limit` of a list of messages.
pub(crate) fn parse_limit(text: Option<&str>) -> Result<u32, InvalidInput> {
    let limit = text.map_or(Some(DEFAULT_LIMIT), |text| text.parse().ok());
    limit
        .filter(|limit| (1..=MAX_LIMIT).contains(limit))
        .ok_or_else(|| InvalidInput::new("limit", format!("must be a whole number from 1 to {MAX_LIMIT}")))
}

/// Returns the items on the requested page.
pub fn paginate<T>(items: impl IntoIterator<Item = T>, page: PageRequest) -> impl Iterator<Item = T> {
    items.into_iter().skip(usize::try_from(page.offset()).unwrap_or(usize::MAX)).take(page.size as usize)
}

/// Makes an item from JSON text, which would otherwise be serialized as a string.
pub(crate) fn raw_json(text: String) -> Box<RawValue> {
    RawValue::from_string(text).expect("invariant: the item is JSON")
}

/// Responds with one page of a list of `total` items. `items` are those on that page.
pub(crate) fn page_response(
    url: &str,
    query: &QueryParameters<'_>,
    name: &str,
    page: PageRequest,
    total: usize,
    items: impl IntoIterator<Item = impl Serialize>,
) -> Response {
    ok_serialized(page_body(url, query, name, page, total, items))
}

/// The body of [`page_response`], for a response with another media type.
pub(crate) fn page_body(
    url: &str,
    query: &QueryParameters<'_>,
    name: &str,
    page: PageRequest,
    total: usize,
    items: impl IntoIterator<Item = impl Serialize>,
) -> Vec<u8> {
    let total = total as u64;
    let has_more = page.offset() + u64::from(page.size) < total;
    let envelope = PageEnvelope { url, query, name, page, has_more, total: Some(total) };
    let mut body = Vec::new();
    envelope.render(items, |item, out| write_json(&item, out), &mut body);
    body
}
