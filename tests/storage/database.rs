//! The database files: size limits, a full store, unusable files, and `tidegate check`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection, SqliteLockingMode};
use sqlx::{ConnectOptions as _, Connection as _};
use tokio::task::JoinSet;

use crate::harness::{
    ChildProcess, Gateway, GatewayBuilder, eventually, measurement, measurement_subscription, value_of,
};

const MIB: u64 = 1 << 20;
/// Padding that makes a measurement take two pages, and its message two more.
const PADDING_BYTES: usize = 8000;

fn large_measurement(device: &str, value: u64) -> Value {
    let mut large = measurement(device, "t", value);
    large["c8y_Ballast"] = json!("x".repeat(PADDING_BYTES));
    large
}

fn file_length(gateway: &Gateway, file: &str) -> u64 {
    fs::metadata(gateway.data_dir().join(file)).map_or(0, |file| file.len())
}

/// Sends measurements one by one until the gateway rejects one. Returns the accepted values.
pub(crate) async fn fill_store(gateway: &Gateway, device: &str, from: u64) -> Vec<u64> {
    let mut accepted = Vec::new();
    for value in from..from + 10_000 {
        let response = gateway.post_measurement(&large_measurement(device, value)).await;
        match response.status {
            201 => accepted.push(value),
            _ => {
                response.expect_error(507, "the store is full");
                return accepted;
            }
        }
    }
    panic!("the store never filled up");
}

/// Values of the stored measurements.
async fn stored_values(gateway: &Gateway) -> Vec<u64> {
    let list = gateway.get("/measurement/measurements?pageSize=2000").await.expect(200).json();
    let mut values: Vec<_> = list["measurements"].as_array().unwrap().iter().map(value_of).collect();
    values.sort_unstable();
    values
}

// `store.max_bytes`: producers get 507 and their requests have no effect. Consuming, acknowledging, deleting and
// unsubscribing still work, and free space without a restart.
#[tokio::test]
async fn full_store_rejects_producers_but_allows_freeing_space() {
    let mut gateway = Gateway::with_config("[store]\nmax_bytes = 1310720").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut reader = gateway.consumer("Sub1", "reader").await;
    gateway.consumer("Sub1", "lazy").await.close().await;

    let mut accepted = fill_store(&gateway, &device, 0).await;
    assert!(accepted.len() > 10, "{accepted:?}");
    assert_eq!(stored_values(&gateway).await, accepted, "rejected measurements are not stored");
    for expected in &accepted {
        assert_eq!(value_of(&reader.receive().await.json()), *expected);
    }
    assert_eq!(reader.drain().await, [], "rejected measurements are not delivered");
    gateway.wait_for_backlog("Sub1", "reader", 0).await;
    gateway.kill9();
    gateway.start_process().await;
    let mut reader = gateway.reconnect("Sub1", "reader").await;
    assert_eq!(reader.drain().await, [], "a full store still commits acknowledgements");

    // A deletion frees as much space as it deletes.
    let list = gateway.get("/measurement/measurements?pageSize=4").await.expect(200).json();
    for one in list["measurements"].as_array().unwrap() {
        let id = one["id"].as_str().unwrap();
        gateway.delete(&format!("/measurement/measurements/{id}")).await.expect(204);
        accepted.retain(|value| *value != value_of(one));
    }
    accepted.extend(fill_store(&gateway, &device, 1000).await);
    assert!(accepted.last().unwrap() >= &1000, "the deletions freed space");

    // Unsubscribing a consumer, or its acknowledgements, also free space.
    gateway.unsubscribe(&gateway.token("Sub1", "lazy").await).await.expect(200);
    let more = fill_store(&gateway, &device, 2000).await;
    assert!(more.len() > 10, "{more:?}");
    accepted.extend(more);
    assert_eq!(stored_values(&gateway).await, accepted);
    let log = gateway.stderr();
    assert_eq!(
        log.matches("rejects writes until this error is resolved").count(),
        3,
        "logged once each time the store fills up:\n{log}"
    );
}

