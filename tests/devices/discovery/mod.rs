//! Inputs with `discovery`. See `docs/reference/discovery.md`. The plugin's own tests cover the formats in detail.

mod hubs;
mod kinds;
mod ownership;
mod sparkplug;

use std::fs;

use serde_json::{Value, json};

use crate::devices::inputs::{assert_notice, create_input, has_fields, input_status, put_input, wait_for_status};
use crate::harness::{
    Gateway, Mqtt5Client, Mqtt5Login, MqttClient, PASSWORD, TestRequest, USER, eventually, own_admin,
};
use crate::storage::crash::switches::FaultSwitches;

const HOME: &str = "/tidegate/v1/inputs/home";
const DEVICES: &str = "/tidegate/v1/devices";
const LEVEL: &str = "homeassistant/sensor/tank/level/config";
const PUMP: &str = "homeassistant/switch/tank/pump/config";
/// MQTT 3.1.1 with Mosquitto's bridge flag.
const BRIDGE_PROTOCOL: (&str, u8) = ("MQTT", 0x84);
const CLEAN_LOGIN_FLAGS: u8 = 0xC2;

fn device(name: &str) -> Value {
    json!({"ids": [format!("{name}-01")], "name": name, "mdl": "T1"})
}

fn sensor(device: &Value, topic: &str, unit: &str) -> String {
    json!({"name": "Level", "stat_t": topic, "unit_of_meas": unit, "dev": device}).to_string()
}

fn switch() -> String {
    json!({"name": "Pump", "stat_t": "tank/pump", "cmd_t": "tank/pump/set", "dev": device("tank")}).to_string()
}

async fn connect(gateway: &Gateway, user: &str) -> Mqtt5Client {
    Mqtt5Login::new(user).user(user, PASSWORD).connect(gateway.listener_addr("mqtt")).await
}

async fn allow(gateway: &Gateway, user: &str, publish: &[&str], subscribe: &[&str]) {
    let permissions = json!({"publish": publish, "subscribe": subscribe});
    gateway.put(&format!("/tidegate/v1/mqtt/permissions/{user}"), &permissions).await.expect(200);
}

async fn wait_for_counts(gateway: &Gateway, counts: Value) {
    wait_for_status(gateway, "home", &json!({"discovery": counts, "waitingMessages": 0})).await;
}

async fn wait_for_device(gateway: &Gateway, name: &str, fields: Value) {
    let path = format!("{DEVICES}/{name}");
    let has_them = async || has_fields(&gateway.get(&path).await.json(), &fields).then_some(());
    eventually(&format!("{name} has {fields}"), has_them).await;
}

async fn wait_for_level(gateway: &Gateway, name: &str, level: u32) {
    wait_for_device(gateway, name, json!({"values": {"level": {"value": level}}})).await;
}

fn switch_on(gateway: &Gateway, device: &str, name: &str) -> TestRequest {
    gateway.put(&format!("{DEVICES}/{device}/values/{name}"), &json!({"value": true, "timeout": "10m"}))
}

#[track_caller]
fn assert_prints(gateway: &Gateway, command: &str, expected: &str) {
    let (_, stdout, stderr) = gateway.run(&command.split(' ').collect::<Vec<_>>(), "");
    assert!(stdout.contains(expected) || stderr.contains(expected), "{stdout}{stderr}");
}

