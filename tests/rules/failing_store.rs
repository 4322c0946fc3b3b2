//! Rules while the store rejects writes, and after messages have waited at another broker.

use std::collections::HashMap;
use std::fs;

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{
    MINUTE_MS, create_plug_input, post_number, put_rule, wait_for_alarm, wait_for_confirmation, wait_until_settable,
};
use crate::devices::inputs::{
    connect, create_input, json_input, measurements_of, publish, register_device, wait_for_measurements,
    wait_for_status, with_fields,
};
use crate::harness::{
    Gateway, MockEndpoint, MockReply, Mqtt5Client, Mqtt5Login, PASSWORD, USER, eventually, publication,
};
use crate::mqtt::bridges::{CONFIG, put_bridge, wait_for_bridge};
use crate::storage::crash::switches::FaultSwitches;
use crate::storage::database::fill_store;

const WEBHOOK_SECRET: &str = "0123456789abcdef";

/// Everything that listens on `down/#`, in a persistent session.
struct Actuators {
    client: Mqtt5Client,
    /// The last payload by device.
    states: HashMap<String, String>,
}

impl Actuators {
    async fn login(gateway: &Gateway) -> Mqtt5Client {
        let login = Mqtt5Login::new("actuators").persistent(86_400);
        let mut client = login.connect(gateway.listener_addr("mqtt")).await;
        assert_eq!(client.subscribe("down/#", 1).await, 1);
        client
    }

    async fn connect(gateway: &Gateway) -> Self {
        Self { client: Self::login(gateway).await, states: HashMap::new() }
    }

    /// The next change must be this one. `ON` and `OFF` may be repeated.
    async fn expect(&mut self, device: &str, payload: &str) {
        loop {
            let message = self.client.receive().await;
            let receiver = message.topic_name.strip_prefix("down/").unwrap();
            let text = str::from_utf8(&message.payload).unwrap();
            if receiver == "heater" {
                self.client.publish("up/heater", 0, json!({"power": text == "ON"}).to_string()).await;
            }
            let previous = self.states.insert(receiver.to_owned(), text.to_owned());
            if previous.as_deref() != Some(text) || !["ON", "OFF"].contains(&text) {
                return assert_eq!((receiver, text), (device, payload));
            }
        }
    }
}

fn temperature(t: i64) -> String {
    json!({"t": t}).to_string()
}

/// Publishes on a new connection, and returns whether the message was acknowledged.
async fn try_publish(gateway: &Gateway, message: MqttPublish) -> bool {
    let mut sensor = connect(gateway, "sensor").await;
    sensor.start_publishing(message).await;
    matches!(sensor.response().await, Some(MqttPacket::PubAck5(_) | MqttPacket::PubRec5(_)))
}

/// A thermostat that sets a plug from an MQTT sensor, and a frost guard that publishes from a polled one.
struct HeatedHouse {
    actuators: Actuators,
    pipe: MockEndpoint,
    room: String,
}

