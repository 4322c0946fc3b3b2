//! Corrupt files, failing disks and panicking tasks.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use serde_json::json;
use sqlx::Connection as _;

use crate::harness::{Gateway, eventually, measurement, measurement_subscription};
use crate::storage::database::run_check;

const PAGE_BYTES: u64 = 4096;
const RECORDS: &str = "/tidegate/v1/streams/weather/records";

/// The highest ids that a gateway has assigned.
#[derive(Debug)]
struct Ids {
    message: u64,
    object: u64,
    offset: u64,
}

/// Posts `count` measurements and stream records, and receives the messages.
async fn produce(gateway: &Gateway, device: &str, count: u64) -> Ids {
    let mut consumer = gateway.reconnect("Sub1", "reader").await;
    let mut ids = Ids { message: 0, object: 0, offset: 0 };
    for value in 0..count {
        let id = gateway.measure(device, "t", value).await["id"].clone();
        ids.object = id.as_str().unwrap().parse().unwrap();
        ids.message = loop {
            // Messages from before a kill may be delivered again.
            let frame = consumer.receive().await;
            if frame.json()["id"] == id {
                break frame.message_id();
            }
        };
        let stored = gateway.post(RECORDS, &json!({"key": "a", "payload": "1"})).await.expect(201).json();
        ids.offset = stored["offset"].as_u64().unwrap();
    }
    ids
}

/// Kills a gateway while many commits exist only in its write-ahead log. Returns it with its device and its last ids.
async fn killed_gateway(config: &str) -> (Gateway, String, Ids) {
    let mut gateway = Gateway::with_config(config).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.put("/tidegate/v1/streams/weather", &json!({"partitions": 1})).await.expect(201);
    produce(&gateway, &device, 1).await;
    gateway.restart().await;
    // The first idle moment grows the log and checkpoints it. The next commit then starts at the beginning of the file.
    let index = gateway.data_dir().join("tidegate.db-shm");
    eventually("the log has been grown and checkpointed", async || {
        let (frames, checkpointed) = frame_counts(&index);
        (frames == checkpointed && fs::metadata(wal(&gateway)).unwrap().len() > 4 << 20).then_some(())
    })
    .await;
    // An open read keeps checkpoints from copying what follows into the database file.
    let options = sqlx::sqlite::SqliteConnectOptions::new().filename(gateway.data_dir().join("tidegate.db"));
    let mut reader = sqlx::ConnectOptions::connect(&options.read_only(true)).await.unwrap();
    sqlx::raw_sql("BEGIN; SELECT count(*) FROM msg").execute(&mut reader).await.unwrap();
    let ids = produce(&gateway, &device, 20).await;
    gateway.kill9();
    reader.close().await.unwrap();
    (gateway, device, ids)
}

fn wal(gateway: &Gateway) -> PathBuf {
    gateway.data_dir().join("tidegate.db-wal")
}

/// The frames in the log and how many of them are checkpointed, from the log's index.
fn frame_counts(index: &Path) -> (u64, u64) {
    let index = fs::read(index).unwrap();
    let word = |offset: usize| u32::from_ne_bytes(*index[offset..].first_chunk().unwrap()).into();
    (word(16), word(96))
}

fn middle_of_log(gateway: &Gateway) -> u64 {
    frame_counts(&gateway.data_dir().join("tidegate.db-shm")).0 / 2 * (PAGE_BYTES + 24) + 1000
}

fn flip_a_bit(gateway: &Gateway) {
    let (file, offset) =
        (OpenOptions::new().read(true).write(true).open(wal(gateway)).unwrap(), middle_of_log(gateway));
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
    // Delete the log's index, which cannot be relied on after a power cut.
    fs::remove_file(gateway.data_dir().join("tidegate.db-shm")).unwrap();
}

fn cut_in_half(gateway: &Gateway) {
    OpenOptions::new().write(true).open(wal(gateway)).unwrap().set_len(middle_of_log(gateway)).unwrap();
}

fn delete_log(gateway: &Gateway) {
    fs::remove_file(wal(gateway)).unwrap();
}

