//! A message on which a plugin fails costs only itself: it is set aside, and a new version of the plugin retries it.

use serde_json::{Value, json};

use super::processors::wait_for_held;
use crate::compatibility::ngsi::PUSH_CONFIG;
use crate::delivery::named_subscriptions::succeed;
use crate::devices::inputs::upload_script;
use crate::harness::{
    Consumer, Gateway, MockBroker, MockEndpoint, eventually, measurement, tenant_subscription, value_of,
};

/// Adds the total of the device's readings to each, and fails on those for which `condition` holds.
fn total(condition: &str) -> String {
    format!(
        "export default function transform({{ body }}, settings, state) {{
          const {{ value }} = body.c8y_Reading.R;
          if ({condition}) throw new Error(`cannot add ${{value}}`);
          state.total = (state.total ?? 0) + value;
          return {{ ...body, total: state.total }};
        }}"
    )
}

/// Passes messages unchanged, and fails on those for which `condition` holds.
fn check(condition: &str) -> String {
    format!(
        "export default function transform(message) {{
          const {{ value }} = message.body.c8y_Reading.R;
          if ({condition}) throw new Error('refused');
          return message;
        }}"
    )
}

async fn upload(gateway: &Gateway, name: &str, script: &str) {
    upload_script(gateway, name, script).await.expect(201);
}

async fn post_values(gateway: &Gateway, device: &str, values: impl IntoIterator<Item = u64>) {
    let all: Vec<_> = values.into_iter().map(|value| measurement(device, "t", value)).collect();
    gateway.post("/measurement/measurements", &json!({"measurements": all})).await.expect(201);
}

/// Subscribes the topic `Sub1` to all measurements through these transforms. Returns the subscription's id.
async fn subscribe(gateway: &Gateway, on_fault: &str, transforms: &[&str]) -> (String, Consumer) {
    let transforms: Vec<_> = transforms.iter().map(|name| json!({"plugin": name})).collect();
    let mut subscription = tenant_subscription("Sub1", &["measurements"]);
    subscription["tidegate"] = json!({"transforms": transforms, "onFault": on_fault});
    let id = gateway.subscribe(&subscription).await["id"].as_str().unwrap().to_owned();
    (id, gateway.consumer("Sub1", "reader").await)
}

/// Switches a plugin of the subscription to its newest version.
async fn roll(gateway: &Gateway, id: &str, plugin: &str) {
    let path = format!("/tidegate/v1/subscriptions/{id}/canary");
    gateway.put(&path, &json!({"plugin": plugin, "version": "latest", "share": 1})).await.expect(200);
    gateway.call("POST", &format!("{path}/promote")).await.expect(204);
}

/// Receives messages, each as its value, its total, and whether it is marked as late.
async fn receive(consumer: &mut Consumer, count: usize) -> Vec<(u64, u64, bool)> {
    let mut received = Vec::new();
    for _ in 0..count {
        let frame = consumer.receive().await;
        let body = frame.json();
        let is_late = frame.headers.iter().any(|header| header == "late:true");
        received.push((value_of(&body), body["total"].as_u64().unwrap_or_default(), is_late));
    }
    received
}

async fn held_messages(gateway: &Gateway, id: &str) -> Value {
    gateway.get(&format!("/tidegate/v1/subscriptions/{id}/held")).await.expect(200).json()["messages"].take()
}

#[tokio::test]
async fn by_default_the_device_continues_and_the_message_outlasts_a_kill_and_the_time_to_live() {
    let mut gateway = Gateway::start().await;
    upload(&gateway, "total", &total("value === 13")).await;
    succeed(&gateway, "subscription create sums --transform total");
    gateway.put("/tidegate/v1/topics/persistent/sums", &json!({"ttlSeconds": 1})).await.expect(200);
    gateway.consumer("sums", "reader").await.close().await;
    let pump = gateway.device("pump").await;
    post_values(&gateway, &pump, [1, 13]).await;
    post_values(&gateway, &pump, [2]).await;
    gateway.kill9();
    gateway.start_process().await;

    let topic = "/tidegate/v1/topics/persistent/sums";
    eventually("only the message that is set aside is left", async || {
        let figures = gateway.get(topic).await.expect(200).json()["figures"].take();
        (figures["messages"] == 1 && figures["heldMessages"] == 1).then_some(())
    })
    .await;
    let held = held_messages(&gateway, "sums").await;
    assert!(held[0]["error"].as_str().unwrap().contains("cannot add 13"), "{held}");
    assert_eq!((&held[0]["setAside"], &held[0]["late"]), (&json!(true), &json!(true)), "{held}");
    let (is_healthy, status, _) = gateway.run(&["status"], "");
    assert!(!is_healthy && status.contains("sums: 1 message set aside because a plugin failed"), "{status}");

    gateway.put(topic, &json!({"ttlSeconds": 3_600})).await.expect(200);
    let mut consumer = gateway.consumer("sums", "reader").await;
    assert_eq!(consumer.receive().await.json()["missed"], 2);
    upload(&gateway, "total", &total("false")).await;
    succeed(&gateway, "plugin roll sums total 2");
    assert_eq!(receive(&mut consumer, 1).await, [(13, 16, true)], "the new version has the state");
    post_values(&gateway, &pump, [4]).await;
    assert_eq!(receive(&mut consumer, 1).await, [(4, 7, false)], "the late message has not changed it");
}

