//! Bridges to other brokers. See `docs/reference/bridges.md`. `peers/bridge.rs` tests them against Mosquitto.

mod administration;
mod echoes;
mod fallbacks;
mod forwarding;
mod refusals;

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::devices::inputs::{has_fields, with_fields};
use crate::harness::{Gateway, Mqtt5Client, TEST_TIMEOUT, TestRequest};

const BRIDGES: &str = "/tidegate/v1/bridges";
pub(crate) const CONFIG: &str = "[push]\nallowed_networks = '127.0.0.0/8'\nretry_seconds = 1\n";

pub(crate) fn put_bridge(gateway: &Gateway, name: &str, bridge: &Value) -> TestRequest {
    gateway.put(&format!("{BRIDGES}/{name}"), bridge)
}

async fn get_bridge(gateway: &Gateway, name: &str) -> Value {
    gateway.get(&format!("{BRIDGES}/{name}")).await.expect(200).json()
}

/// Sends a response back with some fields changed.
async fn edit_bridge(gateway: &Gateway, name: &str, fields: Value) {
    put_bridge(gateway, name, &with_fields(get_bridge(gateway, name).await, &fields)).await.expect(200);
}

async fn wait_until(gateway: &Gateway, name: &str, expected: &Value, condition: impl Fn(&Value) -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let status = get_bridge(gateway, name).await["status"].take();
        if condition(&status) {
            return;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {expected} in the status of {name}: {status}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub(crate) async fn wait_for_bridge(gateway: &Gateway, name: &str, expected: Value) {
    wait_until(gateway, name, &expected, |status| has_fields(status, &expected)).await;
}

async fn wait_for_text(gateway: &Gateway, name: &str, field: &str, part: &str) {
    let has_part = |status: &Value| status[field].as_str().is_some_and(|text| text.contains(part));
    wait_until(gateway, name, &json!({field: part}), has_part).await;
}

/// Each entry is `TOPIC PAYLOAD`.
async fn expect_messages(client: &mut Mqtt5Client, expected: &[&str]) {
    for expected in expected {
        let message = client.receive().await;
        assert_eq!(format!("{} {}", message.topic_name, String::from_utf8_lossy(&message.payload)), *expected);
    }
}