async fn assert_loss_reported_and_ids_not_reused(damage: fn(&Gateway), report: &str) {
    let (mut gateway, device, before) = killed_gateway("[store]\nrecover_at_start = false").await;
    damage(&gateway);
    gateway.start_process().await;
    let after = produce(&gateway, &device, 1).await;
    assert!(
        after.message > before.message && after.object > before.object && after.offset > before.offset,
        "{after:?} after {before:?}"
    );
    assert!(gateway.stderr().contains(report), "{}", gateway.stderr());
    let (is_healthy, status, _) = gateway.run(&["status"], "");
    assert!(!is_healthy && status.contains(report), "{status}");
    assert_eq!(gateway.metric("tidegate_store_data_lost").await, 1.0);
    gateway.get("/health/ready").anonymous().await.expect(200);

    gateway.restart().await;
    assert_eq!(gateway.stderr().matches(report).count(), 1, "a clean stop ends the report");
    assert_eq!(gateway.metric("tidegate_store_data_lost").await, 0.0);
}

#[tokio::test]
async fn a_flipped_bit_in_the_write_ahead_log_is_reported() {
    assert_loss_reported_and_ids_not_reused(flip_a_bit, "the write-ahead log is damaged").await;
}

#[tokio::test]
async fn a_damaged_write_ahead_log_is_recovered_by_default() {
    let (mut gateway, device, before) = killed_gateway("").await;
    flip_a_bit(&gateway);
    gateway.start_process().await;
    assert!(gateway.wait_for_status("gateway", "lost").await.contains("the write-ahead log is damaged"));
    gateway.get(&format!("/measurement/measurements/{}", before.object)).await.expect(200);
    assert!(produce(&gateway, &device, 1).await.message > before.message);
}

#[tokio::test]
async fn a_truncated_write_ahead_log_is_reported() {
    assert_loss_reported_and_ids_not_reused(cut_in_half, "the write-ahead log is damaged").await;
}

#[tokio::test]
async fn a_deleted_write_ahead_log_is_reported() {
    assert_loss_reported_and_ids_not_reused(delete_log, "the write-ahead log is missing").await;
}

#[tokio::test]
async fn offline_commands_report_a_damaged_log_and_leave_it_for_recover() {
    for damage in [flip_a_bit, cut_in_half] {
        let (mut gateway, device, before) = killed_gateway("").await;
        damage(&gateway);
        let data = gateway.data_dir().into_os_string().into_string().unwrap();
        for command in [&["check"][..], &["backup", "copy.db"], &["user", "list"], &["check"]] {
            let (succeeded, _, error) = gateway.command(&[command, &["--data", &data]].concat(), &[], command[0]).await;
            assert!(!succeeded && error.contains("the write-ahead log is damaged"), "{command:?}: {error}");
            assert!(error.contains("An ordinary power cut can do that, and it is then safe to start"), "{error}");
        }
        let (succeeded, report, error) = gateway.command(&["recover", "--data", &data], &[], "recover").await;
        assert!(succeeded && report.contains("write-ahead log"), "{report}{error}");
        gateway.start_process().await;
        let after = produce(&gateway, &device, 1).await;
        assert!(after.object > before.object && after.offset > before.offset, "{after:?} after {before:?}");
    }
}

// After a crash or a failed flush, the last commit may be only in the kernel's cache. The next process adds it to the
// log's index, and a power cut can then keep the index, but tear that commit.
#[tokio::test]
async fn a_torn_commit_that_only_a_rebuilt_index_has_is_not_damage() {
    let (mut gateway, ..) = killed_gateway("").await;
    let data = gateway.data_dir().into_os_string().into_string().unwrap();
    assert!(run_check(&gateway, &["--data", &data]).await.0);
    let (frames, _) = frame_counts(&gateway.data_dir().join("tidegate.db-shm"));
    // The last frame is padding, and the one before it ends the commit.
    let offset = (frames - 2) * (PAGE_BYTES + 24) + 1000;
    OpenOptions::new().write(true).open(wal(&gateway)).unwrap().write_all_at(&[0xa5; 512], offset).unwrap();
    let (is_valid, findings, error) = run_check(&gateway, &["--data", &data]).await;
    assert!(is_valid, "{findings}{error}");
    gateway.start_process().await;
    assert!(!gateway.stderr().contains("write-ahead log"), "{}", gateway.stderr());
}

