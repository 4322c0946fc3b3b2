//! Arranges the histories of values as a table, with a row for each time or for each step.

use std::collections::HashSet;
use std::ops::Range;
use std::time::Instant;

use tidegate_base::reading::DiscreteValue;
use tidegate_store::chunk::{Point, SeriesStatistics};
use tidegate_store::{Snapshot, StoreError};

use super::aggregate::{Aggregate, Increase, NumberStep, StateStep, TableCell, round};
use super::average::{AverageStep, GapEvent};
use super::page::{EntryData, HistoryEntry, Notice};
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
    /// Users should know this about the value with that index.
    Notice(usize, Box<Notice>),
    /// The deadline has passed. Continue with another snapshot.
    Paused,
    /// There are no more rows.
    End,
}

/// What the current row has of one value. A value uses either the fields for numbers or `states`.
#[derive(Default)]
struct ValueCells {
    device: u64,
    is_text: bool,
    skips_empty_steps: bool,
    has_reading: bool,
    digits: Vec<u8>,
    numbers: NumberStep,
    increase: Option<Box<Increase>>,
    average: Option<AverageStep>,
    states: StateStep,
}

impl ValueCells {
    fn new(value: &StoredValue, period: &Range<i64>) -> Self {
        Self {
            device: value.device(),
            is_text: matches!(value, StoredValue::Discrete { is_text: true, .. }),
            skips_empty_steps: matches!(value, StoredValue::Number { needs, .. } if needs.skips_empty_steps),
            average: value.holding().map(|holding| AverageStep::new(holding, period.start, period.end)),
            ..Self::default()
        }
    }

    /// Only the average has gaps. For the other aggregates, a state lasts until the next one.
    fn change(&mut self, time_ms: i64, state: DiscreteValue) {
        let number = match state {
            DiscreteValue::OnOff(is_on) => Some(f64::from(is_on)),
            DiscreteValue::Text(_) if self.is_text => Some(0.0),
            DiscreteValue::Text(_) | DiscreteValue::Unavailable => None,
        };
        match (&mut self.average, number) {
            (Some(average), Some(number)) => average.add(&SeriesStatistics::new(Point { time_ms, number })),
            (Some(average), None) => average.apply(time_ms, GapEvent::Unavailable),
            (None, _) => {}
        }
        if state != DiscreteValue::Unavailable {
            self.states.change(time_ms, state);
            self.has_reading = true;
        }
    }

    fn average(&self) -> Option<TableCell<'_>> {
        let step = self.average.as_ref().filter(|_| self.has_reading || !self.skips_empty_steps)?;
        // Forecasts have not held for any time yet, so they get equal weights.
        if step.known_ms() == 0
            && let Some(mean) = self.numbers.get(Aggregate::Mean)
        {
            return Some(mean);
        }
        let (average, magnitude) = step.get()?;
        if self.is_text { self.states.get(Aggregate::Last) } else { round(average, magnitude).map(TableCell::Number) }
    }

    fn has_data(&self) -> bool {
        self.has_reading || self.states.state.is_some() || self.average().is_some()
    }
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
    /// The device and the times of each damaged chunk that has been reported. Several cursors can meet it.
    damaged: HashSet<(u64, i64, i64)>,
}

impl HistoryTable {
    /// Without `steps`, there is a row for each time. On/off and text states are not extended beyond `now_ms`.
    pub fn new(values: Vec<StoredValue>, period: &Range<i64>, steps: Option<Steps>, now_ms: i64) -> Self {
        Self {
            values: values.iter().map(|value| ValueCells::new(value, period)).collect(),
            reader: HistoryReader::new(values, period, steps.as_ref()),
            steps,
            from_ms: period.start,
            states_end_ms: period.end.min(now_ms),
            row: None,
            previous_row_end_ms: None,
            damaged: HashSet::new(),
        }
    }

