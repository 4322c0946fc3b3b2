//! The state of one [`Fold`] in one bucket, and the loops over columns that update it.

use std::cmp::Ordering;
use std::ops::Range;

use crate::executor::reader::Binding;
use crate::executor::rows::values_bytes;
use crate::plan::calls::{Fold, Selector};
use crate::plan::formula::calculate;
use crate::storage::{Column, FieldSummary, FieldType, PointBlock, SummaryBlock};
use crate::syntax::ast::Operator;
use crate::value::{Value, with_values};

#[derive(Clone, Debug, Default)]
pub(super) enum Accumulator {
    #[default]
    Empty,
    /// For `count` and `sum`.
    Total(Value),
    Mean {
        sum: f64,
        count: u64,
    },
    Spread {
        min: Value,
        max: Value,
    },
    /// Welford's method: `squares` is the sum of the squared distances from the mean.
    Deviation {
        count: u64,
        mean: f64,
        squares: f64,
    },
    Selected {
        time: i64,
        value: Value,
        others: Box<[Value]>,
    },
}

impl Accumulator {
    /// Adds consecutive points. A selector also keeps the values of `others` at the point that it selects.
    pub(super) fn add_points(
        &mut self,
        fold: Fold,
        block: &PointBlock,
        column: &Column,
        run: Range<usize>,
        others: &[Binding],
    ) {
        match fold {
            Fold::Count => {
                let count = with_values!(column, values => values[run].iter().flatten().count());
                if count > 0 {
                    self.add_total(Value::Integer(count as i64));
                }
            }
            Fold::Sum => {
                if let Some(sum) = sum(column, run) {
                    self.add_total(sum);
                }
            }
            Fold::Mean => {
                let (sum, count) =
                    fold_numbers(column, run, (0.0, 0), |(sum, count), number| (sum + number, count + 1));
                if count > 0 {
                    self.add_mean(sum, count);
                }
            }
            Fold::Stddev => fold_numbers(column, run, (), |(), number| self.add_deviation(number)),
            Fold::Spread => {
                let [min, max] = [Selector::Min, Selector::Max].map(|end| end.best(block, column, run.clone()));
                if let Some((min, max)) = min.zip(max) {
                    self.add_spread(column.value(min), column.value(max));
                }
            }
            Fold::Select(selector) => {
                if let Some(index) = selector.best(block, column, run) {
                    let others = others.iter().map(|binding| binding.value(block, index)).collect();
                    self.select(selector, block.times[index], column.value(index), others);
                }
            }
        }
    }

    /// A selected point gets a time within the block, but not its own.
    pub(super) fn add_summary(
        &mut self,
        fold: Fold,
        block: &SummaryBlock,
        field: &FieldSummary,
        field_type: FieldType,
    ) {
        let typed = |number| Value::Float(number).cast(field_type);
        match fold {
            Fold::Count => self.add_total(Value::Integer(field.count.cast_signed())),
            Fold::Sum => self.add_total(typed(field.sum)),
            Fold::Mean => self.add_mean(field.sum, field.count),
            Fold::Spread => self.add_spread(typed(field.min), typed(field.max)),
            Fold::Select(selector) => self.select(selector, block.start, typed(selector.of(field)), Box::default()),
            Fold::Stddev => unreachable!("summaries are not requested for stddev"),
        }
    }

    fn add_total(&mut self, term: Value) {
        *self = Self::Total(if let Self::Total(total) = self { calculate(total, Operator::Add, &term) } else { term });
    }

    fn add_mean(&mut self, sum: f64, count: u64) {
        *self = match *self {
            Self::Mean { sum: old_sum, count: old_count } => {
                Self::Mean { sum: old_sum + sum, count: old_count + count }
            }
            _ => Self::Mean { sum, count },
        };
    }

    fn add_deviation(&mut self, number: f64) {
        if let Self::Deviation { count, mean, squares } = self {
            let distance = number - *mean;
            *count += 1;
            *mean += distance / *count as f64;
            *squares += distance * (number - *mean);
        } else {
            *self = Self::Deviation { count: 1, mean: number, squares: 0.0 };
        }
    }

    fn add_spread(&mut self, low: Value, high: Value) {
        *self = match std::mem::take(self) {
            Self::Spread { min, max } => Self::Spread { min: min.min(low), max: max.max(high) },
            _ => Self::Spread { min: low, max: high },
        };
    }

