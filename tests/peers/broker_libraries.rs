//! Ordinary topics with paho-mqtt and MQTT.js, and with the behaviour of common home automation products.

use std::fs;

use serde_json::{Value, json};

use super::client_script::{ClientScript, ScriptTarget};
use crate::harness::{Gateway, USER, eventually};

const PAHO: &str = "broker_paho.py";
const MQTT_JS: &str = "broker_mqtt_js.js";

fn message(topic: &str, qos: u8, payload: &str) -> Value {
    json!({"topic": topic, "qos": qos, "payload": payload, "retain": false})
}

fn retained(topic: &str, qos: u8, payload: &str) -> Value {
    json!({"topic": topic, "qos": qos, "payload": payload, "retain": true})
}

/// Starts a client, and waits until it has made the subscriptions and publications in `spec`.
async fn start_client(gateway: &Gateway, script: &str, spec: &Value) -> ClientScript {
    // A file, because a payload can be too long for an argument.
    fs::write(gateway.path("client.json"), spec.to_string()).unwrap();
    let port = gateway.listener_addr("mqtt").port().to_string();
    let mut client = ClientScript::run(&ScriptTarget::plain(gateway), script, &[], &[&port, "client.json"]);
    client.wait_for("connected", 1).await;
    let list = |name: &str| spec[name].as_array().map_or(&[][..], Vec::as_slice);
    let subscribed = client.wait_for("subscribed", list("subscribe").len()).await;
    for (event, request) in subscribed.iter().zip(list("subscribe")) {
        assert_eq!(event["granted"], request[1], "{request}");
    }
    client.wait_for("published", list("publish").len()).await;
    client
}

/// Asserts that the client receives exactly `expected` after its first `skipped` messages, in any order. Returns the
/// events.
async fn expect_messages(client: &mut ClientScript, skipped: usize, expected: &[Value]) -> Vec<Value> {
    let events = client.wait_for("message", skipped + expected.len()).await.split_off(skipped);
    let sorted = |messages: &[Value]| {
        let mut lines: Vec<_> = messages
            .iter()
            .map(|message| ["topic", "qos", "retain", "payload"].map(|f| message[f].to_string()))
            .collect();
        lines.sort_unstable();
        lines
    };
    assert_eq!(sorted(&events), sorted(expected));
    events
}

fn is_session_present(client: &ClientScript) -> bool {
    client.events("connected")[0]["sessionPresent"].as_bool().unwrap()
}

