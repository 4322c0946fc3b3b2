//! Pagination of lists.

use std::borrow::Cow;

use axum::response::Response;
use hyper::Uri;
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;
use tidegate_base::json::InvalidInput;
use tidegate_core::error::ApiError;
use tidegate_core::paging::{PageEnvelope, PageRequest};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{ok_serialized, write_json};
use tidegate_server::http::openapi::Parameter;
use tidegate_server::http::request::query;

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
pub fn raw_json(text: String) -> Box<RawValue> {
    RawValue::from_string(text).expect("invariant: the item is JSON")
}

/// A request for one page of a list.
pub struct ListRequest<'a> {
    /// All query parameters. The links to other pages repeat them.
    pub query: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    /// The requested page.
    pub page: PageRequest,
    /// The list's URL for links, without a query. By default, it has the request's path.
    pub url: String,
}

impl<'a> ListRequest<'a> {
    /// Parses the paging parameters.
    pub fn parse(caller: &Caller, uri: &'a Uri) -> Result<Self, ApiError> {
        let query = query(uri);
        let page = PageRequest::parse(&query)?;
        Ok(Self { query, page, url: format!("{}{}", caller.base_url, uri.path()) })
    }

    /// Responds with the requested page of a list of `total` items. `items` are those on that page.
    pub(crate) fn respond(&self, name: &str, total: usize, items: impl IntoIterator<Item: Serialize>) -> Response {
        ok_serialized(self.render(name, total, items))
    }

    /// Renders the requested page of a list of `total` items. `items` are those on that page.
    pub fn render(&self, name: &str, total: usize, items: impl IntoIterator<Item: Serialize>) -> Vec<u8> {
        let total = total as u64;
        let has_more = self.page.offset() + u64::from(self.page.size) < total;
        self.render_page(name, has_more, Some(total), items)
    }

    /// Like [`Self::render`], for a list that is counted only if the client asks for its total.
    pub(crate) fn render_page(
        &self,
        name: &str,
        has_more: bool,
        total: Option<u64>,
        items: impl IntoIterator<Item: Serialize>,
    ) -> Vec<u8> {
        let envelope = PageEnvelope { url: &self.url, query: &self.query, name, page: self.page, has_more, total };
        let mut body = Vec::new();
        envelope.render(items, |item, out| write_json(&item, out), &mut body);
        body
    }
}
