//! The built-in filters compare numbers exactly, without rounding to floating point.

use serde_json::{Value, json};

use crate::harness::{Gateway, TIME, measurement_subscription};

/// Sends measurements with these values through a filter, and returns the indices of those that pass. The last one has
/// to pass.
async fn passing_indices(plugin: &str, settings: Value, values: &[&str]) -> Vec<u64> {
    let gateway = Gateway::start().await;
    let device = gateway.device("modem").await;
    let mut subscription = measurement_subscription("filtered", &device);
    subscription["tidegate"] = json!({"filters": [{"plugin": plugin, "settings": settings}]});
    gateway.subscribe(&subscription).await;
    let mut consumer = gateway.consumer("filtered", "me").await;
    for (index, value) in values.iter().enumerate() {
        let fragment = format!(r#"{{"index":{index},"n":{{"value":{value}}}}}"#);
        let body = format!(r#"{{"source":{{"id":"{device}"}},"type":"t","time":"{TIME}","f":{fragment}}}"#);
        gateway.call("POST", "/measurement/measurements").body("application/json", body).await.expect(201);
    }
    let mut passed = Vec::new();
    while passed.last() != Some(&(values.len() as u64 - 1)) {
        passed.push(consumer.receive().await.json()["f"]["index"].as_u64().unwrap());
    }
    passed
}

#[tokio::test]
async fn threshold_compares_all_digits() {
    let settings = json!({"value": "/f/n/value", "above": 8_949_020_000_012_345_678_u64});
    let values =
        ["8949020000012345678", "8949020000012345686", "8949020000012345677", "8949020000012345678.01", "1e20"];
    assert_eq!(passing_indices("threshold", settings, &values).await, [1, 3, 4]);
}

#[tokio::test]
async fn deadband_compares_all_digits() {
    let values = ["0.1", "0.4", "8949020000012345678", "8949020000012345686", "8949020000012345686.3", "0"];
    assert_eq!(passing_indices("deadband", json!({"value": "/f/n/value", "band": 0.3}), &values).await, [0, 2, 3, 5]);
}
