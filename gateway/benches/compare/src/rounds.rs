//! Measures several systems under the same load, in alternating rounds.

use std::fmt;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use crate::inbox::LINGER;
use crate::process::{self, ChildGuard};
use crate::report::log_progress;
use crate::slow_disk::Disk;
use crate::stats::median;
use crate::system::{DRAIN_TIMEOUT, IN_FLIGHT, System};
use crate::table::TableRow;
use crate::testbed::Testbed;

const QUICK_ROUNDS: Rounds = Rounds::new(1, 300);
const PROFILE_ROUNDS: Rounds = Rounds::new(15, 2_000);
/// The threads of this process, which runs all clients.
const OWN_THREADS: &str = "/proc/self/task";

/// How often and how long each system publishes.
#[derive(Clone, Copy)]
pub(crate) struct Rounds {
    count: usize,
    duration: Duration,
}

impl Rounds {
    pub(crate) const fn new(count: usize, milliseconds: u64) -> Self {
        Self { count, duration: Duration::from_millis(milliseconds) }
    }
}

/// The systems that take turns, with their names.
pub(crate) struct Comparison<'a> {
    testbed: &'a Testbed<'a>,
    load: String,
    systems: Vec<(String, Box<dyn System>)>,
    is_warm: bool,
}

impl<'a> Comparison<'a> {
    pub(crate) fn new(testbed: &'a Testbed<'a>, load: &str) -> Self {
        Self { testbed, load: load.to_owned(), systems: Vec::new(), is_warm: false }
    }

    pub(crate) fn add(&mut self, name: &str, system: impl System + 'static) {
        self.systems.push((name.to_owned(), Box::new(system)));
    }

    pub(crate) fn stop(&mut self, name: &str) {
        self.systems.retain(|(other, _)| other != name);
    }

    /// Returns the results in the order in which the systems were added. The first call begins with a warm-up round.
    pub(crate) fn measure(&mut self, disk: Disk, rounds: Rounds) -> Result<Vec<SystemResult>> {
        let rounds = if self.testbed.run.is_quick { QUICK_ROUNDS } else { rounds };
        log_progress(&format!("{}, {} disk", self.load, disk.name()));
        let mut results = Vec::new();
        for (name, system) in &self.systems {
            if !self.is_warm {
                self.run_round(&**system, Disk::Fast, rounds.duration).context(format!("warm-up of {name}"))?;
            }
            results.push(SystemResult { name: name.clone(), rounds: Vec::new() });
        }
        self.is_warm = true;
        for number in 0..rounds.count {
            // The order rotates, so that no system always runs first.
            for offset in 0..self.systems.len() {
                let index = (number + offset) % self.systems.len();
                let (name, system) = &self.systems[index];
                let round = self.run_round(&**system, disk, rounds.duration).context(name.clone())?;
                log_progress(&format!("  {name}: {round}"));
                results[index].rounds.push(round);
            }
        }
        Ok(results)
    }

    /// Publishes for `duration`, and waits until every consumer has received each of its messages exactly once.
    fn run_round(&self, system: &dyn System, disk: Disk, duration: Duration) -> Result<RoundResult> {
        let servers = system.processes();
        let server_ids: Vec<u32> = servers.iter().map(ChildGuard::id).collect();
        let server_cpu = || servers.iter().map(ChildGuard::total_cpu).sum::<Result<Duration>>();
        let written = || servers.iter().map(ChildGuard::written_bytes).sum::<Result<u64>>();
        let wanted_count = |consumer, count| system.selection().wanted_count(consumer, count, &self.testbed.sent);
        flush_disks()?;
        self.testbed.sent.clear();
        let written_before = written()?;
        let server_cpu_before = server_cpu()?;
        let client_cpu_before = process::cpu(OWN_THREADS);
        let ((count, elapsed), flushes) = self.testbed.run.slow_disk.run(disk, &server_ids, || {
            let started = Instant::now();
            let count = system.publish(&self.testbed.sent, duration)?;
            for (consumer, inbox) in system.inboxes().into_iter().enumerate() {
                inbox.wait(wanted_count(consumer, count), DRAIN_TIMEOUT)?;
            }
            Ok((count, started.elapsed()))
        })?;
        std::thread::sleep(LINGER);
        let micros_per_message = |cpu: Duration| cpu.as_secs_f64() * 1e6 / count as f64;
        let server_cpu = micros_per_message(server_cpu()? - server_cpu_before);
        let client_cpu = micros_per_message(process::cpu(OWN_THREADS).saturating_sub(client_cpu_before));
        let written_bytes = (written()? - written_before) as f64 / count as f64;
        let mut latencies = Vec::new();
        for (consumer, inbox) in system.inboxes().into_iter().enumerate() {
            latencies.extend(inbox.take(wanted_count(consumer, count))?.delays);
        }
        Ok(RoundResult {
            messages: count as f64,
            rate: count as f64 / elapsed.as_secs_f64(),
            latency: median(latencies),
            server_cpu,
            client_cpu,
            written_bytes,
            flush_rate: (disk == Disk::Slow).then_some(flushes.len() as f64 / elapsed.as_secs_f64()),
            peak_memory: servers.iter().map(|server| Ok(server.memory()?.peak)).sum::<Result<f64>>()?,
        })
    }
}