#[tokio::test]
async fn input_reads_retained_announcements_and_follows_changes() {
    let mut gateway = Gateway::start().await;
    let mut tank = connect(&gateway, USER).await;
    tank.retain(LEVEL, sensor(&device("tank"), "tank/level", "cm")).await;
    tank.retain("tank/level", "40").await;
    tank.retain("homeassistant/sensor/broken/config", "{").await;
    assert_prints(&gateway, "input list", "--discovery homeassistant");
    assert_prints(&gateway, "input create home --discovery homeassistant", "created");
    let level = json!({"value": 40, "unit": "cm", "retained": true});
    wait_for_device(&gateway, "tank", json!({"model": "T1", "values": {"level": level}})).await;
    assert_eq!(gateway.get("/measurement/measurements").await.json()["measurements"], json!([]));
    assert_eq!(gateway.get("/tidegate/v1/discovery").await.json()["offers"], json!([]));
    assert_prints(&gateway, "input entities home --state unusable", "sensor/broken/config");

    // Neither message is retained, and the state does not wait for the announcement.
    tank.publish(PUMP, 0, switch()).await;
    tank.publish("tank/pump", 1, "OFF").await;
    wait_for_device(&gateway, "tank", json!({"values": {"pump": {"value": false}}})).await;

    // Outputs get each report as a number, but a repetition is no change, and the value stays on/off.
    tank.publish("tank/pump", 1, "OFF").await;
    eventually("the repetition is a measurement", async || {
        let stored = gateway.get("/measurement/measurements").await.json();
        (stored["measurements"][1]["pump"]["pump"]["value"] == 0).then_some(())
    })
    .await;
    let history = gateway.get(&format!("{DEVICES}/tank/changes?value=pump")).await.json();
    assert_eq!(history["changes"].as_array().unwrap().len(), 1);

    gateway.kill9();
    gateway.start_process().await;
    wait_for_device(&gateway, "tank", json!({"values": {"pump": {"value": false}}})).await;
    let mut tank = connect(&gateway, USER).await;
    tank.subscribe("tank/pump/set", 1).await;
    let command = switch_on(&gateway, "tank", "pump").await.expect(202).json();
    assert_eq!(tank.receive().await.payload, b"ON");
    tank.publish("tank/pump", 1, "ON").await;
    let path = format!("{DEVICES}/tank/commands/{}?wait=20", command["id"].as_str().unwrap());
    assert_eq!(gateway.get(&path).await.json()["state"], "confirmed");

    let renamed = json!({"ids": ["tank-01"], "name": "Cistern"});
    tank.retain(LEVEL, sensor(&renamed, "cistern/level", "mm")).await;
    tank.publish("cistern/level", 1, "410").await;
    let level = json!({"value": 410, "unit": "mm"});
    wait_for_device(&gateway, "tank", json!({"name": "Cistern", "model": "T1", "values": {"level": level}})).await;
    assert_eq!(tank.unsubscribe("tank/pump/set").await, 0);
    let command = switch_on(&gateway, "tank", "pump").await.expect(202).json();
    tank.retain(PUMP, "").await;
    let path = format!("{DEVICES}/tank/commands/{}?wait=20", command["id"].as_str().unwrap());
    assert_eq!(gateway.get(&path).await.json()["state"], "failed");
    wait_for_counts(&gateway, json!({"active": 1, "unusable": 1})).await;
    switch_on(&gateway, "tank", "pump").await.expect_error(422, "cannot be set");
    let received = input_status(&gateway, "home").await["received"].take();
    tank.publish("tank/level", 1, "1").await;
    assert_eq!(input_status(&gateway, "home").await["received"], received);

    // A new input finds the device under its old name. A deleted device is not revived by a state.
    gateway.delete(HOME).await.expect(204);
    create_input(&gateway, "home", &json!({"discovery": "homeassistant"})).await;
    wait_for_status(&gateway, "home", &json!({"discovery": {"devices": 1}, "createdDevices": 0})).await;
    let identity = gateway.get("/identity/externalIds/c8y_Serial/tank").await.json();
    let id = identity["managedObject"]["id"].as_str().unwrap();
    gateway.delete(&format!("/inventory/managedObjects/{id}")).await.expect(204);
    tank.publish("cistern/level", 1, "420").await;
    wait_for_counts(&gateway, json!({"devices": 0})).await;
    gateway.get(&format!("{DEVICES}/tank")).await.expect(404);
}

