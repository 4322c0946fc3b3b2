//! Turns the readings of a counter into what it has counted. History, charts and rules all use this one function.
//!
//! Each reading is classified when the next one arrives, against the *level*: the last reading that was accepted.
//!
//! | reading | verdict |
//! |---|---|
//! | A rise or a fall that the next reading undoes | It was wrong, and is left out. |
//! | A jump that the reading after the next undoes | Both readings were wrong, and are left out. |
//! | 0 | It is left out, because meters report 0 while they start or sleep. A real reset shows in the next reading. |
//! | A fall of up to 10 % | It counts as negative: the meter has run backwards. |
//! | A larger fall from the top of 16 or 32 bits | The counter has wrapped. |
//! | A larger fall to a few steps above 0 | The counter has restarted at 0. |
//! | Any other larger fall, or a jump from the very first reading | A new level. The step to it is unknown. |
//! | A later jump back, or a hundredfold change when a unit first appears | A new level too. |
//! | Any other rise | It counts, however large it is, because it may follow an outage. |
//!
//! The newest reading has no successor yet. It counts for now if it is like the counter's last steps, and otherwise
//! waits. A jump that would add much waits for two successors, unless the first keeps up its pace. So a rule follows an
//! ordinary counter at once, and does not act on a spike.
//!
//! # What history relies on
//!
//! - A verdict depends only on the last few changes, so a query can start [`CONTEXT_CHANGES`] before its period.
//! - While a counter [rises steadily](Counter::rises_steadily_to), every reading is accepted. So the first and the last
//!   reading of such a run can stand for all of it, if [`CONTEXT_RISES`] rises follow that are added one by one.

#[cfg(test)]
mod tests;

use std::fmt;

use serde::{Deserialize, Serialize};

/// After this many rises, earlier ones no longer matter, even if the last two are wrong.
pub const CONTEXT_RISES: usize = REMEMBERED_STEPS + 2;
/// After this many different readings other than 0, earlier ones no longer matter, even if two of them are wrong.
pub const CONTEXT_CHANGES: usize = 7;

/// The number of rises by which a counter learns what is usual.
const REMEMBERED_STEPS: usize = 2;
/// A change by this factor, when a unit first appears, means that the earlier readings were in another unit.
const MIN_UNIT_FACTOR: f64 = 100.0;
/// The first reading with a unit is classified within this many readings.
const NEW_UNIT_READINGS: u8 = 4;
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
    /// Too few readings follow this unusual one at its level.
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
                write!(f, "the jump from {level} to {reading} is not counted, because too few readings confirm it")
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

    fn unconfirmed(level: f64, reading: f64) -> Self {
        Self { doubt: Some(CounterDoubt::Unconfirmed { level, reading }), ..Self::WRONG }
    }

    /// What the reading adds.
    #[must_use]
    pub fn amount(&self) -> f64 {
        self.to - self.from
    }
}

/// The verdicts on the readings that were open.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct CounterVerdicts {
    /// On a jump that has waited for a second successor, with the time of the jump.
    pub jump: Option<(i64, CounterVerdict)>,
    /// On the newest reading.
    pub newest: CounterVerdict,
}

impl CounterVerdicts {
    /// Both, oldest first.
    pub fn iter(self) -> impl Iterator<Item = CounterVerdict> {
        self.jump.map(|(_, verdict)| verdict).into_iter().chain([self.newest])
    }
}

