//! Reads what a counter has counted in each step.
//!
//! A reading is judged by its neighbours, so the cursor starts a few changes before the period, and ends one or two
//! readings after it. A step's result therefore does not depend on the period.
//!
//! A chunk whose statistics show a steady rise is a *run*, and its first and last reading stand for all. But the end of
//! a run may be a spike, and what follows it is judged by its last steps. So the last runs are held back, and are
//! decoded unless further runs continue them.
//!
//! The first reading of new hardware is a new baseline: the step to it is not counted.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

use tidegate_base::counter::{CONTEXT_CHANGES, CONTEXT_RISES, Counter, CounterVerdict, CounterVerdicts};
use tidegate_base::time::timestamps::END_MS;
use tidegate_base::units::Conversion;
use tidegate_store::chunk::{Point, Position, SeriesStatistics};
use tidegate_store::{Snapshot, StoreError};

use super::aggregate::Increase;
use super::latest::LatestSearch;
use super::numbers::{Grouping, NumberCursor, SeriesUnits};
use super::page::{EntryData, HistoryEntry, HistoryPage, Notice};
use super::series_set::{SeriesName, SeriesSet};
use super::steps::Steps;

/// At most two readings after the period are needed.
const LOOKAHEAD_BYTES: usize = 1024;
/// A run is one chunk, and is decoded in one go.
const RUN_BYTES: usize = 1 << 20;
const RUN_TIME: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Before,
    Within,
    After,
}

#[derive(Clone, Copy)]
struct Run {
    position: Position,
    statistics: SeriesStatistics,
}

impl Run {
    fn is_flat(&self) -> bool {
        self.statistics.min == self.statistics.max
    }
}

/// A step with a reading whose verdict is not final.
struct OpenStep {
    position: Position,
    end_ms: i64,
    increase: Increase,
}

/// Searches backwards for the time at which reading starts.
struct ContextSearch {
    search: LatestSearch,
    changes: usize,
}

pub(super) struct IncreaseCursor {
    device: u64,
    name: SeriesName,
    value: usize,
    units: SeriesUnits,
    period: Range<i64>,
    steps: Steps,
    context: Option<ContextSearch>,
    readings: NumberCursor,
    input: HistoryPage,
    phase: Phase,
    has_phase_ended: bool,
    runs: VecDeque<Run>,
    counter: Counter,
    /// The changes of hardware that the readings have not reached yet. Ascending.
    hardware_changes: VecDeque<i64>,
    /// Whether the readings have a unit that cannot be converted.
    has_foreign_unit: bool,
    /// The step of the newest reading.
    step: Option<OpenStep>,
    /// The step before it, while that ends with a jump that is still open.
    jump_step: Option<OpenStep>,
    /// A damaged chunk before the period, unless an intact reading lies in between.
    earlier_damage: Option<EntryData>,
}

impl IncreaseCursor {
    pub(super) fn new(
        device: u64,
        name: SeriesName,
        value: usize,
        units: SeriesUnits,
        period: &Range<i64>,
        steps: &Steps,
        page_bytes: usize,
    ) -> Self {
        let search = LatestSearch::for_counter(device, SeriesSet::of(name.clone(), value), period.start, 0.0);
        let mut readings = NumberCursor::new(device, &(0..period.start), Grouping::Runs(steps.clone()));
        readings.add_series(name.clone(), value, units.clone(), None);
        Self {
            device,
            name,
            value,
            units,
            period: period.clone(),
            steps: steps.clone(),
            context: (period.start > 0).then_some(ContextSearch { search, changes: 0 }),
            readings,
            input: HistoryPage::new(page_bytes),
            phase: Phase::Before,
            has_phase_ended: period.start <= 0,
            runs: VecDeque::new(),
            counter: Counter::default(),
            hardware_changes: VecDeque::new(),
            has_foreign_unit: false,
            step: None,
            jump_step: None,
            earlier_damage: None,
        }
    }

    pub(super) fn with_hardware_changes(self, times: &[i64]) -> Self {
        Self { hardware_changes: times.iter().copied().collect(), ..self }
    }

    /// Returns whether this was the last page. After an interruption, it can be called again.
    pub(super) fn read(
        &mut self,
        snapshot: &Snapshot,
        page: &mut HistoryPage,
        deadline: Instant,
    ) -> Result<bool, StoreError> {
        if !self.find_start(snapshot, deadline)? {
            return Ok(false);
        }
        if self.input.entries.is_empty() && !self.has_phase_ended {
            self.input.clear();
            self.has_phase_ended = self.readings.read(snapshot, &mut self.input, deadline)?;
        }
        while !self.input.entries.is_empty() {
            let has_decoded = self.take_entry(snapshot, page)?;
            if self.phase == Phase::After && self.step.is_none() && self.jump_step.is_none() {
                return Ok(true);
            }
            if has_decoded && !page.can_grow(deadline) {
                return Ok(false);
            }
        }
        if self.has_phase_ended { self.start_next_phase(snapshot, page) } else { Ok(false) }
    }

