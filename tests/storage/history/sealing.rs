//! Sealing in the background, and `tidegate compact`.

use std::process::Stdio;

use super::{MEASUREMENTS, compact, days_ago, post_all, reading, select_number};
use crate::harness::{Gateway, eventually};
use crate::storage::crash::switches::FaultSwitches;

const ROWS: &str = "SELECT count(*) FROM measurement";
const SEALED: &str = "SELECT ifnull(sum(count), 0) FROM measurement_chunk";

/// Creates a device with `count` measurements from three days ago, one per second.
async fn device_with_history(gateway: &Gateway, count: i64) -> String {
    let device = gateway.device("meter").await;
    let start_ms = days_ago(3);
    let readings: Vec<_> = (0..count).map(|index| reading(&device, "power", start_ms + index * 1000, 1.5)).collect();
    post_all(gateway, &readings).await;
    device
}

async fn wait_for_rows(gateway: &Gateway, count: i64) {
    eventually("the old rows are deleted", async || (select_number(gateway, ROWS).await == count).then_some(())).await;
}

fn file_bytes(gateway: &Gateway) -> u64 {
    gateway.data_dir().join("tidegate.db").metadata().unwrap().len()
}

#[tokio::test]
async fn old_measurements_are_sealed_in_the_background() {
    let gateway = Gateway::with_config("[store]\nseal_interval_seconds = 1").await;
    let device = device_with_history(&gateway, 50).await;
    post_all(&gateway, &[reading(&device, "power", days_ago(0), 2.0)]).await;
    wait_for_rows(&gateway, 1).await;
    assert_eq!(gateway.metric("tidegate_measurements_sealed_total").await, 50.0);
    assert_eq!(gateway.metric("tidegate_sealing_failures_total").await, 0.0);
}

#[tokio::test]
async fn the_command_shrinks_the_file_of_a_running_or_stopped_gateway() {
    let mut gateway = Gateway::start().await;
    device_with_history(&gateway, 2000).await;
    gateway.restart().await;
    let before = file_bytes(&gateway);
    let (succeeded, output, errors) = gateway.run(&["compact"], "");
    assert!(succeeded && output.contains("sealed 2000 measurements"), "{output}{errors}");
    let after = file_bytes(&gateway);
    assert!(after + 200_000 < before && output.contains(&format!("now has {after}")), "{before}, {after}: {output}");

    device_with_history(&gateway, 500).await;
    let data = gateway.data_dir();
    let offline = ["compact", "--data", data.to_str().unwrap()];
    let (succeeded, _, errors) = gateway.run(&offline, "");
    assert!(!succeeded && errors.contains("the gateway is running"), "{errors}");
    gateway.stop().await;
    let before = file_bytes(&gateway);
    let (succeeded, output, errors) = gateway.run(&offline, "");
    assert!(succeeded && output.contains("sealed 500 measurements"), "{output}{errors}");
    assert!(file_bytes(&gateway) < before);

    // No row is left from which a start could derive the next id.
    gateway.start_process().await;
    device_with_history(&gateway, 1).await;
    let reused = "SELECT count(*) FROM measurement WHERE id <= (SELECT max(max_id) FROM measurement_chunk)";
    assert_eq!(select_number(&gateway, reused).await, 0);
    assert_eq!(select_number(&gateway, SEALED).await, 2500);
}

#[tokio::test]
async fn a_compaction_outlives_its_client_and_keeps_data_that_arrives_meanwhile() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().start().await;
    let device = device_with_history(&gateway, 10).await;
    switches.hold("seal-encoded");
    let mut client = gateway.cli_command(&["compact"], "").stderr(Stdio::null()).spawn().unwrap();
    switches.reached("seal-encoded").await;
    client.kill().unwrap();
    client.wait().unwrap();
    let first_ms = select_number(&gateway, "SELECT min(time) FROM measurement").await;
    post_all(&gateway, &[reading(&device, "power", first_ms + 1, 2.0)]).await;
    switches.release("seal-encoded");
    wait_for_rows(&gateway, 1).await;
    tokio::join!(compact(&gateway), compact(&gateway), compact(&gateway));
    assert_eq!(select_number(&gateway, SEALED).await, 11);

    let commits = gateway.metric("tidegate_commit_seconds_count").await;
    assert_eq!(compact(&gateway).await["sealed"], 0);
    let new_commits = gateway.metric("tidegate_commit_seconds_count").await - commits;
    assert_eq!(new_commits, 1.0, "an idle pass writes only the request's audit entry");
}

#[tokio::test]
async fn a_deletion_during_sealing_is_not_undone() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().start().await;
    device_with_history(&gateway, 10).await;
    let path = format!("{MEASUREMENTS}/{}", select_number(&gateway, "SELECT min(id) FROM measurement").await);
    switches.hold("seal-encoded");
    switches.hold("seal-committed");
    let deletion = async {
        switches.reached("seal-encoded").await;
        let release = async {
            // A deletion that ignored the lock would be committed in this time.
            gateway.device("other").await;
            switches.release("seal-encoded");
        };
        tokio::join!(async { gateway.delete(&path).await.expect(204) }, release);
        assert_eq!(select_number(&gateway, "SELECT count(*) FROM measurement_superseded").await, 9);
        switches.release("seal-committed");
    };
    tokio::join!(compact(&gateway), deletion);
    gateway.get(&path).await.expect(404);
    assert_eq!(select_number(&gateway, SEALED).await, 9);
}

#[tokio::test]
async fn a_failed_compaction_names_the_cause_and_can_be_repeated() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().start().await;
    device_with_history(&gateway, 10).await;
    switches.fail_commits();
    let (succeeded, _, errors) = gateway.run(&["compact"], "");
    assert!(!succeeded && errors.contains("the disk rejects writes"), "{errors}");
    assert_eq!(gateway.metric("tidegate_sealing_failures_total").await, 1.0);
    switches.allow_commits();
    assert_eq!(compact(&gateway).await["sealed"], 10);
}

#[tokio::test]
async fn a_full_store_starts_a_pass_early() {
    let gateway = Gateway::with_config("[store]\nmax_bytes = 4194304\nseal_interval_seconds = 86400").await;
    let device = gateway.device("camera").await;
    let mut measurement = reading(&device, "power", days_ago(3), 1.0);
    measurement["note"] = "x".repeat(100_000).into();
    let is_sealed = async || gateway.metric("tidegate_measurements_sealed_total").await > 0.0;
    while gateway.post(MEASUREMENTS, &measurement).await.status == 201 && !is_sealed().await {}
    let is_accepted = async || (gateway.post(MEASUREMENTS, &measurement).await.status == 201).then_some(());
    eventually("a pass starts", async || is_sealed().await.then_some(())).await;
    eventually("the store accepts measurements again", is_accepted).await;
}
