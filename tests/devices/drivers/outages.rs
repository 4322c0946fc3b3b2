//! Equipment that fails is an offline device with unavailable values, and a problem until real data comes.

use std::time::Duration;

use nix::sys::termios::{InputFlags, tcgetattr};
use serde_json::{Value, json};

use super::guide::{telegram, wait_for_connections};
use super::{ModbusMock, PseudoTerminal, wait_for_device};
use crate::devices::inputs::{INPUTS, create_input, input_status, measurements_of, upload_script};
use crate::harness::{Gateway, eventually};
use crate::rules::{put_rule, wait_for_json};

pub(super) fn modbus_input(mock: &ModbusMock, seconds: f64, devices: &[&str]) -> Value {
    let registers = json!([
        {"name": "total", "table": "holding", "address": 0, "type": "u16", "class": "counter", "missing": 65_535},
        {"name": "limit", "table": "holding", "address": 1, "type": "u16", "writable": true},
    ]);
    let units: Vec<_> =
        (1..).zip(devices).map(|(id, device)| json!({"id": id, "device": device, "map": "m"})).collect();
    let settings = json!({"seconds": seconds, "maps": {"m": registers}, "units": units});
    json!({"connect": mock.url(), "driver": {"plugin": "modbus", "settings": settings}})
}

/// Call this before the input's mock is dropped, because another test may get its port.
async fn delete_input(gateway: &Gateway, name: &str) {
    gateway.delete(&format!("{INPUTS}/{name}")).await.expect(204);
}

async fn wait_for_offline_alarm(gateway: &Gateway, device: &str) {
    let id = wait_for_device(gateway, device, &json!({"online": false})).await["objectId"].take();
    let alarms = format!("/alarm/alarms?source={}", id.as_str().unwrap());
    wait_for_json(gateway, &alarms, "/alarms/0", &json!({"status": "ACTIVE", "text": "Offline"})).await;
}

async fn check_failing_unit(gateway: &Gateway) {
    let mock = ModbusMock::start().await;
    mock.set(1, 0, &[7, 1]);
    create_input(gateway, "cellar", &modbus_input(&mock, 0.1, &["meter"])).await;
    let good = json!({"online": true, "values": {"total": {"value": 7, "quality": null}, "limit": {"quality": null}}});
    assert_eq!(wait_for_device(gateway, "meter", &good).await["descriptions"]["total"]["class"], "counter");

    mock.set(1, 0, &[65_535]);
    let values = json!({"total": {"value": 7, "quality": "unavailable"}, "limit": {"quality": null}});
    wait_for_device(gateway, "meter", &json!({"online": true, "values": values})).await;

    mock.on_response(|request, _| [&request[..4], &[0, 3, 1, 0x83, 4]].concat());
    wait_for_offline_alarm(gateway, "meter").await;
    wait_for_device(gateway, "meter", &json!({"values": {"limit": {"value": 1, "quality": "unavailable"}}})).await;

    mock.set(1, 0, &[7]);
    mock.on_response(|_, response| response);
    wait_for_device(gateway, "meter", &good).await;
    delete_input(gateway, "cellar").await;
}

async fn check_units_that_have_never_answered(gateway: &Gateway) {
    let mock = ModbusMock::start().await;
    create_input(gateway, "wrong-id", &modbus_input(&mock, 1.0, &["ghost"])).await;
    let unreachable = ModbusMock::start().await;
    unreachable.set_reachable(false);
    create_input(gateway, "unreachable", &modbus_input(&unreachable, 1.0, &["first", "second"])).await;
    let unplugged = format!("serial://{}?baud=9600", gateway.path("unplugged").display());
    let driver = json!({"plugin": "p1", "settings": {"device": "unplugged"}});
    create_input(gateway, "unplugged", &json!({"connect": unplugged, "driver": driver})).await;
    for device in ["ghost", "first", "second", "unplugged"] {
        wait_for_offline_alarm(gateway, device).await;
    }
    let rule = json!({"values": {"t": "ghost/total"}, "when": "t > 1", "then": [{"set": "ghost/limit", "to": 5}]});
    put_rule(gateway, "for-a-dead-unit", &rule).await.expect(201);
    delete_input(gateway, "wrong-id").await;
    delete_input(gateway, "unreachable").await;
}

