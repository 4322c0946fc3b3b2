//! `tidegate backup`: online and offline backups, and restoring from them.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::json;
use tokio::task::JoinSet;

use crate::harness::{
    Consumer, Gateway, PASSWORD, Producer, USER, eventually, measurement, measurement_subscription, value_of,
};
use crate::storage::database::{run_check, start_with_many_rows};

const BACKUP: &str = "/tidegate/v1/backup";

/// Runs `tidegate backup` against the running gateway as `user`. Returns whether it succeeded, and its standard error.
async fn backup_as(gateway: &Gateway, user: &str, file: &Path) -> (bool, String) {
    let _ = fs::remove_file(gateway.path("backup.err"));
    let url = format!("http://{}", gateway.addr);
    let env = [("TIDEGATE_URL", url.as_str()), ("TIDEGATE_USER", user), ("TIDEGATE_PASSWORD", PASSWORD)];
    let (succeeded, stdout, stderr) = gateway.command(&["backup", file.to_str().unwrap()], &env, "backup").await;
    let bytes = || fs::metadata(file).unwrap().len();
    assert!(!succeeded || stdout.ends_with(&format!("backup.db ({} bytes)\n", bytes())), "{stdout}");
    (succeeded, stderr)
}

pub(crate) async fn backup(gateway: &Gateway, file: &Path) {
    let (succeeded, stderr) = backup_as(gateway, USER, file).await;
    assert!(succeeded && stderr.is_empty(), "{stderr}");
    let (valid, report, _) = run_check(gateway, &[file.to_str().unwrap()]).await;
    assert!(valid, "{report}");
}

/// Starts the gateway on a new data directory that contains only the backup.
pub(crate) async fn restore(gateway: &mut Gateway, file: &Path) {
    gateway.kill9();
    fs::remove_dir_all(gateway.data_dir()).unwrap();
    fs::create_dir(gateway.data_dir()).unwrap();
    fs::copy(file, gateway.data_dir().join("tidegate.db")).unwrap();
    gateway.start_process().await;
}

/// Like [`restore`] without the start. It adds compiled plugins, because a debug build needs long to compile them.
#[cfg(debug_assertions)]
pub(crate) fn prepare_restore(gateway: &mut Gateway, file: &Path) {
    gateway.kill9();
    fs::remove_dir_all(gateway.data_dir()).unwrap();
    crate::harness::restore_plugin_cache(&gateway.data_dir());
    fs::copy(file, gateway.data_dir().join("tidegate.db")).unwrap();
}

/// Posts increasing values until `stop` is set. Returns the accepted values.
async fn produce(producer: Producer, device: String, from: u64, mode: &'static str, stop: Arc<AtomicBool>) -> Vec<u64> {
    let mut accepted = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let value = from + accepted.len() as u64;
        assert_eq!(producer.post(&measurement(&device, "t", value), mode).await.unwrap(), 201);
        accepted.push(value);
    }
    accepted
}

/// Acknowledges everything until the connection ends. Returns the values and the highest message id.
async fn consume(mut consumer: Consumer) -> (BTreeSet<u64>, u64) {
    let (mut values, mut newest) = (BTreeSet::new(), 0);
    while let Some(frame) = consumer.try_next().await {
        if !consumer.try_ack(&frame).await {
            break;
        }
        values.insert(value_of(&frame.json()));
        newest = newest.max(frame.message_id());
    }
    (values, newest)
}

/// Reads a consumer's backlog up to the value `last`.
async fn read_backlog(gateway: &Gateway, name: &str, last: u64) -> BTreeSet<u64> {
    let mut consumer = gateway.consumer("Sub1", name).await;
    let mut values = BTreeSet::new();
    while !values.contains(&last) {
        values.insert(value_of(&consumer.receive().await.json()));
    }
    // Close cleanly, because a dropped connection may lose its last acknowledgements.
    consumer.close().await;
    values
}

