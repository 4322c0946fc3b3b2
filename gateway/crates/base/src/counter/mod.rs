//! Turns the readings of a counter into what it has counted. History, charts and rules all use this one function.
//!
//! Each reading is classified when the next one arrives, against the *level*: the last reading that was accepted.
//!
//! | reading | verdict |
//! |---|---|
//! | A rise or a fall that the next reading undoes | It was wrong, and is left out. |
//! | 0 | It is left out, because meters report 0 while they start or sleep. A real reset shows in the next reading. |
//! | A fall of up to 10 % | It counts as negative: the meter has run backwards. |
//! | A larger fall from the top of 16 or 32 bits | The counter has wrapped. |
//! | A larger fall to a few steps above 0 | The counter has restarted at 0. |
//! | Any other larger fall, or a jump from the very first reading | A new level. The step to it is unknown. |
//! | Any other rise | It counts, however large it is, because it may follow an outage. |
//!
//! The newest reading has no successor yet. It counts for now if it is like the counter's last steps, and otherwise
//! waits. So a rule follows an ordinary counter at once, and does not act on a spike.
//!
//! # What history relies on
//!
//! - A verdict depends only on the last few changes, so a query can start [`CONTEXT_CHANGES`] before its period.
//! - While a counter [rises steadily](Counter::rises_steadily_to), every reading is accepted. So the first and the last
//!   reading of such a run can stand for all of it, if [`REMEMBERED_STEPS`] rises follow that are added one by one.

#[cfg(test)]
mod tests;

use std::fmt;

use serde::{Deserialize, Serialize};

/// The number of rises by which a counter learns what is usual.
pub const REMEMBERED_STEPS: usize = 2;
/// After this many different readings other than 0, earlier ones no longer matter, even if one of them is wrong.
pub const CONTEXT_CHANGES: usize = 5;

/// A fall by more than this share of the level is not jitter.
const MAX_JITTER: f64 = 0.1;
/// A change of more than this many usual steps is a jump.
const MAX_ORDINARY_STEPS: f64 = 20.0;
/// The most usual steps that a counter can have made between its reset and the next reading.
const MAX_STEPS_AFTER_RESET: f64 = 100.0;
/// A counter that stands at no more than this many steps can be back there right after a reset.
const MAX_SMALL_STEPS: f64 = 10.0;
/// The limit on a change, while no step is known.
const MAX_CHANGE_WITHOUT_STEPS: f64 = 100.0;
/// Devices repeat messages within seconds, so a shorter interval says nothing about the usual one.
const MIN_INTERVAL_MS: i64 = 600_000;
/// A counter that has fallen this many times in a row is probably not a counter.
const MAX_FALLS: u8 = 3;
/// This many zeros in a row confirm a reset, and more of them change nothing.
const ZEROS_CONFIRMING_RESET: u8 = 2;
const REGISTER_SIZES: [f64; 2] = [65_536.0, 4_294_967_296.0];

/// Something that the readings do not settle. It is displayed as a notice for users.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum CounterDoubt {
    /// No reading follows this unusual one, or only a 0.
    Unconfirmed {
        /// The last reading that was accepted.
        level: f64,
        /// The unusual one.
        reading: f64,
    },
    /// The counter goes on from this reading, but cannot have got there by counting.
    NewLevel {
        /// The last reading that was accepted.
        level: f64,
        /// The new level.
        reading: f64,
    },
    /// Several readings in a row were each lower than the one before.
    KeepsFalling,
}

impl fmt::Display for CounterDoubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unconfirmed { level, reading } => {
                write!(f, "the jump from {level} to {reading} is not counted, because no later reading confirms it")
            }
            Self::NewLevel { level, reading } => {
                write!(f, "the jump from {level} to {reading} is not counted, because it fits neither use nor a reset")
            }
            Self::KeepsFalling => f.write_str("it keeps falling, so it is probably not a counter"),
        }
    }
}

/// What one reading adds to the total: `to - from`. The two are kept apart, so that a sum has no rounding error.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct CounterVerdict {
    /// Where the counter stood.
    pub from: f64,
    /// Where it has got to.
    pub to: f64,
    /// What users should know.
    pub doubt: Option<CounterDoubt>,
    /// Whether the reading becomes the level.
    is_accepted: bool,
}

impl CounterVerdict {
    const WRONG: Self = Self { from: 0.0, to: 0.0, doubt: None, is_accepted: false };

    fn counted(from: f64, to: f64) -> Self {
        Self { from, to, doubt: None, is_accepted: true }
    }

    fn new_level(level: f64, reading: f64) -> Self {
        Self { doubt: Some(CounterDoubt::NewLevel { level, reading }), is_accepted: true, ..Self::WRONG }
    }

    /// What the reading adds.
    #[must_use]
    pub fn amount(&self) -> f64 {
        self.to - self.from
    }
}

