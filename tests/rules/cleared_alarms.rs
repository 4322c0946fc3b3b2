//! An alarm that a user clears or deletes returns while the condition of its rule holds.
#![cfg(debug_assertions)]

use serde_json::json;

use super::{MINUTE_MS, PlugSite, wait_for_alarm, wait_for_rule};

#[tokio::test]
async fn alarm_returns_without_another_reading() {
    let mut site = PlugSite::start("2027-01-04T12:00:00Z", &[]).await;
    site.add_rule("warm", &json!({"values": {"t": "fridge/t"}, "when": "t > 8", "then": [{"alarm": "Warm"}]})).await;
    site.report("fridge", json!({"t": 15})).await;
    let active = json!({"status": "ACTIVE"});
    for deletes in [false, true] {
        let alarm = wait_for_alarm(&site.gateway, "rule:warm", &active).await;
        if deletes {
            site.gateway.delete("/alarm/alarms?type=rule:warm&dateFrom=1970-01-01").await.expect(204);
        } else {
            let path = format!("/alarm/alarms/{}", alarm["id"].as_str().unwrap());
            site.gateway.put(&path, &json!({"status": "CLEARED"})).await.expect(200);
        }
        wait_for_rule(&site.gateway, "warm", "/nextTimer/reason", &json!("delay")).await;
        site.clock.advance(MINUTE_MS);
        assert_ne!(wait_for_alarm(&site.gateway, "rule:warm", &active).await["id"], alarm["id"]);
    }
}
