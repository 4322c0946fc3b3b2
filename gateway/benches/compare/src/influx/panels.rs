//! The response times of a dashboard's queries, and the size of the sealed history that they read.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use super::client::{InfluxClient, InfluxEndpoint};
use super::dashboard::{PANELS, RANGES, YEAR, ensure_same};
use super::import::{EXPORT_HEADER, import_file};
use super::metrics::{self, DAY, FIELDS, HOUR, WEEK};
use crate::gateway::Gateway;
use crate::history::influxdb::{self, InfluxDb, PROMPT_COMPACTION};
use crate::history::store::{compact, used_bytes};
use crate::peer::INFLUXDB;
use crate::report::{Target, format_ratios, log_progress};
use crate::rounds::flush_disks;
use crate::slow_disk::Disk;
use crate::stats::median;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

const SERIES: usize = 8;
const TIMES_PER_REQUEST: usize = 5_000 / SERIES;
/// The seconds between readings before the last week. A year at Telegraf's interval would take too long to load.
const SPARSE_INTERVAL: usize = 300;
const ROUNDS: usize = 3;

/// The times of one panel over one range.
struct PanelResult {
    name: String,
    /// The medians of Tidegate and of InfluxDB.
    milliseconds: [f64; 2],
    ratios: Vec<f64>,
}

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let testbed = Testbed::new(run)?;
    let now = metrics::now();
    let times = history_times(now, run.is_quick);
    // The import seals everything. Recent days are written instead, so that the gateway decides what to seal.
    let yesterday = now / DAY * DAY - DAY;
    let (sealed, recent) = times.split_at(times.partition_point(|time| *time < yesterday));

    let influx = InfluxDb::start(&testbed, Disk::Fast, PROMPT_COMPACTION)?;
    let dir = testbed.new_path();
    let size_row = load_sealed(&testbed, &dir, &influx, sealed)?;
    let gateway = start_gateway(&testbed, &dir)?;
    let endpoints = [InfluxEndpoint::of_gateway(&gateway), InfluxEndpoint::of_influxdb(&influx)];
    log_progress(&format!("influx-panels: writing {} recent values", recent.len() * SERIES * FIELDS));
    write_points(InfluxEndpoint::of_influxdb(&influx), recent)?;
    write_points(InfluxEndpoint::of_gateway(&gateway), recent)?;
    // At this rate of points, a compaction leaves the same rows as the background job: one to three hours.
    log_progress(&format!("  sealed {} of {} recent points", compact(&gateway)?["sealed"], recent.len() * SERIES));
    for endpoint in endpoints {
        endpoint.connect()?.ensure_values(times.len() * SERIES * FIELDS)?;
    }
    influx.wait_until_compacted()?;
    flush_disks()?;

    // Queries should not flush. If the gateway's do, the slow disk counts against it.
    let rounds = if run.is_quick { 1 } else { ROUNDS };
    let (results, _) = run.slow_disk.run(Disk::Slow, &[], || measure_dashboard(endpoints, now, rounds))?;
    let mut rows = panel_rows(&results)?;
    rows.push(size_row);
    Ok(rows)
}

fn history_times(now: i64, is_quick: bool) -> Vec<i64> {
    let (all_seconds, dense_seconds) = if is_quick { (WEEK, HOUR) } else { (YEAR.seconds, WEEK) };
    let sparse = (now - all_seconds..now - dense_seconds).step_by(SPARSE_INTERVAL);
    sparse.chain(metrics::reading_times(now - dense_seconds..now + 1)).collect()
}

fn start_gateway(testbed: &Testbed<'_>, dir: &Path) -> Result<Gateway> {
    testbed.start_gateway_in(dir, &testbed.run.current, &[("TIDEGATE_STORE__SEAL_INTERVAL_SECONDS", "0")])
}

fn write_points(endpoint: InfluxEndpoint, times: &[i64]) -> Result<()> {
    let mut client = endpoint.connect()?;
    for batch in times.chunks(TIMES_PER_REQUEST) {
        client.write(&metrics::points(0..SERIES, batch.iter().copied())?, "identity")?;
    }
    Ok(())
}