/// What is remembered of a counter's readings. Rules store it, so the serialized names must not change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counter {
    level: Option<f64>,
    /// Whether the level is more than the very first reading.
    is_confirmed: bool,
    /// The newest reading, unless it is 0 or repeats the level.
    pending: Option<f64>,
    /// The last rises, newest first. 0 is unknown.
    steps: [f64; REMEMBERED_STEPS],
    /// The zeros since the level.
    zeros: u8,
    falls: u8,
    /// Times are not stored, so that a counter that stands still causes no writes.
    #[serde(skip)]
    latest_ms: Option<i64>,
    /// The time before the newest reading, and before its predecessor. 0 is unknown.
    #[serde(skip)]
    intervals_ms: [i64; 2],
}

impl Counter {
    /// A counter that is known to stand at `level`.
    #[must_use]
    pub fn at(level: f64) -> Self {
        Self { level: Some(level), is_confirmed: level != 0.0, ..Self::default() }
    }

    /// Gives a counter that has been loaded the time of its newest reading.
    pub fn resume_at(&mut self, time_ms: i64) {
        self.latest_ms.get_or_insert(time_ms);
    }

    /// Takes the next reading, and returns the final verdict on the one before it.
    pub fn add(&mut self, time_ms: i64, number: f64) -> CounterVerdict {
        let Some(level) = self.level else {
            self.level = Some(number);
            self.latest_ms = Some(time_ms);
            return CounterVerdict::WRONG;
        };
        let previous = self.pending.unwrap_or(level);
        // A message that is delivered twice must not confirm itself.
        if number == previous && self.latest_ms == Some(time_ms) {
            return CounterVerdict::WRONG;
        }
        if number == 0.0 {
            let verdict = self.provisional();
            self.settle(&verdict);
            self.zeros = ZEROS_CONFIRMING_RESET.min(self.zeros + 1);
            self.falls = 0;
            return verdict;
        }
        let interval_ms = self.latest_ms.replace(time_ms).map_or(0, |latest_ms| time_ms.saturating_sub(latest_ms));
        let mut verdict = self.classify(Some(number), interval_ms);
        self.settle(&verdict);
        self.intervals_ms = [interval_ms, self.intervals_ms[0]];
        if self.level == Some(number) && self.zeros == 0 {
            self.is_confirmed = true;
        } else {
            self.pending = Some(number);
        }
        if number > previous {
            self.falls = 0;
        } else if number < previous {
            self.falls = MAX_FALLS.min(self.falls + 1);
            if self.keeps_falling() {
                verdict.doubt = Some(CounterDoubt::KeepsFalling);
            }
        }
        verdict
    }

    /// The verdict on the newest reading, until another one arrives.
    #[must_use]
    pub fn provisional(&self) -> CounterVerdict {
        self.classify(None, 0)
    }

    /// Whether the last changes were all falls.
    #[must_use]
    pub fn keeps_falling(&self) -> bool {
        self.falls == MAX_FALLS
    }

    /// Whether nothing would be in doubt if the counter went on to `number`, and from there never fell.
    #[must_use]
    pub fn rises_steadily_to(&self, number: f64) -> bool {
        let Some(level) = self.level else { return false };
        self.is_confirmed && self.zeros == 0 && (level..=number).contains(&self.pending.unwrap_or(level))
    }

    fn settle(&mut self, verdict: &CounterVerdict) {
        let Some(reading) = self.pending.take().filter(|_| verdict.is_accepted) else { return };
        self.level = Some(reading);
        self.is_confirmed = true;
        self.zeros = 0;
        if verdict.amount() > 0.0 && verdict.amount().is_finite() {
            self.steps = [verdict.amount(), self.steps[0]];
        }
    }

    fn classify(&self, next: Option<f64>, next_interval_ms: i64) -> CounterVerdict {
        let (Some(level), Some(reading)) = (self.level, self.pending) else { return CounterVerdict::WRONG };
        let [interval_ms, earlier_ms] = self.intervals_ms;
        let usual_ms = if earlier_ms > 0 { earlier_ms } else { next_interval_ms };
        let stretch = (interval_ms as f64 / usual_ms.max(MIN_INTERVAL_MS) as f64).max(1.0);
        let next_step = next.map_or(0.0, |next| next - reading);
        let case = PendingReading { counter: self, level, reading, next_step, stretch };
        match next {
            Some(next) if case.is_undone_by(next) => CounterVerdict::WRONG,
            Some(_) => case.count(),
            None => case.count_without_successor(),
        }
    }
}

/// A reading that is being classified.
struct PendingReading<'a> {
    counter: &'a Counter,
    level: f64,
    reading: f64,
    /// The change to the next reading, or 0 if there is none.
    next_step: f64,
    /// How many times longer than usual the reading was in coming.
    stretch: f64,
}

