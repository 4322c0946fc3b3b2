//! An announcement takes no device or command topic from another publisher, and no more memory than it may.

use serde_json::{Value, json};

use super::{
    DEVICES, HOME, allow, assert_prints, connect, device, sensor, switch_on, wait_for_counts, wait_for_device,
};
use crate::devices::inputs::{create_input, input_status, wait_for_status};
use crate::harness::{Gateway, Mqtt5Client, USER, eventually, own_admin};

/// Adds a user that may publish its own announcements, and to `USER/state`.
async fn add_client(gateway: &Gateway, user: &str, subscribe: &str) -> Mqtt5Client {
    gateway.add_user("edge", user, "").await;
    allow_subscribing(gateway, user, &[subscribe]).await;
    connect(gateway, user).await
}

async fn allow_subscribing(gateway: &Gateway, user: &str, filters: &[&str]) {
    allow(gateway, user, &["+/+/{user}/#", "{user}/state"], filters).await;
}

fn key(user: &str, value: &str) -> String {
    format!("homeassistant/switch/{user}/{value}/config")
}

fn relay(user: &str, device_name: &str, command_topic: &str) -> String {
    json!({"stat_t": format!("{user}/state"), "cmd_t": command_topic, "dev": device(device_name)}).to_string()
}

async fn create_home(gateway: &Gateway) {
    create_input(gateway, "home", &json!({"discovery": "homeassistant"})).await;
}

/// Waits until an input lists the announcement in this state, with this text in its reason.
async fn wait_for_entity(gateway: &Gateway, input: &str, key: &str, state: &str, reason: &str) {
    let path = format!("/tidegate/v1/inputs/{input}/entities?state={state}&pageSize=100");
    let is_wanted =
        |entity: &Value| entity["announcement"] == key && entity["reason"].as_str().unwrap_or("").contains(reason);
    eventually(&format!("{key} is {state}: {reason}"), async || {
        gateway.get(&path).await.json()["entities"].as_array().unwrap().iter().any(is_wanted).then_some(())
    })
    .await;
}

async fn assert_switches(gateway: &Gateway, device_name: &str, value: &str, receiver: &mut Mqtt5Client, topic: &str) {
    receiver.subscribe(topic, 1).await;
    switch_on(gateway, device_name, value).await.expect(202);
    assert_eq!(receiver.receive().await.payload, b"ON");
    receiver.unsubscribe(topic).await;
}

async fn assert_cannot_be_set(gateway: &Gateway, device_name: &str, value: &str) {
    switch_on(gateway, device_name, value).await.expect_error(422, "cannot be set");
}

#[tokio::test]
async fn device_stays_with_its_publisher() {
    const TAKEN: &str = "a device that another client has announced";
    let mut gateway = Gateway::start().await;
    create_home(&gateway).await;
    let mut door = add_client(&gateway, "door", "door/#").await;
    let mut attic = add_client(&gateway, "attic", "attic/#").await;
    door.retain(&key("door", "lock"), relay("door", "door", "door/set")).await;
    wait_for_counts(&gateway, json!({"active": 1})).await;
    attic.retain(&key("attic", "lock"), relay("attic", "door", "attic/set")).await;
    wait_for_counts(&gateway, json!({"active": 1, "refused": 1})).await;

    // The new input reads the attic's announcement first.
    gateway.delete(HOME).await.expect(204);
    create_home(&gateway).await;
    wait_for_entity(&gateway, "home", &key("attic", "lock"), "refused", TAKEN).await;
    wait_for_entity(&gateway, "home", &key("door", "lock"), "active", "").await;

    // Another input knows the device's publisher and its command topic.
    let decoder = json!({"plugin": "discovery", "settings": {"format": "homeassistant", "prefix": "second"}});
    create_input(&gateway, "second", &json!({"discovery": "homeassistant", "decoder": decoder})).await;
    attic.retain("second/switch/attic/lock/config", relay("attic", "door", "attic/set")).await;
    wait_for_entity(&gateway, "second", "second/switch/attic/lock/config", "waiting", TAKEN).await;
    allow_subscribing(&gateway, "attic", &["attic/#", "door/set"]).await;
    attic.retain("second/switch/attic/fan/config", relay("attic", "attic", "door/set")).await;
    wait_for_entity(&gateway, "second", "second/switch/attic/fan/config", "waiting", "that 'door' has").await;
    gateway.delete("/tidegate/v1/inputs/second").await.expect(204);

    // The device has no announcement, and the restart reads the attic's again.
    door.retain(&key("door", "lock"), "").await;
    wait_for_counts(&gateway, json!({"active": 0})).await;
    gateway.restart().await;
    wait_for_entity(&gateway, "home", &key("attic", "lock"), "waiting", TAKEN).await;
    let mut door = connect(&gateway, "door").await;
    door.retain(&key("door", "lock"), relay("door", "door", "door/set")).await;
    wait_for_counts(&gateway, json!({"active": 1, "waiting": 0, "refused": 1})).await;
    assert_switches(&gateway, "door", "lock", &mut door, "door/set").await;

    // The right to subscribe is all that a device with only a button needs, but it does not make a client the device.
    let bell = json!({"cmd_t": "door/ring", "dev": device("bell")});
    allow_subscribing(&gateway, "door", &["door/#"]).await;
    door.retain("homeassistant/button/door/ring/config", bell.to_string()).await;
    wait_for_counts(&gateway, json!({"active": 2})).await;
    allow_subscribing(&gateway, "attic", &["#"]).await;
    let mut attic = connect(&gateway, "attic").await;
    let level = "homeassistant/sensor/attic/level/config";
    attic.retain(level, sensor(&device("bell"), "attic/state", "cm")).await;
    wait_for_entity(&gateway, "home", level, "waiting", TAKEN).await;
    assert_prints(&gateway, "input approve home", "1 approved");
    wait_for_counts(&gateway, json!({"active": 3, "waiting": 0, "refused": 1})).await;
}

