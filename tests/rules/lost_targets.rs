//! A heater is switched off before its device, its command or its input is deleted or disabled.

use serde_json::{Value, json};

use super::administration::{assert_contains, run};
use super::{
    connect_devices, create_plug_input, expect_message, obey, put_rule, wait_for_confirmation, wait_for_rule,
    wait_until_settable,
};
use crate::devices::inputs::{create_input, json_input, publish};
use crate::harness::{Gateway, Mqtt5Client, TestRequest};

const HEATER: &str = "/tidegate/v1/devices/heater";
const PLUGS: &str = "/tidegate/v1/inputs/plugs";

/// The rule `heat` has switched the heater on. Its sensor has another input.
async fn start_heating() -> (Gateway, Mqtt5Client) {
    let gateway = Gateway::start().await;
    create_plug_input(&gateway).await;
    create_input(&gateway, "sensors", &json_input("sensors/+")).await;
    let mut client = connect_devices(&gateway).await;
    publish(&mut client, "up/heater", r#"{"power":false}"#).await;
    wait_until_settable(&gateway, "heater", "power").await;
    let set = |is_on: bool| json!([{"set": "heater/power", "to": is_on}]);
    let rule = json!({"values": {"t": "room/t"}, "when": "t < 19", "then": set(true), "else": set(false)});
    put_rule(&gateway, "heat", &rule).await.expect(201);
    report_cold(&mut client).await;
    obey(&mut client, "heater", true).await;
    wait_for_confirmation(&gateway, "heat").await;
    (gateway, client)
}

async fn report_cold(client: &mut Mqtt5Client) {
    publish(client, "sensors/room", r#"{"t":17}"#).await;
}

/// A reading that calls for heat arrives while the request waits for the heater.
async fn expect_off_during(gateway: &Gateway, client: &mut Mqtt5Client, request: TestRequest, status: u16) {
    let devices = async {
        expect_message(client, "down/heater", "OFF").await;
        report_cold(client).await;
        wait_for_rule(gateway, "heat", "/problem", &json!("could not set heater/power")).await;
        publish(client, "up/heater", r#"{"power":false}"#).await;
    };
    let (response, ()) = tokio::join!(async { request.await }, devices);
    response.expect(status);
}

fn plugs_without_commands() -> Value {
    json_input("up/+")
}

#[tokio::test]
async fn clients_can_ask_first() {
    let (gateway, _client) = start_heating().await;
    for request in [
        gateway.delete(&format!("{HEATER}?checkRules=true")),
        gateway.delete(&format!("{PLUGS}?checkRules=true")),
        gateway.put(&format!("{PLUGS}?checkRules=true"), &plugs_without_commands()),
    ] {
        request.await.expect_error(409, "could no longer set their values: heat.");
    }
    for command in [["device", "delete", "heater"], ["input", "disable", "plugs"], ["input", "delete", "plugs"]] {
        assert_contains(&run(&gateway, &command).unwrap_err(), &[": heat", "add --yes"]);
    }
    run(&gateway, &["input", "update", "plugs", "--create-devices", "false"]).unwrap();
    run(&gateway, &["input", "disable", "sensors"]).unwrap();
    assert_eq!(gateway.get(HEATER).await.expect(200).json()["desired"]["power"]["value"], true);
}

#[tokio::test]
async fn deleted_device_is_switched_off_first() {
    let (gateway, mut client) = start_heating().await;
    let id = gateway.get(HEATER).await.expect(200).json()["objectId"].take();
    let request = gateway.delete(&format!("/inventory/managedObjects/{}", id.as_str().unwrap()));
    expect_off_during(&gateway, &mut client, request, 204).await;
}

#[tokio::test]
async fn target_of_a_deleted_input_is_switched_off_first() {
    let (gateway, mut client) = start_heating().await;
    expect_off_during(&gateway, &mut client, gateway.delete(PLUGS), 204).await;
}

#[tokio::test]
async fn target_of_a_removed_command_is_switched_off_first() {
    let (gateway, mut client) = start_heating().await;
    let mut input = plugs_without_commands();
    input["decoder"]["settings"]["commands"] = json!({"beep": {"topic": "down/{device}", "payload": "BEEP"}});
    let request = gateway.put("/tidegate/v1/site", &json!({"inputs": {"plugs": input}}));
    expect_off_during(&gateway, &mut client, request, 200).await;
}

#[tokio::test]
async fn rule_takes_over_again_once_the_input_is_enabled() {
    let (gateway, mut client) = start_heating().await;
    let mut input = gateway.get(PLUGS).await.expect(200).json();
    input["enabled"] = false.into();
    let (response, ()) = tokio::join!(async { gateway.put(PLUGS, &input).await }, obey(&mut client, "heater", false));
    response.expect(200);
    run(&gateway, &["input", "enable", "plugs"]).unwrap();
    report_cold(&mut client).await;
    obey(&mut client, "heater", true).await;
}
