//! Runs parts of the benchmark suite, and selects their rows for `docs/benchmarks.md`.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::executables::{binary, suite};
use crate::report::{COLUMNS, Cells};
use crate::table::TableRow;
use crate::testbed::BenchmarkRun;

pub(crate) fn measure_resources(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let rows = [
        "start to ready, cold, standard",
        "start to ready, warm, standard",
        "first delivery from a backlog of * after a kill",
        "idle, standard",
        "idle, small",
        "* subscriptions, standard",
        "* subscriptions, small",
        "* idle clients, persistent session",
    ];
    measure(run, &["box", "footprint", "broker"], &rows)
}

pub(crate) fn measure_plugins(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let rows = [
        "threshold in Rust",
        "JavaScript by type",
        "JavaScript by body",
        "threshold in Rust, interpreted",
        "JavaScript by body, interpreted",
        "100 scripts",
    ];
    measure(run, &["plugins"], &rows)
}

pub(crate) fn measure_queries(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let rows = [
        "list: devices sorted by name",
        "list: text search",
        "list: value without a match",
        "measurements: newest of a device",
        "measurements: daily series for one year",
        "measurements: a fragment of all devices, counted",
        "entities: first page",
        "entities: type and one id",
        "entities: q with one match",
        "entities: geo-query",
    ];
    measure(run, &["lists", "queries"], &rows)
}

/// Returns one row for each of `patterns`. A `*` matches any text; of several matches, the last one is used.
fn measure(run: &BenchmarkRun, parts: &[&str], patterns: &[&str]) -> Result<Vec<TableRow>> {
    let output = Command::new(suite())
        .arg("--publish")
        .args(parts)
        .args(run.is_quick.then_some("--quick"))
        .env("BENCH_BINARY", binary())
        .env_remove("BENCH_BINARIES")
        .stderr(Stdio::inherit())
        .output()?;
    ensure!(output.status.success(), "the suite failed ({})", output.status);
    let parse = |line: &str| serde_json::from_str(line).with_context(|| format!("{line:?} is not a row"));
    let results: Vec<Cells> = String::from_utf8(output.stdout)?.lines().map(parse).collect::<Result<_>>()?;
    let select = |pattern: &&str| {
        let cells = results.iter().rfind(|[name, ..]| matches_pattern(pattern, name));
        let cells = cells.with_context(|| format!("the suite has no result for {pattern:?}"))?;
        let mut row = TableRow::default();
        for (column, cell) in COLUMNS.into_iter().zip(cells) {
            row.add(column, cell);
        }
        Ok(row)
    };
    patterns.iter().map(select).collect()
}

fn matches_pattern(pattern: &str, name: &str) -> bool {
    match pattern.split_once('*') {
        Some((prefix, suffix)) => name.strip_prefix(prefix).is_some_and(|rest| rest.ends_with(suffix)),
        None => name == pattern,
    }
}
