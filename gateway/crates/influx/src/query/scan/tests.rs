//! Scans real stores whose chunks have arbitrary boundaries, and compares the result with what was stored.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;

use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use tidegate_base::config::StoreConfig;
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::history::slices::SliceFinder;
use tidegate_influxql::{Block, Column, Direction, FieldKey, FieldType, QueryError, ScanRequest, SeriesKey};
use tidegate_store::chunk::{self, ChunkRow, Position, table};
use tidegate_store::{ObjectRow, Statement, Store, Transaction};

use super::source::{self, PointSource};
use crate::line_protocol::{Precision, parse_line};
use crate::point::{self, NS_PER_MS, POINT_TYPE};
use crate::query::reader::QueryReader;

const ALL_TIME: RangeInclusive<i64> = i64::MIN..=i64::MAX;
const WRITTEN: &[(u64, PointSource)] = &[(1, PointSource::Written)];

struct Fixture {
    store: Store,
    slices: SliceFinder,
    direction: Direction,
    size_hint: usize,
    max_bytes: usize,
    accepts_summaries: bool,
    _dir: tempfile::TempDir,
}

impl Fixture {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), &StoreConfig::default()).await.unwrap();
        let slices = SliceFinder::new(&store.long_reads);
        Self {
            store,
            slices,
            direction: Direction::Ascending,
            size_hint: 100,
            max_bytes: 1 << 20,
            accepts_summaries: false,
            _dir: dir,
        }
    }

    async fn add(&mut self, source: u64, chunks: &[&[ChunkRow]], rows: &[ChunkRow]) {
        let encoded = chunks.iter().flat_map(|rows| chunk::encode(source, rows).chunks);
        let statements = encoded.map(|chunk| table::insert("edge", source, chunk)).collect();
        let to_object = |row: &ChunkRow| ObjectRow {
            id: row.position.id,
            tenant: "edge".into(),
            source,
            kind: (*row.kind).into(),
            time_ms: row.position.time_ms,
            created_ms: 0,
            body: row.body.clone().into(),
            series: 0,
            typed: None,
            current_ms: None,
        };
        let measurements = rows.iter().map(to_object).collect();
        self.store.writer.commit(&Transaction { statements, measurements, ..Transaction::default() }).await.unwrap();
    }

    async fn execute(&mut self, sql: &[&'static str]) {
        let statements = sql.iter().map(|sql| Statement { sql, values: Vec::new() }).collect();
        self.store.writer.commit(&Transaction { statements, ..Transaction::default() }).await.unwrap();
    }

    fn scan(
        &self,
        sources: &[(u64, PointSource)],
        fields: &[(&str, FieldType)],
        range: RangeInclusive<i64>,
    ) -> Result<Vec<Block>, QueryError> {
        let Self { direction, size_hint, max_bytes, .. } = *self;
        let reads = &self.store.long_reads;
        let reader =
            QueryReader { reads, slices: &self.slices, check: &|| Ok(()), max_bytes, open_cursors: Rc::default() };
        let fields =
            &Vec::from_iter(fields.iter().map(|&(name, field_type)| FieldKey { name: name.into(), field_type }));
        let series = &SeriesKey { id: 0, tags: [].into() };
        let request = ScanRequest { database: "", measurement: "value", series, fields, range, direction, size_hint };
        let mut cursor = source::open(&reader, sources, &BTreeMap::new(), &request)?;
        std::iter::from_fn(|| cursor.next_block(Some(&|_, _| self.accepts_summaries)).transpose()).collect()
    }

    /// Checks the field `f`, and returns the number of summaries.
    fn verify(&self, sources: &[(u64, PointSource)], stored: &BTreeMap<i64, f64>, range: RangeInclusive<i64>) -> usize {
        let mut expected: Vec<_> = stored.range(range.clone()).map(|(time, value)| (*time, *value)).collect();
        if self.direction == Direction::Ascending {
            expected.reverse();
        }
        let mut summaries = 0;
        for block in self.scan(sources, &[("f", FieldType::Float)], range).unwrap() {
            match block {
                Block::Points(points) => {
                    let Column::Float(values) = &points.columns[0] else { panic!("{points:?}") };
                    for point in points.times.iter().zip(values).filter_map(|(time, value)| Some((*time, (*value)?))) {
                        assert_eq!(Some(point), expected.pop());
                    }
                }
                Block::Summary(summary) => {
                    let field = summary.fields[0].unwrap();
                    let values: Vec<f64> = stored.range(summary.start..=summary.end).map(|(_, value)| *value).collect();
                    assert_eq!((field.count, field.sum), (values.len() as u64, values.iter().sum()));
                    assert_eq!([field.first, field.last], [values[0], values[values.len() - 1]]);
                    for _ in values {
                        assert!((summary.start..=summary.end).contains(&expected.pop().unwrap().0));
                    }
                    summaries += 1;
                }
            }
        }
        assert_eq!(expected, []);
        summaries
    }
}

