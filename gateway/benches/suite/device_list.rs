//! How a page of devices with their current values scales with ten times as many devices.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::Plan;
use crate::gateway::{Gateway, USER};
use crate::http_client::{HttpClient, ParsedResponse, get};
use crate::report::{Report, Row, Target, log_progress};
use crate::requests::now;
use crate::stats::median;

const FEW: usize = 1_000;
const MANY: usize = 10_000;
const VALUES: usize = 8;
const PAGE_SIZE: usize = 25;
/// Concurrent requests share their commits.
const SETUP_THREADS: usize = 20;
const MAX_RATIO: f64 = 1.5;

pub(crate) fn measure(_plan: &Plan, report: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let few = set_up(&dir.path().join("few"), FEW)?;
    let many = set_up(&dir.path().join("many"), MANY)?;
    let mut few_client = HttpClient::connect(few.http)?;
    let mut many_client = HttpClient::connect(many.http)?;
    // The first pass reads the pages that both lists have, and fills the cache. The last one spreads over each list.
    for (name, stride) in [("first request", 1), ("repeated", 1), ("anywhere in the list, repeated", MANY / FEW)] {
        let mut baseline = Vec::new();
        let mut measured = Vec::new();
        for page in 1..=FEW / PAGE_SIZE {
            if stride > 1 {
                time_page(&mut many_client, page * stride)?;
            }
            baseline.push(time_page(&mut few_client, page)?);
            measured.push(time_page(&mut many_client, page * stride)?);
        }
        let ratios: Vec<f64> = measured.iter().zip(&baseline).map(|(many, few)| many / few).collect();
        report.add(Row {
            name: format!("page of {PAGE_SIZE} devices with {VALUES} values: {name}"),
            measured: format!("{MANY} devices {:.1} ms", median(measured)),
            baseline: format!("{FEW} devices {:.1} ms", median(baseline)),
            target: Some(Target::at_most(median(ratios.iter().copied()), MAX_RATIO, "")),
            ratios,
        });
    }
    few.stop()?;
    many.stop()
}

fn set_up(data: &Path, devices: usize) -> Result<Gateway> {
    log_progress(&format!("values: {devices} devices"));
    let gateway = Gateway::start(data)?;
    let address = gateway.http;
    let create_share = move |first: usize| -> Result<()> {
        let mut client = HttpClient::connect(address)?;
        (first..devices).step_by(SETUP_THREADS).try_for_each(|number| create_device(&mut client, number))
    };
    let threads: Vec<_> = (0..SETUP_THREADS).map(|first| std::thread::spawn(move || create_share(first))).collect();
    for thread in threads {
        thread.join().ok().context("a setup thread panicked")??;
    }
    Ok(gateway)
}

fn create_device(client: &mut HttpClient, number: usize) -> Result<()> {
    let name = format!("sensor{number}");
    let external_ids = json!([{"type": "c8y_Serial", "externalId": name}]);
    let device = json!({"name": name, "c8y_IsDevice": {}, "externalIds": external_ids});
    let created = client.create("/inventory/managedObjects", &device)?;
    let mut measurement = json!({"source": {"id": created["id"]}, "type": "telemetry", "time": now()});
    for index in 0..VALUES {
        measurement["sensor"][format!("value{index}")] = json!({"value": 21.5, "unit": "°C"});
    }
    client.create("/measurement/measurements", &measurement).map(drop)
}

/// The time of one request, in milliseconds.
fn time_page(client: &mut HttpClient, page: usize) -> Result<f64> {
    let request = get(USER, &format!("/tidegate/v1/devices?pageSize={PAGE_SIZE}&currentPage={page}"));
    let started = Instant::now();
    let response = client.exchange(request.as_bytes())?;
    let time = started.elapsed();
    let parsed = ParsedResponse::parse(&response)?.context("incomplete response")?;
    let body: Value = serde_json::from_slice(&response[parsed.body])?;
    let devices = body["devices"].as_array().into_iter().flatten();
    let values: usize = devices.filter_map(|device| Some(device["values"].as_object()?.len())).sum();
    ensure!(values == PAGE_SIZE * VALUES, "page {page} has {values} values: {body}");
    Ok(time.as_secs_f64() * 1e3)
}
