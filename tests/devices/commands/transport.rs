//! The path of a command through its input to a broker (`docs/reference/inputs.md#commands`).

use std::time::SystemTime;

use flowsdk::mqtt_serde::mqttv5::will::Will;
use serde_json::{Value, json};

use crate::devices::inputs::{
    INPUTS, connect, create_input, find_device, json_input, publish, put_input, wait_for_status, with_fields,
};
use crate::harness::{Gateway, Mqtt5Client, Mqtt5Login, PASSWORD, USER, eventually};

const LAMP: &str = "/tidegate/v1/devices/lamp";
/// Also matches the topics of the commands.
const FILTER: &str = "home/+/#";

/// Its command `level` has the form of a report.
fn lamps() -> Value {
    let mut input = json_input(FILTER);
    input["decoder"]["settings"]["commands"] = json!({
        "level": {"topic": "home/{1}/set", "payload": r#"{"level":{value}}"#},
        "blink": {"topic": "home/{1}/set", "payload": "blink", "requires": "level"},
    });
    input
}

/// Returns the path of the command.
async fn set(gateway: &Gateway, name: &str, value: impl Into<Value>, timeout: &str) -> String {
    let body = json!({"value": value.into(), "timeout": timeout});
    let command = gateway.put(&format!("{LAMP}/values/{name}"), &body).await.expect(202).json();
    format!("{LAMP}/commands/{}", command["id"].as_str().unwrap())
}

async fn wait_for(gateway: &Gateway, command: &str, field: &str, part: &str) {
    eventually(&format!("the {field} of {command} has {part:?}"), async || {
        gateway.get(command).await.expect(200).json()[field].as_str()?.contains(part).then_some(())
    })
    .await;
}

async fn settable(gateway: &Gateway, device: &str) -> Vec<String> {
    let device = gateway.get(&format!("/tidegate/v1/devices/{device}")).await.expect(200).json();
    device["settable"].as_object().into_iter().flat_map(|values| values.keys().cloned()).collect()
}

async fn resume_lamp(broker: &Gateway) -> Mqtt5Client {
    let mut lamp = Mqtt5Login::new("lamp").persistent(3_600).connect(broker.listener_addr("mqtt")).await;
    if !lamp.session_present {
        lamp.subscribe("home/lamp/set", 1).await;
        lamp.subscribe("marker", 1).await;
    }
    lamp
}

async fn assert_nothing_is_queued(broker: &Gateway, lamp: &mut Mqtt5Client) {
    publish(&mut connect(broker, "").await, "marker", "end").await;
    assert_eq!(String::from_utf8_lossy(&lamp.receive().await.payload), "end");
}

#[tokio::test]
async fn session_gets_only_commands_that_are_still_wanted() {
    let mut gateway = Gateway::start().await;
    create_input(&gateway, "lamps", &lamps()).await;
    let mut lamp = resume_lamp(&gateway).await;
    publish(&mut lamp, "home/lamp", r#"{"level":0}"#).await;
    wait_for_status(&gateway, "lamps", &json!({"decoded": 1})).await;

    // The lamp acknowledges neither of these.
    set(&gateway, "blink", true, "10m").await;
    assert_eq!(lamp.message().await.payload, b"blink");
    let cancelled = set(&gateway, "level", 1, "10m").await;
    assert_eq!(lamp.message().await.payload, br#"{"level":1}"#);
    lamp.disconnect().await;
    gateway.delete(&cancelled).await.expect(200);
    set(&gateway, "level", 2, "10m").await;
    let expired = set(&gateway, "level", 3, "1s").await;
    wait_for(&gateway, &expired, "state", "failed").await;
    let mut lamp = resume_lamp(&gateway).await;
    assert_nothing_is_queued(&gateway, &mut lamp).await;
    wait_for_status(&gateway, "lamps", &json!({"received": 1})).await;
    lamp.disconnect().await;

    // The clean restart stores that the marker was delivered.
    gateway.restart().await;
    set(&gateway, "level", 4, "10m").await;
    gateway.kill9();
    gateway.start_process().await;
    let newest = set(&gateway, "level", 5, "10m").await;
    let mut lamp = resume_lamp(&gateway).await;
    let command = lamp.receive().await;
    assert_eq!((&*command.payload, command.qos), (&br#"{"level":5}"#[..], 1));
    lamp.retain("home/lamp", command.payload).await;
    wait_for(&gateway, &newest, "state", "confirmed").await;
    let mut latecomer = connect(&gateway, "latecomer").await;
    latecomer.subscribe("home/+/set", 1).await;
    latecomer.subscribe("marker", 1).await;
    assert_nothing_is_queued(&gateway, &mut latecomer).await;
}

#[tokio::test]
async fn retained_message_of_a_reconnecting_bridge_confirms_and_triggers_nothing() {
    let gateway = Gateway::shared().await;
    create_input(&gateway, "lamps", &lamps()).await;
    let mut lamp = resume_lamp(&gateway).await;
    publish(&mut lamp, "home/lamp", r#"{"level":0}"#).await;
    wait_for_status(&gateway, "lamps", &json!({"decoded": 1})).await;
    let command = set(&gateway, "level", 1, "10m").await;
    let report = lamp.receive().await.payload;
    let rule = json!({"values": {"n": "lamp/level"}, "on": "n", "then": [{"publish": "seen", "payload": "{n}"}]});
    gateway.put("/tidegate/v1/rules/watch", &rule).await.expect(201);
    let mut watcher = connect(&gateway, "watcher").await;
    watcher.subscribe("seen", 1).await;
    let will = Will::new("$SYS/broker/connection/shed/state".to_owned(), b"0".to_vec(), 1, true);
    let mut bridge = Mqtt5Login::new("shed").will(will).connect(gateway.listener_addr("mqtt")).await;
    bridge.retain("home/lamp", report).await;
    wait_for_status(&gateway, "lamps", &json!({"decoded": 2})).await;
    // Only a pending command can be cancelled.
    gateway.delete(&command).await.expect(200);
    publish(&mut watcher, "home/lamp", r#"{"level":2}"#).await;
    assert_eq!(watcher.receive().await.payload, b"2");
}

#[tokio::test]
async fn other_broker_queues_no_command_and_its_echo_confirms_none() {
    let config = "[push]\nallowed_networks = '127.0.0.0/8'\nretry_seconds = 1";
    let (gateway, mut broker) = tokio::join!(Gateway::with_config(config), Gateway::start());
    let url = format!("mqtt://{}", broker.listener_addr("mqtt"));
    let remote = |version| json!({"broker": {"url": url, "user": USER, "password": PASSWORD, "version": version}});
    create_input(&gateway, "bystander", &with_fields(json_input(FILTER), &remote("mqtt3.1.1"))).await;
    let mut lamp = resume_lamp(&broker).await;
    for version in ["mqtt3.1.1", "mqtt5.0"] {
        gateway.delete(&format!("{INPUTS}/lamps")).await;
        create_input(&gateway, "lamps", &with_fields(lamps(), &remote(version))).await;
        report_to_both_inputs(&gateway, &mut lamp).await;
        let echoed = set(&gateway, "level", 1, "10m").await;
        while lamp.receive().await.payload != br#"{"level":1}"# {}
        report_to_both_inputs(&gateway, &mut lamp).await;
        gateway.delete(&echoed).await.expect(200);

        let answered = set(&gateway, "level", 2, "10m").await;
        while lamp.receive().await.payload != br#"{"level":2}"# {}
        publish(&mut lamp, "home/lamp", r#"{"level":2}"#).await;
        wait_for(&gateway, &answered, "state", "confirmed").await;
    }

    lamp.disconnect().await;
    let expired = set(&gateway, "level", 3, "1s").await;
    wait_for(&gateway, &expired, "state", "failed").await;
    assert_nothing_is_queued(&broker, &mut resume_lamp(&broker).await).await;
    broker.kill9();
    let waiting = set(&gateway, "level", 4, "10m").await;
    wait_for(&gateway, &waiting, "reason", "is not connected to mqtt://").await;
}

/// Returns once both inputs have subscribed, and have decoded all earlier messages.
async fn report_to_both_inputs(gateway: &Gateway, lamp: &mut Mqtt5Client) {
    let topic = format!("home/lamp/{}", SystemTime::UNIX_EPOCH.elapsed().unwrap().as_nanos());
    for input in ["lamps", "bystander"] {
        eventually(&format!("{input} receives a report"), async || {
            lamp.publish(&topic, 1, r#"{"level":0}"#).await;
            gateway.get(&format!("{INPUTS}/{input}/samples")).await.text().contains(&topic).then_some(())
        })
        .await;
        wait_for_status(gateway, input, &json!({"waitingMessages": 0})).await;
    }
}

#[tokio::test]
async fn known_devices_follow_changes_of_their_input_at_once() {
    let mut gateway = Gateway::start().await;
    create_input(&gateway, "lamps", &json_input(FILTER)).await;
    let mut lamp = resume_lamp(&gateway).await;
    publish(&mut lamp, "home/lamp", r#"{"level":0}"#).await;
    // These push the lamp out of the input's samples.
    for _ in 0..20 {
        publish(&mut lamp, "home/sensor", r#"{"temperature":20}"#).await;
    }
    wait_for_status(&gateway, "lamps", &json!({"decoded": 21})).await;
    assert!(settable(&gateway, "lamp").await.is_empty());

    let mut input = lamps();
    put_input(&gateway, "lamps", &input).await.expect(200);
    gateway.kill9();
    gateway.start_process().await;
    assert_eq!(settable(&gateway, "lamp").await, ["blink", "level"]);
    assert!(settable(&gateway, "sensor").await.is_empty());

    input["decoder"]["settings"]["commands"].as_object_mut().unwrap().remove("level");
    put_input(&gateway, "lamps", &input).await.expect(200);
    assert_eq!(settable(&gateway, "lamp").await, ["blink"]);
    let mut lamp = resume_lamp(&gateway).await;
    set(&gateway, "blink", true, "10m").await;
    assert_eq!(lamp.receive().await.payload, b"blink");

    let mut database = gateway.database().await;
    let sensor = find_device(&gateway, "sensor").await.unwrap();
    for (path, remaining) in [(format!("/inventory/managedObjects/{sensor}"), 1), (format!("{INPUTS}/lamps"), 0)] {
        gateway.delete(&path).await.expect(204);
        let rows: i64 = sqlx::query_scalar("SELECT count(*) FROM input_device").fetch_one(&mut database).await.unwrap();
        assert_eq!(rows, remaining, "{path}");
    }
    assert!(settable(&gateway, "lamp").await.is_empty());
}

#[tokio::test]
async fn configuring_commands_needs_the_right_to_publish() {
    const REFUSAL: &str = "may not publish to 'home/+/set'";
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "ann", "ROLE_TIDEGATE_INPUT_ADMIN").await;
    let allow = |filter: &str| gateway.put("/tidegate/v1/mqtt/permissions/ann", &json!({"publish": [filter]}));
    let put = |path: &str, body: &Value| gateway.put(path, body).user("edge/ann", PASSWORD);
    let path = format!("{INPUTS}/lamps");
    let canary = format!("{path}/canary");
    allow("home/lamp/set").await.expect(200);
    put(&path, &lamps()).await.expect_error(403, REFUSAL);
    put("/tidegate/v1/site?dryRun=true", &json!({"inputs": {"lamps": lamps()}})).await.expect_error(403, REFUSAL);
    put(&path, &json_input(FILTER)).await.expect(201);
    let new_version = with_fields(lamps()["decoder"].take(), &json!({"share": 0.5}));
    put(&canary, &new_version).await.expect_error(403, REFUSAL);
    gateway.put(&canary, &new_version).await.expect(200);
    let promote = || gateway.call("POST", &format!("{canary}/promote"));
    promote().user("edge/ann", PASSWORD).await.expect_error(403, REFUSAL);
    promote().await.expect(204);

    put(&path, &with_fields(lamps(), &json!({"onFault": "drop"}))).await.expect_error(403, REFUSAL);
    let wider = with_fields(lamps(), &json!({"topic": "+/#"}));
    put(&path, &wider).await.expect_error(403, REFUSAL);
    allow("home/#").await.expect(200);
    put(&path, &wider).await.expect(200);

    put(&path, &with_fields(lamps(), &json!({"webhook": {}}))).await.expect_error(422, "webhook input cannot send");
    let mut reserved = lamps();
    reserved["decoder"]["settings"]["commands"]["blink"]["topic"] = "s/us".into();
    gateway.put(&path, &reserved).await.expect_error(422, "not an ordinary topic");
}
