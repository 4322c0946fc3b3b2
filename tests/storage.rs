//! The database files: size limits, a full store, unusable files, and `tidegate check`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection, SqliteLockingMode};
use sqlx::{ConnectOptions as _, Connection as _};
use tokio::task::JoinSet;

use crate::harness::{Gateway, Program, eventually, forwarded, measurement, value_of};

const MIB: u64 = 1 << 20;
/// Padding that makes a measurement take two pages, and its message two more.
const LARGE: usize = 8000;

fn large(device: &str, value: u64) -> Value {
    let mut large = measurement(device, "t", value);
    large["c8y_Ballast"] = json!("x".repeat(LARGE));
    large
}

fn length(gateway: &Gateway, file: &str) -> u64 {
    fs::metadata(gateway.data().join(file)).map_or(0, |file| file.len())
}

/// Sends measurements one by one until the gateway rejects one. Returns the accepted values.
async fn fill(gateway: &Gateway, device: &str, from: u64) -> Vec<u64> {
    let mut accepted = Vec::new();
    for value in from..from + 10_000 {
        let answer = gateway.post_measurement(&large(device, value)).await;
        match answer.status {
            201 => accepted.push(value),
            _ => {
                answer.error(507, "the store is full");
                return accepted;
            }
        }
    }
    panic!("the store never filled up");
}

/// Values of the stored measurements.
async fn stored(gateway: &Gateway) -> Vec<u64> {
    let list = gateway.get("/measurement/measurements?pageSize=2000").await.expect(200).json();
    let mut values: Vec<_> = list["measurements"].as_array().unwrap().iter().map(value_of).collect();
    values.sort_unstable();
    values
}

// `store.max_bytes`: producers get 507 and their requests have no effect. Consuming, acknowledging, deleting and
// unsubscribing still work, and free space without a restart.
#[tokio::test]
async fn a_full_store_refuses_producers_and_lets_everybody_make_room() {
    let mut gateway = Gateway::with("[store]\nmax_bytes = 1048576").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("Sub1", &device)).await;
    let mut reader = gateway.consumer("Sub1", "reader").await;
    gateway.consumer("Sub1", "lazy").await.close().await;

    let mut accepted = fill(&gateway, &device, 0).await;
    assert!(accepted.len() > 10, "{accepted:?}");
    assert_eq!(stored(&gateway).await, accepted, "rejected measurements are not stored");
    for expected in &accepted {
        assert_eq!(value_of(&reader.receive().await.json()), *expected);
    }
    assert_eq!(reader.rest().await, [], "rejected measurements are not delivered");
    gateway.owes("Sub1", "reader", 0).await;
    gateway.kill9();
    gateway.restart_process().await;
    let mut reader = gateway.reconnect("Sub1", "reader").await;
    assert_eq!(reader.rest().await, [], "a full store still commits acknowledgements");

    // A deletion frees as much space as it deletes.
    let list = gateway.get("/measurement/measurements?pageSize=4").await.expect(200).json();
    for one in list["measurements"].as_array().unwrap() {
        let id = one["id"].as_str().unwrap();
        gateway.delete(&format!("/measurement/measurements/{id}")).await.expect(204);
        accepted.retain(|value| *value != value_of(one));
    }
    accepted.extend(fill(&gateway, &device, 1000).await);
    assert!(accepted.last().unwrap() >= &1000, "the deletions freed space");

    // Unsubscribing a consumer, or its acknowledgements, also free space.
    gateway.unsubscribe(&gateway.token("Sub1", "lazy").await).await.expect(200);
    let more = fill(&gateway, &device, 2000).await;
    assert!(more.len() > 10, "{more:?}");
    accepted.extend(more);
    assert_eq!(stored(&gateway).await, accepted);
    let log = gateway.stderr();
    assert_eq!(
        log.matches("rejects writes until this error is resolved").count(),
        3,
        "logged once each time the store fills up:\n{log}"
    );
}

// A cursor with many holes needs extra pages, for which a full store keeps a reserve.
#[tokio::test]
async fn a_full_store_takes_acknowledgements_in_any_order() {
    let mut gateway = Gateway::with("[store]\nmax_bytes = 1048576\n[consumer]\nwindow = 10000").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("Sub1", &device)).await;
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
    let (settled, waiting): (Vec<_>, Vec<_>) = frames.into_iter().partition(|frame| value_of(&frame.json()) % 2 == 1);
    reader.ack_all(&settled).await;
    gateway.owes("Sub1", "reader", waiting.len() as u64).await;
    gateway.kill9();
    gateway.restart_process().await;
    let mut reader = gateway.reconnect("Sub1", "reader").await;
    for frame in waiting {
        assert_eq!(value_of(&reader.next().await.json()), value_of(&frame.json()));
    }
}

