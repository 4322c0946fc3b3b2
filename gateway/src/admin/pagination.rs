//! Pagination of in-memory lists.

use crate::cumulocity::paging::PageRequest;

/// Returns the items on the requested page.
pub(crate) fn paginate<T>(items: impl IntoIterator<Item = T>, page: PageRequest) -> impl Iterator<Item = T> {
    items.into_iter().skip(usize::try_from(page.offset()).unwrap_or(usize::MAX)).take(page.size as usize)
}
