//! The rate at which both servers store Telegraf's batches.

use std::io::Write as _;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;

use super::client::InfluxEndpoint;
use super::metrics::{self, DAY, FIELDS, INTERVAL};
use crate::history::influxdb::InfluxDb;
use crate::peer::INFLUXDB;
use crate::process::ChildGuard;
use crate::report::{Target, log_progress};
use crate::rounds::flush_disks;
use crate::slow_disk::{DELAY, Disk};
use crate::stats::median;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

const POINTS_PER_BATCH: usize = 1_000;
const SERIES_PER_WRITER: usize = 100;
const SECONDS_PER_BATCH: i64 = (POINTS_PER_BATCH / SERIES_PER_WRITER) as i64 * INTERVAL;

/// The compressed bodies that one writer sends in a round.
type Batches = Vec<Vec<u8>>;

struct WriteServer<'a> {
    name: String,
    endpoint: InfluxEndpoint,
    process: &'a ChildGuard,
}

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let mut rows = Vec::new();
    for writers in [1, 4] {
        for disk in [Disk::Fast, Disk::Slow] {
            rows.push(compare(run, writers, disk)?);
        }
    }
    Ok(rows)
}

fn compare(run: &BenchmarkRun, writers: usize, disk: Disk) -> Result<TableRow> {
    log_progress(&format!("influx-writes: {writers} at a time, {} disk", disk.name()));
    let (rounds, batches_per_round) = match disk {
        _ if run.is_quick => (1, 4),
        Disk::Fast => (5, 60),
        Disk::Slow => (3, 24),
    };
    let testbed = Testbed::new(run)?;
    let influx = InfluxDb::start(&testbed, disk, "")?;
    let gateways = run.binaries().map(|binary| testbed.start_gateway(binary, &[])).collect::<Result<Vec<_>>>()?;
    let mut servers = Vec::new();
    for (binary, gateway) in run.binaries().zip(&gateways) {
        let endpoint = InfluxEndpoint::of_gateway(gateway);
        endpoint.connect()?.query("CREATE DATABASE site")?;
        servers.push(WriteServer { name: binary.name.clone(), endpoint, process: &gateway.process });
    }
    let endpoint = InfluxEndpoint::of_influxdb(&influx);
    servers.push(WriteServer { name: INFLUXDB.label()?, endpoint, process: &influx.process });

    let mut rates = vec![Vec::new(); servers.len()];
    let mut start = metrics::now() - DAY / 2;
    for round in 0..=rounds {
        let end = start + (batches_per_round / writers) as i64 * SECONDS_PER_BATCH;
        let load = (0..writers).map(|writer| generate_batches(writer, start..end)).collect::<Result<Vec<_>>>()?;
        start = end;
        for index in (0..servers.len()).map(|offset| (round + offset) % servers.len()) {
            let server = &servers[index];
            let rate = server.run_round(run, disk, &load).context(server.name.clone())?;
            // The first round creates the series, and is the warm-up.
            if round > 0 {
                rates[index].push(rate);
            }
        }
    }

    let mut row = TableRow::default();
    row.add("writers", writers.to_string());
    row.add("disk", disk.name());
    let values = (rounds + 1) * batches_per_round * POINTS_PER_BATCH * FIELDS;
    for (server, rates) in servers.iter().zip(&rates) {
        server.endpoint.connect()?.ensure_values(values).context(server.name.clone())?;
        row.add(&server.name, format!("{:.0}/s", median(rates.iter().copied())));
    }
    let (own_rates, influx_rates) = (&rates[0], &rates[servers.len() - 1]);
    let ratio = row.add_ratios(own_rates.iter().zip(influx_rates).map(|(rate, baseline)| rate / baseline).collect());
    row.add_target(Target::at_least(ratio, 1.0));
    Ok(row)
}

fn generate_batches(writer: usize, times: Range<i64>) -> Result<Batches> {
    let series = writer * SERIES_PER_WRITER..(writer + 1) * SERIES_PER_WRITER;
    let mut batches = Vec::new();
    for start in times.step_by(SECONDS_PER_BATCH as usize) {
        let lines = metrics::points(series.clone(), metrics::reading_times(start..start + SECONDS_PER_BATCH))?;
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&lines)?;
        batches.push(encoder.finish()?);
    }
    Ok(batches)
}

impl WriteServer<'_> {
    /// Returns the points per second.
    fn run_round(&self, run: &BenchmarkRun, disk: Disk, load: &[Batches]) -> Result<f64> {
        flush_disks()?;
        let cpu_before = self.process.total_cpu()?;
        let (elapsed, _) = run.slow_disk.run(disk, &[], || self.send_concurrently(load, disk))?;
        let points = (load.iter().map(Vec::len).sum::<usize>() * POINTS_PER_BATCH) as f64;
        let rate = points / elapsed.as_secs_f64();
        let cpu = (self.process.total_cpu()? - cpu_before).as_secs_f64() * 1e6 / points;
        let peak = self.process.memory()?.peak;
        log_progress(&format!("  {}: {rate:.0} points/s, {cpu:.1} µs CPU, peak {peak:.0} MB", self.name));
        Ok(rate)
    }

    fn send_concurrently(&self, load: &[Batches], disk: Disk) -> Result<Duration> {
        let started = Instant::now();
        std::thread::scope(|scope| {
            let writers: Vec<_> = load.iter().map(|batches| scope.spawn(move || self.send(batches, disk))).collect();
            writers.into_iter().try_for_each(|writer| writer.join().expect("invariant: sending does not panic"))
        })?;
        Ok(started.elapsed())
    }

    /// Like Telegraf, waits for each response before it sends the next batch.
    fn send(&self, batches: &Batches, disk: Disk) -> Result<()> {
        let mut client = self.endpoint.connect()?;
        for batch in batches {
            let started = Instant::now();
            client.write(batch, "gzip")?;
            ensure!(disk == Disk::Fast || started.elapsed() >= DELAY, "a batch was acknowledged without a slow flush");
        }
        Ok(())
    }
}