#[tokio::test]
async fn check_reports_a_deleted_log() {
    let (gateway, ..) = killed_gateway("").await;
    delete_log(&gateway);
    let (is_valid, findings, _) = run_check(&gateway, &["--data", gateway.data_dir().to_str().unwrap()]).await;
    assert!(!is_valid && findings.contains("the write-ahead log is missing"), "{findings}");
}

#[tokio::test]
async fn recover_reports_how_much_of_a_truncated_file_is_missing() {
    let (mut gateway, ..) = killed_gateway("").await;
    gateway.start_process().await;
    gateway.stop().await;
    let file = OpenOptions::new().write(true).open(gateway.data_dir().join("tidegate.db")).unwrap();
    file.set_len(file.metadata().unwrap().len() - 3 * PAGE_BYTES).unwrap();
    let (succeeded, report, error) =
        gateway.command(&["recover", "--data", gateway.data_dir().to_str().unwrap()], &[], "recover").await;
    assert!(succeeded && report.contains("cut short by 3 pages"), "{report}{error}");
}

// A log that is cut short, without its index, looks like an intact one.
#[tokio::test]
async fn message_ids_increase_after_an_undetectable_loss() {
    let (mut gateway, device, before) = killed_gateway("").await;
    cut_in_half(&gateway);
    fs::remove_file(gateway.data_dir().join("tidegate.db-shm")).unwrap();
    gateway.start_process().await;
    let after = produce(&gateway, &device, 1).await;
    assert!(after.message > before.message, "{after:?} after {before:?}");
}

#[tokio::test]
async fn plain_kill_reports_no_loss_and_keeps_ids_small() {
    let (mut gateway, device, before) = killed_gateway("").await;
    gateway.start_process().await;
    let after = produce(&gateway, &device, 1).await;
    assert!(after.object < 1_000_000 && after.offset == before.offset + 1, "{after:?} after {before:?}");
    assert!(!gateway.stderr().contains("write-ahead log"), "{}", gateway.stderr());
    assert!(gateway.run(&["status"], "").0);
}

/// Starts a gateway, then zeroes a page of measurements that it has not read yet. Also returns the number of
/// measurements.
async fn damaged_while_running(config: &str) -> (Gateway, String, usize) {
    const MEASUREMENTS: u64 = 300;
    let mut gateway = Gateway::with_config(config).await;
    let device = gateway.device("pump").await;
    let mut all: Vec<_> = (0..MEASUREMENTS).map(|value| measurement(&device, "t", value)).collect();
    all[100]["c8y_Marker"] = json!("this page will be zeroed");
    gateway.post("/measurement/measurements", &json!({"measurements": all})).await.expect(201);
    gateway.stop().await;
    let path = gateway.data_dir().join("tidegate.db");
    let content = fs::read(&path).unwrap();
    gateway.start_process().await;
    let file = OpenOptions::new().write(true).open(path).unwrap();
    for offset in memchr::memmem::find_iter(&content, "this page will be zeroed") {
        file.write_all_at(&[0; PAGE_BYTES as usize], offset as u64 / PAGE_BYTES * PAGE_BYTES).unwrap();
    }
    (gateway, device, all.len())
}

const ALL_MEASUREMENTS: &str = "/measurement/measurements?pageSize=2000";

#[tokio::test]
async fn damage_is_recovered_while_the_gateway_runs() {
    let (mut gateway, device, stored) = damaged_while_running("").await;
    gateway.get(ALL_MEASUREMENTS).await.expect(500);
    assert!(gateway.wait_for_status("gateway", "degraded").await.contains("the database is damaged"));
    gateway.wait_until_ready().await;
    let saved = gateway.get(ALL_MEASUREMENTS).await.expect(200).json()["measurements"].as_array().unwrap().len();
    assert!((stored - 60..stored).contains(&saved), "{saved} of {stored}");
    gateway.measure(&device, "t", 1).await;
    gateway.restart().await;
    assert!(gateway.wait_for_status("gateway", "lost").await.contains("damaged-1.txt"));
    assert!(gateway.run(&["status", "--acknowledge"], "").0);
    assert!(!gateway.data_dir().join("damaged-2.db").exists(), "the next start has nothing to recover");
}

