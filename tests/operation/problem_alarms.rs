//! Offline devices, missing values and the problems of the status as alarms (`docs/guide/phone-alerts.md`).

use std::time::Duration;

use flowsdk::mqtt_serde::mqttv5::will::Will;
use serde_json::{Value, json};

use crate::devices::inputs::{connect, create_input, json_input, publish, register_device};
use crate::harness::{Gateway, MockEndpoint, MockReply, Mqtt5Login, PASSWORD, alarm, eventually};
use crate::operation::sites::MockSite;
use crate::rules::{StoppedClock, put_rule, wait_for_json};
use crate::storage::crash::switches::FaultSwitches;

const SETTINGS: &str = "/tidegate/v1/site/settings";
const CONFIG: &str = "[push]\nallowed_networks = '127.0.0.1'\nretry_seconds = 1";
/// The gateway looks at its clock once a second.
const STEP_INTERVAL: Duration = Duration::from_millis(500);

fn output(name: &str, endpoint: &MockEndpoint) -> Value {
    let push = json!({
        "uri": endpoint.url("/{token}"), "token": "s3cret", "format": "template", "body": "{status}: {name}: {text}",
    });
    json!({"subscriber": name, "apis": ["alarms"], "push": push})
}

/// Lets minutes pass until the phone has as many messages as expected, and compares them in any order.
async fn expect_messages(clock: &mut StoppedClock, phone: &mut MockEndpoint, expected: &[&str]) {
    let mut received = Vec::new();
    eventually(&format!("the messages {expected:?}"), async || {
        clock.advance(60_000);
        tokio::time::sleep(STEP_INTERVAL).await;
        received.extend(phone.drain().iter().map(|request| request.text().to_string()));
        (received.len() >= expected.len()).then_some(())
    })
    .await;
    received.sort();
    assert_eq!(received, expected);
}

