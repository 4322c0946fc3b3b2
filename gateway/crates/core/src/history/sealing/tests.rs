//! Seals real stores, and compares what they hold afterwards with what was written.

#![allow(clippy::unwrap_used, reason = "tests")]

use futures_util::{FutureExt as _, StreamExt as _};
use jiff::tz::TimeZone;
use rusqlite::Connection;
use tidegate_base::clock::Clock;
use tidegate_base::config::StoreConfig;
use tidegate_base::time::timestamps::DAY_MS;
use tidegate_engine::writer::{Change, WriteError, WriterFixture};
use tidegate_store::chunk::{Chunk, MAX_ROW_BYTES, Position, Summary};
use tidegate_store::{FILE_NAME, ObjectRow, Statement, Store};

use super::backfill::{self, PastMeasurement};
use super::boundaries::Boundaries;
use super::compaction::{CompactionProgress, Compactions};
use super::job::SealingJob;
use super::pacing::{SpaceGauge, SpacePressure};
use super::pass::{Cutoff, Pass, PassRecords};
use crate::history::lock::History;
use crate::history::removal::RemovalScope;

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const NOW_MS: i64 = 2000 * DAY_MS + 12 * HOUR_MS;
const ROWS: &str = "SELECT count(*) FROM measurement";
const CHUNK_LENGTHS: &str = "SELECT count FROM measurement_chunk ORDER BY source, last_time, last_id";

struct Fixture {
    history: History,
    space: SpaceGauge,
    database: Connection,
    records: PassRecords,
    /// The id, time and body of each measurement that the store should have.
    expected: Vec<(u64, i64, Vec<u8>)>,
    _dir: tempfile::TempDir,
}

/// What a pass did.
struct Outcome {
    commits: usize,
    unsealable: u64,
}

impl Fixture {
    async fn new() -> Self {
        Self::with_config(StoreConfig::default()).await
    }

    async fn with_config(config: StoreConfig) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let Store { writer, readers, long_reads, .. } = Store::open(dir.path(), &config).await.unwrap();
        let clock = Clock::manual(NOW_MS);
        let WriterFixture { writer, .. } = WriterFixture::start(writer, &readers, &clock).await.unwrap();
        Self {
            history: History::new(long_reads, writer),
            space: SpaceGauge { readers, config },
            database: Connection::open(dir.path().join(FILE_NAME)).unwrap(),
            records: PassRecords::new(),
            expected: Vec::new(),
            _dir: dir,
        }
    }

    /// Stores rows of source, time and body.
    async fn write(&mut self, rows: Vec<(u64, i64, String)>) -> Result<(), WriteError> {
        let mut measurements = Vec::new();
        for (id, (source, time_ms, body)) in (self.expected.len() as u64 + 1..).zip(rows) {
            let body = body.into();
            measurements.push(ObjectRow {
                id,
                tenant: "edge".into(),
                source,
                kind: "t".into(),
                time_ms,
                created_ms: 0,
                body,
                series: 0,
                typed: None,
                current_ms: None,
            });
        }
        self.history.writer.commit(Change { measurements: measurements.clone(), ..Change::default() }).await?;
        self.expected.extend(measurements.iter().map(|row| (row.id, row.time_ms, row.body.to_vec())));
        Ok(())
    }

    async fn add(&mut self, source: u64, first_ms: i64, interval_ms: i64, count: i64) {
        self.write((0..count).map(|index| (source, first_ms + index * interval_ms, body(index))).collect())
            .await
            .unwrap();
    }

    async fn execute(&self, sql: &'static str) {
        self.history.writer.commit_rows(vec![Statement { sql, values: Vec::new() }]).await.unwrap();
    }

    async fn seal(&mut self) -> Outcome {
        let mut commits = 0;
        let mut on_sealed = |_| commits += 1;
        let mut pass = Pass::new(&self.history, &self.space, None, &mut on_sealed);
        pass.run(Cutoff::Before(NOW_MS), &mut self.records).await.unwrap();
        Outcome { unsealable: pass.unsealable, commits }
    }

    async fn remove(&self, scope: RemovalScope) -> u64 {
        let lock = self.history.lock().await;
        let chunk_id = self.numbers("SELECT id FROM measurement_chunk")[0];
        let removal = lock.remove_from_chunk(chunk_id, scope).await.unwrap();
        lock.commit(Change::deleting_rows(removal.statements)).await.unwrap();
        removal.count
    }

    fn job(&self) -> SealingJob {
        SealingJob::new(self.history.clone(), self.space.readers.clone(), &self.space.config, Clock::manual(NOW_MS))
    }

    fn numbers(&self, sql: &str) -> Vec<i64> {
        self.database.prepare(sql).unwrap().query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
    }

    /// Asserts that each measurement is stored once, and that no chunks overlap.
    fn verify(&self) {
        let mut rows = self.database.prepare("SELECT id, time, body FROM measurement").unwrap();
        let rows = rows.query_map([], |row| Ok((u64::from(row.get::<_, u32>(0)?), row.get(1)?, row.get(2)?))).unwrap();
        let mut stored: Vec<(u64, i64, Vec<u8>)> = rows.map(Result::unwrap).collect();
        assert_eq!(self.numbers("SELECT id FROM measurement_place").len(), stored.len());
        assert_eq!(self.numbers("SELECT count(*) FROM measurement_sweep"), [0]);
        let mut chunks = self
            .database
            .prepare("SELECT source, data FROM measurement_chunk ORDER BY source, last_time, last_id")
            .unwrap();
        let mut previous = (0, Position::MIN);
        for chunk in chunks.query_map([], |row| <(u32, Vec<u8>)>::try_from(row)).unwrap() {
            let (source, data) = chunk.unwrap();
            for row in Chunk::open(source.into(), data).unwrap().rows().unwrap() {
                assert!(previous < (source, row.position), "chunks overlap at {previous:?}");
                previous = (source, row.position);
                stored.push((row.position.id, row.position.time_ms, row.body));
            }
        }
        stored.sort();
        assert!(stored == self.expected, "{} stored, {} written", stored.len(), self.expected.len());
    }
}

