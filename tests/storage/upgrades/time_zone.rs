//! A site without a time zone takes the machine's, unless that would move a schedule.
#![cfg(debug_assertions)]

use std::fs;

use serde_json::{Value, json};

use super::write_database;
use crate::delivery::named_subscriptions::succeed;
use crate::harness::Gateway;
use crate::rules::{StoppedClock, put_rule, wait_for_rule};

/// The newest migration of version 0.5.0.
const FORMAT: i64 = 69;
const SETTINGS: &str = "/tidegate/v1/site/settings";
const START: &str = "2027-07-01T12:00:00Z";
const SEVEN_IN_UTC: &str = "2027-07-02T07:00:00.000Z";
const SEVEN_IN_TOKYO: &str = "2027-07-01T22:00:00.000Z";

fn schedule() -> Value {
    json!({"at": "07:00", "then": [{"publish": "down/light", "payload": "ON"}]})
}

async fn expect_next_run(gateway: &Gateway, time: &str) {
    wait_for_rule(gateway, "light", "/nextTimer/time", &json!(time)).await;
}

/// The zone in which the history begins its days.
async fn zone_of_history(gateway: &Gateway) -> Value {
    let device = gateway.device("pump").await;
    gateway.measure(&device, "t", 1).await;
    let path = format!("/tidegate/v1/history?value=id:{device}/c8y_Reading.R");
    gateway.get(&path).await.expect(200).json()["timeZone"].take()
}

/// Starts in Tokyo with a database of version 0.5.0 that has the rule `light`, and no time zone.
async fn upgrade_in_tokyo(clock: &StoppedClock, rule: &Value) -> Gateway {
    let mut gateway = clock.gateway().start().await;
    gateway.stop().await;
    let rows = format!(
        "INSERT OR REPLACE INTO tenant(name, created, rest) VALUES ('edge', 0, 1);
         INSERT INTO user(tenant, name, hash, roles) VALUES ('edge', 'admin', 'HASH', 'ROLES');
         INSERT INTO rule_site(id, tenant, settings) VALUES (7, 'edge', '{{}}');
         INSERT INTO rule(tenant, name, spec) VALUES ('edge', 'light', '{rule}');"
    );
    write_database(&gateway, FORMAT, &rows).await;
    gateway.set_env("TZ", "Asia/Tokyo");
    gateway.start_process().await;
    gateway
}

#[tokio::test]
async fn a_new_site_takes_the_machines_zone_and_keeps_it_for_its_schedules() {
    let clock = StoppedClock::at(START);
    let mut gateway = clock.gateway().env("TZ", "Asia/Tokyo").start().await;
    assert_eq!(zone_of_history(&gateway).await, "Asia/Tokyo");
    put_rule(&gateway, "light", &schedule()).await.expect(201);
    expect_next_run(&gateway, SEVEN_IN_TOKYO).await;
    assert!(!succeed(&gateway, "export").contains("Tokyo"), "nobody has chosen it");

    gateway.set_env("TZ", "UTC");
    gateway.restart().await;
    expect_next_run(&gateway, SEVEN_IN_TOKYO).await;
    assert_eq!(zone_of_history(&gateway).await, "Asia/Tokyo");
}

#[tokio::test]
async fn an_upgrade_moves_no_schedule() {
    let clock = StoppedClock::at(START);
    let gateway = upgrade_in_tokyo(&clock, &schedule()).await;
    expect_next_run(&gateway, SEVEN_IN_UTC).await;
    assert_eq!(zone_of_history(&gateway).await, "UTC");

    let site =
        "site.name = 'north'\nrules.light = { at = '07:00', then = [{ publish = 'down/light', payload = 'ON' }] }";
    fs::write(gateway.path("site.toml"), site).unwrap();
    succeed(&gateway, "apply site.toml");
    expect_next_run(&gateway, SEVEN_IN_UTC).await;
    let exported = succeed(&gateway, "export");
    assert!(exported.contains(r#"defaultTimeZone = "UTC""#), "{exported}");

    gateway.put(SETTINGS, &json!({"timeZone": "Asia/Tokyo"})).await.expect(200);
    expect_next_run(&gateway, SEVEN_IN_TOKYO).await;
}

#[tokio::test]
async fn an_upgraded_site_without_schedules_takes_the_machines_zone() {
    let clock = StoppedClock::at(START);
    let rule = json!({"values": {"t": "room/t"}, "when": "t > 30", "then": [{"publish": "down/fan", "payload": "ON"}]});
    let gateway = upgrade_in_tokyo(&clock, &rule).await;
    assert_eq!(zone_of_history(&gateway).await, "Asia/Tokyo");
    put_rule(&gateway, "light", &schedule()).await.expect(200);
    expect_next_run(&gateway, SEVEN_IN_TOKYO).await;
}
