//! Streaming statistics, computed without storing the values.

use tidegate_store::chunk::CompensatedSum;

/// A summary of all values added so far.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunningStatistics {
    count: u64,
    min: f64,
    max: f64,
    sum: CompensatedSum,
    mean: f64,
    /// The sum of squared deviations from the mean.
    squared_deviations: f64,
}

impl RunningStatistics {
    pub(super) fn new(value: f64) -> Self {
        Self { count: 1, min: value, max: value, sum: CompensatedSum::new(value), mean: value, squared_deviations: 0.0 }
    }

    pub(super) fn add(&mut self, value: f64) {
        self.count += 1;
        self.min = self.min.min(value);
        self.max = self.max.max(value);
        self.sum.add(value);
        // Welford's algorithm, because subtracting two large sums of squares would lose all precision.
        let delta = value - self.mean;
        self.mean += delta / self.count as f64;
        self.squared_deviations += delta * (value - self.mean);
    }
}

/// `aggregationFunction`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AggregationFunction {
    Min,
    Max,
    Avg,
    Sum,
    Count,
    StdDevPop,
    StdDevSamp,
}

impl AggregationFunction {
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
    pub(super) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|function| function.name().eq_ignore_ascii_case(name))
    }

    /// Computes the function. Without any values, only the count and the sum are defined.
    pub(super) fn evaluate(self, statistics: Option<&RunningStatistics>) -> Option<f64> {
        let Some(statistics) = statistics else { return matches!(self, Self::Sum | Self::Count).then_some(0.0) };
        let count = statistics.count as f64;
        let result = match self {
            Self::Min => statistics.min,
            Self::Max => statistics.max,
            Self::Avg => statistics.sum.total() / count,
            Self::Sum => statistics.sum.total(),
            Self::Count => count,
            Self::StdDevPop => (statistics.squared_deviations / count).sqrt(),
            // Undefined for a single value.
            Self::StdDevSamp => (statistics.squared_deviations / (count - 1.0)).sqrt(),
        };
        Some(result).filter(|result| result.is_finite())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_values_are_not_lost_among_large_ones() {
        let mut tenths = RunningStatistics::new(0.1);
        (0..9).for_each(|_| tenths.add(0.1));
        assert_eq!(
            (AggregationFunction::Sum.evaluate(Some(&tenths)), AggregationFunction::Avg.evaluate(Some(&tenths))),
            (Some(1.0), Some(0.1))
        );
        let mut far = RunningStatistics::new(1e9 + 1.0);
        far.add(1e9 + 3.0);
        assert_eq!(AggregationFunction::StdDevPop.evaluate(Some(&far)), Some(1.0));
    }

    #[test]
    fn non_finite_results_are_omitted() {
        let mut huge = RunningStatistics::new(f64::MAX);
        assert_eq!(AggregationFunction::StdDevSamp.evaluate(Some(&huge)), None);
        huge.add(f64::MAX);
        assert_eq!(
            (AggregationFunction::Sum.evaluate(Some(&huge)), AggregationFunction::Max.evaluate(Some(&huge))),
            (None, Some(f64::MAX))
        );
        assert_eq!(
            (AggregationFunction::from_name("STDDEVPOP"), AggregationFunction::from_name("median")),
            (Some(AggregationFunction::StdDevPop), None)
        );
    }
}