// A backup contains every message that was accepted before it began, unless its consumer has acknowledged it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_under_load_contains_all_accepted_messages() {
    const LAST: u64 = 1 << 40;
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.consumer("Sub1", "late").await.close().await;
    let reader = tokio::spawn(consume(gateway.consumer("Sub1", "reader").await));
    let load = |from: u64| {
        let stop = Arc::new(AtomicBool::new(false));
        let mut producers = JoinSet::new();
        for (number, mode) in (0..).zip(["TRANSIENT", "PERSISTENT", "TRANSIENT", "PERSISTENT"]) {
            let (producer, device) = (gateway.producer(), device.clone());
            producers.spawn(produce(producer, device, from + number * 1_000_000, mode, stop.clone()));
        }
        (producers, stop)
    };
    let wait_for_appended = async |gateway: &Gateway, min: f64| {
        eventually("enough messages are appended", async || {
            (gateway.metric("tidegate_messages_appended_total").await >= min).then_some(())
        })
        .await;
    };
    let (before, stop) = load(0);
    wait_for_appended(&gateway, 200.0).await;
    stop.store(true, Ordering::Relaxed);
    let before: BTreeSet<u64> = before.join_all().await.into_iter().flatten().collect();
    // Keep the load running during the backup.
    let (during, stop) = load(100_000_000);
    let file = gateway.path("backup.db");
    backup(&gateway, &file).await;
    wait_for_appended(&gateway, before.len() as f64 + 20.0).await;
    stop.store(true, Ordering::Relaxed);
    let during: BTreeSet<u64> = during.join_all().await.into_iter().flatten().collect();
    assert!(before.len() > 100 && during.len() > 10, "{} and {}", before.len(), during.len());
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(!gateway.data_dir().join("backup.tmp").exists());

    restore(&mut gateway, &file).await;
    let (acknowledged, newest) = reader.await.unwrap();
    gateway.measure(&device, "t", LAST).await;
    let late = read_backlog(&gateway, "late", LAST).await;
    assert!(before.is_subset(&late), "lost: {:?}", before.difference(&late).take(20).collect::<Vec<_>>());
    let redelivered = read_backlog(&gateway, "reader", LAST).await;
    let delivered: BTreeSet<u64> = acknowledged.union(&redelivered).copied().collect();
    assert!(before.is_subset(&delivered), "lost: {:?}", before.difference(&delivered).take(20).collect::<Vec<_>>());
    let sent = |value: &u64| before.contains(value) || during.contains(value) || *value == LAST;
    assert!(late.iter().chain(&redelivered).all(sent));
    // Ids that were assigned after the backup are not reused.
    let mut reader = gateway.reconnect("Sub1", "reader").await;
    let created = gateway.measure(&device, "t", 1).await;
    assert!(reader.receive().await.message_id() > newest + 1_000_000_000);
    assert!(created["id"].as_str().unwrap().parse::<u64>().unwrap() > 1_000_000_000);
}

#[tokio::test]
async fn failed_backup_reports_the_cause_and_leaves_no_files() {
    let mut gateway = Gateway::start().await;
    let file = gateway.path("backup.db");
    fs::write(&file, "precious").unwrap();
    let (succeeded, stderr) = backup_as(&gateway, USER, &file).await;
    assert!(!succeeded && stderr.contains("backup.db already exists; choose another file name"), "{stderr}");
    assert_eq!(fs::read(&file).unwrap(), b"precious");
    fs::remove_file(&file).unwrap();

    let download = gateway.call("POST", BACKUP).await.expect(200);
    assert!(download.header("content-disposition").unwrap().starts_with("attachment; filename=\"tidegate-20"));
    gateway.call("POST", BACKUP).anonymous().await.expect(401);
    let login = gateway.call("POST", "/tidegate/v1/login").await.expect(200).json();
    let refused = gateway.call("POST", BACKUP).bearer(login["token"].as_str().unwrap()).await.expect(403);
    assert_eq!(refused.json()["error"], "security/PasswordRequired");
    gateway.add_user("edge", "reader", "ROLE_MEASUREMENT_READ,ROLE_INVENTORY_ADMIN").await;
    gateway.call("POST", BACKUP).user("edge/reader", PASSWORD).await.expect_error(403, "Access is denied.");
    let (succeeded, stderr) = backup_as(&gateway, "edge/reader", &file).await;
    assert!(!succeeded && stderr.starts_with("tidegate: Access is denied."), "{stderr}");
    assert!(stderr.ends_with(&format!("(POST {BACKUP}: 403 Forbidden)\n")), "{stderr}");
    let (succeeded, stderr) = backup_as(&gateway, USER, &gateway.path("nowhere/backup.db")).await;
    assert!(!succeeded && stderr.contains("nowhere/backup.db: No such file"), "{stderr}");

    // Only one backup runs at a time. The leftovers of a crashed backup are deleted at the next start.
    fs::create_dir(gateway.data_dir().join("backup.tmp")).unwrap();
    fs::write(gateway.data_dir().join("backup.tmp/copy"), "half").unwrap();
    let response = gateway.call("POST", BACKUP).await;
    assert_eq!(response.header("retry-after"), Some("1"));
    response.expect_error(503, "another backup is in progress");
    gateway.stop().await;
    fs::write(gateway.path("config.toml"), "[store]\nreserve_bytes = 1099511627776").unwrap();
    gateway.start_process().await;
    assert!(!gateway.data_dir().join("backup.tmp").exists());

    gateway.call("POST", BACKUP).await.expect_error(507, " bytes of free space next to the database, ");
    let (succeeded, stderr) = backup_as(&gateway, USER, &file).await;
    assert!(!succeeded && stderr.contains("a backup needs 10995"), "{stderr}");
    assert!(stderr.contains("507 Insufficient Storage"), "{stderr}");
    let leftovers =
        fs::read_dir(gateway.path(".")).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let leftovers: Vec<_> = leftovers.filter(|name| name.starts_with(".tmp") || name == "backup.db").collect();
    assert!(leftovers.is_empty(), "{leftovers:?}");
}