    /// Returns whether the start is known.
    fn find_start(&mut self, snapshot: &Snapshot, deadline: Instant) -> Result<bool, StoreError> {
        while let Some(ContextSearch { search, changes }) = &mut self.context {
            if !search.advance(snapshot, deadline)? {
                return Ok(false);
            }
            let Some(reading) = search.found.by_value.remove(&self.value) else { break };
            *changes += 1;
            if *changes == CONTEXT_CHANGES {
                self.readings.start_at(reading.position);
                break;
            }
            let series = SeriesSet::of(self.name.clone(), self.value);
            *search = LatestSearch::for_counter(self.device, series, reading.position.time_ms, reading.number);
        }
        self.context = None;
        Ok(true)
    }

    /// Returns whether the last phase has ended.
    fn start_next_phase(&mut self, snapshot: &Snapshot, page: &mut HistoryPage) -> Result<bool, StoreError> {
        self.decode_runs(snapshot, page)?;
        match self.phase {
            Phase::Before => {
                if let Some(damage) = self.earlier_damage.take() {
                    self.push(damage, page);
                }
                self.readings.set_period(&self.period);
                self.phase = Phase::Within;
            }
            Phase::Within if self.step.is_some() && self.period.end < END_MS => {
                self.readings.set_period(&(self.period.end..END_MS));
                self.input = HistoryPage::new(LOOKAHEAD_BYTES);
                self.phase = Phase::After;
            }
            Phase::Within | Phase::After => {
                self.apply(self.counter.provisional(), page);
                self.close_step(page);
                return Ok(true);
            }
        }
        self.has_phase_ended = false;
        Ok(false)
    }

    /// Handles the first entry of the input, or leaves it there after an error. Returns whether it decoded a chunk.
    fn take_entry(&mut self, snapshot: &Snapshot, page: &mut HistoryPage) -> Result<bool, StoreError> {
        let run = match self.input.entries.front() {
            Some(HistoryEntry { position, data: EntryData::Statistics(statistics), .. }) => {
                Some(Run { position: *position, statistics: **statistics })
            }
            _ => None,
        };
        if let Some(run) = run.filter(|run| self.continues_runs(run)) {
            self.hold(run, page);
            self.input.entries.pop_front();
            return Ok(false);
        }
        let mut has_decoded = !self.runs.is_empty();
        self.decode_runs(snapshot, page)?;
        if let Some(run) = run {
            if run.statistics.max == 0.0 {
                self.add_ends(&run, page);
            } else {
                self.decode(&run, snapshot, page)?;
                has_decoded = true;
            }
        }
        if let Some(entry) = self.input.entries.pop_front() {
            self.add_entry(entry, page);
        }
        Ok(has_decoded)
    }

    fn continues_runs(&self, run: &Run) -> bool {
        let first = run.statistics.first.number;
        let continues = match self.runs.back() {
            Some(previous) => first >= previous.statistics.last.number,
            None => self.counter.rises_steadily_to(first),
        };
        let is_same_hardware =
            self.hardware_changes.front().is_none_or(|time_ms| run.statistics.last.time_ms < *time_ms);
        continues && is_same_hardware && first > 0.0 && self.phase != Phase::After
    }

    fn hold(&mut self, run: Run, page: &mut HistoryPage) {
        self.runs.push_back(run);
        if run.is_flat() {
            return;
        }
        let mut rising = (0..self.runs.len()).rev().filter(|index| !self.runs[*index].is_flat());
        let first_needed = rising.nth(CONTEXT_RISES - 1).unwrap_or(0);
        let settled: Vec<Run> = self.runs.drain(..first_needed).collect();
        for run in &settled {
            self.add_ends(run, page);
        }
    }

    fn decode_runs(&mut self, snapshot: &Snapshot, page: &mut HistoryPage) -> Result<(), StoreError> {
        while let Some(&run) = self.runs.front() {
            // The last one has the interval by which the next reading is judged.
            if run.is_flat() && self.runs.len() > 1 {
                self.add_ends(&run, page);
            } else {
                self.decode(&run, snapshot, page)?;
            }
            self.runs.pop_front();
        }
        Ok(())
    }

    /// Adds all readings of a run, or none after an error.
    fn decode(&mut self, run: &Run, snapshot: &Snapshot, page: &mut HistoryPage) -> Result<(), StoreError> {
        let period = run.position.time_ms..run.statistics.last.time_ms + 1;
        let mut cursor = NumberCursor::new(self.device, &period, Grouping::None);
        cursor.add_series(self.name.clone(), self.value, self.units.clone(), None);
        let mut decoded = HistoryPage::new(RUN_BYTES);
        cursor.start_at(run.position);
        cursor.read(snapshot, &mut decoded, Instant::now() + RUN_TIME)?;
        // The next chunk can have readings of the same millisecond.
        let mut missing = run.statistics.count;
        for entry in decoded.entries {
            if missing == 0 {
                break;
            }
            missing -= u64::from(matches!(entry.data, EntryData::Number { .. }));
            self.add_entry(entry, page);
        }
        Ok(())
    }