impl HeatedHouse {
    /// Returns with the heater and the pipe's heating cable on.
    async fn start(gateway: &Gateway) -> Self {
        create_plug_input(gateway).await;
        let room = register_device(gateway, "room", "room").await;
        let mut actuators = Actuators::connect(gateway).await;
        publish(&mut actuators.client, "up/heater", r#"{"power":false}"#).await;
        wait_until_settable(gateway, "heater", "power").await;
        let thermostat = json!({
            "values": {"t": "room/t"}, "when": "t < 18", "safe": "else",
            "then": [{"set": "heater/power", "to": true}], "else": [{"set": "heater/power", "to": false}],
        });
        put_rule(gateway, "heat", &thermostat).await.expect(201);
        publish(&mut actuators.client, "up/room", temperature(15)).await;
        actuators.expect("heater", "ON").await;
        wait_for_confirmation(gateway, "heat").await;

        let frost_guard = json!({
            "values": {"t": "pipe/t"}, "when": "t < 3", "safe": "then",
            "then": [{"publish": "down/cable", "payload": "ON"}], "else": [{"publish": "down/cable", "payload": "OFF"}],
        });
        register_device(gateway, "pipe", "pipe").await;
        put_rule(gateway, "frost", &frost_guard).await.expect(201);
        let pipe = MockEndpoint::start().await;
        pipe.set_default(MockReply::Json(json!({"t": 1})));
        let decoder = json!({"plugin": "json", "settings": {"device": "pipe"}});
        create_input(gateway, "pipe", &json!({"poll": {"url": pipe.url("/"), "seconds": 1}, "decoder": decoder})).await;
        actuators.expect("cable", "ON").await;
        Self { actuators, pipe, room }
    }

    /// Switches both off and on again.
    async fn check_control(&mut self, gateway: &Gateway) {
        let actuators = &mut self.actuators;
        actuators.client.publish("up/stranger", 0, temperature(1)).await;
        actuators.client.publish("up/room", 0, temperature(22)).await;
        actuators.expect("heater", "OFF").await;
        try_publish(gateway, publication("up/room", 1, temperature(16))).await;
        actuators.expect("heater", "ON").await;
        for (t, payload) in [(8, "OFF"), (0, "ON")] {
            self.pipe.set_default(MockReply::Json(json!({"t": t})));
            actuators.expect("cable", payload).await;
        }
    }
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the fault switches of a debug build")]
async fn control_goes_on_with_a_read_only_store() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().config(CONFIG).start().await;
    let mut house = HeatedHouse::start(&gateway).await;
    register_device(&gateway, "bell", "bell").await;
    let actions = json!([
        {"publish": "down/gate", "payload": "{n}"},
        {"publish": "down/light", "payload": "ON"}, {"publish": "down/light", "payload": "OFF", "after": "1h"},
    ]);
    put_rule(&gateway, "bell", &json!({"values": {"n": "bell/n"}, "on": "n", "then": actions})).await.expect(201);
    let hot = json!({"values": {"t": "room/t"}, "when": "t > 30", "then": [{"alarm": "Hot"}]});
    put_rule(&gateway, "hot", &hot).await.expect(201);
    let webhook = json!({"webhook": {"secret": WEBHOOK_SECRET}});
    let created = create_input(&gateway, "hook", &with_fields(json_input("+"), &webhook)).await;
    let url = created["webhook"]["url"].as_str().unwrap();
    let hook = format!("{}/room?secret={WEBHOOK_SECRET}", &url[url.find("/tidegate/").unwrap()..]);

    switches.fail_commits();
    assert!(!try_publish(&gateway, publication("up/bell", 1, r#"{"n":1}"#)).await);
    house.check_control(&gateway).await;

    let actuators = &mut house.actuators;
    actuators.client = Actuators::login(&gateway).await;
    let warm = MqttPublish { retain: true, ..publication("up/room", 2, temperature(23)) };
    assert!(!try_publish(&gateway, warm.clone()).await);
    actuators.expect("heater", "OFF").await;
    assert!(gateway.post(&hook, &json!({"t": 14})).await.status >= 500);
    actuators.expect("heater", "ON").await;

    // A redelivery is no new reading, so the cable is the next to change.
    assert!(!try_publish(&gateway, MqttPublish { dup: true, ..warm }).await);
    house.pipe.set_default(MockReply::Json(json!({"t": 9})));
    actuators.expect("cable", "OFF").await;
    assert!(post_number(&gateway, &house.room, "t", 35, Timestamp::now()).await.status >= 500);
    actuators.expect("heater", "OFF").await;

    switches.allow_commits();
    wait_for_alarm(&gateway, "rule:hot", &json!({"status": "ACTIVE"})).await;
    assert_eq!(measurements_of(&gateway, "room").await.len(), 1, "only the reading from before the failure");
    publish(&mut actuators.client, "up/bell", r#"{"n":2}"#).await;
    actuators.expect("gate", "2").await;
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the fault switches of a debug build")]
async fn a_rule_without_a_state_sends_absolute_values_but_no_toggle() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().config(CONFIG).start().await;
    let mut house = HeatedHouse::start(&gateway).await;
    register_device(&gateway, "dial", "dial").await;
    for (name, compute) in [("toggle", "!lit"), ("follow", "follow > 0")] {
        let action = json!({"set": "heater/power", "compute": compute, "safe": false});
        let values = json!({name: format!("dial/{name}"), "lit": "heater/power"});
        put_rule(&gateway, name, &json!({"values": values, "on": name, "then": [action]})).await.expect(201);
    }
    switches.set_disk_fault("failing-flush");
    gateway.wait_for_status("gateway", "degraded").await;
    let actuators = &mut house.actuators;
    actuators.client.publish("up/dial", 0, r#"{"toggle":1}"#).await;
    house.pipe.set_default(MockReply::Json(json!({"t": 9})));
    actuators.expect("cable", "OFF").await;
    for (number, payload) in [(0, "OFF"), (1, "ON")] {
        actuators.client.publish("up/dial", 0, json!({"follow": number}).to_string()).await;
        actuators.expect("heater", payload).await;
    }
}

// The database still says that the heater is on, so the plug's report would look like a change by hand.
#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the fault switches of a debug build")]
async fn a_thermostat_heats_again_after_a_kill_in_the_degraded_mode() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().config(CONFIG).start().await;
    let HeatedHouse { mut actuators, pipe: _pipe, .. } = HeatedHouse::start(&gateway).await;
    switches.set_disk_fault("failing-flush");
    gateway.wait_for_status("gateway", "degraded").await;
    actuators.client.publish("up/room", 0, temperature(22)).await;
    actuators.expect("heater", "OFF").await;
    gateway.kill9();
    switches.set_disk_fault("");
    gateway.start_process().await;
    actuators.client = Actuators::login(&gateway).await;
    actuators.client.publish("up/heater", 0, r#"{"power":false}"#).await;
    actuators.client.publish("up/room", 0, temperature(15)).await;
    actuators.expect("heater", "ON").await;
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the fault switches of a debug build")]
async fn changes_of_the_broker_outlast_the_degraded_mode() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().start().await;
    let login = Mqtt5Login::new("panel").persistent(86_400);
    let mut panel = login.connect(gateway.listener_addr("mqtt")).await;
    for filter in ["removed", "kept"] {
        assert_eq!(panel.subscribe(filter, 1).await, 1);
    }
    switches.set_disk_fault("failing-flush");
    assert!(!try_publish(&gateway, publication("kept", 2, "refused")).await);
    gateway.wait_for_status("gateway", "degraded").await;
    panel.start_publishing(MqttPublish { retain: true, ..publication("mode", 0, "away") }).await;
    panel.unsubscribe("removed").await;
    switches.set_disk_fault("");
    gateway.stop().await;

    gateway.start_process().await;
    let mut panel = login.connect(gateway.listener_addr("mqtt")).await;
    for topic in ["removed", "kept"] {
        panel.publish(topic, 0, topic).await;
    }
    assert_eq!(panel.receive().await.payload, b"kept");
    panel.subscribe("mode", 0).await;
    assert_eq!(panel.receive().await.payload, b"away");
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the fault switches of a debug build")]
async fn a_delayed_safe_command_for_an_absent_device_outlasts_the_degraded_mode() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().config(CONFIG).start().await;
    create_plug_input(&gateway).await;
    register_device(&gateway, "bell", "bell").await;
    let mut actuators = Actuators::connect(&gateway).await;
    publish(&mut actuators.client, "up/heater", r#"{"power":false}"#).await;
    wait_until_settable(&gateway, "heater", "power").await;
    let actions = json!([
        {"set": "heater/power", "to": true},
        {"set": "heater/power", "to": false, "after": "3s", "timeout": "1h"},
        {"publish": "timer", "payload": "due", "after": "3s", "safe": true},
    ]);
    put_rule(&gateway, "boost", &json!({"values": {"n": "bell/n"}, "on": "n", "then": actions})).await.expect(201);
    let mut watcher = connect(&gateway, "watcher").await;
    watcher.subscribe("timer", 0).await;
    publish(&mut watcher, "up/bell", r#"{"n":1}"#).await;
    actuators.expect("heater", "ON").await;
    actuators.client.disconnect().await;
    switches.set_disk_fault("failing-flush");
    assert!(!try_publish(&gateway, publication("up/other", 2, temperature(1))).await);
    gateway.wait_for_status("gateway", "degraded").await;
    watcher.receive().await;
    switches.set_disk_fault("");
    gateway.stop().await;

    gateway.start_process().await;
    actuators.client = Actuators::login(&gateway).await;
    actuators.expect("heater", "OFF").await;
}

// A run on a read-only disk may have switched the cable, and a reboot removes the only record of that run.
#[tokio::test]
async fn safe_values_are_sent_again_after_a_reboot() {
    // The service hides the kernel's file, so the test passes the boot id as the unit does.
    let unit = include_str!(concat!(repository_root!(), "/gateway/packaging/debian/tidegate.service"));
    let variable = unit.lines().find_map(|line| line.strip_prefix("Environment=")?.strip_suffix("=%b")).unwrap();
    let mut gateway = Gateway::builder().env(variable, "6f1c0d5e8a7b4c3d9e2f1a0b5c6d7e8f").start().await;
    create_plug_input(&gateway).await;
    register_device(&gateway, "room", "room").await;
    let mut actuators = Actuators::connect(&gateway).await;
    for (device, condition) in [("cable", "t < 18"), ("unfired", "t < 3")] {
        let switch = |payload| json!([{"publish": format!("down/{device}"), "payload": payload}]);
        let rule = json!({
            "values": {"t": "room/t"}, "when": condition, "safe": "else", "then": switch("ON"), "else": switch("OFF"),
        });
        put_rule(&gateway, device, &rule).await.expect(201);
    }
    for (t, payload) in [(15, "ON"), (22, "OFF")] {
        publish(&mut actuators.client, "up/room", temperature(t)).await;
        actuators.expect("cable", payload).await;
    }
    actuators.client.ping().await;
    gateway.stop().await;

    gateway.set_env(variable, "0a9b8c7d6e5f4a3b8c1d0e9f8a7b6c5d");
    gateway.start_process().await;
    let mut actuators = Actuators::connect(&gateway).await;
    actuators.expect("cable", "OFF").await;
    publish(&mut actuators.client, "up/room", temperature(23)).await;
    actuators.expect("unfired", "OFF").await;

    // Two unknown ids do not prove that the machine has kept running.
    gateway.set_env(variable, "");
    for _ in 0..2 {
        actuators.client.ping().await;
        gateway.restart().await;
        actuators = Actuators::connect(&gateway).await;
        let mut sent = [actuators.client.receive().await, actuators.client.receive().await].map(|sent| sent.topic_name);
        sent.sort();
        assert_eq!(sent, ["down/cable", "down/unfired"]);
    }
}

#[tokio::test]
async fn control_goes_on_with_a_full_store() {
    let gateway = Gateway::with_config(&format!("{CONFIG}[store]\nmax_bytes = 1048576")).await;
    let mut house = HeatedHouse::start(&gateway).await;
    let ballast = gateway.device("ballast").await;
    fill_store(&gateway, &ballast, 0).await;
    while post_number(&gateway, &ballast, "t", 1, Timestamp::now()).await.status == 201 {}
    house.check_control(&gateway).await;
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the fault switches of a debug build")]
async fn an_idle_gateway_notices_that_its_store_has_recovered() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().start().await;
    let device = gateway.device("sensor").await;
    switches.fail_commits();
    assert!(post_number(&gateway, &device, "t", 1, Timestamp::now()).await.status >= 500);
    assert_eq!(gateway.get("/health/ready").await.status, 503);
    switches.allow_commits();
    eventually("the gateway is ready", async || (gateway.get("/health/ready").await.status == 200).then_some(())).await;
}

/// The first reports through a bridge, and the second through an input with a broker of its own.
const REMOTE_DEVICES: [&str; 2] = ["bridged", "direct"];

fn remote_topic(device: &str) -> String {
    format!("{device}/{device}")
}

/// Reads both [`REMOTE_DEVICES`] from `remote`, and returns a client there.
async fn link_to(remote: &Gateway, gateway: &Gateway) -> Mqtt5Client {
    let url = format!("mqtt://{}", remote.listener_addr("mqtt"));
    create_input(gateway, "bridged", &json_input("bridged/+")).await;
    let bridge = json!({"uri": url, "user": USER, "password": PASSWORD, "in": ["bridged/#"]});
    put_bridge(gateway, "remote", &bridge).await.expect(201);
    wait_for_bridge(gateway, "remote", json!({"subscribed": true})).await;
    let broker = json!({"broker": {"url": url, "user": USER, "password": PASSWORD}});
    create_input(gateway, "direct", &with_fields(json_input("direct/+"), &broker)).await;
    let mut client = connect(remote, "devices").await;
    for device in REMOTE_DEVICES {
        // The reason code shows whether the topic has a subscriber.
        while client.publish(&remote_topic(device), 1, r#"{"signal":1}"#).await != 0 {}
        wait_for_measurements(gateway, device, 1).await;
    }
    client
}

async fn put_remote_rule(gateway: &Gateway, name: &str, device: &str, value: &str, rule: Value) {
    let values = json!({"values": {value: format!("{device}/{value}")}});
    put_rule(gateway, &format!("{name}-{device}"), &with_fields(rule, &values)).await.expect(201);
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the fault switches of a debug build")]
async fn readings_from_other_brokers_reach_rules_with_a_read_only_store() {
    let switches = FaultSwitches::new();
    let (remote, gateway) = tokio::join!(Gateway::start(), switches.gateway().config(CONFIG).start());
    let mut sensors = link_to(&remote, &gateway).await;
    let mut actuators = Actuators::connect(&gateway).await;
    for device in REMOTE_DEVICES {
        let switch = |payload| json!([{"publish": format!("down/{device}"), "payload": payload}]);
        let rule = json!({"when": "t < 18", "safe": "else", "then": switch("ON"), "else": switch("OFF")});
        put_remote_rule(&gateway, "heat", device, "t", rule).await;
        publish(&mut sensors, &remote_topic(device), temperature(10)).await;
        actuators.expect(device, "ON").await;
    }

    switches.fail_commits();
    for device in REMOTE_DEVICES {
        for (qos, t, payload) in [(1, 20, "OFF"), (0, 11, "ON")] {
            sensors.publish(&remote_topic(device), qos, temperature(t)).await;
            actuators.expect(device, payload).await;
            // Messages with QoS 0 are lost while the bridge reconnects.
            eventually("the bridge has paused", async || {
                let status = gateway.get("/tidegate/v1/bridges/remote").await.json()["status"].take();
                (status["subscribed"] == true && status["error"].is_string()).then_some(())
            })
            .await;
        }
        publish(&mut sensors, &remote_topic(device), temperature(21)).await;
        actuators.expect(device, "OFF").await;
    }

    switches.allow_commits();
    for device in REMOTE_DEVICES {
        let stored = eventually("the readings are stored", async || {
            let measurements = measurements_of(&gateway, device).await;
            let values: Vec<_> = measurements.iter().filter_map(|found| found["t"]["t"]["value"].as_i64()).collect();
            values.contains(&21).then_some(values)
        });
        let acknowledged: Vec<_> = stored.await.into_iter().filter(|t| *t != 11).collect();
        assert_eq!(acknowledged, [10, 20, 21], "{device}");
    }
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the clock offset of a debug build")]
async fn messages_that_waited_at_another_broker_are_late_after_a_long_absence() {
    let (remote, mut gateway) =
        tokio::join!(Gateway::with_config("[mqtt]\nin_flight = 20"), Gateway::with_config(CONFIG));
    let mut bells = link_to(&remote, &gateway).await;
    let mut gates = Actuators::connect(&gateway).await;
    for device in REMOTE_DEVICES {
        let press = json!({"on": "n", "then": [{"publish": format!("down/{device}"), "payload": "{n}"}]});
        put_remote_rule(&gateway, "gate", device, "n", press).await;
        put_remote_rule(&gateway, "crowd", device, "n", json!({"when": "n >= 50", "then": [{"alarm": "Crowd"}]})).await;
    }
    let mut ring =
        async |device: &str, n: u32| publish(&mut bells, &remote_topic(device), json!({"n": n}).to_string()).await;

    gateway.stop().await;
    for device in REMOTE_DEVICES {
        ring(device, 1).await;
        ring(device, 2).await;
    }
    gateway.start_process().await;
    gates.client = Actuators::login(&gateway).await;
    let mut presses = Vec::new();
    for _ in 0..4 {
        let message = gates.client.receive().await;
        presses.push(format!("{} {}", message.topic_name, String::from_utf8_lossy(&message.payload)));
    }
    presses.sort();
    assert_eq!(presses, ["down/bridged 1", "down/bridged 2", "down/direct 1", "down/direct 2"]);

    gateway.stop().await;
    // More than the other broker's window.
    for n in 3..=50 {
        for device in REMOTE_DEVICES {
            ring(device, n).await;
        }
    }
    let clock_offset = gateway.path("clock-offset");
    fs::write(&clock_offset, (6 * 60 * MINUTE_MS).to_string()).unwrap();
    gateway.set_env("TIDEGATE_FAULT_CLOCK", clock_offset.to_str().unwrap());
    gateway.start_process().await;
    gates.client = Actuators::login(&gateway).await;
    for device in REMOTE_DEVICES {
        wait_for_status(&gateway, device, &json!({"decoded": 48})).await;
        wait_for_alarm(&gateway, &format!("rule:crowd-{device}"), &json!({"status": "ACTIVE"})).await;
    }
    for device in REMOTE_DEVICES {
        ring(device, 51).await;
        gates.expect(device, "51").await;
    }
}
