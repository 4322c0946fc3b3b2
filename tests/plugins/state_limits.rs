//! What happens to a filter whose state is full.

use serde_json::json;

use super::processors::{post_all, subscribe};
use crate::harness::{Gateway, measurement, value_of};

#[tokio::test]
async fn a_full_filter_fails_only_for_new_devices_and_is_not_quarantined() {
    // Four states of `deadband` fit.
    let config = "[plugins]\nstate_bytes = 1024\nstate_total_bytes = 1024\nquarantine_faults = 2";
    let mut gateway = Gateway::with_config(config).await;
    let deadband = json!({"plugin": "deadband", "settings": {"value": "/c8y_Reading/R/value", "band": 5}});
    let (path, mut consumer) = subscribe(&gateway, "Bands", json!({"filters": [deadband], "onFault": "drop"})).await;
    let mut devices = Vec::new();
    for number in 0..8 {
        devices.push(gateway.device(&format!("meter {number}")).await);
    }
    let (known, new) = devices.split_at(4);
    post_all(&gateway, known.iter().map(|device| measurement(device, "t", 1))).await;
    let first = consumer.take(4).await;
    consumer.ack_all(&first).await;
    gateway.wait_for_backlog("Bands", "reader", 0).await;

    // After a restart, the filter has had no success that would keep it out of quarantine.
    gateway.restart().await;
    gateway.wait_until_ready().await;
    let mut consumer = gateway.consumer("Bands", "reader").await;
    post_all(&gateway, new.iter().map(|device| measurement(device, "t", 50))).await;
    for value in [2, 1_000_000] {
        post_all(&gateway, known.iter().map(|device| measurement(device, "t", value))).await;
    }
    let values: Vec<_> = consumer.take(4).await.iter().map(|frame| value_of(&frame.json())).collect();
    assert_eq!(values, [1_000_000; 4]);
    let usage = gateway.get(&format!("{path}/usage")).await.expect(200).json()["plugins"][0].take();
    assert_eq!(usage["faults"], json!({"state_full": 4}));
    assert!(usage["lastFault"]["reason"].as_str().unwrap().contains("plugins.state_total_bytes"), "{usage}");
}
