//! The buckets of `GROUP BY time`. They cover all times without overlapping, also where a time zone's offset changes.

use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

use super::time_range::TimeRange;

const SECOND: i128 = 1_000_000_000;
const HOUR: i128 = 3_600 * SECOND;

#[derive(Clone, Debug)]
pub(crate) struct Buckets {
    /// Positive.
    pub(crate) interval: i64,
    pub(crate) offset: i64,
    pub(crate) zone: Option<TimeZone>,
}

impl Buckets {
    pub(crate) fn containing(&self, time: i64) -> TimeRange {
        let interval = i128::from(self.interval);
        let offset = i128::from(self.offset);
        let time = i128::from(time);
        let (start, next) = match &self.zone {
            None => {
                let start = time - (time - offset).rem_euclid(interval);
                (start, start + interval)
            }
            Some(zone) if interval <= HOUR => short_bucket(zone, time, interval, offset),
            Some(zone) => wall_clock_bucket(zone, time, interval, offset),
        };
        let clamp = |time: i128| time.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
        TimeRange { start: clamp(start.min(time)), end: clamp((next - 1).max(time)) }
    }
}

/// An hour that the clock repeats has its buckets twice.
fn short_bucket(zone: &TimeZone, time: i128, interval: i128, shift: i128) -> (i128, i128) {
    let offset = offset_at(zone, time);
    let start = time - (time + offset - shift).rem_euclid(interval);
    let next = start + interval;
    // If the change is a multiple of the interval, the same boundaries hold on both sides of it.
    let is_realigned = |other: i128| (offset_at(zone, other) - offset) % interval != 0;
    let start = if is_realigned(start) { next_transition(zone, start) } else { start };
    let next = if is_realigned(next - 1) { next_transition(zone, time) } else { next };
    (start, next)
}

/// A day starts at midnight, even if it has 23 or 25 hours.
fn wall_clock_bucket(zone: &TimeZone, time: i128, interval: i128, shift: i128) -> (i128, i128) {
    let local = time + offset_at(zone, time);
    let local_start = local - (local - shift).rem_euclid(interval);
    let next = first_instant(zone, local_start + interval);
    if next <= time {
        // The clock was set back after the next bucket had begun.
        return (next, first_instant(zone, local_start + 2 * interval));
    }
    (first_instant(zone, local_start), next)
}

/// When the clock first shows `local` or a later time.
fn first_instant(zone: &TimeZone, local: i128) -> i128 {
    match zone.to_ambiguous_timestamp(Offset::UTC.to_datetime(whole_second(local))).offset() {
        AmbiguousOffset::Unambiguous { offset } | AmbiguousOffset::Fold { before: offset, .. } => {
            local - nanoseconds(offset)
        }
        AmbiguousOffset::Gap { after, .. } => next_transition(zone, local - nanoseconds(after)),
    }
}

fn next_transition(zone: &TimeZone, time: i128) -> i128 {
    zone.following(whole_second(time)).next().map_or(time, |transition| transition.timestamp().as_nanosecond())
}

fn offset_at(zone: &TimeZone, time: i128) -> i128 {
    nanoseconds(zone.to_offset(whole_second(time)))
}

fn nanoseconds(offset: Offset) -> i128 {
    i128::from(offset.seconds()) * SECOND
}

/// A timestamp can hold any sum of a few 64-bit times.
pub(crate) fn whole_second(time: i128) -> Timestamp {
    Timestamp::from_second(time.div_euclid(SECOND) as i64).unwrap_or_default()
}
