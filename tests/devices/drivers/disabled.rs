//! Inputs with `enabled = false`.

use serde_json::{Value, json};

use super::definitions::run;
use super::outages::modbus_input;
use super::{DEVICES, ModbusMock, PseudoTerminal, wait_for_device};
use crate::devices::inputs::{
    INPUTS, connect, create_input, input_status, json_input, put_input, reading, wait_for_status, wait_for_values,
};
use crate::harness::Gateway;
use crate::rules::{put_rule, wait_for_rule};

const NO_MATCHING_SUBSCRIBERS: u8 = 0x10;

async fn set_enabled(gateway: &Gateway, name: &str, enabled: bool) {
    let mut input = gateway.get(&format!("{INPUTS}/{name}")).await.expect(200).json();
    input["enabled"] = enabled.into();
    assert_eq!(put_input(gateway, name, &input).await.expect(200).json()["enabled"], enabled);
}

#[tokio::test]
async fn a_disabled_driver_leaves_its_equipment_alone_and_its_values_are_unavailable() {
    let (mut gateway, mock) = tokio::join!(Gateway::start(), ModbusMock::start());
    mock.set(1, 0, &[7, 1]);
    create_input(&gateway, "cellar", &modbus_input(&mock, 0.1, &["meter"])).await;
    let good = json!({"online": true, "values": {"total": {"value": 7, "quality": null}}});
    wait_for_device(&gateway, "meter", &good).await;

    set_enabled(&gateway, "cellar", false).await;
    let connections = mock.connections();
    gateway.restart().await;
    let site = json!({"inputs": {"cellar": modbus_input(&mock, 0.2, &["meter"])}});
    gateway.put("/tidegate/v1/site", &site).await.expect(200);
    check_port_is_released(&gateway).await;
    wait_for_device(&gateway, "meter", &json!({"online": false, "values": {"total": {"quality": "unavailable"}}}))
        .await;
    let command = gateway.put(&format!("{DEVICES}/meter/values/limit"), &json!({"value": 2}));
    command.await.expect_error(422, "tidegate input enable cellar");
    gateway.post(&format!("{INPUTS}/cellar/query"), &json!({})).await.expect_error(409, "is disabled");
    assert_eq!(input_status(&gateway, "cellar").await["connectionError"], Value::Null);
    assert_eq!(gateway.metric("tidegate_input_failing").await, 0.0);
    assert!(run(&gateway, "export", &[]).await.unwrap().contains("enabled = false"));
    assert_eq!(mock.connections(), connections);

    set_enabled(&gateway, "cellar", true).await;
    wait_for_device(&gateway, "meter", &good).await;
}

#[tokio::test]
async fn a_safe_command_is_a_problem_until_its_input_is_enabled() {
    let gateway = Gateway::with_config("[commands]\ntimeout_seconds = 1").await;
    let mock = ModbusMock::start().await;
    mock.set(1, 0, &[7, 1]);
    create_input(&gateway, "cellar", &modbus_input(&mock, 0.1, &["heater"])).await;
    wait_for_device(&gateway, "heater", &json!({"values": {"limit": {"value": 1}}})).await;
    set_enabled(&gateway, "cellar", false).await;

    create_input(&gateway, "sensors", &json_input("sensors/+")).await;
    let rule = json!({"values": {"t": "tank/t"}, "when": "t > 60", "then": [{"set": "heater/limit", "to": 0}]});
    put_rule(&gateway, "overheating", &rule).await.expect(201);
    connect(&gateway, "tank").await.publish("sensors/tank", 1, r#"{"t": 70}"#).await;
    wait_for_rule(&gateway, "overheating", "/problem", &json!("could not set heater/limit")).await;
    assert!(mock.writes().is_empty());

    set_enabled(&gateway, "cellar", true).await;
    wait_for_device(&gateway, "heater", &json!({"values": {"limit": {"value": 0}}})).await;
    wait_for_rule(&gateway, "overheating", "", &json!({"problem": null})).await;
}

async fn check_port_is_released(gateway: &Gateway) {
    let terminal = PseudoTerminal::open();
    let input = json!({"enabled": true, "connect": terminal.url(), "driver": {"plugin": "modbus"}});
    create_input(gateway, "bus", &input).await;
    wait_for_status(gateway, "bus", &json!({"driver": {"isConnected": true}})).await;
    set_enabled(gateway, "bus", false).await;
    create_input(gateway, "spare", &input).await;
    wait_for_status(gateway, "spare", &json!({"driver": {"isConnected": true}})).await;
    put_input(gateway, "bus", &input).await.expect_error(422, "already uses this serial port");
    set_enabled(gateway, "spare", false).await;
}

#[tokio::test]
async fn other_disabled_inputs_refuse_or_count_what_they_do_not_read() {
    let gateway = Gateway::start().await;
    create_input(&gateway, "plugs", &json_input("plugs/+")).await;
    let mut client = connect(&gateway, "plug").await;
    for (value, enabled) in [(1, true), (2, false), (3, true)] {
        set_enabled(&gateway, "plugs", enabled).await;
        let reason = client.publish("plugs/a", 1, reading(value)).await;
        assert_eq!(reason, if enabled { 0 } else { NO_MATCHING_SUBSCRIBERS });
    }
    assert_eq!(wait_for_values(&gateway, "a", 2).await, [1, 3]);
    assert_eq!(input_status(&gateway, "plugs").await["dropped"]["disabled"], 1);

    let secret = "sixteen-characters";
    create_input(
        &gateway,
        "hook",
        &json!({"enabled": false, "webhook": {"secret": secret}, "decoder": {"plugin": "json"}}),
    )
    .await;
    let request = gateway.post("/tidegate/v1/webhooks/edge/hook", &json!({})).bearer(secret);
    request.await.expect_error(503, "is disabled");
    let status = gateway.get("/tidegate/v1/status").await.text();
    assert!(status.contains("1 dropped, 0 refused; disabled: hook"), "{status}");

    create_input(&gateway, "probe", &json!({"host": {}})).await;
    wait_for_device(&gateway, "probe", &json!({"online": true})).await;
    set_enabled(&gateway, "probe", false).await;
    wait_for_device(&gateway, "probe", &json!({"online": false})).await;
    set_enabled(&gateway, "probe", true).await;
    wait_for_device(&gateway, "probe", &json!({"online": true})).await;
}