#[tokio::test]
async fn rights_of_the_publisher_and_of_the_author_count() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "author", "ROLE_TIDEGATE_INPUT_ADMIN").await;
    for user in ["tank", "other"] {
        gateway.add_user("edge", user, "").await;
        allow(&gateway, user, &["homeassistant/#", "{user}/#"], &[]).await;
    }
    put_input(&gateway, "home", &json!({"discovery": "homeassistant"})).user("author", PASSWORD).await.expect(201);
    let mut tank = connect(&gateway, "tank").await;
    tank.retain(LEVEL, sensor(&device("tank"), "tank/level", "cm")).await;
    tank.retain(PUMP, switch()).await;
    wait_for_counts(&gateway, json!({"active": 1, "refused": 1})).await;
    assert_prints(&gateway, "input entities home", "'tank' may not subscribe to 'tank/pump/set'");
    assert_prints(&gateway, "status", "1 announced value refused");
    allow(&gateway, "tank", &["homeassistant/#", "tank/#"], &["tank/#"]).await;
    wait_for_counts(&gateway, json!({"active": 2, "refused": 0})).await;

    switch_on(&gateway, "tank", "pump").await.expect_error(422, "cannot be set");
    assert_prints(&gateway, "input entities home", "with the rights of 'author'");
    allow(&gateway, "author", &["tank/+/set"], &[]).await;
    switch_on(&gateway, "tank", "pump").await.expect(202);
    let approval = gateway.call("POST", &format!("{HOME}/approve")).user("author", PASSWORD);
    approval.await.expect_error(403, "ROLE_TIDEGATE_MQTT_ADMIN");

    let mut other = connect(&gateway, "other").await;
    other.retain(LEVEL, sensor(&device("tank"), "other/level", "cm")).await;
    other.retain(PUMP, "").await;
    let namesake = json!({"ids": ["other-01"], "name": "tank"});
    other.retain("homeassistant/sensor/other/level/config", sensor(&namesake, "other/level", "cm")).await;
    tank.publish("tank/level", 1, "5").await;
    other.publish("other/level", 1, "99").await;
    wait_for_counts(&gateway, json!({"active": 3, "refused": 2})).await;
    wait_for_level(&gateway, "tank_2", 99).await;
    wait_for_level(&gateway, "tank", 5).await;

    let boiler = json!({"c8y_IsDevice": {}, "externalIds": [{"type": "c8y_Serial", "externalId": "boiler"}]});
    gateway.post("/inventory/managedObjects", &boiler).await.expect(201);
    other.retain("homeassistant/sensor/boiler/level/config", sensor(&device("boiler"), "other/boiler", "cm")).await;
    other.retain("other/boiler", "7").await;
    wait_for_counts(&gateway, json!({"waiting": 1})).await;
    assert_prints(&gateway, "input approve home", "1 approved");
    wait_for_level(&gateway, "boiler", 7).await;

    gateway.add_user("edge", "reader", "ROLE_TIDEGATE_CONFIG_READ").await;
    for (path, status) in [("", 200), ("/entities", 200), ("/samples", 403)] {
        gateway.get(&format!("{HOME}{path}")).user("reader", PASSWORD).await.expect(status);
    }
}

#[tokio::test]
async fn bridged_announcements_wait_for_one_approval() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().start().await;
    let connect_bridge = async |gateway: &Gateway| {
        let login = MqttClient::connect_packet(BRIDGE_PROTOCOL, CLEAN_LOGIN_FLAGS, &["bridge", USER, PASSWORD]);
        MqttClient::connect_with_bytes(gateway.listener_addr("mqtt"), &login).await.unwrap()
    };
    create_input(&gateway, "home", &json!({"discovery": "homeassistant", "maxDevices": 1})).await;
    let mut bridge = connect_bridge(&gateway).await;
    bridge.publish(LEVEL, 1, sensor(&device("tank"), "tank/level", "cm")).await;
    bridge.publish(PUMP, 1, switch()).await;
    bridge.publish("homeassistant/sensor/well/level/config", 1, sensor(&device("well"), "well/level", "m")).await;
    wait_for_counts(&gateway, json!({"devices": 0, "waiting": 3})).await;
    assert_prints(&gateway, "status", "tidegate input approve home");

    switches.hold("before-commit");
    let approval = gateway.call("POST", &format!("{HOME}/approve")).into_future();
    let (response, ()) = tokio::join!(approval, async {
        switches.reached("before-commit").await;
        let counts = input_status(&gateway, "home").await["discovery"].take();
        assert!(has_fields(&counts, &json!({"devices": 0, "waiting": 3})), "counted before the commit: {counts}");
        switches.fail_commits();
        switches.release("before-commit");
    });
    assert!(response.status >= 500);
    wait_for_counts(&gateway, json!({"devices": 0, "waiting": 3})).await;
    switches.allow_commits();
    assert_prints(&gateway, "input approve home", "3 approved");
    assert_prints(&gateway, "input entities home --state refused", "maxDevices");

    gateway.kill9();
    gateway.start_process().await;
    let mut bridge = connect_bridge(&gateway).await;
    bridge.publish(PUMP, 1, switch()).await;
    bridge.publish(LEVEL, 1, sensor(&device("tank"), "tank/level", "mm")).await;
    bridge.publish(LEVEL, 1, sensor(&device("tank"), "elsewhere", "m")).await;
    bridge.publish("tank/level", 1, "8").await;
    wait_for_device(&gateway, "tank", json!({"values": {"level": {"value": 8, "unit": "mm"}}})).await;
    wait_for_counts(&gateway, json!({"active": 2, "waiting": 1})).await;
}

