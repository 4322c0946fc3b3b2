//! Timers and states outlast edits, crashes and jumps of the clock.

use serde_json::json;

use super::{
    MINUTE_MS, RULES, StoppedClock, connect_devices, create_plug_input, obey, parse_ms, put_rule, rule_status,
    wait_for_alarm, wait_for_confirmation, wait_for_rule, wait_until_settable,
};
use crate::devices::inputs::publish;

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the stopped clock of a debug build")]
async fn no_timer_is_lost_and_no_transition_repeated() {
    let mut clock = StoppedClock::at("2027-07-01T12:00:00Z");
    let jump = tempfile::NamedTempFile::new().unwrap();
    let mut gateway = clock.gateway().env("TIDEGATE_FAULT_CLOCK", jump.path().to_str().unwrap()).start().await;
    create_plug_input(&gateway).await;
    let mut devices = connect_devices(&gateway).await;
    publish(&mut devices, "up/lamp", r#"{"power":false}"#).await;
    wait_until_settable(&gateway, "lamp", "power").await;
    let mut light = json!({
        "values": {"motion": "hall/motion"}, "on": "motion",
        "then": [{"set": "lamp/power", "to": true}, {"set": "lamp/power", "to": false, "after": "10m"}],
    });
    let cold = json!({"values": {"t": "hall/t"}, "when": "t < 5", "then": [{"alarm": "Cold"}]});
    put_rule(&gateway, "light", &light).await.expect(201);
    put_rule(&gateway, "cold", &cold).await.expect(201);
    publish(&mut devices, "up/hall", r#"{"motion":true,"t":3}"#).await;
    obey(&mut devices, "lamp", true).await;
    wait_for_confirmation(&gateway, "light").await;
    let timer = rule_status(&gateway, "light").await["nextTimer"].take();
    assert_eq!(parse_ms(&timer["time"]), clock.now_ms + 10 * MINUTE_MS);

    // Another rule comes and goes, and its alarm ends with it.
    clock.advance(MINUTE_MS);
    put_rule(&gateway, "other", &cold).await.expect(201);
    publish(&mut devices, "up/hall", r#"{"t":3}"#).await;
    wait_for_alarm(&gateway, "rule:other", &json!({"status": "ACTIVE"})).await;
    gateway.delete(&format!("{RULES}/other")).await.expect(204);
    wait_for_alarm(&gateway, "rule:other", &json!({"status": "CLEARED"})).await;
    light["description"] = json!("edited");
    put_rule(&gateway, "light", &light).await.expect(200);
    gateway.put("/tidegate/v1/site/settings", &json!({"timeZone": "Asia/Tokyo"})).await.expect(200);
    assert_eq!(rule_status(&gateway, "light").await["nextTimer"], timer);

    gateway.kill9();
    clock.advance(MINUTE_MS);
    gateway.start_process().await;
    wait_for_rule(&gateway, "light", "/nextTimer", &timer).await;
    wait_for_confirmation(&gateway, "light").await;
    wait_for_rule(&gateway, "cold", "/instances/0", &json!({"state": "active", "values": {"t": 3}})).await;
    gateway.get(&format!("{RULES}/other")).await.expect(404);
    assert_eq!(gateway.get("/tidegate/v1/site/settings").await.json()["timeZone"], "Asia/Tokyo");

    // When the clock is set forward by an hour, eight minutes are still left.
    std::fs::write(jump.path(), (60 * MINUTE_MS).to_string()).unwrap();
    wait_for_rule(&gateway, "light", "/nextTimer/time", &json!("2027-07-01T13:10:00.000Z")).await;

    // The "off" becomes overdue while the gateway is down.
    gateway.stop().await;
    clock.advance(50 * MINUTE_MS);
    gateway.start_process().await;
    let mut devices = connect_devices(&gateway).await;
    obey(&mut devices, "lamp", false).await;
    publish(&mut devices, "up/hall", r#"{"t":2}"#).await;
    wait_for_rule(&gateway, "cold", "/instances/0/values/t", &json!(2)).await;
    for (rule, firings) in [("light", 2), ("cold", 1)] {
        assert_eq!(rule_status(&gateway, rule).await["firings"].as_array().unwrap().len(), firings, "{rule}");
    }
    wait_for_alarm(&gateway, "rule:cold", &json!({"status": "ACTIVE", "count": 1})).await;
}
