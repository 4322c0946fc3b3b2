//! Tests of the readers, on chunks with arbitrary boundaries.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use rusqlite::{Connection, params_from_iter};
use tidegate_base::config::StoreConfig;
use tidegate_store::chunk::{ChunkRow, Position, table};
use tidegate_store::{FILE_NAME, Snapshot, Statement, Store, StoreError, chunk};
use tokio::sync::oneshot;

use super::chunk_cursor::{following_sql, spanning_sql};
use super::rows::{Columns, scan_sql};
use super::sealed_cursor::{RowRebuilder, SealedCursor};
use super::selection::Selection;
use super::{counting, lookup, merge};
use crate::device_data::filter::{ObjectFilter, TimeRange};
use crate::device_data::list::ListError;
use crate::measurements::storage::list;
use crate::paging::PageRequest;

struct Fixture {
    store: Store,
    database: Connection,
    _dir: tempfile::TempDir,
}

impl Fixture {
    async fn new(read_seconds: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), &StoreConfig { read_seconds, ..StoreConfig::default() }).await.unwrap();
        let database = Connection::open(dir.path().join(FILE_NAME)).unwrap();
        database.execute_batch("PRAGMA synchronous = OFF").unwrap();
        Self { store, database, _dir: dir }
    }

    fn execute(&self, statement: &Statement) {
        self.database.execute(statement.sql, params_from_iter(&statement.values)).unwrap();
    }

    fn add_rows(&self, tenant: &str, source: u64, rows: &[ChunkRow]) {
        let sql = "INSERT INTO measurement(id, tenant, source, type, time, body) VALUES (?, ?, ?, ?, ?, ?)";
        for ChunkRow { position, kind, body } in rows {
            let values = (position.id.cast_signed(), tenant, source.cast_signed(), &**kind, position.time_ms, body);
            self.database.execute(sql, values).unwrap();
        }
    }

    fn add_chunk(&self, tenant: &str, source: u64, rows: &[ChunkRow]) {
        let encoded = chunk::encode(source, rows);
        assert!(encoded.rejected.is_empty());
        for chunk in encoded.chunks {
            self.execute(&table::insert(tenant, source, chunk));
        }
    }

    /// Makes reading the data of all other chunks an error.
    fn allow_decoding_only(&self, condition: &str) {
        let sql = format!(
            "ALTER TABLE measurement_chunk RENAME data TO hidden;
             ALTER TABLE measurement_chunk ADD data BLOB AS (iif({condition}, hidden, NULL))"
        );
        self.database.execute_batch(&sql).unwrap();
    }

    fn read<T>(&self, read: impl FnOnce(&Snapshot) -> Result<T, StoreError>) -> T {
        self.store.long_reads.read_blocking(read).unwrap()
    }

    /// The ids on a page, whether there are more, and the total.
    fn page(&self, filter: &ObjectFilter, current: u32, size: u32) -> (Vec<u64>, bool, u64) {
        let page = PageRequest { current, with_total_elements: true, ..PageRequest::first(size) };
        let result = self.read(|snapshot| Ok(list(snapshot, &Selection::from_filter("a", filter), page, usize::MAX)));
        let result = result.unwrap();
        (result.objects.iter().map(|object| object.id).collect(), result.has_more, result.total.unwrap())
    }
}

