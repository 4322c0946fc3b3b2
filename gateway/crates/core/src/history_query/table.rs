//! Arranges the histories of values as a table, with a row for each time or for each step.

use std::ops::Range;
use std::time::Instant;

use tidegate_store::{Snapshot, StoreError};

use super::aggregate::{Aggregate, NumberStep, StateStep, TableCell};
use super::page::{EntryData, HistoryEntry};
use super::reader::{HistoryReader, StoredValue};
use super::steps::Steps;

/// Why [`HistoryTable::advance`] has returned.
pub enum TableEvent {
    /// A row for these times is complete. [`HistoryTable::cell`] returns its cells.
    Row(Range<i64>),
    /// A chunk of this value's device cannot be read. The table can continue without it.
    Damaged {
        /// The index in the query.
        value: usize,
        /// The time of the chunk's first measurement.
        first_ms: i64,
        /// The time of its last one.
        last_ms: i64,
    },
    /// The deadline has passed. Continue with another snapshot.
    Paused,
    /// There are no more rows.
    End,
}

/// What the current row has of one value. A value uses either the fields for numbers or `states`.
#[derive(Default)]
struct ValueCells {
    has_reading: bool,
    digits: Vec<u8>,
    numbers: NumberStep,
    states: StateStep,
}

/// Produces the rows of a query one at a time, oldest first.
pub struct HistoryTable {
    reader: HistoryReader,
    steps: Option<Steps>,
    from_ms: i64,
    /// States last until here: the end of the period, but not into the future.
    states_end_ms: i64,
    values: Vec<ValueCells>,
    /// The row that is being filled.
    row: Option<Range<i64>>,
    previous_row_end_ms: Option<i64>,
}

impl HistoryTable {
    /// Without `steps`, there is a row for each time. On/off and text states are not extended beyond `now_ms`.
    pub fn new(values: Vec<StoredValue>, period: &Range<i64>, steps: Option<Steps>, now_ms: i64) -> Self {
        Self {
            values: values.iter().map(|_| ValueCells::default()).collect(),
            reader: HistoryReader::new(values, period, steps.as_ref()),
            steps,
            from_ms: period.start,
            states_end_ms: period.end.min(now_ms),
            row: None,
            previous_row_end_ms: None,
        }
    }

    /// Reads until a row is complete, a chunk is damaged, the history ends or `deadline` passes.
    pub fn advance(&mut self, snapshot: &Snapshot, deadline: Instant) -> Result<TableEvent, StoreError> {
        while self.reader.fill(snapshot, deadline)? {
            let next = self.reader.peek();
            let next_ms = next.map(|entry| entry.position.time_ms);
            if next.is_some_and(|entry| self.accepts(entry)) {
                if let Some(damage) = self.take_entry() {
                    return Ok(damage);
                }
            } else if let Some(row) = self.row.take() {
                for value in &mut self.values {
                    value.states.count_until(row.end.min(self.states_end_ms));
                }
                self.previous_row_end_ms = Some(row.end);
                return Ok(TableEvent::Row(row));
            } else if let Some(time_ms) = self.next_row_of_states().or(next_ms) {
                self.start_row(time_ms);
            } else {
                return Ok(TableEvent::End);
            }
        }
        Ok(TableEvent::Paused)
    }

    /// A cell of the row that has just been completed. A table without steps has no aggregates.
    pub fn cell(&self, value: usize, aggregate: Option<Aggregate>) -> Option<TableCell<'_>> {
        let ValueCells { has_reading, digits, numbers, states } = &self.values[value];
        match (aggregate, &states.state) {
            (Some(aggregate), Some(_)) => states.get(aggregate),
            (Some(aggregate), None) => numbers.get(aggregate),
            (None, Some(state)) => Some(TableCell::State(state)),
            (None, None) => has_reading.then_some(TableCell::Digits(digits)),
        }
    }

    /// Whether an entry can be taken without starting another row.
    fn accepts(&self, entry: &HistoryEntry) -> bool {
        let time_ms = entry.position.time_ms;
        let is_damage = matches!(entry.data, EntryData::Damaged { .. });
        let Some(row) = &self.row else { return time_ms < self.from_ms || is_damage };
        // A second reading with the same time gets a row of its own.
        let is_cell_free = self.steps.is_some() || !self.values[entry.value].has_reading;
        time_ms < row.end && (is_cell_free || is_damage)
    }

    fn take_entry(&mut self) -> Option<TableEvent> {
        let (HistoryEntry { position, value, data }, texts) = self.reader.pop()?;
        let cells = &mut self.values[value];
        match data {
            EntryData::Damaged { first_ms, last_ms } => return Some(TableEvent::Damaged { value, first_ms, last_ms }),
            EntryData::Number { number, .. } if position.time_ms < self.from_ms => {
                cells.numbers.previous = Some(number);
            }
            EntryData::Number { text, .. } => {
                texts[text.start as usize..text.end as usize].clone_into(&mut cells.digits);
            }
            EntryData::Statistics(statistics) => cells.numbers.add(&statistics),
            EntryData::Change(state) => cells.states.change(position.time_ms, state),
        }
        cells.has_reading = true;
        None
    }

    /// A state needs rows even if nothing changes: at the start of the period, and for every step.
    fn next_row_of_states(&self) -> Option<i64> {
        if self.steps.is_none() && self.previous_row_end_ms.is_some() {
            return None;
        }
        let time_ms = self.previous_row_end_ms.unwrap_or(self.from_ms);
        let has_state = self.values.iter().any(|value| value.states.state.is_some());
        (has_state && time_ms < self.states_end_ms).then_some(time_ms)
    }

    fn start_row(&mut self, time_ms: i64) {
        let row = self.steps.as_mut().map_or(time_ms..time_ms + 1, |steps| steps.containing(time_ms));
        let keeps_states = self.steps.is_some() || self.previous_row_end_ms.is_none();
        for value in &mut self.values {
            value.has_reading = false;
            value.numbers.start_next();
            if keeps_states {
                value.states.start_next(row.start.max(self.from_ms));
            } else {
                value.states = StateStep::default();
            }
        }
        self.row = Some(row);
    }
}
