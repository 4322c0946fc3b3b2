//! A rule does not act on a reading that a user has deleted.

use super::*;
use crate::devices::inputs::register_device;

#[tokio::test]
async fn rules_return_to_the_newest_remaining_reading() {
    let gateway = Gateway::shared().await;
    let mut devices = connect_devices(&gateway).await;
    let room = register_device(&gateway, "room", "room").await;
    let report = async |name, number| post_number(&gateway, &room, name, number, Timestamp::now()).await.expect(201);
    let delete = async |rest| gateway.delete(&format!("/tidegate/v1/devices/room/values/t{rest}")).await.expect(200);

    for device in ["room", "*"] {
        let values = json!({"t": format!("{device}/t"), "u": format!("{device}/u")});
        let rule = json!({"values": values, "on": "u", "when": "t > 0", "then": [{"publish": "down/echo", "payload": "{t} {u}"}]});
        put_rule(&gateway, "echo", &rule).await.expect(201);
        report("t", 20).await;
        report("t", 999).await;
        delete("/readings?above=100&dryRun=true").await;
        report("u", 1).await;
        expect_message(&mut devices, "down/echo", "999 1").await;

        delete("/readings?above=100").await;
        report("u", 2).await;
        expect_message(&mut devices, "down/echo", "20 2").await;

        delete("").await;
        report("u", 3).await;
        report("t", 21).await;
        report("u", 4).await;
        expect_message(&mut devices, "down/echo", "21 4").await;
        gateway.delete("/tidegate/v1/rules/echo").await.expect(204);
    }
}

#[tokio::test]
async fn rules_forget_measurements_that_are_deleted_through_the_cumulocity_api() {
    let gateway = Gateway::shared().await;
    let mut devices = connect_devices(&gateway).await;
    let room = register_device(&gateway, "room", "room").await;
    let report = async |name, number| post_number(&gateway, &room, name, number, Timestamp::now()).await.expect(201);
    let delete = async |rest: &str| gateway.delete(&format!("/measurement/measurements{rest}")).await.expect(204);
    let values = json!({"t": "room/t", "u": "room/u"});
    let rule =
        json!({"values": values, "on": "u", "when": "t > 0", "then": [{"publish": "down/echo", "payload": "{t} {u}"}]});
    put_rule(&gateway, "echo", &rule).await.expect(201);

    report("t", 20).await;
    let spike = report("t", 999).await.json();
    delete(&format!("/{}", spike["id"].as_str().unwrap())).await;
    report("u", 1).await;
    expect_message(&mut devices, "down/echo", "20 1").await;

    for filter in [format!("?source={room}"), "?dateFrom=2020-01-01T00:00:00Z".to_owned()] {
        delete(&filter).await;
        report("u", 2).await;
        report("t", 21).await;
        report("u", 3).await;
        expect_message(&mut devices, "down/echo", "21 3").await;
    }
}

#[tokio::test]
async fn active_rule_that_has_lost_a_value_shows_a_problem() {
    let gateway = Gateway::shared().await;
    let mut devices = connect_devices(&gateway).await;
    let room = register_device(&gateway, "room", "room").await;
    let report = async |name, number| post_number(&gateway, &room, name, number, Timestamp::now()).await.expect(201);
    let rule = json!({
        "values": {"t": "room/t", "target": "room/setpoint"},
        "when": "t < target",
        "then": [{"publish": "down/heater", "payload": "ON"}],
        "else": [{"publish": "down/heater", "payload": "OFF"}],
    });
    put_rule(&gateway, "heat", &rule).await.expect(201);
    report("t", 50).await;
    assert_eq!(rule_status(&gateway, "heat").await.get("problem"), None, "the rule has switched nothing yet");
    report("setpoint", 60).await;
    expect_message(&mut devices, "down/heater", "ON").await;

    gateway.delete("/tidegate/v1/devices/room/values/setpoint").await.expect(200);
    let problem = "room/setpoint has no reading, so the rule cannot change its state; have the device report it";
    wait_for_rule(&gateway, "heat", "", &json!({"problem": problem})).await;

    report("setpoint", 40).await;
    expect_message(&mut devices, "down/heater", "OFF").await;
    assert_eq!(rule_status(&gateway, "heat").await.get("problem"), None);
}