    /// Reads until a row is complete, a chunk is damaged, there is a notice, the history ends or `deadline` passes.
    pub fn advance(&mut self, snapshot: &Snapshot, deadline: Instant) -> Result<TableEvent, StoreError> {
        while self.reader.fill(snapshot, deadline)? {
            let next = self.reader.peek();
            let next_ms = next.map(|entry| entry.position.time_ms);
            if next.is_some_and(|entry| self.accepts(entry)) {
                if let Some(event) = self.take_entry() {
                    return Ok(event);
                }
            } else if let Some(row) = self.row.take() {
                for value in &mut self.values {
                    value.states.count_until(row.end.min(self.states_end_ms));
                    if let Some(average) = &mut value.average {
                        average.count_until(row.end);
                    }
                }
                self.previous_row_end_ms = Some(row.end);
                if self.values.iter().any(ValueCells::has_data) {
                    return Ok(TableEvent::Row(row));
                }
            } else if let Some(time_ms) = self.next_filled_row().or(next_ms) {
                self.start_row(time_ms);
            } else {
                return Ok(TableEvent::End);
            }
        }
        Ok(TableEvent::Paused)
    }

    /// A cell of the row that has just been completed. A table without steps has no aggregates.
    pub fn cell(&self, value: usize, aggregate: Option<Aggregate>) -> Option<TableCell<'_>> {
        let cells = &self.values[value];
        let ValueCells { has_reading, digits, numbers, increase, states, .. } = cells;
        match (aggregate, &states.state) {
            (Some(Aggregate::Increase), _) => increase.as_ref()?.get(),
            (Some(Aggregate::Average), _) => cells.average(),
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
        let time_ms = position.time_ms;
        match (data, &mut cells.average) {
            (EntryData::Damaged { first_ms, last_ms }, _) => {
                let is_new = self.damaged.insert((cells.device, first_ms, last_ms));
                return is_new.then_some(TableEvent::Damaged { value, first_ms, last_ms });
            }
            (EntryData::Notice(notice), _) => return Some(TableEvent::Notice(value, notice)),
            // With steps, only the reading before the period comes singly.
            (EntryData::Number { number, .. }, Some(average)) => {
                average.add(&SeriesStatistics::new(Point { time_ms, number }));
            }
            (EntryData::Number { text, .. }, None) => {
                texts[text.start as usize..text.end as usize].clone_into(&mut cells.digits);
                cells.has_reading = true;
            }
            (EntryData::Statistics(statistics), average) => {
                if let Some(average) = average {
                    average.add(&statistics);
                }
                cells.numbers.add(&statistics);
                cells.has_reading = true;
            }
            (EntryData::Increase(increase), _) => {
                cells.increase = Some(increase);
                cells.has_reading = true;
            }
            (EntryData::Change(state), _) => cells.change(time_ms, state),
            (EntryData::Gap(event), Some(average)) => average.apply(time_ms, event),
            (EntryData::Gap(_), None) => {}
        }
        None
    }

    /// States and averages need rows even if nothing changes: at the start of the period, and for every step.
    fn next_filled_row(&self) -> Option<i64> {
        if self.steps.is_none() && self.previous_row_end_ms.is_some() {
            return None;
        }
        let time_ms = self.previous_row_end_ms.unwrap_or(self.from_ms);
        let is_filled = self.values.iter().any(|value| {
            let is_held = value.average.as_ref().is_some_and(|average| average.holds_at(time_ms));
            value.states.state.is_some() || (is_held && !value.skips_empty_steps)
        });
        (is_filled && time_ms < self.states_end_ms).then_some(time_ms)
    }

    fn start_row(&mut self, time_ms: i64) {
        let row = self.steps.as_mut().map_or(time_ms..time_ms + 1, |steps| steps.containing(time_ms));
        let keeps_states = self.steps.is_some() || self.previous_row_end_ms.is_none();
        for value in &mut self.values {
            value.has_reading = false;
            value.numbers = NumberStep::default();
            value.increase = None;
            if let Some(average) = &mut value.average {
                average.start_next(row.start.max(self.from_ms));
            }
            if keeps_states {
                value.states.start_next(row.start.max(self.from_ms));
            } else {
                value.states = StateStep::default();
            }
        }
        self.row = Some(row);
    }
}
