//! `increase` and `integrate` start with what history has for the day.
#![cfg(debug_assertions)]

use jiff::Timestamp;
use serde_json::json;

use super::{StoppedClock, post_number, put_rule, wait_for_rule};
use crate::harness::Gateway;

async fn post(gateway: &Gateway, device: &str, name: &str, readings: &[(&str, u64)]) {
    for (time, number) in readings {
        let time: Timestamp = format!("2027-03-{time}:00Z").parse().unwrap();
        post_number(gateway, device, name, *number, time).await.expect(201);
    }
}

#[tokio::test]
async fn a_new_total_has_the_whole_day_and_continues() {
    let mut clock = StoppedClock::at("2027-03-02T12:00:00Z");
    let mut gateway = clock.gateway().start().await;
    let main = gateway.device("main").await;
    let flat = gateway.device("flat").await;
    post(&gateway, &main, "power", &[("01T22:00", 2), ("02T06:00", 4), ("02T11:00", 0)]).await;
    post(&gateway, &flat, "energy", &[("01T20:00", 90), ("01T23:59", 100), ("02T06:00", 103), ("02T11:00", 107)]).await;
    let values = json!({
        "used": {"value": "*/energy", "increase": "day"},
        "total": {"value": format!("id:{main}/power"), "integrate": "day"},
    });
    let rule = json!({"values": values, "when": "used > 8", "then": [{"event": "much", "device": "*"}]});
    put_rule(&gateway, "share", &rule).await.expect(201);
    // Six hours at 2, and five at 4.
    wait_for_rule(&gateway, "share", "/instances/0/values", &json!({"used": 7, "total": 32})).await;

    gateway.restart().await;
    clock.advance(60_000);
    post(&gateway, &flat, "energy", &[("02T12:01", 109)]).await;
    wait_for_rule(&gateway, "share", "/instances/0/values", &json!({"used": 9, "total": 32})).await;
}

#[tokio::test]
async fn a_total_is_counted_again_in_another_unit() {
    let clock = StoppedClock::at("2027-03-02T12:00:00Z");
    let gateway = clock.gateway().start().await;
    let meter = gateway.device("meter").await;
    let settings = json!({"values": {"energy": {"unit": "Wh"}}});
    gateway.put(&format!("/tidegate/v1/device-settings/id:{meter}"), &settings).await.expect(200);
    post(&gateway, &meter, "energy", &[("02T01:00", 90_000), ("02T06:00", 91_000), ("02T11:00", 92_500)]).await;
    let value = format!("id:{meter}/energy");
    for (unit, used) in [("Wh", json!(2500)), ("kWh", json!(2.5))] {
        let values = json!({"used": {"value": value, "increase": "day"}});
        let rule = json!({"values": values, "units": {&value: unit}, "when": "used < 0", "then": [{"event": "odd"}]});
        put_rule(&gateway, "today", &rule).await;
        wait_for_rule(&gateway, "today", "/instances/0/values", &json!({"used": used})).await;
    }
}

#[tokio::test]
async fn a_replaced_meter_adds_no_step_to_a_new_total_or_a_trial() {
    let clock = StoppedClock::at("2027-03-02T12:00:00Z");
    let gateway = clock.gateway().start().await;
    let meter = gateway.device("meter").await;
    let spare = gateway.device("spare").await;
    let identity = json!({"type": "c8y_Serial", "externalId": "spare"});
    gateway.post(&format!("/identity/globalIds/{spare}/externalIds"), &identity).await.expect(201);
    post(&gateway, &meter, "energy", &[("02T01:00", 500), ("02T02:00", 502), ("02T03:00", 504)]).await;
    let replacement = format!("/tidegate/v1/devices/id:{meter}/replacement");
    gateway.post(&replacement, &json!({"with": "spare"})).await.expect(200);
    let readings = [("02T04:00", 9000), ("02T05:00", 9002), ("02T06:00", 9004), ("02T07:00", 9005)];
    post(&gateway, &meter, "energy", &readings).await;

    let values = json!({"used": {"value": format!("id:{meter}/energy"), "increase": "day"}});
    let rule = json!({"values": values, "on": "used", "then": [{"event": "{used}"}]});
    put_rule(&gateway, "today", &rule).await.expect(201);
    wait_for_rule(&gateway, "today", "/instances/0/values", &json!({"used": 9})).await;
    let trial =
        gateway.post("/tidegate/v1/rule-trials", &json!({"rule": rule, "from": "2027-03-02"})).await.expect(200).json();
    let used: Vec<_> =
        trial["firings"].as_array().unwrap().iter().map(|firing| firing["values"]["used"].clone()).collect();
    assert_eq!(json!(used), json!([0, 2, 4, 4, 6, 8, 9]));
}