/// The measurement is called `value`, which a search for a field must not mistake for one.
fn row(id: u64, time_ns: i64, fields: &str) -> ChunkRow {
    let text = format!("value {fields}");
    let line = parse_line(text.as_bytes(), Precision::NANOSECONDS).unwrap();
    let body = point::encode(time_ns, "value", &line.fields, "");
    ChunkRow { position: Position { time_ms: point::to_ms(time_ns), id }, kind: POINT_TYPE.into(), body }
}

#[tokio::test]
async fn any_layout_gives_each_point_once_and_in_order() {
    let mut fixture = Fixture::new().await;
    let mut runner = TestRunner::deterministic();
    let mut random = |end: i64| (0..end).new_tree(&mut runner).unwrap().current();
    let mut summaries = 0;
    for case in 1..19 {
        let span_ms = [3, 30, 300][case as usize % 3];
        let sources = [(2 * case, PointSource::Measurements(POINT_TYPE.into())), (2 * case + 1, PointSource::Written)];
        let mut stored = [BTreeMap::new(), BTreeMap::new()];
        for ((device, source), stored) in sources.iter().zip(&mut stored) {
            let is_own = !matches!(source, PointSource::Written);
            let mut rows = Vec::new();
            for id in 100 * device..100 * device + 50 {
                let time = (random(span_ms) - 2) * NS_PER_MS + if is_own { 0 } else { random(20) };
                match random(20) {
                    0 => rows.push(ChunkRow { kind: "other".into(), ..row(id, time, "f=-1") }),
                    1 | 2 => rows.push(row(id, time, "g=-1")),
                    _ if is_own || !stored.contains_key(&time) => {
                        stored.insert(time, id as f64);
                        rows.push(row(id, time, &format!("f={id}")));
                    }
                    _ => {}
                }
            }
            let late = rows.split_off(rows.len() - random(15) as usize);
            rows.sort_by_key(|row| row.position);
            fixture.add(*device, &Vec::from_iter(rows.chunks(1 + random(9) as usize)), &late).await;
        }
        let merged = stored.iter().flat_map(Clone::clone).collect();
        for round in 0..12 {
            if round == 6 {
                fixture.execute(&INDEX_ROWS).await;
                if case % 2 == 0 {
                    fixture.slices = SliceFinder::new(&fixture.store.long_reads);
                }
            }
            fixture.direction = [Direction::Ascending, Direction::Descending][round % 2];
            fixture.size_hint = [1, 2, 100][random(3) as usize];
            fixture.accepts_summaries = random(3) > 0;
            let [a, b] = [(); 2].map(|()| (random(span_ms) - 2) * NS_PER_MS + random(20));
            let range = if round % 3 == 0 { ALL_TIME } else { a.min(b)..=a.max(b) };
            summaries += fixture.verify(&sources[..1], &stored[0], range.clone());
            summaries += fixture.verify(&sources[1..], &stored[1], range.clone());
            summaries += fixture.verify(&sources, &merged, range);
        }
    }
    assert!(summaries > 100, "{summaries}");
}

/// Leaves half of the rows in `measurement_recent`.
const INDEX_ROWS: [&str; 4] = [
    "INSERT INTO measurement_recent SELECT id, source, time FROM measurement_unindexed",
    "UPDATE meta SET v = (SELECT ifnull(max(id), 0) FROM measurement) WHERE k = 'indexed_measurement'",
    "INSERT INTO measurement_by_source SELECT source, time, id FROM measurement_recent WHERE id % 2",
    "DELETE FROM measurement_recent WHERE id % 2",
];