#[tokio::test]
async fn nearly_full_store_does_not_flood_the_log() {
    let gateway = Gateway::with_config("[store]\nmax_bytes = 1048576").await;
    let device = gateway.device("pump").await;
    for _ in 0..8 {
        fill_store(&gateway, &device, 0).await;
        let list = gateway.get("/measurement/measurements?pageSize=1").await.expect(200).json();
        let id = list["measurements"][0]["id"].as_str().unwrap();
        gateway.delete(&format!("/measurement/measurements/{id}")).await.expect(204);
    }
    let log = gateway.stderr();
    assert_eq!(log.matches("the store rejects writes").count(), 5, "{log}");
    assert_eq!(log.matches("the store accepts writes again").count(), 5, "{log}");
}

// A cursor with many holes needs extra pages, for which a full store keeps a reserve.
#[tokio::test]
async fn full_store_accepts_acknowledgements_in_any_order() {
    let mut gateway = Gateway::with_config("[store]\nmax_bytes = 1048576\n[consumer]\nwindow = 10000").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut reader = gateway.consumer("Sub1", "reader").await;
    let mut sent = 0;
    for count in [100, 10, 1] {
        let bulk = |from| {
            let all: Vec<_> = (from..from + count).map(|value| measurement(&device, "t", value)).collect();
            let post = gateway.post("/measurement/measurements", &json!({"measurements": all}));
            post.header("X-Cumulocity-Processing-Mode", "TRANSIENT")
        };
        while bulk(sent).await.status == 201 {
            sent += count;
        }
    }
    let frames = reader.take(usize::try_from(sent).unwrap()).await;
    let (acknowledged, unacknowledged): (Vec<_>, Vec<_>) =
        frames.into_iter().partition(|frame| value_of(&frame.json()) % 2 == 1);
    reader.ack_all(&acknowledged).await;
    gateway.wait_for_backlog("Sub1", "reader", unacknowledged.len() as u64).await;
    gateway.kill9();
    gateway.start_process().await;
    let mut reader = gateway.reconnect("Sub1", "reader").await;
    for frame in unacknowledged {
        assert_eq!(value_of(&reader.next().await.json()), value_of(&frame.json()));
    }
}

// Freed pages are reused, and returned to the file system when there are many. Here the gateway is idle.
#[tokio::test]
async fn file_shrinks_after_the_backlog_is_drained() {
    let mut drained = DrainedGateway::new().await;
    drained.wait_until_smaller_than(6 * MIB).await;
    // The file is still intact.
    drained.gateway.stop().await;
    let mut database = drained.gateway.database().await;
    let found: String = sqlx::query_scalar("PRAGMA integrity_check").fetch_one(&mut database).await.unwrap();
    assert_eq!(found, "ok");
}

