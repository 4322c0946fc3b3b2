//! Tests of ordering, restarts and retention against a real database.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use bytes::Bytes;
use proptest::prelude::*;
use prost::Message as _;
use tempfile::TempDir;
use tidegate_base::config;
use tidegate_engine::writer::WriterFixture;
use tidegate_store::{Statement, Store, Value};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::log::ReadPosition;
use crate::log::envelope::{DataEnvelope, KeyEnvelope, KeyHeader, PublisherIdentity};

const HOUR_MS: i64 = 3_600_000;

/// Records the forwarded publications in order.
#[derive(Default)]
struct RecordingSink(Mutex<Vec<StreamPublication>>);

impl PublicationSink for RecordingSink {
    fn forward(&self, publication: StreamPublication) {
        self.0.lock().push(publication);
    }

    fn forward_superseded(&self, _: &StreamPublication) {
        unreachable!("these logs import nothing");
    }

    fn over_limit(&self, _: &[(&str, Option<usize>)]) -> Vec<usize> {
        Vec::new()
    }
}

impl RecordingSink {
    fn keys(&self) -> Vec<String> {
        self.0.lock().iter().map(|publication| publication.key.to_string()).collect()
    }
}

/// The log of one stream with its database.
struct TestLog {
    logs: SqliteLogs,
    log: SqliteLog,
    sink: Arc<RecordingSink>,
    latest: Vec<StreamPublication>,
    writer_task: tokio::task::JoinHandle<Result<(), StoreError>>,
    clock: Clock,
}

impl TestLog {
    async fn start(dir: &Path, retention: &'static str) -> Self {
        Self::start_with(dir, retention, &config::StoreConfig::default()).await
    }

    async fn start_with(dir: &Path, retention: &'static str, config: &config::StoreConfig) -> Self {
        let Store { writer, readers, .. } = Store::open(dir, config).await.unwrap();
        let clock = Clock::manual(10 * HOUR_MS);
        let WriterFixture { writer, task: writer_task, .. } =
            WriterFixture::start(writer, &readers, &clock).await.unwrap();
        let sql = "INSERT OR IGNORE INTO stream(id, name, created, body) VALUES (1, 's', 0, ?)";
        writer.commit_rows(vec![Statement { sql, values: vec![Value::Text(retention.into())] }]).await.unwrap();
        let stop = CancellationToken::new();
        // The tests run maintenance explicitly.
        stop.cancel();
        let logs = SqliteLogs::open(readers, writer, clock.clone(), 1 << 20, None, stop).await.unwrap();
        let sink = Arc::<RecordingSink>::default();
        let log = logs.open_stream(1, true, sink.clone()).await.unwrap();
        let loaded = std::mem::take(&mut *sink.0.lock());
        let latest: BTreeMap<_, _> =
            loaded.into_iter().map(|publication| (publication.key.clone(), publication)).collect();
        let latest = latest.into_values().filter(|publication| publication.payload.is_some()).collect();
        Self { logs, log, sink, latest, writer_task, clock }
    }

    async fn stop(self) {
        self.logs.0.writer.stop().await;
        self.logs.0.store.close().await;
        self.writer_task.await.unwrap().unwrap();
    }

    async fn append(&self, origin: &str, partition: u32, record: Envelopes) -> AppendReceipt {
        self.log.append(&origin.into(), partition, RecordEntry::decode(origin, record)).await
    }

    async fn read_all(&self, after: LogMark, max: usize) -> Vec<LogRecord> {
        self.log
            .search(SearchQuery { from: &ReadPosition::Mark(after), origin: None, filter: None }, max)
            .await
            .unwrap()
            .records
    }

    /// Returns the key and payload of every record, in arrival order.
    async fn keys_and_payloads(&self) -> Vec<(String, Option<Bytes>)> {
        let records = self.read_all(LogMark(0), 10_000).await;
        assert!(records.is_sorted_by(|a, b| a.mark < b.mark));
        records.iter().map(|record| key_and_payload(&record.publication().unwrap())).collect()
    }
}

fn key_and_payload(publication: &StreamPublication) -> (String, Option<Bytes>) {
    (publication.key.to_string(), publication.payload.clone())
}

fn record(key: &str, payload: Option<&[u8]>, retained: bool, qos: i32) -> Envelopes {
    let identifier = PublisherIdentity { tenant: "plant1".into(), ..PublisherIdentity::default() };
    let header = KeyHeader { identifier: Some(identifier), retained, qos };
    let key = KeyEnvelope { header: Some(header), key: key.into() };
    let payload = payload.map(Bytes::copy_from_slice);
    let data = DataEnvelope { payload, tracing: std::collections::BTreeMap::new() };
    Envelopes { key: key.encode_to_vec().into(), data: data.encode_to_vec().into() }
}

