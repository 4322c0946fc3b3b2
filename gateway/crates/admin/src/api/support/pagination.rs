//! Pagination of in-memory lists.

use axum::response::{IntoResponse as _, Response};
use hyper::header::CONTENT_TYPE;
use tidegate_base::json::InvalidInput;
use tidegate_core::paging::{PageEnvelope, PageRequest};
use tidegate_core::parameters::QueryParameters;

const DEFAULT_LIMIT: u32 = 100;
const MAX_LIMIT: u32 = 1_000;

/// Parses the parameter `limit` of a list of messages.
pub(crate) fn parse_limit(text: Option<&str>) -> Result<u32, InvalidInput> {
    let limit = text.map_or(Some(DEFAULT_LIMIT), |text| text.parse().ok());
    limit
        .filter(|limit| (1..=MAX_LIMIT).contains(limit))
        .ok_or_else(|| InvalidInput::new("limit", format!("must be a whole number from 1 to {MAX_LIMIT}")))
}

/// Returns the items on the requested page.
pub(crate) fn paginate<T>(items: impl IntoIterator<Item = T>, page: PageRequest) -> impl Iterator<Item = T> {
    items.into_iter().skip(usize::try_from(page.offset()).unwrap_or(usize::MAX)).take(page.size as usize)
}

/// Responds with one page of a list of `total` items. `rendered` is the JSON of the items on that page.
pub(crate) fn page_response(
    url: &str,
    query: &QueryParameters<'_>,
    name: &str,
    page: PageRequest,
    total: usize,
    rendered: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Response {
    let total = total as u64;
    let has_more = page.offset() + u64::from(page.size) < total;
    let envelope = PageEnvelope { url, query, name, page, has_more, total: Some(total) };
    let mut body = Vec::new();
    envelope.render(rendered, |item, out| out.extend_from_slice(item.as_ref()), &mut body);
    ([(CONTENT_TYPE, "application/json")], body).into_response()
}
