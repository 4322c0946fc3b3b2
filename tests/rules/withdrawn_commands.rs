//! A heater is switched off by its old route when its device stops announcing or declaring the command.

use serde_json::json;

use super::{connect_devices, expect_message, put_rule, wait_for_confirmation, wait_for_rule, wait_until_settable};
use crate::devices::inputs::{create_input, json_input, publish, upload_script};
use crate::harness::{Gateway, Mqtt5Client};

const CONFIG: &str = "homeassistant/switch/heater/power/config";

async fn switch_on(gateway: &Gateway, client: &mut Mqtt5Client) {
    create_input(gateway, "sensors", &json_input("sensors/+")).await;
    wait_until_settable(gateway, "heater", "power").await;
    let set = |is_on: bool| json!([{"set": "heater/power", "to": is_on}]);
    let rule = json!({"values": {"t": "room/t"}, "when": "t < 19", "then": set(true), "else": set(false)});
    put_rule(gateway, "heat", &rule).await.expect(201);
    publish(client, "sensors/room", r#"{"t":17}"#).await;
    expect_message(client, "down/heater", "ON").await;
}

#[tokio::test]
async fn withdrawn_announcement_switches_off_and_the_rule_takes_over_once_it_is_back() {
    let gateway = Gateway::shared().await;
    create_input(&gateway, "home", &json!({"discovery": "homeassistant"})).await;
    let mut client = connect_devices(&gateway).await;
    let switch = json!({"stat_t": "up/heater", "cmd_t": "down/heater", "dev": {"ids": "heater", "name": "heater"}});
    client.retain(CONFIG, switch.to_string()).await;
    switch_on(&gateway, &mut client).await;
    publish(&mut client, "up/heater", "ON").await;
    wait_for_confirmation(&gateway, "heat").await;

    client.retain(CONFIG, "").await;
    // The device may have missed the first message.
    for _ in 0..2 {
        expect_message(&mut client, "down/heater", "OFF").await;
    }
    let device = gateway.get("/tidegate/v1/devices/heater").await.expect(200).json();
    assert!(device["settable"]["power"].is_null(), "{device}");

    client.retain(CONFIG, switch.to_string()).await;
    wait_until_settable(&gateway, "heater", "power").await;
    publish(&mut client, "up/heater", "OFF").await;
    while client.receive().await.payload != b"ON" {}
}

#[tokio::test]
async fn command_that_is_no_longer_declared_is_switched_off() {
    let gateway = Gateway::shared().await;
    let script = "export const commandTopics = ['down/+'];
        export function onMessage(msg, context) {
          const { commands, power } = JSON.parse(new TextDecoder().decode(msg.payload));
          context.declareCommands(msg.wildcards[0], { commands });
          context.reportValues(msg.wildcards[0], { power });
        }
        export function encode(command) {
          return { topic: `down/${command.externalId}`, payload: command.value ? 'ON' : 'OFF' };
        }";
    upload_script(&gateway, "plug&world=decoder", script).await.expect(201);
    create_input(&gateway, "plugs", &json!({"topic": "up/+", "decoder": {"plugin": "plug"}})).await;
    let mut client = connect_devices(&gateway).await;
    publish(&mut client, "up/heater", r#"{"commands":{"power":{"type":"onOff"}},"power":false}"#).await;
    switch_on(&gateway, &mut client).await;

    publish(&mut client, "up/heater", r#"{"commands":{},"power":true}"#).await;
    expect_message(&mut client, "down/heater", "OFF").await;
    publish(&mut client, "up/heater", r#"{"commands":{},"power":false}"#).await;
    wait_for_rule(&gateway, "heat", "/problem", &json!("could not set heater/power")).await;
}
