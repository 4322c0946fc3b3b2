//! The `tidegate.onFault` policies: a message on which a plugin fails is held and later released in order, dropped, or
//! passed on.
//!
//! The tests replace a built-in plugin with a faulty one, and fix it by restoring the file and restarting.

use std::fs;

use serde_json::{Value, json};

use crate::harness::{
    Consumer, Gateway, PASSWORD, USER, component, event, eventually, measurement, measurement_subscription,
    tenant_subscription, typed_subscription, value_of,
};
use crate::plugins::faults::start_with_faulty_plugin;
use crate::plugins::processors::wait_for_held;

const TRANSFORM: &str = "fragments-to-copy";

/// A gateway whose transform always fails. Measurements of the `bad` device reach `Sub1` through the transform, and
/// those of the `good` device bypass it.
struct HoldFixture {
    gateway: Gateway,
    components: tempfile::TempDir,
    bad: String,
    good: String,
    subscription: String,
    consumer: Consumer,
}

impl HoldFixture {
    async fn new(extra_config: &str, extension: Value) -> Self {
        let (gateway, components) = start_with_faulty_plugin(TRANSFORM, "huge", extra_config).await;
        let (bad, good) = (gateway.device("bad").await, gateway.device("good").await);
        let subscription = gateway.subscribe(&transform_subscription(&bad, extension)).await;
        gateway.subscribe(&measurement_subscription("Sub1", &good)).await;
        let consumer = gateway.consumer("Sub1", "subA").await;
        let subscription = subscription["id"].as_str().unwrap().to_owned();
        Self { gateway, components, bad, good, subscription, consumer }
    }

    /// Restores the working plugin for the next start.
    fn fix_plugin(&self) {
        restore_plugin(&self.components, TRANSFORM);
    }

    async fn measure(&self, device: &str, value: u64) {
        self.gateway.measure(device, "t", value).await;
    }

    /// Posts measurements for the bad device in one request.
    async fn measure_all(&self, values: std::ops::Range<u64>) {
        let all: Vec<_> = values.map(|value| measurement(&self.bad, "t", value)).collect();
        self.gateway.post("/measurement/measurements", &json!({"measurements": all})).await.expect(201);
    }

    async fn topic(&self) -> Value {
        topic(&self.gateway).await
    }

    async fn held(&self) -> u64 {
        held(&self.topic().await)
    }

    /// Receives a measurement. Returns its value, and whether it was transformed.
    async fn receive(&mut self) -> (u64, bool) {
        let body = self.consumer.receive().await.json();
        (value_of(&body), body.get("c8y_More").is_none())
    }
}

/// Replaces the faulty component with the working one, for the next start.
pub(crate) fn restore_plugin(components: &tempfile::TempDir, plugin: &str) {
    fs::write(components.path().join(format!("{plugin}.wasm")), component(plugin)).unwrap();
}

fn transform_subscription(device: &str, extension: Value) -> Value {
    let mut subscription = measurement_subscription("Sub1", device);
    subscription["subscriptionFilter"] = json!({"apis": ["measurements"]});
    subscription["fragmentsToCopy"] = json!(["c8y_Reading"]);
    subscription["tidegate"] = extension;
    subscription
}

async fn topic(gateway: &Gateway) -> Value {
    gateway.get("/tidegate/v1/topics/persistent/Sub1").await.expect(200).json()
}

fn held(topic: &Value) -> u64 {
    topic["figures"]["heldMessages"].as_u64().unwrap()
}

