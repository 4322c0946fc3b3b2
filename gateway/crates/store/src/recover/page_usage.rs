//! Reads SQLite's two records of what each page is used for: the freelist and the pointer map. Either may be damaged.
//!
//! Free pages still hold deleted rows, which must not be restored. The pointer map also records each page's parent, so
//! it can lead from a page to its table even if an interior page is destroyed.

use std::cell::RefCell;

use super::pages::{PAGE_SIZE, PageReader};
use crate::wal::format::u32_at;

const ENTRY_BYTES: usize = 5;
/// Each pointer map page describes the pages up to the next pointer map page.
const MAP_INTERVAL: u32 = (PAGE_SIZE / ENTRY_BYTES) as u32 + 1;
const FIRST_MAP_PAGE: u32 = 2;
/// SQLite leaves the page at 1 GiB unused, for file locks.
const LOCK_PAGE: u32 = (1 << 30) / PAGE_SIZE as u32 + 1;
const CACHED_MAP_PAGES: usize = 256;

/// An entry of the pointer map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageUse {
    Root,
    Free,
    Overflow,
    ChildOf(u32),
}

/// The number of a pointer map page, and its content if it is valid.
type MapPage = (u32, Option<Vec<u8>>);

pub(super) struct PageUsage<'a> {
    pages: &'a PageReader,
    /// Indexed by page number.
    on_freelist: Vec<bool>,
    free_pages: u32,
    freelist_is_complete: bool,
    map_cache: RefCell<Vec<MapPage>>,
}

impl<'a> PageUsage<'a> {
    pub(super) fn read(pages: &'a PageReader) -> Self {
        let mut usage = Self {
            pages,
            on_freelist: vec![false; pages.page_count() as usize + 1],
            free_pages: 0,
            freelist_is_complete: false,
            map_cache: RefCell::new(vec![(0, None); CACHED_MAP_PAGES]),
        };
        usage.freelist_is_complete = usage.read_freelist() == Some(usage.free_pages);
        usage
    }

    /// Follows the freelist as far as it is valid. If it reaches the end, returns the length recorded in the file
    /// header.
    fn read_freelist(&mut self) -> Option<u32> {
        let header = self.pages.read(1).filter(|page| page.starts_with(b"SQLite format 3\0"))?;
        let mut trunk = u32_at(&header, 32);
        while trunk != 0 {
            let page = self.pages.read(trunk)?;
            let leaves = page[8..].get(..(u32_at(&page, 4) as usize).checked_mul(4)?)?;
            for number in leaves.chunks(4).map(|number| u32_at(number, 0)).chain([trunk]) {
                let listed = self.on_freelist.get_mut(number as usize).filter(|listed| number > 1 && !**listed)?;
                *listed = true;
                self.free_pages += 1;
            }
            trunk = u32_at(&page, 0);
        }
        Some(u32_at(&header, 36))
    }

    pub(super) fn free_pages(&self) -> u32 {
        self.free_pages
    }

    /// Whether the page is free, according to the freelist and to the pointer map. An element is `None` if its source
    /// is too damaged to tell.
    pub(super) fn is_free(&self, page: u32) -> [Option<bool>; 2] {
        let listed = self.on_freelist.get(page as usize) == Some(&true);
        let by_map = self.use_of(page).map(|page_use| page_use == PageUse::Free);
        [(listed || self.freelist_is_complete).then_some(listed), by_map]
    }

    /// Returns `None` if the pointer map page with this entry is damaged.
    pub(super) fn use_of(&self, page: u32) -> Option<PageUse> {
        if page == 1 {
            return Some(PageUse::Root);
        }
        if page == 0 || page > self.pages.page_count() || is_reserved(page) {
            return None;
        }
        let group = (page - FIRST_MAP_PAGE) / MAP_INTERVAL;
        let map_page = FIRST_MAP_PAGE + group * MAP_INTERVAL;
        let mut cache = self.map_cache.borrow_mut();
        let cached = &mut cache[group as usize % CACHED_MAP_PAGES];
        if cached.0 != map_page {
            // Validate the whole page: garbage can look like one valid entry, but not like a page full of them.
            let last = self.pages.page_count().min(map_page.saturating_add(MAP_INTERVAL - 1));
            let is_valid = |map: &Vec<u8>| {
                (map_page + 1..=last).all(|page| page == LOCK_PAGE || decode_entry(map, page - map_page).is_some())
            };
            *cached = (map_page, self.pages.read(map_page).filter(is_valid));
        }
        decode_entry(cached.1.as_ref()?, page - map_page)
    }
}

/// Whether SQLite reserves this page for its own use, so that it never holds rows.
pub(super) fn is_reserved(page: u32) -> bool {
    page == LOCK_PAGE || page % MAP_INTERVAL == FIRST_MAP_PAGE
}

fn decode_entry(map: &[u8], distance: u32) -> Option<PageUse> {
    let offset = (distance as usize - 1) * ENTRY_BYTES;
    match (map[offset], u32_at(map, offset + 1)) {
        (1, 0) => Some(PageUse::Root),
        (2, 0) => Some(PageUse::Free),
        (3 | 4, 1..) => Some(PageUse::Overflow),
        (5, parent @ 1..) => Some(PageUse::ChildOf(parent)),
        _ => None,
    }
}
