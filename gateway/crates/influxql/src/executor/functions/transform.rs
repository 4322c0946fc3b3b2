//! The functions that relate a value to those before it. They skip nulls.

use std::collections::VecDeque;

use crate::budget::{Budget, Reservation};
use crate::executor::rows::{Row, RowStream, Rows};
use crate::plan::calls::Transform;
use crate::plan::formula::calculate;
use crate::storage::Result;
use crate::syntax::ast::Operator;
use crate::value::Value;

pub(super) fn open<'a>(input: Rows<'a>, transform: Transform, budget: &'a Budget<'a>) -> Rows<'a> {
    let memory = budget.reservation();
    Box::new(TransformedRows { input, transform, previous: None, window: VecDeque::new(), sum: None, memory })
}

struct TransformedRows<'a> {
    input: Rows<'a>,
    transform: Transform,
    previous: Option<(i64, Value)>,
    window: VecDeque<Value>,
    /// Of the window of a moving average, or else of all values.
    sum: Option<Value>,
    memory: Reservation<'a>,
}

impl RowStream for TransformedRows<'_> {
    fn next(&mut self, row: &mut Row) -> Result<bool> {
        while self.input.next(row)? {
            let time = row.time;
            let value = std::mem::take(&mut row.values[0]);
            let result = match self.transform {
                _ if value.is_null() => None,
                Transform::Change { unit, is_non_negative } => self.change(time, &value, unit, is_non_negative),
                Transform::Elapsed { unit } => {
                    let previous = self.previous.replace((time, Value::Null));
                    previous.map(|previous| Value::Integer(time.saturating_sub(previous.0) / unit))
                }
                Transform::MovingAverage(count) => self.moving_average(value, count)?,
                Transform::CumulativeSum => Some(self.update_sum(Operator::Add, value).clone()),
            };
            if let Some(result) = result {
                row.set(time, result);
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl TransformedRows<'_> {
    /// Of several points with the same time, only the first counts.
    fn change(&mut self, time: i64, value: &Value, unit: Option<i64>, is_non_negative: bool) -> Option<Value> {
        if self.previous.as_ref().is_some_and(|previous| previous.0 == time) {
            return None;
        }
        let (previous_time, previous) = self.previous.replace((time, value.clone()))?;
        let change = match value {
            Value::Float(number) => number - previous.as_float()?,
            _ => (value.as_integer()? - previous.as_integer()?) as f64,
        };
        match unit {
            _ if is_non_negative && change < 0.0 => None,
            Some(unit) => Some(Value::Float(change / (time.abs_diff(previous_time) as f64 / unit as f64))),
            None => Some(calculate(value, Operator::Subtract, &previous)),
        }
    }

    fn moving_average(&mut self, value: Value, count: usize) -> Result<Option<Value>> {
        if self.window.len() < count {
            self.memory.grow(size_of::<Value>())?;
        } else if let Some(oldest) = self.window.pop_front() {
            self.update_sum(Operator::Subtract, oldest);
        }
        self.window.push_back(value.clone());
        let sum = self.update_sum(Operator::Add, value).as_float();
        Ok(sum.filter(|_| self.window.len() == count).map(|sum| Value::Float(sum / count as f64)))
    }

    fn update_sum(&mut self, operator: Operator, term: Value) -> &Value {
        let sum = if let Some(sum) = &self.sum { calculate(sum, operator, &term) } else { term };
        self.sum.insert(sum)
    }
}
