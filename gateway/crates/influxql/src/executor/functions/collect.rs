//! The functions that keep many values of a bucket. They hold one bucket at a time.

use std::collections::BTreeMap;

use crate::budget::Reservation;
use crate::executor::groups::GroupScan;
use crate::executor::merge::argument_rows;
use crate::executor::rows::{Lookahead, Row, RowQueue, RowStream, Rows, values_bytes};
use crate::plan::calls::{Call, Collect, Selector};
use crate::plan::schema::DataType;
use crate::storage::{FieldType, Result};
use crate::value::Value;

const SIGN_BIT: u64 = 1 << 63;
/// An estimate for an entry of a map, without its texts.
const ENTRY_BYTES: usize = 96;

pub(super) fn open<'a>(scan: GroupScan<'a>, call: &'a Call, function: &'a Collect) -> Result<Rows<'a>> {
    let input = match scan.timing().buckets {
        Some(_) => argument_rows(scan, &scan.group.members, call)?,
        None => Box::new(Concatenation { scan, call, current: None, next_member: 0 }),
    };
    Ok(Box::new(CollectRows { scan, function, input: Lookahead::new(input), results: RowQueue::new(scan.budget) }))
}

/// The points of one series after another. With a single bucket, they need not be merged.
struct Concatenation<'a> {
    scan: GroupScan<'a>,
    call: &'a Call,
    current: Option<Rows<'a>>,
    next_member: usize,
}

impl RowStream for Concatenation<'_> {
    fn next(&mut self, row: &mut Row) -> Result<bool> {
        loop {
            if let Some(current) = &mut self.current
                && current.next(row)?
            {
                return Ok(true);
            }
            let Some(member) = self.scan.group.members.get(self.next_member) else { return Ok(false) };
            self.current = Some(argument_rows(self.scan, std::slice::from_ref(member), self.call)?);
            self.next_member += 1;
        }
    }
}

struct CollectRows<'a> {
    scan: GroupScan<'a>,
    function: &'a Collect,
    input: Lookahead<'a>,
    results: RowQueue<'a>,
}

impl RowStream for CollectRows<'_> {
    fn next(&mut self, row: &mut Row) -> Result<bool> {
        while !self.results.pop(row) {
            let Some(first) = self.input.peek()? else { return Ok(false) };
            let bucket = self.scan.timing().bucket(first.time);
            let mut collector = collector(self.scan, self.function, first);
            let mut memory = self.scan.budget.reservation();
            while let Some(point) = self.input.peek()?.filter(|point| bucket.contains(point.time)) {
                collector.add(point, &mut memory)?;
                self.input.consume();
            }
            collector.finish(self.scan.timing().row_time(bucket.start, self.scan.range), &mut self.results)?;
        }
        Ok(true)
    }
}