// Freed pages are reused, and returned to the file system when there are many. Here the gateway is idle.
#[tokio::test]
async fn the_file_shrinks_after_a_backlog_is_gone() {
    let mut drained = Drained::new().await;
    drained.shrinks_to(6 * MIB).await;
    // The file is still intact.
    drained.gateway.stop().await;
    let mut database = drained.gateway.database().await;
    let found: String = sqlx::query_scalar("PRAGMA integrity_check").fetch_one(&mut database).await.unwrap();
    assert_eq!(found, "ok");
}

// The file also shrinks on a gateway that is never idle.
#[tokio::test]
async fn the_file_shrinks_under_load() {
    let drained = Drained::new().await;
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
            drained.shrinks_to(8 * MIB).await;
            done.store(true, Ordering::Relaxed);
        }
    );
}

/// A gateway whose large backlog has just been drained, so that its file is larger than necessary.
struct Drained {
    gateway: Gateway,
    device: String,
}

impl Drained {
    async fn new() -> Self {
        const MESSAGES: u64 = 2000;
        let gateway = Gateway::start().await;
        let device = gateway.device("pump").await;
        gateway.subscribe(&forwarded("Sub1", &device)).await;
        let consumer = gateway.consumer("Sub1", "subA").await;
        send_large(&gateway, &device, MESSAGES, "TRANSIENT").await;
        let mut consumer = consumer;
        for _ in 0..MESSAGES {
            consumer.receive().await;
        }
        consumer.close().await;
        assert!(
            length(&gateway, "tidegate.db") + length(&gateway, "tidegate.db-wal") > 12 * MIB,
            "the backlog did not grow the files"
        );
        Self { gateway, device }
    }

    async fn shrinks_to(&self, most: u64) {
        eventually("the file has shrunk", async || (length(&self.gateway, "tidegate.db") < most).then_some(())).await;
    }
}

async fn send_large(gateway: &Gateway, device: &str, count: u64, mode: &'static str) {
    let mut senders = JoinSet::new();
    for sender in 0..8 {
        let (producer, device) = (gateway.producer(), device.to_owned());
        senders.spawn(async move {
            for value in (sender..count).step_by(8) {
                assert_eq!(producer.post(&large(&device, value), mode).await.unwrap(), 201);
            }
        });
    }
    senders.join_all().await;
}

/// A listing that must scan every measurement.
const SLOW_LIST: &str = "/measurement/measurements?valueFragmentType=c8y_None&pageSize=1";

/// Starts a gateway with so many measurements that scanning them takes seconds. They are recent, so retention does not
/// delete them.
pub(crate) async fn with_many_rows(config: &str) -> (Gateway, String) {
    let mut gateway = Gateway::with(config).await;
    let device = gateway.device("pump").await;
    gateway.stop().await;
    let mut database = gateway.database().await;
    sqlx::query(
        "INSERT INTO measurement(id, tenant, source, type, time, body)
         WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 150000),
         body(b) AS (SELECT CAST(group_concat('\"c8y_Part' || i || '\":{\"a\":1}') AS BLOB) FROM n WHERE i <= 60)
         SELECT 1000000000 + i, 'edge', ?, 't', 1000 * unixepoch() - i, b FROM n, body",
    )
    .bind(&device)
    .execute(&mut database)
    .await
    .unwrap();
    sqlx::raw_sql("UPDATE meta SET v = 2000000000 WHERE k = 'object_id'").execute(&mut database).await.unwrap();
    database.close().await.unwrap();
    gateway.restart_process().await;
    (gateway, device)
}

