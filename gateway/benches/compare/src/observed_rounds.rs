//! Rounds for systems that read equipment at a fixed pace. Each starts a new process and observes it for a fixed time.
//! Only the values that it has stored count.

use std::ops::Range;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use jiff::Timestamp;

use crate::process::ChildGuard;
use crate::report::Target;
use crate::slow_disk::Disk;
use crate::stats::median;
use crate::table::TableRow;
use crate::testbed::Testbed;

pub(crate) const ROUNDS: usize = 3;
const WARM_UP: Duration = Duration::from_secs(3);
/// Telegraf writes its file once in this time.
const ROUND_DURATION: Duration = Duration::from_secs(10);
/// Longer than the gateway defers a commit.
pub(crate) const COMMIT_WAIT: Duration = Duration::from_millis(1_500);
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// A system that stores less than this share of the requested values fails the run.
const MIN_STORED_SHARE: f64 = 0.9;

pub(crate) struct Observation {
    pub(crate) period: Range<Timestamp>,
    cpu: Duration,
    resident_megabytes: f64,
}

pub(crate) struct ObservedRound {
    observation: Observation,
    stored_values: usize,
}

impl ObservedRound {
    pub(crate) fn new(observation: Observation, stored_values: usize, rate: u32) -> Result<Self> {
        let requested = f64::from(rate) * ROUND_DURATION.as_secs_f64();
        ensure!(stored_values as f64 >= MIN_STORED_SHARE * requested, "stored {stored_values} of {requested} values");
        Ok(Self { observation, stored_values })
    }

    pub(crate) fn cpu_micros(&self) -> f64 {
        self.observation.cpu.as_secs_f64() * 1e6
    }

    pub(crate) fn cpu_per_value(&self) -> f64 {
        self.cpu_micros() / self.stored_values as f64
    }
}

pub(crate) fn comparison_row(
    load: &str,
    [ours, baseline]: [&[ObservedRound]; 2],
    cost: fn(&ObservedRound) -> f64,
    max_ratio: f64,
) -> TableRow {
    let mut row = TableRow::default();
    row.add("load", load);
    row.add("Tidegate", describe(ours));
    row.add("baseline", describe(baseline));
    let ratio = row.add_ratios(ours.iter().zip(baseline).map(|(ours, baseline)| cost(ours) / cost(baseline)).collect());
    row.add_target(Target::at_most(ratio, max_ratio, ""));
    row
}

fn describe(rounds: &[ObservedRound]) -> String {
    let rate = median(rounds.iter().map(|round| round.stored_values as f64)) / ROUND_DURATION.as_secs_f64();
    let cpu = median(rounds.iter().map(ObservedRound::cpu_per_value));
    let memory = median(rounds.iter().map(|round| round.observation.resident_megabytes));
    format!("{rate:.0}/s, {cpu:.1} µs CPU, {memory:.0} MB")
}

pub(crate) fn observe(process: &ChildGuard) -> Result<Observation> {
    sleep(WARM_UP);
    let start = Timestamp::now();
    let cpu_before = process.total_cpu()?;
    sleep(ROUND_DURATION);
    Ok(Observation {
        period: start..Timestamp::now(),
        cpu: process.total_cpu()? - cpu_before,
        resident_megabytes: process.memory()?.resident,
    })
}

/// Observes the gateway on the slow disk, and waits until it has stored the values of that time.
pub(crate) fn observe_gateway(testbed: &Testbed<'_>, process: &ChildGuard) -> Result<Observation> {
    let (observation, flushes) = testbed.run.slow_disk.run(Disk::Slow, &[process.id()], || observe(process))?;
    ensure!(flushes.len() as u64 >= ROUND_DURATION.as_secs(), "the gateway flushed only {} times", flushes.len());
    sleep(COMMIT_WAIT);
    Ok(observation)
}