// Later messages from the same source queue behind a held message, while other sources keep flowing.
#[tokio::test]
async fn held_messages_arrive_in_order_after_the_plugin_is_fixed() {
    let mut fixture = HoldFixture::new("", json!({"onFault": "hold"})).await;
    // Events of the same device use another subscription, which has no plugin.
    fixture.gateway.subscribe(&tenant_subscription("Sub1", &["events"])).await;
    for value in 0..5 {
        fixture.measure(&fixture.bad, value).await;
        fixture.measure(&fixture.good, 100 + value).await;
        assert_eq!(value_of(&fixture.consumer.receive().await.json()), 100 + value, "another source does not wait");
    }
    fixture.gateway.post("/event/events", &event(&fixture.bad, "e", "behind")).await.expect(201);
    fixture.measure_all(5..8).await;
    let topic = fixture.topic().await;
    assert_eq!((&topic["figures"]["messages"], held(&topic)), (&json!(9), 9), "{topic}");
    let counts: u64 = topic["held"].as_array().unwrap().iter().map(|held| held["messages"].as_u64().unwrap()).sum();
    assert_eq!((topic["held"].as_array().unwrap().len(), counts), (2, 9), "{topic}");
    assert_eq!(topic["held"][0]["subscription"], *fixture.subscription, "{topic}");
    assert!(topic["held"][0]["oldestAgeSeconds"].as_u64().unwrap() < 60, "{topic}");
    assert_eq!(topic["consumers"][0]["messages"], 0, "held messages are not in a consumer's backlog");
    assert_eq!(fixture.gateway.metric("tidegate_messages_held").await, 9.0);
    let url = format!("http://{}", fixture.gateway.addr);
    let env = [("TIDEGATE_URL", url.as_str()), ("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD)];
    let (_, table, stderr) = fixture.gateway.command(&["queue", "list"], &env, "topics").await;
    let row: Vec<_> = table.lines().nth(1).unwrap_or(&stderr).split_whitespace().collect();
    assert_eq!(row[6..8], ["9", "9"], "all of its messages are held:\n{table}");
    assert_eq!(fixture.consumer.drain().await, []);

    // The messages are still held after a restart.
    fixture.gateway.restart().await;
    let restarted = fixture.topic().await;
    assert_eq!((held(&restarted), &restarted["figures"]["bytes"]), (9, &topic["figures"]["bytes"]), "{restarted}");
    fixture.fix_plugin();
    fixture.gateway.restart().await;
    fixture.consumer = fixture.gateway.reconnect("Sub1", "subA").await;
    let mut newest = 0;
    for expected in [json!(0), json!(1), json!(2), json!(3), json!(4), json!("behind"), json!(5), json!(6), json!(7)] {
        let frame = fixture.consumer.receive().await;
        assert!(frame.message_id() > newest, "ids increase");
        newest = frame.message_id();
        let body = frame.json();
        let found = if body["text"].is_string() { body["text"].clone() } else { json!(value_of(&body)) };
        assert_eq!(found, expected);
    }
    // New messages are no longer held.
    fixture.measure(&fixture.bad, 8).await;
    assert_eq!(value_of(&fixture.consumer.receive().await.json()), 8);
    eventually("all messages are acknowledged", async || {
        (fixture.topic().await["figures"]["messages"] == 0).then_some(())
    })
    .await;
    assert_eq!(fixture.held().await, 0);
}

#[tokio::test]
async fn new_messages_follow_held_ones_during_a_release() {
    const SOURCES: usize = 4;
    const HELD: u64 = 600;
    let (mut gateway, components) = start_with_faulty_plugin(TRANSFORM, "huge", "").await;
    let mut devices = Vec::new();
    for source in 0..SOURCES {
        let device = gateway.device(&format!("pump{source}")).await;
        gateway.subscribe(&transform_subscription(&device, json!({}))).await;
        devices.push(device);
    }
    gateway.consumer("Sub1", "subA").await.close().await;
    let bulk = |values: std::ops::Range<u64>| {
        let all = values.flat_map(|value| devices.iter().map(move |device| measurement(device, "t", value)));
        json!({"measurements": all.collect::<Vec<_>>()})
    };
    for first in (0..HELD).step_by(100) {
        gateway.post("/measurement/measurements", &bulk(first..first + 100)).await.expect(201);
    }
    assert_eq!(held(&topic(&gateway).await), HELD * SOURCES as u64);
    restore_plugin(&components, TRANSFORM);
    gateway.restart().await;
    let mut consumer = gateway.reconnect("Sub1", "subA").await;
    let produce = async {
        for value in HELD..HELD + 100 {
            gateway.post("/measurement/measurements", &bulk(value..value + 1)).await.expect(201);
        }
    };
    let consume = async {
        let mut next = [0; SOURCES];
        for _ in 0..(HELD + 100) * SOURCES as u64 {
            let body = consumer.receive().await.json();
            let source = devices.iter().position(|device| body["source"]["id"] == **device).unwrap();
            assert_eq!(value_of(&body), next[source], "source {source}");
            next[source] += 1;
        }
    };
    tokio::join!(produce, consume);
    wait_for_held(&gateway, "Sub1", 0).await;
    assert_eq!(consumer.drain().await, [], "no duplicates");
}

// The plugin is retried automatically, with a backoff of up to `plugins.retry_seconds`.
#[tokio::test]
async fn held_messages_are_retried() {
    let mut fixture = HoldFixture::new("retry_seconds = 1\n", json!({})).await;
    fixture.gateway.subscribe(&tenant_subscription("Sub1", &["events"])).await;
    fixture.measure_all(0..3).await;
    fixture.gateway.post("/event/events", &event(&fixture.bad, "e", "behind")).await.expect(201);
    let faults = || async { fixture.gateway.metric("tidegate_plugin_faults_total").await };
    let before = faults().await;
    eventually("a fourth attempt", async || (faults().await >= before + 4.0).then_some(())).await;
    assert_eq!(fixture.held().await, 4, "a valid message stays behind one that faults again");
    assert_eq!(fixture.consumer.drain().await, []);
}

#[tokio::test]
async fn on_fault_drop_forwards_nothing_and_counts_it() {
    let mut fixture = HoldFixture::new("", json!({"onFault": "drop"})).await;
    let _second = fixture.gateway.consumer("Sub1", "subB").await;
    fixture.measure_all(0..3).await;
    fixture.measure(&fixture.good, 100).await;
    assert_eq!(fixture.receive().await.0, 100);
    assert_eq!(fixture.held().await, 0);
    let metrics = fixture.gateway.get("/metrics").await.expect(200).text();
    let expected_line = r#"tidegate_messages_dropped_total{reason="plugin_fault"} 6"#;
    assert!(metrics.lines().any(|line| line == expected_line), "once for each consumer:\n{metrics}");
    let (is_healthy, status, _) = fixture.gateway.run(&["status"], "");
    assert!(!is_healthy && status.contains("lost 3 messages") && status.contains("a plugin failed"), "{status}");
}

#[tokio::test]
async fn on_fault_pass_skips_the_plugin() {
    let mut fixture = HoldFixture::new("", json!({"onFault": "pass"})).await;
    let mut body = measurement(&fixture.bad, "t", 1);
    body["c8y_More"] = json!({});
    fixture.gateway.post_measurement(&body).await.expect(201);
    assert_eq!(fixture.receive().await, (1, false), "unshaped");
    // Later messages still go through the plugin.
    fixture.fix_plugin();
    fixture.gateway.restart().await;
    fixture.consumer = fixture.gateway.reconnect("Sub1", "subA").await;
    fixture.gateway.post_measurement(&body).await.expect(201);
    assert_eq!(fixture.receive().await, (1, true));
}

// Skipping a failed filter does not skip the next plugin.
#[tokio::test]
async fn on_fault_pass_still_runs_the_other_plugins() {
    let (gateway, _components) = start_with_faulty_plugin("type-filter", "wrong-length", "").await;
    let device = gateway.device("bad").await;
    let mut subscription = transform_subscription(&device, json!({"onFault": "pass"}));
    subscription["subscriptionFilter"]["typeFilter"] = json!("'t'");
    gateway.subscribe(&subscription).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let mut body = measurement(&device, "t", 1);
    body["c8y_More"] = json!({});
    gateway.post_measurement(&body).await.expect(201);
    let body = consumer.receive().await.json();
    assert_eq!((value_of(&body), body.get("c8y_More")), (1, None));
}

#[tokio::test]
async fn a_non_persistent_topic_holds_nothing() {
    let (gateway, _components) = start_with_faulty_plugin(TRANSFORM, "huge", "").await;
    let device = gateway.device("bad").await;
    let mut subscription = transform_subscription(&device, json!({"onFault": "hold"}));
    subscription["nonPersistent"] = json!(true);
    gateway.subscribe(&subscription).await;
    let request = json!({"subscriber": "subA", "subscription": "Sub1", "nonPersistent": true});
    let mut consumer = gateway.consumer_with_token(&gateway.request_token(&request).await).await.unwrap();
    gateway.measure(&device, "t", 1).await;
    let dropped = async || (gateway.metric("tidegate_messages_dropped_total").await == 1.0).then_some(());
    eventually("the message is dropped", dropped).await;
    assert_eq!(consumer.drain().await, []);
}

#[tokio::test]
async fn deleting_a_subscription_drops_its_held_messages_and_unblocks_others() {
    let mut fixture = HoldFixture::new("retry_seconds = 1\n", json!({})).await;
    fixture.gateway.subscribe(&tenant_subscription("Sub1", &["events"])).await;
    fixture.measure_all(0..1_500).await;
    fixture.gateway.post("/event/events", &event(&fixture.bad, "e", "behind")).await.expect(201);
    assert_eq!(fixture.held().await, 1_501);
    fixture.gateway.delete(&format!("/notification2/subscriptions/{}", fixture.subscription)).await.expect(204);
    assert_eq!(fixture.consumer.receive().await.json()["text"], "behind");
    assert_eq!(fixture.held().await, 0);
    let metrics = fixture.gateway.get("/metrics").await.expect(200).text();
    let expected_line = r#"tidegate_messages_dropped_total{reason="subscription_deleted"} 1500"#;
    assert!(metrics.lines().any(|line| line == expected_line), "{metrics}");
    // Deleting a device also drops its held messages.
    let subscription = fixture.gateway.subscribe(&transform_subscription(&fixture.bad, json!({}))).await;
    assert!(subscription["id"].is_string());
    fixture.measure_all(0..3).await;
    assert_eq!(fixture.held().await, 3);
    fixture.gateway.delete(&format!("/inventory/managedObjects/{}", fixture.bad)).await.expect(204);
    eventually("nothing is held", async || (fixture.held().await == 0).then_some(())).await;
}

// Held messages count toward the quota, and the error response says so.
#[tokio::test]
async fn quota_error_mentions_held_messages() {
    let fixture = HoldFixture::new("\n[backlog]\nquota_bytes = 4096\n", json!({})).await;
    let mut value = 0;
    let refused = loop {
        let response = fixture.gateway.post_measurement(&measurement(&fixture.bad, "t", value)).await;
        if response.status != 201 {
            break response;
        }
        value += 1;
        assert!(value < 100, "the quota is never reached");
    };
    let held = fixture.held().await;
    assert_eq!(held, value);
    let text = refused.expect_error(500, "backlog quota");
    let expected =
        format!("{held} messages are held because a plugin of subscription '{}' failed", fixture.subscription);
    assert!(text.contains(&expected), "{text}");
    // Other sources of the topic are also refused until space is freed.
    fixture.gateway.post_measurement(&measurement(&fixture.good, "t", 1)).await.expect_error(500, "are held");
}

// Consumers get a gap message for expired held messages, as for any other expired message.
#[tokio::test]
async fn held_messages_expire() {
    let mut fixture = HoldFixture::new("", json!({"gapMessages": true})).await;
    let settings = json!({"ttlSeconds": 1});
    fixture.gateway.put("/tidegate/v1/topics/persistent/Sub1", &settings).await.expect(200);
    fixture.measure_all(0..3).await;
    let gap = fixture.consumer.receive().await.json();
    assert_eq!((&gap["missed"], &gap["reason"]), (&json!(3), &json!("expired")), "{gap}");
    eventually("nothing is held", async || (fixture.held().await == 0).then_some(())).await;
}

/// Starts a gateway with one subscription per device. All use a filter that is quarantined by the first message, so
/// nothing is released except on request. The consumer `subA` of their topic `Sub1` is disconnected.
pub(crate) async fn quarantine_gateway(devices: usize) -> (Gateway, tempfile::TempDir, Vec<String>) {
    let (gateway, components) = start_with_faulty_plugin("type-filter", "wrong-length", "quarantine_faults = 1").await;
    let mut ids = Vec::new();
    for n in 0..devices {
        let device = gateway.device(&format!("pump{n}")).await;
        gateway.subscribe(&typed_subscription("Sub1", &device, "'t'")).await;
        ids.push(device);
    }
    gateway.consumer("Sub1", "subA").await.close().await;
    (gateway, components, ids)
}

/// Tests that end the process at a fault point during a release.
#[cfg(debug_assertions)]
mod ended {
    use super::*;

    // systemd kills a service that takes 90 s to stop, and held messages are already stored safely.
    #[tokio::test]
    async fn shutdown_does_not_wait_for_releases() {
        const DEVICES: usize = 20;
        const HELD: u64 = 400;
        let (mut gateway, components, devices) = quarantine_gateway(DEVICES).await;
        for device in &devices {
            let all: Vec<_> = (0..HELD).map(|value| measurement(device, "t", value)).collect();
            gateway.post("/measurement/measurements", &json!({"measurements": all})).await.expect(201);
        }
        restore_plugin(&components, "type-filter");
        gateway.stop().await;
        gateway.set_env("TIDEGATE_FAULT", "stop-at:release-committed");
        gateway.start_process().await;
        // The request waits for all releases, and the shutdown waits for its response.
        let released = gateway.call("POST", "/tidegate/v1/plugins/type-filter/release").await.expect(200).json();
        gateway.wait_for_exit().await;
        fs::write(components.path().join("type-filter.wasm"), component("faulty/wrong-length")).unwrap();
        gateway.set_env("TIDEGATE_FAULT", "");
        gateway.start_process().await;
        let topic = topic(&gateway).await;
        let remaining = held(&topic);
        assert!(remaining > 0 && remaining < HELD * DEVICES as u64, "{topic}");
        assert_eq!(released["held"], remaining, "{released}");
        assert_eq!(topic["figures"]["messages"], HELD * DEVICES as u64, "{topic}");
    }

    // Kills the process between filtering and commit. No message may be lost, delivered unfiltered, or delivered twice.
    #[tokio::test]
    async fn release_resumes_after_a_kill() {
        const HELD: u64 = 2_500;
        let mut fixture = HoldFixture::new("", json!({})).await;
        for first in (0..HELD).step_by(500) {
            fixture.measure_all(first..first + 500).await;
        }
        fixture.fix_plugin();
        fixture.gateway.stop().await;
        // Each commit releases 256 messages, and each batch four times as many.
        for point in ["release-judged:1", "release-staged:2", "release-committed:1", "release-judged:2"] {
            fixture.gateway.set_env("TIDEGATE_FAULT", &format!("kill-at:{point}"));
            fixture.gateway.start_process().await;
            let (code, stderr) = fixture.gateway.wait_for_failure().await;
            assert_eq!(code, None, "{point} was not reached:\n{stderr}");
        }
        fixture.gateway.set_env("TIDEGATE_FAULT", "");
        fixture.gateway.start_process().await;
        fixture.consumer = fixture.gateway.reconnect("Sub1", "subA").await;
        for value in 0..HELD {
            let body = fixture.consumer.receive().await.json();
            assert_eq!(value_of(&body), value);
            assert!(body.get("time").is_some() && body.get("type").is_some(), "{body}");
        }
        wait_for_held(&fixture.gateway, "Sub1", 0).await;
        assert_eq!(fixture.consumer.drain().await, []);
        eventually("all messages are acknowledged", async || {
            (fixture.topic().await["figures"]["messages"] == 0).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn corrupt_held_messages_are_dropped_with_a_report() {
    let mut fixture = HoldFixture::new("", json!({})).await;
    for damage in ["body = x'00'", "held = json_remove(held, '$.step')", "held = '{'"] {
        fixture.measure(&fixture.bad, 1).await;
        fixture.gateway.stop().await;
        let mut database = fixture.gateway.database().await;
        let sql = format!("UPDATE msg SET {damage} WHERE held IS NOT NULL");
        assert_eq!(sqlx::query(sqlx::AssertSqlSafe(sql)).execute(&mut database).await.unwrap().rows_affected(), 1);
        sqlx::Connection::close(database).await.unwrap();
        let logged = std::fs::read_to_string(fixture.gateway.path("serve.err")).unwrap().len();
        fixture.gateway.start_process().await;
        eventually("the message is dropped", async || (fixture.held().await == 0).then_some(())).await;
        assert!(fixture.gateway.stderr()[logged..].contains("corrupt held message"), "{damage}");
        eventually("the status reports it", async || {
            let (is_healthy, status, _) = fixture.gateway.run(&["status"], "");
            (!is_healthy && status.contains("1 corrupt held message dropped")).then_some(())
        })
        .await;
    }
}
