//! Fan-out of QoS 0 messages: the Messaging API and Mosquitto under the same load generator.
//!
//! Each publisher has a limited number of messages in flight. A message is in flight until all subscribers have it.

mod clients;
mod tidegate;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use tokio::runtime;

use self::clients::{Credentials, FanoutResult, MAX_CLIENTS, Workload};
use crate::executables::data_dir;
use crate::mqtt_brokers::mosquitto_config;
use crate::peer::MOSQUITTO;
use crate::process::ChildGuard;
use crate::report::{Report, Row, Target, log_progress};
use crate::stats::median;

/// Each workload, and the target for its CPU time as a fraction of Mosquitto's.
const WORKLOADS: [(Workload, f64); 5] = [
    (Workload { publishers: 1, subscribers: 1, in_flight: 1 }, 1.0),
    (Workload { publishers: 1, subscribers: 1, in_flight: 16 }, 1.0),
    (Workload { publishers: 1, subscribers: 50, in_flight: 16 }, 0.33),
    (Workload { publishers: 1, subscribers: 50, in_flight: 256 }, 0.33),
    (Workload { publishers: 50, subscribers: 50, in_flight: 16 }, 0.33),
];
/// `docs/benchmarks.md` states the number and the duration of the rounds.
const ROUNDS: usize = 3;
/// Rounds with one message in flight, where the median of three varies by more than the systems differ.
const PING_PONG_ROUNDS: usize = 9;
const ROUND_DURATION: Duration = Duration::from_secs(1);
const QUICK_ROUND_DURATION: Duration = Duration::from_millis(200);

/// A running server.
struct Server {
    process: ChildGuard,
    address: SocketAddr,
    /// One entry per client.
    credentials: Vec<Credentials>,
}

pub(crate) fn measure(quick: bool, report: &mut Report) -> Result<()> {
    log_progress("fanout: setting up");
    // A single thread generates the load, so that it is the same for both servers.
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let dir = data_dir()?;
    let servers = [tidegate::start(&dir.path().join("tidegate"))?, start_mosquitto(&dir.path().join("mosquitto"))?];
    for (workload, max_ratio) in WORKLOADS {
        let (rounds, duration) = match workload.in_flight {
            _ if quick => (1, QUICK_ROUND_DURATION),
            1 => (PING_PONG_ROUNDS, ROUND_DURATION),
            _ => (ROUNDS, ROUND_DURATION),
        };
        let mut results = [Vec::new(), Vec::new()];
        for round in 0..=rounds {
            for index in [round % 2, (round + 1) % 2] {
                let Server { process, address, credentials } = &servers[index];
                let run = clients::run_round(*address, credentials, workload, duration, || process.cpu());
                let result = runtime.block_on(run)?;
                // The first round is a warm-up.
                if round > 0 {
                    results[index].push(result);
                }
            }
        }
        report.add(row(workload, max_ratio, &results));
    }
    for (server, name) in servers.iter().zip(["Tidegate", "Mosquitto"]) {
        log_progress(&format!("  {name}: {}", server.process.memory()?));
    }
    Ok(())
}

fn row(workload: Workload, max_ratio: f64, [tidegate, mosquitto]: &[Vec<FanoutResult>; 2]) -> Row {
    let describe = |rounds: &[FanoutResult]| {
        let cpu = median(rounds.iter().map(|round| round.cpu));
        format!("{cpu:.2} µs CPU, {:.0}/s", median(rounds.iter().map(|round| round.rate)))
    };
    let ratios: Vec<_> = tidegate.iter().zip(mosquitto).map(|(ours, theirs)| ours.cpu / theirs.cpu).collect();
    let Workload { publishers, subscribers, in_flight } = workload;
    Row {
        name: format!("{publishers} to {subscribers}, {in_flight} in flight"),
        measured: describe(tidegate),
        baseline: format!("Mosquitto {}", describe(mosquitto)),
        target: Some(Target::at_most(median(ratios.iter().copied()), max_ratio, "")),
        ratios,
    }
}

fn start_mosquitto(dir: &Path) -> Result<Server> {
    let (process, address) = MOSQUITTO.start(dir, mosquitto_config)?;
    let credentials = (0..MAX_CLIENTS).map(|number| Credentials { id: format!("c{number}"), password: None });
    Ok(Server { process, address, credentials: credentials.collect() })
}