/// Gets at least one point.
trait Collector {
    fn add(&mut self, point: &Row, memory: &mut Reservation<'_>) -> Result<()>;
    fn finish(self: Box<Self>, row_time: i64, results: &mut RowQueue<'_>) -> Result<()>;
}

fn collector<'a>(scan: GroupScan<'a>, function: &'a Collect, first: &Row) -> Box<dyn Collector + 'a> {
    let plan = scan.group.plan;
    match function {
        Collect::Median | Collect::Percentile(_) => Box::new(Quantile {
            percent: if let Collect::Percentile(percent) = function { Some(*percent) } else { None },
            field_type: first.values[0].field_type(),
            keys: Vec::new(),
            times: plan.shows_point_time().then(Vec::new),
            others: Vec::new(),
        }),
        Collect::Mode | Collect::Distinct | Collect::CountDistinct => {
            Box::new(Histogram { scan, function, values: BTreeMap::new() })
        }
        Collect::Extremes { selector, count, keys } => {
            let variables = (1..).zip(&plan.projection.variables);
            let tags = variables.filter(|(_, variable)| variable.data_type == DataType::Tag && keys.contains(variable));
            let key_columns = (!keys.is_empty()).then(|| tags.map(|(column, _)| column).collect());
            Box::new(Extremes {
                selector: *selector,
                count: *count,
                key_columns,
                by_key: BTreeMap::new(),
                points: Vec::new(),
            })
        }
    }
}

/// `percentile`, or `median` if there is no percentage.
struct Quantile {
    percent: Option<f64>,
    field_type: Option<FieldType>,
    /// The numbers, as integers with the same order.
    keys: Vec<u64>,
    times: Option<Vec<i64>>,
    /// The other values of all points, in one list.
    others: Vec<Value>,
}

impl Quantile {
    fn value(&self, key: u64) -> Value {
        match self.field_type {
            Some(FieldType::Float) => Value::Float(f64::from_bits(if key >= SIGN_BIT { key ^ SIGN_BIT } else { !key })),
            Some(FieldType::Integer) => Value::Integer((key ^ SIGN_BIT).cast_signed()),
            _ => Value::Unsigned(key),
        }
    }

    fn nth_smallest(&mut self, rank: usize) -> Value {
        let key = *self.keys.select_nth_unstable(rank).1;
        self.value(key)
    }

    fn needs_point(&self) -> bool {
        self.times.is_some() || !self.others.is_empty()
    }
}

impl Collector for Quantile {
    fn add(&mut self, point: &Row, memory: &mut Reservation<'_>) -> Result<()> {
        self.keys.push(match point.values[0] {
            Value::Float(number) if number.is_sign_negative() => !number.to_bits(),
            Value::Float(number) => number.to_bits() ^ SIGN_BIT,
            Value::Integer(number) => number.cast_unsigned() ^ SIGN_BIT,
            Value::Unsigned(number) => number,
            _ => return Ok(()),
        });
        if let Some(times) = &mut self.times {
            times.push(point.time);
        }
        self.others.extend_from_slice(&point.values[1..]);
        // Finding the point takes its time, and a copy of its key.
        let numbers = if self.needs_point() { 3 } else { 1 };
        memory.grow(numbers * size_of::<u64>() + values_bytes(&point.values[1..]))
    }

    fn finish(mut self: Box<Self>, row_time: i64, results: &mut RowQueue<'_>) -> Result<()> {
        let count = self.keys.len();
        // The nearest rank, counted from 1.
        let rank = (count as f64 * self.percent.unwrap_or(50.0) / 100.0 + 0.5) as usize;
        if !(1..=count).contains(&rank) {
            return Ok(());
        }
        if self.percent.is_none() {
            let [low, high] = [rank - 1, count / 2].map(|rank| self.nth_smallest(rank).as_float().unwrap_or_default());
            return results.push(row_time, Value::Float(low + (high - low) / 2.0), Box::default());
        }
        if !self.needs_point() {
            return results.push(row_time, self.nth_smallest(rank - 1), Box::default());
        }
        let key = *self.keys.clone().select_nth_unstable(rank - 1).1;
        let smaller = self.keys.iter().filter(|other| **other < key).count();
        let index = (0..count).filter(|index| self.keys[*index] == key).nth(rank - 1 - smaller).unwrap_or_default();
        let time = self.times.as_ref().map_or(row_time, |times| times[index]);
        let width = self.others.len() / count;
        results.push(time, self.value(key), self.others[index * width..][..width].into())
    }
}

struct Histogram<'a> {
    scan: GroupScan<'a>,
    function: &'a Collect,
    values: BTreeMap<Value, Occurrences>,
}

/// The times are first and last in the direction of the statement.
struct Occurrences {
    count: u64,
    first: i64,
    last: i64,
}

impl Collector for Histogram<'_> {
    fn add(&mut self, point: &Row, memory: &mut Reservation<'_>) -> Result<()> {
        let value = &point.values[0];
        let Some(known) = self.values.get_mut(value) else {
            self.values.insert(value.clone(), Occurrences { count: 1, first: point.time, last: point.time });
            return memory.grow(ENTRY_BYTES + value.heap_bytes());
        };
        let position = |time: &i64| self.scan.timing().direction.position(*time);
        known.count += 1;
        known.first = std::cmp::min_by_key(known.first, point.time, position);
        known.last = std::cmp::max_by_key(known.last, point.time, position);
        Ok(())
    }

