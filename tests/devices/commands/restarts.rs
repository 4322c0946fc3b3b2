//! Commands after a crash, with a wrong clock, and with a failing disk.

use serde_json::json;

use super::{Fan, expect_result, put_value, set, set_with_timeout};
use crate::harness::{Gateway, eventually};
use crate::storage::backup::{backup, restore};
use crate::storage::crash::switches::FaultSwitches;

const HOUR_MS: i64 = 3_600_000;
const NOTHING: [&str; 0] = [];

async fn start_with_clock_offset(gateway: &mut Gateway, offset_ms: i64) {
    let file = gateway.path("clock-offset");
    std::fs::write(&file, offset_ms.to_string()).unwrap();
    gateway.set_env("TIDEGATE_FAULT_CLOCK", file.to_str().unwrap());
    gateway.start_process().await;
}

#[tokio::test]
async fn crash_resumes_only_repeatable_commands_that_are_in_time() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().start().await;
    Fan::install(&gateway).await.0.disconnect().await;
    switches.hold("command-finished");
    let replaced = set_with_timeout(&gateway, "POWER", json!(true), "1d").await;
    let expired = set_with_timeout(&gateway, "POWER", json!(false), "30m").await;
    let toggle = set_with_timeout(&gateway, "Toggle", json!(true), "1d").await;
    let resumed = set_with_timeout(&gateway, "White", json!(7), "1d").await;
    let older = set_with_timeout(&gateway, "Mode", json!("eco"), "1d").await;
    switches.reached("command-finished").await;
    gateway.kill9();
    switches.release("command-finished");

    // An earlier release stored such an operation like any other.
    let sql = r#"UPDATE operation SET body = CAST('"tidegate_SetValue":{"name":"Mode","value":"eco"},"status":"PENDING"'
                 AS BLOB) WHERE id = (SELECT max(id) FROM command);
                 DELETE FROM command WHERE id = (SELECT max(id) FROM command)"#;
    let mut database = gateway.database().await;
    sqlx::raw_sql(sql).execute(&mut database).await.unwrap();
    sqlx::Connection::close(database).await.unwrap();

    // On a machine that has just booted, a shorter gap would look like a clock that stood still.
    start_with_clock_offset(&mut gateway, 3 * HOUR_MS).await;
    for (command, state) in [(&replaced, "replaced"), (&expired, "failed"), (&toggle, "unknown")] {
        expect_result(&gateway, command, state).await;
    }
    gateway.get(&older).await.expect_error(404, "no such command");
    assert_eq!(Fan::connect(&gateway).await.drain(&gateway).await, ["White 7"]);

    gateway.kill9();
    start_with_clock_offset(&mut gateway, -30 * 365 * 24 * HOUR_MS).await;
    expect_result(&gateway, &resumed, "discarded").await;
    assert_eq!(Fan::connect(&gateway).await.drain(&gateway).await, NOTHING);

    // A schedule follows the estimated time.
    let path = "/tidegate/v1/rules/morning";
    gateway.put(path, &json!({"at": "07:00", "then": [{"set": "fan/POWER", "to": true}]})).await.expect(201);
    let is_planned = async || gateway.get(path).await.json()["status"]["instances"][0]["nextTimer"].is_object();
    eventually("the schedule has a next time", async || is_planned().await.then_some(())).await;
}

#[tokio::test]
async fn restored_backup_sends_none_of_its_commands() {
    let mut gateway = Gateway::start().await;
    Fan::install(&gateway).await.0.disconnect().await;
    let cancelled = set_with_timeout(&gateway, "POWER", json!(true), "1d").await;
    let toggle = set_with_timeout(&gateway, "Toggle", json!(true), "1d").await;
    let file = gateway.path("backup.db");
    backup(&gateway, &file).await;
    gateway.delete(&cancelled).await.expect(200);

    restore(&mut gateway, &file).await;
    let discarded = expect_result(&gateway, &cancelled, "discarded").await;
    assert!(discarded["reason"].as_str().unwrap().contains("restored"), "{discarded}");
    expect_result(&gateway, &toggle, "unknown").await;

    // A command of the restored gateway survives a crash.
    set_with_timeout(&gateway, "White", json!(7), "1d").await;
    gateway.kill9();
    start_with_clock_offset(&mut gateway, 3 * HOUR_MS).await;
    assert_eq!(Fan::connect(&gateway).await.drain(&gateway).await, ["White 7"]);
}

#[tokio::test]
async fn failed_commit_presses_no_button_and_loses_no_result() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().start().await;
    Fan::install(&gateway).await.0.disconnect().await;
    switches.hold("command-finished");
    let replaced = set(&gateway, "White", json!(1)).await;
    set(&gateway, "White", json!(2)).await;
    switches.reached("command-finished").await;
    switches.fail_commits();
    assert!(put_value(&gateway, "Toggle", &json!({"value": true})).await.status >= 500);
    switches.release("command-finished");
    assert_eq!(gateway.get(&format!("{replaced}?wait=1")).await.json()["state"], "pending");

    switches.allow_commits();
    expect_result(&gateway, &replaced, "replaced").await;
    assert_eq!(Fan::connect(&gateway).await.drain(&gateway).await, ["White 2"]);
}
