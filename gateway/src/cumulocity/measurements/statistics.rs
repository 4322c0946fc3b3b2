//! Streaming statistics, computed without storing the values.

/// A summary of all values added so far.
#[derive(Clone, Copy, Debug)]
pub(super) struct Statistics {
    count: u64,
    min: f64,
    max: f64,
    sum: f64,
    /// The accumulated rounding error of `sum`.
    lost: f64,
    mean: f64,
    /// The sum of squared deviations from the mean.
    squares: f64,
}

impl Statistics {
    pub(super) fn of(value: f64) -> Self {
        Self { count: 1, min: value, max: value, sum: value, lost: 0.0, mean: value, squares: 0.0 }
    }

    pub(super) fn add(&mut self, value: f64) {
        self.count += 1;
        self.min = self.min.min(value);
        self.max = self.max.max(value);
        // Neumaier's compensated summation, so that ten times 0.1 is 1.
        let sum = self.sum + value;
        let (large, small) = if self.sum.abs() >= value.abs() { (self.sum, value) } else { (value, self.sum) };
        self.lost += (large - sum) + small;
        self.sum = sum;
        // Welford's algorithm, because subtracting two large sums of squares would lose all precision.
        let distance = value - self.mean;
        self.mean += distance / self.count as f64;
        self.squares += distance * (value - self.mean);
    }

    fn sum(&self) -> f64 {
        self.sum + self.lost
    }
}

/// `aggregationFunction`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Function {
    Min,
    Max,
    Avg,
    Sum,
    Count,
    StdDevPop,
    StdDevSamp,
}

impl Function {
    pub(super) const ALL: [Self; 7] =
        [Self::Min, Self::Max, Self::Avg, Self::Sum, Self::Count, Self::StdDevPop, Self::StdDevSamp];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Min => "min",
            Self::Max => "max",
            Self::Avg => "avg",
            Self::Sum => "sum",
            Self::Count => "count",
            Self::StdDevPop => "stdDevPop",
            Self::StdDevSamp => "stdDevSamp",
        }
    }

    /// Parses a name, case-insensitively.
    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|function| function.name().eq_ignore_ascii_case(name))
    }

    /// Computes the function. Without any values, only the count and the sum are defined.
    pub(super) fn of(self, values: Option<&Statistics>) -> Option<f64> {
        let Some(values) = values else { return matches!(self, Self::Sum | Self::Count).then_some(0.0) };
        let count = values.count as f64;
        let said = match self {
            Self::Min => values.min,
            Self::Max => values.max,
            Self::Avg => values.sum() / count,
            Self::Sum => values.sum(),
            Self::Count => count,
            Self::StdDevPop => (values.squares / count).sqrt(),
            // Undefined for a single value.
            Self::StdDevSamp => (values.squares / (count - 1.0)).sqrt(),
        };
        Some(said).filter(|said| said.is_finite())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_values_are_not_lost_among_large_ones() {
        let mut tenths = Statistics::of(0.1);
        (0..9).for_each(|_| tenths.add(0.1));
        assert_eq!((Function::Sum.of(Some(&tenths)), Function::Avg.of(Some(&tenths))), (Some(1.0), Some(0.1)));
        let mut far = Statistics::of(1e9 + 1.0);
        far.add(1e9 + 3.0);
        assert_eq!(Function::StdDevPop.of(Some(&far)), Some(1.0));
    }

    #[test]
    fn what_no_number_can_say_is_left_out() {
        let mut huge = Statistics::of(f64::MAX);
        assert_eq!(Function::StdDevSamp.of(Some(&huge)), None);
        huge.add(f64::MAX);
        assert_eq!((Function::Sum.of(Some(&huge)), Function::Max.of(Some(&huge))), (None, Some(f64::MAX)));
        assert_eq!((Function::named("STDDEVPOP"), Function::named("median")), (Some(Function::StdDevPop), None));
    }
}