// `store.wal_bytes` limits the WAL regardless of readers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_list_does_not_let_the_write_ahead_log_grow() {
    let (gateway, device) = with_many_rows("[store]\nwal_bytes = 8388608\nread_seconds = 60").await;
    let done = AtomicBool::new(false);
    let (given_up, longest, ()) = tokio::join!(
        async {
            let mut given_up = 0;
            while !done.load(Ordering::Relaxed) {
                let answer = gateway.get(SLOW_LIST).await;
                if answer.status == 503 {
                    answer.error(503, "took too long to read");
                    given_up += 1;
                } else {
                    answer.expect(200);
                }
            }
            given_up
        },
        async {
            let mut longest = 0;
            while !done.load(Ordering::Relaxed) {
                longest = longest.max(length(&gateway, "tidegate.db-wal"));
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            longest
        },
        async {
            send_large(&gateway, &device, 1500, "PERSISTENT").await;
            done.store(true, Ordering::Relaxed);
        },
    );
    assert!(given_up > 0, "no listing was aborted");
    assert!(longest > 8 * MIB, "the WAL never exceeded its limit: {longest}");
    // The WAL may exceed the limit by one commit.
    assert!(longest < 14 * MIB, "the WAL had {longest} bytes");
}

// `store.read_seconds`
#[tokio::test]
async fn a_list_that_reads_too_long_is_503() {
    let (gateway, device) = with_many_rows("[store]\nread_seconds = 1").await;
    let answer = gateway.get(SLOW_LIST).await;
    assert_eq!(answer.header("retry-after"), Some("1"));
    answer.error(503, "took too long to read");
    gateway.get(&format!("/measurement/measurements?source={device}&pageSize=1")).await.expect(200);
}

// --- locks held by another process ---

/// Takes the database's write lock, as another process would.
async fn lock(gateway: &Gateway) -> SqliteConnection {
    let mut other = gateway.database().await;
    sqlx::raw_sql("BEGIN IMMEDIATE").execute(&mut other).await.unwrap();
    other
}

#[tokio::test]
async fn a_lock_of_another_program_refuses_producers_until_it_is_gone() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let other = lock(&gateway).await;
    for _ in 0..2 {
        let answer = gateway.post_measurement(&measurement(&device, "t", 1)).await;
        assert_eq!(answer.header("retry-after"), Some("1"));
        answer.error(503, "another program has locked the database; close it");
    }
    let reason = gateway.get("/health/ready").anonymous().await.expect(503).text();
    assert_eq!(reason, "another program has locked the database; close it\n");
    other.close().await.unwrap();
    // Readiness recovers without any write request.
    let ready = async || (gateway.get("/health/ready").anonymous().await.status == 200).then_some(());
    eventually("the gateway is ready", ready).await;
    gateway.measure(&device, "t", 2).await;
    assert_eq!(stored(&gateway).await, [2]);
    let log = gateway.stderr();
    assert_eq!(log.matches("ERROR").count(), 1, "once:\n{log}");
}

#[tokio::test]
async fn a_stop_does_not_wait_for_a_lock_with_each_command() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("Sub1", &device)).await;
    let mut tokens = Vec::new();
    for number in 0..12 {
        let subscriber = format!("sub{number}");
        gateway.consumer("Sub1", &subscriber).await.close().await;
        tokens.push(gateway.token("Sub1", &subscriber).await);
    }
    let other = lock(&gateway).await;
    let begun = Instant::now();
    let (answers, ()) = tokio::join!(join_all(tokens.iter().map(|token| gateway.unsubscribe(token))), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        gateway.signal("TERM");
    });
    gateway.ended().await;
    assert!(begun.elapsed() < Duration::from_secs(30), "the shutdown took {:?}", begun.elapsed());
    for answer in answers {
        answer.error(503, "another program has locked the database");
    }
    other.close().await.unwrap();
}

// --- databases that prevent startup ---

/// A gateway that was started, given one device, and stopped.
struct Refused {
    gateway: Gateway,
}

impl Refused {
    async fn new() -> Self {
        let mut gateway = Gateway::start().await;
        gateway.device("pump").await;
        gateway.stop().await;
        Self { gateway }
    }

    fn file(&self) -> PathBuf {
        self.gateway.data().join("tidegate.db")
    }

    /// Like [`Self::assert_refused`], and asserts that the database is unchanged.
    async fn expect(&self, text: &str) {
        let before = fs::read(self.file()).unwrap();
        self.said(text).await;
        assert!(fs::read(self.file()).unwrap() == before, "{text}: the database has changed");
    }