#[tokio::test]
async fn damage_only_fails_readiness_and_status_if_recovery_is_off() {
    let (gateway, device, _) = damaged_while_running("[store]\nrecover_at_start = false").await;
    gateway.get(ALL_MEASUREMENTS).await.expect(500);
    // A successful commit to other pages does not clear the damaged state.
    gateway.measure(&device, "t", 1).await;
    let reason = gateway.get("/health/ready").anonymous().await.expect(503).text();
    assert!(reason.contains("the database is damaged") && reason.contains("tidegate recover"), "{reason}");
    let (is_healthy, status, _) = gateway.run(&["status"], "");
    assert!(!is_healthy && status.contains("the database is damaged"), "{status}");
    assert_eq!(gateway.metric("tidegate_ready").await, 0.0);
}

#[tokio::test]
async fn damage_found_at_startup_is_recovered_by_default() {
    let (mut gateway, _, stored) = damaged_while_running("").await;
    gateway.stop().await;
    gateway.start_process().await;
    let saved = gateway.get(ALL_MEASUREMENTS).await.expect(200).json()["measurements"].as_array().unwrap().len();
    assert!((stored - 60..stored).contains(&saved), "{saved} of {stored}");
}

#[tokio::test]
async fn a_recovery_that_cannot_finish_leads_to_the_degraded_mode() {
    let (mut gateway, device, _) = damaged_while_running("").await;
    gateway.stop().await;
    // A directory is in the way of the new database.
    fs::create_dir(gateway.data_dir().join("recovering-1.db")).unwrap();
    gateway.start_process().await;
    assert!(gateway.wait_for_status("gateway", "degraded").await.contains("the recovery has failed"));
    gateway.get(&format!("/inventory/managedObjects/{device}")).await.expect(200);
    gateway.post_measurement(&measurement(&device, "t", 1)).await.expect(503);
}

#[tokio::test]
async fn a_lost_database_starts_anew_from_the_site_file_and_refuses_old_tokens() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let token = gateway.token("Sub1", "reader").await;
    gateway.stop().await;
    fs::write(gateway.data_dir().join("tidegate.db"), "").unwrap();
    fs::write(gateway.path("site.toml"), "[subscriptions.Sub1]\napis = ['measurements']").unwrap();
    gateway.set_env("TIDEGATE_SITE", "site.toml");
    gateway.start_process().await;
    gateway.replace_generated_password().await;
    assert!(gateway.wait_for_status("gateway", "lost").await.contains("started anew"));
    assert_eq!(gateway.consumer_with_token(&token).await.err(), Some(401));
    gateway.consumer("Sub1", "reader").await;
}

#[tokio::test]
async fn background_task_panic_ends_the_process() {
    for (point, task) in [("judged", "pipeline"), ("records-written", "stream commits")] {
        let mut gateway = Gateway::start().await;
        let device = gateway.device("pump").await;
        gateway.put("/tidegate/v1/streams/weather", &json!({})).await.expect(201);
        gateway.set_env("TIDEGATE_FAULT", &format!("panic-at:{point}"));
        gateway.restart().await;
        let _ = gateway.post_measurement(&measurement(&device, "t", 1)).send().await;
        let _ = gateway.post(RECORDS, &json!({"key": "a", "payload": "1"})).send().await;
        let (code, log) = gateway.wait_for_failure().await;
        let line = log.lines().find(|line| line.contains("a background task panicked"));
        assert!(code == Some(1) && line.is_some_and(|line| line.contains(task)), "{log}");
    }
}