#[tokio::test]
async fn values_get_their_class_and_expiry_and_a_lost_probe_keeps_its_last_reading() {
    let gateway = Gateway::shared().await;
    create_input(&gateway, "home", &json!({"discovery": "homeassistant"})).await;
    create_input(&gateway, "relays", &json!({"discovery": "shelly"})).await;
    let mut hub = connect(&gateway, own_admin()).await;
    let level = json!({"stat_t": "tank/level", "stat_cla": "total_increasing", "exp_aft": 600, "dev": device("tank")});
    hub.retain(LEVEL, level.to_string()).await;
    let described = json!({"descriptions": {"level": {"class": "counter", "maxAgeSeconds": 600}}});
    wait_for_device(&gateway, "tank", described).await;
    hub.publish("shellies/freezer/relay/0/energy", 1, "7").await;
    wait_for_device(&gateway, "freezer", json!({"descriptions": {"relay.0_energy": {"class": "counter"}}})).await;

    for (payload, value, quality) in [("-18", -18, None), ("999", -18, Some("unavailable")), ("-17", -17, None)] {
        hub.publish("shellies/freezer/ext_temperature/0", 1, payload).await;
        let values = json!({"values": {"ext_temperature.0": {"value": value, "quality": quality}}});
        wait_for_device(&gateway, "freezer", values).await;
    }
    assert_notice(&gateway, "relays", "state:freezer/ext_temperature.0", "lost probe").await;
}

/// The plugin's own tests run natively, without the sandbox's limits on time, memory and stack.
#[tokio::test]
async fn costly_templates_do_not_hold_the_message() {
    let gateway = Gateway::shared().await;
    create_input(&gateway, "home", &json!({"discovery": "homeassistant"})).await;
    let mut hub = connect(&gateway, own_admin()).await;
    let deepest = format!("{{{{ {}value{}{} }}}}", "[".repeat(15), "|d".repeat(84), "]".repeat(15));
    let templates = [
        ("level", "{{ value | int * 2 }}"),
        ("loops", "{% for i in range(999) %}{% for j in range(999) %}{% endfor %}{% endfor %}"),
        ("long", "{{ range(99999) | sum }}"),
        ("total", "{{ range(100) | sum }}"),
        ("text", "{{ 'a' * 10**8 }}"),
        ("list", "{{ [0] * 10**8 ~ '' }}"),
        ("blocks", &format!("{}{deepest}{}", "{%if 1%}".repeat(64), "{%endif%}".repeat(64))),
    ];
    for (name, template) in templates {
        let sensor = json!({"stat_t": "tank/level", "val_tpl": template, "dev": device("tank")});
        hub.retain(&format!("homeassistant/sensor/tank/{name}/config"), sensor.to_string()).await;
    }
    wait_for_counts(&gateway, json!({"active": templates.len()})).await;
    hub.publish("tank/level", 1, "21").await;
    wait_for_level(&gateway, "tank", 42).await;
    wait_for_device(&gateway, "tank", json!({"values": {"total": {"value": 4950}}})).await;
    assert_notice(&gateway, "home", "state:tank/list", "too much time or memory").await;
}

