//! When a rule's value is sent again: with `enforce` and `refresh`, but not to a device that has had it.
#![cfg(debug_assertions)]

use serde_json::json;

use super::plug_site::{PlugSite, set_plug, thermostat};
use super::{MINUTE_MS, expect_message, wait_for_alarm, wait_for_confirmation, wait_for_json, wait_for_rule};
use crate::devices::drivers::wait_for_device;
use crate::devices::inputs::{connect, create_input, with_fields};
use crate::harness::{Mqtt5Client, eventually};

const NOON: &str = "2027-07-01T12:00:00Z";

#[tokio::test]
async fn enforce_puts_its_value_back_with_a_backoff_and_an_alarm() {
    let mut site = PlugSite::start(NOON, &["cable", "lamp"]).await;
    let actions = [with_fields(set_plug("cable", true), &json!({"enforce": true})), set_plug("lamp", true)];
    site.add_rule("frost", &with_fields(thermostat(set_plug, "cable"), &json!({"then": actions}))).await;
    site.expect_at_temperature(2, &["cable ON", "lamp ON"]).await;
    site.switch_by_hand("cable", false).await;
    site.switch_by_hand("lamp", false).await;
    site.expect(&["cable ON"]).await;

    for backoff_ms in [5_000, 10_000, 20_000] {
        site.switch_by_hand("cable", false).await;
        site.expect(&[]).await;
        site.expect_after(backoff_ms - 1_000, &[]).await;
        site.expect_after(1_000, &["cable ON"]).await;
    }
    let text = "The rule frost could not set cable/POWER to on: the device keeps returning to another value";
    wait_for_alarm(&site.gateway, "rule-command:frost", &json!({"status": "ACTIVE", "text": text, "count": 1})).await;
    site.expect_after(MINUTE_MS, &[]).await;
    wait_for_alarm(&site.gateway, "rule-command:frost", &json!({"status": "CLEARED"})).await;

    site.gateway.put("/tidegate/v1/devices/cable/values/POWER", &json!({"value": false})).await.expect(202);
    site.expect(&["cable OFF"]).await;
    wait_for_rule(&site.gateway, "frost", "/nextTimer/reason", &json!("retry")).await;
    site.expect_after(5_000, &["cable ON"]).await;

    // The other branch enforces nothing.
    site.expect_at_temperature(20, &["cable OFF"]).await;
    site.switch_by_hand("cable", true).await;
    site.expect(&[]).await;
    site.expect_after(MINUTE_MS, &[]).await;
}

#[tokio::test]
async fn refresh_writes_nothing_and_ends_with_a_request_for_another_value() {
    let mut site = PlugSite::start(NOON, &["pump"]).await;
    let mut rule = thermostat(set_plug, "pump");
    rule["then"][0]["refresh"] = json!("5s");
    site.add_rule("heat", &rule).await;
    site.expect_at_temperature(15, &["pump ON"]).await;

    // The gateway's own housekeeping can fall into a round. Each round is longer than a commit is deferred.
    eventually("three refreshes in a row cause no commit", async || {
        let commits = site.gateway.metric("tidegate_commit_seconds_count").await;
        assert!(commits > 0.0);
        for _ in 0..3 {
            site.clock.advance(5_000);
            // The pump reports only changes.
            expect_message(&mut site.client, "down/pump", "ON").await;
            wait_for_rule(&site.gateway, "heat", "/nextTimer/reason", &json!("refresh")).await;
        }
        (site.gateway.metric("tidegate_commit_seconds_count").await == commits).then_some(())
    })
    .await;
    let commands = site.gateway.get("/tidegate/v1/devices/pump/commands").await.json();
    assert_eq!(commands["commands"].as_array().unwrap().len(), 1, "{commands}");

    // Equipment that reverts by itself is what `refresh` is for.
    site.switch_by_hand("pump", false).await;
    site.expect(&[]).await;
    site.expect_after(5_000, &["pump ON"]).await;
    site.gateway.put("/tidegate/v1/devices/pump/values/POWER", &json!({"value": false})).await.expect(202);
    site.expect(&["pump OFF"]).await;
    wait_for_rule(&site.gateway, "heat", "", &json!({"nextTimer": null})).await;
    site.expect_after(MINUTE_MS, &[]).await;
}

/// An ESPHome node. It reports only changes, and its switch `restart` never reports "on".
struct EspHomeNode(Mqtt5Client);

