//! Runs the recipes of `docs/guide/rules.md` that control equipment or wait for something to end.
#![cfg(debug_assertions)]

use serde_json::{Value, json};

use super::MINUTE_MS;
use super::plug_site::PlugSite;
use crate::devices::drivers::example;

const GUIDE: &str = include_str!(concat!(repository_root!(), "/docs/guide/rules.md"));

pub(super) fn recipe(rule: &str) -> &'static str {
    example(GUIDE, &format!("[rules.{rule}]"))
}

async fn expect_at(site: &mut PlugSite, device: &str, values: Value, expected: &[&str]) {
    site.report(device, values).await;
    site.expect(expected).await;
}

#[tokio::test]
async fn recipes_do_what_the_guide_says() {
    let mut site = PlugSite::start("2027-01-10T20:00:00Z", &["ceiling", "heater", "pipes"]).await;
    lamp_stays_on_while_the_office_is_occupied(&mut site).await;
    washing_is_done_once_despite_a_pause(&mut site).await;
    thermostat_keeps_its_minimum_times_and_ends_off(&mut site).await;
    frost_guard_insists_and_ends_on(&mut site).await;
}

async fn lamp_stays_on_while_the_office_is_occupied(site: &mut PlugSite) {
    site.apply(recipe("presence"));
    expect_at(site, "office", json!({"occupancy": true}), &["ceiling ON"]).await;
    site.expect_after(20 * MINUTE_MS, &[]).await;
    expect_at(site, "office", json!({"occupancy": false}), &[]).await;
    site.expect_after(4 * MINUTE_MS, &[]).await;
    expect_at(site, "office", json!({"occupancy": true}), &[]).await;
    site.expect_after(20 * MINUTE_MS, &[]).await;
    expect_at(site, "office", json!({"occupancy": false}), &[]).await;
    site.expect_after(5 * MINUTE_MS, &["ceiling OFF"]).await;
}

async fn washing_is_done_once_despite_a_pause(site: &mut PlugSite) {
    site.apply(recipe("washing"));
    for (phase, watts, minutes, alarms) in [
        ("standby", 1, 10, 0),
        ("heating", 2000, 20, 0),
        ("a pause", 2, 4, 0),
        ("spinning", 400, 10, 0),
        ("done", 1, 5, 1),
        ("standby again", 0, 10, 1),
    ] {
        expect_at(site, "washer", json!({"power": watts}), &[]).await;
        site.expect_after(minutes * MINUTE_MS, &[]).await;
        let found = site.gateway.get("/alarm/alarms?type=rule:washing").await.expect(200).json();
        assert_eq!(found["alarms"].as_array().unwrap().len(), alarms, "{phase}: {found}");
    }
}

async fn thermostat_keeps_its_minimum_times_and_ends_off(site: &mut PlugSite) {
    site.apply(recipe("heat"));
    expect_at(site, "inside", json!({"temperature": 18}), &["heater ON"]).await;
    expect_at(site, "inside", json!({"temperature": 22}), &[]).await;
    site.expect_after(5 * MINUTE_MS, &["heater OFF"]).await;
    expect_at(site, "inside", json!({"temperature": 18}), &[]).await;
    site.expect_after(10 * MINUTE_MS, &["heater ON"]).await;
    expect_at(site, "inside", json!({"temperature": 20}), &[]).await;
    site.expect_after(29 * MINUTE_MS, &[]).await;
    site.expect_after(MINUTE_MS, &["heater OFF"]).await;
}

async fn frost_guard_insists_and_ends_on(site: &mut PlugSite) {
    site.apply(recipe("frost"));
    expect_at(site, "cellar", json!({"temperature": 2}), &["pipes ON"]).await;
    expect_at(site, "cellar", json!({"temperature": 5}), &[]).await;
    site.switch_by_hand("pipes", false).await;
    site.expect(&["pipes ON"]).await;
    expect_at(site, "cellar", json!({"temperature": 7}), &["pipes OFF"]).await;
    site.expect_after(59 * MINUTE_MS, &[]).await;
    site.expect_after(MINUTE_MS, &["pipes ON"]).await;
}
