//! `tidegate plugin state` and `tidegate plugin logs`, and who may use them.

use serde_json::json;

use crate::devices::inputs::{INPUTS, connect, create_input, input, publish, upload_script};
use crate::harness::{Gateway, PASSWORD, eventually, measurement_subscription, own_tenant};
use crate::plugins::registry::PATH as PLUGINS;

const COUNTING_FILTER: &str = r#"import { keys } from "tidegate";
export default function filter(message, settings, state) {
  const { value } = message.body.c8y_Reading.R;
  if (value === 13) throw new Error("unlucky");
  state.count = (state.count ?? 0) + 1;
  keys.set(`seen/${value}`, true, { ttlSeconds: 3600 });
  console.log(`count ${state.count}\x1b[2J`);
  return true;
}"#;

const COUNTING_DECODER: &str = "export function onMessage(message, context) {
  context.state.count = (context.state.count ?? 0) + 1;
  console.log(`count ${context.state.count}`);
  return [];
}";

/// Runs `tidegate plugin` with arguments that are separated by spaces.
fn try_run(gateway: &Gateway, arguments: &str) -> (bool, String, String) {
    let arguments: Vec<&str> = ["plugin"].into_iter().chain(arguments.split(' ')).collect();
    gateway.run(&arguments, "")
}

#[track_caller]
fn assert_prints(gateway: &Gateway, arguments: &str, parts: &[&str]) -> String {
    let (succeeded, out, error) = try_run(gateway, arguments);
    assert!(succeeded, "{arguments}: {error}");
    for part in parts {
        assert!(out.contains(part), "{part:?} is not in:\n{out}");
    }
    out
}

#[track_caller]
fn assert_fails(gateway: &Gateway, arguments: &str, reason: &str) {
    let (succeeded, _, error) = try_run(gateway, arguments);
    assert!(!succeeded && error.contains(reason), "{arguments}: {error}");
}