#[tokio::test]
async fn many_failures_stop_no_good_message_and_only_overtaken_ones_are_late() {
    let gateway = Gateway::shared().await;
    upload(&gateway, "total", &total("value >= 100")).await;
    let (id, mut consumer) = subscribe(&gateway, "set-aside", &["total"]).await;
    let pump = gateway.device("pump").await;
    // That is more than `plugins.quarantine_faults`.
    post_values(&gateway, &pump, [100; 50].into_iter().chain([1, 200])).await;
    post_values(&gateway, &pump, [300]).await;
    assert_eq!(receive(&mut consumer, 1).await, [(1, 1, false)]);
    wait_for_held(&gateway, "Sub1", 52).await;

    upload(&gateway, "total", &total("false")).await;
    roll(&gateway, &id, "total").await;
    post_values(&gateway, &pump, [2]).await;
    let (late, in_order): (Vec<_>, Vec<_>) = receive(&mut consumer, 53).await.into_iter().partition(|result| result.2);
    assert_eq!(in_order, [(200, 201, false), (300, 501, false), (2, 503, false)]);
    assert!(late.iter().all(|(value, ..)| *value == 100), "{late:?}");
}

#[tokio::test]
async fn crashes_stop_no_good_message_of_their_device() {
    let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 2\n").await;
    upload(&gateway, "check", &check("value === 13 && (() => { for (;;); })()")).await;
    let (_, mut consumer) = subscribe(&gateway, "set-aside", &["check"]).await;
    let pump = gateway.device("pump").await;
    for value in [13, 13, 13, 1] {
        post_values(&gateway, &pump, [value]).await;
    }
    assert_eq!(receive(&mut consumer, 1).await, [(1, 0, false)]);
    wait_for_held(&gateway, "Sub1", 3).await;
}

#[tokio::test]
async fn earlier_steps_count_a_message_once_and_go_on() {
    const TWICE: &str = "export function onMessage({ body }) {
      const { value } = body.c8y_Reading.R;
      return [body, { ...body, c8y_Reading: { R: { value: value + 10 } } }];
    }";
    let gateway = Gateway::shared().await;
    upload(&gateway, "twice&world=processor", TWICE).await;
    upload(&gateway, "total", &total("false")).await;
    upload(&gateway, "check", &check("value === 1 || value === 12")).await;
    let (id, mut consumer) = subscribe(&gateway, "set-aside", &["twice", "total", "check"]).await;
    let pump = gateway.device("pump").await;
    post_values(&gateway, &pump, [1, 2]).await;
    assert_eq!(receive(&mut consumer, 2).await, [(11, 12, false), (2, 14, false)]);

    upload(&gateway, "check", &check("false")).await;
    roll(&gateway, &id, "check").await;
    assert_eq!(receive(&mut consumer, 2).await, [(12, 26, false), (1, 1, true)]);
    post_values(&gateway, &pump, [3]).await;
    assert_eq!(receive(&mut consumer, 2).await, [(3, 29, false), (13, 42, false)]);
}

#[tokio::test]
async fn a_canary_and_its_promotion_continue_the_state_of_every_device() {
    let gateway = Gateway::shared().await;
    for _ in 0..2 {
        upload(&gateway, "total", &total("false")).await;
    }
    let (id, mut consumer) = subscribe(&gateway, "set-aside", &["total"]).await;
    let mut devices = Vec::new();
    for number in 0..8 {
        devices.push(gateway.device(&format!("pump{number}")).await);
    }
    let mut expect_total = async |total| {
        for device in &devices {
            post_values(&gateway, device, [1]).await;
            assert_eq!(receive(&mut consumer, 1).await, [(1, total, false)]);
        }
    };
    let path = format!("/tidegate/v1/subscriptions/{id}");
    expect_total(1).await;
    for (share, total) in [(0.3, 2), (0.6, 3)] {
        let canary = json!({"plugin": "total", "version": 1, "share": share});
        gateway.put(&format!("{path}/canary"), &canary).await.expect(200);
        expect_total(total).await;
    }
    gateway.call("POST", &format!("{path}/canary/promote")).await.expect(204);
    expect_total(4).await;
    gateway.call("POST", &format!("{path}/rollback")).await.expect(200);
    expect_total(5).await;
}

#[tokio::test]
async fn outputs_mark_a_late_result_and_do_not_retain_it() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut endpoint = MockEndpoint::start().await;
    let mut broker = MockBroker::start().await;
    upload(&gateway, "check", &check("value === 13")).await;
    succeed(&gateway, &format!("output create hook --uri {} --format values --transform check", endpoint.url("/")));
    succeed(&gateway, &format!("output create panel --uri mqtt://{}/t --retained true --transform check", broker.addr));
    let pump = gateway.device("pump").await;
    post_values(&gateway, &pump, [13, 1]).await;
    assert_eq!(endpoint.next().await.json().get("late"), None);
    assert!(broker.next().await.retain);

    succeed(&gateway, "output update hook --reset transforms");
    succeed(&gateway, "output update panel --reset transforms");
    let pushed = endpoint.next().await;
    assert_eq!((&pushed.json()["late"], pushed.header("tidegate-late")), (&json!(true), "true"));
    assert!(!broker.next().await.retain);
}