// A backup must not stall ingestion or let the WAL grow without bound.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_aborts_when_the_wal_grows_too_large() {
    let (gateway, device) = start_with_many_rows("[store]\nwal_bytes = 8388608").await;
    let mut large = measurement(&device, "t", 0);
    large["c8y_Ballast"] = json!("x".repeat(200_000));
    let stop = Arc::new(AtomicBool::new(false));
    let mut producers = JoinSet::new();
    for _ in 0..4 {
        let producer = gateway.producer();
        let large = large.clone();
        let stop = stop.clone();
        producers.spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                assert_eq!(producer.post(&large, "PERSISTENT").await.unwrap(), 201);
            }
        });
    }
    let wal = gateway.data_dir().join("tidegate.db-wal");
    let (_, max_wal_bytes) = tokio::join!(
        async {
            eventually("a backup is aborted", async || {
                let response = gateway.call("POST", BACKUP).await;
                let aborted = response.status != 200;
                aborted.then(|| {
                    response.expect_error(503, "the write-ahead log exceeded store.wal_bytes during the backup")
                })
            })
            .await;
            stop.store(true, Ordering::Relaxed);
        },
        async {
            let mut max_wal_bytes = 0;
            while !stop.load(Ordering::Relaxed) {
                max_wal_bytes = max_wal_bytes.max(fs::metadata(&wal).unwrap().len());
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            max_wal_bytes
        },
    );
    producers.join_all().await;
    assert!(max_wal_bytes < 14 << 20, "the WAL grew to {max_wal_bytes} bytes");
    let file = gateway.path("backup.db");
    backup(&gateway, &file).await;
    assert!(fs::metadata(&file).unwrap().len() > 64 << 20);
}

#[tokio::test]
async fn offline_backup_works_after_a_kill() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.consumer("Sub1", "late").await.close().await;
    for value in 0..20 {
        gateway.measure(&device, "t", value).await;
    }
    let (data, file) = (gateway.data_dir().into_os_string().into_string().unwrap(), gateway.path("backup.db"));
    let arguments = ["backup", "--data", data.as_str(), file.to_str().unwrap()];
    let (succeeded, _, stderr) = gateway.command(&arguments, &[], "running").await;
    assert!(!succeeded && stderr.contains("the gateway is running"), "{stderr}");
    gateway.kill9();
    let (succeeded, _, stderr) = gateway.command(&arguments, &[], "stopped").await;
    assert!(succeeded && stderr.is_empty(), "{stderr}");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    restore(&mut gateway, &file).await;
    assert!(read_backlog(&gateway, "late", 19).await.into_iter().eq(0..20));
}

