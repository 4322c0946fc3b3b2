//! Plugins built for one version of `wit/plugin.wit` keep working within that major version. The components in
//! the `contract-*` folders were built for those versions, and are never rebuilt.

use std::fs;

use serde_json::{Value, json};

use crate::compatibility::ngsi;
use crate::devices::commands::expect_result;
use crate::devices::drivers::{ModbusMock, set_value, wait_for_device};
use crate::devices::inputs::{
    connect, create_input, input, publish, register_device, upload_script, wait_for_measurements,
};
use crate::harness::{Frame, Gateway, MockEndpoint, component, tenant_subscription, value_of};
use crate::plugins::registry::{subscription_with, upload};

/// Uploads a component that was built for an earlier version, as the plugin `old-NAME`.
pub(super) async fn upload_old(gateway: &Gateway, version: &str, name: &str) {
    let file = format!("{}/tests/plugins/contract-{version}/{name}.wasm", repository_root!());
    upload(gateway, &format!("old-{name}"), &fs::read(file).unwrap()).await.expect(201);
}

#[tokio::test]
async fn plugins_built_for_contract_1_0_0_still_run() {
    let gateway = Gateway::shared().await;
    for name in ["threshold", "unit-conversion"] {
        upload_old(&gateway, "1.0.0", name).await;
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

#[tokio::test]
async fn plugins_built_for_contract_1_5_0_still_run() {
    let gateway = Gateway::shared().await;
    upload_old(&gateway, "1.5.0", "window").await;
    let device = gateway.device("pump").await;
    let window = json!({"plugin": "old-window", "settings": {"seconds": 1, "graceSeconds": 0}});
    gateway.subscribe(&subscription_with("Sub1", &device, json!({"transforms": [window]}))).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    gateway.measure(&device, "t", 20).await;
    assert_eq!(consumer.receive().await.json()["c8y_Reading"]["R"]["max"], 20);
}

#[tokio::test]
async fn plugins_built_for_contract_1_1_0_still_run() {
    let gateway = Gateway::with_config(ngsi::PUSH_CONFIG).await;
    for name in ["sampling", "ngsi-metadata"] {
        upload_old(&gateway, "1.1.0", name).await;
    }
    let mut endpoint = MockEndpoint::start().await;
    let extension = json!({
        "filters": [{"plugin": "old-sampling", "settings": {"every": 2}}],
        "metadata": {"plugin": "old-ngsi-metadata", "settings": {"set": {"Site": "Lyon"}}},
    });
    ngsi::subscribe(&gateway, &endpoint.url("/"), &json!({"tidegate": extension})).await;
    for temperature in [1, 2, 3] {
        ngsi::upsert(&gateway, [1], temperature).await;
    }
    for temperature in [1, 3] {
        let pushed = endpoint.next().await;
        assert_eq!((ngsi::temperatures(&pushed.json()), pushed.header("site")), (vec![temperature], "Lyon"));
    }
}

#[tokio::test]
async fn plugins_built_for_contract_1_2_0_still_run() {
    let gateway = Gateway::shared().await;
    upload_old(&gateway, "1.2.0", "senml").await;
    create_input(&gateway, "packs", &input("senml/+", "old-senml")).await;
    let pack = json!([{"bn": "pump1:", "n": "temp", "u": "Cel", "v": 61.5}]);
    publish(&mut connect(&gateway, "bridge").await, "senml/pump1", pack.to_string()).await;
    let stored = wait_for_measurements(&gateway, "pump1", 1).await;
    assert_eq!(stored[0]["temp"]["temp"]["value"].as_f64(), Some(61.5), "{stored:?}");
    compare_with_typed_readings(&gateway).await;
}

/// The old `senml` writes JSON, and the built-in one passes typed readings. Consumers must not see a difference.
async fn compare_with_typed_readings(gateway: &Gateway) {
    create_input(gateway, "typed", &input("typed/+", "senml")).await;
    gateway.subscribe(&tenant_subscription("All", &["measurements"])).await;
    let mut consumer = gateway.consumer("All", "reader").await;
    let mut client = connect(gateway, "bridge").await;
    let pack = r#"[{"bn":"pump1:","n":"z","u":"°\"\b","v":1.50},{"n":"id","v":-2E3},
        {"n":"z","vb":true},{"n":"a","u":"","v":0}]"#;
    let mut bodies = Vec::new();
    for topic in ["senml/pump1", "typed/pump1"] {
        publish(&mut client, topic, pack).await;
        let frame = consumer.receive().await;
        let (_, after_id) = frame.body.split_once(r#""source""#).unwrap();
        bodies.push(after_id.replace(frame.json()["time"].as_str().unwrap(), ""));
    }
    assert_eq!(bodies[0], bodies[1]);
}

#[tokio::test]
async fn plugins_built_for_contract_1_3_0_still_run() {
    let gateway = Gateway::start().await;
    upload_old(&gateway, "1.3.0", "modbus").await;
    let mock = ModbusMock::start().await;
    mock.set(1, 0, &[20]);
    let register = json!({"name": "limit", "table": "holding", "address": 0, "type": "u16", "writable": true});
    let units = json!([{"id": 1, "device": "heater", "registers": [register]}]);
    let settings = json!({"writeSeconds": 0, "timeoutMs": 60_000, "units": units});
    let input = json!({"connect": mock.url(), "driver": {"plugin": "old-modbus", "settings": settings}});
    create_input(&gateway, "cellar", &input).await;
    let expected = json!({"values": {"limit": {"value": 20}}, "settable": {"limit": {"kind": "number"}}});
    wait_for_device(&gateway, "heater", &expected).await;
    let command = set_value(&gateway, "heater/limit", json!(5), "10m").await;
    expect_result(&gateway, &command, "confirmed").await;
    assert_eq!(mock.writes(), [(1, 0, vec![5])]);
}

// Version 1.2 added `source-access`.
#[tokio::test]
async fn plugins_read_the_external_id_and_name_of_a_source() {
    let mut gateway = Gateway::start().await;
    // Passes a message if the external id or the name equals its settings.
    upload(&gateway, "source-name", &component("faulty/source-name")).await.expect(201);
    let filter = "(message, wanted) => message.externalId === wanted";
    upload_script(&gateway, "by-id&world=filter", filter).await.expect(201);
    let transform = "(message) => [message.externalId ?? null, message.sourceName ?? null]";
    upload_script(&gateway, "names&world=transform", transform).await.expect(201);
    let only = |plugin: &str, wanted: &str| json!({"filters": [{"plugin": plugin, "settings": wanted}]});
    let topics = [
        ("ById", only("source-name", "SN-1")),
        ("ByName", only("source-name", "Valve")),
        ("ByScript", only("by-id", "SN-1")),
        ("Names", json!({"transforms": [{"plugin": "names"}]})),
    ];
    for (topic, extension) in topics {
        let mut subscription = tenant_subscription(topic, &["measurements"]);
        subscription["tidegate"] = extension;
        gateway.subscribe(&subscription).await;
        gateway.consumer(topic, "reader").await.close().await;
    }
    let (pump, valve) = (register_device(&gateway, "Pump", "SN-1").await, gateway.device("Valve").await);
    gateway.measure(&pump, "t", 0).await;
    gateway.measure(&valve, "t", 1).await;
    // Plugins see changes at once, and the same values after a restart.
    gateway.put(&format!("/inventory/managedObjects/{pump}"), &json!({"name": "Valve"})).await.expect(200);
    gateway.delete("/identity/externalIds/c8y_Serial/SN-1").await.expect(204);
    let external_id = json!({"externalId": "SN-1", "type": "imei"});
    gateway.post(&format!("/identity/globalIds/{valve}/externalIds"), &external_id).await.expect(201);
    gateway.measure(&pump, "t", 2).await;
    gateway.measure(&valve, "t", 3).await;
    gateway.restart().await;
    gateway.measure(&valve, "t", 4).await;

    for (topic, expected) in [("ById", &[0, 3, 4][..]), ("ByName", &[1, 2, 3, 4]), ("ByScript", &[0, 3, 4])] {
        let frames = gateway.reconnect(topic, "reader").await.take(expected.len()).await;
        assert_eq!(frames.iter().map(|frame| value_of(&frame.json())).collect::<Vec<_>>(), expected, "{topic}");
    }
    let frames = gateway.reconnect("Names", "reader").await.take(5).await;
    let expected = json!([["SN-1", "Pump"], [null, "Valve"], [null, "Valve"], ["SN-1", "Valve"], ["SN-1", "Valve"]]);
    assert_eq!(frames.iter().map(Frame::json).collect::<Value>(), expected);
}
