//! The guide's thermostat with a `lease`, and model relays that have a timer.
#![cfg(debug_assertions)]

use serde_json::{Value, json};

use super::guide::recipe;
use super::plug_site::PlugSite;
use super::{MINUTE_MS, rule_status, wait_for_rule, wait_until_settable};
use crate::devices::inputs::{connect, create_input};
use crate::harness::{Mqtt5Client, eventually};

const LEASE_MS: i64 = 10 * MINUTE_MS;
/// The relay publishes here to find the end of the commands that it has been sent.
const ECHO_TOPIC: &str = "echo";

#[derive(Clone, Copy)]
enum Firmware {
    /// From 13.4 on. A plain `Power` leaves a timer running.
    Tasmota,
    /// From the second generation on. Each `Switch.Set` replaces the timer.
    Shelly,
}

impl Firmware {
    fn device_and_value(self) -> (&'static str, &'static str) {
        match self {
            Self::Tasmota => ("heater", "POWER"),
            Self::Shelly => ("shelly1-a8", "switch:0.output"),
        }
    }
}

/// A site whose heater is on a relay with a timer.
struct LeasedHeater {
    site: PlugSite,
    firmware: Firmware,
    client: Mqtt5Client,
    is_on: bool,
    /// When the relay switches off by itself.
    timer_ms: Option<i64>,
}

