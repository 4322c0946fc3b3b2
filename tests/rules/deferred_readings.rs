//! Rules see a QoS 0 reading at once, but it is committed at once only if a receiver needs it promptly.

use super::failures::large_reading;
use super::*;
use crate::delivery::live_stream::LiveStream;
use crate::devices::inputs::{input, measurements_of, register_device, upload_script, wait_for_measurements};
use crate::harness::{MockEndpoint, USER, measurement_subscription};
use crate::operation::small_machines::{DELAY_POINT, commit_count, expect_no_wait};
use crate::storage::crash::switches::FaultSwitches;

struct Site {
    gateway: Gateway,
    devices: Mqtt5Client,
    endpoint: MockEndpoint,
}

impl Site {
    /// Has a fan that is off, a room with one reading, and a rule that switches the fan on above 30 degrees.
    async fn start(switches: &FaultSwitches) -> Self {
        Self::set_up(switches.gateway().config("[push]\nallowed_networks = '127.0.0.1'").start().await).await
    }

    async fn set_up(gateway: Gateway) -> Self {
        create_plug_input(&gateway).await;
        let mut devices = connect_devices(&gateway).await;
        publish(&mut devices, "up/room", r#"{"t":0}"#).await;
        publish(&mut devices, "up/fan", r#"{"power":false}"#).await;
        wait_until_settable(&gateway, "fan", "power").await;
        let rule = json!({"values": {"t": "room/t"}, "when": "t > 30", "then": [{"set": "fan/power", "to": true}]});
        put_rule(&gateway, "cool", &rule).await.expect(201);
        Self { gateway, devices, endpoint: MockEndpoint::start().await }
    }

    async fn set_output(&self, mut output: Value) {
        output["uri"] = self.endpoint.url("/write?db=home").into();
        self.gateway.put("/tidegate/v1/site", &json!({"outputs": {"out": output}})).await.expect(200);
    }

    async fn report(&mut self, device: &str, values: Value) {
        self.devices.publish(&format!("up/{device}"), 0, values.to_string()).await;
    }

    /// Also waits until the rule has seen the reading.
    async fn report_temperature(&mut self, degrees: u64) {
        self.report("room", json!({"t": degrees})).await;
        wait_for_rule(&self.gateway, "cool", "/instances/0/values", &json!({"t": degrees})).await;
    }
}

#[tokio::test]
async fn an_idle_rule_a_batching_output_and_a_live_view_force_no_commit() {
    let switches = FaultSwitches::new();
    let mut site = Site::start(&switches).await;
    site.set_output(json!({"format": "influx", "includeStates": true})).await;
    let mut view = LiveStream::open(&site.gateway, USER, "values=true").await;
    let started = Instant::now();
    let before = commit_count(&site.gateway).await;
    // The rule must see each reading without its commit.
    switches.hold(DELAY_POINT);
    for degrees in 1..=30 {
        site.report("fan", json!({"power": false})).await;
        site.report("room", json!({"motion": degrees % 2 == 0})).await;
        site.report_temperature(degrees).await;
    }
    switches.release(DELAY_POINT);
    wait_for_measurements(&site.gateway, "room", 31).await;
    let commits = commit_count(&site.gateway).await - before;
    assert!(commits <= started.elapsed().as_secs() + 6, "{commits} commits in {:?}", started.elapsed());
    while !site.endpoint.next().await.text().contains("t=30") {}
    view.next().await;
}

#[tokio::test]
async fn a_command_is_prompt_and_committed_with_the_readings_before_it() {
    let switches = FaultSwitches::new();
    let mut site = Site::start(&switches).await;
    let mut readings = 1;
    expect_no_wait(&switches, "a prompt command and confirmation", async || {
        site.report("fan", json!({"power": false})).await;
        site.report_temperature(20).await;
        site.report("room", json!({"t": 31})).await;
        readings += 2;
        expect_message(&mut site.devices, "down/fan", "ON").await;
        assert_eq!(measurements_of(&site.gateway, "room").await.len(), readings);
        site.report("fan", json!({"power": true})).await;
        wait_for_json(&site.gateway, "/tidegate/v1/devices/fan", "/values/power", &json!({"value": true})).await;
    })
    .await;

    // The next command must not find an outdated value in the store.
    let mut is_on = true;
    expect_no_wait(&switches, "a prompt manual change", async || {
        is_on = !is_on;
        site.report("fan", json!({"power": is_on})).await;
        wait_for_json(&site.gateway, "/tidegate/v1/devices/fan", "/values/power", &json!({"value": is_on})).await;
    })
    .await;
}

#[tokio::test]
async fn a_new_rule_knows_a_deferred_reading_and_sees_each_one_once() {
    let switches = FaultSwitches::new();
    let mut site = Site::start(&switches).await;
    site.report_temperature(7).await;
    let values = json!({"t": "room/t", "armed": "room/armed"});
    let echo = json!([{"publish": "down/echo", "payload": "{t}"}]);
    let rule = json!({"values": values, "on": "t", "when": "armed > 0", "then": echo});
    put_rule(&site.gateway, "echo", &rule).await.expect(201);
    wait_for_rule(&site.gateway, "echo", "/instances/0/values", &json!({"t": 7})).await;

    // If the commit showed the 8 again, the rule would now fire.
    site.report_temperature(8).await;
    site.report("room", json!({"armed": 1})).await;
    wait_for_measurements(&site.gateway, "room", 4).await;
    site.report("room", json!({"t": 9})).await;
    expect_message(&mut site.devices, "down/echo", "9").await;
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the fault switches of a debug build")]
async fn rules_that_are_loaded_again_keep_a_deferred_reading() {
    let switches = FaultSwitches::new();
    let mut site = Site::set_up(switches.gateway().config("[limits]\nframe_bytes = 65536").start().await).await;
    let pipe = register_device(&site.gateway, "pipe", "pipe").await;
    site.gateway.subscribe(&measurement_subscription("readings", &pipe)).await;
    let _consumer = site.gateway.consumer("readings", "reader").await;
    let echo = json!([{"publish": "down/echo", "payload": "{room} {pipe}"}]);
    let rule = json!({"values": {"room": "room/t", "pipe": "pipe/t"}, "on": "pipe", "then": echo});
    put_rule(&site.gateway, "echo", &rule).await.expect(201);

    switches.hold("input-decoded");
    site.report_temperature(7).await;
    // This step fails, so the next one loads the rules from the store, where the room still has 0 degrees.
    assert_eq!(site.gateway.post_measurement(&large_reading(&pipe, 1)).await.status, 413);
    post_number(&site.gateway, &pipe, "t", 2, Timestamp::now()).await.expect(201);
    expect_message(&mut site.devices, "down/echo", "7 2").await;

    switches.release("input-decoded");
    wait_for_measurements(&site.gateway, "room", 2).await;
    post_number(&site.gateway, &pipe, "t", 3, Timestamp::now()).await.expect(201);
    expect_message(&mut site.devices, "down/echo", "7 3").await;
}

#[tokio::test]
async fn alarms_and_outputs_without_a_delay_do_not_wait() {
    const RAISE: &str = "export function onMessage(msg) {
        const payload = { type: 'smoke', severity: 'MAJOR', text: 'Smoke', time: msg.time };
        return [{ cumulocityType: 'alarm', payload, externalSource: [{ externalId: 'room', type: 'c8y_Serial' }] }];
    }";
    let switches = FaultSwitches::new();
    let mut site = Site::start(&switches).await;
    let mut count = 0;
    for (output, is_text) in [(json!({"includeStates": true}), true), (json!({"batch": {"maxDelayMs": 0}}), false)] {
        site.set_output(output).await;
        expect_no_wait(&switches, "a prompt request", async || {
            count += 1;
            let value = if is_text { json!("eco") } else { json!(1) };
            let name = format!("value{count}");
            site.report("room", json!({&name: value})).await;
            while !site.endpoint.next().await.text().contains(&name) {}
        })
        .await;
    }

    site.set_output(json!({"batch": {}, "apis": ["alarms"]})).await;
    upload_script(&site.gateway, "raise", RAISE).await.expect(201);
    create_input(&site.gateway, "smoke", &input("smoke", "raise")).await;
    count = 0;
    expect_no_wait(&switches, "a prompt alarm", async || {
        count += 1;
        site.devices.publish("smoke", 0, "1").await;
        wait_for_alarm(&site.gateway, "smoke", &json!({"count": count})).await;
    })
    .await;
}