const UNLIMITED_RETENTION: &str = r#"{"retention":{"seconds":1000000000,"bytes":1000000000}}"#;

#[tokio::test]
async fn cancelled_checkpoint_loses_no_latest_value() {
    const MORE_THAN_A_COMMIT: usize = 600;
    let dir = TempDir::new().unwrap();
    let fixture = TestLog::start(dir.path(), UNLIMITED_RETENTION).await;
    for number in 0..MORE_THAN_A_COMMIT {
        drop(fixture.append("dsh", 0, record(&number.to_string(), Some(b"x"), true, 1)).await);
    }
    fixture.logs.flush().await;
    drop(fixture.logs.0.checkpoint().now_or_never());
    fixture.append("dsh", 0, record("later", Some(b"x"), true, 1)).await.await.unwrap();
    fixture.logs.0.checkpoint().await.unwrap();
    fixture.stop().await;
    let fixture = TestLog::start(dir.path(), UNLIMITED_RETENTION).await;
    assert_eq!(fixture.latest.len(), MORE_THAN_A_COMMIT + 1);
    fixture.stop().await;
}

#[tokio::test]
async fn offsets_are_sequential_across_restarts() {
    let dir = TempDir::new().unwrap();
    let fixture = TestLog::start(dir.path(), UNLIMITED_RETENTION).await;
    let mut receipts = Vec::new();
    for number in 0..10_u32 {
        let record = record(&number.to_string(), Some(b"x"), false, 1);
        receipts.push((number, fixture.append("dsh", number % 2, record).await));
    }
    for (number, receipt) in receipts {
        let location = receipt.await.unwrap();
        assert_eq!((location.partition, location.offset), (number % 2, u64::from(number / 2)));
    }
    let in_order: Vec<_> = (0..10).map(|number| number.to_string()).collect();
    assert_eq!(fixture.sink.keys(), in_order);
    fixture.stop().await;
    let fixture = TestLog::start(dir.path(), UNLIMITED_RETENTION).await;
    assert_eq!(fixture.keys_and_payloads().await.into_iter().map(|(key, _)| key).collect::<Vec<_>>(), in_order);
    let location = fixture.append("dsh", 0, record("a", None, false, 1)).await.await.unwrap();
    assert_eq!(location.offset, 5);
    let from = RecordLocation { offset: 3, ..location };
    let records = fixture.log.read(&from, 2).await.unwrap();
    assert_eq!(records.iter().map(|record| record.location.offset).collect::<Vec<_>>(), [3, 4]);
    assert_eq!(fixture.log.read(&RecordLocation { offset: 6, ..from.clone() }, 2).await.unwrap(), []);
    assert_eq!(fixture.log.read(&RecordLocation { partition: 7, ..from }, 2).await.unwrap(), []);
    fixture.stop().await;
}

#[tokio::test]
async fn search_after_a_mark_merges_all_partitions() {
    let dir = TempDir::new().unwrap();
    let fixture = TestLog::start(dir.path(), UNLIMITED_RETENTION).await;
    let mut last = None;
    for number in 0..200_u32 {
        let origin = if number % 50 == 7 { "plant1" } else { "dsh" };
        last = Some(fixture.append(origin, number % 3, record(&number.to_string(), Some(b"x"), false, 1)).await);
    }
    last.unwrap().await.unwrap();
    let records = fixture.read_all(LogMark(0), 1000).await;
    assert_eq!(records.len(), 200);
    for (index, record) in records.iter().enumerate() {
        assert_eq!(
            fixture.read_all(record.mark, 5).await,
            records[index + 1..].iter().take(5).cloned().collect::<Vec<_>>()
        );
    }
    assert_eq!(*fixture.log.watch_newest().borrow(), records[199].mark);
    fixture.stop().await;
}

#[tokio::test]
async fn best_effort_is_forwarded_early_but_in_order() {
    let dir = TempDir::new().unwrap();
    let fixture = TestLog::start(dir.path(), UNLIMITED_RETENTION).await;
    // A best-effort record is forwarded before its commit.
    let first = fixture.append("dsh", 0, record("early", Some(b"x"), false, 0)).await;
    assert_eq!(fixture.sink.keys(), ["early"]);
    let reliable = fixture.append("dsh", 0, record("reliable", Some(b"x"), false, 1)).await;
    let late = fixture.append("dsh", 0, record("late", Some(b"x"), false, 0)).await;
    let other = fixture.append("dsh", 1, record("elsewhere", Some(b"x"), false, 0)).await;
    for receipt in [first, reliable, late, other] {
        receipt.await.unwrap();
    }
    let keys = fixture.sink.keys();
    let index_of = |key: &str| keys.iter().position(|other| other == key).unwrap();
    assert!(index_of("reliable") < index_of("late"), "{keys:?}");
    assert_eq!(keys.len(), 4, "each record is forwarded once: {keys:?}");
    fixture.stop().await;
}