impl PendingReading<'_> {
    fn is_undone_by(&self, next: f64) -> bool {
        let Self { level, reading, .. } = *self;
        if reading > level {
            return next < reading && (next >= level || self.is_jump());
        }
        if self.counter.zeros > 0 && next >= reading && self.is_small(next) {
            return false;
        }
        // After a reset, a counter rises, and stays far below its old level.
        next >= level || (is_far_below(reading, level) && (next < reading || !is_far_below(next, level)))
    }

    fn count_without_successor(&self) -> CounterVerdict {
        let Self { level, reading, .. } = *self;
        if self.restarts_small_counter() {
            return self.count();
        }
        // A 0 and then a low reading confirm each other.
        let is_unusual = if is_far_below(reading, level) { self.counter.zeros == 0 } else { self.is_jump() };
        if is_unusual {
            return CounterVerdict {
                doubt: Some(CounterDoubt::Unconfirmed { level, reading }),
                ..CounterVerdict::WRONG
            };
        }
        let verdict = self.count();
        if verdict.amount() < 0.0 { CounterVerdict::WRONG } else { verdict }
    }

    fn count(&self) -> CounterVerdict {
        let Self { level, reading, .. } = *self;
        if is_far_below(reading, level) {
            self.count_large_fall()
        } else if self.restarts_small_counter() {
            CounterVerdict::counted(0.0, reading)
        } else if self.disproves_first_reading() {
            CounterVerdict::new_level(level, reading)
        } else {
            CounterVerdict::counted(level, reading)
        }
    }

    fn count_large_fall(&self) -> CounterVerdict {
        let Self { level, reading, .. } = *self;
        let step = self.usual_step().max(self.next_step);
        let max_steps = if self.counter.is_confirmed { MAX_STEPS_AFTER_RESET } else { MAX_ORDINARY_STEPS };
        let max_count = self.limit(max_steps, step);
        for size in REGISTER_SIZES {
            let bottom = if reading < 0.0 { -size / 2.0 } else { 0.0 };
            let to_top = bottom + size - level;
            let from_bottom = reading - bottom;
            let is_near_top = to_top > 0.0 && to_top <= (2.0 * step.max(from_bottom)).max(size / 1000.0);
            if is_near_top && level.fract() == 0.0 && (0.0..=max_count).contains(&from_bottom) {
                return CounterVerdict::counted(level, reading + size);
            }
        }
        if reading < 0.0 {
            // A counter that restarts at 0 is never negative, so this meter runs backwards.
            CounterVerdict::counted(level, reading)
        } else if reading <= max_count {
            CounterVerdict::counted(0.0, reading)
        } else {
            CounterVerdict::new_level(level, reading)
        }
    }

    /// The very first reading has no level to be compared with, so the two after it decide.
    fn disproves_first_reading(&self) -> bool {
        let Self { level, reading, .. } = *self;
        let is_far_off = reading < level || is_far_below(level, reading);
        let max_change = self.limit(MAX_ORDINARY_STEPS, self.next_step.abs());
        !self.counter.is_confirmed && is_far_off && (reading - level).abs() > max_change
    }

    /// In 1, 0, 1 the counter has been reset, although it is not below its old level. In 500, 0, 501 it has not.
    fn restarts_small_counter(&self) -> bool {
        let Counter { zeros, steps, .. } = self.counter;
        if *zeros == 0 || !self.is_small(self.reading) {
            return false;
        }
        let is_nearer_to_one_step = self.reading - self.level / 2.0 <= self.smallest_step();
        let was_one_step_from_zero = steps[0] >= self.level;
        *zeros == ZEROS_CONFIRMING_RESET || is_nearer_to_one_step || was_one_step_from_zero
    }

    fn is_small(&self, number: f64) -> bool {
        number > 0.0 && number <= MAX_SMALL_STEPS * self.smallest_step()
    }

    fn is_jump(&self) -> bool {
        let step = self.usual_step();
        let is_slight = step == 0.0 && !self.counter.is_confirmed && !is_far_below(self.level, self.reading);
        !is_slight && (self.reading - self.level).abs() > self.limit(MAX_ORDINARY_STEPS, step)
    }

    /// The most that `count` such steps come to in the time before the reading. A change by 1 is always possible.
    fn limit(&self, count: f64, step: f64) -> f64 {
        if step > 0.0 { (count * step * self.stretch).max(1.0) } else { MAX_CHANGE_WITHOUT_STEPS }
    }

    fn usual_step(&self) -> f64 {
        self.counter.steps.into_iter().fold(0.0, f64::max)
    }

    fn smallest_step(&self) -> f64 {
        let known = self.counter.steps.into_iter().chain([self.next_step]).filter(|step| *step > 0.0);
        known.reduce(f64::min).unwrap_or(1.0)
    }
}

fn is_far_below(number: f64, level: f64) -> bool {
    number < level - MAX_JITTER * level.abs()
}
