//! Upgrading while rules are at work. Version 0.3.0 has left the database `rules-0044.sql` in this state:
//!
//! | Plug | Its rule | The plug |
//! |---|---|---|
//! | `heater`, `light` | Is active | Is on |
//! | `extractor` | Is active | Was switched off by hand |
//! | `blower` | Is active, and suspended for two hours by `manualOverride` | Was switched off by hand |
//! | `sign` | Has switched it on at 12:00 | Was switched off by hand |
//! | `dryer` | Has cleared | Was switched on by hand |
//! | `lamp`, `porch` | Sets or publishes "off" at 13:30 | Is on |
//! | `pump` | Was deleted, and its "off" is pending | Is on and away |
//! | `valve` | Has cleared, and its published "off" is pending | Is on and away |
//! | `boiler` | Has cleared; its "off" has failed and raised an alarm | Is on and away |
//! | `fan` | Is active, and its "on" is pending | Is off and away |
//!
//! The `for` of the rule `door` ends at 13:30, and raises an alarm.
#![cfg(debug_assertions)]

use std::collections::BTreeSet;

use serde_json::json;

use super::write_database;
use crate::rules::{MINUTE_MS, PlugSite, wait_for_alarm, wait_for_rule};

const FORMAT: i64 = 44;
const ROWS: &str = include_str!("rules-0044.sql");
const STOPPED: &str = "2027-07-01T12:00:06Z";
const PLUGS_ON: [&str; 8] = ["heater", "light", "dryer", "lamp", "porch", "pump", "valve", "boiler"];
const PLUGS_OFF: [&str; 4] = ["extractor", "blower", "sign", "fan"];
const PLUGS_AWAY: [&str; 4] = ["pump", "valve", "boiler", "fan"];

async fn upgrade(downtime_ms: i64) -> PlugSite {
    let mut site = PlugSite::start(STOPPED, &[&PLUGS_ON[..], &PLUGS_OFF].concat()).await;
    for plug in PLUGS_ON {
        site.switch_by_hand(plug, true).await;
    }
    for plug in PLUGS_AWAY {
        site.disconnect_plug(plug).await;
    }
    site.gateway.stop().await;
    write_database(&site.gateway, FORMAT, ROWS).await;
    site.clock.advance(downtime_ms);
    site.boot().await;
    site
}

/// The plugs that were away return without a report, and get the "off" that has waited for them.
async fn deliver_pending_commands(site: &mut PlugSite) {
    wait_for_alarm(&site.gateway, "rule-command:boiler", &json!({"status": "ACTIVE", "count": 1})).await;
    for plug in PLUGS_AWAY {
        site.connect_plug(plug).await;
    }
    site.expect_after(10_000, &["pump OFF", "valve OFF", "boiler OFF"]).await;
    wait_for_alarm(&site.gateway, "rule-command:boiler", &json!({"status": "CLEARED"})).await;
}

#[tokio::test]
async fn quick_upgrade_switches_nothing_and_keeps_commands_and_timers() {
    let mut site = upgrade(10_000).await;
    site.expect(&[]).await;
    for (device, t) in [("room", 15), ("shed", 22), ("attic", 15)] {
        site.report(device, json!({"t": t})).await;
    }
    for (plug, is_on) in [("extractor", false), ("dryer", true), ("heater", true)] {
        site.report(plug, json!({"POWER": is_on})).await;
    }
    site.expect(&[]).await;
    assert_eq!(site.commands, BTreeSet::new());
    wait_for_rule(&site.gateway, "blower", "/state", &json!("overridden")).await;
    site.connect_plug("fan").await;
    site.expect(&["fan ON"]).await;
    deliver_pending_commands(&mut site).await;

    // The second start reads what the first has converted.
    site.gateway.stop().await;
    site.commands.clear();
    site.boot().await;
    site.expect_after(85 * MINUTE_MS, &[]).await;
    assert_eq!(site.commands, BTreeSet::new());
    site.expect_after(5 * MINUTE_MS, &["lamp OFF", "porch OFF"]).await;
    wait_for_alarm(&site.gateway, "rule:door", &json!({"status": "ACTIVE"})).await;
    site.gateway.delete("/tidegate/v1/rules/light").await.expect(204);
    site.expect(&["light OFF"]).await;
    site.expect_at_temperature(22, &["heater OFF"]).await;
}

#[tokio::test]
async fn off_actions_run_after_an_upgrade_that_has_outlasted_their_deadlines() {
    let mut site = upgrade(30 * 60 * MINUTE_MS).await;
    // The override has ended, so its rule decides again.
    site.expect(&["lamp OFF", "porch OFF", "blower ON"]).await;
    wait_for_alarm(&site.gateway, "rule-command:pump", &json!({"status": "ACTIVE"})).await;
    deliver_pending_commands(&mut site).await;
    site.report("fan", json!({"POWER": false})).await;
    site.expect(&["fan ON"]).await;
    site.expect_at_temperature(22, &["heater OFF", "light OFF", "blower OFF"]).await;
}
