//! The area under the straight lines between points.
//!
//! As in InfluxDB, a line is split only where it leaves the bucket of its first point. The rest counts for the bucket
//! of its second point, so empty buckets have no row.

use crate::executor::groups::GroupScan;
use crate::executor::rows::{Row, RowStream, Rows};
use crate::storage::{Direction, Result};
use crate::value::Value;

pub(super) fn open<'a>(scan: GroupScan<'a>, input: Rows<'a>, unit: i64) -> Rows<'a> {
    Box::new(Integral { scan, input, unit: unit as f64, previous: None, entry: 0, exit: None, area: 0.0 })
}

struct Integral<'a> {
    scan: GroupScan<'a>,
    input: Rows<'a>,
    unit: f64,
    previous: Option<(i64, f64)>,
    /// The boundaries of the current bucket, in the direction of the statement. The first is the time of its row.
    entry: i64,
    exit: Option<i64>,
    area: f64,
}

impl RowStream for Integral<'_> {
    fn next(&mut self, row: &mut Row) -> Result<bool> {
        let direction = self.scan.timing().direction;
        while self.input.next(row)? {
            let Some(number) = row.values[0].as_float() else { continue };
            let point = (row.time, number);
            let Some(previous) = self.previous.replace(point) else {
                self.enter_bucket(row);
                continue;
            };
            if previous.0 == point.0 {
                continue;
            }
            let Some(exit) = self.exit.filter(|exit| direction.position(point.0) >= direction.position(*exit)) else {
                self.area += self.trapezoid(previous, point);
                continue;
            };
            let slope = (point.1 - previous.1) / elapsed(previous.0, point.0);
            let crossing = (exit, slope * elapsed(previous.0, exit) + previous.1);
            let time = self.entry;
            let area = self.area + self.trapezoid(previous, crossing);
            self.enter_bucket(row);
            self.area = self.trapezoid(crossing, point);
            row.set(time, Value::Float(area));
            return Ok(true);
        }
        row.set(self.entry, Value::Float(self.area));
        Ok(self.previous.take().is_some_and(|last| last.0 != self.entry))
    }
}

impl Integral<'_> {
    fn enter_bucket(&mut self, point: &Row) {
        let timing = self.scan.timing();
        let bucket = timing.bucket(point.time);
        let next_start = bucket.end.saturating_add(1);
        (self.entry, self.exit) = match (&timing.buckets, timing.direction) {
            // InfluxDB gives the total of floats the time 0, even if the range has a start.
            (None, _) if matches!(point.values[0], Value::Float(_)) => (0, None),
            (None, _) => (timing.row_time(bucket.start, self.scan.range), None),
            (Some(_), Direction::Ascending) => (bucket.start, Some(next_start)),
            (Some(_), Direction::Descending) => (next_start, Some(bucket.start)),
        };
    }

    fn trapezoid(&self, from: (i64, f64), to: (i64, f64)) -> f64 {
        0.5 * (from.1 + to.1) * (elapsed(from.0, to.0) / self.unit)
    }
}

fn elapsed(from: i64, to: i64) -> f64 {
    to.checked_sub(from).map_or(to as f64 - from as f64, |elapsed| elapsed as f64)
}