    fn add_ends(&mut self, run: &Run, page: &mut HistoryPage) {
        self.add_reading(run.position, run.statistics.first, page);
        if run.statistics.count > 1 {
            self.add_reading(run.position, run.statistics.last, page);
        }
    }

    fn add_entry(&mut self, HistoryEntry { position, data, .. }: HistoryEntry, page: &mut HistoryPage) {
        match data {
            EntryData::Number { number, .. } => {
                self.add_reading(position, Point { time_ms: position.time_ms, number }, page);
            }
            EntryData::Notice(notice) if matches!(*notice, Notice::FirstUnit) => self.counter.note_first_unit(),
            EntryData::Notice(notice) => {
                let is_foreign = matches!(*notice, Notice::Unit { conversion: Conversion::Impossible, .. });
                // Numbers in unrelated units say nothing about each other.
                if is_foreign || self.has_foreign_unit {
                    self.restart_counter(page);
                }
                self.has_foreign_unit = is_foreign;
                if self.phase != Phase::After {
                    self.push(EntryData::Notice(notice), page);
                }
            }
            EntryData::Damaged { .. } => match self.phase {
                Phase::Before => self.earlier_damage = Some(data),
                Phase::Within => self.push(data, page),
                Phase::After => {}
            },
            EntryData::Statistics(_) | EntryData::Increase(_) | EntryData::Change(_) | EntryData::Gap(_) => {}
        }
    }

    /// Settles the open readings, and makes the next one the baseline.
    fn restart_counter(&mut self, page: &mut HistoryPage) {
        self.apply(self.counter.provisional(), page);
        self.counter = Counter::default();
    }

    fn add_reading(&mut self, position: Position, Point { time_ms, number }: Point, page: &mut HistoryPage) {
        let mut is_new_baseline = false;
        while self.hardware_changes.pop_front_if(|change_ms| *change_ms <= time_ms).is_some() {
            is_new_baseline |= self.counter != Counter::default();
            self.restart_counter(page);
        }
        let verdicts = self.counter.add(time_ms, number);
        self.apply(verdicts, page);
        if self.step.as_ref().is_some_and(|step| time_ms >= step.end_ms) {
            if self.counter.has_open_jump() {
                self.jump_step = self.step.take();
            } else {
                self.close_step(page);
            }
        }
        if self.step.is_none() && self.period.contains(&time_ms) {
            let end_ms = self.steps.containing(time_ms).end.min(self.period.end);
            self.step = Some(OpenStep { position, end_ms, increase: Increase::default() });
        }
        if is_new_baseline && self.period.contains(&time_ms) {
            let notice = Notice::NewHardware { time_ms: self.steps.containing(time_ms).start, baseline: number };
            self.push(EntryData::Notice(Box::new(notice)), page);
        }
        if number != 0.0 {
            self.earlier_damage = None;
        }
    }

    /// Adds each verdict to the step of its reading.
    fn apply(&mut self, verdicts: CounterVerdicts, page: &mut HistoryPage) {
        if let Some((time_ms, verdict)) = verdicts.jump {
            if let Some(jump_step) = self.jump_step.take() {
                let newest_step = self.step.replace(jump_step);
                self.add_to_step(&verdict, page);
                self.close_step(page);
                self.step = newest_step;
            } else if self.period.contains(&time_ms) {
                self.add_to_step(&verdict, page);
            }
        }
        self.add_to_step(&verdicts.newest, page);
    }

    fn add_to_step(&mut self, verdict: &CounterVerdict, page: &mut HistoryPage) {
        let Some(step) = &mut self.step else { return };
        step.increase.add(verdict);
        if let Some(doubt) = verdict.doubt {
            let notice = Notice::Counter { time_ms: self.steps.containing(step.position.time_ms).start, doubt };
            self.push(EntryData::Notice(Box::new(notice)), page);
        }
    }

    fn close_step(&mut self, page: &mut HistoryPage) {
        if let Some(OpenStep { position, increase, .. }) = self.step.take() {
            page.push(position, self.value, EntryData::Increase(Box::new(increase)));
        }
    }

    /// Entries must not overtake an open step.
    fn push(&self, data: EntryData, page: &mut HistoryPage) {
        let start = Position { time_ms: self.period.start, id: 0 };
        let oldest = self.jump_step.as_ref().or(self.step.as_ref());
        page.push(oldest.map_or(start, |step| step.position), self.value, data);
    }
}
