//! The everyday tasks of a greenhouse, each from a few lines of a site file, with Tasmota, Shelly and Zigbee2MQTT.

use serde_json::{Value, json};

use super::{
    MINUTE_MS, StoppedClock, expect_message, parse_ms, wait_for_alarm, wait_for_confirmation, wait_for_json,
    wait_for_rule, wait_until_settable,
};
use crate::devices::inputs::{connect, publish};
use crate::harness::{Gateway, MockEndpoint, Mqtt5Client};

const TASMOTA: &str = r#"
[inputs.tasmota]
topic = "stat/+/RESULT"
decoder.plugin = "json"
decoder.settings.family = "tasmota"
decoder.settings.commands.POWER = { topic = "cmnd/{device}/POWER", on = "ON", off = "OFF" }"#;

const ZIGBEE: &str = r#"
[inputs.zigbee]
topic = "zigbee2mqtt/#"
decoder.plugin = "json"
decoder.settings.family = "zigbee2mqtt"
[inputs.zigbee.decoder.settings.commands]
state = { topic = "zigbee2mqtt/{device}/set", on = '{"state":"ON"}', off = '{"state":"OFF"}' }"#;

const RELAY: &str = r#"
[inputs.shellies]
topic = "shellies/#"
decoder.plugin = "json"
decoder.settings.family = "shelly"
decoder.settings.commands."relay.0" = { topic = "shellies/{device}/relay/0/command", on = "on", off = "off" }
[rules.button]
values = { action = "button/action", running = "pump/relay.0" }
on = "action"
then = [{ set = "pump/relay.0", compute = "!running" }]"#;

const FAN: &str = r#"
[rules.ventilate]
values = { t = "inside/temperature" }
when = "t > 30"
for = "2m"
until = "t < 27"
then = [{ set = "fan/POWER", to = true }, { alarm = "Too hot: {t} °C" }]
else = [{ set = "fan/POWER", to = false }]"#;

const LIGHTS: &str = r#"
[site]
timeZone = "Europe/Berlin"
[rules.lights]
at = "07:00"
then = [{ set = "lights/state", to = true }, { publish = "house/mode", payload = "day" }]"#;

const DIFFERENCE: &str = r#"
[rules.difference]
values = { a = "inside/temperature", b = "outside/temperature" }
then = [{ store = "greenhouse/gain", compute = "a - b", unit = "K" }]"#;

const CLEAN_VALUE: &str = r#"
[rules.clean]
values = { gain = "greenhouse/gain" }
on = "gain"
then = [{ publish = "house/gain", payload = "{gain}" }]"#;

const PHONE: &str = r#"
outputs.phone = { apis = ["alarms"], uri = "URL", format = "template", body = "{status}: {text}" }
[rules.battery]
values = { b = "*/battery" }
when = "b < 20"
then = [{ alarm = "{device} has {b} % left" }]
[rules.silence]
values = { m = "soil/moisture" }
silent = "1h"
then = [{ alarm = "The soil sensor is silent" }]"#;

struct Greenhouse {
    gateway: Gateway,
    clock: StoppedClock,
    tasmota: Mqtt5Client,
    shelly: Mqtt5Client,
    zigbee: Mqtt5Client,
    home_assistant: Mqtt5Client,
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the stopped clock of a debug build")]
async fn each_task_takes_at_most_ten_lines() {
    let mut greenhouse = Greenhouse::start().await;
    greenhouse.fan_runs_after_two_hot_minutes().await;
    greenhouse.lights_come_on_at_seven_local_time().await;
    greenhouse.difference_is_stored_and_published().await;
    greenhouse.relay_obeys_a_user_and_a_button().await;
    greenhouse.phone_gets_low_battery_and_silence().await;
}

impl Greenhouse {
    async fn start() -> Self {
        let clock = StoppedClock::at("2027-07-01T04:50:00Z");
        let gateway = clock.gateway().config("[push]\nallowed_networks = [\"127.0.0.0/8\"]").start().await;
        let subscriber = async |id, filter| {
            let mut client = connect(&gateway, id).await;
            assert_eq!(client.subscribe(filter, 0).await, 0);
            client
        };
        let greenhouse = Self {
            tasmota: subscriber("DVES_0A1B2C", "cmnd/fan/#").await,
            shelly: subscriber("shelly1-pump", "shellies/pump/relay/0/command").await,
            zigbee: subscriber("zigbee2mqtt", "zigbee2mqtt/+/set").await,
            home_assistant: subscriber("home-assistant", "house/#").await,
            gateway,
            clock,
        };
        greenhouse.apply(TASMOTA);
        greenhouse.apply(ZIGBEE);
        greenhouse
    }

    fn apply(&self, site: &str) {
        assert!(site.trim().lines().count() <= 10, "{site}");
        std::fs::write(self.gateway.path("site.toml"), site).unwrap();
        let (succeeded, _, stderr) = self.gateway.run(&["apply", "site.toml"], "");
        assert!(succeeded, "{stderr}");
    }