    /// Asserts that startup fails with exit code 1 and a single line that contains `text`.
    async fn said(&self, text: &str) {
        let mut program = Program::spawn(&self.gateway.serve_arguments(), &[], &self.gateway.path("."), "refused");
        let status = program.wait().await;
        let said = program.stderr();
        assert_eq!(status.code(), Some(1), "{said}");
        assert_eq!(said.trim_end().lines().count(), 1, "expected a single line, got:\n{said}");
        assert!(said.contains(text), "{text:?} is not in {said:?}");
        fs::remove_file(self.gateway.path("refused.err")).unwrap();
    }

    /// Asserts that the gateway starts and serves a request.
    async fn expect_none(&mut self) {
        self.gateway.restart_process().await;
        self.gateway.get("/inventory/managedObjects").await.expect(200);
        self.gateway.stop().await;
    }
}

#[tokio::test]
async fn a_database_that_another_program_has_locked_is_refused() {
    let mut refused = Refused::new().await;
    let options = SqliteConnectOptions::new().filename(refused.file());
    let mut other = options.locking_mode(SqliteLockingMode::Exclusive).connect().await.unwrap();
    sqlx::raw_sql("BEGIN EXCLUSIVE; COMMIT").execute(&mut other).await.unwrap();
    // Do not read the file here: closing it would release this process's POSIX lock.
    refused.said("another program has locked the database; close it").await;
    other.close().await.unwrap();
    refused.expect_none().await;
}

#[tokio::test]
async fn a_database_of_a_newer_version_is_refused() {
    let mut refused = Refused::new().await;
    let sql = async |sql: &'static str| {
        let mut database = refused.gateway.database().await;
        sqlx::raw_sql(sql).execute(&mut database).await.unwrap();
        database.close().await.unwrap();
    };
    sql("INSERT INTO _sqlx_migrations SELECT 9999, 'x', installed_on, success, checksum, 0 FROM _sqlx_migrations LIMIT 1").await;
    refused.expect("written by a newer version of Tidegate; start that version, or restore a backup").await;
    sql("DELETE FROM _sqlx_migrations WHERE version = 9999").await;
    refused.expect_none().await;
}

#[tokio::test]
async fn a_file_that_is_no_database_of_ours_is_refused() {
    let refused = Refused::new().await;
    fs::write(refused.file(), "This is no database. ".repeat(500)).unwrap();
    refused.expect("the database is damaged (file is not a database)").await;
    fs::remove_file(refused.file()).unwrap();
    let options = SqliteConnectOptions::new().filename(refused.file()).create_if_missing(true);
    let mut other = options.connect().await.unwrap();
    sqlx::raw_sql("CREATE TABLE browsing_history(url TEXT)").execute(&mut other).await.unwrap();
    other.close().await.unwrap();
    refused.expect("tidegate.db is not a Tidegate database; move it away").await;
}

// Otherwise this would look like a first start, and the data loss would go unnoticed.
#[tokio::test]
async fn a_database_that_is_lost_is_refused() {
    const LOST: &str = "tidegate.db is empty or gone, but its key files exist; restore a backup, or move";
    let mut refused = Refused::new().await;
    let sound = fs::read(refused.file()).unwrap();
    fs::write(refused.file(), "").unwrap();
    refused.expect(LOST).await;
    fs::remove_file(refused.file()).unwrap();
    refused.said(LOST).await;
    assert!(!refused.file().exists(), "a new database was created");
    fs::write(refused.file(), sound).unwrap();
    refused.expect_none().await;
}

#[tokio::test]
async fn a_damaged_database_is_refused() {
    const PAGE: usize = 4096;
    let mut refused = Refused::new().await;
    let sound = fs::read(refused.file()).unwrap();
    fs::write(refused.file(), &sound[..sound.len() / 2 / PAGE * PAGE]).unwrap();
    refused.expect("the database is damaged (database disk image is malformed); `tidegate check` shows details").await;
    // One page of each kind, identified by its first byte: interior and leaf pages of tables and indexes.
    let mut pages: BTreeMap<u8, usize> = (2..sound.len() / PAGE).map(|page| (sound[page * PAGE], page)).collect();
    // A free page, which a migration can leave, holds no data.
    pages.remove(&0);
    assert!(pages.len() > 1, "{pages:?}");
    for page in pages.into_values() {
        let mut damaged = sound.clone();
        damaged[page * PAGE..(page + 1) * PAGE].fill(0xa5);
        fs::write(refused.file(), &damaged).unwrap();
        refused.expect("`tidegate check` shows details; restore a backup").await;
    }
    fs::write(refused.file(), &sound).unwrap();
    refused.expect_none().await;
}

