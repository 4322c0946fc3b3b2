//! Merges the histories of several values by time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;
use std::time::{Duration, Instant};

use tidegate_store::chunk::Position;
use tidegate_store::{Snapshot, StoreError};

use super::average::Holding;
use super::changes::{ChangeCursor, ChangeRole};
use super::increases::IncreaseCursor;
use super::latest::LatestSearch;
use super::numbers::{Grouping, NumberCursor, SeriesUnits};
use super::page::{HistoryEntry, HistoryPage};
use super::series_set::{SeriesName, SeriesSet};
use super::steps::Steps;
use crate::devices::settings::ValueSettings;
use crate::discrete::ONLINE;

/// For how long to use one snapshot. Well below the time after which a read that blocks the WAL is interrupted.
pub const SNAPSHOT_TIME: Duration = Duration::from_millis(20);
/// For the pages of all values together.
const MAX_BUFFERED_BYTES: usize = 2 << 20;
const MAX_BYTES_PER_VALUE: usize = 256 << 10;
/// Gaps are rare, so their pages are this many times smaller.
const GAP_PAGE_DIVISOR: usize = 8;
/// A slow disk can cause interruptions. This many in a row, without a new entry, fail the query.
const MAX_INTERRUPTIONS: u32 = 20;

/// Where the history of a value is stored, and what is needed of it.
#[derive(Clone)]
pub enum StoredValue {
    /// In measurements.
    Number {
        /// The id of the measurements' source.
        device: u64,
        /// The fragment and series within those measurements.
        name: SeriesName,
        /// What to read.
        needs: NumberNeeds,
    },
    /// The history starts with the last change before the period.
    Discrete {
        /// The id of the device that reports it.
        device: u64,
        /// The key of the on/off or text value within that device.
        name: String,
        /// Whether its states are texts, even those that look like on or off.
        is_text: bool,
        /// Set if the average is needed.
        holding: Option<Holding>,
    },
}

/// What a query needs of a number.
#[derive(Clone, Default)]
pub struct NumberNeeds {
    /// The readings, or with steps their statistics.
    pub readings: bool,
    /// Also the last reading before the period. The average needs it.
    pub previous: bool,
    /// The increase in each step.
    pub increase: bool,
    /// The times at which the increase starts a new baseline, because the device has new hardware. Ascending.
    pub hardware_changes: Vec<i64>,
    /// Set if the average is needed.
    pub holding: Option<Holding>,
    /// Whether only the steps with readings have an average.
    pub skips_empty_steps: bool,
    /// The unit to convert readings to, if any. An empty one stands for the first that a reading has.
    pub unit: Option<String>,
    /// They say which unit a reading is in, before it is converted.
    pub settings: Box<ValueSettings>,
}

impl StoredValue {
    /// The id of the device that has the value.
    #[must_use]
    pub fn device(&self) -> u64 {
        match self {
            Self::Number { device, .. } | Self::Discrete { device, .. } => *device,
        }
    }

    pub(super) fn holding(&self) -> Option<Holding> {
        match self {
            Self::Number { needs, .. } => needs.holding,
            Self::Discrete { holding, .. } => *holding,
        }
    }
}

enum ValueCursor {
    Numbers(Box<NumberCursor>),
    Increases(Box<IncreaseCursor>),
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
        let mut add_cursor = |cursor, page_bytes: usize| {
            cursors.push(BufferedCursor { cursor, page: HistoryPage::new(page_bytes), is_last_page: false });
        };
        let mut numbers: BTreeMap<u64, (NumberCursor, usize)> = BTreeMap::new();
        let mut with_previous: BTreeMap<u64, SeriesSet> = BTreeMap::new();
        for (index, value) in values.into_iter().enumerate() {
            let device = value.device();
            let changes = |name, role| ValueCursor::Changes(ChangeCursor::new(device, name, index, role, period));
            let is_availability = matches!(&value, StoredValue::Discrete { name, .. } if name == ONLINE);
            if value.holding().is_some() && !is_availability {
                add_cursor(changes(ONLINE.to_owned(), ChangeRole::Availability), bytes_per_value / GAP_PAGE_DIVISOR);
            }
            let (name, needs) = match value {
                StoredValue::Number { name, needs, .. } => (name, needs),
                StoredValue::Discrete { name, .. } => {
                    add_cursor(changes(name, ChangeRole::States), bytes_per_value);
                    continue;
                }
            };
            if needs.holding.is_some() {
                let outages = changes(name.borrowed().to_string(), ChangeRole::Outages);
                add_cursor(outages, bytes_per_value / GAP_PAGE_DIVISOR);
            }
            let units = SeriesUnits { target: needs.unit, settings: *needs.settings };
            if let Some(steps) = steps.filter(|_| needs.increase) {
                let cursor =
                    IncreaseCursor::new(device, name.clone(), index, units.clone(), period, steps, bytes_per_value)
                        .with_hardware_changes(&needs.hardware_changes);
                add_cursor(ValueCursor::Increases(Box::new(cursor)), bytes_per_value);
            }
            if needs.previous && period.start > 0 {
                with_previous.entry(device).or_default().insert(name.clone(), index);
            }
            if needs.readings {
                let grouping = || steps.cloned().map_or(Grouping::None, Grouping::Steps);
                let new_cursor = || (NumberCursor::new(device, period, grouping()), 0);
                let (cursor, page_bytes) = numbers.entry(device).or_insert_with(new_cursor);
                cursor.add_series(name, index, units, needs.holding);
                *page_bytes += bytes_per_value;
            }
        }
        for (device, (mut cursor, page_bytes)) in numbers {
            let previous = with_previous.remove(&device);
            cursor.previous = previous.map(|series| LatestSearch::new(device, series, period.start));
            add_cursor(ValueCursor::Numbers(Box::new(cursor)), page_bytes);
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
                ValueCursor::Increases(cursor) => cursor.read(snapshot, page, deadline),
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
