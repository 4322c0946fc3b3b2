//! A sorted queue of small records that keeps only a few pages in memory.
//!
//! A backlog can have millions of messages, but is read and changed only at its ends and at the positions of its
//! consumers. The other pages wait in a temporary file. That file is only a cache: it has no name, is never flushed, and
//! a start rebuilds its contents from the database. If it cannot be written, the pages stay in memory.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::{Range, RangeFrom};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::id_map::search_by_id;

const PAGE_BYTES: usize = 4096;
const RECORD_BYTES: usize = 16;
const PAGE_LEN: usize = PAGE_BYTES / RECORD_BYTES;
/// How many full pages of a list stay in memory.
const MAX_LOADED_PAGES: usize = 8;

/// A record that fits into 16 bytes.
pub(super) trait Record: Copy {
    fn to_bits(self) -> u128;
    fn from_bits(bits: u128) -> Self;
}

impl Record for u64 {
    fn to_bits(self) -> u128 {
        self.into()
    }

    #[expect(clippy::cast_possible_truncation, reason = "the bits come from `to_bits`")]
    fn from_bits(bits: u128) -> Self {
        bits as Self
    }
}

/// The temporary file that all lists share. It is created when the first page needs it. Cheap to clone.
#[derive(Clone)]
pub(super) struct PageFile(Arc<Mutex<PageFileState>>);

struct PageFileState {
    directory: PathBuf,
    file: Option<File>,
    len: u64,
    free_offsets: Vec<u64>,
}

impl PageFile {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self(Arc::new(Mutex::new(PageFileState { directory, file: None, len: 0, free_offsets: Vec::new() })))
    }

    /// Returns the offset of the page.
    fn write(&self, page: &[u8; PAGE_BYTES]) -> io::Result<u64> {
        let PageFileState { directory, file, len, free_offsets } = &mut *self.0.lock();
        let file = match file {
            Some(file) => file,
            None => file.insert(tempfile::tempfile_in(directory)?),
        };
        let offset = free_offsets.last().copied().unwrap_or(*len);
        file.write_all_at(page, offset)?;
        if free_offsets.pop().is_none() {
            *len += PAGE_BYTES as u64;
        }
        Ok(offset)
    }

    fn read(&self, offset: u64) -> io::Result<[u8; PAGE_BYTES]> {
        let mut page = [0; PAGE_BYTES];
        self.0.lock().file.as_ref().ok_or(io::ErrorKind::NotFound)?.read_exact_at(&mut page, offset)?;
        Ok(page)
    }

    /// Closing the file with its last page returns its space to the disk.
    fn free(&self, offset: u64) {
        let mut state = self.0.lock();
        state.free_offsets.push(offset);
        if (state.free_offsets.len() * PAGE_BYTES) as u64 == state.len {
            state.file = None;
            state.len = 0;
            state.free_offsets = Vec::new();
        }
    }
}

struct Page<T> {
    /// The first record as it was pushed. It lets a search skip the page without loading it.
    first: T,
    /// Empty if the page is only in the file.
    records: Vec<T>,
    /// Where the file has an up-to-date copy.
    offset: Option<u64>,
}

struct Pages<T> {
    /// All but the last one are full.
    list: VecDeque<Page<T>>,
    /// How many pages have been removed from the front. Adding that to an index gives a page a lasting number.
    removed: usize,
    /// The numbers of the full pages that are in memory, in the order in which they will leave it.
    loaded: VecDeque<usize>,
    file: Option<PageFile>,
}

impl<T: Record> Pages<T> {
    fn load(&mut self, index: usize) -> &mut Page<T> {
        if self.list[index].records.is_empty() {
            self.read_from_file(index);
        }
        &mut self.list[index]
    }

    #[cold]
    fn read_from_file(&mut self, index: usize) {
        if let (Some(file), Some(offset)) = (&self.file, self.list[index].offset) {
            // The panic restarts the gateway, which rebuilds the page from the database.
            let bytes = file.read(offset).expect("invariant: the disk returns what was written to it");
            let records = bytes.as_chunks().0.iter().map(|bits| T::from_bits(u128::from_le_bytes(*bits)));
            self.list[index].records = records.collect();
            self.add_loaded(index);
        }
    }