#[tokio::test]
async fn a_damaged_key_is_refused_before_anything_is_written() {
    let mut refused = Refused::new().await;
    let key = refused.gateway.data().join("keys/consumer.key");
    let sound = fs::read(&key).unwrap();
    fs::write(&key, &sound[1..]).unwrap();
    refused.expect("consumer.key is damaged: it does not hold exactly 32 bytes; restore it, or delete it").await;
    fs::write(&key, &sound).unwrap();
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    refused.expect("is open to other users (mode 644); run: chmod 600").await;
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    refused.expect_none().await;
}

#[tokio::test]
async fn a_data_directory_that_cannot_be_made_is_refused() {
    let refused = Refused::new().await;
    let below_a_file = refused.file().join("data");
    let arguments = ["serve", "--http", "127.0.0.1:0", "--data", below_a_file.to_str().unwrap()];
    let (succeeded, _, said) = refused.gateway.command(&arguments, &[], "nowhere").await;
    assert!(!succeeded && said.trim_end().lines().count() == 1, "{said}");
    assert!(said.contains("could not be created") && said.contains(below_a_file.to_str().unwrap()), "{said}");
}

// --- tidegate check ---

/// Runs `tidegate check`. Returns whether it succeeded, and its standard output and error.
pub(crate) async fn check(gateway: &Gateway, arguments: &[&str]) -> (bool, String, String) {
    // The file accumulates the standard error of all runs with this name.
    let _ = fs::remove_file(gateway.path("check.err"));
    gateway.command(&[&["check"], arguments].concat(), &[], "check").await
}

#[tokio::test]
async fn check_tells_a_sound_database_from_a_damaged_one() {
    const PAGE: usize = 4096;
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("Sub1", &device)).await;
    gateway.consumer("Sub1", "subA").await.close().await;
    gateway.measure(&device, "t", 1).await;
    let data = gateway.data().into_os_string().into_string().unwrap();
    let (sound, _, said) = check(&gateway, &["--data", &data]).await;
    assert!(!sound && said.contains("the gateway is running: stop it, or make a backup with --url"), "{said}");
    gateway.stop().await;
    let (sound, printed, said) = check(&gateway, &["--data", &data]).await;
    assert!(sound && printed.ends_with("is sound\n") && said.is_empty(), "{printed}{said}");

    let copy = gateway.path("copy.db");
    let name = copy.to_str().unwrap();
    let mut content = fs::read(gateway.data().join("tidegate.db")).unwrap();
    fs::write(&copy, &content).unwrap();
    let (sound, printed, _) = check(&gateway, &[name]).await;
    assert!(sound && printed.ends_with("copy.db is sound\n"), "{printed}");
    assert!(!gateway.path("copy.db-wal").exists() && !gateway.path("copy.db-shm").exists(), "it left files behind");
    let last = content.len() - PAGE;
    content[last..].fill(0xa5);
    fs::write(&copy, &content).unwrap();
    let (sound, printed, said) = check(&gateway, &[name]).await;
    assert!(
        !sound && !printed.is_empty() && said.contains("copy.db is not sound; restore a backup"),
        "{printed}{said}"
    );
    assert!(fs::read(&copy).unwrap() == content, "the check modified the file");
    let (sound, _, said) = check(&gateway, &[&data]).await;
    assert!(!sound && said.contains(&format!("is a directory: use --data {data} to check")), "{said}");
    fs::write(&copy, "").unwrap();
    let (sound, _, said) = check(&gateway, &[name]).await;
    assert!(!sound && said.contains("copy.db is empty: it holds no database"), "{said}");
    let (sound, _, said) = check(&gateway, &["nowhere.db"]).await;
    assert!(!sound && said.contains("there is no file nowhere.db"), "{said}");
}

#[tokio::test]
async fn check_finds_what_does_not_fit_together() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    for topic in ["Sub1", "Sub2", "Sub3", "Sub4"] {
        gateway.subscribe(&forwarded(topic, &device)).await;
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
    let data = gateway.data().into_os_string().into_string().unwrap();
    let (sound, printed, said) = check(&gateway, &["--data", &data]).await;
    assert!(!sound && said.contains("is not sound; restore a backup"), "{said}");
    for found in [
        "a consumer without its topic: ofSub1 (row ",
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