#[tokio::test]
async fn uploading_a_missing_table_retries_the_messages() {
    let gateway = Gateway::shared().await;
    let script = "import { lookup } from 'tidegate';
        export default function transform({ body }) { return { ...body, total: Number(lookup('sizes', 'a').n) } }";
    upload(&gateway, "size", script).await;
    let (_, mut consumer) = subscribe(&gateway, "set-aside", &["size"]).await;
    post_values(&gateway, &gateway.device("pump").await, [1]).await;
    wait_for_held(&gateway, "Sub1", 1).await;
    gateway.call("PUT", "/tidegate/v1/tables/sizes").body("text/csv", "id,n\na,7\n").await.expect(200);
    assert_eq!(receive(&mut consumer, 1).await, [(1, 7, false)]);
}

/// Tests that need the stopped clock or the fault switches of a debug build.
#[cfg(debug_assertions)]
mod simulated {
    use super::*;
    use crate::rules::StoppedClock;
    use crate::storage::crash::switches::FaultSwitches;

    #[tokio::test]
    async fn clock_timers_and_keys_follow_the_arrival_of_a_held_message() {
        const UNSEEN: &str = "import { keys } from 'tidegate';
            export default function transform({ body }) {
              const isNew = !keys.get('seen');
              if (isNew) keys.set('seen', true, { ttlSeconds: 10 });
              return { ...body, isNew };
            }";
        const STAMP: &str = "export const intervalSeconds = 10;
            export function onMessage({ body }, context) {
              context.state.start ??= context.now;
              return { ...body, seconds: (context.now - context.state.start) / 1000, wakes: context.state.wakes ?? 0 };
            }
            export function onInterval(time, context) { context.state.wakes = (context.state.wakes ?? 0) + 1; }";
        let mut clock = StoppedClock::at("2026-06-01T12:00:00Z");
        let gateway = clock.gateway().start().await;
        upload(&gateway, "check", &check("value === 13")).await;
        upload(&gateway, "unseen", UNSEEN).await;
        upload(&gateway, "stamp", STAMP).await;
        let (id, mut consumer) = subscribe(&gateway, "hold", &["check", "unseen", "stamp"]).await;
        let pump = gateway.device("pump").await;
        let mut receive = async || {
            let body = consumer.receive().await.json();
            json!([body["seconds"], body["isNew"], body["wakes"]])
        };
        post_values(&gateway, &pump, [1]).await;
        assert_eq!(receive().await, json!([0, true, 0]));
        for (seconds, value) in [(1, 13), (4, 1), (7, 1), (11, 1)] {
            clock.advance(seconds * 1000);
            post_values(&gateway, &pump, [value]).await;
        }
        clock.advance(60_000);
        // Another device makes the gateway run its timers, and drop the keys that have expired.
        post_values(&gateway, &gateway.device("other").await, [13]).await;
        gateway.delete(&format!("/tidegate/v1/subscriptions/{id}/held")).await.expect(200);
        for expected in [json!([5, false, 0]), json!([12, true, 1]), json!([23, true, 2])] {
            assert_eq!(receive().await, expected);
        }
    }

    // A release in memory would be repeated under another id after a kill.
    #[tokio::test]
    async fn a_held_reading_waits_until_the_degraded_mode_has_ended() {
        let switches = FaultSwitches::new();
        let mut gateway = switches.gateway().start().await;
        // This fails only the first time.
        upload(&gateway, "check", &check("(globalThis.calls = (globalThis.calls ?? 0) + 1) === 1")).await;
        let (_, mut consumer) = subscribe(&gateway, "hold", &["check"]).await;
        switches.hold("held-retry");
        let pump = gateway.device("pump").await;
        post_values(&gateway, &pump, [1]).await;
        switches.set_disk_fault("failing-flush");
        assert_ne!(gateway.post_measurement(&measurement(&pump, "t", 2)).await.status, 201);
        gateway.wait_for_status("gateway", "degraded").await;
        switches.release("held-retry");
        switches.wait_for_full_run("held-retry").await;
        assert_eq!(consumer.drain().await, []);

        gateway.kill9();
        switches.set_disk_fault("");
        gateway.start_process().await;
        assert_eq!(receive(&mut gateway.reconnect("Sub1", "reader").await, 1).await, [(1, 0, false)]);
    }
}

#[tokio::test]
async fn a_subscription_in_memory_does_not_claim_to_keep_a_message() {
    let gateway = Gateway::shared().await;
    let mut subscription = tenant_subscription("Live", &["measurements"]);
    subscription["nonPersistent"] = json!(true);
    subscription["tidegate"] = json!({"onFault": "hold"});
    assert_eq!(gateway.subscribe(&subscription).await["tidegate"]["onFault"], "drop");
}