    /// Notes that a full page is in memory, and moves others to the file if there are too many.
    fn add_loaded(&mut self, index: usize) {
        while self.loaded.len() >= MAX_LOADED_PAGES && self.unload(self.loaded[0] - self.removed) {
            self.loaded.pop_front();
        }
        self.loaded.push_back(self.removed + index);
    }

    /// Returns false if the page has to stay in memory.
    fn unload(&mut self, index: usize) -> bool {
        let Some(file) = &self.file else { return false };
        let page = &mut self.list[index];
        if page.offset.is_none() {
            let mut bytes = [0; PAGE_BYTES];
            for (bits, record) in bytes.as_chunks_mut::<RECORD_BYTES>().0.iter_mut().zip(&page.records) {
                *bits = record.to_bits().to_le_bytes();
            }
            let Ok(offset) = file.write(&bytes) else { return false };
            page.offset = Some(offset);
        }
        page.records = Vec::new();
        true
    }

    fn remove_first(&mut self) {
        self.discard_copy(0);
        self.list.pop_front();
        if let Some(position) = self.loaded.iter().position(|number| *number == self.removed) {
            self.loaded.remove(position);
        }
        self.removed += 1;
    }
}

impl<T> Pages<T> {
    fn discard_copy(&mut self, index: usize) {
        if let (Some(file), Some(offset)) = (&self.file, self.list[index].offset.take()) {
            file.free(offset);
        }
    }
}

impl<T> Drop for Pages<T> {
    fn drop(&mut self) {
        (0..self.list.len()).for_each(|index| self.discard_copy(index));
    }
}

/// Like a `VecDeque`, but it returns records by value. The default has no file, and stays in memory.
pub(super) struct PagedList<T> {
    /// Reading can load a page.
    pages: RefCell<Pages<T>>,
    /// How many records of the first page have been removed.
    skipped: usize,
    len: usize,
}

impl<T> Default for PagedList<T> {
    fn default() -> Self {
        Self::new(None)
    }
}

impl<T> PagedList<T> {
    pub(super) fn new(file: Option<PageFile>) -> Self {
        let pages = Pages { list: VecDeque::new(), removed: 0, loaded: VecDeque::new(), file };
        Self { pages: RefCell::new(pages), skipped: 0, len: 0 }
    }

    pub(super) fn file(&self) -> Option<PageFile> {
        self.pages.borrow().file.clone()
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The index of a record's page, and its index within that page.
    fn locate(&self, index: usize) -> (usize, usize) {
        assert!(index < self.len, "invariant: the index is within the list");
        ((self.skipped + index) / PAGE_LEN, (self.skipped + index) % PAGE_LEN)
    }
}

impl<T: Record> PagedList<T> {
    /// Panics if `index` is out of bounds.
    pub(super) fn at(&self, index: usize) -> T {
        let (page, within) = self.locate(index);
        self.pages.borrow_mut().load(page).records[within]
    }

    pub(super) fn get(&self, index: usize) -> Option<T> {
        (index < self.len).then(|| self.at(index))
    }

    /// The caller must not change what the list is sorted by. Panics if `index` is out of bounds.
    pub(super) fn at_mut(&mut self, index: usize) -> &mut T {
        let (page, within) = self.locate(index);
        let pages = self.pages.get_mut();
        pages.load(page);
        pages.discard_copy(page);
        &mut pages.list[page].records[within]
    }

    pub(super) fn front(&self) -> Option<T> {
        self.get(0)
    }

    pub(super) fn back(&self) -> Option<T> {
        self.get(self.len.checked_sub(1)?)
    }

    pub(super) fn push_back(&mut self, record: T) {
        let pages = self.pages.get_mut();
        let page = (self.skipped + self.len) / PAGE_LEN;
        if page == pages.list.len() {
            pages.list.push_back(Page { first: record, records: Vec::new(), offset: None });
        }
        pages.list[page].records.push(record);
        if pages.list[page].records.len() == PAGE_LEN {
            pages.add_loaded(page);
        }
        self.len += 1;
    }

