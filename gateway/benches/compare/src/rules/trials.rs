//! How long it takes to try a rule on a year of minutely values.

use std::f64::consts::TAU;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::http_client::HttpClient;
use crate::report::{Target, log_progress};
use crate::slow_disk::Disk;
use crate::stats::median;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

const DAYS: i32 = 365;
const MINUTES_PER_DAY: i32 = 1_440;
const MINUTES: i32 = DAYS * MINUTES_PER_DAY;
const MEASUREMENTS_PER_REQUEST: usize = 1_000;
const MAX_SECONDS: f64 = 5.0;
const ROUNDS: usize = 3;

pub(super) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    log_progress("storing a year of values");
    let testbed = Testbed::new(run)?;
    let gateway = testbed.start_gateway(&run.current, &[])?;
    let mut http = HttpClient::connect(gateway.http)?;
    let values = year_of_values()?;
    let device = store_history(&mut http, &values)?;
    let rule = json!({
        "values": {"t": format!("id:{device}/temperature")}, "when": "t > 30", "for": "2m", "until": "t < 27",
        "then": [{"alarm": "Too hot: {t}"}],
    });
    let mut csv = "time,t\n".to_owned();
    csv.extend(values.iter().map(|(time, temperature)| format!("{time},{temperature}\n")));
    let requests = [
        ("trial of a year, from a CSV", json!({"name": "hot", "rule": rule, "csv": csv})),
        ("trial of a year, from history", json!({"name": "hot", "rule": rule, "from": values[0].0})),
    ];
    let mut rows = Vec::new();
    for (name, request) in requests {
        log_progress(name);
        let times: Result<Vec<f64>> = (0..ROUNDS).map(|_| time_trial(&mut http, &request)).collect();
        let seconds = median(times?);
        let mut row = TableRow::default();
        row.add("load", name);
        row.add("disk", Disk::Fast.name());
        row.add(&run.current.name, format!("{seconds:.2} s"));
        row.add_target(Target::at_most(seconds, MAX_SECONDS, " s"));
        rows.push(row);
    }
    Ok(rows)
}

/// Times and temperatures that cross the rule's thresholds once a day. Hardly any temperature repeats, so a cache of
/// results cannot help.
fn year_of_values() -> Result<Vec<(String, f64)>> {
    let now = Timestamp::from_second(Timestamp::now().as_second())?;
    let value_at = |minute: i32| {
        let time = now - SignedDuration::from_mins((MINUTES - minute).into());
        let days = f64::from(minute) / f64::from(MINUTES_PER_DAY);
        let temperature = 25.0 - 8.0 * (TAU * days).cos() + days / f64::from(DAYS);
        (time.to_string(), (temperature * 1e6).round() / 1e6)
    };
    Ok((0..MINUTES).map(value_at).collect())
}

/// Returns the id of the device.
fn store_history(http: &mut HttpClient, values: &[(String, f64)]) -> Result<String> {
    let device = http.create("/inventory/managedObjects", &json!({"c8y_IsDevice": {}}))?;
    let id = device["id"].as_str().context("the device has no id")?;
    let measurement = |(time, value): &(String, f64)| json!({"source": {"id": id}, "time": time, "type": "air", "temperature": {"temperature": {"value": value}}});
    for chunk in values.chunks(MEASUREMENTS_PER_REQUEST) {
        let measurements: Value = chunk.iter().map(measurement).collect();
        http.create("/measurement/measurements", &json!({"measurements": measurements}))?;
    }
    Ok(id.to_owned())
}

fn time_trial(http: &mut HttpClient, request: &Value) -> Result<f64> {
    let started = Instant::now();
    let result = http.create("/tidegate/v1/rule-trials", request)?;
    let seconds = started.elapsed().as_secs_f64();
    ensure!(result["valueCount"] == MINUTES, "the trial read {} values", result["valueCount"]);
    ensure!(result["firingCount"] == 2 * DAYS, "the rule fired {} times", result["firingCount"]);
    Ok(seconds)
}
