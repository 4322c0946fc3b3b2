//! Instances follow their devices and alarms, within the limits of their tenant.

use jiff::Timestamp;
use serde_json::{Map, json};

use super::{post_number, put_rule, rule_status, wait_for_alarm, wait_for_json, wait_for_rule};
use crate::devices::inputs::{connect, create_input, json_input, publish, register_device};
use crate::harness::{Gateway, MqttClient, PASSWORD, USER, eventually};

#[tokio::test]
async fn instances_follow_devices_alarms_and_tenants() {
    let gateway = Gateway::with_config("[rules]\nmax_rules = 4\nmax_instances = 4").await;
    wildcards_cover_old_new_and_deleted_devices(&gateway).await;
    an_alarm_escalates_until_it_is_acknowledged(&gateway).await;
    smartrest_values_arrive_in_order(&gateway).await;
    a_tenant_has_a_share_until_it_is_removed(&gateway).await;
}

#[tokio::test]
async fn instances_with_many_rates_count_as_several() {
    let gateway = Gateway::with_config("[rules]\nmax_instances = 40").await;
    create_input(&gateway, "meters", &json_input("up/+")).await;
    let rate = |index| (format!("v{index}"), json!({"value": format!("*/v{index}"), "rate": "10m"}));
    let values: Map<_, _> = (0..16).map(rate).collect();
    put_rule(&gateway, "rates", &json!({"values": values, "when": "v0 > 1", "then": [{"alarm": "Fast"}]}))
        .await
        .expect(201);
    let last = json!({"values": {"v": "meter9/v0"}, "when": "v > 0", "then": [{"alarm": "Seen"}]});
    put_rule(&gateway, "last", &last).await.expect(201);
    let mut meters = connect(&gateway, "meters").await;
    for meter in 0..10 {
        publish(&mut meters, &format!("up/meter{meter}"), r#"{"v0":1}"#).await;
    }
    wait_for_alarm(&gateway, "rule:last", &json!({"status": "ACTIVE"})).await;

    // Each counts as ten, and the other rule has one.
    assert_eq!(rule_status(&gateway, "rates").await["instanceCount"], 3);
    let status = gateway.get("/tidegate/v1/status").await.text();
    assert!(status.contains("rates: ignores some devices, because there are too many instances"), "{status}");
}

async fn wildcards_cover_old_new_and_deleted_devices(gateway: &Gateway) {
    let add_sensor = async |name| {
        let device = register_device(gateway, name, name).await;
        post_number(gateway, &device, "battery", 10, Timestamp::now()).await.expect(201);
        device
    };
    let old = add_sensor("old").await;
    let rule = json!({"values": {"b": "*/battery"}, "when": "b < 20", "then": [{"alarm": "Low", "device": "absent"}]});
    put_rule(gateway, "low", &rule).await.expect(201);
    wait_for_rule(gateway, "low", "/instances/0", &json!({"device": "old", "values": {"b": 10}})).await;
    post_number(gateway, &old, "battery", 9, Timestamp::now()).await.expect(201);
    wait_for_alarm(gateway, "rule:low:old", &json!({"status": "ACTIVE", "source": {"name": "tidegate-rules"}})).await;
    for name in ["a", "b", "c", "one-too-many"] {
        add_sensor(name).await;
    }
    let status = rule_status(gateway, "low").await;
    assert_eq!(status["activeCount"], 4);
    assert!(status["problem"].as_str().unwrap().contains("max_instances"), "{status}");

    gateway.delete(&format!("/inventory/managedObjects/{old}")).await.expect(204);
    wait_for_rule(gateway, "low", "/instanceCount", &json!(3)).await;
    wait_for_alarm(gateway, "rule:low:old", &json!({"status": "CLEARED"})).await;
    let mut disabled = rule;
    disabled["enabled"] = json!(false);
    assert_eq!(put_rule(gateway, "low", &disabled).await.expect(200).json()["status"]["state"], "disabled");
    wait_for_alarm(gateway, "rule:low:a", &json!({"status": "CLEARED"})).await;
}

async fn an_alarm_escalates_until_it_is_acknowledged(gateway: &Gateway) {
    let device = register_device(gateway, "tank", "tank").await;
    let alarms = json!([{"alarm": "High"}, {"alarm": "Still high", "severity": "critical", "after": "500ms"}]);
    let rule = json!({"values": {"l": format!("id:{device}/level")}, "when": "l > 9", "repeat": "1h", "then": alarms});
    put_rule(gateway, "high", &rule).await.expect(201);
    post_number(gateway, &device, "level", 10, Timestamp::now()).await.expect(201);
    let escalated = json!({"text": "Still high", "severity": "CRITICAL", "count": 2});
    let alarm = wait_for_alarm(gateway, "rule:high", &escalated).await;
    assert_eq!(rule_status(gateway, "high").await["nextTimer"]["reason"], "repeat");
    let path = format!("/alarm/alarms/{}", alarm["id"].as_str().unwrap());
    gateway.put(&path, &json!({"status": "ACKNOWLEDGED"})).await.expect(200);
    wait_for_rule(gateway, "high", "", &json!({"state": "active", "nextTimer": null})).await;
}

async fn smartrest_values_arrive_in_order(gateway: &Gateway) {
    let rule = json!({
        "values": {"p": "meter/power.total"}, "when": "p > 5",
        "then": [{"alarm": "Peak"}], "else": [{"store": "meter/note", "compute": "'down to ' + p"}],
    });
    put_rule(gateway, "peak", &rule).await.expect(201);
    let mut meter = MqttClient::connect(gateway.listener_addr("mqtt"), "meter", USER, PASSWORD).await.unwrap();
    meter.publish("s/us", 1, [9, 1, 8, 2].map(|power| format!("200,power,total,{power}")).join("\n")).await;
    wait_for_json(gateway, "/tidegate/v1/devices/meter", "/values/note/value", &json!("down to 2")).await;
    let status = rule_status(gateway, "peak").await;
    let seen: Vec<_> = status["firings"].as_array().unwrap().iter().map(|firing| &firing["values"]["p"]).collect();
    assert_eq!(seen, [2, 8, 1, 9]);
}

async fn a_tenant_has_a_share_until_it_is_removed(gateway: &Gateway) {
    let keeper = gateway.tenant("other").await;
    let mut rule = json!({"every": "1h", "then": [{"publish": "tick", "payload": "x".repeat(1024)}]});
    put_rule(gateway, "first", &rule).user(&keeper, PASSWORD).await.expect_error(422, "1024 bytes of rules");
    rule["then"][0]["payload"] = json!("x");
    put_rule(gateway, "first", &rule).user(&keeper, PASSWORD).await.expect(201);
    put_rule(gateway, "second", &rule).user(&keeper, PASSWORD).await.expect_error(422, "rules.max_rules");
    put_rule(gateway, "fourth", &rule).await.expect_error(422, "rules.max_rules");

    gateway.delete("/tidegate/v1/tenants/other").await.expect(204);
    // The share is released when the tenant's task has ended.
    eventually("the share is free", async || (put_rule(gateway, "fourth", &rule).await.status == 201).then_some(()))
        .await;
    let sql = "SELECT (SELECT count(*) FROM rule), (SELECT count(*) FROM rule_site),
                      (SELECT count(DISTINCT owner) FROM plugin_state)";
    let counts: (i64, i64, i64) = sqlx::query_as(sql).fetch_one(&mut gateway.database().await).await.unwrap();
    assert_eq!(counts, (4, 1, 1));
}
