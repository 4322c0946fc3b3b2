//! Pages of entities, in the order of their creation.

use super::scan::{Candidates, Match, Scan, Search};
use super::{Stored, index};
use crate::ngsi::App;
use crate::ngsi::error::{Error, Kind};

/// The limit on the total stored size of the entities in one response.
const MAX_BYTES: usize = 32 << 20;

/// The part of a list that a client asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Page {
    pub(crate) offset: usize,
    pub(crate) limit: usize,
    /// Whether to count the whole list.
    pub(crate) counts: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) entities: Vec<Stored>,
    /// The length of the whole list. Unless [`EntityPageRequest::with_count`] is set, it only shows whether there is a next
    /// page.
    pub(crate) total: usize,
    bytes: usize,
}

impl Found {
    /// Adds the next entity of the list.
    fn push(&mut self, found: Match, page: Page) -> Result<(), Error> {
        self.total += 1;
        if self.total > page.offset && self.entities.len() < page.limit {
            self.bytes += found.bytes;
            if self.bytes > MAX_BYTES {
                let reason = format!("the entities have more than {MAX_BYTES} bytes; ask for fewer with limit");
                return Err(Error::new(Kind::TooManyResults, reason));
            }
            self.entities.push(found.stored);
        }
        Ok(())
    }
}

/// Reads a page of a search.
///
/// # Errors
/// When the entities cannot be read in time, or are too large.
pub(crate) async fn find(app: &App, search: &Search, page: Page) -> Result<Found, Error> {
    if let (Candidates::Types(types), None) = (&search.candidates, &search.filter)
        && search.visibility.includes_all(&app.store, &search.tenant).await?
    {
        return find_in_index(app, search, types, page).await;
    }
    let (mut scan, mut found) = (Scan::new(app, search), Found::default());
    while (page.counts || found.total <= page.offset + page.limit)
        && let Some(matches) = scan.next().await?
    {
        matches.into_iter().try_for_each(|one| found.push(one, page))?;
    }
    Ok(found)
}

/// The fast path for a search that matches every entity of `types`: reads only the entities on the page.
async fn find_in_index(app: &App, search: &Search, types: &[Box<str>], page: Page) -> Result<Found, Error> {
    let mut store = app.long_reads.begin_step().await?;
    let count = if page.counts { Some(index::count(&mut store, &search.tenant, types).await?) } else { None };
    let first = match (page.limit, page.offset) {
        (0, _) => None,
        (_, 0) => Some(0),
        (_, offset) => index::row_at(&mut store, &search.tenant, types, offset).await?,
    };
    drop(store);
    let mut found = Found { total: page.offset, ..Found::default() };
    if let Some(first) = first {
        // One entity past the page shows whether there is a next page.
        let mut scan = Scan::new(app, search).range(first, page.limit + 1);
        while let Some(matches) = scan.next().await? {
            matches.into_iter().try_for_each(|one| found.push(one, page))?;
        }
    }
    Ok(Found { total: count.unwrap_or(found.total), ..found })
}