#[tokio::test]
async fn tokens_survive_a_restore_only_with_the_keys() {
    let mut gateway = Gateway::start().await;
    let token = gateway.token("Sub1", "subA").await;
    let file = gateway.path("backup.db");
    let keys = gateway.data_dir().join("keys");
    let saved = gateway.path("keys");
    backup(&gateway, &file).await;
    fs::create_dir(&saved).unwrap();
    for key in fs::read_dir(&keys).unwrap().map(Result::unwrap) {
        fs::copy(key.path(), saved.join(key.file_name())).unwrap();
    }
    restore(&mut gateway, &file).await;
    assert_eq!(gateway.consumer_with_token(&token).await.err(), Some(401));
    gateway.stop().await;
    fs::remove_dir_all(&keys).unwrap();
    fs::rename(&saved, &keys).unwrap();
    gateway.start_process().await;
    gateway.consumer_with_token(&token).await.unwrap();
}

// Services resume from the last offset that they read.
#[tokio::test]
async fn stream_offsets_are_not_reused_after_a_restore() {
    let mut gateway = Gateway::start().await;
    let stream = "/tidegate/v1/streams/weather";
    gateway.put(stream, &json!({})).await.expect(201);
    let records = format!("{stream}/records");
    let record = json!({"key": "a", "payload": "x", "retained": true});
    gateway.post(&records, &record).await.expect(201);
    let file = gateway.path("backup.db");
    backup(&gateway, &file).await;
    let seen = gateway.post(&records, &record).await.expect(201).json()["offset"].as_u64().unwrap();
    let read = gateway.get(&records).await.expect(200).json();
    let mark = read["records"][1]["mark"].as_u64().unwrap();
    restore(&mut gateway, &file).await;
    assert!(gateway.post(&records, &record).await.expect(201).json()["offset"].as_u64().unwrap() > seen);
    let new = gateway.get(&format!("{records}?after={mark}")).await.expect(200).json();
    assert_eq!(new["records"].as_array().unwrap().len(), 1, "{new}");
    let latest = gateway.get(&format!("{stream}/latest")).await.expect(200).json();
    assert_eq!(latest["values"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn a_backup_names_what_a_restore_needs_and_the_restored_gateway_misses_it() {
    const NETWORKS: &str = "push.allowed_networks = \"127.0.0.0/8\"";
    let config = "[push]\nallowed_networks = ['127.0.0.0/8']\n[kafka]\npassword = 'hunter2'";
    let mut old = Gateway::with_config(config).await;
    let device = old.device("pump").await;
    let mut reading = measurement(&device, "t", 1);
    reading["time"] = json!("2020-01-01T00:00:00Z");
    old.post_measurement(&reading).await.expect(201);
    let (_, printed, _) = old.run(&["backup", "backup.db"], "");
    let (config_file, keys) = (old.path("config.toml"), old.data_dir().join("keys"));
    for text in [config_file.to_str().unwrap(), keys.to_str().unwrap(), NETWORKS, "retention.events_days = 36500"] {
        assert!(printed.contains(text), "{text} is missing from {printed}");
    }
    let file = old.path("backup.db");
    assert!(memchr::memmem::find(&fs::read(&file).unwrap(), b"hunter2").is_none() && !printed.contains("hunter2"));
    old.stop().await;
    let (_, offline, _) = old.run(&["backup", "--data", "data", "offline.db"], "");
    assert!(offline.contains(NETWORKS), "{offline}");

    let mut new = Gateway::builder().default_retention().start().await;
    restore(&mut new, &file).await;
    assert!(new.stderr().contains(NETWORKS), "{}", new.stderr());
    for _ in 0..2 {
        let (is_healthy, status, _) = new.run(&["status"], "");
        assert!(!is_healthy && status.contains(NETWORKS) && status.contains("kafka.password"), "{status}");
        new.restart().await;
    }
    let stored = new.get("/measurement/measurements").await.expect(200).json();
    assert_eq!(value_of(&stored["measurements"][0]), 1, "the default retention must not delete the restored history");

    fs::write(new.path("config.toml"), config).unwrap();
    for kind in ["MEASUREMENTS", "EVENTS", "ALARMS", "OPERATIONS"] {
        new.set_env(&format!("TIDEGATE_RETENTION__{kind}_DAYS"), "10000");
    }
    new.restart().await;
    assert!(new.run(&["status"], "").0);
    // From now on, a setting that is removed is not missed.
    fs::write(new.path("config.toml"), "").unwrap();
    new.restart().await;
    assert!(new.run(&["status"], "").0);
}