/// The type is `t` followed by `id % 2`, and the series is `s` followed by `id % 3`.
fn row(time_ms: i64, id: u64) -> ChunkRow {
    let body = format!(r#""f":{{"s{}":{{"value":{id}}}}}"#, id % 3);
    ChunkRow { position: Position { time_ms, id }, kind: format!("t{}", id % 2).into(), body: body.into() }
}

/// Rows whose times equal their ids.
fn rows(ids: std::ops::Range<u64>) -> Vec<ChunkRow> {
    ids.map(|id| row(id.cast_signed(), id)).collect()
}

/// Stores chunks of different lengths, with equal times, late rows, superseded rows, a deleted device and another
/// tenant. Returns what tenant `a` must see, oldest first.
fn fill_with_mixed_history(fixture: &Fixture) -> Vec<(u64, ChunkRow)> {
    let mut visible = Vec::new();
    for source in 1..=7 {
        let tenant = if source == 7 { "b" } else { "a" };
        let mut all: Vec<_> = (0..60).map(|n| row((n * 37 + source) as i64 % 50 - 10, n * 7 + source)).collect();
        all.sort_by_key(|row| row.position);
        let (late, sealed): (Vec<_>, Vec<_>) = all.iter().cloned().partition(|row| row.position.id % 11 == 0);
        fixture.add_rows(tenant, source, &late);
        for part in sealed.chunks(2 * (source * source) as usize) {
            fixture.add_chunk(tenant, source, part);
        }
        if source == 3 {
            fixture.add_rows(tenant, source, &sealed);
            let positions: Vec<_> = sealed.iter().map(|row| row.position).collect();
            for statement in table::supersede(tenant, source, &positions, true) {
                fixture.execute(&statement);
            }
        }
        if source < 6 {
            visible.extend(all.into_iter().map(|row| (source, row)));
        }
    }
    fixture.database.execute_batch("INSERT INTO gone VALUES (6, 0)").unwrap();
    visible.sort_by_key(|(_, row)| row.position);
    visible
}

prop_compose! {
    fn any_filter()(
        source in prop::option::weighted(0.3, 1..=7_u64),
        from_ms in prop::option::of(-12..20_i64),
        to_ms in prop::option::of(15..42_i64),
        after in prop::option::weighted(0.3, (-12..42_i64, prop_oneof![Just(0), 0..430_u64, Just(Position::MAX.id)])),
        kind in prop::option::weighted(0.3, 0..2),
        series in prop::option::weighted(0.3, 0..3),
        revert in any::<bool>(),
    ) -> ObjectFilter {
        ObjectFilter {
            source,
            time: TimeRange { from_ms, to_ms },
            after: after.map(|(time_ms, id)| Position { time_ms, id }),
            kinds: kind.iter().map(|kind| format!("t{kind}").into()).collect(),
            series: series.map(|series| format!("s{series}").into()),
            revert,
            ..ObjectFilter::default()
        }
    }
}

fn expected_ids(all: &[(u64, ChunkRow)], filter: &ObjectFilter) -> Vec<u64> {
    let TimeRange { from_ms, to_ms } = filter.time;
    let selected = all.iter().filter(|(source, ChunkRow { position, kind, .. })| {
        filter.source.is_none_or(|wanted| wanted == *source)
            && from_ms.is_none_or(|from| position.time_ms >= from)
            && to_ms.is_none_or(|to| position.time_ms < to + i64::from(from_ms == to_ms))
            && filter.after.is_none_or(|after| if filter.revert { *position > after } else { *position < after })
            && filter.kinds.iter().all(|wanted| wanted == kind)
            && filter.series.as_deref().is_none_or(|wanted| wanted == format!("s{}", position.id % 3))
    });
    let ids = selected.map(|(_, row)| row.position.id);
    if filter.revert { ids.collect() } else { ids.rev().collect() }
}

#[tokio::test]
async fn pages_totals_and_offsets_match_a_sorted_list() {
    let fixture = Fixture::new(600).await;
    let all = fill_with_mixed_history(&fixture);
    let result = TestRunner::default().run(&(any_filter(), 1..12_u32, 1..20_u32), |(filter, current, size)| {
        let expected = expected_ids(&all, &filter);
        let offset = (current - 1) * size;
        let page: Vec<u64> = expected.iter().copied().skip(offset as usize).take(size as usize).collect();
        let has_more = expected.len() > (offset + size) as usize;
        prop_assert_eq!(fixture.page(&filter, current, size), (page, has_more, expected.len() as u64));

        let mut selection = Selection::from_filter("a", &filter);
        let mut first = None;
        fixture.read(|snapshot| {
            let Some(rest) = counting::skip_ahead(snapshot, &mut selection, offset.into())? else { return Ok(None) };
            merge::read_page(snapshot, &selection, rest, 1, &mut |found| {
                first = Some(found.position.id);
                Ok(false)
            })
        });
        prop_assert_eq!(first.as_ref(), expected.get(offset as usize));
        Ok(())
    });
    result.unwrap();
}

#[tokio::test]
async fn sealed_cursor_continues_after_full_batches() {
    let fixture = Fixture::new(600).await;
    let all = fill_with_mixed_history(&fixture);
    for revert in [false, true] {
        let filter = ObjectFilter { revert, ..ObjectFilter::default() };
        let mut ids = Vec::new();
        fixture.read(|snapshot| {
            let mut cursor = SealedCursor::new(snapshot, Selection::from_filter("a", &filter), 3);
            let mut rebuilder = RowRebuilder::default();
            while let Some(sealed) = cursor.next_before(i128::MAX)? {
                ids.push(rebuilder.rebuild(snapshot, sealed)?.unwrap().position.id);
            }
            Ok(())
        });
        let mut expected = expected_ids(&all, &filter);
        expected.retain(|id| id % 11 != 0);
        assert_eq!(ids, expected);
    }
}

#[tokio::test]
async fn lookups_find_only_the_tenants_measurements() {
    let fixture = Fixture::new(600).await;
    let all = fill_with_mixed_history(&fixture);
    for id in (0..80).chain([420, 421, Position::MAX.id]) {
        let expected = all.iter().find(|(_, row)| row.position.id == id);
        assert_eq!(fixture.read(|snapshot| lookup::find(snapshot, "a", id)).as_ref(), expected, "{id}");
    }
    let absent = BTreeSet::from([0, 1, 99].map(|time_ms| Position { time_ms, id: 999 }));
    let mut positions = absent.clone();
    positions.extend(all.iter().filter(|(source, _)| *source == 4).map(|(_, row)| row.position));
    assert_eq!(fixture.read(|snapshot| lookup::missing(snapshot, 4, positions)), absent);
}

#[tokio::test]
async fn fragment_filters_match_only_series() {
    let bodies = [
        r#""c8y_T":{"T":{"value":1}},"note":"c8y_S""#,
        r#""c8y_S":{"S":{"value":1},"T":2}"#,
        r#""c8y\u005fT":{"\u0053":{"value":1}},"c8y_S":"text""#,
        r#""c8y_U":{"T":{"value":null},"S":{"value":true},"U":{"unit":"C"},"V":[{"value":1}]}"#,
        r#""odd\"'name":{"x'y":{"value":1}}"#,
    ];
    let all: Vec<_> = (1..).zip(bodies).map(|(id, body)| ChunkRow { body: body.into(), ..row(0, id) }).collect();
    let fixture = Fixture::new(600).await;
    fixture.add_rows("a", 1, &all);
    fixture.add_chunk("a", 2, &all);
    for (fragment, series, ids) in [
        (Some("c8y_T"), None, vec![3, 1]),
        (Some("c8y_S"), None, vec![2]),
        (Some("note"), None, vec![]),
        (Some("c8y_U"), None, vec![]),
        (None, Some("S"), vec![3, 2]),
        (None, Some("T"), vec![1]),
        (Some("c8y_T"), Some("S"), vec![3]),
        (Some("odd\"'name"), Some("x'y"), vec![5]),
    ] {
        for source in [Some(1), Some(2)] {
            let filter = ObjectFilter {
                source,
                fragment: fragment.map(Box::from),
                series: series.map(Box::from),
                ..ObjectFilter::default()
            };
            assert_eq!(fixture.page(&filter, 1, 9), (ids.clone(), false, ids.len() as u64), "{filter:?}");
        }
    }
}

#[tokio::test]
async fn reads_decode_only_the_chunk_that_has_their_result() {
    let fixture = Fixture::new(600).await;
    for part in rows(0..3000).chunks(200) {
        fixture.add_chunk("a", 1, part);
    }
    fixture.add_rows("a", 1, &rows(3000..3004));
    fixture.allow_decoding_only("first_time = 400");
    for source in [None, Some(1)] {
        let all = ObjectFilter { source, ..ObjectFilter::default() };
        assert_eq!(fixture.page(&all, 1, 2), (vec![3003, 3002], true, 3004));
        assert_eq!(fixture.page(&all, 1251, 2), (vec![503, 502], true, 3004));
        assert_eq!(fixture.page(&all, u32::MAX, 2000), (vec![], false, 3004));
        let even = ObjectFilter { kinds: vec!["t0".into()], ..all.clone() };
        assert_eq!(fixture.page(&even, 626, 2), (vec![502, 500], true, 1502));
        let absent = ObjectFilter { fragment: Some("absent".into()), ..all };
        assert_eq!(fixture.page(&absent, 1, 2), (vec![], false, 0));
    }
    assert_eq!(fixture.read(|snapshot| lookup::find(snapshot, "a", 500)), Some((1, row(500, 500))));
    assert!(fixture.store.long_reads.read_blocking(|snapshot| lookup::find(snapshot, "a", 600)).is_err());
}

#[tokio::test]
async fn newest_page_of_a_tenant_does_not_decode_every_device() {
    let fixture = Fixture::new(600).await;
    for source in 1..=100 {
        let time_ms = source as i64;
        fixture.add_chunk("a", source, &[row(time_ms, source), row(1000 + time_ms, 1000 + source)]);
    }
    fixture.allow_decoding_only("source > 90");
    assert_eq!(fixture.page(&ObjectFilter::default(), 1, 3), (vec![1100, 1099, 1098], true, 200));
}

#[tokio::test]
async fn damaged_chunk_is_left_out_of_lists_and_then_of_totals() {
    let fixture = Fixture::new(600).await;
    for part in rows(1..7).chunks(2) {
        fixture.add_chunk("a", 9001, part);
    }
    fixture.database.execute_batch("UPDATE measurement_chunk SET data = zeroblob(50) WHERE first_id = 3").unwrap();
    assert_eq!(fixture.page(&ObjectFilter::default(), 1, 9).0, [6, 5, 2, 1]);
    assert_eq!(fixture.page(&ObjectFilter::default(), 2, 2), (vec![2, 1], false, 4));
}

#[tokio::test]
async fn page_size_in_bytes_is_limited() {
    let fixture = Fixture::new(600).await;
    let all = rows(1..9);
    fixture.add_chunk("a", 1, &all[..4]);
    fixture.add_rows("a", 1, &all[4..]);
    let bytes: usize = all.iter().map(|row| row.body.len()).sum();
    let read = |max| fixture.read(|snapshot| Ok(list(snapshot, &Selection::of_source(1), PageRequest::first(9), max)));
    assert_eq!(read(bytes).unwrap().objects.len(), 8);
    assert!(matches!(read(bytes - 1), Err(ListError::TooLarge { .. })));
}

#[tokio::test]
async fn sealed_reads_have_the_time_limit() {
    let fixture = Fixture::new(0).await;
    fixture.add_chunk("a", 1, &rows(1..3));
    let count = fixture.store.long_reads.read(|snapshot| counting::count(snapshot, &Selection::of_source(1))).await;
    assert!(matches!(count, Err(StoreError::Interrupted)), "{count:?}");
}

#[tokio::test]
async fn abandoned_read_stops() {
    let fixture = Fixture::new(600).await;
    let (started, has_started) = oneshot::channel();
    let (resume, is_resumed) = oneshot::channel();
    let (report, outcome) = oneshot::channel();
    let read = fixture.store.long_reads.read(move |snapshot| {
        started.send(snapshot.check_time()).unwrap();
        is_resumed.blocking_recv().unwrap();
        report.send(snapshot.check_time()).unwrap();
        Ok(())
    });
    tokio::select! {
        result = read => panic!("{result:?}"),
        first_check = has_started => first_check.unwrap().unwrap(),
    }
    resume.send(()).unwrap();
    assert!(matches!(outcome.await, Ok(Err(StoreError::Interrupted))));
}

#[tokio::test]
async fn snapshot_does_not_see_later_commits() {
    let fixture = Fixture::new(600).await;
    let count = |snapshot: &Snapshot| counting::count(snapshot, &Selection::of_source(1));
    let during = fixture.read(|snapshot| {
        count(snapshot)?;
        fixture.add_chunk("a", 1, &rows(1..3));
        count(snapshot)
    });
    assert_eq!((during, fixture.read(count)), (0, 2));
}

/// No statement sorts or scans a number of rows that grows with the history.
#[tokio::test]
async fn reads_use_the_right_index() {
    let fixture = Fixture::new(600).await;
    let expect = |sql: &str, access: &str, sorts: usize| {
        let mut statement = fixture.database.prepare(&format!("EXPLAIN QUERY PLAN {sql}")).unwrap();
        let steps: Vec<String> = statement.raw_query().mapped(|row| row.get(3)).map(Result::unwrap).collect();
        let plan = steps.join("; ");
        assert!(plan.contains(access), "{access}: {plan}");
        assert_eq!(plan.matches("TEMP B-TREE").count(), sorts, "{plan}");
        assert!(!plan.contains("SCAN measurement_chunk") && !plan.contains("SCAN measurement;"), "{plan}");
    };
    for (newest_first, tenant_access) in
        [(false, "by_start (tenant=? AND (first_time"), (true, "by_end (tenant=? AND (last_time")]
    {
        let device = Selection { newest_first, ..Selection::of_source(1) };
        let tenant = Selection { source: None, ..device.clone() };
        // Only the bounded stages of the row indexes are sorted.
        expect(&scan_sql(&device, Columns::All), "by_source USING PRIMARY KEY (source=? AND time>? AND time<?)", 2);
        expect(&scan_sql(&tenant, Columns::All), "by_tenant USING PRIMARY KEY (tenant=? AND time>? AND time<?)", 1);
        expect(&following_sql(&device), "by_source (source=? AND (last_time", 0);
        expect(&following_sql(&tenant), tenant_access, 0);
        expect(&spanning_sql(&device), "by_source (source=? AND (last_time", 0);
        expect(&spanning_sql(&tenant), "by_time (tenant=? AND time_span=? AND first_time>? AND first_time<?)", 0);
    }
    expect(&lookup::chunks_by_id_sql(), "by_id (id_span=? AND min_id>? AND min_id<?)", 0);
}
