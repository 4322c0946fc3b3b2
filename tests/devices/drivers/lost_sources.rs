//! Values that an edited or deleted input no longer reads.

use std::time::Duration;

use serde_json::{Value, json};

use super::outages::modbus_input;
use super::{DEVICES, ModbusMock, wait_for_device};
use crate::devices::inputs::{INPUTS, connect, create_input, json_input, put_input};
use crate::harness::{Gateway, TEST_TIMEOUT};
use crate::rules::{StoppedClock, put_rule};

/// Lets grace periods pass until the value is unavailable, and returns its device.
async fn wait_for_loss(gateway: &Gateway, clock: &mut StoppedClock, device: &str, name: &str) -> Value {
    let passing = async {
        loop {
            let shown = gateway.get(&format!("{DEVICES}/{device}")).await.expect(200).json();
            if shown["values"][name]["quality"] == "unavailable" {
                return shown;
            }
            clock.advance(4_000);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, passing).await.expect("the value stays good")
}

async fn expect_total(gateway: &Gateway, clock: &mut StoppedClock, mock: &ModbusMock, total: u16) {
    clock.advance(1_000);
    mock.set(1, 0, &[total]);
    let expected = json!({"online": true, "values": {"total": {"value": total, "quality": null}}});
    wait_for_device(gateway, "meter", &expected).await;
}

#[tokio::test]
async fn only_values_that_nobody_reads_any_more_become_unavailable() {
    let clock = &mut StoppedClock::at("2027-03-01T12:00:00Z");
    let (mut gateway, mock) = tokio::join!(clock.gateway().start(), ModbusMock::start());
    (1..=3).for_each(|unit| mock.set(unit, 0, &[7, 1]));
    create_input(&gateway, "cellar", &modbus_input(&mock, 0.2, &["meter", "moved", "spare"])).await;
    for device in ["meter", "moved", "spare"] {
        wait_for_device(&gateway, device, &json!({"online": true})).await;
    }
    let mut pump = connect(&gateway, "pump").await;
    pump.subscribe("pump", 0).await;
    let rule = json!({
        "values": {"total": "meter/total"}, "when": "total > 5", "safe": "else",
        "then": [{"publish": "pump", "payload": "ON"}], "else": [{"publish": "pump", "payload": "OFF"}],
    });
    put_rule(&gateway, "pump", &rule).await.expect(201);
    expect_total(&gateway, clock, &mock, 8).await;
    assert_eq!(pump.receive().await.payload, b"ON");

    // Two other inputs take over two of the devices.
    gateway.delete(&format!("{INPUTS}/cellar")).await.expect(204);
    let mut input = modbus_input(&mock, 0.2, &["meter"]);
    create_input(&gateway, "basement", &input).await;
    create_input(&gateway, "sensors", &json_input("sensors/+")).await;
    expect_total(&gateway, clock, &mock, 9).await;
    pump.publish("sensors/moved", 1, r#"{"total": 3}"#).await;
    wait_for_device(&gateway, "moved", &json!({"values": {"total": {"value": 3}}})).await;
    wait_for_loss(&gateway, clock, "spare", "total").await;
    wait_for_device(&gateway, "spare", &json!({"online": false})).await;
    assert_eq!(wait_for_loss(&gateway, clock, "moved", "limit").await["values"]["total"]["quality"], Value::Null);

    input["driver"]["settings"]["maps"]["m"].as_array_mut().unwrap().pop();
    put_input(&gateway, "basement", &input).await.expect(200);
    expect_total(&gateway, clock, &mock, 10).await;
    assert_eq!(wait_for_loss(&gateway, clock, "meter", "limit").await["online"], true);
    pump.publish("pump", 0, "not switched").await;
    assert_eq!(pump.receive().await.payload, b"not switched");

    gateway.delete(&format!("{INPUTS}/basement")).await.expect(204);
    gateway.kill9();
    gateway.start_process().await;
    let mut pump = connect(&gateway, "pump").await;
    pump.subscribe("pump", 0).await;
    wait_for_loss(&gateway, clock, "meter", "total").await;
    assert_eq!(pump.receive().await.payload, b"OFF");
}
