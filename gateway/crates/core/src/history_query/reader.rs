//! Merges the histories of several values by time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;
use std::time::{Duration, Instant};

use tidegate_store::chunk::Position;
use tidegate_store::{Snapshot, StoreError};

use super::changes::ChangeCursor;
use super::latest::LatestSearch;
use super::numbers::NumberCursor;
use super::page::{HistoryEntry, HistoryPage};
use super::series_set::{SeriesName, SeriesSet};
use super::steps::Steps;

/// For how long to use one snapshot. Well below the time after which a read that blocks the WAL is interrupted.
pub const SNAPSHOT_TIME: Duration = Duration::from_millis(20);
/// For the pages of all values together.
const MAX_BUFFERED_BYTES: usize = 2 << 20;
const MAX_BYTES_PER_VALUE: usize = 256 << 10;
/// A slow disk can cause interruptions. This many in a row, without a new entry, fail the query.
const MAX_INTERRUPTIONS: u32 = 20;

/// Where the history of a value is stored.
#[derive(Clone)]
pub enum StoredValue {
    /// If `needs_previous` is set, the history starts with the reading at which a counter stood before the period.
    Number {
        /// The id of the measurements' source.
        device: u64,
        /// The fragment and series within those measurements.
        name: SeriesName,
        /// Required to compute the increase in the first step.
        needs_previous: bool,
    },
    /// The history starts with the last change before the period.
    Discrete {
        /// The id of the device that reports it.
        device: u64,
        /// The key of the on/off or text value within that device.
        name: String,
    },
}

enum ValueCursor {
    Numbers(Box<NumberCursor>),
    Changes(ChangeCursor),
}

struct BufferedCursor {
    cursor: ValueCursor,
    page: HistoryPage,
    is_last_page: bool,
}

/// Yields the entries of several values, oldest first. It can continue in another snapshot.
pub struct HistoryReader {
    cursors: Vec<BufferedCursor>,
    /// The position of the next entry of each cursor that has one, with the cursor's index.
    heads: BinaryHeap<Reverse<(Position, usize)>>,
    /// The cursors that need another page.
    drained: Vec<usize>,
    interruptions: u32,
}

impl HistoryReader {
    /// The caller must check access to the devices.
    pub fn new(values: Vec<StoredValue>, period: &Range<i64>, steps: Option<&Steps>) -> Self {
        let bytes_per_value = MAX_BYTES_PER_VALUE.min(MAX_BUFFERED_BYTES / values.len().max(1));
        let mut cursors = Vec::new();
        let mut add_cursor = |cursor, value_count: usize| {
            let page = HistoryPage::new(bytes_per_value * value_count);
            cursors.push(BufferedCursor { cursor, page, is_last_page: false });
        };
        let mut all_series: BTreeMap<u64, SeriesSet> = BTreeMap::new();
        let mut with_previous: BTreeMap<u64, SeriesSet> = BTreeMap::new();
        for (index, value) in values.into_iter().enumerate() {
            match value {
                StoredValue::Number { device, name, needs_previous } => {
                    if needs_previous && period.start > 0 {
                        with_previous.entry(device).or_default().insert(name.clone(), index);
                    }
                    all_series.entry(device).or_default().insert(name, index);
                }
                StoredValue::Discrete { device, name } => {
                    add_cursor(ValueCursor::Changes(ChangeCursor::new(device, name, index, period)), 1);
                }
            }
        }
        for (device, series) in all_series {
            let value_count = series.entries().len();
            let previous =
                with_previous.remove(&device).map(|series| LatestSearch::for_counters(device, series, period.start));
            let cursor = NumberCursor::new(device, series, period, steps.cloned(), previous);
            add_cursor(ValueCursor::Numbers(Box::new(cursor)), value_count);
        }
        Self { drained: (0..cursors.len()).collect(), cursors, heads: BinaryHeap::new(), interruptions: 0 }
    }

    /// Reads until the next entry, or the end, is known. Returns false if that needs another snapshot.
    pub fn fill(&mut self, snapshot: &Snapshot, deadline: Instant) -> Result<bool, StoreError> {
        while let Some(&index) = self.drained.last() {
            let BufferedCursor { cursor, page, is_last_page } = &mut self.cursors[index];
            page.clear();
            let result = match cursor {
                ValueCursor::Numbers(cursor) => cursor.read(snapshot, page, deadline),
                ValueCursor::Changes(cursor) => cursor.read(snapshot, page, deadline),
            };
            match result {
                // A cursor advances with each addition to its page, so an interrupted page is only shorter.
                Err(StoreError::Interrupted) if self.interruptions < MAX_INTERRUPTIONS => self.interruptions += 1,
                result => *is_last_page = result?,
            }
            page.entries.make_contiguous().sort_by_key(|entry| (entry.position, entry.value));
            if !page.entries.is_empty() {
                self.interruptions = 0;
            }
            self.drained.pop();
            self.enqueue(index);
            if Instant::now() >= deadline {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The next entry. Call [`HistoryReader::fill`] first.
    pub(super) fn peek(&self) -> Option<&HistoryEntry> {
        let Reverse((_, index)) = self.heads.peek()?;
        self.cursors[*index].page.entries.front()
    }

    /// Takes the next entry, with the texts of its page. Call [`HistoryReader::fill`] first.
    pub fn pop(&mut self) -> Option<(HistoryEntry, &[u8])> {
        let Reverse((_, index)) = self.heads.pop()?;
        let entry = self.cursors[index].page.entries.pop_front()?;
        self.enqueue(index);
        Some((entry, &self.cursors[index].page.texts))
    }

    fn enqueue(&mut self, index: usize) {
        let cursor = &self.cursors[index];
        if let Some(entry) = cursor.page.entries.front() {
            self.heads.push(Reverse((entry.position, index)));
        } else if !cursor.is_last_page {
            self.drained.push(index);
        }
    }
}
