//! Commands through a driver: each is written at most once, and only while it is pending.

use serde_json::json;

use super::{ModbusMock, set_value, wait_for_device};
use crate::devices::commands::expect_result;
use crate::devices::inputs::{
    assert_notice, create_input, find_device, input_status, register_device, wait_for_status,
};
use crate::harness::{Gateway, eventually};
use crate::storage::crash::switches::FaultSwitches;

/// The timeout also determines how soon the driver polls an offline unit again.
async fn install_heater(gateway: &Gateway, timeout_ms: u32) -> ModbusMock {
    let mock = ModbusMock::start().await;
    mock.set(1, 0, &[20, 0]);
    let registers = json!([
        {"name": "temperature", "table": "holding", "address": 0, "type": "u16"},
        {"name": "limit", "table": "holding", "address": 1, "type": "u16", "writable": true},
    ]);
    let units = json!([{"id": 1, "device": "heater", "registers": registers}]);
    let settings = json!({"seconds": 0.2, "writeSeconds": 0, "timeoutMs": timeout_ms, "units": units});
    let input = json!({"connect": mock.url(), "driver": {"plugin": "modbus", "settings": settings}});
    create_input(gateway, "cellar", &input).await;
    wait_for_device(gateway, "heater", &json!({"online": true})).await;
    mock
}

async fn set_limit(gateway: &Gateway, limit: u16) -> String {
    set_value(gateway, "heater/limit", json!(limit), "10m").await
}

/// Waits for the last of `expected`, and checks all writes so far.
async fn expect_writes(mock: &ModbusMock, expected: &[u16]) {
    eventually("the write arrives", async || (mock.writes().len() >= expected.len()).then_some(())).await;
    let written: Vec<u16> = mock.writes().into_iter().flat_map(|(_, _, registers)| registers).collect();
    assert_eq!(written, expected);
}

#[tokio::test]
async fn write_is_not_repeated_after_a_hang_up_or_a_crash() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().start().await;
    let mock = install_heater(&gateway, 60_000).await;
    // A write of one register is the only request that equals its response.
    mock.on_response(|request, response| if request == response { Vec::new() } else { response });
    let interrupted = set_limit(&gateway, 1).await;
    expect_writes(&mock, &[1]).await;
    mock.set_reachable(true);
    expect_result(&gateway, &interrupted, "unknown").await;

    let killed = set_limit(&gateway, 2).await;
    expect_writes(&mock, &[1, 2]).await;
    gateway.kill9();
    mock.on_response(|_, response| response);
    gateway.start_process().await;
    expect_result(&gateway, &killed, "unknown").await;
    expect_result(&gateway, &set_limit(&gateway, 3).await, "confirmed").await;
    expect_writes(&mock, &[1, 2, 3]).await;
    assert_eq!(mock.connections(), 3);

    switches.fail_commits();
    assert_notice(&gateway, "cellar", "lost readings", "readings were not stored").await;
    assert!(input_status(&gateway, "cellar").await["refused"].as_u64().unwrap() > 0);
    switches.allow_commits();
    mock.set(1, 0, &[21]);
    wait_for_device(&gateway, "heater", &json!({"values": {"temperature": {"value": 21}}})).await;
}

#[tokio::test]
async fn commands_of_users_operations_and_rules_wait_for_the_equipment() {
    let gateway = Gateway::start().await;
    let mock = install_heater(&gateway, 1_000).await;
    let disconnect = async || {
        mock.set_reachable(false);
        wait_for_status(&gateway, "cellar", &json!({"driver": {"isConnected": false}})).await;
        wait_for_device(&gateway, "heater", &json!({"online": false})).await;
    };
    disconnect().await;
    let expired = set_value(&gateway, "heater/limit", json!(1), "2s").await;
    expect_result(&gateway, &expired, "failed").await;
    let cancelled = set_limit(&gateway, 2).await;
    gateway.delete(&cancelled).await;
    expect_result(&gateway, &cancelled, "cancelled").await;
    let replaced = set_limit(&gateway, 3).await;
    let device = find_device(&gateway, "heater").await.unwrap();
    let operation = json!({"deviceId": device, "tidegate_SetValue": {"name": "limit", "value": 4, "timeout": "10m"}});
    gateway.post("/devicecontrol/operations", &operation).await.expect(201);
    expect_result(&gateway, &replaced, "replaced").await;
    mock.set_reachable(true);
    expect_writes(&mock, &[4]).await;
    wait_for_device(&gateway, "heater", &json!({"online": true, "values": {"limit": {"value": 4}}})).await;

    // A rule tries again, because its first command was never written.
    let room = register_device(&gateway, "room", "room").await;
    let action = json!({"set": "heater/limit", "to": 5, "timeout": "2s"});
    let rule = json!({"values": {"t": "room/t"}, "when": "t > 10", "then": [action]});
    gateway.put("/tidegate/v1/rules/protect", &rule).await.expect(201);
    disconnect().await;
    let time = jiff::Timestamp::now().to_string();
    let reading = json!({"source": {"id": room}, "type": "climate", "time": time, "t": {"t": {"value": 30}}});
    gateway.post_measurement(&reading).await.expect(201);
    let has_alarm = async || gateway.get("/alarm/alarms").await.text().find("the driver has not sent it");
    eventually("the rule's command fails", has_alarm).await;
    mock.set_reachable(true);
    expect_writes(&mock, &[4, 5]).await;
}

#[tokio::test]
async fn started_write_is_not_recorded_as_withdrawn() {
    let gateway = Gateway::start().await;
    let mock = install_heater(&gateway, 60_000).await;
    mock.on_response(|request, response| if request == response { Vec::new() } else { response });
    let overtaken = set_limit(&gateway, 1).await;
    expect_writes(&mock, &[1]).await;
    let cancelled = set_limit(&gateway, 2).await;
    let result = expect_result(&gateway, &overtaken, "unknown").await;
    assert_eq!(result["reason"], "it was sent, but a newer command came before its confirmation");

    mock.set_reachable(true);
    expect_writes(&mock, &[1, 2]).await;
    gateway.delete(&cancelled).await;
    let result = expect_result(&gateway, &cancelled, "cancelled").await;
    assert!(result["reason"].as_str().unwrap().ends_with("but it was already sent"), "{result}");
}
