//! Checks that any text gets a syntax error, or else a response that is valid JSON.
#![no_main]

use std::cell::Cell;

use libfuzzer_sys::fuzz_target;
use tidegate_influxql::{
    Block, BlockCursor, Column, DatabaseChange, Direction, FieldKey, FieldType, PointBlock, PolicyNames, QueryError,
    QueryOptions, ScanRequest, SeriesKey, Storage, TimeZone, execute, parse,
};

const MAX_CHECKS: usize = 100;
const TIMES: [i64; 5] = [i64::MIN + 2, -1, 0, 1_761_440_400_000_000_000, i64::MAX - 1];

/// Every measurement has two series with the tag `h`, and the fields `f`, `i`, `u`, `b` and `s`.
#[derive(Default)]
struct FixedStorage {
    checks: Cell<usize>,
}

impl Storage for FixedStorage {
    fn databases(&self) -> Result<Vec<String>, QueryError> {
        Ok(vec!["d".to_owned()])
    }

    fn policy_names(&self, database: &str) -> Option<PolicyNames> {
        (database == "d").then(PolicyNames::default)
    }

    fn change_database(&self, change: &DatabaseChange) -> Result<(), QueryError> {
        change.apply(self.policy_names(&change.database).as_ref(), true).map(drop).map_err(QueryError)
    }

    fn retention_days(&self) -> u64 {
        1
    }

    fn local_zone(&self) -> Result<TimeZone, QueryError> {
        Ok(TimeZone::UTC)
    }

    fn measurements(&self, _: &str) -> Result<Vec<String>, QueryError> {
        Ok(vec!["m".to_owned()])
    }

    fn fields(&self, _: &str, _: &str) -> Result<Vec<FieldKey>, QueryError> {
        let types = [FieldType::Float, FieldType::Integer, FieldType::Unsigned, FieldType::Boolean, FieldType::String];
        Ok(types.map(|field_type| FieldKey { name: field_type.name()[..1].to_owned(), field_type }).into())
    }

    fn series(&self, _: &str, _: &str) -> Result<Vec<SeriesKey>, QueryError> {
        Ok([0, 1].map(|id| SeriesKey { id, tags: [("h".to_owned(), id.to_string())].into() }).into())
    }

    fn scan<'a>(&'a self, request: &ScanRequest<'_>) -> Result<Box<dyn BlockCursor + 'a>, QueryError> {
        let mut times = Vec::from_iter(TIMES.into_iter().filter(|time| request.range.contains(time)));
        if request.direction == Direction::Descending {
            times.reverse();
        }
        let column = |field: &FieldKey| match field.field_type {
            FieldType::Float => Column::Float(times.iter().map(|time| Some(*time as f64 * 1e289)).collect()),
            FieldType::Integer => Column::Integer(times.iter().copied().map(Some).collect()),
            FieldType::Unsigned => Column::Unsigned(times.iter().map(|time| u64::try_from(*time).ok()).collect()),
            FieldType::Boolean => Column::Boolean(times.iter().map(|time| Some(*time > 0)).collect()),
            FieldType::String => Column::String(vec![Some("\"é\n".into()); times.len()]),
        };
        let columns = request.fields.iter().map(column).collect();
        Ok(Box::new(OneBlock(Some(PointBlock { times, columns }))))
    }

    fn check(&self) -> Result<(), QueryError> {
        self.checks.set(self.checks.get() + 1);
        if self.checks.get() > MAX_CHECKS { Err(QueryError("timeout".to_owned())) } else { Ok(()) }
    }
}

struct OneBlock(Option<PointBlock>);

impl BlockCursor for OneBlock {
    fn next_block(&mut self, _: Option<&dyn Fn(i64, i64) -> bool>) -> Result<Option<Block>, QueryError> {
        Ok(self.0.take().map(Block::Points))
    }
}

fuzz_target!(|text: &str| {
    // The frames save the fuzzer from having to discover a whole statement.
    let frames = [
        ("", ""),
        ("SELECT ", " FROM m"),
        ("SELECT ", " FROM (SELECT * FROM m) GROUP BY time(9999w) fill(linear)"),
        ("SELECT max(f) FROM m ", ""),
    ];
    let mut options = QueryOptions { database: "d".to_owned(), now: TIMES[3], ..QueryOptions::default() };
    options.limits.max_buckets = 100;
    for (before, after) in frames {
        if let Ok(query) = parse(&[before, text, after].concat(), Some(r#"{"p":1}"#)) {
            let mut body = Vec::new();
            execute(&query, &options, &FixedStorage::default(), &mut body).unwrap();
            serde_json::from_slice::<serde_json::Value>(&body).unwrap();
        }
    }
});