impl EspHomeNode {
    async fn install(site: &mut PlugSite) -> Self {
        create_input(&site.gateway, "home", &json!({"discovery": "homeassistant"})).await;
        let mut node = Self(connect(&site.gateway, "node").await);
        node.0.subscribe("node/+/set", 0).await;
        for (kind, name) in [("switch", "restart"), ("switch", "relay"), ("number", "level"), ("button", "marker")] {
            let entity = json!({
                "name": name, "stat_t": format!("node/{name}"), "cmd_t": format!("node/{name}/set"),
                "avty_t": "node/status", "dev": {"ids": ["node-01"], "name": "node"},
            });
            node.0.retain(&format!("homeassistant/{kind}/node/{name}/config"), entity.to_string()).await;
        }
        wait_for_json(&site.gateway, "/tidegate/v1/devices/node", "/settable/marker", &json!({})).await;
        node.boot(site).await;
        node
    }

    async fn report(&mut self, site: &mut PlugSite, name: &str, payload: &str) {
        site.clock.advance(1);
        self.0.publish(&format!("node/{name}"), 1, payload).await;
    }

    async fn boot(&mut self, site: &mut PlugSite) {
        for (name, payload) in [("status", "online"), ("restart", "OFF"), ("relay", "ON")] {
            self.report(site, name, payload).await;
        }
        let values = json!({"online": {"value": true}, "relay": {"value": true}});
        wait_for_device(&site.gateway, "node", &json!({"values": values})).await;
    }

    async fn expect_no_command_within(&mut self, site: &mut PlugSite, ms: i64) {
        site.expect(&[]).await;
        site.expect_after(ms, &[]).await;
        site.gateway.put("/tidegate/v1/devices/node/values/marker", &json!({"value": true})).await.expect(202);
        expect_message(&mut self.0, "node/marker/set", "PRESS").await;
    }
}

/// Adds a rule that switches a value of the node on, and lets it fire.
async fn switch_on(site: &mut PlugSite, name: &str) {
    let action = json!({"set": format!("node/{name}"), "to": true, "timeout": "4s"});
    site.add_rule(name, &json!({"values": {"t": "room/t"}, "when": "t > 30", "then": [action]})).await;
    site.report("room", json!({"t": 35})).await;
}

#[tokio::test]
async fn rule_restarts_a_node_only_once() {
    let mut site = PlugSite::start(NOON, &[]).await;
    let mut node = EspHomeNode::install(&mut site).await;
    switch_on(&mut site, "restart").await;
    expect_message(&mut node.0, "node/restart/set", "ON").await;
    node.report(&mut site, "status", "offline").await;
    node.boot(&mut site).await;
    wait_for_alarm(&site.gateway, "rule-command:restart", &json!({"status": "ACTIVE"})).await;
    node.expect_no_command_within(&mut site, 60 * MINUTE_MS).await;

    node.report(&mut site, "status", "offline").await;
    node.boot(&mut site).await;
    node.expect_no_command_within(&mut site, 60 * MINUTE_MS).await;
}

#[tokio::test]
async fn command_for_a_relay_that_is_already_on_succeeds_and_undoes_no_later_change() {
    let mut site = PlugSite::start(NOON, &[]).await;
    let mut node = EspHomeNode::install(&mut site).await;
    switch_on(&mut site, "relay").await;
    expect_message(&mut node.0, "node/relay/set", "ON").await;
    wait_for_confirmation(&site.gateway, "relay").await;

    // The gateway reads a number from other tables than an on/off value.
    node.report(&mut site, "level", "40").await;
    wait_for_device(&site.gateway, "node", &json!({"values": {"level": {"value": 40}}})).await;
    let rule = json!({"values": {"t": "hall/t"}, "when": "t > 30", "then": [{"set": "node/level", "to": 40}]});
    site.add_rule("level", &rule).await;
    site.report("hall", json!({"t": 35})).await;
    expect_message(&mut node.0, "node/level/set", "40").await;
    wait_for_confirmation(&site.gateway, "level").await;

    node.report(&mut site, "relay", "OFF").await;
    wait_for_device(&site.gateway, "node", &json!({"values": {"relay": {"value": false}}})).await;
    node.expect_no_command_within(&mut site, 60 * MINUTE_MS).await;
    assert_eq!(site.gateway.get("/alarm/alarms").await.json()["alarms"], json!([]));
}
