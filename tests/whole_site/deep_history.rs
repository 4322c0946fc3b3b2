//! The history with which the site begins.

use std::fs;

use jiff::{SignedDuration, Timestamp};
use serde_json::json;

use super::guide::Recipe;
use super::site::Site;
use crate::harness::eventually;

/// More than the 50,000 measurements that one search for current values reads.
pub(super) const BOILER_READINGS: i64 = 54_000;
/// Keeps the boiler's readings too young to be sealed. A search would skip sealed ones without reading them.
const BOILER_INTERVAL_MS: i64 = 10;
const BOILER_SETPOINT: u32 = 60;
const SEALED_HOURS: i64 = 30 * 24;
/// Keeps each import well within the timeout of a step.
const ROWS_PER_FILE: usize = 18_000;

/// Stores the boiler's only setpoint, and then more temperatures than one search for current values reads. Also imports
/// a month of outside temperatures that is old enough to be sealed.
///
/// Searches share their progress, so an earlier search by an output would hide a bug in the rules' search. The boiler is
/// therefore a discovered device, which the output to Home Assistant ignores.
pub(super) async fn import(site: &Site, boiler_readings: i64) {
    let boiler = eventually("the boiler is discovered", async || {
        site.gateway.get("/tidegate/v1/devices/boiler").await.json().get("objectId").cloned()
    })
    .await;
    let now = Timestamp::now();
    let start = now - SignedDuration::from_millis(boiler_readings * BOILER_INTERVAL_MS);
    let setpoint = json!({
        "source": {"id": boiler}, "type": "settings", "time": format!("{start:.3}"),
        "setpoint": {"setpoint": {"value": BOILER_SETPOINT}},
    });
    site.gateway.post_measurement(&setpoint).await.expect(201);
    site.ledger.record("boiler", json!({"setpoint": BOILER_SETPOINT}));

    let hours_ago = |hours| now - SignedDuration::from_hours(hours);
    let month = (1..=SEALED_HOURS).map(|hours| format!("{},{}", hours_ago(hours).as_millisecond(), hours % 24));
    import_csv(site, "outside/temperature", &month.collect::<Vec<_>>()).await;

    let mut rows = Vec::new();
    for index in 1..=boiler_readings {
        rows.push(format!("{},50", start.as_millisecond() + index * BOILER_INTERVAL_MS));
    }
    for rows in rows.chunks(ROWS_PER_FILE) {
        import_csv(site, "boiler/temperature", rows).await;
    }
}

async fn import_csv(site: &Site, address: &str, rows: &[String]) {
    fs::write(site.folder.path().join("old.csv"), format!("time,{address}\n{}\n", rows.join("\n"))).unwrap();
    site.shell(Recipe::line("history.md", "--skip-outputs").text()).await;
}
