//! What a cursor has read ahead.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

use tidegate_base::reading::DiscreteValue;
use tidegate_store::chunk::{Position, SeriesStatistics};

/// One item in the history of a value.
pub struct HistoryEntry {
    /// The time and id by which entries are merged.
    pub position: Position,
    /// The index of the value in the query.
    pub value: usize,
    /// What was recorded at that position.
    pub data: EntryData,
}

/// The content of a [`HistoryEntry`].
pub enum EntryData {
    /// A reading. `text` locates the sender's digits in [`HistoryPage::texts`].
    Number {
        /// The parsed form.
        number: f64,
        /// A range of bytes.
        text: Range<u32>,
    },
    /// Consecutive readings within one step.
    Statistics(Box<SeriesStatistics>),
    /// An on/off or text value has taken this state.
    Change(DiscreteValue),
    /// A chunk of the value's device cannot be read.
    Damaged {
        /// The time of the chunk's first measurement.
        first_ms: i64,
        /// The time of its last one.
        last_ms: i64,
    },
}

pub(super) struct HistoryPage {
    pub(super) entries: VecDeque<HistoryEntry>,
    pub(super) texts: Vec<u8>,
    entry_bytes: usize,
    max_bytes: usize,
}

impl HistoryPage {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { entries: VecDeque::new(), texts: Vec::new(), entry_bytes: 0, max_bytes }
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.texts.clear();
        self.entry_bytes = 0;
    }

    pub(super) fn push(&mut self, position: Position, value: usize, data: EntryData) {
        self.entry_bytes += size_of::<HistoryEntry>();
        self.entry_bytes += match &data {
            EntryData::Statistics(_) => size_of::<SeriesStatistics>(),
            EntryData::Change(state) => state.text_bytes(),
            EntryData::Number { .. } | EntryData::Damaged { .. } => 0,
        };
        self.entries.push_back(HistoryEntry { position, value, data });
    }

    /// About how many more entries fit.
    pub(super) fn free_entries(&self) -> usize {
        self.max_bytes.saturating_sub(self.entry_bytes + self.texts.len()) / size_of::<HistoryEntry>()
    }

    /// Cursors check this after they have read something, so that every page makes progress.
    pub(super) fn can_grow(&self, deadline: Instant) -> bool {
        self.free_entries() > 0 && Instant::now() < deadline
    }
}