/// Gives both servers the points at these times, and compares their sizes after compaction.
fn load_sealed(testbed: &Testbed<'_>, dir: &Path, influx: &InfluxDb, times: &[i64]) -> Result<TableRow> {
    let values = times.len() * SERIES * FIELDS;
    log_progress(&format!("influx-panels: loading {values} old values"));
    let path = testbed.new_path();
    let mut file = File::create(&path)?;
    file.write_all(EXPORT_HEADER)?;
    let mut client = InfluxEndpoint::of_influxdb(influx).connect()?;
    for batch in times.chunks(TIMES_PER_REQUEST) {
        let lines = metrics::points(0..SERIES, batch.iter().copied())?;
        client.write(&lines, "identity")?;
        file.write_all(&lines)?;
    }

    start_gateway(testbed, dir)?.stop()?;
    let empty = used_bytes(dir)?;
    let gateway = start_gateway(testbed, dir)?;
    import_file(testbed, &gateway, &path)?;
    compact(&gateway)?;
    gateway.stop()?;

    let sizes = [used_bytes(dir)? - empty, influx.wait_until_compacted()?].map(|bytes| bytes as f64 / values as f64);
    log_progress(&format!("  {:.2} B per value against {:.2} B", sizes[0], sizes[1]));
    let mut row = comparison_row("sealed value", sizes, "B", &INFLUXDB.label()?);
    let ratio = row.add_ratios(vec![sizes[0] / sizes[1]]);
    row.add_target(Target::at_most(ratio, 1.0, ""));
    Ok(row)
}

/// Tries all panels before it reports those that failed, because loading takes long.
fn measure_dashboard(endpoints: [InfluxEndpoint; 2], now: i64, rounds: usize) -> Result<Vec<PanelResult>> {
    let mut clients = [endpoints[0].connect()?, endpoints[1].connect()?];
    let mut results = Vec::new();
    let mut failures = Vec::new();
    for range in RANGES {
        for (panel, query) in PANELS {
            let statement = range.expand(query, now);
            match measure_panel(&mut clients, format!("{panel}, {}", range.name), &statement, rounds) {
                Ok(result) => results.push(result),
                Err(error) => failures.push(format!("{statement}: {error:#}")),
            }
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(results)
}

fn measure_panel(clients: &mut [InfluxClient; 2], name: String, statement: &str, rounds: usize) -> Result<PanelResult> {
    // The comparison is also the warm-up.
    let response = clients[0].query(statement)?;
    let baseline = clients[1].query(statement)?;
    influxdb::rows(&baseline).context("InfluxDB")?;
    ensure_same(&serde_json::from_str(&response)?, &serde_json::from_str(&baseline)?)?;

    let mut times = [Vec::new(), Vec::new()];
    for round in 0..rounds {
        for index in [round % 2, (round + 1) % 2] {
            times[index].push(time_query(&mut clients[index], statement)?);
        }
    }
    let ratios: Vec<f64> = times[0].iter().zip(&times[1]).map(|(time, baseline)| time / baseline).collect();
    let milliseconds = times.map(median);
    log_progress(&format!("  {name}: {:.2} ms, ratio {}", milliseconds[0], format_ratios(&ratios)));
    Ok(PanelResult { name, milliseconds, ratios })
}

/// The median time in milliseconds. A short query is repeated, because a single time is mostly noise.
fn time_query(client: &mut InfluxClient, statement: &str) -> Result<f64> {
    const MIN_ROUND_MS: f64 = 20.0;
    let mut times = Vec::new();
    while times.iter().sum::<f64>() < MIN_ROUND_MS {
        let started = Instant::now();
        let response = client.query(statement)?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
        ensure!(!response.contains("\"error\""), "a repeated query got {response:.200}");
    }
    Ok(median(times))
}

/// A row for each result, and then again those with the median and the highest ratio.
fn panel_rows(results: &[PanelResult]) -> Result<Vec<TableRow>> {
    let baseline_name = INFLUXDB.label()?;
    let to_row = |name: &str, result: &PanelResult| {
        let mut row = comparison_row(name, result.milliseconds, "ms", &baseline_name);
        row.add_ratios(result.ratios.clone());
        row
    };
    let ratio = |result: &PanelResult| median(result.ratios.iter().copied());
    let mut rows: Vec<TableRow> = results.iter().map(|result| to_row(&result.name, result)).collect();
    let mut ranked: Vec<&PanelResult> = results.iter().collect();
    ranked.sort_by(|a, b| ratio(a).total_cmp(&ratio(b)));
    for (name, rank, max_ratio) in [("median panel", ranked.len() / 2, 1.0), ("worst panel", ranked.len() - 1, 2.0)] {
        log_progress(&format!("  {name}: {}", ranked[rank].name));
        let mut row = to_row(name, ranked[rank]);
        row.add_target(Target::at_most(ratio(ranked[rank]), max_ratio, ""));
        rows.push(row);
    }
    Ok(rows)
}

fn comparison_row(name: &str, [result, baseline]: [f64; 2], unit: &str, baseline_name: &str) -> TableRow {
    let mut row = TableRow::default();
    row.add("result", name);
    row.add("Tidegate", format!("{result:.2} {unit}"));
    row.add(baseline_name, format!("{baseline:.2} {unit}"));
    row
}