#[tokio::test]
async fn command_topic_stays_with_its_device() {
    let gateway = Gateway::start().await;
    create_home(&gateway).await;
    let mut admin = connect(&gateway, own_admin()).await;

    // A site with one login needs no approval, even if that login may only subscribe to its command topics.
    let mut panel = add_client(&gateway, "panel", "#").await;
    for (value, topic) in [("own", "panel/set"), ("also", "panel/set"), ("gate", "gate/set"), ("pump", "cmnd/pump")] {
        panel.retain(&key("panel", value), relay("panel", "panel", topic)).await;
    }
    wait_for_counts(&gateway, json!({"active": 4, "waiting": 0})).await;

    // The panel was first, but gives up a topic when its real device appears, by announcement or in another input.
    let pending = switch_on(&gateway, "panel", "gate").await.expect(202).json();
    admin.retain(&key("gate", "lock"), relay("gate", "gate", "gate/set")).await;
    wait_for_entity(&gateway, "home", &key("panel", "gate"), "waiting", "belongs to a device").await;
    assert_cannot_be_set(&gateway, "panel", "gate").await;
    let path = format!("{DEVICES}/panel/commands/{}?wait=20", pending["id"].as_str().unwrap());
    assert_eq!(gateway.get(&path).await.json()["state"], "failed");
    assert_switches(&gateway, "gate", "lock", &mut admin, "gate/set").await;
    let commands = json!({
        "pump": {"topic": "cmnd/pump", "on": "ON", "off": "OFF"},
        "POWER": {"topic": "cmnd/{device}/POWER", "on": "ON", "off": "OFF"},
    });
    let decoder = json!({"plugin": "json", "settings": {"commands": commands}});
    create_input(&gateway, "plugs", &json!({"topic": "tele/+", "decoder": decoder})).await;
    wait_for_entity(&gateway, "home", &key("panel", "pump"), "waiting", "the input 'plugs'").await;
    assert_cannot_be_set(&gateway, "panel", "pump").await;
    panel.retain(&key("panel", "fan"), relay("panel", "panel", "cmnd/fan/POWER")).await;
    wait_for_entity(&gateway, "home", &key("panel", "fan"), "waiting", "the input 'plugs'").await;

    // The door's permission shows whose topic it is, before the door has announced anything.
    let mut door = add_client(&gateway, "door", "door/#").await;
    panel.retain(&key("panel", "door"), relay("panel", "panel", "door/set")).await;
    wait_for_entity(&gateway, "home", &key("panel", "door"), "waiting", "may belong to 'door'").await;
    door.retain(&key("door", "lock"), relay("door", "door", "door/set")).await;
    wait_for_entity(&gateway, "home", &key("door", "lock"), "active", "").await;
    assert_cannot_be_set(&gateway, "panel", "door").await;

    // A state request follows the same rule. The door would receive it before the second one.
    create_input(&gateway, "tasmota", &json!({"discovery": "tasmota"})).await;
    door.subscribe("door/+/STATE", 0).await;
    for (client, user) in [(&mut panel, "panel"), (&mut door, "door")] {
        let subscribe = if user == "door" { "door/#" } else { "#" };
        allow(&gateway, user, &["+/+/{user}/#", "{user}/state", "{user}/out/#"], &[subscribe]).await;
        let out = format!("{user}/out");
        let config = json!({"t": format!("{user}-plug"), "ft": "%prefix%/", "tp": [format!("door/{user}"), out, out]});
        let topic = format!("tasmota/discovery/{user}/config");
        client.retain(&topic, config.to_string()).await;
        wait_for_entity(&gateway, "tasmota", &topic, "active", "").await;
    }
    assert_eq!(door.receive().await.topic_name, "door/door/STATE");

    // An approval counts, also for a new input. It ends with the publisher's right, which can be granted again.
    for value in ["gate", "pump", "fan"] {
        panel.retain(&key("panel", value), "").await;
    }
    wait_for_counts(&gateway, json!({"active": 4, "waiting": 1})).await;
    assert_prints(&gateway, "input approve home", "1 approved");
    gateway.delete(HOME).await.expect(204);
    create_home(&gateway).await;
    wait_for_counts(&gateway, json!({"active": 5, "waiting": 0})).await;
    allow_subscribing(&gateway, "panel", &["panel/#"]).await;
    wait_for_entity(&gateway, "home", &key("panel", "door"), "refused", "may not subscribe to 'door/set'").await;
    assert_cannot_be_set(&gateway, "panel", "door").await;
    assert_switches(&gateway, "panel", "own", &mut admin, "panel/set").await;
    allow_subscribing(&gateway, "panel", &["#"]).await;
    wait_for_counts(&gateway, json!({"active": 5, "waiting": 0, "refused": 0})).await;
    assert_switches(&gateway, "panel", "door", &mut admin, "door/set").await;
}

