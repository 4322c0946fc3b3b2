//! An alarm that a user clears or deletes returns while the condition of its rule holds.
#![cfg(debug_assertions)]

use serde_json::json;

use super::{MINUTE_MS, PlugSite, wait_for_alarm, wait_for_rule};
use crate::harness::eventually;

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

#[tokio::test]
async fn alarms_that_were_cleared_just_before_a_crash_return() {
    let mut site = PlugSite::start("2027-01-04T12:00:00Z", &["fan"]).await;
    site.disconnect_plug("fan").await;
    let then = json!([{"alarm": "Warm"}, {"set": "fan/POWER", "to": false, "timeout": "1s"}]);
    site.add_rule("warm", &json!({"values": {"t": "fridge/t"}, "when": "t > 8", "then": then})).await;
    site.add_rule("kept", &json!({"values": {"t": "fridge/t"}, "when": "t > 8", "then": [{"alarm": "Kept"}]})).await;
    site.report("fridge", json!({"t": 15})).await;
    let active = json!({"status": "ACTIVE", "count": 1});
    wait_for_alarm(&site.gateway, "rule:warm", &active).await;
    site.clock.advance(MINUTE_MS);
    wait_for_alarm(&site.gateway, "rule-command:warm", &active).await;

    // The user's commit is on disk, and that of the rules is not.
    site.gateway.kill9();
    let sql = "DELETE FROM alarm WHERE type GLOB 'rule*:warm'";
    sqlx::query(sql).execute(&mut site.gateway.database().await).await.unwrap();
    site.gateway.start_process().await;
    eventually("both alarms return", async || {
        site.clock.advance(5_000);
        let alarms = site.gateway.get("/alarm/alarms?type=rule:warm,rule-command:warm&status=ACTIVE").await.json();
        (alarms["alarms"].as_array()?.len() == 2).then_some(())
    })
    .await;
    wait_for_alarm(&site.gateway, "rule:kept", &active).await;
}
