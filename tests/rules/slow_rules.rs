//! A rule whose plugin or expression is slow delays only itself. The tests stop its calls, so they need no timing.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{
    RULES, connect_devices, create_plug_input, expect_message, post_number, put_rule, wait_for_confirmation,
    wait_until_settable,
};
use crate::devices::inputs::{publish, upload_script};
use crate::harness::{Gateway, eventually};
use crate::storage::crash::switches::FaultSwitches;

const SLOW_CALL: &str = "slow-rule-call";
const READINGS: u64 = 40;

/// For each reading of `meter/n`, the rule must create an event whose text is `result_of` that reading.
async fn check_slow_rule(mut gateway: Gateway, switches: FaultSwitches, rule: Value, result_of: fn(u64) -> u64) {
    create_plug_input(&gateway).await;
    let mut devices = connect_devices(&gateway).await;
    publish(&mut devices, "up/heater", r#"{"power":true}"#).await;
    wait_until_settable(&gateway, "heater", "power").await;
    let overheat = json!({"values": {"t": "hall/t"}, "when": "t > 30", "then": [{"set": "heater/power", "to": false}]});
    put_rule(&gateway, "overheat", &overheat).await.expect(201);
    put_rule(&gateway, "slow", &rule).await.expect(201);

    switches.hold(SLOW_CALL);
    for number in 1..=READINGS {
        publish(&mut devices, "up/meter", json!({"n": number}).to_string()).await;
    }
    switches.reached(SLOW_CALL).await;
    publish(&mut devices, "up/hall", r#"{"t":35}"#).await;
    expect_message(&mut devices, "down/heater", "OFF").await;
    publish(&mut devices, "up/heater", r#"{"power":false}"#).await;
    wait_for_confirmation(&gateway, "overheat").await;
    assert!(results(&gateway).await.len() < READINGS as usize);

    gateway.kill9();
    switches.release(SLOW_CALL);
    gateway.start_process().await;
    let all = async || Some(results(&gateway).await).filter(|results| results.len() >= READINGS as usize);
    let results = eventually("the slow rule has caught up", all).await;
    assert_eq!(results, Vec::from_iter((1..=READINGS).map(result_of)));
}

/// The numbers in the texts of the slow rule's events, in the order of their creation.
async fn results(gateway: &Gateway) -> Vec<u64> {
    let page = gateway.get("/event/events?type=rule:slow&pageSize=100").await.expect(200).json();
    let number = |text: &Value| text.as_str().unwrap().parse::<u64>().unwrap();
    let events = page["events"].as_array().unwrap().iter();
    let by_id: BTreeMap<_, _> = events.map(|event| (number(&event["id"]), number(&event["text"]))).collect();
    by_id.into_values().collect()
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the fault switches of a debug build")]
async fn a_slow_plugin_delays_no_other_rule_and_gets_each_reading_despite_a_kill() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().long_plugin_calls().start().await;
    let script = "export function decide({ n }, { state }) {
        for (let i = 0; i < 400_000; i++);
        state.sum = (state.sum ?? 0) + n;
        return { show: `${state.sum}` };
    }";
    upload_script(&gateway, "sum", script).await.expect(201);
    let rule = json!({"values": {"n": "meter/n"}, "plugin": {"plugin": "sum"}, "actions": {"show": {"event": "sum"}}});
    check_slow_rule(gateway, switches, rule, |number| number * (number + 1) / 2).await;
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the fault switches of a debug build")]
async fn a_slow_expression_delays_no_other_rule_and_gets_each_reading_despite_a_kill() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().long_plugin_calls().start().await;
    // Makes 2^15 calls.
    let when = "(f => f(f, 14))((f, k) => k && f(f, k - 1) + f(f, k - 1)) < n";
    let rule = json!({"values": {"n": "meter/n"}, "on": "n", "when": when, "then": [{"event": "{n}"}]});
    check_slow_rule(gateway, switches, rule, |number| number).await;
}

#[tokio::test]
async fn an_expression_that_hangs_for_one_device_goes_on_for_the_others() {
    let gateway = Gateway::start().await;
    let when = "n > 0 || (f => f(f, 60))((f, k) => k && f(f, k - 1) + f(f, k - 1))";
    let rule = json!({"values": {"n": "*/n"}, "on": "n", "when": when, "then": [{"event": "{n}"}]});
    put_rule(&gateway, "slow", &rule).await.expect(201);
    let hanging = gateway.device("hanging").await;
    let good = gateway.device("good").await;
    for number in 1..=5 {
        post_number(&gateway, &hanging, "n", 0, Timestamp::now()).await.expect(201);
        post_number(&gateway, &good, "n", number, Timestamp::now()).await.expect(201);
    }
    let all = async || Some(results(&gateway).await).filter(|results| results.len() >= 5);
    assert_eq!(eventually("the good device is evaluated", all).await, [1, 2, 3, 4, 5]);
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the fault switches of a debug build")]
async fn running_a_slow_rule_by_hand_delays_no_other_rule() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().long_plugin_calls().start().await;
    let meter = gateway.device("meter").await;
    let values = json!({"n": format!("id:{meter}/n")});
    let when = "(f => f(f, 18))((f, k) => k && f(f, k - 1) + f(f, k - 1)) < n";
    let slow = json!({"values": values, "on": "n", "when": when, "then": [{"event": "{n}"}]});
    put_rule(&gateway, "slow", &slow).await.expect(201);
    let other = json!({"values": {"t": format!("id:{meter}/t")}, "on": "t", "then": [{"event": "{t}"}]});
    put_rule(&gateway, "other", &other).await.expect(201);
    post_number(&gateway, &meter, "n", 7, Timestamp::now()).await.expect(201);
    eventually("the rule has fired", async || (results(&gateway).await == [7]).then_some(())).await;

    switches.hold(SLOW_CALL);
    let run = gateway.post(&format!("{RULES}/slow/run"), &json!({}));
    let (run, ()) = tokio::join!(run.send(), async {
        switches.reached(SLOW_CALL).await;
        post_number(&gateway, &meter, "t", 1, Timestamp::now()).await.expect(201);
        assert_eq!(gateway.metric("tidegate_rule_firings_total").await, 2.0);
        switches.release(SLOW_CALL);
    });
    run.unwrap().expect(202);
    assert_eq!(results(&gateway).await, [7, 7]);
}
