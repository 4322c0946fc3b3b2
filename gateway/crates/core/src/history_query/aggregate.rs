//! Summarizes one value over one step.

use tidegate_base::counter::CounterVerdict;
use tidegate_base::reading::DiscreteValue;
use tidegate_store::chunk::{CompensatedSum, SeriesStatistics};

/// The largest power of ten that a float represents exactly.
const MAX_EXACT_EXPONENT: i32 = 22;

/// The function that reduces a step to one cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregate {
    /// The mean of the readings. For an on/off value, the share of the time that it was on.
    Mean,
    /// The lowest reading. For an on/off value, 1 if it was on throughout, otherwise 0.
    Min,
    /// The highest reading. For an on/off value, 1 if it was ever on, otherwise 0.
    Max,
    /// The total of the readings. Only for numbers.
    Sum,
    /// The number of readings, or of the changes of an on/off or text value.
    Count,
    /// The earliest reading or state in the step.
    First,
    /// The latest reading or state in the step.
    Last,
    /// How much a counter has risen, allowing for resets and wrong readings. Only for numbers.
    Increase,
    /// The mean over time, without gaps. For a text, the last one, unless the step lies in a gap.
    Average,
}

impl Aggregate {
    /// Every variant, for parsing names and listing the choices.
    pub const ALL: [Self; 9] = [
        Self::Mean,
        Self::Min,
        Self::Max,
        Self::Sum,
        Self::Count,
        Self::First,
        Self::Last,
        Self::Increase,
        Self::Average,
    ];

    /// How a query spells it, such as `mean`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Mean => "mean",
            Self::Min => "min",
            Self::Max => "max",
            Self::Sum => "sum",
            Self::Count => "count",
            Self::First => "first",
            Self::Last => "last",
            Self::Increase => "increase",
            Self::Average => "average",
        }
    }
}

/// What one value has in one row.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum TableCell<'a> {
    /// A number as its sender wrote it.
    Digits(&'a [u8]),
    /// Always finite.
    Number(f64),
    /// An on/off or text value.
    State(&'a DiscreteValue),
}

/// What a counter has counted in one step.
pub struct Increase {
    sum: CompensatedSum,
    /// The largest absolute number in `sum`.
    magnitude: f64,
}

impl Default for Increase {
    fn default() -> Self {
        Self { sum: CompensatedSum::new(0.0), magnitude: 0.0 }
    }
}

impl Increase {
    pub(super) fn add(&mut self, verdict: &CounterVerdict) {
        if verdict.from != verdict.to {
            self.sum.add(-verdict.from);
            self.sum.add(verdict.to);
            self.magnitude = self.magnitude.max(verdict.from.abs()).max(verdict.to.abs());
        }
    }

    pub(super) fn get(&self) -> Option<TableCell<'static>> {
        round(self.sum.total(), self.magnitude).map(TableCell::Number)
    }
}

/// The readings of a number in the current step.
#[derive(Default)]
pub(super) struct NumberStep {
    statistics: Option<SeriesStatistics>,
}

impl NumberStep {
    pub(super) fn add(&mut self, later: &SeriesStatistics) {
        match &mut self.statistics {
            Some(statistics) => statistics.merge(later),
            None => self.statistics = Some(*later),
        }
    }

    pub(super) fn get(&self, aggregate: Aggregate) -> Option<TableCell<'static>> {
        let statistics = self.statistics.as_ref()?;
        let SeriesStatistics { min, max, .. } = *statistics;
        let magnitude = min.abs().max(max.abs());
        let number = match aggregate {
            Aggregate::Mean => round(statistics.mean(), magnitude)?.max(min).min(max),
            Aggregate::Min => min,
            Aggregate::Max => max,
            Aggregate::Sum => round(statistics.sum(), magnitude)?,
            Aggregate::Count => statistics.count as f64,
            Aggregate::First => statistics.first.number,
            Aggregate::Last => statistics.last.number,
            Aggregate::Increase | Aggregate::Average => return None,
        };
        Some(TableCell::Number(number))
    }
}

