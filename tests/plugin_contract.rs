//! Plugins built for one version of `wit/plugin.wit` keep working within that major version. The components in
//! `contract-1.0.0` were built for version 1.0.0, and are never rebuilt.

use std::fs;

use serde_json::json;

use crate::harness::Gateway;
use crate::plugin_registry::{subscription_with, upload};

#[tokio::test]
async fn plugins_built_for_contract_1_0_0_still_run() {
    let gateway = Gateway::start().await;
    for name in ["threshold", "unit-conversion"] {
        let file = format!("{}/tests/contract-1.0.0/{name}.wasm", env!("CARGO_MANIFEST_DIR"));
        upload(&gateway, &format!("old-{name}"), &fs::read(file).unwrap()).await.expect(201);
    }
    let above = json!({"value": "/c8y_Reading/R/value", "above": 20});
    let fahrenheit = json!({"series": "/c8y_Reading/R", "factor": 1.8, "offset": 32, "unit": "F"});
    let device = gateway.device("pump").await;
    let extension = json!({
        "filters": [{"plugin": "old-threshold", "settings": above}],
        "transforms": [{"plugin": "old-unit-conversion", "settings": fahrenheit}],
    });
    gateway.subscribe(&subscription_with("Sub1", &device, extension)).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    for value in [20, 30] {
        gateway.measure(&device, "t", value).await;
    }
    let reading = &consumer.receive().await.json()["c8y_Reading"]["R"];
    assert_eq!((reading["value"].as_f64(), &reading["unit"]), (Some(86.0), &json!("F")));
}
