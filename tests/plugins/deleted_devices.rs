//! Deleting a device deletes the state and the timers that plugins have for it.

use rusqlite::Connection;
use serde_json::json;

use super::processors::{subscribe, subscription_with, upload_processor, wait_for_held};
use crate::devices::inputs::{INPUTS, connect, create_input, input, publish, upload_script};
use crate::harness::{Gateway, eventually};

/// Keeps a timer running for each device. It fails on the value 13, unless its settings allow that.
const TICKER: &str = "export const intervalSeconds = 3600;
export function onMessage({ body }, context) {
  if (body.c8y_Reading.R.value === 13 && !context.settings?.isBrave) throw new Error('unlucky');
  context.state.isOn = true;
  return body;
}
export function onInterval(time) { return { type: 'tick', time } }";

/// The number of sources with state, for each plugin of the subscription or input.
async fn source_counts(gateway: &Gateway, item: &str) -> Vec<u64> {
    let state = gateway.get(&format!("{item}/state")).await.expect(200).json();
    state["plugins"].as_array().unwrap().iter().map(|plugin| plugin["sourceCount"].as_u64().unwrap()).collect()
}

async fn wait_for_sources(gateway: &Gateway, item: &str, expected: &[u64]) {
    eventually(&format!("{item} has state for {expected:?} sources"), async || {
        (source_counts(gateway, item).await == expected).then_some(())
    })
    .await;
}

fn execute(gateway: &Gateway, sql: &str) {
    Connection::open(gateway.data_dir().join("tidegate.db")).unwrap().execute_batch(sql).unwrap();
}

async fn delete_device(gateway: &Gateway, device: &str) {
    gateway.delete(&format!("/inventory/managedObjects/{device}")).await.expect(204);
}

#[tokio::test]
async fn a_plugin_gets_the_address_of_a_deleted_device_for_its_held_messages() {
    const KNOWN: &str = "export default function filter({ externalId }, { isReady }) {
      if (!isReady) throw new Error('not yet');
      return externalId === 'pump-1';
    }";
    let gateway = Gateway::shared().await;
    upload_script(&gateway, "known", KNOWN).await.expect(201);
    let plugins = |is_ready: bool| json!({"filters": [{"plugin": "known", "settings": {"isReady": is_ready}}]});
    let (path, mut consumer) = subscribe(&gateway, "Known", plugins(false)).await;
    let pump = gateway.device("pump").await;
    let serial = json!({"type": "c8y_Serial", "externalId": "pump-1"});
    gateway.post(&format!("/identity/globalIds/{pump}/externalIds"), &serial).await.expect(201);
    gateway.measure(&pump, "t", 1).await;
    wait_for_held(&gateway, "Known", 1).await;
    delete_device(&gateway, &pump).await;
    gateway.put(&path, &subscription_with("Known", plugins(true))).await.expect(200);
    assert_eq!(consumer.receive().await.json()["source"]["id"], pump);
}

#[tokio::test]
async fn a_subscription_forgets_a_deleted_device() {
    let mut gateway = Gateway::start().await;
    upload_processor(&gateway, "ticker", TICKER).await;
    let plugins = |is_brave: bool| {
        json!({
            "filters": [{"plugin": "deadband", "settings": {"value": "/c8y_Reading/R/value", "band": 1}}],
            "transforms": [{"plugin": "ticker", "settings": {"isBrave": is_brave}}],
            "onFault": "hold",
        })
    };
    let (path, mut consumer) = subscribe(&gateway, "Ticks", plugins(false)).await;
    let mut devices = Vec::new();
    for name in ["kept", "deleted", "waiting", "earlier"] {
        devices.push(gateway.device(name).await);
        gateway.measure(&devices[devices.len() - 1], "t", 1).await;
    }
    let [_, deleted, waiting, earlier] = &devices[..] else { unreachable!() };
    consumer.take(4).await;
    delete_device(&gateway, deleted).await;
    assert_eq!(source_counts(&gateway, &path).await, [3, 3]);

    // The held message is processed after the deletion, and gives its device a state again.
    gateway.measure(waiting, "t", 13).await;
    wait_for_held(&gateway, "Ticks", 1).await;
    delete_device(&gateway, waiting).await;
    gateway.put(&path, &subscription_with("Ticks", plugins(true))).await.expect(200);
    assert_eq!(consumer.receive().await.json()["source"]["id"], *waiting);
    wait_for_sources(&gateway, &path, &[2, 2]).await;

    // Version 0.5.0 left the state of a deleted device behind.
    gateway.stop().await;
    execute(&gateway, &format!("DELETE FROM managed_object WHERE id = {earlier}"));
    gateway.start_process().await;
    gateway.wait_until_ready().await;
    assert_eq!(source_counts(&gateway, &path).await, [1, 1]);
}

#[tokio::test]
async fn an_input_forgets_the_sources_that_had_only_the_deleted_device() {
    let counting = "export function onMessage(message, context) {
      context.state.count = (context.state.count ?? 0) + 1;
      return { device: new TextDecoder().decode(message.payload), values: { count: context.state.count } };
    }";
    let mut gateway = Gateway::start().await;
    upload_script(&gateway, "count&world=decoder", counting).await.expect(201);
    create_input(&gateway, "meters", &input("meters/+", "count")).await;
    let mut client = connect(&gateway, "meter").await;
    for (topic, device) in [("a", "gas"), ("b", "water"), ("c", "heat"), ("hub", "gas"), ("hub", "water")] {
        publish(&mut client, &format!("meters/{topic}"), device).await;
    }
    let path = format!("{INPUTS}/meters");
    wait_for_sources(&gateway, &path, &[4]).await;
    gateway.delete("/tidegate/v1/devices/gas").await.expect(204);
    wait_for_sources(&gateway, &path, &[3]).await;

    // The gateway has stopped between the deletion and the input's commit.
    gateway.stop().await;
    let deletion = "DELETE FROM managed_object WHERE id IN (SELECT object FROM external_id WHERE value = 'water');
                    DELETE FROM external_id WHERE value = 'water'";
    execute(&gateway, deletion);
    gateway.start_process().await;
    wait_for_sources(&gateway, &path, &[2]).await;
    let state = gateway.get(&format!("{path}/state")).await.expect(200).json().to_string();
    assert!(state.contains("meters/c") && state.contains("meters/hub"), "{state}");
}