#[tokio::test]
async fn every_type_is_exact_in_rows_and_chunks() {
    let mut fixture = Fixture::new().await;
    fixture.accepts_summaries = true;
    for (device, time) in [(1, 1 - i64::MAX), (3, 1_700_000_000_123_000_045), (5, i64::MAX - 1)] {
        let stamp = format_ms(point::to_ms(time)).to_string();
        let text = r#"x"y=1,y=0.30000000000000004,z=t,value="\"y\":{\"value\":2""#;
        let rows = [row(device, time, &format!("{text},w=\"{stamp}\",wi={}i,wu={}u", i64::MIN + 1, u64::MAX))];
        fixture.add(device, &[], &rows).await;
        fixture.add(device + 1, &[&rows], &[]).await;
        for (field, column) in [
            (("y", FieldType::Float), Column::Float(vec![Some(0.1 + 0.2)])),
            (("z", FieldType::Boolean), Column::Boolean(vec![Some(true)])),
            (("value", FieldType::String), Column::String(vec![Some(r#""y":{"value":2"#.into())])),
            (("w", FieldType::String), Column::String(vec![Some(stamp.into())])),
            (("wi", FieldType::Integer), Column::Integer(vec![Some(i64::MIN + 1)])),
            (("wu", FieldType::Unsigned), Column::Unsigned(vec![Some(u64::MAX)])),
        ] {
            for device in [device, device + 1] {
                let blocks = fixture.scan(&[(device, PointSource::Written)], &[field], ALL_TIME).unwrap();
                match &blocks[..] {
                    [Block::Points(points)] => assert_eq!((&points.times, &points.columns[0]), (&vec![time], &column)),
                    [Block::Summary(summary)] => {
                        assert_eq!(Column::Float(vec![summary.fields[0].map(|y| y.sum)]), column);
                    }
                    _ => panic!("{field:?}: {blocks:?}"),
                }
            }
        }
    }
}

#[tokio::test]
async fn a_row_with_a_lower_id_replaces_one_that_has_been_read() {
    let mut fixture = Fixture::new().await;
    fixture.add(1, &[], &[row(10, 5, "f=1")]).await;
    fixture.execute(&INDEX_ROWS).await;
    fixture.verify(WRITTEN, &[(5, 1.0)].into(), ALL_TIME);
    fixture.execute(&["DELETE FROM measurement"]).await;
    fixture.add(1, &[], &[row(3, 5, "f=2")]).await;
    fixture.verify(WRITTEN, &[(5, 2.0)].into(), ALL_TIME);
}

#[tokio::test]
async fn damaged_data_is_an_error_unless_the_summary_is_enough() {
    let mut fixture = Fixture::new().await;
    fixture.add(1, &[&[row(1, 0, "f=1"), row(2, NS_PER_MS, "f=2")]], &[]).await;
    fixture.execute(&["UPDATE measurement_chunk SET data = substr(data, 1, 20)"]).await;
    let error = fixture.scan(WRITTEN, &[("f", FieldType::Float)], ALL_TIME).unwrap_err();
    assert!(error.0.contains("to 1970-01-01T00:00:00.001Z is damaged"), "{error}");
    fixture.accepts_summaries = true;
    assert_eq!(fixture.verify(WRITTEN, &[(0, 1.0), (NS_PER_MS, 2.0)].into(), ALL_TIME), 1);
}

#[tokio::test]
async fn a_crowded_millisecond_is_limited() {
    let mut fixture = Fixture::new().await;
    let rows: Vec<_> = (1..100).map(|id| row(id, id.cast_signed(), "f=1")).collect();
    fixture.add(1, &[], &rows).await;
    fixture.add(2, &[&rows[..50], &rows[50..]], &[]).await;
    fixture.max_bytes = 2000;
    for device in [1, 2] {
        let error = fixture.scan(&[(device, PointSource::Written)], &[("f", FieldType::Float)], ALL_TIME).unwrap_err();
        assert!(error.0.contains("influx.query_bytes"), "{error}");
    }
}
