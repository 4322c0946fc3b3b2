//! `threshold` and `deadband` compare in one unit, and a filter whose unit is ambiguous is refused.

use std::fs;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::harness::{Gateway, MockEndpoint, measurement_subscription, tenant_subscription};

const SUBSCRIPTIONS: &str = "/notification2/subscriptions";
const OUTPUTS: &str = "/tidegate/v1/consumers";
const SITE: &str = "/tidegate/v1/site";
const CONVERTED: &str = "t is shown in °F, but may be reported in another unit; name the unit of the filter's numbers";

async fn send(gateway: &Gateway, device: &str, value: i64, unit: &str) {
    let series = json!({"t": {"value": value, "unit": unit}});
    let time = format!("{:.3}", Timestamp::now());
    gateway
        .post_measurement(&json!({"source": {"id": device}, "type": "t", "time": time, "t": series}))
        .await
        .expect(201);
}

fn with_filter(mut subscription: Value, plugin: &str, settings: &Value) -> Value {
    subscription["tidegate"] = json!({"filters": [{"plugin": plugin, "settings": settings}]});
    subscription
}

#[tokio::test]
async fn a_filter_keeps_its_unit_when_the_sensor_or_the_page_changes() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("hall").await;
    let cases = [
        ("First", "threshold", json!({"value": "t", "above": 25}), vec![86]),
        ("Named", "threshold", json!({"value": "t", "above": 60, "unit": "°F"}), vec![20, 68, 86]),
        ("Band", "deadband", json!({"value": "t", "band": 1}), vec![20, 86]),
    ];
    let mut created = Vec::new();
    for (topic, plugin, settings, _) in &cases {
        let subscription = with_filter(measurement_subscription(topic, &device), plugin, settings);
        created.push(gateway.subscribe(&subscription).await);
        gateway.consumer(topic, "reader").await;
    }
    send(&gateway, &device, 20, "°C").await;
    let shown = json!({"devices": {format!("id:{device}"): {"values": {"t": {"unit": "°F"}}}}});
    gateway.put(SITE, &shown).await.expect(200);

    let path = format!("/tidegate/v1/subscriptions/{}", created[0]["id"].as_str().unwrap());
    gateway.put(&path, &created[0]).await.expect(200);
    let edited = with_filter(created[0].clone(), "threshold", &json!({"value": "t", "above": 60}));
    gateway.put(&path, &edited).await.expect_error(422, CONVERTED);
    let canary = json!({"plugin": "threshold", "settings": {"value": "t", "above": 60}, "share": 1});
    gateway.put(&format!("{path}/canary"), &canary).await.expect_error(422, CONVERTED);

    gateway.restart().await;
    send(&gateway, &device, 68, "°F").await;
    send(&gateway, &device, 86, "°F").await;
    for (topic, _, _, expected) in cases {
        let mut consumer = gateway.consumer(topic, "reader").await;
        for value in expected {
            assert_eq!(consumer.receive().await.json()["t"]["t"]["value"], value, "{topic}");
        }
    }
}

#[tokio::test]
async fn an_export_keeps_the_reported_unit_on_a_new_gateway() {
    let (old, new) = tokio::join!(Gateway::start(), Gateway::start());
    let filters = json!([{"plugin": "threshold", "settings": {"value": "t", "above": 25}}]);
    let mut site = json!({"subscriptions": {"warm": {"filters": filters}}});
    old.put(SITE, &site).await.expect(200);
    site["devices"] = json!({"porch": {"values": {"t": {"unit": "°F"}}}});
    old.put(SITE, &site).await.expect(200);
    new.put(SITE, &site).await.expect(422);

    let (is_ok, export, errors) = old.run(&["export"], "");
    assert!(is_ok && export.contains(r#"unit = "reported""#), "{export}{errors}");
    for gateway in [&old, &new] {
        fs::write(gateway.path("site.toml"), &export).unwrap();
        let (is_ok, output, errors) = gateway.run(&["apply", "site.toml"], "");
        assert!(is_ok, "{output}{errors}");
    }
    for (gateway, unit) in [(&old, Value::Null), (&new, json!("reported"))] {
        let stored = gateway.get(SUBSCRIPTIONS).await.expect(200).json();
        let settings = &stored["subscriptions"][0]["tidegate"]["filters"][0]["settings"];
        assert_eq!((&settings["above"], &settings["unit"]), (&json!(25), &unit), "{stored}");
    }
}

#[tokio::test]
async fn a_new_filter_needs_a_unit_if_the_pages_leave_it_open() {
    let gateway = Gateway::with_config("[push]\nallowed_networks = '127.0.0.0/8'").await;
    let endpoint = MockEndpoint::start().await;
    let filters = |settings: Value| json!([{"plugin": "threshold", "settings": settings}]);
    let unclear = json!({"value": "/t/t/value", "above": 60});
    let clear = json!({"value": "t", "above": 60, "unit": "°F"});

    let devices = json!({"porch": {"values": {"t": {"unit": "°F"}}}});
    for (section, mut item) in
        [("subscriptions", json!({"device": "porch"})), ("outputs", json!({"uri": endpoint.url("/")}))]
    {
        item["filters"] = filters(unclear.clone());
        let refused = gateway.put(SITE, &json!({"devices": devices, section: {"warm": item}})).await.expect(422).text();
        assert!(refused.contains(CONVERTED) && refused.contains(section), "{refused}");
    }

    let [hall, cellar] = [gateway.device("hall").await, gateway.device("cellar").await];
    send(&gateway, &hall, 20, "°C").await;
    send(&gateway, &cellar, 50, "°F").await;
    let mixed = "filters[0].settings: t is in °C on some devices and in °F on others";
    let all = tenant_subscription("All", &["measurements"]);
    for (plugin, settings) in [("threshold", &unclear), ("deadband", &json!({"value": "t", "band": 1}))] {
        gateway.post(SUBSCRIPTIONS, &with_filter(all.clone(), plugin, settings)).await.expect_error(422, mixed);
    }
    let mut output =
        json!({"subscriber": "hook", "push": {"uri": endpoint.url("/")}, "filters": filters(unclear.clone())});
    gateway.post(OUTPUTS, &output).await.expect_error(422, mixed);

    let misspelt = with_filter(all.clone(), "threshold", &json!({"value": "t", "above": 60, "unit": "celsius"}));
    gateway.post(SUBSCRIPTIONS, &misspelt).await.expect_error(422, "t is in °C, which cannot be converted");

    output["device"] = json!(format!("id:{hall}"));
    gateway.post(OUTPUTS, &output).await.expect(201);
    gateway.subscribe(&with_filter(measurement_subscription("One", &hall), "threshold", &unclear)).await;
    gateway.subscribe(&with_filter(all, "threshold", &clear)).await;
    let site = json!({"devices": devices, "subscriptions": {"warm": {"filters": filters(clear)}}});
    gateway.put(SITE, &site).await.expect(200);
}
