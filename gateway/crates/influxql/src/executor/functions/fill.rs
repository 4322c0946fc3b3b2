//! Adds rows for empty buckets. A function without any point in a group gets none.

use crate::executor::groups::GroupScan;
use crate::executor::rows::{Lookahead, Row, RowStream, Rows};
use crate::plan::buckets::Buckets;
use crate::plan::calls::{Call, Collect, Fold, Reduction};
use crate::plan::time_range::TimeRange;
use crate::storage::{Direction, Result, bail};
use crate::syntax::ast::Fill;
use crate::value::Value;

/// Opening the input and finding its first point can scan all series, so a range that is too long is refused first.
pub(super) fn open<'a>(
    scan: GroupScan<'a>,
    call: &'a Call,
    open_input: impl FnOnce() -> Result<Rows<'a>>,
) -> Result<Rows<'a>> {
    let Some(buckets) = scan.timing().buckets.as_ref().filter(|_| scan.group.plan.fill != Fill::None) else {
        return open_input();
    };
    if scan.range.has_start() && !scan.range.is_empty() {
        check_range(scan, buckets, scan.range)?;
    }
    let input = Lookahead::new(open_input()?);
    Ok(Box::new(FilledRows { scan, buckets, call, input, sample: None, bucket: None, previous: None, count: 0 }))
}

/// Fails before any row is sent, unless `LIMIT` may end the stream in time.
fn check_range(scan: GroupScan<'_>, buckets: &Buckets, range: TimeRange) -> Result<()> {
    if scan.group.plan.rows.end() <= scan.budget.limits.max_buckets {
        return Ok(());
    }
    check_count(scan, (range.end.abs_diff(range.start) / buckets.interval.cast_unsigned()).saturating_add(1))
}

fn check_count(scan: GroupScan<'_>, count: u64) -> Result<()> {
    let max = scan.budget.limits.max_buckets;
    if count > max as u64 {
        bail!("max-select-buckets limit exceeded: ({count}/{max}); use a longer interval, or fill(none)");
    }
    Ok(())
}

struct FilledRows<'a> {
    scan: GroupScan<'a>,
    buckets: &'a Buckets,
    call: &'a Call,
    input: Lookahead<'a>,
    /// The first value of the input, which shows its type.
    sample: Option<Value>,
    /// The bucket of the next row, until the range ends.
    bucket: Option<TimeRange>,
    previous: Option<(i64, Value)>,
    count: u64,
}

impl RowStream for FilledRows<'_> {
    fn next(&mut self, row: &mut Row) -> Result<bool> {
        self.scan.budget.spend(1)?;
        if self.sample.is_none() {
            let Some(first) = self.input.peek()? else { return Ok(false) };
            let first_time = first.time;
            self.sample = Some(first.values[0].clone());
            self.start(first_time)?;
        }
        let direction = self.scan.timing().direction;
        let due = self.bucket.map(|bucket| bucket.start);
        match (self.input.peek()?, due) {
            (Some(next), _) if due.is_none_or(|due| direction.position(next.time) <= direction.position(due)) => {
                std::mem::swap(row, next);
                self.input.consume();
                self.previous = Some((row.time, row.values[0].clone()));
            }
            (_, None) => return Ok(false),
            // Without a start of the range, the oldest bucket is that of the oldest point.
            (None, _) if direction == Direction::Descending && !self.scan.range.has_start() => return Ok(false),
            (next, Some(time)) => {
                let next = next.and_then(|next| Some((next.time, next.values[0].as_float()?)));
                row.set(time, self.filler(time, next).unwrap_or_default());
            }
        }
        if let Some(bucket) = self.bucket.filter(|bucket| bucket.start == row.time) {
            let time = match direction {
                Direction::Ascending => bucket.end.saturating_add(1),
                Direction::Descending => bucket.start.saturating_sub(1),
            };
            self.bucket = self.scan.range.contains(time).then(|| self.buckets.containing(time));
        }
        self.count += 1;
        check_count(self.scan, self.count)?;
        Ok(true)
    }
}

impl FilledRows<'_> {
    fn start(&mut self, first_time: i64) -> Result<()> {
        let mut range = self.scan.range;
        if !range.has_start() {
            range.start = first_time;
        }
        check_range(self.scan, self.buckets, range)?;
        let time = if self.scan.timing().direction == Direction::Ascending { range.start } else { range.end };
        self.bucket = Some(self.buckets.containing(time));
        Ok(())
    }

    fn filler(&self, time: i64, next: Option<(i64, f64)>) -> Option<Value> {
        let sample = self.sample.as_ref()?;
        match (&self.scan.group.plan.fill, sample) {
            (Fill::Null | Fill::None, _) => {
                let counts = [Reduction::Fold(Fold::Count), Reduction::Collect(Collect::CountDistinct)];
                counts.contains(&self.call.reduction).then_some(Value::Integer(0))
            }
            (Fill::Number(_), Value::String(_)) => Some(Value::text("")),
            (Fill::Number(_), Value::Boolean(_)) => Some(Value::Boolean(false)),
            (Fill::Number(number), _) => Some(number.cast(sample.field_type()?)),
            (Fill::Previous, _) => Some(self.previous.as_ref()?.1.clone()),
            (Fill::Linear, _) => {
                let (previous_time, previous) = self.previous.as_ref()?;
                let (next_time, next) = next?;
                let previous = previous.as_float()?;
                // Rounded, because a day does not always have 24 hours.
                let steps = |time: i64| (time.abs_diff(*previous_time) as f64 / self.buckets.interval as f64).round();
                let slope = (next - previous) / steps(next_time);
                Some(Value::Float(slope * steps(time) + previous).cast(sample.field_type()?))
            }
        }
    }
}
