//! What a cursor has read ahead.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

use tidegate_base::counter::CounterDoubt;
use tidegate_base::reading::DiscreteValue;
use tidegate_base::units::Conversion;
use tidegate_store::chunk::{Position, SeriesStatistics};

use super::aggregate::Increase;
use super::average::GapEvent;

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
    /// What a counter has counted in one step.
    Increase(Box<Increase>),
    /// An on/off or text value has taken this state, or a value of any type has become unavailable.
    Change(DiscreteValue),
    /// Only for a value whose average is needed.
    Gap(GapEvent),
    /// Something that the numbers do not show.
    Notice(Box<Notice>),
    /// A chunk of the value's device cannot be read.
    Damaged {
        /// The time of the chunk's first measurement.
        first_ms: i64,
        /// The time of its last one.
        last_ms: i64,
    },
}

/// Something that users should know about a value's results.
pub enum Notice {
    /// The next reading has a unit, and the earlier ones had none. Only a counter needs to know.
    FirstUnit,
    /// The following readings were stored in the unit `from`.
    Unit {
        /// The unit of the readings.
        from: String,
        /// The unit of the results.
        to: String,
        /// What has been done to the readings.
        conversion: Conversion,
    },
    /// An increase is uncertain.
    Counter {
        /// The start of the step.
        time_ms: i64,
        /// What is uncertain.
        doubt: CounterDoubt,
    },
    /// A counter has started a new baseline, because its device was replaced.
    NewHardware {
        /// The start of the step.
        time_ms: i64,
        /// The first reading of the new hardware.
        baseline: f64,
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
            EntryData::Increase(_) => size_of::<Increase>(),
            EntryData::Notice(notice) => match &**notice {
                Notice::Unit { from, to, .. } => size_of::<Notice>() + from.len() + to.len(),
                Notice::FirstUnit | Notice::Counter { .. } | Notice::NewHardware { .. } => size_of::<Notice>(),
            },
            EntryData::Number { .. } | EntryData::Gap(_) | EntryData::Damaged { .. } => 0,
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
