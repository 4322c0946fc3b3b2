//! The rate and the memory of `tidegate import influx`, reading an export of InfluxDB 1.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::client::InfluxEndpoint;
use super::metrics::{self, FIELDS, INTERVAL, WEEK};
use crate::gateway::{Gateway, PASSWORD, USER};
use crate::process::ChildGuard;
use crate::report::{Target, log_progress};
use crate::rounds::flush_disks;
use crate::slow_disk::Disk;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

pub(super) const EXPORT_HEADER: &[u8] = b"# DML\n# CONTEXT-DATABASE:site\n# CONTEXT-RETENTION-POLICY:autogen\n";
const SERIES: usize = 20;
const VALUES: usize = 100_000_000;
const QUICK_VALUES: usize = 400_000;
const MIN_RATE: f64 = 200_000.0;
/// Memory counts as flat if its peak grows by at most this factor after the first quarter.
const MAX_MEMORY_GROWTH: f64 = 1.25;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(3_600);

pub(super) struct ImportResult {
    elapsed: Duration,
    samples: Vec<MemorySample>,
}

struct MemorySample {
    /// What the gateway has written to disk. Unlike time, this does not advance while the command reads the file.
    written_bytes: u64,
    /// The peak resident memory so far, in MB, of the gateway and of the command.
    peaks: [f64; 2],
}

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let values = match std::env::var("BENCH_IMPORT_VALUES") {
        Ok(text) => text.parse().context("BENCH_IMPORT_VALUES must be a number")?,
        Err(_) if run.is_quick => QUICK_VALUES,
        Err(_) => VALUES,
    };
    Ok(vec![measure_import(run, Disk::Fast, values)?, measure_import(run, Disk::Slow, values / 10)?])
}

fn measure_import(run: &BenchmarkRun, disk: Disk, min_values: usize) -> Result<TableRow> {
    let points_per_series = min_values.div_ceil(SERIES * FIELDS);
    let values = points_per_series * SERIES * FIELDS;
    log_progress(&format!("influx-import: {values} values, {} disk", disk.name()));
    let testbed = Testbed::new(run)?;
    let path = testbed.new_path();
    write_export(&path, points_per_series)?;
    let gateway = testbed.start_gateway(&run.current, &[])?;
    flush_disks()?;
    let (result, _) = run.slow_disk.run(disk, &[], || import_file(&testbed, &gateway, &path))?;
    InfluxEndpoint::of_gateway(&gateway).connect()?.ensure_values(values)?;

    let samples = &result.samples;
    let (first, late) = samples.first().zip(samples.last()).context("the import was too short to measure")?;
    let quarter = first.written_bytes + (late.written_bytes - first.written_bytes) / 4;
    let early = &samples[samples.partition_point(|sample| sample.written_bytes < quarter)];
    let rate = values as f64 / result.elapsed.as_secs_f64();
    let mut row = TableRow::default();
    row.add("disk", disk.name());
    row.add("values", values.to_string());
    row.add("rate", format!("{rate:.0}/s"));
    for (index, process) in ["gateway", "command"].into_iter().enumerate() {
        row.add(process, format!("{:.0}..{:.0} MB", early.peaks[index], late.peaks[index]));
    }
    row.add_target(Target::at_least(rate, MIN_RATE));
    let growth = f64::max(late.peaks[0] / early.peaks[0], late.peaks[1] / early.peaks[1]);
    row.add_target(Target::at_most(growth, MAX_MEMORY_GROWTH, " times the early memory"));
    Ok(row)
}

/// Writes the history up to now as `influx_inspect export` does: one value per line, by shard, series and field.
fn write_export(path: &Path, points_per_series: usize) -> Result<()> {
    let mut file = BufWriter::with_capacity(1 << 20, File::create(path)?);
    file.write_all(EXPORT_HEADER)?;
    let end = metrics::now();
    let start = end - points_per_series as i64 * INTERVAL;
    for shard_start in (start..end).step_by(WEEK as usize) {
        let shard_end = end.min(shard_start + WEEK);
        for series in 0..SERIES {
            for field in 0..FIELDS {
                for time in metrics::reading_times(shard_start..shard_end) {
                    metrics::write_line(&mut file, series, field..field + 1, time)?;
                }
            }
        }
    }
    Ok(file.flush()?)
}

pub(super) fn import_file(testbed: &Testbed<'_>, gateway: &Gateway, path: &Path) -> Result<ImportResult> {
    let log_path = testbed.new_path();
    let log = File::create(&log_path)?;
    let mut command = Command::new(testbed.run.current.file());
    command.args(["import", "influx"]).arg(path);
    command.arg("--work-dir").arg(path.parent().context("the export has no parent directory")?);
    command.env("TIDEGATE_URL", format!("http://{}", gateway.http));
    command.env("TIDEGATE_USER", USER).env("TIDEGATE_PASSWORD", PASSWORD);
    command.envs(testbed.run.slow_disk.variables());
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);

    let started = Instant::now();
    let mut importer = ChildGuard::spawn(&mut command)?;
    let mut samples = Vec::new();
    let status = loop {
        if let Some(status) = importer.child().try_wait()? {
            break status;
        }
        ensure!(started.elapsed() < TIMEOUT, "the import is still running after {TIMEOUT:?}");
        // The command may have just exited.
        if let Ok(memory) = importer.memory() {
            let peaks = [gateway.process.memory()?.peak, memory.peak];
            samples.push(MemorySample { written_bytes: gateway.process.written_bytes()?, peaks });
        }
        std::thread::sleep(SAMPLE_INTERVAL);
    };
    let elapsed = started.elapsed();
    ensure!(status.success(), "the import ended with {status}: {}", fs::read_to_string(log_path)?);
    log_progress(&format!(
        "  imported in {elapsed:.1?}, with {:.1?} of the gateway's CPU time",
        gateway.process.total_cpu()?
    ));
    Ok(ImportResult { elapsed, samples })
}