/// Puts load on one server, for long enough to attach a profiler.
pub(crate) fn profile(testbed: &Testbed<'_>, system: impl System + 'static) -> Result<()> {
    log_progress(&format!("process id: {}", system.processes()[0].id()));
    let mut comparison = Comparison::new(testbed, "profile");
    comparison.add("round", system);
    comparison.measure(Disk::Fast, PROFILE_ROUNDS).map(drop)
}

/// Call this before a round. Dirty pages from another system's round would slow down a system that flushes.
pub(crate) fn flush_disks() -> Result<()> {
    ensure!(Command::new("sync").status()?.success(), "`sync` failed");
    Ok(())
}

pub(crate) struct RoundResult {
    messages: f64,
    /// Messages per second, from the first publication until the last consumer has the last message.
    pub(crate) rate: f64,
    /// The median time from publication to reception, in milliseconds.
    pub(crate) latency: f64,
    /// The CPU time of all server processes per message, in microseconds.
    pub(crate) server_cpu: f64,
    client_cpu: f64,
    /// The bytes that the servers write to disk per message.
    pub(crate) written_bytes: f64,
    /// Flushes per second. Only the slow disk counts them.
    flush_rate: Option<f64>,
    /// The sum of the servers' peak resident memory since their start, in MB.
    peak_memory: f64,
}

impl fmt::Display for RoundResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rate, latency, server_cpu, client_cpu, written_bytes, .. } = self;
        write!(f, "{rate:.0}/s, latency {latency:.2} ms, ")?;
        write!(f, "server {server_cpu:.1} µs, clients {client_cpu:.1} µs, {written_bytes:.0} B written")
    }
}

/// All rounds of one system on one disk.
pub(crate) struct SystemResult {
    pub(crate) name: String,
    rounds: Vec<RoundResult>,
}

impl SystemResult {
    pub(crate) fn median(&self, value: fn(&RoundResult) -> f64) -> f64 {
        median(self.rounds.iter().map(value))
    }

    /// The bytes per message over all rounds. A median would depend on which rounds happen to include a checkpoint.
    pub(crate) fn mean_written_bytes(&self) -> f64 {
        let bytes: f64 = self.rounds.iter().map(|round| round.written_bytes * round.messages).sum();
        bytes / self.rounds.iter().map(|round| round.messages).sum::<f64>()
    }

    /// Divides the value of each round by that of the baseline's round.
    pub(crate) fn ratios(&self, baseline: &Self, value: fn(&RoundResult) -> f64) -> Vec<f64> {
        self.rounds.iter().zip(&baseline.rounds).map(|(round, baseline)| value(round) / value(baseline)).collect()
    }

    /// The rate, with the CPU time on the fast disk and the flushes on the slow disk.
    pub(crate) fn describe_rate(&self) -> String {
        let rate = self.median(|round| round.rate);
        match self.rounds.iter().map(|round| round.flush_rate).collect::<Option<Vec<_>>>() {
            Some(flush_rates) => format!("{rate:.0}/s, {:.0} flushes/s", median(flush_rates)),
            None => format!("{rate:.0}/s, {:.1} µs CPU", self.median(|round| round.server_cpu)),
        }
    }

    pub(crate) fn describe_peak_memory(&self) -> String {
        format!("{:.0} MB", self.rounds.iter().map(|round| round.peak_memory).fold(0.0, f64::max))
    }

    /// Fails if the slow disk saw too few flushes for a system that must flush each message before it acknowledges it.
    /// One flush can cover only the messages that are in flight.
    pub(crate) fn ensure_flushed(&self) -> Result<()> {
        for round in &self.rounds {
            let is_flushed = round.flush_rate.is_none_or(|flush_rate| flush_rate * IN_FLIGHT as f64 >= round.rate);
            ensure!(is_flushed, "{} has acknowledged messages without a flush: {}", self.name, self.describe_rate());
        }
        Ok(())
    }
}

/// A row with one column for each system.
pub(crate) fn results_row<'a>(
    load: &str,
    disk: Disk,
    results: impl IntoIterator<Item = &'a SystemResult>,
    describe: impl Fn(&SystemResult) -> String,
) -> TableRow {
    let mut row = TableRow::default();
    row.add("load", load);
    row.add("disk", disk.name());
    for result in results {
        row.add(&result.name, describe(result));
    }
    row
}