// The file also shrinks on a gateway that is never idle.
#[tokio::test]
async fn file_shrinks_under_load() {
    let drained = DrainedGateway::new().await;
    let done = AtomicBool::new(false);
    tokio::join!(
        async {
            let producer = drained.gateway.producer();
            while !done.load(Ordering::Relaxed) {
                let one = measurement(&drained.device, "t", 0);
                assert_eq!(producer.post(&one, "TRANSIENT").await.unwrap(), 201);
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        },
        async {
            drained.wait_until_smaller_than(8 * MIB).await;
            done.store(true, Ordering::Relaxed);
        }
    );
}

/// A gateway whose large backlog has just been drained, so that its file is larger than necessary.
struct DrainedGateway {
    gateway: Gateway,
    device: String,
}

impl DrainedGateway {
    async fn new() -> Self {
        const MESSAGES: u64 = 2000;
        let gateway = Gateway::start().await;
        let device = gateway.device("pump").await;
        gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
        let consumer = gateway.consumer("Sub1", "subA").await;
        send_large(&gateway, &device, MESSAGES, "TRANSIENT").await;
        let mut consumer = consumer;
        for _ in 0..MESSAGES {
            consumer.receive().await;
        }
        consumer.close().await;
        assert!(
            file_length(&gateway, "tidegate.db") + file_length(&gateway, "tidegate.db-wal") > 12 * MIB,
            "the backlog did not grow the files"
        );
        Self { gateway, device }
    }

    async fn wait_until_smaller_than(&self, max_bytes: u64) {
        eventually("the file has shrunk", async || {
            (file_length(&self.gateway, "tidegate.db") < max_bytes).then_some(())
        })
        .await;
    }
}

async fn send_large(gateway: &Gateway, device: &str, count: u64, mode: &'static str) {
    let mut senders = JoinSet::new();
    for sender in 0..8 {
        let (producer, device) = (gateway.producer(), device.to_owned());
        senders.spawn(async move {
            for value in (sender..count).step_by(8) {
                assert_eq!(producer.post(&large_measurement(&device, value), mode).await.unwrap(), 201);
            }
        });
    }
    senders.join_all().await;
}

/// A listing that must scan every measurement.
const SLOW_LIST: &str = "/measurement/measurements?valueFragmentType=c8y_None&pageSize=1";

/// Starts a gateway with so many measurements that reading all of them takes well over 100 ms, after which a read that
/// blocks the WAL is interrupted.
pub(crate) async fn start_with_many_rows(config: &str) -> (Gateway, String) {
    start_with_rows(Gateway::builder().config(config), 150_000).await
}

/// Starts a gateway with `count` measurements of 1 KB. They are recent, so retention does not delete them.
async fn start_with_rows(builder: GatewayBuilder, count: u32) -> (Gateway, String) {
    let mut gateway = builder.start().await;
    let device = gateway.device("pump").await;
    gateway.stop().await;
    let mut database = gateway.database().await;
    sqlx::query(
        "INSERT INTO measurement(id, tenant, source, type, time, body)
         WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < ?),
         body(b) AS (SELECT CAST(group_concat('\"c8y_Part' || i || '\":{\"a\":1}') AS BLOB) FROM n WHERE i <= 60)
         SELECT 1000000000 + i, 'edge', ?, 't', 1000 * unixepoch() - i, b FROM n, body",
    )
    .bind(count)
    .bind(&device)
    .execute(&mut database)
    .await
    .unwrap();
    sqlx::raw_sql("UPDATE meta SET v = 2000000000 WHERE k = 'object_id'").execute(&mut database).await.unwrap();
    database.close().await.unwrap();
    gateway.start_process().await;
    (gateway, device)
}

// `store.wal_bytes` limits the WAL regardless of readers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_listing_does_not_let_the_wal_grow() {
    let (gateway, device) = start_with_many_rows("[store]\nwal_bytes = 8388608\nread_seconds = 60").await;
    let done = AtomicBool::new(false);
    let (aborted, max_wal_bytes, ()) = tokio::join!(
        async {
            let mut aborted = 0;
            while !done.load(Ordering::Relaxed) {
                let response = gateway.get(SLOW_LIST).await;
                if response.status == 503 {
                    response.expect_error(503, "took too long to read");
                    aborted += 1;
                } else {
                    response.expect(200);
                }
            }
            aborted
        },
        async {
            let mut max_wal_bytes = 0;
            while !done.load(Ordering::Relaxed) {
                max_wal_bytes = max_wal_bytes.max(file_length(&gateway, "tidegate.db-wal"));
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            max_wal_bytes
        },
        async {
            send_large(&gateway, &device, 1500, "PERSISTENT").await;
            done.store(true, Ordering::Relaxed);
        },
    );
    assert!(aborted > 0, "no listing was aborted");
    assert!(max_wal_bytes > 8 * MIB, "the WAL never exceeded its limit: {max_wal_bytes}");
    // The WAL may exceed the limit by one commit.
    assert!(max_wal_bytes < 14 * MIB, "the WAL had {max_wal_bytes} bytes");
}

// `store.read_seconds`
#[tokio::test]
async fn listing_that_takes_too_long_returns_503() {
    // The injected delay makes the listing take seconds, however fast the machine is.
    let slow = Gateway::builder().config("[store]\nread_seconds = 1").env("TIDEGATE_FAULT", "slow-at:long-read");
    let (gateway, _) = start_with_rows(slow, 1_000).await;
    let response = gateway.get(SLOW_LIST).await;
    assert_eq!(response.header("retry-after"), Some("1"));
    response.expect_error(503, "took too long to read");
    gateway.get("/event/events").await.expect(200);
}

// --- locks held by another process ---