    fn select(&mut self, selector: Selector, time: i64, value: Value, others: Box<[Value]>) {
        if let Self::Selected { time: best_time, value: best, .. } = self
            && selector.rank((time, &value), (*best_time, best)).is_ge()
        {
            return;
        }
        *self = Self::Selected { time, value, others };
    }

    pub(super) fn heap_bytes(&self) -> usize {
        if let Self::Selected { value, others, .. } = self { value.heap_bytes() + values_bytes(others) } else { 0 }
    }

    /// The result, and for a selector the time and the other values of its point.
    pub(super) fn finish(self) -> Option<(Option<i64>, Value, Box<[Value]>)> {
        let value = match self {
            Self::Empty => return None,
            Self::Selected { time, value, others } => return Some((Some(time), value, others)),
            Self::Total(total) => total,
            Self::Mean { sum, count } => Value::Float(sum / count as f64),
            Self::Spread { min, max } => calculate(&max, Operator::Subtract, &min),
            // For one point this is NaN, which is shown as null, but is not filled.
            Self::Deviation { count, squares, .. } => Value::Float((squares / (count - 1) as f64).sqrt()),
        };
        Some((None, value, Box::default()))
    }
}

impl Selector {
    /// The preferred point is less. InfluxDB breaks ties by the earlier time, or by the larger value.
    pub(super) fn rank(self, left: (i64, &Value), right: (i64, &Value)) -> Ordering {
        let by_time = left.0.cmp(&right.0);
        let by_value = left.1.cmp(right.1);
        match self {
            Self::Min => by_value.then(by_time),
            Self::Max => by_value.reverse().then(by_time),
            Self::First if matches!(left.1, Value::Boolean(_)) => by_time.then(by_value),
            Self::First => by_time.then(by_value.reverse()),
            Self::Last => by_time.then(by_value).reverse(),
        }
    }

    pub(super) fn of(self, summary: &FieldSummary) -> f64 {
        match self {
            Self::Min => summary.min,
            Self::Max => summary.max,
            Self::First => summary.first,
            Self::Last => summary.last,
        }
    }

    /// The index of the preferred point in a run that is not empty.
    fn best(self, block: &PointBlock, column: &Column, run: Range<usize>) -> Option<usize> {
        let times = &block.times;
        if matches!(self, Self::Min | Self::Max) {
            let times = &times[run.clone()];
            let offset = with_values!(column, values => extreme(&values[run.clone()], times, self == Self::Max));
            return Some(run.start + offset?);
        }
        let is_at_front = (times[run.start] <= times[run.end - 1]) == (self == Self::First);
        let mut best: Option<(usize, Value)> = None;
        for step in 0..run.len() {
            let index = if is_at_front { run.start + step } else { run.end - 1 - step };
            if best.as_ref().is_some_and(|best| times[best.0] != times[index]) {
                break;
            }
            let value = column.value(index);
            if !value.is_null() && best.as_ref().is_none_or(|best| self.rank((0, &value), (0, &best.1)).is_lt()) {
                best = Some((index, value));
            }
        }
        best.map(|best| best.0)
    }
}

fn extreme<T: PartialOrd>(values: &[Option<T>], times: &[i64], is_max: bool) -> Option<usize> {
    let mut points = values.iter().enumerate().filter_map(|(index, value)| Some((index, value.as_ref()?)));
    let mut best = points.next()?;
    for (index, value) in points {
        let is_as_good = if is_max { value >= best.1 } else { value <= best.1 };
        if is_as_good && (value != best.1 || times[index] < times[best.0]) {
            best = (index, value);
        }
    }
    Some(best.0)
}

fn sum(column: &Column, run: Range<usize>) -> Option<Value> {
    match column {
        Column::Float(values) => values[run].iter().flatten().copied().reduce(std::ops::Add::add).map(Value::Float),
        Column::Integer(values) => values[run].iter().flatten().copied().reduce(i64::wrapping_add).map(Value::Integer),
        Column::Unsigned(values) => {
            values[run].iter().flatten().copied().reduce(u64::wrapping_add).map(Value::Unsigned)
        }
        Column::Boolean(_) | Column::String(_) => None,
    }
}

fn fold_numbers<T>(column: &Column, run: Range<usize>, initial: T, step: impl FnMut(T, f64) -> T) -> T {
    match column {
        Column::Float(values) => values[run].iter().flatten().copied().fold(initial, step),
        Column::Integer(values) => values[run].iter().flatten().map(|number| *number as f64).fold(initial, step),
        Column::Unsigned(values) => values[run].iter().flatten().map(|number| *number as f64).fold(initial, step),
        Column::Boolean(_) | Column::String(_) => initial,
    }
}
