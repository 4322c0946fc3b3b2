//! Time literals, and the range that a condition selects.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use super::formula::{constant, constant_duration};
use crate::storage::{QueryError, Result, bail};
use crate::syntax::ast::{Expr, Operator};
use crate::value::Value;

/// Includes both ends.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct TimeRange {
    pub(crate) start: i64,
    pub(crate) end: i64,
}

impl TimeRange {
    /// The times that InfluxDB can store.
    pub(crate) const ALL: Self = Self { start: i64::MIN + 2, end: i64::MAX - 1 };

    pub(crate) fn has_start(self) -> bool {
        self.start > Self::ALL.start
    }

    pub(crate) fn has_end(self) -> bool {
        self.end < Self::ALL.end
    }

    pub(crate) fn is_empty(self) -> bool {
        self.start > self.end
    }

    pub(crate) fn contains(self, time: i64) -> bool {
        self.start <= time && time <= self.end
    }

    pub(crate) fn intersect(self, other: Self) -> Self {
        Self { start: self.start.max(other.start), end: self.end.min(other.end) }
    }
}

/// What times in a statement are relative to.
pub(crate) struct TimeContext {
    pub(crate) now: i64,
    pub(crate) zone: TimeZone,
}

impl TimeContext {
    /// As in InfluxDB, every comparison with `time` applies to the whole condition, even next to an `OR`.
    pub(crate) fn range(&self, condition: &Expr) -> Result<TimeRange> {
        let mut range = TimeRange::ALL;
        if let Some(Operator::And | Operator::Or) = condition.operator() {
            for operand in condition.children() {
                range = range.intersect(self.range(operand)?);
            }
            return Ok(range);
        }
        let (operator, time, is_mirrored) = match condition.as_comparison() {
            Some((left, operator, right)) if left.is_time() => (operator, self.evaluate(right)?, false),
            Some((left, operator, right)) if right.is_time() => (operator, self.evaluate(left)?, true),
            _ => return Ok(range),
        };
        match (operator, is_mirrored) {
            (Operator::Equal, _) => range = TimeRange { start: time, end: time },
            (Operator::Greater, false) | (Operator::Less, true) => range.start = time.saturating_add(1),
            (Operator::Less, false) | (Operator::Greater, true) => range.end = time.saturating_sub(1),
            (Operator::GreaterOrEqual, false) | (Operator::LessOrEqual, true) => range.start = time,
            (Operator::LessOrEqual, false) | (Operator::GreaterOrEqual, true) => range.end = time,
            _ => bail!("invalid time comparison operator: {}", operator.symbol()),
        }
        Ok(range.intersect(TimeRange::ALL))
    }

    /// The nanoseconds of a time or duration.
    pub(super) fn evaluate(&self, expr: &Expr) -> Result<i64> {
        match expr {
            _ if let Some(time) = constant_duration(expr) => Ok(time),
            _ if let Some(time) = constant(expr).as_integer() => time.try_into().map_err(|_| overflow()),
            Expr::Literal(Value::String(text)) => match self.parse(text) {
                Some(time) => time.as_nanosecond().try_into().map_err(|_| overflow()),
                None => bail!("invalid time '{text:.64}'; write it like '2026-01-31T12:00:00Z'"),
            },
            Expr::Call(name, arguments) if name == "now" && arguments.is_empty() => Ok(self.now),
            Expr::Chain(first, rest) => {
                let mut time = self.evaluate(first)?;
                for (operator, operand) in rest {
                    let operand = self.evaluate(operand)?;
                    let result = match operator {
                        Operator::Add => time.checked_add(operand),
                        Operator::Subtract => time.checked_sub(operand),
                        _ => bail!("invalid operation: {} in a time; write it like now() - 1h * 2", operator.symbol()),
                    };
                    time = result.ok_or_else(overflow)?;
                }
                Ok(time)
            }
            _ => bail!("invalid operation: compare time with now(), a number or a time in single quotes"),
        }
    }

    fn parse(&self, text: &str) -> Option<Timestamp> {
        const DATE_LENGTH: usize = "2026-01-31".len();
        let local = match text.as_bytes().get(DATE_LENGTH) {
            Some(b'T') => return text.parse().ok(),
            Some(_) => DateTime::strptime("%Y-%m-%d %H:%M:%S%.f", text),
            None => DateTime::strptime("%Y-%m-%d", text),
        };
        self.zone.to_timestamp(local.ok()?).ok()
    }
}

fn overflow() -> QueryError {
    QueryError("a time is out of range; use one between the years 1678 and 2261".to_owned())
}
