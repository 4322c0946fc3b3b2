//! Equipment ends in its safe state after power cuts, wrong clocks, restores and limits. No rule here declares that
//! state, so all of this also holds for rules that were written for an earlier version.
#![cfg(debug_assertions)]

use serde_json::{Value, json};

use super::plug_site::{PlugSite, publish_to_plug, set_plug, thermostat};
use super::{MINUTE_MS, RULES, expect_message, rule_status, wait_for_alarm, wait_for_rule};
use crate::devices::inputs::with_fields;
use crate::harness::eventually;
use crate::storage::backup::backup;

const NOON: &str = "2027-07-01T12:00:00Z";
/// No gateway trusts this time, whatever it knows about the machine's clock.
const UNSET_CLOCK: &str = "1970-01-01T00:00:10Z";

fn at(time: &str, actions: &[Value]) -> Value {
    json!({"at": time, "then": actions})
}

#[tokio::test]
async fn missed_off_runs_however_late_unless_a_later_time_has_set_its_target() {
    let mut site = PlugSite::start("2027-07-01T05:59:00Z", &["heater", "valve", "lamp", "pump"]).await;
    for (name, time, is_on) in [("on", "06:00", true), ("off", "07:00", false)] {
        let actions = [set_plug("heater", is_on), publish_to_plug("valve", is_on), set_plug("lamp", is_on)];
        site.add_rule(name, &at(time, &actions)).await;
    }
    site.add_rule("too-late", &at("07:01", &[set_plug("pump", true)])).await;
    site.add_rule("in-time", &at("07:10", &[set_plug("lamp", true)])).await;
    site.expect_after(MINUTE_MS, &["heater ON", "valve ON", "lamp ON"]).await;
    site.expect_after(50 * MINUTE_MS, &[]).await;

    site.cut_power().await;
    site.clock.advance(30 * MINUTE_MS);
    site.boot_showing("2027-07-01T06:50:01Z").await;
    site.expect(&[]).await;
    site.correct_clock().await;
    site.expect(&["heater OFF", "valve OFF"]).await;

    // No time runs twice.
    site.switch_by_hand("heater", true).await;
    site.switch_by_hand("lamp", false).await;
    site.expect(&[]).await;
    site.gateway.stop().await;
    site.boot().await;
    site.expect_after(MINUTE_MS, &[]).await;
}

#[tokio::test]
async fn times_of_day_go_on_after_a_boot_without_a_network() {
    let mut site = PlugSite::start("2027-07-01T06:40:00Z", &["heater", "lamp"]).await;
    let (on, off) = (set_plug("heater", true), set_plug("heater", false));
    site.add_rule("hour", &json!({"when": "hour >= 6 && hour < 7", "then": [on], "else": [off]})).await;
    site.add_rule("morning", &at("07:00", &[set_plug("lamp", true)])).await;
    site.expect(&["heater ON"]).await;

    site.cut_power().await;
    site.clock.advance(5 * MINUTE_MS);
    site.boot_showing("2027-07-01T06:17:00Z").await;
    site.expect(&[]).await;
    site.expect_after(45 * MINUTE_MS, &["heater OFF", "lamp ON"]).await;
}

#[tokio::test]
async fn rules_set_their_targets_again_after_a_restore() {
    let mut site = PlugSite::start(NOON, &["heater", "valve", "pump", "fan"]).await;
    let guarded = json!({"maxAge": "30m", "onUnknown": "else"});
    site.add_rule("heater", &with_fields(thermostat(set_plug, "heater"), &guarded)).await;
    site.add_rule("valve", &with_fields(thermostat(publish_to_plug, "valve"), &guarded)).await;
    // This one has never fired when the backup is made.
    site.add_rule("pump", &thermostat(set_plug, "pump")).await;
    site.add_rule("fan", &with_fields(thermostat(set_plug, "fan"), &json!({"when": "t > 21"}))).await;
    site.expect_at_temperature(22, &["fan ON"]).await;
    let file = site.gateway.path("backup.db");
    backup(&site.gateway, &file).await;
    site.clock.advance(5 * MINUTE_MS);
    site.expect_at_temperature(15, &["heater ON", "valve ON", "pump ON", "fan OFF"]).await;

    // Only a live reading switches something on.
    site.restore(&file).await;
    site.expect(&["heater OFF", "valve OFF"]).await;
    site.expect_at_temperature(22, &["pump OFF", "fan ON"]).await;
}

#[tokio::test]
async fn published_off_outlasts_a_power_cut_with_a_wrong_clock() {
    let mut site = PlugSite::start(NOON, &["valve"]).await;
    site.add_rule("heat", &thermostat(publish_to_plug, "valve")).await;
    site.expect_at_temperature(15, &["valve ON"]).await;
    site.disconnect_plug("valve").await;
    site.expect_at_temperature(22, &[]).await;

    site.cut_power().await;
    site.boot_showing(UNSET_CLOCK).await;
    site.connect_plug("valve").await;
    site.expect_at_temperature(25, &["valve OFF"]).await;
}

