//! Compares two gateway binaries on ordinary topics and on inputs, to show what a change costs or gains.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::runtime::Runtime;

use crate::executables::{self, data_dir};
use crate::gateway::GatewayBinary;
use crate::report::{Report, Row, log_progress};
use crate::requests::SendTimes;
use crate::stats::median;
use crate::system::{RoundResult, Setup, run_round};
use crate::{inputs, mqtt_brokers};

/// `docs/benchmarks.md` states the number and the duration of the rounds.
const ROUNDS: usize = 15;
const ROUND_DURATION: Duration = Duration::from_secs(1);
const QUICK_ROUND_DURATION: Duration = Duration::from_millis(300);

/// The two binaries, and how long to measure them.
pub(crate) struct BuildComparison<'a> {
    pub(crate) before: &'a GatewayBinary,
    pub(crate) after: &'a GatewayBinary,
    pub(crate) rounds: usize,
    pub(crate) round_duration: Duration,
}

pub(crate) fn measure(quick: bool, report: &mut Report) -> Result<()> {
    let [before, after] = &GatewayBinary::all()?[..] else {
        bail!("name two binaries, as in BENCH_BINARIES=before=PATH,after=PATH");
    };
    executables::set_gateway(std::path::absolute(after.file())?);
    let (rounds, round_duration) = if quick { (1, QUICK_ROUND_DURATION) } else { (ROUNDS, ROUND_DURATION) };
    let comparison = BuildComparison { before, after, rounds, round_duration };
    for consumers in [1, 4, 16] {
        report.add(compare_topics(&comparison, consumers)?);
    }
    inputs::compare_builds(&comparison, report)
}

fn compare_topics(comparison: &BuildComparison<'_>, consumers: usize) -> Result<Row> {
    let name = format!("rate on an ordinary topic, consumers: {consumers}");
    log_progress(&format!("builds: {name}"));
    let dir = data_dir()?;
    let runtime = Runtime::new()?;
    let sent = Arc::new(SendTimes::new());
    let start = |binary: &GatewayBinary, folder: &str| {
        let setup = Setup { dir: &dir.path().join(folder), consumers, sent: &sent, runtime: runtime.handle() };
        mqtt_brokers::start_tidegate(binary, &setup)
    };
    let systems = [start(comparison.after, "after")?, start(comparison.before, "before")?];
    let mut results = [Vec::new(), Vec::new()];
    for round in 0..=comparison.rounds {
        for index in [round % 2, (round + 1) % 2] {
            let result = run_round(&systems[index], &sent, comparison.round_duration)?;
            // The first round is a warm-up.
            if round > 0 {
                results[index].push(result);
            }
        }
    }
    let [after, before] = &results;
    Ok(Row {
        name,
        measured: format!("{}: {}", comparison.after.name, describe(after)),
        baseline: format!("{}: {}", comparison.before.name, describe(before)),
        ratios: after.iter().zip(before).map(|(after, before)| after.rate / before.rate).collect(),
        target: None,
    })
}

fn describe(rounds: &[RoundResult]) -> String {
    let rate = median(rounds.iter().map(|round| round.rate));
    let cpu = median(rounds.iter().map(|round| round.server_cpu));
    format!("{rate:.0}/s, {cpu:.1} µs CPU")
}