#[tokio::test]
async fn filter_state_and_log_are_shown_to_readers_of_the_subscription() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let external_id = json!({"type": "c8y_Serial", "externalId": "pump-7"});
    gateway.post(&format!("/identity/globalIds/{device}/externalIds"), &external_id).await.expect(201);
    upload_script(&gateway, "count&world=filter", COUNTING_FILTER).await.expect(201);
    let (_, _, notice) = try_run(&gateway, "logs count");
    assert!(notice.contains("has logged nothing"), "{notice}");
    assert_fails(&gateway, "logs missing", "missing");

    let mut subscription = measurement_subscription("Sub1", &device);
    subscription["tidegate"] = json!({"filters": [{"plugin": "count"}], "onFault": "drop"});
    let id = gateway.subscribe(&subscription).await["id"].as_str().unwrap().to_owned();
    let _consumer = gateway.consumer("Sub1", "subA").await;
    for value in [1, 2, 13] {
        gateway.measure(&device, "t", value).await;
    }
    let state = ["filters[0] count 1: 1 source, 2 keys", r#"source pump-7: {"count":2}"#, "key seen/1: true (expires"];
    assert_prints(&gateway, &format!("state {id}"), &state);
    let line = format!("v1 subscription {id} (Sub1), pump-7: count 2");
    let log = assert_prints(&gateway, "logs count", &[&line, "unlucky", "\n    "]);
    assert!(!log.contains('\x1b'), "{log:?}");

    let path = format!("/tidegate/v1/subscriptions/{id}/state");
    gateway.delete(&format!("{path}?key=")).await.expect_error(422, "must not be empty");
    assert_fails(&gateway, &format!("state {id} --place filters[1] --reset"), "places with a plugin: filters[0]");
    assert_prints(&gateway, &format!("state {id} --key seen/1 --reset"), &["deleted 0 sources, 1 key"]);
    assert_prints(&gateway, &format!("state {id} --device pump-7 --reset"), &["deleted 1 source, 0 keys"]);
    gateway.measure(&device, "t", 2).await;
    assert_prints(&gateway, &format!("state {id}"), &["1 source, 1 key", r#"{"count":1}"#]);

    gateway.add_user(own_tenant(), "author", "ROLE_TIDEGATE_PLUGIN_ADMIN,ROLE_TIDEGATE_CONFIG_READ").await;
    let author = format!("{}/author", own_tenant());
    gateway.get(&path).user(&author, PASSWORD).await.expect_error(403, "ROLE_NOTIFICATION_2_ADMIN");
    let log = gateway.get(&format!("{PLUGINS}/count/logs")).user(&author, PASSWORD).await.expect(200).json();
    assert_eq!((&log["lines"], &log["hidden"]), (&json!([]), &log["last"]));
    let newer = gateway.get(&format!("{PLUGINS}/count/logs?after={}", log["last"])).await.expect(200).json();
    assert_eq!(newer["lines"], json!([]));
}

async fn wait_for_both_sources(gateway: &Gateway) {
    eventually("the state of both sources is stored", async || {
        let state = gateway.get(&format!("{INPUTS}/meters/state")).await.expect(200).json();
        (state["plugins"][0]["sourceCount"] == 2).then_some(())
    })
    .await;
}

#[tokio::test]
async fn decoder_starts_again_for_the_source_that_is_reset() {
    let gateway = Gateway::shared().await;
    upload_script(&gateway, "count&world=decoder", COUNTING_DECODER).await.expect(201);
    create_input(&gateway, "meters", &input("meters/+", "count")).await;
    let mut client = connect(&gateway, "meter").await;
    for topic in ["meters/a", "meters/a", "meters/b"] {
        publish(&mut client, topic, "1").await;
    }
    wait_for_both_sources(&gateway).await;
    assert_prints(&gateway, "logs count", &["input meters, meters/a: count 2"]);

    assert_prints(&gateway, "state --input meters --device meters/a --reset", &["decoder count 1: deleted 1 source"]);
    publish(&mut client, "meters/a", "1").await;
    wait_for_both_sources(&gateway).await;
    let state = [r#"source meters/a: {"count":1}"#, r#"source meters/b: {"count":1}"#];
    assert_prints(&gateway, "state --input meters", &state);
}

#[tokio::test]
async fn decoder_keys_are_shared_by_sources_and_survive_a_kill() {
    // Numbers the frames that it has not seen. The REST API refuses the type of the frame "bad".
    let script = r#"import { keys } from "tidegate";
        export function onMessage(msg) {
          const frame = new TextDecoder().decode(msg.payload);
          if (keys.has(frame)) return;
          keys.set("count", (keys.get("count") ?? 0) + 1);
          keys.set(frame, keys.get("count"), { ttlSeconds: 3600 });
          return { device: "tracker", values: { count: keys.get("count") }, type: frame === "bad" ? "t".repeat(999) : "t" };
        }"#;
    let mut gateway = Gateway::start().await;
    upload_script(&gateway, "once&world=decoder", script).await.expect(201);
    create_input(&gateway, "radios", &input("radios/+", "once")).await;
    let wait_for_key = async |gateway: &Gateway, key: &str| {
        let path = format!("{INPUTS}/radios/state?key={key}");
        let is_stored = async || gateway.get(&path).await.expect(200).json()["plugins"][0]["keyCount"] == 1;
        eventually("the key is stored", async || is_stored().await.then_some(())).await;
    };
    let mut client = connect(&gateway, "radio").await;
    for (topic, frame) in [("radios/a", "f1"), ("radios/b", "f1"), ("radios/c", "bad"), ("radios/b", "f2")] {
        publish(&mut client, topic, frame).await;
    }
    wait_for_key(&gateway, "f2").await;

    gateway.kill9();
    gateway.start_process().await;
    let mut client = connect(&gateway, "radio").await;
    for frame in ["f2", "f3"] {
        publish(&mut client, "radios/a", frame).await;
    }
    wait_for_key(&gateway, "f3").await;
    assert_prints(&gateway, "state --input radios", &["4 keys", "key f1: 1", "key f2: 2", "key f3: 3"]);
    assert_prints(&gateway, "state --input radios --key f1 --reset", &["1 key"]);
}
