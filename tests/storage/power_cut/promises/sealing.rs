//! Sealing, merging late data and deleting from chunks never lose, change, duplicate or restore a measurement.

use std::collections::{HashMap, HashSet};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::harness::USER;
use crate::storage::history::sample::{MINUTE_MS, id_of, sample_day};
use crate::storage::history::{MEASUREMENTS, reading, time_text};
use crate::storage::power_cut::client::{Client, send_ok};
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

/// Each round stores this many minutes for each device.
const MINUTES: i64 = 100;
/// Each round deletes the first hour of one device.
const DELETED_MINUTES: i64 = 60;

#[derive(Debug, Serialize, Deserialize)]
enum Fact {
    Stored(Vec<Value>),
    /// The request is about to be sent, so these ids may or may not exist.
    Deleting(Vec<u64>),
    Deleted(Vec<u64>),
}

pub(super) async fn prepare(client: &Client<'_>) -> Result<Value> {
    Ok(json!([client.device().await?, client.device().await?]))
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    let devices = <[String; 2]>::deserialize(load.setup)?;
    for round in load.rounds.clone() {
        let day_ms = sample_day(round.cast_signed());
        let readings_at = |offset_ms: i64| {
            devices.each_ref().map(|device| reading(device, "flow", day_ms + offset_ms, offset_ms as f64 / 8.0))
        };
        let day: Vec<_> = (0..MINUTES).flat_map(|minute| readings_at(minute * MINUTE_MS)).collect();
        let ids = store(load, &day).await?;
        ensure!(compact(&load.client).await? == day.len());

        let late = readings_at(DELETED_MINUTES * MINUTE_MS + 1);
        store(load, &late).await?;
        ensure!(compact(&load.client).await? == late.len());

        delete(load, &format!("/{}", ids[3]), vec![ids[3]]).await?;
        let end_ms = day_ms + DELETED_MINUTES * MINUTE_MS;
        let range = format!("?source={}&dateFrom={}&dateTo={}", devices[0], time_text(day_ms), time_text(end_ms));
        delete(load, &range, ids.into_iter().step_by(devices.len()).take(DELETED_MINUTES as usize).collect()).await?;
    }
    Ok(())
}

async fn store(load: &Workload<'_>, measurements: &[Value]) -> Result<Vec<u64>> {
    let response = load.client.post(MEASUREMENTS, &json!({"measurements": measurements})).await?;
    let stored: Vec<_> = response["measurements"].as_array().context("no list")?.iter().map(without_links).collect();
    let ids = stored.iter().map(id_of).collect();
    load.confirm(Fact::Stored(stored));
    Ok(ids)
}

async fn delete(load: &Workload<'_>, selector: &str, ids: Vec<u64>) -> Result<()> {
    load.confirm(Fact::Deleting(ids.clone()));
    load.client.delete(&format!("{MEASUREMENTS}{selector}")).await?;
    load.confirm(Fact::Deleted(ids));
    Ok(())
}

/// Returns the number of measurements that were sealed.
async fn compact(client: &Client<'_>) -> Result<Value> {
    let report =
        send_ok(client.gateway.call("POST", "/tidegate/v1/compact").user(USER, &client.password)).await?.text();
    let mut result: Value = serde_json::from_str(report.lines().last().unwrap_or_default())?;
    ensure!(result["phase"] == "done", "the compaction failed: {report}");
    Ok(result["sealed"].take())
}

/// The links contain the gateway's port, which differs when a cut is replayed.
fn without_links(measurement: &Value) -> Value {
    let mut measurement = measurement.clone();
    measurement["self"] = Value::Null;
    measurement["source"]["self"] = Value::Null;
    measurement
}

/// Reads the measurements by id. The tenant's list and the lists of the devices use different indexes, and must agree.
async fn read_all(client: &Client<'_>, devices: &[String]) -> Result<HashMap<u64, Value>> {
    let path = format!("{MEASUREMENTS}?pageSize=2000");
    let of_tenant = client.list(&path, "/measurements").await?;
    for device in devices {
        let of_device = client.list(&format!("{path}&source={device}"), "/measurements").await?;
        let expected = of_tenant.iter().filter(|measurement| measurement["source"]["id"] == *device);
        ensure!(expected.eq(&of_device), "the list of device {device} differs from the tenant's");
    }
    let by_id: HashMap<_, _> = of_tenant.iter().map(|it| (id_of(it), without_links(it))).collect();
    ensure!(by_id.len() == of_tenant.len(), "{} measurements are listed twice", of_tenant.len() - by_id.len());
    Ok(by_id)
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    let devices = <[String; 2]>::deserialize(check.setup)?;
    let stored = read_all(check.client, &devices).await?;
    let mut maybe_deleted: HashSet<u64> = HashSet::new();
    // Newest first, so that each deletion is known before the measurements that it affects.
    for confirmation in check.confirmations().iter().rev() {
        match &confirmation.fact {
            Fact::Stored(measurements) => {
                let has_survived = |measurement: &Value| match stored.get(&id_of(measurement)) {
                    Some(found) => found == measurement,
                    None => maybe_deleted.contains(&id_of(measurement)),
                };
                check.expect(confirmation, measurements.iter().all(has_survived));
            }
            Fact::Deleting(ids) => maybe_deleted.extend(ids),
            Fact::Deleted(ids) => check.expect(confirmation, !ids.iter().any(|id| stored.contains_key(id))),
        }
    }
    compact(check.client).await?;
    ensure!(read_all(check.client, &devices).await? == stored, "finishing the sealing changed the measurements");
    let database = rusqlite::Connection::open(check.data.join("tidegate.db"))?;
    let rows: i64 = database.query_row("SELECT count(*) FROM measurement", [], |row| row.get(0))?;
    ensure!(rows == 0, "{rows} rows were not sealed or not swept");
    Ok(())
}
