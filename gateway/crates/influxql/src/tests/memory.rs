//! A [`Storage`] in memory, with the database `d`. It sends a summary wherever one is allowed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::tz::TimeZone;

use crate::policy::{DatabaseChange, PolicyNames};
use crate::storage::{
    Block, BlockCursor, Column, Direction, FieldKey, FieldSummary, FieldType, PointBlock, QueryError, Result,
    ScanRequest, SeriesKey, Storage, SummaryBlock, bail,
};
use crate::value::Value;

type Point = BTreeMap<String, Value>;
type Tags = Arc<[(String, String)]>;

#[derive(Default)]
struct Measurement {
    fields: BTreeMap<String, FieldType>,
    series: BTreeMap<Tags, BTreeMap<i64, Point>>,
}

#[derive(Default)]
pub(super) struct MemoryStorage {
    measurements: BTreeMap<String, Measurement>,
    /// Only `d` has points.
    databases: RefCell<BTreeMap<String, PolicyNames>>,
    pub(super) block_rows: usize,
    pub(super) scans: Cell<usize>,
    pub(super) points_read: Cell<usize>,
    /// The query is cancelled after this many checks.
    pub(super) remaining_checks: Cell<Option<usize>>,
}

impl MemoryStorage {
    pub(super) fn new(block_rows: usize) -> Self {
        let databases = RefCell::new([("d".to_owned(), PolicyNames::default())].into());
        Self { databases, block_rows, ..Self::default() }
    }

    /// The tags must be sorted.
    pub(super) fn insert(&mut self, measurement: &str, tags: &[(&str, &str)], time: i64, field: &str, value: Value) {
        let measurement = self.measurements.entry(measurement.to_owned()).or_default();
        measurement.fields.insert(field.to_owned(), value.field_type().expect("not null"));
        let tags = tags.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect();
        measurement.series.entry(tags).or_default().entry(time).or_default().insert(field.to_owned(), value);
    }
}

impl Storage for MemoryStorage {
    fn databases(&self) -> Result<Vec<String>> {
        Ok(self.databases.borrow().keys().cloned().collect())
    }

    fn policy_names(&self, database: &str) -> Option<PolicyNames> {
        self.databases.borrow().get(database).cloned()
    }

    fn change_database(&self, change: &DatabaseChange) -> Result<()> {
        let current = self.policy_names(&change.database);
        if let Some(names) = change.apply(current.as_ref(), change.database == "d").map_err(QueryError)? {
            self.databases.borrow_mut().insert(change.database.clone(), names);
        }
        Ok(())
    }

    fn retention_days(&self) -> u64 {
        730
    }

    fn local_zone(&self) -> Result<TimeZone> {
        Ok(TimeZone::fixed(jiff::tz::offset(9)))
    }

    fn measurements(&self, _: &str) -> Result<Vec<String>> {
        Ok(self.measurements.keys().rev().cloned().collect())
    }

    fn fields(&self, _: &str, measurement: &str) -> Result<Vec<FieldKey>> {
        let fields = self.measurements.get(measurement).into_iter().flat_map(|measurement| &measurement.fields);
        Ok(fields.rev().map(|(name, field_type)| FieldKey { name: name.clone(), field_type: *field_type }).collect())
    }

    fn series(&self, _: &str, measurement: &str) -> Result<Vec<SeriesKey>> {
        let tags = self.measurements.get(measurement).into_iter().flat_map(|measurement| measurement.series.keys());
        Ok(tags.rev().map(|tags| SeriesKey { id: 0, tags: tags.clone() }).collect())
    }

    fn scan<'a>(&'a self, request: &ScanRequest<'_>) -> Result<Box<dyn BlockCursor + 'a>> {
        assert!(!request.range.is_empty() && !request.fields.is_empty() && request.size_hint > 0);
        self.scans.set(self.scans.get() + 1);
        let points = self.measurements[request.measurement].series[&request.series.tags].range(request.range.clone());
        let points: Box<dyn Iterator<Item = _>> =
            if request.direction == Direction::Ascending { Box::new(points) } else { Box::new(points.rev()) };
        Ok(Box::new(MemoryCursor { storage: self, points, fields: request.fields.to_vec() }))
    }

    fn check(&self) -> Result<()> {
        match self.remaining_checks.get() {
            Some(0) => bail!("cancelled"),
            remaining => self.remaining_checks.set(remaining.map(|remaining| remaining - 1)),
        }
        Ok(())
    }
}

struct MemoryCursor<'a> {
    storage: &'a MemoryStorage,
    points: Box<dyn Iterator<Item = (&'a i64, &'a Point)> + 'a>,
    fields: Vec<FieldKey>,
}

impl BlockCursor for MemoryCursor<'_> {
    fn next_block(&mut self, is_one_bucket: Option<&dyn Fn(i64, i64) -> bool>) -> Result<Option<Block>> {
        let points: Vec<_> = self.points.by_ref().take(self.storage.block_rows).collect();
        let times: Vec<_> = points.iter().map(|point| *point.0).collect();
        let (Some(&start), Some(&end)) = (times.first(), times.last()) else { return Ok(None) };
        if start < end && is_one_bucket.is_some_and(|test| test(start, end)) {
            let fields: Vec<_> = self.fields.iter().map(|field| summarize(&points, field)).collect();
            if fields.iter().flatten().all(|field| field.max.max(-field.min) < 1e12) {
                return Ok(Some(Block::Summary(SummaryBlock { start, end, fields })));
            }
        }
        self.storage.points_read.set(self.storage.points_read.get() + times.len());
        let mut columns: Vec<_> = self.fields.iter().map(|field| Column::empty(field.field_type)).collect();
        for (column, field) in columns.iter_mut().zip(&self.fields) {
            for (_, point) in &points {
                column.push_value(point.get(&field.name).cloned().unwrap_or_default());
            }
        }
        Ok(Some(Block::Points(PointBlock { times, columns })))
    }
}

fn summarize(points: &[(&i64, &Point)], field: &FieldKey) -> Option<FieldSummary> {
    let values = points.iter().filter_map(|point| point.1.get(&field.name));
    let numbers: Vec<_> = values.map(|value| value.as_float().expect("a numeric field")).collect();
    Some(FieldSummary {
        count: numbers.len() as u64,
        sum: numbers.iter().sum(),
        min: numbers.iter().copied().reduce(f64::min)?,
        max: numbers.iter().copied().reduce(f64::max)?,
        first: *numbers.first()?,
        last: *numbers.last()?,
    })
}
