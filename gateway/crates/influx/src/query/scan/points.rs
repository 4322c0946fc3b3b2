//! Collects points in typed columns, and puts them in order.

use std::ops::RangeInclusive;

use tidegate_base::json;
use tidegate_core::history::slices::ScanPeriod;
use tidegate_influxql::{Block, Column, Direction, FieldKey, PointBlock, ScanRequest};
use tidegate_store::chunk::StoredValue;

use crate::point::{NS_PER_MS, to_ms};

/// Runs the same code for each type of column.
macro_rules! with_values {
    ($($values:ident = $column:expr),+ => $body:expr) => {{
        #[allow(unreachable_patterns, reason = "only two columns can differ")]
        match ($($column,)+) {
            ($(Column::Float($values),)+) => $body,
            ($(Column::Integer($values),)+) => $body,
            ($(Column::Unsigned($values),)+) => $body,
            ($(Column::Boolean($values),)+) => $body,
            ($(Column::String($values),)+) => $body,
            _ => unreachable!("invariant: the blocks of a scan have the same types"),
        }
    }};
}

/// The milliseconds that can have points of a request. Without nanoseconds, a point is at the start of its millisecond.
pub(super) fn scan_period(request: &ScanRequest<'_>, has_nanoseconds: bool) -> ScanPeriod {
    let start = *request.range.start();
    ScanPeriod {
        first_ms: to_ms(start) + i64::from(!has_nanoseconds && start % NS_PER_MS != 0),
        last_ms: to_ms(*request.range.end()),
        newest_first: request.direction == Direction::Descending,
    }
}

/// Points in any order.
pub(super) struct PointBuffer(pub(super) PointBlock);

impl PointBuffer {
    pub(super) fn new(fields: &[FieldKey]) -> Self {
        let columns = fields.iter().map(|field| Column::empty(field.field_type)).collect();
        Self(PointBlock { times: Vec::new(), columns })
    }

    /// Adds points without values, and returns the index of the first.
    pub(super) fn add_times(&mut self, times_ms: &[i64]) -> usize {
        let PointBlock { times, columns } = &mut self.0;
        let first = times.len();
        // The earliest millisecond starts before the range of `i64`. Adding the nanoseconds wraps back.
        times.extend(times_ms.iter().map(|time_ms| time_ms.wrapping_mul(NS_PER_MS)));
        for column in columns {
            with_values!(values = column => values.resize(times.len(), None));
        }
        first
    }

    /// Sets a field of a point, unless the value has another type. The index after the last field means the nanoseconds.
    #[inline]
    pub(super) fn set(&mut self, point: usize, field: usize, value: StoredValue<'_>) {
        match self.0.columns.get_mut(field) {
            Some(Column::Float(values)) => values[point] = value.to_f64(),
            Some(Column::Integer(values)) => values[point] = value.to_integer().and_then(|wide| wide.try_into().ok()),
            Some(Column::Unsigned(values)) => values[point] = value.to_integer().and_then(|wide| wide.try_into().ok()),
            Some(Column::Boolean(values)) => values[point] = value.json().and_then(|raw| raw.parse().ok()),
            Some(Column::String(values)) => {
                let text = value.json().and_then(|raw| json::string(raw, "").ok());
                let previous = values[..point].last().and_then(Option::as_ref);
                let repeated = previous.filter(|previous| Some(&***previous) == text.as_deref()).cloned();
                values[point] = repeated.or_else(|| text.map(Into::into));
            }
            None => {
                let nanoseconds = value.to_integer().filter(|number| (0..NS_PER_MS.into()).contains(number));
                self.0.times[point] = self.0.times[point].wrapping_add(nanoseconds.unwrap_or(0) as i64);
            }
        }
    }

    /// Moves the first `count` points of `other` to the end.
    pub(super) fn take_from(&mut self, other: &mut PointBlock, count: usize) {
        self.0.times.extend(other.times.drain(..count));
        for (own, other) in self.0.columns.iter_mut().zip(&mut other.columns) {
            with_values!(to = own, from = other => to.extend(from.drain(..count)));
        }
    }

    pub(super) fn reverse(&mut self) {
        self.0.times.reverse();
        for column in &mut self.0.columns {
            with_values!(values = column => values.reverse());
        }
    }

    pub(super) fn has_values(&self) -> bool {
        self.0.columns.iter().any(|column| with_values!(values = column => values.iter().any(Option::is_some)))
    }

    /// Sorts the points within `range`. Those with equal times merge as in InfluxDB: for each field, the later one wins.
    pub(super) fn finish(mut self, range: &RangeInclusive<i64>, newest_first: bool) -> Block {
        let PointBlock { times, columns } = &mut self.0;
        let is_in_range = times.first().into_iter().chain(times.last()).all(|time| range.contains(time));
        if !is_in_range || !times.is_sorted_by(|a, b| a < b) {
            let mut order: Vec<usize> = (0..times.len()).filter(|index| range.contains(&times[*index])).collect();
            order.sort_by_key(|index| times[*index]);
            let groups: Vec<&[usize]> = order.chunk_by(|a, b| times[*a] == times[*b]).collect();
            for column in columns {
                with_values!(values = column => *values = last_of_each(&groups, values));
            }
            *times = groups.iter().map(|group| times[group[0]]).collect();
        }
        if newest_first {
            self.reverse();
        }
        Block::Points(self.0)
    }
}

fn last_of_each<T>(groups: &[&[usize]], values: &mut [Option<T>]) -> Vec<Option<T>> {
    groups.iter().map(|group| group.iter().rev().find_map(|index| values[*index].take())).collect()
}
