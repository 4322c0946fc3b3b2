//! Rules in a running gateway.

mod addresses;
mod administration;
mod bad_days;
mod cleared_alarms;
mod daily_totals;
mod deferred_readings;
mod deleted_readings;
mod failing_store;
mod failures;
mod firing_times;
mod greenhouse;
mod guide;
mod instances;
mod leases;
mod lost_targets;
mod plug_site;
mod plugins;
mod quality;
mod random_week;
mod removed_tenants;
mod repetition;
mod replacement;
mod restarts;
mod safety_checks;
mod scenes;
mod slow_rules;
mod trials;
pub(crate) mod units;
mod withdrawn_commands;

use std::fs;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde_json::{Value, json};
use tempfile::TempDir;

#[cfg(debug_assertions)]
pub(crate) use self::plug_site::PlugSite;
use crate::devices::inputs::{connect, create_input, has_fields, publish};
use crate::harness::{Gateway, GatewayBuilder, Mqtt5Client, TEST_TIMEOUT, TestRequest, eventually};

const RULES: &str = "/tidegate/v1/rules";
pub(crate) const MINUTE_MS: i64 = 60_000;

/// A gateway's clock that moves only when the test says so. Only debug builds obey it.
pub(crate) struct StoppedClock {
    directory: TempDir,
    now_ms: i64,
}

impl StoppedClock {
    pub(crate) fn at(time: &str) -> Self {
        let mut clock = Self { directory: tempfile::tempdir().unwrap(), now_ms: parse_ms(&json!(time)) };
        clock.advance(0);
        clock
    }

    pub(crate) fn gateway(&self) -> GatewayBuilder {
        Gateway::builder().env("TIDEGATE_FAULT_STOPPED_CLOCK", self.directory.path().join("now").to_str().unwrap())
    }

    pub(crate) fn advance(&mut self, ms: i64) {
        self.now_ms += ms;
        let next = self.directory.path().join("next");
        fs::write(&next, self.now_ms.to_string()).unwrap();
        fs::rename(next, self.directory.path().join("now")).unwrap();
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_millisecond(self.now_ms).unwrap()
    }
}

fn parse_ms(time: &Value) -> i64 {
    time.as_str().unwrap().parse::<Timestamp>().unwrap().as_millisecond()
}

pub(crate) fn put_rule(gateway: &Gateway, name: &str, rule: &Value) -> TestRequest {
    gateway.put(&format!("{RULES}/{name}"), rule)
}

pub(crate) async fn rule_status(gateway: &Gateway, name: &str) -> Value {
    gateway.get(&format!("{RULES}/{name}")).await.expect(200).json()["status"].take()
}

/// Waits until the part of a resource at a JSON pointer has all fields of `expected`, and returns that part.
pub(crate) async fn wait_for_json(gateway: &Gateway, path: &str, pointer: &str, expected: &Value) -> Value {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let body = gateway.get(path).await.json();
        if let Some(part) = body.pointer(pointer).filter(|part| has_fields(part, expected)) {
            return part.clone();
        }
        assert!(Instant::now() < deadline, "timed out waiting for {expected} at {pointer} of {path}: {body}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Like [`wait_for_json`], within the status of a rule.
pub(crate) async fn wait_for_rule(gateway: &Gateway, name: &str, pointer: &str, expected: &Value) -> Value {
    wait_for_json(gateway, &format!("{RULES}/{name}"), &format!("/status{pointer}"), expected).await
}

/// Waits until the newest alarm of a type has all fields of `expected`.
pub(crate) async fn wait_for_alarm(gateway: &Gateway, kind: &str, expected: &Value) -> Value {
    wait_for_json(gateway, &format!("/alarm/alarms?type={kind}"), "/alarms/0", expected).await
}

/// Posts one number through Cumulocity's API.
pub(crate) fn post_number(gateway: &Gateway, device: &str, name: &str, number: u64, time: Timestamp) -> TestRequest {
    let series = json!({name: {"value": number}});
    gateway.post_measurement(&json!({"source": {"id": device}, "type": "test", "time": time.to_string(), name: series}))
}

/// The next message must be this one.
pub(crate) async fn expect_message(client: &mut Mqtt5Client, topic: &str, payload: &str) {
    let message = client.receive().await;
    assert_eq!((message.topic_name.as_str(), str::from_utf8(&message.payload).unwrap()), (topic, payload));
}

/// Creates an input for devices that report on `up/DEVICE`, and whose `power` is set on `down/DEVICE`.
async fn create_plug_input(gateway: &Gateway) {
    let commands = json!({"power": {"topic": "down/{device}", "on": "ON", "off": "OFF"}});
    let decoder = json!({"plugin": "json", "settings": {"device": "{1}", "commands": commands}});
    create_input(gateway, "plugs", &json!({"topic": "up/+", "decoder": decoder})).await;
}

/// A client for all devices of [`create_plug_input`].
pub(crate) async fn connect_devices(gateway: &Gateway) -> Mqtt5Client {
    let mut client = connect(gateway, "devices").await;
    assert_eq!(client.subscribe("down/#", 1).await, 1);
    client
}

/// Expects a command for a plug, and confirms it.
async fn obey(client: &mut Mqtt5Client, device: &str, is_on: bool) {
    expect_message(client, &format!("down/{device}"), if is_on { "ON" } else { "OFF" }).await;
    publish(client, &format!("up/{device}"), json!({"power": is_on}).to_string()).await;
}

async fn wait_until_settable(gateway: &Gateway, device: &str, name: &str) {
    wait_for_json(gateway, &format!("/tidegate/v1/devices/{device}"), &format!("/settable/{name}"), &json!({})).await;
}

/// Waits until the command of the rule's newest firing is confirmed.
async fn wait_for_confirmation(gateway: &Gateway, rule: &str) {
    eventually(&format!("the command of {rule} is confirmed"), async || {
        let status = rule_status(gateway, rule).await;
        status["firings"][0]["actions"].as_array()?.iter().any(|action| action["result"] == "confirmed").then_some(())
    })
    .await;
}