fn run(gateway: &Gateway, arguments: &[&str]) -> String {
    let (succeeded, stdout, stderr) = gateway.run(arguments, "");
    assert!(succeeded, "{stdout}{stderr}");
    stdout
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn lost_probe_dead_battery_and_hub_outage_reach_the_phone() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let mut gateway = clock.gateway().config(CONFIG).start().await;
    let mut phone = MockEndpoint::start().await;
    gateway.post("/tidegate/v1/consumers", &output("phone", &phone)).await.expect(201);
    create_input(&gateway, "sensors", &json_input("sensors/+")).await;
    register_device(&gateway, "Freezer", "freezer").await;
    assert_eq!(run(&gateway, &["alarm", "problems"]), "on\n");
    let values = json!({"humidity": {"label": "Humidity", "maxAge": "20s"}});
    let site = json!({"devices": {"cellar": {"values": values}, "door": {"values": {"open": {"maxAge": "1h"}}}}});
    gateway.put("/tidegate/v1/site", &site).await.expect(200);
    let mut client = connect(&gateway, "hub").await;
    publish(&mut client, "sensors/freezer", r#"{"temperature":-18,"unused":null}"#).await;
    publish(&mut client, "sensors/cellar", r#"{"humidity":60}"#).await;
    publish(&mut client, "sensors/door", r#"{"battery":3,"open":false}"#).await;
    clock.advance(1000);
    publish(&mut client, "sensors/freezer", r#"{"temperature":null}"#).await;

    // The status shows the value, but still succeeds.
    let line = "1 value without a current reading: temperature of Freezer is unavailable";
    eventually("the notice", async || run(&gateway, &["status"]).contains(line).then_some(())).await;

    // The clock stands still, so no check comes between two lamps and splits their message.
    for lamp in 0..10 {
        publish(&mut client, &format!("sensors/lamp{lamp}"), r#"{"power":1,"online":false}"#).await;
    }
    // On a busy machine, a message can be acknowledged before it is decoded.
    let shows_last_lamp = || gateway.run(&["device", "show", "lamp9"], "").1.contains("power");
    eventually("the last lamp", async || shows_last_lamp().then_some(())).await;
    let lamps = "Tidegate: 10 devices offline: lamp0, lamp1, lamp2 and 7 more";

    let messages = [
        "ACTIVE: Freezer: No value for temperature",
        &format!("ACTIVE: {lamps}"),
        "ACTIVE: cellar: No recent reading of Humidity",
    ];
    expect_messages(&mut clock, &mut phone, &messages).await;

    clock.advance(3_600_000);
    expect_messages(&mut clock, &mut phone, &["ACTIVE: door: No recent reading of open"]).await;

    // Clearing does not end the problem.
    let freezer = gateway.get("/tidegate/v1/devices/freezer").await.json()["objectId"].take();
    let path = format!("/alarm/alarms?source={}", freezer.as_str().unwrap());
    gateway.put(&path, &json!({"status": "CLEARED"})).await.expect(200);
    let messages = ["ACTIVE: Freezer: No value for temperature", "CLEARED: Freezer: No value for temperature"];
    expect_messages(&mut clock, &mut phone, &messages).await;

    // A restart repeats nothing, and its alarms still clear.
    gateway.restart().await;
    publish(&mut connect(&gateway, "hub").await, "sensors/freezer", r#"{"temperature":-17}"#).await;
    expect_messages(&mut clock, &mut phone, &["CLEARED: Freezer: No value for temperature"]).await;

    // A site that does not mention the setting keeps it.
    assert_eq!(run(&gateway, &["alarm", "problems", "on"]), "on\n");
    gateway.put("/tidegate/v1/site", &json!({"site": {"timeZone": "Asia/Tokyo"}})).await.expect(200);
    assert!(run(&gateway, &["export"]).contains("problemAlarms = true"));
    gateway.put("/tidegate/v1/site", &json!({"site": {"problemAlarms": false}})).await.expect(200);
    let messages = [
        &format!("CLEARED: {lamps}"),
        "CLEARED: cellar: No recent reading of Humidity",
        "CLEARED: door: No recent reading of open",
    ];
    expect_messages(&mut clock, &mut phone, &messages).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn last_will_of_a_hub_takes_its_devices_offline_with_one_alarm() {
    const STATE: &str = "zigbee2mqtt/bridge/state";
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let mut gateway = clock.gateway().config(CONFIG).start().await;
    let mut phone = MockEndpoint::start().await;
    gateway.post("/tidegate/v1/consumers", &output("phone", &phone)).await.expect(201);
    let decoder = json!({"plugin": "json", "settings": {"family": "zigbee2mqtt"}});
    create_input(&gateway, "zigbee", &json!({"topic": "zigbee2mqtt/#", "decoder": decoder})).await;
    let wait_for = async |gateway: &Gateway, device: &str, fields: Value| {
        wait_for_json(gateway, &format!("/tidegate/v1/devices/{device}"), "", &fields).await;
    };
    let mut hub = connect(&gateway, "hub").await;
    publish(&mut hub, STATE, r#"{"state":"online"}"#).await;
    for device in ["freezer", "fridge", "sold", "flat"] {
        publish(&mut hub, &format!("zigbee2mqtt/{device}"), r#"{"temperature":-19}"#).await;
    }
    wait_for(&gateway, "flat", json!({"id": "flat"})).await;
    gateway.delete("/tidegate/v1/devices/sold").await.expect(204);
    publish(&mut hub, "zigbee2mqtt/flat/availability", r#"{"state":"offline"}"#).await;
    expect_messages(&mut clock, &mut phone, &["ACTIVE: flat: Offline"]).await;

    // The gateway remembers the hub's devices.
    gateway.restart().await;
    let will = Will::new(STATE.into(), r#"{"state":"offline"}"#.into(), 1, true);
    drop(Mqtt5Login::new("hub").will(will).connect(gateway.listener_addr("mqtt")).await);
    wait_for(&gateway, "freezer", json!({"online": false})).await;
    gateway.get("/tidegate/v1/devices/sold").await.expect(404);
    let text = "Tidegate: A hub is offline at the input zigbee";
    expect_messages(&mut clock, &mut phone, &[&format!("ACTIVE: {text}")]).await;
    let status = gateway.get("/tidegate/v1/status").await.json();
    let part = status["parts"].as_array().unwrap().iter().find(|part| part["state"] == "silent").unwrap();
    assert_eq!(part["subject"], json!({"kind": "input", "name": "zigbee"}));
    assert!(part["remedy"].as_str().unwrap().starts_with("Start the hub"), "{part}");

    gateway.restart().await;
    clock.advance(1000);
    publish(&mut connect(&gateway, "hub").await, STATE, r#"{"state":"online"}"#).await;
    wait_for(&gateway, "fridge", json!({"online": true})).await;
    wait_for(&gateway, "flat", json!({"online": false})).await;
    expect_messages(&mut clock, &mut phone, &[&format!("CLEARED: {text}")]).await;

    // A new input does not know that the hub has taken these devices offline.
    let mut hub = connect(&gateway, "hub").await;
    publish(&mut hub, STATE, r#"{"state":"offline"}"#).await;
    wait_for(&gateway, "fridge", json!({"online": false})).await;
    gateway.delete("/tidegate/v1/inputs/zigbee").await.expect(204);
    create_input(&gateway, "other", &json!({"topic": "zigbee2mqtt/#", "decoder": decoder})).await;
    clock.advance(1000);
    publish(&mut hub, STATE, r#"{"state":"online"}"#).await;
    publish(&mut hub, "zigbee2mqtt/fridge", r#"{"temperature":4}"#).await;
    wait_for(&gateway, "fridge", json!({"online": true})).await;
    wait_for(&gateway, "freezer", json!({"online": false})).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn failing_output_is_reported_to_its_own_tenant_without_details() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let mut gateway = clock.gateway().config(CONFIG).start().await;
    let (mut phone, broken) = (MockEndpoint::start().await, MockEndpoint::start().await);
    broken.set_default(MockReply::Status(503));
    let (tenant, silent_tenant) = (gateway.tenant("north").await, gateway.tenant("south").await);
    for (user, name) in [(&*tenant, "influx"), (&*silent_tenant, "archive")] {
        let mut failing = output(name, &broken);
        failing["apis"] = json!(["managedobjects"]);
        gateway.post("/tidegate/v1/consumers", &failing).user(user, PASSWORD).await.expect(201);
        gateway.post("/inventory/managedObjects", &json!({"name": "pump"})).user(user, PASSWORD).await.expect(201);
    }
    gateway.post("/tidegate/v1/consumers", &output("phone", &phone)).user(&tenant, PASSWORD).await.expect(201);
    gateway.put(SETTINGS, &json!({"problemAlarms": false})).user(&silent_tenant, PASSWORD).await.expect(200);
    let settings = gateway.put(SETTINGS, &json!({})).user(&silent_tenant, PASSWORD).await.expect(200).json();
    assert_eq!(settings["problemAlarms"], false);

    // A central gateway must leave the alarms alone that its sites have forwarded.
    let mut forwarded = alarm(&gateway.device("remote").await, "tidegate_Problem", "MAJOR");
    forwarded["text"] = "Offline".into();
    gateway.post("/alarm/alarms", &forwarded).await.expect(201);
    gateway.restart().await;

    expect_messages(&mut clock, &mut phone, &["ACTIVE: Tidegate: The output influx is failing"]).await;
    broken.set_default(MockReply::Status(200));
    expect_messages(&mut clock, &mut phone, &["CLEARED: Tidegate: The output influx is failing"]).await;
    let all = gateway.get("/alarm/alarms").user(&silent_tenant, PASSWORD).await.expect(200).json();
    assert_eq!(all["alarms"], json!([]));
    let all = gateway.get("/alarm/alarms").await.expect(200).json();
    let statuses: Vec<_> = all["alarms"].as_array().unwrap().iter().map(|alarm| &alarm["status"]).collect();
    assert_eq!(statuses, ["ACTIVE"], "{all}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn rule_whose_command_fails_sends_one_alert() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let gateway = clock.gateway().config(CONFIG).start().await;
    let mut phone = MockEndpoint::start().await;
    let mut alerts = output("phone", &phone);
    alerts["push"]["body"] = "{type}".into();
    gateway.post("/tidegate/v1/consumers", &alerts).await.expect(201);
    let commands = json!({"power": {"topic": "down/{device}", "on": "ON", "off": "OFF"}});
    let decoder = json!({"plugin": "json", "settings": {"device": "{1}", "commands": commands}});
    create_input(&gateway, "plugs", &json!({"topic": "up/+", "decoder": decoder})).await;
    let mut heater = connect(&gateway, "heater").await;
    publish(&mut heater, "up/heater", r#"{"power":true,"t":20}"#).await;
    wait_for_json(&gateway, "/tidegate/v1/devices/heater", "/settable/power", &json!({})).await;
    let off = json!([{"set": "heater/power", "to": false, "timeout": "1s"}]);
    let event = json!([{"event": "hot"}]);
    for (name, when, then) in [("limit", "t > 30", off), ("typo", "t > 30 && t.no.such", event)] {
        put_rule(&gateway, name, &json!({"values": {"t": "heater/t"}, "when": when, "then": then})).await.expect(201);
    }
    publish(&mut heater, "up/heater", r#"{"t":40}"#).await;
    // Alarms are raised in alphabetical order, so a second one for `limit` would come before that for `typo`.
    expect_messages(&mut clock, &mut phone, &["rule-command:limit", "tidegate_Problem_rule typo"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn dead_sensor_of_a_rule_sends_one_alert() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let gateway = clock.gateway().config(CONFIG).start().await;
    let mut phone = MockEndpoint::start().await;
    gateway.post("/tidegate/v1/consumers", &output("phone", &phone)).await.expect(201);
    create_input(&gateway, "sensors", &json_input("sensors/+")).await;
    let devices = json!({"attic": {"values": {"t": {"maxAge": "1h"}}}, "shed": {"values": {"t": {"hidden": true}}}});
    gateway.put("/tidegate/v1/site", &json!({"devices": devices})).await.expect(200);
    let mut client = connect(&gateway, "hub").await;
    for (device, max_age) in [("attic", Some("20s")), ("cellar", None), ("shed", Some("20s"))] {
        publish(&mut client, &format!("sensors/{device}"), r#"{"t":20}"#).await;
        wait_for_json(&gateway, &format!("/tidegate/v1/devices/{device}"), "", &json!({})).await;
        let mut rule = json!({"values": {"t": format!("{device}/t")}, "when": "t > 30", "then": [{"event": "hot"}]});
        if let Some(max_age) = max_age {
            rule["maxAge"] = max_age.into();
        }
        put_rule(&gateway, device, &rule).await.expect(201);
    }
    publish(&mut client, "sensors/cellar", r#"{"online":false}"#).await;
    // Only its rule has noticed that the attic is silent. A hidden value raises no alarm of its own.
    let messages = [
        "ACTIVE: Tidegate: The rule shed is failing",
        "ACTIVE: attic: No recent reading of t",
        "ACTIVE: cellar: Offline",
    ];
    expect_messages(&mut clock, &mut phone, &messages).await;

    // Now all readers take the attic's value as stale. A further alarm would come before the end of this one.
    clock.advance(3_600_000);
    wait_for_json(&gateway, "/tidegate/v1/rules/cellar", "/status", &json!({"state": "unknown"})).await;
    gateway.delete("/tidegate/v1/rules/shed").await.expect(204);
    expect_messages(&mut clock, &mut phone, &["CLEARED: Tidegate: The rule shed is failing"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn cleared_alarms_for_a_range_and_for_a_silent_device_return() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let gateway = clock.gateway().config(CONFIG).start().await;
    let mut phone = MockEndpoint::start().await;
    let mut alerts = output("phone", &phone);
    alerts["push"]["body"] = "{status}: {name}".into();
    gateway.post("/tidegate/v1/consumers", &alerts).await.expect(201);
    create_input(&gateway, "sensors", &json_input("sensors/+")).await;
    let site = json!({"devices": {"probe": {"values": {"t": {"min": -50, "max": 80}}}}});
    gateway.put("/tidegate/v1/site", &site).await.expect(200);
    let mut client = connect(&gateway, "hub").await;
    for payload in [r#"{"t":4}"#, r#"{"t":-127}"#] {
        clock.advance(1000);
        publish(&mut client, "sensors/probe", payload).await;
    }
    let pump = json!({"name": "pump", "c8y_RequiredAvailability": {"responseInterval": 1}});
    gateway.post("/inventory/managedObjects", &pump).await.expect(201);
    expect_messages(&mut clock, &mut phone, &["ACTIVE: probe", "ACTIVE: pump"]).await;

    gateway.put("/alarm/alarms?resolved=false", &json!({"status": "CLEARED"})).await.expect(200);
    expect_messages(&mut clock, &mut phone, &["ACTIVE: probe", "ACTIVE: pump", "CLEARED: probe", "CLEARED: pump"])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn full_centre_reports_itself_and_a_dead_site() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let switches = FaultSwitches::new();
    let centre = switches.attach(clock.gateway()).config(CONFIG).start().await;
    let mut phone = MockEndpoint::start().await;
    centre.post("/tidegate/v1/consumers", &output("phone", &phone)).await.expect(201);
    let north = MockSite::enrol(&centre, "north").await;
    north.report(&centre, &json!({})).await.expect(204);

    switches.set_disk_fault("full");
    centre.post("/inventory/managedObjects", &json!({})).await.expect(507);
    let messages = [
        "ACTIVE: Tidegate: The gateway's storage has failed, so it stores no data",
        "ACTIVE: Tidegate: The site north does not respond",
    ];
    expect_messages(&mut clock, &mut phone, &messages).await;
}