#[tokio::test]
async fn lost_partition_does_not_reuse_offsets() {
    let mut gateway = Gateway::start().await;
    let options = sqlx::sqlite::SqliteConnectOptions::new().filename(gateway.data_dir().join("tidegate.db"));
    let (stream, record) = ("/tidegate/v1/streams/new", json!({"key": "a", "payload": "1"}));
    gateway.put(stream, &json!({})).await.expect(201);
    gateway.restart().await;
    let mut offsets = Vec::new();
    for _ in 0..3 {
        // An open read keeps checkpoints from copying the record into the database file.
        let mut reader = sqlx::ConnectOptions::connect(&options.clone().read_only(true)).await.unwrap();
        sqlx::raw_sql("BEGIN; SELECT count(*) FROM msg").execute(&mut reader).await.unwrap();
        let stored = gateway.post(&format!("{stream}/records"), &record).await.expect(201).json();
        offsets.push(stored["offset"].as_u64().unwrap());
        gateway.kill9();
        reader.close().await.unwrap();
        delete_log(&gateway);
        gateway.start_process().await;
    }
    assert!(offsets.is_sorted_by(|earlier, later| earlier < later), "{offsets:?}");
}

#[tokio::test]
async fn power_cut_at_the_end_of_a_clean_stop_is_not_reported_as_a_loss() {
    let (mut gateway, ..) = killed_gateway("").await;
    let index = gateway.data_dir().join("tidegate.db-shm");
    let outdated_index = fs::read(&index).unwrap();
    gateway.start_process().await;
    gateway.stop().await;
    // The log was emptied on the disk, but neither file was deleted yet.
    fs::write(wal(&gateway), "").unwrap();
    fs::write(&index, outdated_index).unwrap();
    assert_check_passes(&gateway).await;
    gateway.start_process().await;
    assert!(!gateway.stderr().contains("are lost"), "{}", gateway.stderr());
}

async fn assert_check_passes(gateway: &Gateway) {
    let (is_valid, findings, error) = run_check(gateway, &["--data", gateway.data_dir().to_str().unwrap()]).await;
    assert!(is_valid, "{findings}{error}");
}

// The disk may write the blocks of an unflushed commit in any order. A frame header that spans two blocks then has its
// new salt, but the commit mark of the frame that was there before.
#[tokio::test]
async fn torn_last_commit_is_not_damage() {
    const FRAME_BYTES: u64 = PAGE_BYTES + 24;
    let (mut gateway, ..) = killed_gateway("").await;
    let index = gateway.data_dir().join("tidegate.db-shm");
    let frames = frame_counts(&index).0;
    fs::remove_file(index).unwrap();
    let mut log = fs::read(wal(&gateway)).unwrap();
    let offset_of = |frame: u64| (32 + frame * FRAME_BYTES) as usize;
    let is_commit = |frame: &u64| log[offset_of(*frame) + 4..][..4] != [0; 4];
    // The last commit ends in its commit frame and a padding frame, and starts with at least one other frame.
    let first = offset_of((0..frames - 2).rfind(is_commit).unwrap() + 1);
    log[first - 1] ^= 1;
    log[first..first + 8].copy_from_slice(&[0, 0, 0, 2, 0, 0, 0, 9]);
    fs::write(wal(&gateway), log).unwrap();
    assert_check_passes(&gateway).await;
    gateway.start_process().await;
    assert!(!gateway.stderr().contains("write-ahead log"), "{}", gateway.stderr());
    assert!(gateway.run(&["status"], "").0);
}

#[tokio::test]
async fn unflushed_commits_are_reported_as_lost_but_not_as_damage() {
    let (mut gateway, device, before) = killed_gateway("[store]\ndurability = 'second'").await;
    flip_a_bit(&gateway);
    assert_check_passes(&gateway).await;
    // What counts is how the previous run flushed.
    gateway.set_env("TIDEGATE_STORE__DURABILITY", "commit");
    gateway.start_process().await;
    let (_, status, _) = gateway.run(&["status"], "");
    assert!(status.contains("a power cut can do that") && !status.contains("damaged"), "{status}");
    let after = produce(&gateway, &device, 1).await;
    assert!(
        after.message > before.message && after.object > before.object && after.offset > before.offset,
        "{after:?} after {before:?}"
    );
}