impl LeasedHeater {
    async fn install(firmware: Firmware) -> Self {
        let site = PlugSite::start("2027-01-10T12:00:00Z", &[]).await;
        let (format, filters) = match firmware {
            Firmware::Tasmota => ("tasmota", &["cmnd/heater/#"][..]),
            Firmware::Shelly => ("shelly", &["shelly1-a8/rpc", "shelly1-a8/command"][..]),
        };
        create_input(&site.gateway, format, &json!({"discovery": format})).await;
        let mut client = connect(&site.gateway, "relay").await;
        for filter in filters.iter().chain([&ECHO_TOPIC]) {
            client.subscribe(filter, 0).await;
        }
        if let Firmware::Tasmota = firmware {
            let config = json!({
                "t": "heater", "ft": "%prefix%/%topic%/", "tp": ["cmnd", "stat", "tele"], "rl": [1], "sw": "14.1.0",
            });
            client.retain("tasmota/discovery/A1/config", config.to_string()).await;
            wait_until_settable(&site.gateway, "heater", "POWER").await;
        }
        let mut heater = Self { site, firmware, client, is_on: false, timer_ms: None };
        heater.report_availability(true).await;
        heater.report_state().await;
        let (device, value) = firmware.device_and_value();
        wait_until_settable(&heater.site.gateway, device, value).await;
        let rule = recipe("heat").replace("to = true", r#"to = true, lease = "10m""#);
        heater.site.apply(&rule.replace("heater/POWER", &format!("{device}/{value}")));
        heater
    }

    async fn publish(&mut self, topic: &str, payload: &str) {
        self.site.clock.advance(1);
        self.client.publish(topic, 1, payload).await;
    }

    async fn report_availability(&mut self, is_online: bool) {
        match self.firmware {
            Firmware::Tasmota => self.publish("tele/heater/LWT", if is_online { "Online" } else { "Offline" }).await,
            Firmware::Shelly => self.publish("shelly1-a8/online", &is_online.to_string()).await,
        }
    }

    async fn report_state(&mut self) {
        let (topic, state) = match self.firmware {
            Firmware::Tasmota => ("stat/heater/RESULT", json!({"POWER": if self.is_on { "ON" } else { "OFF" }})),
            Firmware::Shelly => {
                let params = json!({"switch:0": {"id": 0, "output": self.is_on}});
                ("shelly1-a8/events/rpc", json!({"src": "shelly1-a8", "method": "NotifyStatus", "params": params}))
            }
        };
        self.publish(topic, &state.to_string()).await;
    }

    fn run_tasmota_command(&mut self, name: &str, payload: &str) {
        match (name, payload) {
            ("STATE", "") => {}
            ("POWER" | "Power1", "ON" | "OFF") => self.is_on = payload == "ON",
            ("TimedPower1", "") => self.timer_ms = None,
            ("TimedPower1", _) => {
                let duration_ms: i64 = payload.strip_suffix(",ON").unwrap().parse().unwrap();
                self.is_on = true;
                self.timer_ms = Some(self.site.clock.now_ms + duration_ms);
            }
            ("Backlog0", _) => {
                for command in payload.split(';').map(str::trim) {
                    let (name, payload) = command.split_once(' ').unwrap_or((command, ""));
                    self.run_tasmota_command(name, payload);
                }
            }
            _ => panic!("unknown command {name} {payload}"),
        }
    }

    /// A Shelly replies to each request, but notifies only of changes.
    async fn run_shelly_request(&mut self, request: &Value) {
        assert_eq!(request["method"], "Switch.Set");
        let was_on = self.is_on;
        self.is_on = request["params"]["on"].as_bool().unwrap();
        let seconds = request["params"]["toggle_after"].as_i64();
        self.timer_ms = seconds.map(|seconds| self.site.clock.now_ms + seconds * 1000);
        let reply = json!({"id": request["id"], "src": "shelly1-a8", "result": {"was_on": was_on}});
        self.publish(&format!("{}/rpc", request["src"].as_str().unwrap()), &reply.to_string()).await;
        if self.is_on != was_on {
            self.report_state().await;
        }
    }

    /// Runs the commands that have arrived.
    async fn obey(&mut self) {
        self.client.publish(ECHO_TOPIC, 0, "").await;
        loop {
            let message = self.client.receive().await;
            let payload = str::from_utf8(&message.payload).unwrap();
            match message.topic_name.as_str() {
                ECHO_TOPIC => return,
                "shelly1-a8/rpc" => self.run_shelly_request(&serde_json::from_str(payload).unwrap()).await,
                "shelly1-a8/command" => self.report_state().await,
                topic => {
                    self.run_tasmota_command(topic.strip_prefix("cmnd/heater/").unwrap(), payload);
                    self.report_state().await;
                }
            }
        }
    }

    /// Obeys until the relay has this state, and the gateway has nothing more to send.
    async fn obey_until(&mut self, description: &str, has_state: impl Fn(&Self) -> bool) {
        self.site.catch_up().await;
        eventually(description, async || {
            let status = rule_status(&self.site.gateway, "heat").await;
            let is_settled = status["firings"][0]["actions"][0]["result"] == "confirmed";
            self.obey().await;
            (is_settled && has_state(self)).then_some(())
        })
        .await;
    }

    async fn expect_full_lease(&mut self, description: &str) {
        let end_ms = self.site.clock.now_ms + LEASE_MS;
        self.obey_until(description, |heater| heater.is_on && heater.timer_ms >= Some(end_ms)).await;
        assert!(self.timer_ms <= Some(self.site.clock.now_ms + LEASE_MS));
        wait_for_rule(&self.site.gateway, "heat", "/nextTimer/reason", &json!("refresh")).await;
    }

    async fn expect_off_without_timer(&mut self, description: &str) {
        self.obey_until(description, |heater| !heater.is_on && heater.timer_ms.is_none()).await;
    }

    async fn expect_no_renewal(&mut self) {
        wait_for_rule(&self.site.gateway, "heat", "/nextTimer/reason", &json!("maxAge")).await;
        self.site.expect_after(LEASE_MS, &[]).await;
        self.obey().await;
        assert!(!self.is_on);
    }

    async fn report_temperature(&mut self, t: i64) {
        self.site.report("inside", json!({"temperature": t})).await;
    }
}

async fn check_lease(firmware: Firmware) {
    let mut heater = LeasedHeater::install(firmware).await;
    heater.report_temperature(18).await;
    heater.expect_full_lease("the timer is started").await;
    for _ in 0..2 {
        heater.site.clock.advance(LEASE_MS / 2);
        heater.expect_full_lease("the timer is renewed at half time").await;
    }

    heater.site.clock.advance(MINUTE_MS);
    heater.is_on = false;
    heater.timer_ms = None;
    heater.report_availability(false).await;
    heater.report_availability(true).await;
    heater.report_state().await;
    heater.expect_full_lease("the timer is started again after the relay has restarted").await;

    heater.report_temperature(22).await;
    heater.expect_off_without_timer("the rule cancels the timer").await;
    heater.site.clock.advance(10 * MINUTE_MS);
    heater.report_temperature(18).await;
    heater.expect_full_lease("the next activation starts the timer").await;

    // A person presses the relay's button twice.
    heater.is_on = false;
    heater.report_state().await;
    heater.expect_no_renewal().await;
    heater.is_on = true;
    heater.report_state().await;
    heater.expect_full_lease("the heater is not left on without a timer").await;

    let (device, value) = firmware.device_and_value();
    let path = format!("/tidegate/v1/devices/{device}/values/{value}");
    heater.site.gateway.put(&path, &json!({"value": false})).await.expect(202);
    heater.expect_off_without_timer("a user's command cancels the timer").await;
    heater.expect_no_renewal().await;
}

#[tokio::test]
async fn lease_runs_the_timer_of_a_tasmota() {
    check_lease(Firmware::Tasmota).await;
}

#[tokio::test]
async fn lease_runs_the_timer_of_a_shelly() {
    check_lease(Firmware::Shelly).await;
}

#[tokio::test]
async fn timer_that_the_firmware_lacks_is_a_problem_of_the_rule() {
    let mut site = PlugSite::start("2027-01-10T12:00:00Z", &[]).await;
    let page = include_str!(concat!(repository_root!(), "/docs/reference/encoders.md"));
    site.apply(page.split("```").find_map(|block| block.strip_prefix("toml")).unwrap());
    let mut relay = connect(&site.gateway, "relay").await;
    relay.subscribe("cmnd/heater/#", 0).await;
    relay.publish("tele/heater/STATE", 1, r#"{"POWER":"OFF"}"#).await;
    wait_until_settable(&site.gateway, "heater", "POWER").await;
    site.apply(&recipe("heat").replace("to = true", r#"to = true, lease = "10m""#));
    site.report("inside", json!({"temperature": 18})).await;
    assert_eq!(relay.receive().await.topic_name, "cmnd/heater/TimedPower1");
    relay.publish("stat/heater/RESULT", 1, r#"{"Command":"Unknown"}"#).await;
    let problem = async || rule_status(&site.gateway, "heat").await["problem"].as_str().map(str::to_owned);
    let problem = eventually("the problem", problem).await;
    assert!(problem.starts_with("the lease of heater/POWER has no effect"), "{problem}");
}
