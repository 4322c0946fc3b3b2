//! Pagination of in-memory lists.

use crate::base::json::InvalidInput;
use crate::core::paging::PageRequest;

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