/// Waits for the first problem of an input, and then checks that it has one until it has connected twice more.
async fn expect_lasting_problem(gateway: &Gateway, input: &str) {
    let is_failing = |status: &Value| status["problems"].is_array() || status["connectionError"].is_string();
    let first = eventually("a problem", async || Some(input_status(gateway, input).await).filter(is_failing)).await;
    eventually("further connections", async || {
        let status = input_status(gateway, input).await;
        assert!(is_failing(&status), "{input}: {status}");
        (status["driver"]["connections"].as_u64()? > first["driver"]["connections"].as_u64()? + 1).then_some(())
    })
    .await;
}

async fn check_silent_meter(gateway: &Gateway, port: &PseudoTerminal) {
    let driver = json!({"plugin": "p1", "settings": {"device": "grid", "timeoutSeconds": 1}});
    create_input(gateway, "grid", &json!({"connect": port.url() + "&dataBits=7&parity=even", "driver": driver})).await;
    wait_for_connections(gateway, "grid", 1).await;
    assert!(tcgetattr(&port.port).unwrap().input_flags.contains(InputFlags::INPCK));
    expect_lasting_problem(gateway, "grid").await;
    wait_for_offline_alarm(gateway, "grid").await;

    eventually("a telegram ends the problem", async || {
        port.write(telegram(300).as_bytes()).await;
        input_status(gateway, "grid").await["problems"].is_null().then_some(())
    })
    .await;
    wait_for_device(gateway, "grid", &json!({"values": {"power": {"value": 300, "quality": "unavailable"}}})).await;
}

/// The silence is longer than the time after which a connection would end an outage.
async fn check_silent_script(gateway: &Gateway, port: &PseudoTerminal) {
    let script = "export const silenceSeconds = 3; export function onLine() {}";
    upload_script(gateway, "listener&world=driver", script).await.expect(201);
    create_input(gateway, "script", &json!({"connect": port.url(), "driver": {"plugin": "listener"}})).await;
    expect_lasting_problem(gateway, "script").await;
}

async fn check_idle_connections(gateway: &Gateway) {
    let mock = ModbusMock::start().await;
    mock.set(1, 0, &[7, 1]);
    mock.close_idle_connections_after(Duration::from_millis(1500));
    let mut input = modbus_input(&mock, 300.0, &["idle"]);
    input["driver"]["settings"]["timeoutMs"] = 30_000.into();
    create_input(gateway, "idle", &input).await;
    eventually("the third connection", async || (mock.connections() >= 3).then_some(())).await;
    wait_for_device(gateway, "idle", &json!({"online": true})).await;
    assert_eq!(input_status(gateway, "idle").await["connectionError"], Value::Null);
    assert_eq!(measurements_of(gateway, "idle").await.len(), 1);

    mock.set_reachable(false);
    wait_for_offline_alarm(gateway, "idle").await;
    mock.set_reachable(true);
    wait_for_device(gateway, "idle", &json!({"online": true})).await;
    delete_input(gateway, "idle").await;
}

#[tokio::test]
async fn dead_equipment_is_offline_and_a_problem_until_real_data_comes() {
    // They outlive the gateway, because another test may get the same pseudo-terminals next.
    let ports = [PseudoTerminal::open(), PseudoTerminal::open()];
    let gateway = Gateway::start().await;
    let rule = json!({"values": {"online": "*/online"}, "when": "!online", "then": [{"alarm": "Offline"}]});
    put_rule(&gateway, "offline", &rule).await.expect(201);
    tokio::join!(
        check_failing_unit(&gateway),
        check_units_that_have_never_answered(&gateway),
        check_silent_meter(&gateway, &ports[0]),
        check_silent_script(&gateway, &ports[1]),
        check_idle_connections(&gateway),
    );
}