#[tokio::test]
async fn raised_retention_applies_to_the_next_delete() {
    let dir = TempDir::new().unwrap();
    let fixture = TestLog::start(dir.path(), r#"{"retention":{"seconds":1,"bytes":1000000000}}"#).await;
    for _ in 0..1500 {
        drop(fixture.append("dsh", 0, record("k", Some(b"x"), false, 1)).await);
    }
    fixture.logs.flush().await;
    let sql = "CREATE TRIGGER meanwhile AFTER DELETE ON stream_record
               BEGIN UPDATE stream SET body = json_set(body, '$.retention.seconds', 7200); END";
    fixture.logs.0.writer.commit_rows(vec![Statement { sql, values: Vec::new() }]).await.unwrap();
    fixture.clock.advance(HOUR_MS);
    fixture.logs.0.run_maintenance().await.unwrap();
    assert_eq!(fixture.keys_and_payloads().await.len(), 500);
    fixture.stop().await;
}

#[tokio::test]
async fn append_condition_sees_all_earlier_records() {
    let dir = TempDir::new().unwrap();
    let fixture = TestLog::start(dir.path(), UNLIMITED_RETENTION).await;
    let append_if_there_are = async |count| {
        let deletion = RecordEntry::decode("dsh", record("k", None, false, 1));
        fixture.log.append_if(&"dsh".into(), 0, deletion, &|| fixture.sink.keys().len() == count).await
    };
    drop(fixture.append("plant1", 0, record("k", Some(b"new"), true, 1)).await);
    assert!(append_if_there_are(0).await.is_none());
    append_if_there_are(1).await.unwrap().await.unwrap();
    assert_eq!(fixture.keys_and_payloads().await, [("k".to_owned(), Some("new".into())), ("k".to_owned(), None)]);
    fixture.stop().await;
}

#[tokio::test]
async fn deleted_stream_rejects_records_and_leaves_no_rows() {
    let dir = TempDir::new().unwrap();
    let fixture = TestLog::start(dir.path(), UNLIMITED_RETENTION).await;
    for number in 0..2500 {
        drop(fixture.append("dsh", 0, record(&format!("k{number}"), Some(b"x"), true, 1)).await);
    }
    fixture.logs.0.checkpoint().await.unwrap();
    fixture.log.close().await;
    assert_eq!(fixture.append("dsh", 0, record("a", Some(b"x"), true, 1)).await.await, Err(RecordAppendError::Deleted));
    let sql = "UPDATE stream SET name = NULL WHERE id = 1";
    fixture.logs.0.writer.commit_rows(vec![Statement { sql, values: Vec::new() }]).await.unwrap();
    fixture.logs.0.run_maintenance().await.unwrap();
    fixture.logs.0.checkpoint().await.unwrap();
    for sql in [
        "SELECT count(*) FROM stream_record",
        "SELECT count(*) FROM stream_latest",
        "SELECT count(*) FROM stream_partition",
        "SELECT count(*) FROM stream",
    ] {
        let remaining: i64 = sqlx::query_scalar(sql).fetch_one(&fixture.logs.0.store).await.unwrap();
        assert_eq!(remaining, 0, "{sql}");
    }
    fixture.stop().await;
}

#[tokio::test]
async fn retention_keeps_offsets_and_latest_values() {
    let dir = TempDir::new().unwrap();
    let fixture = TestLog::start(dir.path(), r#"{"retention":{"seconds":3600,"bytes":100000}}"#).await;
    for number in 0..100 {
        fixture.append("dsh", 0, record(&format!("old/{number}"), Some(b"x"), number == 5, 1)).await.await.unwrap();
    }
    fixture.clock.advance(HOUR_MS + HOUR_MS / 32);
    fixture.append("dsh", 0, record("new", Some(b"x"), false, 1)).await.await.unwrap();
    fixture.logs.0.run_maintenance().await.unwrap();
    assert_eq!(fixture.keys_and_payloads().await.len(), 101, "expired records are kept until the slack has passed");
    fixture.clock.advance(HOUR_MS / 32 + 1);
    fixture.logs.0.run_maintenance().await.unwrap();
    assert_eq!(fixture.keys_and_payloads().await, [("new".to_owned(), Some("x".into()))]);
    // Records over the size limit are deleted, oldest first.
    for number in 0..300 {
        let partition = number % 3;
        fixture.append("dsh", partition, record(&number.to_string(), Some(&[0; 1000]), false, 1)).await.await.unwrap();
    }
    fixture.logs.0.run_maintenance().await.unwrap();
    let remaining = fixture.keys_and_payloads().await;
    assert!((80..100).contains(&remaining.len()), "{}", remaining.len());
    assert_eq!(remaining.last().unwrap().0, "299");
    assert!(remaining.iter().all(|(key, _)| key.parse::<u32>().unwrap() > 140), "{remaining:?}");
    fixture.clock.advance(3 * HOUR_MS);
    fixture.logs.0.run_maintenance().await.unwrap();
    assert_eq!(fixture.keys_and_payloads().await, []);
    let bytes: i64 =
        sqlx::query_scalar("SELECT sum(bytes) FROM stream_partition").fetch_one(&fixture.logs.0.store).await.unwrap();
    assert_eq!(bytes, 0);
    fixture.stop().await;

    let fixture = TestLog::start(dir.path(), UNLIMITED_RETENTION).await;
    assert_eq!(
        fixture.latest.iter().map(key_and_payload).collect::<Vec<_>>(),
        [("old/5".to_owned(), Some("x".into()))]
    );
    let location = fixture.append("dsh", 0, record("a", Some(b"x"), false, 1)).await.await.unwrap();
    assert_eq!(location.offset, 201, "offsets are never reused");
    assert_eq!(fixture.keys_and_payloads().await.len(), 1);
    fixture.stop().await;
}

#[tokio::test]
async fn retention_frees_space_in_a_full_store() {
    let dir = TempDir::new().unwrap();
    let config = config::StoreConfig { max_bytes: 3 << 20, ..config::StoreConfig::default() };
    let fixture =
        TestLog::start_with(dir.path(), r#"{"retention":{"seconds":3600,"bytes":1000000000}}"#, &config).await;
    let mut number = 0;
    let write = async |number: u32| {
        let retained = number.is_multiple_of(50);
        fixture.append("dsh", 0, record(&number.to_string(), Some(&[0; 5000]), retained, 1)).await.await
    };
    while write(number).await.is_ok() {
        number += 1;
    }
    assert!(number > 100, "{number}");
    assert_eq!(write(number).await, Err(tidegate_engine::writer::WriteError::StoreFull.into()));
    fixture.clock.advance(2 * HOUR_MS);
    fixture.logs.0.run_maintenance().await.unwrap();
    assert_eq!(fixture.keys_and_payloads().await, []);
    write(number).await.unwrap();
    fixture.stop().await;
}

/// One step of a random history: a publication (retained or not, empty, or a deletion), a checkpoint or a restart.
#[derive(Clone, Debug)]
enum TestStep {
    Publish { origin: bool, topic: u8, payload: Option<Vec<u8>>, retained: bool },
    Checkpoint,
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<TestStep>> {
    let payload = proptest::option::weighted(0.8, proptest::collection::vec(any::<u8>(), 0..3));
    let publish = (any::<bool>(), 0..4_u8, payload, proptest::bool::weighted(0.7))
        .prop_map(|(origin, topic, payload, retained)| TestStep::Publish { origin, topic, payload, retained });
    proptest::collection::vec(
        prop_oneof![10 => publish, 1 => Just(TestStep::Checkpoint), 1 => Just(TestStep::Restart)],
        1..30,
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn latest_values_survive_checkpoints_and_restarts(steps in steps()) {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        runtime.block_on(async {
            let dir = TempDir::new().unwrap();
            let mut fixture = TestLog::start(dir.path(), UNLIMITED_RETENTION).await;
            let mut expected = std::collections::BTreeMap::new();
            for step in steps {
                match step {
                    TestStep::Publish { origin, topic, payload, retained } => {
                        let topic = topic.to_string();
                        let record = record(&topic, payload.as_deref(), retained, 0);
                        fixture.append(if origin { "dsh" } else { "plant1" }, 0, record).await.await.unwrap();
                        match payload {
                            None => drop(expected.remove(&topic)),
                            Some(payload) if retained => drop(expected.insert(topic, Some(Bytes::from(payload)))),
                            Some(_) => {}
                        }
                    }
                    TestStep::Checkpoint => fixture.logs.0.checkpoint().await.unwrap(),
                    TestStep::Restart => {
                        fixture.stop().await;
                        fixture = TestLog::start(dir.path(), UNLIMITED_RETENTION).await;
                        assert_eq!(
                            fixture.latest.iter().map(key_and_payload).collect::<std::collections::BTreeMap<_, _>>(),
                            expected
                        );
                    }
                }
            }
            fixture.stop().await;
            let fixture = TestLog::start(dir.path(), UNLIMITED_RETENTION).await;
            assert_eq!(
                fixture.latest.iter().map(key_and_payload).collect::<std::collections::BTreeMap<_, _>>(),
                expected
            );
            fixture.stop().await;
        });
    }
}