/// The reading after a jump. It is set aside until a third one shows whether both were wrong.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct JumpSuccessor {
    jump_ms: i64,
    time_ms: i64,
    number: f64,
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
    /// A reading that is newer still, if `pending` is a jump.
    #[serde(skip_serializing_if = "Option::is_none")]
    successor: Option<JumpSuccessor>,
    /// The levels before this one, newest first. 0 is unknown.
    #[serde(skip_serializing_if = "is_default")]
    earlier_levels: [f64; REMEMBERED_STEPS],
    /// For how many more readings a change can be due to [`Counter::note_first_unit`].
    #[serde(skip_serializing_if = "is_default")]
    new_unit_readings: u8,
    /// The last rises, newest first. 0 is unknown.
    steps: [f64; REMEMBERED_STEPS],
    /// The zeros since the level.
    zeros: u8,
    falls: u8,
    /// It is not stored, so that a counter that stands still causes no writes.
    #[serde(skip)]
    latest_ms: Option<i64>,
    /// The time before the newest reading, and before its predecessor. 0 is unknown.
    #[serde(skip_serializing_if = "is_default")]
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
        self.latest_ms.get_or_insert(self.successor.map_or(time_ms, |successor| successor.jump_ms));
    }

    /// Announces that the next reading has a unit, and that the earlier ones had none.
    pub fn note_first_unit(&mut self) {
        self.new_unit_readings = NEW_UNIT_READINGS;
    }

    /// Takes the next reading, and returns the verdicts on earlier ones that are now final.
    pub fn add(&mut self, time_ms: i64, number: f64) -> CounterVerdicts {
        let mut verdicts = CounterVerdicts::default();
        if self.successor.is_some_and(|successor| successor.time_ms == time_ms && successor.number == number) {
            return verdicts;
        }
        if let Some(successor) = self.successor.take() {
            verdicts.jump = Some((successor.jump_ms, self.settle_jump(successor, number)));
        }
        let jump_ms = self.latest_ms.unwrap_or(time_ms);
        let is_repeated = self.pending == Some(number) && self.latest_ms == Some(time_ms);
        let pending = self.pending_reading(Some(number), time_ms.saturating_sub(jump_ms));
        let continues_jump = pending.is_some_and(|pending| pending.is_jump() && !pending.is_undone_by(number));
        if continues_jump && number != 0.0 && !is_repeated {
            self.successor = Some(JumpSuccessor { jump_ms, time_ms, number });
        } else {
            verdicts.newest = self.advance(time_ms, number);
        }
        verdicts
    }

    /// Whether the verdict on the reading before the newest is still open.
    #[must_use]
    pub fn has_open_jump(&self) -> bool {
        self.successor.is_some()
    }

    /// Returns the verdict on the pending jump, now that `number` follows its successor.
    fn settle_jump(&mut self, successor: JumpSuccessor, number: f64) -> CounterVerdict {
        let interval_ms = successor.time_ms.saturating_sub(successor.jump_ms);
        let jump = self.pending_reading(None, interval_ms);
        let Some(jump) = jump.filter(|jump| jump.is_undone_after(successor.number, number)) else {
            return self.advance(successor.time_ms, successor.number);
        };
        let may_be_reset = jump.is_small(number);
        let verdict =
            if may_be_reset { CounterVerdict::unconfirmed(jump.level, jump.reading) } else { CounterVerdict::WRONG };
        self.pending = None;
        self.latest_ms = Some(successor.time_ms);
        self.remember_interval(interval_ms);
        verdict
    }

    /// Makes a reading the pending one, and returns the verdict on the one that was.
    fn advance(&mut self, time_ms: i64, number: f64) -> CounterVerdict {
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
            let verdict = self.classify(None, 0);
            self.settle(&verdict);
            self.zeros = ZEROS_CONFIRMING_RESET.min(self.zeros + 1);
            self.falls = 0;
            return verdict;
        }
        let interval_ms = self.latest_ms.replace(time_ms).map_or(0, |latest_ms| time_ms.saturating_sub(latest_ms));
        let mut verdict = self.classify(Some(number), interval_ms);
        self.settle(&verdict);
        self.remember_interval(interval_ms);
        self.new_unit_readings = self.new_unit_readings.saturating_sub(1);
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

    /// Short intervals all have the same effect. Remembering them as one saves a write for each reading.
    fn remember_interval(&mut self, interval_ms: i64) {
        let interval_ms = if interval_ms > 0 { interval_ms.max(MIN_INTERVAL_MS) } else { 0 };
        self.intervals_ms = [interval_ms, self.intervals_ms[0]];
    }

    /// The verdicts on the open readings, until another one arrives.
    #[must_use]
    pub fn provisional(&self) -> CounterVerdicts {
        let (Some(successor), Some(level), Some(reading)) = (self.successor, self.level, self.pending) else {
            return CounterVerdicts { jump: None, newest: self.classify(None, 0) };
        };
        let mut confirmed = self.clone();
        let mut jump = confirmed.advance(successor.time_ms, successor.number);
        let mut newest = confirmed.classify(None, 0);
        let largest_step = self.steps.into_iter().fold(newest.amount(), f64::max);
        if jump.amount() > MAX_ORDINARY_STEPS * largest_step {
            jump = CounterVerdict::unconfirmed(level, reading);
            newest = CounterVerdict::WRONG;
        }
        CounterVerdicts { jump: Some((successor.jump_ms, jump)), newest }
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
        let may_jump_back = self.earlier_levels.iter().any(|earlier| is_far_below(level, *earlier));
        let is_settled = self.is_confirmed && self.zeros == 0 && self.new_unit_readings == 0 && !self.has_open_jump();
        is_settled && !may_jump_back && (level..=number).contains(&self.pending.unwrap_or(level))
    }

    fn settle(&mut self, verdict: &CounterVerdict) {
        let Some(reading) = self.pending.take().filter(|_| verdict.is_accepted) else { return };
        let level = self.level.replace(reading).unwrap_or_default();
        // The very first reading may have been wrong, and is nothing to return to.
        if self.is_confirmed && level != reading {
            self.earlier_levels = [level, self.earlier_levels[0]];
        }
        if self.is_change_of_unit(level, reading) {
            self.steps = self.steps.map(|step| (step / level * reading).min(f64::MAX));
            self.new_unit_readings = 0;
        }
        self.is_confirmed = true;
        self.zeros = 0;
        if verdict.amount() > 0.0 && verdict.amount().is_finite() {
            self.steps = [verdict.amount(), self.steps[0]];
        }
    }

    fn is_change_of_unit(&self, level: f64, reading: f64) -> bool {
        let smaller = level.min(reading);
        self.new_unit_readings > 0 && smaller > 0.0 && level.max(reading) >= MIN_UNIT_FACTOR * smaller
    }

    fn pending_reading(&self, next: Option<f64>, next_interval_ms: i64) -> Option<PendingReading<'_>> {
        let level = self.level?;
        let reading = self.pending?;
        let [interval_ms, earlier_ms] = self.intervals_ms;
        let usual_ms = if earlier_ms > 0 { earlier_ms } else { next_interval_ms };
        let stretch = (interval_ms as f64 / usual_ms.max(MIN_INTERVAL_MS) as f64).max(1.0);
        let next_step = next.map_or(0.0, |next| next - reading);
        Some(PendingReading { counter: self, level, reading, next_step, stretch })
    }

    fn classify(&self, next: Option<f64>, next_interval_ms: i64) -> CounterVerdict {
        let Some(case) = self.pending_reading(next, next_interval_ms) else { return CounterVerdict::WRONG };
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

    /// Whether `third` is back at the level, and far from this jump and its successor.
    fn is_undone_after(&self, successor: f64, third: f64) -> bool {
        let max_change = self.limit(MAX_ORDINARY_STEPS, self.usual_step());
        let is_near = |number: f64| (third - number).abs() <= max_change;
        let is_back = third != 0.0 && is_near(self.level) && !is_far_below(third, self.level);
        is_back && !is_near(self.reading) && !is_near(successor)
    }

    /// Whether the counter jumps back to an earlier level, so that the readings since then were probably wrong.
    fn jumps_back(&self) -> bool {
        let Self { level, reading, .. } = *self;
        let step = self.smallest_step();
        let max_change = self.limit(MAX_ORDINARY_STEPS, step);
        let may_follow_reset = reading <= self.limit(MAX_STEPS_AFTER_RESET, step);
        // Smaller changes, and those through negative numbers, count in both directions and so cancel out.
        let is_left = |earlier: f64| level > 0.0 && (is_far_below(level, earlier) || is_far_below(reading, level));
        let is_resumed = |earlier: f64| earlier > 0.0 && (earlier..=earlier + max_change).contains(&reading);
        let returns = self.counter.earlier_levels.into_iter().any(|earlier| is_left(earlier) && is_resumed(earlier));
        returns && !may_follow_reset && (reading - level).abs() > max_change
    }

    fn count_without_successor(&self) -> CounterVerdict {
        let Self { level, reading, .. } = *self;
        if self.restarts_small_counter() {
            return self.count();
        }
        // A 0 and then a low reading confirm each other.
        let is_unusual = if is_far_below(reading, level) { self.counter.zeros == 0 } else { self.is_jump() };
        if is_unusual {
            return CounterVerdict::unconfirmed(level, reading);
        }
        let verdict = self.count();
        if verdict.amount() < 0.0 { CounterVerdict::WRONG } else { verdict }
    }

    fn count(&self) -> CounterVerdict {
        let Self { level, reading, .. } = *self;
        if self.counter.is_change_of_unit(level, reading) || self.jumps_back() {
            CounterVerdict::new_level(level, reading)
        } else if is_far_below(reading, level) {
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

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
