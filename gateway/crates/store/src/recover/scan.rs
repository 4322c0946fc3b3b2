//! Finds the pages of b-trees in a damaged file, and passes their records to a sink.
//!
//! A page is attributed to a tree by the first of these rules that applies:
//! 1. It is reachable from the tree's root.
//! 2. The pointer map leads from it to the root.
//! 3. Its records match the column types of this tree, and of no other tree that is missing pages.

use std::collections::{BTreeSet, HashSet};

use rusqlite::types::{Type, Value};

use super::btree::{BtreePage, BtreeRecord};
use super::page_usage::{PageUsage, PageUse, is_reserved};
use super::pages::PageReader;

/// SQLite's limit for the depth of a b-tree.
const MAX_DEPTH: usize = 20;

/// The column types of a tree's records.
#[derive(Clone)]
pub(super) struct RecordLayout {
    pub(super) has_rowids: bool,
    /// The type of each stored value, and whether it may be NULL.
    pub(super) columns: Vec<(Type, bool)>,
    /// Rows written before an `ADD COLUMN` have fewer values.
    pub(super) min_columns: usize,
}

impl RecordLayout {
    pub(super) fn new(has_rowids: bool, types: &[Type]) -> Self {
        Self { has_rowids, columns: types.iter().map(|&kind| (kind, true)).collect(), min_columns: types.len() }
    }

    fn fits(&self, record: &BtreeRecord) -> bool {
        let fits = |(value, &(kind, nullable)): (&Value, &(Type, bool))| {
            value.data_type() == kind || (nullable && *value == Value::Null)
        };
        record.rowid.is_some() == self.has_rowids
            && (self.min_columns..=self.columns.len()).contains(&record.values.len())
            && record.values.iter().zip(&self.columns).all(fits)
    }
}

/// Describes a b-tree to search for.
pub(super) struct TreeSpec {
    /// `None` if the tree's schema entry is lost.
    pub(super) root: Option<u32>,
    pub(super) layout: RecordLayout,
    /// Distinguishes this tree's records from those of other trees with the same column types.
    pub(super) recognizes: fn(&[Value]) -> bool,
    /// The rows grant access, so pages that might be free are skipped rather than risk restoring deleted rows.
    pub(super) grants_access: bool,
}

/// The results of scanning one tree.
#[derive(Clone, Copy, Default)]
pub(super) struct ScanCounts {
    pub(super) rows: u64,
    /// Pages that held these rows.
    pub(super) pages: u64,
    /// Unusable rows on readable pages.
    pub(super) lost_rows: u64,
    /// Unreadable pages that held rows.
    pub(super) lost_pages: u64,
    /// How many of `rows` came from pages that might be free.
    pub(super) maybe_deleted: u64,
}

impl ScanCounts {
    pub(super) fn has_losses(&self) -> bool {
        self.lost_rows > 0 || self.lost_pages > 0
    }
}

/// Receives a tree's index and one of its records. Returns whether the record was usable.
type RecordSink<'a> = &'a mut dyn FnMut(usize, BtreeRecord) -> rusqlite::Result<bool>;

/// The damaged file and what is known about its layout.
#[derive(Clone, Copy)]
pub(super) struct DamagedFile<'a> {
    pub(super) pages: &'a PageReader,
    pub(super) page_usage: &'a PageUsage<'a>,
    /// The roots of all trees in the schema, including those that are not being scanned.
    pub(super) known_roots: &'a BTreeSet<u32>,
    /// Roots come first in the file, so no page up to this one is free.
    pub(super) last_root: u32,
}