    pub(super) fn pop_front(&mut self) -> Option<T> {
        let record = self.front()?;
        self.len -= 1;
        self.skipped += 1;
        if self.skipped == PAGE_LEN {
            self.pages.get_mut().remove_first();
            self.skipped = 0;
        }
        Some(record)
    }

    /// Like the method of a slice. `is_before` may look only at what the list is sorted by.
    pub(super) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let mut pages = self.pages.borrow_mut();
        let Some(page) = pages.list.partition_point(|page| is_before(&page.first)).checked_sub(1) else { return 0 };
        let within = pages.load(page).records.partition_point(is_before);
        (page * PAGE_LEN + within).saturating_sub(self.skipped)
    }

    /// The index of the record with this id, in a list that is sorted by distinct ids.
    pub(super) fn position(&self, id: u64, id_of: impl Fn(&T) -> u64) -> Option<usize> {
        let mut pages = self.pages.borrow_mut();
        let page = pages.list.partition_point(|page| id_of(&page.first) <= id).checked_sub(1)?;
        let within = search_by_id(&pages.load(page).records, id, id_of).ok()?;
        (page * PAGE_LEN + within).checked_sub(self.skipped)
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = T> + '_ {
        self.range(0..)
    }

    pub(super) fn range(&self, indexes: RangeFrom<usize>) -> impl DoubleEndedIterator<Item = T> + '_ {
        Range { start: indexes.start, end: self.len }.map(|index| self.at(index))
    }

    /// Removes the records one by one, from the front.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = T> + '_ {
        std::iter::from_fn(|| self.pop_front())
    }
}

impl<T: Record> Extend<T> for PagedList<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, records: I) {
        records.into_iter().for_each(|record| self.push_back(record));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    fn pages_in_memory(list: &PagedList<u64>) -> usize {
        list.pages.borrow().list.iter().filter(|page| !page.records.is_empty()).count()
    }

    #[test]
    fn pages_stay_in_memory_while_the_file_cannot_be_written() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("missing");
        let mut list = PagedList::new(Some(PageFile::new(directory.clone())));
        let count = 20 * PAGE_LEN as u64;
        list.extend(0..count);
        assert_eq!(pages_in_memory(&list), 20);
        std::fs::create_dir(directory).unwrap();
        list.extend(count..2 * count);
        assert_eq!(pages_in_memory(&list), MAX_LOADED_PAGES);
        assert!(list.drain().eq(0..2 * count));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// The records are even numbers, and a change makes one odd, which keeps them sorted.
        #[test]
        fn lists_behave_like_deques_in_bounded_memory(
            steps in prop::collection::vec((0..2_usize, 0..4_u8, 0..5_000_usize), 1..60),
        ) {
            let directory = tempfile::tempdir().unwrap();
            let file = PageFile::new(directory.path().into());
            let mut lists = [(); 2].map(|()| (PagedList::new(Some(file.clone())), VecDeque::<u64>::new()));
            let mut numbers = (0..).step_by(2);
            for (which, action, count) in steps {
                let (list, model) = &mut lists[which];
                match action {
                    0 | 1 => for number in numbers.by_ref().take(count) {
                        list.push_back(number);
                        model.push_back(number);
                    },
                    2 => prop_assert!(list.drain().take(count).eq(model.drain(..count.min(model.len())))),
                    _ => for index in (0..model.len()).step_by(count + 1) {
                        *list.at_mut(index) |= 1;
                        model[index] |= 1;
                    },
                }
                for key in [0, model.get(count).copied().unwrap_or_default(), u64::MAX] {
                    let is_before = |number: &u64| number / 2 < key / 2;
                    prop_assert_eq!(list.partition_point(is_before), model.partition_point(is_before));
                    // Halved, the records of one step are consecutive.
                    let half = |number: &u64| number / 2;
                    for id in [key / 2, (key / 2).saturating_sub(1)] {
                        prop_assert_eq!(list.position(id, half), model.binary_search_by_key(&id, half).ok());
                    }
                }
                prop_assert_eq!(list.back(), model.back().copied());
                prop_assert!(pages_in_memory(list) <= MAX_LOADED_PAGES + 1);
            }
            for (list, model) in lists {
                prop_assert!(list.iter().eq(model));
            }
            prop_assert!(file.0.lock().file.is_none());
        }
    }
}