    fn finish(self: Box<Self>, row_time: i64, results: &mut RowQueue<'_>) -> Result<()> {
        let mut push = |value| results.push(row_time, value, Box::default());
        match self.function {
            Collect::CountDistinct => push(Value::Integer(self.values.len() as i64)),
            Collect::Mode => self.values.into_iter().reduce(more_frequent).map_or(Ok(()), |mode| push(mode.0)),
            _ => {
                let mut values: Vec<_> = self.values.into_iter().map(|(value, seen)| (seen.first, value)).collect();
                values.sort_unstable();
                values.into_iter().try_for_each(|(_, value)| push(value))
            }
        }
    }
}

/// In a tie, InfluxDB takes `true`, or a larger value that repeats and does not wholly come after the smaller one.
fn more_frequent(smaller: (Value, Occurrences), larger: (Value, Occurrences)) -> (Value, Occurrences) {
    let wins_tie = matches!(larger.0, Value::Boolean(_)) || larger.1.count > 1 && larger.1.first <= smaller.1.last;
    if larger.1.count + u64::from(wins_tie) > smaller.1.count { larger } else { smaller }
}

/// `top` and `bottom`.
struct Extremes {
    selector: Selector,
    count: usize,
    key_columns: Option<Vec<usize>>,
    /// Indexes into `points`.
    by_key: BTreeMap<Vec<Value>, usize>,
    /// Without keys, the first `count` of these are sorted by rank as soon as there are that many.
    points: Vec<Row>,
}

impl Extremes {
    fn keep_best(&mut self) {
        let selector = self.selector;
        self.points.sort_by(|left, right| selector.rank((left.time, &left.values[0]), (right.time, &right.values[0])));
        self.points.truncate(self.count);
    }

    fn beats(&self, point: &Row, index: usize) -> bool {
        let rank = |known: &Row| self.selector.rank((point.time, &point.values[0]), (known.time, &known.values[0]));
        self.points.get(index).is_none_or(|known| rank(known).is_lt())
    }
}

impl Collector for Extremes {
    fn add(&mut self, point: &Row, memory: &mut Reservation<'_>) -> Result<()> {
        let bytes = |point: &Row| ENTRY_BYTES + values_bytes(&point.values);
        if let Some(columns) = &self.key_columns {
            let key = columns.iter().map(|column| point.values[*column].clone()).collect();
            let index = *self.by_key.entry(key).or_insert(self.points.len());
            if self.beats(point, index) {
                memory.grow(bytes(point))?;
                match self.points.get_mut(index) {
                    Some(known) => memory.shrink(bytes(&std::mem::replace(known, point.clone()))),
                    None => self.points.push(point.clone()),
                }
            }
        } else if self.beats(point, self.count - 1) {
            memory.grow(bytes(point))?;
            self.points.push(point.clone());
            if self.points.len().is_multiple_of(self.count) {
                self.keep_best();
                memory.resize(self.points.iter().map(bytes).sum())?;
            }
        }
        Ok(())
    }

    /// As in InfluxDB, the points of a bucket are in ascending order, whatever the direction of the statement.
    fn finish(mut self: Box<Self>, _: i64, results: &mut RowQueue<'_>) -> Result<()> {
        self.keep_best();
        self.points.sort_by_key(|point| point.time);
        self.points.iter().try_for_each(|row| results.push(row.time, row.values[0].clone(), row.values[1..].into()))
    }
}
