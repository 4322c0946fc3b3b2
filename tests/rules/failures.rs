//! Rules with offline devices, faulty rules, and a failing or full store.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{
    MINUTE_MS, RULES, StoppedClock, connect_devices, create_plug_input, expect_message, obey, post_number, put_rule,
    rule_status, wait_for_alarm, wait_for_confirmation, wait_for_json, wait_for_rule, wait_until_settable,
};
use crate::devices::inputs::{publish, register_device};
use crate::harness::{Gateway, Mqtt5Client, eventually, measurement_subscription};
use crate::storage::crash::switches::FaultSwitches;
use crate::storage::database::fill_store;

/// Returns the id of the room, and the client of its heater, which a rule has switched on.
async fn start_heating(gateway: &Gateway, off: Value) -> (String, Mqtt5Client) {
    create_plug_input(gateway).await;
    let room = register_device(gateway, "room", "room").await;
    let mut heater = connect_devices(gateway).await;
    publish(&mut heater, "up/heater", r#"{"power":false}"#).await;
    wait_until_settable(gateway, "heater", "power").await;
    let on = json!([{"set": "heater/power", "to": true}]);
    let rule = json!({"values": {"t": "room/t"}, "when": "t < 18", "then": on, "else": off});
    put_rule(gateway, "heat", &rule).await.expect(201);
    post_number(gateway, &room, "t", 15, Timestamp::now()).await.expect(201);
    obey(&mut heater, "heater", true).await;
    wait_for_confirmation(gateway, "heat").await;
    (room, heater)
}

async fn problem_of(gateway: &Gateway, rule: &str) -> String {
    eventually("the rule shows a problem", async || Some(rule_status(gateway, rule).await["problem"].as_str()?.into()))
        .await
}

#[tokio::test]
async fn a_heater_that_was_offline_is_switched_off_when_it_returns() {
    let mut gateway = Gateway::start().await;
    let (room, heater) = start_heating(&gateway, json!([{"set": "heater/power", "to": false, "timeout": "2s"}])).await;
    heater.disconnect().await;
    post_number(&gateway, &room, "t", 22, Timestamp::now()).await.expect(201);
    wait_for_alarm(&gateway, "rule-command:heat", &json!({"status": "ACTIVE", "source": {"name": "heater"}})).await;
    wait_for_rule(&gateway, "heat", "/firings/1/actions/0", &json!({"value": false, "result": "failed"})).await;

    gateway.kill9();
    gateway.start_process().await;
    let mut heater = connect_devices(&gateway).await;
    // No rule reads this value.
    publish(&mut heater, "up/heater", r#"{"signal":-60}"#).await;
    obey(&mut heater, "heater", false).await;
    wait_for_alarm(&gateway, "rule-command:heat", &json!({"status": "CLEARED"})).await;
}

#[tokio::test]
async fn a_manual_command_overrides_a_rule_and_deleting_a_rule_cancels_its_command() {
    let gateway = Gateway::shared().await;
    create_plug_input(&gateway).await;
    let mut plugs = connect_devices(&gateway).await;
    for plug in ["lamp", "pump"] {
        publish(&mut plugs, &format!("up/{plug}"), r#"{"power":false}"#).await;
        wait_until_settable(&gateway, plug, "power").await;
        let on = json!([{"set": format!("{plug}/power"), "to": true, "timeout": "1h"}]);
        let rule = json!({"values": {"t": format!("{plug}/t")}, "when": "t > 0", "manualOverride": "1h", "then": on});
        put_rule(&gateway, plug, &rule).await.expect(201);
    }
    publish(&mut plugs, "up/lamp", r#"{"t":1}"#).await;
    obey(&mut plugs, "lamp", true).await;
    wait_for_confirmation(&gateway, "lamp").await;
    publish(&mut plugs, "up/pump", r#"{"t":1}"#).await;
    expect_message(&mut plugs, "down/pump", "ON").await;

    // The lamp does not answer, so only the command can cause the override.
    gateway.put("/tidegate/v1/devices/lamp/values/power", &json!({"value": false})).await.expect(202);
    wait_for_rule(&gateway, "lamp", "", &json!({"state": "overridden"})).await;

    gateway.delete(&format!("{RULES}/pump")).await.expect(204);
    let cancelled = json!({"state": "cancelled", "reason": "its rule was changed or deleted"});
    wait_for_json(&gateway, "/tidegate/v1/devices/pump/commands", "/commands/0", &cancelled).await;
}

#[tokio::test]
async fn a_full_store_does_not_keep_a_heater_on() {
    let gateway = Gateway::with_config("[store]\nmax_bytes = 1048576").await;
    let off = json!([
        {"set": "heater/power", "to": false}, {"event": "Warm"},
        {"publish": "down/pump", "payload": "OFF", "after": "1s"},
    ]);
    let (room, mut heater) = start_heating(&gateway, off).await;
    fill_store(&gateway, &room, 0).await;
    gateway.post_measurement(&large_reading(&room, 22)).await.expect_error(507, "the store is full");
    expect_message(&mut heater, "down/heater", "OFF").await;
    // The unconfirmed command may be repeated meanwhile.
    while heater.receive().await.topic_name != "down/pump" {}
    let event = wait_for_rule(&gateway, "heat", "/firings/1/actions/1", &json!({"result": "failed"})).await;
    assert!(event["reason"].as_str().unwrap().contains("the store is full"), "{event}");
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the fault switches of a debug build")]
async fn a_rule_without_readings_switches_off_in_a_full_store() {
    let mut clock = StoppedClock::at(&Timestamp::now().to_string());
    let gateway = clock.gateway().config("[store]\nmax_bytes = 1048576").start().await;
    let (room, mut heater) =
        start_heating(&gateway, json!([{"set": "heater/power", "to": false, "timeout": "1d"}])).await;
    let switch = |payload| json!([{"publish": "down/valve", "payload": payload}]);
    let rule = json!({"values": {"t": "room/t"}, "when": "t < 18", "then": switch("ON"), "else": switch("OFF")});
    put_rule(&gateway, "valve", &rule).await.expect(201);
    post_number(&gateway, &room, "t", 15, Timestamp::now()).await.expect(201);
    expect_message(&mut heater, "down/valve", "ON").await;

    fill_store(&gateway, &room, 0).await;
    for rule in ["heat", "valve"] {
        eventually(&format!("the rule {rule} shows the full store"), async || {
            if rule_status(&gateway, rule).await["problem"].as_str().is_some_and(|it| it.contains("the store is full"))
            {
                return Some(());
            }
            clock.advance(MINUTE_MS / 10);
            fill_store(&gateway, &room, 0).await;
            None
        })
        .await;
    }
    // The unconfirmed command may be repeated.
    let mut running = BTreeSet::from(["down/heater", "down/valve"]);
    while !running.is_empty() {
        let message = heater.receive().await;
        assert_eq!(message.payload, b"OFF");
        running.remove(message.topic_name.as_str());
    }
}

#[tokio::test]
async fn loops_and_faulty_expressions_affect_only_their_rules() {
    let gateway = Gateway::with_config("[rules]\nfirings_per_minute = 10").await;
    let (room, mut devices) = start_heating(&gateway, json!([{"set": "heater/power", "to": false}])).await;
    let copy = |from, to| json!({"values": {"v": from}, "then": [{"store": to, "compute": "v + 1"}]});
    put_rule(&gateway, "forth", &copy("x/a", "x/b")).await.expect(201);
    put_rule(&gateway, "back", &copy("x/b", "x/a")).await.expect_error(422, "forth");

    // This loop passes through a device, so the gateway cannot see it in advance.
    let echo = json!({"values": {"n": "echo/n"}, "on": "n", "then": [{"publish": "down/echo", "payload": "{n}"}]});
    put_rule(&gateway, "echo", &echo).await.expect(201);
    for n in 0..10 {
        publish(&mut devices, "up/echo", json!({"n": n}).to_string()).await;
        expect_message(&mut devices, "down/echo", &n.to_string()).await;
    }
    publish(&mut devices, "up/echo", r#"{"n":10}"#).await;
    assert!(problem_of(&gateway, "echo").await.contains("firings_per_minute"));

    let endless = "t > 20 && (f => f(f, 60))((f, n) => n && f(f, n - 1) + f(f, n - 1))";
    for (name, when) in [("throws", "t > 20 && t.a.b"), ("endless", endless)] {
        let rule = json!({"values": {"t": "room/t"}, "when": when, "then": [{"alarm": "Never"}]});
        put_rule(&gateway, name, &rule).await.expect(201);
    }
    put_rule(&gateway, "nowhere", &copy("room/t", "id:999999/t")).await.expect(201);
    post_number(&gateway, &room, "t", 22, Timestamp::now()).await.expect(201);
    obey(&mut devices, "heater", false).await;
    for (rule, part) in [("throws", "undefined"), ("endless", "time"), ("nowhere", "no device 'id:999999'")] {
        let problem = problem_of(&gateway, rule).await;
        assert!(problem.contains(part), "{problem}");
    }
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the fault switches of a debug build")]
async fn decisions_share_commits_and_only_states_outlast_a_failed_one() {
    const SENSORS: usize = 12;
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().config("[limits]\nframe_bytes = 65536").start().await;
    let mut receiver = connect_devices(&gateway).await;
    let rule = json!({
        "values": {"t": "*/t"}, "when": "t > 30",
        "then": [{"publish": "down/hot", "payload": "{t}"}, {"alarm": "Hot"}],
        "else": [{"publish": "down/cool", "payload": "{t}"}],
    });
    put_rule(&gateway, "hot", &rule).await.expect(201);
    let stateless = json!({"values": {"t": "*/t"}, "on": "t", "when": "t > 30", "then": [{"publish": "down/each", "payload": "{t}"}]});
    put_rule(&gateway, "each", &stateless).await.expect(201);
    let mut sensors = Vec::new();
    for _ in 0..SENSORS {
        sensors.push(gateway.device("sensor").await);
    }
    let post = async |sensor: &str, t| post_number(&gateway, sensor, "t", t, Timestamp::now()).await.status;

    // All readings are decided while the first commit is still running, and all fail with it.
    switches.hold("before-commit");
    let (statuses, ()) = tokio::join!(join_all(sensors.iter().map(|sensor| post(sensor, 31))), async {
        let all_decided = async || gateway.metric("tidegate_rule_firings_total").await == (2 * SENSORS) as f64;
        eventually("all readings are decided", async || all_decided().await.then_some(())).await;
        switches.fail_commits();
        switches.release("before-commit");
    });
    assert!(statuses.iter().all(|status| *status >= 500), "{statuses:?}");

    // The rule with a state decides again from memory, once. The other rule's decisions are gone with their readings.
    for _ in 0..SENSORS {
        expect_message(&mut receiver, "down/hot", "31").await;
    }
    switches.allow_commits();
    wait_for_alarm(&gateway, &format!("rule:hot:id:{}", sensors[0]), &json!({"status": "ACTIVE"})).await;
    assert_eq!(gateway.get("/measurement/measurements").await.json()["measurements"], json!([]));
    assert_eq!(post(&sensors[0], 32).await, 201);
    expect_message(&mut receiver, "down/each", "32").await;

    // This reading fails before it reaches the writer.
    gateway.subscribe(&measurement_subscription("readings", &sensors[0])).await;
    let _consumer = gateway.consumer("readings", "reader").await;
    assert_eq!(gateway.post_measurement(&large_reading(&sensors[0], 20)).await.status, 413);
    assert_eq!(post(&sensors[0], 21).await, 201);
    expect_message(&mut receiver, "down/cool", "21").await;
    assert_eq!(rule_status(&gateway, "hot").await["firings"].as_array().unwrap().len(), SENSORS + 1);
    let alarms = gateway.get("/alarm/alarms?pageSize=100").await.json();
    let counts: Vec<_> = alarms["alarms"].as_array().unwrap().iter().map(|alarm| &alarm["count"]).collect();
    assert_eq!(counts, [1; SENSORS], "{alarms}");
}

pub(super) fn large_reading(device: &str, t: u64) -> Value {
    let time = Timestamp::now().to_string();
    let note = "x".repeat(100_000);
    json!({"source": {"id": device}, "type": "test", "time": time, "t": {"t": {"value": t}}, "note": note})
}