/// Takes the database's write lock, as another process would.
async fn lock_database(gateway: &Gateway) -> SqliteConnection {
    let mut other = gateway.database().await;
    sqlx::raw_sql("BEGIN IMMEDIATE").execute(&mut other).await.unwrap();
    other
}

#[tokio::test]
async fn external_lock_rejects_producers_until_released() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let other = lock_database(&gateway).await;
    for _ in 0..2 {
        let response = gateway.post_measurement(&measurement(&device, "t", 1)).await;
        assert_eq!(response.header("retry-after"), Some("1"));
        response.expect_error(503, "another program has locked the database; close it");
    }
    let reason = gateway.get("/health/ready").anonymous().await.expect(503).text();
    assert_eq!(reason, "another program has locked the database; close it\n");
    other.close().await.unwrap();
    // Readiness recovers without any write request.
    let ready = async || (gateway.get("/health/ready").anonymous().await.status == 200).then_some(());
    eventually("the gateway is ready", ready).await;
    gateway.measure(&device, "t", 2).await;
    assert_eq!(stored_values(&gateway).await, [2]);
    let log = gateway.stderr();
    assert_eq!(log.matches("ERROR").count(), 1, "once:\n{log}");
}

#[tokio::test]
async fn shutdown_does_not_wait_for_the_lock_once_per_request() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut tokens = Vec::new();
    // Five seconds for each of these would be twice the timeout of the test.
    for number in 0..24 {
        let subscriber = format!("sub{number}");
        gateway.consumer("Sub1", &subscriber).await.close().await;
        tokens.push(gateway.token("Sub1", &subscriber).await);
    }
    let other = lock_database(&gateway).await;
    let (responses, ()) = tokio::join!(join_all(tokens.iter().map(|token| gateway.unsubscribe(token))), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        gateway.signal("TERM");
    });
    gateway.wait_for_exit().await;
    for response in responses {
        response.expect_error(503, "another program has locked the database");
    }
    other.close().await.unwrap();
}

// --- databases that prevent startup ---

/// A gateway that was started, given one device, and stopped.
struct StoppedGateway {
    gateway: Gateway,
}

impl StoppedGateway {
    async fn new() -> Self {
        let mut gateway = Gateway::start().await;
        gateway.device("pump").await;
        gateway.stop().await;
        Self { gateway }
    }

    fn file(&self) -> PathBuf {
        self.gateway.data_dir().join("tidegate.db")
    }

    /// Like [`Self::assert_refused`], and asserts that the database is unchanged.
    async fn assert_refused_unchanged(&self, text: &str) {
        let before = fs::read(self.file()).unwrap();
        self.assert_refused(text).await;
        assert!(fs::read(self.file()).unwrap() == before, "{text}: the database has changed");
    }

    /// Asserts that startup fails with exit code 1 and a single line that contains `text`.
    async fn assert_refused(&self, text: &str) {
        let mut program = ChildProcess::spawn(&self.gateway.serve_arguments(), &[], &self.gateway.path("."), "refused");
        let status = program.wait().await;
        let stderr = program.stderr();
        assert_eq!(status.code(), Some(1), "{stderr}");
        // An attempt to recover a damaged file may log its progress before it fails.
        let lines = stderr.trim_end().lines().filter(|line| !(line.contains(" INFO ") && line.contains("recovery: ")));
        assert_eq!(lines.count(), 1, "expected a single line, got:\n{stderr}");
        assert!(stderr.contains(text), "{text:?} is not in {stderr:?}");
        fs::remove_file(self.gateway.path("refused.err")).unwrap();
    }

    /// Asserts that the gateway starts and serves a request.
    async fn assert_starts(&mut self) {
        self.gateway.start_process().await;
        self.gateway.get("/inventory/managedObjects").await.expect(200);
        self.gateway.stop().await;
    }
}

#[tokio::test]
async fn locked_database_is_refused() {
    let mut stopped = StoppedGateway::new().await;
    let options = SqliteConnectOptions::new().filename(stopped.file());
    let mut other = options.locking_mode(SqliteLockingMode::Exclusive).connect().await.unwrap();
    sqlx::raw_sql("BEGIN EXCLUSIVE; COMMIT").execute(&mut other).await.unwrap();
    // Do not read the file here: closing it would release this process's POSIX lock.
    stopped.assert_refused("another program has locked the database; close it").await;
    other.close().await.unwrap();
    stopped.assert_starts().await;
}