#[tokio::test]
async fn announcements_of_an_earlier_version_need_no_approval() {
    let mut gateway = Gateway::start().await;
    create_home(&gateway).await;
    // Their permissions do not tell these clients apart.
    for user in ["door", "pump", "lamp"] {
        let mut client = add_client(&gateway, user, "#").await;
        client.retain(&key(user, "relay"), relay(user, user, &format!("{user}/set"))).await;
        wait_for_entity(&gateway, "home", &key(user, "relay"), if user == "door" { "active" } else { "waiting" }, "")
            .await;
    }
    assert_prints(&gateway, "input approve home", "2 approved");
    gateway.stop().await;
    let downgrade = "DROP TABLE device_claim; DROP TRIGGER managed_object_claim_deleted;
                     DELETE FROM _sqlx_migrations WHERE version = 45;
                     UPDATE announcement SET body = json_remove(body, '$.grant');
                     DELETE FROM mqtt_permission WHERE user = 'lamp'";
    sqlx::raw_sql(downgrade).execute(&mut gateway.database().await).await.unwrap();
    gateway.start_process().await;

    let mut admin = connect(&gateway, USER).await;
    let mut pump = connect(&gateway, "pump").await;
    pump.retain(&key("pump", "second"), relay("pump", "pump", "pump/set")).await;
    wait_for_counts(&gateway, json!({"active": 4, "waiting": 0, "refused": 0})).await;
    assert_switches(&gateway, "lamp", "relay", &mut admin, "lamp/set").await;

    // The upgrade has also recorded who owns each device.
    gateway.delete(HOME).await.expect(204);
    pump.retain("homeassistant/sensor/pump/level/config", sensor(&device("door"), "pump/state", "cm")).await;
    create_home(&gateway).await;
    wait_for_counts(&gateway, json!({"active": 3, "waiting": 0, "refused": 2})).await;
    assert_switches(&gateway, "door", "relay", &mut admin, "door/set").await;
}

#[tokio::test]
async fn full_memory_refuses_announcements_and_status_reports_it() {
    const MESSAGES: usize = 12;
    const ENTITIES: usize = 35;
    let gateway = Gateway::with_config("[limits]\nannouncement_bytes = 1048576\n[plugins]\ncall_ms = 5000\n").await;
    create_home(&gateway).await;
    let mut hub = connect(&gateway, USER).await;
    // The base topic makes each entity take much more memory than its part of the message.
    for index in 0..MESSAGES {
        let base = format!("{index}/{}", "x".repeat(1_000));
        let component = |number| (format!("v{number}"), json!({"p": "sensor", "stat_t": format!("~/{number}")}));
        let components: serde_json::Map<_, _> = (0..ENTITIES).map(component).collect();
        let config = json!({"dev": device(&format!("big{index}")), "~": base, "cmps": components});
        hub.publish(&format!("homeassistant/device/big{index}/config"), 1, config.to_string()).await;
    }
    wait_for_status(&gateway, "home", &json!({"decoded": MESSAGES})).await;
    let counts = input_status(&gateway, "home").await["discovery"].take();
    let [active, refused] = ["active", "refused"].map(|state| counts[state].as_u64().unwrap() as usize);
    assert!(active > 0 && refused > 0 && active + refused == MESSAGES * ENTITIES, "{counts}");
    let (is_ok, stdout, _) = gateway.run(&["status"], "");
    assert!(!is_ok && stdout.contains(&format!("{refused} announced values refused")), "{stdout}");

    // Another user still has its share.
    let mut door = add_client(&gateway, "door", "door/#").await;
    door.retain(&key("door", "lock"), relay("door", "door", "door/set")).await;
    wait_for_device(&gateway, "door", json!({"model": "T1"})).await;
    for index in 0..MESSAGES {
        hub.publish(&format!("homeassistant/device/big{index}/config"), 1, "").await;
    }
    wait_for_counts(&gateway, json!({"active": 1, "refused": 0})).await;
}
