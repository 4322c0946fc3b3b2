//! Replay of history through a subscription's plugins. See `docs/reference/replay.md`.

mod limits;
mod receivers;
mod results;

use std::fs;

use serde_json::{Value, json};

use super::named_subscriptions::succeed;
use crate::harness::Gateway;
use crate::rules::wait_for_json;
use crate::storage::history::{days_ago, post_all, reading};

/// The replay to the consumer `me` of the subscription `hot`.
const CONSUMER_REPLAY: &str = "/tidegate/v1/topics/persistent/hot/consumers/me/replay";

fn stream_path(query: &str) -> String {
    format!("/tidegate/v1/topics/persistent/hot/replay?{query}")
}

/// Replays `hot` into a response, and returns the messages and the last status.
async fn stream(gateway: &Gateway, query: &str) -> (Vec<Value>, Value) {
    let text = gateway.get(&stream_path(query)).await.expect(200).text();
    let mut lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let status = lines.pop().unwrap()["replay"].take();
    lines.retain(|line| line.get("replay").is_none());
    assert_eq!(status["sent"], lines.len(), "{status}");
    (lines, status)
}

fn subscribe_with_filter(gateway: &Gateway, script: &str) {
    fs::write(gateway.path("hot.js"), script).unwrap();
    succeed(gateway, "subscription create hot --filter hot.js");
}

/// Stores the levels from 1 to `count`, one per second, three days ago.
async fn store_levels(gateway: &Gateway, device: &str, count: u32) {
    let start_ms = days_ago(3);
    let to_reading = |level: u32| reading(device, "level", start_ms + 1000 * i64::from(level), level.into());
    post_all(gateway, &Vec::from_iter((1..=count).map(to_reading))).await;
}

fn level(message: &Value) -> f64 {
    message["values"]["level"].as_f64().unwrap_or_else(|| panic!("no level in {message}"))
}

fn levels(messages: &[Value]) -> Vec<f64> {
    messages.iter().map(level).collect()
}

async fn start_replay(gateway: &Gateway, path: &str) -> Value {
    gateway.post(path, &json!({"from": "7d"})).await.expect(200).json()
}

async fn wait_for_state(gateway: &Gateway, path: &str, state: &str) -> Value {
    wait_for_json(gateway, path, "/replay", &json!({"state": state})).await
}