#[tokio::test]
async fn database_of_a_newer_version_is_refused() {
    let mut stopped = StoppedGateway::new().await;
    let sql = async |sql: &'static str| {
        let mut database = stopped.gateway.database().await;
        sqlx::raw_sql(sql).execute(&mut database).await.unwrap();
        database.close().await.unwrap();
    };
    sql("INSERT INTO _sqlx_migrations SELECT 9999, 'x', installed_on, success, checksum, 0 FROM _sqlx_migrations LIMIT 1").await;
    stopped
        .assert_refused_unchanged("written by a newer version of Tidegate; start that version, or restore a backup")
        .await;
    sql("DELETE FROM _sqlx_migrations WHERE version = 9999").await;
    stopped.assert_starts().await;
}

#[tokio::test]
async fn foreign_database_file_is_refused() {
    let stopped = StoppedGateway::new().await;
    fs::write(stopped.file(), "This is no database. ".repeat(500)).unwrap();
    stopped.assert_refused_unchanged("the database is damaged (file is not a database)").await;
    fs::remove_file(stopped.file()).unwrap();
    let options = SqliteConnectOptions::new().filename(stopped.file()).create_if_missing(true);
    let mut other = options.connect().await.unwrap();
    sqlx::raw_sql("CREATE TABLE browsing_history(url TEXT)").execute(&mut other).await.unwrap();
    other.close().await.unwrap();
    stopped.assert_refused_unchanged("tidegate.db is not a Tidegate database; move it away").await;
}

// Otherwise this would look like a first start, and the data loss would go unnoticed.
#[tokio::test]
async fn missing_or_empty_database_is_refused() {
    const LOST: &str = "tidegate.db is empty or gone, but its key files exist; restore a backup, or move";
    let mut stopped = StoppedGateway::new().await;
    let original = fs::read(stopped.file()).unwrap();
    fs::write(stopped.file(), "").unwrap();
    stopped.assert_refused_unchanged(LOST).await;
    fs::remove_file(stopped.file()).unwrap();
    stopped.assert_refused(LOST).await;
    assert!(!stopped.file().exists(), "a new database was created");
    fs::write(stopped.file(), original).unwrap();
    stopped.assert_starts().await;
}

#[tokio::test]
async fn damaged_database_is_refused_if_recovery_is_off() {
    const PAGE_BYTES: usize = 4096;
    let mut stopped = StoppedGateway { gateway: Gateway::with_config("[store]\nrecover_at_start = false").await };
    stopped.gateway.device("pump").await;
    stopped.gateway.stop().await;
    let original = fs::read(stopped.file()).unwrap();
    fs::write(stopped.file(), &original[..original.len() / 2 / PAGE_BYTES * PAGE_BYTES]).unwrap();
    stopped
        .assert_refused_unchanged(
            "the database is damaged (database disk image is malformed); `tidegate check` shows details",
        )
        .await;
    // One page of each kind, identified by its first byte: interior and leaf pages of tables and indexes.
    let mut pages: BTreeMap<u8, usize> =
        (2..original.len() / PAGE_BYTES).map(|page| (original[page * PAGE_BYTES], page)).collect();
    // A free page, which a migration can leave, holds no data.
    pages.remove(&0);
    assert!(pages.len() > 1, "{pages:?}");
    for page in pages.into_values() {
        let mut damaged = original.clone();
        damaged[page * PAGE_BYTES..(page + 1) * PAGE_BYTES].fill(0xa5);
        fs::write(stopped.file(), &damaged).unwrap();
        stopped.assert_refused_unchanged("`tidegate check` shows details; restore a backup").await;
    }
    fs::write(stopped.file(), &original).unwrap();
    stopped.assert_starts().await;
}

#[tokio::test]
async fn damaged_key_is_replaced_but_an_exposed_one_is_refused() {
    let mut stopped = StoppedGateway::new().await;
    let key = stopped.gateway.data_dir().join("keys/consumer.key");
    fs::write(&key, "short").unwrap();
    stopped.gateway.start_process().await;
    assert!(stopped.gateway.wait_for_status("gateway", "lost").await.contains("consumer.key was damaged"));
    stopped.gateway.stop().await;
    assert_eq!(fs::read(key.with_extension("key.old")).unwrap(), b"short");
    assert_eq!(fs::read(&key).unwrap().len(), 32);
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    stopped.assert_refused_unchanged("is open to other users (mode 644); run: chmod 600").await;
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    stopped.assert_starts().await;
}

