//! The built-in plugins get the site's time zone and the conversion of units from the gateway.

use jiff::Timestamp;
use serde_json::json;

use crate::devices::inputs::{connect, create_input, publish, wait_for_measurements};
use crate::harness::Gateway;

const SETTINGS: &str = "/tidegate/v1/site/settings";

#[tokio::test]
async fn times_without_a_zone_are_local_unless_the_device_sends_utc() {
    let mut gateway = Gateway::start().await;
    gateway.put(SETTINGS, &json!({"timeZone": "Asia/Tokyo"})).await.expect(200);
    let input = json!({"topic": "sensors/+", "decoder": {"plugin": "json", "settings": {"time": "/ts"}}});
    create_input(&gateway, "sensors", &input).await;
    let now = Timestamp::now().as_second();
    // The buffered readings after the restart do not show their zone.
    for (index, second) in [now, now - 4000].into_iter().enumerate() {
        let time = Timestamp::from_second(second).unwrap();
        let mut client = connect(&gateway, "hub").await;
        for (device, zone) in [("local", "Asia/Tokyo"), ("utc", "UTC")] {
            let payload = json!({"ts": time.in_tz(zone).unwrap().datetime().to_string(), "t": 1});
            publish(&mut client, &format!("sensors/{device}"), payload.to_string()).await;
            let stored = wait_for_measurements(&gateway, device, index + 1).await;
            assert_eq!(stored[index]["time"].as_str().unwrap().parse::<Timestamp>().unwrap(), time, "{device}");
        }
        if index == 0 {
            gateway.restart().await;
        }
    }
}

#[tokio::test]
async fn daily_window_covers_the_sites_day_and_is_converted_as_a_whole() {
    let gateway = Gateway::shared().await;
    gateway.put(SETTINGS, &json!({"timeZone": "Europe/Berlin"})).await.expect(200);
    let transforms = json!([
        {"plugin": "window", "settings": {"seconds": 86_400}},
        {"plugin": "unit-conversion", "settings": {"value": "t", "unit": "°F"}},
    ]);
    let device = gateway.device("hall").await;
    let subscription = json!({
        "context": "mo", "subscription": "Daily", "source": {"id": device}, "tidegate": {"transforms": transforms},
        "subscriptionFilter": {"apis": ["measurements"]},
    });
    gateway.subscribe(&subscription).await;
    let mut consumer = gateway.consumer("Daily", "reader").await;
    for (time, value, unit) in
        [("2025-10-25T22:00:00Z", 10, "°C"), ("2025-10-26T22:59:00Z", 68, "°F"), ("2025-10-26T23:00:00Z", 0, "°C")]
    {
        let series = json!({"t": {"value": value, "unit": unit}});
        let measurement = json!({"source": {"id": device}, "type": "climate", "time": time, "t": series});
        gateway.post_measurement(&measurement).await.expect(201);
    }
    let day = consumer.receive().await.json();
    assert_eq!(day["time"], "2025-10-25T22:00:00.000Z");
    assert_eq!(day["tidegate_Window"]["seconds"], 25 * 3600);
    assert_eq!(day["t"]["t"], json!({"value": 59.0, "min": 50.0, "max": 68.0, "count": 2, "unit": "°F"}));
}
