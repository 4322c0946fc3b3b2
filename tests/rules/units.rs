//! Rules and setpoints on values whose pages show another unit than their devices use.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::administration::{apply, assert_contains, run};
use super::{RULES, connect_devices, expect_message, put_rule, rule_status, wait_for_json, wait_for_rule};
use crate::devices::inputs::{create_input, publish};
use crate::harness::{Gateway, Mqtt5Client};

const VALVE: &str = "/tidegate/v1/devices/valve";

/// Creates a device, and returns its id.
async fn create_device(gateway: &Gateway, address: &str) -> Value {
    let device = json!({"c8y_IsDevice": {}, "externalIds": [{"type": "c8y_Serial", "externalId": address}]});
    gateway.post("/inventory/managedObjects", &device).await.expect(201).json()["id"].take()
}

/// Posts a reading of the value `p`.
pub(crate) async fn post_reading(gateway: &Gateway, device: &Value, number: f64, unit: &str) {
    let time = Timestamp::now().to_string();
    let series = json!({"p": {"value": number, "unit": unit}});
    gateway
        .post_measurement(&json!({"source": {"id": device}, "type": "test", "time": time, "p": series}))
        .await
        .expect(201);
}

fn show_in(gateway: &Gateway, device: &str, value: &str, unit: &str) {
    run(gateway, &["device", "update", device, value, "--unit", unit]).unwrap();
}

fn high_power(address: &str) -> Value {
    json!({"values": {"p": address}, "when": "p > 5", "then": [{"event": "Power at {p} kW"}]})
}

#[tokio::test]
async fn a_rule_keeps_the_unit_that_was_shown_when_the_page_or_the_sender_changes() {
    let gateway = Gateway::start().await;
    let meter = create_device(&gateway, "meter").await;
    post_reading(&gateway, &meter, 2000.0, "W").await;
    show_in(&gateway, "meter", "p", "kW");
    let created = put_rule(&gateway, "high", &high_power("meter/p")).await.expect(201).json();
    assert_eq!(created["units"], json!({"meter/p": "kW"}));

    show_in(&gateway, "meter", "p", "MW");
    let mut edited = high_power("meter/p");
    edited["label"] = json!("High power");
    assert_eq!(put_rule(&gateway, "high", &edited).await.expect(200).json()["units"], created["units"]);
    for (number, unit, state) in [(4000.0, "W", "inactive"), (6.5, "kW", "active"), (3000.0, "W", "inactive")] {
        post_reading(&gateway, &meter, number, unit).await;
        assert_eq!(rule_status(&gateway, "high").await["state"], state, "{number} {unit}");
    }
    post_reading(&gateway, &meter, 80.0, "V").await;
    let status = rule_status(&gateway, "high").await;
    assert_contains(
        status["problem"].as_str().unwrap(),
        &["meter/p is in V, which cannot be converted to the rule's kW"],
    );
    assert_eq!(status["activeCount"], 0);

    let trial = gateway.post("/tidegate/v1/rule-trials", &json!({"name": "high"})).await.expect(200).text();
    assert_contains(&trial, &["meter/p has readings that cannot be converted to the rule's unit"]);
    let csv = "time,p [W]\n2026-07-01 12:00,2000\n2026-07-01 12:01,6500";
    for request in [json!({"name": "high"}), json!({"name": "high", "csv": csv})] {
        let trial = gateway.post("/tidegate/v1/rule-trials", &request).await.expect(200).json();
        let firings = trial["firings"].as_array().unwrap().iter().filter(|firing| firing["cause"] == "activated");
        assert_eq!(
            Vec::from_iter(firings.map(|firing| &firing["actions"][0]["value"])),
            ["Power at 6.5 kW"],
            "{trial}"
        );
    }
}