    /// Zigbee2MQTT publishes with QoS 0.
    async fn report(&mut self, device: &str, state: Value) {
        self.clock.advance(1);
        self.zigbee.publish(&format!("zigbee2mqtt/{device}"), 0, state.to_string()).await;
    }

    async fn fan_obeys(&mut self, power: &str) {
        expect_message(&mut self.tasmota, "cmnd/fan/POWER", power).await;
        self.tasmota.publish("stat/fan/RESULT", 0, json!({"POWER": power}).to_string()).await;
        wait_for_confirmation(&self.gateway, "ventilate").await;
    }

    async fn fan_runs_after_two_hot_minutes(&mut self) {
        // Neither device exists yet.
        self.apply(FAN);
        let unknown = json!({"state": "unknown", "missing": ["inside/temperature"]});
        wait_for_rule(&self.gateway, "ventilate", "/instances/0", &unknown).await;
        publish(&mut self.tasmota, "stat/fan/RESULT", r#"{"POWER":"OFF"}"#).await;
        wait_until_settable(&self.gateway, "fan", "POWER").await;

        self.report("inside", json!({"temperature": 31.5, "battery": 90, "linkquality": 120})).await;
        let status = wait_for_rule(&self.gateway, "ventilate", "", &json!({"state": "pending", "firings": []})).await;
        assert_eq!(parse_ms(&status["nextTimer"]["time"]), self.clock.now_ms + 2 * MINUTE_MS);
        self.clock.advance(2 * MINUTE_MS);
        self.fan_obeys("ON").await;
        wait_for_alarm(&self.gateway, "rule:ventilate", &json!({"status": "ACTIVE", "text": "Too hot: 31.5 °C"})).await;

        self.report("inside", json!({"temperature": 28})).await;
        self.report("inside", json!({"temperature": 26})).await;
        self.fan_obeys("OFF").await;
        wait_for_rule(&self.gateway, "ventilate", "/firings/0", &json!({"branch": "else", "values": {"t": 26}})).await;
        wait_for_alarm(&self.gateway, "rule:ventilate", &json!({"status": "CLEARED"})).await;
    }

    async fn lights_come_on_at_seven_local_time(&mut self) {
        self.report("lights", json!({"state": "OFF"})).await;
        wait_until_settable(&self.gateway, "lights", "state").await;
        self.apply(LIGHTS);
        let due = wait_for_rule(&self.gateway, "lights", "/nextTimer/time", &json!("2027-07-01T05:00:00.000Z")).await;
        self.clock.advance(parse_ms(&due) - self.clock.now_ms);
        expect_message(&mut self.zigbee, "zigbee2mqtt/lights/set", r#"{"state":"ON"}"#).await;
        self.report("lights", json!({"state": "ON"})).await;
        expect_message(&mut self.home_assistant, "house/mode", "day").await;
        wait_for_confirmation(&self.gateway, "lights").await;
    }

    async fn difference_is_stored_and_published(&mut self) {
        // The temperature inside was stored before the rule existed.
        self.apply(DIFFERENCE);
        self.apply(CLEAN_VALUE);
        self.report("outside", json!({"temperature": 18.5})).await;
        expect_message(&mut self.home_assistant, "house/gain", "7.5").await;
        let gain = json!({"value": 7.5, "unit": "K"});
        wait_for_json(&self.gateway, "/tidegate/v1/devices/greenhouse", "/values/gain", &gain).await;
    }

    async fn pump_obeys(&mut self, state: &str) {
        expect_message(&mut self.shelly, "shellies/pump/relay/0/command", state).await;
        self.clock.advance(1);
        self.shelly.publish("shellies/pump/relay/0", 0, state).await;
        wait_for_rule(&self.gateway, "button", "/instances/0/values/running", &json!(u8::from(state == "on"))).await;
    }

    async fn relay_obeys_a_user_and_a_button(&mut self) {
        self.apply(RELAY);
        publish(&mut self.shelly, "shellies/pump/relay/0", "off").await;
        wait_until_settable(&self.gateway, "pump", "relay.0").await;
        self.gateway.put("/tidegate/v1/devices/pump/values/relay.0", &json!({"value": true})).await.expect(202);
        self.pump_obeys("on").await;
        for state in ["off", "on"] {
            self.report("button", json!({"action": "single", "linkquality": 90})).await;
            self.pump_obeys(state).await;
        }
    }

    async fn phone_gets_low_battery_and_silence(&mut self) {
        let mut phone = MockEndpoint::start().await;
        self.apply(&PHONE.replace("URL", &phone.url("/greenhouse")));
        self.report("soil", json!({"moisture": 40, "battery": 12})).await;
        assert_eq!(phone.next().await.text(), "ACTIVE: soil has 12 % left");
        self.clock.advance(60 * MINUTE_MS);
        assert_eq!(phone.next().await.text(), "ACTIVE: The soil sensor is silent");
        self.report("soil", json!({"moisture": 38, "battery": 11})).await;
        assert_eq!(phone.next().await.text(), "CLEARED: The soil sensor is silent");
    }
}