/// Drops the decimals that operands of this magnitude do not have, so that 1000.3 - 1000.1 is 0.2. Returns `None` after
/// an overflow.
pub(super) fn round(number: f64, magnitude: f64) -> Option<f64> {
    let whole_digits = magnitude.max(number.abs()).log10().floor() + 1.0;
    let decimals = (f64::from(f64::DIGITS) - whole_digits) as i32;
    if !(1..=MAX_EXACT_EXPONENT).contains(&decimals) {
        return number.is_finite().then_some(number);
    }
    let scale = 10_f64.powi(decimals);
    Some((number * scale).round() / scale).filter(|rounded| rounded.is_finite())
}

/// The states of an on/off or text value in the current step. A state lasts until the next change.
#[derive(Default)]
pub(super) struct StateStep {
    pub(super) state: Option<DiscreteValue>,
    /// The time up to which the state has been counted.
    counted_until_ms: i64,
    first: Option<DiscreteValue>,
    changes: u32,
    on_ms: i64,
    off_ms: i64,
}

impl StateStep {
    pub(super) fn start_next(&mut self, start_ms: i64) {
        *self = Self { state: self.state.take(), counted_until_ms: start_ms, ..Self::default() };
    }

    pub(super) fn change(&mut self, time_ms: i64, state: DiscreteValue) {
        self.count_until(time_ms);
        self.state = Some(state);
        self.changes += 1;
    }

    pub(super) fn count_until(&mut self, time_ms: i64) {
        let duration_ms = time_ms - self.counted_until_ms;
        if duration_ms <= 0 {
            return;
        }
        self.counted_until_ms = time_ms;
        match self.state {
            Some(DiscreteValue::OnOff(true)) => self.on_ms += duration_ms,
            Some(DiscreteValue::OnOff(false)) => self.off_ms += duration_ms,
            _ => {}
        }
        if self.first.is_none() {
            self.first.clone_from(&self.state);
        }
    }

    pub(super) fn get(&self, aggregate: Aggregate) -> Option<TableCell<'_>> {
        let state = self.state.as_ref()?;
        let known_ms = self.on_ms + self.off_ms;
        let share_on = (known_ms > 0).then(|| self.on_ms as f64 / known_ms as f64);
        Some(match aggregate {
            Aggregate::Mean => TableCell::Number(share_on?),
            Aggregate::Min => TableCell::Number(share_on?.floor()),
            Aggregate::Max => TableCell::Number(share_on?.ceil()),
            Aggregate::Count => TableCell::Number(f64::from(self.changes)),
            Aggregate::First => TableCell::State(self.first.as_ref().unwrap_or(state)),
            Aggregate::Last => TableCell::State(state),
            Aggregate::Sum | Aggregate::Increase | Aggregate::Average => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_removes_only_the_noise_of_floats() {
        assert_eq!(round(1000.3 - 1000.1, 1000.3), Some(0.2));
        assert_eq!(round(0.1 + 0.2, 0.2), Some(0.3));
        for exact in [0.0, 1.5e-30, 9_007_199_254_740_991.0, 1e300] {
            assert_eq!(round(exact, exact), Some(exact));
        }
        assert_eq!(round(f64::INFINITY, 1.0), None);
        assert_eq!(round(f64::NAN, 1.0), None);
    }

    #[test]
    fn the_share_of_time_on_leaves_out_unknown_time() {
        let mut step = StateStep::default();
        step.change(10, DiscreteValue::OnOff(true));
        step.change(20, DiscreteValue::Text("unavailable".into()));
        step.change(70, DiscreteValue::OnOff(false));
        step.count_until(100);
        assert_eq!(step.get(Aggregate::Mean), Some(TableCell::Number(0.25)));
        assert_eq!(step.get(Aggregate::First), Some(TableCell::State(&DiscreteValue::OnOff(true))));
        step.start_next(100);
        step.count_until(200);
        assert_eq!(step.get(Aggregate::Max), Some(TableCell::Number(0.0)));
    }
}
