//! Pages of entities, in the order of their creation.

use super::scan::{Candidates, EntityScan, EntitySearch, ScanMatch};
use super::{StoredEntity, type_index};
use crate::NgsiApp;
use crate::error::{Error, ErrorKind};

/// The limit on the total stored size of the entities in one response.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

/// The part of a list that a client asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntityPageRequest {
    pub(crate) offset: usize,
    pub(crate) limit: usize,
    /// Whether to count the whole list.
    pub(crate) with_count: bool,
}

#[derive(Debug, Default)]
pub(crate) struct EntityPage {
    pub(crate) entities: Vec<StoredEntity>,
    /// The length of the whole list. Unless [`EntityPageRequest::with_count`] is set, it only shows whether there is a
    /// next page.
    pub(crate) total: usize,
    bytes: usize,
}

impl EntityPage {
    /// Adds the next entity of the list.
    fn push(&mut self, entity_match: ScanMatch, page: EntityPageRequest) -> Result<(), Error> {
        self.total += 1;
        if self.total > page.offset && self.entities.len() < page.limit {
            self.bytes += entity_match.bytes;
            if self.bytes > MAX_RESPONSE_BYTES {
                let reason =
                    format!("the entities have more than {MAX_RESPONSE_BYTES} bytes; ask for fewer with limit");
                return Err(Error::new(ErrorKind::TooManyResults, reason));
            }
            self.entities.push(entity_match.stored);
        }
        Ok(())
    }
}

/// Reads a page of a search.
///
/// # Errors
/// When the entities cannot be read in time, or are too large.
pub(crate) async fn find(app: &NgsiApp, search: &EntitySearch, page: EntityPageRequest) -> Result<EntityPage, Error> {
    if let (Candidates::Types(types), None) = (&search.candidates, &search.filter)
        && search.visibility.includes_all(&app.store, &search.tenant).await?
    {
        return find_in_index(app, search, types, page).await;
    }
    let (mut scan, mut result) = (EntityScan::new(app, search), EntityPage::default());
    while (page.with_count || result.total <= page.offset + page.limit)
        && let Some(matches) = scan.next().await?
    {
        matches.into_iter().try_for_each(|entity_match| result.push(entity_match, page))?;
    }
    Ok(result)
}

/// The fast path for a search that matches every entity of `types`: reads only the entities on the page.
async fn find_in_index(
    app: &NgsiApp,
    search: &EntitySearch,
    types: &[Box<str>],
    page: EntityPageRequest,
) -> Result<EntityPage, Error> {
    let mut connection = app.long_reads.begin_step().await?;
    let count =
        if page.with_count { Some(type_index::count(&mut connection, &search.tenant, types).await?) } else { None };
    let first_row_id = match (page.limit, page.offset) {
        (0, _) => None,
        (_, 0) => Some(0),
        (_, offset) => type_index::row_at(&mut connection, &search.tenant, types, offset).await?,
    };
    drop(connection);
    let mut result = EntityPage { total: page.offset, ..EntityPage::default() };
    if let Some(first_row_id) = first_row_id {
        // One entity past the page shows whether there is a next page.
        let mut scan = EntityScan::new(app, search).range(first_row_id, page.limit + 1);
        while let Some(matches) = scan.next().await? {
            matches.into_iter().try_for_each(|entity_match| result.push(entity_match, page))?;
        }
    }
    Ok(EntityPage { total: count.unwrap_or(result.total), ..result })
}
