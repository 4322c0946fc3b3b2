//! The inputs of version 0.5.0 keep the names of their devices and series, and the meaning of `contact`.

use std::fs;

use aws_lc_rs::digest::{SHA256, digest};
use serde_json::{Value, json};

use super::write_database;
use crate::devices::drivers::wait_for_device;
use crate::devices::inputs::{INPUTS, connect, create_input, input, publish, put_input};
use crate::harness::Gateway;

const CODEC: &str = "function decodeUplink(input) { return { data: { p: { value: input.bytes[0], unit: 'kPa' } } }; }";

/// `legacy` is a row of version 0.2.0 that has not been saved since.
const ROWS: &str = r##"
INSERT INTO user(tenant, name, hash, roles, profile) VALUES ('edge', 'admin', 'HASH', 'ROLES', '{}');
INSERT INTO plugin(tenant, name, version, world, language, digest, size, author, created, body) VALUES
  ('edge', 'soil', 1, 'decoder', 'javascript', 'DIGEST', length('CODEC'), 'admin', 0, CAST('CODEC' AS BLOB));
INSERT INTO plugin_name(tenant, name, version) VALUES ('edge', 'soil', 1);
INSERT INTO input(id, tenant, name, body)
  SELECT 1000 + key, 'edge', value ->> 0, json_object('common', value -> 1, 'kind', 'mqtt', 'source', NULL)
  FROM json_each('[
    ["sensors", {"topic": "sensors/+", "decoder": {"plugin": "json", "settings": {"states": {"low": 0.50}}}}],
    ["named", {"topic": "named/+", "decoder": {"plugin": "json", "settings": {"device": "{1}", "valueObjects": true}}}],
    ["records", {"topic": "records/#", "decoder": {"plugin": "senml", "settings": {}}}],
    ["soil", {"topic": "lora/+", "decoder": {"plugin": "soil", "version": 1, "settings": {}}}],
    ["zigbee", {"discovery": "homeassistant", "topic": "#",
      "decoder": {"plugin": "discovery", "settings": {"format": "homeassistant"}}}]
  ]');
INSERT INTO input(id, tenant, name, body) VALUES
  (1010, 'edge', 'legacy', '{"topic":"legacy/+","decoder":{"plugin":"json","settings":null},"source":"topic"}');
UPDATE meta SET v = 66536 WHERE k = 'object_id';
"##;

const SITE_FILE: &str = r#"
[plugins.soil]
file = "soil.js"

[inputs]
sensors = { topic = "sensors/+", decoder = { plugin = "json", settings = { states = { low = 0.5 } } } }
named = { topic = "named/+", decoder = { plugin = "json", settings = { device = "{1}", valueObjects = true } } }
records = { topic = "records/#", decoder = { plugin = "senml" } }
soil = { topic = "lora/+", decoder = { plugin = "soil" } }
zigbee = { discovery = "homeassistant" }
legacy = { topic = "legacy/+", decoder = { plugin = "json" } }
"#;

async fn upgrade() -> Gateway {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    let digest: String = digest(&SHA256, CODEC.as_bytes()).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    let rows = ROWS.replace("DIGEST", &digest).replace("CODEC", &CODEC.replace('\'', "''"));
    write_database(&gateway, 69, &rows).await;
    gateway.start_process().await;
    gateway
}

async fn assert_settings(gateway: &Gateway) {
    for (name, settings) in [
        ("sensors", json!({"states": {"low": 0.5}, "deviceFromTopic": false, "valueObjects": false})),
        ("named", json!({"device": "{1}", "valueObjects": true})),
        ("records", json!({"deviceFromTopic": false})),
        ("soil", json!({"valueObjects": false})),
        ("zigbee", json!({"format": "homeassistant", "contactOnWhenOpen": true})),
        ("legacy", json!({"deviceFromTopic": false, "valueObjects": false})),
    ] {
        let input = gateway.get(&format!("{INPUTS}/{name}")).await.expect(200).json();
        assert_eq!(input["decoder"]["settings"], settings, "{name}");
    }
}

#[track_caller]
fn apply(gateway: &Gateway, site_file: &str) -> Value {
    fs::write(gateway.path("site.toml"), site_file).unwrap();
    let (succeeded, stdout, stderr) = gateway.run(&["apply", "site.toml", "--json"], "");
    assert!(succeeded, "{stdout}{stderr}");
    serde_json::from_str(&stdout).unwrap()
}

#[tokio::test]
async fn inputs_keep_their_names_through_site_files_and_get_the_other_defaults() {
    let gateway = upgrade().await;
    assert_settings(&gateway).await;

    fs::write(gateway.path("soil.js"), CODEC).unwrap();
    assert_eq!(apply(&gateway, SITE_FILE)["changes"], json!([]));
    apply(&gateway, &SITE_FILE.replace("topic =", "maxDevices = 7, topic ="));
    put_input(&gateway, "legacy", &input("legacy/#", "json")).await.expect(200);
    assert_settings(&gateway).await;
    let (_, exported, _) = gateway.run(&["export"], "");
    for field in ["deviceFromTopic = false", "valueObjects = false", "contactOnWhenOpen = true"] {
        assert!(exported.contains(field), "{exported}");
    }

    create_input(&gateway, "new", &input("new/+", "json")).await;
    let mut client = connect(&gateway, "hub").await;
    let payload = r#"{"pressure":{"value":2.5,"unit":"bar"},"level":"95.5"}"#;
    for (topic, device, name) in [("sensors/tank", "hub", "pressure.value_"), ("new/tank", "tank", "pressure")] {
        publish(&mut client, topic, payload).await;
        let values = json!({name: {"value": 2.5, "unit": "bar"}, "level": {"value": 95.5}});
        wait_for_device(&gateway, device, &json!({"values": values})).await;
    }
    publish(&mut client, "lora/1", r#"{"deviceInfo":{"devEui":"0000000000000001"},"fPort":1,"data":"Bw=="}"#).await;
    wait_for_device(&gateway, "0000000000000001", &json!({"values": {"p.value_": {"value": 7, "unit": "kPa"}}})).await;

    let door = json!({
        "state_topic": "z/door", "value_template": "{{ value_json.contact }}", "device_class": "door",
        "payload_on": false, "payload_off": true, "device": {"identifiers": ["door"], "name": "door"},
    });
    publish(&mut client, "homeassistant/binary_sensor/door/contact/config", door.to_string()).await;
    wait_for_device(&gateway, "door", &json!({"name": "door"})).await;
    publish(&mut client, "z/door", r#"{"contact":false}"#).await;
    let open = json!({"values": {"contact": {"value": true}}, "descriptions": {"contact": {"onLabel": "Open"}}});
    wait_for_device(&gateway, "door", &open).await;
}