async fn wait_for_session(gateway: &Gateway, client_id: &str, condition: impl Fn(&Value) -> bool) {
    eventually(&format!("the session of {client_id} reaches the expected state"), async || {
        let list = gateway.get("/tidegate/v1/mqtt/sessions").await.expect(200).json();
        let mut sessions = list["sessions"].as_array().unwrap().iter();
        sessions.any(|session| session["clientId"] == client_id && condition(session)).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn paho_and_mqtt_js_publish_subscribe_and_resume_in_both_versions() {
    let gateway = Gateway::start().await;
    for (library, script, version) in [("paho", PAHO, 4), ("paho", PAHO, 5), ("js", MQTT_JS, 4), ("js", MQTT_JS, 5)] {
        let id = format!("{library}{version}");
        let (topic, will) = (format!("{id}/temp"), message(&format!("{id}/state"), 1, "gone"));
        let sent = [message(&topic, 0, "21 °C"), retained(&topic, 1, "22 °C"), message(&topic, 2, "23 °C")];
        let mut spec = json!({
            "clientId": id, "user": USER, "version": version, "persistent": true, "webSocket": script == MQTT_JS,
            "will": will, "subscribe": [[format!("{id}/+"), 2]], "publish": sent,
        });
        let mut client = start_client(&gateway, script, &spec).await;
        assert!(!is_session_present(&client), "{id}");
        let expected = [sent[0].clone(), message(&topic, 1, "22 °C"), sent[2].clone()];
        for event in expect_messages(&mut client, 0, &expected).await {
            if version == 5 {
                assert_eq!((&event["subscriptionId"], &event["sender"]), (&json!(1), &json!(id)));
            }
        }

        // The client's own will matches its subscription, so it is queued while the client is offline.
        wait_for_session(&gateway, &id, |session| session["queued"] == 0 && session["inFlight"] == 0).await;
        drop(client);
        wait_for_session(&gateway, &id, |session| session["connected"] == false && session["queued"] == 1).await;
        (spec["subscribe"], spec["publish"]) = (json!([[topic, 1]]), json!([]));
        let mut client = start_client(&gateway, script, &spec).await;
        assert!(is_session_present(&client), "{id}");
        expect_messages(&mut client, 0, &[will, sent[1].clone()]).await;
    }
}

// The products themselves do not run here. Client libraries reproduce their documented session flags, wills, topics and
// payloads. Zigbee2MQTT itself uses MQTT.js and Home Assistant uses paho-mqtt, which also stands in for the firmware.
#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn behaviour_of_tasmota_shelly_zigbee2mqtt_esphome_and_home_assistant_works() {
    let gateway = Gateway::with_config("[mqtt]\nanonymous_user = 'devices'").await;
    gateway.add_user("edge", "devices", "").await;
    gateway
        .put("/tidegate/v1/mqtt/permissions/devices", &json!({"publish": ["#"], "subscribe": ["#"]}))
        .await
        .expect(200);
    let inventory = async || gateway.get("/inventory/managedObjects").await.expect(200).json()["managedObjects"].take();
    let inventory_before = inventory().await;

    let filters = ["homeassistant/+/+/config", "tele/+/+", "shelly1/events/rpc", "shelly1/online", "node1/#"];
    let filters = [&filters[..], &["zigbee2mqtt/hall", "zigbee2mqtt/bridge/+"]].concat();
    let mut home_assistant_spec = json!({
        "clientId": "home-assistant", "user": "devices", "version": 5,
        "will": message("homeassistant/status", 0, "offline"),
        "subscribe": filters.iter().map(|filter| json!([filter, 1])).collect::<Vec<_>>(),
        "publish": [message("homeassistant/status", 0, "online")],
    });
    let mut home_assistant = start_client(&gateway, PAHO, &home_assistant_spec).await;

    let sensor = r#"{"Time":"2026-12-26T08:00:00","DS18B20":{"Temperature":21.5}}"#;
    let tasmota = json!({
        "clientId": "DVES_0A1B2C", "user": "devices", "version": 4,
        "will": retained("tele/plug1/LWT", 1, "Offline"),
        "subscribe": [["cmnd/plug1/#", 0]],
        "publish": [retained("tele/plug1/LWT", 0, "Online"), message("tele/plug1/SENSOR", 0, sensor)],
    });
    let status = r#"{"src":"shelly1","method":"NotifyStatus","params":{"temperature:0":{"id":0,"tC":21.5}}}"#;
    // This one connects without a login.
    let shelly = json!({
        "clientId": "shelly1", "version": 4,
        "will": retained("shelly1/online", 1, "false"),
        "subscribe": [["shelly1/rpc", 1]],
        "publish": [retained("shelly1/online", 1, "true"), message("shelly1/events/rpc", 1, status)],
    });
    // The device list of a large network comes close to 1 MiB.
    let device_list = json!([{"friendly_name": "hall", "description": "x".repeat(1_000_000)}]).to_string();
    let zigbee2mqtt = json!({
        "clientId": "mqttjs_0a1b2c3d", "user": "devices", "version": 4,
        "will": retained("zigbee2mqtt/bridge/state", 1, r#"{"state":"offline"}"#),
        "subscribe": [["zigbee2mqtt/#", 0]],
        "publish": [
            retained("zigbee2mqtt/bridge/state", 1, r#"{"state":"online"}"#),
            retained("zigbee2mqtt/bridge/devices", 0, &device_list),
            message("zigbee2mqtt/hall", 0, r#"{"temperature":21.5,"battery":90}"#),
        ],
    });
    let discovery = r#"{"unique_id":"t1","state_topic":"node1/sensor/temp/state","unit_of_measurement":"°C"}"#;
    let esphome = json!({
        "clientId": "node1-0a1b2c3d4e5f", "user": "devices", "version": 4, "persistent": true,
        "will": retained("node1/status", 0, "offline"),
        "subscribe": [["node1/switch/relay/command", 0]],
        "publish": [
            retained("node1/status", 0, "online"),
            retained("homeassistant/sensor/t1/config", 0, discovery),
            retained("node1/sensor/temp/state", 0, "21.5"),
            message("node1/debug", 0, "\u{1b}[0;36m[D][sensor]: 21.5\u{1b}[0m"),
        ],
    });
    let products = [(PAHO, &tasmota), (PAHO, &shelly), (MQTT_JS, &zigbee2mqtt), (PAHO, &esphome)];
    let (mut clients, mut published) = (Vec::new(), Vec::new());
    for (script, spec) in products {
        clients.push(start_client(&gateway, script, spec).await);
        published.extend_from_slice(spec["publish"].as_array().unwrap());
    }
    for event in expect_messages(&mut home_assistant, 0, &as_forwarded(&published)).await {
        let filter = filters[event["subscriptionId"].as_u64().unwrap() as usize - 1];
        assert_eq!(filter.split('/').next(), event["topic"].as_str().unwrap().split('/').next());
    }

    // After a restart, Home Assistant finds the retained states. Its commands reach the devices.
    drop(home_assistant);
    let commands = [
        message("cmnd/plug1/POWER", 0, "ON"),
        message("shelly1/rpc", 1, r#"{"id":1,"src":"gw","method":"Switch.Set","params":{"id":0,"on":true}}"#),
        message("zigbee2mqtt/lamp/set", 0, r#"{"state":"ON"}"#),
        message("node1/switch/relay/command", 0, "ON"),
    ];
    home_assistant_spec["publish"] = json!(commands);
    let mut home_assistant = start_client(&gateway, PAHO, &home_assistant_spec).await;
    let mut expected: Vec<_> = published.into_iter().filter(|message| message["retain"] == true).collect();
    // `node1/#` matches one of its own commands.
    expected.push(commands[3].clone());
    expect_messages(&mut home_assistant, 0, &expected).await;
    // Zigbee2MQTT has also received its own three publications.
    for ((client, command), skipped) in clients.iter_mut().zip(&commands).zip([0, 0, 3, 0]) {
        expect_messages(client, skipped, std::slice::from_ref(command)).await;
    }

    // The devices lose power.
    drop(clients);
    let wills = products.map(|(_, spec)| spec["will"].clone());
    expect_messages(&mut home_assistant, expected.len(), &as_forwarded(&wills)).await;
    // An empty message deletes a discovered sensor.
    let cleanup =
        json!({"clientId": "cleanup", "version": 5, "publish": [retained("homeassistant/sensor/t1/config", 1, "")]});
    start_client(&gateway, PAHO, &cleanup).await;
    home_assistant_spec["publish"] = json!([]);
    let mut home_assistant = start_client(&gateway, PAHO, &home_assistant_spec).await;
    let kept = [zigbee2mqtt["publish"][1].clone(), esphome["publish"][2].clone()];
    expect_messages(&mut home_assistant, 0, &[&wills[..], &kept].concat()).await;

    assert!(is_session_present(&start_client(&gateway, PAHO, &esphome).await));
    assert_eq!(inventory().await, inventory_before, "ordinary topics create no device");
}

/// Clears the retain flags, as the broker does for existing subscriptions.
fn as_forwarded(messages: &[Value]) -> Vec<Value> {
    let mut messages = messages.to_vec();
    for message in &mut messages {
        message["retain"] = false.into();
    }
    messages
}