#[tokio::test]
async fn a_rule_whose_unit_is_ambiguous_is_refused() {
    let gateway = Gateway::start().await;
    let site = "[devices.meter]\nvalues.p.unit = 'kW'\n[rules.high]\nvalues = { p = 'meter/p' }\nwhen = 'p > 5'\nthen = [{ event = 'x' }]\n";
    let error = apply(&gateway, site, &[]).unwrap_err();
    assert_contains(&error, &["meter/p, which is shown in kW", r#"units = { "meter/p" = "kW" }"#]);
    apply(&gateway, &format!("{site}units = {{ 'meter/p' = 'W' }}"), &[]).unwrap();
    apply(&gateway, site, &[]).unwrap();
    assert_eq!(gateway.get(&format!("{RULES}/high")).await.json()["units"], json!({"meter/p": "W"}));

    for address in ["meter", "pump"] {
        post_reading(&gateway, &create_device(&gateway, address).await, 1.0, "W").await;
    }
    let refusal = put_rule(&gateway, "each", &high_power("*/p")).await.expect(422).text();
    assert_contains(&refusal, &["is in W on some devices and in kW on others"]);
    post_reading(&gateway, &create_device(&gateway, "fan").await, 1.0, "%").await;
    let refusal = put_rule(&gateway, "each", &high_power("*/p")).await.expect(422).text();
    assert_contains(&refusal, &["is in % on some devices"]);
}

#[tokio::test]
async fn a_rule_for_a_new_device_keeps_the_unit_of_its_first_reading() {
    let mut gateway = Gateway::start().await;
    put_rule(&gateway, "high", &high_power("meter/p")).await.expect(201);
    let meter = create_device(&gateway, "meter").await;
    post_reading(&gateway, &meter, 2.0, "kW").await;
    post_reading(&gateway, &meter, 3000.0, "W").await;
    gateway.restart().await;
    post_reading(&gateway, &meter, 4000.0, "W").await;
    let expected = json!({"state": "inactive", "units": {"meter/p": "kW"}, "firings": []});
    assert_eq!(wait_for_rule(&gateway, "high", "", &expected).await["instances"][0]["values"]["p"], 4);

    // A disabled rule has no state, and the current reading is in W.
    run(&gateway, &["rule", "disable", "high"]).unwrap();
    gateway.restart().await;
    run(&gateway, &["rule", "enable", "high"]).unwrap();
    assert_eq!(rule_status(&gateway, "high").await["units"], expected["units"]);

    // The export is no change here, and switches at the same power on a gateway whose first reading is in W.
    let exported = run(&gateway, &["export"]).unwrap();
    apply(&gateway, &exported, &[]).unwrap();
    assert_eq!(gateway.get(&format!("{RULES}/high")).await.expect(200).json()["units"], Value::Null);
    let new = Gateway::start().await;
    apply(&new, &exported, &[]).unwrap();
    let meter = create_device(&new, "meter").await;
    for (watts, state) in [(4000.0, "inactive"), (6000.0, "active")] {
        post_reading(&new, &meter, watts, "W").await;
        assert_eq!(rule_status(&new, "high").await["state"], state, "{watts} W");
    }
    assert_eq!(run(&new, &["export"]).unwrap(), exported);
}

#[tokio::test]
async fn a_unit_that_cannot_work_is_reported_when_the_rule_is_saved() {
    let gateway = Gateway::start().await;
    let meter = create_device(&gateway, "meter").await;
    post_reading(&gateway, &meter, 2000.0, "W").await;
    let in_unit = |address: &str, unit: &str| {
        let mut rule = high_power(address);
        rule["units"] = json!({address: unit});
        rule
    };
    let mismatch = "meter/p is in W, which cannot be converted to the rule's kWh";
    assert_contains(&put_rule(&gateway, "high", &in_unit("meter/p", "kWh")).await.expect(422).text(), &[mismatch]);
    let created = put_rule(&gateway, "high", &in_unit("meter/p", "kW")).await.expect(201).json();
    assert!(!created["warnings"].to_string().contains("converted"), "{created}");

    let created = put_rule(&gateway, "each", &in_unit("*/p", "kWh")).await.expect(201).json();
    assert_contains(&created["warnings"].to_string(), &["*/p is in W on at least one device"]);
    let site = json!({"rules": {"filed": in_unit("meter/p", "kWh")}});
    let report = gateway.put("/tidegate/v1/site", &site).await.expect(200).json();
    assert_contains(&report["warnings"].to_string(), &[mismatch]);

    // A sender's wrong unit blocks no edit.
    post_reading(&gateway, &meter, 230.0, "V").await;
    let mut edited = high_power("meter/p");
    edited["label"] = json!("High power");
    let replaced = put_rule(&gateway, "high", &edited).await.expect(200).json();
    assert_contains(&replaced["warnings"].to_string(), &["meter/p is in V"]);
}

/// Expects a command for the valve, and reports its number.
async fn obey_valve(client: &mut Mqtt5Client, celsius: &str) {
    expect_message(client, "down/valve", celsius).await;
    publish(client, "up/valve", format!(r#"{{"target":{celsius}}}"#)).await;
}

#[tokio::test]
async fn a_setpoint_is_typed_in_the_shown_unit_and_sent_in_the_devices() {
    let gateway = Gateway::start().await;
    let target = json!({"topic": "down/{device}", "min": 5, "max": 30, "step": 0.5, "unit": "°C"});
    let settings = json!({"device": "{1}", "commands": {"target": target}});
    create_input(&gateway, "valves", &json!({"topic": "up/+", "decoder": {"plugin": "json", "settings": settings}}))
        .await;
    let mut client = connect_devices(&gateway).await;
    publish(&mut client, "up/valve", r#"{"target":20}"#).await;
    wait_for_json(&gateway, VALVE, "/settable/target", &json!({"unit": "°C"})).await;
    show_in(&gateway, "valve", "target", "°F");
    let shown = json!({"min": 41.0, "max": 86.0, "step": 0.9, "unit": "°F", "deviceUnit": "°C"});
    wait_for_json(&gateway, VALVE, "/settable/target", &shown).await;

    let path = format!("{VALVE}/values/target");
    assert_contains(&gateway.put(&path, &json!({"value": 21})).await.expect(422).text(), &["at least 41 °F"]);
    let command = gateway.put(&path, &json!({"value": 70})).await.expect(202).json();
    assert_eq!((&command["value"], &command["unit"]), (&json!(69.8), &json!("°F")));
    assert_eq!(gateway.get(VALVE).await.json()["desired"]["target"]["value"], 69.8);
    obey_valve(&mut client, "21").await;
    wait_for_json(&gateway, &format!("{VALVE}/commands"), "/commands/0", &json!({"state": "confirmed", "value": 69.8}))
        .await;
    let printed = run(&gateway, &["device", "set", "valve", "target", "22", "--unit", "°C", "--no-wait"]).unwrap();
    assert_contains(&printed, &["valve/target = 71.6 °F"]);
    obey_valve(&mut client, "22").await;

    let scene = json!({"then": [{"set": "valve/target", "to": 62, "enforce": true}]});
    put_rule(&gateway, "night", &scene).await.expect(201);
    show_in(&gateway, "valve", "target", "°C");
    run(&gateway, &["rule", "run", "night"]).unwrap();
    obey_valve(&mut client, "16.5").await;
    wait_for_json(&gateway, VALVE, "/desired/target", &json!({"pending": false})).await;
    // The rounded number is no reason to enforce the value, but a change at the device is.
    publish(&mut client, "up/valve", r#"{"target":16.5}"#).await;
    assert_eq!(gateway.get(VALVE).await.json()["desired"]["target"]["differsSince"], Value::Null);
    publish(&mut client, "up/valve", r#"{"target":17.5}"#).await;
    obey_valve(&mut client, "16.5").await;
}
