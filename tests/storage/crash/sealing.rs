//! Kills, races, failed commits, backups and recoveries between the steps of sealing.

use std::fs;
use std::time::Duration;

use rusqlite::Connection;

use super::switches::FaultSwitches;
use crate::harness::{Gateway, TestRequest, eventually};
use crate::storage::database::run_check;
use crate::storage::history::sample::{
    SUPERSEDED_ROWS, all_measurements, assert_passes_check, assert_same, id_of, post_sample, sample_day,
};
use crate::storage::history::{MEASUREMENTS, compact, reading, select_number};
use crate::storage::recover::{assert_contains, database, recover, write_at};

const ROWS: &str = "SELECT count(*) FROM measurement";

fn compaction(gateway: &Gateway) -> TestRequest {
    gateway.call("POST", "/tidegate/v1/compact")
}

#[tokio::test]
async fn kill_at_any_step_of_sealing_changes_no_response() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().config("[store]\nseal_interval_seconds = 0").start().await;
    let devices = post_sample(&gateway, 0).await;
    let mut expected = all_measurements(&gateway, &devices).await;
    // The first pass creates chunks, and the second merges late data into one.
    for pass in 0..2 {
        let late = reading(&devices[0], "flow", sample_day(0) + 1 + pass, -1.0);
        expected.push(gateway.post_measurement(&late).await.expect(201).json());
        for point in ["seal-encoded", "seal-committed", "seal-swept"] {
            switches.hold(point);
            let request = tokio::spawn(compaction(&gateway).send());
            switches.reached(point).await;
            if point == "seal-committed" {
                assert!(select_number(&gateway, SUPERSEDED_ROWS).await > 0);
                // In the first pass, this measurement is both in a chunk and in a superseded row.
                let path = format!("{MEASUREMENTS}/{}", id_of(&expected.remove(0)));
                gateway.delete(&path).await.expect(204);
                gateway.get(&path).await.expect(404);
                // The sweep must skip this row, although it is in the sweep's range.
                expected.push(gateway.post_measurement(&late).await.expect(201).json());
                assert_same(&all_measurements(&gateway, &devices).await, &expected);
            }
            gateway.kill9();
            assert!(request.await.unwrap().is_err(), "the compaction finished before {point}");
            switches.release(point);
            assert_passes_check(&gateway).await;
            gateway.start_process().await;
            let is_swept = async || (select_number(&gateway, SUPERSEDED_ROWS).await == 0).then_some(());
            eventually("the start resumes the sweep", is_swept).await;
            assert_same(&all_measurements(&gateway, &devices).await, &expected);
        }
        compact(&gateway).await;
        assert_eq!(select_number(&gateway, ROWS).await, 0);
    }
    assert_same(&all_measurements(&gateway, &devices).await, &expected);
    assert_passes_check(&gateway).await;
}

#[tokio::test]
async fn deletion_from_a_chunk_does_not_lose_late_data_that_is_being_sealed() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().start().await;
    let devices = post_sample(&gateway, 0).await;
    let mut expected = all_measurements(&gateway, &devices).await;
    compact(&gateway).await;
    let late = reading(&devices[0], "flow", sample_day(0) + 1, -1.0);
    expected.push(gateway.post_measurement(&late).await.expect(201).json());
    switches.hold("chunk-rewrite");
    let deletion = tokio::spawn(gateway.delete(&format!("{MEASUREMENTS}/{}", id_of(&expected.remove(0)))).send());
    switches.reached("chunk-rewrite").await;
    let release = async {
        // Without the history's lock, the compaction would rewrite the same chunk in this time.
        tokio::time::sleep(Duration::from_millis(300)).await;
        switches.release("chunk-rewrite");
    };
    let (result, ()) = tokio::join!(compact(&gateway), release);
    assert_eq!(result["sealed"], 1);
    deletion.await.unwrap().unwrap().expect(204);
    assert_same(&all_measurements(&gateway, &devices).await, &expected);
}

#[tokio::test]
async fn failed_commit_in_either_phase_of_sealing_changes_no_response() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().start().await;
    let devices = post_sample(&gateway, 0).await;
    let expected = all_measurements(&gateway, &devices).await;
    for point in ["seal-encoded", "seal-committed"] {
        switches.hold(point);
        let fail = async {
            switches.reached(point).await;
            switches.fail_commits();
            switches.release(point);
        };
        let (response, ()) = tokio::join!(compaction(&gateway).send(), fail);
        assert_contains(&response.unwrap().text(), &[r#""phase":"failed""#]);
        switches.allow_commits();
        assert_same(&all_measurements(&gateway, &devices).await, &expected);
    }
    compact(&gateway).await;
    assert_eq!(select_number(&gateway, ROWS).await, 0);
    assert_same(&all_measurements(&gateway, &devices).await, &expected);
}

#[tokio::test]
async fn backup_and_recovery_before_the_sweep_keep_each_measurement_once() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().start().await;
    let devices = post_sample(&gateway, 0).await;
    let expected = all_measurements(&gateway, &devices).await;
    switches.hold("seal-committed");
    let back_up = async {
        switches.reached("seal-committed").await;
        assert!(select_number(&gateway, SUPERSEDED_ROWS).await > 0);
        let backup = gateway.call("POST", "/tidegate/v1/backup").await.expect(200);
        switches.release("seal-committed");
        backup.body
    };
    let (_, backup) = tokio::join!(compact(&gateway), back_up);

    let file = database(&gateway);
    for damage in ["none", "header", "chunks"] {
        gateway.stop().await;
        fs::write(&file, &backup).unwrap();
        match damage {
            "header" => write_at(&file, 0, &[0; 100]),
            "chunks" => {
                Connection::open(&file).unwrap().execute_batch("DELETE FROM measurement_chunk").unwrap();
                let (_, findings, _) = run_check(&gateway, &["--data", "data"]).await;
                assert_contains(&findings, &["marked as sealed, but are in no chunk"]);
            }
            _ => assert_passes_check(&gateway).await,
        }
        if damage != "none" {
            assert_contains(&recover(&gateway).await, &["No data was lost."]);
        }
        gateway.start_process().await;
        assert_same(&all_measurements(&gateway, &devices).await, &expected);
        compact(&gateway).await;
        assert_eq!(select_number(&gateway, ROWS).await, 0, "{damage}");
        assert_eq!(select_number(&gateway, "SELECT sum(count) FROM measurement_chunk").await, 600, "{damage}");
    }
}