#[tokio::test]
async fn uncreatable_data_directory_is_refused() {
    let stopped = StoppedGateway::new().await;
    let below_a_file = stopped.file().join("data");
    let arguments = ["serve", "--http", "127.0.0.1:0", "--data", below_a_file.to_str().unwrap()];
    let (succeeded, _, stderr) = stopped.gateway.command(&arguments, &[], "nowhere").await;
    assert!(!succeeded && stderr.trim_end().lines().count() == 1, "{stderr}");
    assert!(
        stderr.contains("cannot create the data directory") && stderr.contains(below_a_file.to_str().unwrap()),
        "{stderr}"
    );
}

// --- tidegate check ---

/// Runs `tidegate check`. Returns whether it succeeded, and its standard output and error.
pub(crate) async fn run_check(gateway: &Gateway, arguments: &[&str]) -> (bool, String, String) {
    // The file accumulates the standard error of all runs with this name.
    let _ = fs::remove_file(gateway.path("check.err"));
    gateway.command(&[&["check"], arguments].concat(), &[], "check").await
}

#[tokio::test]
async fn check_distinguishes_intact_and_damaged_databases() {
    const PAGE_BYTES: usize = 4096;
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.consumer("Sub1", "subA").await.close().await;
    gateway.measure(&device, "t", 1).await;
    let data = gateway.data_dir().into_os_string().into_string().unwrap();
    let (is_intact, _, stderr) = run_check(&gateway, &["--data", &data]).await;
    assert!(!is_intact && stderr.contains("the gateway is running: stop it, or make a backup with --url"), "{stderr}");
    gateway.stop().await;
    let (is_intact, printed, stderr) = run_check(&gateway, &["--data", &data]).await;
    assert!(is_intact && printed.ends_with("passed the integrity check\n") && stderr.is_empty(), "{printed}{stderr}");

    let copy = gateway.path("copy.db");
    let name = copy.to_str().unwrap();
    let mut content = fs::read(gateway.data_dir().join("tidegate.db")).unwrap();
    fs::write(&copy, &content).unwrap();
    let (is_intact, printed, _) = run_check(&gateway, &[name]).await;
    assert!(is_intact && printed.ends_with("copy.db passed the integrity check\n"), "{printed}");
    assert!(!gateway.path("copy.db-wal").exists() && !gateway.path("copy.db-shm").exists(), "it left files behind");
    let last = content.len() - PAGE_BYTES;
    content[last..].fill(0xa5);
    fs::write(&copy, &content).unwrap();
    let (is_intact, printed, stderr) = run_check(&gateway, &[name]).await;
    assert!(
        !is_intact && !printed.is_empty() && stderr.contains("copy.db failed the integrity check; restore a backup"),
        "{printed}{stderr}"
    );
    assert!(fs::read(&copy).unwrap() == content, "the check modified the file");
    let (is_intact, _, stderr) = run_check(&gateway, &[&data]).await;
    assert!(!is_intact && stderr.contains(&format!("is a directory: use --data {data} to check")), "{stderr}");
    fs::write(&copy, "").unwrap();
    let (is_intact, _, stderr) = run_check(&gateway, &[name]).await;
    assert!(!is_intact && stderr.contains("copy.db is empty: it contains no database"), "{stderr}");
    let (is_intact, _, stderr) = run_check(&gateway, &["nowhere.db"]).await;
    assert!(!is_intact && stderr.contains("there is no file nowhere.db"), "{stderr}");
}

