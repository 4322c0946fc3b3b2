//! Commands: setting the values of devices behind inputs. See `docs/reference/devices.md#setting-values`.

mod encoders;
mod lifecycle;
mod operations;
mod repetition;
mod restarts;
mod transport;
mod unrecorded;

use serde_json::{Value, json};

use crate::cumulocity::uplink::text;
use crate::devices::inputs::create_input;
use crate::harness::{Gateway, Mqtt5Client, Mqtt5Login, TestRequest, eventually};

const FAN: &str = "/tidegate/v1/devices/fan";

/// A Tasmota device named `fan`, with a persistent session. It answers only when a test says so.
pub(crate) struct Fan(pub(crate) Mqtt5Client);

impl Fan {
    /// Creates the input and the device.
    async fn install(gateway: &Gateway) -> Self {
        let commands = json!({
            "POWER": {"topic": "cmnd/{device}/POWER", "on": "ON", "off": "OFF"},
            "White": {"topic": "cmnd/{device}/White", "payload": "{value}", "min": -10, "max": 100},
            "Mode": {"topic": "cmnd/{device}/Mode", "choices": ["eco", "boost"], "requires": "POWER"},
            "Toggle": {"topic": "cmnd/{device}/Toggle", "on": "2", "off": "0", "atMostOnce": true, "requires": "POWER"},
            "Beep": {"topic": "cmnd/{device}/Beep", "payload": "1"},
        });
        let decoder = json!({"plugin": "json", "settings": {"family": "tasmota", "commands": commands}});
        create_input(gateway, "plugs", &json!({"topic": "stat/+/RESULT", "decoder": decoder})).await;
        let mut fan = Self::connect(gateway).await;
        fan.0.subscribe("cmnd/fan/+", 1).await;
        fan.report(json!({"POWER": "OFF", "White": 0})).await;
        wait_for_white(gateway, 0).await;
        fan
    }

    pub(crate) async fn connect(gateway: &Gateway) -> Self {
        Self(Mqtt5Login::new("plug").persistent(86_400).connect(gateway.listener_addr("mqtt")).await)
    }

    async fn report(&mut self, values: Value) {
        self.0.publish("stat/fan/RESULT", 1, values.to_string()).await;
    }

    /// The next command, as `NAME PAYLOAD`.
    pub(crate) async fn receive(&mut self) -> String {
        let message = self.0.receive().await;
        assert!(!message.retain);
        format!("{} {}", message.topic_name.trim_start_matches("cmnd/fan/"), String::from_utf8_lossy(&message.payload))
    }

    /// Waits for a command, and returns those that arrived before it.
    async fn receive_until(&mut self, command: &str) -> Vec<String> {
        let mut earlier = Vec::new();
        loop {
            let received = self.receive().await;
            if received == command {
                return earlier;
            }
            earlier.push(received);
        }
    }

    /// The different commands that arrive before a new press of a button, sorted.
    async fn drain(&mut self, gateway: &Gateway) -> Vec<String> {
        let marker = set(gateway, "Beep", json!(true)).await;
        let mut received = self.receive_until("Beep 1").await;
        expect_result(gateway, &marker, "sent").await;
        received.sort();
        received.dedup();
        received
    }
}

async fn wait_for_white(gateway: &Gateway, level: i32) {
    let has_level = async || (gateway.get(FAN).await.json()["values"]["White"]["value"] == level).then_some(());
    eventually("the fan's report is stored", has_level).await;
}

fn put_value(gateway: &Gateway, name: &str, body: &Value) -> TestRequest {
    gateway.put(&format!("{FAN}/values/{name}"), body)
}

/// Creates a command that does not time out during a test, and returns its path.
async fn set(gateway: &Gateway, name: &str, value: Value) -> String {
    set_with_timeout(gateway, name, value, "10m").await
}

async fn set_with_timeout(gateway: &Gateway, name: &str, value: Value, timeout: &str) -> String {
    let response = put_value(gateway, name, &json!({"value": value, "timeout": timeout})).await.expect(202);
    format!("{FAN}/commands/{}", text(&response.json()["id"]))
}

/// Waits until a command has finished, checks its state, and returns it.
pub(crate) async fn expect_result(gateway: &Gateway, path: &str, state: &str) -> Value {
    let command = eventually(&format!("{path} is {state}"), async || {
        let command = gateway.get(&format!("{path}?wait=5")).await.expect(200).json();
        (command["state"] != "pending").then_some(command)
    })
    .await;
    assert_eq!(command["state"], state, "{command}");
    command
}

/// Waits until a command is in the queue of the offline fan.
async fn wait_until_queued(gateway: &Gateway, path: &str) {
    let is_queued = async || text(&gateway.get(path).await.json()["reason"]).contains("offline").then_some(());
    eventually("the command waits for the fan", is_queued).await;
}