#[tokio::test]
async fn site_file_needs_only_the_format() {
    let gateway = Gateway::shared().await;
    let site = "[inputs.plugs]\ndiscovery = \"tasmota\"\n[inputs.relays]\ndiscovery = \"shelly\"\n";
    fs::write(gateway.path("site.toml"), site).unwrap();
    assert_prints(&gateway, "apply site.toml", "relays");
    let (_, exported, _) = gateway.run(&["export"], "");
    assert!(exported.contains("discovery = \"shelly\"") && !exported.contains("decoder"), "{exported}");
    assert_prints(&gateway, "input update plugs --max-devices 5", "updated");
    for (name, input, error) in [
        ("plugs", json!({"discovery": "shelly"}), "cannot be changed"),
        ("new", json!({"discovery": "homie"}), "homeassistant"),
        ("new", json!({"discovery": "shelly", "topic": "a/#"}), "cannot be combined"),
        ("new", json!({"discovery": "shelly", "webhook": {}}), "own broker"),
        ("new", json!({"discovery": "shelly", "decoder": {"plugin": "json"}}), "reads no announcements"),
    ] {
        put_input(&gateway, name, &input).await.expect_error(422, error);
    }

    let mut fan = connect(&gateway, own_admin()).await;
    fan.subscribe("cmnd/fan/STATE", 0).await;
    let config = json!({
        "dn": "Fan", "mac": "A1B2C3D4E5F6", "md": "Plug", "t": "fan", "ft": "%prefix%/%topic%/", "rl": [1, 0],
        "tp": ["cmnd", "stat", "tele"], "state": ["OFF", "ON"], "onln": "Online", "ofln": "Offline", "ver": 1,
    });
    fan.retain("tasmota/discovery/A1B2C3D4E5F6/config", config.to_string()).await;
    fan.receive().await;
    fan.publish("stat/fan/RESULT", 1, r#"{"POWER":"OFF"}"#).await;
    fan.publish("tele/fan/SENSOR", 1, r#"{"ENERGY":{"Power":12}}"#).await;
    let fields = json!({"values": {"POWER": {"value": false}}, "descriptions": {"ENERGY.Power": {"unit": "W"}}});
    wait_for_device(&gateway, "fan", fields).await;

    fan.subscribe("shellies/shelly1-ab/relay/0/command", 1).await;
    fan.publish("shellies/shelly1-ab/relay/0", 1, "off").await;
    wait_for_status(&gateway, "relays", &json!({"discovery": {"devices": 1}, "waitingMessages": 0})).await;
    let entities = gateway.get("/tidegate/v1/inputs/relays/entities").await.json()["entities"].take();
    let relay = entities.as_array().unwrap().iter().find(|entity| entity["commandTopic"].is_string()).unwrap();
    switch_on(&gateway, "shelly1-ab", relay["name"].as_str().unwrap()).await.expect(202);
    assert_eq!(fan.receive().await.payload, b"on");
}

#[tokio::test]
async fn optimistic_switch_ends_as_sent_and_a_relay_works_without_the_rights_for_its_timer() {
    let gateway = Gateway::start().await;
    create_input(&gateway, "home", &json!({"discovery": "homeassistant"})).await;
    let mut node = connect(&gateway, USER).await;
    node.subscribe("tank/pump/set", 1).await;
    let restart = json!({"stat_t": "tank/pump", "cmd_t": "tank/pump/set", "opt": true, "dev": device("tank")});
    node.retain(PUMP, restart.to_string()).await;
    wait_for_counts(&gateway, json!({"active": 1})).await;
    let command = switch_on(&gateway, "tank", "pump").await.expect(202).json();
    assert_eq!(node.receive().await.payload, b"ON");
    let path = format!("{DEVICES}/tank/commands/{}", command["id"].as_str().unwrap());
    crate::devices::commands::expect_result(&gateway, &path, "sent").await;

    create_input(&gateway, "plugs", &json!({"discovery": "tasmota"})).await;
    gateway.add_user("edge", "fan", "").await;
    let publish = ["tasmota/discovery/A1/#", "stat/fan/#", "tele/fan/#"];
    let config = json!({
        "t": "fan", "ft": "%prefix%/%topic%/", "tp": ["cmnd", "stat", "tele"], "rl": [1], "sw": "14.1.0",
    });
    allow(&gateway, "fan", &publish, &["cmnd/fan/POWER"]).await;
    let mut fan = connect(&gateway, "fan").await;
    fan.subscribe("cmnd/fan/POWER", 1).await;
    fan.retain("tasmota/discovery/A1/config", config.to_string()).await;
    wait_for_status(&gateway, "plugs", &json!({"discovery": {"active": 2}})).await;
    switch_on(&gateway, "fan", "POWER").await.expect(202);
    assert_eq!(fan.receive().await.payload, b"ON");
}