fn body(number: i64) -> String {
    format!(r#""t":{{"t":{{"value":{number}}}}}"#)
}

#[tokio::test]
async fn chunks_end_at_the_sites_midnight_unless_the_device_is_slow() {
    let mut fixture = Fixture::new().await;
    fixture
        .execute(r#"INSERT INTO rule_site(id, tenant, settings) VALUES (1, 'edge', '{"timeZone":"Asia/Tokyo"}')"#)
        .await;
    fixture.add(1, 0, MINUTE_MS, 2880).await;
    fixture.add(2, 0, DAY_MS, 60).await;
    fixture.add(3, -9 * HOUR_MS, 20_000, 4400).await;
    fixture.seal().await;
    assert_eq!(fixture.numbers(CHUNK_LENGTHS), [900, 1440, 540, 31, 28, 1, 4096, 224, 80]);
    fixture.execute("DELETE FROM rule_site").await;
    fixture.add(1, 2 * DAY_MS - 1, 1, 2).await;
    fixture.seal().await;
    assert_eq!(fixture.numbers(CHUNK_LENGTHS)[..4], [900, 1440, 541, 1], "UTC applies from now on");
    fixture.verify();
}

#[test]
fn every_time_has_a_day() {
    let boundaries = Boundaries(TimeZone::UTC);
    for time_ms in [i64::MIN, -1, 0, 253_402_300_799_999, i64::MAX - 1] {
        assert!((boundaries.day_start(time_ms)..boundaries.day_end(time_ms)).contains(&time_ms), "{time_ms}");
        assert!(boundaries.chunk_end(time_ms, time_ms, 1) > time_ms, "{time_ms}");
    }
}

#[tokio::test]
async fn late_rows_join_existing_chunks() {
    let mut fixture = Fixture::new().await;
    fixture.add(1, 0, 10, 4096).await;
    for (time_ms, day) in [(5, 10), (15, 12), (25, 8), (35, 9)] {
        fixture.seal().await;
        fixture.add(1, time_ms, 0, 1).await;
        fixture.add(2, day * DAY_MS, HOUR_MS, 2).await;
    }
    fixture.seal().await;
    assert_eq!(fixture.numbers(CHUNK_LENGTHS), [2052, 2048, 8]);
    fixture.verify();
}

#[tokio::test]
async fn any_order_of_arrival_gives_disjoint_chunks() {
    let mut fixture = Fixture::new().await;
    for round in 0..40 {
        let interval_ms = [0, MINUTE_MS, 7 * HOUR_MS, 3 * DAY_MS][round as usize % 4];
        fixture.add(1, round * 7919 % 2000 * HOUR_MS, interval_ms, 1 + round * 31 % 70).await;
        if round % 3 == 0 {
            fixture.seal().await;
            fixture.verify();
            assert_eq!(fixture.numbers(ROWS), [0]);
        }
    }
}

#[tokio::test]
async fn more_rows_at_one_time_than_fit_in_a_step_are_sealed() {
    let mut fixture = Fixture::new().await;
    fixture.add(1, 0, 0, 17_000).await;
    assert_eq!(fixture.seal().await.commits, 2);
    assert_eq!(fixture.numbers(CHUNK_LENGTHS), [4096, 4096, 4096, 4096, 616]);
    fixture.verify();
}

#[tokio::test]
async fn sparse_years_and_many_slow_devices_take_few_commits() {
    let mut fixture = Fixture::new().await;
    fixture.add(1, 0, DAY_MS, 1500).await;
    fixture.write((2..600).map(|source| (source, 0, body(1))).collect()).await.unwrap();
    assert_eq!(fixture.seal().await.commits, 2);
    assert_eq!(fixture.numbers(ROWS), [0]);
    fixture.verify();
}

#[tokio::test]
async fn most_pages_of_sealed_rows_are_freed_without_being_written() {
    let mut fixture = Fixture::new().await;
    let text = format!(r#""text":"{}""#, "x".repeat(300));
    fixture
        .write((0..2400).map(|time_ms: i64| (1 + time_ms.cast_unsigned() % 4, time_ms, text.clone())).collect())
        .await
        .unwrap();
    let table_pages = fixture.numbers("SELECT count(*) FROM dbstat WHERE name = 'measurement'")[0];
    fixture.numbers("PRAGMA wal_checkpoint(TRUNCATE)");
    fixture.seal().await;
    let written_pages: i64 = fixture.database.query_row("PRAGMA wal_checkpoint(NOOP)", [], |row| row.get(1)).unwrap();
    assert!((1..table_pages / 3).contains(&written_pages), "{written_pages} pages written to free {table_pages}");
    assert_eq!(fixture.numbers(ROWS), [0]);
    fixture.verify();
}

#[tokio::test]
async fn a_background_job_waits_for_only_one_of_many_requests() {
    let fixture = Fixture::new().await;
    let first = fixture.history.lock_for_request().await;
    let mut second = Box::pin(fixture.history.lock_for_request());
    let mut job = Box::pin(fixture.history.lock());
    assert!(second.as_mut().now_or_never().is_none());
    assert!(job.as_mut().now_or_never().is_none());
    drop(first);
    assert!(second.as_mut().now_or_never().is_none());
    assert!(job.now_or_never().is_some());
    assert!(second.now_or_never().is_some());
}

#[tokio::test]
async fn unsealable_rows_stay_and_are_tried_once() {
    let mut fixture = Fixture::new().await;
    fixture.add(1, 0, 10, 3).await;
    let huge = format!(r#""text":"{}""#, "x".repeat(MAX_ROW_BYTES));
    fixture.write(vec![(1, 5, huge), (1, 15, "not JSON".into())]).await.unwrap();
    assert_eq!(fixture.seal().await.unsealable, 2);
    assert_eq!(fixture.seal().await.unsealable, 0);
    fixture.add(1, 1, 10, 3).await;
    assert_eq!(fixture.seal().await.unsealable, 0);
    assert_eq!(fixture.numbers("SELECT id FROM measurement"), [4, 5]);
    fixture.verify();
}

#[tokio::test]
async fn damaged_chunks_and_deleted_devices_are_left_alone() {
    let mut fixture = Fixture::new().await;
    fixture.add(1, 0, 10, 3).await;
    fixture.seal().await;
    fixture.execute("UPDATE measurement_chunk SET data = zeroblob(20)").await;
    fixture.add(1, 15, 10, 2).await;
    fixture.add(2, 0, 0, 1).await;
    fixture.execute("INSERT INTO gone VALUES (2, 0)").await;
    assert_eq!(fixture.seal().await.unsealable, 1);
    assert_eq!(fixture.numbers(CHUNK_LENGTHS), [3, 1]);
    assert_eq!(fixture.numbers("SELECT id FROM measurement"), [4, 6]);
    fixture.execute("DELETE FROM measurement_chunk WHERE count = 1").await;
    assert_eq!(fixture.remove(RemovalScope::Times(0..20)).await, 0);
    assert_eq!(fixture.remove(RemovalScope::Times(0..21)).await, 3);
}

#[tokio::test]
async fn a_background_pass_completes_the_summaries_of_earlier_releases_once() {
    const SOURCE: u32 = 7;
    /// More than fit in one step.
    const CHUNKS: i64 = 40;
    const DAMAGED: i64 = 3;
    let (summary, data) = include_str!("../../../../store/src/chunk/tests/version_1.hex").split_once("\n\n").unwrap();
    let [summary, data]: [Vec<u8>; 2] =
        [summary, data].map(|hex| hex.split_whitespace().map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect());
    let fixture = Fixture::new().await;
    let insert = "INSERT INTO measurement_chunk VALUES (?1, 'edge', ?2, ?1, 0, ?1, 0, 0, 0, 1, 1, 120, ?3, ?4)";
    for id in 1..=CHUNKS {
        let data = if id == DAMAGED { &data[1..] } else { &data[..] };
        fixture.database.execute(insert, (id, SOURCE, &summary, data)).unwrap();
    }
    fixture.job().background_pass(SpacePressure::None).await.unwrap();
    for id in (1..=CHUNKS).filter(|id| *id != DAMAGED) {
        let select = "SELECT summary, data FROM measurement_chunk WHERE id = ?";
        let stored: (Vec<u8>, Vec<u8>) = fixture.database.query_row(select, [id], |row| row.try_into()).unwrap();
        let energy = &Summary::decode(SOURCE.into(), &stored.0).unwrap().series[0];
        assert!(energy.statistics.course.is_some_and(|course| course.area.total() > 0.0), "chunk {id}");
        assert_eq!((energy.has_one_unit, energy.statistics.sum()), (Some(true), 1_285_000.0));
        assert!(stored.1 == data);
    }
    fixture.database.execute(insert, (CHUNKS + 1, SOURCE, &summary, &data)).unwrap();
    fixture.job().background_pass(SpacePressure::None).await.unwrap();
    let unchanged = format!("SELECT id FROM measurement_chunk WHERE length(summary) = {} ORDER BY id", summary.len());
    assert_eq!(fixture.numbers(&unchanged), [DAMAGED, CHUNKS + 1], "the table is not read again");
}

#[tokio::test]
async fn removal_keeps_the_other_measurements() {
    let mut fixture = Fixture::new().await;
    fixture.add(1, 1, 1, 6).await;
    fixture.seal().await;
    assert_eq!(fixture.remove(RemovalScope::Ids(vec![9, 6, 1])).await, 2);
    assert_eq!(fixture.remove(RemovalScope::Times(3..5)).await, 2);
    fixture.expected.retain(|(id, ..)| [2, 5].contains(id));
    fixture.verify();
    assert_eq!(fixture.remove(RemovalScope::Ids(vec![2, 5])).await, 2);
    assert!(fixture.numbers(CHUNK_LENGTHS).is_empty());
}

#[tokio::test]
async fn the_background_job_waits_for_whole_days_unless_the_store_is_full() {
    let mut fixture = Fixture::new().await;
    fixture.add(1, NOW_MS - 2 * DAY_MS, HOUR_MS, 48).await;
    let mut job = fixture.job();
    job.background_pass(SpacePressure::Low).await.unwrap();
    assert_eq!(fixture.numbers(CHUNK_LENGTHS), [12]);
    job.background_pass(SpacePressure::Full).await.unwrap();
    assert_eq!(fixture.numbers(CHUNK_LENGTHS), [24]);
    fixture.verify();
}

#[tokio::test]
async fn a_full_store_is_freed_and_only_a_compaction_releases_the_space_of_a_day() {
    const MAX_BYTES: u64 = 8 << 20;
    let mut fixture = Fixture::with_config(StoreConfig { max_bytes: MAX_BYTES, ..StoreConfig::default() }).await;
    let text = format!(r#""text":"{}""#, "x".repeat(1950));
    let rows_at = |time_ms| (1..=20).map(|source| (source, time_ms, text.clone())).collect();
    let mut time_ms = 0;
    while fixture.write(rows_at(time_ms)).await.is_ok() {
        time_ms += 1;
    }
    assert_eq!(fixture.space.pressure().await.unwrap(), SpacePressure::Full);
    let mut job = fixture.job();
    job.background_pass(SpacePressure::Full).await.unwrap();
    fixture.write(rows_at(time_ms)).await.unwrap();
    let compactions = Compactions::default();
    let reports = tokio::select! {
        reports = compactions.request().collect::<Vec<_>>() => reports,
        never = job.run(compactions.clone()) => match never {},
    };
    let Some(&CompactionProgress::Done { sealed: 20, bytes_before, bytes_after, .. }) = reports.last() else {
        panic!("{reports:?}")
    };
    assert!((MAX_BYTES - (100 << 10)..=MAX_BYTES).contains(&bytes_before), "{bytes_before}");
    assert!(bytes_after < 1 << 20, "{bytes_after}");
    fixture.verify();
}

#[tokio::test]
async fn a_busy_tenant_is_sealed_every_two_hours_into_the_same_chunks() {
    let mut fixture = Fixture::new().await;
    for source in 1..=3 {
        fixture.add(source, NOW_MS - 4 * HOUR_MS, 10_000, 1500).await;
    }
    let clock = Clock::manual(NOW_MS);
    let readers = fixture.space.readers.clone();
    let mut job = SealingJob::new(fixture.history.clone(), readers, &fixture.space.config, clock.clone());
    for (minutes, length) in [(0, 720), (59, 720), (1, 1440), (120, 1440)] {
        clock.advance(minutes * MINUTE_MS);
        job.background_pass(SpacePressure::None).await.unwrap();
        assert_eq!(fixture.numbers(CHUNK_LENGTHS), [length; 3]);
    }
    fixture.verify();
}

#[tokio::test]
async fn backfilled_measurements_join_chunks_and_replace_stored_ones() {
    let mut fixture = Fixture::new().await;
    fixture.add(1, DAY_MS + HOUR_MS, MINUTE_MS, 2000).await;
    fixture.seal().await;
    fixture.add(1, 3 * DAY_MS, MINUTE_MS, 2).await;
    let past = |source, time_ms, replaces| PastMeasurement {
        source,
        time_ms,
        body: body(-1).into(),
        series_hash: 1,
        replaces,
        new_values: 1,
    };
    // They lie before, in, between and after the chunks, some in the same millisecond as a stored one.
    let mut new = Vec::from_iter((0..12_000).map(|index| past(1, index * 30_000, None)));
    new.push(past(2, 0, None));
    fixture.expected.extend((5000..).zip(&new).map(|(id, new)| (id, new.time_ms, new.body.clone())));
    for sealed_or_row in [10, 2000] {
        let (id, time_ms, stored) = &mut fixture.expected[sealed_or_row];
        *stored = body(-1).into();
        new.push(past(1, *time_ms, Some(*id)));
    }
    let lock = fixture.history.lock().await;
    backfill::write(&lock, &"edge".into(), "t", new, 5000, 0).await.unwrap();
    fixture.verify();
    assert_eq!(fixture.numbers(ROWS), [1]);
    assert_eq!(fixture.numbers("SELECT source FROM measurement_series WHERE name = 't'"), [1, 2]);

    fixture.execute("UPDATE measurement_chunk SET data = x'01'").await;
    let refused = backfill::write(&lock, &"edge".into(), "t", vec![past(1, 1, None)], 20_000, 0).await;
    assert!(refused.unwrap_err().message.contains("tidegate recover"));
}