#[tokio::test]
async fn check_finds_inconsistent_rows() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    for topic in ["Sub1", "Sub2", "Sub3", "Sub4"] {
        gateway.subscribe(&measurement_subscription(topic, &device)).await;
        gateway.consumer(topic, &format!("of{topic}")).await.close().await;
    }
    let external = json!({"externalId": "p1", "type": "serial"});
    gateway.post(&format!("/identity/globalIds/{device}/externalIds"), &external).await.expect(201);
    gateway.measure(&device, "t", 1).await;
    gateway.measure(&device, "t", 2).await;
    gateway.stop().await;
    let mut database = gateway.database().await;
    sqlx::raw_sql(
        "DELETE FROM topic WHERE name = 'Sub1';
         DELETE FROM cursor WHERE consumer = (SELECT id FROM consumer WHERE name = 'ofSub2');
         DELETE FROM consumer WHERE name = 'ofSub3';
         UPDATE cursor SET hi = 9, holes = '[3,2]' WHERE consumer = (SELECT id FROM consumer WHERE name = 'ofSub4');
         UPDATE meta SET v = 1 WHERE k = 'object_id'; DELETE FROM meta WHERE k = 'message_id';
         UPDATE subscription SET body = '{' WHERE id = (SELECT min(id) FROM subscription);
         UPDATE external_id SET object = 7; UPDATE managed_object_key SET name = 'valve';
         UPDATE meta SET v = (SELECT min(id) FROM measurement) WHERE k = 'indexed_measurement';
         INSERT INTO measurement_by_source SELECT source, time, id FROM measurement_unindexed;
         INSERT INTO measurement_by_source VALUES (7, 7, 7);
         INSERT INTO binary(id, owner, length) VALUES (7, 7, 7);
         WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 30)
         INSERT INTO cursor(consumer, hi, holes) SELECT 1000 + i, 1, '[]' FROM n",
    )
    .execute(&mut database)
    .await
    .unwrap();
    database.close().await.unwrap();
    let data = gateway.data_dir().into_os_string().into_string().unwrap();
    let (is_intact, printed, stderr) = run_check(&gateway, &["--data", &data]).await;
    assert!(!is_intact && stderr.contains("failed the integrity check; restore a backup"), "{stderr}");
    for found in [
        "a consumer without its queue: ofSub1 (row ",
        "a consumer without its cursor: ofSub2 (row ",
        "a cursor without its consumer: row 1001\n",
        "a cursor without its consumer: and 11 more\n",
        "a cursor whose unacknowledged messages are not ascending ids below its end: row ",
        "a counter that is missing: message_id",
        "an object whose id would be assigned again: managed object ",
        "a subscription that cannot be read: subscription ",
        "an external id of an object that does not exist: serial p1",
        "an index entry for a measurement that does not exist: measurement 7",
        "a measurement that does not match the index by tenant: measurement ",
        "a managed object that does not match the search index: managed object ",
        "a file or attachment that is incomplete: of object 7",
        "a file or attachment of an object that does not exist: object 7",
    ] {
        assert!(printed.contains(found), "{found:?} is not in:\n{printed}");
    }
    let misplaced = "a measurement that is missing or duplicated in the index by source: measurement ";
    assert_eq!(printed.matches(misplaced).count(), 2, "{printed}");
}

#[tokio::test]
async fn database_files_are_private_in_a_directory_that_others_can_read() {
    let mut gateway = Gateway::builder().without_database().start().await;
    let data = gateway.data_dir();
    let mode = |name: &str| fs::metadata(data.join(name)).unwrap().permissions().mode() & 0o777;
    let database = ["tidegate.db", "tidegate.db-wal", "tidegate.db-shm"];
    assert_eq!(database.map(mode), [0o600; 3]);

    // A kill leaves the log behind.
    gateway.kill9();
    let copies = ["damaged-1.db", "damaged-1.db-wal", "before-upgrade-69.db"];
    for name in copies.into_iter().chain(["notes.txt"]) {
        fs::write(data.join(name), "").unwrap();
    }
    for name in database.into_iter().chain(copies).chain(["notes.txt"]) {
        fs::set_permissions(data.join(name), fs::Permissions::from_mode(0o644)).unwrap();
    }
    fs::set_permissions(&data, fs::Permissions::from_mode(0o755)).unwrap();
    gateway.start_process().await;
    assert_eq!(database.map(mode), [0o600; 3]);
    assert_eq!(copies.map(mode), [0o600; 3]);
    assert_eq!(mode("notes.txt"), 0o644, "the file is not the gateway's");
}
