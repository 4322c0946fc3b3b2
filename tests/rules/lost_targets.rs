//! A heater is switched off before its device, its command or its input is deleted, disabled or changed.

use std::fs;

use serde_json::{Value, json};

use super::administration::{apply, assert_contains, run};
use super::{
    connect_devices, create_plug_input, expect_message, obey, put_rule, wait_for_confirmation, wait_for_json,
    wait_for_rule, wait_until_settable,
};
use crate::devices::drivers::ModbusMock;
use crate::devices::inputs::{create_input, json_input, publish, upload_script};
use crate::harness::{Gateway, Mqtt5Client, TestRequest, eventually};

const HEATER: &str = "/tidegate/v1/devices/heater";
const PLUGS: &str = "/tidegate/v1/inputs/plugs";

/// The rule `heat` has switched the heater on. Its sensor has another input.
async fn start_heating() -> (Gateway, Mqtt5Client) {
    let gateway = Gateway::start().await;
    create_plug_input(&gateway).await;
    let client = heat(&gateway).await;
    (gateway, client)
}

async fn heat(gateway: &Gateway) -> Mqtt5Client {
    let mut client = connect_devices(gateway).await;
    publish(&mut client, "up/heater", r#"{"power":false}"#).await;
    create_thermostat(gateway).await;
    report_cold(&mut client).await;
    obey(&mut client, "heater", true).await;
    wait_for_confirmation(gateway, "heat").await;
    client
}

async fn create_thermostat(gateway: &Gateway) {
    create_input(gateway, "sensors", &json_input("sensors/+")).await;
    wait_until_settable(gateway, "heater", "power").await;
    let set = |is_on: bool| json!([{"set": "heater/power", "to": is_on}]);
    let rule = json!({"values": {"t": "room/t"}, "when": "t < 19", "then": set(true), "else": set(false)});
    put_rule(gateway, "heat", &rule).await.expect(201);
}

async fn plugs_with(gateway: &Gateway, field: &str, value: Value) -> Value {
    let mut input = gateway.get(PLUGS).await.expect(200).json();
    input[field] = value;
    input
}

async fn report_cold(client: &mut Mqtt5Client) {
    publish(client, "sensors/room", r#"{"t":17}"#).await;
}

/// A reading that calls for heat arrives while the request waits for the heater.
async fn expect_off_during(client: &mut Mqtt5Client, request: TestRequest, status: u16) {
    let devices = async {
        expect_message(client, "down/heater", "OFF").await;
        report_cold(client).await;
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
    assert_contains(&run(&gateway, &["device", "delete", "heater"]).unwrap_err(), &["still reports, it appears again"]);
    run(&gateway, &["input", "update", "plugs", "--create-devices", "false"]).unwrap();
    run(&gateway, &["input", "disable", "sensors"]).unwrap();
    assert_eq!(gateway.get(HEATER).await.expect(200).json()["desired"]["power"]["value"], true);
}

#[tokio::test]
async fn deleted_device_is_switched_off_first() {
    let (gateway, mut client) = start_heating().await;
    let id = gateway.get(HEATER).await.expect(200).json()["objectId"].take();
    let request = gateway.delete(&format!("/inventory/managedObjects/{}", id.as_str().unwrap()));
    expect_off_during(&mut client, request, 204).await;
}

#[tokio::test]
async fn device_is_switched_off_before_it_loses_its_external_id() {
    let (gateway, mut client) = start_heating().await;
    expect_off_during(&mut client, gateway.delete("/identity/externalIds/c8y_Serial/heater"), 204).await;
}

#[tokio::test]
async fn target_of_a_deleted_input_is_switched_off_first() {
    let (gateway, mut client) = start_heating().await;
    expect_off_during(&mut client, gateway.delete(PLUGS), 204).await;
}

#[tokio::test]
async fn target_of_a_removed_command_is_switched_off_first() {
    let (gateway, mut client) = start_heating().await;
    let mut input = plugs_without_commands();
    input["decoder"]["settings"]["commands"] = json!({"beep": {"topic": "down/{device}", "payload": "BEEP"}});
    let request = gateway.put("/tidegate/v1/site", &json!({"inputs": {"plugs": input}}));
    expect_off_during(&mut client, request, 200).await;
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

#[tokio::test]
async fn device_that_does_not_confirm_is_deleted_only_knowingly() {
    let (gateway, mut client) = start_heating().await;
    let silence = async {
        expect_message(&mut client, "down/heater", "OFF").await;
        // This must not replace the "off" that the deletion waits for.
        report_cold(&mut client).await;
    };
    let (response, ()) = tokio::join!(async { gateway.delete(HEATER).await }, silence);
    response.expect_error(409, "no device has confirmed switching heater/power");
    wait_for_json(&gateway, HEATER, "/desired/power", &json!({"value": true})).await;

    let printed = run(&gateway, &["device", "delete", "heater", "--yes", "--ignore-unconfirmed"]).unwrap();
    assert_contains(&printed, &["deleted heater", "still reports, it appears again"]);
    gateway.get(HEATER).await.expect(404);
}

#[tokio::test]
async fn input_outlives_the_last_command_of_a_deleted_rule() {
    let (gateway, mut client) = start_heating().await;
    gateway.delete("/tidegate/v1/rules/heat").await.expect(204);
    expect_message(&mut client, "down/heater", "OFF").await;
    let error = apply(&gateway, "[outputs]\n[streams.new]", &["--prune"]).unwrap_err();
    assert_contains(&error, &["heater/power", "Nothing was changed", "--ignore-unconfirmed"]);
    gateway.get(PLUGS).await.expect(200);
    assert_eq!(gateway.get("/tidegate/v1/site").await.expect(200).json()["streams"]["new"], Value::Null);
}

#[tokio::test]
async fn another_topic_switches_off_first_and_the_rule_takes_over_if_it_works() {
    let (gateway, mut client) = start_heating().await;
    let mut input = gateway.get(PLUGS).await.expect(200).json();
    input["decoder"]["settings"]["commands"]["beep"] = json!({"topic": "down/{device}", "payload": "BEEP"});
    gateway.put(&format!("{PLUGS}?checkRules=true"), &input).await.expect(200);

    let widened = plugs_with(&gateway, "topic", json!("up/+/#")).await;
    gateway.put(&format!("{PLUGS}?checkRules=true"), &widened).await.expect_error(409, "might no longer reach");
    expect_off_during(&mut client, gateway.put(PLUGS, &widened), 200).await;
    obey(&mut client, "heater", true).await;

    let mistyped = plugs_with(&gateway, "topic", json!("pu/+")).await;
    expect_off_during(&mut client, gateway.put(PLUGS, &mistyped), 200).await;
    wait_for_rule(&gateway, "heat", "/problem", &json!("could not set heater/power")).await;
}

#[tokio::test]
async fn only_an_enabled_input_takes_over_a_target() {
    let (gateway, mut client) = start_heating().await;
    let spare = plugs_with(&gateway, "name", json!("spare")).await;
    create_input(&gateway, "spare", &json!({"topic": spare["topic"], "decoder": spare["decoder"]})).await;
    publish(&mut client, "up/heater", r#"{"power":true}"#).await;
    let delete_plugs = || gateway.delete(&format!("{PLUGS}?checkRules=true"));

    run(&gateway, &["input", "disable", "spare"]).unwrap();
    delete_plugs().await.expect_error(409, "could no longer set their values: heat.");
    run(&gateway, &["input", "enable", "spare"]).unwrap();
    // A disabled input keeps its targets.
    assert_contains(&run(&gateway, &["input", "disable", "plugs"]).unwrap_err(), &["add --yes"]);
    delete_plugs().await.expect(204);
    publish(&mut client, "sensors/room", r#"{"t":25}"#).await;
    obey(&mut client, "heater", false).await;
}

#[tokio::test]
async fn startup_file_waits_for_the_device_also_across_a_kill() {
    let (mut gateway, client) = start_heating().await;
    drop(client);
    let site = "[inputs.plugs]\ntopic = 'up/+'\ndecoder = { plugin = 'json', settings = { device = '{1}' } }";
    fs::write(gateway.path("site.toml"), site).unwrap();
    gateway.set_env("TIDEGATE_SITE", "site.toml");
    let has_commands = async |gateway: &Gateway| gateway.get(PLUGS).await.expect(200).text().contains("down/");
    for _ in 0..2 {
        gateway.kill9();
        gateway.start_process().await;
        assert!(gateway.get("/tidegate/v1/status").await.text().contains("waits for a device"));
        assert!(has_commands(&gateway).await);
    }
    obey(&mut connect_devices(&gateway).await, "heater", false).await;
    eventually("the file is applied", async || (!has_commands(&gateway).await).then_some(())).await;
}

#[tokio::test]
async fn canary_keeps_a_command_and_a_rollback_switches_it_off_first() {
    let gateway = Gateway::start().await;
    for commands in ["{}", "{ power: { type: 'onOff' } }"] {
        let script = format!(
            "export const commandTopics = ['down/+'];
             export function onMessage(msg, context) {{
               context.declareCommands(msg.wildcards[0], {{ commands: {commands} }});
               context.reportValues(msg.wildcards[0], JSON.parse(new TextDecoder().decode(msg.payload)));
             }}
             export function encode(command) {{
               return {{ topic: `down/${{command.externalId}}`, payload: command.value ? 'ON' : 'OFF' }};
             }}"
        );
        upload_script(&gateway, "plug&world=decoder", &script).await.expect(201);
    }
    create_input(&gateway, "plugs", &json!({"topic": "up/+", "decoder": {"plugin": "plug", "version": 1}})).await;
    run(&gateway, &["plugin", "roll", "--input", "plugs", "plug", "2"]).unwrap();
    let mut client = heat(&gateway).await;

    run(&gateway, &["plugin", "roll", "--input", "plugs", "plug", "1", "--share", "1"]).unwrap();
    publish(&mut client, "up/heater", r#"{"power":true}"#).await;
    assert_contains(&run(&gateway, &["plugin", "promote", "--input", "plugs"]).unwrap_err(), &[": heat", "add --yes"]);
    run(&gateway, &["plugin", "rollback", "--input", "plugs"]).unwrap();

    expect_off_during(&mut client, gateway.post(&format!("{PLUGS}/rollback"), &json!({})), 200).await;
    wait_for_rule(&gateway, "heat", "/problem", &json!("could not set heater/power")).await;
}

#[tokio::test]
async fn register_is_switched_off_before_it_leaves_its_map() {
    let gateway = Gateway::start().await;
    let mock = ModbusMock::start().await;
    mock.set(1, 0, &[0, 0]);
    let input = |rows: &str| {
        let maps = json!({"m": format!("name,table,address,type,writable\n{rows}")});
        let settings = json!({"seconds": 0.1, "maps": maps, "units": [{"id": 1, "device": "heater", "map": "m"}]});
        json!({"connect": mock.url(), "driver": {"plugin": "modbus", "settings": settings}})
    };
    create_input(&gateway, "plugs", &input("power,holding,0,bool,true")).await;
    create_thermostat(&gateway).await;
    report_cold(&mut connect_devices(&gateway).await).await;
    wait_for_confirmation(&gateway, "heat").await;

    gateway.put(PLUGS, &input("power,holding,0,bool,true\nflow,holding,1,u16,false")).await.expect(200);
    assert_eq!(mock.writes().len(), 1);
    gateway.put(PLUGS, &input("flow,holding,1,u16,false")).await.expect(200);
    assert_eq!(mock.writes().len(), 2);
    wait_for_json(&gateway, "/tidegate/v1/rules/heat", "/status/firings/0", &json!({"cause": "removed"})).await;
}