#[tokio::test]
async fn overdue_published_off_waits_for_a_plug_that_returns_late() {
    let mut site = PlugSite::start(NOON, &["lamp"]).await;
    let off = with_fields(publish_to_plug("lamp", false), &json!({"after": "5m", "timeout": "200ms"}));
    let actions = [publish_to_plug("lamp", true), off];
    site.add_rule("hall", &json!({"values": {"motion": "hall/motion"}, "on": "motion", "then": actions})).await;
    site.report("hall", json!({"motion": true})).await;
    site.expect(&["lamp ON"]).await;

    site.disconnect_plug("lamp").await;
    site.cut_power().await;
    site.clock.advance(180 * MINUTE_MS);
    site.boot().await;
    wait_for_rule(&site.gateway, "hall", "/firings/0/actions/0/result", &json!("failed")).await;
    // A firing shows the command's result before the rule has received it and has scheduled the retry.
    eventually("the rule has a problem", async || {
        rule_status(&site.gateway, "hall").await["problem"].is_string().then_some(())
    })
    .await;
    site.connect_plug("lamp").await;
    site.expect_after(45_000, &["lamp OFF"]).await;
    wait_for_rule(&site.gateway, "hall", "", &json!({"problem": null})).await;
}

#[tokio::test]
async fn last_off_of_a_deleted_rule_outlasts_a_reboot_and_its_deadline() {
    let mut site = PlugSite::start(NOON, &["heater", "valve", "pump"]).await;
    site.add_rule("heater", &thermostat(set_plug, "heater")).await;
    site.add_rule("valve", &thermostat(publish_to_plug, "valve")).await;
    let mut impatient = thermostat(set_plug, "pump");
    impatient["else"][0]["timeout"] = json!("1s");
    site.add_rule("pump", &impatient).await;
    site.expect_at_temperature(15, &["heater ON", "valve ON", "pump ON"]).await;
    for plug in ["heater", "valve", "pump"] {
        site.disconnect_plug(plug).await;
    }
    for rule in ["heater", "valve"] {
        site.gateway.delete(&format!("{RULES}/{rule}")).await.expect(204);
    }

    site.gateway.stop().await;
    site.boot_showing(UNSET_CLOCK).await;
    site.gateway.delete(&format!("{RULES}/pump")).await.expect(204);
    for plug in ["heater", "valve"] {
        site.connect_plug(plug).await;
        site.report(plug, json!({"POWER": true})).await;
    }
    site.expect(&["heater OFF", "valve OFF"]).await;

    wait_for_alarm(&site.gateway, "rule-command:pump", &json!({"status": "ACTIVE"})).await;
    let status = site.gateway.get("/tidegate/v1/status").await.text();
    assert!(status.contains("the deleted rule pump: could not set pump/POWER"), "{status}");
    site.connect_plug("pump").await;
    site.expect_after(MINUTE_MS, &["pump OFF"]).await;
    wait_for_alarm(&site.gateway, "rule-command:pump", &json!({"status": "CLEARED"})).await;
}

#[tokio::test]
async fn rate_limit_holds_up_the_on_and_never_the_off() {
    let mut site = PlugSite::with_config(NOON, &["heater", "valve"], "[rules]\nfirings_per_minute = 1").await;
    for (plug, switch) in [("heater", set_plug as fn(&str, bool) -> Value), ("valve", publish_to_plug)] {
        site.switch_by_hand(plug, true).await;
        let cut_out = json!({"when": "t > 30", "then": [switch(plug, false)], "else": [switch(plug, true)]});
        site.add_rule(plug, &with_fields(thermostat(switch, plug), &cut_out)).await;
    }
    site.expect_at_temperature(35, &["heater OFF", "valve OFF"]).await;
    site.expect_at_temperature(20, &[]).await;
    site.expect_at_temperature(35, &[]).await;
    site.expect_after(MINUTE_MS, &[]).await;
    site.expect_at_temperature(20, &["heater ON", "valve ON"]).await;
    site.expect_at_temperature(35, &["heater OFF", "valve OFF"]).await;
}

#[tokio::test]
async fn for_ends_after_a_restart_without_a_reading_if_it_is_safe_or_only_notifies() {
    let mut site = PlugSite::start(NOON, &["heater", "siren"]).await;
    site.switch_by_hand("heater", true).await;
    let actions =
        [("notify", json!({"alarm": "Open"})), ("save", set_plug("heater", false)), ("warn", set_plug("siren", true))];
    for (name, action) in actions {
        let rule = json!({"values": {"open": "door/open"}, "when": "open", "for": "10m", "then": [action]});
        site.add_rule(name, &rule).await;
    }
    site.report("door", json!({"open": true})).await;
    site.expect(&[]).await;

    site.gateway.stop().await;
    site.clock.advance(MINUTE_MS / 2);
    site.boot().await;
    site.expect_after(9 * MINUTE_MS, &[]).await;
    site.expect_after(MINUTE_MS, &["heater OFF"]).await;
    wait_for_alarm(&site.gateway, "rule:notify", &json!({"status": "ACTIVE"})).await;
    site.report("door", json!({"open": true})).await;
    site.expect(&["siren ON"]).await;
}

#[tokio::test]
async fn pruning_a_rule_together_with_its_input_switches_its_equipment_off() {
    let mut site = PlugSite::start(NOON, &["heater"]).await;
    site.add_rule("heater", &thermostat(set_plug, "heater")).await;
    site.expect_at_temperature(17, &["heater ON"]).await;
    let pruning = tokio::spawn(site.gateway.put("/tidegate/v1/site?prune=true", &json!({})).into_future());
    expect_message(&mut site.client, "down/heater", "OFF").await;
    site.report("heater", json!({"POWER": false})).await;
    pruning.await.unwrap().expect(200);
    assert_eq!(site.gateway.get("/tidegate/v1/site").await.expect(200).json(), json!({}));
}
