//! A point that got 204 is stored once, with its series and all fields that were merged into it.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use crate::compatibility::influx::{days_ago_ns, query, write};
use crate::storage::power_cut::client::Client;
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

const FIELDS: [&str; 2] = ["a", "b"];

pub(super) async fn prepare(client: &Client<'_>) -> Result<Value> {
    client.send(query(client.gateway, "CREATE DATABASE db"), "CREATE DATABASE").await?;
    Ok(json!(days_ago_ns(0)))
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    let start_ns = load.setup.as_u64().context("no start time")?;
    for round in load.rounds.clone() {
        // Each point is written in one round, and gets its second field in the next.
        let time_ns = start_ns + round / 2;
        let field = (round % 2) as usize;
        let line = format!("m,series={} {}={round}i {time_ns}", round / 8, FIELDS[field]);
        load.client.send(write(load.client.gateway, &line), &line).await?;
        load.confirm((time_ns, field, round));
    }
    Ok(())
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    let response = check.client.send(query(check.client.gateway, "SELECT a, b FROM m"), "SELECT").await?;
    let rows = response["results"][0]["series"][0]["values"].as_array().cloned().unwrap_or_default();
    for confirmation in check.confirmations::<(u64, usize, u64)>() {
        let (time_ns, field, round) = confirmation.fact;
        check.expect(&confirmation, rows.iter().any(|row| row[0] == time_ns && row[1 + field] == round));
    }
    let stored = check.client.list("/measurement/measurements?type=influx&pageSize=2000", "/measurements").await?;
    ensure!(stored.len() == rows.len(), "{} points are stored as {} measurements", rows.len(), stored.len());
    Ok(())
}