impl DamagedFile<'_> {
    /// Returns the counts for each tree, and the number of lost pages that could not be attributed to one.
    pub(super) fn scan(self, trees: &[TreeSpec], sink: RecordSink) -> rusqlite::Result<(Vec<ScanCounts>, usize)> {
        let mut scanner = Scanner {
            source: self,
            trees,
            sink,
            scan_counts: vec![ScanCounts::default(); trees.len()],
            unreadable: vec![BTreeSet::new(); trees.len()],
            states: vec![PageState::Unvisited; self.pages.page_count() as usize + 1],
        };
        for tree in 0..trees.len() {
            scanner.walk(tree)?;
        }
        let is_incomplete = |&tree: &usize| trees[tree].root.is_none() || !scanner.unreadable[tree].is_empty();
        let incomplete: Vec<_> = (0..trees.len()).filter(is_incomplete).collect();
        let mut interior_pages = HashSet::new();
        for page in (1..=self.pages.page_count()).filter(|&page| !is_reserved(page)) {
            scanner.adopt(page, &incomplete, &mut interior_pages)?;
        }
        for (index, tree) in trees.iter().enumerate() {
            let held_rows = |page: &&u32| !tree.layout.has_rowids || !interior_pages.contains(*page);
            scanner.scan_counts[index].lost_pages = scanner.unreadable[index].iter().filter(held_rows).count() as u64;
        }
        let unidentified = scanner.states.iter().filter(|&&state| state == PageState::Unidentified).count();
        Ok((scanner.scan_counts, unidentified))
    }

    /// The root of a page's tree, if the pointer map is intact all the way up.
    fn root_of(&self, mut page: u32) -> Option<u32> {
        for _ in 0..MAX_DEPTH {
            match self.page_usage.use_of(page) {
                Some(PageUse::ChildOf(parent)) => page = parent,
                Some(PageUse::Root) => return Some(page),
                _ => return self.known_roots.contains(&page).then_some(page),
            }
        }
        None
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PageState {
    Unvisited,
    Done,
    Unidentified,
}

struct Scanner<'a, 'b> {
    source: DamagedFile<'a>,
    trees: &'a [TreeSpec],
    sink: RecordSink<'b>,
    scan_counts: Vec<ScanCounts>,
    /// The unreadable pages of each tree.
    unreadable: Vec<BTreeSet<u32>>,
    /// Indexed by page number.
    states: Vec<PageState>,
}

impl Scanner<'_, '_> {
    /// Reads all pages that are reachable from the tree's root.
    fn walk(&mut self, tree: usize) -> rusqlite::Result<()> {
        let mut stack: Vec<u32> = self.trees[tree].root.into_iter().collect();
        while let Some(page) = stack.pop() {
            // A damaged pointer can form a cycle, or lead to a free page.
            let is_free = self.source.page_usage.is_free(page);
            let is_free = is_free.contains(&Some(true)) && !is_free.contains(&Some(false));
            if is_free || self.states.get(page as usize) != Some(&PageState::Unvisited) {
                self.unreadable[tree].insert(page);
            } else if let Some(node) = self.read(tree, page, false)? {
                stack.extend(node.children().into_iter().rev());
            }
        }
        Ok(())
    }

    /// Reads a page that no walk has reached, if it belongs to one of the trees. Adds its parent and root to
    /// `interior_pages`.
    fn adopt(&mut self, page: u32, incomplete: &[usize], interior_pages: &mut HashSet<u32>) -> rusqlite::Result<()> {
        let DamagedFile { pages, page_usage, known_roots, last_root } = self.source;
        if self.states[page as usize] != PageState::Unvisited {
            return Ok(());
        }
        let (is_free, page_use) = (page_usage.is_free(page), page_usage.use_of(page));
        if is_free.contains(&Some(true)) || page_use == Some(PageUse::Overflow) {
            return Ok(());
        }
        let root = self.source.root_of(page);
        let tree = match self.trees.iter().position(|tree| root.is_some() && tree.root == root) {
            Some(tree) => {
                self.read(tree, page, false)?;
                tree
            }
            None if root.is_some_and(|root| known_roots.contains(&root)) => return Ok(()),
            None => {
                let trees = self.trees;
                let may_own = |tree: &usize| root.is_none() || trees[*tree].root.is_none();
                let mut candidates: Vec<_> = incomplete.iter().copied().filter(may_own).collect();
                if candidates.is_empty() || self.unreadable.iter().any(|pages| pages.contains(&page)) {
                    return Ok(());
                }
                let Some(node) = BtreePage::read(pages, page) else {
                    self.states[page as usize] = PageState::Unidentified;
                    return Ok(());
                };
                let records: Vec<_> = node.records(pages).into_iter().flatten().collect();
                candidates.retain(|&tree| {
                    let TreeSpec { layout, recognizes, .. } = &trees[tree];
                    !records.is_empty()
                        && records.iter().all(|record| layout.fits(record) && recognizes(&record.values))
                });
                let might_be_free = is_free == [None, None] && page > last_root;
                match candidates[..] {
                    [] => return Ok(()),
                    [tree] if !(might_be_free && trees[tree].grants_access) => {
                        self.read(tree, page, might_be_free)?;
                        tree
                    }
                    _ => {
                        self.states[page as usize] = PageState::Unidentified;
                        return Ok(());
                    }
                }
            }
        };
        if let Some(PageUse::ChildOf(parent)) = page_use {
            interior_pages.insert(parent);
        }
        interior_pages.extend(self.trees[tree].root.filter(|&root| root != page));
        Ok(())
    }

    /// Passes a page's records to the sink, unless the page is unreadable or clearly belongs to another tree.
    fn read(&mut self, tree: usize, page: u32, might_be_free: bool) -> rusqlite::Result<Option<BtreePage>> {
        let (pages, layout) = (self.source.pages, &self.trees[tree].layout);
        let node = BtreePage::read(pages, page).filter(|node| node.has_rowids == layout.has_rowids);
        let records = node.as_ref().map(|node| node.records(pages)).unwrap_or_default();
        let total = records.len() as u64;
        let records: Vec<_> = records.into_iter().flatten().filter(|record| layout.fits(record)).collect();
        if node.is_none() || (total > 0 && records.is_empty()) {
            self.unreadable[tree].insert(page);
            return Ok(None);
        }
        self.states[page as usize] = PageState::Done;
        let mut saved = 0;
        for mut record in records {
            record.may_be_deleted = might_be_free;
            record.overflow_pages.iter().for_each(|&page| self.states[page as usize] = PageState::Done);
            saved += u64::from((self.sink)(tree, record)?);
        }
        let counts = &mut self.scan_counts[tree];
        counts.rows += saved;
        // Free pages hold old copies of live rows, which are no loss.
        if might_be_free {
            counts.maybe_deleted += saved;
        } else {
            counts.lost_rows += total - saved;
        }
        counts.pages += u64::from(total > 0);
        Ok(node)
    }
}
