//! Compares Tidegate with other brokers, runs the benchmark suite, and writes all results to `docs/benchmarks.md`:
//! `cargo run --release --manifest-path gateway/benches/compare/Cargo.toml`. That page describes the method and how to
//! install the peers.
//!
//! - `-- brokers`, `-- topics`, `-- inputs`, `-- outputs` or `-- fanout` runs one comparison and only prints its
//!   results.
//! - `-- inputs --write` and `-- outputs --write` also replace that section of the page.
//! - `-- builds` compares the two binaries in `BENCH_BINARIES=before=PATH,after=PATH` on ordinary topics and inputs.
//! - `-- profile json`, `-- profile javascript` or `-- profile window` puts load on one input, for a profiler.
//! - `-- --quick` uses short rounds and less data, and only prints the results.
//! - `BENCH_BINARY` names the gateway to measure. By default, `cargo build --release` builds it.
//! - `BENCH_SUITE` names the suite's executable. By default, `cargo bench --bench suite --no-run` builds it.

mod admin_requests;
mod builds;
mod comparison;
mod executables;
mod fanout;
mod inputs;
mod jetstream;
mod mqtt_brokers;
mod mqtt_clients;
mod outputs;
mod page;
mod peer;
mod publish;
mod system;
mod tidegate_http;
mod tidegate_mqtt;

// Modules of the suite. This crate uses only some of their items.
#[path = "../../suite/gateway.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod gateway;
#[path = "../../suite/http_client.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod http_client;
#[path = "../../suite/inbox.rs"]
mod inbox;
#[path = "../../suite/load.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod load;
#[path = "../../suite/process.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod process;
#[path = "../../suite/report.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod report;
#[path = "../../suite/requests.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod requests;
#[path = "../../suite/scenario.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod scenario;
#[path = "../../suite/stats.rs"]
mod stats;
#[path = "../../suite/websocket_consumer.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod websocket_consumer;

use std::io::{self, Write as _};
use std::process::ExitCode;

use anyhow::{Result, bail};

use comparison::{Comparison, SystemKind};
use executables::binary;
use report::{Report, describe_machine, log_progress};

/// The errors of a run. They are collected so that one failure does not lose the other results.
#[derive(Default)]
struct Failures(Vec<String>);

impl Failures {
    /// Returns the value, or logs and records the error.
    fn check<T>(&mut self, label: &str, result: Result<T>) -> Option<T> {
        let record = |error| {
            let text = format!("{label}: {error:#}");
            log_progress(&format!("error: {text}"));
            self.0.push(text);
        };
        result.map_err(record).ok()
    }
}

fn main() -> ExitCode {
    let mut failures = Failures::default();
    if let Err(error) = run(&mut failures) {
        failures.0.push(format!("{error:#}"));
    }
    failures.0.iter().for_each(|failure| log_progress(&format!("failed: {failure}")));
    if failures.0.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run(failures: &mut Failures) -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (flags, parts): (Vec<&str>, Vec<&str>) = args.iter().map(String::as_str).partition(|arg| *arg == "--quick");
    let quick = !flags.is_empty();
    match parts[..] {
        [] => publish::run(quick, failures),
        ["brokers"] => print_comparison(&comparison::ALL_SYSTEMS, quick, failures),
        ["topics"] => print_comparison(&comparison::TOPIC_SYSTEMS, quick, failures),
        ["inputs"] => publish::run_section(publish::INPUTS, quick, false, failures),
        ["inputs", "--write"] if !quick => publish::run_section(publish::INPUTS, quick, true, failures),
        ["outputs"] => publish::run_section(publish::OUTPUTS, quick, false, failures),
        ["outputs", "--write"] if !quick => publish::run_section(publish::OUTPUTS, quick, true, failures),
        ["profile", load] => {
            executables::build_gateway()?;
            inputs::profile(load, quick)
        }
        ["fanout"] => {
            peer::MOSQUITTO.version()?;
            executables::build_gateway()?;
            let mut report = Report::new(false);
            failures.check("fanout", fanout::measure(quick, &mut report));
            Ok(report.print()?)
        }
        ["builds"] => {
            let mut report = Report::new(false);
            failures.check("builds", builds::measure(quick, &mut report));
            Ok(report.print()?)
        }
        _ => bail!(
            "usage: compare [--quick] [brokers | topics | inputs | outputs | fanout | builds | profile LOAD], or \
             compare (inputs | outputs) --write"
        ),
    }
}

fn print_comparison(kinds: &[SystemKind], quick: bool, failures: &mut Failures) -> Result<()> {
    let systems = comparison::installed(kinds, failures);
    executables::build_gateway()?;
    let machine = describe_machine();
    let comparison = Comparison::measure(&systems, quick, failures);
    Ok(write!(io::stdout(), "{machine}\n{}\n{}", comparison.summary(), comparison.details())?)
}
